//! How `ssh` reaches a host: its URI, its pinned key, and a wrapper script that adds both and short timeouts.
//! libvirt has no options for either, but its URIs can name another program in place of `ssh`.

use super::shell::run_with_timeout;
use super::{HostEntry, Shell};
use crate::ssh::quote;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use ktcw_model::host::{HostError, OutageCause};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::HostName;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use url::Url;

/// The options of every `ssh` command.
///
/// A dead host is noticed after 3 s when connecting, and after 10 s on an open connection. A connection that is shared with the
/// user's other sessions would bypass these timeouts and the pinned key. AES-GCM uploads images faster than the default cipher.
const OPTIONS: [&str; 12] = [
    "BatchMode=yes",
    "ConnectTimeout=3",
    "ServerAliveInterval=2",
    "ServerAliveCountMax=4",
    "ControlPath=none",
    "Ciphers=^aes128-gcm@openssh.com",
    "GlobalKnownHostsFile=/dev/null",
    "HashKnownHosts=no",
    "CheckHostIP=no",
    "UpdateHostKeys=no",
    "RequestTTY=no",
    "LogLevel=ERROR",
];

/// The URI of a host's libvirt, of the form `qemu+ssh://[USER@]HOST[:PORT]/system[?keyfile=PATH]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SshUri(Url);

impl SshUri {
    /// Checks the form of the URI, without contacting the host.
    ///
    /// # Errors
    /// A description of the accepted form if `text` has another one, for example with a password or a relative `keyfile`.
    pub fn parse(text: &str) -> Result<SshUri, String> {
        let accepted = "accepted: qemu+ssh://[USER@]HOST[:PORT]/system, optionally followed by ?keyfile=/path/to/key";
        Url::parse(text).ok().filter(has_accepted_form).map(SshUri).ok_or_else(|| accepted.to_owned())
    }

    fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default()
    }

    /// The absolute path of the private key for the login. Without one, `ssh` chooses the key.
    pub fn key_file(&self) -> Option<PathBuf> {
        self.0.query_pairs().next().map(|(_, path)| PathBuf::from(path.into_owned()))
    }

    /// Returns the arguments with which a user would log in, such as `root@nuc1`. Hints show them.
    pub fn login(&self) -> String {
        let port = self.0.port().map(|port| format!("-p {port} ")).unwrap_or_default();
        match self.0.username() {
            "" => format!("{port}{}", self.host()),
            user => format!("{port}{user}@{}", self.host()),
        }
    }

    /// The arguments for `ssh`, without the destination. `known_hosts` lists the key under `name`.
    /// `checking` is the value of `StrictHostKeyChecking`.
    fn arguments(&self, name: &HostName, known_hosts: &Path, checking: &str) -> Vec<String> {
        let escaped = |path: &str| path.replace('%', "%%");
        let mut options = vec![
            format!("StrictHostKeyChecking={checking}"),
            format!("UserKnownHostsFile=\"{}\"", escaped(&known_hosts.to_string_lossy())),
            format!("HostKeyAlias={name}"),
        ];
        options.extend(OPTIONS.map(str::to_owned));
        if !self.0.username().is_empty() {
            options.push(format!("User={}", self.0.username()));
        }
        options.extend(self.0.port().map(|port| format!("Port={port}")));
        options.extend(self.0.query_pairs().map(|(_, path)| format!("IdentityFile=\"{}\"", escaped(&path))));
        options.into_iter().flat_map(|option| ["-o".to_owned(), option]).collect()
    }

    /// Asks the host for its key, without logging in. `scratch` must be an empty directory.
    ///
    /// # Errors
    /// [`HostError::HostUnreachable`], with the message of `ssh`, if no key arrives within 20 s of real time.
    pub fn fetch_key(&self, name: &HostName, scratch: &Path) -> Result<HostKey, HostError> {
        let known_hosts = scratch.join("offered");
        let mut command = Command::new("ssh");
        command.args(self.arguments(name, &known_hosts, "accept-new"));
        command.args(["-o", "PreferredAuthentications=none", "--", self.host(), "true"]);
        let detail = match run_with_timeout(&mut command, &[], Duration::from_secs(20)) {
            Ok(output) => one_line(&String::from_utf8_lossy(&output.stderr)),
            Err(error) => format!("ssh: {error}"),
        };
        let line = std::fs::read_to_string(known_hosts).unwrap_or_default();
        let key = line.split_once(' ').and_then(|(_, key)| HostKey::try_from(key.trim().to_owned()).ok());
        key.ok_or(HostError::HostUnreachable { host: name.clone(), cause: OutageCause::NoAnswer, detail })
    }
}

/// Whether the URL reaches a system libvirt over SSH, without a password, and with no other parameter than an absolute `keyfile`.
fn has_accepted_form(url: &Url) -> bool {
    let has_host = url.host_str().is_some_and(|host| host.starts_with(|c: char| c.is_ascii_alphanumeric()));
    let only_keyfile = url.query_pairs().all(|(key, path)| key == "keyfile" && path.starts_with('/'));
    url.scheme() == "qemu+ssh" && has_host && url.password().is_none() && url.path() == "/system" && only_keyfile
}

impl TryFrom<String> for SshUri {
    type Error = String;
    fn try_from(text: String) -> Result<SshUri, String> {
        SshUri::parse(&text)
    }
}

impl From<SshUri> for String {
    fn from(uri: SshUri) -> String {
        uri.0.into()
    }
}

