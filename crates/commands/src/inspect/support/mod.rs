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
use ktcw_engine::output_file::OutputKind;
use ktcw_model::host::{HostError, ObservedHost, Owner};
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

/// How many lines of each console are included.
const CONSOLE_LINES: usize = 500;
/// How many lines of each unit's journal are included.
const LOG_LINES: u32 = 500;

/// The archive that `bundle` has written.
pub struct Bundle {
    /// The gzip-compressed tar archive, which only its owner can read.
    pub file: PathBuf,
    /// The number of files in the archive.
    pub files: usize,
    /// The size of the archive in bytes.
    pub size: usize,
}

/// Writes a support bundle. Without `file`, it goes into the current directory, and is named after the cluster.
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
    entries.extend(of_running_cluster(env).await);
    let secrets = ClusterDir::secrets_in(&dir)?;
    let packed = pack(&format!("ktcw-support-{name}"), &entries, &Redactor::new(&secrets), jiff::Timestamp::now())
        .and_then(|packed| out.write_all(&packed).and_then(|()| out.as_file().sync_all()).map(|()| packed.len()));
    let failed = |error: std::io::Error| OpError::failed(error).context(target.display());
    let size = packed.map_err(failed)?;
    out.persist_noclobber(&target).map_err(|error| failed(error.error))?;
    Ok(Bundle { file: target, files: entries.len(), size })
}

/// Asks libvirt and the nodes. What cannot be asked is replaced by an entry that says why.
async fn of_running_cluster(env: &Env) -> Entries {
    let session = match Session::open(env) {
        Ok(session) => session,
        Err(error) => return Entries::from([("not-opened.txt".to_owned(), error.text())]),
    };
    let host = env.connect_to_reachable(&session.dir).map_err(|error| error.message);
    let mut entries = of_host(&session.plan, &session.owner(), host).await;
    match session.guests() {
        Ok(guests) => entries.extend(of_nodes(&session.plan, &*guests).await),
        Err(error) => entries.extend([("nodes/not-asked.txt".to_owned(), error.message)]),
    }
    entries
}

/// Creates a temporary file, readable only by the user, next to the target. Refuses an existing target.
fn create_temp_file(target: &Path) -> Result<tempfile::NamedTempFile, OpError> {
    OutputKind::New.check(target).map_err(|error| error.hint("choose another file: ktcw-vm support bundle FILE"))?;
    let dir = target.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let made = tempfile::Builder::new().prefix(".ktcw-support-").permissions(Permissions::from_mode(0o600)).tempfile_in(dir);
    made.map_err(|error| OpError::usage(error).context(target.display()))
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
    let host = match host {
        Ok(host) => host,
        Err(why) => return Entries::from([("libvirt/not-reached.txt".to_owned(), why)]),
    };
    let mut files = Vec::new();
    let facts = ask(&host, |host| host.facts()).await;
    files.push(("facts.txt".to_owned(), facts.map(|facts| format!("{facts:#?}\n"))));
    let objects = ask(&host, |host| host.observe()).await;
    files.push(("ours.txt".to_owned(), objects.map(|objects| format!("{:#?}\n", only_ours(objects, owner)))));
    let owner = owner.clone();
    match ask(&host, move |host| host.definitions(&owner)).await {
        Ok(definitions) => {
            files.extend(definitions.into_iter().map(|(name, xml)| (format!("{}.xml", name.replace([' ', '/'], "-")), Ok(xml))))
        }
        Err(error) => files.push(("definitions.txt".to_owned(), Err(error))),
    }
    for node in &plan.nodes {
        let storage = plan.storage.clone();
        let domain = node.domain.clone();
        let tail = ask(&host, move |host| host.console_tail(&storage, &domain, CONSOLE_LINES)).await;
        files.push((format!("console-{}.txt", node.name), tail));
    }
    files
        .into_iter()
        .map(|(name, text)| (format!("libvirt/{name}"), text.unwrap_or_else(|error| format!("unavailable: {error}\n"))))
        .collect()
}

/// Runs a call to libvirt on a thread that may block.
async fn ask<T: Send + 'static>(
    host: &Arc<dyn Host>,
    call: impl FnOnce(&dyn Host) -> Result<T, HostError> + Send + 'static,
) -> Result<T, HostError> {
    let host = host.clone();
    blocking(move || call(&*host)).await
}

/// Removes the objects of other clusters and programs. The pool of images is shared, and stays.
fn only_ours(mut objects: ObservedHost, owner: &Owner) -> ObservedHost {
    let is_ours = |found: &Option<Owner>| found.as_ref().is_some_and(|found| owner.owns(found));
    objects.domains.retain(|domain| is_ours(&domain.owner));
    objects.networks.retain(|network| is_ours(&network.owner));
    objects.pools.retain(|pool| is_ours(&pool.owner) || pool.name == ktcw_model::plan::IMAGE_POOL);
    objects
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

/// A script that prints the state of a node and the logs of its units. Its function `s` gives each command a heading and a timeout.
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
