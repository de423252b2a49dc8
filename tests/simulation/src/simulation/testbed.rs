//! A simulated cluster with snapshots, on which the real runner works.

use super::world::{Trait, World};
use jiff::{SignedDuration, Timestamp};
use ktcw_application::interface::Application;
use ktcw_drill::reports::RunObserver;
use ktcw_drill::run::options::{Options, RunError};
use ktcw_drill::runner::Runner;
use ktcw_drill::samples::{Kubernetes, etcd_cluster, options};
use ktcw_drill::testbed::{AfterRestore, Ended, Restorable, RunOrder, Setups, Snapshot, SnapshotStore, TagChange, Testbed};
use ktcw_engine::env::{Env, Frontend, Stop};
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::{Keeper, Name};
use ktcw_engine::snapshot::save::{Checks, SaveRequest};
use ktcw_fault::kube::KubeView;
use ktcw_fault::model::fault_log::{FaultLog as _, MemoryLog};
use ktcw_fault::model::injector::Injector;
use ktcw_fault::model::view::WorkerView;
use ktcw_judge::file::application::Setup;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::record::Record;
use ktcw_judge::report::{Report, RunSummary};
use ktcw_model::dilation::Dilation;
use ktcw_model::mutex::lock;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex};

static PLAN: LazyLock<Plan> = LazyLock::new(ktcw_model::plan::samples::plan_with_all_addons);

/// The options for a run on a cluster with three workers.
pub(super) fn options_for(world: &(impl Application + Clone + 'static)) -> Options {
    let workers = (0..3).map(|nth| WorkerView { node: NodeName::worker(nth), ready: true, pods: 0 }).collect();
    let kube = Arc::new(Kubernetes { view: KubeView { workers, ..KubeView::default() }, ..Kubernetes::default() });
    Options { application: Some(Arc::new(world.clone())), kube: Some(kube), ..options(|_| ()) }
}

pub(super) async fn run_dilated(
    world: &dyn Injector,
    drill: &Drill,
    options: &Options,
    dilation: Dilation,
) -> Result<Record, RunError> {
    // The drill does not watch etcd, so nothing connects to this address.
    let mut etcd_cluster = etcd_cluster(&[([127, 0, 0, 1], 1).into()]);
    let log = MemoryLog::default();
    etcd_cluster.environment.time_dilation = dilation;
    let ended = ktcw_drill::run::run(drill, &etcd_cluster, world, &log, options).await;
    let is_repaired = !matches!(ended, Err(RunError::NotRepaired { .. }));
    assert_eq!(log.pending().expect("a list").is_empty(), is_repaired, "only a failed repair stays in the journal");
    ended
}

/// What a snapshot saves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Content {
    /// What the user has made by hand.
    pub work: Vec<&'static str>,
    /// The commands of the setups that have run.
    pub installed: Vec<String>,
    /// How many runs with faults have happened.
    pub faults: usize,
}

/// Everything about the cluster that a test can set or inspect.
#[derive(Default)]
pub(super) struct State {
    pub content: Content,
    pub snapshots: Vec<(Snapshot, Content)>,
    /// What the runner has made the cluster do, such as `restore before-drills`.
    pub log: Vec<String>,
    /// The entry of the log whose action fails, and how.
    pub failing: Option<(&'static str, Kind)>,
    /// The snapshots from before this time no longer fit, as after `node add`.
    pub changed: Timestamp,
    /// The snapshots from before this time have an older Kubernetes.
    pub upgraded: Timestamp,
    /// When the user has last loaded an image.
    pub image_loaded: Timestamp,
    /// Whether the registry has a newer image than the cluster. A restore does not bring the older one back.
    pub is_tag_pushed: bool,
    /// The user's work as it was at the end of the last command.
    known_work: Option<Vec<&'static str>>,
    /// Whether a run has ended, and nobody has waited for the cluster since.
    is_recovering: bool,
    latest: Option<Name>,
    now: Timestamp,
}

impl State {
    /// Returns a time that is later than all earlier ones.
    pub(super) fn tick(&mut self) -> Timestamp {
        self.now += SignedDuration::from_secs(1);
        self.now
    }

    pub(super) fn add_snapshot(&mut self, name: &str, note: Option<&str>, keeper: Keeper) {
        assert!(self.snapshot(name).is_none(), "{name} exists");
        let name = Name::parse(name).expect("a name");
        self.latest = Some(name.clone());
        let snapshot = Snapshot { name, note: note.map(str::to_owned), taken: self.tick(), keeper };
        self.snapshots.push((snapshot, self.content.clone()));
    }

    pub(super) fn snapshot(&self, name: &str) -> Option<&(Snapshot, Content)> {
        self.snapshots.iter().find(|(snapshot, _)| snapshot.name.as_str() == name)
    }

