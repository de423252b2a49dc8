//! Findings about a healthy cluster and about single problems.

use super::*;
use ktcw_adapters::etcd::Id;
use ktcw_adapters::etcd::state::samples::Answers;
use ktcw_adapters::hosts::route::RouteConflict;
use ktcw_adapters::libvirt::HostFacts;
use ktcw_adapters::ssh::clock::ClockOffset;
use ktcw_engine::cluster::firewall::Blocked;
use ktcw_engine::observe::observer::System;
use ktcw_engine::records::lab::{LabRecords, Open, Phase};
use ktcw_model::host::{ObservedPool, ObservedVolume};
use ktcw_model::plan::samples;
use ktcw_model::spec::Role;
use ktcw_pki::check::CertificateRow;
use ktcw_state::journal::{self, History, Journal};

fn etcd(database_bytes: u64, alarms: &str) -> EtcdFacts {
    EtcdFacts { database_bytes, alarms: alarms.to_owned() }
}

fn sample() -> Plan {
    samples::plan("ktcw", 1, 1, samples::kvm())
}

fn row(id: &str, days_left: i64) -> CertificateRow {
    CertificateRow {
        id: id.to_owned(),
        ca: ktcw_model::plan::Ca::Etcd,
        node: None,
        subject: String::new(),
        usages: Vec::new(),
        sans: Vec::new(),
        not_before: jiff::Timestamp::UNIX_EPOCH,
        not_after: jiff::Timestamp::UNIX_EPOCH,
        days_left,
        serial: String::new(),
    }
}

fn healthy(plan: &Plan) -> Facts {
    let node = |role: Role| NodeFacts {
        silent: None,
        system: System {
            clock: Some(ClockOffset { ahead_s: 0.02, uncertain_s: 0.01 }),
            memory: Some(node_memory::Memory { total_mib: 1000, available_mib: 500, swap_mib: 500 }),
            disks: vec![DiskUsage { mount: "/".to_owned(), total_bytes: 10 << 30, used_bytes: 1 << 30 }],
            generation_id: true,
            ..System::default()
        },
        etcd: (role == Role::Controller).then_some(Ok(etcd(4 << 20, ""))),
        differing_certificates: Some(BTreeSet::new()),
    };
    Facts {
        nodes: plan.nodes.iter().map(|one| (one.name.clone(), node(one.role))).collect(),
        etcd: Answers::healthy(plan.spec.etcd).state(),
        certs: vec![row("a", 300), row("b", 200)],
        history: History::default(),
        labs: LabRecords::default(),
        host: HostFacts {
            uri: String::new(),
            libvirt_version: String::new(),
            qemu_version: String::new(),
            emulator: String::new(),
            kvm_listed: true,
            faketime: true,
            bridges: true,
            memory_mib: 16000,
            free_memory_mib: 8000,
            cpus: 2,
            members: Default::default(),
        },
        free_disk_mib: Some(50_000),
        pool: None,
        snapshots: Vec::new(),
        blocked: Vec::new(),
        route_conflict: None,
    }
}

#[test]
fn the_message_names_the_number_of_tolerated_failures() {
    insta::assert_snapshot!([1, 3, 4, 5].map(tolerated).join("\n"));
}

#[test]
fn a_tolerance_is_promised_only_if_all_voters_that_etcd_lists_work() {
    let plan = samples::plan("ktcw", 3, 0, samples::kvm());
    let three = || Answers::healthy(3);
    let cases = [
        (three(), Severity::Pass),
        (three().with_unstarted_voter(), Severity::Fail),
        (three().apart(&[2], Id(8)), Severity::Fail),
        (three().silent(&[2]), Severity::Warn),
        (three().silent(&[1, 2]), Severity::Fail),
        (three().silent(&[0, 1, 2]), Severity::Fail),
    ];
    let messages = cases.map(|(answers, severity)| {
        let line = members(&plan, &answers.state());
        assert_eq!(line.state, severity, "{}", line.message);
        line.message
    });
    insta::assert_snapshot!(messages.join("\n"));
}

fn bad(plan: &Plan, facts: &Facts) -> Vec<(&'static str, Severity)> {
    let lines = judge(plan, facts).expect("judged");
    assert!(lines.iter().all(|line| (line.state == Severity::Pass) == line.next.is_none()), "{lines:?}");
    lines.into_iter().filter(|line| line.state != Severity::Pass).map(|line| (line.what, line.state)).collect()
}

