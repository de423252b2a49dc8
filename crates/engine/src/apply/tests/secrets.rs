//! Searches all files, logs, debug output and seeds of a cluster for its private keys, in every encoding.

use super::killed::{EVENTS, TestHost, owner};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ktcw_adapters::libvirt::xml;
use ktcw_adapters::tls::Tls;
use ktcw_model::plan::{DiskKind, Plan};
use ktcw_model::secret::Secret;
use ktcw_model::secret::leak_tests::{key_material, shapes};
use ktcw_model::spec::{NodeName, Role};
use ktcw_pki::Keyring;
use ktcw_state::crash::{entries, temp_dir};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// A text to search, as it is and without white space, because formats may wrap long lines.
struct Searchable(String, String);

impl Searchable {
    fn new(bytes: &[u8]) -> Searchable {
        let mut text = String::from_utf8_lossy(bytes).into_owned();
        // Secret files in a seed are compressed (`gz+b64` in cloud-init).
        let packed: Vec<Vec<u8>> = text.lines().filter_map(|line| STANDARD.decode(line.trim()).ok()).collect();
        for packed in packed {
            let mut inner = String::new();
            if flate2::read::GzDecoder::new(&packed[..]).read_to_string(&mut inner).is_ok() {
                text.push_str(&inner);
            }
        }
        // A kubeconfig contains Base64-encoded PEM.
        let within: Vec<String> = text
            .split_whitespace()
            .filter(|word| word.len() > 200)
            .filter_map(|word| String::from_utf8(STANDARD.decode(word).ok()?).ok())
            .filter(|inner| inner.contains("-----BEGIN "))
            .collect();
        text.extend(within);
        let dense = text.replace("\\n", "").chars().filter(|c| !c.is_whitespace() && *c != '\\').collect();
        Searchable(text, dense)
    }

    fn contains(&self, secret: &Secret) -> bool {
        let all =
            key_material(secret).into_iter().flat_map(|core| shapes(&core)).filter_map(|shape| String::from_utf8(shape).ok());
        all.into_iter().any(|shape| self.0.contains(&shape) || self.1.contains(&shape))
    }
}

fn below(dir: &Path) -> Vec<PathBuf> {
    entries(dir).into_iter().flat_map(|path| if path.is_dir() { below(&path) } else { vec![path] }).collect()
}

/// The nodes that may have a private key, by its file name: none, one, or all controllers.
fn nodes_of(file: &str, plan: &Plan) -> BTreeSet<NodeName> {
    let node = |text: &str| plan.nodes.iter().map(|node| &node.name).find(|name| name.to_string() == text).cloned();
    let stem = file.rsplit('/').next().expect("a name");
    let stem = stem.trim_end_matches("-key.pem").trim_end_matches(".kubeconfig");
    if file.contains("/ca/") || ["admin", "etcd-admin", "id_ed25519"].contains(&stem) {
        return BTreeSet::new();
    }
    if let Some(own) = stem.split_once('@').map_or_else(|| stem.strip_prefix("host-"), |(_, name)| Some(name)).and_then(node) {
        return BTreeSet::from([own]);
    }
    plan.nodes.iter().filter(|node| node.role == Role::Controller).map(|node| node.name.clone()).collect()
}

