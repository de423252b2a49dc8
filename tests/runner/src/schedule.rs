//! Decides which tests run, and in which order.

use crate::mode::Mode;
use crate::record::{Outcome, Record, Run};
use crate::suite::{Effect, Entry, Place, Suite, Tier};
use jiff::Timestamp;

/// The tests that the caller asks for. Without any of the first four options, that is the core.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Selection {
    /// The name of a test, a group such as lab::, or a part of several names. These tests run even if they have passed, unless you add --since
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Only the tests of these parts
    #[arg(long = "part", value_name = "PART,…", value_delimiter = ',')]
    pub parts: Vec<String>,
    /// Only the tests of these tiers [default: core, unless you select tests in another way]
    #[arg(long = "tier", value_name = "TIER,…", value_delimiter = ',')]
    pub tiers: Vec<Tier>,
    /// Only the tests of `make e2e`, even if they have passed
    #[arg(long)]
    pub ci: bool,
    /// Only tests without a pass since this date or time in UTC, such as 2027-01-02, 2027-01-02T18:00 or now [default: without any pass]
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    pub since: Option<Timestamp>,
    /// Ignore passes from a tree with uncommitted changes
    #[arg(long)]
    pub unchanged: bool,
    /// Ignore passes with the test kernel. Where KVM boots no other, set KTCW_E2E_MODE=tcg too
    #[arg(long)]
    pub image_kernel: bool,
}

fn parse_date(text: &str) -> Result<Timestamp, String> {
    let in_utc = || text.parse::<jiff::civil::DateTime>()?.to_zoned(jiff::tz::TimeZone::UTC).map(|time| time.timestamp());
    let now = Timestamp::now();
    match text.parse().or_else(|_| in_utc()) {
        _ if text == "now" => Ok(now),
        Ok(date) if date > now => Err("that is in the future, so no pass would ever count".into()),
        Ok(date) => Ok(date),
        Err(_) => Err("use a date such as 2027-01-02, a time such as 2027-01-02T18:00, or now".into()),
    }
}

impl Selection {
    /// The selected tests, whether or not they have passed. Fails for a name that selects nothing, because it may be mistyped.
    pub(crate) fn matching<'a>(&self, suite: &'a Suite) -> Result<Vec<Entry<'a>>, String> {
        let parts: Vec<&str> = suite.parts.iter().map(|part| part.name).collect();
        if let Some(unknown) = self.parts.iter().find(|part| !parts.contains(&part.as_str())) {
            return Err(format!("there is no part {unknown}; the parts are: {}", parts.join(", ")));
        }
        let mut entries: Vec<Entry<'a>> = suite.entries().filter(|entry| self.is_in_scope(entry)).collect();
        if let Some(unknown) = self.names.iter().find(|name| !entries.iter().any(|entry| is_named(suite, entry, name))) {
            if let Some(entry) = suite.entries().find(|entry| is_named(suite, entry, unknown)) {
                return Err(format!("{} is in the part {}, which the other options leave out", entry.test.name, entry.part.name));
            }
            return Err(format!("no test matches {unknown}; to see them all: setup/e2e.sh list --tier core,extended,benchmark"));
        }
        entries.retain(|entry| self.names.is_empty() || self.names.iter().any(|name| is_named(suite, entry, name)));
        if entries.is_empty() { Err("no test matches all of these options".into()) } else { Ok(entries) }
    }

    /// Whether `--part`, `--tier` and `--ci` select a test. Without any selection, only the core is in scope.
    fn is_in_scope(&self, Entry { part, test }: &Entry<'_>) -> bool {
        let is_default = self.names.is_empty() && self.parts.is_empty() && !self.ci;
        let is_in_part = self.parts.is_empty() || self.parts.iter().any(|name| name == part.name);
        let is_in_tier =
            if self.tiers.is_empty() { !is_default || part.tier == Tier::Core } else { self.tiers.contains(&part.tier) };
        is_in_part && is_in_tier && (!self.ci || test.is_in_ci)
    }

    /// Whether a selected test must run. A failure in another mode is no reason for that, because a pass here would not clear it.
    fn is_due(&self, test: &str, record: &Record, mode: Mode) -> bool {
        if self.since.is_none() && (self.ci || !self.names.is_empty()) {
            return true;
        }
        has_failed(test, record, mode) || !record.runs_of(test).any(|run| self.is_valid_pass(run, record))
    }

    /// A pass counts if the test has not failed in the same mode since, and if `--since`, `--unchanged` and `--image-kernel` accept it.
    fn is_valid_pass(&self, run: &Run, record: &Record) -> bool {
        run.outcome == Outcome::Passed
            && !has_failed(&run.test, record, run.mode)
            && self.since.is_none_or(|since| run.started >= since)
            && !(self.unchanged && run.is_changed)
            && (!self.image_kernel || run.mode.has_image_kernel())
    }

    /// The tests to run, grouped by cluster. An interrupted test comes first, then those that have failed.
    pub(crate) fn queue<'a>(&self, suite: &'a Suite, record: &Record, mode: Mode) -> Result<Vec<Entry<'a>>, String> {
        if self.image_kernel && !mode.has_image_kernel() {
            return Err("KVM boots only the test kernel here, so --image-kernel needs KTCW_E2E_MODE=tcg".into());
        }
        let mut groups: Vec<Vec<Entry<'a>>> = Vec::new();
        for entry in self.matching(suite)?.into_iter().filter(|entry| self.is_due(&entry.test.name, record, mode)) {
            let shape = entry.test.place.shape();
            match groups.iter_mut().find(|group| shape.is_some() && group[0].test.place.shape() == shape) {
                Some(group) => group.push(entry),
                None => groups.push(vec![entry]),
            }
        }
        let urgency = |entry: &Entry<'_>| Urgency::of(&entry.test.name, record, mode);
        for group in &mut groups {
            group.sort_by_key(|entry| {
                (matches!(entry.test.place, Place::Shared(_)), urgency(entry), entry.test.effect == Effect::SnapshotUnusable)
            });
        }
        groups.sort_by_key(|group| group.iter().map(urgency).min());
        Ok(groups.concat())
    }
}

