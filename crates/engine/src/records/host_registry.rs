//! The hosts that `host add` has recorded, in `hosts.toml` of the state directory. A cluster names its hosts; this file says how to
//! reach them, so a new address or key changes no plan.

use super::adoptions;
use crate::error::OpError;
use crate::error::reason::Reason;
use ktcw_adapters::hosts::{HostEntry, HostKey};
use ktcw_model::host::Owner;
use ktcw_model::secret::Secret;
use ktcw_model::spec::HostName;
use ktcw_model::suggest::did_you_mean;
use ktcw_state::Listed;
use ktcw_state::{ClusterDir, StoreError, files, shared};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

const FILE: &str = "hosts.toml";

/// The content of `hosts.toml`, which all clusters of a state directory share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Registry {
    /// The `[[host]]` tables. [`Self::edit`] stores them sorted by name.
    #[serde(default, rename = "host")]
    pub hosts: Vec<HostEntry>,
    /// What must be deleted from lost hosts if they come back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<Abandoned>,
}

/// VMs that a cluster has left on a lost host. They are still there if the host comes back, even after `down`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Abandoned {
    /// Identifies the host, which may come back under another name.
    pub host_key: HostKey,
    /// The mark that the cluster's objects have in that host's libvirt.
    pub owner: Owner,
    /// How often the cluster had been adopted. A host that knows of more adoptions has joined the cluster again.
    pub adoptions: u32,
}

impl Abandoned {
    /// The record for a cluster that gives up `host` now, with the cluster's current number of adoptions.
    pub fn new(dir: &ClusterDir, host: &HostEntry) -> Abandoned {
        Abandoned { host_key: host.host_key.clone(), owner: dir.owner(), adoptions: adoptions::count(dir) }
    }
}

impl Registry {
    /// Parses the text of `hosts.toml`. An empty text has no hosts.
    ///
    /// # Errors
    /// The parser's message for invalid TOML, an unknown or missing key, or an invalid value.
    pub fn parse(text: &str) -> Result<Registry, String> {
        ktcw_model::toml_file::parse(text).map_err(|error| error.to_string())
    }

    /// The TOML text that [`Self::parse`] reads.
    ///
    /// # Errors
    /// The serializer's message if TOML cannot represent a value, such as a path that is not UTF-8.
    pub fn to_text(&self) -> Result<String, String> {
        toml::to_string(self).map_err(|error| error.to_string())
    }

    /// Reads `hosts.toml`. The registry is empty if the file does not exist.
    ///
    /// # Errors
    /// `Reason::Damaged` if the file cannot be parsed. `Kind::Failed` if it cannot be read, or other users have access to it.
    pub fn load(state_dir: &Path) -> Result<Registry, OpError> {
        let path = state_dir.join(FILE);
        let text = files::if_exists(files::read_secret(&path)).map_err(StoreError::from)?;
        Registry::parse(text.as_ref().map_or("", Secret::expose)).map_err(|why| {
            OpError::failed(why).context(path.display()).reason(Reason::Damaged).hint("correct the file, or delete the entry")
        })
    }

    /// Changes the file atomically.
    ///
    /// # Errors
    /// The file cannot be locked, read, parsed or replaced. It then has either the old or the new content, never a part.
    pub fn edit(state_dir: &Path, change: impl FnOnce(&mut Registry)) -> Result<(), OpError> {
        ktcw_state::ensure_state_dir(state_dir)?;
        shared::edit(&state_dir.join(FILE), |text| {
            let mut registry = Registry::parse(text)?;
            change(&mut registry);
            registry.hosts.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(Some(Secret::new(registry.to_text()?)))
        })?;
        Ok(())
    }

    /// The entry of that name, drained or not. [`Self::get`] turns a missing one into an error for the user.
    pub fn find(&self, name: &HostName) -> Option<&HostEntry> {
        self.hosts.iter().find(|entry| entry.name == *name)
    }

    /// Like `find`, for a host that must be registered.
    ///
    /// # Errors
    /// `Reason::NotFound`. The error suggests a similar name, and says how to add the host.
    pub fn get(&self, name: &HostName) -> Result<&HostEntry, OpError> {
        self.find(name).ok_or_else(|| {
            let suggestion = did_you_mean(name.as_str(), self.hosts.iter().map(|entry| entry.name.as_str()));
            OpError::usage(format!("there is no host {name}{suggestion}"))
                .reason(Reason::NotFound)
                .hint(format!("ktcw-vm host list; to add it: ktcw-vm host add {name} qemu+ssh://root@{name}/system"))
        })
    }

