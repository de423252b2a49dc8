//! `lab start`, `lab retry` and `lab next`: bring the cluster into a saved, healthy state, and then inject a lab's faults.
//! The first lab saves that state, and the others restore it. After an interruption, the same command or `lab retry` continues.

use crate::catalogue::{self, Entry};
use crate::cluster::LabCluster;
use crate::draw::{self, Wish};
use crate::format::Lab;
use crate::inject::{choose_targets, inject_faults};
use crate::logbook::Logbook;
use crate::lookup::refused;
use crate::reset::{self, Ended, Ending};
use crate::shop::{customers, installation};
use crate::{harm, records};
use jiff::Timestamp;
use ktcw_engine::cluster::locked::or_interrupted;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::observe::health::await_healthy;
use ktcw_engine::records::lab::{Baseline, LabRecords, Open, Phase, Progress, Refused, StartFrom, TRIAL_SNAPSHOT};
use ktcw_engine::snapshot::restore::{Verification, confirm_discard, restore_record};
use ktcw_engine::snapshot::save::Checks;
use ktcw_engine::{Env, OpError};
use ktcw_health::Since;
use ktcw_model::event::Events;

/// A lab that has begun.
pub struct Started {
    /// Its cluster.
    pub session: Session,
    /// Its record.
    pub open: Open<Lab>,
    /// What the shop's alert says, if orders fail already.
    pub page: Option<String>,
    /// The lab that `lab next` has ended.
    pub ended: Option<Ended>,
}

/// What becomes of a lab that is still open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfOpen {
    /// No other lab starts, as with `lab start`.
    Refuse,
    /// It ends, as with `lab next`.
    End,
}

/// Saves a snapshot, or restores that of the open lab, and injects the faults of a lab.
///
/// # Errors
/// `Kind::Usage` if the cluster is too small, has no target, or has a snapshot with the name that the lab needs. `Reason::LabOpen` if a lab
/// is open already. Also the errors of a snapshot. If a fault cannot be injected, the lab stays partly started: another start or
/// `lab reset` restores the snapshot. If a lab ends, also the errors of [`reset`](crate::reset::reset).
pub async fn start(env: &Env, wish: &Wish, if_open: IfOpen) -> Result<Started, OpError> {
    if if_open == IfOpen::End && records::load(&Session::open(env)?.dir)?.open.is_some() {
        Box::pin(replace_open_lab(env, wish)).await
    } else {
        Box::pin(start_from_present_state(env, wish)).await
    }
}

async fn start_from_present_state(env: &Env, wish: &Wish) -> Result<Started, OpError> {
    let name = wish.choice.name();
    let mut cluster = LabCluster::lock(env, Command::StartLab.words(), |session| {
        preconditions::check(Command::StartLab, &session.dir)?;
        let records = records::load(&session.dir)?;
        match records.may_start(name).map_err(refused(&session.dir))? {
            StartFrom::Fresh => draw_for(session, wish, &records).map(drop),
            StartFrom::Saving | StartFrom::Breaking => Ok(()),
        }
    })?;
    match cluster.records.may_start(name).map_err(refused(cluster.dir()))? {
        StartFrom::Fresh => {
            let open = draw_for(cluster.session(), wish, &cluster.records)?;
            open_and_save(&mut cluster, open).await?;
        }
        StartFrom::Saving => {
            cluster.resume_after_save().await?;
            if !cluster.has_snapshot(&cluster.open()?.snapshot())? {
                save_baseline(&mut cluster).await?;
            }
        }
        StartFrom::Breaking => {
            env.status("an earlier start was interrupted; restoring the snapshot first");
            let same = Open { hit: Vec::new(), ..cluster.open()?.clone() };
            let action = format!("start {} again", same.title());
            switch(&mut cluster, same, Predecessor::SameAttempt, &action).await?;
        }
    }
    strike(cluster, None).await
}

async fn replace_open_lab(env: &Env, wish: &Wish) -> Result<Started, OpError> {
    let mut cluster = reset::lock(env, "lab next")?;
    let open = draw_for(cluster.session(), wish, &cluster.records)?;
    let action = format!("end {}", cluster.open()?.title());
    let ended = switch(&mut cluster, open, Predecessor::OtherAttempt, &action).await?;
    strike(cluster, ended).await
}

