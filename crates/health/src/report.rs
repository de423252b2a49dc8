//! The result of `verify` as plain data: checks with verdict, evidence and a command to run next.

use ktcw_model::event::Verdict;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// What a check is about, in display order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Group {
    /// The operating system of each node: SSH, boot, systemd units, clock and files.
    Vms,
    /// Members, leader, reads and writes, data hashes and alarms.
    Etcd,
    /// Whether each API server is ready and reachable, and the virtual IP.
    Apiserver,
    /// The leases of the controller manager and the scheduler.
    LeaderElection,
    /// Kubernetes nodes and the pods on them.
    Workers,
    /// The certificates and CA certificates on the nodes.
    Certificates,
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Group::Vms => "VMs",
            Group::Etcd => "etcd",
            Group::Apiserver => "apiserver",
            Group::LeaderElection => "leader election",
            Group::Workers => "workers",
            Group::Certificates => "certificates",
        })
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Check")]
pub struct HealthCheck {
    /// Stable name, such as `etcd.members`; the same on every node.
    pub id: String,
    /// The heading under which the check is shown.
    pub group: Group,
    /// The checked node; `None`: the cluster.
    pub node: Option<NodeName>,
    /// `unknown` if the data for a decision is missing. That never counts as a pass.
    pub verdict: Verdict,
    /// One line.
    pub summary: String,
    /// The observed facts, one per line.
    pub evidence: String,
    /// A command to run next. Set if the verdict is not `pass`, or if a pass needs attention.
    pub hint: Option<String>,
    /// The verdict is `unknown` only because a unit has restarted a moment ago. A saved report does not keep this.
    #[serde(skip)]
    pub is_too_early: bool,
}

/// All checks of one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Report")]
pub struct HealthReport {
    /// The name of the checked cluster.
    pub cluster: String,
    /// Every check of the run, including those that passed.
    pub checks: Vec<HealthCheck>,
    /// How long the run took, in milliseconds.
    #[serde(rename = "elapsed_ms", with = "millis")]
    #[schemars(with = "u64")]
    pub elapsed: Duration,
}

impl HealthReport {
    /// Returns `Fail` if any check failed, and `Pass` only if there are checks and all of them passed.
    pub fn verdict(&self) -> Verdict {
        verdict_of(self.checks.iter().map(|check| check.verdict))
    }
    /// The number of checks with this verdict.
    pub(crate) fn count(&self, verdict: Verdict) -> usize {
        self.checks.iter().filter(|check| check.verdict == verdict).count()
    }
    /// The checks that did not pass, in display order.
    pub fn problems(&self) -> impl Iterator<Item = &HealthCheck> {
        self.checks.iter().filter(|check| check.verdict != Verdict::Pass)
    }
    /// Whether the only problem is that some units have not run for long enough since a restart. A later run can then decide.
    pub fn is_too_early(&self) -> bool {
        self.problems().next().is_some() && self.problems().all(|check| check.is_too_early)
    }
}

/// Returns the worst of the verdicts, or `Unknown` if there are none.
pub(super) fn verdict_of(verdicts: impl IntoIterator<Item = Verdict>) -> Verdict {
    verdicts.into_iter().reduce(worse).unwrap_or(Verdict::Unknown)
}

fn worse(left: Verdict, right: Verdict) -> Verdict {
    match (left, right) {
        (Verdict::Fail, _) | (_, Verdict::Fail) => Verdict::Fail,
        (Verdict::Unknown, _) | (_, Verdict::Unknown) => Verdict::Unknown,
        (Verdict::Pass, Verdict::Pass) => Verdict::Pass,
    }
}

mod millis {
    use serde::{Deserialize, Deserializer, Serializer};
    use std::time::Duration;

    pub(crate) fn serialize<S: Serializer>(value: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(u64::try_from(value.as_millis()).unwrap_or(u64::MAX))
    }
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_millis)
    }
}

/// The outcome of a check, before it gets an ID and a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub verdict: Verdict,
    pub summary: String,
    pub evidence: Vec<String>,
    pub hint: Option<String>,
    /// The check has passed, but needs attention.
    has_notice: bool,
    is_too_early: bool,
}

