//! The attempts of a probe or of the client, and whether they fail more often than chance explains.

use crate::history::failure::{Blame, Failure};
use ktcw_fault::model::clock::{At, Gap};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// Failures in a row that end within this time are one hiccup. A single failure is one too, however long its timeout is.
///
/// Healthy servers have them: `/healthz` of nats-server 2.15.1 can answer with 500 if it loses the processor for a few milliseconds.
const HICCUP: Duration = Duration::from_secs(1);
/// How long things must look well before the observation begins. Services need a moment to follow their pods.
pub const STEADY: Duration = Duration::from_secs(3);
/// With this many attempts, or this many failures, 20 % can be told from a few percent.
const CONCLUSIVE_ATTEMPTS: usize = 200;
const CONCLUSIVE_FAILURES: usize = 30;
/// An observation may end during failures once there are this many in a row, unless they are a hiccup.
const CONCLUSIVE_IN_A_ROW: usize = 8;
/// What chance produces with a lower probability than this is not put down to chance.
const STRONG_EVIDENCE: f64 = 1e-4;
/// This weaker bound is enough if the share of failures has risen by `LARGE_EXCESS`.
const FAIR_EVIDENCE: f64 = 1e-2;
const LARGE_EXCESS: f64 = 0.1;
/// A series that fails more often than this without any fault is useless for a comparison.
const MAX_USUAL_SHARE: f64 = 0.15;

/// One try of a probe, one write of the client, or the user's final check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Attempt {
    pub sent: At,
    /// When the answer came, or the timeout.
    pub ended: At,
    /// `None`: it succeeded in time.
    pub failure: Option<Failure>,
}

impl Attempt {
    /// Whether it has succeeded.
    pub fn is_ok(&self) -> bool {
        self.failure.is_none()
    }

    pub(crate) fn is_our_failure(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.blame == Blame::KtcwVm)
    }

    /// The time from its start to its end.
    pub fn time(&self) -> Gap {
        Gap { from: self.sent, to: self.ended }
    }
}

/// How often a series of attempts has failed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Tally {
    pub attempts: usize,
    /// Counts each failed attempt, also several in a row.
    pub failures: usize,
    /// Series of failures in a row.
    pub episodes: usize,
}

impl Tally {
    /// Counts attempts, which must be in the order of time so that failures in a row are recognised.
    pub fn of(attempts: &[&Attempt]) -> Tally {
        Tally {
            attempts: attempts.len(),
            failures: episodes(attempts).map(<[_]>::len).sum(),
            episodes: episodes(attempts).count(),
        }
    }

    /// The sum of two tallies.
    pub fn plus(self, other: Tally) -> Tally {
        Tally {
            attempts: self.attempts + other.attempts,
            failures: self.failures + other.failures,
            episodes: self.episodes + other.episodes,
        }
    }

    /// The share of attempts that have failed, 0 to 1.
    pub fn share(self) -> f64 {
        self.failures as f64 / self.attempts.max(1) as f64
    }

    fn without(self, episode: &[&Attempt]) -> Tally {
        Tally { attempts: self.attempts - episode.len(), failures: self.failures - episode.len(), episodes: self.episodes - 1 }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&if self.attempts == 0 { "–".to_owned() } else { format!("{} of {}", self.failures, self.attempts) })
    }
}

/// Returns the attempts that began in `period`. They must be in the order of time.
pub(crate) fn within<'a, 'b>(attempts: &'a [&'b Attempt], period: Gap) -> &'a [&'b Attempt] {
    let rest = &attempts[attempts.partition_point(|attempt| attempt.sent < period.from)..];
    &rest[..rest.partition_point(|attempt| attempt.sent < period.to)]
}

/// Splits off each series of failures in a row.
fn episodes<'a, 'b>(attempts: &'a [&'b Attempt]) -> impl Iterator<Item = &'a [&'b Attempt]> {
    attempts.chunk_by(|a, b| a.is_ok() == b.is_ok()).filter(|chunk| !chunk[0].is_ok())
}

fn is_hiccup(episode: &[&Attempt]) -> bool {
    match episode {
        [first, .., last] => last.ended.since(first.sent) <= HICCUP,
        _ => true,
    }
}

