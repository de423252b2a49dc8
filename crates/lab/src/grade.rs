//! Calculates the score of a lab: each VM that passes a check gives its share of the points.
//! The lab is solved when every check passes on every VM. Until then, a learner sees only the symptoms of the others.

use crate::format::{Lab, LabCheck};
use crate::lesson::{self, Turn};
use ktcw_engine::records::lab::Open;
use ktcw_model::event::Verdict;
use ktcw_model::spec::NodeName;
use serde::Serialize;

/// The points for each check that all labs get, such as "no order is lost".
const COMMON_POINTS: u16 = 3;
/// The symptom of a lab whose failing checks name none.
const NO_SYMPTOM: &str = "something is still wrong, although users may not notice it yet";

/// The result of one check on one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CheckOutcome {
    /// The VM on which the check ran, or `None` for the host.
    pub node: Option<NodeName>,
    /// The verdict is `Unknown` if the script gave no result. Only `Pass` earns points.
    pub verdict: Verdict,
    /// The end of the script's output, on one line.
    pub evidence: String,
    /// Whether the script has started, but has not ended in time.
    #[serde(skip)]
    pub(crate) has_timed_out: bool,
}

impl CheckOutcome {
    fn of_host(verdict: Verdict, evidence: String) -> CheckOutcome {
        CheckOutcome { node: None, verdict, evidence, has_timed_out: false }
    }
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
    /// One outcome for each VM, or one for the host. There is none if the check had to wait for an earlier one.
    pub outcomes: Vec<CheckOutcome>,
    /// What users notice if it does not pass.
    #[serde(skip)]
    symptoms: Vec<String>,
    /// Whether a busy computer could explain that it has not passed.
    #[serde(skip)]
    is_doubtful: bool,
}

impl Graded {
    fn new(check: &LabCheck, outcomes: Vec<CheckOutcome>) -> Graded {
        let passed = outcomes.iter().filter(|outcome| outcome.verdict == Verdict::Pass).count();
        let share = (usize::from(check.points) * passed).checked_div(outcomes.len()).unwrap_or(0);
        let got = u16::try_from(share).unwrap_or(check.points);
        let symptoms = check.symptom.iter().cloned().collect();
        let is_doubtful = outcomes.iter().all(|outcome| outcome.verdict == Verdict::Pass || outcome.has_timed_out);
        Graded { what: check.what.clone(), got, of: check.points, stays: check.stays, outcomes, symptoms, is_doubtful }
    }

    /// A common check that has not run.
    pub(crate) fn not_tried(what: &str) -> Graded {
        Graded {
            what: what.to_owned(),
            got: 0,
            of: COMMON_POINTS,
            stays: true,
            outcomes: Vec::new(),
            symptoms: Vec::new(),
            is_doubtful: false,
        }
    }

    /// A common check that has passed, unless there are symptoms.
    pub(crate) fn unless(what: &str, symptoms: Vec<String>) -> Graded {
        let verdict = if symptoms.is_empty() { Verdict::Pass } else { Verdict::Fail };
        let outcomes = vec![CheckOutcome::of_host(verdict, symptoms.join("; "))];
        Graded { outcomes, symptoms, ..Graded::not_tried(what) }.worth(COMMON_POINTS)
    }

    /// Gives a common check other points.
    pub(crate) fn worth(self, points: u16) -> Graded {
        Graded { got: if self.has_passed() { points } else { 0 }, of: points, ..self }
    }

    pub(crate) fn doubtful_if(self, is_doubtful: bool) -> Graded {
        Graded { is_doubtful, ..self }
    }

    /// Gives a common check evidence that says more than its symptoms.
    pub(crate) fn with_evidence(mut self, evidence: Vec<String>) -> Graded {
        self.outcomes.iter_mut().for_each(|outcome| outcome.evidence = evidence.join("; "));
        self
    }

