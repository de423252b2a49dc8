//! The record of a run: everything that was measured and done, without any verdict. A saved record can be judged again.

use crate::file::drill::Drill;
use crate::history::application::{ApplicationHistory, Note};
use crate::history::failure::Failure;
use crate::history::host::{HostHistory, merged};
use crate::history::kube::KubeRecord;
use crate::history::ops::{Change, Member, Op, Restored};
use crate::history::pods::{Frame, PodHistory, boot_end};
use crate::history::upgrade::UpgradeRecord;
use crate::history::writer::WritePod;
use ktcw_adapters::etcd;
use ktcw_adapters::etcd::{Id, Status};
use ktcw_fault::etcd::MemberUrls;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_fault::model::disk::{DiskSample, Stall};
use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::{Environment, Leftover, ObservedProcess, Proof};
use ktcw_fault::model::script::Script;
use ktcw_fault::model::target::{Chosen, TargetPod};
use ktcw_fault::model::view::ClusterView;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

/// A status request to a member, with its response or error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sample {
    pub(crate) member: Member,
    pub(crate) sent: At,
    pub(crate) at: At,
    pub(crate) status: Option<Status>,
    pub(crate) error: Option<String>,
}

/// The changes that a watch on one member delivered, in order of arrival. After a reconnect the watch continues where it stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WatchLog {
    pub(crate) member: Member,
    /// First requested revision.
    pub(crate) from: i64,
    pub(crate) changes: Vec<Change>,
    pub(crate) connections: u32,
    /// Set if the watch could not continue, because its next revision was compacted.
    pub broken: Option<String>,
}

/// When the phases of a run began: `inject` to `proven` for its first fault, and `repair` for its last one.
/// `None`: the run has not reached that phase. A control run has only `baseline` and `end`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Marks {
    /// The load started.
    pub(crate) baseline: Option<At>,
    /// The injection of the fault started.
    pub(crate) inject: Option<At>,
    /// The injection was complete.
    pub(crate) injected: Option<At>,
    /// The effects of the fault were confirmed.
    pub(crate) proven: Option<At>,
    /// The repair started.
    pub(crate) repair: Option<At>,
    /// The repair was complete.
    pub(crate) repaired: Option<At>,
    /// Every member follows one leader again.
    pub(crate) settled: Option<At>,
    /// The load stopped.
    pub end: Option<At>,
}

impl Marks {
    /// The measured part of the run. If the load never started, it begins with the run. It is empty if the run never started.
    pub(crate) fn measured(self) -> Gap {
        period(self.baseline, self.end)
    }

    /// From the start of the injection to the start of the repair. Without a fault, it is an empty period at the start of the run,
    /// so all measurements come after it.
    pub(crate) fn fault(self) -> Gap {
        period(self.inject, self.repair)
    }

    /// The part of [`fault`](Self::fault) after the injection was complete.
    pub(crate) fn active(self) -> Gap {
        period(self.injected, self.repair)
    }

    /// From the start of the injection to the end of the load. Without a fault, it is the whole run.
    pub(crate) fn since_fault(self) -> Gap {
        period(self.inject, self.end)
    }
}

/// The time between two events. Without the first, it begins with the run. Without the second, it ends at the start of the run,
/// so its length is zero and it contains nothing.
fn period(from: Option<At>, to: Option<At>) -> Gap {
    Gap { from: from.unwrap_or(At::ZERO), to: to.unwrap_or(At::ZERO) }
}

/// A fault or a command of the schedule. Its times are `None` until it gets that far.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StepRecord {
    pub(crate) title: String,
    /// `None`: it is a command.
    pub(crate) fault: Option<Fault>,
    /// The targets of the fault. Empty for a command.
    pub chosen: Chosen,
    /// The pod that took the client's writes just before the fault. `None`: there is no client, or it is a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) write_pod: Option<WritePod>,
    pub(crate) script: Script,
    pub(crate) proofs: Vec<ClaimCheck>,
    /// When the injection, or the command, started.
    pub inject: Option<At>,
    /// When the injection was complete.
    pub injected: Option<At>,
    pub(crate) proven: Option<At>,
    pub(crate) repair: Option<At>,
    pub(crate) repaired: Option<At>,
    /// When a later fault stopped one of its nodes.
    pub(crate) interrupted: Option<At>,
    /// The stall before a power cut or a crash. It ends at `inject`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stall: Option<StallRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) crash: Option<CrashRecord>,
    /// The acts of its repair that have cut a node's power, and when they were done.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) power_cycles: Vec<(At, Act)>,
    /// Why the step could not be done. No further fault begins then, but the application must still recover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<FaultError>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StallRecord {
    pub plan: Stall,
    pub began: Option<At>,
    /// The application's data on the targets that it did not reach, each like `emptyDir data of db-0`.
    pub missed: Vec<String>,
    /// One for each node on which a client's application had volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<StallSample>,
}

