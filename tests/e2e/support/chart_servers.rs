//! A repository and a registry for Helm charts on the loopback interface, and a user of Helm who has no other settings.

use super::rig::{Finished, ROOT, command_with, eventually};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// A directory for Helm's settings and for the test's files.
pub(crate) struct HelmUser {
    home: TempDir,
}

/// A server that ends when it is dropped.
pub(crate) struct ChartServer {
    process: Child,
    /// `127.0.0.1:PORT`
    pub address: String,
}

impl Drop for ChartServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) fn store_chart() -> String {
    format!("{ROOT}/tests/e2e/fixtures/store")
}

/// The words that run a program in the network from which ktcw-vm downloads charts.
fn beside_helm(words: &[&str]) -> Vec<String> {
    let enter = Some(ktcw_adapters::netns::OUTER_NETWORK)
        .filter(|path| std::path::Path::new(path).exists())
        .map(|network| ["nsenter".to_owned(), format!("--net={network}"), "--".to_owned()]);
    enter.into_iter().flatten().chain(words.iter().map(ToString::to_string)).collect()
}

impl HelmUser {
    pub(crate) fn new() -> HelmUser {
        HelmUser { home: tempfile::tempdir().expect("a directory") }
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.home.path().join(name).display().to_string()
    }

    /// Runs a program with this user's settings for Helm, which a setup must ignore where they name a cluster.
    pub(crate) fn run(&self, program: &str, words: &[&str]) -> Finished {
        let homes =
            ["HELM_CONFIG_HOME", "HELM_CACHE_HOME", "HELM_DATA_HOME", "DOCKER_CONFIG"].map(|name| (name, self.path(name)));
        let others =
            [("HELM_KUBECONTEXT", "another-cluster"), ("IS_STUCK", "false")].map(|(name, value)| (name, value.to_owned()));
        command_with(program, words, &[&homes[..], &others].concat())
    }

    pub(crate) fn run_beside_helm(&self, words: &[&str]) -> Finished {
        let words = beside_helm(words);
        self.run("env", &Vec::from_iter(words.iter().map(String::as_str)))
    }

    /// Packs the test's chart with this version into the directory `packages`, and returns the archive.
    fn package(&self, version: &str) -> String {
        self.run("helm", &["package", &store_chart(), "--version", version, "--destination", &self.path("packages")]).exits(0);
        self.path(&format!("packages/store-{version}.tgz"))
    }

    fn serve(&self, address: String, words: &[&str]) -> ChartServer {
        let mut program = Command::new("env");
        program.args(beside_helm(words)).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let server = ChartServer { process: program.spawn().expect("it starts"), address };
        let url = format!("http://{}/", server.address);
        eventually("it listens", Duration::from_secs(20), || {
            self.run_beside_helm(&["curl", "--silent", "--noproxy", "*", &url]).code == 0
        });
        server
    }

    /// Starts a repository with these versions of the chart `store`.
    pub(crate) fn start_repository(&self, versions: &[&str]) -> ChartServer {
        versions.iter().for_each(|version| drop(self.package(version)));
        let packages = self.path("packages");
        self.run("helm", &["repo", "index", &packages]).exits(0);
        let port = unused_port().to_string();
        self.serve(
            format!("127.0.0.1:{port}"),
            &["python3", "-m", "http.server", "--bind", "127.0.0.1", "--directory", &packages, &port],
        )
    }

    /// Starts a registry with these versions of the chart `charts/store`. It has no TLS, and demands a login, which this user has.
    pub(crate) fn start_registry(&self, versions: &[&str]) -> ChartServer {
        let address = format!("127.0.0.1:{}", unused_port());
        let users = self.path("users");
        std::fs::write(&users, super::registry::USERS).expect("written");
        let storage = format!("storage: {{filesystem: {{rootdirectory: {}}}}}", self.path("registry"));
        let config =
            format!("version: 0.1\n{storage}\nhttp: {{addr: '{address}'}}\nauth: {{htpasswd: {{realm: lab, path: {users}}}}}\n");
        let config_file = self.path("registry.yml");
        std::fs::write(&config_file, config).expect("written");
        let server = self.serve(address, &["docker-registry", "serve", &config_file]);
        self.run_beside_helm(&["helm", "registry", "login", "--plain-http", "-u", "jane", "-p", "sesame", &server.address])
            .exits(0);
        for version in versions {
            let target = format!("oci://{}/charts", server.address);
            self.run_beside_helm(&["helm", "push", "--plain-http", &self.package(version), &target]).exits(0);
        }
        server
    }
}

/// The kernel chooses it at random, so it is very likely free in Helm's network too.
fn unused_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a port").port()
}
