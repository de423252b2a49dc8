//! The faults and targets of the built-in drills, as inputs for tests.

use crate::choose::Request;
use std::collections::BTreeMap;

pub fn built_in() -> Result<Vec<Request>, toml::de::Error> {
    let mut file: BTreeMap<String, Vec<Request>> = toml::from_str(include_str!("../../drill/src/file/catalogue.toml"))?;
    Ok(file.remove("drill").unwrap_or_default())
}

pub fn find(name: &str) -> Option<Request> {
    built_in().ok()?.into_iter().find(|request| request.name == name)
}
