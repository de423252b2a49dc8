//! The errors of faults say whose they are, because a drill's verdict depends on that.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// The later a cause is in this list, the more it says against the application or the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// ktcw-vm, its connections, or this host.
    Ours,
    /// The drill file or the command line is wrong.
    User,
    /// On this cluster, the fault would prove nothing, or destroy the user's work.
    NotApplicable,
    /// The target is not in the state that the fault needs. An earlier fault may explain that, so it is no finding by itself.
    Unhealthy,
    /// The target has refused or failed to do what it must, although it had its time.
    Defect,
}

/// Why a fault could not be planned, injected, proven or repaired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
pub struct FaultError {
    /// Whose fault it is. Callers decide by this, not by the message.
    pub cause: Cause,
    /// For the user, such as "failed to kill pod db-0: its containers have already ended".
    pub message: String,
}

impl FaultError {
    /// An error of ktcw-vm, its connections or this host; see [`Cause::Ours`].
    pub fn ours(message: impl Display) -> FaultError {
        FaultError { cause: Cause::Ours, message: message.to_string() }
    }

    /// The drill asks for something impossible; see [`Cause::User`].
    pub fn user(message: impl Display) -> FaultError {
        FaultError { cause: Cause::User, message: message.to_string() }
    }

    /// The fault would prove nothing here, or destroy the user's work; see [`Cause::NotApplicable`].
    pub fn not_applicable(message: impl Display) -> FaultError {
        FaultError { cause: Cause::NotApplicable, message: message.to_string() }
    }

    /// The target is not in the state that the fault needs; see [`Cause::Unhealthy`].
    pub fn unhealthy(message: impl Display) -> FaultError {
        FaultError { cause: Cause::Unhealthy, message: message.to_string() }
    }

    /// The target has failed to do what it must; see [`Cause::Defect`].
    pub fn defect(message: impl Display) -> FaultError {
        FaultError { cause: Cause::Defect, message: message.to_string() }
    }

    /// Adds the act that has failed, such as "kill pod db-0".
    pub fn performing(self, act: impl Display) -> FaultError {
        FaultError { message: format!("failed to {act}: {self}"), ..self }
    }

    /// Adds the claim that could not be checked, such as "pod db-0 is gone".
    pub fn checking(self, claim: impl Display) -> FaultError {
        FaultError { message: format!("cannot check whether {claim}: {self}"), ..self }
    }
}
