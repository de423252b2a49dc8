//! Keeps shared clusters between tests and between calls.
//!
//! A kept cluster is a copy of the sandbox after `down --keep-golden`. The usual restore needs only its state directory, because the disks in
//! the sandbox still have the golden snapshot. After a failure, an upgrade or another cluster, the disks are copied back too. So no test can
//! spoil the next one, even if ktcw-vm itself cannot repair what it has left.

use crate::Result;
use crate::process::{Ending, output, supervise};
use crate::sandbox::{CLUSTER, SHORT, Sandbox, remove};
use crate::suite::{Effect, Shape};
use ktcw_model::digest::sha256_hex;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

/// For all kept clusters, together with the sandbox's copy of one of them.
const MAX_BYTES: u64 = 20 << 30;
const RESTORE_LIMIT: Duration = Duration::from_secs(15 * 60);
/// In a kept cluster, this file has its fingerprint, and was modified at its last use. In the sandbox, it exists only while that is
/// stopped and as good as the kept cluster with the same content.
const MARKER: &str = "fingerprint";

/// What the sandbox contains.
#[derive(Clone, Copy, PartialEq)]
enum Content {
    /// It is stopped, or in an unknown state. Its marker tells whether it is of any use.
    Unknown,
    /// A running cluster whose snapshot is intact.
    Running { shape: &'static Shape, is_unchanged: bool },
}

pub(crate) struct Clusters {
    pub sandbox: Sandbox,
    /// Has a subdirectory for each shape.
    kept: PathBuf,
    /// The options of `up` that select the accelerator.
    pub accel: Vec<String>,
    content: Content,
}

impl Clusters {
    pub(crate) fn new(sandbox: Sandbox, kept: PathBuf) -> Clusters {
        Clusters { sandbox, kept, accel: Vec::new(), content: Content::Unknown }
    }

    /// Stops and deletes what an earlier call has left running.
    pub(crate) fn clean_up(&mut self) -> Result<()> {
        if self.sandbox.directory.join(MARKER).exists() { self.sandbox.stop() } else { self.empty() }
    }

    /// Leaves the sandbox stopped and empty.
    pub(crate) fn empty(&mut self) -> Result<()> {
        self.content = Content::Unknown;
        remove(&self.sandbox.directory.join(MARKER))?;
        self.sandbox.wipe()
    }

    pub(crate) fn delete_all(&mut self) -> Result<()> {
        self.empty()?;
        remove(&self.kept)
    }

    /// Changes with the image, with the plan, which has every file of every node, and with QEMU, whose snapshots fit only one version.
    fn fingerprint(&self, shape: &Shape) -> Result<String> {
        // Without libvirt and a state directory, the plan does not depend on what exists.
        let mut plan = self.sandbox.outside(SHORT);
        plan.env("KTCW_LIBVIRT_DIR", "/nonexistent").arg(&self.sandbox.program).args(["plan", "-c", CLUSTER, "--format=json"]);
        plan.args(["--state-dir=/nonexistent", "--connect=qemu+unix:///system?socket=/nonexistent", "--subnet=192.168.237.0/24"]);
        let planned: Value = serde_json::from_str(&output(plan.args(shape.options.split(' ')).args(&self.accel))?)?;
        let plan = planned.get("plan").ok_or("the output of `plan` has no plan")?;
        let qemu = output(Command::new("qemu-system-x86_64").arg("--version"))?;
        let inputs = format!("{plan}\n{qemu}\n{}\n{}", shape.hosts, self.sandbox.directory.display());
        Ok(sha256_hex(inputs))
    }

    pub(crate) fn is_kept(&self, shape: &Shape) -> Result<bool> {
        let Ok(kept) = fs::read_to_string(self.kept.join(shape.name).join(MARKER)) else { return Ok(false) };
        Ok(kept == self.fingerprint(shape)?)
    }

    /// Keeps the cluster that a test has just created, in place of an older one.
    pub(crate) fn keep(&mut self, shape: &'static Shape) -> Result<()> {
        let kept = self.kept.join(shape.name);
        self.shut_down()?;
        remove(&kept)?;
        fs::create_dir_all(&self.kept)?;
        self.make_room(shape, 2 * size_of_directory(&self.sandbox.directory)?)?;
        copy(&self.sandbox.directory, &kept)?;
        // Last, so that an incomplete copy does not count.
        fs::write(kept.join(MARKER), self.fingerprint(shape)?)?;
        Ok(fs::copy(kept.join(MARKER), self.sandbox.directory.join(MARKER)).map(drop)?)
    }

    /// Deletes other kept clusters until `bytes` are left for this one.
    fn make_room(&self, shape: &Shape, bytes: u64) -> Result<()> {
        let mut others = Vec::new();
        for entry in fs::read_dir(&self.kept)?.flatten().filter(|entry| entry.file_name() != shape.name) {
            let last_use = fs::metadata(entry.path().join(MARKER)).and_then(|marker| marker.modified());
            others.push((last_use.unwrap_or(SystemTime::UNIX_EPOCH), size_of_directory(&entry.path())?, entry.path()));
        }
        for path in least_recently_used(others, MAX_BYTES.saturating_sub(bytes)) {
            println!("deleting {}, to keep at most {} GiB of clusters", path.display(), MAX_BYTES >> 30);
            remove(&path)?;
        }
        Ok(())
    }

