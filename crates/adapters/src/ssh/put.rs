//! Writes a file on a node atomically, and keeps what the user has edited.
//! The content is sent on standard input, so that secrets do not appear in the node's process list.

use super::{Cmd, Guest, GuestError, quote, run_ok};
use ktcw_model::digest::sha256_hex;
use ktcw_model::spec::NodeName;
use std::time::Duration;

/// Writes `bytes` to the absolute path `path`, with these mode bits. Writes to a private temporary file first, syncs it, and
/// renames it when it is complete. The call is idempotent.
///
/// # Errors
/// The errors of `Guest::run`; `Failed` if the directory cannot be created or the disk is full.
pub async fn put(
    guest: &dyn Guest,
    node: &NodeName,
    path: &str,
    bytes: &[u8],
    mode: u32,
    deadline: Duration,
) -> Result<(), GuestError> {
    let mut cmd = Cmd::new(script(path, bytes.len(), mode), deadline);
    cmd.stdin = Some(bytes.to_vec());
    run_ok(guest, node, cmd).await.map(|_| ())
}

/// The program in the VM image that knows which versions of a file are ours.
pub const KEEP_EDITS: &str = "python3 -IS /usr/lib/ktcw/cloud-init/edited_files.py";

/// Prepares the replacement of files, each a path and its new content: copies those that were edited, and records the new versions as ours.
/// Returns the path and the copy of each edit, also of those that a boot has kept. The call is idempotent.
///
/// # Errors
/// The errors of `Guest::run`; `Failed` if a copy cannot be written. The files must not be replaced then.
pub async fn keep_edits(
    guest: &dyn Guest,
    node: &NodeName,
    files: &[(&str, &str)],
    deadline: Duration,
) -> Result<Vec<(String, String)>, GuestError> {
    let versions: Vec<String> = files.iter().map(|(path, text)| format!("{}  {path}\n", sha256_hex(text))).collect();
    let output =
        run_ok(guest, node, Cmd { stdin: Some(versions.concat().into_bytes()), ..Cmd::new(KEEP_EDITS, deadline * 2) }).await?;
    let text = output.stdout_text();
    Ok(text.lines().filter_map(|line| line.split_once('\t')).map(|(file, copy)| (file.to_owned(), copy.to_owned())).collect())
}

/// Returns the command line of [`put`], which error messages quote.
/// It checks the length, because `cat` cannot tell a lost connection from the end of the input.
fn script(path: &str, length: usize, mode: u32) -> String {
    let directory = quote(path.rsplit_once('/').map_or(".", |(directory, _)| directory));
    let template = quote(&format!("{path}.XXXXXX"));
    let path = quote(path);
    format!(
        "umask 077; t=$(mktemp -- {template} 2>/dev/null || {{ mkdir -p -- {directory} && mktemp -- {template}; }}) || exit 1; \
         if cat >\"$t\" && [ \"$(wc -c <\"$t\")\" -eq {length} ] && chmod {mode:04o} \"$t\" && sync \"$t\" && mv -fT -- \"$t\" {path}; \
         then :; else rm -f -- \"$t\"; echo \"could not write {length} bytes\" >&2; exit 1; fi"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;
    use std::process::{Command, Stdio};

    fn shell(line: &str, stdin: &[u8]) -> (bool, String) {
        let mut child =
            Command::new("sh").args(["-c", line]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("sh runs");
        let _ = child.stdin.take().expect("stdin").write_all(stdin);
        let out = child.wait_with_output().expect("ended");
        (out.status.success(), String::from_utf8_lossy(&out.stderr).into_owned())
    }

    fn names(dir: &std::path::Path) -> Vec<String> {
        let mut names: Vec<_> =
            std::fs::read_dir(dir).expect("dir").map(|e| e.expect("entry").file_name().into_string().expect("utf-8")).collect();
        names.sort();
        names
    }

    #[test]
    fn a_file_is_written_with_its_mode_under_any_name_and_replaces_the_old_one() {
        let dir = tempfile::tempdir().expect("dir");
        for name in ["plain.key", "it's a file $(rm -rf x) XXX", "-dash"] {
            let path = dir.path().join(name);
            let path = path.to_str().expect("utf-8");
            for content in [&b"first\0\xff"[..], b"", b"second"] {
                let (ok, stderr) = shell(&script(path, content.len(), 0o640), content);
                assert!(ok, "{stderr}");
                assert_eq!(std::fs::read(path).expect("written"), content);
                assert_eq!(std::fs::metadata(path).expect("there").permissions().mode() & 0o7777, 0o640);
            }
        }
        assert_eq!(names(dir.path()).len(), 3);
    }

    #[test]
    fn truncated_input_keeps_the_old_file_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("kubeconfig");
        std::fs::write(&path, "old").expect("written");
        let (ok, stderr) = shell(&script(path.to_str().expect("utf-8"), 10, 0o600), b"only 9 by");
        assert!(!ok, "{stderr}");
        insta::assert_snapshot!(stderr);
        assert_eq!((std::fs::read_to_string(&path).expect("there").as_str(), names(dir.path()).len()), ("old", 1));
    }

    #[test]
    fn missing_directories_are_created_unless_a_file_is_in_the_way() {
        let dir = tempfile::tempdir().expect("dir");
        let write = |name: &str| shell(&script(&format!("{}/{name}", dir.path().display()), 1, 0o600), b"x").0;
        assert!(write("new/directory/file"));
        assert!(!write("new/directory/file/below"));
    }
}
