//! Errors of hosts and their libvirt, and hints on how to fix them.
//! Hints are chosen by libvirt's message text, so the fake host can produce the same errors without libvirt.

use crate::sanitize::one_line;
use crate::spec::HostName;
use serde::Serialize;
use std::io;

/// A failure of a host or its libvirt. [`HostError::hint`] says what the user can do about it.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The connection to libvirt failed.
    #[error("libvirt at {uri} cannot be reached: {reason}")]
    Unreachable {
        /// The address of libvirt, such as `qemu:///system`.
        uri: String,
        /// The underlying message, from which the hint is chosen.
        reason: String,
    },
    /// The daemon accepts connections, but hangs.
    #[error("libvirt at {uri} cannot be reached: {call} timed out after {seconds} s")]
    TimedOut {
        /// The address of libvirt, such as `qemu:///system`.
        uri: String,
        /// The call that did not return. It may still take effect.
        call: &'static str,
        /// Its timeout, in real time.
        seconds: u64,
    },
    /// An upload stalled for so long that another upload of the same volume replaced it.
    #[error("another upload of volume {volume} took over while this one was stalled")]
    UploadTakenOver {
        /// The name of the volume.
        volume: String,
    },
    /// The libvirt URI is malformed or not supported.
    #[error("invalid libvirt URI {uri}: {reason}")]
    Address {
        /// The URI that was rejected.
        uri: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A resource of that name exists without this cluster's ownership mark.
    #[error("{kind} {name} already exists and does not belong to this cluster ({whose})")]
    NotOurs {
        /// The type of the resource, such as `network` or `volume`.
        kind: &'static str,
        /// The resource's name in libvirt.
        name: String,
        /// Describes its actual owner.
        whose: String,
    },
    /// A resource that the call needs does not exist.
    #[error("{kind} {name} does not exist")]
    Missing {
        /// The type of the resource, such as `network` or `volume`.
        kind: &'static str,
        /// The name that was looked up.
        name: String,
    },
    /// A resource belongs to the cluster but does not match the plan. It is not recreated because that would lose data.
    #[error("{kind} {name} exists but differs from the plan: {what}")]
    Differs {
        /// The type of the resource, such as `network` or `volume`.
        kind: &'static str,
        /// The resource's name in libvirt.
        name: String,
        /// Describes the difference.
        what: String,
    },
    /// A call to libvirt failed, and no other variant describes the cause.
    #[error("libvirt could not {action} {kind} {name}: {reason}")]
    Libvirt {
        /// A verb that completes "could not", such as `upload`.
        action: &'static str,
        /// The type of the resource, such as `network` or `volume`.
        kind: &'static str,
        /// The resource's name in libvirt.
        name: String,
        /// Usually libvirt's own message, from which the hint is chosen.
        reason: String,
    },
    /// The file's digest does not match the volume's name. The uploaded volume was deleted.
    #[error("{path} is damaged: its SHA-256 digest does not match the volume name {volume}")]
    Damaged {
        /// The file that was uploaded.
        path: String,
        /// The volume's name, which contains the start of the expected digest.
        volume: String,
    },
    /// A file on this computer could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// Its path, or a description such as `temporary directory`.
        path: String,
        /// Why the access failed.
        source: io::Error,
    },
    /// An upload failed, and the incomplete volume could not be deleted.
    #[error("{cause}; the incomplete volume {volume} in pool {pool} could not be deleted: {cleanup_error}")]
    PartialUpload {
        /// Why the upload failed.
        cause: Box<HostError>,
        /// The pool that still has the volume.
        pool: String,
        /// The name of the volume that the user must delete.
        volume: String,
        /// Why the deletion failed.
        cleanup_error: String,
    },
    /// A host of a fleet does not answer. Its VMs may still be running.
    #[error("host {host} is unreachable: {detail}")]
    HostUnreachable {
        /// The host's name, as given to `host add`.
        host: HostName,
        /// The kind of failure, from which the hint is chosen.
        cause: OutageCause,
        /// One line for the user, such as the error of `ssh`.
        detail: String,
    },
    /// A call failed on one host of a fleet. See [`HostError::on_host`].
    #[error("host {host}: {error}")]
    OnHost {
        /// The host's name, as given to `host add`.
        host: HostName,
        /// The error of the call on that host.
        error: Box<HostError>,
    },
    /// A shell script failed on a host or on this computer.
    #[error("{place}: could not {action}: {reason}")]
    Script {
        /// Names the computer on which the script ran.
        place: String,
        /// The words that complete "could not", such as `reach the hosts`.
        action: &'static str,
        /// The script's error output, or a description of the failure.
        reason: String,
    },
    /// Not even small packets get through the tunnel between two computers.
    #[error("no packets of the cluster's network get through between {between}")]
    LinkBlocked {
        /// Both ends, as `A and B`.
        between: String,
        /// The tunnel's UDP port, which a firewall may block.
        port: u16,
    },
    /// The tunnel between two computers carries small packets, but drops those of full size.
    #[error("packets of {mtu} bytes do not get through between {between}, although small ones do")]
    PacketsTooLarge {
        /// Both ends, as `A and B`.
        between: String,
        /// The size of the dropped IP packets, in bytes.
        mtu: u16,
    },
}

