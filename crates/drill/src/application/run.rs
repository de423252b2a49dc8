//! One run: a baseline, the timeline, the repair, the recovery and the final read, while probes and the client keep working.

use super::access::Access;
use super::lost_writes::Outcome;
use super::record::{Attempt, Record};
use super::timeline::Timeline;
use super::{client, judge, probes, watch};
use crate::inject::Vms;
use crate::model::clock::Clock;
use crate::model::drill::Drill;
use crate::model::injector::FaultLog;
use crate::model::time_bounds::Timing;
use crate::run::etcd::EtcdCluster;
use crate::run::options::{Options, RunError, Stage};
use futures::FutureExt as _;
use futures::future::join_all;
use ktcw_clients::kube::Api;
use ktcw_model::cluster_time::sleep;
use ktcw_model::event::Verdict;
use ktcw_model::sanitize::one_line;
use ktcw_model::wait::retry;
use std::cell::RefCell;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long the remaining replicas may take, once the application works again.
const POD_RECOVERY: Duration = Duration::from_secs(180);

pub struct Context<'a> {
    pub drill: &'a Drill,
    pub etcd_cluster: &'a EtcdCluster,
    pub vms: &'a Vms,
    pub api: &'a Api,
    pub access: &'a Access,
    pub log: &'a dyn FaultLog,
    pub options: &'a Options,
}

impl Context<'_> {
    pub(super) fn timing(&self) -> &Timing {
        &self.etcd_cluster.environment.timing
    }

    pub(super) fn report(&self, text: &str) {
        (self.options.progress)(Stage::Other, text);
    }
}

/// A control run has no timeline.
///
/// # Errors
/// Ctrl-C, after the repair; or the repair has failed, and the fault stays in the journal.
pub async fn run(context: &Context<'_>, is_control: bool) -> Result<Record, RunError> {
    let Context { drill, options, api, access, .. } = context;
    let nodes = context.vms.plan.nodes.iter().map(|node| node.name.clone()).collect();
    let record = Record::new(&options.run, drill, context.etcd_cluster.environment.clone());
    let record = RefCell::new(Record { seed: options.seed, is_control, nodes, ..record });
    let (clock, stop, give_up) = (Clock::start(), CancellationToken::new(), options.cancel.child_token());
    let observers = async {
        let probes = join_all((0..drill.probes.len()).map(|index| keep_probing(context, index, &record, clock)));
        tokio::join!(probes, watch::record_changes(api, drill.namespace(), &record, clock))
    };
    let writer = async {
        if let Some(client) = &drill.client {
            client::run(client, &access.shell, &record, clock, &stop).await;
        }
    };
    let phases = async {
        let result = phases(context, &record, clock).await;
        record.borrow_mut().ended = clock.now();
        stop.cancel();
        // An application that is down cannot be read.
        if result.is_err() || !judge::probes_have_recovered(&record.borrow()) {
            give_up.cancel();
        }
        result
    };
    tokio::join!(Box::pin(phases), stop.run_until_cancelled(Box::pin(observers)), give_up.run_until_cancelled(Box::pin(writer)))
        .0?;
    if options.cancel.is_cancelled() {
        return Err(if is_control { RunError::NotStarted } else { RunError::Interrupted });
    }
    Ok(Record { logs: watch::last_logs(api, drill.namespace()).await, ..record.into_inner() })
}

async fn phases(context: &Context<'_>, record: &RefCell<Record>, clock: Clock) -> Result<(), RunError> {
    let (drill, timing, cancel) = (context.drill, context.timing(), &context.options.cancel);
    let wait_for = async |deadline: Duration, holds: fn(&Record) -> bool| {
        // The judge reports what did not happen in time.
        let _ = retry("", deadline, || async { holds(&record.borrow()).then_some(()).ok_or("") }).await;
    };
    let baseline = async {
        if let Some(client) = &drill.client {
            let deadline = client.settle.of(timing) * 2 + client.timeout.of(timing);
            wait_for(deadline, |record| record.client_error.is_some() || record.history.count(Outcome::Ok) > 0).await;
        }
        // Otherwise every run would meet a periodic flush at the same phase. The golden ratio spreads consecutive seeds evenly.
        let jitter = Duration::from_millis(context.options.seed.wrapping_mul(618) % 1000);
        sleep(drill.load.baseline.of(timing) + jitter).await;
    };
    cancel.run_until_cancelled(baseline).await.ok_or(RunError::NotStarted)?;
    record.borrow_mut().began = clock.now();
    record.borrow_mut().repaired = clock.now();
    if !record.borrow().is_control {
        let timeline = Timeline::new(context, record, clock);
        let ended = cancel.run_until_cancelled(AssertUnwindSafe(timeline.run()).catch_unwind()).await;
        record.borrow_mut().aborted =
            ended.and_then(|ended| ended.unwrap_or_else(|_| Err("internal error (panic)".to_owned())).err());
        record.borrow_mut().repaired = clock.now();
        context.report("waiting for the nodes and the application");
        // Ignores Ctrl-C: the repair must finish.
        timeline.repair().await.map_err(|why| RunError::NotRepaired { why, record: None })?;
        context.log.clear(&context.options.run).map_err(|why| RunError::NotCleared { why, record: None })?;
    }
    let deadline = {
        let record = record.borrow();
        record.repaired.plus(judge::recovery_limit(&record))
    };
    let recovery = async {
        // The repair may have taken a while, and the probes must also pass after it.
        sleep(judge::STABLE).await;
        let time_left = || deadline.since(clock.now()) + judge::STABLE;
        wait_for(time_left(), judge::is_back).await;
        if judge::is_back(&record.borrow()) {
            wait_for(time_left().max(POD_RECOVERY), |record| judge::pods_check(record).verdict == Verdict::Pass).await;
            wait_for(time_left(), judge::is_back).await;
        }
        // An application that has only just returned gets the time to prove that it stays.
        if record.borrow().probes.iter().all(|attempts| attempts.last().is_some_and(|last| last.error.is_none())) {
            wait_for(judge::STABLE * 2, judge::probes_have_recovered).await;
        }
    };
    cancel.run_until_cancelled(recovery).await;
    Ok(())
}

async fn keep_probing(context: &Context<'_>, index: usize, record: &RefCell<Record>, clock: Clock) {
    let probe = &context.drill.probes[index];
    loop {
        let sent = clock.now();
        let error = probes::attempt(probe, context.access, context.timing()).await.err().map(|why| one_line(&why));
        record.borrow_mut().probes[index].push(Attempt { sent, ended: clock.now(), error });
        sleep(probes::interval(probe)).await;
    }
}
