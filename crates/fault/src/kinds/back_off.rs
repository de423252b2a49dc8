//! A kubelet waits longer after each restart of a container, up to five minutes. That would slow down repeated faults, so runs reset or
//! shorten this back-off. It is no fault of its own.

use super::boot_settings::{apply_setting, remove_setting};
use std::time::Duration;

/// The name of its file in [`super::boot_settings::SETTINGS_DIR`].
pub(crate) const SETTING: &str = "short-back-off";

/// The timeout of these scripts, each of which restarts the kubelet.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

const AWAIT_KUBELET: &str = "until curl --silent --fail --output /dev/null http://127.0.0.1:10248/healthz; do sleep 0.5; done\n";

/// The script that resets the back-off. A kubelet keeps it in memory, and its restart leaves the containers running.
pub(crate) fn reset() -> String {
    format!("systemctl restart kubelet.service\n{AWAIT_KUBELET}")
}

/// The script that limits the back-off to a second, also after a reboot.
pub(crate) fn shorten() -> String {
    format!("set -e\n{}{}", apply_setting(SETTING, include_str!("shorten_back_off.sh")), reset())
}

/// The script that undoes [`shorten`]. The kubelet's start waits for the lock of the settings, so the script can wait for the kubelet
/// only after the subshell with that lock has ended.
pub(crate) fn restore() -> String {
    let remove = remove_setting(SETTING, include_str!("restore_back_off.sh"));
    format!("set -e\n(\n{remove})\nsystemctl start kubelet.service\n{AWAIT_KUBELET}")
}
