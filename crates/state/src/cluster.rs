//! A cluster's directory: its identity, specification and plan, and the paths of its keys, journal and reports.
//! Methods that write need a `&Lock`, so a command that forgets to take the lock does not compile.

use super::checked_json::{FORMAT, parse_json, read_json, write_json};
use super::files::{self, FileError, SECRET};
use super::journal::{self, History, Journal};
use super::lock::{self, Lock};
use super::parent_dir::ensure_parent;
use super::ssh::{self, SshKey, SshKeys};
use super::staging::{StagingKind, check_tree, finish_removals, remove_tree};
use super::{Class, StoreError, failpoint};
use crate::io_error;
use jiff::Timestamp;
use ktcw_model::host::Owner;
use ktcw_model::plan::Plan;
use ktcw_model::secret::Secret;
use ktcw_model::spec::{ClusterName, ClusterSpec, NodeName, RawSpec, validate_existing};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};
use uuid::Uuid;

pub(super) const METADATA: &str = "cluster.json";
pub(super) const PLAN: &str = "plan.json";
const JOURNAL: &str = "journal.jsonl";

/// The content of `cluster.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct ClusterMetadata {
    format: u32,
    name: ClusterName,
    instance: Uuid,
    created: Timestamp,
    spec: ClusterSpec,
    /// The URI of the libvirt connection that the cluster was created on, as libvirt resolved it.
    libvirt: Option<String>,
}

impl ClusterMetadata {
    /// Checks that the file describes cluster `name` and that its specification is valid. Later code trusts the specification.
    fn check(&self, file: &Path, name: &ClusterName) -> Result<(), StoreError> {
        if self.name != *name || self.spec.name != *name {
            return Err(StoreError::damaged(file, format!("it describes cluster {}", self.name)));
        }
        if let Err(problems) = validate_existing(&RawSpec::from(&self.spec), Some(&self.spec)) {
            let problems: Vec<String> =
                problems.iter().map(|problem| format!("{}: {}", problem.field, problem.message)).collect();
            return Err(StoreError::damaged(file, format!("spec: {}", problems.join("; "))));
        }
        Ok(())
    }
}

/// Parses the text of a `cluster.json` and returns its specification.
///
/// # Errors
/// [`StoreError::Damaged`] if the JSON, its checksum or the specification is invalid, or if it describes another cluster than `name`.
/// [`StoreError::Newer`] if its format is too new.
pub fn parse_spec(text: &str, name: &ClusterName) -> Result<ClusterSpec, StoreError> {
    let file = Path::new(METADATA);
    let metadata = parse_json::<ClusterMetadata>(file, text)?;
    metadata.check(file, name)?;
    Ok(metadata.spec)
}

/// Parses the text of a `plan.json`.
///
/// # Errors
/// [`StoreError::Damaged`] if the text is not a plan or has a wrong checksum, [`StoreError::Newer`] if its format is too new.
pub fn parse_plan(text: &str) -> Result<Plan, StoreError> {
    Ok(parse_json::<PlanFile<Plan>>(Path::new(PLAN), text)?.plan)
}

#[derive(Serialize, Deserialize)]
struct PlanFile<P> {
    format: u32,
    plan: P,
}

/// An opened cluster directory. Cheap to clone: it holds no open file.
///
/// # Read errors
/// Methods that load a JSON record return [`StoreError::File`] if the file cannot be read or is not private to this user,
/// [`StoreError::Damaged`] if its content or checksum is invalid, and [`StoreError::Newer`] if its format is too new.
///
/// # Write errors
/// Methods that take a [`Lock`] return [`StoreError::NotOurs`] and change nothing if it belongs to another cluster. Methods that write
/// return [`StoreError::File`] if a file or directory cannot be changed (see [`StoreError::is_full`]) or a directory is not private to
/// this user, and [`StoreError::Generate`] if a record cannot be serialized. A JSON record is replaced atomically: after an error, it
/// has either its old or its new content.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterDir {
    path: PathBuf,
    metadata: ClusterMetadata,
}

/// A cluster found by [`list`], or the reason why it cannot be opened.
#[derive(Debug)]
pub struct Listed {
    /// The cluster's name. It is taken from the directory, so it is also known for a damaged cluster.
    pub name: ClusterName,
    /// The result of [`ClusterDir::open`].
    pub opened: Result<ClusterDir, StoreError>,
}

