use super::access::Shell;
use super::judge::judge;
use super::lost_writes::{Findings, History, Outcome};
use super::record::Record;
use super::report::{Report, RunResult};
use super::sample::{history, power_cut};
use super::sweep::{Column, Matrix, Selection, cells, tally};
use super::{TEMPLATE, client};
use crate::judge::DrillOutcome::{self, Fail, Invalid, Pass};
use crate::model::application::Client;
use crate::model::catalogue::{find, parse};
use crate::model::clock::Clock;
use crate::model::time_bounds::Bound;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use std::cell::RefCell;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

#[test]
fn the_checker_finds_each_kind_of_wrong_data() {
    let check = |replicas: &[&[u64]]| {
        history(&[Outcome::Ok, Outcome::Ok, Outcome::Failed, Outcome::Unknown], replicas).check().expect("a read")
    };
    let none = Findings::default;
    assert_eq!(check(&[&[2, 1]]), none());
    assert_eq!(check(&[&[1, 2, 4], &[4, 2, 1]]), none(), "an unknown write may be stored");
    assert_eq!(check(&[&[2]]), Findings { lost: vec![1], ..none() });
    assert_eq!(check(&[&[], &[]]), Findings { lost: vec![1, 2], ..none() });
    assert_eq!(check(&[&[1, 2, 4, 2, 4]]), Findings { duplicated: vec![2, 4], ..none() });
    assert_eq!(check(&[&[u64::MAX, 0, 1, 2, 3, 5]]), Findings { invented: vec![0, 3, 5, u64::MAX], ..none() });
    assert_eq!(
        check(&[&[1, 2], &[1, 4]]),
        Findings { behind: [("web-0".to_owned(), vec![4]), ("web-1".to_owned(), vec![2])].into(), ..none() }
    );
}

#[test]
fn the_values_of_an_earlier_run_must_stay_as_they_were() {
    let existing = History::after(&[("all".to_owned(), vec![7, 3, 7])].into()).existing;
    let check =
        |values: &[u64]| History { existing: existing.clone(), ..history(&[Outcome::Ok], &[values]) }.check().expect("a read");
    assert_eq!(check(&[3, 7, 7, 8]), Findings::default());
    assert_eq!(
        check(&[4, 7, 7, 7, 8]),
        Findings { lost: vec![3], duplicated: vec![7], invented: vec![4], ..Findings::default() }
    );
}

type Change = fn(&mut Record);

const STAYS_DOWN: Change =
    |record| record.probes[0][6..].iter_mut().for_each(|attempt| attempt.error = Some("refused".to_owned()));
const LOSES_DATA: Change = |record| record.history.adds[9].outcome = Outcome::Ok;
const REPLICA_IS_BEHIND: Change = |record| drop(record.history.read.get_or_insert_default().insert("new".to_owned(), vec![10]));
const CLIENT_CRASHES: Change = |record| record.client_error = Some("it exited".to_owned());
const NOT_PROVEN: Change = |record| record.steps[0].proofs[0].proof.held = false;
const IS_CONTROL: Change = |record| {
    record.is_control = true;
    record.probes[0].iter_mut().for_each(|attempt| attempt.error = None);
};

