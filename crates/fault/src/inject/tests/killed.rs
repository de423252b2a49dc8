//! Interrupts every drill on VMs before and after each act and journal record, and lets another process repair with only the
//! journal. Then interrupts that repair, too.
//!
//! `tests/drills_native` does the same with acts on etcd itself (replaced members, full quotas, restored data), on real etcd.

use super::*;
use crate::catalogue::built_in;
use crate::inject::repair::{perform_each, undo};
use crate::journal::JournalLog;
use crate::kinds::script;
use crate::model::error::FaultError;
use crate::model::injector::{Leftover, Proof, RepairScope};
use crate::model::script::Script;
use futures::FutureExt;
use futures::future::BoxFuture;
use ktcw_state::failpoint;
use ktcw_state::journal::Journal;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;

/// The active faults and the acts that undo them. Survives the simulated processes.
type Faults = Arc<Mutex<BTreeMap<(NodeName, String), Act>>>;

/// The acts that timers in the guests would undo. Survives the simulated processes, too.
type Armed = Arc<Mutex<Vec<Act>>>;

/// The injector of one simulated process. Every act passes two interruption points; the process dies at number `dies_at`.
struct FakeProcess {
    faults: Faults,
    armed: Armed,
    points: Mutex<usize>,
    dies_at: usize,
    died: tokio::sync::Notify,
}

impl FakeProcess {
    fn new(bench: &Bench, dies_at: usize) -> FakeProcess {
        let faults = bench.faults.clone();
        let armed = bench.armed.clone();
        FakeProcess { faults, armed, points: Mutex::new(0), dies_at, died: tokio::sync::Notify::new() }
    }

    /// Passes an interruption point, or never returns.
    async fn point(&self) {
        let passed = {
            let mut points = self.points.lock().expect("free");
            *points += 1;
            *points
        };
        if passed == self.dies_at {
            self.died.notify_one();
            std::future::pending::<()>().await;
        }
    }

    fn passed(&self) -> usize {
        *self.points.lock().expect("free")
    }

    fn apply(&self, act: &Act) -> Result<(), FaultError> {
        let mut faults = self.faults.lock().expect("free");
        let node = (*act.nodes().first().expect("an act on a VM")).clone();
        let host = matches!(act, Act::Suspend { .. } | Act::Resume { .. } | Act::CutPower { .. } | Act::PowerOn { .. });
        if !host && ["suspended", "off"].iter().any(|state| faults.contains_key(&(node.clone(), (*state).to_owned()))) {
            return Err(FaultError::ours(format!("{node}: no route to host")));
        }
        let mut set = |what: String, undo: Act| drop(faults.insert((node.clone(), what), undo));
        let own = node.clone();
        match act.clone() {
            Act::Down { process, .. } => set(format!("down {process}"), Act::Start { node: own, process }),
            Act::Pause { process, .. } => set(format!("paused {process}"), Act::Continue { node: own, process }),
            Act::Cut { .. } => set("cut".to_owned(), Act::Uncut { node: own }),
            Act::Slow { .. } => set("slow".to_owned(), Act::Unslow { node: own }),
            Act::StallDisk { disk, .. } | Act::SlowDisk { disk, .. } => {
                set("disk".to_owned(), Act::ReleaseDisk { node: own, disk })
            }
            Act::Suspend { .. } => set("suspended".to_owned(), Act::Resume { node: own }),
            Act::SkewClock { .. } => set("clock".to_owned(), Act::SetClock { node: own }),
            Act::ExpireCert { .. } => set("certificate".to_owned(), Act::RenewCert { node: own }),
            Act::CutPower { nodes } => {
                // What was only in memory is lost.
                faults.retain(|(of, what), _| !nodes.contains(of) || ["clock", "certificate"].contains(&what.as_str()));
                faults.extend(nodes.into_iter().map(|node| ((node.clone(), "off".to_owned()), Act::PowerOn { node })));
            }
            undone => faults.retain(|_, undo| *undo != undone),
        }
        Ok(())
    }
}

