//! Decides what `up` does with the cluster that it finds.

/// What exists under the requested name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Found {
    /// Without a stored plan, no VM was created yet.
    pub has_plan: bool,
    /// The cluster was shut down with `down --keep-golden`.
    pub is_golden_only: bool,
    pub is_fork: bool,
    /// Why the golden snapshot does not give the requested cluster.
    pub restore_obstacle: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    Create,
    /// Keep the VMs, and make the missing changes.
    Update,
    /// Continue from the golden snapshot.
    Restore,
    /// Delete the cluster, then create it.
    Recreate {
        why: String,
    },
    /// This process has entered the fork's network namespace, which is deleted with the fork. It could not reach a new cluster.
    RefuseFork {
        why: String,
    },
}

pub(crate) fn decide(found: Found) -> Decision {
    match found {
        Found { has_plan: false, .. } => Decision::Create,
        Found { is_golden_only: false, .. } => Decision::Update,
        Found { restore_obstacle: None, .. } => Decision::Restore,
        Found { restore_obstacle: Some(why), is_fork: false, .. } => Decision::Recreate { why },
        Found { restore_obstacle: Some(why), is_fork: true, .. } => Decision::RefuseFork { why },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_that_is_shut_down_to_its_golden_snapshot_is_ever_replaced() {
        let why = || "another size".to_owned();
        for (has_plan, is_golden_only, is_fork, restore_obstacle, expected) in [
            (false, false, false, None, Decision::Create),
            (true, false, false, None, Decision::Update),
            (true, false, false, Some(why()), Decision::Update),
            (true, false, true, Some(why()), Decision::Update),
            (true, true, false, None, Decision::Restore),
            (true, true, true, None, Decision::Restore),
            (true, true, false, Some(why()), Decision::Recreate { why: why() }),
            (true, true, true, Some(why()), Decision::RefuseFork { why: why() }),
        ] {
            let found = Found { has_plan, is_golden_only, is_fork, restore_obstacle };
            assert_eq!(decide(found.clone()), expected, "{found:?}");
        }
    }
}
