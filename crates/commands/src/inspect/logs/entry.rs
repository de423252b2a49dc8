//! One journal entry, read from the JSON of journalctl.

use ktcw_adapters::ssh::Exit;
use ktcw_model::sanitize::{one_line, visible};
use ktcw_model::spec::NodeName;
use serde::Deserialize;

/// In the output of `journalctl -o json` all numbers are strings, and MESSAGE is an array of bytes if it is not text.
#[derive(Deserialize)]
pub(crate) struct JournaldEntry {
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    at: String,
    #[serde(rename = "_SYSTEMD_UNIT", default)]
    unit: String,
    #[serde(rename = "SYSLOG_IDENTIFIER", default)]
    identifier: String,
    #[serde(rename = "MESSAGE", default)]
    message: serde_json::Value,
}

/// One journal entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// Microseconds since the epoch, by the node's clock.
    pub at: u64,
    /// The node whose journal has it.
    pub node: NodeName,
    /// The systemd unit without `.service`, or the syslog identifier if there is no unit.
    pub unit: String,
    /// The message, made safe to print on a terminal.
    pub text: String,
}

impl Line {
    /// The memory that the line uses.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Line>() + self.unit.len() + self.text.len()
    }
}

/// Parses one line of `journalctl -o json`. Returns `None` if it is no entry.
pub(crate) fn parse(node: &NodeName, text: &str) -> Option<Line> {
    let entry: JournaldEntry = serde_json::from_str(text).ok()?;
    let unit = if entry.unit.is_empty() { entry.identifier.as_str() } else { entry.unit.trim_end_matches(".service") };
    let text = match entry.message {
        serde_json::Value::String(text) => text,
        serde_json::Value::Array(bytes) => {
            let bytes: Vec<u8> =
                bytes.iter().filter_map(serde_json::Value::as_u64).filter_map(|b| u8::try_from(b).ok()).collect();
            String::from_utf8_lossy(&bytes).into_owned()
        }
        _ => String::new(),
    };
    // Message and identifier may have control characters.
    Some(Line { at: entry.at.parse().ok()?, node: node.clone(), unit: one_line(unit), text: visible(&text) })
}

/// The message for a failed journalctl.
pub(crate) fn failed(node: &NodeName, exit: Exit, message: &str) -> String {
    if message.is_empty() { format!("{node}: journalctl failed ({exit:?})") } else { format!("{node}: journalctl: {message}") }
}