/// Restores the state from the start of the open lab, and injects the same faults. A lab from a file is read again.
///
/// # Errors
/// `Kind::Usage` if that file has a mistake now; nothing is changed then. Otherwise the errors of [`start`], and `Reason::NotFound` if no
/// lab is open.
pub async fn retry(env: &Env) -> Result<Started, OpError> {
    let mut cluster = reset::lock(env, "lab retry")?;
    let earlier = cluster.open()?;
    let entry = match &earlier.file {
        Some(file) if file.exists() => catalogue::entry_of(file).map_err(OpError::usage)?,
        _ => Entry { lab: earlier.lab.clone(), file: earlier.file.clone() },
    };
    let open = draw::again(earlier, &entry, &cluster.session().plan, Timestamp::now())?;
    let action = format!("start {} again", earlier.title());
    switch(&mut cluster, open, Predecessor::SameAttempt, &action).await?;
    strike(cluster, None).await
}

fn draw_for(session: &Session, wish: &Wish, records: &LabRecords<Lab>) -> Result<Open<Lab>, OpError> {
    let progress = Progress::of(&session.env.state_dir, &session.env.cluster)?;
    draw::draw(wish, records, &progress, &session.plan, Timestamp::now())
}

/// What the open lab is to the attempt that replaces it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Predecessor {
    /// An earlier try, so it stays secret and has no result of its own.
    SameAttempt,
    OtherAttempt,
}

/// Makes `new` the open lab, on a cluster in its baseline. That takes a single restore if the open lab has the same baseline.
/// `action` is for the question before it.
async fn switch(
    cluster: &mut LabCluster,
    new: Open<Lab>,
    predecessor: Predecessor,
    action: &str,
) -> Result<Option<Ended>, OpError> {
    let old = cluster.open()?.clone();
    let can_share = old.baseline.has_shop == new.baseline.has_shop && !matches!(old.phase, Phase::Saving | Phase::Closing);
    if !can_share {
        let closed =
            reset::close(cluster, Ending::Restore(Verification::Skip), action, predecessor == Predecessor::OtherAttempt).await?;
        open_and_save(cluster, new).await?;
        return Ok((predecessor == Predecessor::OtherAttempt).then_some(closed.ended));
    }
    if !cluster.has_snapshot(&old.snapshot())? {
        return Err(refused(cluster.dir())(Refused::SnapshotMissing(old.title())));
    }
    let record = cluster.restorable(&old.snapshot()).await?;
    confirm_discard(cluster.env(), action, record.taken).map_err(|error| reset::suggest_keep(error, cluster.dir()))?;
    drop(cluster.dismiss_attendant().await?);
    let ended = (predecessor == Predecessor::OtherAttempt).then(|| reset::end(cluster)).transpose()?;
    cluster.close_fault_step()?;
    cluster.update_records(|records| {
        if ended.is_some() {
            records.close(Timestamp::now());
        }
        let baseline = Baseline { snapshot: Some(old.snapshot()), ..old.baseline.clone() };
        records.begin(Open { phase: Phase::Breaking, baseline, is_attended: false, ..new });
    })?;
    restore_record(&cluster.locked, record, Verification::Skip).await.map_err(|error| with_way_on(error, cluster))?;
    cluster.remove_snapshot(TRIAL_SNAPSHOT).await?;
    Ok(ended)
}

/// Records a new lab as open and saves its baseline, after checking that its faults are possible.
async fn open_and_save(cluster: &mut LabCluster, open: Open<Lab>) -> Result<(), OpError> {
    const LEFT: &str = "No changes were made.";
    let snapshot = open.snapshot();
    if cluster.has_any_record_of(&snapshot) {
        return Err(OpError::usage(format!("snapshot {snapshot} already exists, but {} is not open", open.title()))
            .hint(format!("ktcw-vm snapshot delete {snapshot} -c {}", cluster.dir().name())));
    }
    cluster.locked.check_vms(Command::StartLab, &cluster.locked.vms.power().await?)?;
    let checking = async {
        cluster.env().status("waiting until the cluster is healthy");
        let context = cluster.context()?;
        context.settle().await?;
        choose_targets(&context, &open).await?;
        if open.baseline.has_shop { installation::ensure_has_room(&context.kube.fresh, &context.plan).await } else { Ok(()) }
    };
    or_interrupted(&cluster.locked.stop, LEFT, checking).await?.map_err(|error| error.left(LEFT))?;
    cluster.update_records(|records| records.begin(open))?;
    save_baseline(cluster).await
}

