//! `lab attend`: the background process of an open lab. It plays the customers and the team, notes the changes to the cluster for the
//! debrief, and injects the faults of `lab start --in` when their time has come.
//!
//! It ends when the lab's record no longer asks for it, or when all VMs are off. The next `start` or `lab` command starts it again.

use crate::changes::{self, NodeWatch};
use crate::cluster::{LabCluster, await_post};
use crate::format::Lab;
use crate::inject::inject_faults;
use crate::logbook::{Changes, Logbook};
use crate::records;
use crate::scripts::ScriptRunner;
use crate::shop::ledger::Ledger;
use crate::shop::series::{Series, Stopwatch};
use crate::shop::storefront::Storefront;
use crate::shop::{customers, team};
use crate::unattended::unattended;
use jiff::Timestamp;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::observe::observer::Observer;
use ktcw_engine::power::state::{ClusterPower, Power};
use ktcw_engine::records::lab::{Open, Phase, ShopNews};
use ktcw_engine::{Env, Kind, OpError};
use ktcw_fault::model::clock::At;
use ktcw_judge::history::note::Note;
use ktcw_model::cluster_time::{self, sleep};
use ktcw_model::{host_time, wait};
use ktcw_state::{ClusterDir, LabPost};
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

/// How often the log is saved and libvirt is asked. It is shorter than a customer's timeout, so a pause fails no order.
const BEAT: Duration = Duration::from_secs(1);
/// How often the lab's record is read, in real time. Commands wait this long for the process to end.
const RECORD_POLL: Duration = Duration::from_millis(150);
/// For how long libvirt may fail before this process ends.
const LIBVIRT_PATIENCE: Duration = Duration::from_secs(60);
/// For how long faults that are due wait for a healthy cluster. They hold the cluster's lock meanwhile.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before faults that are due get another try.
const STRIKE_RETRY: Duration = Duration::from_secs(5);

/// Attends to the open lab until it is no longer needed.
///
/// # Errors
/// `Kind::Failed` if the cluster's directory or libvirt cannot be used.
pub async fn attend(env: &Env) -> Result<(), OpError> {
    let observer = Observer::open(&unattended(env))?;
    let dir = &observer.session.dir;
    // A command that only looks whether this process runs has the post for a moment.
    let post = match await_post(dir, BEAT).await {
        Err(error) if error.kind == Kind::Busy => return Ok(()),
        taken => taken?,
    };
    let Some(open) = attended_lab(dir) else { return Ok(()) };
    let attendant = Attendant::new(&observer, post, open)?;
    let ended = tokio::select! {
        () = attendant.await_dismissal() => attendant.note_last_changes().await,
        ended = attendant.work_while_vms_exist() => ended,
        never = attendant.strike_when_due() => match never {},
    };
    // `down` may have deleted the directory.
    if dir.path().exists() { ended.and(attendant.save()) } else { Ok(()) }
}

/// The open lab, if it asks for this process.
fn attended_lab(dir: &ClusterDir) -> Option<Open<Lab>> {
    records::load(dir).ok()?.open.filter(|open| open.is_attended)
}

/// The parts of the log, which several tasks write at once.
struct Attendant<'a> {
    observer: &'a Observer,
    post: LabPost,
    /// The lab as it was when this process began.
    open: Open<Lab>,
    elapsed: Cell<At>,
    alert: Cell<Option<At>>,
    orders: RefCell<Ledger>,
    deploys: RefCell<Series>,
    changes: RefCell<Changes>,
    nodes: NodeWatch,
}

impl<'a> Attendant<'a> {
    fn new(observer: &'a Observer, post: LabPost, open: Open<Lab>) -> Result<Attendant<'a>, OpError> {
        let Logbook { elapsed, alert, orders, deploys, changes, .. } = Logbook::load(&observer.session.dir)?;
        Ok(Attendant {
            observer,
            post,
            open,
            elapsed: elapsed.into(),
            alert: alert.into(),
            orders: orders.into(),
            deploys: deploys.into(),
            changes: changes.into(),
            nodes: NodeWatch::default(),
        })
    }

    fn dir(&self) -> &ClusterDir {
        &self.observer.session.dir
    }

    fn save(&self) -> Result<(), OpError> {
        let mut log = Logbook {
            news: ShopNews::default(),
            elapsed: self.elapsed.get(),
            alert: self.alert.get(),
            orders: self.orders.borrow().clone(),
            deploys: self.deploys.borrow().clone(),
            changes: self.changes.borrow().clone(),
        };
        log.news = ShopNews { headline: log.headline(), updated: Timestamp::now() };
        Ok(self.dir().save_lab_log(&self.post, &log)?)
    }

    /// Follows the lab's record until that no longer asks for this process.
    async fn await_dismissal(&self) {
        let mut pace = host_time::interval(RECORD_POLL);
        while let Some(open) = attended_lab(self.dir()) {
            if open.phase == Phase::Open && self.alert.get().is_none() {
                self.alert.set(Some(self.elapsed.get()));
                if open.lab.loses_orders() {
                    self.orders.borrow_mut().write_off();
                }
            }
            pace.tick().await;
        }
    }

    /// The repair is the last change before a lab is solved, and must not be missing in the debrief.
    async fn note_last_changes(&self) -> Result<(), OpError> {
        if records::load(self.dir()).is_ok_and(|records| records.open.is_some_and(|open| open.solved.is_some())) {
            let _ = cluster_time::timeout(BEAT * 5, self.nodes.look(&self.runner()?, |text| self.note(text))).await;
        }
        Ok(())
    }

    fn runner(&self) -> Result<ScriptRunner<'_>, OpError> {
        ScriptRunner::of(&self.observer.session, &self.open, &*self.observer.guests)
    }

