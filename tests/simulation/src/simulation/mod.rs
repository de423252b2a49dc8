//! A simulated application with known defects, under the real runner and checkers, on virtual time and from a seed.
//!
//! To see one run: `KTCW_SIMULATE=CrashLoop:17 cargo test --workspace --lib simulation::one_run -- --ignored --nocapture`.

mod backups;
mod contacts;
mod data;
mod disks;
mod lost_volumes;
mod new_clients;
mod quorum;
mod recovery;
mod recovery_point;
mod rounds;
mod runner;
mod searches;
mod servers;
mod shortcuts;
mod testbed;
mod traits;
pub(crate) mod world;

use ktcw_drill::control::ControlState;
use ktcw_drill::run::options::{Options, RunError};
use ktcw_drill::samples::{etcd_cluster, options};
use ktcw_fault::model::clock::Clock;
use ktcw_fault::model::fault_log::MemoryLog;
use ktcw_fault::model::injector::Injector;
use ktcw_fault::model::target::NoTarget;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Blame;
use ktcw_judge::report::{Report, full_text, html, text};
use ktcw_judge::verdict::DrillOutcome;
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use ktcw_model::dilation::Dilation;
use std::sync::{Arc, Mutex};
use testbed::{Outcome, SimulatedCluster, User, options_for, run_dilated};
use world::Trait::*;
use world::{Trait, World};

const KILL: &str = r#"fault = { type = "kill-pod" }
target = { pod = "db-1" }"#;
const DELETE: &str = r#"fault = { type = "delete-pod" }
target = { pods = "name=db-1" }"#;
const PAUSE: &str = r#"fault = { type = "pause-pod" }
target = { one-pod = "name=db-1" }"#;
const POWER: &str = r#"fault = { type = "power-off" }
target = { node-of = "name=db-1" }"#;
const CRASH: &str = r#"fault = { type = "crash" }
target = { node-of = "name=db-1" }"#;
const PARTITION: &str = r#"fault = { type = "partition", from = "peers" }
target = { node-of = "name=db-1" }"#;
const ELSEWHERE: &str = r#"fault = { type = "power-off" }
target = { node = "worker-2" }"#;
const ANY: &[&str] = &[KILL, DELETE, PAUSE, POWER, PARTITION];
const RESTARTS: &[&str] = &[KILL, DELETE, POWER];

/// The Service of both replicas, which hides the loss of one.
const SERVICE: &str = r#"hold = "2 s"
probe = [{ http = "http://db/", recover = "20 s" }]"#;
const REPLICA: &str = r#"hold = "2 s"
probe = [{ http = "http://db-1/", recover = "20 s" }]"#;
const CLIENT: &str = r#"hold = "2 s"
client = { command = "client --password=sesame", recover = "20 s", settle = "4 s" }"#;
const WITHIN_4_S: &str = r#"hold = "14 s"
probe = [{ http = "http://db-1/", recover = "4 s" }]"#;
const WITHIN_4_S_AND_A_COMMAND: &str = r#"hold = "1 s"
probe = [{ http = "http://db-1/", recover = "4 s" }]
then = [{ at = "15 s", command = "true" }]"#;
const WITHIN_6_S_AND_AN_EARLY_COMMAND: &str = r#"hold = "1 s"
probe = [{ http = "http://db-1/", recover = "6 s" }]
then = [{ at = "5 s", command = "sleep" }]"#;
const LONG_TIMEOUT: &str = r#"hold = "2 s"
probe = [{ http = "http://db-1/", timeout = "10 s" }]"#;
const GAP_OF_7_S: &str = r#"hold = "1 s"
probe = [{ http = "http://db-1/", max_gap = "7 s" }]"#;
const WRITE_GAP: &str = r#"hold = "25 s"
client = { command = "client", max_gap = "10 s" }"#;
const COMMAND: &str = r#"hold = "2 s"
probe = [{ command = "check --password=sesame", recover = "20 s" }]
client = { command = "client --password=sesame", settle = "4 s" }
then = [{ at = "1 s", command = "scale --password=sesame" }]"#;
const TWO_FAULTS: &str = r#"hold = "4 s"
probe = [{ http = "http://db/", recover = "20 s" }]
then = [{ at = "1 s", fault = { type = "power-off" }, target = { node = "worker-1" }, hold = "1 s" }]"#;

