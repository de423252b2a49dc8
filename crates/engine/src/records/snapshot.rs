//! The record of a snapshot: name, parent, the cluster state it can be restored to, and the etcd members at that time.
//! Does not know whether the VMs still have the snapshot; see `parts`.

use jiff::Timestamp;
use ktcw_adapters::libvirt::HostFacts;
use ktcw_health::ObservedMember;
use ktcw_model::digest::sha256_hex;
use ktcw_model::dilation::Dilation;
use ktcw_model::plan::Plan;
use ktcw_model::spec::versions::VersionSpec;
use ktcw_model::spec::{HostName, NodeName};
use ktcw_model::suggest::did_you_mean;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The name of a snapshot, which matches `[a-z0-9][a-z0-9._-]{0,39}`. It is also used in file names and in libvirt.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

impl Name {
    /// Validates a name such as `before-upgrade`.
    ///
    /// # Errors
    /// A message with the rules if `text` does not match the pattern of [`Name`].
    pub fn parse(text: &str) -> Result<Name, String> {
        let is_letter_or_digit = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        let has_valid_characters =
            text.starts_with(is_letter_or_digit) && text.chars().all(|c| is_letter_or_digit(c) || "._-".contains(c));
        if has_valid_characters && text.len() <= 40 {
            return Ok(Name(text.to_owned()));
        }
        let shown: String = text.chars().take(40).collect();
        Err(format!(
            "{shown:?} is not a valid snapshot name; accepted: up to 40 of a-z, 0-9, '.', '_' and '-', starting with a letter or digit"
        ))
    }

    /// The name as it was given. It is safe as a file name: it has no slash, and does not start with a dot.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        Name::parse(&text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        name.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Only a complete snapshot can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The save is running or was interrupted, so some VMs may lack their part.
    Making,
    /// Every VM has saved its part.
    #[serde(rename = "whole")]
    Complete,
    /// The deletion is running or was interrupted.
    Removing,
}

/// Whose snapshot it is. Names and notes do not tell, because the user can choose any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keeper {
    /// It has the user's work, and stays until the user deletes it.
    User,
    /// ktcw-vm has made it for itself, and deletes or replaces it when that is due.
    Program,
}

/// What must be the same for a restore, because saved VM memory works only with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compatibility {
    /// Digest of the plan's JSON in hex. It detects the changes that no other field shows.
    pub plan_sha256: String,
    /// Identifies the VM image on which the root disks are based.
    pub image_key: String,
    /// Digest in hex of the kernel that the VMs boot: the user's, or else the image's.
    pub kernel_sha256: String,
    /// QEMU's version, which must match exactly. It is compared only if `qemu_of_hosts` is empty.
    pub qemu_version: String,
    /// The factor by which the VMs' clocks run slower than the host's.
    pub time_dilation: Dilation,
    /// The QEMU version of each host, if the cluster runs on other hosts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub qemu_of_hosts: BTreeMap<HostName, String>,
    /// Nodes in the snapshot.
    pub nodes: BTreeSet<NodeName>,
    /// A restore returns the cluster to these versions, see `SnapshotRecord::restored_plan`.
    #[serde(default, skip_serializing_if = "VersionSpec::is_default")]
    pub versions: VersionSpec,
}

impl Compatibility {
    /// The current values, to store with a new snapshot or to compare with those of an old one.
    pub fn of(plan: &Plan, facts: &HostFacts) -> Compatibility {
        // A plan has only strings, numbers and lists, so this cannot fail.
        let text = serde_json::to_vec(plan).unwrap_or_default();
        let image = &plan.resolved.image;
        let kernel = plan.resolved.kernel.as_ref().map_or(&image.kernel_sha256, |kernel| &kernel.sha256);
        Compatibility {
            plan_sha256: sha256_hex(&text),
            image_key: image.key.clone(),
            kernel_sha256: kernel.clone(),
            time_dilation: plan.resolved.dilation,
            versions: plan.spec.versions.clone(),
            qemu_version: facts.qemu_version.clone(),
            qemu_of_hosts: facts
                .members
                .iter()
                .map(|(host, member)| (host.clone(), member.libvirt.qemu_version.clone()))
                .collect(),
            nodes: plan.nodes.iter().map(|node| node.name.clone()).collect(),
        }
    }

