//! Wraps every parser of external or stored text in a function over arbitrary bytes. A parser must not panic, and any input it
//! accepts must be meaningful. `tests/hostile` feeds them corrupted samples, and `fuzz/` feeds them whatever libFuzzer finds.
//! This module has no samples and no state.

use ktcw_adapters::libvirt::xml;
use ktcw_adapters::ssh::client::{SshGuests, SshTarget};
use ktcw_adapters::ssh::{clock, keys};
use ktcw_engine::records::lab::{LabRecords, ResetFacts};
use ktcw_engine::records::snapshot;
use ktcw_health::certs::Trust;
use ktcw_health::observed::{HashRound, NodeAnswers, SshLink};
use ktcw_health::sections::Sections;
use ktcw_health::{BatchReply, Observed, Reply, judge};
use ktcw_lab::catalogue;
use ktcw_lab::templates::Placeholders;
use ktcw_model::event::Verdict;
use ktcw_model::host::Owner;
use ktcw_model::plan::{Accel, Ca, Plan, plan, samples, user_data};
use ktcw_model::secret::Secret;
use ktcw_model::spec::{ClusterName, NodeName, RawSpec, parse_config, validate};
use ktcw_pki::{Signer, SigningRequest, check, kubeconfig};
use ktcw_state::journal;
use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(crate) type Parser = fn(&[u8]);

/// The name of a parser's corpus, and the function that takes the bytes.
pub(crate) const ALL: &[(&str, Parser)] = &[
    ("config", config),
    ("journal", journal),
    ("drill", drill),
    ("lab", lab),
    ("spec", spec),
    ("plan", stored_plan),
    ("snapshot", snapshot),
    ("book", book),
    ("report", report),
    ("libvirt_xml", libvirt_xml),
    ("kubeconfig", kubeconfig),
    ("certificate", certificate),
    ("certificate_request", certificate_request),
    ("probe", probe),
    ("clock", clock),
    ("names", names),
    ("ssh_key", ssh_key),
];

fn small_plan() -> &'static Plan {
    static PLAN: LazyLock<Plan> = LazyLock::new(|| samples::plan("ktcw", 1, 1, Accel::Tcg));
    &PLAN
}

/// `cluster.toml`: an error names an existing line; valid input can be planned and survives encoding as XML and YAML.
fn config(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (raw, errors) = parse_config(&text);
    for error in &errors {
        assert!(error.line <= text.matches('\n').count() + 1 && !error.message.is_empty(), "{error}");
    }
    if !errors.is_empty() {
        return;
    }
    let Ok(spec) = validate(&raw) else { return };
    assert_eq!(validate(&RawSpec::from(&spec)).as_ref(), Ok(&spec), "a spec must survive a round trip through RawSpec");
    // Large clusters are slow and take the same code path.
    if spec.etcd > 1 || spec.workers > 1 {
        return;
    }
    let plan = plan(&spec, &samples::resolved(Accel::Tcg));
    let owner = Owner { cluster: spec.name.clone(), instance: uuid::Uuid::nil(), state_dir: text.chars().take(200).collect() };
    let layout = xml::Layout { pool_dir: "/pool".into(), image_dir: "/images".into(), direct_io: true, selinux: false };
    for node in &plan.nodes {
        let xml_text = xml::domain_xml(&node.domain, &plan.storage, &layout, &node.name, &owner).expect("renders");
        let parsed = xml::domain(&xml_text).expect("our own output parses");
        assert_eq!((parsed.name, parsed.uuid), (node.domain.name.clone(), node.domain.uuid));
        assert_eq!(parsed.node.as_ref(), Some(&node.name));
        user_data::preview(node, &plan.network, &plan.pod_routes(node)).expect("YAML");
    }
}

/// `journal.jsonl`, both as is and with its checksums recomputed; otherwise no corrupted line would get past the checksum.
fn journal(bytes: &[u8]) {
    const CHECKSUM_KEY: &[u8] = b",\"sum\":\"";
    let recompute_checksum = |line: &[u8]| match line.windows(CHECKSUM_KEY.len()).position(|window| window == CHECKSUM_KEY) {
        Some(at) => journal::with_checksum(&[&line[..at], b"}"].concat()),
        None => line.to_vec(),
    };
    let recomputed: Vec<u8> = bytes.split_inclusive(|byte| *byte == b'\n').flat_map(recompute_checksum).collect();
    check_journal(bytes);
    check_journal(&recomputed);
}

/// Every record that is read had a valid checksum; a damaged line is reported by number.
fn check_journal(bytes: &[u8]) {
    if let Ok((history, damage)) = journal::parse(bytes) {
        let lines = bytes.iter().filter(|byte| **byte == b'\n').count();
        assert!(history.records.len() + damage.len() >= lines.min(1) && history.records.len() <= lines);
        assert!(damage.iter().all(|one| one.line >= 1 && one.line <= lines));
        let _ = (history.pending(), history.failed(), history.undos());
    }
}