/// Whether the episodes that are too long to be hiccups have too many failures to be bad luck among `attempts` attempts.
/// They count together, because an application that hangs again and again fails only a few slow attempts each time.
fn are_outages<'a>(episodes: impl IntoIterator<Item = &'a [&'a Attempt]>, attempts: usize, usual: Tally) -> bool {
    // Laplace's rule of succession: a rate that was never seen is small, but not zero.
    let rate = (usual.failures + 1) as f64 / (usual.attempts + 2) as f64;
    let chance = |episode: &[&Attempt]| (attempts as f64 * rate.powf(episode.len() as f64)).min(1.0);
    episodes.into_iter().filter(|episode| !is_hiccup(episode)).map(chance).product::<f64>() < STRONG_EVIDENCE
}

/// Whether these attempts fail more often than `usual`, beyond chance. One hiccup is always forgiven.
pub fn is_worse(attempts: &[&Attempt], usual: Tally) -> bool {
    if are_outages(episodes(attempts), attempts.len(), usual) {
        return true;
    }
    let seen = without_longest_hiccup(attempts);
    let has_large_excess = seen.share() >= usual.share() + LARGE_EXCESS;
    if has_large_excess && fisher((seen.failures, seen.attempts), (usual.failures, usual.attempts)) < FAIR_EVIDENCE {
        return true;
    }
    // A small excess needs strong evidence. It is counted in episodes, because failures that come in bursts are not independent.
    fisher((seen.episodes, seen.attempts), (usual.episodes, usual.attempts)) < STRONG_EVIDENCE
}

fn without_longest_hiccup(attempts: &[&Attempt]) -> Tally {
    let all = Tally::of(attempts);
    let longest = episodes(attempts).filter(|episode| is_hiccup(episode)).max_by_key(|episode| episode.len());
    longest.map_or(all, |hiccup| all.without(hiccup))
}

/// Whether attempts without any fault are too unreliable to compare others with: they fail always or often, or have an outage.
pub(crate) fn is_unreliable(attempts: &[&Attempt]) -> bool {
    let all = Tally::of(attempts);
    all.failures == all.attempts
        || without_longest_hiccup(attempts).share() > MAX_USUAL_SHARE
        || episodes(attempts).any(|episode| are_outages([episode], all.attempts, all.without(episode)))
}

/// Fisher's exact test, one-sided: the probability that at least this many of all failures are in the first sample, if both samples
/// fail at the same rate. Each sample is (failures, attempts).
fn fisher((seen, size): (usize, usize), (other_failures, other_size): (usize, usize)) -> f64 {
    let failures = seen + other_failures;
    let all = size + other_size;
    // Each term is the probability that exactly `here` failures are in the first sample. It follows from the previous term.
    let mut ln_term = ln_choose(size, seen) + ln_choose(other_size, other_failures) - ln_choose(all, failures);
    let mut sum = ln_term.exp();
    for here in seen..failures.min(size) {
        let there = failures - here;
        ln_term += ((size - here) as f64 * there as f64 / ((here + 1) as f64 * (other_size - there + 1) as f64)).ln();
        sum += ln_term.exp();
    }
    sum
}

/// The logarithm of the binomial coefficient, which would overflow by itself.
fn ln_choose(n: usize, k: usize) -> f64 {
    (0..k).map(|i| ((n - i) as f64 / (k - i) as f64).ln()).sum()
}

/// The last attempts of a series: those of `STEADY`, but at least `least`.
fn tail<'a, 'b>(attempts: &'a [&'b Attempt], least: usize) -> &'a [&'b Attempt] {
    let from = attempts.last().map_or(At::ZERO, |last| last.sent.minus(STEADY));
    &attempts[attempts.partition_point(|attempt| attempt.sent < from).min(attempts.len().saturating_sub(least))..]
}

/// Whether these attempts have lasted for `STEADY`, and end as well as `usual`.
pub fn is_steady(attempts: &[&Attempt], usual: Tally) -> bool {
    let Some((first, last)) = attempts.first().zip(attempts.last()) else { return false };
    last.is_ok() && last.ended.since(first.sent) >= STEADY && Tally::of(tail(attempts, 5)).share() <= usual.share() * 2.0
}

/// Whether an observation has enough attempts for `is_worse`. A slow probe needs more time for that, and so does one that fails now
/// and then.
pub fn is_conclusive(attempts: &[&Attempt], min_attempts: usize) -> bool {
    let after_last_success = attempts.iter().rposition(|attempt| attempt.is_ok()).map_or(0, |last| last + 1);
    let still_failing = &attempts[after_last_success..];
    if !still_failing.is_empty() {
        // These failures must end, or become an outage.
        return still_failing.len() >= CONCLUSIVE_IN_A_ROW && !is_hiccup(still_failing);
    }
    if attempts.len() < min_attempts {
        return false;
    }
    let failures = Tally::of(attempts).failures;
    let has_only_noise = attempts.len() >= CONCLUSIVE_ATTEMPTS && episodes(attempts).all(is_hiccup);
    failures <= 1 || failures >= CONCLUSIVE_FAILURES || has_only_noise
}

