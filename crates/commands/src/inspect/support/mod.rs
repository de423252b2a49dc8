//! `ktcw-vm support bundle`: collects state, logs and versions in one archive, with secrets redacted.
//! Notes in the archive what did not answer.

use directory::{Entries, of_directory};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::future::join_all;
use ktcw_adapters::libvirt::{Host, blocking};
use ktcw_adapters::ssh::{Cmd, Guest};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_model::host::HostError;
use ktcw_model::host::Owner;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_state::ClusterDir;
use redact::Redactor;
use std::fmt::Write as _;
use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

mod directory;

mod redact;

/// Number of lines of each console, and of each unit's journal.
const CONSOLE_LINES: usize = 500;

const LOG_LINES: u32 = 500;

/// Result of `bundle`.
pub struct Bundle {
    /// The gzip-compressed tar archive, which only its owner can read.
    pub file: PathBuf,
    /// Number of files in the archive.
    pub files: usize,
    /// Size of the archive in bytes.
    pub size: usize,
}

/// Writes a support bundle. `file`: `None` means a file in the current directory, named after the cluster.
///
/// # Errors
/// `Kind::Usage` if the cluster has no directory, or the file exists or cannot be created. `Kind::Failed` if the secrets to redact cannot
/// be read, or writing fails. No partial archive is left.
pub async fn bundle(env: &Env, file: Option<PathBuf>) -> Result<Bundle, OpError> {
    let name = &env.cluster;
    let dir = env.state_dir.join(name.as_str());
    if !dir.is_dir() {
        return Err(OpError::usage(format!("there is no cluster {name} in {}", env.state_dir.display()))
            .hint("ktcw-vm list shows the existing clusters; ktcw-vm doctor checks this host"));
    }
    let target = file.unwrap_or_else(|| PathBuf::from(format!("ktcw-support-{name}.tar.gz")));
    // Check the target first, because collecting takes minutes.
    let mut out = create_temp_file(&target)?;
    let mut entries = of_directory(&dir);
    entries.insert("versions.txt".to_owned(), versions());
    match Session::open(env) {
        Ok(session) => {
            let host = env.connect_to_reachable(&session.dir);
            let host = host.map_err(|error| error.message);
            entries.extend(of_host(&session.plan, &session.owner(), host).await);
            match session.guests() {
                Ok(guests) => entries.extend(of_nodes(&session.plan, &*guests).await),
                Err(error) => drop(entries.insert("nodes/not-asked.txt".to_owned(), error.message)),
            }
        }
        Err(error) => drop(entries.insert("not-opened.txt".to_owned(), error.text())),
    }
    let secrets = ClusterDir::secrets_in(&dir)?;
    let packed = pack(&format!("ktcw-support-{name}"), &entries, &Redactor::new(&secrets), jiff::Timestamp::now())
        .and_then(|packed| out.write_all(&packed).and_then(|()| out.as_file().sync_all()).map(|()| packed.len()));
    let failed = |error: &dyn std::fmt::Display| OpError::failed(format!("{}: {error}", target.display()));
    let size = packed.map_err(|error| failed(&error))?;
    out.persist_noclobber(&target).map_err(|error| match error.error.kind() {
        std::io::ErrorKind::AlreadyExists => file_exists_error(&target),
        _ => failed(&error),
    })?;
    Ok(Bundle { file: target, files: entries.len(), size })
}

/// Creates a temporary file, readable only by the user, next to the target. Refuses an existing target.
fn create_temp_file(target: &Path) -> Result<tempfile::NamedTempFile, OpError> {
    if target.symlink_metadata().is_ok() {
        return Err(file_exists_error(target));
    }
    let dir = target.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let made = tempfile::Builder::new().prefix(".ktcw-support-").permissions(Permissions::from_mode(0o600)).tempfile_in(dir);
    made.map_err(|error| OpError::usage(format!("{}: {error}", target.display())))
}

fn file_exists_error(target: &Path) -> OpError {
    OpError::usage(format!("{}: file exists", target.display())).hint("choose another file: ktcw-vm support bundle FILE")
}

fn versions() -> String {
    let mut text = format!("ktcw-vm {}\n", env!("CARGO_PKG_VERSION"));
    for file in ["/proc/version", "/etc/os-release", "/proc/meminfo"] {
        let message = std::fs::read_to_string(file).unwrap_or_else(|error| format!("{error}\n"));
        let _ = write!(text, "\n{file}\n{}", message.lines().take(12).fold(String::new(), |all, line| all + line + "\n"));
    }
    let _ = match ktcw_image::find(&ktcw_image::cache_dir()) {
        Ok(Some(image)) => writeln!(text, "\nimage {}\n{:#?}", image.key, image.versions),
        Ok(None) => writeln!(text, "\nno image is built"),
        Err(error) => writeln!(text, "\nimage: {error}"),
    };
    text
}

