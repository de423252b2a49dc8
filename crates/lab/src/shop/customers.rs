//! The customers. They order at a steady rate, and do not wait for each other.

use super::ledger::Ledger;
use super::series::Stopwatch;
use super::storefront::{SAMPLE, Storefront};
use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use ktcw_engine::OpError;
use ktcw_judge::history::attempts::Attempt;
use ktcw_model::{cluster_time, wait};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// The time between two orders, which is also the precision of each end of an outage.
const INTERVAL: Duration = Duration::from_millis(500);
/// If the Service chooses between two stores, so many orders miss a given one once in 1,000 times.
const ORDERS_TO_REACH_EACH_STORE: usize = 10;
/// After a restore, the shop may need this long to take an order.
const OPENING_TIMEOUT: Duration = Duration::from_secs(120);

/// Orders until it is dropped. The orders that are on their way then stay unconfirmed, and count as no attempt.
pub(crate) async fn order_forever(storefront: &Storefront, clock: Stopwatch, ledger: &RefCell<Ledger>) -> Infallible {
    let mut pace = cluster_time::interval(INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut on_their_way = BTreeSet::new();
    let mut answers = FuturesOrdered::new();
    loop {
        tokio::select! {
            _ = pace.tick() => {
                let number = ledger.borrow_mut().take(&on_their_way);
                on_their_way.extend(number);
                let text = number.map_or_else(|| SAMPLE.to_owned(), |number| ledger.borrow().text(number));
                answers.push_back(async move {
                    let sent = clock.now();
                    let failure = storefront.order(&text).await.err();
                    (number, Attempt { sent, ended: clock.now(), failure })
                });
            }
            Some((number, attempt)) = answers.next() => {
                let mut ledger = ledger.borrow_mut();
                if let Some(number) = number {
                    on_their_way.remove(&number);
                    if attempt.is_ok() {
                        ledger.confirm(number);
                    }
                }
                ledger.attempts.record(attempt);
            }
        }
    }
}

/// Waits until the shop works, and returns a new ledger with the first orders. Each store gets one before the fault, so that a loss
/// shows even if the shop takes no order after it.
pub(crate) async fn open_shop(storefront: &Storefront, stores: usize) -> Result<Ledger, OpError> {
    let mut ledger = Ledger::with_random_salt();
    let first_orders = if stores == 1 { 1 } else { ORDERS_TO_REACH_EACH_STORE };
    for _ in 0..first_orders {
        let Some(number) = ledger.take(&BTreeSet::new()) else { break };
        let text = ledger.text(number);
        wait::retry("the shop to take an order", OPENING_TIMEOUT, || storefront.order(&text)).await.map_err(OpError::failed)?;
        ledger.confirm(number);
    }
    Ok(ledger)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shop::storefront::tests::shop;
    use ktcw_fault::model::clock::At;

    #[tokio::test]
    async fn a_refused_order_is_repeated_and_only_confirmed_ones_are_required() {
        let storefront = Storefront::at(vec![shop(&[503, 200]).await]);
        let ledger = RefCell::new(Ledger::new(1));
        let has_four = || async { if ledger.borrow().attempts.tally.attempts >= 4 { Ok(()) } else { Err("not yet") } };
        tokio::select! {
            never = order_forever(&storefront, Stopwatch::continuing(At::ZERO), &ledger) => match never {},
            done = wait::until("four orders", Duration::from_secs(30), Duration::from_millis(10), |_| (), has_four) => done.expect("sent"),
        }
        let ledger = ledger.into_inner();
        assert_eq!(ledger.required().collect::<Vec<_>>(), [0, 1]);
        assert_eq!(ledger.attempts.tally.failures, 2);
    }
}
