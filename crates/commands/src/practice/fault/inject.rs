//! `fault inject`: injects and proves one fault, and leaves it active.

use super::repair::{open, repair_one};
use futures::future::join_all;
use jiff::Timestamp;
use ktcw_application::access::scope::Scope;
use ktcw_drill::explain::explain;
use ktcw_engine::cluster::background;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::env::Env;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::faults::DrillContext;
use ktcw_fault::active::{conflict, ended_by};
use ktcw_fault::choose::{TargetRequest, choose};
use ktcw_fault::etcd::{statuses, views};
use ktcw_fault::harm::{self, BarePods};
use ktcw_fault::inject::{PROOF_TIMEOUT, await_proof, perform, stall_for};
use ktcw_fault::kinds::{Scene, crash};
use ktcw_fault::kube::Kube as _;
use ktcw_fault::kube::volume_claims::foreign_claims;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::disk::Stall;
use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::fault_log::{FaultLog as _, Pending};
use ktcw_fault::model::injector::{Injector as _, Proof};
use ktcw_fault::model::script::Script;
use ktcw_fault::model::target::{Chosen, FaultTarget};
use ktcw_fault::model::view::{ClusterView, MemberView, WorkerView};
use ktcw_judge::file::application::is_namespace;
use ktcw_model::cluster_time::from_host;
use ktcw_model::spec::NodeName;
use serde::Serialize;
use std::time::Duration;
use tokio::sync::watch;

/// The shortest that a fault may last, in real time.
const MIN_DURATION: Duration = Duration::from_secs(1);
/// The longest that a fault may last, in real time.
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);
/// How long after a fault's end the timers on its nodes repair it. They only fire if `fault expire` has died.
const TIMER_MARGIN: Duration = Duration::from_secs(60);
/// The file with the output of all `fault expire` processes, in the cluster's directory.
const LOG: &str = "fault-expire.log";

/// A fault as the command line describes it. [`inject`] validates it.
pub struct InjectRequest {
    /// The fault's type, such as `power-off`.
    pub kind: String,
    /// The options of that type, such as `from=api`.
    pub options: Vec<String>,
    /// The rule that chooses what the fault hits, as in a drill.
    pub target: FaultTarget,
    /// The namespaces of the target's pods. An empty list means `default`.
    pub namespaces: Vec<String>,
    /// How long the fault lasts after its proof: 1 s to 24 h of real time.
    pub duration: Duration,
    /// The seed chooses among several candidates. Without one, the choice is random.
    pub seed: Option<u64>,
}

/// A fault that is proven to have taken effect.
#[derive(Debug, Serialize)]
pub struct Injected {
    /// The ID that `fault repair` accepts: the type and six random hex digits, such as `power-off-3f1c9a`.
    pub id: String,
    pub(crate) description: String,
    pub(crate) nodes: Vec<NodeName>,
    /// The pods that the target has selected, also if the fault hits their nodes.
    pub(crate) pods: Vec<String>,
    /// What was observed.
    pub proofs: Vec<String>,
    /// When its repair is due, by the host's clock. It is `None` if the fault needs no repair, like a killed pod.
    pub until: Option<Timestamp>,
}

