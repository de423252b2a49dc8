//! Simulated clusters, for the tests of this crate and for those of the page in a browser.

#![expect(clippy::expect_used, reason = "only tests use this module")]

use crate::facts::Facts;
use crate::hub::Hub;
use crate::jobs::Program;
use crate::offers::{Subject, menu};
use crate::records::Records;
use crate::token::Token;
use crate::{library, server};
use jiff::Timestamp;
use ktcw_adapters::etcd::state::{Quorum, Standing};
use ktcw_commands::inspect::top::{Etcd, Node, Reading, State, VmReading};
use ktcw_engine::observe::headline::{Headline, Signs};
use ktcw_engine::records::lab::{Open, Phase};
use ktcw_fault::kinds::Scene;
use ktcw_fault::model::fault_log::Pending;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_inside::mirror::{Mirror, PodStage, PodSummary};
use ktcw_inside::trace::{Operation, Row};
use ktcw_inside::writer::{Basis, Writer};
use ktcw_model::host::DomainState;
use ktcw_model::host_time;
use ktcw_model::plan::{NodePlan, samples};
use ktcw_model::secret::Secret;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Text that would run a script if a page took it for HTML.
const MARKUP: &str = "<img src=x onerror=alert(1)>";
/// The lab of the simulated incident.
const INCIDENT: &str = "memory-limit";

/// A cluster in which controller-1 leads in term 3, if it has one.
pub(crate) fn healthy(members: u64, workers: u64) -> Facts {
    let plan = Arc::new(samples::plan("ktcw", members, workers, samples::kvm()));
    let mut state = State { at: Timestamp::UNIX_EPOCH, ..State::unpolled(&plan) };
    let leader = format!("controller-{}", 1.min(members - 1));
    plan.nodes.iter().zip(&mut state.nodes).for_each(|(planned, node)| make_healthy(node, planned, &leader));
    state.leases = BTreeMap::from([
        ("kube-controller-manager".to_owned(), Some("controller-0".to_owned())),
        ("kube-scheduler".to_owned(), Some(format!("controller-{}", members - 1))),
    ]);
    let pods_per_worker = if workers > 10 { 20 } else { 3 };
    let pods = plan.workers().flat_map(|node| (0..pods_per_worker).map(|number| pod(node, number)));
    let pods: BTreeMap<_, _> =
        pods.map(|pod| (format!("/registry/pods/{}/{}", pod.namespace, pod.name), Arc::new(pod))).collect();
    let others = ["/registry/namespaces/default", "/registry/secrets/default/password", "compact_rev_key"].map(str::to_owned);
    let keys = Arc::new(pods.keys().cloned().chain(others).collect());
    let mirror = Mirror { is_current: true, keys, pods: Arc::new(pods), ..Mirror::default() };
    with_quorum(Facts { plan, state, mirror, records: Arc::new(records()), lock_holder: None, test_write: None })
}

fn records() -> Records {
    Records {
        snapshots: vec![("saved".to_owned(), Timestamp::UNIX_EPOCH)],
        free_snapshot_name: "saved-2".to_owned(),
        ..Records::default()
    }
}

fn make_healthy(node: &mut Node, planned: &NodePlan, leader: &str) {
    node.vm = VmReading::State(DomainState::Running);
    node.units = Reading::Value(planned.units.iter().map(|unit| (unit.clone(), "active".to_owned())).collect());
    node.holds_vip = node.name == "controller-0";
    if node.member {
        let leads = node.name == leader;
        let etcd =
            Etcd { leads, learner: false, foreign: false, follows: true, term: 3, index: 900, db_bytes: 0, errors: vec![] };
        node.etcd = Reading::Value(etcd);
    }
    if node.control_plane {
        node.api = Reading::Value(Ok(5));
    }
    if planned.has_kubelet() {
        node.ready = Reading::Value(true);
    }
}

fn pod(node: &NodePlan, number: u8) -> PodSummary {
    let (namespace, name) = if number == 0 { ("kube-system", "coredns-6f7c9d") } else { ("default", "web-5d8b7c") };
    PodSummary {
        namespace: namespace.to_owned(),
        name: format!("{name}-{}x{number}", node.name.index()),
        node: Some(node.name.to_string()),
        stage: PodStage::Ready,
        state: format!("ready at 10.200.{}.{}", node.name.index(), number + 2),
    }
}

