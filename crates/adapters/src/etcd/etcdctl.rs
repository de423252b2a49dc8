//! Runs `etcdctl` on a node, and reads its answers.

use super::json::{MembersAnswer, StatusAnswer};
use super::{Member, Status};
use serde::Deserialize;
use std::net::Ipv4Addr;

/// Why the output of `etcdctl` is not the expected answer.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    /// The output is not the expected JSON. It may be an error message of etcdctl.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The list of endpoints is empty.
    #[error("no status in the answer")]
    NoStatus,
    /// The answer has no members.
    #[error("the member list is empty")]
    NoMembers,
}

/// Returns a script that runs `etcdctl` on a controller against the member at `endpoint`, with the node's own client certificate.
pub fn script(endpoint: Ipv4Addr, arguments: &str) -> String {
    format!("{}\nexec etcdctl {arguments}\n", environment(endpoint))
}

/// The line that sets the environment of `etcdctl`, for scripts that call it more than once.
pub(crate) fn environment(endpoint: Ipv4Addr) -> String {
    format!(
        "export ETCDCTL_ENDPOINTS=https://{endpoint}:2379 ETCDCTL_CACERT=/etc/etcd/pki/ca.pem \
         ETCDCTL_CERT=/etc/etcd/pki/client.pem ETCDCTL_KEY=/etc/etcd/pki/client-key.pem"
    )
}

/// Reads the output of `etcdctl endpoint status -w json` for one endpoint.
pub fn parse_status(output: &str) -> Result<Status, ParseError> {
    #[derive(Deserialize)]
    struct Endpoint {
        #[serde(rename = "Status")]
        status: StatusAnswer,
    }
    let endpoints: Vec<Endpoint> = serde_json::from_str(output.trim())?;
    endpoints.into_iter().next().map(|endpoint| endpoint.status.into()).ok_or(ParseError::NoStatus)
}

/// Reads the output of `etcdctl member list -w json`.
pub fn parse_members(output: &str) -> Result<Vec<Member>, ParseError> {
    let answer: MembersAnswer = serde_json::from_str(output.trim())?;
    let members: Vec<Member> = answer.into();
    if members.is_empty() { Err(ParseError::NoMembers) } else { Ok(members) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::Id;

    fn status(leader: u64) -> String {
        format!(
            r#"[{{"Endpoint":"https://x:2379","Status":{{"header":{{"cluster_id":1,"member_id":7,"revision":42,"raft_term":3}},"version":"3.6.16","dbSize":4096,"leader":{leader},"raftIndex":9,"raftTerm":3}}}}]"#
        )
    }

    #[test]
    fn a_member_is_the_leader_if_it_reports_its_own_id_as_leader() {
        assert_eq!(parse_status(&status(7)).map(|status| status.is_leader()).ok(), Some(true));
        assert_eq!(parse_status(&status(8)).map(|status| status.is_leader()).ok(), Some(false));
    }

    #[test]
    fn output_without_a_status_is_rejected() {
        assert!(parse_status("[]").is_err() && parse_status("Error: context deadline exceeded").is_err());
    }

    #[test]
    fn member_ids_have_64_bits() {
        let text = r#"{"header":{"cluster_id":14841639068965178418,"member_id":1,"raft_term":2},"members":[
            {"ID":10501334649042878790,"name":"controller-0","peerURLs":["https://192.168.77.11:2380"],"clientURLs":["x"]},
            {"ID":1,"peerURLs":["https://192.168.77.14:2380"],"isLearner":true}]}"#;
        let members = parse_members(text).expect("a list");
        assert_eq!((members[0].id, members[0].learner, members[1].learner), (Id(10_501_334_649_042_878_790), false, true));
        assert!(members[1].name.is_empty());
        assert!(parse_members("{}").is_err() && parse_members("Error: x").is_err());
    }

    #[test]
    fn the_endpoint_is_set_in_the_environment_only() {
        let script = script(Ipv4Addr::new(10, 0, 0, 1), "member list -w json");
        assert!(script.contains("ETCDCTL_ENDPOINTS=https://10.0.0.1:2379 ") && !script.contains("--endpoints"), "{script}");
    }
}