    fn note(&self, text: String) {
        self.changes.borrow_mut().add(Note { at: self.elapsed.get(), text });
    }

    async fn power(&self) -> Result<Power, OpError> {
        let ask = || async { self.observer.power().await.map(|(power, _)| power).map_err(|error| error.message) };
        wait::retry("libvirt", LIBVIRT_PATIENCE, ask).await.map_err(OpError::host)
    }

    /// Works while a VM runs, waits while they are paused, and returns when all are off. Only the first of these times counts.
    async fn work_while_vms_exist(&self) -> Result<(), OpError> {
        loop {
            let power = self.power().await?;
            if matches!(power.summary(), ClusterPower::Off | ClusterPower::Absent) {
                return Ok(());
            }
            if !power.runs() {
                sleep(BEAT / 2).await;
                continue;
            }
            let clock = Stopwatch::continuing(self.elapsed.get());
            tokio::select! {
                stopped = self.keep_time(clock) => stopped?,
                never = self.run_shop(clock) => match never? {},
                never = self.note_changes() => match never? {},
            }
        }
    }

    /// Saves the log at every beat, until no VM runs.
    async fn keep_time(&self, clock: Stopwatch) -> Result<(), OpError> {
        loop {
            sleep(BEAT).await;
            let runs = self.power().await?.runs();
            self.elapsed.set(clock.now());
            // A full disk must not send the customers home. The next save has everything again.
            let _ = self.save();
            if !runs {
                return Ok(());
            }
        }
    }

    async fn run_shop(&self, clock: Stopwatch) -> Result<Infallible, OpError> {
        if !self.open.baseline.has_shop {
            return pending().await;
        }
        let session = &self.observer.session;
        let storefront = Storefront::of(&session.plan);
        // A kept connection would still fail after the API has come back.
        let api = session.api()?.unpooled();
        tokio::select! {
            never = customers::order_forever(&storefront, clock, &self.orders) => Ok(never),
            never = team::deploy_forever(&api, clock, |deploy| self.deploys.borrow_mut().record(deploy)) => Ok(never),
        }
    }

    /// Begins after the alert, because the lab's own changes would give the cause away.
    async fn note_changes(&self) -> Result<Infallible, OpError> {
        while self.alert.get().is_none() {
            sleep(BEAT / 5).await;
        }
        let runner = self.runner()?;
        tokio::select! {
            never = self.nodes.follow(&runner, |text| self.note(text)) => Ok(never),
            never = changes::follow_objects(&self.observer.session.env, |text| self.note(text)) => Ok(never),
        }
    }

    /// Injects the faults of a lab that waits for them, as soon as they are due and the cluster allows it.
    async fn strike_when_due(&self) -> Infallible {
        let due = self.open.delay.and_then(|delay| self.open.begun.checked_add(delay).ok());
        let mut pace = host_time::interval(RECORD_POLL);
        while due.is_some_and(|due| Timestamp::now() < due) {
            pace.tick().await;
        }
        while attended_lab(self.dir()).is_some_and(|open| open.phase == Phase::Waiting) {
            if Box::pin(self.strike()).await.is_err() {
                sleep(STRIKE_RETRY).await;
            }
            pace.tick().await;
        }
        pending().await
    }

    async fn strike(&self) -> Result<(), OpError> {
        let env = &self.observer.session.env;
        let mut cluster = LabCluster::lock(env, "lab attend", |session| preconditions::check(Command::StartLab, &session.dir))?;
        if cluster.open()?.phase != Phase::Waiting || !cluster.open()?.is_attended {
            return Ok(());
        }
        let mut result = Ok(());
        if cluster.open()?.hit.is_empty() {
            cluster.locked.check_vms(Command::StartLab, &cluster.locked.vms.power().await?)?;
            let context = cluster.context()?;
            cluster_time::timeout(SETTLE_TIMEOUT, context.settle()).await.map_err(OpError::failed)??;
            result = inject_faults(&mut cluster, &context).await;
        }
        // Targets in this phase mean that an injection has failed, or was killed. Only a restore can undo it.
        if cluster.open()?.phase == Phase::Waiting && !cluster.open()?.hit.is_empty() {
            cluster.update(|open| open.phase = Phase::Breaking)?;
        }
        result
    }
}
