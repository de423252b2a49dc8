//! References in a drill file: `${NAME}` for an environment variable, and `${secret:NAME/KEY}` for a value in a Kubernetes
//! Secret.

use ktcw_fault::model::selector::is_dns_name;
use ktcw_model::sanitize::one_line;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

/// The values of Secrets, by the name of the Secret and then by key. A Secret outside the drill's main namespace is called
/// `NAME.NAMESPACE`.
pub type SecretData = BTreeMap<String, BTreeMap<String, Vec<u8>>>;

/// Looks up a reference. The error says why it has no value.
pub type Lookup<'a> = &'a dyn Fn(Reference) -> Result<Vec<u8>, String>;

/// The text between `${` and `}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reference<'a> {
    /// The name of an environment variable of this process.
    Variable(&'a str),
    /// The name of a Secret, and one of its keys.
    Secret(&'a str, &'a str),
}

impl fmt::Display for Reference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reference::Variable(name) => write!(f, "${{{name}}}"),
            Reference::Secret(name, key) => write!(f, "${{secret:{name}/{key}}}"),
        }
    }
}

impl Reference<'_> {
    fn parse(text: &str) -> Option<Reference<'_>> {
        let Some(path) = text.strip_prefix("secret:") else { return is_word(text, "_").then_some(Reference::Variable(text)) };
        let (name, key) = path.split_once('/')?;
        (is_dns_name(name) && is_word(key, "_-.")).then_some(Reference::Secret(name, key))
    }

    /// Its value, which may have any bytes.
    ///
    /// # Errors
    /// The variable is not set, or the Secret or its key does not exist. The message lists those that do.
    pub fn resolve(self, secrets: &SecretData) -> Result<Vec<u8>, String> {
        match self {
            Reference::Variable(name) => {
                std::env::var(name).map(String::into_bytes).map_err(|_| format!("the environment variable {name} is not set"))
            }
            Reference::Secret(name, key) => {
                let Some(values) = secrets.get(name) else {
                    // Helm keeps each release in a Secret, which would clutter the list.
                    let names = secrets.keys().filter(|name| !name.starts_with("sh.helm."));
                    return Err(format!("there is no Secret {name}; Secrets: {}", list(names)));
                };
                values
                    .get(key)
                    .cloned()
                    .ok_or_else(|| format!("Secret {name} has no key {key}; its keys: {}", list(values.keys())))
            }
        }
    }

    /// Returns the value of a variable, but a placeholder for a Secret, because none exists before the setup.
    ///
    /// # Errors
    /// The variable is not set.
    pub fn resolve_before_setup(self) -> Result<Vec<u8>, String> {
        match self {
            Reference::Variable(_) => self.resolve(&SecretData::new()),
            Reference::Secret(..) => placeholder(self),
        }
    }
}

/// Whether a text has only ASCII letters, digits and the characters in `punctuation`, and is not empty.
fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Lists names for an error message.
fn list<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let names: Vec<&str> = names.map(String::as_str).collect();
    if names.is_empty() { "none".to_owned() } else { one_line(&names.join(", ")) }
}

/// One key of a Secret, as a reference names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretKey {
    /// `NAME`, or `NAME.NAMESPACE` outside the drill's main namespace.
    pub secret: String,
    /// The key within that Secret.
    pub key: String,
}

impl SecretKey {
    /// Its value, if the Secret exists and has the key.
    pub fn value_in<'a>(&self, secrets: &'a SecretData) -> Option<&'a Vec<u8>> {
        secrets.get(&self.secret)?.get(&self.key)
    }
}

/// Whether a value is a certificate or a key in PEM (RFC 7468), which drivers read from a file.
pub fn is_pem(value: &[u8]) -> bool {
    String::from_utf8_lossy(value).contains("-----BEGIN ")
}

