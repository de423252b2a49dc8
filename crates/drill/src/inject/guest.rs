//! Acts performed inside a guest, and the guest's clock.

use super::probe::clock_limit_s;
use super::{Vms, shell};
use crate::inject::shell::ETCD_DIR;
use crate::model::drill::Ports;
use crate::model::packets::{networks_of, ruleset, ruleset_for_all_ports};
use crate::model::script_actions::{Act, Rule};
use ktcw_clients::ssh::clock;
use ktcw_model::plan::NodePlan;
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;

impl Vms {
    pub(super) async fn in_guest(&self, act: &Act) -> Result<(), String> {
        let (node, script) = match act {
            Act::Down { node, process, graceful } => (node, shell::down(*process, *graceful)),
            Act::Start { node, process } => (node, shell::start(*process)),
            Act::Pause { node, process } => (node, shell::pause(*process)),
            Act::Continue { node, process } => (node, shell::resume(*process)),
            Act::Cut { node, rules } => (node, shell::cut(&self.rules(rules)?)),
            Act::Uncut { node } => (node, shell::remove_partition()),
            Act::Slow { node, delay_ms, jitter_ms, loss_percent } => (node, shell::slow(*delay_ms, *jitter_ms, *loss_percent)),
            Act::SlowLink { node, peers, delay_ms, jitter_ms, loss_percent } => {
                let networks: Vec<String> = self.plans_of(peers.iter())?.into_iter().flat_map(networks_of).collect();
                (node, shell::slow_link(&networks, *delay_ms, *jitter_ms, *loss_percent))
            }
            Act::Unslow { node } => (node, shell::remove_netem()),
            Act::StallDisk { node } => (node, shell::stall_disk(ETCD_DIR)),
            Act::UnstallDisk { node } => (node, shell::unstall_disk(ETCD_DIR)),
            Act::Quota { node, mib } => (node, shell::quota(*mib)),
            Act::Wipe { node } => (node, shell::wipe()),
            Act::StartJoining { node } => (node, shell::start_joining()),
            other => other
                .nodes()
                .pop()
                .zip(super::application::script(other))
                .ok_or(format!("{other} cannot be done inside a guest"))?,
        };
        self.on(node, format!("set -e\n{script}")).await.map(|_| ())
    }

    fn rules(&self, rules: &[Rule]) -> Result<String, String> {
        if rules.iter().any(|rule| rule.ports == Ports::All) {
            let peers: BTreeSet<&NodeName> = rules.iter().filter_map(|rule| rule.peer.as_ref()).collect();
            return Ok(ruleset_for_all_ports(&self.plans_of(peers.into_iter())?));
        }
        ruleset(rules, &|node| self.plan.node(node).map(|node| node.ip))
    }

    fn plans_of<'a>(&self, nodes: impl Iterator<Item = &'a NodeName>) -> Result<Vec<&NodePlan>, String> {
        nodes.map(|node| self.node(node)).collect()
    }

    /// Offset of a guest's clock from the host's, with its uncertainty.
    pub(super) async fn clock_of(&self, node: &NodeName) -> Result<clock::ClockOffset, String> {
        let now = self.clock;
        clock::read(&*self.guest, node, &now, self.deadline()).await.map_err(|error| error.to_string())?
    }

    /// Sets a guest's clock to `wanted_s` seconds ahead of the host's. Repeats if the round trip was too slow for a precise
    /// measurement.
    async fn move_clock(&self, node: &NodeName, wanted_s: f64) -> Result<(), String> {
        let mut off = 0.0;
        for _ in 0..4 {
            let seen = self.clock_of(node).await?;
            off = seen.ahead_s - wanted_s;
            if off.abs() > clock::tolerance_s() {
                clock::shift(&*self.guest, node, -off, self.deadline()).await.map_err(|error| error.to_string())??;
            } else if seen.uncertain_s < clock::SHORT_ROUND_TRIP_S {
                return Ok(());
            }
        }
        // On a busy host the clock cannot be measured more precisely. Accept what `leftovers` accepts.
        if off.abs() < clock_limit_s() {
            Ok(())
        } else {
            Err(format!("{node}: could not set the clock, which is off by {off:+.2} s"))
        }
    }

    pub(super) async fn set_clock(&self, act: &Act) -> Result<(), String> {
        let (node, wanted) = match act {
            Act::SkewClock { node, seconds } => (node, f64::from(*seconds)),
            Act::SetClock { node } => (node, 0.0),
            other => return Err(format!("{other} does not set a clock")),
        };
        if wanted != 0.0 {
            self.on(node, format!("set -e\n{}", shell::before_skew())).await?;
        }
        self.move_clock(node, wanted).await?;
        if wanted == 0.0 {
            self.switched_on().remove(node);
            self.on(node, shell::after_skew()).await?;
        }
        Ok(())
    }
}