impl Finding {
    pub(crate) fn new(verdict: Verdict, summary: impl Into<String>) -> Self {
        Self {
            verdict,
            summary: one_line(&summary.into()),
            evidence: Vec::new(),
            hint: None,
            has_notice: false,
            is_too_early: false,
        }
    }
    pub(crate) fn pass(summary: impl Into<String>) -> Self {
        Self::new(Verdict::Pass, summary)
    }
    pub(crate) fn fail(summary: impl Into<String>) -> Self {
        Self::new(Verdict::Fail, summary)
    }
    pub(crate) fn unknown(summary: impl Into<String>) -> Self {
        Self::new(Verdict::Unknown, summary)
    }
    /// An unknown result that a later run can decide.
    pub(crate) fn too_early(summary: impl Into<String>) -> Self {
        Self { is_too_early: true, ..Self::unknown(summary) }
    }
    /// A failure that names the first problem, and counts the others.
    pub(crate) fn fail_with_first(first: &str, others: &[String]) -> Self {
        if others.is_empty() { Self::fail(first) } else { Self::fail(format!("{first} (and {} more)", others.len())) }
    }
    pub(crate) fn evidence(mut self, facts: impl IntoIterator<Item = String>) -> Self {
        self.evidence.extend(facts);
        self
    }
    /// Marks a pass that needs attention, because the problem cannot be distinguished from normal operation. It stays a pass, but is
    /// shown on its own line with its hint.
    pub(crate) fn with_notice(mut self, what: &str) -> Self {
        if self.verdict == Verdict::Pass {
            self.summary = one_line(&format!("{}: {what}", self.summary));
            self.has_notice = true;
        }
        self
    }
    /// Sets the command to run next. A pass without a notice needs none, and ignores it.
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        if self.verdict != Verdict::Pass || self.has_notice {
            self.hint = Some(hint.into());
        }
        self
    }
    pub(crate) fn into_check(self, group: Group, id: impl Into<String>, node: Option<&NodeName>) -> HealthCheck {
        HealthCheck {
            id: id.into(),
            group,
            node: node.cloned(),
            verdict: self.verdict,
            summary: self.summary,
            evidence: self.evidence.join("\n"),
            hint: self.hint,
            is_too_early: self.is_too_early,
        }
    }
}

/// Writes a number with its noun, as in `1 node` or `2 nodes`.
pub(super) fn count<N: fmt::Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    let plural = if number == N::from(1) { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Joins items as in `a, b and c`. An empty list becomes `none`.
pub(super) fn list<T: fmt::Display>(items: impl IntoIterator<Item = T>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    match items.pop() {
        None => "none".to_owned(),
        Some(last) if items.is_empty() => last,
        Some(last) => format!("{} and {last}", items.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Verdict::{Fail, Pass, Unknown};

    #[test]
    fn the_worst_verdict_wins_and_no_verdicts_are_unknown() {
        for (verdicts, all) in [
            (&[][..], Unknown),
            (&[Pass], Pass),
            (&[Pass, Unknown, Pass], Unknown),
            (&[Unknown, Fail, Pass], Fail),
            (&[Fail, Unknown], Fail),
            (&[Unknown], Unknown),
        ] {
            assert_eq!(verdict_of(verdicts.iter().copied()), all, "{verdicts:?}");
        }
    }

    #[test]
    fn a_run_is_too_early_only_if_it_has_no_other_problem() {
        let is_too_early = |findings: &[Finding]| {
            let checks = findings.iter().map(|finding| finding.clone().into_check(Group::Vms, "unit.etcd", None)).collect();
            HealthReport { cluster: "ktcw".to_owned(), checks, elapsed: Duration::ZERO }.is_too_early()
        };
        let restarted = Finding::too_early("restarted 6 s ago");
        assert!(is_too_early(&[restarted.clone(), Finding::pass("active")]));
        assert!(!is_too_early(&[Finding::pass("active")]));
        for other in [Finding::fail("keeps restarting"), Finding::unknown("no answer")] {
            assert!(!is_too_early(&[restarted.clone(), other]));
        }
    }

    #[test]
    fn lists_are_joined_with_commas_and_and() {
        insta::assert_snapshot!([list(["a", "b", "c"]), list(["a"]), list(Vec::<&str>::new())].join("\n"));
    }

    #[test]
    fn a_report_round_trips_through_json() {
        let check = Finding::fail("gone").evidence(["a".to_owned(), "b".to_owned()]).hint("look").into_check(
            Group::Etcd,
            "etcd.members",
            Some(&NodeName::controller(1)),
        );
        let report = HealthReport { cluster: "ktcw".to_owned(), checks: vec![check], elapsed: Duration::from_millis(1234) };
        let text = serde_json::to_string(&report).expect("serialises");
        assert!(text.contains(r#""elapsed_ms":1234"#) && text.contains(r#""verdict":"fail""#), "{text}");
        assert_eq!(serde_json::from_str::<HealthReport>(&text).expect("parses back"), report);
    }
}
