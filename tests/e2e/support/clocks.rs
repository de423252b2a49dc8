//! Checks the clocks of VMs that have been suspended.

use super::rig::Rig;
use serde_json::Value;
use std::ops::Range;
use std::time::Duration;

/// Asserts that each node's clock is within a second of the host's, or within three under dilation.
#[track_caller]
pub(crate) fn clocks_are_right(rig: &Rig, nodes: &[&str]) {
    let now = || std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs_f64();
    let limit = if rig.dilation() == 1 { 1.0 } else { 3.0 };
    for node in nodes {
        let before = now();
        let there: f64 = rig.on(node, "date +%s.%N").parse().expect("a time");
        assert!(before - limit < there && there < now() + limit, "{node}: {there} is not within {limit} s of {before}");
    }
}

/// Asserts that `resume` has checked and corrected each node's clock. `result`: its JSON output. `pause`: bounds of the pause's length.
#[track_caller]
pub(crate) fn resume_has_corrected(rig: &Rig, nodes: &[&str], result: &Value, pause: Range<Duration>) {
    let clocks = result["clocks"].as_array().expect("clocks");
    assert_eq!(clocks.len(), nodes.len(), "{result}");
    let pause_ms = pause.start.as_millis() as i64..pause.end.as_millis() as i64 + 1000;
    for clock in clocks {
        // Whether a paused VM's clock stops depends on the hypervisor.
        let by = clock["by_ms"].as_i64().expect("milliseconds");
        assert!(by.abs() < 1000 || pause_ms.contains(&by), "{clock}");
        assert!(clock["left_ms"].as_i64().is_some_and(|left| left.abs() < 1000), "{clock}");
    }
    clocks_are_right(rig, nodes);
}
