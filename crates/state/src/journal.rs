//! A cluster's write-ahead journal: each step is written and flushed to disk before it is carried out, so that the next run knows
//! what a crash interrupted. The file has one JSON record per line, each with a checksum.

use super::failpoint::{self, Class};
use super::files::{self, FileError};
use jiff::Timestamp;
use ktcw_model::sanitize::bounded;
use ktcw_model::spec::NodeName;
use ktcw_model::step::StepId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use uuid::Uuid;

/// The record version that this program writes, and the newest one that it reads.
pub(crate) const VERSION: u32 = 1;

/// One line of `journal.jsonl`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JournalRecord {
    /// The format of the record. A journal with a version that this program does not know yet is refused.
    pub version: u32,
    /// The record's sequence number: 1, 2, 3, … without gaps.
    pub seq: u64,
    /// When the record was written, by the host's clock.
    pub at: Timestamp,
    /// The id of the run that wrote the record.
    pub run: Uuid,
    /// The command of that run: `up`, `down`, `drill`, …
    pub verb: String,
    /// What happened. In the JSON, its fields are next to the others.
    #[serde(flatten)]
    pub entry: Entry,
}

/// The event that a [`JournalRecord`] describes. The JSON names the variant in `kind`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Entry {
    /// A step starts, succeeds or fails.
    Step {
        /// The step's name. Together with `node`, it links the end of a step to its start, also across runs.
        step: StepId,
        /// The node that the step concerns, or `None` if it is not about a single node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<NodeName>,
        /// How far the step has come. The latest record of a step determines its state.
        phase: Phase,
        /// Information for later runs, or the error of a failed step. Must not contain secrets.
        #[serde(default, skip_serializing_if = "Value::is_null")]
        detail: Value,
    },
    /// How to undo a fault. Written before the fault is injected.
    Undo {
        /// Identifies the fault. A later record with the same key replaces this one.
        key: String,
        /// The affected node; `None` if the record names no single node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<NodeName>,
        /// The data that the repair needs. The journal does not interpret it.
        undo: Value,
    },
    /// The fault with this key was undone.
    Undone {
        /// The key of an earlier [`Entry::Undo`].
        key: String,
    },
}

impl Entry {
    /// The name by which a crash test can abort the process at this record.
    fn failpoint_name(&self) -> String {
        match self {
            Entry::Step { step, phase, .. } => format!("{} {step}", phase.as_str()),
            Entry::Undo { key, .. } => format!("undo {key}"),
            Entry::Undone { key } => format!("undone {key}"),
        }
    }
}

/// How far a step has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The step is about to start. Without a later record, it is still running or was interrupted.
    Begin,
    /// The step has succeeded.
    Done,
    /// The step ended with an error. It may have had some of its effects.
    Failed,
}

impl Phase {
    fn as_str(self) -> &'static str {
        match self {
            Phase::Begin => "begin",
            Phase::Done => "done",
            Phase::Failed => "failed",
        }
    }
}

/// A line that cannot be read as it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The line number, starting at 1.
    pub line: usize,
    pub(crate) what: Defect,
}

/// What is wrong with a line of the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    #[error("the line has no checksum")]
    NoChecksum,
    #[error("the checksum does not match the line")]
    WrongChecksum,
    #[error("the record has no version")]
    NoVersion,
    #[error("not a valid journal record")]
    InvalidRecord,
    #[error("expected record {expected}, found record {found}")]
    OutOfSequence { expected: u64, found: u64 },
}

/// Why the journal cannot be read or extended.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The file cannot be accessed, is too large, or is not private to this user.
    #[error(transparent)]
    File(#[from] FileError),
    /// A complete line is invalid or out of sequence. An incomplete last line does not count as damage.
    #[error("{}, line {}: {}", .path.display(), .damage.line, .damage.what)]
    Damaged {
        /// The journal's file.
        path: PathBuf,
        /// The first damaged line.
        damage: Damage,
    },
    /// A record has a format that this program does not know yet.
    #[error("{} was written by a newer version of ktcw-vm (format {found}, supported: {VERSION})", .path.display())]
    Newer {
        /// The journal's file.
        path: PathBuf,
        /// The [`JournalRecord::version`] of the first such record.
        found: u32,
    },
    /// The file could not be opened for writing, changed or flushed.
    #[error("failed to write {}", .path.display())]
    Write {
        /// The journal's file.
        path: PathBuf,
        /// The underlying error, see [`JournalError::is_full`].
        source: io::Error,
    },
    /// An earlier write failed and left a partial line that could not be removed.
    #[error("{} cannot be written any more after a failed write", .path.display())]
    Closed {
        /// The journal's file.
        path: PathBuf,
    },
}

