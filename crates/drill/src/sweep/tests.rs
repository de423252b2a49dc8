use super::*;
use crate::access::pods::view_of_match;
use crate::check::id::CheckId;
use crate::file::TEMPLATE;
use crate::file::catalogue::parse;
use crate::roles::roles;
use crate::search::Shard;
use crate::search::result::FailedCheck;
use crate::verdict::DrillOutcome::{Fail, Invalid, Pass};
use ktcw_fault::choose::choose;
use ktcw_fault::model::view::{MemberView, WorkerView};
use ktcw_model::spec::NodeName;
use serde_json::{Value, json};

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
    let workers = (0..2).map(|nth| WorkerView { node: NodeName::worker(nth), ready: true, pods: 0 }).collect();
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

fn run(result: DrillOutcome) -> RunResult {
    let failed = Vec::from_iter((result == Fail).then(|| FailedCheck { id: CheckId::Lost, title: String::new() }));
    RunResult { verdict: result, failed, target: Some(FaultTarget::Pod("web-1".to_owned())), ..RunResult::invalid("") }
}

fn entries<'a>(drill: &'a Drill, cells: &'a [Cell], search: &'a Search) -> Vec<Entry<'a>> {
    cells.iter().map(|cell| Entry { drill, cell, search }).collect()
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
    let count = cells.iter().filter(|cell| cell.not_applicable.is_none()).count();
    for nth in 0..=count {
        let schedule = next(&entries(&file, &cells, &search), 2).expect("a cell").next_schedule();
        search.record(schedule, run(if nth == count { Fail } else { Pass })).expect("valid");
    }
    insta::assert_snapshot!(matrix(&entries(&file, &cells, &search)));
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
    let cell = shop_cells().remove(0);
    let (drill, (fault, target)) = (parse(TEMPLATE).expect("valid"), cell.schedule.steps[0].fault().expect("a fault"));
    let hit = |seed| choose(&drill.request(fault, target), &cluster, seed).expect("a pod").pods.remove(0).name;
    assert_eq!([40, 41, 42].map(hit), ["db-1", "db-2", "db-1"], "consecutive runs take the replicas in turn");
}

/// Returns the repetition and the tally of a cell after these runs.
fn after(runs: &[RunResult]) -> (Option<Drill>, String) {
    let drill = &parse(TEMPLATE).expect("valid");
    let cell = &shop_cells()[0];
    let mut search = Search::new(Vec::new(), 5, Shard::ALL);
    for result in runs {
        search.record(Entry { drill, cell, search: &search }.next_schedule(), result.clone()).expect("it goes on");
    }
    let entry = Entry { drill, cell, search: &search };
    (entry.repetition(), entry.tally())
}

#[test]
fn the_file_of_a_failure_has_its_seed_and_its_target() {
    assert_eq!(after(&[Pass, Invalid].map(run)).0, None);
    let file = toml::to_string(&after(&[Pass, Fail, Pass].map(run)).0.expect("a drill")).expect("TOML");
    let drill = parse(&file).expect("an ordinary drill file");
    assert_eq!((drill.seed, drill.target), (Some(7), Some(FaultTarget::Pod("web-1".to_owned()))));
}

#[test]
fn the_tally_of_a_cell_counts_its_valid_and_invalid_runs() {
    assert_eq!(after(&[Fail, Fail, Pass, Invalid, Fail].map(run)).1, "FAILED 3 of 4 runs, 1 invalid");
    assert_eq!([after(&[run(Invalid)]).1, after(&[]).1], ["1 invalid", "not run yet"]);
    assert_eq!(after(&[RunResult { not_applicable: Some("no room".to_owned()), ..run(Invalid) }]).1, "not applicable");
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