/// Injects a fault, and returns when it is proven.
///
/// # Errors
/// `Kind::Usage` if the request is invalid or does not suit its target, `Reason::ActiveFault` if it conflicts with another fault; nothing
/// is injected then. `Kind::Failed` if the fault cannot be injected or proven. It is then repaired, as after Ctrl-C; if that fails too, it
/// may stay active. See also the [common errors](crate#errors).
pub async fn inject(env: &Env, request: &InjectRequest) -> Result<Injected, OpError> {
    let fault = validate(request)?;
    let (LockedCluster { lock, stop, .. }, context) = open(env, Command::InjectFault, Command::InjectFault.words()).await?;
    // The fault of an interrupted drill is repaired first, unless that would also end the faults of earlier calls.
    let has_injected_faults = context.log.pending().map_err(OpError::failed)?.iter().any(|fault| fault.until.is_some());
    if !has_injected_faults {
        context.repair_active_fault().await?;
    }
    let random = ktcw_state::random_id().as_fields().0;
    let FaultPlan { chosen, stall, script, lost_claims } =
        plan(&context, request, &fault, request.seed.unwrap_or(random.into())).await?;
    let active = context.log.pending().map_err(OpError::failed)?;
    if let Some(why) = conflict(&active, &script) {
        let hint = format!("ktcw-vm fault repair ID -c {}", env.cluster);
        return Err(OpError::failed(why).reason(Reason::ActiveFault).left("No fault was injected.").hint(hint));
    }

    if !lost_claims.is_empty() && !env.frontend.approves(&format!("destroy all data of {}?", lost_claims.join(", ")))? {
        let hint = format!("to keep the data: ktcw-vm snapshot save NAME -c {}", env.cluster);
        return Err(OpError::failed("no fault was injected").hint(hint));
    }

    // A fault without a repair has nothing to journal, so the lock is released here. A pod may take half an hour to end, and
    // other faults need the lock to expire meanwhile.
    let needs_repair = !script.repair.is_empty();
    let _lock = needs_repair.then_some(lock);
    let is_repaired_at_once = fault.kind().is_repaired_at_once();
    let injection = Injection {
        env,
        context: &context,
        stop: &stop,
        id: format!("{}-{:06x}", request.kind, random >> 8),
        description: script.inject.iter().map(Act::to_string).collect::<Vec<_>>().join(", "),
        // If this process dies, the process that ends the fault must not wait either.
        duration: if is_repaired_at_once { MIN_DURATION } else { request.duration },
        needs_repair,
    };
    match injection.run(script, stall.as_ref(), &active).await {
        Ok((proofs, mut until)) => {
            if is_repaired_at_once {
                repair_one(&context, &injection.id).await?;
                until = None;
            }
            let pods = chosen.pods.into_iter().map(|pod| pod.name).collect();
            Ok(Injected { id: injection.id, description: injection.description, nodes: chosen.nodes, pods, proofs, until })
        }
        Err(error) => {
            repair_one(&context, &injection.id).await.inspect_err(|_| env.status(&error.message))?;
            Err(error.left(if needs_repair { "The fault was repaired." } else { "Its pods may have ended." }))
        }
    }
}

/// A fault whose targets are chosen.
pub struct FaultPlan {
    /// The nodes and pods that it hits.
    pub chosen: Chosen,
    /// The disks that must stall before the script begins.
    stall: Option<Stall>,
    script: Script,
    /// The claims whose data the fault destroys, each like `claim data-db-0 of pod db-0`.
    lost_claims: Vec<String>,
}

impl FaultPlan {
    /// Injects and proves the fault without any record of it, for a caller that restores a snapshot afterwards. Returns its repair.
    ///
    /// # Errors
    /// `Kind::Failed` if it cannot be injected or proven. It may then be partly active.
    pub async fn inject_unrecorded(self, context: &DrillContext) -> Result<Vec<Act>, OpError> {
        if let Some(stall) = &self.stall {
            stall_disks(context, stall).await?;
        }
        describe_if_all_held(&perform_and_prove(context, &self.script).await?)?;
        Ok(self.script.repair)
    }
}

/// One fault while it is being injected.
struct Injection<'a> {
    env: &'a Env,
    context: &'a DrillContext,
    /// This becomes true at Ctrl-C.
    stop: &'a watch::Receiver<bool>,
    id: String,
    description: String,
    /// How long the fault lasts after its proof, in real time.
    duration: Duration,
    /// A fault without a repair, such as a killed pod, is never recorded in the journal.
    needs_repair: bool,
}

