//! Names of clusters, hosts and nodes. They contain only `[a-z0-9-]`, so they need no escaping in XML, YAML, systemd units,
//! file names or DNS.

use crate::suggest::nearest;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Accepts `[a-z][a-z0-9-]{0,30}`, not ending in `-`.
fn label(text: &str, what: &str, example: &str) -> Result<String, String> {
    let mut chars = text.chars();
    let starts_with_letter = chars.next().is_some_and(|c| c.is_ascii_lowercase());
    let rest_is_valid = chars.all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    if starts_with_letter && rest_is_valid && text.len() <= 31 && !text.ends_with('-') {
        return Ok(text.to_owned());
    }
    let shown: String = text.chars().take(40).collect();
    let dots = if text.chars().count() > 40 { "…" } else { "" };
    Err(format!(
        "{shown:?}{dots} is not a {what}; accepted: a lower-case letter, then up to 30 of a-z, 0-9 and '-', not ending in '-' \
         (for example \"{example}\")"
    ))
}

/// A cluster's name: `[a-z][a-z0-9-]{0,30}`, not ending in `-`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterName(String);

impl ClusterName {
    /// The name of a cluster whose user has chosen none.
    pub const DEFAULT: &str = "ktcw";

    /// Accepts the text as it is, without trimming it or changing its case.
    ///
    /// # Errors
    /// If `text` does not match the pattern of [`ClusterName`], a message for the user that describes valid names.
    pub fn parse(text: &str) -> Result<Self, String> {
        label(text, "cluster name", "lab-2").map(Self)
    }

    /// The name as text, which needs no escaping in XML, a shell or a path.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for ClusterName {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<ClusterName> for String {
    fn from(name: ClusterName) -> String {
        name.0
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name of a physical host or of a zone, with the same rules as a cluster's name. It need not be a DNS name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
#[derive(schemars::JsonSchema)]
#[schemars(with = "String", inline)]
pub struct HostName(String);

impl HostName {
    /// Accepts the text as it is, without trimming it or changing its case.
    ///
    /// # Errors
    /// If `text` does not match the pattern of [`ClusterName`], a message for the user that describes valid names.
    pub fn parse(text: &str) -> Result<Self, String> {
        label(text, "valid name", "nuc1").map(Self)
    }

    /// The name as text, which needs no escaping in XML, a shell or a path.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for HostName {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs an etcd member. The first `control_planes` controllers also run the control plane.
    Controller,
    /// Runs pods, but neither etcd nor the control plane.
    Worker,
}

impl Role {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Role::Controller => "controller",
            Role::Worker => "worker",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A node's name: `controller-<index>` or `worker-<index>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[derive(schemars::JsonSchema)]
#[schemars(with = "String", inline)]
pub struct NodeName {
    role: Role,
    index: u8,
}

impl NodeName {
    pub(crate) fn new(role: Role, index: u8) -> Self {
        Self { role, index }
    }
    /// The name `controller-<index>`. No such node has to exist.
    pub fn controller(index: u8) -> Self {
        Self::new(Role::Controller, index)
    }
    /// The name `worker-<index>`. No such node has to exist.
    pub fn worker(index: u8) -> Self {
        Self::new(Role::Worker, index)
    }
    /// The part before the dash.
    pub fn role(&self) -> Role {
        self.role
    }
    /// The number after the dash. Each role counts from 0, and removed nodes can leave gaps.
    pub fn index(&self) -> u8 {
        self.index
    }
    /// Accepts names such as `controller-0` and `worker-12`.
    ///
    /// # Errors
    /// A message for the user if the role is unknown, or if the index is missing, above 255 or has leading zeros.
    /// For a likely typo, it suggests a name.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_exact(text).ok_or_else(|| {
            let shown: String = text.chars().take(40).collect();
            let suggestion = Self::closest(text).map_or_else(String::new, |name| format!("; did you mean {name}?"));
            format!("{shown:?} is not a node name; accepted: controller-<n> or worker-<n>{suggestion}")
        })
    }

    /// The inverse of `Display`. It accepts no other spelling of the index, such as `01` or `+1`.
    fn parse_exact(text: &str) -> Option<Self> {
        let (role, digits) = text.split_once('-')?;
        let role = match role {
            "controller" => Role::Controller,
            "worker" => Role::Worker,
            _ => return None,
        };
        let index: u8 = digits.parse().ok()?;
        (index.to_string() == digits).then(|| Self::new(role, index))
    }

    /// The name to suggest for a mistyped role or a missing dash.
    fn closest(text: &str) -> Option<Self> {
        let word = text.trim_end_matches(|c: char| c.is_ascii_digit());
        let index: u8 = text.strip_prefix(word)?.parse().ok()?;
        let role = nearest(word.trim_end_matches('-'), [Role::Controller, Role::Worker].map(Role::as_str))?;
        let role = if role == Role::Worker.as_str() { Role::Worker } else { Role::Controller };
        // No suggestion for a number with leading zeros: the number itself may be the mistake.
        (text == format!("{word}{index}")).then(|| Self::new(role, index))
    }
}

impl TryFrom<String> for NodeName {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<NodeName> for String {
    fn from(name: NodeName) -> String {
        name.to_string()
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}-{}", self.role, self.index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_names_contain_only_safe_characters() {
        for good in ["k", "ktcw", "lab-2", "a23456789012345678901234567890b"] {
            assert!(ClusterName::parse(good).is_ok(), "{good}");
        }
        let long = "a".repeat(300);
        let mut messages = Vec::new();
        for bad in ["", "2lab", "Lab", "a/b", "../x", "é", "a_b", "a b", "a-", "$(x)", &long, "a234567890123456789012345678901b"]
        {
            let message = ClusterName::parse(bad).expect_err(bad);
            assert!(message.len() < 300, "long input is truncated");
            messages.push(message);
        }
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn only_valid_node_names_parse() {
        for name in [NodeName::controller(0), NodeName::worker(49)] {
            assert_eq!(NodeName::parse(&name.to_string()), Ok(name));
        }
        for bad in ["controller", "controller-", "controller-01", "worker--1", "node-0", "worker-256", "worker-1/../x"] {
            assert!(NodeName::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn node_names_can_be_padded_to_a_column_width() {
        assert_eq!(format!("{:<12}|{}", NodeName::worker(0), NodeName::worker(0)), "worker-0    |worker-0");
    }

    #[test]
    fn a_mistyped_node_name_gets_a_suggestion() {
        for (text, suggestion) in [("controler-0", "controller-0"), ("wroker-12", "worker-12"), ("controller1", "controller-1")] {
            assert_eq!(NodeName::closest(text), Some(NodeName::parse(suggestion).expect(suggestion)), "{text}");
        }
        for text in ["node-1", "master-0", "controller-01", "worker-256", "controller-0;reboot", "controller-", "é-1", "7", ""] {
            assert!(NodeName::parse(text).is_err() && NodeName::closest(text).is_none(), "{text}");
        }
        let messages = ["controler-0", "node-1"].map(|text| NodeName::parse(text).expect_err(text));
        insta::assert_snapshot!(messages.join("\n"));
    }
}
