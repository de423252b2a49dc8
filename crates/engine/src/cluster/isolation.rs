//! Keeps the user's settings for other clusters away from the programs that we start on the host.

use std::ffi::{OsStr, OsString};
use std::process::Command;

/// The variables that choose a cluster or a login, or change what a client does there. A final `*` stands for any ending.
/// Helm's repositories, registry logins and plugins are not among them, because charts come from there.
const FOREIGN: &[&str] = &[
    // kubectl and the client libraries. In a pod, such as a CI job, the libraries prefer the cluster around it.
    "KUBECONFIG",
    "KUBECTL_*",
    "KUBE_FEATURE_*",
    "KUBERNETES_MASTER",
    "KUBERNETES_SERVICE_HOST",
    "KUBERNETES_SERVICE_PORT*",
    "ETCDCTL_*",
    // Helm prefers these to the kubeconfig. With `HELM_DEBUG`, it prints a chart's values.
    "HELM_KUBE*",
    "HELM_NAMESPACE",
    "HELM_DRIVER*",
    "HELM_DEBUG",
    "HELM_MAX_HISTORY",
    "HELM_BURST_LIMIT",
    "HELM_QPS",
    // Helmfile, Terraform and Ansible, with which a command may install.
    "HELMFILE_KUBE_CONTEXT",
    "KUBE_CONFIG_PATH*",
    "KUBE_CTX*",
    "KUBE_HOST",
    "KUBE_TOKEN",
    "K8S_AUTH_*",
    // With these, bash would set the others again, or call a function in place of the program.
    "BASH_ENV",
    "BASH_FUNC_kubectl%%",
    "BASH_FUNC_etcdctl%%",
    "BASH_FUNC_helm%%",
];

/// These match a pattern above, but matter only if the command line asks for `kubectl diff` or `--applyset`.
const HARMLESS: [&str; 2] = ["KUBECTL_EXTERNAL_DIFF", "KUBECTL_APPLYSET"];

/// The variable that names kubectl's file of aliases and default options, which may include a server.
pub const KUBERC: &str = "KUBERC";

/// Sets the environment of a program that may talk to a cluster.
pub trait Isolate {
    /// Hides the user's settings for other clusters and their kuberc, and then sets `variables`, such as those of
    /// [`tools::environment`](super::tools::environment). A later entry overrides an earlier one.
    fn isolate(&mut self, variables: &[(OsString, OsString)]) -> &mut Self;
}

impl Isolate for Command {
    fn isolate(&mut self, variables: &[(OsString, OsString)]) -> &mut Command {
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_foreign(name)) {
            self.env_remove(name);
        }
        self.env(KUBERC, "off").envs(variables.iter().cloned())
    }
}

impl Isolate for tokio::process::Command {
    fn isolate(&mut self, variables: &[(OsString, OsString)]) -> &mut tokio::process::Command {
        self.as_std_mut().isolate(variables);
        self
    }
}

fn is_foreign(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let matches = |pattern: &&str| pattern.strip_suffix('*').map_or(name == *pattern, |start| name.starts_with(start));
    FOREIGN.iter().any(matches) && !HARMLESS.contains(&&*name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_ANOTHER_CLUSTER: [&str; 12] = [
        "HELM_KUBEAPISERVER",
        "HELM_KUBECONTEXT",
        "HELM_KUBETOKEN",
        "HELM_NAMESPACE",
        "HELM_DRIVER_SQL_CONNECTION_STRING",
        "KUBECONFIG",
        "KUBERC",
        "KUBECTL_KUBERC",
        "KUBERNETES_SERVICE_HOST",
        "ETCDCTL_DISCOVERY_SRV",
        "ETCDCTL_USER",
        "BASH_ENV",
    ];
    const STILL_NEEDED: [&str; 5] =
        ["HELM_REPOSITORY_CONFIG", "HELM_REGISTRY_CONFIG", "HELM_CHART_VERSION", "KUBE_EDITOR", "KUBECTL_EXTERNAL_DIFF"];
    const USERS_VALUE: &str = "of-the-user";

    /// A test cannot safely change its own environment, so this one starts itself again with the user's variables.
    #[test]
    fn a_program_gets_our_cluster_and_none_of_the_users() {
        if std::env::var("HELM_KUBEAPISERVER").as_deref() != Ok(USERS_VALUE) {
            let mut test = Command::new(std::env::current_exe().expect("this test binary"));
            test.arg("a_program_gets_our_cluster_and_none_of_the_users");
            test.envs(OF_ANOTHER_CLUSTER.iter().chain(&STILL_NEEDED).map(|name| (name, USERS_VALUE)));
            let printed = String::from_utf8(test.output().expect("it starts").stdout).expect("text");
            assert!(printed.contains(" 1 passed"), "{printed}");
            return;
        }
        let output = Command::new("env").isolate(&[("KUBECONFIG".into(), "ours".into())]).output().expect("env");
        let printed = String::from_utf8_lossy(&output.stdout);
        let value = |name: &str| printed.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        assert_eq!([value("KUBECONFIG"), value("KUBERC")], [Some("ours"), Some("off")]);
        for name in OF_ANOTHER_CLUSTER {
            assert_ne!(value(name), Some(USERS_VALUE), "{name}");
        }
        for name in STILL_NEEDED {
            assert_eq!(value(name), Some(USERS_VALUE), "{name}");
        }
    }
}
