//! What a failed test leaves behind: the findings of `verify`, a support bundle, and whether `setup/e2e.sh` may repeat the test.

use crate::kernel_crashes::count_crashes;
use crate::rig::{FAILED_AS_IN_AN_OUTAGE, Rig, artefacts, command, mode, step};
use std::io::Write as _;
use std::sync::atomic::Ordering;

/// Removes the cluster when a test ends early; a test that passes removes the cluster itself.
pub(crate) struct Remove<'a>(pub &'a Rig);

impl Drop for Remove<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            save_evidence(self.0, 0);
        }
        self.0.run(&["down", "--yes"]);
    }
}

/// Prints what `verify` finds in the cluster of a failed test, and saves a support bundle under the names of both.
/// `earlier_crashes`: how many crashes of the test kernel the consoles showed before the test.
pub(crate) fn save_evidence(rig: &Rig, earlier_crashes: usize) {
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let looks_like_an_outage = FAILED_AS_IN_AN_OUTAGE.swap(false, Ordering::Relaxed);
    let ran = rig.run(&["verify"]);
    step(&format!("at the end of the failed test:\n{}{}", ran.out, ran.err));
    let bundle = artefacts().join(format!("{}.{}.tar.gz", test.replace("::", "."), rig.cluster)).display().to_string();
    let ran = rig.run(&["support", "bundle", &bundle]);
    step(&format!("{}{}", ran.out, ran.err));

    // The bundle also has the consoles of VMs on other hosts. A production kernel is never excused.
    let consoles = command("tar", &["--extract", "--to-stdout", "--file", &bundle, "--wildcards", "*/libvirt/console-*"]).out;
    if looks_like_an_outage && mode() == "kvm-test-kernel" && count_crashes(&consoles) > earlier_crashes {
        step("a guest's test kernel crashed during this test");
        // This runs during a panic, where a second one would abort all tests. Without the line, the test is not repeated.
        let list = std::fs::File::options().create(true).append(true).open(artefacts().join("crashed.txt"));
        let _ = list.and_then(|mut list| writeln!(list, "{test}"));
    }
}
