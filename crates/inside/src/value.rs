//! What the bytes of a value in etcd mean.

use crate::object::Object;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ktcw_model::sanitize::one_line;
use serde::Serialize;

const ENCRYPTED: &[u8] = b"k8s:enc:";
const PROTOBUF: &[u8] = b"k8s\0";
const CBOR: &[u8] = &[0xd9, 0xd9, 0xf7];

/// How a value is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Encoding {
    /// Most built-in objects are stored like this.
    Protobuf,
    /// Custom resources and their definitions are stored like this.
    Json,
    /// A feature gate makes the API server store custom resources like this.
    Cbor,
    /// The API server has encrypted the object.
    Encrypted,
    /// The value is no object.
    Plain,
}

/// A decoded value.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// The value is a Kubernetes object.
    Object(Box<Object>),
    /// Only an API server with this key can read the value.
    Encryption {
        /// The cipher, such as `secretbox`.
        provider: String,
        /// The key's name in the API server's encryption configuration.
        key: String,
    },
    /// The value is text.
    Text(String),
    /// The value is neither an object nor text, and is given in base64.
    Base64(String),
    /// The value looks like an object, but Kubernetes' codecs reject it for this reason.
    Undecodable(String),
}

impl Content {
    pub(crate) fn object(&self) -> Option<&Object> {
        match self {
            Content::Object(object) => Some(object),
            _ => None,
        }
    }

    pub(crate) fn of_json(json: serde_json::Value) -> Content {
        Content::Object(Box::new(Object::new(json)))
    }
}

/// Recognizes a value as the API server does, by its first bytes. There is no content if it takes Kubernetes' codecs to read it.
pub(crate) fn recognize(bytes: &[u8]) -> (Encoding, Option<Content>) {
    if let Some(envelope) = bytes.strip_prefix(ENCRYPTED) {
        return (Encoding::Encrypted, Some(encryption(envelope)));
    }
    if bytes.starts_with(PROTOBUF) {
        return (Encoding::Protobuf, None);
    }
    if bytes.starts_with(CBOR) {
        return (Encoding::Cbor, None);
    }
    match (serde_json::from_slice::<serde_json::Value>(bytes), str::from_utf8(bytes)) {
        (Ok(json), _) if json["kind"].is_string() => (Encoding::Json, Some(Content::of_json(json))),
        (_, Ok(text)) => (Encoding::Plain, Some(Content::Text(text.to_owned()))),
        _ => (Encoding::Plain, Some(Content::Base64(BASE64.encode(bytes)))),
    }
}

/// Reads `PROVIDER:VERSION:KEY:`, which the ciphertext follows.
fn encryption(envelope: &[u8]) -> Content {
    let mut fields = envelope.splitn(4, |byte| *byte == b':').map(|field| one_line(&String::from_utf8_lossy(field)));
    Content::Encryption { provider: fields.next().unwrap_or_default(), key: fields.nth(1).unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    #[test]
    fn each_encoding_is_recognized() {
        let seen = |bytes: &[u8]| json!(recognize(bytes));
        assert_eq!(seen(b"k8s\0\x0a\x09"), json!(["protobuf", null]));
        assert_eq!(seen(b"\xd9\xd9\xf7\xa0"), json!(["cbor", null]));
        assert_eq!(seen(br#"{"kind":"Cake"}"#), json!(["json", { "object": { "kind": "Cake" } }]));
        assert_eq!(seen(b"[1]"), json!(["plain", { "text": "[1]" }]));
        assert_eq!(seen(b"\xff"), json!(["plain", { "base64": "/w==" }]));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_encrypted_value_shows_its_key_and_none_of_its_ciphertext(ciphertext: Vec<u8>) {
            let seen = recognize(&[b"k8s:enc:secretbox:v1:key1:", &ciphertext[..]].concat());
            prop_assert_eq!(json!(seen), json!(["encrypted", { "encryption": { "provider": "secretbox", "key": "key1" } }]));
        }
    }
}
