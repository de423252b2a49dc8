//! Changes to a node that must survive a reboot. Each is a script that the node runs again at every boot.

use ktcw_adapters::ssh::quote;

/// A node runs the scripts in this directory at each boot, before its kubelet. See `cloud-init/drill-settings.service`.
pub(crate) const SETTINGS_DIR: &str = "/var/lib/ktcw/drill-settings";

/// The script that runs `script` now, and at each boot until `remove_setting`.
pub(super) fn apply_setting(name: &str, script: &str) -> String {
    let file = format!("{SETTINGS_DIR}/{name}");
    let text = quote(&format!("#!/bin/sh\nset -e\n{script}"));
    format!("mkdir -p {SETTINGS_DIR}\nprintf %s {text} >{file}\nchmod +x {file}\nsync {file}\n{file}\n")
}

/// The script that runs `undo` if the setting is there. Its file goes last, so that an interrupted removal is still found.
pub(super) fn remove_setting(name: &str, undo: &str) -> String {
    let file = format!("{SETTINGS_DIR}/{name}");
    format!("if [ -e {file} ]; then\nexec 9<{SETTINGS_DIR}\nflock 9\n{undo}rm {file}\nsync {SETTINGS_DIR}\nfi\n")
}
