//! Chooses the time dilation of a new cluster, and estimates how long its `up` takes. The constants were measured on the reference host
//! (`Cpus::REFERENCE`).

use crate::error::OpError;
use ktcw_clients::hosts::{Cpus, Shell};
use ktcw_clients::libvirt::HostFacts;
use ktcw_model::dilation::Dilation;
use ktcw_model::event::{Event, Events};
use ktcw_model::plan::Accel;
use ktcw_model::plural::counted;
use ktcw_model::spec::{ClusterSpec, HostName, NodeName, Role};
use std::time::Duration;

/// The factor that a control plane node needs if it has a reference core to itself. `up` would succeed with less; drills need the rest.
const FACTOR_PER_NODE: f64 = 3.8;
/// The CPU time that such a node needs until the cluster is verified.
const START_PER_NODE: Duration = Duration::from_secs(210);
/// The load of a worker, or of a controller with only etcd, relative to that of a control plane node.
const SMALL_NODE: f64 = 0.5;
/// The cluster time in which `up` only waits for timers, such as elections and readiness probes.
const WAITING: Duration = Duration::from_secs(10);

/// A host, and the load of the cluster's nodes on it.
#[derive(Debug, Clone, Copy)]
struct LoadedHost {
    cpus: Cpus,
    /// In control plane nodes.
    load: f64,
}

impl LoadedHost {
    /// `host`: `None` if one computer runs all nodes.
    fn new(spec: &ClusterSpec, host: Option<&HostName>, cpus: Cpus) -> LoadedHost {
        let runs_here =
            |node: &NodeName| host.is_none() || host == spec.placement.as_ref().and_then(|placed| placed.nodes.get(node));
        let nodes = spec.controllers().into_iter().chain(spec.nodes_of(Role::Worker)).filter(runs_here);
        let control_planes = spec.control_plane_nodes();
        LoadedHost { cpus, load: nodes.map(|node| if control_planes.contains(&node) { 1.0 } else { SMALL_NODE }).sum() }
    }

    /// How many times slower a node runs than on a reference core of its own. Spare cores do not make a node faster.
    fn slowdown(self) -> f64 {
        (self.load / f64::from(self.cpus.cores)).max(1.0) / self.cpus.speed
    }

    fn needed_factor(self) -> f64 {
        FACTOR_PER_NODE * self.slowdown()
    }
}

/// The dilation without a measurement, for plans that are not applied.
pub fn assume(spec: &ClusterSpec, accel: &Accel) -> Dilation {
    match accel {
        Accel::Kvm { .. } => Dilation::NONE,
        Accel::Tcg => decide(spec, LoadedHost::new(spec, None, Cpus::REFERENCE)),
    }
}

/// Measures the hosts, chooses the dilation for the slowest one, and tells the user.
pub fn choose(spec: &ClusterSpec, accel: &Accel, facts: &HostFacts, events: &Events) -> Result<Dilation, OpError> {
    if *accel != Accel::Tcg {
        if spec.time_dilation.is_some_and(|wanted| !wanted.is_none()) {
            events.send(Event::Note {
                text: "ignoring --time-dilation, because KVM works; to emulate anyway: --accel tcg".to_owned(),
            });
        }
        return Ok(Dilation::NONE);
    }
    let host = slowest_host(spec, facts)?;
    let dilation = decide(spec, host);
    for text in explain(spec, host, dilation) {
        events.send(Event::Note { text });
    }
    events.send(Event::Estimate { remaining: START_PER_NODE.mul_f64(host.slowdown()) + dilation.to_host(WAITING) });
    Ok(dilation)
}

/// Measures all hosts at once, because they may be VMs that share their CPUs.
fn slowest_host(spec: &ClusterSpec, facts: &HostFacts) -> Result<LoadedHost, OpError> {
    let measure = |host, shell| Ok(LoadedHost::new(spec, host, Cpus::measure(shell)?));
    let hosts = std::thread::scope(|scope| {
        let members = facts.members.iter();
        let threads: Vec<_> =
            members.map(|(name, member)| scope.spawn(move || measure(Some(name), &member.endpoint.shell))).collect();
        let results = threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        results.collect::<Result<Vec<_>, OpError>>()
    })?;
    let slowest = hosts.into_iter().max_by(|a, b| a.slowdown().total_cmp(&b.slowdown()));
    slowest.map_or_else(|| measure(None, &Shell::Local), Ok)
}

fn decide(spec: &ClusterSpec, host: LoadedHost) -> Dilation {
    spec.time_dilation.unwrap_or_else(|| Dilation::at_least(host.needed_factor()))
}

/// One sentence about the factor, and a warning if it is too small.
fn explain(spec: &ClusterSpec, host: LoadedHost, dilation: Dilation) -> Vec<String> {
    let vms = counted(usize::from(spec.etcd + spec.workers), "emulated VM");
    let cores =
        format!("{} at {:.0} % of the reference speed", counted(host.cpus.cores as usize, "core"), host.cpus.speed * 100.0);
    let mut notes = vec![match spec.time_dilation {
        Some(_) => format!("time dilation {dilation}, as requested: one second in the cluster takes {dilation} s"),
        None => format!("time dilation {dilation}: the cluster's clocks run {dilation} times slower, to fit {vms} on {cores}"),
    }];
    let needed = host.needed_factor();
    if needed > f64::from(dilation.factor()) {
        let remedy = match needed > f64::from(Dilation::MAX.factor()) {
            true => "fewer nodes".to_owned(),
            false => format!("--time-dilation {}", Dilation::at_least(needed)),
        };
        notes.push(format!("warning: the host may be too slow for this factor ({cores}); use {remedy}"));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;

    fn spec(etcd: u64, workers: u64) -> ClusterSpec {
        samples::plan("ktcw", etcd, workers, Accel::Tcg).spec
    }

    #[test]
    fn the_factor_grows_with_the_cluster_and_shrinks_with_the_host() {
        for (etcd, workers, cores, speed, factor) in [
            (3, 2, 2, 1.0, 8),
            (3, 2, 2, 0.5, 16),
            (3, 2, 1, 1.0, 16),
            (3, 2, 4, 1.0, 4),
            (3, 2, 64, 1.0, 4),
            (3, 2, 64, 2.0, 2),
            (1, 0, 2, 1.0, 4),
            (7, 50, 2, 1.0, 32),
        ] {
            let spec = spec(etcd, workers);
            let host = LoadedHost::new(&spec, None, Cpus { cores, speed });
            assert_eq!(decide(&spec, host).factor(), factor, "{host:?}");
        }
    }

    #[test]
    fn a_host_carries_only_its_own_nodes() {
        let host = LoadedHost::new(&samples::spread(3, 3, &["a", "b", "c"]), Some(&samples::host("a")), Cpus::REFERENCE);
        assert_eq!(host.load, 1.5);
    }

    #[test]
    fn the_option_decides_only_without_kvm() {
        let spec = ClusterSpec { time_dilation: Some(Dilation::MAX), ..spec(3, 2) };
        assert_eq!([assume(&spec, &Accel::Tcg), assume(&spec, &samples::kvm())], [Dilation::MAX, Dilation::NONE]);
    }

    #[test]
    fn a_factor_that_is_too_small_gets_a_warning() {
        let notes = [spec(3, 2), ClusterSpec { time_dilation: 2.try_into().ok(), ..spec(3, 2) }, spec(7, 50)].map(|spec| {
            let host = LoadedHost::new(&spec, None, Cpus::REFERENCE);
            explain(&spec, host, decide(&spec, host)).join("\n")
        });
        insta::assert_snapshot!(notes.join("\n\n"));
    }
}
