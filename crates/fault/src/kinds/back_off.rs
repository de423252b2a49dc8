//! A kubelet waits longer after each restart of a container, up to five minutes. That would slow down repeated faults, so runs reset or
//! shorten this back-off. It is no fault of its own.

use super::boot_settings::{apply_setting, remove_setting};
use crate::vms::STATE_DIR;
use std::time::Duration;

/// The name of its file in [`super::boot_settings::SETTINGS_DIR`].
pub(crate) const SETTING: &str = "short-back-off";

/// For a restart of the kubelet.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

const CONFIG: &str = "/etc/kubernetes/kubelet.yaml";
const AWAIT_KUBELET: &str = "until curl --silent --fail --output /dev/null http://127.0.0.1:10248/healthz; do sleep 0.5; done\n";

/// A kubelet keeps the back-off of its containers in memory. Its restart leaves them running, and changes no setting.
pub(crate) fn reset() -> String {
    format!("systemctl restart kubelet.service\n{AWAIT_KUBELET}")
}

/// A mount hides the kubelet's configuration behind a changed copy, so that the file itself is never touched.
pub(crate) fn shorten() -> String {
    let change = r#"import json, sys, yaml; json.dump(yaml.safe_load(sys.stdin) | {"crashLoopBackOff": {"maxContainerRestartPeriod": "1s"}}, sys.stdout)"#;
    let setting = format!(
        "! mountpoint -q {CONFIG} || exit 0\nmkdir -p {STATE_DIR}\npython3 -c '{change}' <{CONFIG} >{STATE_DIR}/kubelet.yaml\n\
         mount --bind {STATE_DIR}/kubelet.yaml {CONFIG}\n"
    );
    format!("set -e\n{}{}", apply_setting(SETTING, &setting), reset())
}

/// The kubelet's start waits for the lock of the settings, so we can wait for it only after the removal.
pub(crate) fn restore() -> String {
    let undo = format!(
        "! mountpoint -q {CONFIG} || umount {CONFIG}\nrm -f {STATE_DIR}/kubelet.yaml\nsystemctl restart --no-block kubelet.service\n"
    );
    format!("set -e\n(\n{})\nsystemctl start kubelet.service\n{AWAIT_KUBELET}", remove_setting(SETTING, &undo))
}