/// The full name of a test selects only that test. A group, such as `fault::`, selects the names that begin with it, and so leaves out
/// `default::`. Any other name selects all tests whose names contain it.
fn is_named(suite: &Suite, entry: &Entry<'_>, name: &str) -> bool {
    if suite.find(name).is_some() {
        entry.test.name == name
    } else if name.ends_with("::") {
        entry.test.name.starts_with(name)
    } else {
        entry.test.name.contains(name)
    }
}

fn has_failed(test: &str, record: &Record, mode: Mode) -> bool {
    record.results_of(test).get(&mode).is_some_and(|run| run.outcome != Outcome::Passed)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Interrupted,
    Failed,
    Usual,
}

impl Urgency {
    fn of(test: &str, record: &Record, mode: Mode) -> Urgency {
        match record.runs_of(test).next_back() {
            Some(run) if run.outcome == Outcome::Interrupted => Urgency::Interrupted,
            _ if has_failed(test, record, mode) => Urgency::Failed,
            _ => Urgency::Usual,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{record, suite};
    use clap::Parser;

    #[derive(Parser)]
    struct Options {
        #[command(flatten)]
        selection: Selection,
    }

    fn try_queue(options: &str, runs: &[&str]) -> Result<String, String> {
        let options = Options::try_parse_from(["run"].into_iter().chain(options.split_whitespace()));
        let suite = suite::sample();
        let queue = options.map_err(|error| error.to_string())?.selection.queue(&suite, &record::sample(runs), Mode::Tcg)?;
        Ok(queue.iter().map(|entry| entry.test.name.as_str()).collect::<Vec<_>>().join(" "))
    }

    fn queue(options: &str, runs: &[&str]) -> String {
        try_queue(options, runs).expect("valid options")
    }

    #[test]
    fn the_core_is_grouped_by_cluster_and_an_upgrade_runs_last() {
        assert_eq!(queue("", &[]), "up::small status lab::disk upgrade up::large lab::quorum");
    }

    #[test]
    fn an_interrupted_test_comes_first_and_then_failed_ones() {
        let created = ["01 tcg passed up::small", "01 tcg passed up::large"];
        let after = |runs: &[&str]| queue("", &[&created, runs].concat());
        assert_eq!(after(&["02 tcg failed lab::quorum"]), "lab::quorum status lab::disk upgrade");
        assert_eq!(after(&["02 tcg timed-out lab::disk"]), "lab::disk status upgrade lab::quorum");
        assert_eq!(after(&["02 tcg failed status", "02 tcg interrupted lab::quorum"]), "lab::quorum status lab::disk upgrade");
    }

    #[test]
    fn a_pass_counts_until_it_is_too_old_or_the_test_fails() {
        let is_due = |options: &str, runs: &[&str]| queue(options, runs).contains("status");
        assert!(!is_due("--since 2027-01-02", &["02 tcg passed status"]));
        assert!(!is_due("", &["01 kvm passed status", "02 tcg interrupted status"]));
        assert!(!is_due("", &["01 tcg passed status", "02 kvm failed status"]));
        assert!(is_due("--since 2027-01-02T12:01", &["02 tcg passed status"]));
        assert!(is_due("", &["01 tcg passed status", "02 tcg invalid status"]));
        assert!(is_due("", &["01 tcg failed status", "02 kvm passed status"]));
        assert!(is_due("", &["01 kvm passed status", "02 kvm failed status"]));
        let with_changes = ["2027-01-02T12:00:00Z abc changed tcg 1 first passed status"];
        assert!(!is_due("", &with_changes) && is_due("--unchanged", &with_changes));
    }

    #[test]
    fn a_pass_with_the_test_kernel_neither_hides_nor_replaces_one_with_the_images_kernel() {
        let is_due = |runs: &[&str]| queue("--image-kernel", runs).contains("status");
        assert!(is_due(&["03 kvm-test-kernel passed status"]));
        assert!(!is_due(&["01 tcg passed status", "03 kvm-test-kernel passed status"]));
    }

    #[test]
    fn named_tests_run_although_they_have_passed() {
        let passed = ["01 tcg passed lab::disk"];
        assert_eq!(queue("lab:: kvm", &passed), "lab::quorum lab::disk kvm");
        assert_eq!(queue("--ci", &passed), "lab::disk");
        assert_eq!(queue("lab:: --since 2027-01-01", &passed), "lab::quorum");
        assert_eq!(queue("--part labs", &passed), "up::large lab::quorum");
        assert_eq!(queue("--tier extended", &passed), "kvm");
    }

    #[test]
    fn a_group_must_begin_the_name() {
        assert_eq!(queue("ab::d", &[]), "lab::disk");
        assert!(try_queue("ab::", &[]).is_err());
    }

    #[test]
    fn options_that_select_nothing_are_refused() {
        for options in
            ["status typo", "--part typo", "--part labs status", "--part long --ci", "--since soon", "--since 2999-01-01"]
        {
            assert!(try_queue(options, &[]).is_err(), "{options}");
        }
    }
}
