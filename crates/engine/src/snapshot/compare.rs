//! Compares the etcd members with those a snapshot recorded: ids, terms, revisions, and content at the same revision.
//! A member that does not answer is unknown, never equal.

use ktcw_health::ObservedMember;
use ktcw_model::event::Verdict;
use ktcw_model::spec::NodeName;
use serde::Serialize;
use std::collections::BTreeMap;

/// Result of comparing one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Compared {
    pub(crate) node: NodeName,
    pub(crate) verdict: Verdict,
    pub(crate) message: String,
}

/// Compares each recorded member with its present state. The hashes in `now` must be taken at the revision of `then`.
pub(crate) fn compare(
    then: &BTreeMap<NodeName, ObservedMember>,
    now: &BTreeMap<NodeName, Result<ObservedMember, String>>,
) -> Vec<Compared> {
    let mut compared = Vec::new();
    for (node, recorded) in then {
        let (verdict, message) = match now.get(node) {
            None => (Verdict::Unknown, "not checked".to_owned()),
            Some(Err(why)) => (Verdict::Unknown, why.clone()),
            Some(Ok(current)) => judge(recorded, current),
        };
        compared.push(Compared { node: node.clone(), verdict, message });
    }
    compared
}

/// A member passes if it has the same ID, neither its term nor its revision went back, and its content at the recorded revision
/// is the same. After a compaction, the content cannot be compared.
fn judge(then: &ObservedMember, now: &ObservedMember) -> (Verdict, String) {
    let mut wrong = Vec::new();
    if now.id != then.id {
        wrong.push(format!("member id changed from {} to {}", then.id, now.id));
    }
    if now.term < then.term {
        wrong.push(format!("term went back from {} to {}", then.term, now.term));
    }
    if now.revision < then.revision {
        wrong.push(format!("revision went back from {} to {}", then.revision, now.revision));
    }
    let comparable = now.hashed == then.hashed && now.compacted == then.compacted;
    if comparable && now.hash != then.hash {
        wrong.push(format!("hash at revision {} changed from {:x} to {:x}", then.hashed, then.hash, now.hash));
    }
    if !wrong.is_empty() {
        return (Verdict::Fail, wrong.join("; "));
    }
    let term = match now.term - then.term {
        0 => format!("term {}", now.term),
        more => format!("term {} → {} ({more} elections since)", then.term, now.term),
    };
    let leader = if now.leader == then.leader { "same leader" } else { "another leader" };
    let hash = if comparable {
        format!("same hash at revision {}", then.hashed)
    } else {
        format!("hash at revision {} not comparable after a compaction", then.hashed)
    };
    (Verdict::Pass, format!("member {}, {term}, {leader}, revision {} → {}, {hash}", now.id, then.revision, now.revision))
}