    /// Adds the entry, or replaces the one with the same name.
    pub fn put(&mut self, entry: HostEntry) {
        self.hosts.retain(|other| other.name != entry.name);
        self.hosts.push(entry);
    }
}

/// Creates the directory for the files that `ssh` needs. Its name has a dot, so it is not a cluster's.
///
/// # Errors
/// `Kind::Failed` if this directory or the state directory cannot be created, or is not safe to use.
pub fn ensure_ssh_dir(state_dir: &Path) -> Result<PathBuf, OpError> {
    ktcw_state::ensure_state_dir(state_dir)?;
    let dir = state_dir.join("hosts.d");
    files::ensure_dir(&dir).map_err(StoreError::from)?;
    Ok(dir)
}

/// Writes the host's pinned key and its wrapper for `ssh` to `dir`, unless they are up to date.
///
/// # Errors
/// `Kind::Failed` if a file cannot be written. Each file is replaced atomically.
pub fn write_ssh_files(entry: &HostEntry, dir: &Path) -> Result<(), OpError> {
    for (path, text, mode) in entry.ssh_files(dir) {
        if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            files::write_atomic(&path, text.as_bytes(), mode).map_err(StoreError::from)?;
        }
    }
    Ok(())
}

/// The clusters that run on other hosts, for commands that rely on knowing every user of a host.
///
/// # Errors
/// `Kind::Failed` if the state directory cannot be listed, or a cluster in it cannot be read. That cluster may use any host.
pub fn placed_clusters(state_dir: &Path) -> Result<Vec<ClusterDir>, OpError> {
    let mut placed = Vec::new();
    for Listed { name, opened } in ktcw_state::list(state_dir)? {
        let dir = opened.map_err(|error| {
            let error = OpError::from(error);
            error.context(format!("cannot tell which hosts cluster {name} uses"))
        })?;
        if dir.spec().placement.is_some() {
            placed.push(dir);
        }
    }
    Ok(placed)
}

/// Like [`placed_clusters`], but leaves out those that cannot be read.
///
/// # Errors
/// `Kind::Failed` if the state directory itself cannot be listed.
pub fn readable_placed_clusters(state_dir: &Path) -> Result<Vec<ClusterDir>, OpError> {
    let readable = ktcw_state::list(state_dir)?.into_iter().filter_map(|listed| listed.opened.ok());
    Ok(readable.filter(|dir| dir.spec().placement.is_some()).collect())
}

/// Whether the cluster's placement lists the host, even if the host is lost or has no nodes.
pub fn uses_host(dir: &ClusterDir, host: &HostName) -> bool {
    dir.spec().placement.as_ref().is_some_and(|placement| placement.hosts.contains_key(host))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::libvirt::fake::entry;

    #[test]
    fn entries_are_kept_by_name() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(Registry::load(dir.path()).expect("no file"), Registry::default());
        for host in [entry("b", 1), entry("a", 2), entry("b", 3)] {
            Registry::edit(dir.path(), |registry| registry.put(host)).expect("saved");
        }
        let registry = Registry::load(dir.path()).expect("readable");
        assert_eq!(registry.hosts, [entry("a", 2), entry("b", 3)]);
    }

    #[test]
    fn a_typo_in_the_file_is_an_error() {
        let registry = Registry { hosts: vec![entry("a", 2), entry("b", 3)], ..Registry::default() };
        assert!(Registry::parse(&format!("{}power_off = \"true\"\n", registry.to_text().expect("TOML"))).is_err());
    }

    #[test]
    fn a_cluster_that_cannot_be_read_may_use_any_host() {
        let place = tempfile::tempdir().expect("a directory");
        let spec = ktcw_model::plan::samples::spread(3, 0, &["a", "b", "c"]);
        let (dir, _lock) = ClusterDir::create(place.path(), &spec, "up", jiff::Timestamp::now()).expect("created");
        assert_eq!(placed_clusters(place.path()).expect("readable").len(), 1);
        std::fs::write(dir.path().join("cluster.json"), "{").expect("written");
        assert!(placed_clusters(place.path()).expect_err("damaged").message.contains(spec.name.as_str()));
        assert!(readable_placed_clusters(place.path()).expect("listed").is_empty());
    }
}
