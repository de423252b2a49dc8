//! Chooses the time dilation of a new cluster, and estimates how long its `up` takes. The constants apply to the reference host
//! (`Cpus::REFERENCE`).

use crate::error::OpError;
use ktcw_adapters::hosts::{Cpus, Shell};
use ktcw_adapters::libvirt::HostFacts;
use ktcw_model::addons;
use ktcw_model::dilation::Dilation;
use ktcw_model::event::{Event, Events};
use ktcw_model::host::{DomainState, ObservedHost};
use ktcw_model::plan::{Accel, Plan};
use ktcw_model::plural::counted;
use ktcw_model::spec::{ClusterSpec, HostName, NodeName, Role};
use std::time::Duration;

/// The factor that a control plane node needs if it has a reference core to itself. `up` would succeed with less; drills need the rest.
const FACTOR_PER_NODE: f64 = 3.8;
/// The factor that a control plane node needs if it is the only controller. Its etcd has no elections to lose, and drills of
/// applications put little load on it.
const FACTOR_OF_LONE_CONTROLLER: f64 = 1.8;
/// The CPU time that such a node needs until the cluster is verified.
const START_PER_NODE: Duration = Duration::from_secs(130);
/// The load of a worker, or of a controller with only etcd, relative to that of a control plane node. [`load_of`] has an exception.
const SMALL_NODE: f64 = 0.5;
/// The relative load of a pod of an add-on that is not a default one. With KVM, each takes less than a twentieth of its worker's
/// CPU time.
const ADDON_POD: f64 = 0.05;
/// The cluster time in which `up` only waits for timers, such as elections and readiness probes.
const WAITING: Duration = Duration::from_secs(10);
/// The real time from the power-on of a node until it is verified, if it has a reference core to itself.
const NODE_START: Duration = Duration::from_secs(150);
/// The ratio by which a growing cluster may exceed its factor without a warning. Its own VMs make the host seem slower.
const GROWTH_TOLERANCE: f64 = 1.5;

/// A host, and the load of the cluster's nodes on it.
#[derive(Debug, Clone, Copy)]
struct LoadedHost {
    cpus: Cpus,
    /// The load, in units of one control plane node.
    load: f64,
    factor_per_node: f64,
}

impl LoadedHost {
    fn new(spec: &ClusterSpec, host: Option<&HostName>, cpus: Cpus) -> LoadedHost {
        let nodes = nodes_on(spec, host);
        let of_nodes: f64 = nodes.iter().map(|node| load_of(spec, node)).sum();
        let kubelets = spec.kubelet_nodes().iter().filter(|node| nodes.contains(node)).count();
        let installed = addons::optional().filter(|addon| spec.settings.has_addon(addon.name));
        let pods: usize = installed.map(|addon| addon.extra_pods(kubelets)).sum();
        LoadedHost { cpus, load: of_nodes + ADDON_POD * pods as f64, factor_per_node: factor_per_node(spec) }
    }

    /// How many times slower a node runs than on a reference core of its own. Spare cores do not make a node faster.
    fn slowdown(self) -> f64 {
        (self.load / f64::from(self.cpus.cores)).max(1.0) / self.cpus.speed
    }

    fn needed_factor(self) -> f64 {
        self.factor_per_node * self.slowdown()
    }

    /// The smallest factor that is enough; `None` if even the largest is not.
    fn sufficient_dilation(self) -> Option<Dilation> {
        (self.needed_factor() <= f64::from(Dilation::MAX.factor())).then(|| Dilation::at_least(self.needed_factor()))
    }
}

fn has_lone_controller(spec: &ClusterSpec) -> bool {
    spec.etcd == 1
}

fn factor_per_node(spec: &ClusterSpec) -> f64 {
    if has_lone_controller(spec) { FACTOR_OF_LONE_CONTROLLER } else { FACTOR_PER_NODE }
}

/// The load of a node, in units of one control plane node.
///
/// Beside a lone controller, a worker counts in full. After a start or a restore all VMs are busy at once, and a worker then takes at
/// least as much CPU time as the controller. The small factor has no room for that: the controller manager and the scheduler would lose
/// their leases and exit.
fn load_of(spec: &ClusterSpec, node: &NodeName) -> f64 {
    if has_lone_controller(spec) || spec.control_plane_nodes().contains(node) { 1.0 } else { SMALL_NODE }
}

