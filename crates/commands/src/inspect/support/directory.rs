//! Selects the files of the cluster directory for a support bundle. This is an allow list, because the directory may have copies of etcd's
//! data, with secrets that the redactor does not know.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{Metadata, OpenOptions};
use std::io;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// How much of a log or journal is included.
const MAX_TAIL_BYTES: u64 = 4 << 20;
/// The largest other file that is included. A drill that waits in vain for a recovery writes a report of 6 MB or more.
const MAX_WHOLE_BYTES: u64 = 16 << 20;

/// The entry that lists what was left out.
const LEFT_OUT: &str = "left-out.txt";

/// The introduction of that entry.
const ABOUT: &str = "\
This bundle has these files of the cluster directory: cluster.json, plan.json, labs.json, tour.json, lock, the journal, the log of the
drill watchdog, and reports. Events of a run are recorded only in the journal (cluster/journal.jsonl).
Keys (pki, ssh), snapshot records and copies of etcd's data are never included. Also left out:
";

/// What to do with a file that is too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Oversize {
    /// Leave it out, because a part of it is useless.
    Omit,
    /// Include its end, which has the latest entries.
    KeepTail,
}

impl Oversize {
    fn max_bytes(self) -> u64 {
        match self {
            Oversize::Omit => MAX_WHOLE_BYTES,
            Oversize::KeepTail => MAX_TAIL_BYTES,
        }
    }
}

/// Returns `None` if a file may not be included. `subdirectory` is empty for the cluster directory itself.
fn inclusion_policy(subdirectory: &str, name: &str) -> Option<Oversize> {
    let has_extension = |extension: &str| name.ends_with(extension) && !name.starts_with('.');
    match (subdirectory, name) {
        ("", "cluster.json" | "plan.json" | "labs.json" | "tour.json" | "lock") => Some(Oversize::Omit),
        ("", "journal.jsonl" | "drill-watch.log" | "fault-expire.log") => Some(Oversize::KeepTail),
        // Damaged journals that `down` moved aside.
        ("", _) if name.starts_with("journal.damaged") && has_extension(".jsonl") => Some(Oversize::KeepTail),
        // A page has the application's logs. `drill report --html` makes one without them from the JSON.
        ("reports", _) if has_extension(".json") => Some(Oversize::Omit),
        _ => None,
    }
}

/// Reads the allowed files as text, even if they are damaged. The entry `left-out.txt` lists each file that is not allowed, too
/// large or shortened.
pub(crate) fn of_directory(dir: &Path) -> Entries {
    let mut entries = Entries::new();
    let mut left_out = ABOUT.to_owned();
    for (subdirectory, in_bundle) in [("", "cluster"), ("reports", "reports")] {
        let listed = std::fs::read_dir(dir.join(subdirectory)).into_iter().flatten().filter_map(Result::ok);
        for path in listed.map(|entry| entry.path()) {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let entry = format!("{in_bundle}/{name}");
            // Links are skipped, because they may point outside the directory.
            let Some(metadata) = path.symlink_metadata().ok().filter(Metadata::is_file) else { continue };
            let Some(oversize) = inclusion_policy(subdirectory, &name) else {
                let _ = writeln!(left_out, "{entry}: {} bytes", metadata.len());
                continue;
            };
            let text = match read(&path, oversize) {
                Ok(Excerpt::Whole(text)) => text,
                Ok(Excerpt::Tail { text, file_bytes }) => {
                    let _ = writeln!(left_out, "{entry}: all but the last {} of {file_bytes} bytes", text.len());
                    text
                }
                Ok(Excerpt::Nothing { file_bytes }) => {
                    let _ = writeln!(left_out, "{entry}: {file_bytes} bytes, too large");
                    format!("left out: {file_bytes} bytes\n")
                }
                Err(error) => format!("cannot be read: {error}\n"),
            };
            entries.insert(entry, text);
        }
    }
    entries.insert(LEFT_OUT.to_owned(), left_out);
    entries
}

/// How much of a file goes into the bundle.
enum Excerpt {
    Whole(String),
    Tail { text: String, file_bytes: u64 },
    Nothing { file_bytes: u64 },
}

