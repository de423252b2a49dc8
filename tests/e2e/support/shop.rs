//! A client of the application in `tests/shop`: a web front end and a replicated PostgreSQL database.

use super::rig::{ROOT, Rig, curl, eventually, host_seconds, step, timeout_flag};
use std::collections::BTreeSet;
use std::time::Duration;

/// Enough for a database to recover on a worker that has just booted.
const TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) fn archive() -> String {
    format!("{ROOT}/tests/shop/image.tar")
}

#[derive(Default)]
pub(crate) struct Shop {
    pub url: String,
    last_order: u32,
    /// What curl and the shop answered to the last request that failed.
    last_error: String,
    /// Orders that the shop has confirmed.
    pub acknowledged: BTreeSet<u32>,
}

impl Shop {
    /// Deploys the application, whose image must be loaded.
    pub(crate) fn deploy(rig: &Rig) -> Shop {
        rig.run(&["kubectl", "apply", "-f", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/shop/shop.yaml")]).exits(0);
        rig.run(&["kubectl", "rollout", "status", "statefulset/db", &timeout_flag(240)]).exits(0);
        Shop { url: rig.run(&["open", "web"]).exits(0).out.trim().to_owned(), ..Shop::default() }
    }

    fn request(&mut self, method: &str, query: &str) -> Option<String> {
        let url = format!("{}cgi-bin/orders?{query}", self.url);
        let ran = curl(10, &["--fail-with-body", "--connect-timeout", &host_seconds(1).to_string(), "-X", method, &url]);
        if ran.code != 0 {
            let error = format!("{} {}", ran.err.trim(), ran.out.trim());
            // Times differ between errors that are otherwise the same.
            let kind = |error: &str| error.replace(|c: char| c.is_ascii_digit(), "");
            if kind(&error) != kind(&self.last_error) {
                step(&error);
            }
            self.last_error = error;
        }
        (ran.code == 0).then_some(ran.out)
    }

    /// Sends one order, and returns whether the shop confirmed it.
    pub(crate) fn try_order(&mut self) -> bool {
        self.last_order += 1;
        self.request("POST", &self.last_order.to_string()).is_some() && self.acknowledged.insert(self.last_order)
    }

    #[track_caller]
    pub(crate) fn order(&mut self, count: usize) {
        for _ in 0..count {
            eventually("the shop takes an order", TIMEOUT, || self.try_order());
        }
    }

    /// Waits for the list of orders. The first answer must have all that were confirmed.
    #[track_caller]
    pub(crate) fn has_all_orders(&mut self) -> BTreeSet<u32> {
        let mut answer = None;
        eventually("the shop lists its orders", TIMEOUT, || {
            answer = self.request("GET", "");
            answer.is_some()
        });
        let rows = answer.unwrap_or_default().split_whitespace().map(|id| id.parse().expect("a number")).collect();
        assert!(self.acknowledged.is_subset(&rows), "confirmed: {:?}, stored: {rows:?}", self.acknowledged);
        rows
    }
}
