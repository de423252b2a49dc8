//! Complete runs on fake etcd members.

use crate::fake::{Handler, Reply, Vms, first_field, member, member_list, message, number};
use crate::run::options::{RunError, Stage};
use crate::run::run;
use crate::run::timeline::dead_man_timeout;
use crate::samples::{etcd_cluster, options};
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::fault::Process;
use ktcw_fault::model::fault_log::{FaultLog, FaultLogError, MemoryLog, Pending};
use ktcw_fault::model::injector::RepairScope;
use ktcw_judge::check::etcd::targets::TargetChange;
use ktcw_judge::file::catalogue::find;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::verdict::judge;
use ktcw_model::spec::NodeName;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Three members that agree on the leader and accept every write.
struct Cluster {
    /// ID of the current leader.
    leader: AtomicU64,
    term: AtomicU64,
    revision: AtomicU64,
    /// How long a put takes; `None`: forever.
    put: Option<Duration>,
    /// Keys that were written or deleted, each preceded by "put" or "delete".
    asked: Mutex<Vec<String>>,
}

impl Cluster {
    fn new(put: Option<Duration>) -> Arc<Cluster> {
        let leader = AtomicU64::new(1);
        let term = AtomicU64::new(2);
        let revision = AtomicU64::new(5);
        Arc::new(Cluster { leader, term, revision, put, asked: Mutex::default() })
    }

    /// Makes the next member the leader, in the next term.
    fn elect(&self) {
        self.leader.store(self.leader.load(Ordering::SeqCst) % 3 + 1, Ordering::SeqCst);
        self.term.fetch_add(1, Ordering::SeqCst);
    }

    fn note(&self, what: &str, question: &[u8]) {
        self.asked.lock().expect("free").push(format!("{what} {}", first_field(question)));
    }

    /// Replies like etcd. Field numbers are those of `rpc.proto`.
    fn reply(&self, id: u64, path: &str, question: &[u8]) -> Reply {
        if path == "/etcdserverpb.KV/Put" {
            self.note("put", question);
            self.revision.fetch_add(1, Ordering::SeqCst);
        }
        let leader = self.leader.load(Ordering::SeqCst);
        let term = self.term.load(Ordering::SeqCst);
        let header = [number(1, 7), number(2, id), number(3, self.revision.load(Ordering::SeqCst)), number(4, term)].concat();
        let header = message(1, &header);
        match path {
            "/etcdserverpb.KV/Put" => self.put.map_or(Reply::Silence, |after| Reply::Late(after, header)),
            "/etcdserverpb.KV/DeleteRange" => {
                self.note("delete", question);
                Reply::Answer(header)
            }
            "/etcdserverpb.KV/Range" | "/etcdserverpb.Maintenance/Alarm" => Reply::Answer(header),
            "/etcdserverpb.Maintenance/HashKV" => Reply::Answer([header, number(2, 77)].concat()),
            "/etcdserverpb.Maintenance/Status" => {
                Reply::Answer([header, number(3, 4096), number(4, leader), number(5, 9), number(6, term)].concat())
            }
            "/etcdserverpb.Cluster/MemberList" => Reply::Answer([header, member_list(3)].concat()),
            _ => Reply::Refusal,
        }
    }

    async fn etcd_cluster(self: &Arc<Cluster>) -> EtcdCluster {
        let mut members = Vec::new();
        for id in 1..=3 {
            let cluster = self.clone();
            let handler: Handler = Arc::new(move |path: &str, question: &[u8]| cluster.reply(id, path, question));
            members.push(member(handler).await);
        }
        etcd_cluster(&members)
    }
}

const PUT: Duration = Duration::from_millis(2);

/// The drill with the shortest possible times.
fn leader_kill() -> Drill {
    let mut drill = find("leader-kill").expect("there");
    drill.hold = Some("10 latency".parse().expect("a bound"));
    drill.load.baseline = "0.2 s".parse().expect("a bound");
    drill
}

