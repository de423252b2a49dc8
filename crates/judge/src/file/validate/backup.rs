//! Refuses the keys that do not go together with `[backup]`.

use crate::file::drill::{Drill, Expect};

/// Returns one line for each problem. A drill without a backup has none.
pub(super) fn problems(drill: &Drill) -> Vec<String> {
    if drill.backup.is_none() {
        return Vec::new();
    }
    let mut problems = Vec::new();
    if drill.client.is_none() {
        problems.push("only a [client] can tell whether the data is back; add one");
    }
    if drill.fault.is_some() || !drill.then.is_empty() {
        problems.push("it has its own steps; move fault, target, hold and [[then]] to another drill file");
    }
    if drill.rpo().is_some() {
        problems.push("it must have every write from before its start, and may lack all later ones; remove client.rpo");
    }
    if drill.expect != Expect::default() || drill.load.api {
        problems.push("a drill of a backup does not judge etcd; remove expect and load.api");
    }
    problems.into_iter().map(|problem| format!("backup: {problem}")).collect()
}
