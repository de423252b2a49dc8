//! Parsers for single option values. clap puts the option and the value before their messages.

use clap::builder::{PathBufValueParser, TypedValueParser};
use ktcw_lab::tour;
use ktcw_model::input_file::expand_home;
use ktcw_model::spec::parse_number;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "use a whole number".to_owned())
}

/// A number or a size among the settings of a cluster. `spec` checks its range later, together with the other settings.
pub(crate) fn setting(name: &'static str) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync + 'static {
    move |text| parse_number(name, text)
}

/// A path that may start with `~`, which shells leave as it is in `--option=~/path`.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| expand_home(&path))
}

/// A number within `range`.
pub(crate) fn count<T: TryFrom<u64>>(text: &str, range: RangeInclusive<u64>) -> Result<T, String> {
    let number = text.parse().ok().filter(|number| range.contains(number)).and_then(|number| T::try_from(number).ok());
    number.ok_or_else(|| format!("use {} to {}", range.start(), range.end()))
}

/// The number of a tour step.
pub(crate) fn tour_step(text: &str) -> Result<u16, String> {
    count(text, 1..=tour::steps().map_or(u64::from(u16::MAX), |steps| steps.len() as u64))
}

pub(crate) fn duration(text: &str) -> Result<Duration, &'static str> {
    text.parse::<jiff::SignedDuration>()
        .ok()
        .and_then(|time| time.try_into().ok())
        .ok_or("accepted: a time such as 90s, 30m or 2h")
}

/// A time, or a range of times, of at most a day.
pub(crate) fn delay(text: &str) -> Result<RangeInclusive<Duration>, &'static str> {
    const ACCEPTED: &str = "accepted: a time or a range of up to 24h, such as 10m or 5m-20m";
    let (from, to) = text.split_once(['-', '–']).unwrap_or((text, text));
    let (from, to) = duration(from.trim()).ok().zip(duration(to.trim()).ok()).ok_or(ACCEPTED)?;
    if from <= to && to <= Duration::from_hours(24) { Ok(from..=to) } else { Err(ACCEPTED) }
}

/// One of the variants of an enum, which the help lists.
pub(crate) fn one_of<T>() -> impl TypedValueParser<Value = T>
where
    T: strum::VariantNames + std::str::FromStr<Err = strum::ParseError> + Clone + Send + Sync + 'static,
{
    clap::builder::PossibleValuesParser::new(T::VARIANTS).try_map(|name| name.parse())
}

pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| "use an IP address and a port, e.g. 127.0.0.1:6443 or [::1]:6443".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_lab::tour;

    #[test]
    fn an_invalid_count_is_answered_with_the_range() {
        assert_eq!(count::<u8>("50", 1..=50), Ok(50));
        let error = count::<u8>("0", 1..=50).expect_err("too small");
        for bad in ["51", "256", "-1", "x", ""] {
            assert_eq!(count::<u8>(bad, 1..=50), Err(error.clone()), "{bad}");
        }
        insta::assert_snapshot!(error);
        let steps = tour::steps().expect("steps").len();
        for bad in ["0", "99", "x"] {
            assert_eq!(tour_step(bad), Err(count::<u16>("0", 1..=steps as u64).expect_err("too small")), "{bad}");
        }
        assert_eq!(tour_step("1"), Ok(1));
    }

    #[test]
    fn an_invalid_setting_is_answered_with_its_range() {
        let errors = ["etcd", "controller-mem", "cpus"].map(|name| {
            assert_eq!(setting(name)("99"), Ok(99), "{name}: its range is checked later");
            setting(name)("x").expect_err(name)
        });
        insta::assert_snapshot!(errors.join("\n"));
    }

    #[test]
    fn an_address_needs_a_port() {
        assert!(address("127.0.0.1:6443").is_ok() && address("[::1]:80").is_ok());
        for bad in ["6443", "127.0.0.1", "localhost:80", ""] {
            assert!(address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_size_is_converted_to_the_unit_of_its_setting() {
        assert_eq!(setting("root-disk")("20GiB"), Ok(20));
        assert_eq!(setting("worker-mem")("2GiB"), Ok(2048));
        assert!(setting("workers")("2GiB").is_err());
    }
}