fn start(controller: u8) -> Act {
    Act::Start { node: NodeName::controller(controller), process: Process::Etcd }
}

/// The message that leadership has moved between two controllers.
fn not_leader(node: u8, leader: u8) -> String {
    TargetChange::NotLeader { node: NodeName::controller(node), leader: NodeName::controller(leader) }.to_string()
}

#[tokio::test]
async fn healthy_members_are_searched_for_leftovers_only_before_and_after_the_measurement() {
    let etcd_cluster = Cluster::new(Some(PUT)).etcd_cluster().await;
    let vms = Vms::default();
    run(&leader_kill(), &etcd_cluster, &vms, &MemoryLog::default(), &options(|_| ())).await.expect("a record");
    let target = RepairScope::Only([NodeName::controller(0)].into());
    assert_eq!(*vms.searched.lock().expect("free"), [RepairScope::AllNodes, target, RepairScope::AllNodes]);
}

/// On a busy host, leadership can move between the choice of the target and the fault.
#[tokio::test]
async fn the_fault_hits_the_leader_of_that_moment() {
    let cluster = Cluster::new(Some(PUT));
    let vms = Vms::default();
    let log = Arc::new(MemoryLog::default());
    let etcd_cluster = cluster.etcd_cluster().await;
    let written = Arc::new(Mutex::new(Vec::new()));
    let moved = cluster.clone();
    let journal = log.clone();
    let seen = written.clone();
    let options = options(move |stage| match stage {
        Stage::TargetsChosen => moved.elect(),
        Stage::Act(Act::Down { .. }) => {
            let open = journal.pending().expect("a list");
            seen.lock().expect("free").extend(open.into_iter().flat_map(|fault| fault.repair));
        }
        _ => (),
    });
    let record = run(&leader_kill(), &etcd_cluster, &vms, &*log, &options).await.expect("a record");
    assert_eq!((record.aborted.as_ref(), &record.first_step().chosen.nodes[..]), (None, &[NodeName::controller(1)][..]));
    let kill = Act::Down { node: NodeName::controller(1), process: Process::Etcd, graceful: false };
    assert_eq!(vms.done(), ["arm", kill.to_string().as_str(), start(1).to_string().as_str(), "disarm"]);
    assert_eq!(*written.lock().expect("free"), [start(1)], "the repair script is in the journal before the fault");
    assert!(log.pending().expect("a list").is_empty());
    let note = record.notes.iter().find(|note| note.text.contains(&not_leader(0, 1)));
    insta::assert_snapshot!(note.expect("the change is noted").text);
    // V1 also reports that the fake members keep answering. This test only checks that the fault hit the right member.
    let v1 = judge(&record).checks.into_iter().find(|check| check.id.as_str() == "V1").expect("always judged");
    assert!(v1.seen.contains(&Claim::Silent { node: NodeName::controller(1) }.to_string()), "{}", v1.seen);
    for (node, leader) in [(0, 1), (1, 0), (1, 2)] {
        assert!(!v1.seen.contains(&not_leader(node, leader)), "{}", v1.seen);
    }
}

#[tokio::test]
async fn no_fault_is_injected_if_the_leader_keeps_changing() {
    let cluster = Cluster::new(Some(PUT));
    let vms = Vms::default();
    let log = MemoryLog::default();
    let etcd_cluster = cluster.etcd_cluster().await;
    let moved = cluster.clone();
    let options = options(move |stage| {
        if matches!(stage, Stage::TargetsChosen | Stage::TargetsChanged) {
            moved.elect();
        }
    });
    let record = run(&leader_kill(), &etcd_cluster, &vms, &log, &options).await.expect("a record");
    let why = record.aborted.expect("it ended early").message;
    assert!(why.contains(&not_leader(2, 0)), "{why}");
    insta::assert_snapshot!(why);
    assert_eq!(record.marks.inject, None);
    assert_eq!(vms.done(), ["disarm"], "no timer was armed and no process killed");
    assert!(log.pending().expect("a list").is_empty());
}

