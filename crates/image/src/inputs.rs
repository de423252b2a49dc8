//! The inputs of an image: the sources under `images/`, which are embedded in the program, and the hash keys derived from them.
//! No I/O.

pub mod addon_programs;

use super::Versions;
use crate::inputs::addon_programs::{go_module, in_node_image};
use crate::{SUITE, inputs};
use ktcw_model::digest::hex;
use ktcw_model::version::Product;
use sha2::{Digest, Sha256};

/// The code that decides what a stage contains, by file name. It is part of the keys, without its comments and tests.
const CODE: [Source; 4] = [
    Source { path: "build.rs", text: include_str!("build.rs") },
    Source { path: "container.rs", text: include_str!("container.rs") },
    Source { path: "go.rs", text: include_str!("go.rs") },
    Source { path: "recipes.rs", text: include_str!("recipes.rs") },
];

/// The part of [`CODE`] that turns programs into images.
const PACKAGING: [&str; 3] = ["build.rs", "container.rs", "recipes.rs"];

/// Name prefix of our container images. They are preloaded, and never pulled from a registry.
pub(crate) const IMAGE_PREFIX: &str = "localhost/ktcw";

/// Version of our own pause image. The other images have the version of their program.
pub(crate) const PAUSE_VERSION: &str = "1.0";

/// Virtual size of a node's root disk, in bytes. The disk is sparse.
pub(crate) const DISK_SIZE: u64 = ktcw_model::spec::BASE_DISK_GIB << 30;

/// An embedded source file: its path below `images/`, and its text.
#[derive(Clone, Copy)]
pub(crate) struct Source {
    pub path: &'static str,
    pub text: &'static str,
}

macro_rules! sources {
    ($($path:literal),* $(,)?) => {
        &[$(Source {
            path: $path,
            text: include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../images/", $path)),
        }),*]
    };
}

/// Every file below `images/`, as listed by the build script.
pub(crate) const SOURCES: &[Source] = include!(concat!(env!("OUT_DIR"), "/sources.rs"));

/// A Go module below `images/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GoModule {
    pub name: &'static str,
    pub targets: Vec<Target>,
    /// `-X` options of the linker, which set the version that the programs report.
    pub variables: Vec<String>,
}

/// One program of a module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub package: &'static str,
    pub binary: &'static str,
    /// Build tags, comma separated.
    pub tags: &'static str,
}

/// Everything that a key depends on.
#[derive(Clone)]
pub struct Inputs {
    pub(crate) sources: Vec<Source>,
    code: [Source; 4],
    /// Output of `go env GOVERSION`; empty if Go is not installed.
    pub(crate) go_version: String,
}

/// The keys of all stages. Each is the SHA-256 of the stage's inputs, in hex.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys {
    /// In the order of [`Inputs::go_modules`].
    pub(crate) modules: Vec<(&'static str, String)>,
    pub(crate) container_os: String,
    pub(crate) guest_os: String,
    /// Key of the complete image. Depends on all of the above.
    pub image: String,
    /// Like `image`, but without the Go version. Finds an image on hosts without Go.
    pub sources: String,
}

impl Inputs {
    /// The inputs embedded in this program, with the default versions.
    pub fn embedded(go_version: impl Into<String>) -> Self {
        let sources = SOURCES.iter().filter(|source| !source.path.contains("/older/")).copied().collect();
        Self { sources, code: CODE, go_version: go_version.into() }
    }

