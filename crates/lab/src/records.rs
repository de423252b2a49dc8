//! The record of the open lab with its whole definition, and what a check or a hint adds to it.

use crate::format::Lab;
use crate::grade::{self, Score};
use jiff::Timestamp;
use ktcw_engine::error::OpError;
use ktcw_engine::records::lab::{LabRecords, Open};
use ktcw_state::ClusterDir;

/// The lab records of a cluster. They are empty if it has never had a lab.
///
/// # Errors
/// `Kind::Failed` if `labs.json` cannot be read, with `Reason::Damaged` if it cannot be parsed.
pub fn load(dir: &ClusterDir) -> Result<LabRecords<Lab>, OpError> {
    Ok(dir.load_labs()?.unwrap_or_default())
}

/// Records the score of a check.
pub(crate) fn record_score(open: &mut Open<Lab>, score: &Score, now: Timestamp) {
    open.looks = open.looks.saturating_add(1);
    open.best = open.best.max(score.got);
    open.of = Some(score.of);
    if grade::finishes_step(open, score) {
        open.steps_done += 1;
    }
    if score.done {
        open.is_revealed = true;
        open.solved = open.solved.or(Some(now));
    }
}

/// The next hint with its number, counted as shown. `None` after the last one.
pub fn next_hint(open: &mut Open<Lab>) -> Option<(usize, &str)> {
    let hint = open.lab.hints.get(open.hints)?;
    open.hints += 1;
    Some((open.hints, hint))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::catalogue::labs;
    use ktcw_engine::records::lab::{LabDefinition as _, Phase};

    fn at() -> Timestamp {
        Timestamp::from_second(1_795_000_000).expect("a time")
    }

    /// Records in which the first built-in lab is open.
    pub(crate) fn of_first_lab() -> LabRecords<Lab> {
        let lab = labs(None).expect("built in").swap_remove(0);
        let open = Open::new(lab, Phase::Open, 1, at());
        LabRecords { open: Some(open), ..LabRecords::default() }
    }

    #[test]
    fn hints_come_in_order_and_are_remembered() {
        let mut lab_records = of_first_lab();
        let hints = lab_records.open.as_ref().expect("open").lab.hints.clone();
        for (i, wanted) in hints.iter().enumerate() {
            let shown = next_hint(lab_records.running_mut().expect("open")).map(|(n, hint)| (n, hint.to_owned()));
            assert_eq!(shown, Some((i + 1, wanted.clone())));
            // Reload the records, as the next process would.
            lab_records = serde_json::from_str(&serde_json::to_string(&lab_records).expect("prints")).expect("reads");
        }
        assert_eq!(next_hint(lab_records.running_mut().expect("open")), None);
        assert_eq!(lab_records.open.expect("open").hints, hints.len());
    }

    #[test]
    fn closing_a_lab_keeps_its_result() {
        let score = |got, done| Score { got, of: 12, done, checks: vec![] };
        let mut lab_records = of_first_lab();
        let open = lab_records.running_mut().expect("open");
        let name = open.lab.name.clone();
        record_score(open, &score(3, false), at());
        record_score(open, &score(12, true), at());
        record_score(open, &score(5, false), at());
        lab_records.close(at());
        assert_eq!(lab_records.open, None);
        let done = &lab_records.done[&name];
        assert_eq!((done.best, done.looks, done.solved), (12, 3, true));
        lab_records.close(at());
        assert_eq!(lab_records.done.len(), 1);
    }

    #[test]
    fn other_commands_read_the_name_and_the_points_of_a_lab_and_lose_nothing_of_it() {
        let whole = of_first_lab();
        let json = serde_json::to_value(&whole).expect("JSON");
        let outline: LabRecords = serde_json::from_value(json.clone()).expect("readable");
        assert_eq!(serde_json::to_value(&outline).expect("JSON"), json);
        let lab = whole.open.expect("open").lab;
        let outline = outline.open.expect("open").lab;
        assert_eq!((outline.name(), outline.points()), (lab.name(), lab.points()));
    }
}
