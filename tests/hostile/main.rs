//! Feeds malformed and hostile input to every parser in `targets`: real samples that are truncated at every byte, bit-flipped,
//! spliced and repeated, as well as plain garbage. `make fuzz` runs the same functions.
//!
//! `KTCW_CORPUS=write cargo test --test hostile the_corpus` writes the samples into `fuzz/corpus`.

mod targets;

use ktcw_model::step::StepId;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

fn corpus(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target)
}

/// The samples in a parser's corpus.
fn read_corpus(target: &str) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(corpus(target)).unwrap_or_else(|error| panic!("{target} has no corpus: {error}"));
    let all = entries.map(|entry| entry.expect("an entry").path());
    all.map(|path| (path.file_name().expect("a name").to_string_lossy().into_owned(), std::fs::read(&path).expect("read")))
        .collect()
}

/// Corrupts a sample. `mutation` selects the kind of corruption.
fn corrupt(sample: &[u8], mutation: u8, at: usize, other: usize, byte: u8) -> Vec<u8> {
    let mut bytes = sample.to_vec();
    let at = at % (sample.len() + 1);
    let other = other % (sample.len() + 1);
    let from = at.min(other);
    let to = at.max(other);
    match mutation % 7 {
        0 => bytes.truncate(at),
        1 if at < bytes.len() => bytes[at] ^= 1 << (byte % 8),
        2 if at < bytes.len() => bytes[at] = byte,
        3 => bytes.insert(at, byte),
        4 => drop(bytes.drain(from..to)),
        5 => {
            let duplicate = sample[from..to].to_vec();
            bytes.splice(at..at, duplicate);
        }
        _ => {
            let long = vec![byte; 1 + other];
            bytes.splice(at..at, long);
        }
    }
    bytes
}

/// Reports the input if the parser panics on it.
struct OnPanic(String);

impl Drop for OnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.0);
        }
    }
}

#[test]
fn no_parser_panics_on_intact_truncated_or_corrupted_samples() {
    for (name, parser) in targets::ALL {
        let samples = read_corpus(name);
        assert!(!samples.is_empty(), "{name}");
        let mut fed = 0;
        for (file, sample) in &samples {
            let stride = sample.len() / 300 + 1;
            for length in (0..=sample.len()).filter(|at| at % stride == 0 || *at == sample.len()) {
                let _guard = OnPanic(format!("{name} {file} cut at {length}"));
                parser(&sample[..length]);
                fed += 1;
            }
        }
        let all: Vec<Vec<u8>> = samples.into_values().collect();
        let corruptions = (proptest::sample::select(all), any::<u8>(), any::<usize>(), any::<usize>(), any::<u8>());
        let mut runner = TestRunner::new(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() });
        let run = runner.run(&corruptions, |(sample, mutation, at, other, byte)| {
            parser(&corrupt(&sample, mutation, at, other, byte));
            Ok(())
        });
        run.unwrap_or_else(|error| panic!("{name}: {error}"));
        let run = runner.run(&proptest::collection::vec(any::<u8>(), 0..600), |bytes| {
            parser(&bytes);
            Ok(())
        });
        run.unwrap_or_else(|error| panic!("{name}: {error}"));
        println!("{name}: {fed} cuts, 600 broken");
    }
}

/// Parsers and fuzz targets match one to one by name, and each corpus stays small.
#[test]
fn the_corpus_and_the_fuzz_targets_match_the_parsers() {
    if std::env::var_os("KTCW_CORPUS").is_some_and(|value| value == "write") {
        write_corpus();
    }
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz");
    let manifest = std::fs::read_to_string(dir.join("Cargo.toml")).expect("read");
    let names: Vec<&str> = targets::ALL.iter().map(|(name, _)| *name).collect();
    for name in &names {
        assert!(manifest.contains(&format!("name = \"{name}\"")), "fuzz/Cargo.toml lacks {name}");
        let text = std::fs::read_to_string(dir.join(format!("fuzz_targets/{name}.rs"))).expect("a target");
        assert!(text.contains(&format!("\"{name}\"")), "fuzz_targets/{name}.rs");
        let bytes: usize = read_corpus(name).values().map(Vec::len).sum();
        assert!(bytes > 0 && bytes < 300 << 10, "{name}: {bytes} bytes");
    }
    assert_eq!(manifest.matches("[[bin]]").count(), names.len());
}