/// Runs an expansion, and returns a remark for a failed login if one of its values ends in a line break. That is what
/// `echo | base64` leaves in a Secret. A server's start script usually drops it, and a driver does not.
pub fn line_break_remark(expansion: impl FnOnce(Lookup), secrets: &SecretData) -> Option<String> {
    let remark = RefCell::new(None);
    expansion(&|reference| {
        let value = reference.resolve(secrets)?;
        // A file may end in one, and a whole URL is trimmed.
        let is_affected = !is_pem(&value) && !String::from_utf8_lossy(&value).contains("://");
        if is_affected && matches!(value.last(), Some(b'\n' | b'\r')) {
            remark.replace(Some(format!("the value of {reference} ends in a line break, which the server may have dropped")));
        }
        Ok(value)
    });
    remark.into_inner()
}

/// A value that is valid wherever a reference is. Whether the real one exists is not a property of the file.
pub(super) fn placeholder(_: Reference) -> Result<Vec<u8>, String> {
    Ok(b"any:value".to_vec())
}

/// Replaces each reference, and adds its value to `secrets`.
pub fn expand(text: &str, lookup: Lookup, secrets: &mut Vec<String>) -> Result<String, String> {
    const SYNTAX: &str = "write a reference as ${VARIABLE} or ${secret:NAME/KEY}";
    let mut parts = text.split("${");
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (inner, rest) = part.split_once('}').ok_or(SYNTAX)?;
        let inner = percent_decode_str(inner).decode_utf8_lossy();
        let reference = Reference::parse(&inner).ok_or(SYNTAX)?;
        let value = String::from_utf8_lossy(&lookup(reference)?).into_owned();
        expanded += &format!("{value}{rest}");
        secrets.push(value);
    }
    Ok(expanded)
}

/// Like `expand`, for a part of a URL: the values are percent-encoded.
pub fn expand_in_url(text: &str, lookup: Lookup, secrets: &mut Vec<String>) -> Result<String, String> {
    let encoded = |reference: Reference| Ok(percent_encode(&lookup(reference)?, NON_ALPHANUMERIC).to_string().into_bytes());
    expand(text, &encoded, secrets)
}

/// Percent-encodes the `:` and `/` in references, so that they do not split the URL that has them. `expand` accepts the result.
pub(super) fn escape_for_url(url: &str) -> String {
    let mut parts = url.split("${");
    let mut escaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        escaped += "${";
        match part.split_once('}') {
            Some((inner, rest)) => escaped += &format!("{}}}{rest}", inner.replace(':', "%3A").replace('/', "%2F")),
            None => escaped += part,
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, String> {
        let secrets = SecretData::from([("db".to_owned(), [("root.password".to_owned(), b"a/@ ${B}\xff\n".to_vec())].into())]);
        expand_in_url(&escape_for_url(text), &|reference| reference.resolve(&secrets), &mut Vec::new())
    }

    #[test]
    fn a_value_may_have_any_bytes() {
        assert_eq!(expanded("me:${secret:db/root.password}@db").as_deref(), Ok("me:a%2F%40%20%24%7BB%7D%FF%0A@db"));
    }

    #[test]
    fn the_error_lists_what_exists() {
        assert_eq!(expanded("${secret:web/password}"), Err("there is no Secret web; Secrets: db".to_owned()));
        assert_eq!(expanded("${secret:db/password}"), Err("Secret db has no key password; its keys: root.password".to_owned()));
        for malformed in ["${secret:db}", "${secret:db/}", "${secret:/key}", "${}", "${A"] {
            assert!(expanded(malformed).is_err_and(|why| why.starts_with("write a reference")), "{malformed}");
        }
    }

    #[test]
    fn only_a_password_that_ends_in_a_line_break_gets_a_remark() {
        let remark = |value: &str| {
            let secrets = SecretData::from([("db".to_owned(), [("word".to_owned(), value.as_bytes().to_vec())].into())]);
            line_break_remark(|lookup| drop(expand("${secret:db/word}", lookup, &mut Vec::new())), &secrets)
        };
        let text = remark("sesame\n").expect("a remark");
        assert!(text.contains("${secret:db/word} ends in a line break") && !text.contains("sesame"));
        for harmless in ["sesame", "se\nsame", "-----BEGIN CERTIFICATE-----\n", "redis://db\n"] {
            assert_eq!(remark(harmless), None, "{harmless}");
        }
    }
}
