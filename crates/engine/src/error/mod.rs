//! The error type of all operations: what happened, what was left behind, and what to type next.
//! Converts errors of the other crates and adds hints.

pub mod reason;

use ktcw_adapters::kube::ApiError;
use ktcw_adapters::libvirt::client::is_local;
use ktcw_adapters::ssh::GuestError;
use ktcw_host::distro::{self, Init};
use ktcw_image::ImageError;
use ktcw_image::bundle::BundleError;
use ktcw_model::host::{HostError, OutageCause};
use ktcw_model::sanitize::{chain, one_line, without_logins};
use ktcw_model::wait::TimedOut;
use ktcw_pki::PkiError;
use ktcw_state::StoreError;
use ktcw_state::journal::JournalError;
use reason::Reason;
use std::error::Error;
use std::fmt::Display;

/// Decides the exit code of the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Any failure that has no kind of its own. The operation may have made changes: see [`OpError::left`](field@OpError::left).
    Failed,
    /// The request itself cannot be accepted. Nothing was changed.
    Usage,
    /// A health check or a drill failed.
    CheckFailed,
    /// A drill gave no valid result.
    Invalid,
    /// The host does not meet a requirement: no libvirt, too little memory, a name in use. Nothing was changed.
    Host,
    /// Another process is changing the cluster, or changed it after it was read. Nothing was changed.
    Busy,
    /// The user has pressed Ctrl-C.
    Interrupted,
}

impl Kind {
    /// Scripts depend on these codes; `docs/formats.md` documents them.
    pub const fn exit_code(self) -> u8 {
        match self {
            Kind::Failed => 1,
            Kind::Usage => 2,
            Kind::CheckFailed => 3,
            Kind::Invalid => 4,
            Kind::Host => 69,
            Kind::Busy => 75,
            Kind::Interrupted => 130,
        }
    }
}

/// A failed operation, worded for the user. Callers tell errors apart by [`Kind`] and [`Reason`], not by their text.
///
/// Most operations can meet the following errors, so their own documentation does not list them all. A file in the state directory that
/// cannot be read or written is `Kind::Failed`, with `Reason::Damaged` if a record cannot be parsed. A libvirt or host that does not answer
/// is `Kind::Host` with `Reason::Unreachable`. A failed request to libvirt, a node or the Kubernetes API is `Kind::Failed`.
#[derive(Debug)]
pub struct OpError {
    /// Decides the exit code.
    pub kind: Kind,
    /// The cause, or `None` if nobody needs to tell this error from others of its kind.
    pub reason: Option<Reason>,
    /// What went wrong. It is printed after `error: `, and may have several lines.
    pub message: String,
    /// What the failed operation left behind: a sentence, printed on a line of its own.
    pub left: Option<String>,
    /// The next command to type.
    pub hint: Option<String>,
    /// The command that holds the cluster's lock, if that is the cause and the command is known.
    pub lock_holder: Option<String>,
    /// The error that this one was made from. The message may word it differently, and leave out its causes.
    pub source: AnyError,
}

/// Any error, or a text. `-v` shows it with its causes, so it must not have a secret.
pub type AnyError = Box<dyn Error + Send + Sync>;

impl OpError {
    /// An error without a reason, a hint or a statement of what was left behind.
    pub fn new(kind: Kind, error: impl Into<AnyError>) -> Self {
        let source = error.into();
        Self { kind, reason: None, message: source.to_string(), left: None, hint: None, lock_holder: None, source }
    }
    /// A [`Kind::Failed`].
    pub fn failed(error: impl Into<AnyError>) -> Self {
        Self::new(Kind::Failed, error)
    }
    /// A [`Kind::Failed`] whose message also has the causes of `error`.
    pub(crate) fn because(error: impl Error + Send + Sync + 'static) -> Self {
        Self { message: chain(&error), ..Self::failed(error) }
    }
    /// A [`Kind::Usage`]: the user must change the request.
    pub fn usage(error: impl Into<AnyError>) -> Self {
        Self::new(Kind::Usage, error)
    }
    /// A [`Kind::Busy`]: the same request may succeed when the other process has ended.
    pub fn busy(error: impl Into<AnyError>) -> Self {
        Self::new(Kind::Busy, error)
    }
    /// A [`Kind::Host`]: the host does not meet a requirement.
    pub fn host(error: impl Into<AnyError>) -> Self {
        Self::new(Kind::Host, error)
    }
    /// Begins the message with what has failed, such as a path or `could not start bash`.
    pub fn context(mut self, subject: impl Display) -> Self {
        self.message = format!("{subject}: {}", self.message);
        self
    }
    /// Sets the code by which callers and scripts recognize this error.
    pub fn reason(mut self, reason: Reason) -> Self {
        self.reason = Some(reason);
        self
    }
    /// Sets what the user should do next. Replaces an earlier hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
    /// Sets the sentence about what the operation left behind, for example `No changes were made.` Replaces an earlier one.
    pub fn left(mut self, left: impl Into<String>) -> Self {
        self.left = Some(left.into());
        self
    }
    /// The error as the command line prints it.
    pub fn text(&self) -> String {
        let mut text = format!("error: {}", self.message);
        if let Some(left) = &self.left {
            text.push_str(&format!("\n{left}"));
        }
        if let Some(hint) = &self.hint {
            text.push_str(&format!("\nhint: {hint}"));
        }
        text
    }

