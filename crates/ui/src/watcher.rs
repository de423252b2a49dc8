//! Collects the facts for the hub. It takes no lock and changes nothing.

use crate::facts::Facts;
use crate::hub::Hub;
use crate::records::Records;
use crate::test_writes;
use jiff::Timestamp;
use ktcw_commands::inspect::top::{self, Poller, State};
use ktcw_engine::certs::stored::admin;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::records::restore::last_restore;
use ktcw_engine::{Env, OpError};
use ktcw_inside::mirror::{self, Mirror};
use ktcw_model::cluster_time::Instant;
use ktcw_model::host_time;
use ktcw_model::plan::{Ca, Plan};
use ktcw_state::{ClusterDir, Stamp};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use uuid::Uuid;

/// How often the pages get news, in real time. An election or a fault does not wait for that.
const TICK: Duration = Duration::from_millis(500);
/// The same while test writes are on, so that the timeline has each of them.
const QUICK_TICK: Duration = Duration::from_millis(200);
/// How often a cluster that cannot be watched is tried again, in real time.
const RETRY: Duration = Duration::from_secs(1);

/// Returns only if the cluster's name comes to mean a new cluster.
pub(crate) async fn watch_until_new_cluster(env: &Env, hub: &Hub) {
    let first = instance(env);
    let mut watcher = Watcher { env, hub, last_shown: Instant::now() };
    let mut retry = host_time::interval(RETRY);
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        retry.tick().await;
        let now = instance(env);
        if now.is_some() && now != first {
            return;
        }
        let problem = watcher.watch_while_unchanged(first).await.err();
        hub.show_nothing(watcher.elapsed(), problem.as_ref());
    }
}

/// What tells a cluster from a later one with its name. Only a plan says in which network it is.
fn instance(env: &Env) -> Option<Uuid> {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster).ok()?;
    dir.load_plan().ok()?.map(|_| dir.instance())
}

/// If any of this changes, the connections and what they have seen are worthless.
#[derive(PartialEq)]
struct Identity {
    instance: Uuid,
    plan: Arc<Plan>,
    certificates: [String; 2],
    restored: Option<Timestamp>,
}

impl Identity {
    fn of(Session { dir, plan, keyring, .. }: &Session) -> Result<Identity, OpError> {
        let certificates = [admin(keyring, Ca::Etcd)?.cert, admin(keyring, Ca::Kubernetes)?.cert];
        Ok(Identity { instance: dir.instance(), plan: plan.clone(), certificates, restored: last_restore(&dir.history()?) })
    }
}

struct Watcher<'a> {
    env: &'a Env,
    hub: &'a Hub,
    last_shown: Instant,
}

impl Watcher<'_> {
    /// The cluster time since the last call.
    fn elapsed(&mut self) -> Duration {
        let now = Instant::now();
        now.saturating_duration_since(std::mem::replace(&mut self.last_shown, now))
    }

    async fn watch_while_unchanged(&mut self, instance: Option<Uuid>) -> Result<(), OpError> {
        let poller = Arc::new(Poller::new(self.env)?);
        let identity = Identity::of(&poller.observer().session)?;
        if Some(identity.instance) != instance {
            return Ok(());
        }
        let _polls = top::watch(&poller);
        let mirror = RefCell::default();
        let hub = self.hub;
        tokio::select! {
            ended = self.report(&poller, &mirror, &identity) => ended,
            never = mirror::follow(poller.observer(), &mirror) => match never {},
            never = test_writes::run(&poller, hub) => match never {},
        }
    }

    /// Shows the facts at each tick, until the cluster's identity changes.
    async fn report(&mut self, poller: &Poller, mirror: &RefCell<Mirror>, identity: &Identity) -> Result<(), OpError> {
        let Session { dir, plan, .. } = &poller.observer().session;
        let mut known: Option<(Stamp, Arc<Records>)> = None;
        loop {
            // The records are read after the writes, so that those of a blind incident never meet the records from before it.
            let writes = std::mem::take(&mut mirror.borrow_mut().writes);
            let stamp = dir.stamp();
            let records = match &known {
                Some((last, records)) if *last == stamp => records.clone(),
                _ => {
                    let session = Session::open(self.env)?;
                    let now = Identity::of(&session)?;
                    if now.restored != identity.restored {
                        self.hub.tell("the cluster has gone back to a snapshot");
                    }
                    if now != *identity {
                        return Ok(());
                    }
                    known.insert((stamp, Arc::new(Records::read(&session)?))).1.clone()
                }
            };
            let facts = Facts {
                plan: plan.clone(),
                state: State { at: Timestamp::now(), ..poller.state() },
                mirror: Mirror { writes, ..mirror.borrow().clone() },
                records,
                lock_holder: dir.lock_holder().map(|holder| holder.command),
                test_write: self.hub.last_test_write(),
            };
            self.hub.show(self.elapsed(), facts);
            let tick = if self.hub.sends_test_writes() { QUICK_TICK } else { TICK };
            let _ = host_time::timeout(tick, poller.await_urgent_news()).await;
        }
    }
}
