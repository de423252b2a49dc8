//! Keeps the kernel from writing an application's data early, which would hide what a power cut can lose. It is no fault of its own:
//! every run that watches an application has it.

use super::boot_settings::{apply_setting, remove_setting};
use std::time::Duration;

/// The name of its file in [`super::boot_settings::SETTINGS_DIR`].
pub(crate) const SETTING: &str = "writeback";

/// The timeout of [`delay`], whose flush may have to write a container image.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// The file that saves the node's own values, which the user may have changed.
const SAVED: &str = "/var/lib/ktcw/writeback.conf";

/// The script that flushes all disks once, and from then on keeps written data in memory for about 30 s.
///
/// Linux promises to keep data for 30 s, but writes it at the flusher's next round if its cgroup exceeds its share of the background
/// threshold. That share follows recent writes, so it is zero for a quiet pod. `min_ratio` guarantees a share. The longer commit interval
/// keeps new and renamed files in memory too.
pub(crate) fn delay() -> String {
    let settings =
        format!("sysctl -q vm.dirty_writeback_centisecs=1500 vm.dirty_expire_centisecs=2800\n{}", tune_volume_disk(90, 30));
    format!(
        "mkdir -p /var/lib/ktcw\n[ -s {SAVED} ] || sysctl vm.dirty_writeback_centisecs vm.dirty_expire_centisecs >{SAVED}\n{}sync\n",
        apply_setting(SETTING, &settings)
    )
}

/// The script that undoes [`delay`].
pub(crate) fn reset() -> String {
    remove_setting(SETTING, &format!("[ ! -e {SAVED} ] || sysctl -q --load={SAVED}\n{}rm -f {SAVED}\n", tune_volume_disk(0, 5)))
}

fn tune_volume_disk(min_percent: u8, commit_s: u8) -> String {
    format!("min_percent={min_percent} commit_s={commit_s}\n{}", include_str!("tune_volume_disk.sh"))
}