    /// The chain of causes, one line each, from the nearest to the original one. A link that only repeats the one before is left out.
    pub fn causes(&self) -> Vec<String> {
        let first: &(dyn Error + 'static) = &*self.source;
        let mut texts = vec![self.message.clone()];
        texts.extend(std::iter::successors(Some(first), |&error| error.source()).map(ToString::to_string));
        texts.dedup();
        texts[1..].iter().map(|text| one_line(&without_logins(text))).collect()
    }

    /// Replaces the hint if `hint` is `Some`.
    pub(crate) fn with_hint(self, hint: Option<String>) -> Self {
        match hint {
            Some(hint) => self.hint(hint),
            None => self,
        }
    }

    /// Puts `advice` before the hint, or makes it the hint if there is none.
    pub(crate) fn prepend_hint(mut self, advice: String) -> Self {
        self.hint = Some(match self.hint {
            Some(hint) => format!("{advice}; {hint}"),
            None => advice,
        });
        self
    }
}

impl From<StoreError> for OpError {
    fn from(error: StoreError) -> Self {
        let kind = match &error {
            StoreError::Busy { .. } | StoreError::Changed { .. } => Kind::Busy,
            StoreError::NoCluster { .. } | StoreError::NoHome => Kind::Usage,
            _ => Kind::Failed,
        };
        let reason = match &error {
            StoreError::NoCluster { .. } => Some(Reason::NotFound),
            StoreError::Exists { .. } => Some(Reason::AlreadyExists),
            StoreError::Damaged { .. } => Some(Reason::Damaged),
            _ => None,
        };
        let lock_holder = match &error {
            StoreError::Busy { holder: Some(holder), .. } => Some(holder.command.clone()),
            _ => None,
        };
        OpError { kind, reason, lock_holder, hint: error.hint(), ..OpError::because(error) }
    }
}

impl From<JournalError> for OpError {
    fn from(error: JournalError) -> Self {
        StoreError::from(error).into()
    }
}

/// Hint for a host without systemd on which no libvirt daemon answers.
fn hint_without_systemd(uri: &str, reason: &str, init: Init) -> Option<&'static str> {
    let reason = reason.to_lowercase();
    let absent = reason.contains("no such file") || reason.contains("connection refused");
    (init == Init::None && absent && is_local(uri)).then_some(
        "this host has no systemd to start libvirtd: `ktcw-vm libvirt start` starts a private one in a separate network \
         namespace; `ktcw-vm doctor` checks the setup",
    )
}

impl From<ktcw_host::error::Unmet> for OpError {
    fn from(unmet: ktcw_host::error::Unmet) -> Self {
        OpError::host(unmet.message).hint(unmet.hint)
    }
}

