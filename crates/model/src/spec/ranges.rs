//! The ranges and defaults of the numeric settings.

use super::sizes::{self, GIB, MIB};
use super::{BASE_DISK_GIB, MAX_ETCD, MAX_WORKERS};
use crate::dilation::Dilation;
use std::fmt;

/// Range and default of a number.
pub(super) struct NumericSetting {
    pub(super) field: &'static str,
    pub(super) default: u64,
    pub(super) low: u64,
    pub(super) high: u64,
    pub(super) unit: Unit,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Count,
    Mib,
    Gib,
}

/// What follows a number in a message.
impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unit::Count => "",
            Unit::Mib => " MiB",
            Unit::Gib => " GiB",
        })
    }
}

impl NumericSetting {
    pub(super) fn accepted(&self) -> String {
        format!("{} to {}{}", self.low, self.high, self.unit)
    }
}

const fn numeric(field: &'static str, default: u64, low: u64, high: u64, unit: Unit) -> NumericSetting {
    NumericSetting { field, default, low, high, unit }
}

// Each setting has its field, default, minimum, maximum and unit. They are also used for the JSON schema of the config file.
pub(super) const WORKERS: NumericSetting = numeric("workers", 2, 0, MAX_WORKERS as u64, Unit::Count);
pub(super) const CONTROLLER_MEMORY: NumericSetting = numeric("controller-mem", 2048, 768, 65536, Unit::Mib);
pub(super) const WORKER_MEMORY: NumericSetting = numeric("worker-mem", 1024, 512, 65536, Unit::Mib);
pub(super) const CPUS: NumericSetting = numeric("cpus", 1, 1, 16, Unit::Count);
/// The default of `cpus` for an emulated worker. An emulated CPU is one thread of the host, and a boot after a power cut has work for two.
pub(crate) const EMULATED_WORKER_CPUS: u8 = 2;
pub(super) const ETCD_DISK: NumericSetting = numeric("etcd-disk", 2, 1, 64, Unit::Gib);
pub(super) const ROOT_DISK: NumericSetting = numeric("root-disk", BASE_DISK_GIB, BASE_DISK_GIB, 512, Unit::Gib);
pub(super) const VOLUME_DISK: NumericSetting = numeric("volume-disk", 10, 1, 512, Unit::Gib);
pub(super) const TIME_DILATION: NumericSetting = numeric("time-dilation", 1, 1, Dilation::MAX.factor() as u64, Unit::Count);
const NUMERIC_SETTINGS: [&NumericSetting; 8] =
    [&WORKERS, &CONTROLLER_MEMORY, &WORKER_MEMORY, &CPUS, &ETCD_DISK, &ROOT_DISK, &VOLUME_DISK, &TIME_DILATION];
pub(super) const ETCD_SIZES: &str = "1, 3, 5 or 7";

/// Describes the valid numbers for a flag or config key. Also used in errors about values that are not numbers.
pub fn accepted(field: &str) -> String {
    if let Some(setting) = find(field) {
        return setting.accepted();
    }
    match field {
        "etcd" => ETCD_SIZES.to_owned(),
        "control-planes" => format!("1 to {MAX_ETCD}, and at most the number of etcd members"),
        _ => "a whole number, for example 3".to_owned(),
    }
}

fn find(field: &str) -> Option<&'static NumericSetting> {
    NUMERIC_SETTINGS.into_iter().find(|setting| setting.field == field)
}

/// Whether the value of a flag or config key is a number or a size.
pub(super) fn is_numeric(field: &str) -> bool {
    find(field).is_some() || matches!(field, "etcd" | "control-planes")
}

/// Whether the value of a flag or config key may have a unit.
pub(super) fn is_size(field: &str) -> bool {
    find(field).is_some_and(|setting| setting.unit != Unit::Count)
}

/// Parses the value of a flag or config key into its own unit. Does not check the range.
///
/// # Errors
/// What the user can write instead.
pub fn parse_number(field: &str, text: &str) -> Result<u64, String> {
    if let Ok(number) = text.parse() {
        return Ok(number);
    }
    let (unit, example) = match find(field).map_or(Unit::Count, |setting| setting.unit) {
        Unit::Count => return Err(format!("use {}", accepted(field))),
        Unit::Mib => (MIB, "in whole MiB, such as 2048, 2048MiB or 2GiB"),
        Unit::Gib => (GIB, "in whole GiB, such as 20 or 20GiB"),
    };
    sizes::in_whole_units(text, unit).ok_or_else(|| format!("use {}, {example}", accepted(field)))
}
