//! Stores a blind incident as base64, so that a look at the file, a search or a support bundle does not give it away by accident.

use super::Open;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{DeserializeOwned, Error as _};
use serde::ser::Error as _;
use serde::{Deserialize as _, Deserializer, Serialize, Serializer};
use serde_json::Value;

pub(super) fn serialize<L: Serialize, S: Serializer>(open: &Option<Open<L>>, to: S) -> Result<S::Ok, S::Error> {
    match open {
        Some(open) if open.is_blind() => to.serialize_str(&STANDARD.encode(serde_json::to_vec(open).map_err(S::Error::custom)?)),
        _ => open.serialize(to),
    }
}

pub(super) fn deserialize<'de, L: DeserializeOwned, D: Deserializer<'de>>(from: D) -> Result<Option<Open<L>>, D::Error> {
    let open = match Value::deserialize(from)? {
        Value::String(sealed) => serde_json::from_slice(&STANDARD.decode(sealed).map_err(D::Error::custom)?),
        plain => serde_json::from_value(plain),
    };
    open.map_err(D::Error::custom)
}
