//! The faults and targets of the built-in drills, as inputs for tests.

use crate::choose::TargetRequest;
use std::collections::BTreeMap;

pub(crate) fn built_in() -> Result<Vec<TargetRequest>, toml::de::Error> {
    let mut file: BTreeMap<String, Vec<TargetRequest>> = toml::from_str(include_str!("../../judge/src/file/catalogue.toml"))?;
    Ok(file.remove("drill").unwrap_or_default())
}

pub(crate) fn find(name: &str) -> Option<TargetRequest> {
    built_in().ok()?.into_iter().find(|request| request.name == name)
}