impl HostError {
    /// Adds the name of the host on which the call failed. `Missing` stays as it is, because callers react to it.
    pub fn on_host(self, host: &HostName) -> HostError {
        match self {
            HostError::Unreachable { reason, .. } => OutageCause::classify(host, &reason),
            HostError::TimedOut { call, seconds, .. } => {
                Outage { cause: OutageCause::NoAnswer, detail: format!("{call} timed out after {seconds} s") }.error(host)
            }
            HostError::Missing { .. } | HostError::HostUnreachable { .. } | HostError::Script { .. } => self,
            error => HostError::OnHost { host: host.clone(), error: Box::new(error) },
        }
    }

    /// The outage, if this error means that a host of a fleet does not answer.
    pub fn outage(&self) -> Option<Outage> {
        match self {
            HostError::HostUnreachable { cause, detail, .. } => Some(Outage { cause: *cause, detail: detail.clone() }),
            _ => None,
        }
    }

    /// What the user can do about it, if known.
    pub fn hint(&self) -> Option<String> {
        match self {
            HostError::Unreachable { uri, reason } => Some(unreachable_hint(uri, reason)),
            HostError::TimedOut { .. } => Some(
                "the libvirt daemon hangs; restart it: `systemctl restart libvirtd` (or virtqemud). Running VMs are not affected"
                    .to_owned(),
            ),
            HostError::UploadTakenOver { .. } => Some("run the same command again; it waits for the other upload".to_owned()),
            HostError::Address { .. } => Some(VALID_URIS.to_owned()),
            HostError::NotOurs { kind, name, .. } => Some(format!(
                "choose another cluster name with --cluster, or delete the {kind} yourself (it is called {name} in virsh)"
            )),
            HostError::Differs { .. } => {
                Some("use the previous value, or run `down` first, which deletes the cluster's disks".to_owned())
            }
            HostError::Libvirt { reason, .. } => libvirt_hint(reason).map(str::to_owned),
            HostError::Damaged { .. } => {
                Some("run `ktcw-vm image build --force`, or pass the correct files with --kernel and --initrd".to_owned())
            }
            HostError::PartialUpload { cause, pool, volume, .. } => {
                let delete = format!("delete the volume: virsh vol-delete --pool {pool} {volume}");
                Some(cause.hint().map_or_else(|| delete.clone(), |hint| format!("{hint}; {delete}")))
            }
            HostError::HostUnreachable { host, cause, .. } => Some(cause.hint(host)),
            HostError::OnHost { host, error } if is_disk_full(&error.to_string()) => {
                Some(format!("free disk space on {host}; ktcw-vm host list shows how much is free"))
            }
            HostError::OnHost { error, .. } => error.hint(),
            HostError::Script { reason, .. } if reason.contains("sudo") && !reason.contains("sudo ip") => {
                Some("use root, or a user who may run sudo; on a host, sudo must not ask for a password".to_owned())
            }
            HostError::LinkBlocked { port, .. } => Some(format!(
                "both must accept UDP port {port} from each other, without NAT in between; with ufw: sudo ufw allow {port}/udp"
            )),
            HostError::PacketsTooLarge { .. } => {
                Some("the path has a smaller MTU than when the cluster was created; check the interfaces and switches".to_owned())
            }
            HostError::Missing { .. } | HostError::File { .. } | HostError::Script { .. } => None,
        }
    }
}

