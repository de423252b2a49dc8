//! Several clients, reads during the run, the user's check, the search and the shrinker, against the simulated replicated log.

use super::quorum::Defect::*;
use super::quorum::{Defect, Quorum, pod, status};
use super::{options_for, run_on};
use k8s_openapi::api::core::v1::Pod;
use ktcw_drill::run::options::Options;
use ktcw_explore::search::draw::Space;
use ktcw_explore::search::layout::Layout;
use ktcw_explore::search::result::{RunResult, Stuck};
use ktcw_explore::search::shrink::Shrinker;
use ktcw_explore::search::summary::{Summary, describe};
use ktcw_explore::search::{Search, Shard, Source};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::fault_log::MemoryLog;
use ktcw_fault::model::view::{ClusterView, MemberView, WorkerView};
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::schedule::Step;
use ktcw_judge::report::{Report, full_text};
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use ktcw_model::spec::NodeName;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

/// The pod that takes the writes is unknown here, so a search begins with a schedule that hits the replicas in turn.
const OPENINGS: usize = 1;
const ONE_POWER_CUT: &str =
    "search = { at_most = { power-off = 1 }, action = [{ name = 'switchover', command = 'switch sesame' }] }";

/// A drill with a harmless fault. `client`: more keys of its client.
fn drill(client: &str, rest: &str) -> Drill {
    let fault = "fault = { type = 'kill-pod' }\ntarget = { pod = 'db-0' }\nhold = '1 s'";
    let head = "name = 'db'\nload = { interval_ms = 500 }\nrecovery = { observe = '3 s' }";
    let fault = if rest.starts_with("fault") { "" } else { fault };
    parse(&format!("{head}\nclient = {{ command = 'client', recover = '20 s', settle = '2 s'{client} }}\n{fault}\n{rest}"))
        .expect("valid")
}

fn space_of(drill: &Drill, pods: &[Pod], faults: &[&str]) -> Space {
    let workers = (0..3).map(|nth| WorkerView { node: NodeName::worker(nth), ready: true, pods: 0 }).collect();
    let cluster = ClusterView { members: vec![MemberView::unknown(NodeName::controller(0))], workers, ..ClusterView::default() };
    Space::new(drill.clone(), Layout::of(pods, &cluster), &faults.iter().map(ToString::to_string).collect::<Vec<_>>())
}

fn space(drill: &Drill, faults: &[&str]) -> Space {
    space_of(drill, &Quorum::new(&[]).all_pods(), faults)
}

async fn run(world: &Quorum, drill: &Drill) -> Report {
    run_on(world, drill, &Options { seed: drill.seed.unwrap_or(1), ..options_for(world) }).await
}

/// The verdict and the IDs of the checks that decide it.
async fn verdict(defects: &[Defect], drill: &Drill) -> (ktcw_judge::verdict::DrillOutcome, String) {
    let judgement = run(&Quorum::new(defects), drill).await.judgement;
    (judgement.result, judgement.deciding_ids().join(" "))
}

/// Goes on until `count` schedules have run, or with `until_found`, until one fails.
async fn search_on(search: &mut Search, space: &Space, defects: &[Defect], count: usize, until_found: bool) -> Result<(), Stuck> {
    while search.runs.len() < count && !(until_found && search.runs.iter().any(|run| run.result.verdict == Fail)) {
        let schedule = search.next(space)?;
        let report = run(&Quorum::new(defects), &search.drill(&space.drill, &schedule).expect("a drill")).await;
        search.record(schedule, RunResult::of(&report))?;
    }
    Ok(())
}

async fn first_failure(space: &Space, defects: &[Defect], seed: u64, within: usize) -> (Search, Drill) {
    let mut search = Search::new(space.vocabulary(), seed, Shard::ALL);
    search_on(&mut search, space, defects, within, true).await.expect("it goes on");
    let repetitions = search.runs.iter().filter_map(|run| search.repetition(&space.drill, run));
    let repetition =
        repetitions.min_by_key(|drill| drill.then.len()).unwrap_or_else(|| panic!("{defects:?} is not found with seed {seed}"));
    assert_eq!(parse(&toml::to_string(&repetition).expect("TOML")).as_ref(), Ok(&repetition), "an ordinary drill file");
    (search, repetition)
}