/// `cluster.json`: an error names the file; accepted input is a specification of that cluster that a user could have requested.
fn spec(bytes: &[u8]) {
    let name = ClusterName::parse("ktcw").expect("a name");
    match ktcw_state::parse_spec(&String::from_utf8_lossy(bytes), &name) {
        Err(error) => assert!(error.to_string().contains("cluster.json"), "{error}"),
        Ok(spec) => {
            assert_eq!(spec.name, name);
            // Large clusters are slow and take the same code path.
            if spec.etcd <= 1 && spec.workers <= 1 {
                plan(&spec, &samples::resolved(Accel::Tcg));
            }
        }
    }
}

/// `plan.json`: its contents either survive encoding as XML and YAML or are rejected with a reason.
fn stored_plan(bytes: &[u8]) {
    let stored = match ktcw_state::parse_plan(&String::from_utf8_lossy(bytes)) {
        Err(error) => return assert!(error.to_string().contains("plan.json"), "{error}"),
        Ok(stored) => stored,
    };
    let owner = Owner { cluster: stored.cluster.clone(), instance: uuid::Uuid::nil(), state_dir: "/state".into() };
    let layout = xml::Layout { pool_dir: "/pool".into(), image_dir: "/images".into(), direct_io: true, selinux: false };
    for node in &stored.nodes {
        if let Ok(text) = xml::domain_xml(&node.domain, &stored.storage, &layout, &node.name, &owner)
            && let Ok(parsed) = xml::domain(&text)
        {
            assert_eq!((&parsed.name, parsed.uuid), (&node.domain.name, node.domain.uuid), "{text}");
        }
        let _ = user_data::preview(node, &stored.network, &stored.pod_routes(node));
    }
}

/// A snapshot's record: its name must be a valid file name.
fn snapshot(bytes: &[u8]) {
    use ktcw_engine::records::snapshot::{Name, SnapshotRecord};
    match ktcw_state::parse_snapshot::<SnapshotRecord>(&String::from_utf8_lossy(bytes)) {
        Err(error) => assert!(!error.to_string().is_empty()),
        Ok(record) => {
            assert_eq!(Name::parse(record.name.as_str()).as_ref(), Ok(&record.name));
            let all = [record.clone(), record];
            assert_eq!(snapshot::tree(&all).len(), 2, "the tree must list each record once");
        }
    }
}

/// `labs.json`: any open lab can be queried, give hints and be closed.
fn book(bytes: &[u8]) {
    let Ok(mut book) = ktcw_state::parse_progress::<LabRecords<ktcw_lab::format::Lab>>(&String::from_utf8_lossy(bytes)) else {
        return;
    };
    let _ = book.may_start(Some("nospace"));
    let _ = book.may_reset(ResetFacts { has_snapshot: true, keep: false, mixed: false });
    let _ = book.may_reset(ResetFacts { has_snapshot: false, keep: true, mixed: true });
    if let Ok(open) = book.running_mut() {
        let _ = ktcw_lab::records::next_hint(open);
    }
    book.close(jiff::Timestamp::UNIX_EPOCH);
    assert!(book.open.is_none());
}

fn drill(bytes: &[u8]) {
    if let Err(message) = ktcw_judge::file::catalogue::parse(&String::from_utf8_lossy(bytes)) {
        assert!(!message.is_empty());
    }
}

/// The placeholders of any accepted lab can be expanded for a cluster.
fn lab(bytes: &[u8]) {
    match catalogue::parse(&String::from_utf8_lossy(bytes)) {
        Err(error) => assert!(!error.to_string().is_empty()),
        Ok(lab) => {
            let hit = [NodeName::controller(0)];
            let placeholders = Placeholders { plan: small_plan(), hit: &hit };
            assert!(lab.solution.iter().any(|step| !step.run.is_empty()) && !lab.hints.is_empty());
            lab.solution.iter().for_each(|step| drop(placeholders.commands(step)));
        }
    }
}

fn report(bytes: &[u8]) {
    if let Err(error) = ktcw_judge::report::Report::from_json("a-run", &String::from_utf8_lossy(bytes)) {
        assert!(error.to_string().contains("a-run"));
    }
}

fn libvirt_xml(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(domain) = xml::domain(&text) {
        assert!(!domain.name.is_empty());
    }
    let _ = (xml::network(&text), xml::pool(&text), xml::volume(&text), xml::emulator(&text), xml::kvm_listed(&text));
}

/// A user's kubeconfig: merged entries can be removed again, and an error never reveals the contents.
fn kubeconfig(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let plan = &small_plan().kubeconfigs[0];
    let key = Secret::new("KEY");
    let credentials = kubeconfig::Credentials { ca: "CA", cert: "CERT", key: &key };
    let name = ClusterName::parse(&plan.cluster).expect("a name");
    if let Ok(merged) = kubeconfig::merge(&text, plan, credentials, kubeconfig::CurrentContext::Switch) {
        let without =
            kubeconfig::remove(merged.expose(), &name, "CA").expect("our own output parses").expect("our entries are present");
        assert_eq!(kubeconfig::remove(without.expose(), &name, "CA"), Ok(None), "a second removal must find nothing");
    }
}

