//! The part of a grade that takes seconds: the lab's own checks, and whether the shop takes orders and has kept them.

use crate::cluster::LabCluster;
use crate::grade::{self, Graded};
use crate::lesson;
use crate::logbook::Logbook;
use crate::shop::ledger::Ledger;
use crate::shop::storefront::Storefront;
use futures::future::OptionFuture;
use ktcw_engine::OpError;
use ktcw_model::plural::counted;

const TAKES_ORDERS: &str = "the shop takes orders";
const KEEPS_ORDERS: &str = "no order is lost";

/// How often the shop is tried if nothing else speaks against the repair.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Looks {
    /// For callers that poll.
    One,
    /// For a grade, which a slow moment must not lower.
    Several,
}

pub(crate) async fn run(cluster: &LabCluster, looks: Looks) -> Result<Vec<Graded>, OpError> {
    let open = cluster.open()?;
    let guests = cluster.session().guests()?;
    let runner = cluster.runner(&*guests)?;
    let storefront = cluster.storefront().filter(|_| !lesson::has_steps_ahead(open));
    // The ledger is read first, so the shop's list must have all its orders.
    let orders = Logbook::load(cluster.dir())?.orders;
    let sampling = OptionFuture::from(storefront.as_ref().map(Storefront::sample));
    let (outcomes, sample) = tokio::join!(runner.run_checks(open), sampling);
    let mut graded = grade::own_checks(open, outcomes);
    let Some((storefront, sample)) = storefront.zip(sample) else {
        if open.baseline.has_shop {
            graded.extend([TAKES_ORDERS, KEEPS_ORDERS].map(Graded::not_tried));
        }
        return Ok(graded);
    };

    let mut alert = sample.alert();
    // A cluster that is still broken gets its answer without this wait.
    if alert.is_some() && looks == Looks::Several && graded.iter().all(Graded::has_passed) {
        cluster.env().status("orders fail; looking whether that lasts");
        if storefront.recovers().await {
            alert = None;
        }
    }
    graded.extend(match alert {
        Some(alert) => [Graded::unless(TAKES_ORDERS, vec![alert]).doubtful_if(true), Graded::not_tried(KEEPS_ORDERS)],
        None => [Graded::unless(TAKES_ORDERS, Vec::new()), orders_are_kept(&storefront, &orders).await],
    });
    Ok(graded)
}

pub(crate) async fn orders_are_kept(storefront: &Storefront, orders: &Ledger) -> Graded {
    let count_missing = async || storefront.list().await.map(|list| orders.count_missing(&list));
    // The list leaves out a store that is slow for a moment.
    let listed = match count_missing().await {
        Ok(0) => Ok(0),
        Ok(_) | Err(_) => count_missing().await,
    };
    let symptom = match &listed {
        Ok(0) => None,
        Ok(missing) => {
            Some(format!("the shop no longer has {missing} of its {}", counted(orders.required().count(), "confirmed order")))
        }
        Err(failure) => Some(format!("the shop cannot list its orders ({failure})")),
    };
    Graded::unless(KEEPS_ORDERS, symptom.into_iter().collect()).doubtful_if(listed.is_err())
}