#[test]
fn private_keys_appear_only_in_their_files_and_in_the_seeds_of_their_nodes() {
    let place = temp_dir();
    let test_host = TestHost::fresh(&place.path().join("computer"));
    std::fs::write(test_host.0.join(EVENTS), "").expect("made");
    test_host.comes_up("undisturbed");
    let dir = test_host.dir();
    let plan = dir.load_plan().expect("readable").expect("a plan");
    let names: Vec<NodeName> = plan.nodes.iter().map(|node| node.name.clone()).collect();

    // All files with mode 0600 below pki and ssh are secrets. No other file there contains a private key.
    let mut secrets = BTreeMap::new();
    for path in below(dir.path()) {
        let mode = path.metadata().expect("there").permissions().mode() & 0o777;
        let bytes = std::fs::read(&path).expect("read");
        let of_keys = ["pki", "ssh"].iter().any(|part| path.starts_with(dir.path().join(part)));
        let text = String::from_utf8_lossy(&bytes).into_owned();
        assert!(mode == 0o600 || (of_keys && mode == 0o644 && !text.contains("PRIVATE")), "{}: {mode:o}", path.display());
        if of_keys && mode == 0o600 {
            secrets.insert(path.display().to_string(), Secret::from(text));
        }
    }
    assert!(secrets.len() > 20, "{:?}", secrets.keys());

    // Other files and debug output.
    let keyring = Keyring::load(&dir.pki(), &plan.certs, &plan.kubeconfigs).expect("keys");
    let ssh = dir.ssh(&names).expect("keys");
    let admin = keyring.identity("etcd-admin").expect("there");
    let tls = Tls { ca: "ca".to_owned(), cert: admin.cert.clone(), key: admin.key.clone() };
    let layout = xml::Layout { pool_dir: "/pool".into(), image_dir: "/images".into(), direct_io: true, selinux: false };
    let mut texts: BTreeMap<String, Searchable> = BTreeMap::new();
    for path in below(dir.path()).into_iter().filter(|path| !secrets.contains_key(&path.display().to_string())) {
        texts.insert(path.display().to_string(), Searchable::new(&std::fs::read(&path).expect("read")));
    }
    for (what, text) in [
        ("events", std::fs::read_to_string(test_host.0.join(EVENTS)).expect("read")),
        ("the plan, printed", format!("{plan:?}\n{plan:#?}\n{}", serde_json::to_string(&plan).expect("JSON"))),
        ("the key store, printed", format!("{keyring:?} {keyring:#?} {:?}", keyring.identity("admin"))),
        ("SSH keys, printed", format!("{ssh:?} {ssh:#?}")),
        ("a drill's identity, printed", format!("{tls:?}")),
        ("history", format!("{:?}", dir.history().expect("readable"))),
    ] {
        assert!(text.len() > 40, "{what}: {text}");
        texts.insert(what.to_owned(), Searchable::new(text.as_bytes()));
    }
    for node in &plan.nodes {
        let text = xml::domain_xml(&node.domain, &plan.storage, &layout, &node.name, &owner(&dir)).expect("renders");
        texts.insert(format!("definition of {}", node.name), Searchable::new(text.as_bytes()));
    }
    assert!(texts.len() > 15 && texts.keys().any(|file| file.ends_with("journal.jsonl")), "{:?}", texts.keys());
    for (what, text) in &texts {
        let leaked: Vec<&String> = secrets.iter().filter(|(_, secret)| text.contains(secret)).map(|(file, _)| file).collect();
        assert!(leaked.is_empty(), "{what} contains {leaked:?}");
    }

    // Seeds: each key only for its own nodes.
    let lab = test_host.lab();
    let mut handed = 0;
    for node in &plan.nodes {
        let seed = node.domain.disks.iter().find(|disk| disk.kind == DiskKind::Seed).expect("a seed");
        let seed = Searchable::new(&lab.host.content(&plan.storage.pool, &seed.volume).expect("made"));
        for (file, secret) in &secrets {
            let there = seed.contains(secret);
            let wanted = nodes_of(file, &plan).contains(&node.name);
            // The key in a kubeconfig is also checked as a file of its own.
            if file.ends_with(".kubeconfig") {
                assert!(wanted || !there, "{file} is in the seed of {}", node.name);
                continue;
            }
            assert_eq!(there, wanted, "{file} in the seed of {}", node.name);
            handed += usize::from(there);
        }
    }
    println!("{} secrets, looked for in {} texts; {handed} handed on in {} seeds", secrets.len(), texts.len(), plan.nodes.len());
}