#[test]
fn the_first_rule_that_applies_decides_the_verdict() {
    let cases: &[(&[Change], DrillOutcome, &str)] = &[
        (&[], Pass, ""),
        (&[|record| record.frames[1].pods[0].ready = false], Fail, "web-0 is not"),
        // The API has not noticed the power cut.
        (&[|record| record.frames.truncate(1)], Fail, "web-0 is not"),
        // The user's command has scaled it down.
        (&[|record| record.frames[1].pods.clear()], Pass, ""),
        (&[LOSES_DATA], Fail, "lost: 1 of 15 (10)"),
        (&[REPLICA_IS_BEHIND], Fail, "new lacks 15 (1–7, 13–20), 14 of them acknowledged; web-0 lacks 1 (10), 0 of them"),
        (&[STAYS_DOWN, CLIENT_CRASHES], Fail, "did not come back"),
        (&[LOSES_DATA, CLIENT_CRASHES], Invalid, "it exited"),
        (&[STAYS_DOWN, NOT_PROVEN], Invalid, "proof of the fault"),
        (&[IS_CONTROL], Pass, ""),
        (&[IS_CONTROL, LOSES_DATA], Invalid, "lost"),
        (&[|record| record.history.read = None], Invalid, "no final read"),
        (&[|record| record.steps.clear()], Invalid, "proof of the fault"),
        (&[|record| record.aborted = Some("the command failed".to_owned())], Invalid, "the command failed"),
        (&[IS_CONTROL, |record| record.probes[0][9].error = Some("once".to_owned())], Pass, ""),
        (&[IS_CONTROL, STAYS_DOWN], Invalid, "without a fault"),
        (
            &[|record| record.probes[0][4..6].iter_mut().for_each(|attempt| attempt.error = Some("early".to_owned()))],
            Invalid,
            "early",
        ),
        (&[|record| record.probes[0][17].error = Some("crash loop".to_owned())], Fail, "crash loop"),
        (&[|record| record.history.adds[..6].iter_mut().for_each(|add| add.outcome = Outcome::Unknown)], Invalid, "none before"),
        (
            &[|record| record.history.adds[6..].iter_mut().for_each(|add| add.outcome = Outcome::Unknown)],
            Fail,
            "after the repair",
        ),
        (&[|record| record.drill.probes[0].recover = Bound::seconds(4.0)], Pass, ""),
        (&[|record| record.drill.probes[0].recover = Bound::seconds(3.9)], Fail, "recovery"),
        (&[|record| record.drill.probes[0].max_gap = Some(Bound::seconds(7.0))], Pass, ""),
        (&[|record| record.drill.probes[0].max_gap = Some(Bound::seconds(6.9))], Fail, "longest gap"),
    ];
    for (nth, (changes, result, reason)) in cases.iter().enumerate() {
        let mut record = power_cut();
        changes.iter().for_each(|change| change(&mut record));
        let judgement = judge(&record);
        assert!(judgement.result == *result && judgement.reasons.concat().contains(reason), "case {nth}: {judgement:#?}");
    }
}

#[test]
fn the_report_of_an_application_that_stays_down_quotes_its_log_and_matches_the_schema() {
    let mut record = power_cut();
    STAYS_DOWN(&mut record);
    record.history.read = None;
    let report = Report::new(record);
    insta::assert_snapshot!(report.text());
    assert!(jsonschema::is_valid(&Report::schema().to_value(), &json!(report)));
    assert_eq!(serde_json::from_value::<Report>(json!(report)).expect("readable"), report);
}

fn shell() -> Shell {
    Shell { directory: "/".into(), environment: Vec::new() }
}