impl From<HostError> for OpError {
    fn from(error: HostError) -> Self {
        let hint = error.hint();
        match &error {
            HostError::Unreachable { uri, reason } => {
                let solution = hint_without_systemd(uri, reason, distro::init_system()).map(str::to_owned).or(hint);
                let solution = solution.unwrap_or_else(|| "`ktcw-vm doctor` shows what is missing".to_owned());
                OpError::host(error)
                    .reason(Reason::Unreachable)
                    .hint(format!("{solution}; to use another libvirt: --connect URI"))
            }
            HostError::TimedOut { .. } => OpError::host(error).reason(Reason::Unreachable).with_hint(hint),
            HostError::HostUnreachable { cause, .. } => {
                let reason = if *cause == OutageCause::HostKey { Reason::HostKeyChanged } else { Reason::Unreachable };
                OpError::host(error).reason(reason).with_hint(hint)
            }
            HostError::Address { .. } => OpError::usage(error).with_hint(hint),
            HostError::NotOurs { .. } => OpError::host(error).hint("choose another cluster name with -c NAME"),
            _ => OpError::failed(error).with_hint(hint),
        }
    }
}

impl From<ApiError> for OpError {
    fn from(error: ApiError) -> Self {
        OpError::failed(error).hint("ktcw-vm verify")
    }
}

impl From<PkiError> for OpError {
    fn from(error: PkiError) -> Self {
        OpError { hint: error.hint(), ..OpError::because(error) }
    }
}

impl From<GuestError> for OpError {
    fn from(error: GuestError) -> Self {
        let hint = match &error {
            GuestError::HostKey { .. } => "another VM answers at this address; to recreate the cluster: ktcw-vm down, then up",
            GuestError::Connect { .. } => "ktcw-vm status; ktcw-vm console NODE shows the VM's console",
            _ => "ktcw-vm verify",
        };
        OpError::failed(error).hint(hint)
    }
}

impl From<ImageError> for OpError {
    fn from(error: ImageError) -> Self {
        let kind = match &error {
            ImageError::BadMirror { .. } | ImageError::UnknownVersion { .. } => Kind::Usage,
            ImageError::Busy { .. } => Kind::Busy,
            ImageError::Unavailable { .. }
            | ImageError::Packages { .. }
            | ImageError::Tool { .. }
            | ImageError::Io { .. }
            | ImageError::Bundle(_) => Kind::Failed,
            // The rest are unmet host requirements: tools, namespaces, disk space.
            _ => Kind::Host,
        };
        let reason = match &error {
            ImageError::Unavailable { .. } => Some(Reason::Unavailable),
            ImageError::Bundle(BundleError::Download(_) | BundleError::NoDigest(_)) => Some(Reason::Unavailable),
            ImageError::Bundle(BundleError::OtherProgram(_) | BundleError::OtherArchitecture(_)) => Some(Reason::Incompatible),
            ImageError::Damaged { .. } | ImageError::Bundle(_) => Some(Reason::Damaged),
            _ => None,
        };
        OpError { kind, reason, hint: error.hint(), ..OpError::because(error) }
    }
}

impl From<TimedOut> for OpError {
    fn from(error: TimedOut) -> Self {
        OpError::failed(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("the download has failed")]
    struct Download(#[source] std::io::Error);

    #[test]
    fn an_error_keeps_its_causes_without_showing_a_login() {
        let download = || Download(std::io::Error::other("https://me:sesame@mirror/ is down"));
        let error = OpError::failed(download()).context("image.tar");
        assert_eq!(error.message, "image.tar: the download has failed");
        assert_eq!(error.causes(), ["the download has failed", "https://<redacted>@mirror/ is down"]);
        assert!(error.source.is::<Download>());
        assert_eq!(OpError::usage(download()).causes().len(), 1, "the message is no cause of itself");
        assert_eq!(OpError::usage("only a text").causes(), [""; 0]);
    }

    #[test]
    fn without_systemd_the_hint_is_a_private_libvirt_and_not_systemctl() {
        let missing = "Failed to connect socket to '/var/run/libvirt/libvirt-sock': No such file or directory";
        let dead = "Failed to connect socket to '/var/run/libvirt/libvirt-sock': Connection refused";
        let hint = |uri, reason, init| hint_without_systemd(uri, reason, init);
        for reason in [missing, dead] {
            let text = hint("qemu:///system", reason, Init::None).expect("a hint");
            assert!(text.contains("libvirt start") && !text.contains("systemctl"));
            assert_eq!(hint("qemu:///system", reason, Init::Systemd), None);
            assert_eq!(hint("qemu+ssh://root@lab/system", reason, Init::None), None);
        }
        assert_eq!(hint("qemu:///system", "Permission denied", Init::None), None);
    }
}