/// Sets the headline that follows from the members.
fn with_quorum(mut facts: Facts) -> Facts {
    let nodes = &facts.state.nodes;
    let voters = nodes.iter().filter(|node| node.member).count();
    let answering = nodes.iter().filter_map(|node| node.etcd.value());
    let standing = if facts.state.leader().is_some() { Standing::Held } else { Standing::Lost };
    let present = answering.filter(|etcd| etcd.follows || standing == Standing::Lost).count();
    let quorum = Quorum { standing, present, voters, needed: voters / 2 + 1, has_alarm: false };
    facts.state.quorum = Some(Headline::new(Some(quorum), Signs { api_answers: standing == Standing::Held, runs_pods: true }));
    facts
}

/// Records a fault, given as `TYPE OPTION… --target TARGET`. It has no effect on the readings.
pub(crate) fn with_fault(mut facts: Facts, words: &str) -> Facts {
    let (fault, target) = words.split_once(" --target ").expect("a target");
    let words: Vec<String> = fault.split(' ').map(str::to_owned).collect();
    let target: FaultTarget = target.parse().expect("a valid target");
    let nodes = match &target {
        FaultTarget::Node(node) => vec![node.clone()],
        FaultTarget::Link(ends) => ends.to_vec(),
        _ => Vec::new(),
    };
    let members: Vec<_> = facts.plan.controllers().map(|node| node.name.clone()).collect();
    let scene = Scene {
        target: &target,
        nodes: &nodes,
        pods: &[],
        members: &members,
        hosts: &[],
        timing: &Timing::native(),
        snapshot: "",
    };
    let script = ktcw_fault::active::parse(&words[0], &words[1..]).expect("a valid fault").kind().script(&scene);
    facts.state.faults.push(Pending {
        run: format!("{}-{:06}", words[0], facts.state.faults.len()),
        drill: script.inject[0].to_string(),
        in_effect: script.inject,
        repair: script.repair,
        tidy: Vec::new(),
        until: Some(Timestamp::MAX),
    });
    facts
}

fn change(mut facts: Facts, name: &str, change: impl FnOnce(&mut Node)) -> Facts {
    change(facts.state.nodes.iter_mut().find(|node| node.name == name).expect("a node"));
    with_quorum(facts)
}

fn change_member(facts: Facts, name: &str, edit: impl FnOnce(&mut Etcd)) -> Facts {
    change(facts, name, |node| {
        if let Reading::Value(etcd) = &mut node.etcd {
            edit(etcd);
        }
    })
}

pub(crate) fn power_off(facts: Facts, name: &str) -> Facts {
    change(facts, name, |node| {
        node.vm = VmReading::State(DomainState::ShutOff);
        node.clear_readings();
    })
}

pub(crate) fn unready_pods(mut facts: Facts, node: &str) -> Facts {
    for pod in Arc::make_mut(&mut facts.mirror.pods).values_mut().filter(|pod| pod.node.as_deref() == Some(node)) {
        *pod = Arc::new(PodSummary { stage: PodStage::Unready, state: "running, not ready".to_owned(), ..(**pod).clone() });
    }
    facts
}

/// Only controller-0 of three members is left.
pub(crate) fn without_quorum(facts: Facts) -> Facts {
    let facts = with_fault(power_off(facts, "controller-2"), "power-off --target node=controller-2");
    let facts = change(kill_leader(facts), "controller-0", |node| node.api = Reading::Value(Err("etcd failed".to_owned())));
    change_member(facts, "controller-0", |etcd| etcd.follows = false)
}

fn kill_leader(facts: Facts) -> Facts {
    change(with_fault(facts, "kill process=etcd --target node=controller-1"), "controller-1", |node| {
        node.etcd = Reading::NoAnswer;
        node.api = Reading::Value(Err("etcd failed".to_owned()));
        if let Reading::Value(units) = &mut node.units {
            units.insert("etcd.service".to_owned(), "failed".to_owned());
        }
    })
}

/// controller-0 and controller-2 go on in term 4.
pub(crate) fn elect(facts: Facts) -> Facts {
    let facts = change_member(facts, "controller-0", |etcd| *etcd = Etcd { leads: true, term: 4, index: 912, ..etcd.clone() });
    change_member(facts, "controller-2", |etcd| *etcd = Etcd { term: 4, index: 912, ..etcd.clone() })
}

