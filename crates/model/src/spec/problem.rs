//! What the validation of a specification reports.

use std::fmt;

/// An invalid setting. The message says what would be valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The flag without its dashes. The key in the config file has the same name.
    pub field: &'static str,
    /// What is wrong. It is printed after the flag's name.
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--{}: {}", self.field, self.message)
    }
}
