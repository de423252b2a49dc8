//! Faults must hit the data wherever it is, and a PASS must say what they have missed.

use super::servers::Quirk::{self, FlushesLate};
use super::servers::Topology::{self, Brokers, NoClaims, Primary, Proxy, UnrelatedClaim};
use super::servers::{Servers, drill};
use super::{options_for, run_on};
use ktcw_drill::control::Control;
use ktcw_drill::run::options::Options;
use ktcw_explore::search::draw::Space;
use ktcw_explore::search::layout::Layout;
use ktcw_explore::search::result::{RunResult, limits};
use ktcw_explore::search::{Search, Shard};
use ktcw_explore::sweep::scorecard::{DrillCells, Scorecard};
use ktcw_explore::sweep::{Depth, Entry, cells, next};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::view::{ClusterView, MemberView, WorkerView};
use ktcw_judge::check::coverage::{Coverage, HitPod};
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::report::{Report, headline, html, text};
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use ktcw_model::spec::NodeName;
use std::time::Duration;

fn fault_on(fault: &str, target: &str) -> Drill {
    drill(&format!("fault.type = '{fault}'\ntarget = {target}\nhold = '1 s'"))
}

fn generated(seed: u64) -> Drill {
    Drill { seed: Some(seed), ..fault_on("power-off", "'each-data-node'") }
}

async fn run(topology: Topology, quirks: &[Quirk], drill: &Drill) -> Report {
    Servers::new(topology, quirks).run(drill).await
}

fn coverage(report: &Report) -> &Coverage {
    report.judgement.coverage.as_ref().expect("a fault has begun")
}

