//! The page of `ui` in Chromium. The tests themselves are in `tests/page`.

use crate::support::body::note_command;
use crate::support::rig::{Finished, PROGRAM, ROOT, Rig, command_with, step};

/// What these tests need.
pub(crate) const BROWSER: &[&str] = &["setup/install.sh browser", "setup/tool.sh playwright-core"];

/// Runs Node.js with a script of `tests/page` on this cluster.
pub(crate) fn node(rig: &Rig, arguments: &[&str]) -> Finished {
    let environment = [("KTCW_PROGRAM", PROGRAM.to_owned()), ("KTCW_CLUSTER", rig.cluster.to_owned())];
    command_with(&format!("{ROOT}/tests/page/node.sh"), arguments, &environment)
}

/// Node.js also succeeds if no test has the name.
fn passes(rig: &Rig, title: &str) {
    let run = node(rig, &["--test-reporter=tap", &format!("--test-name-pattern={title}"), "on-vms.mjs"]);
    step(&run.out);
    assert!(run.exits(0).out.contains("# pass 1\n"), "exactly one test must be called {title:?}");
    note_command(&["ui"]);
}

pub(crate) fn the_page_follows_a_terminal(rig: &Rig) {
    passes(rig, "follows a terminal");
}

pub(crate) fn a_killed_server_leaves_no_fault_beyond_its_time_limit(rig: &Rig) {
    passes(rig, "a killed server");
}

pub(crate) fn clicks_cause_elections_a_partition_and_a_lost_quorum(rig: &Rig) {
    passes(rig, "elections");
}

pub(crate) fn clicks_power_off_a_worker_and_rewind(rig: &Rig) {
    passes(rig, "a worker loses power");
}

pub(crate) fn clicks_cut_a_link_and_run_a_drill(rig: &Rig) {
    passes(rig, "links and a drill");
}

pub(crate) fn clicks_play_a_blind_incident(rig: &Rig) {
    passes(rig, "a blind incident");
}
