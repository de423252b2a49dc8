//! Saves files that the user edited on a node, before a change to the cluster replaces them.

use crate::apply;
use crate::env::Env;
use crate::error::OpError;
use ktcw_clients::ssh::{Cmd, quote, run_ok};
use ktcw_model::event::Events;
use ktcw_model::plan::Plan;
use ktcw_pki::Keyring;
use ktcw_state::ClusterDir;

/// Copies each file that differs from the `stored` plan to `FILE.edited` on its node, and tells the user.
pub(super) async fn keep_copies(env: &Env, dir: &ClusterDir, stored: &Plan, events: &Events) -> Result<(), OpError> {
    let names: Vec<_> = stored.nodes.iter().map(|node| node.name.clone()).collect();
    // Keys are missing if `up` was interrupted before it created the VMs.
    let Ok(keys) = dir.ssh(&names) else { return Ok(()) };
    let guests = env.systems.nodes(stored, &keys)?;
    let keyring = Keyring::load(&dir.pki(), &stored.certs, &stored.kubeconfigs)?;
    for (node, paths) in apply::edited_files(stored, &*guests, &keyring).await {
        for path in paths {
            let copy = format!("[ ! -e {0} ] || cp --preserve --verbose {0} {0}.edited", quote(&path));
            if !run_ok(&*guests, &node, Cmd::new(copy, stored.timers.probe_deadline())).await?.stdout.is_empty() {
                events.note(format!("{node}: replacing the edited {path}; your version is in {path}.edited"));
            }
        }
    }
    Ok(())
}
