//! The record of the faults that may be active, from which another process can repair them.

use crate::model::act::Act;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Records a fault before it is injected and removes it after the repair.
pub trait FaultLog: Send + Sync {
    /// Records a fault durably. Replaces an earlier record of the same run, because the targets may change before the injection.
    ///
    /// # Errors
    /// The record may not be durable, so the caller must not inject the fault.
    fn record(&self, fault: &Pending) -> Result<(), FaultLogError>;
    /// Removes the record of a run whose fault is repaired.
    ///
    /// # Errors
    /// The log cannot be written, so the fault may stay pending until the next repair.
    fn clear(&self, run: &str) -> Result<(), FaultLogError>;
    /// The faults that are recorded and not removed, from this process or one that died.
    ///
    /// # Errors
    /// The log cannot be read, or has a record that cannot be parsed. Whether a fault is active is then unknown.
    fn pending(&self) -> Result<Vec<Pending>, FaultLogError>;
}

/// A [`FaultLog`] could not be read or written, for example because the disk is full.
#[derive(Debug, thiserror::Error)]
#[error("cannot access the fault log {path}: {reason}")]
pub struct FaultLogError {
    /// The journal's file.
    pub path: String,
    /// The error and its causes, separated by colons.
    pub reason: String,
}

/// A fault that may be active.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The name of the run, which is the key in the fault log.
    pub run: String,
    /// The name of the drill, for messages.
    pub drill: String,
    /// The acts whose effect may last now. Only views read them; a repair does not need them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub in_effect: Vec<Act>,
    /// The acts that undo the fault, even if its injection was interrupted.
    pub repair: Vec<Act>,
    /// The acts that undo the preparation for the fault.
    pub tidy: Vec<Act>,
    /// When the fault ends, if `fault inject` has left it active on purpose. `run` is then its ID, and `drill` its description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<jiff::Timestamp>,
}

impl Pending {
    /// Whether a test still relies on it. After its time, as after a reboot of the host, it is a forgotten fault like any other.
    pub fn is_wanted(&self, now: jiff::Timestamp) -> bool {
        self.until.is_some_and(|until| until > now)
    }
}

impl fmt::Display for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.until {
            Some(_) => write!(f, "{} ({})", self.run, self.drill),
            None => write!(f, "drill {} (run {})", self.drill, self.run),
        }
    }
}

/// A fault log in memory, for tests and for clusters that end with the process.
#[derive(Default)]
pub struct MemoryLog(std::sync::Mutex<Vec<Pending>>);

impl MemoryLog {
    fn with<T>(&self, f: impl FnOnce(&mut Vec<Pending>) -> T) -> T {
        // A panic cannot leave the list half changed, so ignore the poisoning.
        f(&mut self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
    }
}

impl FaultLog for MemoryLog {
    fn record(&self, fault: &Pending) -> Result<(), FaultLogError> {
        self.with(|all| {
            all.retain(|earlier| earlier.run != fault.run);
            all.push(fault.clone());
        });
        Ok(())
    }
    fn clear(&self, run: &str) -> Result<(), FaultLogError> {
        self.with(|all| all.retain(|fault| fault.run != run));
        Ok(())
    }
    fn pending(&self) -> Result<Vec<Pending>, FaultLogError> {
        Ok(self.with(|all| all.clone()))
    }
}
