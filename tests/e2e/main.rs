//! The VM suite: the real program and real VMs. `docs/testing.md` explains how to run it.
//!
//! `parts` lists the tests, `cases` and `bench` have their bodies, and `tests/runner` selects, runs and records them.
//! `cargo test` runs only the checks below, which need no VMs.

#![expect(clippy::disallowed_methods, reason = "tests wait for real VMs")]

mod bench;
mod cases;
mod completeness;
mod parts;
mod support;

use libtest_mimic::{Arguments, Trial};
use std::process::ExitCode;
use support::rig::{PROGRAM, ROOT};
use support::{body, kernel_crashes, writer};

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    match arguments.next().as_deref() {
        // From setup/e2e.sh.
        Some("--runner") => ktcw_runner::main(&parts::suite(), ROOT.as_ref(), PROGRAM.as_ref(), std::env::args_os().skip(1)),
        // From the runner.
        Some("--body") => body::run(parts::suite().find(&arguments.next().unwrap_or_default()).expect("the name of a test")),
        _ => libtest_mimic::run(&Arguments::from_args(), checks()).exit_code(),
    }
}

fn checks() -> Vec<Trial> {
    vec![
        check(completeness::the_core_proves_every_command_that_needs_vms),
        check(completeness::the_core_has_every_drill_lab_and_preset),
        check(completeness::the_core_injects_every_kind_of_fault),
        check(completeness::names_are_unique_and_each_shared_cluster_has_a_test_that_creates_it),
        check(completeness::the_nightly_workflow_has_a_job_for_each_part),
        check(cases::docs::every_page_with_commands_is_tested),
        check(cases::killed_drills::every_kind_of_fault_has_a_row),
        check(body::only_an_invalid_drill_or_an_outage_may_be_repeated),
        check(body::a_command_counts_only_if_it_has_run),
        check(kernel_crashes::a_crash_excuses_no_violated_invariant),
        check(kernel_crashes::a_vm_is_reset_only_for_a_crash_since_its_last_boot),
        check(writer::a_snapshot_contains_a_prefix_of_the_writes),
        check(writer::silence_is_counted_before_the_first_write_and_after_the_last_too),
        check(writer::missing_or_changed_writes_count_as_lost),
        check(bench::soak::only_sizes_above_their_limits_are_reported),
    ]
}

fn check(body: impl Fn() + Send + 'static) -> Trial {
    Trial::test(parts::name_of(&body), move || {
        body();
        Ok(())
    })
}
