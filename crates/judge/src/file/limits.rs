//! The limits that a drill sets for the user's application.

use super::application::{Client, Probe, SeriesLimits, seconds};
use super::drill::Drill;
use ktcw_fault::model::time_bounds::Timing;
use std::time::Duration;

/// With this many attempts, a lasting failure rate of 20 % shows at least twice in all but two of 10,000 observations.
const MIN_ATTEMPTS: usize = 50;

impl Drill {
    /// Returns the limits of each probe, and then those for the writes of each copy of the client.
    pub fn series(&self) -> Vec<SeriesLimits> {
        let mut series: Vec<_> = self.probes.iter().enumerate().map(|(index, probe)| probe_limits(probe, index)).collect();
        if let Some(client) = &self.client {
            series.extend((0..client.count).map(|number| self.client_limits(client, number)));
        }
        series
    }

    /// Returns the limits for one copy of the client. Unless it sets `recover`, it gets as long as the most patient probe.
    fn client_limits(&self, client: &Client, number: u8) -> SeriesLimits {
        let Client { timeout, max_gap, max_failures, recover, count, .. } = client.clone();
        let name = if count == 1 { "the client's writes".to_owned() } else { format!("the writes of client {number}") };
        let longest_of_probes = self.probes.iter().map(|probe| &probe.recover).max_by_key(|bound| bound.of(&Timing::native()));
        let recover = recover.or(longest_of_probes.cloned()).unwrap_or_else(seconds::<90>);
        SeriesLimits { name, timeout, max_gap, max_failures, recover, min_attempts: MIN_ATTEMPTS }
    }

    /// How far back a loss may reach, in cluster time. `None`: no write may be lost.
    pub fn rpo(&self) -> Option<Duration> {
        // A valid RPO depends on no timer.
        Some(self.client.as_ref()?.rpo.as_ref()?.of(&Timing::native()))
    }

    /// The longest `recover` of all probes and the client.
    pub fn recovery_limit(&self, timing: &Timing) -> Duration {
        self.series().iter().map(|limits| limits.recover.of(timing)).max().unwrap_or_default()
    }
}

fn probe_limits(probe: &Probe, index: usize) -> SeriesLimits {
    let Probe { timeout, max_gap, max_failures, recover, .. } = probe.clone();
    // A condition is a state, so asking more often shows nothing new.
    let min_attempts = if probe.condition.is_some() { 1 } else { MIN_ATTEMPTS };
    SeriesLimits { name: probe.label(index), timeout, max_gap, max_failures, recover, min_attempts }
}
