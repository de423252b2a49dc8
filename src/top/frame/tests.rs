use super::*;
use jiff::Timestamp;
use ktcw_adapters::etcd::state::{Quorum, Standing};
use ktcw_commands::inspect::top::state::{Etcd, changes};
use ktcw_engine::observe::headline::{Headline, Signs};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use std::collections::{BTreeMap, VecDeque};

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_795_571_940 + second).expect("a time")
}

fn node(index: usize) -> Node {
    let units = ["etcd", "kube-apiserver", "kube-scheduler"].map(|unit| (unit.to_owned(), "active".to_owned()));
    let leads = index == 1;
    let raft_index = 1234 - u64::try_from(index).expect("small");
    Node {
        name: format!("controller-{index}"),
        member: true,
        control_plane: true,
        vm: VmReading::State(DomainState::Running),
        units: Reading::Value(units.into_iter().collect()),
        holds_vip: index == 0,
        memory: None,
        etcd: Reading::Value(Etcd {
            leads,
            learner: false,
            foreign: false,
            follows: true,
            term: 7,
            index: raft_index,
            db_bytes: 5 << 20,
            errors: vec![],
        }),
        api: Reading::Value(Ok(12)),
        ready: Reading::NotPolled,
    }
}

fn worker() -> Node {
    let units = BTreeMap::from([("kubelet".to_owned(), "active".to_owned())]);
    let units = Reading::Value(units);
    let ready = Reading::Value(true);
    let api = Reading::NotPolled;
    Node {
        name: "worker-0".to_owned(),
        member: false,
        control_plane: false,
        units,
        ready,
        api,
        etcd: Reading::NotPolled,
        holds_vip: false,
        ..node(9)
    }
}

fn state() -> State {
    let quorum = Quorum { standing: Standing::Held, present: 3, voters: 3, needed: 2, has_alarm: false };
    let holder = |holder: &str| Some(holder.to_owned());
    State {
        cluster: "ktcw".to_owned(),
        vip: "192.168.77.10".to_owned(),
        at: at(0),
        nodes: vec![node(0), node(1), node(2), worker()],
        leases: BTreeMap::from([
            ("kube-controller-manager".to_owned(), holder("controller-2")),
            ("kube-scheduler".to_owned(), holder("controller-1")),
        ]),
        held: BTreeMap::new(),
        vacancy: None,
        open: vec![],
        faults: vec![],
        shop: None,
        quorum: Some(Headline::new(Some(quorum), Signs { api_answers: true, runs_pods: true })),
        etcd_problems: vec![],
        events: VecDeque::new(),
    }
}

/// The text on a terminal of this size.
fn shown(state: &State, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("a terminal");
    terminal.draw(|target| super::super::screen::paint(state, target)).expect("drawn");
    plain(terminal.backend().buffer())
}

#[test]
fn a_healthy_cluster_fits_a_small_terminal() {
    insta::assert_snapshot!("well", shown(&state(), 80, 24));
}

#[test]
fn the_leader_of_another_cluster_is_not_shown_as_ours() {
    let mut split = state();
    split.etcd_problems =
        vec!["the members belong to 2 different clusters: (controller-0, controller-1) and (controller-2)".to_owned()];
    let quorum = Quorum { standing: Standing::Held, present: 2, voters: 3, needed: 2, has_alarm: false };
    split.quorum = Some(Headline::new(Some(quorum), Signs { api_answers: true, runs_pods: true }));
    let ours = split.nodes[1].etcd.value().expect("an answer").clone();
    split.nodes[2].etcd = Reading::Value(Etcd { foreign: true, term: 9, index: 5000, ..ours });
    assert_eq!(changes(&state(), &split), Vec::<String>::new(), "our leader has not changed");
    insta::assert_snapshot!(shown(&split, 80, 24));
}

#[test]
fn faults_are_shown_at_the_affected_node() {
    let mut broken = state();
    broken.nodes[0].vm = VmReading::State(DomainState::Paused);
    broken.nodes[0].clear_readings();
    broken.nodes[1].etcd = Reading::NoAnswer;
    broken.nodes[1].api = Reading::NoAnswer;
    broken.nodes[1].units = Reading::NoAnswer;
    if let Reading::Value(units) = &mut broken.nodes[2].units {
        units.insert("kube-scheduler".to_owned(), "failed".to_owned());
    }
    broken.nodes[2].api = Reading::Value(Err("etcd failed".to_owned()));
    broken.nodes[3].ready = Reading::Value(false);
    broken.leases.insert("kube-scheduler".to_owned(), None);
    let lost = Quorum { standing: Standing::Lost, present: 1, voters: 3, needed: 2, has_alarm: false };
    broken.quorum = Some(Headline::new(Some(lost), Signs { api_answers: false, runs_pods: true }));
    broken.open = vec!["drill leader-kill".to_owned()];
    broken.at = at(60);
    insta::assert_snapshot!("broken", shown(&broken.after(&state()), 80, 24));
}

