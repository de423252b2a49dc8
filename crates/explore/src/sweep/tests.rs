use super::score::Score;
use super::scorecard::{DrillCells, Scorecard};
use super::*;
use crate::roles::roles;
use crate::search::Shard;
use crate::search::damage::{Damage, LostWrites, Outage};
use crate::search::result::FailedCheck;
use ktcw_application::access::pods::view_of_match;
use ktcw_fault::choose::choose;
use ktcw_fault::model::view::{MemberView, WorkerView};
use ktcw_judge::check::id::CheckId;
use ktcw_judge::file::TEMPLATE;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use ktcw_model::spec::NodeName;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

fn pod(name: &str, worker: u8, volume: &str, labels: Value) -> Pod {
    let (owner, _) = name.split_once('-').expect("OWNER-NUMBER");
    let kind = if owner == "backup" { "Job" } else { "StatefulSet" };
    let owners = json!([{ "apiVersion": "v1", "kind": kind, "name": owner, "uid": owner }]);
    let pod = json!({
        "metadata": { "namespace": "default", "name": name, "uid": name, "labels": labels, "ownerReferences": owners },
        "spec": { "nodeName": format!("worker-{worker}"), "volumes": [{ volume: {} }] },
        "status": { "containerStatuses": [{ "containerID": "containerd://1", "state": { "running": {} } }] },
    });
    serde_json::from_value(pod).expect("a pod")
}

fn cluster() -> ClusterView {
    let workers = (0..3).map(|nth| WorkerView { node: NodeName::worker(nth), ready: true, pods: 0 }).collect();
    ClusterView { members: vec![MemberView::unknown(NodeName::controller(0))], workers, ..ClusterView::default() }
}

fn shop() -> Vec<Pod> {
    let web = |nth: u8| json!({ "app": "web", "apps.kubernetes.io/pod-index": nth.to_string() });
    vec![
        pod("web-0", 0, "emptyDir", web(0)),
        pod("web-1", 0, "emptyDir", web(1)),
        pod("db-0", 1, "persistentVolumeClaim", json!({ "app": "db" })),
    ]
}

fn shop_cells() -> Vec<Cell> {
    cells(&parse(TEMPLATE).expect("valid"), &shop(), &cluster(), None)
}

fn kill_of_a_web_pod() -> Cell {
    shop_cells().into_iter().find(|cell| cell.schedule.origin == "kill-pod: one pod of web").expect("a cell")
}

fn run(result: DrillOutcome) -> RunResult {
    let failed = Vec::from_iter((result == Fail).then(|| FailedCheck { id: CheckId::Lost, title: String::new() }));
    RunResult { verdict: result, failed, target: Some(FaultTarget::Pod("web-1".to_owned())), ..RunResult::invalid("") }
}

fn entries<'a>(drill: &'a Drill, cells: &'a [Cell], search: &'a Search) -> Vec<Entry<'a>> {
    cells.iter().filter(|cell| cell.is_at(Depth::Usual)).map(|cell| Entry { drill, cell, search }).collect()
}

fn column<'a>(drill: &'a Drill, cells: &'a [Cell], search: &'a Search) -> DrillCells<'a> {
    let all = cells.iter().map(|cell| Entry { drill, cell, search });
    let (wanted, left_out) = all.partition(|entry| entry.cell.is_at(Depth::Usual));
    DrillCells { wanted, left_out, failed_control: None }
}

fn run_with(result: DrillOutcome, outage_s: u64, lost: LostWrites) -> RunResult {
    let outage = Some(Outage { is_unfinished: false, length_us: outage_s * 1_000_000, host_delay_us: None });
    let reasons = Vec::from_iter((result == Fail).then(|| "it printed <b>|x".to_owned()));
    RunResult { run: format!("run-{outage_s}"), reasons, damage: Some(Damage { outage, lost }), ..run(result) }
}

