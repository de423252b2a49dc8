//! Ownership checks: whether this cluster may change a libvirt resource.
//! Both the libvirt client and the fake call `check_owner` before every change.

use ktcw_model::host::HostError;
use ktcw_model::host::Owner;
use ktcw_model::plan::is_disk;
use ktcw_model::spec::NodeName;

/// The volume that holds the ownership mark as JSON. It is informational: ownership follows from the pool's path.
pub(crate) const MARK_VOLUME: &str = "ktcw-mark.json";

/// Whether a volume in the cluster's pool was created for the cluster, judged by its name: the mark, a node's disk, an unfinished
/// copy of one, or a console log (also rotated by virtlogd). Users may have put other files into the pool.
pub fn is_cluster_volume(volume: &str, owner: &Owner) -> bool {
    let being_copied = volume.strip_prefix('.').and_then(|rest| rest.strip_suffix(".part"));
    volume == MARK_VOLUME || is_disk(volume) || being_copied.is_some_and(is_disk) || is_console_log(volume, owner)
}

/// Whether the name is `CLUSTER-NODE.console.log`, optionally followed by the number of a rotation.
fn is_console_log(volume: &str, owner: &Owner) -> bool {
    let Some((domain, suffix)) = volume.split_once(".console.log") else { return false };
    let Some(node) = domain.strip_prefix(&format!("{}-", owner.cluster)) else { return false };
    let is_rotated = suffix.strip_prefix('.').is_some_and(|number| number.parse::<u8>().is_ok());
    NodeName::parse(node).is_ok() && (suffix.is_empty() || is_rotated)
}

/// Describes the owner of a resource for error messages.
pub fn describe_owner(owner: Option<&Owner>) -> String {
    match owner {
        None => "it was not created by ktcw-vm".to_owned(),
        Some(owner) if owner.state_dir.is_empty() => format!("it belongs to another cluster named {}", owner.cluster),
        Some(owner) => format!("it belongs to cluster {} in state directory {}", owner.cluster, owner.state_dir),
    }
}

/// Fails with `NotOurs` unless the resource carries the cluster's mark. Call it only for resources that exist.
pub(crate) fn check_owner(kind: &'static str, name: &str, found: Option<&Owner>, ours: &Owner) -> Result<(), HostError> {
    match found {
        Some(owner) if ours.owns(owner) => Ok(()),
        other => Err(HostError::NotOurs { kind, name: name.to_owned(), whose: describe_owner(other) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::spec::ClusterName;
    use uuid::Uuid;

    fn owner(cluster: &str, instance: u128, state_dir: &str) -> Owner {
        Owner {
            cluster: ClusterName::parse(cluster).expect("name"),
            instance: Uuid::from_u128(instance),
            state_dir: state_dir.to_owned(),
        }
    }

    #[test]
    fn cluster_volumes_are_recognised_by_name() {
        let ours = owner("lab", 1, "/home/a/lab");
        let console = crate::libvirt::xml::console_volume("lab-worker-12");
        for name in [
            MARK_VOLUME,
            "controller-0-root.qcow2",
            "worker-12-seed.iso",
            "controller-2-etcd.qcow2",
            "worker-1-volumes.qcow2",
            ".controller-0-root.qcow2.part",
            &console,
            &format!("{console}.0"),
        ] {
            assert!(is_cluster_volume(name, &ours), "{name}");
        }
        for name in [
            "holiday.qcow2",
            "root.qcow2",
            "my-controller-0-root.qcow2",
            "controller-0-root.qcow2.bak",
            "controller-00-root.qcow2",
            "holiday.part",
            ".holiday.qcow2.part",
            "lab-2-worker-12.console.log",
            "lab-worker-12.console.log.txt",
            "lost+found",
        ] {
            assert!(!is_cluster_volume(name, &ours), "{name}");
        }
    }

    #[test]
    fn only_the_same_instance_of_the_same_cluster_is_the_owner() {
        let ours = owner("lab", 1, "/home/a/lab");
        assert!(check_owner("domain", "lab-worker-0", Some(&owner("lab", 1, "/moved")), &ours).is_ok());
        let mut messages = Vec::new();
        for found in
            [None, Some(owner("lab", 2, "/home/b/lab")), Some(owner("other", 1, "/home/a/other")), Some(owner("lab", 2, ""))]
        {
            let error = check_owner("domain", "lab-worker-0", found.as_ref(), &ours).expect_err("foreign");
            assert!(matches!(error, HostError::NotOurs { .. }), "{error}");
            messages.push(error.to_string());
        }
        insta::assert_snapshot!(messages.join("\n"));
    }
}