    /// Whether the check has run somewhere, and has passed everywhere.
    pub(crate) fn has_passed(&self) -> bool {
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
    /// The lab's own checks in the order of its file, and then the common ones and the trials.
    pub checks: Vec<Graded>,
}

impl Score {
    pub(crate) fn of(checks: Vec<Graded>) -> Score {
        Score {
            got: checks.iter().map(|graded| u32::from(graded.got)).sum(),
            of: checks.iter().map(|graded| u32::from(graded.of)).sum(),
            done: checks.iter().all(Graded::has_passed),
            checks,
        }
    }

    fn failed(&self) -> impl Iterator<Item = &Graded> {
        self.checks.iter().filter(|graded| !graded.outcomes.is_empty() && !graded.has_passed())
    }

    /// Whether checks have failed, and a busy computer could explain each of them.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.failed().next().is_some() && self.failed().all(|graded| graded.is_doubtful)
    }

    /// What users notice, each symptom once. None of them names a cause.
    pub fn symptoms(&self) -> Vec<String> {
        let mut symptoms: Vec<String> = Vec::new();
        for symptom in self.failed().flat_map(|graded| &graded.symptoms) {
            if !symptoms.contains(symptom) {
                symptoms.push(symptom.clone());
            }
        }
        if symptoms.is_empty() && self.failed().next().is_some() {
            symptoms.push(NO_SYMPTOM.to_owned());
        }
        symptoms
    }

    /// Each check that has failed, with its evidence. This is for authors, because it names causes.
    pub(crate) fn failures(&self) -> Vec<String> {
        let describe = |graded: &Graded| {
            let failed = graded.outcomes.iter().find(|outcome| outcome.verdict != Verdict::Pass);
            format!("{} ({})", graded.what, failed.map_or("", |outcome| &outcome.evidence))
        };
        self.failed().map(describe).collect()
    }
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

/// Grades a lab's own checks. `outcomes` has the results of each, in the lab's order. A check without results has not passed, unless its
/// step is done.
pub(crate) fn own_checks(open: &Open<Lab>, outcomes: Vec<Vec<CheckOutcome>>) -> Vec<Graded> {
    let mut outcomes = outcomes.into_iter();
    let passed_earlier = CheckOutcome::of_host(Verdict::Pass, "in an earlier step".to_owned());
    let grade = |check: &LabCheck| {
        let outcomes = outcomes.next().unwrap_or_default();
        Graded::new(check, if lesson::turn_of(check, open) == Turn::Over { vec![passed_earlier.clone()] } else { outcomes })
    };
    open.lab.checks.iter().map(grade).collect()
}

/// Whether this score lets the learner go on to another step of a lesson.
pub(crate) fn finishes_step(open: &Open<Lab>, score: &Score) -> bool {
    let mut own_checks = open.lab.checks.iter().zip(&score.checks);
    lesson::has_steps_ahead(open)
        && own_checks.all(|(check, graded)| lesson::turn_of(check, open) != Turn::Now || graded.has_passed())
}

#[cfg(test)]
mod tests {
    use super::super::catalogue::labs;
    use super::*;
    use crate::format::RunOn;

    #[test]
    fn one_certain_failure_removes_all_doubt() {
        let failed = |is_doubtful| Graded::unless("x", vec!["y".to_owned()]).doubtful_if(is_doubtful);
        let passed = || Graded::unless("x", Vec::new());
        assert!(Score::of(vec![passed(), failed(true), Graded::not_tried("x")]).is_doubtful());
        assert!(!Score::of(vec![failed(false), failed(true)]).is_doubtful());
        assert!(!Score::of(vec![passed()]).is_doubtful());
    }

    #[test]
    fn a_check_of_the_lab_is_doubtful_only_if_it_has_timed_out_wherever_it_has_failed() {
        let is_doubtful = |outcomes| Score::of(vec![Graded::new(&lab().checks[0], outcomes)]).is_doubtful();
        let ended = |verdict| CheckOutcome::of_host(verdict, String::new());
        let timed_out = || CheckOutcome { has_timed_out: true, ..ended(Verdict::Unknown) };
        assert!(is_doubtful(vec![ended(Verdict::Pass), timed_out()]));
        assert!(!is_doubtful(vec![ended(Verdict::Fail), timed_out()]));
        assert!(!is_doubtful(vec![ended(Verdict::Unknown)]), "a node that is off does not answer on any computer");
    }

