//! One fault, repeated in one run.

use super::world::Trait::*;
use super::{CRASH, DELETE, KILL, PARTITION, PAUSE, POWER, Scenario, assert_right_verdicts, simulate};
use ktcw_explore::search::result::RunResult;
use ktcw_explore::search::shrink::Shrinker;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::report::text;
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};

const ANY: &[&str] = &[CRASH, KILL, POWER, DELETE, PAUSE, PARTITION];
const RESTARTS: &[&str] = &[CRASH, KILL, POWER, DELETE];

const CLIENT: &str = "hold = '1 s'\nrounds = 4\nclient = { command = 'client', recover = '20 s', settle = '4 s' }";
/// The Service of both replicas hides the loss of one.
const SERVICE: &str = "hold = '1 s'\nrounds = 4\nprobe = [{ http = 'http://db/', recover = '20 s' }]";
const WITHIN_7_S: &str = "hold = '1 s'\nrounds = 4\nprobe = [{ http = 'http://db-1/', recover = '7 s' }]";
/// A start takes up to 2 s, in which 20 attempts fail.
const FEW_FAILURES: &str = "hold = '1 s'\nrounds = 4\nprobe = [{ http = 'http://db-1/', max_failures = 25 }]";

const THIRD: &str = "did not come back in round 3 of 4";

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario(&[WaitsForItsDisk], ANY, CLIENT, Pass, ""),
    Scenario(&[Noisy, NoFailover], RESTARTS, CLIENT, Pass, ""),
    Scenario(&[HoldsItsMounts], &[CRASH], CLIENT, Pass, ""),
    Scenario(&[LosesWritesTheSecondTime], RESTARTS, CLIENT, Fail, "acknowledged writes lost"),
    Scenario(&[], ANY, SERVICE, Pass, ""),
    Scenario(&[DiesTheThirdTime], RESTARTS, SERVICE, Fail, THIRD),
    Scenario(&[DiesTheThirdTime, NoFailover], RESTARTS, CLIENT, Fail, THIRD),
    Scenario(&[HangsTheSecondTime], &[CRASH, KILL], WITHIN_7_S, Fail, "did not come back in round 2 of 4"),
    // The next round would cure these.
    Scenario(&[FlakyTheSecondTime], &[CRASH, KILL], SERVICE, Fail, "did not come back in round 2 of 4"),
    Scenario(&[CrashesTheSecondTime], &[CRASH, KILL], SERVICE, Fail, "did not come back in round 2 of 4"),
    // Limits apply to each round, and the kubelet's back-off does not grow.
    Scenario(&[Noisy], &[CRASH, KILL], WITHIN_7_S, Pass, ""),
    Scenario(&[SlowTheSecondTime], &[CRASH, KILL], WITHIN_7_S, Fail, "in round 2"),
    Scenario(&[], &[KILL], FEW_FAILURES, Pass, ""),
    Scenario(&[SlowTheSecondTime], &[KILL], FEW_FAILURES, Fail, "in round 2"),
    Scenario(&[ClientCrashes], &[KILL], CLIENT, Invalid, "the run ended after round 1 of 4"),
    Scenario(&[RepairFails], &[POWER], SERVICE, Invalid, "still there"),
];

#[test]
fn each_round_is_judged() {
    assert_right_verdicts(SCENARIOS, 12);
}

#[test]
fn the_report_names_the_round_that_has_lost_writes_and_says_the_rest_once() {
    insta::assert_snapshot!(text(&simulate(&Scenario(&[LosesWritesTheSecondTime], &[CRASH], CLIENT, Fail, ""), 0)));
}

#[test]
fn the_seed_decides_how_long_the_client_writes_between_rounds() {
    let starts = |seed| simulate(&Scenario(&[], &[PARTITION], CLIENT, Pass, ""), seed).record.fault_starts().collect::<Vec<_>>();
    let lengths = |seed| starts(seed).windows(2).map(|pair| pair[1].since(pair[0]).as_millis()).collect::<Vec<_>>();
    assert!(lengths(1) == lengths(1) && lengths(1) != lengths(2));
    // The hold, the writing, and the wait for the next answer and the next frame.
    assert!((0..5).flat_map(lengths).all(|ms| (2000..4800).contains(&ms)));
}

#[test]
fn the_shrinker_keeps_the_rounds_that_a_loss_needs() {
    let drill = parse(&format!("name = 'db'\n{KILL}\n{}", CLIENT.replace("rounds = 4", "rounds = 20"))).expect("valid");
    let [failed, passed] =
        [&[LosesWrites][..], &[]].map(|traits| RunResult::of(&simulate(&Scenario(traits, &[KILL], CLIENT, Fail, ""), 0)));
    let mut shrinker = Shrinker::new(drill, None, 1);
    while let Some(rounds) = shrinker.next().expect("it fails").map(|drill| drill.rounds) {
        shrinker.record(if rounds >= 2 { &failed } else { &passed });
    }
    assert_eq!(shrinker.best.drill.rounds, 2);
}

#[test]
fn rounds_need_a_single_fault_and_an_application() {
    let refusal = |text: String| parse(&format!("name = 'db'\n{text}")).expect_err("refused").to_string();
    let refusals = [
        format!("{KILL}\n{}", CLIENT.replace("rounds = 4", "rounds = 0")),
        format!("{KILL}\n{CLIENT}\nthen = [{{ at = '1 s', command = 'true' }}]"),
        "rounds = 2\nclient.command = 'client'".to_owned(),
        "fault.type = 'power-off'\ntarget = 'leader'\nhold = '1 s'\nrounds = 2".to_owned(),
    ];
    insta::assert_snapshot!(refusals.map(refusal).join("\n"));
}