/// The states of an election, each after the time since the one before.
pub(crate) fn election() -> Vec<(Duration, Facts)> {
    let killed = kill_leader(healthy(3, 2));
    let mut steps = vec![(0, healthy(3, 2)), (12_000, killed.clone()), (1400, elect(killed.clone())), (9000, elect(killed))];
    let mut at = Timestamp::UNIX_EPOCH;
    for (millis, facts) in &mut steps {
        at += Duration::from_millis(*millis);
        facts.state.at = at;
    }
    steps.into_iter().map(|(millis, facts)| (Duration::from_millis(millis), facts)).collect()
}

fn isolated_leader() -> Facts {
    let facts = with_fault(healthy(3, 2), "cut shape=isolate --target node=controller-1");
    elect(change_member(facts, "controller-1", |etcd| *etcd = Etcd { leads: false, follows: false, ..etcd.clone() }))
}

fn bad_network() -> Facts {
    let faults = [
        "cut shape=mute --target node=controller-2",
        "slow delay_ms=200 --target link=controller-0,controller-1",
        "partition from=api --target node=worker-0",
    ];
    let facts = unready_pods(power_off(healthy(3, 2), "worker-1"), "worker-1");
    faults.into_iter().fold(with_fault(facts, "power-off --target node=worker-1"), with_fault)
}

fn in_lab(mut facts: Facts, name: &str, incident: Option<u32>) -> Facts {
    let lab = library::labs().iter().find(|lab| lab.name == name).expect("a built-in lab").clone();
    let hit = facts.plan.nodes.iter().take(1).map(|node| node.name.clone()).collect();
    let open = Open { incident, hit, hints: 1, ..Open::new(lab, Phase::Open, 1, Timestamp::UNIX_EPOCH) };
    facts.records = Arc::new(Records { lab: Some(open), ..records() });
    facts
}

pub(crate) fn blind(facts: Facts) -> Facts {
    let mut facts = writing(in_lab(facts, INCIDENT, Some(4)), "Deployment shop/web", "changed its memory limit");
    facts = change_member(facts, "controller-0", |etcd| etcd.errors = vec!["memberID:1 alarm:NOSPACE".to_owned()]);
    facts.state.etcd_problems = vec!["etcd has a voter that no controller is: https://10.0.0.9:2380".to_owned()];
    facts.state.shop = Some("62 % of the shop's orders fail".to_owned());
    facts.lock_holder = Some(format!("lab start {INCIDENT}"));
    facts
}

fn writing(mut facts: Facts, object: &str, change: &str) -> Facts {
    facts.mirror.writes.push(Row {
        seconds: 0.0,
        revision: 912,
        key: "/registry/namespaces/default".to_owned(),
        operation: Operation::Changed,
        writer: Writer { name: "scheduler".to_owned(), basis: Basis::Observed, manager: None },
        object: object.to_owned(),
        change: change.to_owned(),
        is_caused: false,
    });
    facts
}

/// Every text that a cluster can supply is markup.
pub(crate) fn hostile(mut facts: Facts) -> Facts {
    let text = MARKUP.to_owned();
    for node in [None, Some("worker-0".to_owned())] {
        let pod = PodSummary {
            namespace: text.clone(),
            name: text.clone(),
            node: node.clone(),
            stage: PodStage::Unready,
            state: text.clone(),
        };
        Arc::make_mut(&mut facts.mirror.pods).insert(format!("{node:?}"), Arc::new(pod));
    }
    Arc::make_mut(&mut facts.mirror.keys).insert(text.clone());
    facts.state.etcd_problems = vec![text.clone()];
    facts.lock_holder = Some(text);
    writing(change_member(facts, "controller-0", |etcd| etcd.errors = vec![format!("alarm {MARKUP}")]), MARKUP, MARKUP)
}