/// What the application had not flushed on one node, late in a stall. It never affects the verdict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StallSample {
    pub node: NodeName,
    /// The application's pods with a volume there.
    pub pods: Vec<TargetPod>,
    /// When the result arrived. `None`: not before the cut.
    pub at: Option<At>,
    pub seen: DiskSample,
}

/// What the fault `crash` has reached.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CrashRecord {
    /// The IDs of the containers that it has killed.
    pub containers: Vec<String>,
    /// The application's data on the targets that is not on the volume disk, each like `emptyDir data of db-0`.
    pub missed: Vec<String>,
}

impl StepRecord {
    /// From the start of the stall to the power cut. `None`: no disk has stalled, or the step did not get to its cut.
    pub(crate) fn stalled(&self) -> Option<Gap> {
        Some(Gap { from: self.stall.as_ref().filter(|stall| !stall.plan.disks.is_empty())?.began?, to: self.inject? })
    }

    /// Whether its injection, or its command, has started. A stall alone does not count.
    pub(crate) fn has_begun(&self) -> bool {
        self.inject.is_some()
    }

    /// The time that the injection took. Empty if the step has not begun.
    pub(crate) fn injection(&self) -> Gap {
        period(self.inject, self.injected)
    }

    /// From the start of the injection to the end of the repair. `None`: the step has not begun, or is still active.
    pub(crate) fn span(&self) -> Option<Gap> {
        Some(Gap { from: self.inject?, to: self.repaired? })
    }

    /// When the application could first notice the step. `None`: it has not begun.
    pub(crate) fn began(&self) -> Option<At> {
        self.stalled().map(|stall| stall.from).or(self.inject)
    }

    /// Whether a correct program may exit, or refuse all work, until this step is repaired.
    pub(crate) fn may_stop_programs(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.kind().may_stop_programs())
    }

    /// When the fault was certainly in effect.
    pub(crate) fn active(&self) -> Gap {
        period(self.injected, self.active_until())
    }

    fn active_until(&self) -> Option<At> {
        self.interrupted.or(self.repair)
    }

    /// From when on the application can recover. A fault without a repair, such as a kill, is over at once, however long its hold is.
    pub(crate) fn ended(&self) -> Option<At> {
        match self.fault {
            // Its injection lasts until the pod is gone, but clients lose the pod at once.
            Some(Fault::DeletePod { .. }) => self.inject,
            _ if self.script.repair.is_empty() => self.injected,
            _ => self.repaired,
        }
    }

    /// Why the fault cannot be tried on this cluster, if that is why it has failed.
    pub(crate) fn not_applicable(&self) -> Option<&str> {
        self.failure.as_ref().filter(|failure| failure.cause == Cause::NotApplicable).map(|failure| failure.message.as_str())
    }

    pub(crate) fn needs_second_proof(&self, claim: &Claim) -> bool {
        claim.must_last() && self.interrupted.is_none()
    }

    /// The nodes that should not carry our connections during the step.
    pub(crate) fn disturbed_nodes(&self, cluster: &ClusterView) -> BTreeSet<NodeName> {
        // No worker reaches both sides of a partition, and one without the API has outdated Services.
        let is_partition = self.script.inject.iter().any(|act| matches!(act, Act::Partition(_)));
        let workers = cluster.workers.iter().map(|worker| &worker.node).filter(|_| is_partition);
        self.script.inject.iter().filter(|act| act.disturbs_connections()).flat_map(Act::nodes).chain(workers).cloned().collect()
    }
}

/// The acts of the steps that have begun, and the power cuts of their repairs, each with its time.
pub(crate) fn injected_acts(steps: &[StepRecord]) -> Vec<(At, &Act)> {
    let begun = steps.iter().filter(|step| step.not_applicable().is_none()).filter_map(|step| Some((step.inject?, step)));
    let power_cycles = steps.iter().flat_map(|step| &step.power_cycles).map(|(at, act)| (*at, act));
    begun.flat_map(|(at, step)| step.script.inject.iter().map(move |act| (at, act))).chain(power_cycles).collect()
}

/// The IDs of the containers that the crashes among these steps have killed.
pub(crate) fn crashed_containers(steps: &[StepRecord]) -> impl Iterator<Item = &String> {
    steps.iter().flat_map(|step| &step.crash).flat_map(|crash| &crash.containers)
}