impl Injection<'_> {
    /// Journals, injects and proves the fault. Returns the proofs, and when the fault must be repaired. `active` has the other faults,
    /// which a power cut may end. After an error, the caller must repair the fault.
    async fn run(
        &self,
        mut script: Script,
        stall: Option<&Stall>,
        active: &[Pending],
    ) -> Result<(Vec<String>, Option<Timestamp>), OpError> {
        self.prepare_repair(&script, stall).await?;
        if let Some(stall) = stall {
            stall_disks(self.context, stall).await?;
        }
        let proving = perform_and_prove(self.context, &script);
        let mut proofs = if script.inject.iter().all(Act::is_cancellable) {
            or_interrupted(self.stop, "", proving).await??
        } else {
            proving.await?
        };

        let unproven = proofs.iter().filter(|(_, proof)| !proof.held).map(|(claim, _)| claim);
        if let Some(power_cut) = crash::fallback(unproven) {
            self.env.status(&format!("something still uses the old file system, so the crash must {}", power_cut.inject[0]));
            self.record(&script, [&power_cut.repair[..], &script.repair].concat())?;
            script = crash::with_fallback(script, &power_cut);
            proofs.retain(|(claim, _)| script.claims.contains(claim));
            proofs.extend(perform_and_prove(self.context, &power_cut).await?);
        }
        let proofs = describe_if_all_held(&proofs)?;

        for ended in ended_by(active, &script.inject) {
            self.context.log.clear(&ended.run).map_err(OpError::failed)?;
            self.env.status(&format!("the power cut has ended {ended}"));
        }
        if *self.stop.borrow() {
            return Err(OpError::new(Kind::Interrupted, "interrupted"));
        }
        // The duration counts from the proof, so the end moves.
        Ok((proofs, self.record(&script, script.repair.clone())?))
    }

    /// Makes sure that the fault ends even if this process dies: by the journal, a background process, and timers on the nodes.
    async fn prepare_repair(&self, script: &Script, stall: Option<&Stall>) -> Result<(), OpError> {
        if !self.needs_repair {
            return Ok(());
        }
        // Until the power is cut, a stalled disk needs a repair too.
        let releases = stall.iter().flat_map(|stall| stall.disks.clone()).map(|(node, disk)| Act::ReleaseDisk { node, disk });
        self.record(script, script.repair.iter().cloned().chain(releases).collect())?;
        background::start(self.env, &self.context.dir, &["fault", "expire", &self.id], LOG)
            .map_err(|error| OpError::failed(error).context("could not start the process that ends the fault"))?;
        start_timers(self.context, script).await
    }

    /// Records the fault in the journal with these acts as its repair. Returns its new end, which is `duration` from now.
    fn record(&self, script: &Script, repair: Vec<Act>) -> Result<Option<Timestamp>, OpError> {
        if !self.needs_repair {
            return Ok(None);
        }
        let until = Some(Timestamp::now() + self.duration);
        let pending = Pending {
            run: self.id.clone(),
            drill: self.description.clone(),
            in_effect: script.inject.clone(),
            repair,
            tidy: Vec::new(),
            until,
        };
        self.context.log.record(&pending).map_err(OpError::failed)?;
        Ok(until)
    }
}

/// Describes each claim with its evidence. Fails at the first claim that has not held.
fn describe_if_all_held(proofs: &[(Claim, Proof)]) -> Result<Vec<String>, OpError> {
    if let Some((claim, proof)) = proofs.iter().find(|(_, proof)| !proof.held) {
        return Err(OpError::failed(format!("no proof that {claim} ({})", proof.evidence)));
    }
    Ok(proofs.iter().map(|(claim, proof)| format!("{claim} ({})", proof.evidence)).collect())
}

