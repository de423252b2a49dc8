//! What has happened in the open lab: the customers' orders, the team's deploys, and the changes to the cluster. Its size is bounded.

use crate::shop::ledger::Ledger;
use crate::shop::series::Series;
use ktcw_engine::OpError;
use ktcw_engine::records::lab::ShopNews;
use ktcw_fault::model::clock::{At, human};
use ktcw_judge::history::attempts::Tally;
use ktcw_judge::history::note::Note;
use ktcw_state::ClusterDir;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The oldest changes make room after this many.
const MAX_CHANGES: usize = 500;
/// A change that comes again within this time, such as the restart of a unit that keeps failing, replaces its last note.
const REPETITION: Duration = Duration::from_secs(30);

/// A fork of an open lab begins with a log that has only the confirmed orders.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Logbook {
    pub news: ShopNews,
    /// For how long the cluster has run since the lab began.
    pub elapsed: At,
    /// When all faults were in place.
    pub alert: Option<At>,
    pub orders: Ledger,
    pub deploys: Series,
    pub changes: Changes,
}

impl Logbook {
    /// The log of the open lab. It is empty if there is none, as for a lab that an earlier version has started.
    pub(crate) fn load(dir: &ClusterDir) -> Result<Logbook, OpError> {
        Ok(dir.load_lab_log()?.unwrap_or_default())
    }

    /// How the shop is doing, in one line.
    pub(crate) fn headline(&self) -> String {
        let orders = &self.orders.attempts;
        let recent = Tally::of(&orders.recent());
        let mut parts = vec![match orders.last_failure() {
            _ if recent.attempts == 0 => "the shop has just opened".to_owned(),
            Some(failure) if recent.failures > 0 => {
                format!("{:.0} % of the shop's orders have failed in the last minute ({failure})", recent.share() * 100.0)
            }
            _ => "the shop takes orders".to_owned(),
        }];
        parts.extend((!orders.outage.is_zero()).then(|| format!("down for {} so far", human(orders.outage))));
        let failed_deploy = self.deploys.last().and_then(|deploy| deploy.failure.as_ref());
        parts.extend(failed_deploy.map(|failure| format!("the last deploy has failed: {failure}")));
        parts.join(" · ")
    }
}

/// The changes to the cluster, in the order of time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Changes(pub Vec<Note>);

impl Changes {
    pub(crate) fn add(&mut self, note: Note) {
        self.0.retain(|earlier| earlier.text != note.text || note.at.since(earlier.at) > REPETITION);
        if self.0.len() >= MAX_CHANGES {
            self.0.remove(0);
        }
        self.0.push(note);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shop::series::tests::series;

    #[test]
    fn the_headline_has_the_last_minute_the_outage_and_a_failed_deploy() {
        let headline = |orders: Vec<bool>, deploys: &[bool]| {
            let mut log = Logbook { deploys: series(deploys.to_vec()), ..Logbook::default() };
            log.orders.attempts = series(orders);
            log.headline()
        };
        let lines = [
            headline(vec![], &[]),
            headline(vec![true; 200], &[false, true]),
            headline([vec![true; 200], vec![false; 30]].concat(), &[true, false]),
            headline([vec![false; 130], vec![true; 200]].concat(), &[]),
        ];
        insta::assert_snapshot!(lines.join("\n"));
    }

    #[test]
    fn a_crash_loop_is_one_note_and_the_notes_are_bounded() {
        let note = |second, text: &str| Note { at: At::after(Duration::from_secs(second)), text: text.to_owned() };
        let mut changes = Changes::default();
        (0..100).for_each(|round| changes.add(note(round * 5, "etcd.service was started")));
        changes.add(note(600, "etcd.service was started"));
        assert_eq!(changes.0, [note(495, "etcd.service was started"), note(600, "etcd.service was started")]);
        (0..2000).for_each(|round| changes.add(note(700, &round.to_string())));
        assert_eq!(changes.0.len(), MAX_CHANGES);
    }
}