/// The nodes that run on `host`. With `None`, one computer runs all nodes.
fn nodes_on(spec: &ClusterSpec, host: Option<&HostName>) -> Vec<NodeName> {
    let runs_here = |node: &NodeName| host.is_none() || host == spec.placement.as_ref().and_then(|placed| placed.nodes.get(node));
    spec.controllers().into_iter().chain(spec.nodes_of(Role::Worker)).filter(runs_here).collect()
}

/// The dilation without a measurement, for plans that are not applied.
pub fn assume(spec: &ClusterSpec, accel: &Accel) -> Dilation {
    match accel {
        Accel::Kvm { .. } => Dilation::NONE,
        Accel::Tcg => decide(spec, LoadedHost::new(spec, None, Cpus::REFERENCE)),
    }
}

/// Measures the hosts, chooses the dilation for the slowest one, and tells the user.
pub(crate) fn choose(spec: &ClusterSpec, accel: &Accel, facts: &HostFacts, events: &Events) -> Result<Dilation, OpError> {
    if *accel != Accel::Tcg {
        if spec.time_dilation.is_some_and(|wanted| !wanted.is_none()) {
            events.note("ignoring --time-dilation, because KVM works; to emulate anyway: --accel tcg");
        }
        return Ok(Dilation::NONE);
    }
    let host = slowest_host(spec, facts)?;
    let dilation = decide(spec, host);
    for text in explain(spec, host, dilation) {
        events.note(text);
    }
    events.send(Event::Estimate { remaining: START_PER_NODE.mul_f64(host.slowdown()) + dilation.to_host(WAITING) });
    Ok(dilation)
}

/// Tells the user how long it takes to start nodes of an existing cluster. Does nothing without dilation.
pub fn estimate_start(plan: &Plan, events: &Events) {
    let dilation = plan.resolved.dilation;
    if !dilation.is_none() {
        events.send(Event::Estimate { remaining: dilation.to_host(NODE_START).div_f64(factor_per_node(&plan.spec)) });
    }
}

/// Measures the hosts of a plan that adds nodes to a cluster, and returns a warning if the cluster outgrows its factor.
pub(crate) fn review_growth(plan: &Plan, facts: &HostFacts) -> Result<Option<String>, OpError> {
    if plan.resolved.accel != Accel::Tcg {
        return Ok(None);
    }
    Ok(growth_warning(slowest_host(&plan.spec, facts)?, plan.resolved.dilation, "this many nodes"))
}

/// Measures the host of an emulated cluster, and returns a warning if its factor leaves no room to start this many clusters of its
/// size beside the VMs that are running. Takes some seconds, unless only one cluster will run.
///
/// # Errors
/// If the host cannot be measured.
pub fn review_concurrent_clusters(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    starting: usize,
) -> Result<Option<String>, OpError> {
    let running = seen.domains.iter().filter(|domain| domain.owner.is_some() && domain.state == DomainState::Running).count();
    let clusters = running.div_ceil(plan.nodes.len()) + starting;
    if plan.resolved.accel != Accel::Tcg || clusters < 2 {
        return Ok(None);
    }
    Ok(concurrency_warning(slowest_host(&plan.spec, facts)?, plan.resolved.dilation, clusters))
}

/// Warns if the factor is too small for this many `clusters` of the same size at once.
fn concurrency_warning(host: LoadedHost, dilation: Dilation, clusters: usize) -> Option<String> {
    let load = format!("{} of this size, unless you pause some with ktcw-vm pause", counted(clusters, "cluster"));
    growth_warning(LoadedHost { load: host.load * clusters as f64, ..host }, dilation, &load)
}

/// Warns if the host needs a clearly larger factor than `dilation`. `load` describes what it has to run.
fn growth_warning(host: LoadedHost, dilation: Dilation, load: &str) -> Option<String> {
    (host.needed_factor() > f64::from(dilation.factor()) * GROWTH_TOLERANCE).then(|| {
        let remedy = match host.sufficient_dilation() {
            Some(needed) => {
                format!("to change it: ktcw-vm snapshot export FILE, then ktcw-vm snapshot import FILE -c NEW --time-dilation {needed}")
            }
            None => "no factor is large enough for that".to_owned(),
        };
        format!("warning: time dilation {dilation} may be too small for {load}; {remedy}")
    })
}