    fn lab() -> Lab {
        let mut lab = labs(None).expect("built in").swap_remove(0);
        let check = |points| LabCheck {
            what: "the cause is gone".to_owned(),
            symptom: (points == 4).then(|| "pods stay Pending".to_owned()),
            variant: None,
            step: None,
            points,
            on: RunOn::Hit,
            run: "true".to_owned(),
            prints: None,
            stays: false,
            during_trials: false,
            seconds: 5,
        };
        lab.checks = vec![check(4), check(3)];
        lab
    }

    fn opened(lab: &Lab) -> Open<Lab> {
        Open::new(lab.clone(), ktcw_engine::records::lab::Phase::Open, 0, jiff::Timestamp::UNIX_EPOCH)
    }

    fn score(lab: &Lab, outcomes: Vec<Vec<CheckOutcome>>) -> Score {
        Score::of(own_checks(&opened(lab), outcomes))
    }

    fn outcomes(verdicts: &[Verdict]) -> Vec<CheckOutcome> {
        let one = |verdict: &Verdict| CheckOutcome::of_host(*verdict, String::new());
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
    fn a_learner_sees_each_symptom_once_and_never_what_a_check_is_about() {
        use Verdict::{Fail, Pass};
        let symptoms = |first: &[Verdict], second: &[Verdict]| score(&lab(), vec![outcomes(first), outcomes(second)]).symptoms();
        assert_eq!(symptoms(&[Fail, Fail], &[Fail]), ["pods stay Pending"]);
        assert_eq!(symptoms(&[Pass], &[Fail]), [NO_SYMPTOM]);
        assert!(symptoms(&[Pass], &[Pass]).is_empty());
    }

    #[test]
    fn the_labs_own_checks_are_not_enough() {
        let with = |common| Score::of([own_checks(&opened(&lab()), vec![outcomes(&[Verdict::Pass]); 2]), vec![common]].concat());
        let points = |score: Score| (score.got, score.of, score.done);
        assert_eq!(points(with(Graded::unless("no order is lost", vec![]))), (10, 10, true));
        assert_eq!(points(with(Graded::unless("no order is lost", vec!["5 are gone".to_owned()]))), (7, 10, false));
        let inconclusive = with(Graded::not_tried("a trial").worth(5));
        assert!(inconclusive.symptoms().is_empty());
        assert_eq!(points(inconclusive), (7, 12, false));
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

    /// The score if all checks that run now have this verdict.
    fn score_with(open: &Open<Lab>, verdict: Verdict) -> Score {
        let outcome = |check| match lesson::turn_of(check, open) {
            Turn::Now => vec![CheckOutcome::of_host(verdict, String::new())],
            Turn::Over | Turn::Later => Vec::new(),
        };
        Score::of(own_checks(open, open.lab.checks.iter().map(outcome).collect()))
    }

    #[test]
    fn each_step_needs_its_own_checks_and_only_the_last_solves_a_lab() {
        for lab in labs(None).expect("built in") {
            let mut open = opened(&lab);
            while lesson::has_steps_ahead(&open) {
                assert!(lesson::tasks(&open).next().is_some());
                for verdict in [Verdict::Fail, Verdict::Unknown] {
                    assert!(!finishes_step(&open, &score_with(&open, verdict)), "{}", open.lab.name);
                }
                let passed = score_with(&open, Verdict::Pass);
                assert!(finishes_step(&open, &passed) && !passed.done, "{}", open.lab.name);
                open.steps_done += 1;
            }
            assert_eq!(lesson::tasks(&open).next().is_some(), open.lab.is_lesson());
            let passed = score_with(&open, Verdict::Pass);
            assert!(passed.done && passed.got == passed.of && !finishes_step(&open, &passed), "{}", open.lab.name);
            assert!(open.lab.checks.is_empty() || !score_with(&open, Verdict::Fail).done, "{}", open.lab.name);
        }
    }
}