    /// The text of a source file; empty if it does not exist.
    pub(crate) fn text(&self, path: &str) -> &'static str {
        self.sources.iter().find(|source| source.path == path).map_or("", |source| source.text)
    }

    /// The source files below a directory of `images/`.
    pub(crate) fn below(&self, directory: &str) -> Vec<Source> {
        let inside = |source: &&Source| source.path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'));
        self.sources.iter().filter(inside).copied().collect()
    }

    /// The Go modules of the node image, the slowest to build first.
    pub(crate) fn go_modules(&self) -> Vec<GoModule> {
        let containerd = self.version_of("runtime", "github.com/containerd/containerd/v2");
        vec![
            self.module_of(Product::Kubernetes),
            GoModule { name: "coredns", targets: vec![program("coredns")], variables: vec![] },
            GoModule {
                name: "runtime",
                targets: ["containerd", "ctr", "crictl", "containerd-shim-runc-v2"].map(runtime).into(),
                variables: vec![
                    format!("github.com/containerd/containerd/v2/version.Version={containerd}"),
                    format!("sigs.k8s.io/cri-tools/pkg/version.Version={}", self.version_of("runtime", "sigs.k8s.io/cri-tools")),
                ],
            },
            go_module("storage"),
            self.module_of(Product::Etcd),
            GoModule { name: "clock", targets: vec![program("ktcw-clock")], variables: vec![] },
            GoModule { name: "pause", targets: vec![program("pause")], variables: vec![format!("main.version={PAUSE_VERSION}")] },
        ]
    }

    /// The versions in the sources. Those of Debian packages are added after their installation.
    pub fn versions(&self) -> Versions {
        Versions {
            kubernetes: self.version_of("hyperkube", "k8s.io/kubernetes"),
            etcd: self.version_of("etcd", "go.etcd.io/etcd/server/v3"),
            containerd: self.version_of("runtime", "github.com/containerd/containerd/v2"),
            coredns: self.version_of("coredns", "github.com/coredns/coredns"),
            addons: in_node_image()
                .map(|program| (program.binary.to_owned(), self.version_of(program.module, program.source)))
                .collect(),
            pause: PAUSE_VERSION.to_owned(),
            go: self.go_version.clone(),
            debian: String::new(),
            kernel: String::new(),
            packages: Default::default(),
        }
    }

    /// The full names of the container images, as used in systemd units and manifests.
    pub(crate) fn image_names(&self) -> ImageNames {
        let versions = self.versions();
        ImageNames {
            hyperkube: format!("{IMAGE_PREFIX}/hyperkube:{}", versions.kubernetes),
            etcd: format!("{IMAGE_PREFIX}/etcd:{}", versions.etcd),
            pause: format!("{IMAGE_PREFIX}/pause:{}", versions.pause),
            coredns: format!("{IMAGE_PREFIX}/coredns:{}", versions.coredns),
        }
    }

    /// Hashes the inputs into the cache keys of the image and of each of its stages.
    pub fn keys(&self) -> Keys {
        let modules: Vec<_> =
            self.go_modules().into_iter().map(|module| (module.name, self.module_key(&module, &self.go_version))).collect();
        let container_os = self.debian_key("container", "base/container-packages");
        let guest_os = self.debian_key("guest", "base/packages");
        let finished = |modules: Vec<String>| {
            let mut hash = Hash::new("image");
            self.hash_code(&mut hash, &PACKAGING);
            hash.field("disk size", &DISK_SIZE.to_string());
            hash.field("container os", &container_os);
            hash.field("guest os", &guest_os);
            for key in &modules {
                hash.field("module", key);
            }
            for source in self.below("base") {
                hash.field(source.path, source.text);
            }
            hash.finish()
        };
        let image = finished(modules.iter().map(|(_, key)| key.clone()).collect());
        let sources = finished(self.go_modules().iter().map(|module| self.module_key(module, "")).collect());
        Keys { modules, container_os, guest_os, image, sources }
    }

    /// The Go module of a product.
    pub(crate) fn module_of(&self, product: Product) -> GoModule {
        let name = product.program();
        let variables = match product {
            Product::Kubernetes => kubernetes_variables(&self.version_of(name, "k8s.io/kubernetes")),
            Product::Etcd => Vec::new(),
        };
        GoModule { name, targets: vec![program(name)], variables }
    }

    /// Key of a product's program and container image.
    pub(crate) fn release_key(&self, product: Product) -> String {
        let mut hash = Hash::new("release");
        self.hash_code(&mut hash, &PACKAGING);
        hash.field("module", &self.module_key(&self.module_of(product), ""));
        hash.field("container os", &self.debian_key("container", "base/container-packages"));
        hash.finish()
    }

    /// Key of an add-on's container images. Without the Go version, so that they can be found without Go.
    pub(crate) fn addon_key(&self, addon: &'static str) -> String {
        let mut hash = Hash::new("add-on");
        self.hash_code(&mut hash, &PACKAGING);
        hash.field("module", &self.module_key(&go_module(addon), ""));
        hash.field("definitions", &format!("{:?}", inputs::addon_programs::definitions(addon)));
        hash.finish()
    }

    fn hash_code(&self, hash: &mut Hash, files: &[&str]) {
        for file in self.code.iter().filter(|file| files.contains(&file.path)) {
            let lines = file.text.lines().take_while(|line| *line != "#[cfg(test)]").map(str::trim);
            hash.field(file.path, &lines.filter(|line| !line.is_empty() && !line.starts_with("//")).collect::<String>());
        }
    }

    fn module_key(&self, module: &GoModule, go_version: &str) -> String {
        let mut hash = Hash::new("go module");
        self.hash_code(&mut hash, &["go.rs"]);
        hash.field("go", go_version);
        for target in &module.targets {
            hash.field(target.binary, target.package);
            hash.field("tags", target.tags);
        }
        for variable in &module.variables {
            hash.field("variable", variable);
        }
        for source in self.below(module.name) {
            hash.field(source.path, source.text);
        }
        hash.finish()
    }

    fn debian_key(&self, purpose: &str, packages: &str) -> String {
        let mut hash = Hash::new("debian");
        self.hash_code(&mut hash, &["build.rs"]);
        hash.field("purpose", purpose);
        hash.field("suite", SUITE);
        hash.field("packages", &package_list(self.text(packages)).join(" "));
        hash.field("debian.sh", self.text("base/debian.sh"));
        hash.finish()
    }

    pub(crate) fn version_of(&self, directory: &str, module: &str) -> String {
        module_version(self.text(&format!("{directory}/go.mod")), module).unwrap_or("unknown").to_owned()
    }
}

