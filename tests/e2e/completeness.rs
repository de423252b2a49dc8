//! Checks the list of tests without running them.

use crate::parts::suite;
use ktcw_fault::kinds::PRESETS;
use ktcw_judge::file::catalogue::{built_in, schema};
use ktcw_lab::catalogue::labs;
use ktcw_runner::{Place, Test, Tier};
use std::collections::BTreeSet;

/// `make test` covers these, except for `libvirt`, which `make up` uses.
const COMMANDS_WITHOUT_VMS: [&str; 15] = [
    "plan",
    "versions",
    "completions",
    "image build",
    "image export",
    "image import",
    "image list",
    "image prune",
    "drill list",
    "drill new",
    "lab list",
    "setup",
    "libvirt start",
    "libvirt stop",
    "libvirt exec",
];

/// What the core tests have, according to `of`.
fn covered(of: impl Fn(&Test) -> Vec<String>) -> BTreeSet<String> {
    suite().tests_of(Tier::Core).flat_map(of).collect()
}

#[track_caller]
fn assert_covered(wanted: impl IntoIterator<Item = String>, covered: &BTreeSet<String>) {
    let wanted: BTreeSet<String> = wanted.into_iter().collect();
    let missing: Vec<&String> = wanted.difference(covered).collect();
    assert!(!wanted.is_empty() && missing.is_empty(), "tests/e2e/parts/core.rs has no test for {missing:?}");
}

/// The commands below this one that have no subcommands of their own.
fn leaves(command: &clap::Command) -> Vec<String> {
    let of = |child: &clap::Command| {
        if child.has_subcommands() {
            leaves(child).iter().map(|leaf| format!("{} {leaf}", child.get_name())).collect()
        } else {
            vec![child.get_name().to_owned()]
        }
    };
    command.get_subcommands().filter(|child| !child.is_hide_set()).flat_map(of).collect()
}

/// When a test runs, it fails unless it calls the commands that it claims to prove.
pub(crate) fn the_core_proves_every_command_that_needs_vms() {
    let commands: BTreeSet<String> = leaves(&ktcw_vm::cli::visible_commands()).into_iter().collect();
    let mut claimed = covered(|test| test.commands.iter().map(ToString::to_string).collect());
    claimed.extend(COMMANDS_WITHOUT_VMS.map(str::to_owned));
    assert_eq!(claimed.difference(&commands).next(), None, "there is no such command");
    assert_covered(commands, &claimed);
}

pub(crate) fn the_core_has_every_drill_lab_and_preset() {
    let drills = built_in().expect("the catalogue").into_iter().map(|drill| format!("drill::{}", drill.name));
    let labs = labs(None).expect("the labs").into_iter().map(|lab| format!("lab::{}", lab.name));
    let presets = PRESETS.map(|(name, _)| format!("fault::{name}"));
    assert_covered(drills.chain(labs).chain(presets), &covered(|test| vec![test.name.clone()]));
}

pub(crate) fn the_core_injects_every_kind_of_fault() {
    let schema = schema().to_value();
    let variants = schema["$defs"]["Fault"]["oneOf"].as_array().expect("the kinds of fault");
    let kinds = variants.iter().map(|variant| variant["properties"]["type"]["const"].as_str().expect("a type").to_owned());
    assert_covered(kinds, &covered(|test| test.faults.clone()));
}

pub(crate) fn names_are_unique_and_each_shared_cluster_has_a_test_that_creates_it() {
    let suite = suite();
    let mut names = BTreeSet::new();
    for part in &suite.parts {
        for test in &part.tests {
            assert!(names.insert(&test.name) && !test.name.contains([' ', '/', '{']), "{}", test.name);
            assert!(test.estimate < test.time_limit(part.tier), "{} is too long for the core", test.name);
            let Place::Shared(shape) = test.place else { continue };
            let mut creations = [Tier::Core, part.tier].into_iter().flat_map(|tier| suite.tests_of(tier));
            assert!(creations.any(|other| other.place == Place::Creates(shape)), "{} needs up::{}", test.name, shape.name);
        }
    }
}

pub(crate) fn the_nightly_workflow_has_a_job_for_each_part() {
    let (_, matrix) = include_str!("../../.github/workflows/nightly.yml").split_once(" part:\n").expect("a matrix");
    let jobs: Vec<&str> = matrix.lines().map_while(|line| line.trim().strip_prefix("- ")).collect();
    let parts = suite().parts.into_iter().filter(|part| part.tier != Tier::Benchmark || part.name == "soak");
    // It boots a second systemd, which is untried on a runner that has one.
    let parts = parts.filter(|part| part.name != "desktop");
    assert_eq!(jobs, parts.map(|part| part.name).collect::<Vec<_>>());
}