const VALID_URIS: &str = "--connect accepts qemu:///system, or qemu+unix:///system?socket=PATH for another socket; \
                          the default is the local system libvirt";

/// Whether a message quotes the operating system's text for a full disk. libvirt passes that error on only as text.
fn is_disk_full(message: &str) -> bool {
    message.contains("No space left")
}

/// What to do about the most likely cause of a failed connection.
fn unreachable_hint(uri: &str, reason: &str) -> String {
    let mentions = |words: &str| reason.to_lowercase().contains(words);
    if mentions("no such file") {
        "is libvirt installed and its daemon running? `ktcw-vm setup` installs and starts it; `ktcw-vm doctor` checks the setup"
            .to_owned()
    } else if mentions("permission denied") || mentions("authentication") || mentions("polkit") {
        "`ktcw-vm setup` adds you to the group libvirt, which takes effect at once".to_owned()
    } else if mentions("connection refused") {
        "the socket exists but the daemon is not running: `systemctl restart libvirtd`".to_owned()
    } else if mentions("no connection driver")
        || mentions("unsupported uri")
        || mentions("unable to parse")
        || mentions("missing scheme")
    {
        format!("libvirt does not support the URI {uri}; examples: qemu:///system, qemu+ssh://user@host/system")
    } else {
        format!("try `virsh -c {uri} version`")
    }
}

/// What to do about the most likely cause of an error from libvirt.
fn libvirt_hint(reason: &str) -> Option<&'static str> {
    let mentions = |words: &str| reason.contains(words);
    if mentions("/dev/kvm") || mentions("KVM kernel module") || mentions("does not support virt type 'kvm'") {
        Some("libvirt cannot use KVM on this host; `--accel tcg` works without KVM but is about ten times slower")
    } else if mentions("O_DIRECT") {
        Some("the pool's file system does not support direct I/O; set KTCW_POOL_DIR to a directory on another file system")
    } else if mentions("Cannot allocate memory") || mentions("cannot set up guest memory") {
        Some("the host is out of memory; use fewer or smaller VMs (--controller-mem, --worker-mem)")
    } else if is_disk_full(reason) {
        Some("the storage pool's file system is full; `ktcw-vm image prune` deletes unused images")
    } else if mentions("cannot access storage file") && mentions("Permission denied") {
        Some("QEMU's user cannot access the pool's directory; give all its parent directories o+x, or set KTCW_POOL_DIR")
    } else {
        None
    }
}

/// Why a host does not answer.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Outage {
    /// The kind of failure, from which the hint is chosen.
    pub cause: OutageCause,
    /// One line for the user, such as the error of `ssh`.
    pub detail: String,
}

impl Outage {
    /// The [`HostError::HostUnreachable`] that reports this outage of `host`.
    pub fn error(&self, host: &HostName) -> HostError {
        HostError::HostUnreachable { host: host.clone(), cause: self.cause, detail: self.detail.clone() }
    }

    /// The outage of a host that the user has declared lost.
    pub fn lost() -> Outage {
        Outage { cause: OutageCause::Lost, detail: "it was declared lost".to_owned() }
    }
}

/// Why a host is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum OutageCause {
    /// The connection could not be opened, timed out or was closed. The host may be off.
    NoAnswer,
    /// The host is on, but its SSH server is not running.
    Refused,
    /// The host's SSH key is not the pinned one.
    HostKey,
    /// Its SSH server rejects the user's credentials.
    Login,
    /// SSH works, but libvirt does not.
    Libvirt,
    /// The user has declared that it is off for good.
    Lost,
}

