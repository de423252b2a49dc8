//! Judges how a few orders have fared just now.

use ktcw_judge::history::failure::Failure;

/// So many confirmed orders are enough to send no page. A grade needs more.
const GLANCE: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fate {
    Confirmed,
    /// The shop has confirmed the order, but only after the customer's timeout.
    Late,
    Failed(Failure),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sample(pub Vec<Fate>);

/// The failure of an order for which the customer has waited in vain.
pub(super) fn no_answer() -> Failure {
    Failure::application("no answer in time")
}

impl Sample {
    /// What the shop's alert says, if orders fail or are late.
    pub(crate) fn alert(&self) -> Option<String> {
        let lost = self.lost();
        let why = self.last_failure().cloned().unwrap_or_else(no_answer);
        (lost > 0).then(|| format!("{} % of the shop's orders fail ({why})", lost * 100 / self.0.len()))
    }

    /// Whether an order has failed or was late.
    pub(super) fn has_loss(&self) -> bool {
        self.lost() > 0
    }

    fn lost(&self) -> usize {
        self.0.iter().filter(|fate| **fate != Fate::Confirmed).count()
    }

    /// A late order is no failure here, because the shop has confirmed it.
    pub(super) fn has_failure(&self) -> bool {
        self.last_failure().is_some()
    }

    pub(super) fn looks_well(&self) -> bool {
        self.0.len() >= GLANCE && !self.has_failure()
    }

    fn last_failure(&self) -> Option<&Failure> {
        self.0.iter().rev().find_map(|fate| match fate {
            Fate::Failed(failure) => Some(failure),
            Fate::Confirmed | Fate::Late => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_order_is_lost_to_the_customer_but_is_no_failure_of_the_shop() {
        let slow = Sample(vec![Fate::Confirmed, Fate::Late]);
        assert_eq!(slow.alert().as_deref(), Some("50 % of the shop's orders fail (no answer in time)"));
        assert!(slow.has_loss() && !slow.has_failure());
        assert!(Sample(vec![Fate::Late, Fate::Failed(no_answer())]).has_failure());
        assert_eq!(Sample(vec![Fate::Confirmed]).alert(), None);
    }
}