/// The default state directory: `$XDG_STATE_HOME/ktcw-vm`, or `$HOME/.local/state/ktcw-vm`. Relative paths are ignored.
///
/// # Errors
/// [`StoreError::NoHome`] if neither value is an absolute path.
pub fn default_parent(xdg_state_home: Option<OsString>, home: Option<OsString>) -> Result<PathBuf, StoreError> {
    let absolute = |value: Option<OsString>| value.map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute(xdg_state_home).or_else(|| absolute(home).map(|home| home.join(".local/state")));
    state.map(|state| state.join("ktcw-vm")).ok_or(StoreError::NoHome)
}

/// All clusters in `parent`, sorted by name. Empty if `parent` does not exist.
///
/// # Errors
/// [`StoreError::File`] if `parent` cannot be listed. The error of a single cluster is in [`Listed::opened`] instead.
pub fn list(parent: &Path) -> Result<Vec<Listed>, StoreError> {
    let mut found = Vec::new();
    for entry in files::entries(parent)? {
        let entry = entry?;
        let Ok(name) = ClusterName::parse(&entry.file_name().to_string_lossy()) else { continue };
        if ClusterDir::exists(parent, &name) {
            found.push(Listed { opened: ClusterDir::open(parent, &name), name });
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

impl ClusterDir {
    /// Whether the cluster's directory has a `cluster.json`, readable or not.
    pub fn exists(parent: &Path, name: &ClusterName) -> bool {
        parent.join(name.as_str()).join(METADATA).symlink_metadata().is_ok()
    }

    /// Creates a cluster's directory and locks it. `command` is what the user typed; other processes see it while they wait.
    ///
    /// The directory is filled and locked under a temporary name and then renamed, so no other process can see it incomplete or take
    /// its lock first.
    ///
    /// # Errors
    /// [`StoreError::Exists`] if the cluster exists, also if another process has just created it. [`StoreError::NotOurs`] if anything
    /// else but an empty directory has its name. [`StoreError::File`] if `parent` is unsafe or cannot be written.
    pub fn create(parent: &Path, spec: &ClusterSpec, command: &str, now: Timestamp) -> Result<(ClusterDir, Lock), StoreError> {
        ensure_parent(parent)?;
        let path = parent.join(spec.name.as_str());
        if path.symlink_metadata().is_ok_and(|metadata| !metadata.is_dir()) {
            return Err(StoreError::NotOurs { path, why: "not a directory".to_owned() });
        }
        if ClusterDir::exists(parent, &spec.name) {
            return Err(StoreError::exists(parent, &spec.name));
        }
        finish_removals(parent)?;
        let metadata = ClusterMetadata {
            format: FORMAT,
            name: spec.name.clone(),
            instance: super::random_id(),
            created: now,
            spec: spec.clone(),
            libvirt: None,
        };
        let staged = parent.join(StagingKind::Creating.name(&metadata.name, metadata.instance));
        files::ensure_dir(&staged)?;
        for dir in ["pki", "ssh", "reports"] {
            files::ensure_dir(&staged.join(dir))?;
        }
        write_json(&staged.join(METADATA), &metadata)?;
        let lock = lock::take(&staged, command, Timestamp::now())?;
        failpoint(Class::File, "cluster/staged");
        // rename(2) replaces an empty directory and fails if the target is not empty.
        if let Err(source) = fs::rename(&staged, &path) {
            fs::remove_dir_all(&staged).map_err(|source| FileError::Io { action: "remove", path: staged.clone(), source })?;
            return Err(creation_error(parent, &spec.name, source));
        }
        files::sync_dir(parent)?;
        Ok((ClusterDir { path: path.clone(), metadata }, lock.renamed(path)))
    }

    /// Opens an existing cluster without locking it.
    ///
    /// # Errors
    /// [`StoreError::NoCluster`] if the directory does not exist, [`StoreError::File`] if it is not private to this user,
    /// [`StoreError::NotOurs`] if it has no `cluster.json`, and the [read errors](ClusterDir#read-errors) of that file.
    pub fn open(parent: &Path, name: &ClusterName) -> Result<ClusterDir, StoreError> {
        let path = parent.join(name.as_str());
        match files::check_dir(&path) {
            Err(error) if error.is_missing() => {
                return Err(StoreError::NoCluster { name: name.to_string(), parent: parent.to_owned() });
            }
            other => other?,
        }
        let file = path.join(METADATA);
        let Some(metadata) = read_json::<ClusterMetadata>(&file)? else {
            return Err(StoreError::NotOurs { path, why: format!("it has no {METADATA}") });
        };
        metadata.check(&file, name)?;
        Ok(ClusterDir { path, metadata })
    }

    /// The directory with the cluster's name in the state directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
    /// The cluster's name, which never changes and is also the name of its directory.
    pub fn name(&self) -> &ClusterName {
        &self.metadata.name
    }
    /// A random id, generated at creation. It distinguishes this cluster from an earlier one of the same name.
    pub fn instance(&self) -> Uuid {
        self.metadata.instance
    }

    /// The owner mark on everything that `up` creates in libvirt.
    pub fn owner(&self) -> Owner {
        Owner { cluster: self.name().clone(), instance: self.instance(), state_dir: self.path().display().to_string() }
    }
    /// When [`ClusterDir::create`] made the directory, which is before any VM existed.
    pub fn created(&self) -> Timestamp {
        self.metadata.created
    }
    /// The URI of the libvirt connection that the cluster was created on; `None` before its first resource is created.
    pub fn libvirt(&self) -> Option<&str> {
        self.metadata.libvirt.as_deref()
    }
    /// The specification as last saved.
    pub fn spec(&self) -> &ClusterSpec {
        &self.metadata.spec
    }
    /// The content of every private key file below `pki` and `ssh`, for redaction. Ignores file modes: a key with a wrong mode is
    /// still a secret. Takes a path, so that it also works when `cluster.json` is damaged.
    ///
    /// # Errors
    /// [`StoreError::File`] if an existing directory or file cannot be read. A partial list would leave secrets unredacted.
    pub fn secrets_in(path: &Path) -> Result<Vec<Secret>, StoreError> {
        let mut found = Vec::new();
        let mut unvisited = vec![path.join("pki"), path.join("ssh")];
        while let Some(dir) = unvisited.pop() {
            for entry in files::entries(&dir)? {
                let path = entry?.path();
                let metadata = fs::symlink_metadata(&path).map_err(|source| io_error("read the metadata of", &path, source))?;
                if metadata.is_dir() {
                    unvisited.push(path);
                } else if metadata.is_file() && path.extension().is_none_or(|extension| extension != "pub") {
                    // Include damaged files: part of a key is still a secret.
                    let bytes = fs::read(&path).map_err(|source| io_error("read", &path, source))?;
                    let text = Secret::from(String::from_utf8_lossy(&bytes).into_owned());
                    if !has_only_certificates(text.expose()) {
                        found.push(text);
                    }
                }
            }
        }
        Ok(found)
    }

    /// The directory of the certificates and their keys.
    pub fn pki(&self) -> PathBuf {
        self.path.join("pki")
    }
    /// The directory of the snapshot records.
    pub(super) fn snapshots(&self) -> PathBuf {
        self.path.join("snapshots")
    }
    /// The directory into which [`ClusterDir::save_report`] writes.
    pub fn reports(&self) -> PathBuf {
        self.path.join("reports")
    }
    /// The file of the private key, for use with the `ssh` command.
    #[cfg(test)]
    pub(crate) fn ssh_identity(&self) -> PathBuf {
        self.path.join("ssh").join("id_ed25519")
    }

    /// The command that is working on the cluster at this moment, if any.
    pub fn lock_holder(&self) -> Option<lock::Holder> {
        lock::holder(&self.path)
    }

    /// Takes the lock, then removes files left by interrupted writes. `command` is what the user typed.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if another process holds the lock, [`StoreError::Changed`] if the cluster changed since it was
    /// opened.
    pub fn lock(&self, command: &str) -> Result<Lock, StoreError> {
        let lock = lock::take(&self.path, command, Timestamp::now())?;
        match read_json::<ClusterMetadata>(&self.path.join(METADATA))? {
            Some(metadata) if metadata == self.metadata => {}
            // The caller's decisions since `open` were based on an outdated specification.
            Some(metadata) if metadata.instance == self.metadata.instance => {
                return Err(StoreError::Changed { path: self.path.clone() });
            }
            // Either the cluster was removed, or it was recreated and has another instance id.
            _ => return Err(StoreError::Vanished { path: self.path.clone() }),
        }
        self.remove_leftovers()?;
        Ok(lock)
    }

    /// Locks the cluster first and then opens it, so the result cannot be outdated and [`StoreError::Changed`] cannot occur.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if another process holds the lock, [`StoreError::Vanished`] if it has just removed the cluster,
    /// [`StoreError::File`] if locking or the cleanup of interrupted writes fails, and the errors of [`ClusterDir::open`].
    pub fn open_locked(parent: &Path, name: &ClusterName, command: &str) -> Result<(ClusterDir, Lock), StoreError> {
        let path = ClusterDir::open(parent, name)?.path;
        let lock = lock::take(&path, command, Timestamp::now())?;
        let dir = ClusterDir::open(parent, name)?;
        dir.remove_leftovers()?;
        Ok((dir, lock))
    }

    /// Removes files left by interrupted writes. The caller must hold the lock.
    fn remove_leftovers(&self) -> Result<(), StoreError> {
        let dirs = [
            self.path.clone(),
            self.reports(),
            self.pki(),
            self.path.join("pki/ca"),
            self.path.join("pki/files"),
            self.path.join("ssh"),
            self.snapshots(),
            self.etcd_snapshots(),
        ];
        for dir in dirs {
            files::sweep(&dir)?;
        }
        self.path.parent().map_or(Ok(()), finish_removals)
    }

    /// Saves the libvirt URI before `up` creates anything there, so that `down` finds it.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors) of `cluster.json`. `self` then keeps its old URI.
    pub fn save_libvirt(&mut self, lock: &Lock, uri: &str) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        self.save_metadata(ClusterMetadata { libvirt: Some(uri.to_owned()), ..self.metadata.clone() })
    }

    fn save_metadata(&mut self, metadata: ClusterMetadata) -> Result<(), StoreError> {
        if metadata != self.metadata {
            write_json(&self.path.join(METADATA), &metadata)?;
            self.metadata = metadata;
        }
        Ok(())
    }

    /// Saves a changed specification. The cluster's name cannot change.
    pub(crate) fn save_spec(&mut self, lock: &Lock, spec: &ClusterSpec) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        if spec.name != self.metadata.name {
            let what = format!("it belongs to cluster {}, not {}", self.metadata.name, spec.name);
            return Err(StoreError::Damaged { path: self.path.join(METADATA), what });
        }
        self.save_metadata(ClusterMetadata { spec: spec.clone(), ..self.metadata.clone() })
    }

    /// Replaces `plan.json`. Unlike [`ClusterDir::save_target`], leaves the saved specification as it is.
    pub fn save_plan(&self, lock: &Lock, plan: &Plan) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        write_json(&self.path.join(PLAN), &PlanFile { format: FORMAT, plan })
    }

    /// Saves the target specification and plan before they are applied. The specification goes first: if the process is
    /// interrupted in between, `up` computes the plan from it again.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if the plan is for another cluster; nothing is saved then. After [write
    /// errors](ClusterDir#write-errors), or [read errors](ClusterDir#read-errors) of the old plan, the specification may be saved
    /// without the plan.
    pub fn save_target(&mut self, lock: &Lock, plan: &Plan) -> Result<(), StoreError> {
        self.save_spec(lock, &plan.spec)?;
        if self.load_plan()?.as_ref() == Some(plan) { Ok(()) } else { self.save_plan(lock, plan) }
    }

    /// Saves a specification whose hosts have changed. The plan gets them too, because `start` stores the plan's specification.
    ///
    /// # Errors
    /// The [read errors](ClusterDir#read-errors) of the plan, [write errors](ClusterDir#write-errors), or [`StoreError::Damaged`] if
    /// `spec` is for another cluster. The plan is saved first, so it may have the new hosts already.
    pub fn save_hosts(&mut self, lock: &Lock, spec: &ClusterSpec) -> Result<(), StoreError> {
        if let Some(plan) = self.load_plan()? {
            self.save_plan(lock, &plan.with_hosts_of(spec))?;
        }
        self.save_spec(lock, spec)
    }

    /// Ends a membership change: deletes the keys of a removed node, then saves and returns the plan without the change.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors), or [`StoreError::Damaged`] if the plan is for another cluster. The keys may be
    /// deleted already; the call can be repeated.
    pub fn finish_membership_change(&mut self, lock: &Lock, plan: &Plan) -> Result<Plan, StoreError> {
        if let Some(leaving) = &plan.spec.membership.leaving {
            self.forget_node(lock, &leaving.node)?;
        }
        let settled = ktcw_model::plan::plan(&plan.spec.settled(), &plan.resolved);
        self.save_spec(lock, &settled.spec)?;
        self.save_plan(lock, &settled)?;
        Ok(settled)
    }

    /// The plan as last saved, if any.
    pub fn load_plan(&self) -> Result<Option<Plan>, StoreError> {
        Ok(read_json::<PlanFile<Plan>>(&self.path.join(PLAN))?.map(|file| file.plan))
    }

    /// The path of the journal, for reading it while another process writes to it.
    pub fn journal_path(&self) -> PathBuf {
        self.path.join(JOURNAL)
    }

    /// Opens the journal for a run of `verb`, and returns the records of earlier runs.
    pub fn journal(&self, lock: &Lock, run: Uuid, verb: &str) -> Result<(Journal, History), StoreError> {
        self.check_lock(lock)?;
        Ok(Journal::open(&self.path.join(JOURNAL), run, verb)?)
    }

    /// Reads the journal. Needs no lock.
    ///
    /// # Errors
    /// [`StoreError::Journal`] if the journal is unreadable, damaged or of a newer format. A missing journal is an empty history.
    pub fn history(&self) -> Result<History, StoreError> {
        Ok(journal::read(&self.path.join(JOURNAL))?)
    }

    /// For `down`: renames a damaged journal and starts a new one with its readable records. Returns the new path of the damaged one,
    /// or `None` if the journal is intact.
    ///
    /// # Errors
    /// [`StoreError::Journal`] if the journal has a newer format or cannot be read or replaced; no record is lost then.
    /// [`StoreError::NotOurs`] if the lock is for another cluster.
    pub fn set_journal_aside(&self, lock: &Lock) -> Result<Option<PathBuf>, StoreError> {
        self.check_lock(lock)?;
        Ok(journal::set_aside(&self.path.join(JOURNAL))?)
    }

    /// Loads the SSH keys, and generates missing ones with `generate(comment)`. Returns how many key pairs were generated.
    ///
    /// # Errors
    /// [`StoreError::Generate`] with the error of `generate`, those of [`ClusterDir::ssh`] for an existing key, and [write
    /// errors](ClusterDir#write-errors). Pairs that are complete stay, and the next call uses them.
    pub fn ensure_ssh(
        &self,
        lock: &Lock,
        nodes: &[NodeName],
        generate: impl FnMut(&str) -> Result<SshKey, String>,
    ) -> Result<(SshKeys, usize), StoreError> {
        self.check_lock(lock)?;
        ssh::ensure(&self.path.join("ssh"), nodes, generate)
    }

    /// Loads the key to log in with, and the host keys of `nodes`.
    ///
    /// # Errors
    /// [`StoreError::File`] if a private key is missing, or a file is unreadable or has an unsafe owner or mode.
    /// [`StoreError::Damaged`] if a key is not in OpenSSH format or a public key is missing.
    pub fn ssh(&self, nodes: &[NodeName]) -> Result<SshKeys, StoreError> {
        ssh::load(&self.path.join("ssh"), nodes)
    }

    /// Deletes all keys and certificates of a removed node, including its pinned SSH host key: a later node with the same name is
    /// another VM. Idempotent.
    pub(crate) fn forget_node(&self, lock: &Lock, node: &NodeName) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        remove_key_files(&self.pki(), |name| is_pki_file_of(name, node))?;
        remove_key_files(&self.path.join("ssh"), |name| is_host_key_of(name, node))
    }

    /// Writes a report to `reports/`, readable only by its owner. Returns its path.
    ///
    /// # Errors
    /// [`StoreError::NotOurs`] if `name` is empty, starts with a dot, or has characters other than ASCII letters, digits and `-_.`.
    /// [`StoreError::File`] if the report cannot be written.
    pub fn save_report(&self, name: &str, bytes: &[u8]) -> Result<PathBuf, StoreError> {
        if !is_report_name(name) {
            return Err(StoreError::NotOurs { path: self.reports().join(name), why: "not a valid report name".to_owned() });
        }
        files::ensure_dir(&self.reports())?;
        let path = self.reports().join(name);
        files::write_atomic(&path, bytes, SECRET)?;
        Ok(path)
    }

    /// Deletes the cluster's directory. It is renamed first, so that no other process sees a partly deleted cluster.
    ///
    /// # Errors
    /// Deletes nothing if the lock or the directory belongs to another cluster or a file system is mounted in it
    /// ([`StoreError::NotOurs`]), if a file has another owner ([`FileError::Owner`]), or after [read errors](ClusterDir#read-errors) of
    /// `cluster.json`. If deleting fails after the rename ([`FileError::Io`]), [`finish_removals`] can delete the rest.
    pub fn remove(self, lock: Lock) -> Result<(), StoreError> {
        self.check_lock(&lock)?;
        let current = read_json::<ClusterMetadata>(&self.path.join(METADATA))?;
        if current.is_none_or(|metadata| metadata.instance != self.metadata.instance) {
            return Err(StoreError::NotOurs { path: self.path, why: "it now belongs to another cluster".to_owned() });
        }
        let top = fs::symlink_metadata(&self.path).map_err(|source| io_error("read the metadata of", &self.path, source))?;
        check_tree(&self.path, &top)?;
        let parent = self.path.parent().unwrap_or(Path::new("/")).to_owned();
        let removing = parent.join(StagingKind::Removing.name(&self.metadata.name, self.metadata.instance));
        fs::rename(&self.path, &removing).map_err(|source| io_error("rename", &self.path, source))?;
        files::sync_dir(&parent)?;
        failpoint(Class::File, "cluster/renamed away");
        remove_tree(&removing)?;
        files::sync_dir(&parent)?;
        drop(lock);
        Ok(())
    }

    /// Fails if `lock` belongs to another cluster.
    pub(super) fn check_lock(&self, lock: &Lock) -> Result<(), StoreError> {
        if lock.dir() == self.path {
            Ok(())
        } else {
            Err(StoreError::NotOurs { path: self.path.clone(), why: format!("the lock is for {}", lock.dir().display()) })
        }
    }
}