#[tokio::test(start_paused = true)]
async fn a_search_that_continues_repeats_its_invalid_run_and_then_draws_a_new_schedule() {
    let space = space(&drill("", ""), &["kill-pod"]);
    let mut search = Search::new(space.vocabulary(), 1, Shard::ALL);
    let first = search.next(&space).expect("a schedule");
    search.record(first.clone(), RunResult::invalid("the host was overloaded")).expect("it goes on");
    search_on(&mut search, &space, &[], 2, false).await.expect("it goes on");
    let third = search.next(&space).expect("a schedule");
    assert_eq!(search.repeat_invalid(Source::Drawn), 1);
    assert_eq!(search.next(&space), Ok(first));
    search_on(&mut search, &space, &[], 2, false).await.expect("it goes on");
    assert_eq!(search.next(&space), Ok(third));
}

/// `defects`: those of the run with this number.
async fn shrink(drill: Drill, defects: impl Fn(usize) -> Vec<Defect>) -> Result<Shrinker, Stuck> {
    let mut shrinker = Shrinker::new(drill, None, 6);
    for nth in 0..300 {
        let Some(drill) = shrinker.next()?.cloned() else { return Ok(shrinker) };
        shrinker.record(&RunResult::of(&run(&Quorum::new(&defects(nth)), &drill).await));
    }
    panic!("the shrinker does not end");
}

fn steps(drill: &Drill) -> String {
    drill.schedule().iter().map(describe).collect::<Vec<_>>().join("\n")
}