fn with_client(name: &str) -> Drill {
    Drill { name: name.to_owned(), ..parse(&format!("{TEMPLATE}\n[client]\ncommand = 'client'")).expect("valid") }
}

/// Three replicas with claims, each on a worker of its own.
fn replicas() -> [Pod; 3] {
    [0, 1, 2].map(|nth| pod(&format!("db-{nth}"), nth, "persistentVolumeClaim", json!({ "app": "db" })))
}

/// The rows of a sweep in the order of their runs.
fn order_of_runs(drill: &Drill, pods: &[Pod], write_pod: Option<&str>, depth: Depth) -> Vec<String> {
    let cells = cells(drill, pods, &cluster(), write_pod);
    let search = Search::new(Vec::new(), 0, Shard::ALL);
    let all = cells.iter().map(|cell| Entry { drill, cell, search: &search });
    let mut open: Vec<Entry> = all.filter(|entry| entry.cell.is_at(depth) && entry.runs_left(1) > 0).collect();
    open.sort_by_key(|entry| entry.rank());
    open.iter().map(|entry| entry.cell.schedule.origin.clone()).collect()
}

#[test]
fn the_pod_that_takes_the_writes_gets_every_fault_and_those_that_destroy_data_run_first() {
    insta::assert_snapshot!(order_of_runs(&with_client("db"), &replicas(), Some("db-1"), Depth::Usual).join("\n"));
}

#[test]
fn the_summary_begins_with_a_control_run_that_has_stopped_the_sweep() {
    let drill = with_client("db");
    let cells = cells(&drill, &replicas(), &cluster(), Some("db-1"));
    let search = Search::new(Vec::new(), 0, Shard::ALL);
    let control = RunResult::invalid("without any fault: db-1 has restarted");
    let stopped = DrillCells { failed_control: Some(&control), ..column(&drill, &cells, &search) };
    let summary = &Scorecard::of(&[stopped], "sweep".as_ref()).columns[0].summary;
    assert!(summary.starts_with("stopped") && summary.contains("db-1 has restarted"), "{summary}");
}

#[test]
fn an_option_gives_every_fault_to_every_replica() {
    for write_pod in [Some("db-1"), None] {
        let rows = order_of_runs(&with_client("db"), &replicas(), write_pod, Depth::Full);
        for row in ["reboot: db-0", "reboot: db-2", "lose-volume: db-0", "lose-volume: db-2"] {
            assert!(rows.contains(&row.to_owned()), "{row}: {rows:?}");
        }
        assert!(!rows.iter().any(|row| row.contains("another pod") || row.contains("one pod of")), "{rows:?}");
    }
}