/// One check of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ClaimCheck {
    pub at: At,
    pub claim: Claim,
    /// `false`: just after the injection. `true`: just before the repair.
    pub before_repair: bool,
    pub proof: Proof,
}

/// Minimum length of the baseline, in writes of each client.
pub(crate) const MIN_BASELINE_WRITES: u32 = 20;

/// How fast the cluster was before the fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Baseline {
    pub(crate) writes: usize,
    pub(crate) acked: usize,
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub(crate) p50: Duration,
    /// The 99th percentile of the write latency, in cluster time. Saved in microseconds.
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub p99: Duration,
    /// Interval between two writes of one client.
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub(crate) interval: Duration,
    /// Interval between two status requests to one member.
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub(crate) sampling: Duration,
}

/// Serializes durations as whole microseconds.
pub mod micros {
    use serde::{Deserialize, Deserializer, Serializer};
    use std::time::Duration;
    pub(crate) fn serialize<S: Serializer>(duration: &Duration, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_u64(ktcw_fault::model::clock::micros(*duration))
    }
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Duration, D::Error> {
        u64::deserialize(d).map(Duration::from_micros)
    }
}

/// Source of the final log of changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LogSource {
    /// A watch that replayed the history after the run.
    Replay,
    /// A read of all keys, each of which was written once.
    Keys,
    /// The watches during the run, because the history was compacted.
    Watches,
    /// There is no log, for this reason.
    Missing(String),
}

/// One member's hash of its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Hashed {
    pub member: Member,
    pub hash: Result<(u32, i64), String>,
}

/// Readings after the load has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinalState {
    /// Revision of `hashes`.
    pub(crate) hash_revision: i64,
    pub(crate) hashes: Vec<Hashed>,
    /// Each member's list of members.
    pub(crate) lists: Vec<Result<Vec<etcd::Member>, String>>,
    pub(crate) alarms: Result<Vec<(Id, String)>, String>,
    pub(crate) alarming_logs: Result<Vec<String>, String>,
    /// Effects of the fault that were still present after the repair.
    pub(crate) leftovers: Result<Vec<Leftover>, String>,
    pub(crate) log: Vec<Change>,
    pub(crate) log_source: LogSource,
    /// Revision up to which the log is complete. 0: unknown, so the last change in the log counts.
    pub(crate) log_revision: i64,
    /// Member IDs and process identities after the run; empty if unknown.
    pub(crate) ids: Vec<Option<Id>>,
    pub(crate) incarnations: Vec<Option<String>>,
    pub(crate) processes: Result<Vec<ObservedProcess>, String>,
}

impl Default for FinalState {
    fn default() -> FinalState {
        let not = || "not checked".to_owned();
        FinalState {
            hash_revision: 0,
            hashes: vec![],
            lists: vec![],
            alarms: Err(not()),
            alarming_logs: Err(not()),
            leftovers: Err(not()),
            log: vec![],
            log_source: LogSource::Missing(not()),
            log_revision: 0,
            ids: vec![],
            incarnations: vec![],
            processes: Err(not()),
        }
    }
}

/// One run of one drill.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    /// The name of the run, as `drill report` takes it.
    pub run: String,
    /// Version of ktcw-vm.
    pub ktcw_vm: String,
    /// Wall-clock time of the start, for display only.
    pub started: String,
    /// Without the text of its commands.
    pub drill: Drill,
    /// Has chosen the targets and the moment of the fault. `--seed` repeats that choice.
    pub seed: u64,
    /// A run without faults and commands, to which the other runs are compared.
    pub is_control: bool,
    /// In the order of their start.
    pub steps: Vec<StepRecord>,
    /// How many rounds the target `each-data-node` needs to hit everything once. 0 for other targets.
    #[serde(default)]
    pub(crate) data_turns: usize,
    /// All controllers, and then all workers.
    pub nodes: Vec<NodeName>,
    /// The circumstances of the run, including the timers to which its limits refer.
    pub environment: Environment,
    /// The etcd members. Requests, samples and watches refer to them by their index in this list.
    pub members: Vec<MemberUrls>,
    /// The cluster before the first fault.
    pub before: ClusterView,
    /// The identity of each member's etcd process before the fault, which changes with a restart. `None`: unknown.
    pub incarnations: Vec<Option<String>>,
    /// Processes other than etcd; `Err` if listing them failed.
    pub processes: Result<Vec<ObservedProcess>, String>,
    /// etcd's speed before the fault, and the pace of the load.
    pub baseline: Baseline,
    /// When each phase of the run began.
    pub marks: Marks,
    /// What the runner has done and noticed, for the list in the report.
    pub notes: Vec<Note>,
    /// `None`: the drill has no probe and no client.
    pub application: Option<ApplicationHistory>,
    /// The requests to etcd. Empty, like its samples and watches, if the run did not watch etcd.
    pub ops: Vec<Op>,
    /// The status of each etcd member, polled throughout the run.
    pub samples: Vec<Sample>,
    /// The changes that each member has delivered to its watch.
    pub watches: Vec<WatchLog>,
    /// Set if the run has restored etcd from a snapshot.
    pub restored: Option<Restored>,
    /// `None`: the run did not observe the control plane of Kubernetes.
    pub kube: Option<KubeRecord>,
    /// Whether Kubernetes recovered in time after the repair. `None`: not checked.
    pub kube_back: Option<Result<(), String>>,
    /// Only in runs of `ktcw-vm upgrade`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeRecord>,
    /// What was read after the load had ended, for the invariants.
    pub after: FinalState,
    /// When the host was too busy, which can excuse an exceeded limit.
    pub host: HostHistory,
    /// What the cluster did not do in time between two steps of the fault. The repair then started immediately.
    pub missed_recovery: Option<String>,
    /// Why the run ended before its last phase.
    pub aborted: Option<Failure>,
}

