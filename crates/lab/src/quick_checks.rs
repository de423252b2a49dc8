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
    let (outcomes, of_shop) = tokio::join!(runner.run_checks(open), check_shop(cluster));
    Ok([grade::own_checks(open, outcomes), of_shop?].concat())
}

async fn check_shop(cluster: &LabCluster) -> Result<Vec<Graded>, OpError> {
    let Some(storefront) = cluster.storefront() else { return Ok(Vec::new()) };
    if lesson::has_steps_ahead(cluster.open()?) {
        return Ok(vec![Graded::not_tried(TAKES_ORDERS), Graded::not_tried(KEEPS_ORDERS)]);
    }
    // The ledger is read first, so the shop's list must have all its orders.
    let orders = Logbook::load(cluster.dir())?.orders;
    let sample = storefront.sample().await;
    Ok(match sample.alert() {
        Some(alert) => {
            vec![Graded::unless(TAKES_ORDERS, vec![alert]).doubtful_if(sample.is_only_slow()), Graded::not_tried(KEEPS_ORDERS)]
        }
        None => vec![Graded::unless(TAKES_ORDERS, Vec::new()), orders_are_kept(&storefront, &orders).await],
    })
}

pub(crate) async fn orders_are_kept(storefront: &Storefront, orders: &Ledger) -> Graded {
    let symptom = match storefront.list().await.map(|list| orders.count_missing(&list)) {
        Ok(0) => None,
        Ok(missing) => {
            Some(format!("the shop no longer has {missing} of its {}", counted(orders.required().count(), "confirmed order")))
        }
        Err(failure) => Some(format!("the shop cannot list its orders ({failure})")),
    };
    Graded::unless(KEEPS_ORDERS, symptom.into_iter().collect())
}