/// When the attempts of `period` began to work for good: after the failures with which it starts, and after the last trouble that
/// is not mere chance. Returns `None` if that was not within the period.
pub(crate) fn recovered_at(attempts: &[&Attempt], period: Gap, usual: Tally) -> Option<At> {
    let in_period = within(attempts, period);
    let first_success = in_period.iter().position(|attempt| attempt.is_ok())?;
    let later = &in_period[first_success..];
    if let Some(last_trouble) = (0..later.len()).rfind(|index| ends_in_trouble(&later[..=*index], usual)) {
        return later[last_trouble..].iter().find(|attempt| attempt.is_ok()).map(|attempt| attempt.ended);
    }
    // An attempt that was on its way at the start of the period counts too.
    let previous = attempts.iter().rfind(|attempt| attempt.sent < period.from);
    let was_down = first_success > 0 || previous.is_some_and(|attempt| !attempt.is_ok());
    Some(if was_down { later[0].ended } else { period.from })
}

/// Whether the last attempt has failed, and the recent ones together fail more often than chance explains.
fn ends_in_trouble(attempts: &[&Attempt], usual: Tally) -> bool {
    attempts.last().is_some_and(|last| !last.is_ok()) && is_worse(tail(attempts, 10), usual)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An attempt every 100 ms.
    fn series(count: u64, fails: impl Fn(u64) -> bool) -> Vec<Attempt> {
        let attempt = |nth| Attempt {
            sent: At(nth * 100_000),
            ended: At(nth * 100_000),
            failure: fails(nth).then(|| Failure::application("")),
        };
        (0..count).map(attempt).collect()
    }

    const CLEAN: Tally = Tally { attempts: 130, failures: 0, episodes: 0 };
    const NOISY: Tally = Tally { attempts: 200, failures: 10, episodes: 10 };

    #[test]
    fn fishers_test_gives_the_values_of_the_lady_tasting_tea() {
        for (right, chance) in [(4, 1.0 / 70.0), (3, 17.0 / 70.0), (0, 1.0)] {
            assert!((fisher((right, 4), (4 - right, 4)) - chance).abs() < 1e-9, "{right}");
        }
    }

    #[test]
    fn a_hiccup_and_the_usual_noise_pass_but_lasting_failures_do_not() {
        let worse = |usual, fails: &dyn Fn(u64) -> bool| is_worse(&series(200, fails).iter().collect::<Vec<_>>(), usual);
        assert!(!worse(CLEAN, &|nth| nth == 199));
        assert!(!worse(CLEAN, &|nth| (50..60).contains(&nth)), "one hiccup of 0.9 s");
        assert!(!worse(NOISY, &|nth| nth % 15 == 0));
        assert!(worse(CLEAN, &|nth| (50..65).contains(&nth)), "an outage of 1.4 s");
        assert!(worse(CLEAN, &|nth| nth % 25 < 5), "20 % in short bursts");
        assert!(worse(CLEAN, &|nth| nth % 5 == 0) && worse(NOISY, &|nth| nth % 5 == 0));
    }

    #[test]
    fn the_recovery_ends_with_the_last_real_trouble() {
        let whole = Gap::since(At::ZERO);
        let seconds = |fails: &dyn Fn(u64) -> bool| {
            recovered_at(&series(200, fails).iter().collect::<Vec<_>>(), whole, CLEAN).map(At::seconds)
        };
        assert_eq!(seconds(&|_| false), Some(0.0));
        assert_eq!(seconds(&|nth| nth < 20 || nth == 25 || nth == 150), Some(2.0));
        assert_eq!(seconds(&|nth| (40..90).contains(&nth)), Some(9.0), "an outage that begins late");
        assert_eq!(seconds(&|nth| nth < 100 && nth % 2 == 1), Some(10.0), "one of two replicas");
        assert_eq!(seconds(&|nth| nth > 100), None);
    }

    #[test]
    fn a_control_run_may_be_noisy_but_must_not_have_an_outage() {
        let unreliable = |fails: &dyn Fn(u64) -> bool| is_unreliable(&series(200, fails).iter().collect::<Vec<_>>());
        assert!(!unreliable(&|nth| nth % 40 < 2));
        assert!(unreliable(&|nth| nth > 180) && unreliable(&|nth| nth % 4 == 0) && unreliable(&|_| true));
    }
}