impl JournalError {
    /// Whether the disk or the user's quota is full.
    pub fn is_full(&self) -> bool {
        match self {
            JournalError::File(error) => error.is_full(),
            JournalError::Write { source, .. } => files::is_full(source),
            _ => false,
        }
    }

    /// What the user can do about it.
    pub fn hint(&self) -> Option<String> {
        match self {
            JournalError::File(FileError::TooLarge { .. }) => {
                Some("`ktcw-vm down` still works: it finds the cluster in libvirt and renames the journal".to_owned())
            }
            JournalError::File(error) => error.hint(),
            JournalError::Damaged { .. } => {
                Some("`ktcw-vm down` still works: it finds the cluster in libvirt and renames the damaged journal".to_owned())
            }
            JournalError::Newer { .. } => Some("use the newer ktcw-vm for this cluster".to_owned()),
            _ if self.is_full() => Some("free up space on that file system, then run the command again".to_owned()),
            JournalError::Write { .. } | JournalError::Closed { .. } => None,
        }
    }
}

/// The records of a journal.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct History {
    /// The intact records of all runs, oldest first.
    pub records: Vec<JournalRecord>,
    /// Whether a crash interrupted the write of the last record, which is ignored: its step was not started.
    pub(crate) torn: bool,
}

impl History {
    /// Whether the last attempt at a step was interrupted or failed.
    pub fn is_unfinished(&self, wanted: &StepId) -> bool {
        let mut unfinished = self.pending().into_iter().chain(self.failed());
        unfinished.any(|record| matches!(&record.entry, Entry::Step { step, .. } if step == wanted))
    }

    /// Steps that started and did not end, oldest first. A later run can end the steps of an earlier one.
    pub fn pending(&self) -> Vec<&JournalRecord> {
        self.steps_in(Phase::Begin)
    }

    /// Steps that failed and were not retried, oldest first.
    pub fn failed(&self) -> Vec<&JournalRecord> {
        self.steps_in(Phase::Failed)
    }

    /// Undo records of active faults, oldest first.
    pub fn undos(&self) -> Vec<&JournalRecord> {
        let mut active: BTreeMap<&str, &JournalRecord> = BTreeMap::new();
        for record in &self.records {
            match &record.entry {
                Entry::Undo { key, .. } => {
                    active.insert(key, record);
                }
                Entry::Undone { key } => {
                    active.remove(key.as_str());
                }
                Entry::Step { .. } => {}
            }
        }
        oldest_first(active.into_values())
    }

    /// The last record of each step whose last phase is `wanted`.
    fn steps_in(&self, wanted: Phase) -> Vec<&JournalRecord> {
        let mut last: BTreeMap<(&StepId, Option<&NodeName>), (Phase, &JournalRecord)> = BTreeMap::new();
        for record in &self.records {
            if let Entry::Step { step, node, phase, .. } = &record.entry {
                last.insert((step, node.as_ref()), (*phase, record));
            }
        }
        oldest_first(last.into_values().filter(|(phase, _)| *phase == wanted).map(|(_, record)| record))
    }
}

fn oldest_first<'a>(records: impl Iterator<Item = &'a JournalRecord>) -> Vec<&'a JournalRecord> {
    let mut records: Vec<_> = records.collect();
    records.sort_by_key(|record| record.seq);
    records
}

/// Reads a journal. A missing file is an empty history.
///
/// # Errors
/// [`JournalError::Damaged`] with the first damaged line.
pub fn read(path: &Path) -> Result<History, JournalError> {
    let (history, damage) = salvage(path)?;
    match damage.into_iter().next() {
        None => Ok(history),
        Some(damage) => Err(JournalError::Damaged { path: path.to_owned(), damage }),
    }
}

