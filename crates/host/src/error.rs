//! The one error of this crate.

use std::fmt;

/// A requirement that this computer does not meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unmet {
    /// What is missing, or what has failed.
    pub message: String,
    /// What the user can do about it.
    pub hint: String,
}

impl Unmet {
    pub(crate) fn new(message: impl Into<String>, hint: impl Into<String>) -> Unmet {
        Unmet { message: message.into(), hint: hint.into() }
    }
}

impl fmt::Display for Unmet {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.message)
    }
}

impl std::error::Error for Unmet {}