/// Facts about the host, our libvirt objects with their XML, and the last lines of the consoles.
async fn of_host(plan: &Plan, owner: &Owner, host: Result<Arc<dyn Host>, String>) -> Entries {
    let mut entries = Entries::new();
    let host = match host {
        Ok(host) => host,
        Err(why) => return Entries::from([("libvirt/not-reached.txt".to_owned(), why)]),
    };
    let mut put = |name: String, message: Result<String, HostError>| {
        entries.insert(format!("libvirt/{name}"), message.unwrap_or_else(|error| format!("unavailable: {error}\n")));
    };
    let asked = host.clone();
    put("facts.txt".to_owned(), blocking(move || asked.facts()).await.map(|facts| format!("{facts:#?}\n")));
    let (asked, ours) = (host.clone(), owner.clone());
    let seen = blocking(move || asked.observe()).await.map(|mut seen| {
        let of_ours = |found: &Option<Owner>| found.as_ref().is_some_and(|found| ours.owns(found));
        seen.domains.retain(|domain| of_ours(&domain.owner));
        seen.networks.retain(|network| of_ours(&network.owner));
        seen.pools.retain(|pool| of_ours(&pool.owner) || pool.name == ktcw_model::plan::IMAGE_POOL);
        format!("{seen:#?}\n")
    });
    put("ours.txt".to_owned(), seen);
    let (asked, ours) = (host.clone(), owner.clone());
    match blocking(move || asked.definitions(&ours)).await {
        Ok(all) => all.into_iter().for_each(|(name, xml)| put(format!("{}.xml", name.replace([' ', '/'], "-")), Ok(xml))),
        Err(error) => put("definitions.txt".to_owned(), Err(error)),
    }
    for node in &plan.nodes {
        let (asked, storage, domain) = (host.clone(), plan.storage.clone(), node.domain.clone());
        let tail = blocking(move || asked.console_tail(&storage, &domain, CONSOLE_LINES)).await;
        put(format!("console-{}.txt", node.name), tail);
    }
    entries
}

/// Units, logs, addresses and disks of each node, collected in parallel with a timeout.
async fn of_nodes(plan: &Plan, guests: &dyn Guest) -> Entries {
    let deadline = plan.timers.probe_deadline() * 2;
    let asked = plan.nodes.iter().map(|node| async move {
        let cmd = Cmd { limit: 16 << 20, ..Cmd::script(script(node), deadline) };
        let message = match guests.run(&node.name, cmd).await {
            Ok(output) => format!("{}{}", output.stdout_text(), output.stderr_text()),
            Err(error) => format!("unavailable: {error}\n"),
        };
        (format!("nodes/{}.txt", node.name), message)
    });
    join_all(asked).await.into_iter().collect()
}

fn script(node: &NodePlan) -> String {
    let units = node.units.join(" ");
    let mut text = String::from("export LC_ALL=C SYSTEMD_PAGER=\ns() { echo; echo \"== $*\"; timeout 20 \"$@\" 2>&1; }\n");
    for command in [
        "date --iso-8601=ns",
        "uptime",
        "systemctl --no-pager --failed",
        "cat /run/cloud-init/result.json",
        "free -m",
        "df -h",
        "ip -br address",
        "ip route",
        "nft list ruleset",
    ] {
        let _ = writeln!(text, "s {command}");
    }
    let _ = writeln!(text, "s systemctl --no-pager --full status {units}");
    for unit in &node.units {
        let _ = writeln!(text, "s journalctl --no-pager -b -o short-precise -n {LOG_LINES} -u {unit}");
    }
    // The reason for a crash of a Go program comes before its stack traces, which may be longer than `LOG_LINES`.
    let died = r"^(panic:|fatal error:|unexpected fault address|SIG[A-Z]+:|\[signal )";
    let _ = writeln!(text, "s journalctl --no-pager -b -o short-precise -n {LOG_LINES} -g '{died}'");
    let _ = writeln!(text, "s journalctl --no-pager -b -o short-precise -p warning -n {LOG_LINES}");
    text
}

/// Creates the archive: all texts redacted, all files readable only by their owner.
fn pack(root: &str, entries: &Entries, redactor: &Redactor, now: jiff::Timestamp) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, text) in entries {
        let text = redactor.text(text);
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(now.as_second()).unwrap_or_default());
        archive.append_data(&mut header, format!("{root}/{path}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}

#[cfg(test)]
mod tests;
