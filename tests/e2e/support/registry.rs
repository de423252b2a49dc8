//! A container registry for tests.

use super::rig::{command, eventually};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The password `sesame` for the user `jane`, as `htpasswd -B` writes it.
pub(super) const USERS: &str = "jane:$2b$04$LxIuabYmlhjYIQljysKSe.Al7jnWRxv9n9uS3G0RfkSy/yqRLVZe2\n";

/// A registry with TLS and a login, listening on the address at which the VMs reach the host.
pub(crate) struct Registry {
    process: Child,
    address: String,
}

impl Registry {
    /// Writes its certificate to `registry.pem` in `place`.
    pub(crate) fn start(place: &Path, gateway: &str) -> Registry {
        let at = |file: &str| place.join(file).display().to_string();
        let key = at("registry.key");
        let cert = at("registry.pem");
        let name = format!("subjectAltName=IP:{gateway}");
        let own = ["req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-subj", "/CN=registry"];
        command("openssl", &[&own[..], &["-days", "2", "-addext", &name, "-keyout", &key, "-out", &cert]].concat()).exits(0);
        std::fs::write(at("users"), USERS).expect("written");
        let address = format!("{gateway}:5000");
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\n\
             http: {{addr: '{address}', tls: {{certificate: {cert}, key: {key}}}}}\n\
             auth: {{htpasswd: {{realm: lab, path: {}}}}}\n",
            at("registry"),
            at("users")
        );
        std::fs::write(at("registry.yml"), config).expect("written");
        let mut program = Command::new("docker-registry");
        program.args(["serve", &at("registry.yml")]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let registry = Registry { process: program.spawn().expect("docker-registry starts"), address };
        eventually("the registry listens", Duration::from_secs(20), || std::net::TcpStream::connect(&registry.address).is_ok());
        registry
    }

    /// As `library/hello:2`.
    pub(crate) fn push(&self, archive: &Path) {
        let from = format!("docker-archive:{}", archive.display());
        let to = format!("docker://{}/library/hello:2", self.address);
        command("skopeo", &["copy", "--dest-tls-verify=false", "--dest-creds", "jane:sesame", &from, &to]).exits(0);
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