fn kubernetes_variables(kubernetes: &str) -> Vec<String> {
    let mut parts = kubernetes.trim_start_matches('v').split('.');
    let (major, minor) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
    vec![
        format!("k8s.io/component-base/version.gitVersion={kubernetes}"),
        format!("k8s.io/component-base/version.gitMajor={major}"),
        format!("k8s.io/component-base/version.gitMinor={minor}"),
        "k8s.io/component-base/version.gitTreeState=clean".into(),
        format!("k8s.io/client-go/pkg/version.gitVersion={kubernetes}"),
    ]
}

/// The main package of a module.
fn program(binary: &'static str) -> Target {
    Target { package: ".", binary, tags: "" }
}

/// A program of the container runtime, without snapshotters that the nodes do not use. The shim is built without gRPC to save memory,
/// because every pod has its own.
fn runtime(binary: &'static str) -> Target {
    let (package, tags) = match binary {
        "containerd-shim-runc-v2" => {
            ("github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2", "urfave_cli_no_docs,no_grpc")
        }
        "crictl" => ("sigs.k8s.io/cri-tools/cmd/crictl", "urfave_cli_no_docs"),
        "ctr" => ("github.com/containerd/containerd/v2/cmd/ctr", "urfave_cli_no_docs"),
        _ => ("github.com/containerd/containerd/v2/cmd/containerd", "no_btrfs,no_devmapper,no_zfs,no_tracing,urfave_cli_no_docs"),
    };
    Target { package, binary, tags }
}

/// Full names of the container images, with tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImageNames {
    pub hyperkube: String,
    pub etcd: String,
    pub pause: String,
    pub coredns: String,
}

/// Parses a package list: one package per line, `#` starts a comment.
pub(crate) fn package_list(text: &str) -> Vec<&str> {
    text.lines().map(|line| line.split('#').next().unwrap_or("").trim()).filter(|name| !name.is_empty()).collect()
}

/// The version of a module that a `go.mod` requires, such as `v1.36.3`.
pub(crate) fn module_version<'a>(go_mod: &'a str, module: &str) -> Option<&'a str> {
    go_mod.lines().filter(|line| line.contains(module)).find_map(|line| {
        let mut words = line.trim().trim_start_matches("require").split_whitespace();
        (words.next() == Some(module)).then(|| words.next()).flatten()
    })
}

/// A hash of named fields. Includes the length of each field, so that different lists of fields cannot have the same hash.
struct Hash(Sha256);

impl Hash {
    fn new(kind: &str) -> Self {
        let mut hash = Self(Sha256::new());
        hash.field("kind", kind);
        hash
    }

    fn field(&mut self, name: &str, value: &str) {
        for part in [name, value] {
            self.0.update((part.len() as u64).to_le_bytes());
            self.0.update(part.as_bytes());
        }
    }