    /// Logs an action, and fails if the test says so.
    fn perform(&mut self, action: String) -> Result<(), OpError> {
        let failure = self.failing.filter(|(failing, _)| action.starts_with(failing));
        self.log.push(action);
        failure.map_or(Ok(()), |(_, kind)| Err(OpError::new(kind, "simulated")))
    }
}

/// It deletes and discards whatever it is told to, so only the runner protects the user's work.
pub(super) struct SimulatedCluster {
    traits: &'static [Trait],
    seed: u64,
    world: RefCell<World>,
    state: RefCell<State>,
}

/// How a command has ended, and what it has shown.
pub(super) struct Outcome<T> {
    pub ended: Result<T, OpError>,
    pub reports: Vec<Report>,
    /// The questions and the lines of progress.
    pub shown: String,
}

impl SimulatedCluster {
    pub(super) fn new(traits: &'static [Trait], seed: u64) -> SimulatedCluster {
        SimulatedCluster { traits, seed, world: RefCell::new(World::new(traits, seed)), state: RefCell::default() }
    }

    pub(super) fn state(&self) -> RefMut<'_, State> {
        self.state.borrow_mut()
    }

    /// Does the `work` of one command with a new runner. Afterwards, the log has only what this command has done.
    pub(super) async fn command<T>(
        &self,
        user: User,
        work: impl AsyncFnOnce(&mut Runner<'_, &SimulatedCluster>) -> Result<T, OpError>,
    ) -> Outcome<T> {
        self.state().log.clear();
        self.state().is_recovering = false;
        let terminal = Arc::new(Terminal { user, shown: Mutex::default() });
        let env = Env { frontend: terminal.clone(), ..ktcw_engine::samples::env(Path::new("/nonexistent"), &PLAN.cluster) };
        let mut reports = Reports::default();
        let ended = Runner::new(&env, self, &mut reports).drive(work).await;
        Outcome { ended, reports: reports.0, shown: lock(&terminal.shown).join("\n") }
    }
}

impl Testbed for &SimulatedCluster {
    fn plan(&self) -> &Plan {
        &PLAN
    }

    async fn run(&self, drill: &Drill, order: RunOrder<'_>) -> Result<Ended, OpError> {
        let world = self.world.borrow().clone();
        let options = order.complete(Options { contention: world.contention(), ..options_for(&world) });
        self.state().perform(if options.is_control { "control run" } else { "run" }.to_owned())?;
        let dilation = if self.traits.contains(&Trait::IsEmulated) { Dilation::at_least(3.0) } else { Dilation::NONE };
        let result = run_dilated(&world, drill, &options, dilation).await;
        assert!(!world.has_settings_of_a_run(), "the settings must end with the run");
        self.state().is_recovering = true;
        if options.is_control {
            world.end_control_run();
        } else {
            self.state().content.faults += 1;
        }
        Ok(Ended { result, cleanup: Ok(()) })
    }

    fn publish(&self, observer: &mut dyn RunObserver, report: &Report) -> RunSummary {
        observer.judged(report);
        RunSummary::of(&report.record, &report.judgement, None)
    }
}

impl SnapshotStore for &SimulatedCluster {
    fn find(&self, name: &Name) -> Result<Option<Snapshot>, OpError> {
        Ok(self.state().snapshot(name.as_str()).map(|(snapshot, _)| snapshot.clone()))
    }

    fn list(&self) -> Result<Vec<Snapshot>, OpError> {
        Ok(self.state().snapshots.iter().map(|(snapshot, _)| snapshot.clone()).collect())
    }

    fn free_name(&self, wanted: &str) -> Result<Name, OpError> {
        let mut names = [wanted.to_owned()].into_iter().chain((2..10).map(|number| format!("{wanted}-{number}")));
        Name::parse(&names.find(|name| self.state().snapshot(name).is_none()).expect("a free name")).map_err(OpError::failed)
    }

    fn is_latest(&self, name: &Name) -> Result<bool, OpError> {
        Ok(self.state().latest.as_ref() == Some(name))
    }

    async fn prepare_start(&self) -> Result<(), OpError> {
        Ok(())
    }

    async fn save(&self, request: &SaveRequest) -> Result<(), OpError> {
        let mut state = self.state();
        if state.snapshot(request.name.as_str()).is_some() {
            return Err(OpError::usage("the name is in use").reason(Reason::AlreadyExists));
        }
        if state.is_recovering && request.checks == Checks::MustPass {
            return Err(OpError::failed("the cluster is not healthy").reason(Reason::Unhealthy));
        }
        state.perform(format!("save {}", request.name))?;
        state.add_snapshot(request.name.as_str(), request.note.as_deref(), request.keeper);
        Ok(())
    }

