//! What drills and upgrades need to start a run on a real cluster.

use crate::run::options::Options;
use jiff::Timestamp;
use ktcw_engine::env::Stop;
use ktcw_engine::faults::DrillContext;
use ktcw_judge::file::drill::Drill;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The options of a run that begins now, named `DRILL-YYYYMMDD-HHMMSS` in UTC. The caller adds the application, if there is one.
pub fn options(context: &DrillContext, drill: &Drill, seed: u64, cancel: &CancellationToken) -> Options {
    let started = Timestamp::now();
    Options {
        run: format!("{}-{}", drill.name, started.strftime("%Y%m%d-%H%M%S")),
        seed,
        started,
        directory: context.dir.path().to_owned(),
        cancel: cancel.clone(),
        kube: Some(context.kube.clone()),
        application: None,
        is_control: false,
        is_shared: false,
        healthy: Default::default(),
        earlier_writes: Vec::new(),
        warnings: Vec::new(),
        may_have_leftovers: true,
        control: Vec::new(),
        contention: crate::workload::host::of_this_computer(
            context.plan.workers().map(|node| node.domain.name.clone()).collect(),
        ),
        progress: {
            let env = context.env.clone();
            Arc::new(move |_, text| env.status(&format!("  · {text}")))
        },
    }
}

/// A token that Ctrl-C cancels. From now on, Ctrl-C no longer ends the process, so that a repair can finish.
pub fn cancel_on_interrupt(mut interrupted: Stop) -> CancellationToken {
    let cancel = CancellationToken::new();
    let token = cancel.clone();
    tokio::spawn(async move {
        if interrupted.wait_for(|is_interrupted| *is_interrupted).await.is_ok() {
            token.cancel();
        }
        // Keep the receiver: without one, the next Ctrl-C would end the process.
        std::future::pending::<()>().await;
    });
    cancel
}
