//! Generates `docs/last-runs.md` from the record.

use crate::record::{Outcome, Record, Run};
use crate::suite::{Part, Suite, Test, Tier};
use std::time::Duration;

const INTRODUCTION: &str = "\
The [runner of the VM tests](testing.md#the-record) generates this page from `tests/e2e/runs.txt`. It shows the newest result of each test.
A pass with KVM does not replace a failure under emulation, nor the reverse. An interrupted run replaces no result.

The estimates are for two cores without KVM. The hours taken are those of the tests that have passed, with or without KVM.
The *test kernel* is a small guest kernel for hosts whose KVM cannot boot the image's own. Emulated tests use the image's kernel, as users do.
A pass with that kernel may be older than the newest result, so it has a column of its own.
";
const PARTS_HEADER: &str = "\
| Part | Passed | Of these, with uncommitted changes | Passed with the image's kernel | Failed | No record | Estimated hours | Hours taken |
|---|--:|--:|--:|--:|--:|--:|--:|
";
const TESTS_HEADER: &str = "\
| Test | Result | Date | Commit | Virtualization | Minutes | Last pass with the image's kernel |
|---|---|---|---|---|--:|---|
";

pub(crate) fn render(suite: &Suite, record: &Record) -> String {
    let mut page = format!("# Last runs: {}\n\n{INTRODUCTION}", headline(suite, record));
    for (tier, title) in [(Tier::Core, "Core"), (Tier::Extended, "Extended tier"), (Tier::Benchmark, "Benchmarks")] {
        let row = |part: &Part| summary_row(&format!("`{}`", part.name), &part.tests.iter().collect::<Vec<_>>(), record);
        let rows: String = suite.parts.iter().filter(|part| part.tier == tier).map(row).collect();
        let total = summary_row("Total", &suite.tests_of(tier).collect::<Vec<_>>(), record);
        page += &format!("\n## {title}\n\n{PARTS_HEADER}{rows}{total}");
    }
    let results = suite.entries().filter_map(|entry| record.standing_of(&entry.test.name));
    let rows: String = results.map(|run| test_row(run, record)).collect();
    page += &format!("\n## Tests with a record\n\n{TESTS_HEADER}{rows}");
    page + &tests_without_a_record(suite, record)
}

/// The section that names each test that has never run. It is empty if there is no such test.
fn tests_without_a_record(suite: &Suite, record: &Record) -> String {
    let mut rows = String::new();
    for part in &suite.parts {
        for test in part.tests.iter().filter(|test| record.standing_of(&test.name).is_none()) {
            rows += &format!("| `{}` | `{}` |\n", test.name, part.name);
        }
    }
    if rows.is_empty() {
        return rows;
    }
    format!("\n## Tests without a record\n\n| Test | Part |\n|---|---|\n{rows}")
}

fn pass_of<'a>(test: &Test, record: &'a Record) -> Option<&'a Run> {
    record.standing_of(&test.name).filter(|run| run.outcome == Outcome::Passed)
}

fn headline(suite: &Suite, record: &Record) -> String {
    let passes: Vec<Option<&Run>> = suite.tests_of(Tier::Core).map(|test| pass_of(test, record)).collect();
    let missing = passes.iter().filter(|pass| pass.is_none()).count();
    match passes.iter().flatten().min_by_key(|run| run.started) {
        Some(oldest) if missing == 0 => format!("every core test has passed since {}", date(oldest)),
        _ => format!("{missing} of {} core tests have no recorded pass", passes.len()),
    }
}

fn summary_row(name: &str, tests: &[&Test], record: &Record) -> String {
    let passes: Vec<&Run> = tests.iter().filter_map(|test| pass_of(test, record)).collect();
    let changed = passes.iter().filter(|run| run.is_changed).count();
    let with_image_kernel = tests.iter().filter_map(|test| record.pass_with_image_kernel(&test.name)).count();
    let unknown = tests.iter().filter(|test| record.standing_of(&test.name).is_none()).count();
    let failed = tests.len() - passes.len() - unknown;
    let estimated = hours(tests.iter().map(|test| test.estimate));
    let taken = hours(passes.iter().map(|run| run.duration));
    format!(
        "| {name} | {} | {changed} | {with_image_kernel} | {failed} | {unknown} | {estimated:.1} | {taken:.1} |\n",
        passes.len()
    )
}

