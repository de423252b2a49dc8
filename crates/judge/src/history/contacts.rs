//! Which servers the client has reached. One that talks to the user's own database would pass every drill, and write into that database.

use crate::history::failure::Failure;
use ktcw_model::plural::examples;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The servers that have accepted a TCP connection of any copy of the client. Name servers do not count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Contacts {
    /// A pod, a Service or a node, other than the API.
    pub application: bool,
    /// Kubernetes' API.
    pub api: bool,
    /// `IP:PORT` of those outside the cluster, including this computer.
    pub outside: BTreeSet<String>,
    /// `IP:PORT` of the servers outside the cluster that the client was not allowed to reach.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub refused: BTreeSet<String>,
}

impl Contacts {
    /// Explains the refused connections, which a driver reports like any closed port. Returns `None` if there were none.
    pub fn refusal(&self) -> Option<String> {
        (!self.refused.is_empty()).then(|| {
            format!(
                "ktcw-vm refused the client's connection to {}, outside the cluster; if a server advertises this address, \
                 correct that, or else add it to client.allow_outside",
                examples(&Vec::from_iter(&self.refused))
            )
        })
    }

    /// Checks that the client has reached the application. The API counts only if the drill sets `through_api`.
    ///
    /// # Errors
    /// The user is to blame if nothing shows that the client has reached the application.
    pub fn check(&self, through_api: bool) -> Result<(), Failure> {
        if self.application || (self.api && through_api) {
            return Ok(());
        }
        Err(if !self.outside.is_empty() {
            let outside = examples(&Vec::from_iter(&self.outside));
            Failure::user(format!(
                "it has reached no pod, but {outside} outside the cluster; connect to the name of a Service instead"
            ))
        } else if self.api {
            Failure::user("it has reached only the API server; if it works with kubectl exec, set client.through_api = true")
        } else {
            Failure::user("it has answered without a connection to the cluster; connect to the name of a Service")
        })
    }
}
