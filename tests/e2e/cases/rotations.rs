//! When the Secret in a client's URL changes, the client uses the new password, as a new pod would.

use crate::support::examples::{Generated, run_expecting};
use crate::support::rig::Rig;
use ktcw_judge::report::{Report, text};
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use serde_json::json;

/// The Secret of the fixture has it.
const OLD_PASSWORD: &str = "open-sesame";
const NEW_PASSWORD: &str = "abracadabra";
/// The new password is in a file, so that it is no part of the drill.
const CHANGE_SECRET: &str = "kubectl patch secret login --patch-file new-password.json";
const RESTART_SERVER: &str = "kubectl rollout restart statefulset/redis && kubectl rollout status statefulset/redis";

/// A drill without a fault that runs this command.
fn drill_of(rig: &Rig, command: &str) -> Generated {
    let inputs = ["../tests/e2e/fixtures/redis-with-a-password.yaml", "redis/image.tar"];
    let drill = Generated::new(rig, "redis://:${secret:login/password}@redis", &inputs);
    let patch = json!({ "stringData": { "password": NEW_PASSWORD } });
    std::fs::write(drill.directory.path().join("new-password.json"), patch.to_string()).expect("written");
    drill.remove_keys(&["fault", "target", "hold"]);
    drill.edit(|old| {
        let impatient = old.replace(r#"recover = "200 s""#, r#"recover = "20 s""#);
        format!("{impatient}\n[[then]]\nat = '0 s'\ncommand = '{command}'\n")
    });
    drill
}

#[track_caller]
fn assert_change_is_noted(report: &Report) {
    let text = text(report);
    assert!(text.lines().any(|line| line.contains("Secret") && line.contains("changed")), "{text}");
}

#[track_caller]
fn assert_passwords_are_masked(rig: &Rig, report: &Report) {
    for extension in ["json", "html", "log"] {
        let path = rig.dir().join(format!("reports/{}.{extension}", report.record.run));
        let saved = std::fs::read_to_string(&path).expect("saved");
        assert!(!saved.contains(OLD_PASSWORD) && !saved.contains(NEW_PASSWORD), "{} has a password", path.display());
        assert!(extension != "log" || saved.contains("the password is ***"), "{saved}");
    }
}

pub(crate) fn a_new_password_that_the_server_does_not_know_fails(rig: &Rig) {
    let drill = drill_of(rig, CHANGE_SECRET);
    let report = run_expecting(Fail, rig, &drill.file, &[]);
    assert_change_is_noted(&report);
    assert_passwords_are_masked(rig, &report);
}

pub(crate) fn a_new_password_in_both_the_secret_and_the_server_passes(rig: &Rig) {
    let drill = drill_of(rig, &format!("{CHANGE_SECRET} && {RESTART_SERVER}"));
    let report = run_expecting(Pass, rig, &drill.file, &[]);
    assert_change_is_noted(&report);
    assert_passwords_are_masked(rig, &report);
}