    fn finish(self) -> String {
        hex(&self.0.finalize())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addons;
    use crate::inputs::addon_programs::ON_DEMAND;
    use std::collections::BTreeSet;

    fn inputs() -> Inputs {
        Inputs::embedded("go1.26.8")
    }

    /// The inputs with the text of one source file replaced.
    fn with(path: &str, text: &'static str) -> Inputs {
        let mut changed = inputs();
        let source = changed.sources.iter_mut().find(|source| source.path == path);
        source.unwrap_or_else(|| panic!("no source {path}")).text = text;
        changed
    }

    #[test]
    fn a_changed_source_changes_the_image_key_and_only_the_keys_of_its_stages() {
        let before = inputs().keys();
        for source in inputs().sources {
            let after = with(source.path, "something else entirely").keys();
            let directory = source.path.split('/').next().unwrap();
            assert_eq!(before.image == after.image, ON_DEMAND.contains(&directory), "{} and the image key", source.path);
            for addon in ON_DEMAND {
                assert_eq!(with(source.path, "").addon_key(addon) != addons::key(addon), addon == directory, "{}", source.path);
            }
            for ((name, old), (_, new)) in before.modules.iter().zip(&after.modules) {
                assert_eq!(old != new, *name == directory, "{} and the key of module {name}", source.path);
            }
            let debian = source.path == "base/debian.sh";
            assert_eq!(
                before.guest_os != after.guest_os,
                debian || source.path == "base/packages",
                "{} and the key of the guest OS",
                source.path
            );
            assert_eq!(
                before.container_os != after.container_os,
                debian || source.path == "base/container-packages",
                "{} and the key of the container base",
                source.path
            );
        }
    }

    #[test]
    fn the_go_version_changes_the_image_key_but_not_the_sources_key() {
        let before = inputs().keys();
        let after = Inputs::embedded("go1.27.0").keys();
        assert_ne!(before.image, after.image);
        assert_eq!(before.sources, after.sources);
        assert_eq!(before.guest_os, after.guest_os, "Debian does not depend on Go");
        for ((_, old), (_, new)) in before.modules.iter().zip(&after.modules) {
            assert_ne!(old, new);
        }
    }

    #[test]
    fn a_comment_in_a_package_list_does_not_cause_a_rebuild() {
        let commented: &'static str = Box::leak(format!("# why\n{}", inputs().text("base/packages")).into_boxed_str());
        assert_eq!(inputs().keys().guest_os, with("base/packages", commented).keys().guest_os);
    }

    #[test]
    fn keys_are_stable_and_distinct() {
        let keys = inputs().keys();
        assert_eq!(keys, inputs().keys());
        let mut all: Vec<_> = keys.modules.into_iter().map(|(_, key)| key).collect();
        all.extend([keys.container_os, keys.guest_os, keys.image, keys.sources]);
        assert!(all.iter().all(|key| key.len() == 64));
        let distinct: BTreeSet<_> = all.iter().collect();
        assert_eq!(distinct.len(), all.len());
    }

    #[test]
    fn field_boundaries_are_part_of_the_hash() {
        let hash = |fields: &[(&str, &str)]| {
            let mut hash = Hash::new("test");
            fields.iter().for_each(|(name, value)| hash.field(name, value));
            hash.finish()
        };
        assert_ne!(hash(&[("a", "bc")]), hash(&[("ab", "c")]));
        assert_ne!(hash(&[("a", ""), ("b", "")]), hash(&[("a", "b")]));
    }

    #[test]
    fn versions_come_from_go_mod() {
        let versions = inputs().versions();
        assert!(versions.kubernetes.starts_with("v1."), "{}", versions.kubernetes);
        assert!(versions.etcd.starts_with("v3."), "{}", versions.etcd);
        assert!(versions.containerd.starts_with("v2."), "{}", versions.containerd);
        assert!(versions.coredns.starts_with("v1."), "{}", versions.coredns);
        let hyperkube = &inputs().go_modules()[0];
        assert!(hyperkube.variables.contains(&format!("k8s.io/component-base/version.gitVersion={}", versions.kubernetes)));
        let minor = crate::release::defaults().kubernetes.minor.1;
        assert!(hyperkube.variables.contains(&format!("k8s.io/component-base/version.gitMinor={minor}")));
        assert_eq!(inputs().image_names().hyperkube, format!("localhost/ktcw/hyperkube:{}", versions.kubernetes));
    }

    #[test]
    fn both_forms_of_require_in_go_mod_are_parsed() {
        let block = "module x\n\nrequire (\n\ta.b/c v1.2.3\n\td.e/f v0.1.0 // indirect\n)\n";
        assert_eq!(module_version(block, "a.b/c"), Some("v1.2.3"));
        assert_eq!(module_version(block, "d.e/f"), Some("v0.1.0"));
        assert_eq!(module_version("require a.b/c v2.0.0\n", "a.b/c"), Some("v2.0.0"));
        assert_eq!(module_version(block, "a.b"), None);
    }

    #[test]
    fn changed_build_code_changes_the_keys_of_its_results_and_a_comment_changes_none() {
        let keys = |inputs: Inputs| {
            [
                inputs.keys().sources,
                inputs.release_key(Product::Etcd),
                inputs.addon_key("metrics"),
                inputs.keys().modules.remove(0).1,
            ]
        };
        let changed_keys = |file: &str, line: &str| {
            let mut changed = inputs();
            let source = changed.code.iter_mut().find(|source| source.path == file).unwrap();
            source.text = format!("{line}\n{}", source.text).leak();
            keys(inputs()).into_iter().zip(keys(changed)).map(|(old, new)| old != new).collect::<Vec<_>>()
        };
        for (file, expected) in [
            ("build.rs", [true, true, true, false]),
            ("recipes.rs", [true, true, true, false]),
            ("container.rs", [true, true, true, false]),
            ("go.rs", [true; 4]),
        ] {
            assert_eq!(changed_keys(file, "const NEW: u8 = 1;"), expected, "{file}");
            assert_eq!(changed_keys(file, "/// Why.\n"), [false; 4], "{file}");
        }
    }
}
