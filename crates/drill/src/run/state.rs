//! The state of a run, shared by all its phases.

use crate::run::options::{Options, Stage};
use crate::workload::api_load::KubeLoad;
use crate::workload::application::ApplicationLoad;
use crate::workload::etcd_load::EtcdLoad;
use crate::workload::host::HostMeter;
use crate::workload::telemetry::Telemetry;
use ktcw_fault::etcd::{EtcdCluster, PROBE_KEYS, WARM_KEYS};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{Clock, human};
use ktcw_fault::model::fault_log::{FaultLog, Pending};
use ktcw_fault::model::injector::Injector;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_fault::model::view::ClusterView;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::application::ApplicationHistory;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::note::Note;
use ktcw_judge::history::record::Record;
use ktcw_judge::history::step::StepRecord;
use ktcw_judge::history::writes::Writes;
use ktcw_model::mutex::lock;
use ktcw_model::spec::NodeName;
use std::sync::Mutex;
use std::time::Duration;

/// The timeout of a command that has none of its own.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// What the checks before a drill have found.
pub(crate) struct Prechecked {
    pub view: ClusterView,
    /// The first fault, if the drill has one. It has a failure if it would have no effect.
    pub first: Option<StepRecord>,
    /// How many rounds the target `each-data-node` needs to hit everything once. It is 0 for other targets.
    pub data_turns: usize,
    /// The nodes whose kubelets were restarted to reset their back-off.
    pub back_off_reset: Vec<NodeName>,
}

/// The load on etcd and on the Kubernetes API, and the observation of etcd.
pub(crate) struct ClusterLoad {
    pub etcd: EtcdLoad,
    pub telemetry: Telemetry,
    pub api: Option<KubeLoad>,
}

/// Everything that the phases of a run share. Each phase adds its methods in its own file.
pub(crate) struct RunState<'a> {
    /// The drill with its commands, which the record's copy lacks.
    pub drill: &'a Drill,
    pub etcd_cluster: EtcdCluster,
    pub injector: &'a dyn Injector,
    pub log: &'a dyn FaultLog,
    pub options: &'a Options,
    pub clock: Clock,
    /// The prefix of the etcd keys that the load writes.
    pub key_prefix: String,
    /// The etcd key with which the latency is measured before the load starts.
    pub warm_up_key: String,
    pub record: Record,
    pub host: HostMeter,
    /// The load on etcd, while it runs. A drill that only watches an application has none.
    pub cluster_load: Option<ClusterLoad>,
    /// The probes and the client of the application, while they run.
    pub application: Option<ApplicationLoad>,
    /// The median latency of single writes to etcd, measured before the load starts.
    pub median_latency: Duration,
    /// The progress lines so far, which go into the record at the end.
    pub notes: Mutex<Vec<Note>>,
}

impl<'a> RunState<'a> {
    /// Starts the clock of the run, and the measurement of the host.
    pub(crate) fn new(
        drill: &'a Drill,
        etcd_cluster: &EtcdCluster,
        injector: &'a dyn Injector,
        log: &'a dyn FaultLog,
        options: &'a Options,
        found: Prechecked,
    ) -> RunState<'a> {
        let record = initial_record(drill, etcd_cluster, options, found);
        let clock = Clock::start();
        RunState {
            drill,
            etcd_cluster: etcd_cluster.clone(),
            injector,
            log,
            options,
            clock,
            key_prefix: format!("{PROBE_KEYS}{}/", options.run),
            warm_up_key: format!("{WARM_KEYS}{}", options.run),
            record,
            host: HostMeter::start(options.contention.clone(), clock),
            cluster_load: None,
            application: None,
            median_latency: Duration::ZERO,
            notes: Mutex::default(),
        }
    }

    /// Describes how long the user waits for this much cluster time. Names both times if they differ.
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
        lock(&self.notes).push(note);
    }

    /// Reports the targets of the first fault after the words `introduction`.
    pub(crate) fn announce_targets(&self, stage: Stage, introduction: &str) {
        let chosen = &self.record.first_step().chosen;
        self.report_stage(stage, &format!("{introduction} {} ({})", chosen.names(), chosen.why));
    }

    /// Runs a command of the drill file. Only the terminal gets its output.
    pub(crate) async fn run_command(&self, title: &str, command: &str, timeout: Option<&DurationExpr>) -> Result<(), Failure> {
        let timeout = timeout.map_or(COMMAND_TIMEOUT, |timeout| timeout.of(&self.record.environment.timing));
        self.report_progress(&format!("run {title}"));
        let application = self.options.application.as_ref().ok_or_else(|| Failure::ours("there is no shell"))?;
        let Err(failure) = application.run_command(command, timeout).await else { return Ok(()) };
        let failure = failure.during(format!("{title} failed"));
        (self.options.progress)(Stage::Other, &failure.with_its_output());
        Err(failure)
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
    pub(crate) fn cleanup_acts(&self) -> Vec<Act> {
        let resets = self.nodes_with_delayed_writeback().map(|node| Act::ResetWriteback { node });
        let back_offs = self.nodes_with_short_back_off().map(|node| Act::RestoreBackOff { node });
        self.record.first_step().script.tidy.iter().cloned().chain(resets).chain(back_offs).collect()
    }

    /// The journal entry that lets another process repair this run.
    pub(crate) fn journal_entry(&self, repair: &[Act]) -> Pending {
        let tidy = self.cleanup_acts();
        Pending {
            run: self.record.run.clone(),
            drill: self.drill.name.clone(),
            repair: repair.to_vec(),
            tidy,
            ..Pending::default()
        }
    }
}

/// Returns the record of a run that has passed the checks before it. It is already aborted if the first fault would have no
/// effect.
fn initial_record(drill: &Drill, etcd_cluster: &EtcdCluster, options: &Options, found: Prechecked) -> Record {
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
    Record {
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
    }
}
