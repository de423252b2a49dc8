//! The content of each container image.

use crate::container::{Entry, Recipe};
use crate::{ImageError, Store};
use ktcw_model::version::Product;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// Busybox commands in the pause image. The smoke-test pods use them, for example to run an HTTP server and to resolve names.
const APPLETS: [&str; 17] = [
    "cat", "echo", "env", "hostname", "httpd", "id", "ip", "ls", "mkdir", "nc", "nslookup", "ping", "rm", "sh", "sleep", "true",
    "wget",
];

/// The other names under which a product's binary can be called.
fn aliases(product: Product) -> &'static [&'static str] {
    match product {
        Product::Kubernetes => {
            &["kube-apiserver", "kube-controller-manager", "kube-proxy", "kube-scheduler", "kubectl", "kubelet"]
        }
        Product::Etcd => &["etcdctl", "etcdutl"],
    }
}

/// Links the other names of those products whose binary is in the directory.
pub(crate) fn link_aliases(directory: &Path) -> Result<(), ImageError> {
    for product in Product::ALL.into_iter().filter(|product| directory.join(product.program()).exists()) {
        for path in aliases(product).iter().map(|name| directory.join(name)) {
            symlink(product.program(), &path).map_err(ImageError::io("linking", &path))?;
        }
    }
    Ok(())
}

pub(crate) fn addon(name: String, binary: PathBuf) -> Recipe {
    single_program(name, "/program", binary)
}

/// `base`: a Debian root file system.
pub(crate) fn hyperkube(name: String, binary: PathBuf, base: PathBuf) -> Recipe {
    let mut entries = vec![executable("hyperkube", binary)];
    entries.extend(links("usr/local/bin", aliases(Product::Kubernetes), "/hyperkube"));
    Recipe { name, store: Store::Podman, base: Some(base), entries, entrypoint: vec![], command: vec!["/hyperkube"] }
}

pub(crate) fn etcd(name: String, binary: PathBuf) -> Recipe {
    let mut entries = vec![executable("usr/local/bin/etcd", binary), TMP, PASSWD, GROUP];
    entries.extend(links("usr/local/bin", aliases(Product::Etcd), "etcd"));
    Recipe { name, store: Store::Podman, base: None, entries, entrypoint: vec![], command: vec!["/usr/local/bin/etcd"] }
}

pub(crate) fn pause(name: String, binary: PathBuf, busybox: PathBuf) -> Recipe {
    let mut recipe = single_program(name, "/pause", binary);
    let directory = |path| Entry::Directory { path, mode: 0o755 };
    recipe.entries.extend([directory("bin"), executable("bin/busybox", busybox), TMP, directory("www")]);
    recipe.entries.extend(links("bin", &APPLETS, "busybox"));
    recipe
}

/// An image for pods that runs one static binary. `path`: its absolute path in the image.
pub(crate) fn single_program(name: String, path: &'static str, binary: PathBuf) -> Recipe {
    let entries = vec![executable(path.trim_start_matches('/'), binary), PASSWD, GROUP];
    Recipe { name, store: Store::Containerd, base: None, entries, entrypoint: vec![path], command: vec![] }
}

const TMP: Entry = Entry::Directory { path: "tmp", mode: 0o1777 };
const PASSWD: Entry = Entry::Text { path: "etc/passwd", text: "root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n" };
const GROUP: Entry = Entry::Text { path: "etc/group", text: "root:x:0:\nnogroup:x:65534:\n" };

fn executable(path: &'static str, from: PathBuf) -> Entry {
    Entry::File { path, mode: 0o755, from }
}

fn links(directory: &str, names: &[&str], to: &'static str) -> Vec<Entry> {
    names.iter().map(|name| Entry::Link { path: format!("{directory}/{name}"), to }).collect()
}
