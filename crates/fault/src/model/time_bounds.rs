//! Time limits as sums of multiples of the cluster's timers, such as `3 election + 10 latency` or `200ms + 5 latency`.

use crate::model::error::FaultError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The timers of a cluster, and its write latency before the fault. All are in cluster time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Timing {
    /// etcd's heartbeat interval, ms.
    pub heartbeat_ms: u64,
    /// etcd's election timeout, ms.
    pub election_ms: u64,
    /// Lease duration of controller manager and scheduler, ms.
    pub lease_ms: u64,
    /// How often a standby tries to get the lease, ms.
    pub retry_ms: u64,
    /// keepalived's advertisement interval, ms.
    pub vip_ms: u64,
    /// Node monitor grace period of the controller manager, ms.
    pub grace_ms: u64,
    /// Maximum time from power-on until etcd responds, ms.
    pub boot_ms: u64,
    /// 99th percentile of the write latency before the fault, ms, limited to between 1 and a tenth of the election timeout.
    pub latency_ms: u64,
}

impl Timing {
    /// The defaults of etcd and Kubernetes.
    pub fn native() -> Timing {
        Timing {
            heartbeat_ms: 100,
            election_ms: 1000,
            lease_ms: 15_000,
            retry_ms: 2000,
            vip_ms: 1000,
            grace_ms: 50_000,
            boot_ms: 120_000,
            latency_ms: 10,
        }
    }
    /// etcd's election timeout, in cluster time.
    pub fn election(&self) -> Duration {
        Duration::from_millis(self.election_ms)
    }
    /// The length of a unit in milliseconds.
    fn unit(&self, unit: Unit) -> f64 {
        let ms = match unit {
            Unit::Millisecond => 1,
            Unit::Second => 1000,
            Unit::Minute => 60_000,
            Unit::Hour => 3_600_000,
            Unit::Heartbeat => self.heartbeat_ms,
            Unit::Election => self.election_ms,
            Unit::Lease => self.lease_ms,
            Unit::Retry => self.retry_ms,
            Unit::Vip => self.vip_ms,
            Unit::Grace => self.grace_ms,
            Unit::Boot => self.boot_ms,
            Unit::Latency => self.latency_ms,
        };
        ms as f64
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unit {
    Millisecond,
    Second,
    Minute,
    Hour,
    Heartbeat,
    Election,
    Lease,
    Retry,
    Vip,
    Grace,
    Boot,
    Latency,
}

const UNITS: [(&str, Unit); 13] = [
    ("ms", Unit::Millisecond),
    ("s", Unit::Second),
    ("m", Unit::Minute),
    ("min", Unit::Minute),
    ("h", Unit::Hour),
    ("heartbeat", Unit::Heartbeat),
    ("election", Unit::Election),
    ("lease", Unit::Lease),
    ("retry", Unit::Retry),
    ("vip", Unit::Vip),
    ("grace", Unit::Grace),
    ("boot", Unit::Boot),
    ("latency", Unit::Latency),
];

/// A duration as a sum of multiples of timers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DurationExpr(Vec<(f64, Unit)>);

impl DurationExpr {
    /// Its value with these timers, in cluster time.
    pub fn of(&self, timing: &Timing) -> Duration {
        let ms: f64 = self.0.iter().map(|(n, unit)| n * timing.unit(*unit)).sum();
        Duration::from_secs_f64(ms.clamp(0.0, 1e12) / 1e3)
    }
    /// Whether it is a plain duration, which does not depend on timers.
    pub fn is_fixed(&self) -> bool {
        self.0.iter().all(|(_, unit)| matches!(unit, Unit::Hour | Unit::Minute | Unit::Second | Unit::Millisecond))
    }

    /// Whether one of its terms has the unit `latency`.
    pub fn uses_latency(&self) -> bool {
        self.0.iter().any(|(_, unit)| *unit == Unit::Latency)
    }

    /// A fixed duration of cluster time, which depends on no timer.
    pub fn seconds(seconds: f64) -> DurationExpr {
        DurationExpr(vec![(seconds, Unit::Second)])
    }
}

impl FromStr for DurationExpr {
    type Err = FaultError;
    fn from_str(text: &str) -> Result<DurationExpr, FaultError> {
        let terms: Result<Vec<_>, FaultError> = text.split('+').flat_map(split_after_units).map(term).collect();
        terms.map(DurationExpr)
    }
}

/// Splits `1m30s` into `1m` and `30s`.
fn split_after_units(text: &str) -> Vec<&str> {
    let mut terms = Vec::new();
    let mut start = 0;
    for (index, _) in text.match_indices(|c: char| c.is_ascii_digit()) {
        if text[..index].trim_end().ends_with(char::is_alphabetic) {
            terms.push(&text[start..index]);
            start = index;
        }
    }
    terms.push(&text[start..]);
    terms
}

/// Parses one term of a sum, or explains the syntax.
fn term(text: &str) -> Result<(f64, Unit), FaultError> {
    parse_term(text.trim()).ok_or_else(|| {
        let units: Vec<&str> = UNITS.iter().map(|(name, _)| *name).collect();
        FaultError::user(format!(
            "{:?} is not a duration; accepted: a number and a unit, or a sum of these (for example \"1m30s\" or \"3 election + 200ms\"); units: {}",
            text.trim(),
            units.join(", ")
        ))
    })
}

/// Parses a number and a unit, such as `200ms` or `3 × election`.
fn parse_term(text: &str) -> Option<(f64, Unit)> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit = unit.trim().trim_start_matches(['*', '×']).trim();
    // "election" means "1 election".
    let number: f64 = if number.is_empty() { 1.0 } else { number.parse().ok()? };
    let (_, unit) = UNITS.iter().find(|(name, _)| *name == unit)?;
    Some((number, *unit))
}

impl fmt::Display for DurationExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (number, unit)) in self.0.iter().enumerate() {
            let name = UNITS.iter().find(|(_, u)| u == unit).map_or("?", |(name, _)| name);
            let plus = if i == 0 { "" } else { " + " };
            write!(f, "{plus}{number} {name}")?;
        }
        Ok(())
    }
}