#[test]
fn pods_that_may_all_take_the_writes_share_only_the_faults_that_cannot_lose_data() {
    let drill = with_client("db");
    insta::assert_snapshot!(order_of_runs(&drill, &replicas(), None, Depth::Usual).join("\n"));
    let shared = cells(&drill, &replicas(), &cluster(), None).into_iter().filter(|cell| cell.role == "one pod of db");
    let nodes: BTreeSet<_> = shared
        .filter_map(|cell| match cell.turns.first() {
            Some(FaultTarget::Node(node)) => Some(node.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(nodes.len(), 3, "each of them gets some");
}

#[test]
fn replicas_with_a_workload_of_their_own_are_replicas_too() {
    let claimed = |name, worker, app| pod(name, worker, "persistentVolumeClaim", json!({ "app": app }));
    let pods = [claimed("main-0", 0, "main"), claimed("copy-0", 1, "copy"), claimed("copy-1", 2, "copy")];
    let rows = order_of_runs(&with_client("db"), &pods, Some("main-0"), Depth::Usual);
    assert_eq!(rows[0], "lose-volume: the pod that takes the writes");
    assert!(rows.contains(&"crash: one pod of copy".to_owned()) && !rows.contains(&"reboot: one pod of copy".to_owned()));
}

#[test]
fn roles_with_the_same_owner_are_named_after_their_pods() {
    let rows = order_of_runs(&parse(TEMPLATE).expect("valid"), &pods_of_several_roles(), None, Depth::Usual);
    let killed: Vec<&str> = rows.iter().filter_map(|row| row.strip_prefix("kill-pod: ")).collect();
    assert_eq!(killed, ["one pod of db-1+db-2", "db-0", "pool"]);
}

#[test]
fn a_node_stays_off_long_enough_for_a_failover() {
    let cells = cells(&with_client("db"), &replicas(), &cluster(), Some("db-1"));
    let hold_of = |fault: &str| match &cells.iter().find(|cell| cell.fault == fault).expect("a cell").schedule.steps[0].action {
        Action::Fault { hold, .. } => hold.of(&Timing::native()).as_secs(),
        Action::Command { .. } => 0,
    };
    assert!(hold_of("long-power-off") == 90 && hold_of("power-off") < 90);
}

#[test]
fn a_scorecard_compares_two_drills_with_the_failures_first() {
    let [fast, safe] = ["fast", "safe"].map(with_client);
    let cells = cells(&fast, &replicas(), &cluster(), Some("db-1"));
    let sweep = |drill: &Drill, results: Vec<RunResult>| {
        let mut search = Search::new(Vec::new(), 0, Shard::ALL);
        for result in results {
            search
                .record(next(&entries(drill, &cells, &search), 1).expect("a cell").next_schedule(), result)
                .expect("it goes on");
        }
        search
    };
    let part = LostWrites::Part { reach_us: 550_000, writes: 102 };
    let all = LostWrites::All { writes: 624 };
    let of_fast = sweep(
        &fast,
        vec![run_with(Pass, 3, LostWrites::Nothing), run(Invalid), run_with(Fail, 17, part), run_with(Fail, 18, all)],
    );
    let of_safe = sweep(&safe, vec![run_with(Pass, 23, LostWrites::Nothing); 3]);
    let scorecard = Scorecard::of(&[column(&fast, &cells, &of_fast), column(&safe, &cells, &of_safe)], Path::new("sweep"));
    insta::assert_snapshot!(format!("{}\n{}", scorecard.text(" -c lab"), scorecard.markdown()));
    let page = scorecard.html().expect("a page");
    assert!(page.contains(r#"<a href="runs/run-18.html">FAIL</a>"#) && page.contains("all 624 writes") && !page.contains("<b>"));
}

#[test]
fn every_form_of_a_scorecard_marks_an_outage_that_the_host_can_explain() {
    let drill = with_client("db");
    let cells = cells(&drill, &replicas(), &cluster(), Some("db-1"));
    for host_delay_us in [Some(60_000_000), None] {
        let outage = Some(Outage { is_unfinished: false, length_us: 112_000_000, host_delay_us });
        let result = RunResult { damage: Some(Damage { outage, lost: LostWrites::Nothing }), ..run(Pass) };
        let mut search = Search::new(Vec::new(), 0, Shard::ALL);
        search.record(next(&entries(&drill, &cells, &search), 1).expect("a cell").next_schedule(), result).expect("valid");
        let scorecard = Scorecard::of(&[column(&drill, &cells, &search)], Path::new("sweep"));
        for form in [scorecard.text(""), scorecard.markdown(), scorecard.html().expect("a page")] {
            let marks = (form.matches("112 s on a busy host").count(), form.contains("explains up to 60 s"));
            assert_eq!(marks, if host_delay_us.is_some() { (2, true) } else { (0, false) }, "{form}");
        }
        let score = entries(&drill, &cells, &search).into_iter().find_map(Score::of);
        assert_eq!(json!(score)["damage"]["outage"]["host_delay_us"], json!(host_delay_us));
    }
}

#[test]
fn a_sweep_runs_each_applicable_cell_once_before_it_repeats_one() {
    let cells = shop_cells();
    let mut search = Search::new(Vec::new(), 0, Shard::ALL);
    let file = Drill { name: "shop".to_owned(), ..parse(TEMPLATE).expect("valid") };
    for cell in &cells {
        let drill = search.drill(&file, &cell.schedule).expect("a drill");
        assert_eq!(parse(&toml::to_string(&drill).expect("TOML")), Ok(drill), "an ordinary drill file");
    }
    let count = cells.iter().filter(|cell| cell.not_applicable.is_none() && cell.is_at(Depth::Usual)).count();
    for nth in 0..=count {
        let schedule = next(&entries(&file, &cells, &search), 2).expect("a cell").next_schedule();
        search.record(schedule, run_with(if nth == count { Fail } else { Pass }, 2, LostWrites::NoClient)).expect("valid");
    }
    insta::assert_snapshot!(Scorecard::of(&[column(&file, &cells, &search)], Path::new("sweep")).text(""));
    assert!(next(&entries(&file, &cells, &search), 1).is_none());
}

#[test]
fn a_partition_applies_only_if_it_comes_between_pods() {
    let why_not = |pods: &[Pod]| -> Vec<Option<String>> {
        let cells = cells(&parse(TEMPLATE).expect("valid"), pods, &cluster(), None).into_iter();
        cells.filter(|cell| cell.fault == "partition-peers").map(|cell| cell.not_applicable).collect()
    };
    let nothing = |why| Some(format!("the partition separates nothing: {why}"));
    assert_eq!(why_not(&shop()), [None, nothing("all 2 replicas of StatefulSet/web are on worker-0")]);
    assert_eq!(why_not(&shop()[2..]), [nothing("all pods of the application are on worker-1")]);
}

fn pods_of_several_roles() -> [Pod; 5] {
    [
        pod("db-0", 0, "emptyDir", json!({ "app": "db", "primary": "yes", "instance": "db-0" })),
        pod("db-1", 1, "emptyDir", json!({ "app": "db", "instance": "db-1" })),
        pod("db-2", 1, "emptyDir", json!({ "app": "db", "instance": "db-2" })),
        pod("pool-0", 1, "emptyDir", json!({ "app": "db", "tier": "pool" })),
        pod("backup-0", 1, "emptyDir", json!({ "app": "db", "job-name": "backup" })),
    ]
}

#[test]
fn a_role_means_exactly_its_own_pods() {
    let pods = pods_of_several_roles();
    let sizes: Vec<(String, usize)> = roles(&pods).into_iter().map(|(role, own)| (role, own.len())).collect();
    let expected = [("app=db,!primary,!tier", 2), ("app=db,primary=yes", 1), ("app=db,tier=pool", 1)];
    assert_eq!(sizes, expected.map(|(role, size)| (role.to_owned(), size)));
}

#[test]
fn consecutive_runs_take_the_replicas_of_a_role_in_turn_and_skip_jobs() {
    let pods = pods_of_several_roles();
    // The selector of the first role also matches the pod of the Job.
    let matching = [&pods[4], &pods[2], &pods[1]].into_iter().filter_map(view_of_match).collect();
    let cluster = ClusterView { pods: matching, ..cluster() };
    let cell = kill_of_a_web_pod();
    let (drill, (fault, target)) = (parse(TEMPLATE).expect("valid"), cell.schedule.steps[0].fault().expect("a fault"));
    let hit = |seed| choose(&drill.request(fault, target), &cluster, seed).expect("a pod").pods.remove(0).name;
    assert_eq!([40, 41, 42].map(hit), ["db-1", "db-2", "db-1"], "consecutive runs take the replicas in turn");
}

/// Returns the repetition and the score of a cell after these runs.
fn after(runs: &[RunResult]) -> (Option<Drill>, String) {
    let drill = &parse(TEMPLATE).expect("valid");
    let cell = &kill_of_a_web_pod();
    let mut search = Search::new(Vec::new(), 5, Shard::ALL);
    for result in runs {
        search.record(Entry { drill, cell, search: &search }.next_schedule(), result.clone()).expect("it goes on");
    }
    let entry = Entry { drill, cell, search: &search };
    (entry.repetition(), Score::of(entry).map(|score| score.to_string()).unwrap_or_default())
}

#[test]
fn the_file_of_a_failure_has_its_seed_and_its_target() {
    assert_eq!(after(&[Pass, Invalid].map(run)).0, None);
    let file = toml::to_string(&after(&[Pass, Fail, Pass].map(run)).0.expect("a drill")).expect("TOML");
    let drill = parse(&file).expect("an ordinary drill file");
    assert_eq!((drill.seed, drill.target), (Some(7), Some(FaultTarget::Pod("web-1".to_owned()))));
}

#[test]
fn a_cell_has_the_worst_outage_and_the_worst_loss_of_its_valid_runs() {
    let part = LostWrites::Part { reach_us: 1_200_000, writes: 7 };
    let runs = [run_with(Fail, 5, part), run_with(Pass, 40, LostWrites::Nothing), run(Invalid)];
    assert_eq!(after(&runs).1, "FAIL 1 of 3 · outage: 40 s · lost: 7 writes, 1.2 s back");
    assert_eq!(after(&runs[1..]).1, "INVALID 1 of 2 · outage: 40 s · lost: none");
    assert_eq!(after(&runs[2..]).1, "INVALID · outage: unknown · lost: unknown");
    assert_eq!(after(&[RunResult { not_applicable: Some("no room".to_owned()), ..run(Invalid) }]).1, "");
}

#[test]
fn replicas_in_different_zones_have_one_role() {
    let replica = |name, zone| pod(name, 0, "emptyDir", json!({ "app": "db", "topology.kubernetes.io/zone": zone }));
    let pods = [replica("db-0", "worker-0"), replica("db-1", "worker-1")];
    assert_eq!(roles(&pods).into_keys().collect::<Vec<_>>(), ["app=db"]);
}

#[test]
fn a_pod_with_only_its_own_name_as_a_label_or_with_none_has_a_role() {
    let pods = [pod("db-0", 0, "emptyDir", json!({ "run": "db-0" })), pod("web-0", 0, "emptyDir", json!({}))];
    assert_eq!(roles(&pods).into_keys().collect::<Vec<_>>(), ["!run", "run=db-0"]);
}

#[test]
fn without_a_client_each_pod_with_a_claim_has_a_row() {
    let pods = [0, 1].map(|nth| pod(&format!("db-{nth}"), nth, "persistentVolumeClaim", json!({ "app": "db" })));
    let cells = cells(&parse(TEMPLATE).expect("valid"), &pods, &cluster(), None);
    let rows: Vec<&str> = cells.iter().filter(|cell| cell.fault == "kill-pod").map(|cell| cell.role.as_str()).collect();
    assert_eq!(rows, ["db-0", "db-1"]);
}

#[test]
fn a_sweep_loses_one_volume_at_a_time_and_never_the_only_one() {
    let drill = parse(&format!("{TEMPLATE}\n[client]\ncommand = 'client'")).expect("valid");
    let pods = [0, 1].map(|nth| pod(&format!("db-{nth}"), nth, "persistentVolumeClaim", json!({ "app": "db" })));
    for fault in ["lose-volume", "lose-claim"] {
        let cells_for = |pods| cells(&drill, pods, &cluster(), None).into_iter().filter(|cell| cell.fault == fault);
        let rows: Vec<_> = cells_for(&pods[..]).map(|cell| (cell.role, cell.not_applicable)).collect();
        assert_eq!(rows, [("db-0".to_owned(), None), ("db-1".to_owned(), None)]);
        let alone = cells_for(&pods[..1]).next().and_then(|cell| cell.not_applicable).expect("a reason");
        assert!(alone.contains("only a backup would help"), "{alone}");
    }
}