/// `make fuzz` builds with --locked, so the fuzz targets' lock file must have the program's dependencies at the same versions.
#[test]
fn the_fuzz_lock_file_matches_the_main_lock_file() {
    let packages = |path: &str| -> BTreeMap<String, Vec<String>> {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("read");
        let lock: toml::Table = toml::from_str(&text).expect("TOML");
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for package in lock["package"].as_array().expect("packages") {
            let field = |key: &str| package[key].as_str().expect("text").to_owned();
            all.entry(field("name")).or_default().push(field("version"));
        }
        all
    };
    let program = packages("Cargo.lock");
    let fuzz = packages("fuzz/Cargo.lock");
    assert!(fuzz.contains_key("ktcw-judge"), "the fuzz targets must depend on the program's crates");
    for (name, versions) in &fuzz {
        // Some packages, such as libFuzzer, are only in the fuzz targets' lock file.
        let Some(known) = program.get(name) else { continue };
        assert!(
            versions.iter().all(|version| known.contains(version)),
            "{name}: the fuzz targets use a different version (cp Cargo.lock fuzz/ && cd fuzz && cargo metadata >/dev/null)"
        );
    }
}

/// Adds the JSON files of a cluster's directory to the corpus, without their checksums, which would keep corrupted input from
/// reaching the parser.
fn put_state(put: &dyn Fn(&str, &str, &[u8]), spec: &ktcw_model::spec::ClusterSpec, plan: &ktcw_model::plan::Plan) {
    use ktcw_adapters::libvirt::{Host, fake::FakeHost};
    use ktcw_engine::records::lab::{LabRecords, Open, Phase};
    use ktcw_engine::records::snapshot::{Compatibility, Name, SnapshotRecord};
    use ktcw_health::ObservedMember;
    use ktcw_lab::catalogue;
    use ktcw_model::spec::NodeName;
    let now = jiff::Timestamp::UNIX_EPOCH;
    let temp_dir = tempfile::tempdir().expect("a directory");
    let (dir, lock) = ktcw_state::ClusterDir::create(&temp_dir.path().join("clusters"), spec, "corpus", now).expect("created");
    dir.save_plan(&lock, plan).expect("saved");
    let member =
        ObservedMember { id: "a1".into(), leader: "a1".into(), term: 3, revision: 50, hashed: 50, hash: 7, compacted: 10 };
    let compatibility = Compatibility::of(plan, &FakeHost::new().facts().expect("facts"));
    let members = BTreeMap::from([(NodeName::controller(0), member)]);
    let begun = SnapshotRecord::begun(Name::parse("one").expect("a name"), compatibility, members, now);
    let record = SnapshotRecord { parent: Some(Name::parse("root").expect("a name")), note: Some("before".into()), ..begun };
    dir.save_snapshot(&lock, "one", &record).expect("saved");
    let lab = catalogue::labs(None).expect("built in").into_iter().next().expect("one");
    let hit = vec![NodeName::controller(0)];
    let open = Open { hit, hints: 1, looks: 2, best: 3, ..Open::new(lab, Phase::Open, 7, now) };
    dir.save_labs(&lock, &LabRecords { open: Some(open), done: BTreeMap::new(), incidents: 4 }).expect("saved");
    for (target, name, file) in [
        ("spec", "small", "cluster.json"),
        ("plan", "small", "plan.json"),
        ("snapshot", "one", "snapshots/one.json"),
        ("book", "open", "labs.json"),
    ] {
        let text = std::fs::read_to_string(dir.path().join(file)).expect(file);
        let (body, _) = text.split_once(",\n  \"sum\": \"").expect("a checksum");
        put(target, name, format!("{body}\n}}\n").as_bytes());
    }
}

/// A CSR with subject alternative names, so that the extensions are parsed too.
fn certificate_request() -> Vec<u8> {
    let params = rcgen::CertificateParams::new(["worker-0".to_owned(), "192.0.2.1".to_owned()]).expect("names");
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    params.serialize_request(&key).expect("a request").pem().expect("PEM").into_bytes()
}