#[test]
fn a_healthy_cluster_passes_and_each_problem_gives_one_finding() {
    let plan = sample();
    assert_eq!(bad(&plan, &healthy(&plan)), []);
    let controller = NodeName::controller(0);
    type Harm = Box<dyn Fn(&mut Facts)>;
    let of = |harm: fn(&mut NodeFacts)| -> Harm {
        let node = controller.clone();
        Box::new(move |facts| harm(facts.nodes.get_mut(&node).expect("there")))
    };
    let cases: Vec<(Harm, &str, Severity)> = vec![
        (of(|node| node.system.clock = Some(ClockOffset { ahead_s: 0.7, uncertain_s: 0.0 })), "clock", Severity::Warn),
        (of(|node| node.system.clock = Some(ClockOffset { ahead_s: -7.0, uncertain_s: 0.1 })), "clock", Severity::Fail),
        (of(|node| node.system.clock = None), "clock", Severity::Fail),
        (of(|node| node.system.disks[0].used_bytes = 9 << 30), "disk", Severity::Warn),
        (of(|node| node.system.disks[0].used_bytes = 10 << 30), "disk", Severity::Fail),
        (of(|node| node.system.disks.clear()), "disk", Severity::Fail),
        (of(|node| node.etcd = Some(Ok(etcd(1600 << 20, "")))), "etcd quota", Severity::Fail),
        (of(|node| node.etcd = Some(Ok(etcd(1, "memberID:1 alarm:NOSPACE")))), "alarms", Severity::Fail),
        (of(|node| node.system.generation_id = false), "random", Severity::Warn),
        (of(|node| node.differing_certificates = None), "certificates", Severity::Fail),
        (
            of(|node| node.differing_certificates = Some(BTreeSet::from(["/etc/etcd/pki/peer.pem".into()]))),
            "certificates",
            Severity::Warn,
        ),
        (Box::new(|facts| facts.certs[0].days_left = 20), "certificates", Severity::Warn),
        (Box::new(|facts| facts.certs[0].days_left = -1), "certificates", Severity::Fail),
        (Box::new(|facts| facts.certs.clear()), "certificates", Severity::Fail),
        (Box::new(|facts| facts.host.free_memory_mib = 1000), "host memory", Severity::Warn),
        (Box::new(|facts| facts.free_disk_mib = Some(500)), "host disk", Severity::Fail),
        (Box::new(|facts| facts.free_disk_mib = None), "host disk", Severity::Warn),
    ];
    for (i, (harm, what, state)) in cases.into_iter().enumerate() {
        let mut facts = healthy(&plan);
        harm(&mut facts);
        assert_eq!(bad(&plan, &facts), [(what, state)], "case {i}");
    }
    let mut facts = healthy(&plan);
    let volume = ObservedVolume { name: "v".into(), capacity: 20 << 30, allocation: 1 << 30, path: String::new() };
    facts.pool = Some(ObservedPool {
        name: plan.storage.pool.clone(),
        uuid: plan.storage.pool_uuid,
        active: true,
        volumes: vec![volume],
        available: Some(2 << 30),
        owner: None,
    });
    assert_eq!(bad(&plan, &facts), [("host disk", Severity::Warn)]);
}

#[test]
fn alarms_are_unknown_only_if_no_member_answers() {
    let with = |plan: &Plan, harmed: usize, harm: fn(&mut NodeFacts)| {
        let mut facts = healthy(plan);
        plan.controllers().take(harmed).for_each(|node| harm(facts.nodes.get_mut(&node.name).expect("there")));
        bad(plan, &facts)
    };
    let refuses = |node: &mut NodeFacts| node.etcd = Some(Err("refused".into()));
    let silent = |node: &mut NodeFacts| *node = NodeFacts { silent: Some("no SSH".into()), ..NodeFacts::default() };
    let answer = ("answer", Severity::Fail);
    let etcd = ("etcd", Severity::Fail);
    let not_known = ("alarms", Severity::Warn);
    let alone = sample();
    assert_eq!(with(&alone, 1, refuses), [etcd, not_known]);
    assert_eq!(with(&alone, 1, silent), [answer, not_known]);
    let three = samples::plan("ktcw", 3, 1, samples::kvm());
    assert_eq!(with(&three, 2, refuses), [etcd, etcd]);
    assert_eq!(with(&three, 3, silent), [answer, answer, answer, not_known]);
}

/// Journal of a run that was interrupted in all these steps.
fn begun(steps: &[&str]) -> History {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("journal.jsonl");
    let (journal, _) = Journal::open(&path, ktcw_state::random_id(), "test").expect("opens");
    for step in steps {
        journal
            .begin_with(ktcw_model::step::StepId::parse(step), None, serde_json::json!({ "snapshot": "lab-lost-quorum" }))
            .expect("written");
    }
    journal::read(&path).expect("reads")
}

fn of_lab(phase: Phase) -> LabRecords {
    let lab = ktcw_engine::samples::lab("lost-quorum");
    let begun = jiff::Timestamp::UNIX_EPOCH;
    let open = Open::new(lab, phase, 1, begun);
    LabRecords { open: Some(open), ..LabRecords::default() }
}