/// Parses the fault, and checks all of the request that can be checked without a cluster.
fn validate(request: &InjectRequest) -> Result<Fault, OpError> {
    let fault =
        ktcw_fault::active::parse(&request.kind, &request.options).map_err(|why| invalid_request(request, why.message))?;
    let mut problems = fault.problems(&request.target);
    if request.target.needs_drill() {
        problems.push(format!("target: {} works only in a drill; use node-of, one-pod or pod", request.target.as_str()));
    }
    for name in request.namespaces.iter().filter(|name| !is_namespace(name)) {
        problems.push(format!("{name:?} is not a namespace"));
    }
    if request.duration < MIN_DURATION || request.duration > MAX_DURATION {
        problems.push("--for: accepted: 1s to 24h".to_owned());
    }
    if problems.is_empty() { Ok(fault) } else { Err(invalid_request(request, problems.join("\n"))) }
}

fn invalid_request(request: &InjectRequest, why: String) -> OpError {
    let hint = match ktcw_fault::help::of(&request.kind) {
        Some(_) if request.kind == "partition" && request.target.is_members() => {
            format!("to cut off etcd's members: ktcw-vm fault inject cut shape=isolate --target {}", request.target.as_str())
        }
        Some(_) => format!("ktcw-vm fault inject {} --help", request.kind),
        None => "ktcw-vm fault inject --help".to_owned(),
    };
    OpError::usage(why).hint(hint)
}

/// The error for a fault that does not suit its targets. It is the user's mistake, unless we could not check the targets.
fn not_injected(why: FaultError) -> OpError {
    let kind = if why.cause == Cause::Ours { Kind::Failed } else { Kind::Usage };
    OpError::new(kind, why).context("no fault was injected")
}

/// Chooses the targets by the rules of drills, checks that the fault would have an effect there and destroy nothing, and compiles its
/// script. Changes nothing on the cluster.
pub async fn plan(context: &DrillContext, request: &InjectRequest, fault: &Fault, seed: u64) -> Result<FaultPlan, OpError> {
    let target = &request.target;
    let api = &context.kube.fresh;
    let mut view = observe(context, target).await?;
    // Without a namespace, a target that names no pods says nothing about an application.
    let knows_application = target.needs_pods() || !request.namespaces.is_empty();
    if knows_application {
        let namespaces = if request.namespaces.is_empty() { vec!["default".to_owned()] } else { request.namespaces.clone() };
        let scope = Scope { namespaces, unready: None };
        view.pods = scope.views(api, target.selector().unwrap_or_default()).await.map_err(OpError::failed)?;
        view.foreign_claims = foreign_claims(api).await.map_err(OpError::failed)?;
    }
    let wanted = TargetRequest {
        name: request.kind.clone(),
        fault: fault.clone(),
        target: target.clone(),
        min_members: 0,
        min_control_planes: 0,
        min_workers: 0,
    };
    let chosen = choose(&wanted, &view, seed).map_err(|why| explain(&context.plan, why.into()))?;
    // Only the pods can show whether a partition separates anything.
    if knows_application || !matches!(fault, Fault::Partition { .. }) {
        fault.kind().applies(&chosen, &view).map_err(not_injected)?;
    }
    harm::check(api, fault, &chosen, from_host(request.duration), BarePods::Irreplaceable).await.map_err(not_injected)?;
    let mut script = fault.kind().script(&Scene {
        target: &request.target,
        nodes: &chosen.nodes,
        pods: &chosen.pods,
        members: &context.etcd_cluster.nodes(),
        hosts: &view.hosts,
        timing: &context.etcd_cluster.environment.timing,
        snapshot: "",
    });
    // These claims need the samples of a drill.
    script.claims.retain(|claim| !claim.observed());
    let stall = fault.kind().stall(&chosen, &view);
    let lost_claims = if fault.loses_volumes() { describe_claims(&chosen, &view) } else { Vec::new() };
    Ok(FaultPlan { chosen, stall, script, lost_claims })
}