/// Runs a client that answers the first read, and then runs `script`. It gets one `add`, then the final read.
async fn talk_to(script: &str) -> Record {
    let command =
        format!(r#"ok() {{ echo "{{\"id\": $1, \"result\": \"ok\", \"values\": [$2]}}"; }}; read _; ok 0; read _; {script}"#);
    let client = Client { command, timeout: Bound::seconds(0.1), settle: Bound::seconds(3.0) };
    let (record, stop, shell) =
        (RefCell::new(Record { history: History::default(), ..power_cut() }), CancellationToken::new(), shell());
    let stop_after_one = futures::future::poll_fn(|_| {
        if !record.borrow().history.adds.is_empty() {
            stop.cancel();
        }
        std::task::Poll::<()>::Pending
    });
    tokio::select! { biased; () = client::run(&client, &shell, &record, Clock::start(), &stop) => {}, () = stop_after_one => {} }
    record.into_inner()
}

#[tokio::test]
async fn no_answer_means_unknown_and_a_late_answer_counts() {
    for (script, outcome) in [("read _; ok 2", Outcome::Unknown), ("read _; ok 1; ok 2 1", Outcome::Ok)] {
        let Record { history, client_error, .. } = talk_to(script).await;
        assert_eq!((history.adds[0].outcome, history.check(), client_error), (outcome, Some(Findings::default()), None));
    }
}

#[tokio::test]
async fn a_client_that_misbehaves_makes_the_run_invalid() {
    for (script, reason) in [
        ("echo Traceback >&2; exit 1", "it exited\n    Traceback"),
        ("echo hello", "it printed `hello`"),
        ("ok 1; ok 1", "no request with this id"),
        ("ok 1; sleep 60", "did not answer the final read"),
        (r#"ok 1; read _; echo '{"id": 2, "result": "ok"}'"#, "either values or replicas"),
    ] {
        let record = talk_to(script).await;
        assert!(record.client_error.as_ref().is_some_and(|error| error.contains(reason)), "{script}: {:?}", record.client_error);
        assert_eq!(judge(&record).result, Invalid);
    }
}

#[tokio::test]
async fn a_command_ends_at_its_first_error_and_takes_its_background_processes_along() {
    assert_eq!(shell().run("sleep 600 & echo a", Duration::from_secs(60)).await, Ok("a\n".to_owned()));
    assert_eq!(
        shell().run("echo why >&2; false; true", Duration::from_secs(60)).await,
        Err("exit status: 1\n    why".to_owned())
    );
}

#[test]
fn mistakes_in_a_drill_file_are_explained() {
    let changes = [
        ("manifests =", "manifest ="),
        ("recover =", "recovers ="),
        ("{ node-of =", "{ pods ="),
        ("{ node-of = \"app=web\" }", "\"leader\""),
        ("app=web", ""),
        ("[[probe]]", "[probe]"),
        ("# [client]\n#", "[client]\nsettle = '0 s'\n"),
        ("\"power-off\"", "\"kill-pod\""),
        ("\"power-off\"", "\"move-leader\""),
        ("http://web/", "https://web/"),
        ("# max_gap", "tcp = 'web:80' #"),
        ("# [[then]]\n#", "[[then]]\n"),
    ];
    insta::assert_snapshot!(
        changes.map(|(from, to)| format!("{to:?}: {}", parse(&TEMPLATE.replace(from, to)).expect_err(to))).join("\n")
    );
}

#[test]
fn the_examples_are_valid() {
    for name in
        ["redis/everysec", "redis/always", "nats/default", "nats/always", "postgresql/asynchronous", "postgresql/synchronous"]
    {
        let drill = find(&format!("{}/../../examples/{name}.toml", env!("CARGO_MANIFEST_DIR"))).expect(name);
        assert!(drill.setup.iter().flat_map(|setup| &setup.manifests).all(|file| drill.directory().join(file).exists()));
    }
}

fn pod(app: &str, nth: u8, volume: &str) -> Pod {
    let labels = json!({ "app": app, "apps.kubernetes.io/pod-index": nth.to_string() });
    let pod = json!({
        "metadata": { "namespace": "default", "name": format!("{app}-{nth}"), "uid": "1", "labels": labels },
        "spec": { "nodeName": format!("worker-{nth}"), "volumes": [{ volume: {} }] },
        "status": { "containerStatuses": [{ "containerID": "containerd://1", "state": { "running": {} } }] },
    });
    serde_json::from_value(pod).expect("a pod")
}

fn run(result: DrillOutcome) -> RunResult {
    RunResult { run: String::new(), result, reasons: Vec::new() }
}

#[test]
fn a_sweep_runs_each_applicable_cell_once_before_it_repeats_one() {
    let cells = cells(
        &power_cut().drill,
        &[pod("web", 0, "emptyDir"), pod("web", 1, "emptyDir"), pod("db", 0, "persistentVolumeClaim")],
        2,
    );
    for cell in &cells {
        assert_eq!(parse(&toml::to_string(&cell.drill).expect("TOML")).as_ref(), Ok(&cell.drill), "an ordinary drill file");
    }
    let count = cells.len();
    let mut matrix = Matrix([("shop".to_owned(), Column { digest: String::new(), snapshot: String::new(), cells })].into());
    let selection = Selection { drills: vec!["shop".to_owned()], faults: Vec::new(), runs: 2 };
    for nth in 0..=count {
        matrix.next(&selection).expect("a cell").1.runs.push(run(if nth == count { Fail } else { Pass }));
    }
    insta::assert_snapshot!(matrix.table(&selection));
    assert_eq!(matrix.next(&Selection { runs: 1, ..selection }), None);
}

#[test]
fn invalid_runs_do_not_count_as_survived() {
    assert_eq!(tally(&[Fail, Fail, Pass, Invalid, Fail].map(run)), "FAILED in 3 of 4 runs, 1 invalid");
    assert_eq!([tally(&[run(Invalid)]), tally(&[])], ["1 invalid", "not run yet"]);
}