/// Finds the host on which a node runs slowest. It measures all hosts at once, because they may be VMs that share their CPUs.
fn slowest_host(spec: &ClusterSpec, facts: &HostFacts) -> Result<LoadedHost, OpError> {
    let measure = |host, shell| Ok(LoadedHost::new(spec, host, Cpus::measure(shell, nodes_on(spec, host).len())?));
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

/// The factor that the user has asked for, or else the one that the host needs.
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
    if host.needed_factor() > f64::from(dilation.factor()) {
        let remedy = match host.sufficient_dilation() {
            Some(needed) => format!("--time-dilation {needed}"),
            None => "fewer nodes".to_owned(),
        };
        notes.push(format!("warning: the host may be too slow for this factor ({cores}); use {remedy}"));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::libvirt::Host as _;
    use ktcw_adapters::libvirt::fake::FakeHost;
    use ktcw_model::plan::samples;

    fn spec(etcd: u64, workers: u64) -> ClusterSpec {
        without_addons(samples::plan("ktcw", etcd, workers, Accel::Tcg).spec)
    }

    fn without_addons(mut spec: ClusterSpec) -> ClusterSpec {
        spec.settings.addons.clear();
        spec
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
            (1, 0, 2, 1.0, 2),
            (1, 1, 2, 1.0, 2),
            (1, 2, 2, 0.6, 5),
            (1, 3, 2, 1.15, 4),
            (1, 3, 2, 0.6, 6),
            (1, 3, 4, 1.0, 2),
            (7, 50, 2, 1.0, 32),
        ] {
            let spec = spec(etcd, workers);
            let host = LoadedHost::new(&spec, None, Cpus { cores, speed });
            assert_eq!(decide(&spec, host).factor(), factor, "{host:?}");
        }
    }

    #[test]
    fn add_ons_raise_the_factor_if_a_node_can_run_them() {
        let factor = |workers, addons: &[&str]| {
            let mut spec = spec(3, workers);
            spec.settings.addons = addons.iter().map(ToString::to_string).collect();
            assume(&spec, &Accel::Tcg).factor()
        };
        let many = ["storage", "metrics", "network-policies", "load-balancer"];
        assert_eq!([factor(2, &[]), factor(2, &["storage"]), factor(2, &many), factor(0, &many)], [8, 8, 10, 6]);
    }

    #[test]
    fn a_host_carries_only_its_own_nodes() {
        let host =
            LoadedHost::new(&without_addons(samples::spread(3, 3, &["a", "b", "c"])), Some(&samples::host("a")), Cpus::REFERENCE);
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

    #[test]
    fn a_cluster_that_outgrows_its_factor_gets_a_warning() {
        let host = |etcd, workers| LoadedHost::new(&spec(etcd, workers), None, Cpus::REFERENCE);
        let dilation = decide(&spec(1, 0), host(1, 0));
        assert_eq!(growth_warning(host(1, 2), dilation, ""), None);
        assert!(growth_warning(host(1, 3), dilation, "").is_some_and(|text| text.ends_with("--time-dilation 4")));
        assert!(growth_warning(host(3, 2), dilation, "").is_some_and(|text| text.ends_with("--time-dilation 8")));
    }

    #[test]
    fn a_cluster_that_runs_alone_gets_no_warning_even_if_its_factor_is_too_small() {
        let mut plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
        let host = FakeHost::new();
        plan.resolved.dilation = Dilation::NONE;
        let facts = host.facts().expect("facts");
        let seen = host.observe().expect("observed");
        assert_eq!(review_concurrent_clusters(&plan, &facts, &seen, 1).expect("reviewed"), None);
    }

    #[test]
    fn forks_get_a_warning_unless_the_host_has_room_for_all_of_them() {
        let warning = |cores, factor: u64, clusters| {
            let host = LoadedHost::new(&spec(3, 2), None, Cpus { cores, speed: 1.0 });
            concurrency_warning(host, factor.try_into().expect("a factor"), clusters)
        };
        assert!(warning(2, 8, 2).is_some_and(|text| text.ends_with("--time-dilation 16")));
        assert_eq!([warning(2, 16, 2), warning(8, 4, 2)], [None, None]);
        assert!(warning(8, 4, 4).is_some_and(|text| text.ends_with("--time-dilation 8")));
        assert!(warning(2, 8, 10).is_some_and(|text| !text.contains("--time-dilation")), "even the largest factor is too small");
    }
}
