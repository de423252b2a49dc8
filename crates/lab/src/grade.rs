//! Calculates the score of a lab: each VM that passes a check gives its share of the points.
//! The lab is solved when every check passes on every VM.

use crate::format::{Lab, LabCheck};
use ktcw_model::event::Verdict;
use ktcw_model::spec::NodeName;
use serde::Serialize;

/// The result of one check on one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CheckOutcome {
    /// The VM on which the check ran, or `None` for the host.
    pub node: Option<NodeName>,
    /// The verdict is `Unknown` if the script gave no result. Only `Pass` earns points.
    pub verdict: Verdict,
    /// The end of the script's output, on one line.
    pub evidence: String,
}

/// The points for one check, over all VMs on which it ran.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Graded {
    /// What is true when the check passes, in the words of the lab file.
    pub what: String,
    /// The points earned: `of` times the share of outcomes that passed, rounded down.
    pub got: u16,
    /// The points possible, 1 to 100.
    pub of: u16,
    /// Whether the check may pass before the user does anything.
    pub(crate) stays: bool,
    /// One outcome for each VM, or one for the host.
    pub outcomes: Vec<CheckOutcome>,
}

impl Graded {
    fn new(check: &LabCheck, outcomes: Vec<CheckOutcome>) -> Graded {
        let passed = outcomes.iter().filter(|outcome| outcome.verdict == Verdict::Pass).count();
        let share = (usize::from(check.points) * passed).checked_div(outcomes.len()).unwrap_or(0);
        let got = u16::try_from(share).unwrap_or(check.points);
        Graded { what: check.what.clone(), got, of: check.points, stays: check.stays, outcomes }
    }

    /// Whether the check has run somewhere, and has passed everywhere.
    fn has_passed(&self) -> bool {
        !self.outcomes.is_empty() && self.outcomes.iter().all(|outcome| outcome.verdict == Verdict::Pass)
    }
}

/// The result of running all checks of a lab once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Score {
    /// The points earned by all checks together.
    pub got: u32,
    /// The points possible for all checks together.
    pub of: u32,
    /// Whether the lab is solved: every check has run, and has passed everywhere.
    pub done: bool,
    /// The graded checks, in the order of the lab file.
    pub checks: Vec<Graded>,
}

/// Judges a check's script, and returns the verdict with its evidence. The script must exit with 0 and print what the check expects, if
/// anything.
pub fn judge(check: &LabCheck, exit_ok: bool, stdout: &str, stderr: &str) -> (Verdict, String) {
    let output = stdout.trim();
    if !exit_ok {
        let all_output = [output, stderr.trim()].into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>().join("\n");
        return (Verdict::Fail, if all_output.is_empty() { "no output".to_owned() } else { one_line(&all_output) });
    }
    match check.prints.as_deref().map(str::trim) {
        Some(wanted) if wanted != output => (Verdict::Fail, one_line(&format!("printed {output:?}, expected {wanted:?}"))),
        _ => (Verdict::Pass, one_line(output)),
    }
}

/// The last three lines joined to one of at most 160 characters. Skips JSON log lines if there are others, because etcdctl prints a long
/// one before its readable error.
pub fn one_line(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let (log_lines, messages): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with("{\"level\":"));
    let lines = if messages.is_empty() { log_lines } else { messages };
    let joined = lines.get(lines.len().saturating_sub(3)..).unwrap_or_default().join(" / ");
    let clean: String = joined.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    if clean.chars().count() <= 160 { clean } else { clean.chars().take(159).chain(['…']).collect() }
}

/// Adds up the points of a lab. `outcomes` has the results of each check, in the lab's order. A check without results has not passed.
pub fn score(lab: &Lab, outcomes: Vec<Vec<CheckOutcome>>) -> Score {
    let mut outcomes = outcomes.into_iter();
    let checks: Vec<Graded> = lab.checks.iter().map(|check| Graded::new(check, outcomes.next().unwrap_or_default())).collect();
    Score {
        got: checks.iter().map(|graded| u32::from(graded.got)).sum(),
        of: checks.iter().map(|graded| u32::from(graded.of)).sum(),
        done: !checks.is_empty() && checks.iter().all(Graded::has_passed),
        checks,
    }
}

#[cfg(test)]
mod tests {
    use super::super::catalogue::labs;
    use super::*;
    use crate::format::RunOn;

    fn lab() -> Lab {
        let mut lab = labs(None).expect("built in").swap_remove(0);
        let check = |points| LabCheck {
            what: "x".to_owned(),
            points,
            on: RunOn::Hit,
            run: "true".to_owned(),
            prints: None,
            stays: false,
            seconds: 5,
        };
        lab.checks = vec![check(4), check(3)];
        lab
    }

    fn outcomes(verdicts: &[Verdict]) -> Vec<CheckOutcome> {
        let one = |verdict: &Verdict| CheckOutcome { node: None, verdict: *verdict, evidence: String::new() };
        verdicts.iter().map(one).collect()
    }

    #[test]
    fn each_vm_earns_a_share_of_the_points_and_all_must_pass() {
        use Verdict::{Fail, Pass, Unknown};
        let of = |first: &[Verdict], second: &[Verdict]| {
            let score = score(&lab(), vec![outcomes(first), outcomes(second)]);
            (score.got, score.of, score.done)
        };
        assert_eq!(of(&[Pass, Pass], &[Pass]), (7, 7, true));
        assert_eq!(of(&[Pass, Fail], &[Pass]), (5, 7, false));
        assert_eq!(of(&[Pass, Unknown, Fail], &[Fail]), (1, 7, false));
        assert_eq!(of(&[Pass, Pass], &[Unknown]), (4, 7, false));
        // A check without results has not passed.
        assert_eq!(of(&[Pass, Pass], &[]), (4, 7, false));
        assert!(!score(&lab(), vec![]).done);
    }

    #[test]
    fn a_check_passes_with_exit_code_0_and_the_expected_output() {
        let mut check = lab().checks.swap_remove(0);
        assert_eq!(judge(&check, true, " fine\n", ""), (Verdict::Pass, "fine".to_owned()));
        assert_eq!(judge(&check, false, "a\nb\nc\nd\n", "no"), (Verdict::Fail, "c / d / no".to_owned()));
        let silent = judge(&check, false, "", "");
        check.prints = Some("kept".to_owned());
        assert_eq!(judge(&check, true, "kept\n", "").0, Verdict::Pass);
        let different = judge(&check, true, "", "");
        assert_eq!((silent.0, different.0), (Verdict::Fail, Verdict::Fail));
        insta::assert_snapshot!([silent.1, different.1].join("\n"));
        assert_eq!(judge(&check, false, "kept", "").0, Verdict::Fail);
        check.prints = Some(String::new());
        assert_eq!(judge(&check, true, "\n", "").0, Verdict::Pass);
        assert_eq!(judge(&check, true, "memberID:1 alarm:NOSPACE", "").0, Verdict::Fail);
    }

    #[test]
    fn evidence_is_one_short_line_without_control_characters() {
        assert_eq!(one_line("\u{1b}[2Ja\n\n b "), " [2Ja / b");
        assert_eq!(one_line(&"x".repeat(500)).chars().count(), 160);
        let log = r#"{"level":"warn","msg":"retrying of unary invoker failed"}"#;
        assert_eq!(one_line(&format!("{log}\nError: context deadline exceeded")), "Error: context deadline exceeded");
        assert_eq!(one_line(log), log);
    }
}