/// Reads the intact lines of a journal and reports the damaged ones. For `down`, which must work with a damaged journal.
pub(crate) fn salvage(path: &Path) -> Result<(History, Vec<Damage>), JournalError> {
    let bytes = files::if_exists(files::read_secret_bytes(path))?.unwrap_or_default();
    parse(&bytes).map_err(|found| JournalError::Newer { path: path.to_owned(), found })
}

/// Parses the intact lines of a journal and reports the damaged ones.
///
/// # Errors
/// The version of the first record that is newer than this program can read.
pub fn parse(bytes: &[u8]) -> Result<(History, Vec<Damage>), u32> {
    let complete = complete_length(bytes);
    let mut history = History { records: Vec::new(), torn: complete < bytes.len() };
    let mut damage = Vec::new();
    let mut expected: u64 = 1;
    for (index, line) in bytes[..complete].split_inclusive(|byte| *byte == b'\n').enumerate() {
        match parse_line(line) {
            Ok(record) => {
                if record.seq != expected {
                    let what = Defect::OutOfSequence { expected, found: record.seq };
                    damage.push(Damage { line: index + 1, what });
                }
                expected = record.seq.saturating_add(1);
                history.records.push(record);
            }
            Err(LineError::Newer { version }) => return Err(version),
            Err(LineError::Damaged(what)) => {
                damage.push(Damage { line: index + 1, what });
                // The damaged line probably held the expected record.
                expected = expected.saturating_add(1);
            }
        }
    }
    Ok((history, damage))
}

/// The number of bytes up to and including the last newline. What follows it is a line whose write was interrupted.
fn complete_length(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1)
}

fn to_line(record: &JournalRecord) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(record).map(|json| with_checksum(&json))
}

/// Adds a checksum and a newline to a JSON object: `{…,"sum":"0123abcd"}`. The checksum covers the object without `sum`.
/// Does not check that `json` is a record, so that tests can create invalid records with a valid checksum.
pub fn with_checksum(json: &[u8]) -> Vec<u8> {
    let mut line = json.strip_suffix(b"}").unwrap_or(json).to_vec();
    line.extend_from_slice(format!("{CHECKSUM_KEY}{}\"}}\n", checksum(json)).as_bytes());
    line
}

const CHECKSUM_KEY: &str = ",\"sum\":\"";
/// The length of the checksum in characters: the first four bytes of a SHA-256, in hex.
const CHECKSUM_LENGTH: usize = 8;
/// What follows the checksum in a line.
const LINE_END: &[u8] = b"\"}\n";

/// Why a line yields no record.
#[derive(Debug)]
enum LineError {
    /// The line is intact, but a newer version of this program wrote it.
    Newer { version: u32 },
    /// The line is not what any version would write.
    Damaged(Defect),
}

/// Parses one line, including its newline. The checksum must stay the same in all versions, and is checked first, so that a
/// flipped bit is not mistaken for a newer version.
fn parse_line(line: &[u8]) -> Result<JournalRecord, LineError> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    let json = without_checksum(line).map_err(LineError::Damaged)?;
    let record = serde_json::from_slice::<JournalRecord>(&json).ok();
    let version = match &record {
        Some(record) => record.version,
        None => serde_json::from_slice::<Versioned>(&json).map_err(|_| LineError::Damaged(Defect::NoVersion))?.version,
    };
    if version > VERSION {
        return Err(LineError::Newer { version });
    }
    record.ok_or(LineError::Damaged(Defect::InvalidRecord))
}

/// The inverse of [`with_checksum`]: verifies the checksum of a line, and returns the JSON object that it covers.
fn without_checksum(line: &[u8]) -> Result<Vec<u8>, Defect> {
    let tail_length = CHECKSUM_KEY.len() + CHECKSUM_LENGTH + LINE_END.len();
    let members_length = line.len().checked_sub(tail_length).ok_or(Defect::NoChecksum)?;
    let (members, tail) = line.split_at(members_length);
    let after_key = tail.strip_prefix(CHECKSUM_KEY.as_bytes()).ok_or(Defect::NoChecksum)?;
    let (stored_checksum, end) = after_key.split_at(CHECKSUM_LENGTH);
    let mut json = members.to_vec();
    json.push(b'}');
    if stored_checksum != checksum(&json).as_bytes() || end != LINE_END {
        return Err(Defect::WrongChecksum);
    }
    Ok(json)
}

