//! The state that the probes, the client and the observers of an application share during a run.

use ktcw_application::interface::Application;
use ktcw_fault::model::clock::Clock;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::application::ApplicationHistory;
use ktcw_judge::history::write_pod::WriteTrace;
use ktcw_model::mutex::lock;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

/// Shows a text on the terminal only.
pub(super) type Show = Arc<dyn Fn(&str) + Send + Sync>;

/// What the tasks of the workload share.
pub(super) struct LoadContext {
    pub application: Arc<dyn Application>,
    pub drill: Drill,
    pub timing: Timing,
    pub clock: Clock,
    pub show: Show,
    pub history: Mutex<ApplicationHistory>,
}

impl LoadContext {
    pub(super) fn history(&self) -> MutexGuard<'_, ApplicationHistory> {
        lock(&self.history)
    }

    /// Returns the pods that took part in all writes of a trace, or `None` if it has no write.
    pub(super) async fn pods_in(&self, trace: &WriteTrace) -> Option<BTreeSet<String>> {
        let mut pods = BTreeSet::new();
        for server in trace.common_servers()? {
            pods.extend(self.application.pods_at(server).await);
        }
        Some(pods)
    }
}
