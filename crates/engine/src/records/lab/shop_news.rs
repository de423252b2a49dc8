//! The part of a lab's log that other commands show. The rest belongs to `ktcw_lab`.

use super::Open;
use jiff::Timestamp;
use ktcw_model::cluster_time;
use ktcw_state::ClusterDir;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The customers write every second of cluster time, so older news no longer says how the shop is doing.
const MAX_AGE: Duration = Duration::from_secs(5);

/// How the shop of the open lab is doing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShopNews {
    /// One line for the user.
    pub headline: String,
    /// When the customers last wrote it.
    pub updated: Timestamp,
}

#[derive(Deserialize)]
struct Log {
    news: ShopNews,
}

impl ShopNews {
    /// The line to show now. Returns `None` if the lab has no customers.
    pub fn line<L>(dir: &ClusterDir, open: &Open<L>, now: Timestamp) -> Option<String> {
        if !open.baseline.has_shop || !open.is_attended {
            return None;
        }
        let news = dir.load_lab_log::<Log>().ok().flatten().map(|log| log.news).unwrap_or_default();
        Some(news.at(now))
    }

    fn at(self, now: Timestamp) -> String {
        if now.duration_since(self.updated).unsigned_abs() > cluster_time::to_host(MAX_AGE) {
            return "no customer is ordering, so this time does not count".to_owned();
        }
        self.headline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_news_is_never_shown_as_current() {
        let updated = Timestamp::from_second(1_795_000_000).expect("a time");
        let news = ShopNews { headline: "the shop takes orders".to_owned(), updated };
        assert_eq!(news.clone().at(updated + Duration::from_secs(2)), news.headline);
        assert!(news.at(updated + Duration::from_secs(3600)).starts_with("no customer"));
    }
}