impl fmt::Display for SshUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A host's public SSH key: its type, a space, and the key in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct HostKey(String);

impl HostKey {
    /// Returns the fingerprint as `ssh-keygen -l` prints it.
    pub fn fingerprint(&self) -> String {
        format!("SHA256:{}", STANDARD_NO_PAD.encode(Sha256::digest(decode(&self.0).unwrap_or_default())))
    }

    /// The file on the host that has this key.
    pub fn file(&self) -> String {
        let key_type = self.0.split(' ').next().unwrap_or_default();
        let kind = ["ed25519", "ecdsa"].into_iter().find(|kind| key_type.contains(kind));
        format!("/etc/ssh/ssh_host_{}_key.pub", kind.unwrap_or("rsa"))
    }
}

/// Returns the bytes of a key that is written as `TYPE BASE64`, or `None` if it has another form.
fn decode(key: &str) -> Option<Vec<u8>> {
    let (_, data) = key.split_once(' ').filter(|(kind, _)| kind.chars().all(|c| c.is_ascii_graphic()))?;
    STANDARD.decode(data).ok().filter(|bytes| !bytes.is_empty())
}

impl TryFrom<String> for HostKey {
    type Error = &'static str;
    fn try_from(text: String) -> Result<HostKey, &'static str> {
        decode(&text).map(|_| HostKey(text)).ok_or("expected an SSH public key, such as \"ssh-ed25519 AAAA…\"")
    }
}

impl HostEntry {
    /// The files that `shell` and `libvirt_uri` need in `dir`: path, content and mode.
    pub fn ssh_files(&self, dir: &Path) -> [(PathBuf, String, u32); 2] {
        let known_hosts = dir.join(format!("{}.known_hosts", self.name));
        let arguments: Vec<String> = self.uri.arguments(&self.name, &known_hosts, "yes").iter().map(|word| quote(word)).collect();
        [
            (known_hosts, format!("{} {}\n", self.name, self.host_key.0), 0o600),
            (self.wrapper(dir), format!("#!/bin/sh\nexec ssh {} \"$@\"\n", arguments.join(" ")), 0o700),
        ]
    }

    fn wrapper(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.ssh", self.name))
    }

    /// A shell on this host. It works once the files of [`HostEntry::ssh_files`] are in `dir`.
    pub fn shell(&self, dir: &Path) -> Shell {
        Shell::Remote { host: self.name.clone(), wrapper: self.wrapper(dir), destination: self.uri.host().to_owned() }
    }

    /// The URI with which libvirt uses the wrapper.
    pub fn libvirt_uri(&self, dir: &Path) -> String {
        let wrapper: String = self.wrapper(dir).as_os_str().as_encoded_bytes().iter().copied().map(percent_encode).collect();
        format!("qemu+ssh://{}/system?no_tty=1&command={wrapper}", self.uri.host())
    }
}

/// Encodes one byte of a path for the query of a URI.
fn percent_encode(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() || b"/.-_".contains(&byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples::host;

    #[test]
    fn only_ssh_uris_of_the_system_libvirt_are_accepted() {
        for uri in ["qemu+ssh://nuc1/system", "qemu+ssh://root@10.0.0.1:2222/system?keyfile=/root/key"] {
            assert_eq!(SshUri::parse(uri).map(String::from).as_deref(), Ok(uri));
        }
        for uri in ["nuc1", "qemu:///system", "qemu+tls://a/system", "qemu+ssh://a/session", "qemu+ssh://a/system?no_verify=1"] {
            assert!(SshUri::parse(uri).is_err(), "{uri}");
        }
    }

    #[test]
    fn the_fingerprint_is_that_of_openssh() {
        let dir = tempfile::tempdir().expect("a directory");
        let keygen =
            |words: &[&str]| Command::new("ssh-keygen").args(words).current_dir(&dir).output().expect("ssh-keygen").stdout;
        keygen(&["-q", "-t", "ed25519", "-N", "", "-C", "", "-f", "key"]);
        let public = std::fs::read_to_string(dir.path().join("key.pub")).expect("a key");
        let key = HostKey::try_from(public.trim().to_owned()).expect("valid");
        assert!(String::from_utf8_lossy(&keygen(&["-l", "-f", "key.pub"])).contains(&key.fingerprint()));
        assert!(HostKey::try_from("ssh-ed25519 AAAA\nother".to_owned()).is_err());
    }

    #[test]
    fn the_cause_is_read_from_the_output_of_ssh() {
        let cause = |message| match OutageCause::classify(&host("a"), message) {
            HostError::HostUnreachable { cause, .. } => cause,
            other => panic!("{other}"),
        };
        assert_eq!(
            cause("Cannot recv data: ssh: connect to host a port 22: No route to host: Connection reset by peer"),
            OutageCause::NoAnswer
        );
        assert_eq!(cause("ssh: connect to host nuc1 port 22: Connection refused"), OutageCause::Refused);
        assert_eq!(cause(""), OutageCause::NoAnswer, "ssh is silent when its keepalives fail");
        assert_eq!(cause("Cannot recv data: Host key verification failed.: Connection reset by peer"), OutageCause::HostKey);
        assert_eq!(
            cause("Cannot recv data: root@a: Permission denied (publickey).: Connection reset by peer"),
            OutageCause::Login
        );
        assert_eq!(
            cause("End of file while reading data: virt-ssh-helper: cannot connect: Input/output error"),
            OutageCause::Libvirt
        );
    }
}
