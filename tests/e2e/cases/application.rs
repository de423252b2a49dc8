//! A real application keeps its data through a power failure, a restart and a restore.

use crate::support::rig::{Rig, step, virsh};
use crate::support::shop::{self, Shop};
use std::time::Instant;

pub(crate) fn a_replicated_database_loses_no_row(cluster: &Rig) {
    cluster.run(&["image", "load", &shop::archive()]).exits(0);
    let mut shop = Shop::deploy(cluster);
    shop.order(5);
    cluster.run(&["snapshot", "save", "five-orders"]).exits(0);
    let saved = shop.has_all_orders();
    shop.order(3);

    let primary = cluster.run(&["kubectl", "get", "pod", "db-0", "-o", "jsonpath={.spec.nodeName}"]).exits(0).out;
    let begin = Instant::now();
    std::thread::scope(|scope| {
        let power_cut = scope.spawn(|| virsh(&["destroy", &format!("{}-{primary}", cluster.cluster)]).exits(0));
        while !power_cut.is_finished() && shop.try_order() {}
    });
    shop.has_all_orders();
    step(&format!("the standby served all rows {:.1} s after {primary} lost power", begin.elapsed().as_secs_f64()));
    cluster.run(&["start"]).exits(0);
    shop.order(3);
    shop.has_all_orders();

    cluster.run(&["stop"]).exits(0);
    cluster.run(&["start"]).exits(0);
    shop.order(3);
    shop.has_all_orders();

    cluster.run(&["snapshot", "restore", "five-orders"]).exits(0);
    shop.acknowledged = saved.clone();
    assert_eq!(shop.has_all_orders(), saved);
    shop.order(1);
}
