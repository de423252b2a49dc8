//! The part of a grade that takes seconds: the lab's own checks, and whether the shop takes orders and has kept them.

use crate::cluster::LabCluster;
use crate::grade::{self, Graded};
use crate::lesson;
use crate::logbook::Logbook;
use crate::shop::ledger::Ledger;
use crate::shop::storefront::Storefront;
use ktcw_engine::OpError;
use ktcw_model::plural::counted;

const TAKES_ORDERS: &str = "the shop takes orders";
const KEEPS_ORDERS: &str = "no order is lost";

pub(crate) async fn run(cluster: &LabCluster) -> Result<Vec<Graded>, OpError> {
    let open = cluster.open()?;
    let guests = cluster.session().guests()?;
    let runner = cluster.runner(&*guests)?;
    let Some(storefront) = cluster.storefront() else { return Ok(grade::own_checks(open, runner.run_checks(open).await)) };
    if lesson::has_steps_ahead(open) {
        let of_shop = vec![Graded::not_tried(TAKES_ORDERS), Graded::not_tried(KEEPS_ORDERS)];
        return Ok([grade::own_checks(open, runner.run_checks(open).await), of_shop].concat());
    }
    // The ledger is read first, so the shop's list must have all its orders.
    let orders = Logbook::load(cluster.dir())?.orders;
    let (outcomes, sample) = tokio::join!(runner.run_checks(open), storefront.sample());
    let mut graded = grade::own_checks(open, outcomes);
    let mut alert = sample.alert();
    let looks_repaired = graded.iter().all(Graded::has_passed);
    // A cluster that is still broken gets its answer without this wait.
    if alert.is_some() && looks_repaired {
        cluster.env().status("orders fail; looking whether that lasts");
        if storefront.recovers().await {
            alert = None;
        }
    }
    graded.extend(match alert {
        Some(alert) => [Graded::unless(TAKES_ORDERS, vec![alert]).doubtful_if(looks_repaired), Graded::not_tried(KEEPS_ORDERS)],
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
