//! Decides the target of an upgrade and the order of its steps. No I/O.

use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::images::versions::products_of;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_image::release;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{Component, NodeName, Role};
use ktcw_model::step::{NodeStep, StepId};
use ktcw_model::version::{Product, Releases, Skew, Version, VersionRequest, check_skew};
use serde::Serialize;
use std::fmt;

/// The versions on the command line.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wanted {
    /// The requested version of Kubernetes. If only `etcd` is set, Kubernetes keeps its version.
    pub kubernetes: Option<VersionRequest>,
    /// The requested version of etcd. If only `kubernetes` is set, etcd keeps its version.
    pub etcd: Option<VersionRequest>,
}

impl Wanted {
    /// The products for which a version was named, each with that version.
    pub fn requests(self) -> Vec<(Product, VersionRequest)> {
        let both = [(Product::Kubernetes, self.kubernetes), (Product::Etcd, self.etcd)];
        both.into_iter().filter_map(|(product, request)| Some((product, request?))).collect()
    }

    /// The versions after the upgrade. Without any request, they are the newest tested ones that a single upgrade can reach.
    pub(super) fn target(self, current: Releases, cluster: &str) -> Result<Releases, OpError> {
        let requests = self.requests();
        if requests.is_empty() {
            return Ok(Releases {
                kubernetes: newest_reachable(Product::Kubernetes, current.kubernetes),
                etcd: newest_reachable(Product::Etcd, current.etcd),
            });
        }
        let mut target = current;
        for (product, request) in requests {
            target = target.with(product, requested_version(product, current.get(product), request, cluster)?);
        }
        Ok(target)
    }
}

/// The newest tested version that one upgrade can reach from `now`, or `now` if there is no newer one.
fn newest_reachable(product: Product, now: Version) -> Version {
    let reachable = release::pinned(product).into_iter().filter(|pin| check_skew(now.minor, pin.minor).is_ok());
    reachable.fold(now, Version::max)
}

/// The exact version that `request` means. Fails if it is unknown, or if one upgrade cannot reach it from `now`.
fn requested_version(product: Product, now: Version, request: VersionRequest, cluster: &str) -> Result<Version, OpError> {
    if let Err(skew) = check_skew(now.minor, request.minor) {
        let can_go_stepwise = match skew {
            Skew::Skips(next) => release::pinned(product).iter().any(|pin| pin.minor == next) && next.0 == request.minor.0,
            Skew::Downgrade => false,
        };
        if !can_go_stepwise {
            // For an unknown version, the list of the known ones helps more than the rule.
            release::choose(product, request)?;
        }
        return Err(skew_error(skew, product, now, request, cluster));
    }
    let chosen = release::choose(product, request)?;
    // `1.37` must not take a cluster with a later patch release back to the pinned one.
    Ok(if request.patch.is_some() { chosen } else { chosen.max(now) })
}

/// Explains why the version skew policy forbids a change, and what to do instead.
fn skew_error(skew: Skew, product: Product, now: Version, request: VersionRequest, cluster: &str) -> OpError {
    let back =
        format!("only an upgrade can be undone: ktcw-vm upgrade --back -c {cluster} (with --keep-data to keep later writes)");
    let (reason, hint) = match (skew, product) {
        (Skew::Skips(next), _) => (
            "old and new servers run together during an upgrade, and they may differ by only one minor version".to_owned(),
            format!("upgrade to {next} first: ktcw-vm upgrade --{} {next} -c {cluster}", product.option()),
        ),
        (Skew::Downgrade, Product::Etcd) => {
            (format!("its data has storage version {}, which older servers refuse", now.minor), back)
        }
        (Skew::Downgrade, Product::Kubernetes) => ("older API servers may be unable to read the stored objects".to_owned(), back),
    };
    OpError::usage(format!("cannot change {product} from {now} to {}: {reason}", request.minor))
        .reason(Reason::VersionSkew)
        .hint(hint)
}

/// The phases of an upgrade, in order. A kubelet must never be newer than any API server (Kubernetes' version skew policy).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    Etcd,
    ControlPlane,
    Worker,
}

/// One product on one node gets another version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UpgradeStep {
    /// The node whose containers are replaced.
    pub node: NodeName,
    /// The phase, which decides the product: etcd in its own phase, Kubernetes in the others.
    pub phase: Phase,
    /// The product's version before the step.
    pub from: Version,
    /// Its version afterwards. In a rollback, this is the one from before the upgrade.
    pub to: Version,
}

impl UpgradeStep {
    pub(super) fn product(&self) -> Product {
        if self.phase == Phase::Etcd { Product::Etcd } else { Product::Kubernetes }
    }

    pub(super) fn id(&self) -> StepId {
        let step = if self.phase == Phase::Etcd { NodeStep::UpgradeEtcd } else { NodeStep::UpgradeKubernetes };
        step.of(&self.node)
    }

    /// The containers that are replaced, in the order in which they start.
    pub(super) fn containers(&self, plan: &Plan) -> Vec<&'static str> {
        let of_product = Component::ALL.into_iter().filter(|component| component.product() == self.product());
        of_product.filter(|component| plan.spec.runs(&self.node, *component)).map(Component::program).collect()
    }

    /// The plan after this step.
    pub(super) fn applied_to(&self, plan: &Plan) -> Plan {
        let mut versions = plan.spec.versions.clone();
        versions.nodes.insert(self.node.clone(), plan.releases_of(&self.node).with(self.product(), self.to));
        plan.with_versions(versions)
    }
}

impl fmt::Display for UpgradeStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.phase {
            Phase::Etcd => "etcd",
            Phase::ControlPlane => "control plane",
            Phase::Worker => "kubelet and kube-proxy",
        };
        write!(f, "{}: {what} {} → {}", self.node, self.from, self.to)
    }
}