#[test]
fn before_the_first_answer_the_holder_is_unknown() {
    let mut first = state();
    first.quorum = None;
    first.leases.clear();
    first.nodes.iter_mut().for_each(Node::clear_readings);
    insta::assert_snapshot!(shown(&first, 80, 24));
}

#[test]
fn any_terminal_size_is_supported() {
    let mut many = state();
    many.nodes = (0..60).map(|i| Node { name: format!("worker-{i}"), ..worker() }).collect();
    many.events = (0..200).map(|i| (at(i), format!("event {i}"))).collect();
    for (width, height) in [(1, 1), (10, 3), (80, 24), (40, 100), (200, 60)] {
        let text = shown(&many, width, height);
        assert!(text.lines().all(|line| line.chars().count() <= usize::from(width)), "{text}");
        assert!(text.lines().count() <= usize::from(height).max(1), "{text}");
    }
    assert!(shown(&many, 80, 100).contains("event 199"));
}

/// The largest supported cluster: 7 controllers and 50 workers.
fn largest() -> State {
    let mut all = state();
    all.nodes = (0..7).map(node).collect();
    all.nodes.extend((0..50).map(|i| Node { name: format!("worker-{i}"), ..worker() }));
    all
}

/// Names of the nodes in the table, from top to bottom.
fn listed(text: &str) -> Vec<&str> {
    let is_node = |word: &&str| {
        let parts = word.split_once('-');
        parts.is_some_and(|(role, index)| ["controller", "worker"].contains(&role) && index.parse::<u8>().is_ok())
    };
    text.lines().filter_map(|line| line.split(' ').next()).filter(is_node).collect()
}

/// The lines with text after the last node.
fn below_the_table(text: &str) -> String {
    let last = listed(text).pop();
    let after = text.lines().skip_while(|line| line.split(' ').next() != last).skip(1);
    after.map(str::trim_end).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

#[test]
fn nodes_that_do_not_fit_are_counted() {
    let text = shown(&largest(), 80, 24);
    let names = listed(&text);
    assert_eq!((names.len(), names[0], names[14]), (15, "controller-0", "worker-7"), "{text}");
    let tall = shown(&largest(), 80, 100);
    assert_eq!(listed(&tall).len(), 57, "all nodes must fit: {tall}");
    insta::assert_snapshot!([below_the_table(&text), below_the_table(&tall)].join("\n\n"));
}

#[test]
fn unhealthy_nodes_are_shown_first() {
    let mut broken = largest();
    broken.nodes[40].ready = Reading::Value(false);
    broken.nodes[50].vm = VmReading::State(DomainState::Paused);
    broken.nodes[50].clear_readings();
    broken.nodes[6].api = Reading::NoAnswer;
    broken.nodes[56].units = Reading::NotPolled;
    let text = shown(&broken, 80, 24);
    assert_eq!(listed(&text)[..5], ["controller-6", "worker-33", "worker-43", "worker-49", "controller-0"], "{text}");
    let all_healthy = below_the_table(&text);
    for node in &mut broken.nodes[20..] {
        node.ready = Reading::Value(false);
    }
    let some_unhealthy = below_the_table(&shown(&broken, 80, 24));
    for node in &mut broken.nodes {
        node.clear_readings();
        node.vm = VmReading::NotPolled;
    }
    let before_the_first_answer = below_the_table(&shown(&broken, 80, 24));
    insta::assert_snapshot!([all_healthy, some_unhealthy, before_the_first_answer].join("\n\n"));
}

#[test]
fn full_height_shows_every_node() {
    let mut all = largest();
    all.nodes[56].ready = Reading::Value(false);
    all.open = vec!["drill leader-kill".to_owned()];
    let text = plain(&frame(&all, 80, full_height(&all)));
    let names = listed(&text);
    assert_eq!((names.len(), names[56]), (57, "worker-49"), "in the usual order: {text}");
    insta::assert_snapshot!(below_the_table(&text));
}

/// A node, a change to it, and the expected health.
type Case<'a> = (&'a Node, fn(&mut Node), NodeHealth);