/// Everything that can be clicked.
pub(crate) fn subjects(facts: &Facts) -> Vec<Subject> {
    let mut all = vec![Subject::Cluster, Subject::Snapshots, Subject::Labs];
    for planned in &facts.plan.nodes {
        let node = &planned.name;
        all.push(Subject::Node { node: node.clone() });
        let units = planned.units.iter().map(|unit| unit.trim_end_matches(".service").to_owned());
        all.extend(units.map(|unit| Subject::Component { node: node.clone(), unit }));
        all.extend(facts.plan.nodes.iter().map(|other| Subject::MemberLink { ends: [node.clone(), other.name.clone()] }));
        if planned.has_kubelet() {
            all.extend([Subject::ApiLink { node: node.clone() }, Subject::PeerLink { node: node.clone() }]);
        }
    }
    all.extend(facts.mirror.pods.values().map(|pod| Subject::Pod { namespace: pod.namespace.clone(), name: pod.name.clone() }));
    all.extend(library::labs().iter().map(|lab| Subject::Lab { name: lab.name.clone() }));
    all.extend(library::drills().iter().map(|drill| Subject::Drill { name: drill.name.clone() }));
    all
}

/// The commands that the page offers in several states, for a test that the command line accepts them.
pub fn offered_commands() -> Vec<String> {
    let mut off = healthy(1, 1);
    off = power_off(power_off(off, "controller-0"), "worker-0");
    let states = [healthy(3, 2), bad_network(), blind(healthy(3, 2)), off];
    let offers = states.iter().flat_map(|facts| subjects(facts).into_iter().flat_map(|subject| menu(facts, &subject).offers));
    offers.map(|offer| offer.command).collect()
}

/// Serves each simulated cluster on a port of its own, with `program` in the place of ktcw-vm. `reports` is their directory of reports.
/// Returns the address of each page by the name of its state.
pub fn serve_all(program: &Path, reports: &Path) -> BTreeMap<&'static str, String> {
    let at_once = |facts| vec![(Duration::ZERO, facts)];
    let mut with_reports = writing(healthy(3, 2), "Pod web-5d8b7c-0x1", "bound to worker-0");
    let runs = ktcw_commands::practice::drill::reports::runs(reports);
    with_reports.records = Arc::new(Records { runs, reports_dir: reports.to_owned(), ..records() });
    let stopped = ["controller-0", "worker-0"].into_iter().fold(healthy(1, 1), power_off);
    let histories = [
        ("healthy", at_once(with_reports)),
        ("election", election()),
        ("isolated", at_once(isolated_leader())),
        ("no-quorum", at_once(without_quorum(healthy(3, 2)))),
        ("bad-network", at_once(bad_network())),
        ("stopped", at_once(stopped)),
        ("lesson", at_once(in_lab(healthy(1, 1), "lesson-scheduler", None))),
        ("blind", at_once(blind(unready_pods(healthy(3, 2), "worker-0")))),
        ("hostile", at_once(hostile(healthy(3, 2)))),
        ("largest", at_once(unready_pods(power_off(healthy(7, 50), "worker-7"), "worker-7"))),
        ("absent", Vec::new()),
    ];
    histories.into_iter().map(|(name, history)| (name, serve(name, history, program, reports))).collect()
}

/// Shows a history at once, and then its last state for good.
fn serve(name: &str, history: Vec<(Duration, Facts)>, program: &Path, state_dir: &Path) -> String {
    const TICK: Duration = Duration::from_millis(500);
    let env = ktcw_engine::samples::env(state_dir, &ktcw_model::spec::ClusterName::parse("ktcw").expect("a valid name"));
    let token = Token(Secret::new("simulated")).derive(name);
    let listener = crate::desktop::listen(Some(0)).expect("a free port");
    let address = token.address(listener.local_addr().expect("a port").port());
    let hub = Arc::new(Hub::new(env, Program { path: program.to_owned(), arguments: Vec::new() }, token));
    let mut last = history.last().map(|(_, facts)| facts.clone());
    last.iter_mut().for_each(|facts| facts.mirror.writes.clear());
    history.into_iter().for_each(|(elapsed, facts)| hub.show(elapsed, facts));
    tokio::spawn(server::serve(listener, hub.clone()));
    tokio::spawn(async move {
        let mut tick = host_time::interval(TICK);
        loop {
            tick.tick().await;
            hub.note_test_write(last.as_ref().is_some_and(Facts::has_quorum));
            match &last {
                // The clock crawls, so that the history stays on the timeline while the tests run.
                Some(facts) => hub.show(TICK / 20, Facts { test_write: hub.last_test_write(), ..facts.clone() }),
                None => hub.show_nothing(TICK, None),
            }
        }
    });
    address
}