/// Nodes that go last in their phase, so that clients have to move less often.
#[derive(Debug, Default)]
pub(super) struct Leaders {
    pub etcd: Option<NodeName>,
    pub vip: Option<NodeName>,
}

/// The remaining steps, phase by phase, with the leaders last in their phase. A rollback reverses the phases.
/// An interrupted step is repeated first, because its node may be down.
pub(super) fn steps(
    plan: &Plan,
    upgrade: &Upgrade,
    leaders: &Leaders,
    is_interrupted: impl Fn(&StepId) -> bool,
) -> Vec<UpgradeStep> {
    let mut steps = Vec::new();
    for node in &plan.nodes {
        for &product in products_of(node) {
            let phase = match (product, node.role) {
                (Product::Etcd, _) => Phase::Etcd,
                (Product::Kubernetes, Role::Controller) => Phase::ControlPlane,
                (Product::Kubernetes, Role::Worker) => Phase::Worker,
            };
            let step = UpgradeStep {
                node: node.name.clone(),
                phase,
                from: upgrade.source().get(product),
                to: upgrade.target().get(product),
            };
            if plan.releases_of(&node.name).get(product) != step.to || is_interrupted(&step.id()) {
                steps.push(step);
            }
        }
    }
    steps.sort_by_key(|step| {
        let phase = if upgrade.rollback { -(step.phase as i8) } else { step.phase as i8 };
        let leads_etcd = step.phase == Phase::Etcd && leaders.etcd.as_ref() == Some(&step.node);
        let holds_vip = leaders.vip.as_ref() == Some(&step.node);
        (!is_interrupted(&step.id()), phase, leads_etcd, holds_vip)
    });
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_engine::error::Kind;
    use ktcw_model::plan::samples;

    fn start() -> (Plan, Upgrade) {
        let plan = samples::plan("lab", 3, 2, samples::kvm());
        let to = Releases { kubernetes: "1.37.3".parse().unwrap(), etcd: "3.7.4".parse().unwrap() };
        let upgrade = Upgrade { from: plan.releases(), to, rollback: false, cordoned: Default::default() };
        (plan, upgrade)
    }

    #[test]
    fn etcd_goes_first_and_leaders_go_last_in_their_phase() {
        let (plan, upgrade) = start();
        let leaders = Leaders { etcd: Some(NodeName::controller(0)), vip: Some(NodeName::controller(1)) };
        let order: Vec<_> =
            steps(&plan, &upgrade, &leaders, |_| false).iter().map(|step| (step.phase, step.node.index())).collect();
        let etcd = Phase::Etcd;
        let plane = Phase::ControlPlane;
        let worker = Phase::Worker;
        assert_eq!(order, [(etcd, 2), (etcd, 1), (etcd, 0), (plane, 0), (plane, 2), (plane, 1), (worker, 0), (worker, 1)]);
    }

    #[test]
    fn after_any_interruption_the_upgrade_continues_or_rolls_back_within_the_skew_policy() {
        let (original, upgrade) = start();
        let leaders = Leaders::default();
        let rollback = Upgrade { rollback: true, ..upgrade.clone() };
        let all = steps(&original, &upgrade, &leaders, |_| false);
        let mut before = original.clone();
        for (done, step) in all.iter().enumerate() {
            let after = step.applied_to(&before);
            for mut plan in [before, after.clone()] {
                let is_interrupted = |id: &StepId| *id == step.id();
                assert_eq!(steps(&plan, &upgrade, &leaders, is_interrupted), all[done..]);
                let back = steps(&plan, &rollback, &leaders, is_interrupted);
                assert_eq!((back.len(), back[0].id()), (done + 1, step.id()));
                for step in back {
                    plan = step.applied_to(&plan);
                    let version = |node: &ktcw_model::plan::NodePlan| plan.releases_of(&node.name).kubernetes;
                    assert!(plan.workers().map(version).max() <= plan.control_planes().map(version).min());
                }
                assert_eq!(plan.nodes, original.nodes);
            }
            before = after;
        }
        assert_eq!(steps(&before, &upgrade, &leaders, |_| false), []);
    }

    fn target(current: Releases, kubernetes: &str) -> Result<Releases, OpError> {
        Wanted { kubernetes: kubernetes.parse().ok(), etcd: None }.target(current, "lab")
    }

    #[test]
    fn the_target_changes_only_what_was_requested() {
        let old = start().1.from;
        let patched = target(old, "1.37.99").unwrap();
        assert_eq!(patched, old.with(Product::Kubernetes, "1.37.99".parse().unwrap()));
        assert_eq!(target(patched, "1.37").unwrap(), patched);
    }

    #[test]
    fn without_a_request_the_target_is_the_next_minor_version() {
        let old = start().1.from;
        assert_eq!(Wanted::default().target(old, "lab").unwrap().etcd.minor, old.etcd.minor.next());
    }

    #[test]
    fn skipped_and_older_minor_versions_are_refused() {
        let old = start().1.from;
        let patched = target(old, "1.37.99").unwrap();
        for (current, refused) in [(old, "1.38"), (patched, "1.36")] {
            let error = target(current, refused).unwrap_err();
            assert_eq!((error.kind, error.reason), (Kind::Usage, Some(Reason::VersionSkew)));
        }
    }

    #[test]
    fn an_unknown_version_is_not_blamed_on_the_skew_policy() {
        let old = start().1.from;
        let newest = release::defaults();
        for (current, unknown) in [(newest, &*newest.kubernetes.minor.next().next().to_string()), (old, "3.7"), (old, "1.12")] {
            assert_ne!(target(current, unknown).unwrap_err().reason, Some(Reason::VersionSkew), "{unknown}");
        }
    }
}