#[test]
fn a_node_is_healthy_if_all_its_answers_are() {
    let healthy = [node(0), worker()];
    assert!(healthy.iter().all(|node| node.health() == NodeHealth::Healthy));
    let [controller, worker] = healthy;
    let health_after = |node: &Node, change: fn(&mut Node)| {
        let mut changed = node.clone();
        change(&mut changed);
        changed.health()
    };
    let alarmed: fn(&mut Node) = |node| {
        if let Reading::Value(etcd) = &mut node.etcd {
            etcd.errors = vec!["alarm:NOSPACE".to_owned()];
        }
    };
    let cases: [Case<'_>; 10] = [
        (&controller, alarmed, NodeHealth::Unhealthy),
        (&controller, |node| node.etcd = Reading::NoAnswer, NodeHealth::Unhealthy),
        (&controller, |node| node.etcd = Reading::NotPolled, NodeHealth::Unknown),
        (&controller, |node| node.api = Reading::Value(Err("etcd failed".to_owned())), NodeHealth::Unhealthy),
        (&controller, |node| node.vm = VmReading::NoAnswer, NodeHealth::Unknown),
        (&controller, |node| node.vm = VmReading::State(DomainState::ShutOff), NodeHealth::Unhealthy),
        (&worker, |node| node.units = Reading::NoAnswer, NodeHealth::Unhealthy),
        (&worker, |node| node.ready = Reading::Value(false), NodeHealth::Unhealthy),
        // The API server did not answer, which is not the fault of this node.
        (&worker, |node| node.ready = Reading::NoAnswer, NodeHealth::Unknown),
        (&worker, |node| node.ready = Reading::NotPolled, NodeHealth::Unknown),
    ];
    for (node, change, expected) in cases {
        assert_eq!(health_after(node, change), expected, "{}", node.name);
    }
}

#[test]
fn a_change_is_reported_once_and_only_if_the_old_state_is_known() {
    let before = state();
    assert_eq!(changes(&before, &before), Vec::<String>::new());
    let mut now = before.clone();
    for (i, node) in now.nodes.iter_mut().take(3).enumerate() {
        if let Reading::Value(etcd) = &mut node.etcd {
            etcd.leads = i == 2;
            etcd.term = 8;
        }
        node.holds_vip = i == 1;
    }
    if let Reading::Value(etcd) = &mut now.nodes[0].etcd {
        etcd.errors = vec!["alarm:NOSPACE".to_owned()];
    }
    let moved = changes(&before, &now);
    // The first answers are not changes.
    let mut unknown = before.clone();
    unknown.nodes.iter_mut().for_each(|node| {
        node.vm = VmReading::NotPolled;
        node.clear_readings();
    });
    unknown.leases.clear();
    assert_eq!(changes(&unknown, &before), Vec::<String>::new());
    let silent = |mut state: State| {
        state.nodes[1].etcd = Reading::NoAnswer;
        state
    };
    let lost = changes(&before, &silent(before.clone()));
    let back = changes(&silent(before.clone()), &before);
    insta::assert_snapshot!([moved, lost, back].map(|changes| changes.join("\n")).join("\n\n"));
}

#[test]
fn only_a_higher_term_is_an_election() {
    let mut vacant = state();
    vacant.nodes[1].etcd = Reading::NoAnswer;
    let vacant = vacant.after(&state());
    let leader_in = |term| {
        let mut back = State { at: at(2), ..state() };
        if let Reading::Value(etcd) = &mut back.nodes[1].etcd {
            etcd.term = term;
        }
        changes(&vacant, &back).remove(0)
    };
    assert_eq!(leader_in(8), "controller-1 was elected in term 8, after 2.0 s without a leader");
    assert_eq!(leader_in(7), "controller-1 leads in term 7");
}

/// After a holder dies, the VIP or lease has no holder for some frames.
#[test]
fn a_move_is_reported_even_after_a_time_without_holder() {
    let first = state();
    let mut nobody = first.clone();
    nobody.nodes[0].holds_vip = false;
    nobody.leases.insert("kube-scheduler".to_owned(), None);
    let between = nobody.clone().after(&nobody.clone().after(&first));
    let mut now = nobody;
    now.nodes[2].holds_vip = true;
    now.leases.insert("kube-scheduler".to_owned(), Some("controller-0".to_owned()));
    let message = |state: State| state.after(&between).events.into_iter().map(|(_, text)| text).collect::<Vec<_>>();
    insta::assert_snapshot!(message(now).join("\n"));
    assert_eq!(message(first), Vec::<String>::new(), "returning to the previous holder is not a move");
}

#[test]
fn old_events_are_dropped() {
    let mut last = state();
    for i in 0..300 {
        let mut next = State { at: at(i), ..last.clone() };
        next.nodes[0].vm = VmReading::State(if i % 2 == 0 { DomainState::Paused } else { DomainState::Running });
        last = next.after(&last);
    }
    assert_eq!(last.events.len(), 100);
}

#[test]
fn every_unit_name_fits_its_column() {
    let width = usize::from(WIDTHS[WIDTHS.len() - 1]);
    for unit in
        ["etcd.service", "kube-apiserver", "kube-controller-manager.service", "kube-scheduler", "keepalived", "containerd"]
    {
        let mut failed = node(0);
        failed.units = Reading::Value(BTreeMap::from([(unit.to_owned(), "failed".to_owned())]));
        let (text, _) = units(&failed);
        assert!(text.chars().count() <= width, "{text}");
    }
    assert_eq!(short_name("etcd.service"), "etcd");
}