fn certificate(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (one, other) = text.split_once("\n%\n").unwrap_or((&text, &text));
    // No certificate is valid in 1938.
    let now = jiff::Timestamp::from_second(-1_000_000_000).expect("a time");
    assert!(!check::check_leaf(one, other, &small_plan().certs[0], now).is_empty());
    assert!(!check::check_ca(one, Ca::Kubernetes, now).is_empty());
    let _ = (check::carries_key(one, b"key"), check::row("id", Ca::Etcd, None, one, now));
}

/// A certificate signing request from an API user: no client signer accepts a request for a server certificate.
fn certificate_request(bytes: &[u8]) {
    let (pem, usages) = (String::from_utf8_lossy(bytes), ["server auth".to_owned()]);
    for signer in [Signer::ApiserverClient, Signer::KubeletClient] {
        assert!(SigningRequest { signer, pem: &pem, usages: &usages, lifetime: None }.refusal().is_some());
    }
    let _ = SigningRequest { signer: Signer::KubeletServing, pem: &pem, usages: &usages, lifetime: None }.refusal();
}

/// A node's reply to `verify`: it can never be mistaken for another node's replies.
fn probe(bytes: &[u8]) {
    let token = "t";
    let mut parts = bytes.split(|byte| *byte == 0);
    let mut part = || parts.next().unwrap_or_default();
    let plan = small_plan();
    // Every query gets the same reply.
    let replies = |bytes: &[u8]| -> BatchReply {
        let names =
            ["status", "members", "put", "range", "alarms", "hashkv", "pods", "service", "nodes", "vip", "lease/kube-scheduler"];
        let reply = Reply { seconds: 0.1, answer: Ok((200, String::from_utf8_lossy(bytes).into_owned())) };
        Ok(names.map(|name| (name.to_owned(), reply.clone())).into())
    };
    let mut nodes = BTreeMap::new();
    for node in &plan.nodes {
        let probe = Ok(Sections::parse(part(), token));
        let answers = ["matrix", "etcd", "etcd-write", "api"].map(|about| (about, replies(part()))).into();
        let asked = jiff::Timestamp::UNIX_EPOCH;
        nodes.insert(
            node.name.clone(),
            NodeAnswers {
                link: SshLink::Up,
                clock: Err("none".to_owned()),
                probe,
                units: Err("none".to_owned()),
                asked,
                answers,
            },
        );
    }
    let hashes = plan.controllers().map(|node| (node.name.clone(), replies(part()))).collect();
    let observed = Observed {
        token: token.to_owned(),
        nodes,
        rounds: vec![HashRound { revision: 1, answers: hashes }],
        pods: BTreeMap::new(),
        resumed: None,
        restored: None,
    };
    let checks = judge(plan, &observed, Trust { judge: &|_, _, _| Vec::new(), ca: &|_| None });
    assert!(checks.iter().any(|check| check.verdict != Verdict::Pass), "some check must not pass when the clocks are unknown");
    for check in &checks {
        assert!(!check.summary.is_empty() && !check.summary.chars().any(char::is_control), "{check:?}");
        assert!(check.verdict == Verdict::Pass || check.hint.is_some(), "{check:?}");
    }
}

/// A node's clock reading: it yields either an offset that is safe to display and to adjust the clock by, or an error.
fn clock(bytes: &[u8]) {
    let (now, text) = (jiff::Timestamp::UNIX_EPOCH, String::from_utf8_lossy(bytes));
    match clock::compare(now, &text, now) {
        Ok(seen) => {
            assert!(seen.ahead_s.is_finite() && seen.uncertain_s == 0.0, "{seen:?}");
            assert!(clock::shift_command(-seen.ahead_s).is_ascii());
        }
        Err(message) => assert!(!message.is_empty()),
    }
}

fn names(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    match ClusterName::parse(&text) {
        Ok(name) => {
            assert!(name.as_str() == text && text.len() <= 31 && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'))
        }
        Err(message) => assert!(!message.is_empty() && message.len() < 500, "{message}"),
    }
    if let Ok(node) = NodeName::parse(&text) {
        assert_eq!(node.to_string(), text);
    }
}

fn ssh_key(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = keys::fingerprint(&text);
    let target = |host_key: String| SshTarget { node: NodeName::controller(0), addr: ([127, 0, 0, 1], 1).into(), host_key };
    let error = SshGuests::new(vec![target(text.to_string())], "root", &Secret::new(text.to_string())).err();
    assert!(error.is_none_or(|error| !error.to_string().is_empty()));
}
