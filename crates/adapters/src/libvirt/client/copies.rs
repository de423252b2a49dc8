//! Copies a snapshot of a disk to another cluster's pool. Opens the files themselves, because libvirt has no call for this.

use super::connection::sleep;
use super::pool_access;
use crate::libvirt::qcow2::Snapshot;
use ktcw_model::host::HostError;
use ktcw_model::host::{Done, Owner, SnapshotSize};
use ktcw_model::host_time;
use ktcw_model::plan::StoragePlan;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;
use virt::connect::Connect;

/// The timeout for each `qemu-img`. Both together must be shorter than `LONG_CALL_TIMEOUT`.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

/// Measures the disk data and the memory of a snapshot in one volume.
pub(crate) fn size(conn: &Connect, plan: &StoragePlan, volume: &str, snapshot: &str) -> Result<SnapshotSize, HostError> {
    let found = open(conn, plan, volume, snapshot)?;
    Ok(SnapshotSize { disk: found.disk_bytes(), memory: found.memory_bytes() })
}

/// Copies one snapshot of a volume to a volume of the same name in the pool `to`, which must belong to `owner`.
pub(crate) fn copy(
    conn: &Connect,
    from: &StoragePlan,
    to: &StoragePlan,
    volume: &str,
    snapshot: &str,
    owner: &Owner,
) -> Result<Done, HostError> {
    pool_access::own(conn, to, owner)?;
    let source = open(conn, from, volume, snapshot)?;
    with_path(conn, to, volume, |path| write_copy(&source, snapshot, path).map(|()| Done::Changed))
}

/// Frees the disk space of a snapshot's saved memory.
pub(crate) fn discard_memory(
    conn: &Connect,
    plan: &StoragePlan,
    volume: &str,
    snapshot: &str,
    owner: &Owner,
) -> Result<Done, HostError> {
    pool_access::own(conn, plan, owner)?;
    with_path(conn, plan, volume, |path| {
        Snapshot::find(File::options().read(true).write(true).open(path)?, snapshot)?.discard_memory().map(|()| Done::Changed)
    })
}

fn open(conn: &Connect, plan: &StoragePlan, volume: &str, snapshot: &str) -> Result<Snapshot, HostError> {
    with_path(conn, plan, volume, |path| Snapshot::find(File::open(path)?, snapshot))
}

/// Runs `work` with the path of a volume's file, and adds that path to its error. libvirt keeps its files from ordinary users.
fn with_path<T>(
    conn: &Connect,
    plan: &StoragePlan,
    volume: &str,
    work: impl FnOnce(&str) -> io::Result<T>,
) -> Result<T, HostError> {
    let path = format!("{}/{volume}", pool_access::directory(conn, &plan.pool, plan.pool_uuid)?);
    // A cluster's disks are useless without the image pool, so a missing one is an error too.
    pool_access::directory(conn, &plan.image_pool, plan.image_pool_uuid)?;
    let _root = ktcw_host::root::borrow();
    work(&path).map_err(|source| HostError::File { path, source })
}

/// Writes the snapshot to a new file, rebuilds that file's reference counts, and makes the snapshot its current state.
fn write_copy(source: &Snapshot, snapshot: &str, path: &str) -> io::Result<()> {
    // Disks and memory contain keys.
    source.copy_to(&File::options().create(true).write(true).truncate(true).mode(0o600).open(path)?)?;
    // The repair prints a line for each cluster.
    for (args, stderr) in [(["check", "-r", "all"], Stdio::null()), (["snapshot", "-a", snapshot], Stdio::piped())] {
        run_with_timeout(Command::new("qemu-img").args(args).arg(path).stderr(stderr), COPY_TIMEOUT)
            .map_err(|reason| io::Error::other(format!("qemu-img {} failed: {reason}", args[0])))?;
    }
    Ok(())
}

/// Runs a program and kills it after `timeout`. If it fails, the error has its error output. The program must print less than a pipe
/// holds (64 KiB), because the output is read after it has exited.
fn run_with_timeout(command: &mut Command, timeout: Duration) -> io::Result<()> {
    // In its own process group, Ctrl-C in the terminal does not turn into a failure of the program.
    let mut child = command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
    let begin = host_time::now();
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if begin.elapsed() > timeout => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {} s", timeout.as_secs())));
            }
            None => sleep(Duration::from_millis(10)),
        }
    };
    let mut message = String::new();
    if let Some(stderr) = child.stderr.take() {
        let _ = stderr.take(4096).read_to_string(&mut message);
    }
    match message.trim() {
        _ if status.success() => Ok(()),
        "" => Err(io::Error::other(status.to_string())),
        message => Err(io::Error::other(message)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_data_and_memory_of_one_snapshot() -> io::Result<()> {
        for version in ["0.10", "1.1"] {
            let dir = tempfile::tempdir()?;
            let shell =
                |script: &str| Command::new("sh").args(["-ec", script]).current_dir(&dir).output().expect("sh").status.success();
            let find = |file, name| Snapshot::find(File::options().read(true).write(true).open(dir.path().join(file))?, name);
            // With -b, qemu-io accesses the saved memory. With -P, it writes or expects a pattern.
            assert!(shell(&format!(
                "qemu-img create -f qcow2 -o compat={version} source 1G
                 qemu-io source -c 'write -P 1 0 2M'; qemu-img snapshot -c unwanted source
                 qemu-io source -c 'write -P 2 1M 1M' -c 'write -P 3 1023M 1M' -c 'write -b -P 4 0 5M'; qemu-img snapshot -c wanted source
                 qemu-io source -c 'write -P 5 0 9M'; qemu-img snapshot -c later source"
            )));
            let source = find("source", "wanted")?;
            assert_eq!((source.disk_bytes() >> 20, source.memory_bytes() >> 20), (3, 5));
            write_copy(&source, "wanted", &dir.path().join("copy").to_string_lossy())?;
            let has_data = "qemu-img check copy; qemu-io copy -c 'read -P 1 0 1M' -c 'read -P 2 1M 1M' -c 'read -P 0 2M 9M' -c 'read -P 3 1023M 1M'";
            let has_memory = "qemu-io copy -c 'read -b -P 4 0 5M'";
            assert!(shell(has_data) && shell(has_memory));
            assert!(find("copy", "unwanted").is_err() && find("copy", "later").is_err());

            find("copy", "wanted")?.discard_memory()?;
            assert!(shell("qemu-img snapshot -d wanted copy") && shell(has_data) && !shell(has_memory));
        }
        Ok(())
    }

    #[test]
    fn a_hanging_program_is_killed_and_a_failing_one_returns_its_error_output() {
        let shell = |line: &str, timeout| {
            run_with_timeout(Command::new("sh").args(["-c", line]).stderr(Stdio::piped()), timeout)
                .map_err(|error| error.to_string())
        };
        assert_eq!(shell("exit 0", COPY_TIMEOUT), Ok(()));
        assert_eq!(shell("echo broken >&2; exit 1", COPY_TIMEOUT), Err("broken".to_owned()));
        let begin = host_time::now();
        let error = shell("exec sleep 600", Duration::from_secs(1)).expect_err("a timeout");
        assert!(begin.elapsed() < Duration::from_secs(60));
        insta::assert_snapshot!(error);
    }
}