fn checksum(body: &[u8]) -> String {
    let digest = Sha256::digest(body);
    digest[..CHECKSUM_LENGTH / 2].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A journal opened for writing. Each method returns after its record is flushed to disk.
///
/// # Write errors
/// A method returns [`JournalError::Write`] if its record cannot be written or flushed, for example on a full disk. It removes the
/// partial line, so a later call can succeed. If that removal fails too, all later calls return [`JournalError::Closed`].
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    run: Uuid,
    verb: String,
    writer: Mutex<Writer>,
}

/// The open file of a journal, and the position at which it continues.
#[derive(Debug)]
struct Writer {
    file: File,
    /// The sequence number of the next record.
    next_seq: u64,
    /// The length of the file in bytes, up to the last complete line.
    length: u64,
    /// Whether a partial line could not be removed. Nothing may be appended after it.
    closed: bool,
}

impl Writer {
    /// Appends a line and flushes it. If that fails, removes what was written of it, or else closes the journal.
    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        if let Err(error) = self.write_and_flush(line) {
            self.closed = truncate(&self.file, self.length).is_err();
            return Err(error);
        }
        self.next_seq = self.next_seq.saturating_add(1);
        self.length += line.len() as u64;
        Ok(())
    }

    fn write_and_flush(&mut self, line: &[u8]) -> io::Result<()> {
        failpoint::check_space()?;
        self.file.write_all(line)?;
        self.file.sync_data()
    }
}

/// Shortens a file to `length` bytes, and flushes it.
fn truncate(file: &File, length: u64) -> io::Result<()> {
    file.set_len(length)?;
    file.sync_all()
}

fn write_error(path: &Path) -> impl FnOnce(io::Error) -> JournalError {
    move |source| JournalError::Write { path: path.to_owned(), source }
}

impl Journal {
    /// Reads the journal and opens it for appending. Removes an incomplete last line. The caller must hold the lock.
    ///
    /// # Errors
    /// [`JournalError::File`], [`JournalError::Damaged`] or [`JournalError::Newer`] if the existing journal cannot be read.
    /// [`JournalError::Write`] if it cannot be created, opened or truncated. No complete line is changed.
    pub fn open(path: &Path, run: Uuid, verb: &str) -> Result<(Journal, History), JournalError> {
        let history = read(path)?;
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(files::SECRET)
            .custom_flags(nix::fcntl::OFlag::O_NOFOLLOW.bits())
            .open(path)
            .map_err(write_error(path))?;
        let mut length = file.metadata().map_err(write_error(path))?.len();
        if history.torn {
            let bytes = files::read_secret_bytes(path)?;
            length = complete_length(&bytes) as u64;
            truncate(&file, length).map_err(write_error(path))?;
        }
        if length == 0 {
            // The file may be new, and its name must survive a crash too.
            files::sync_dir(path.parent().unwrap_or(Path::new(".")))?;
        }
        let next_seq = history.records.last().map_or(1, |record| record.seq.saturating_add(1));
        let writer = Mutex::new(Writer { file, next_seq, length, closed: false });
        Ok((Journal { path: path.to_owned(), run, verb: verb.to_owned(), writer }, history))
    }

    /// The id of this run.
    pub fn run(&self) -> Uuid {
        self.run
    }

    /// Records that a step starts. Call this before any side effect.
    ///
    /// # Errors
    /// The [write errors](Journal#write-errors) of a journal. The caller must not start the step then.
    pub fn begin(&self, step: impl Into<StepId>, node: Option<&NodeName>) -> Result<(), JournalError> {
        self.begin_with(step, node, Value::Null)
    }

    /// Like [`Journal::begin`], with information for the next run in case this step is interrupted.
    ///
    /// # Errors
    /// The [write errors](Journal#write-errors) of a journal. The caller must not start the step then.
    pub fn begin_with(&self, step: impl Into<StepId>, node: Option<&NodeName>, detail: Value) -> Result<(), JournalError> {
        self.step(step, node, Phase::Begin, detail)
    }