    async fn check_restore(&self, name: &Name) -> Result<Restorable, OpError> {
        let taken = self.find(name)?.expect("the snapshot exists").taken;
        if taken < self.state().changed {
            return Err(OpError::host(format!("snapshot {name} does not fit any more")).reason(Reason::Incompatible));
        }
        Ok(Restorable { taken, undoes_upgrade: taken < self.state().upgraded })
    }

    async fn restore(&self, name: &Name) -> Result<AfterRestore, OpError> {
        let mut state = self.state();
        state.perform(format!("restore {name}"))?;
        state.content = state.snapshot(name.as_str()).expect("the snapshot exists").1.clone();
        state.latest = Some(name.clone());
        self.world.replace(World::new(self.traits, self.seed));
        Ok(AfterRestore::Healthy)
    }

    async fn delete(&self, name: &Name) -> Result<(), OpError> {
        let mut state = self.state();
        state.perform(format!("delete {name}"))?;
        state.snapshots.retain(|(snapshot, _)| snapshot.name != *name);
        Ok(())
    }

    async fn unsaved_work(&self) -> Result<Option<String>, OpError> {
        let state = self.state();
        Ok((state.known_work.as_ref() != Some(&state.content.work)).then(|| "you have changed the cluster".to_owned()))
    }

    async fn record_no_unsaved_work(&self, _: &Name) {
        let mut state = self.state();
        state.known_work = Some(state.content.work.clone());
    }
}

impl Setups for &SimulatedCluster {
    /// The command of the setup.
    type Inputs = String;

    async fn read_inputs(&self, _: &Drill, setup: &Setup) -> Result<String, OpError> {
        Ok(setup.command.clone().expect("a command"))
    }

    fn discard_inputs(&self) -> Result<(), OpError> {
        Ok(())
    }

    fn digest(&self, command: &String, taken: Timestamp) -> Result<String, OpError> {
        Ok(format!("{command}-{}", taken.as_second()))
    }

    fn digest_of_newer_images(&self, taken: Timestamp) -> Result<Option<String>, OpError> {
        Ok((self.state().image_loaded > taken).then(|| "images".to_owned()))
    }

    async fn download(&self, _: &mut String) -> Result<(), OpError> {
        Ok(())
    }

    async fn install(&self, command: &String) -> Result<(), OpError> {
        let mut state = self.state();
        state.perform(format!("install {command}"))?;
        state.content.installed.push(command.clone());
        Ok(())
    }

    async fn settle(&self) -> Result<(), OpError> {
        self.state().is_recovering = false;
        Ok(())
    }

    async fn changed_tags(&self, _: &String) -> Result<BTreeMap<String, TagChange>, OpError> {
        Ok(self.state().is_tag_pushed.then(|| ("db:1".to_owned(), TagChange::Pushed)).into_iter().collect())
    }

    async fn pull_again(&self, _: &String, tags: &[String]) -> Result<(), OpError> {
        let mut state = self.state();
        state.is_tag_pushed = false;
        state.perform(format!("pull {}", tags.concat()))
    }

    async fn namespace_with_pods(&self, drill: &Drill) -> Result<Option<String>, OpError> {
        Ok((!self.state().content.installed.is_empty()).then(|| drill.namespace().to_owned()))
    }

    async fn caveats(&self, _: &Drill) -> Result<Vec<String>, OpError> {
        Ok(Vec::new())
    }
}

/// Who answers the questions of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum User {
    /// A script without `--yes`.
    Absent,
    /// A script with `--yes`.
    AssumesYes,
    Agrees,
    Declines,
}

struct Terminal {
    user: User,
    shown: Mutex<Vec<String>>,
}

impl Frontend for Terminal {
    fn status(&self, text: &str) {
        lock(&self.shown).push(text.to_owned());
    }

    fn confirm(&self, question: &str) -> Result<bool, OpError> {
        self.can_ask(question)?;
        self.status(question);
        Ok(self.user == User::Agrees)
    }

    fn can_ask(&self, question: &str) -> Result<(), OpError> {
        match self.user {
            User::Absent | User::AssumesYes => Err(OpError::usage(question).reason(Reason::NeedsTerminal)),
            User::Agrees | User::Declines => Ok(()),
        }
    }

    fn assumes_yes(&self) -> bool {
        self.user == User::AssumesYes
    }

    fn interrupted(&self) -> Stop {
        tokio::sync::watch::channel(false).1
    }

    fn set_abort_message(&self, _: Option<String>) {}
}

#[derive(Default)]
struct Reports(Vec<Report>);

impl RunObserver for Reports {
    fn judged(&mut self, report: &Report) {
        self.0.push(report.clone());
    }
    fn json(&mut self, _: &str) {}
    fn saved(&mut self, _: &str, _: Option<PathBuf>, _: Option<PathBuf>, _: Option<String>) {}
    fn save_failed(&mut self, _: &OpError) {}
}
