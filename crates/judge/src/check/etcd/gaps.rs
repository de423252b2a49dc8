//! Statistics of a series of answers: the gaps between them, and percentiles of their latency.

use ktcw_fault::model::clock::{At, Gap};
use std::time::Duration;

/// All gaps between acknowledgements that overlap `[from, to]`. `acks` must be sorted. The first gap starts at the last
/// acknowledgement before `from`; the last one ends at `to`.
pub(crate) fn gaps(acks: &[At], from: At, to: At) -> Vec<Gap> {
    let before = acks.iter().copied().take_while(|ack| *ack <= from).last().unwrap_or(from);
    let inside = acks.iter().copied().filter(|ack| *ack > from && *ack < to);
    let times: Vec<At> = std::iter::once(before).chain(inside).chain([to]).collect();
    times.windows(2).map(|pair| Gap { from: pair[0], to: pair[1] }).collect()
}

/// The longest gap between acknowledgements. Its accuracy is the interval of the load plus one normal latency.
pub(crate) fn longest_gap(acks: &[At], from: At, to: At) -> Gap {
    let mut longest = Gap { from, to: from };
    for gap in gaps(acks, from, to) {
        if gap.length() > longest.length() {
            longest = gap;
        }
    }
    longest
}

/// The gaps that are longer than `limit`, in chronological order.
pub(crate) fn gaps_longer_than(acks: &[At], from: At, to: At, limit: Duration) -> Vec<Gap> {
    gaps(acks, from, to).into_iter().filter(|gap| gap.length() > limit).collect()
}

/// The smallest value that `percent` of the values do not exceed; zero if there are none. Sorts `values`.
pub fn percentile(values: &mut [Duration], percent: f64) -> Duration {
    values.sort_unstable();
    let rank = (percent / 100.0 * values.len() as f64).ceil() as usize;
    values.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> At {
        At(n * 1000)
    }

    #[test]
    fn the_longest_gap_starts_at_the_last_ack_before_the_fault() {
        let acks = [ms(0), ms(100), ms(200), ms(1400), ms(1500)];
        assert_eq!(longest_gap(&acks, ms(250), ms(1500)), Gap { from: ms(200), to: ms(1400) });
        // Nothing was acknowledged afterwards, so the gap lasts until the end.
        assert_eq!(longest_gap(&acks, ms(1450), ms(9000)).length(), Duration::from_millis(7500));
        assert_eq!(longest_gap(&[], ms(10), ms(20)).length(), Duration::from_millis(10));
        let gaps = |from, to| gaps_longer_than(&acks, ms(from), ms(to), Duration::from_millis(500)).len();
        assert_eq!(
            (gaps(0, 1500), gaps(250, 1500), gaps(1400, 1500)),
            (1, 1, 0),
            "a range that starts within a gap contains all of it"
        );
        assert_eq!(gaps(250, 9000), 2, "a gap that is still open at the end counts");
        assert_eq!(gaps_longer_than(&[], ms(10), ms(900), Duration::from_millis(500)), [Gap { from: ms(10), to: ms(900) }]);
    }

    #[test]
    fn a_percentile_is_one_of_the_values_or_zero() {
        let mut values: Vec<Duration> = (1..=100).rev().map(Duration::from_millis).collect();
        assert_eq!(percentile(&mut values, 50.0), Duration::from_millis(50));
        assert_eq!(percentile(&mut values, 99.0), Duration::from_millis(99));
        assert_eq!(percentile(&mut [], 99.0), Duration::ZERO);
    }
}
