//! The forms in which programs print a secret. Reports and support bundles search for all of them.

use crate::digest::hex;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// What most encoders of URLs escape (RFC 3986).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns a value in each encoding in which a program may print it: JSON, hexadecimal, URL encoding, and base64.
pub fn encodings(value: &[u8]) -> Vec<String> {
    [in_json(value), in_hex(value), in_urls(value), in_base64(value)].concat()
}

fn in_json(value: &[u8]) -> Vec<String> {
    let quoted = serde_json::Value::from(String::from_utf8_lossy(value)).to_string();
    let escaped = &quoted[1..quoted.len() - 1];
    // Go's JSON also escapes these.
    vec![escaped.replace('&', r"\u0026").replace('<', r"\u003c").replace('>', r"\u003e"), escaped.to_owned()]
}

fn in_hex(value: &[u8]) -> Vec<String> {
    vec![hex(value), hex(value).to_uppercase()]
}

fn in_urls(value: &[u8]) -> Vec<String> {
    let mut all = vec![form_urlencoded::byte_serialize(value).collect()];
    all.extend([NON_ALPHANUMERIC, RESERVED].map(|escaped| percent_encode(value, escaped).to_string()));
    all
}

fn in_base64(value: &[u8]) -> Vec<String> {
    let mut all = Vec::new();
    for engine in [STANDARD, URL_SAFE] {
        all.push(engine.encode(value));
        // Within longer data, such as `USER:PASSWORD`, a value has one of three alignments. Its ends share a character with their
        // neighbours.
        for offset in 0..3_usize {
            let encoded = engine.encode([&[0; 2][..offset], value].concat());
            all.extend(encoded.get((offset * 8).div_ceil(6)..(offset + value.len()) * 8 / 6).map(str::to_owned));
        }
    }
    all
}
