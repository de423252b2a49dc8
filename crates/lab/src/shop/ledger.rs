//! Which orders the shop has confirmed. A customer repeats a failed order, so the confirmed ones are all numbers up to the last, except a
//! few. That keeps the ledger small, however long the lab is open.

use super::series::Series;
use ktcw_fault::model::clock::At;
use ktcw_judge::history::writes::{Read, Writes};
use ktcw_model::digest::sha256_hex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// After this many attempts, which take a day, customers only send samples. So the shop's files stop growing at 3 MB.
const MAX_ATTEMPTS: usize = 200_000;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// Makes the orders of each try its own, so that they can be neither guessed nor mixed up with earlier ones.
    salt: u64,
    /// The lowest number that no order has had.
    next: u64,
    /// The numbers below `next` that the shop has not confirmed.
    unconfirmed: BTreeSet<u64>,
    /// The shop may have lost the orders below this number, because the lab's fault has destroyed them.
    first_required: u64,
    #[serde(default)]
    pub attempts: Series,
}

impl Ledger {
    pub(crate) fn new(salt: u64) -> Ledger {
        Ledger { salt, ..Ledger::default() }
    }

    pub(crate) fn with_random_salt() -> Ledger {
        Ledger::new(ktcw_state::random_id().as_u64_pair().0)
    }

    /// The number of the next order to send, which is none of those `on_their_way`. Returns `None` if only samples are sent.
    pub(crate) fn take(&mut self, on_their_way: &BTreeSet<u64>) -> Option<u64> {
        if self.attempts.tally.attempts >= MAX_ATTEMPTS {
            return None;
        }
        let number = self.unconfirmed.difference(on_their_way).next().copied().unwrap_or(self.next);
        self.next = self.next.max(number + 1);
        self.unconfirmed.insert(number);
        Some(number)
    }

    pub(crate) fn confirm(&mut self, number: u64) {
        self.unconfirmed.remove(&number);
    }

    /// Accepts the loss of all orders so far.
    pub(crate) fn write_off(&mut self) {
        self.first_required = self.next;
    }

    /// The line that the shop stores for an order.
    pub(crate) fn text(&self, number: u64) -> String {
        format!("{number}-{:.8}", sha256_hex(format!("{} {number}", self.salt)))
    }

    /// The numbers of the orders that the shop must have.
    pub(crate) fn required(&self) -> impl Iterator<Item = u64> {
        (self.first_required..self.next).filter(|number| !self.unconfirmed.contains(number))
    }

    /// How many of them the shop's `list` lacks.
    pub(crate) fn count_missing(&self, list: &str) -> usize {
        let stored = list.lines().filter_map(|line| self.number_of(line)).collect();
        let read = Read { answered: At::NEVER, is_settled: true, replicas: [(String::new(), stored)].into() };
        let writes =
            Writes { existing: self.required().map(|number| (number, 1)).collect(), reads: vec![read], ..Writes::default() };
        writes.findings().map_or(0, |findings| findings.lost.len())
    }

    /// After a power cut, a line may begin with the zeros of an order that was never confirmed.
    fn number_of(&self, line: &str) -> Option<u64> {
        let line = line.trim_start_matches('\0').trim();
        let number = line.split_once('-')?.0.parse().ok()?;
        (line == self.text(number)).then_some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    /// Sends `count` orders that all succeed, and returns the lines that the shop has stored.
    fn order(ledger: &mut Ledger, count: usize) -> Vec<String> {
        let mut one = |_| {
            let number = ledger.take(&BTreeSet::new()).expect("below the limit");
            ledger.confirm(number);
            ledger.text(number)
        };
        (0..count).map(&mut one).collect()
    }

    #[test]
    fn only_the_orders_themselves_count() {
        let mut ledger = Ledger::new(1);
        let lines = order(&mut ledger, 5);
        assert_eq!(ledger.count_missing(&lines.join("\n")), 0);
        assert_eq!(ledger.count_missing(&format!("\0\0{}\r\n{0}", lines.join("\r\n"))), 0, "zeros, CRLF and repeated orders");
        assert_eq!(ledger.count_missing(&lines[1..].join("\n")), 1);
        assert_eq!(ledger.count_missing(""), 5);
        assert_eq!(ledger.count_missing("0\n1\n2-00000000\n3-\n4"), 5, "made up");
        assert_eq!(ledger.count_missing(&order(&mut Ledger::new(2), 5).join("\n")), 5, "those of another try");
    }

    #[test]
    fn a_loss_that_the_fault_has_caused_costs_nothing_but_a_later_one_does() {
        let mut ledger = Ledger::new(1);
        order(&mut ledger, 5);
        ledger.write_off();
        let later = order(&mut ledger, 3);
        assert_eq!((ledger.count_missing(&later.join("\n")), ledger.count_missing("")), (0, 3));
    }

    #[test]
    fn the_shop_stores_nothing_more_after_the_limit() {
        let mut ledger = Ledger::new(1);
        ledger.attempts.tally.attempts = MAX_ATTEMPTS;
        assert_eq!(ledger.take(&BTreeSet::new()), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// Up to four orders are on their way at once, and any of them may fail.
        #[test]
        fn exactly_the_confirmed_orders_are_required(rounds in prop::collection::vec(prop::collection::vec(any::<bool>(), 1..5), 0..60)) {
            let mut ledger = Ledger::new(1);
            let mut confirmed = BTreeSet::new();
            for results in rounds {
                let mut on_their_way = BTreeSet::new();
                for _ in &results {
                    let number = ledger.take(&on_their_way).expect("below the limit");
                    prop_assert!(on_their_way.insert(number) && !confirmed.contains(&number));
                }
                for (number, _) in on_their_way.into_iter().zip(results).filter(|(_, is_ok)| *is_ok) {
                    ledger.confirm(number);
                    confirmed.insert(number);
                }
                prop_assert!(ledger.unconfirmed.len() <= 4);
            }
            prop_assert_eq!(ledger.required().collect::<BTreeSet<_>>(), confirmed);
        }
    }
}