fn test_row(run: &Run, record: &Record) -> String {
    let attempt = if run.is_repeated { ", at the second attempt" } else { "" };
    let changes = if run.is_changed { " with changes" } else { "" };
    let mode = run.mode.describe();
    let outcome = run.outcome.name();
    let minutes = run.duration.as_secs_f64() / 60.0;
    let result = format!("{outcome}{attempt} | {} | `{}`{changes}", date(run), run.commit);
    let with_image_kernel = record.pass_with_image_kernel(&run.test).map_or("none".to_owned(), date);
    format!("| `{}` | {result} | {mode} | {minutes:.1} | {with_image_kernel} |\n", run.test)
}

fn date(run: &Run) -> String {
    run.started.strftime("%F").to_string()
}

pub(crate) fn hours(durations: impl Iterator<Item = Duration>) -> f64 {
    durations.sum::<Duration>().as_secs_f64() / 3600.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{record, suite};

    const ALL_PASS: [&str; 7] = [
        "01 tcg passed status",
        "05 tcg passed status",
        "03 tcg passed up::small",
        "04 kvm passed upgrade",
        "04 tcg passed up::large",
        "04 tcg passed lab::quorum",
        "2027-01-06T12:00:00Z abc changed tcg 360 repeated passed lab::disk",
    ];

    fn page(runs: &[&str]) -> String {
        render(&suite::sample(), &record::sample(runs))
    }

    #[test]
    fn the_first_line_has_the_oldest_pass_or_the_tests_without_one() {
        assert!(page(&ALL_PASS).starts_with("# Last runs: every core test has passed since 2027-01-03\n"));
        assert!(page(&ALL_PASS[3..]).starts_with("# Last runs: 2 of 6 core tests have no recorded pass\n"));
        assert!(page(&[&ALL_PASS[..], &["07 kvm failed status"]].concat()).starts_with("# Last runs: 1 of 6"));
    }

    #[test]
    fn a_pass_with_the_test_kernel_neither_hides_nor_replaces_one_with_the_images_kernel() {
        let page = page(&["01 tcg passed status", "03 kvm-test-kernel passed status", "03 kvm-test-kernel passed upgrade"]);
        let row_of = |test: &str| page.lines().find(|line| line.starts_with(&format!("| `{test}` |"))).expect("a row");
        assert!(row_of("status").ends_with("| 2027-01-01 |") && row_of("upgrade").ends_with("| none |"), "{page}");
        assert!(row_of("commands").starts_with("| `commands` | 2 | 0 | 1 |"), "{page}");
    }

    #[test]
    fn the_last_section_names_the_tests_that_have_no_record() {
        let one_is_missing = page(&ALL_PASS);
        assert!(one_is_missing.ends_with("| Test | Part |\n|---|---|\n| `kvm` | `long` |\n"), "{one_is_missing}");
        let all_have_run = page(&[&ALL_PASS[..], &["07 kvm failed kvm"]].concat());
        assert!(!all_have_run.contains("without a record"), "{all_have_run}");
    }

    #[test]
    fn the_tables_show_failures_second_attempts_and_changes() {
        let page = page(&[&ALL_PASS[5..], &["07 tcg failed lab::quorum"]].concat());
        assert!(page.contains("| `labs` | 1 | 1 | 1 | 1 | 1 | 0.3 | 0.1 |"), "{page}");
        assert!(
            page.contains("| `lab::disk` | passed, at the second attempt | 2027-01-06 | `abc` with changes | emulated | 6.0 |")
        );
    }
}