#[test]
fn interrupted_work_names_the_command_that_finishes_it() {
    let plan = sample();
    let message = |steps: &[&str], labs: LabRecords| {
        let facts = Facts { history: begun(steps), labs, ..healthy(&plan) };
        let lines = judge(&plan, &facts).expect("judged");
        let line = lines.into_iter().find(|line| line.what == "interrupted").expect("there");
        (line.state, line.next.unwrap_or_default())
    };
    let none = LabRecords::default;
    let cases: [(&[&str], &str); 6] = [
        (&["start worker-0"], "up"),
        (&["save one", "snapshot suspend"], "up"),
        (&["resume"], "resume"),
        (&["snapshot wake"], "resume"),
        (&["clocks"], "resume"),
        (&["remove"], "down"),
    ];
    for (steps, next) in cases {
        assert_eq!(message(steps, none()), (Severity::Warn, format!("ktcw-vm {next} -c ktcw")), "{steps:?}");
    }
    let (state, next) = message(&["fork"], none());
    assert_eq!((state, next.starts_with("ktcw-vm down -c ktcw")), (Severity::Fail, true), "{next}");
    let faults = ["lab lost-quorum"];
    assert_eq!(message(&faults, of_lab(Phase::Breaking)), (Severity::Warn, "ktcw-vm lab reset -c ktcw".to_owned()));
    assert_eq!(message(&faults, none()), (Severity::Pass, String::new()), "that lab is over");
    let back = ["restore", "snapshot revert"];
    assert_eq!(message(&back, of_lab(Phase::Rewinding)), (Severity::Fail, "ktcw-vm lab reset -c ktcw".to_owned()));
    assert_eq!(message(&back, none()), (Severity::Fail, "ktcw-vm snapshot restore lab-lost-quorum -c ktcw".to_owned()));
}

#[test]
fn the_command_suggested_for_a_silent_node_depends_on_interrupted_work() {
    let plan = sample();
    let next = |steps: &[&str]| {
        let mut facts = Facts { history: begun(steps), ..healthy(&plan) };
        facts.nodes.get_mut(&NodeName::worker(0)).expect("there").silent = Some("it is off".into());
        let lines = judge(&plan, &facts).expect("judged");
        lines.into_iter().find(|line| line.what == "answer").and_then(|line| line.next).expect("a way back")
    };
    assert_eq!(next(&[]), "ktcw-vm start -c ktcw");
    assert!(next(&["down to golden"]).starts_with("ktcw-vm up -c ktcw "), "{}", next(&["down to golden"]));
    assert!(next(&["restore"]).starts_with("ktcw-vm snapshot restore lab-lost-quorum -c ktcw "), "{}", next(&["restore"]));
}

#[test]
fn an_open_lab_is_a_warning_and_not_a_failure() {
    let plan = sample();
    let mut messages = Vec::new();
    for phase in [Phase::Open, Phase::Breaking, Phase::Rewinding] {
        let facts = Facts { labs: of_lab(phase), ..healthy(&plan) };
        assert_eq!(bad(&plan, &facts), [("lab", Severity::Warn)]);
        let lines = judge(&plan, &facts).expect("judged");
        let line = lines.iter().find(|line| line.what == "lab").expect("there");
        assert!(line.next.as_ref().is_some_and(|next| next.contains("ktcw-vm lab reset -c ktcw")), "{line:?}");
        messages.push(line.message.clone());
    }
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn the_command_for_a_full_disk_frees_space_on_that_disk() {
    let plan = sample();
    let next = |at: &str, store: u64| {
        let mut facts = healthy(&plan);
        let node = facts.nodes.get_mut(&NodeName::controller(0)).expect("there");
        node.system.disks = vec![DiskUsage { mount: at.to_owned(), total_bytes: 2000 << 20, used_bytes: 1990 << 20 }];
        node.etcd = Some(Ok(etcd(store, "")));
        let lines = judge(&plan, &facts).expect("judged");
        lines.into_iter().find(|line| line.what == "disk" && line.state == Severity::Fail).and_then(|line| line.next)
    };
    let message = |rest: &str| Some(rest.to_owned());
    assert_eq!(next("/", 1), message("ktcw-vm -c ktcw ssh controller-0 -- journalctl --vacuum-size=100M"));
    let look = "ktcw-vm -c ktcw ssh controller-0 -- du -ah /var/lib/etcd";
    assert_eq!(next("/var/lib/etcd", 1), message(look));
    assert_eq!(next("/var/lib/etcd", 1200 << 20), message(&format!("{look}; ktcw-vm -c ktcw etcdctl defrag --cluster")));
}

#[test]
fn problems_of_routes_and_packet_filter_come_first() {
    let plan = sample();
    let route_conflict = RouteConflict {
        interfaces: vec!["vpn0".to_owned()],
        routes: vec![plan.network.subnet.to_string()],
        subnet: plan.network.subnet,
        message: "vpn0 has the route".to_owned(),
        hint: "disconnect it".to_owned(),
    };
    let blocked = |is_fatal| Blocked { is_fatal, message: "dropped".to_owned(), hint: "accept it".to_owned() };
    let facts = Facts { route_conflict: Some(route_conflict), blocked: vec![blocked(true), blocked(false)], ..healthy(&plan) };
    assert_eq!(bad(&plan, &facts), [("route", Severity::Fail), ("firewall", Severity::Fail), ("firewall", Severity::Warn)]);
}