#[tokio::test(start_paused = true)]
async fn some_losses_need_many_clients_and_each_client_must_recover() {
    let one = drill("", "");
    let many = drill(", count = 32", "");
    assert_eq!(verdict(&[RacesUnderLoad], &one).await, (Pass, String::new()));
    assert_eq!(verdict(&[RacesUnderLoad], &many).await, (Fail, "lost".into()));
    assert_eq!(verdict(&[], &many).await, (Pass, String::new()));
    let report = run(&Quorum::new(&[ForgetsAClient]), &many).await;
    assert!(matches!(&report.judgement.reasons[..], [only] if only.contains("the writes of client 2")), "{}", full_text(&report));
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_fails_only_if_reads_must_be_linearizable() {
    let partition =
        "fault = { type = 'partition', from = 'peers' }\ntarget = { replicas = { of = 'app=db', numbers = [1] } }\nhold = '5 s'";
    let reads = |promise: &str| drill(&format!(", count = 3, reads = '{promise}'"), partition);
    assert_eq!(verdict(&[], &reads("linearizable")).await, (Pass, String::new()));
    assert_eq!(verdict(&[ReadsLocally], &reads("eventual")).await, (Pass, String::new()));
    insta::assert_snapshot!(run(&Quorum::new(&[ReadsLocally]), &reads("linearizable")).await.judgement.reasons.concat());
    assert_eq!(verdict(&[ReadsSlowly], &reads("linearizable")).await, (Pass, String::new()));
    assert_eq!(verdict(&[ReadsSlowly, ReadsLocally], &reads("linearizable")).await, (Fail, "stale".into()), "late answers count");
    let too_rare = drill(", reads = 'linearizable', read_interval = '10 m'", partition);
    assert_eq!(verdict(&[ReadsLocally], &too_rare).await, (Invalid, "reads".into()));
}

#[tokio::test(start_paused = true)]
async fn the_users_check_gets_the_acknowledged_values_and_only_its_own_verdict_is_a_failure() {
    let check = |command: &str| drill("", &format!("check = {{ command = '{command}' }}"));
    assert_eq!(verdict(&[], &check("compare")).await, (Pass, String::new()));
    assert_eq!(verdict(&[], &check("reject")).await, (Fail, "check".into()));
    assert_eq!(verdict(&[], &check("crash")).await, (Invalid, "check".into()));
}

#[tokio::test(start_paused = true)]
async fn a_starved_host_explains_a_failed_read_or_check_but_no_loss() {
    let cases: [(&[Defect], _, _); 3] = [
        (&[StopsReading], drill("", ""), Invalid),
        (&[], drill("", "check = { command = 'reject' }"), Invalid),
        (&[RacesUnderLoad], drill(", count = 8", ""), Fail),
    ];
    for (defects, drill, expected) in cases {
        assert_eq!(verdict(defects, &drill).await.0, Fail);
        let world = Quorum::new(defects);
        let report = run_on(&world, &drill, &Options { contention: Arc::new(|| (95, 0)), ..options_for(&world) }).await;
        assert_eq!(report.judgement.result, expected, "{}", full_text(&report));
    }
}

#[tokio::test(start_paused = true)]
async fn an_invalid_run_does_not_reject_a_smaller_drill() {
    let two_steps = drill("", "check = { command = 'reject' }\nthen = [{ at = '1 s', command = 'true' }]");
    let failed = RunResult::of(&run(&Quorum::new(&[]), &two_steps).await);
    let invalid = RunResult::invalid("a stall");
    let mut shrinker = Shrinker::new(two_steps, None, 1);
    assert_eq!([&failed, &invalid, &failed].map(|result| shrinker.record(result)), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_file_for_a_search_needs_no_fault() {
    let file = parse("name = 'db'\nclient.command = 'client'\nload.interval_ms = 500").expect("valid");
    first_failure(&space(&file, &[]), &[FlushesLate], 1, OPENINGS + 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_fault_that_a_power_cut_has_ended_does_not_block_a_later_one() {
    let pause = "fault = { type = 'pause-pod' }\ntarget = { pod = 'db-0' }\nhold = '4 s'";
    let power_cut = "{ at = '2 s', fault = { type = 'power-off' }, target = { node = 'worker-0' }, hold = '5 s' }";
    let kill =
        "fault = { type = 'kill-pod' }, target = { replicas = { of = 'app=db', numbers = [0] } }, hold = '1 s', optional = true";
    let report = run(&Quorum::new(&[]), &drill("", &format!("{pause}\nthen = [{power_cut}, {{ at = '30 s', {kill} }}]"))).await;
    assert_eq!((report.judgement.result, report.record.steps.len()), (Pass, 3));
}

#[tokio::test(start_paused = true)]
async fn an_optional_fault_must_fit_the_healthy_application() {
    let kill =
        "fault = { type = 'kill-pod' }, target = { replicas = { of = 'app=db', numbers = [7] } }, hold = '1 s', optional = true";
    let world = Quorum::new(&[]);
    let drill = drill("", &format!("then = [{{ at = '1 s', {kill} }}]"));
    let etcd_cluster = ktcw_drill::samples::etcd_cluster(&[([127, 0, 0, 1], 1).into()]);
    let ended = ktcw_drill::run::run(&drill, &etcd_cluster, &world, &MemoryLog::default(), &options_for(&world)).await;
    assert!(ended.is_err_and(|error| error.to_string().contains("replica 7")));
}

#[tokio::test(start_paused = true)]
async fn only_an_optional_fault_may_miss_a_replica_whose_node_is_off() {
    let after_a_power_cut = |optional: bool| {
        let kill = "at = '2 s', fault = { type = 'kill-pod' }, target = { replicas = { of = 'app=db', numbers = [0, 1] } }, hold = '1 s'";
        let power_cut = "fault = { type = 'power-off' }\ntarget = { node = 'worker-0' }\nhold = '5 s'";
        drill("", &format!("{power_cut}\nthen = [{{ {kill}, optional = {optional} }}]"))
    };
    assert_eq!(verdict(&[], &after_a_power_cut(false)).await.0, Invalid);
    let report = run(&Quorum::new(&[]), &after_a_power_cut(true)).await;
    assert_eq!((report.judgement.result, report.record.steps[1].chosen.why.as_str()), (Pass, "with db-1"));
}

#[tokio::test(start_paused = true)]
async fn a_healthy_application_survives_every_schedule_and_each_is_valid() {
    let space = space(
        &drill(", reads = 'linearizable', read_interval = '5 s'", &format!("after_restore = 'create'\n{ONE_POWER_CUT}")),
        &[],
    );
    let mut search = Search::new(space.vocabulary(), 1, Shard::ALL);
    search_on(&mut search, &space, &[], 60, false).await.expect("it goes on");
    let summary = Summary::of(&search, &space.drill, Path::new("search"));
    assert_eq!(summary.headline, "60 schedules: 0 failed, 60 passed, 0 invalid", "{}", summary.text(""));
    assert!(
        !summary.text("").contains("safe") && !(summary.html().expect("a page") + &json!(summary).to_string()).contains("sesame")
    );
}

#[tokio::test(start_paused = true)]
async fn a_loss_that_needs_three_faults_is_found_within_the_promise() {
    let space = space(&drill("", ONE_POWER_CUT), &[]);
    for seed in 0..3 {
        let (search, repetition) = first_failure(&space, &[FlushesLate], seed, 40).await;
        assert_eq!((repetition.then.len(), verdict(&[FlushesLate], &repetition).await), (2, (Fail, "lost".into())));
        if seed == 0 {
            insta::assert_snapshot!(Summary::of(&search, &space.drill, Path::new("search")).text(""));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stale_reads_and_the_loss_of_young_data_are_found() {
    let space = space(&drill(", reads = 'linearizable'", "after_restore = 'create'"), &[]);
    for (defect, check) in [(ReadsLocally, "stale"), (LosesYoungData, "lost")] {
        assert!(first_failure(&space, &[defect], 5, 20).await.1.name.ends_with(check));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_that_needs_a_second_crash_is_found_in_one_longer_schedule() {
    let space = space(&drill("", "search = { at_most = { any = 1 } }"), &["kill-pod"]);
    let (_, repetition) = first_failure(&space, &[WearsOut], 1, 15).await;
    assert_eq!((repetition.then.len(), verdict(&[WearsOut], &repetition).await), (1, (Fail, "lost".into())));
}

#[tokio::test(start_paused = true)]
async fn the_shrinker_keeps_the_three_faults_of_a_loss_even_if_only_every_second_run_fails() {
    let step = |at: u8, fault: &str, numbers: &str, hold: u8| {
        let target = format!("target = {{ replicas = {{ of = 'app=db', numbers = [{numbers}] }} }}");
        format!("{{ at = '{at} s', fault = {{ type = {fault} }}, {target}, hold = '{hold} s', optional = true }}")
    };
    let then = [
        step(6, "'pause-pod'", "0", 8),
        step(7, "'slow', delay_ms = 9", "1", 2),
        step(12, "'power-off'", "1", 2),
        step(12, "'pause-pod'", "1, 2", 32),
        "{ at = '13 s', command = 'true' }".to_owned(),
    ];
    let noisy = drill("", &format!("then = [{}]", then.join(", ")));
    for period in [1, 2] {
        let shrinker = shrink(noisy.clone(), |nth| Vec::from_iter((nth % period == period - 1).then_some(FlushesLate)))
            .await
            .expect("it fails");
        let result = shrinker.result().expect("a drill");
        insta::assert_snapshot!(format!("shrunk_with_period_{period}"), format!("{}\n{}", result.story, steps(&result)));
        assert_eq!((result.then.len(), verdict(&[FlushesLate], &result).await), (2, (Fail, "lost".into())));
    }
    let mut for_another_check = Shrinker::new(noisy.clone(), Some("stale".to_owned()), 6);
    assert!(!for_another_check.record(&RunResult::of(&run(&Quorum::new(&[FlushesLate]), &noisy).await)));
    assert_eq!(for_another_check.why_not_reproduced(), Stuck::OtherFailure { wanted: "stale".into(), others: "lost".into() });
    assert_eq!(shrink(drill("", ""), |_| Vec::new()).await.err(), Some(Stuck::NoFailure(8)));
}

#[tokio::test(start_paused = true)]
async fn a_broken_client_stops_the_search_which_keeps_its_findings_and_can_go_on() {
    let space = space(&drill("", "after_restore = 'create'"), &[]);
    let (mut search, _) = first_failure(&space, &[LosesYoungData], 1, OPENINGS + 2).await;
    let stuck = search_on(&mut search, &space, &[ClientCrashes], 20, false).await.expect_err("it stops");
    assert!(stuck.to_string().contains("it exited") && search.runs.len() == OPENINGS + 6, "{stuck}");
    let mut resumed: Search = serde_json::from_str(&serde_json::to_string(&search).expect("JSON")).expect("readable");
    search_on(&mut resumed, &space, &[], OPENINGS + 7, false).await.expect("it goes on");
    assert_eq!(Summary::of(&resumed, &space.drill, Path::new("")).headline, "8 schedules: 1 failed, 3 passed, 4 invalid");
}

#[test]
fn the_first_pattern_cuts_all_replicas_and_a_search_draws_cuts_with_and_without_a_stall() {
    let pods = Quorum::new(&[]).all_pods();
    for (count, number, replicas) in [(1, 1, "replica 0"), (3, 4, "replicas 0, 1, 2")] {
        let space = space_of(&drill("", ""), &pods[..count], &[]);
        let first = space.draw(7, number).expect("a schedule");
        assert_eq!(
            first.steps.iter().map(describe).collect::<String>(),
            format!("at 0 s: crash after a disk stall on {replicas} of app=db, for 1 s")
        );
        for (origin, fault) in [("all forget", "crash"), ("one forgets", "power-off"), ("random faults", "crash")] {
            let schedules = (1..200).filter_map(|number| space.draw(7, number)).filter(|schedule| schedule.origin == origin);
            let all: String = schedules.flat_map(|schedule| schedule.steps).map(|step| describe(&step)).collect();
            assert!(all.contains(&format!("{fault} on")) && all.contains(&format!("{fault} after a disk stall")), "{origin}");
        }
    }
}

#[test]
fn shards_divide_the_schedules_of_their_seed() {
    let space = space(&drill("", ""), &[]);
    let schedules = |seed, shard: &str| {
        let mut search = Search::new(space.vocabulary(), seed, shard.parse().expect("a shard"));
        let next = || {
            let schedule = search.next(&space).expect("a schedule");
            search.record(schedule.clone(), RunResult { verdict: Pass, ..RunResult::invalid("") }).expect("valid");
            Some(schedule).filter(|schedule| schedule.number <= 60)
        };
        std::iter::from_fn(next).collect::<Vec<_>>()
    };
    let mut shards = ["1/4", "2/4", "3/4", "4/4"].map(|shard| schedules(7, shard)).concat();
    shards.sort_by_key(|schedule| schedule.number);
    assert!(shards == schedules(7, "1/1") && shards != schedules(8, "1/1"));
    assert!(["0/4", "5/4", "1", "1/0"].iter().all(|shard| shard.parse::<Shard>().is_err()));
}

#[test]
fn schedules_have_up_to_four_faults_and_every_size_of_target() {
    let space = space(&drill("", "search = { action = [{ name = 'switchover', command = 'true' }] }"), &[]);
    let mut counts = BTreeSet::new();
    let mut words = String::new();
    for schedule in (1..600).filter_map(|number| space.draw(1, number)) {
        assert_eq!(ktcw_judge::file::validate::problems(&space.drill.with_schedule(&schedule.steps).expect("a fault")), [""; 0]);
        counts.insert(schedule.steps.iter().filter_map(Step::fault).count());
        words.extend(schedule.steps.iter().map(describe));
    }
    assert_eq!(counts, [1, 2, 3, 4].into());
    let targets = ["replica 2 of", "replicas 0, 2 of", "replicas 0, 1, 2 of"].map(str::to_owned);
    assert_eq!(space.vocabulary().into_iter().chain(targets).find(|word| !words.contains(word)), None);
}

#[test]
fn a_promise_counts_the_replicas_that_share_a_node() {
    let roles = [(0, 0, "standby"), (1, 0, "primary"), (2, 1, "standby")];
    let labels = |role| json!({ "cluster": "db", "role": role, "app.kubernetes.io/managed-by": "operator" });
    let pods = roles.map(|(number, worker, role)| pod(number, worker, labels(role), status("a", 0, true)));
    let space = space_of(&drill("", ONE_POWER_CUT), &pods, &[]);
    let selectors: Vec<_> = space.layout.roles.iter().map(|role| (role.selector.as_str(), role.replicas)).collect();
    assert_eq!(selectors, [("cluster=db", 3), ("role=standby", 2), ("role=primary", 1)]);
    let steps = (1..600).filter_map(|number| space.draw(1, number)).flat_map(|schedule| schedule.steps);
    let cuts = steps.filter_map(|step| {
        step.fault()
            .filter(|(fault, _)| fault.is_cut() || matches!(fault, Fault::FailDisk { .. }))
            .map(|(_, target)| json!(target).to_string())
    });
    let on_worker_1 = [("cluster=db", 2), ("role=standby", 1)]
        .map(|(of, number)| json!({ "replicas": { "of": of, "numbers": [number] } }).to_string());
    assert_eq!(cuts.collect::<BTreeSet<_>>(), on_worker_1.into());
}

#[test]
fn a_promise_allows_for_a_role_that_moves_to_another_replica() {
    let pods = [(0, "primary"), (1, "standby")]
        .map(|(nth, role)| pod(nth, nth, json!({ "cluster": "db", "role": role }), status("a", 0, true)));
    let may_kill_twice = |role: &str| {
        let target = format!("target = {{ replicas = {{ of = '{role}', numbers = [0] }} }}");
        let kill = format!("fault = {{ type = 'kill-pod' }}\n{target}\nhold = '1 s'");
        let drill = drill("", &format!("{kill}\nsearch.at_most.any = 1\n[[then]]\nat = '30 s'\n{kill}"));
        space_of(&drill, &pods, &[]).layout.admits(&drill, &drill.schedule())
    };
    assert_eq!(["cluster=db", "role=primary"].map(may_kill_twice), [true, false]);
}

#[test]
fn single_servers_with_volumes_are_taken_for_replicas_of_each_other() {
    let mut pods =
        [(0, "primary"), (1, "standby")].map(|(nth, role)| pod(nth, nth, json!({ "role": role }), status("a", 0, true)));
    pods[1].metadata.owner_references = None;
    let space = space_of(&drill("", ""), &pods, &[]);
    assert_eq!((space.layout.roles[0].selector.as_str(), space.layout.roles[0].replicas), ("role in (primary,standby)", 2));
    assert_eq!(space.draw(1, 7).expect("a schedule").origin, "one is cut off");
}

#[tokio::test(start_paused = true)]
async fn a_repetition_keeps_the_namespace_of_its_pod() {
    let kill = "fault.type = 'kill-pod'\ntarget.one-pod = 'app=db'\nhold = '1 s'\nother_namespaces = ['shop']";
    let result = RunResult::of(&run(&Quorum::new(&[]), &drill("", kill)).await);
    assert_eq!(json!(result.target), json!({ "pod": "db-1.default" }));
}

#[test]
fn a_crash_replaces_most_power_cuts_unless_the_pods_have_no_volumes() {
    let count = |pods: &[Pod]| {
        let space = space_of(&drill("", ""), pods, &[]);
        let steps: Vec<Step> = (1..300).filter_map(|number| space.draw(1, number)).flat_map(|schedule| schedule.steps).collect();
        ["crash", "power-off"]
            .map(|name| steps.iter().filter_map(Step::fault).filter(|(it, _)| it.preset_name() == Some(name)).count())
    };
    let mut pods = Quorum::new(&[]).all_pods();
    let [crashes, power_cuts] = count(&pods);
    assert!(crashes > power_cuts * 2 && power_cuts > 0, "{crashes} and {power_cuts}");
    pods.iter_mut().flat_map(|pod| &mut pod.spec).for_each(|spec| spec.volumes = None);
    let [crashes, power_cuts] = count(&pods);
    assert!(crashes == 0 && power_cuts > 20, "{crashes} and {power_cuts}");
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_spreads_its_lost_volume_is_found() {
    let space = space(&drill("", ""), &["pause-pod", "lose-volume", "lose-volume-and-kill"]);
    for defect in [Defect::CopiesAnEmptyReplica, Defect::CopiesAnIncompleteReplica] {
        let (_, repetition) = first_failure(&space, &[defect], 1, 12).await;
        assert!(repetition.faults().any(|(fault, _)| fault.loses_volumes()));
        assert_eq!(verdict(&[], &repetition).await.0, Pass);
    }
}

/// The most volumes that one schedule loses.
fn most_lost_volumes(space: &Space) -> usize {
    let lost_in = |step: &Step| match step.fault() {
        Some((fault, target)) if fault.loses_volumes() => json!(target)["replicas"]["numbers"].as_array().expect("numbers").len(),
        _ => 0,
    };
    let schedules = (1..600).filter_map(|number| space.draw(1, number));
    schedules.map(|schedule| schedule.steps.iter().map(lost_in).sum()).max().expect("a schedule")
}

#[test]
fn a_schedule_loses_one_volume_unless_the_drill_promises_otherwise() {
    let promises = ["", "search.at_most.lose-volume = 0", "search.at_most.lose-volume = 2"];
    assert_eq!(promises.map(|promise| most_lost_volumes(&space(&drill("", promise), &[]))), [1, 0, 2]);
}

#[test]
fn a_search_says_why_it_spares_the_only_claim() {
    let space = space_of(&drill("", ""), &Quorum::new(&[]).all_pods()[..1], &[]);
    assert_eq!(most_lost_volumes(&space), 0);
    assert!(space.skipped.expect("a reason").contains("only a backup would help"));
}
