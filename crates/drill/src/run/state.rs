//! The state of a run, shared by all its state.

use crate::file::drill::Drill;
use crate::history::application::{ApplicationHistory, Note};
use crate::history::failure::Failure;
use crate::history::record::Record;
use crate::history::writes::Writes;
use crate::run::options::{Options, Stage};
use crate::run::precheck::Prechecked;
use crate::workload::api_load::KubeLoad;
use crate::workload::application::ApplicationLoad;
use crate::workload::etcd_load::EtcdLoad;
use crate::workload::host::HostMeter;
use crate::workload::telemetry::Telemetry;
use ktcw_fault::etcd::{EtcdCluster, PROBE_KEYS, WARM_KEYS};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{Clock, human};
use ktcw_fault::model::injector::{FaultLog, Injector, Pending};
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_model::spec::NodeName;
use std::sync::Mutex;
use std::time::Duration;

/// For a command without a timeout of its own.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The load on etcd and on the API.
pub(crate) struct ClusterLoad {
    pub load: EtcdLoad,
    pub telemetry: Telemetry,
    pub kube: Option<KubeLoad>,
}

pub(crate) struct RunState<'a> {
    /// With its commands, which the record's copy lacks.
    pub drill: &'a Drill,
    pub etcd_cluster: EtcdCluster,
    pub injector: &'a dyn Injector,
    pub log: &'a dyn FaultLog,
    pub options: &'a Options,
    pub clock: Clock,
    pub prefix: String,
    pub warm: String,
    pub record: Record,
    pub host: HostMeter,
    pub running: Option<ClusterLoad>,
    pub application: Option<ApplicationLoad>,
    /// Median latency of single writes, measured before the load starts.
    pub median: Duration,
    pub notes: Mutex<Vec<Note>>,
}

impl<'a> RunState<'a> {
    pub(crate) fn new(
        drill: &'a Drill,
        etcd_cluster: &EtcdCluster,
        injector: &'a dyn Injector,
        log: &'a dyn FaultLog,
        options: &'a Options,
        found: Prechecked,
    ) -> RunState<'a> {
        let Prechecked { view, first, data_turns, back_off_reset } = found;
        let no_effect = first.as_ref().and_then(|first| first.failure.clone()).map(Failure::from);
        // If the fault cannot have an effect, there is nothing to compare a control run with.
        let is_control = options.is_control && no_effect.is_none();
        let writes = Writes { existing: options.earlier_writes.iter().map(|value| (*value, 1)).collect(), ..Writes::default() };
        let history = ApplicationHistory {
            control: options.control.clone(),
            warnings: options.warnings.clone(),
            writes,
            back_off_reset,
            ..ApplicationHistory::default()
        };
        let record = Record {
            run: options.run.clone(),
            started: options.started.to_string(),
            seed: options.seed,
            is_control,
            nodes: etcd_cluster.nodes().into_iter().chain(view.workers.iter().map(|worker| worker.node.clone())).collect(),
            members: etcd_cluster.members.clone(),
            before: view,
            steps: Vec::from_iter(first.filter(|_| !is_control)),
            data_turns,
            application: options.application.as_ref().map(|_| history),
            aborted: no_effect,
            ..Record::new(drill, etcd_cluster.environment.clone())
        };
        let clock = Clock::start();
        RunState {
            drill,
            etcd_cluster: etcd_cluster.clone(),
            injector,
            log,
            options,
            clock,
            prefix: format!("{PROBE_KEYS}{}/", options.run),
            warm: format!("{WARM_KEYS}{}", options.run),
            record,
            host: HostMeter::start(options.contention.clone(), clock),
            running: None,
            application: None,
            median: Duration::ZERO,
            notes: Mutex::default(),
        }
    }

    /// How long the user waits for this much cluster time. Names both if they differ.
    pub(crate) fn in_real_time(&self, length: Duration) -> String {
        let real = self.record.environment.time_dilation.to_host(length);
        if real == length { human(real) } else { format!("{} ({} of cluster time)", human(real), human(length)) }
    }

    /// Reports progress that belongs to no particular stage.
    pub(crate) fn report_progress(&self, text: &str) {
        self.report_stage(Stage::Other, text);
    }

    /// Reports that an act begins.
    pub(crate) fn report_act(&self, act: &Act) {
        self.report_stage(Stage::Act(act.clone()), &act.to_string());
    }

    /// Reports progress to the user and notes it in the record.
    pub(crate) fn report_stage(&self, stage: Stage, text: &str) {
        (self.options.progress)(stage, text);
        let note = Note { at: self.clock.now(), text: text.to_owned() };
        self.notes.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).push(note);
    }

    pub(crate) fn announce_targets(&self, stage: Stage, introduction: &str) {
        let chosen = &self.record.first_step().chosen;
        self.report_stage(stage, &format!("{introduction} {} ({})", chosen.names(), chosen.why));
    }

    /// Runs a command of the drill file. Only the terminal gets its output.
    pub(crate) async fn run_command(&self, title: &str, command: &str, timeout: Option<&DurationExpr>) -> Result<(), Failure> {
        let timeout = timeout.map_or(COMMAND_TIMEOUT, |timeout| timeout.of(&self.record.environment.timing));
        self.report_progress(&format!("run {title}"));
        let application = self.options.application.as_ref().ok_or_else(|| Failure::ours("there is no shell"))?;
        let result = application.run_command(command, timeout).await.map_err(|failure| failure.during(format!("{title} failed")));
        result.inspect_err(|failure| (self.options.progress)(Stage::Other, &failure.with_its_output()))
    }

    /// The nodes whose kernels keep written data in memory for about 30 s during this run.
    pub(crate) fn nodes_with_delayed_writeback(&self) -> impl Iterator<Item = NodeName> {
        self.record.before.kubelets().filter(|_| self.drill.watches_application() && !self.record.is_control).cloned()
    }

    /// The nodes whose kubelets restart containers at once during this run, so that later rounds are no slower than the first.
    pub(crate) fn nodes_with_short_back_off(&self) -> impl Iterator<Item = NodeName> {
        self.record.before.kubelets().filter(|_| self.record.has_short_back_off()).cloned()
    }

    /// The acts that undo the preparation of the run.
    pub(crate) fn tidy(&self) -> Vec<Act> {
        let resets = self.nodes_with_delayed_writeback().map(|node| Act::ResetWriteback { node });
        let back_offs = self.nodes_with_short_back_off().map(|node| Act::RestoreBackOff { node });
        self.record.first_step().script.tidy.iter().cloned().chain(resets).chain(back_offs).collect()
    }

    /// The journal entry that lets another process repair this run.
    pub(crate) fn pending(&self, repair: &[Act]) -> Pending {
        let tidy = self.tidy();
        Pending { run: self.record.run.clone(), drill: self.drill.name.clone(), repair: repair.to_vec(), tidy, until: None }
    }
}
