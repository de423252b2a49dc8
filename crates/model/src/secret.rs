//! A string type for private keys, kubeconfigs and other secrets. It deliberately does not implement `Serialize`.

pub mod encodings;
#[cfg(any(test, feature = "testing"))]
pub mod leak_tests;

use std::fmt;

/// A secret string. `Debug` and `Display` print `<redacted>`; dropping it overwrites the memory.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Takes over a `String` without copying it. A `&str` is copied, and only the copy is overwritten later.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }
    /// The secret itself. Never log or display it.
    pub fn expose(&self) -> &str {
        &self.0
    }
    /// Length of the content in bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }
    /// Tests for empty content without exposing it.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        // `black_box` discourages the compiler from removing a write to memory that is about to be freed.
        let mut bytes = std::mem::take(&mut self.0).into_bytes();
        bytes.fill(0);
        std::hint::black_box(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printing_a_secret_shows_only_a_placeholder() {
        let secret = Secret::new("hunter2");
        let printed = format!("{secret} {secret:?} {:?} {secret:>12}", Some(&secret));
        assert!(!printed.contains("hunter"), "{printed}");
        insta::assert_snapshot!(printed);
        assert_eq!((secret.expose(), secret.len()), ("hunter2", 7));
    }
}