/// Explains why a new cluster's directory could not be renamed to its final name in `parent`.
fn creation_error(parent: &Path, name: &ClusterName, source: io::Error) -> StoreError {
    let path = parent.join(name.as_str());
    let is_taken = matches!(source.kind(), io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists);
    if !is_taken {
        io_error("create", &path, source)
    } else if ClusterDir::exists(parent, name) {
        StoreError::exists(parent, name)
    } else {
        StoreError::NotOurs { path, why: format!("it is not empty and has no {METADATA}") }
    }
}

/// Whether a file in `pki` is a certificate, key or kubeconfig of `node`. Their names are like `kubelet@worker-0.pem`.
fn is_pki_file_of(file_name: &str, node: &NodeName) -> bool {
    let Some((_, after_at)) = file_name.split_once('@') else { return false };
    matches!(after_at.strip_prefix(&node.to_string()), Some(".pem" | "-key.pem" | ".kubeconfig"))
}

/// Whether a file in `ssh` is the private or the public host key of `node`.
fn is_host_key_of(file_name: &str, node: &NodeName) -> bool {
    file_name == format!("host-{node}") || file_name == format!("host-{node}.pub")
}

/// Deletes the files in `dir` whose names are selected. Certificates go before their keys, and private SSH keys before public
/// ones. If this is interrupted, the remaining half is then not reported as damage.
fn remove_key_files(dir: &Path, is_selected: impl Fn(&str) -> bool) -> Result<(), StoreError> {
    const REMOVED_LAST: [&str; 2] = ["-key.pem", ".pub"];
    let mut paths = Vec::new();
    for entry in files::entries(dir)? {
        let entry = entry?;
        if is_selected(&entry.file_name().to_string_lossy()) {
            paths.push(entry.path());
        }
    }
    paths.sort_by_key(|path| REMOVED_LAST.iter().any(|suffix| path.to_string_lossy().ends_with(suffix)));
    for path in &paths {
        fs::remove_file(path).map_err(|source| io_error("remove", path, source))?;
        failpoint(Class::File, "node/forgotten");
    }
    if !paths.is_empty() {
        files::sync_dir(dir)?;
    }
    Ok(())
}

/// Whether `name` is a plain file name that is not hidden.
fn is_report_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) && !name.starts_with('.')
}

/// Whether a PEM file has at least one complete certificate, and nothing else.
fn has_only_certificates(text: &str) -> bool {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut has_certificate = false;
    while let Some(first) = lines.next() {
        // Base64 has no dashes, so the next line with a dash must end the certificate.
        if first != BEGIN || lines.find(|line| line.contains('-')) != Some(END) {
            return false;
        }
        has_certificate = true;
    }
    has_certificate
}

#[cfg(test)]
mod tests;
