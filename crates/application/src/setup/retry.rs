//! Decides whether a manifest or a chart that the cluster has refused gets another attempt. No I/O.

use super::wait::QUIET;
use ktcw_model::cluster_time::{Instant, describe};
use std::time::Duration;

/// Parts of the errors of kubectl and Helm about a kind whose CRD does not exist yet.
const MISSING_KIND: [&str; 2] = ["no matches for kind", "the server could not find the requested resource"];

/// Parts of other errors that go away by themselves, once another object of the installation exists or works.
const TRANSIENT: [&str; 7] = [
    "failed calling webhook",
    "conversion webhook for",
    "Error from server (NotFound)",
    "error looking up service account",
    "Error from server (ServiceUnavailable)",
    "Error from server (Timeout)",
    "Unable to connect to the server",
];

/// Returns the first line of these errors that another attempt may not have.
pub(super) fn transient_line(errors: &str) -> Option<&str> {
    errors.lines().find(|line| MISSING_KIND.iter().chain(&TRANSIENT).any(|part| line.contains(part)))
}

/// Whether the setup has started a pod or a workload so far. Any of them may be an operator that creates CRDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Started {
    Nothing,
    Something,
}

/// What one step remembers between its attempts.
pub(super) struct Retries {
    timeout: Duration,
    deadline: Instant,
    first_failure: Option<Instant>,
}

impl Retries {
    pub(super) fn new(timeout: Duration, now: Instant) -> Retries {
        Retries { timeout, deadline: now + timeout, first_failure: None }
    }

    /// Notes an attempt that has ended with this transient error. Returns why there must be no further one.
    pub(super) fn reason_to_stop(&mut self, error: &str, started: Started, now: Instant) -> Option<String> {
        let failing_for = now.saturating_duration_since(*self.first_failure.get_or_insert(now));
        let lacks_kind = MISSING_KIND.iter().any(|part| error.contains(part));
        // A CRD that this step has applied itself takes a moment.
        if lacks_kind && started == Started::Nothing && failing_for >= QUIET * 2 {
            return Some(
                "it needs a CRD that no earlier step has installed; list the operator's chart or manifest before it".to_owned(),
            );
        }
        (now >= self.deadline).then(|| format!("it still failed after {}", describe(self.timeout)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEBHOOK: &str = r#"Error from server (InternalError): failed calling webhook "mcluster.cnpg.io": connection refused"#;
    const NO_CRD: &str = r#"no matches for kind "Cluster" in version "postgresql.cnpg.io/v1""#;

    /// The second at which a step stops that fails in this way once a second, with a timeout of 300 s.
    fn stops_at(error: &str, started: Started) -> Option<u64> {
        let start = Instant::now();
        let mut retries = Retries::new(Duration::from_secs(300), start);
        (0..1000).find(|second| retries.reason_to_stop(error, started, start + Duration::from_secs(*second)).is_some())
    }

    #[test]
    fn only_errors_that_can_go_away_are_retried() {
        assert_eq!(transient_line(&format!("Warning: old\n{WEBHOOK}")), Some(WEBHOOK));
        assert_eq!(transient_line(r#"The Service "web" is invalid: spec.ports: Required value"#), None);
    }

    #[test]
    fn a_missing_crd_ends_the_step_early_only_if_nothing_could_still_create_it() {
        assert_eq!(stops_at(NO_CRD, Started::Nothing), Some(20));
        assert_eq!(stops_at(NO_CRD, Started::Something), Some(300));
        assert_eq!(stops_at(WEBHOOK, Started::Nothing), Some(300));
    }
}