impl Record {
    /// The record of a run that has not begun.
    pub(crate) fn new(drill: &Drill, environment: Environment) -> Record {
        Record {
            run: String::new(),
            ktcw_vm: env!("CARGO_PKG_VERSION").to_owned(),
            started: String::new(),
            drill: drill.without_secrets(),
            seed: 0,
            is_control: false,
            steps: Vec::new(),
            data_turns: 0,
            nodes: Vec::new(),
            environment,
            members: Vec::new(),
            before: ClusterView::default(),
            incarnations: Vec::new(),
            processes: Err("not read".to_owned()),
            baseline: Baseline::default(),
            marks: Marks::default(),
            notes: Vec::new(),
            application: None,
            ops: Vec::new(),
            samples: Vec::new(),
            watches: Vec::new(),
            restored: None,
            kube: None,
            kube_back: None,
            upgrade: None,
            after: FinalState::default(),
            host: HostHistory::default(),
            missed_recovery: None,
            aborted: None,
        }
    }

    /// A control run only measures the application.
    pub(crate) fn watches_etcd(&self) -> bool {
        self.drill.watches_etcd() && !self.is_control
    }

    /// How often the first fault should happen.
    pub(crate) fn rounds(&self) -> usize {
        self.data_turns.max(self.drill.rounds.into())
    }

    /// Whether its steps are the rounds of one fault.
    pub(crate) fn has_rounds(&self) -> bool {
        self.rounds() > 1 && !self.is_control
    }

    /// Whether the kubelets restart containers at once during the run. That falsifies its outages, so only the key `rounds` does it.
    pub(crate) fn has_short_back_off(&self) -> bool {
        self.drill.rounds > 1 && !self.is_control
    }

    /// Divides all time into the periods to which limits apply: one for each round, from its fault to the next one.
    pub(crate) fn round_periods(&self) -> Vec<Gap> {
        let starts: Vec<At> = self.fault_starts().skip(1).filter(|_| self.has_rounds()).collect();
        let ends = starts.iter().copied().chain([At(u64::MAX)]);
        [At::ZERO].into_iter().chain(starts.iter().copied()).zip(ends).map(|(from, to)| Gap { from, to }).collect()
    }

    /// ` in round 3`, for the last fault before this moment. Empty without rounds.
    pub(crate) fn in_round(&self, moment: At) -> String {
        let round = self.fault_starts().filter(|began| *began < moment).count().max(1);
        if self.has_rounds() { format!(" in round {round}") } else { String::new() }
    }

    /// The fault that the drill's `expect` describes. Empty in a control run.
    pub fn first_step(&self) -> &StepRecord {
        static NONE: LazyLock<StepRecord> = LazyLock::new(StepRecord::default);
        self.steps.first().unwrap_or(&NONE)
    }

    /// `marks`, with the repair of the first fault instead of the last one.
    pub(crate) fn first_marks(&self) -> Marks {
        if self.steps.len() > 1 { Marks { repair: self.first_step().active_until(), ..self.marks } } else { self.marks }
    }

    /// When the first fault began. The end of time, if there was none.
    pub(crate) fn first_fault(&self) -> At {
        let Some(inject) = self.marks.inject else { return At(u64::MAX) };
        self.first_step().stalled().map_or(inject, |stall| stall.from)
    }