impl OutageCause {
    /// The error for a failed connection. libvirt's message includes the error output of `ssh`.
    pub fn classify(host: &HostName, message: &str) -> HostError {
        let mentions = |words: &[&str]| words.iter().any(|word| message.contains(word));
        let ssh_error = message.find("ssh: ").and_then(|start| message[start..].lines().next());
        let (cause, detail) = if mentions(&["Host key verification failed", "no matching host key type"]) {
            (OutageCause::HostKey, "its SSH host key has changed")
        } else if mentions(&["Permission denied ("]) {
            (OutageCause::Login, "it refuses the SSH login")
        } else if let Some(line) = ssh_error.filter(|_| !mentions(&["virt-ssh-helper"])) {
            let cause = if line.contains("Connection refused") { OutageCause::Refused } else { OutageCause::NoAnswer };
            (cause, line.trim_end_matches(": Connection reset by peer").trim_end_matches(": Input/output error"))
        } else if message.trim().is_empty()
            || mentions(&["timed out", "not responding", "Connection closed", "Connection reset by 1"])
        {
            (OutageCause::NoAnswer, "the SSH connection timed out or was closed")
        } else {
            (OutageCause::Libvirt, message)
        };
        HostError::HostUnreachable { host: host.clone(), cause, detail: one_line(detail.trim()) }
    }

    /// What the user can do about it.
    pub(crate) fn hint(self, host: &HostName) -> String {
        match self {
            OutageCause::NoAnswer => {
                format!("switch {host} on, or check its cable; if it is gone for good: ktcw-vm host remove {host} --lost")
            }
            OutageCause::Refused => format!("wait until {host} has booted, or start its SSH server"),
            OutageCause::HostKey => format!("ktcw-vm host add {host} shows the new key, and how to accept it"),
            OutageCause::Login => format!("load your key with ssh-add, or install it on {host} with ssh-copy-id"),
            OutageCause::Libvirt => {
                format!("on {host}: sudo systemctl restart libvirtd; ktcw-vm host add {host} checks its setup")
            }
            OutageCause::Lost => format!("to finish its removal: ktcw-vm host remove {host} --lost"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_connection_failure_has_its_own_hint() {
        let hint =
            |reason: &str| HostError::Unreachable { uri: "qemu:///system".into(), reason: reason.into() }.hint().expect("a hint");
        let missing = hint("Failed to connect socket to '/var/run/libvirt/libvirt-sock': No such file or directory");
        let denied = hint("Failed to connect socket to '/var/run/libvirt/libvirt-sock': Permission denied");
        let dead = hint("Failed to connect socket to '/var/run/libvirt/libvirt-sock': Connection refused");
        let wrong = hint("no connection driver available for foo:///bar");
        assert!(missing.contains("ktcw-vm setup"), "{missing}");
        assert!(denied.contains("group libvirt"), "{denied}");
        assert!(dead.contains("systemctl restart"), "{dead}");
        assert!(wrong.contains("qemu:///system"), "{wrong}");
    }

    #[test]
    fn ownership_errors_name_the_resource_and_its_owner() {
        let error =
            HostError::NotOurs { kind: "domain", name: "lab-controller-0".into(), whose: "it was not created by ktcw-vm".into() };
        insta::assert_snapshot!(error.to_string());
        assert!(error.hint().is_some_and(|hint| hint.contains("--cluster")));
    }

    #[test]
    fn a_failed_cleanup_names_the_volume_and_how_to_delete_it() {
        let upload_error =
            |reason: &str| HostError::Libvirt { action: "upload", kind: "volume", name: "base".into(), reason: reason.into() };
        let error = HostError::PartialUpload {
            cause: Box::new(upload_error("No space left on device")),
            pool: "ktcw.images".into(),
            volume: "base".into(),
            cleanup_error: "in use".into(),
        };
        let message = error.to_string();
        assert!(message.contains("No space left"), "{message}");
        let hint = error.hint().expect("a hint");
        assert!(hint.contains("image prune") && hint.contains("virsh vol-delete --pool ktcw.images base"), "{hint}");
        let taken_over = HostError::UploadTakenOver { volume: "base".into() }.hint().expect("a hint");
        insta::assert_snapshot!(format!("{message}\n{taken_over}"));
    }
}
