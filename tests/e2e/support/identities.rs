//! Identities that VMs could share by mistake if they start from the same memory image.

use super::rig::Rig;
use std::collections::BTreeSet;

/// Prints one value on each line. The journal has its own copy of both IDs.
const IDENTITY: &str = r#"set -eu
echo "machine ID $(cat /etc/machine-id)"
echo "boot ID $(cat /proc/sys/kernel/random/boot_id)"
echo "host key $(ssh-keyscan -q -t ed25519 127.0.0.1)"
echo "random $(head -c 16 /dev/urandom | base64)"
journalctl --sync
journalctl --lines 1 --output json | jq -r '"journal machine ID \(._MACHINE_ID)", "journal boot ID \(._BOOT_ID)"'
"#;

pub(crate) fn of_vms(rig: &Rig, nodes: &[&str]) -> Vec<String> {
    let lines: Vec<String> = rig.on_each(nodes, IDENTITY).join("\n").lines().map(str::to_owned).collect();
    assert_eq!(lines.len(), nodes.len() * 6, "{lines:#?}");
    lines
}

/// The random identities of API servers, controller manager and scheduler.
pub(crate) fn lease_holders(rig: &Rig) -> Vec<String> {
    let leases = rig.run(&["kubectl", "get", "leases", "-n", "kube-system", "-o", "jsonpath={..holderIdentity}"]).exits(0).out;
    let holders: Vec<String> =
        leases.split_whitespace().filter_map(|holder| Some(holder.split_once('_')?.1.to_owned())).collect();
    assert!(holders.len() >= 3, "{leases}");
    holders
}

#[track_caller]
pub(crate) fn all_differ(values: Vec<String>) {
    let mut seen = BTreeSet::new();
    let shared: Vec<&String> = values.iter().filter(|value| !seen.insert(*value)).collect();
    assert!(shared.is_empty(), "shared: {shared:#?}");
}