impl TryFrom<String> for DurationExpr {
    type Error = FaultError;
    fn try_from(text: String) -> Result<DurationExpr, FaultError> {
        text.parse()
    }
}

impl From<DurationExpr> for String {
    fn from(bound: DurationExpr) -> String {
        bound.to_string()
    }
}

impl JsonSchema for DurationExpr {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "DurationExpr".into()
    }
    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A duration as a sum of multiples of the cluster's timers, for example \"3 election + 200 ms\". \
                            Units: ms, s, m or min, h, heartbeat, election, lease, retry, vip, grace, boot, latency (99th percentile of writes before the fault, at most 0.1 election).",
            "pattern": r"^\s*[0-9.]*\s*[*×]?\s*(ms|s|m|min|h|heartbeat|election|lease|retry|vip|grace|boot|latency)(\s*(\+\s*|[0-9])[0-9.]*\s*[*×]?\s*(ms|s|m|min|h|heartbeat|election|lease|retry|vip|grace|boot|latency))*\s*$"
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_depend_on_the_timers() {
        let bound: DurationExpr = "3 election + 10 latency".parse().expect("parses");
        let native = Timing::native();
        let slow = Timing { election_ms: 5000, latency_ms: 1700, ..native.clone() };
        assert_eq!(bound.of(&native), Duration::from_millis(3100));
        assert_eq!(bound.of(&slow), Duration::from_millis(32_000));
    }

    #[test]
    fn durations_may_be_written_as_in_kubernetes() {
        let seconds = |text: &str| text.parse::<DurationExpr>().expect(text).of(&Timing::native()).as_secs_f64();
        assert_eq!(["1m30s", "1 min 30 s", "1h0m1s500ms", "1m30s + 1 election"].map(seconds), [90.0, 90.0, 3601.5, 91.0]);
    }

    #[test]
    fn valid_and_invalid_durations() {
        for good in ["200ms", "0.2 s", "1m", "election", "2×lease", "1.5*election+ 3 retry"] {
            let bound: DurationExpr = good.parse().expect(good);
            let again: DurationExpr = bound.to_string().parse().expect("round trip");
            assert_eq!(bound, again, "{good}");
        }
        let bad = ["", "3", "three s", "3 fortnights", "1 s +", "-1 s", "1..2 s", "1m30"];
        insta::assert_snapshot!(bad.map(|bad| bad.parse::<DurationExpr>().expect_err(bad).message).join("\n"));
    }
}