/// An application, the faults to choose from, the rest of its drill file, the right verdict, and a part of its reasons.
struct Scenario(&'static [Trait], &'static [&'static str], &'static str, DrillOutcome, &'static str);

const HEALTHY: &[Scenario] = &[
    Scenario(&[], ANY, SERVICE, Pass, ""),
    Scenario(&[], ANY, CLIENT, Pass, ""),
    Scenario(&[], ANY, COMMAND, Pass, ""),
    Scenario(&[], &[PAUSE, PARTITION], TWO_FAULTS, Pass, ""),
    Scenario(&[], &[KILL], WITHIN_4_S, Pass, ""),
    Scenario(&[], &[POWER], WRITE_GAP, Pass, ""),
    Scenario(&[SlowStart], RESTARTS, REPLICA, Pass, ""),
    Scenario(&[SlowStart], RESTARTS, SERVICE, Pass, ""),
    Scenario(&[SlowProbe], ANY, LONG_TIMEOUT, Pass, ""),
    Scenario(&[EndsSlowly], &[DELETE], WITHIN_4_S, Pass, ""),
    Scenario(&[], &[KILL], WITHIN_6_S_AND_AN_EARLY_COMMAND, Pass, ""),
    Scenario(&[Noisy], ANY, REPLICA, Pass, ""),
    Scenario(&[Noisy], ANY, CLIENT, Pass, ""),
    Scenario(&[Noisy, TimesOut], ANY, REPLICA, Pass, ""),
    Scenario(&[OneHiccup], ANY, REPLICA, Pass, ""),
    Scenario(&[OneHiccup], &[KILL], WITHIN_4_S, Pass, ""),
    Scenario(&[OneHiccup, TimesOut], ANY, CLIENT, Pass, ""),
    Scenario(&[InBackOff], &[KILL], GAP_OF_7_S, Pass, ""),
    Scenario(&[ReplicaLags], ANY, CLIENT, Pass, ""),
    Scenario(&[StickyService, ReplicaLags], RESTARTS, CLIENT, Pass, ""),
    Scenario(&[StickyService, ConnectionPool], RESTARTS, CLIENT, Pass, ""),
    Scenario(&[UserScalesDown], &[PAUSE, KILL], COMMAND, Pass, ""),
    Scenario(&[ControllerCrashes], ANY, REPLICA, Pass, ""),
    Scenario(&[ControllerCrashes], ANY, CLIENT, Pass, ""),
];

const DEFECTIVE: &[Scenario] = &[
    Scenario(&[CrashLoop], RESTARTS, SERVICE, Fail, "db-1 is CrashLoopBackOff"),
    Scenario(&[CrashesUnseen], RESTARTS, SERVICE, Fail, "db-1 has restarted"),
    Scenario(&[NeverReplaced], &[DELETE], SERVICE, Fail, "StatefulSet/db has 1 of 2"),
    Scenario(&[NeverReplaced, HasOperator, OperatorScalesDown], &[DELETE], SERVICE, Fail, "StatefulSet/db has 1 of 2"),
    Scenario(&[NeverStarts], RESTARTS, SERVICE, Fail, "StatefulSet/db has 1 of 2"),
    Scenario(&[NeverStarts, KubeletIsSilent], &[KILL, POWER], SERVICE, Fail, "db-1 is not restarted yet"),
    Scenario(&[ReturnsEmpty], RESTARTS, CLIENT, Fail, "acknowledged writes missing"),
    Scenario(&[ReturnsEmpty, StickyService], RESTARTS, CLIENT, Fail, "acknowledged writes missing"),
    Scenario(&[ReturnsEmpty, StickyService, ConnectionPool], RESTARTS, CLIENT, Fail, "acknowledged writes missing"),
    Scenario(&[Redirects], RESTARTS, REPLICA, Fail, "it has not recovered"),
    Scenario(&[SlowStart], &[KILL, DELETE], WITHIN_4_S, Fail, "≤ 4.00 s"),
    Scenario(&[SlowStart], &[KILL], WITHIN_4_S_AND_A_COMMAND, Fail, "≤ 4.00 s"),
    Scenario(&[SlowStart], &[KILL], WITHIN_6_S_AND_AN_EARLY_COMMAND, Fail, "≤ 6.00 s"),
    Scenario(&[SlowStart, EndsSlowly], &[DELETE], WITHIN_4_S, Fail, "≤ 4.00 s"),
    Scenario(&[KeepsHanging], ANY, SERVICE, Fail, "it has not recovered"),
    Scenario(&[LosesItsStream], RESTARTS, CLIENT, Fail, "the final read kept failing"),
    Scenario(&[NoFailover], &[POWER], WRITE_GAP, Fail, "longest outage of the client's writes"),
    Scenario(&[WritesOnce], ANY, CLIENT, Fail, "recovery of the client's writes"),
    Scenario(&[FailsOneInFive], ANY, REPLICA, Fail, "it has not recovered"),
    Scenario(&[FailsOneInFive], ANY, CLIENT, Fail, "recovery of the client's writes"),
    Scenario(&[FailsOneInFive, TimesOut], ANY, REPLICA, Fail, "it has not recovered"),
    Scenario(&[LosesWrites], RESTARTS, CLIENT, Fail, "acknowledged writes lost"),
    // Our own trouble must not hide these defects.
    Scenario(&[LosesWrites, CommandFails], RESTARTS, COMMAND, Fail, "acknowledged writes lost"),
    Scenario(&[LosesWrites, SecondProofFails], &[POWER], CLIENT, Fail, "acknowledged writes lost"),
    Scenario(&[LosesWrites, RepairFails], &[POWER], CLIENT, Fail, "acknowledged writes lost"),
    Scenario(&[CrashLoop, ControllerCrashes], RESTARTS, SERVICE, Fail, "db-1 is CrashLoopBackOff"),
    Scenario(&[Redirects, HostIsStarved], RESTARTS, REPLICA, Fail, "it has not recovered"),
    Scenario(&[SlowStart, HostStalls], &[KILL], WITHIN_4_S, Fail, "≤ 4.00 s"),
    Scenario(&[ForgetsByItself], ANY, CLIENT, Fail, "without any fault: acknowledged writes lost"),
];

const WITHOUT_EVIDENCE: &[Scenario] = &[
    Scenario(&[SameNode], &[PARTITION], SERVICE, Invalid, "separates nothing: all 2 replicas"),
    Scenario(&[], &[ELSEWHERE], SERVICE, Invalid, "no pod in namespace default runs on worker-2"),
    Scenario(&[FaultHasNoEffect], ANY, SERVICE, Invalid, "no proof"),
    Scenario(&[SecondProofFails], &[POWER, PARTITION], SERVICE, Invalid, "no proof"),
    Scenario(&[RepairFails], &[POWER], SERVICE, Invalid, "still there"),
    Scenario(&[ReturnsEmpty, RepairFails], &[PARTITION], CLIENT, Invalid, "libvirt does not answer"),
    Scenario(&[KubectlFails], &[KILL], GAP_OF_7_S, Invalid, "own connection"),
    Scenario(&[CommandFails], ANY, COMMAND, Invalid, "the command at 1 s failed"),
    Scenario(&[ClientCrashes], ANY, CLIENT, Invalid, "it exited"),
    Scenario(&[ControllerCrashes, NoOtherController], ANY, REPLICA, Invalid, "own connection"),
    Scenario(&[HostIsStarved, SlowStart], &[KILL], WITHIN_4_S, Invalid, "the host was overloaded"),
    // Only a control run of the full length can see that.
    Scenario(&[DiesByItself], &[KILL], WITHIN_4_S, Invalid, "without any fault: failures without a fault"),
];

/// Does a single run, without the runner.
async fn run_on(world: &dyn Injector, drill: &Drill, options: &Options) -> Report {
    match run_dilated(world, drill, options, Dilation::NONE).await {
        Ok(record) => Report::new(record),
        Err(RunError::NotRepaired { record: Some(record), .. }) => Report::new(*record),
        Err(error) => panic!("seed {}: {error}", options.seed),
    }
}

/// What the runs of a drill start from. That decides when the runner does the control run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    /// The control run comes first, and the run with the fault continues with its data.
    Installed,
    /// A control run follows only if the verdict needs one. Both runs begin with a new application.
    Setup,
    /// The same, but from a snapshot of what the user has installed, as in a sweep.
    Snapshot,
}

/// One scenario with one seed.
struct Simulation {
    traits: &'static [Trait],
    drill: Drill,
    seed: u64,
}

impl Simulation {
    fn new(Scenario(traits, faults, rest, ..): &Scenario, seed: u64) -> Simulation {
        let fault = faults[seed as usize % faults.len()];
        let text = format!("name = 'db'\nload = {{ interval_ms = 100 }}\nrecovery.pods = '20 s'\n{fault}\n{rest}");
        Simulation { traits, drill: parse(&text).expect("a valid drill"), seed }
    }

    /// Lets the runner do the drill.
    fn outcome(&self, start: Start) -> Outcome<Option<NoTarget>> {
        let setup = (start == Start::Setup).then(|| toml::from_str("command = 'install'").expect("a setup"));
        let drill = Drill { setup, ..self.drill.clone() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
        runtime.block_on(async {
            let cluster = SimulatedCluster::new(self.traits, self.seed);
            let command = cluster.command(User::Absent, async |runner| match start {
                Start::Installed | Start::Setup => runner.run_drill(&drill, 1, &mut self.seed.clone()).await,
                Start::Snapshot => {
                    let installed = runner.save_installation("sweep").await?;
                    Ok(runner.run_against(&mut ControlState::default(), &drill, Some(&installed), self.seed).await?.err())
                }
            });
            command.await
        })
    }

    /// Returns the report that decides the exit code.
    fn run(&self, start: Start) -> Report {
        let Outcome { mut reports, ended, .. } = self.outcome(start);
        match ended {
            Ok(None) => {}
            Err(error) if self.traits.contains(&RepairFails) && error.message.contains("could not be repaired") => {}
            other => panic!("seed {}: {other:?}", self.seed),
        }
        let failed_control = reports.iter().position(|report| report.record.is_control && report.judgement.result == Fail);
        reports.swap_remove(failed_control.unwrap_or(reports.len() - 1))
    }
}

/// Runs the control run and, if that passes, the run with the fault. Returns the last report.
fn simulate(scenario: &Scenario, seed: u64) -> Report {
    Simulation::new(scenario, seed).run(Start::Installed)
}

const SEEDS: u64 = 35;
const _: () = assert!((HEALTHY.len() + DEFECTIVE.len() + WITHOUT_EVIDENCE.len()) as u64 * SEEDS >= 2000);

/// The verdict must not depend on when the control run happens.
fn assert_right_verdicts(scenarios: &[Scenario], seeds: u64) {
    assert_right_verdicts_in(Start::Installed, scenarios, seeds);
    assert_right_verdicts_in(Start::Setup, scenarios, seeds);
}

/// `KTCW_SIMULATION_SEEDS` tries more seeds.
fn assert_right_verdicts_in(start: Start, scenarios: &[Scenario], seeds: u64) {
    let seeds = std::env::var("KTCW_SIMULATION_SEEDS").map_or(seeds, |seeds| seeds.parse().expect("a number"));
    let first_wrong_run = |scenario: &Scenario| {
        let Scenario(traits, _, _, verdict, reason) = scenario;
        let is_right =
            |report: &Report| report.judgement.result == *verdict && report.judgement.reasons.concat().contains(reason);
        let mut reports = (0..seeds).map(|seed| (seed, Simulation::new(scenario, seed).run(start)));
        let (seed, report) = reports.find(|(_, report)| !is_right(report))?;
        Some(format!("{traits:?}, seed {seed}, {start:?}: expected {verdict:?} and {reason:?}\n{}", full_text(&report)))
    };
    let wrong: Vec<String> = scenarios.iter().filter_map(first_wrong_run).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn healthy_applications_pass() {
    assert_right_verdicts(HEALTHY, SEEDS);
}

#[test]
fn each_defect_fails() {
    assert_right_verdicts(DEFECTIVE, SEEDS);
}

#[test]
fn only_missing_evidence_is_invalid() {
    assert_right_verdicts(WITHOUT_EVIDENCE, SEEDS);
}

#[tokio::test(start_paused = true)]
async fn a_fault_without_effect_does_not_stop_the_control_run_of_other_faults() {
    let world = World::new(&[SameNode], 0);
    let drill = parse(&format!("name = 'db'\n{PARTITION}\n{SERVICE}")).expect("valid");
    for is_shared in [false, true] {
        let report = run_on(&world, &drill, &Options { is_control: true, is_shared, ..options_for(&world) }).await;
        assert_eq!(report.is_passing_control(), is_shared);
    }
}

#[test]
fn no_report_has_the_text_of_a_command() {
    for traits in [&[CommandFails, FailsOneInFive], &[ClientCrashes, Noisy], &[LosesItsStream, Redirects]] {
        let report = simulate(&Scenario(traits, &[KILL], COMMAND, Fail, ""), 1);
        let all = [full_text(&report), report.to_json().expect("JSON"), html(&report).expect("a page")].concat();
        assert!(report.judgement.result != Pass && !all.contains("sesame"), "{traits:?}: {}", full_text(&report));
    }
}

#[test]
fn errors_say_whose_they_are() {
    let blame = |traits, fault, rest| simulate(&Scenario(traits, fault, rest, Fail, ""), 0).judgement.blame;
    assert_eq!(blame(&[], &[KILL], CLIENT), None);
    assert_eq!(blame(&[LosesItsStream], &[KILL], CLIENT), Some(Blame::Application));
    assert_eq!(blame(&[ClientCrashes], &[KILL], CLIENT), Some(Blame::User));
    assert_eq!(blame(&[CommandFails], &[KILL], COMMAND), Some(Blame::User));
    assert_eq!(blame(&[ControllerCrashes, NoOtherController], &[KILL], REPLICA), Some(Blame::KtcwVm));
}

/// Returns the reports of a long outage and of a crash loop.
fn typical_reports() -> [Report; 2] {
    let long_outage = simulate(&Scenario(&[NoFailover, InBackOff], &[KILL], COMMAND, Pass, ""), 0);
    let crash_loop = simulate(&Scenario(&[CrashLoop], &[POWER], SERVICE, Fail, ""), 0);
    [long_outage, crash_loop]
}

#[test]
fn the_outage_leads_the_report() {
    let [long_outage, crash_loop] = typical_reports();
    insta::assert_snapshot!([&long_outage, &crash_loop].map(text).join("\n"));
}

#[test]
fn a_saved_report_matches_its_schema_and_can_be_read_again() {
    for report in typical_reports() {
        let json = report.to_json().expect("JSON");
        assert!(jsonschema::is_valid(&ktcw_judge::report::schema().to_value(), &serde_json::from_str(&json).expect("JSON")));
        assert_eq!(Report::from_json("a file", &json).expect("readable").judgement, report.judgement);
    }
}

#[test]
fn the_page_escapes_events_and_logs() {
    for report in typical_reports() {
        assert!(!html(&report).expect("a page").contains("</script> in"), "an event or a log must not end an element");
    }
}

#[tokio::test(start_paused = true)]
async fn an_application_that_is_already_broken_is_reported_at_once() {
    let world = World::new(&[AlreadyBroken], 0);
    let clock = Clock::start();
    let messages = Arc::new(Mutex::new(Vec::new()));
    let lines = messages.clone();
    let progress = Arc::new(move |_, text: &str| lines.lock().expect("free").push((clock.now(), text.to_owned())));
    let options = Options { progress, application: Some(Arc::new(world.clone())), ..options(|_| ()) };
    let drill = parse(&format!("name = 'db'\n{KILL}\n{SERVICE}")).expect("a valid drill");
    let ended = ktcw_drill::run::run(&drill, &etcd_cluster(&[]), &world, &MemoryLog::default(), &options).await;
    assert!(matches!(ended, Err(RunError::ApplicationDown { .. })));
    let messages = messages.lock().expect("free");
    assert!(messages.iter().any(|(at, text)| at.seconds() < 1.0 && text.contains("StatefulSet/db has 1 of 2")), "{messages:?}");
}

#[test]
#[ignore = "prints the runs that KTCW_SIMULATE names"]
fn one_run() {
    let wanted = std::env::var("KTCW_SIMULATE").expect("TRAIT:SEED");
    let (name, seed) = wanted.split_once(':').expect("TRAIT:SEED");
    for scenario in HEALTHY
        .iter()
        .chain(DEFECTIVE)
        .chain(WITHOUT_EVIDENCE)
        .chain(disks::SCENARIOS)
        .chain(rounds::SCENARIOS)
        .chain(recovery::OWNERS)
        .chain(recovery::EVIDENCE)
        .chain(recovery::STEPS)
        .filter(|it| format!("{:?}", it.0).contains(name))
    {
        println!("{:?}\n{}", scenario.0, full_text(&simulate(scenario, seed.parse().expect("a seed"))));
    }
}