fn write_corpus() {
    use ktcw_model::plan::{Accel, samples};
    use ktcw_model::spec::NodeName;
    use ktcw_pki::{Keyring, Lifetimes};
    use ktcw_state::journal::Journal;
    let put = |target: &str, name: &str, text: &[u8]| {
        std::fs::create_dir_all(corpus(target)).expect("a directory");
        std::fs::write(corpus(target).join(name), text).expect("written");
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: &str| std::fs::read(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    put("config", "all", CONFIG.as_bytes());
    put("config", "small", b"etcd = 1\nworkers = 1\nkernel = \"/k\"\nkernel-args = \"a=\\\"<b>&'c\\\"\"\n");
    let plan = samples::plan("ktcw", 1, 1, Accel::Tcg);
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("journal.jsonl");
    let (journal, _) = Journal::open(&path, uuid::Uuid::nil(), "up").expect("opened");
    journal.begin(StepId::parse("define controller-0"), Some(&NodeName::controller(0))).expect("written");
    journal.done(StepId::parse("define controller-0"), Some(&NodeName::controller(0))).expect("written");
    journal.failed(StepId::parse("network"), None, "libvirt said \"no\"\n").expect("written");
    journal.undo("pause", None, serde_json::json!({"resume": "controller-0"})).expect("written");
    let eventful = std::fs::read_to_string(&path).expect("read");
    put("journal", "eventful", eventful.as_bytes());
    let last = eventful.lines().next().expect("a line").replace("\"seq\":1,", &format!("\"seq\":{},", u64::MAX));
    put("journal", "last-number", format!("{last}\nno record\n").as_bytes());
    let drills = String::from_utf8(read("crates/judge/src/file/catalogue.toml")).expect("text");
    for (i, drill) in drills.split("[[drill]]").skip(1).take(6).enumerate() {
        put("drill", &format!("drill-{i}"), drill.replace("[drill.", "[").as_bytes());
    }
    for name in ["nospace", "wrong-peer-url"] {
        put("lab", name, &read(&format!("labs/{name}.toml")));
    }
    put_state(&put, &plan.spec, &plan);
    put("report", "empty", br#"{"format":"x","judgement":{},"record":{}}"#);
    let certs = Keyring::ensure(
        &dir.path().join("pki"),
        &plan.certs,
        &plan.kubeconfigs,
        jiff::Timestamp::UNIX_EPOCH,
        Lifetimes::default(),
    );
    let keyring = certs.expect("keys").0;
    let ca = keyring.ca_pem(ktcw_model::plan::Ca::Kubernetes).expect("it exists");
    put("certificate", "ca", ca.as_bytes());
    let leaf = keyring.identity(&plan.certs[0].id).expect("it exists");
    put("certificate", "leaf-and-ca", format!("{}\n%\n{ca}", leaf.cert).as_bytes());
    put("certificate_request", "kubelet", &certificate_request());
    for name in ["domain_kvm", "network_nat", "pool", "volume_overlay"] {
        let snapshot = String::from_utf8(read(&format!(
            "crates/adapters/src/libvirt/xml/snapshots/ktcw_adapters__libvirt__xml__tests__{name}.snap"
        )))
        .expect("text");
        put("libvirt_xml", name, snapshot.splitn(3, "---\n").nth(2).expect("a snapshot").as_bytes());
    }
    put("kubeconfig", "two", KUBECONFIG.as_bytes());
    let framed = |dir: &str| -> Vec<u8> {
        let mut text = Vec::new();
        for entry in std::fs::read_dir(root.join(dir)).expect("fixtures").map(|entry| entry.expect("an entry")) {
            let name = entry.file_name().to_string_lossy().into_owned();
            text.extend(format!("@@t begin {name}\n").bytes());
            text.extend(std::fs::read(entry.path()).expect("read"));
            text.extend(format!("\n@@t end {name} 0\n").bytes());
        }
        text.extend(b"@@t done\n");
        text
    };
    put("probe", "controller", &framed("tests/fixtures/verify/ha3/controller-0"));
    put("probe", "worker", &framed("tests/fixtures/verify/ha3/worker-0"));
    for (i, message) in
        ["1795386804.700000000\n", "-9223372036854775808.000000001", "170141183460469231731687303715884105727.000000000"]
            .iter()
            .enumerate()
    {
        put("clock", &i.to_string(), message.as_bytes());
    }
    for (i, name) in ["lab-2", "controller-0", "worker-49", "../x", "$(x)"].iter().enumerate() {
        put("names", &i.to_string(), name.as_bytes());
    }
    // A dummy key in ssh-keygen's format; the fuzzer has to invent the private half.
    put("ssh_key", "public", b"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ4p7kJm1l0v2Q4yH3d8bqQm1oTn8o8y3eT6bGm2p1aa nobody\n");
    put("ssh_key", "private", b"-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXktdjEAAAAABG5vbmUAAAAEbm9uZQAAAAAAAAABAAAAMwAAAAtzc2gtZWQy\n-----END OPENSSH PRIVATE KEY-----\n");
}

const CONFIG: &str = r#"# All there is
cluster = "lab-2"
etcd = 5
control-planes = 3
workers = 4
subnet = "192.168.9.0/24"
isolated = true
pod-cidr = "10.240.0.0/16"
service-cidr = "10.97.0.0/16"
controller-mem = 2048
worker-mem = 1024
cpus = 2
etcd-disk = 4
root-disk = 20
accel = "tcg"
kernel = "/boot/vmlinux"
initrd = "/boot/initrd"
kernel-args = "nokaslr dyndbg=\"file drivers/* +p\""
"#;

const KUBECONFIG: &str = "apiVersion: v1
kind: Config
current-context: prod
clusters:
- name: prod
  cluster: {server: https://192.0.2.1:6443, certificate-authority-data: QUJD}
- name: ktcw-ktcw
  cluster:
    server: https://192.0.2.2:6443
users:
- name: prod
  user: {token: c2VjcmV0}
contexts:
- name: prod
  context: {cluster: prod, user: prod}
preferences: {colors: yes}
";