impl Injector for FakeProcess {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            self.point().await;
            let done = self.apply(act).map_err(|error| error.performing(act));
            self.point().await;
            done
        }
        .boxed()
    }
    fn prove<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        let reason = "not supported".to_owned();
        async move { Err(FaultError::ours(reason).checking(claim)) }.boxed()
    }
    fn arm<'a>(&'a self, acts: &'a [Act], _: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            self.point().await;
            self.armed.lock().expect("free").extend_from_slice(acts);
            self.point().await;
            Ok(())
        }
        .boxed()
    }
    fn disarm<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            self.point().await;
            self.armed.lock().expect("free").clear();
            self.point().await;
            Ok(())
        }
        .boxed()
    }
    /// A VM that is off or suspended hides all other leftovers.
    fn leftovers<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        let faults = self.faults.lock().expect("free").clone();
        let silent = |node: &NodeName| ["suspended", "off"].map(|state| (node.clone(), state.to_owned()));
        let seen = |((node, what), undo): (&(NodeName, String), &Act)| {
            let hidden = silent(node).iter().any(|state| faults.contains_key(state) && state.1 != *what);
            (!hidden).then(|| Leftover { node: node.clone(), what: what.clone(), undo: undo.clone() })
        };
        let all: Vec<Leftover> = faults.iter().filter_map(seen).collect();
        async move { Ok(all) }.boxed()
    }
    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        async { Ok(vec![]) }.boxed()
    }
    fn incarnation<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        async { Ok("one".to_owned()) }.boxed()
    }
}

/// The acts and journal records of a run, in order.
async fn run(etcd_cluster: &EtcdCluster, process: &FakeProcess, log: &JournalLog, script: &Script) {
    let repair = script.repair.clone();
    let tidy = script.tidy.clone();
    log.record(&Pending { run: "r".to_owned(), drill: "d".to_owned(), repair, tidy, ..Pending::default() }).expect("recorded");
    for act in &script.prepare {
        crate::inject::perform(etcd_cluster, process, act).await.expect("done");
    }
    process.arm(&script.repair, Duration::from_secs(60)).await.expect("armed");
    for act in &script.inject {
        crate::inject::perform(etcd_cluster, process, act).await.expect("done");
    }
    undo(etcd_cluster, process, &RepairScope::AllNodes, &script.repair, &script.tidy, &mut Vec::new(), &|_| ())
        .await
        .expect("repaired");
    process.disarm(&RepairScope::AllNodes).await.expect("disarmed");
    perform_each(etcd_cluster, process, &script.tidy, &|_| ()).await.expect("tidied");
    log.clear("r").expect("cleared");
}

/// Whether the injector performs every act of the script, that is, no act is a request to etcd.
fn only_on_vms(script: &Script) -> bool {
    let mut acts = script.prepare.iter().chain(&script.inject).chain(&script.repair).chain(&script.tidy);
    acts.all(|act| {
        let etcds = matches!(
            act,
            Act::MoveLeader { .. }
                | Act::RemoveMember { .. }
                | Act::Rejoin { .. }
                | Act::Fill
                | Act::FreeSpace
                | Act::Flap { .. }
        );
        let data = matches!(act, Act::SaveSnapshot { .. } | Act::RestoreData { .. } | Act::Wipe { .. } | Act::Quota { .. });
        !etcds && !data
    })
}

struct Bench {
    etcd_cluster: EtcdCluster,
    dir: tempfile::TempDir,
    faults: Faults,
    armed: Armed,
}

impl Bench {
    fn new(etcd_cluster: &EtcdCluster) -> Bench {
        Bench {
            etcd_cluster: etcd_cluster.clone(),
            dir: ktcw_state::crash::temp_dir(),
            faults: Faults::default(),
            armed: Armed::default(),
        }
    }

    /// Opens the journal like another process.
    fn log(&self) -> JournalLog {
        let path = self.dir.path().join("journal.jsonl");
        let (journal, _) = Journal::open(&path, ktcw_state::random_id(), "drill").expect("readable");
        JournalLog { journal: Arc::new(journal), path }
    }