    /// Lists the reasons why a snapshot with these values cannot be restored into `now`. There are none if it can.
    pub fn differs(&self, now: &Compatibility) -> Vec<String> {
        let mut reasons = Vec::new();
        reasons.extend(describe_change("the image", &self.image_key, &now.image_key));
        reasons.extend(describe_change("the kernel", &self.kernel_sha256, &now.kernel_sha256));
        reasons.extend(describe_change("the time dilation", &self.time_dilation.to_string(), &now.time_dilation.to_string()));
        if self.qemu_of_hosts.is_empty() {
            reasons.extend(describe_change("QEMU", &self.qemu_version, &now.qemu_version));
        }
        for (host, recorded) in &self.qemu_of_hosts {
            if let Some(current) = now.qemu_of_hosts.get(host) {
                reasons.extend(describe_change(&format!("QEMU on {host}"), recorded, current));
            }
        }
        let (added, removed) = self.moved(now);
        reasons.extend(removed.iter().map(|node| format!("{node} was removed since")));
        reasons.extend(added.iter().map(|node| format!("{node} was added since")));
        if self.versions != now.versions {
            reasons.push("it has other versions of Kubernetes or etcd".to_owned());
        }
        // A changed image, kernel or node also changes the plan; do not report that twice.
        if reasons.is_empty() && self.plan_sha256 != now.plan_sha256 {
            reasons.push("the cluster's nodes, their sizes or their settings have changed since the snapshot".to_owned());
        }
        reasons
    }

    /// Nodes that were added since, and nodes that were removed since.
    pub(crate) fn moved(&self, now: &Compatibility) -> (Vec<NodeName>, Vec<NodeName>) {
        let added = now.nodes.difference(&self.nodes).cloned().collect();
        let removed = self.nodes.difference(&now.nodes).cloned().collect();
        (added, removed)
    }
}

/// Says how a value has changed, if it has. Digests are abbreviated.
fn describe_change(what: &str, then: &str, now: &str) -> Option<String> {
    (then != now).then(|| format!("{what} changed from {then:.12} to {now:.12}"))
}

/// What the cluster's directory stores about a snapshot of all VMs. Their memory and disks are kept by libvirt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRecord {
    /// The name, which each VM's snapshot in libvirt has too.
    pub name: Name,
    /// The state is stored before a save or deletion touches the VMs, so that an interrupted one is recognized.
    pub state: State,
    /// A free-text description, if one was given.
    pub note: Option<String>,
    /// Whose snapshot it is, if that was recorded. See [`SnapshotRecord::is_ours`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeper: Option<Keeper>,
    /// This computer's time just before the VMs were suspended.
    pub taken: Timestamp,
    /// The snapshot that was saved or restored last before this one.
    pub parent: Option<Name>,
    /// The cluster and its hosts at the time of the save. A restore compares them with the current ones.
    pub fits: Compatibility,
    /// etcd members right before the save; a member that did not answer is missing.
    pub members: BTreeMap<NodeName, ObservedMember>,
    /// Checks that did not pass and were accepted with --force.
    pub accepted: Vec<String>,
    /// Upper bound of the time between the first and the last suspend, in microseconds of real time.
    pub skew_at_most_us: u64,
    /// How long the VMs were suspended, in milliseconds of real time.
    pub stood_ms: u64,
    /// By how much the disks grew, in bytes.
    pub bytes: u64,
    /// Host memory that each VM used, in MiB.
    pub resident_mib: BTreeMap<NodeName, u64>,
}

impl SnapshotRecord {
    /// Whether ktcw-vm has made the snapshot for itself, and so may delete or replace it.
    pub fn is_ours(&self) -> bool {
        match self.keeper {
            Some(keeper) => keeper == Keeper::Program,
            None => self.note.as_ref().is_some_and(|note| is_our_wording(self.name.as_str(), note)),
        }
    }

    /// The cluster's plan after a restore.
    pub fn restored_plan(&self, current: &Plan) -> Plan {
        current.with_versions(self.fits.versions.clone())
    }