/// Installs the shop, notes what `verify` already finds, and saves the snapshot.
async fn save_baseline(cluster: &mut LabCluster) -> Result<(), OpError> {
    let saving = async {
        let known_problems = or_interrupted(&cluster.locked.stop, "", Box::pin(prepare(cluster))).await??;
        // `verify` has just run. But its result must pass the checks of a snapshot, which say why it does not.
        let checks = if known_problems.is_empty() { Checks::Skip } else { Checks::MustPass };
        cluster.update(|open| open.baseline.known_problems = known_problems)?;
        let open = cluster.open()?;
        cluster.save_snapshot(&open.snapshot(), format!("before {}", open.title()), checks).await
    };
    match saving.await {
        Ok(saved) => {
            cluster.env().status(&saved.line());
            Ok(())
        }
        Err(error) => Err(after_failed_save(cluster, error).await),
    }
}

/// Returns the IDs of the problems that the cluster has without any fault.
async fn prepare(cluster: &LabCluster) -> Result<Vec<String>, OpError> {
    let session = cluster.session();
    let guests = session.guests()?;
    let runner = cluster.runner(&*guests)?;
    if cluster.open()?.baseline.has_shop {
        cluster.env().status("opening the shop");
        installation::install(&session.api()?, &session.plan).await?;
    }
    cluster.env().status("verifying");
    let mut audit = harm::audit(session, &runner).await?;
    // A problem that goes away by itself must not excuse the same one later.
    if !audit.problems.is_empty() {
        await_healthy(&session.plan, &session.keyring, &*guests, Since::default(), &Events::discard()).await?;
        audit = harm::audit(session, &runner).await?;
    }
    Ok(audit.problems.into_iter().map(|problem| problem.id).collect())
}

/// Closes the lab if nothing of it is left. Otherwise the lab stays open in its phase, so that the next start can continue: the snapshot
/// may be complete if only resuming the VMs failed.
async fn after_failed_save(cluster: &mut LabCluster, error: OpError) -> OpError {
    let Ok(open) = cluster.open().cloned() else { return error };
    if cluster.has_any_record_of(&open.snapshot()) || reset::remove_shop(cluster).await.is_err() {
        let left = error.left.clone().unwrap_or_default();
        return with_way_on(error.left(format!("{left} The lab is open, with no faults yet.").trim_start()), cluster);
    }
    cluster.update_records(|records| records.open = None).err().unwrap_or(error)
}

/// Adds the commands that continue or undo a start that has failed.
fn with_way_on(error: OpError, cluster: &LabCluster) -> OpError {
    let Ok(open) = cluster.open() else { return error };
    error.hint(Refused::StartInterrupted(open.title()).hint(cluster.dir().name().as_str()))
}

/// Opens the shop on a cluster in its baseline, and injects the faults, or leaves that to the background process.
async fn strike(mut cluster: LabCluster, ended: Option<Ended>) -> Result<Started, OpError> {
    cluster.update(|open| open.phase = Phase::Breaking)?;
    let stop = cluster.locked.stop.clone();
    let page =
        or_interrupted(&stop, "", Box::pin(open_shop_and_inject(&mut cluster))).await.and_then(|page| page).map_err(|error| {
            let snapshot = cluster.open().map(Open::snapshot).unwrap_or_default();
            with_way_on(
                error.left(format!("Some faults may be injected; snapshot {snapshot} has the healthy cluster.")),
                &cluster,
            )
        })?;
    let open = cluster.open()?.clone();
    Ok(Started { session: cluster.locked.session, open, page, ended })
}

/// Returns what the shop's alert says.
async fn open_shop_and_inject(cluster: &mut LabCluster) -> Result<Option<String>, OpError> {
    let storefront = cluster.storefront();
    // After a save or a restore, the members must reconnect, and the leader may have changed.
    let context = cluster.context()?;
    let first_orders = async {
        match &storefront {
            Some(storefront) => customers::open_shop(storefront, installation::stores(&context.plan)).await,
            None => Ok(Default::default()),
        }
    };
    let ((), orders) = tokio::try_join!(context.settle(), first_orders)?;
    let post = cluster.dismiss_attendant().await?;
    cluster.dir().save_lab_log(&post, &Logbook { orders, ..Logbook::default() })?;
    drop(post);

    if cluster.open()?.delay.is_some() {
        cluster.update(|open| {
            open.phase = Phase::Waiting;
            open.begun = Timestamp::now();
        })?;
        return cluster.call_attendant().map(|()| None);
    }
    cluster.call_attendant()?;
    inject_faults(cluster, &context).await?;
    Ok(match storefront {
        Some(storefront) => storefront.page().await,
        None => None,
    })
}