    /// Runs a drill that dies at point `at` (0: never). Returns the number of points passed.
    async fn run_until(&self, script: &Script, at: usize) -> usize {
        let process = FakeProcess::new(self, at);
        let log = self.log();
        tokio::select! {
            () = run(&self.etcd_cluster, &process, &log, script) => assert_eq!(at, 0, "it did not die"),
            () = process.died.notified() => assert_ne!(at, 0),
        }
        process.passed()
    }

    /// Repairs with another process, and checks that a second repair has nothing to do.
    async fn repair_and_check(&self, about: &str) {
        let process = FakeProcess::new(self, 0);
        repair(&self.etcd_cluster, &process, &self.log()).await.unwrap_or_else(|error| panic!("{about}: {error}"));
        assert_eq!(*self.faults.lock().expect("free"), BTreeMap::new(), "{about}");
        assert_eq!(*self.armed.lock().expect("free"), [], "{about}");
        assert_eq!(self.log().pending().expect("readable"), [], "{about}");
        assert_eq!(repair(&self.etcd_cluster, &process, &self.log()).await.expect("twice"), Vec::<String>::new(), "{about}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drill_interrupted_anywhere_is_repaired_by_another_process() {
    let plan = ha3();
    let etcd_cluster = etcd_cluster(&plan);
    let members: Vec<NodeName> = plan.controllers().map(|node| node.name.clone()).collect();
    let mut drills = 0;
    let mut acts = 0;
    let mut records = 0;
    let mut repairs = 0;
    for drill in built_in().expect("the catalogue") {
        let script = script(&drill.fault, &members[..2], &members, &etcd_cluster.environment.timing, "/snapshot");
        if !only_on_vms(&script) {
            continue;
        }
        drills += 1;
        let complete = Bench::new(&etcd_cluster);
        let points = complete.run_until(&script, 0).await;
        assert!(points >= 4, "{}: {points}", drill.name);
        complete.repair_and_check(&drill.name).await;
        for at in 1..=points {
            let about = format!("{} interrupted at point {at} of {points}", drill.name);
            let bench = Bench::new(&etcd_cluster);
            bench.run_until(&script, at).await;
            assert_eq!(
                bench.log().pending().expect("readable").len(),
                1,
                "{about}: the fault must be in the journal before it is injected"
            );
            bench.repair_and_check(&about).await;
            acts += 1;
        }
        // Interrupt before and after each of the two journal records.
        for number in 1..=4 {
            let about = format!("{} interrupted at record {number}", drill.name);
            let bench = Bench::new(&etcd_cluster);
            let process = FakeProcess::new(&bench, 0);
            let log = bench.log();
            failpoint::unwind_at(number);
            let ended = AssertUnwindSafe(run(&bench.etcd_cluster, &process, &log, &script)).catch_unwind().await;
            failpoint::unwind_at(0);
            assert!(ended.is_err(), "{about}");
            drop(log);
            bench.repair_and_check(&about).await;
            records += 1;
        }
        // Interrupt the repair of an active fault, at every point.
        let in_force = 2 + 2 * script.prepare.iter().chain(&script.inject).filter(|act| !act.nodes().is_empty()).count();
        for at in 1.. {
            let bench = Bench::new(&etcd_cluster);
            bench.run_until(&script, in_force).await;
            let process = FakeProcess::new(&bench, at);
            let log = bench.log();
            let cut = tokio::select! {
                repaired = repair(&bench.etcd_cluster, &process, &log) => repaired.is_err(),
                () = process.died.notified() => true,
            };
            drop(log);
            // Once the journal entry is cleared, nobody looks for timers.
            let known = !bench.log().pending().expect("readable").is_empty();
            assert!(
                known || bench.armed.lock().expect("free").is_empty(),
                "{}, its repair interrupted at point {at}",
                drill.name
            );
            bench.repair_and_check(&format!("{}, its repair interrupted at point {at}", drill.name)).await;
            if !cut {
                break;
            }
            repairs += 1;
        }
    }
    assert!(drills >= 10, "{drills}");
    println!("{drills} drills interrupted at {acts} acts and {records} journal records, and {repairs} repairs interrupted");
}
