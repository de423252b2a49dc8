//! Errors that say whose they are. The verdict depends on that: only the application's own failures can be a FAIL.

use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_model::sanitize::one_line;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// Who is responsible for a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Blame {
    /// What the drill tests: the user's application, or the cluster.
    Application,
    /// ktcw-vm, its connections, or this host.
    KtcwVm,
    /// The drill file, its commands or its client.
    User,
}

/// Something that went wrong in a drill, and who is responsible for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// Only a failure of the application can make a run a FAIL.
    pub blame: Blame,
    /// What happened. It is saved in reports, so it must not have secrets.
    pub message: String,
    /// The last lines that a command of the user has printed. They may repeat a password, so only the terminal gets them.
    #[serde(skip)]
    pub output: String,
}

impl From<FaultError> for Failure {
    fn from(error: FaultError) -> Failure {
        match error.cause {
            Cause::Ours => Failure::ours(error),
            Cause::User | Cause::NotApplicable => Failure::user(error),
            Cause::Unhealthy | Cause::Defect => Failure::application(error),
        }
    }
}

impl Failure {
    /// A failure of what the drill tests; see [`Blame::Application`].
    pub fn application(message: impl Display) -> Failure {
        Failure { blame: Blame::Application, message: message.to_string(), output: String::new() }
    }

    /// A failure that says nothing about the application; see [`Blame::KtcwVm`].
    pub fn ours(message: impl Display) -> Failure {
        Failure { blame: Blame::KtcwVm, ..Failure::application(message) }
    }

    /// A mistake that the author of the drill must correct; see [`Blame::User`].
    pub fn user(message: impl Display) -> Failure {
        Failure { blame: Blame::User, ..Failure::application(message) }
    }

    /// Returns the same failure, with words that say where it happened.
    pub fn during(self, what: impl Display) -> Failure {
        Failure { message: format!("{what}: {}", self.message), ..self }
    }

    /// Adds up to eight last lines of a command's output.
    pub fn with_output(self, output: &[u8]) -> Failure {
        let lines: Vec<String> = String::from_utf8_lossy(output).lines().rev().take(8).map(one_line).collect();
        Failure { output: lines.iter().rev().map(|line| format!("\n    {line}")).collect(), ..self }
    }

    /// The message, followed by the command's output. That may have secrets, so this is only for the terminal.
    pub fn with_its_output(&self) -> String {
        format!("{}{}", self.message, self.output)
    }
}