    /// Starts the kept cluster of this shape, unless it runs unchanged. It is copied into the sandbox only if the sandbox does not
    /// have it already, as a marker file shows. The output of `up` goes to `log`.
    pub(crate) fn restore(&mut self, shape: &'static Shape, log: &Path, deadline: Option<Instant>) -> Result<Ending> {
        if self.content == (Content::Running { shape, is_unchanged: true }) {
            self.content = Content::Unknown;
            return Ok(Ending::Exited(0));
        }
        let began = Instant::now();
        let kept = self.kept.join(shape.name);
        let marker = self.sandbox.directory.join(MARKER);
        if matches!(self.content, Content::Running { shape: running, .. } if running == shape) {
            self.park()?;
        }
        let is_copied = fs::read(&marker).ok() != Some(fs::read(kept.join(MARKER))?);
        if is_copied {
            self.empty()?;
            self.make_room(shape, 2 * size_of_directory(&kept)?)?;
            copy(&kept, &self.sandbox.directory)?;
        }
        remove(&marker)?;
        fs::File::open(kept.join(MARKER))?.set_modified(SystemTime::now())?;
        self.sandbox.start(shape.hosts)?;
        let mut up = self.sandbox.ktcw(CLUSTER, &["up", "--format=json"], RESTORE_LIMIT);
        let ending = supervise(&mut up, log, deadline, false)?;
        if ending == Ending::Exited(0) && !fs::read_to_string(log)?.lines().any(has_used_snapshot) {
            return Err(format!("`up` has not used the golden snapshot of the cluster {}", shape.name).into());
        }
        match ending {
            Ending::Exited(0) => println!("   restored the cluster {} in {} s", shape.name, began.elapsed().as_secs()),
            Ending::Interrupted => {}
            // The kept cluster itself does not work, so the next test needs a new one.
            _ if is_copied => remove(&kept.join(MARKER))?,
            _ => {}
        }
        Ok(ending)
    }

    /// Notes that a test has passed on the shared cluster. Any other test leaves the sandbox in an unknown state.
    pub(crate) fn release(&mut self, shape: &'static Shape, effect: Effect) {
        // Hosts have copies of the state directory, which would be newer than the kept one.
        let is_intact = effect != Effect::SnapshotUnusable
            && shape.hosts == 0
            && self.sandbox.clusters() == [CLUSTER]
            && ["plan.json", "snapshots/golden.json"].into_iter().all(|file| self.is_as_kept(shape, file));
        if is_intact {
            self.content = Content::Running { shape, is_unchanged: effect == Effect::Unchanged };
        }
    }

    /// Whether a file of the cluster's state directory has the same content as in the kept copy.
    fn is_as_kept(&self, shape: &Shape, file: &str) -> bool {
        let path = self.sandbox.state_of(CLUSTER).join(file);
        let Ok(in_sandbox) = path.strip_prefix(&self.sandbox.directory) else { return false };
        let kept = self.kept.join(shape.name).join(in_sandbox);
        fs::read(&path).is_ok_and(|now| fs::read(kept).is_ok_and(|before| before == now))
    }

    /// Stops the sandbox. An intact cluster stays in it, so that its next restore copies no disks.
    pub(crate) fn park(&mut self) -> Result<()> {
        let Content::Running { shape, .. } = std::mem::replace(&mut self.content, Content::Unknown) else {
            return self.clean_up();
        };
        if let Err(error) = self.shut_down() {
            eprintln!("could not shut down the cluster {}; its next restore uses the kept copy: {error}", shape.name);
            return self.empty();
        }
        // Loaded images, reports and renewed certificates are not part of a snapshot.
        let kept = self.kept.join(shape.name);
        let sandbox = &self.sandbox.directory;
        remove(&sandbox.join("state"))?;
        copy(&kept.join("state"), &sandbox.join("state"))?;
        Ok(fs::copy(kept.join(MARKER), sandbox.join(MARKER)).map(drop)?)
    }

    fn shut_down(&self) -> Result<()> {
        output(&mut self.sandbox.ktcw(CLUSTER, &["down", "--yes", "--keep-golden"], SHORT))?;
        self.sandbox.stop()
    }
}

/// Whether a line of `up --format=json` says that it has restored the golden snapshot.
fn has_used_snapshot(line: &str) -> bool {
    serde_json::from_str::<Value>(line).is_ok_and(|event| event["golden"] == "used")
}

/// Also flushes the copy. Otherwise that would happen during the next test, and stall the disks of etcd.
fn copy(from: &Path, to: &Path) -> Result<()> {
    output(Command::new("cp").args(["--archive", "--reflink=auto", "--no-target-directory"]).arg(from).arg(to))?;
    output(Command::new("sync").arg("--file-system").arg(to)).map(drop)
}

/// In bytes on the disk.
fn size_of_directory(path: &Path) -> Result<u64> {
    let line = output(Command::new("du").args(["--summarize", "--block-size=1"]).arg(path))?;
    Ok(line.split_whitespace().next().unwrap_or_default().parse()?)
}

/// The clusters to delete, so that the others take at most `room` bytes. Each has the time of its last use, and its size.
fn least_recently_used<T>(mut clusters: Vec<(SystemTime, u64, T)>, room: u64) -> Vec<T> {
    clusters.sort_by_key(|(last_use, ..)| std::cmp::Reverse(*last_use));
    let mut total = 0;
    let fits = |(_, bytes, _): &(SystemTime, u64, T)| {
        total += bytes;
        total <= room
    };
    clusters.into_iter().skip_while(fits).map(|(.., cluster)| cluster).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clusters_that_were_used_last_stay() {
        let cluster = |day, name| (SystemTime::UNIX_EPOCH + Duration::from_hours(24) * day, 5, name);
        let deleted = |room| least_recently_used(vec![cluster(2, "b"), cluster(1, "a"), cluster(3, "c")], room).concat();
        assert_eq!([15, 14, 5, 0].map(deleted), ["", "a", "ba", "cba"]);
    }
}
