//! Runs drills for the user's application: its setup, a control run without a fault, then the runs with the fault.

mod connection;
mod setup;
pub mod sweep;

use super::run::{left_no_fault, random_seed};
use super::watchdog::WatchdogLog;
use connection::Connection;
use ktcw_drill::application::report::Report;
use ktcw_drill::application::run::{self, Context};
use ktcw_drill::application::{TEMPLATE, targets};
use ktcw_drill::judge::DrillOutcome;
use ktcw_drill::model::drill::Drill;
use ktcw_drill::model::injector::Injector as _;
use ktcw_drill::run::options::RunError;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::faults::context::{DrillContext, explain};
use ktcw_engine::faults::runs::{cancel_on_interrupt, options};
use ktcw_engine::records::snapshot::Name;
use ktcw_state::ClusterDir;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// Receives each report, with the path of its HTML page or the reason why it was not saved.
pub type Observer<'a> = &'a mut dyn FnMut(&Report, Result<PathBuf, OpError>);

/// Writes a commented example. Never overwrites a file.
pub fn create_file(path: &Path) -> Result<(), OpError> {
    if path.extension().is_none_or(|extension| extension != "toml") {
        return Err(OpError::usage(format!("{}: the name of a drill file must end with .toml", path.display())));
    }
    let written = std::fs::create_dir_all(path.with_file_name(""))
        .and_then(|()| std::fs::File::create_new(path))
        .and_then(|mut file| file.write_all(TEMPLATE.as_bytes()));
    written.map_err(|error| OpError::usage(format!("{}: {error}", path.display())))
}

/// Fails if a manifest or an input of the setup cannot be read. Needs no cluster.
pub fn check_files(drill: &Drill) -> Result<(), OpError> {
    drill.setup.iter().try_for_each(|setup| setup::file_digests(setup, drill.directory()).map(drop))
}

/// The runs with the fault follow only if the control run passes.
pub async fn run(env: &Env, drill: &Drill, repeat: u32, seed: Option<u64>, observer: Observer<'_>) -> Result<(), OpError> {
    let mut runner = Runner::open(env, &format!("drill run {}", drill.name), seed, observer).await?;
    let start = runner.set_up(drill).await?;
    if runner.run(drill, start.as_ref(), true).await?.judgement.result == DrillOutcome::Pass {
        for _ in 0..repeat {
            runner.run(drill, start.as_ref(), false).await?;
        }
    }
    Ok(())
}

/// Holds the cluster's lock for a whole series.
struct Runner<'a> {
    env: &'a Env,
    cluster: LockedCluster,
    cancel: CancellationToken,
    seed: u64,
    observer: Observer<'a>,
    /// The user's work has been saved, or the user has agreed to lose it.
    may_discard: bool,
    /// The snapshot that has just been saved or restored, with no change since.
    unchanged_since: Option<Name>,
    /// The snapshots of this series. Drills with equal setups share one.
    in_use: Vec<Name>,
}

impl<'a> Runner<'a> {
    async fn open(env: &'a Env, verb: &str, seed: Option<u64>, observer: Observer<'a>) -> Result<Runner<'a>, OpError> {
        let cluster = LockedCluster::new(env, verb, |session| preconditions::check(Command::RunDrill, &session.dir))?;
        let (cancel, seed) = (cancel_on_interrupt(cluster.stop.clone()), seed.unwrap_or_else(random_seed));
        let runner =
            Runner { env, cluster, cancel, seed, observer, may_discard: false, unchanged_since: None, in_use: Vec::new() };
        let context = runner.context()?;
        context.repair_active_fault().await?;
        context.ensure_not_stopped().await?;
        if let Some(left) = context.vms.leftovers().await.map_err(|error| explain(&context.plan, error.into()))?.first() {
            return Err(explain(&context.plan, RunError::Leftovers(left.to_string())));
        }
        Ok(runner)
    }

    /// With new connections, because a restore breaks the old ones.
    fn context(&self) -> Result<DrillContext, OpError> {
        DrillContext::new(Session::open(self.env)?, &self.cluster.lock, self.cluster.host.clone(), "drill run")
    }

    async fn connect<'d>(&self, drill: &'d Drill) -> Result<Connection<'d>, OpError> {
        Connection::open(&self.cluster.session, self.context()?, drill).await
    }

    async fn interruptible<T>(&self, work: impl Future<Output = Result<T, OpError>>) -> Result<T, OpError> {
        or_interrupted(&self.cluster.stop, "No fault is active.", Box::pin(work)).await?
    }

    /// One run from the snapshot `start`, or from the current state.
    async fn run(&mut self, drill: &Drill, start: Option<&Name>, is_control: bool) -> Result<Report, OpError> {
        if let Some(start) = start {
            self.restore(start).await?;
        }
        self.unchanged_since = None;
        let connection = self.interruptible(self.connect(drill)).await?;
        let context = &connection.context;
        let api = &context.kube.fresh;
        // A later fault may mean pods that do not exist yet.
        for (_, fault) in
            drill.faults().enumerate().filter(|(nth, (_, target))| is_control && (*nth == 0 || target.selector().is_none()))
        {
            targets::resolve(&context.plan, api, drill, fault, self.seed).await.map_err(|why| {
                OpError::usage(format!("target: {why}"))
                    .reason(Reason::NotFound)
                    .left("No fault was injected.")
                    .hint(connection.kubectl_hint("get pods -o wide --show-labels"))
            })?;
        }
        // After an earlier run, the application may need as long as it would after a fault.
        let deadline = drill.probes.iter().map(|probe| probe.recover.of(connection.timing())).max().unwrap_or_default();
        let access =
            self.interruptible(connection.await_application(deadline, "the application does not work before the fault")).await?;

        let mut options = options(context, drill, self.seed, &self.cancel);
        match is_control {
            true => options.run += "-control",
            false => self.seed = self.seed.wrapping_add(1),
        }
        self.env.status(&format!("running {}", options.run));
        let log = WatchdogLog { env: self.env, log: &context.log, dir: &context.dir, child: Mutex::default() };
        let etcd_cluster = &context.current_etcd_cluster();
        let ended = run::run(
            &Context { drill, etcd_cluster, vms: &context.vms, api, access: &access, log: &log, options: &options },
            is_control,
        )
        .await;
        if left_no_fault(&ended) {
            log.dismiss();
        }
        let report = Report::new(ended.map_err(|error| explain(&context.plan, error))?);
        (self.observer)(&report, save(&context.dir, &report));
        Ok(report)
    }
}

/// Returns the path of the HTML page.
fn save(dir: &ClusterDir, report: &Report) -> Result<PathBuf, OpError> {
    let run = &report.record.run;
    dir.save_report(&format!("{run}.json"), &serde_json::to_vec(report).map_err(OpError::failed)?)?;
    Ok(dir.save_report(&format!("{run}.html"), report.html().map_err(OpError::failed)?.as_bytes())?)
}
