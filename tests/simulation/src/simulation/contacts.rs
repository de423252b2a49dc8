//! Clients that talk to something other than the application, or send a write twice.

use super::world::Trait::*;
use super::{CLIENT, KILL, POWER, Scenario, assert_right_verdicts, simulate};
use ktcw_judge::report::text;
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};

const THROUGH_API: &str = "hold = '1 s'\nclient = { command = 'client', through_api = true }";

#[test]
fn only_a_client_that_reaches_the_application_can_pass() {
    let scenarios = [
        Scenario(&[ClientUsesLocalhost], &[KILL], CLIENT, Invalid, "127.0.0.1:6379 outside the cluster"),
        Scenario(&[ClientUsesLocalhost], &[KILL], THROUGH_API, Invalid, "127.0.0.1:6379 outside the cluster"),
        Scenario(&[ClientUsesLocalhost, ClientUsesTheApi], &[KILL], CLIENT, Invalid, "127.0.0.1:6379 outside the cluster"),
        Scenario(&[ClientUsesTheApi], &[KILL], CLIENT, Invalid, "client.through_api"),
        Scenario(&[ClientUsesTheApi], &[KILL], THROUGH_API, Pass, ""),
        // Both replicas lose power.
        Scenario(&[SameNode], &[POWER], CLIENT, Invalid, "while all pods of the application were down"),
        Scenario(&[SameNode, NoFailover], &[POWER], CLIENT, Pass, ""),
    ];
    assert_right_verdicts(&scenarios, 3);
}

#[test]
fn nothing_is_written_to_another_server_alone_and_a_second_one_gets_a_note() {
    let run = |traits| simulate(&Scenario(traits, &[KILL], CLIENT, Pass, ""), 0);
    assert_eq!(run(&[ClientUsesLocalhost]).record.application.expect("a history").writes.adds, []);
    let both = run(&[ClientAlsoUsesLocalhost]);
    assert!(both.judgement.result == Pass && text(&both).contains("also connected to 127.0.0.1:6379"));
}

#[test]
fn a_finding_of_duplicates_names_the_retries_of_a_driver() {
    let run = |traits| {
        let report = simulate(&Scenario(traits, &[KILL], CLIENT, Pass, ""), 0);
        (report.judgement.result, text(&report).contains("retries of a driver"))
    };
    assert_eq!([run(&[DriverRetries]), run(&[])], [(Fail, true), (Pass, false)]);
}