/// Names each claim of the chosen pods.
fn describe_claims(chosen: &Chosen, view: &ClusterView) -> Vec<String> {
    let mut descriptions = Vec::new();
    for target in view.pods.iter().filter(|it| chosen.pods.contains(&it.pod)) {
        descriptions.extend(target.claims().iter().map(|claim| format!("claim {claim} of pod {}", target.pod.name)));
    }
    descriptions
}

/// Observes the cluster. It asks only for what the target needs, because an earlier fault may have stopped the API or etcd.
async fn observe(context: &DrillContext, target: &FaultTarget) -> Result<ClusterView, OpError> {
    use FaultTarget::{BusiestWorker, HostOfVip, VipHolder, Worker};
    let DrillContext { plan, etcd_cluster, vms, kube, .. } = context;
    let members = if target.is_members() || target.is_host() {
        views(etcd_cluster, &statuses(etcd_cluster).await)
    } else {
        etcd_cluster.nodes().into_iter().map(MemberView::unknown).collect()
    };
    let view = ClusterView {
        members,
        control_planes: plan.control_planes().map(|node| node.name.clone()).collect(),
        workers: plan.workers().map(|node| WorkerView { node: node.name.clone(), ready: true, pods: 0 }).collect(),
        hosts: vms.hosts(),
        controller_kubelets: plan.spec.settings.controller_kubelet,
        ..ClusterView::default()
    };
    let needs_kubernetes = target.lease().is_some() || matches!(target, Worker | BusiestWorker | VipHolder | HostOfVip);
    if !needs_kubernetes {
        return Ok(view);
    }
    Ok(kube.view().await.map_err(OpError::failed)?.complete(view))
}

/// Starts the timers that undo the fault on its nodes. They replace all earlier timers there, so they must also undo the other faults on
/// those nodes, and must not fire before the last of these has ended.
async fn start_timers(DrillContext { log, vms, etcd_cluster, .. }: &DrillContext, script: &Script) -> Result<(), OpError> {
    let nodes = script.touches();
    let mut acts = Vec::new();
    let mut last_end = None;
    for fault in log.pending().map_err(OpError::failed)? {
        for act in fault.repair {
            if act.nodes().iter().any(|node| nodes.contains(node)) {
                acts.push(act);
                last_end = last_end.max(fault.until);
            }
        }
    }
    let left = last_end.and_then(|end| Timestamp::now().duration_until(end).try_into().ok()).unwrap_or_default();
    let after = from_host(left) + script.allowance(&etcd_cluster.environment.timing) + TIMER_MARGIN;
    vms.arm(&acts, after).await.map_err(OpError::failed)
}

/// Stalls the disks, and returns when it is time to cut the power.
async fn stall_disks(DrillContext { env, vms, .. }: &DrillContext, stall: &Stall) -> Result<(), OpError> {
    for (node, disk) in &stall.disks {
        env.status(&format!("stalling the {disk} of {node} for {} ms", stall.ms));
    }
    let stalled = join_all(stall.disks.iter().map(|(node, disk)| stall_for(vms, node, *disk, stall.length(), async {}))).await;
    stalled.into_iter().collect::<Result<(), _>>().map_err(OpError::failed)
}

/// Performs the acts that inject a fault, and returns the evidence for or against each claim.
async fn perform_and_prove(
    DrillContext { etcd_cluster, vms, .. }: &DrillContext,
    script: &Script,
) -> Result<Vec<(Claim, Proof)>, OpError> {
    for together in script.inject.chunks(if script.is_sequence { 1 } else { usize::MAX }) {
        // All acts must end before an error is returned, so that the repair cannot overtake one.
        let results = join_all(together.iter().map(|act| perform(etcd_cluster, vms, act))).await;
        results.into_iter().collect::<Result<(), _>>().map_err(OpError::failed)?;
    }
    let proofs = join_all(script.claims.iter().map(|claim| await_proof(vms, claim, PROOF_TIMEOUT))).await;
    Ok(script.claims.iter().cloned().zip(proofs).collect())
}