fn read(path: &Path, oversize: Oversize) -> io::Result<Excerpt> {
    // The file may have been replaced since it was listed, so this must not follow a link or block on a pipe.
    let flags = (nix::fcntl::OFlag::O_NOFOLLOW | nix::fcntl::OFlag::O_NONBLOCK).bits();
    let mut file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let file_bytes = file.metadata()?.len();
    let skipped = file_bytes.saturating_sub(oversize.max_bytes());
    if skipped > 0 && oversize == Oversize::Omit {
        return Ok(Excerpt::Nothing { file_bytes });
    }
    file.seek(SeekFrom::Start(skipped))?;
    let mut bytes = Vec::new();
    // The limit is needed because the file may be growing.
    file.take(oversize.max_bytes()).read_to_end(&mut bytes)?;
    if skipped == 0 {
        return Ok(Excerpt::Whole(String::from_utf8_lossy(&bytes).into_owned()));
    }
    // The partial first line is dropped, because the redactor might not recognize half a secret.
    let second_line = bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |end| end + 1);
    Ok(Excerpt::Tail { text: String::from_utf8_lossy(&bytes[second_line..]).into_owned(), file_bytes })
}

/// The files of the bundle by their path. They are not redacted yet.
pub(crate) type Entries = BTreeMap<String, String>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_on_the_allow_list_are_included() {
        for (sub, name, goes) in [
            ("", "cluster.json", Some(Oversize::Omit)),
            ("", "journal.jsonl", Some(Oversize::KeepTail)),
            ("", "journal.damaged-1.jsonl", Some(Oversize::KeepTail)),
            ("", "drill-watch.log", Some(Oversize::KeepTail)),
            ("", "snapshot.db", None),
            ("", "snapshot.db.partial", None),
            ("", ".tmp-cluster.json-aB3dE6", None),
            ("", "notes.txt", None),
            ("reports", "leader-kill-20261124-220000.json", Some(Oversize::Omit)),
            ("reports", "leader-kill-20261124-220000.html", None),
            ("reports", "leader-kill-20261124-220000.log", None),
            ("reports", "snapshot.db", None),
            ("reports", ".hidden.json", None),
            ("reports", "cluster.yaml", None),
        ] {
            assert_eq!(inclusion_policy(sub, name), goes, "{sub}/{name}");
        }
    }

    #[test]
    fn the_long_report_of_a_failed_drill_is_included() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("reports")).expect("made");
        let report = "x".repeat(7 << 20);
        std::fs::write(dir.path().join("reports/failed.json"), &report).expect("written");

        let entries = of_directory(dir.path());
        assert_eq!(entries["reports/failed.json"].len(), report.len());
        assert_eq!(entries[LEFT_OUT], ABOUT);
    }

    #[test]
    fn a_large_journal_is_truncated_and_a_large_report_is_left_out() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("reports")).expect("made");
        let line = |number: usize| format!("{{\"seq\":{number},\"padding\":\"{}\"}}\n", "x".repeat(1000));
        let journal: String = (1..=5000).map(line).collect();
        std::fs::write(dir.path().join("journal.jsonl"), &journal).expect("written");
        std::fs::write(dir.path().join("drill-watch.log"), "y".repeat(5 << 20)).expect("written");
        let report = std::fs::File::create(dir.path().join("reports/long.json")).expect("made");
        report.set_len(1 << 36).expect("as if it were long");

        let entries = of_directory(dir.path());
        let kept = &entries["cluster/journal.jsonl"];
        assert!(kept.len() as u64 <= MAX_TAIL_BYTES && kept.len() as u64 + 2000 > MAX_TAIL_BYTES, "{}", kept.len());
        assert!(kept.starts_with("{\"seq\":") && journal.ends_with(kept.as_str()), "whole lines, the last ones");
        assert_eq!(entries["cluster/drill-watch.log"], "", "one line that would have to be cut");
        // Sorted, because the order of a directory's files is arbitrary.
        let is_file = |line: &&str| line.starts_with("cluster/") || line.starts_with("reports/");
        let mut left_out: Vec<&str> = entries[LEFT_OUT].lines().filter(is_file).collect();
        left_out.sort_unstable();
        insta::assert_snapshot!(format!("{}\n\n{}", left_out.join("\n"), entries["reports/long.json"]));
    }
}
