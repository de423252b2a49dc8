//! Makes the host the only source of time of a node. With NTP as a second one, a host whose clock is off could never pass `verify`.

use ktcw_adapters::ssh::{Cmd, Guest, GuestError, quote, run_ok};
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;

/// Replaces the node's NTP client, unless that is done. A dilated clock has neither: `ktcw-clock` follows the host there.
pub(super) async fn follow(plan: &Plan, node: &NodeName, guest: &dyn Guest) -> Result<(), GuestError> {
    if !plan.resolved.dilation.is_none() {
        return Ok(());
    }
    let script = format!("FOLLOW_HOST={}\n{}", quote(include_str!("follow_host.py")), include_str!("install.sh"));
    run_ok(guest, node, Cmd::script(script, plan.timers.boot_deadline())).await.map(drop)
}