    /// Record of a snapshot that is about to be taken.
    pub fn begun(
        name: Name,
        fits: Compatibility,
        members: BTreeMap<NodeName, ObservedMember>,
        taken: Timestamp,
    ) -> SnapshotRecord {
        SnapshotRecord {
            name,
            state: State::Making,
            note: None,
            keeper: None,
            taken,
            parent: None,
            fits,
            members,
            accepted: Vec::new(),
            skew_at_most_us: 0,
            stood_ms: 0,
            bytes: 0,
            resident_mib: BTreeMap::new(),
        }
    }
}

/// Whether a name and a note are a pair that ktcw-vm writes. Only that identifies our snapshot if its record names no keeper.
fn is_our_wording(name: &str, note: &str) -> bool {
    match name {
        "golden" => note == "as up left it",
        "before-drills" => note == "the setups of drills start here",
        "failed-run" => note == "the state after a failed run, until its control run has ended",
        _ if let Some(lab) = name.strip_prefix("lab-") => note.strip_prefix("before lab ") == Some(lab),
        _ if let Some(digest) = name.strip_prefix("drill-") => {
            let is_setup = note.starts_with("drill ") && note.ends_with(" starts here");
            digest.chars().all(|c| c.is_ascii_hexdigit()) && (is_setup || note == "before-drills with your loaded images")
        }
        _ => name.starts_with("upgrade-from-") && note.starts_with("before the upgrade to Kubernetes "),
    }
}

/// Warns that the existing snapshots cannot be restored after nodes are added or removed. Returns `None` if there are none.
/// `except` names a snapshot that is renewed automatically, if it is ours.
pub(crate) fn invalidation_warning(records: &[SnapshotRecord], except: Option<&str>) -> Option<String> {
    let is_renewed = |record: &SnapshotRecord| record.is_ours() && Some(record.name.as_str()) == except;
    let complete = records.iter().filter(|record| record.state == State::Complete && !is_renewed(record));
    let names: Vec<&str> = complete.map(|record| record.name.as_str()).collect();
    match names.as_slice() {
        [] => None,
        [one] => Some(format!("1 snapshot can no longer be restored after this change: {one}")),
        all => Some(format!("{} snapshots can no longer be restored after this change: {}", all.len(), all.join(", "))),
    }
}

/// The complete snapshot of that name, or a message that lists the existing ones.
pub(crate) fn chosen<'a>(records: &'a [SnapshotRecord], name: &Name) -> Result<&'a SnapshotRecord, String> {
    let complete = || records.iter().filter(|record| record.state == State::Complete);
    complete().find(|record| record.name == *name).ok_or_else(|| {
        let known: Vec<&str> = complete().map(|record| record.name.as_str()).collect();
        match known.as_slice() {
            [] => format!("there is no snapshot {name}; the cluster has none"),
            [one] => format!("there is no snapshot {name}; existing: {one}"),
            known => {
                let suggestion = did_you_mean(name.as_str(), known.iter().copied());
                format!("there is no snapshot {name}; existing: {}{suggestion}", known.join(", "))
            }
        }
    })
}

/// Records in tree order, each with its depth: children after their parents, siblings by age. A record whose parent does not exist is a
/// root.
pub fn tree(records: &[SnapshotRecord]) -> Vec<(usize, &SnapshotRecord)> {
    let names: BTreeSet<&Name> = records.iter().map(|record| &record.name).collect();
    let mut children: BTreeMap<Option<&Name>, Vec<&SnapshotRecord>> = BTreeMap::new();
    for record in records {
        let parent = record.parent.as_ref().filter(|parent| names.contains(parent) && **parent != record.name);
        children.entry(parent).or_default().push(record);
    }
    children.values_mut().for_each(|list| list.sort_by_key(|record| record.taken));
    let mut order = Vec::new();
    let mut stack: Vec<(usize, &SnapshotRecord)> =
        children.remove(&None).into_iter().flatten().rev().map(|root| (0, root)).collect();
    while let Some((depth, record)) = stack.pop() {
        order.push((depth, record));
        stack.extend(children.remove(&Some(&record.name)).into_iter().flatten().rev().map(|child| (depth + 1, child)));
    }
    order
}

/// Joins node names for a message: `worker-1, worker-2`.
pub fn listed(nodes: &[NodeName]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
