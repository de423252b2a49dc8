//! Certificates for users: from `certs user`, and through a CertificateSigningRequest.

use crate::support::rig::{PROGRAM, Rig, command, image_programs};

/// Runs a script in an empty directory, and returns its output. `k` is ktcw-vm, and `kubectl` is the plain program, which signs nothing.
fn shell(cluster: &Rig, script: &str) -> String {
    let place = tempfile::tempdir().expect("a directory");
    let prelude = format!(
        "cd {}; umask 077; PATH={}:$PATH; k() {{ {PROGRAM} -c {} \"$@\"; }}; export KUBECONFIG=admin; k kubeconfig >admin",
        place.path().display(),
        image_programs(),
        cluster.cluster
    );
    command("bash", &["-eo", "pipefail", "-c", &format!("{prelude}\n{script}")]).exits(0).out
}

pub(crate) fn a_user_gets_a_kubeconfig_with_the_rights_of_their_group(cluster: &Rig) {
    let kubeconfig = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&kubeconfig, cluster.run(&["certs", "user", "jane", "--group", "dev"]).exits(0).out).expect("written");
    let as_jane = || cluster.run(&["kubectl", "--kubeconfig", &kubeconfig.path().to_string_lossy(), "get", "pods"]);
    as_jane().exits(1).mentions("Forbidden").mentions("jane");
    cluster.kubectl("create rolebinding dev-view --clusterrole view --group dev");
    as_jane().exits(0);
    cluster.kubectl("delete rolebinding dev-view");
}

pub(crate) fn only_an_approved_request_is_signed(cluster: &Rig) {
    const REQUESTS: &str = r#"
for name in approved pending; do
  request=$(openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /dev/null -subj /CN=$name | base64 --wrap=0)
  kubectl create --validate=false -f - <<<"---
{apiVersion: certificates.k8s.io/v1, kind: CertificateSigningRequest, metadata: {name: $name},
    spec: {request: $request, signerName: kubernetes.io/kube-apiserver-client, usages: [client auth]}}"
done
kubectl certificate approve approved"#;
    let certificate = |name: &str| cluster.kubectl(&format!("get csr {name} -o jsonpath={{.status.certificate}}"));
    shell(cluster, REQUESTS);
    assert_eq!(certificate("approved"), "");
    cluster.run(&["certs", "sign"]).exits(0).mentions("approved");
    assert_eq!(certificate("pending"), "");
    let issued = certificate("approved");
    let authority = cluster.run(&["certs", "ca"]).exits(0).out;
    let check = format!("echo '{authority}' >ca; echo {issued} | base64 -d >issued; openssl verify -CAfile ca issued");
    assert!(shell(cluster, &format!("{check}; openssl x509 -noout -subject -in issued")).trim_end().ends_with("approved"));
    cluster.kubectl("delete csr approved pending");
}
