//! The record of a run: everything that was measured and done, without any verdict. A saved record can be judged again.

use crate::file::drill::Drill;
use crate::history::application::ApplicationHistory;
use crate::history::etcd::{Baseline, FinalState, Sample, WatchLog};
use crate::history::failure::Failure;
use crate::history::host::{HostHistory, merged};
use crate::history::kube::KubeRecord;
use crate::history::marks::Marks;
use crate::history::note::Note;
use crate::history::ops::{Member, Op, Restored};
use crate::history::pods::{Frame, PodHistory, boot_end};
use crate::history::step::{StepRecord, crashed_containers, injected_acts};
use crate::history::upgrade::UpgradeRecord;
use ktcw_fault::etcd::MemberUrls;
use ktcw_fault::kube::{KubeSample, Lease};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_fault::model::environment::Environment;
use ktcw_fault::model::injector::ObservedProcess;
use ktcw_fault::model::view::ClusterView;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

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
    pub data_turns: usize,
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
    pub fn new(drill: &Drill, environment: Environment) -> Record {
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

    /// Whether the run puts load on etcd and judges it. A control run only measures the application.
    pub fn watches_etcd(&self) -> bool {
        self.drill.watches_etcd() && !self.is_control
    }

    /// How often the first fault should happen.
    pub fn rounds(&self) -> usize {
        self.data_turns.max(self.drill.rounds.into())
    }

    /// Whether its steps are the rounds of one fault.
    pub(crate) fn has_rounds(&self) -> bool {
        self.rounds() > 1 && !self.is_control
    }

    /// Whether the kubelets restart containers at once during the run. That falsifies its outages, so only the key `rounds` does it.
    pub fn has_short_back_off(&self) -> bool {
        self.drill.rounds > 1 && !self.is_control
    }

    /// Divides all time into the periods to which limits apply: one for each round, from its fault to the next one.
    pub(crate) fn round_periods(&self) -> Vec<Gap> {
        let mut periods = Vec::new();
        let mut from = At::ZERO;
        if self.has_rounds() {
            for next_fault in self.fault_starts().skip(1) {
                periods.push(Gap { from, to: next_fault });
                from = next_fault;
            }
        }
        periods.push(Gap::since(from));
        periods
    }

    /// Returns a suffix such as ` in round 3`, for the last fault before this moment. It is empty if the run has no rounds.
    pub(crate) fn in_round(&self, moment: At) -> String {
        let round = self.fault_starts().filter(|began| *began < moment).count().max(1);
        if self.has_rounds() { format!(" in round {round}") } else { String::new() }
    }

    /// The fault that the drill's `expect` describes. A control run gets an empty record.
    pub fn first_step(&self) -> &StepRecord {
        static NONE: LazyLock<StepRecord> = LazyLock::new(StepRecord::default);
        self.steps.first().unwrap_or(&NONE)
    }

    /// The marks of the run, with the repair of the first fault instead of the last one.
    pub(crate) fn first_marks(&self) -> Marks {
        if self.steps.len() > 1 { Marks { repair: self.first_step().active_until(), ..self.marks } } else { self.marks }
    }

    /// When the first fault began. Returns the end of time if there was none.
    pub fn first_fault(&self) -> At {
        let Some(inject) = self.marks.inject else { return At::NEVER };
        self.first_step().stalled().map_or(inject, |stall| stall.from)
    }

    /// When each fault began. Leaves out commands, and faults that have not begun.
    pub fn fault_starts(&self) -> impl Iterator<Item = At> {
        self.steps.iter().filter(|step| step.fault.is_some()).filter_map(StepRecord::began)
    }

    /// The time from which the application can recover from all steps. Returns the start of the run if none has begun.
    pub fn faults_ended(&self) -> At {
        self.steps.iter().filter_map(StepRecord::ended).max().unwrap_or(At::ZERO)
    }

    /// The periods after the first fault in which no step was active. The last one ends at `end`.
    pub(crate) fn pauses(&self, end: At) -> Vec<Gap> {
        let steps: Vec<_> = self.steps.iter().filter_map(|step| Some(step.began()?..step.ended()?)).collect();
        let ends: BTreeSet<At> = steps.iter().map(|step| step.end).collect();
        let mut pauses = Vec::new();
        for from in ends {
            if steps.iter().any(|step| step.contains(&from)) {
                continue;
            }
            let next_step = steps.iter().filter(|step| step.end > from).map(|step| step.start).min();
            pauses.push(Gap { from, to: next_step.unwrap_or(end) });
        }
        pauses
    }

    /// Combines the application's frames with what the steps have done to its pods. The frames are an argument, because the record only
    /// gets them at the end of the run.
    pub fn pod_history<'a>(&'a self, frames: &'a [Frame]) -> PodHistory<'a> {
        let commands = self.steps.iter().filter(|step| step.fault.is_none()).filter_map(StepRecord::span);
        PodHistory::new(frames, self.first_fault(), &injected_acts(&self.steps), commands.collect())
            .with_dead(crashed_containers(&self.steps))
    }

    /// The periods in which an emulated node was still booting, although it would have been up with KVM.
    pub fn slow_boots(&self, frames: &[Frame]) -> Vec<Gap> {
        /// With KVM, a worker restarts its first container within this time of its power-on.
        const USUAL_BOOT: Duration = Duration::from_secs(15);
        /// A node that takes longer is not just slow.
        const LONGEST_BOOT: Duration = Duration::from_secs(150);
        if self.environment.time_dilation.is_none() {
            return Vec::new();
        }
        let mut periods = Vec::new();
        for step in &self.steps {
            let Some(repair) = step.repair else { continue };
            let boots = step.script.repair.iter().filter(|act| matches!(act, Act::PowerOn { .. } | Act::RecoverDisk { .. }));
            let ends = boots.flat_map(Act::nodes).filter_map(|node| boot_end(frames, node, repair));
            periods.extend(ends.map(|end| Gap { from: repair.plus(USUAL_BOOT), to: end.min(repair.plus(LONGEST_BOOT)) }));
        }
        periods.retain(|period| period.from < period.to);
        merged(periods)
    }

    /// The indices of the first fault's targets in `members`.
    pub fn target_members(&self) -> Vec<Member> {
        self.first_step().chosen.nodes.iter().filter_map(|node| self.member_on(node)).collect()
    }

    /// The index of the etcd member on this node, if it has one.
    pub(crate) fn member_on(&self, node: &NodeName) -> Option<Member> {
        self.members.iter().position(|member| member.node == *node)
    }

    /// The node of each etcd member.
    pub(crate) fn member_nodes(&self) -> Vec<NodeName> {
        self.members.iter().map(|member| member.node.clone()).collect()
    }

    /// Whether a member has another process after the run than before it. Returns `None` if one of them is unknown.
    pub(crate) fn has_restarted(&self, member: Member) -> Option<bool> {
        let before = self.incarnations.get(member)?.as_ref()?;
        let after = self.after.incarnations.get(member)?.as_ref()?;
        Some(before != after)
    }

    /// The samples of Kubernetes' leases and nodes. There are none if the run did not observe the control plane.
    pub(crate) fn kube_samples(&self) -> &[KubeSample] {
        self.kube.as_ref().map_or(&[], |kube| &kube.samples)
    }

    /// The last known state of a lease before the first fault.
    pub(crate) fn lease_before_fault(&self, name: &str) -> Option<&Lease> {
        let inject = self.marks.fault().from;
        self.kube_samples().iter().rev().filter(|sample| sample.at <= inject).find_map(|sample| sample.leases.get(name))
    }

    /// The nodes that the faults or their repair may have affected.
    pub(crate) fn touched(&self) -> BTreeSet<NodeName> {
        self.steps.iter().flat_map(|step| step.script.touches().into_iter().chain(step.chosen.nodes.iter().cloned())).collect()
    }

    /// The boot IDs of a VM before the fault and at the end of the run.
    pub(crate) fn boots(&self, node: &NodeName) -> [Option<&str>; 2] {
        let member = self.member_on(node);
        let before = boot_id(node, member, &self.incarnations, &self.processes);
        [before, boot_id(node, member, &self.after.incarnations, &self.after.processes)]
    }

    /// The name of a member's node, for messages.
    pub fn member_name(&self, member: Member) -> String {
        self.members.get(member).map_or_else(|| format!("member {member}"), |urls| urls.node.to_string())
    }

    /// The acknowledged writes, sorted by the time of the acknowledgement.
    pub(crate) fn acked_writes(&self) -> Vec<&Op> {
        let mut acked: Vec<&Op> = self.ops.iter().filter(|op| op.is_write() && op.acked()).collect();
        acked.sort_by_key(|op| op.ret);
        acked
    }
}

/// Reads a node's boot ID, which is the first word of the identity of any process on it: its etcd member, or else another one.
fn boot_id<'a>(
    node: &NodeName,
    member: Option<Member>,
    incarnations: &'a [Option<String>],
    processes: &'a Result<Vec<ObservedProcess>, String>,
) -> Option<&'a str> {
    let incarnation = match member {
        Some(member) => incarnations.get(member)?.as_ref()?,
        None => &processes.as_ref().ok()?.iter().find(|process| process.node == *node)?.incarnation,
    };
    incarnation.split_whitespace().next()
}