    /// Records that a step has succeeded. `step` and `node` must be those given to [`Journal::begin`].
    ///
    /// # Errors
    /// The [write errors](Journal#write-errors) of a journal. The step then stays in [`History::pending`].
    pub fn done(&self, step: impl Into<StepId>, node: Option<&NodeName>) -> Result<(), JournalError> {
        self.step(step, node, Phase::Done, Value::Null)
    }

    /// Records that a step failed. A long `why` is shortened in the middle: it may contain a node's output, and the journal must
    /// stay below the size limit for reading.
    ///
    /// # Errors
    /// The [write errors](Journal#write-errors) of a journal. The step then stays in [`History::pending`].
    pub fn failed(&self, step: impl Into<StepId>, node: Option<&NodeName>, why: &str) -> Result<(), JournalError> {
        self.step(step, node, Phase::Failed, Value::from(bounded(why)))
    }

    /// Records how to undo a fault. Call this before injecting it. `key` identifies the fault until [`Journal::undone`].
    ///
    /// # Errors
    /// The [write errors](Journal#write-errors) of a journal. The caller must not inject the fault then.
    pub fn undo(&self, key: &str, node: Option<&NodeName>, undo: Value) -> Result<(), JournalError> {
        self.append(Entry::Undo { key: key.to_owned(), node: node.cloned(), undo }).map(drop)
    }

    /// Records that the fault `key` was undone.
    ///
    /// # Errors
    /// The [write errors](Journal#write-errors) of a journal. The fault then stays in [`History::undos`].
    pub fn undone(&self, key: &str) -> Result<(), JournalError> {
        self.append(Entry::Undone { key: key.to_owned() }).map(drop)
    }

    fn step(&self, step: impl Into<StepId>, node: Option<&NodeName>, phase: Phase, detail: Value) -> Result<(), JournalError> {
        self.append(Entry::Step { step: step.into(), node: node.cloned(), phase, detail }).map(drop)
    }

    /// Writes and flushes one record, and returns its sequence number. If the write fails, removes the partial line.
    pub(crate) fn append(&self, entry: Entry) -> Result<u64, JournalError> {
        let name = entry.failpoint_name();
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        if writer.closed {
            return Err(JournalError::Closed { path: self.path.clone() });
        }
        let record = JournalRecord {
            version: VERSION,
            seq: writer.next_seq,
            at: Timestamp::now(),
            run: self.run,
            verb: self.verb.clone(),
            entry,
        };
        let line = to_line(&record).map_err(io::Error::from).map_err(write_error(&self.path))?;
        failpoint::at(Class::Journal, &format!("before {name}"));
        writer.append(&line).map_err(write_error(&self.path))?;
        failpoint::at(Class::Journal, &name);
        Ok(record.seq)
    }
}

/// Renames a damaged journal and writes a new one with the intact records, renumbered. The new journal is empty if the old one is
/// too large to read. Returns the new path of the damaged file, or `None` if the journal is intact. The caller must hold the
/// lock.
pub(crate) fn set_aside(path: &Path) -> Result<Option<PathBuf>, JournalError> {
    let history = match salvage(path) {
        Ok((_, damage)) if damage.is_empty() => return Ok(None),
        Ok((history, _)) => history,
        Err(JournalError::File(FileError::TooLarge { .. })) => History::default(),
        Err(error) => return Err(error),
    };
    let aside = (1..)
        .map(|n: u32| path.with_extension(format!("damaged-{n}.jsonl")))
        .find(|aside| aside.symlink_metadata().is_err())
        .unwrap_or_else(|| path.with_extension("damaged.jsonl"));
    // Link the old file to its new name, then replace it atomically, so that the journal always exists.
    std::fs::hard_link(path, &aside).map_err(write_error(path))?;
    let mut text = Vec::new();
    for (seq, record) in (1..).zip(history.records) {
        text.extend(to_line(&JournalRecord { seq, ..record }).map_err(|error| write_error(path)(error.into()))?);
    }
    files::write_atomic(path, &text, files::SECRET)?;
    Ok(Some(aside))
}

#[cfg(test)]
mod tests;