/// The nodes of each step, in the order of their names.
fn nodes_of_steps(report: &Report) -> Vec<String> {
    let mut nodes: Vec<String> = report.record.steps.iter().map(|step| step.chosen.names()).collect();
    nodes.sort();
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_generated_drill_finds_a_loss_wherever_the_data_is_and_passes_its_safe_twin() {
    for topology in [Proxy, Brokers, Primary] {
        for seed in 0..6 {
            let lossy = run(topology, &[FlushesLate], &generated(seed)).await;
            assert_eq!(lossy.judgement.deciding_ids(), ["lost"], "{topology:?}: {}", text(&lossy));
            let safe = run(topology, &[], &generated(seed)).await;
            assert!(safe.judgement.result == Pass && coverage(&safe).never_hit.is_empty(), "{topology:?}: {}", text(&safe));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_data_node_hits_the_nodes_with_claims_or_else_those_behind_the_url() {
    assert_eq!(nodes_of_steps(&run(Brokers, &[], &generated(1)).await), ["worker-0", "worker-1", "worker-2"]);
    assert_eq!(nodes_of_steps(&run(Proxy, &[], &generated(1)).await), ["worker-1"]);
    assert_eq!(nodes_of_steps(&run(NoClaims, &[], &generated(1)).await), ["worker-0", "worker-1"]);
}

#[tokio::test(start_paused = true)]
async fn only_the_key_rounds_shortens_the_back_off() {
    for (rounds, steps, is_shortened) in [(1, 3, false), (2, 3, true), (5, 5, true)] {
        let servers = Servers::new(Brokers, &[]);
        assert_eq!(servers.run(&Drill { rounds, ..generated(1) }).await.record.steps.len(), steps);
        assert_eq!(servers.acts().iter().any(|act| matches!(act, Act::ShortenBackOff { .. })), is_shortened);
    }
}

#[test]
fn each_data_node_with_later_steps_is_refused_with_targets_that_fit() {
    let refusal = |fault: &str| {
        let schedule = "target = 'each-data-node'\nhold = '1 s'\nthen = [{ at = '1 s', command = 'true' }]";
        parse(&format!("name = 'db'\nclient.command = 'client'\nfault.type = '{fault}'\n{schedule}"))
            .expect_err("refused")
            .to_string()
    };
    insta::assert_snapshot!(["power-off", "kill-pod"].map(refusal).join("\n"));
}

#[tokio::test(start_paused = true)]
async fn pod_taking_writes_is_the_only_pod_that_accepts_them() {
    for fault in ["kill-pod", "power-off", "crash"] {
        let report = run(Primary, &[], &fault_on(fault, "'pod-taking-writes'")).await;
        assert_eq!(report.judgement.result, Pass, "{}", text(&report));
        assert_eq!(coverage(&report).hit, [HitPod { name: "db-1".to_owned(), takes_writes: Some(true) }]);
        assert!(report.judgement.longest_outage().expect("the writes").outage.length() > Duration::from_secs(1));
    }
}

#[tokio::test(start_paused = true)]
async fn pod_taking_writes_is_not_guessed_behind_a_proxy_or_among_brokers() {
    for (topology, why) in [(Proxy, "counts as a proxy"), (Brokers, "may forward them")] {
        let servers = Servers::new(topology, &[]);
        let report = servers.run(&fault_on("kill-pod", "'pod-taking-writes'")).await;
        assert!(report.judgement.result == Invalid && report.judgement.reasons[0].contains(why), "{}", text(&report));
        assert!(!servers.acts().iter().any(|act| matches!(act, Act::KillPod { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_pod_is_no_reason_for_a_sweep_to_skip_a_fault() {
    let report = run(Brokers, &[], &fault_on("kill-pod", "'pod-taking-writes'")).await;
    assert_eq!(RunResult::of(&report).not_applicable, None);
}

#[tokio::test(start_paused = true)]
async fn a_crash_without_data_on_its_target_is_invalid() {
    assert_eq!(run(Proxy, &[], &fault_on("crash", "{ node-of = 'app=front' }")).await.judgement.result, Invalid);
    assert_eq!(run(NoClaims, &[], &fault_on("crash", "'each-data-node'")).await.judgement.result, Invalid);
    assert_eq!(run(Proxy, &[], &fault_on("crash", "'each-data-node'")).await.judgement.result, Pass);
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_that_misses_all_claims_says_so_beside_its_pass() {
    let missed = run(Proxy, &[FlushesLate], &fault_on("power-off", "{ node-of = 'app=front' }")).await;
    assert!(headline(&missed).starts_with("PASS, but the power cut reached none of the application's claims"));
    assert!(missed.to_json().expect("JSON").contains(r#""missed_claims":"on-other-nodes""#));
    assert!(headline(&run(NoClaims, &[], &generated(1)).await).starts_with("PASS, but the power cut reached no claim"));
    assert!(headline(&run(Proxy, &[], &generated(1)).await).starts_with("PASS · "));
}

#[tokio::test(start_paused = true)]
async fn servers_that_an_unrelated_claim_has_spared_are_named() {
    let spared = run(UnrelatedClaim, &[FlushesLate], &generated(1)).await;
    assert_eq!(coverage(&spared).untested_servers, ["db-0", "db-1"]);
    assert!(text(&spared).contains("any data of their own is untested: db-0, db-1"), "{}", text(&spared));
    let hit = run(UnrelatedClaim, &[], &fault_on("power-off", "'all-workers'")).await;
    assert!(coverage(&hit).untested_servers.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_kill_that_misses_all_claims_says_so_too() {
    let missed = run(Proxy, &[], &fault_on("kill-pod", "{ pod = 'db-0' }")).await;
    assert!(headline(&missed).starts_with("PASS, but no fault reached a pod with a claim") && !coverage(&missed).all_at_once);
    let hit = run(Proxy, &[], &fault_on("kill-pod", "{ pod = 'db-1' }")).await;
    assert!(headline(&hit).starts_with("PASS · ") && coverage(&hit).all_at_once);
}

#[tokio::test(start_paused = true)]
async fn the_report_says_which_pods_were_hit_and_what_was_left_out() {
    let mut texts = Vec::new();
    for target in ["'each-data-node'", "{ node = 'worker-2' }", "'all-workers'"] {
        let report = text(&run(Primary, &[], &fault_on("power-off", target)).await);
        texts.extend(report.split("\n\n").next().map(str::to_owned));
    }
    insta::assert_snapshot!(texts.join("\n\n"));
}

#[tokio::test(start_paused = true)]
async fn a_warning_about_the_installation_is_in_the_report() {
    const WARNING: &str = "NetworkPolicy db has no effect";
    let servers = Servers::new(Proxy, &[]);
    // A cut of all workers leaves no gap, so the warning is the only limit.
    let drill = fault_on("power-off", "'all-workers'");
    let report = run_on(&servers, &drill, &Options { warnings: vec![WARNING.to_owned()], ..options_for(&servers) }).await;
    for form in [text(&report), html(&report).expect("a page"), report.to_json().expect("JSON")] {
        assert!(form.contains(WARNING));
    }
    assert_eq!(limits([RunResult::of(&report)].iter()), [WARNING]);
}

fn cluster() -> ClusterView {
    let workers = (0..3).map(|nth| WorkerView { node: NodeName::worker(nth), ready: true, pods: 0 }).collect();
    ClusterView { members: vec![MemberView::unknown(NodeName::controller(0))], workers, ..ClusterView::default() }
}

async fn write_pod_of_control_run(topology: Topology) -> Option<String> {
    let servers = Servers::new(topology, &[]);
    let report = run_on(&servers, &generated(1), &Options { is_control: true, ..options_for(&servers) }).await;
    Control::of(&report).expect("it has passed").write_pod
}

/// The scorecard of a sweep of `kill-pod` and `power-off` on an application that loses writes, and the sweep's runs.
async fn sweep(topology: Topology, runs: usize) -> (String, Search) {
    let file = generated(1);
    let write_pod = write_pod_of_control_run(topology).await;
    let mut cells = cells(&file, &Servers::new(topology, &[]).all_pods(), &cluster(), write_pod.as_deref());
    cells.retain(|cell| ["kill-pod", "power-off"].contains(&cell.fault.as_str()) && cell.is_at(Depth::Usual));
    let mut search = Search::new(Vec::new(), 1, Shard::ALL);
    loop {
        let wanted: Vec<Entry> = cells.iter().map(|cell| Entry { drill: &file, cell, search: &search }).collect();
        let Some(schedule) = next(&wanted, runs).map(Entry::next_schedule) else {
            let scorecard = Scorecard::of(&[DrillCells { wanted, left_out: Vec::new(), failed_control: None }], "sweep".as_ref());
            return (scorecard.text(""), search);
        };
        let report = run(topology, &[FlushesLate], &search.drill(&file, &schedule).expect("a drill")).await;
        search.record(schedule, RunResult::of(&report)).expect("it goes on");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sweep_with_one_run_hits_the_pod_that_takes_the_writes_or_else_each_claim() {
    insta::assert_snapshot!([sweep(Primary, 1).await.0, sweep(Brokers, 1).await.0, sweep(Proxy, 1).await.0].join("\n"));
}

#[tokio::test(start_paused = true)]
async fn further_runs_of_a_sweep_take_the_other_replicas_in_turn() {
    let (_, search) = sweep(Primary, 2).await;
    let of_replicas = search.runs.iter().filter(|run| run.schedule.origin.starts_with("kill-pod: another pod"));
    let hit: Vec<String> =
        of_replicas.flat_map(|run| &run.result.coverage).map(|coverage| coverage.hit[0].name.clone()).collect();
    assert_eq!(hit, ["db-0", "db-2"]);
}

/// The results of the first schedules of a search.
async fn search(topology: Topology, file: Drill, schedules: usize) -> Vec<RunResult> {
    let seed = file.seed.unwrap_or(1);
    let mut space = Space::new(file, Layout::of(&Servers::new(topology, &[]).all_pods(), &cluster()), &[]);
    space.write_pod = write_pod_of_control_run(topology).await;
    let mut search = Search::new(space.vocabulary(), seed, Shard::ALL);
    for _ in 0..schedules {
        let schedule = search.next(&space).expect("a schedule");
        let report = run(topology, &[FlushesLate], &search.drill(&space.drill, &schedule).expect("a drill")).await;
        search.record(schedule, RunResult::of(&report)).expect("it goes on");
    }
    search.runs.into_iter().map(|run| run.result).collect()
}

#[tokio::test(start_paused = true)]
async fn a_search_begins_with_the_pod_that_takes_the_writes() {
    for seed in 0..3 {
        let first = search(Primary, generated(seed), 1).await.remove(0);
        assert_eq!(first.verdict, Fail);
        assert_eq!(first.coverage.expect("a valid run").describe_hit(), "db-1 (taking the writes)");
    }
}

#[tokio::test(start_paused = true)]
async fn a_search_begins_with_each_claim_in_one_run_if_that_pod_is_unknown() {
    let first = search(Brokers, generated(1), 1).await.remove(0);
    assert_eq!(first.verdict, Fail);
    assert_eq!(first.coverage.expect("a valid run").hit.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_search_that_may_cut_only_one_replica_begins_with_a_run_for_each_claim() {
    let results = search(Brokers, drill("search.at_most.power-off = 1"), 3).await;
    let hit: Vec<String> = results.iter().flat_map(|result| &result.coverage).map(Coverage::describe_hit).collect();
    assert_eq!(hit, ["db-0", "db-1", "db-2"]);
    assert_eq!(limits(results.iter()), ["no fault hit all pods with claims at once"]);
}