/// A leader elected within the limit must be elected before the repair, even if writes are slow.
#[tokio::test]
async fn a_fault_is_held_as_long_as_the_limits_of_its_checks() {
    let cluster = Cluster::new(Some(Duration::from_millis(30)));
    let vms = Vms::default();
    let log = MemoryLog::default();
    let heard = Arc::new(Mutex::new(Vec::new()));
    let stages = heard.clone();
    let options = options(move |stage| stages.lock().expect("free").push(stage));
    let etcd_cluster = cluster.etcd_cluster().await;
    let record = run(&leader_kill(), &etcd_cluster, &vms, &log, &options).await.expect("a record");
    let timing = &record.environment.timing;
    assert!(timing.latency_ms >= 30 && timing.latency_ms > etcd_cluster.environment.timing.latency_ms, "{timing:?}");
    let hold = record.drill.hold.as_ref().expect("a hold").of(timing);
    let reported: Vec<Stage> =
        heard.lock().expect("free").iter().filter(|stage| matches!(stage, Stage::Hold(_))).cloned().collect();
    assert_eq!(reported, [Stage::Hold(hold)]);
    assert!(record.marks.repair.expect("a repair").since(record.marks.proven.expect("a proof")) >= hold);
    // The timers are only for a run that has died. They must not fire during a normal run.
    let armed = vms.armed().expect("armed");
    assert_eq!(armed, dead_man_timeout(record.drill.hold.as_ref().expect("a hold"), &record.first_step().script, timing));
    assert!(armed > record.marks.fault().length() && armed >= hold + Duration::from_secs(30), "{armed:?}");
}

/// A fault log that accepts a fault but cannot clear it.
struct Full(MemoryLog);

impl FaultLog for Full {
    fn record(&self, fault: &Pending) -> Result<(), FaultLogError> {
        self.0.record(fault)
    }
    fn clear(&self, _: &str) -> Result<(), FaultLogError> {
        Err(FaultLogError { path: "journal.jsonl".to_owned(), reason: "no space left".to_owned() })
    }
    fn pending(&self) -> Result<Vec<Pending>, FaultLogError> {
        self.0.pending()
    }
}

#[tokio::test]
async fn the_record_survives_a_fault_log_that_cannot_be_cleared() {
    let cluster = Cluster::new(Some(PUT));
    let vms = Vms::default();
    let log = Full(MemoryLog::default());
    let etcd_cluster = cluster.etcd_cluster().await;
    let options = options(|_| ());
    let ended = run(&leader_kill(), &etcd_cluster, &vms, &log, &options).await.map(|_| ());
    let Err(RunError::NotCleared { record: Some(record), .. }) = &ended else { panic!("{ended:?}") };
    assert!(record.marks.repaired > record.marks.inject && !record.ops.is_empty());
    assert_eq!(log.pending().expect("a list").len(), 1);
}

/// The load has not started yet, but keys have already been written.
#[tokio::test]
async fn a_run_interrupted_before_the_load_leaves_no_keys() {
    let cluster = Cluster::new(None);
    let vms = Vms::default();
    let log = MemoryLog::default();
    let etcd_cluster = cluster.etcd_cluster().await;
    let options = options(|_| ());
    let asked = || cluster.asked.lock().expect("free").clone();
    let interrupter = async {
        while !asked().contains(&"put /ktcw/warm/a-run".to_owned()) {
            tokio::task::yield_now().await;
        }
        options.cancel.cancel();
    };
    let drill = leader_kill();
    let (ended, ()) = tokio::join!(run(&drill, &etcd_cluster, &vms, &log, &options), interrupter);
    assert!(matches!(ended, Err(RunError::Interrupted)), "{:?}", ended.map(|_| ()));
    assert_eq!(asked(), ["put /ktcw/warm/a-run", "delete /ktcw/probe/a-run/", "delete /ktcw/warm/a-run"]);
    assert!(log.pending().expect("a list").is_empty());
}