    /// When each fault began. Leaves out commands, and faults that have not begun.
    pub(crate) fn fault_starts(&self) -> impl Iterator<Item = At> {
        self.steps.iter().filter(|step| step.fault.is_some()).filter_map(StepRecord::began)
    }

    /// From when on the application can recover from all steps. The start of the run, if none has begun.
    pub(crate) fn faults_ended(&self) -> At {
        self.steps.iter().filter_map(StepRecord::ended).max().unwrap_or(At::ZERO)
    }

    /// The periods after the first fault in which no step was active. The last one ends at `end`.
    pub(crate) fn pauses(&self, end: At) -> Vec<Gap> {
        let steps = || self.steps.iter().filter_map(|step| Some(step.began()?..step.ended()?));
        let ends: BTreeSet<At> = steps().map(|step| step.end).collect();
        let is_free = |at: &At| !steps().any(|step| step.contains(at));
        let pause = |from| Gap { from, to: steps().filter(|step| step.end > from).map(|step| step.start).min().unwrap_or(end) };
        ends.into_iter().filter(is_free).map(pause).collect()
    }

    /// `frames`: those of the application, which the record only gets at the end of the run.
    pub(crate) fn pod_history<'a>(&'a self, frames: &'a [Frame]) -> PodHistory<'a> {
        let commands = self.steps.iter().filter(|step| step.fault.is_none()).filter_map(StepRecord::span);
        PodHistory::new(frames, self.first_fault(), &injected_acts(&self.steps), commands.collect())
            .with_dead(crashed_containers(&self.steps))
    }

    /// The periods in which an emulated node was still booting, although it would have been up with KVM. `frames`: as for `pod_history`.
    pub(crate) fn slow_boots(&self, frames: &[Frame]) -> Vec<Gap> {
        /// With KVM, a worker restarts its first container within this time of its power-on.
        const USUAL_BOOT: Duration = Duration::from_secs(15);
        /// A node that takes longer is not just slow.
        const LONGEST_BOOT: Duration = Duration::from_secs(150);
        let mut periods = Vec::new();
        for step in self.steps.iter().filter(|_| !self.environment.time_dilation.is_none()) {
            let Some(repair) = step.repair else { continue };
            let boots = step.script.repair.iter().filter(|act| matches!(act, Act::PowerOn { .. } | Act::RecoverDisk { .. }));
            let ends = boots.flat_map(Act::nodes).filter_map(|node| boot_end(frames, node, repair));
            periods.extend(ends.map(|end| Gap { from: repair.plus(USUAL_BOOT), to: end.min(repair.plus(LONGEST_BOOT)) }));
        }
        periods.retain(|period| period.from < period.to);
        merged(periods)
    }

    /// Indices of the first fault's targets in `members`.
    pub(crate) fn target_members(&self) -> Vec<Member> {
        let of = |node: &NodeName| self.members.iter().position(|member| member.node == *node);
        self.first_step().chosen.nodes.iter().filter_map(of).collect()
    }

    /// Nodes that the faults or their repair may have affected.
    pub(crate) fn touched(&self) -> BTreeSet<NodeName> {
        self.steps.iter().flat_map(|step| step.script.touches().into_iter().chain(step.chosen.nodes.iter().cloned())).collect()
    }

    /// Boot IDs of a VM before the fault and at the end of the run.
    pub(crate) fn boots(&self, node: &NodeName) -> [Option<&str>; 2] {
        let member = self.members.iter().position(|member| member.node == *node);
        let before = boot(node, member, &self.incarnations, &self.processes);
        [before, boot(node, member, &self.after.incarnations, &self.after.processes)]
    }
    pub(crate) fn member_name(&self, member: Member) -> String {
        self.members.get(member).map_or_else(|| format!("member {member}"), |m| m.node.to_string())
    }
    /// Acknowledged writes, sorted by the time of the acknowledgement.
    pub(crate) fn acked_writes(&self) -> Vec<&Op> {
        let mut acked: Vec<&Op> = self.ops.iter().filter(|op| op.is_write() && op.acked()).collect();
        acked.sort_by_key(|op| op.ret);
        acked
    }
}

fn boot<'a>(
    node: &NodeName,
    member: Option<Member>,
    members: &'a [Option<String>],
    processes: &'a Result<Vec<ObservedProcess>, String>,
) -> Option<&'a str> {
    let seen = match member {
        Some(member) => members.get(member)?.as_ref()?,
        None => &processes.as_ref().ok()?.iter().find(|process| process.node == *node)?.incarnation,
    };
    seen.split_whitespace().next()
}
