//! Stops, pauses and resumes clusters of fake VMs.

use super::state::{ClusterPower, Power};
use super::stop::{ShutdownPhase, shutdown_phases};
use super::*;
use ktcw_adapters::libvirt::fake::{FailurePoint, FakeHost};
use ktcw_adapters::libvirt::{Domains, Host, Volumes};
use ktcw_adapters::ssh::Cmd;
use ktcw_adapters::ssh::fake::{FakeGuests, Reply};
use ktcw_model::host::{DomainState, Owner};
use ktcw_model::plan::{Plan, samples};
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, NodeStep};
use ktcw_state::journal::{self, Journal};
use std::sync::{Arc, Mutex};
use uuid::Uuid;

struct Lab {
    host: Arc<FakeHost>,
    vms: Vms,
    dir: tempfile::TempDir,
}

fn sample(etcd: u64, workers: u64) -> Arc<Plan> {
    Arc::new(samples::plan("lab", etcd, workers, samples::kvm()))
}

/// All VMs defined and running.
fn lab(etcd: u64, workers: u64) -> Lab {
    let plan = sample(etcd, workers);
    let host = Arc::new(FakeHost::new());
    let owner = Owner { cluster: plan.cluster.clone(), instance: Uuid::from_u128(7), state_dir: "/state/lab".into() };
    host.ensure_pools(&plan.storage, &owner).expect("pools");
    for node in &plan.nodes {
        host.ensure_domain(&node.domain, &plan.storage, &node.name, &owner).expect("defined");
        host.set_state(&node.domain.name, DomainState::Running).expect("running");
    }
    let vms = Vms { plan, host: host.clone(), owner };
    Lab { host, vms, dir: tempfile::tempdir().expect("dir") }
}

impl Lab {
    /// Nodes that shut down on `systemctl poweroff`, except `unreachable`, which do not answer. Returns the commands they
    /// received.
    fn guests(&self, unreachable: Vec<NodeName>) -> (FakeGuests, Arc<Mutex<Vec<String>>>) {
        let host = self.host.clone();
        let plan = self.vms.plan.clone();
        let commands = Arc::new(Mutex::new(Vec::new()));
        let received = commands.clone();
        let guests = FakeGuests::new().with("", move |name, cmd| {
            if unreachable.contains(name) {
                return Reply::unreachable(name);
            }
            let command = ["systemctl poweroff", "systemctl stop"].into_iter().find(|command| cmd.line.contains(command));
            received.lock().expect("free").extend(command.map(|command| format!("{name}: {command}")));
            if command == Some("systemctl poweroff") {
                let domain = &plan.node(name).expect("a node").domain.name;
                host.set_state(domain, DomainState::ShutOff).expect("there");
                return Reply::lost(name, cmd);
            }
            Reply::ok("")
        });
        (guests, commands)
    }

    async fn stop(&self, guests: &FakeGuests, only: Option<&NodeName>) -> Result<Vec<Stopped>, PowerError> {
        let (journal, history) =
            Journal::open(&self.dir.path().join("journal.jsonl"), Uuid::from_u128(1), "stop").expect("opens");
        stop(&self.vms, guests, (&journal, &history), only, &|_| ()).await
    }

    fn summary(&self) -> ClusterPower {
        Power::of(&self.vms.plan, &self.host.observe().expect("observed")).summary()
    }

    fn pending(&self) -> usize {
        journal::read(&self.dir.path().join("journal.jsonl")).expect("reads").pending().len()
    }
}

#[test]
fn workers_shut_down_first_and_all_etcd_members_together() {
    let names = |names: &[NodeName]| names.to_vec();
    let controllers = [0, 1, 2].map(NodeName::controller);
    let workers = [0, 1].map(NodeName::worker);
    let all = shutdown_phases(&sample(3, 2), None);
    assert_eq!(
        all,
        [
            ShutdownPhase::PowerOff(names(&workers)),
            ShutdownPhase::StopUnits(names(&controllers)),
            ShutdownPhase::PowerOff(names(&controllers))
        ]
    );
    assert_eq!(shutdown_phases(&sample(1, 0), None).len(), 2, "no phase for workers if there are none");
    assert_eq!(shutdown_phases(&sample(3, 2), Some(&controllers[1])), [ShutdownPhase::PowerOff(names(&controllers[1..2]))]);
}

#[tokio::test(start_paused = true)]
async fn stop_shuts_all_vms_down_in_order_and_is_idempotent() {
    let lab = lab(3, 2);
    let (guests, heard) = lab.guests(Vec::new());
    let stopped = lab.stop(&guests, None).await.expect("stopped");
    assert!(stopped.len() == 5 && stopped.iter().all(|one| one.how == StopMethod::Clean), "{stopped:?}");
    let heard = heard.lock().expect("free").clone();
    let at = |part: &str| heard.iter().position(|line| line.contains(part)).expect(part);
    assert!(at("worker-1: systemctl poweroff") < at("controller-0: systemctl stop"), "{heard:?}");
    assert!(at("controller-2: systemctl stop") < at("controller-0: systemctl poweroff"), "{heard:?}");
    assert_eq!((lab.summary(), lab.pending()), (ClusterPower::Off, 0));
    let again = lab.stop(&guests, None).await.expect("stopped");
    assert!(again.iter().all(|one| one.how == StopMethod::WasOff), "{again:?}");
}

#[tokio::test(start_paused = true)]
async fn stop_falls_back_to_acpi_and_then_cuts_the_power() {
    let lab = lab(3, 0);
    let unreachable = NodeName::controller(1);
    let (guests, _) = lab.guests(vec![unreachable.clone()]);
    let stopped = lab.stop(&guests, None).await.expect("stopped");
    let how = |node: &NodeName| stopped.iter().find(|one| one.node == *node).map(|one| (one.how, one.why.is_some()));
    assert_eq!(how(&unreachable), Some((StopMethod::Acpi, true)));
    assert_eq!(how(&NodeName::controller(0)), Some((StopMethod::Clean, false)));

    let lab = self::lab(1, 0);
    // The command succeeds, but the VM keeps running.
    let guests = FakeGuests::new().on("", "");
    let stopped = lab.stop(&guests, None).await.expect("stopped");
    let running = crate::power::state::word(Some(DomainState::Running));
    assert!(
        stopped[0].how == StopMethod::PowerCut && stopped[0].why.as_ref().is_some_and(|why| why.contains(running)),
        "{stopped:?}"
    );
    assert_eq!((lab.summary(), lab.pending()), (ClusterPower::Off, 0));
}

/// A worker whose pod takes a minute to end. The first `stop` is interrupted; the next run must wait for the pod and not cut the
/// power.
#[tokio::test(start_paused = true)]
async fn the_run_after_an_interrupted_stop_waits_for_pods() {
    let lab = lab(1, 1);
    let host = lab.host.clone();
    let domain = lab.vms.plan.node(&NodeName::worker(0)).expect("there").domain.name.clone();
    let looks = Arc::new(Mutex::new(0));
    let node = NodeName::worker(0);
    let messages = Mutex::new(Vec::new());
    let pods = move |_: &NodeName, _: &Cmd| {
        let mut looks = looks.lock().expect("free");
        *looks += 1;
        match *looks {
            // The node does not answer for a while.
            10..=12 => Reply::Hang,
            ..60 => Reply::ok("default/db\n"),
            _ => {
                host.set_state(&domain, DomainState::ShutOff).expect("there");
                Reply::ok("")
            }
        }
    };
    let guests = FakeGuests::new().with("config.json", pods).on("PreparingForShutdown", "");
    let journal = || Journal::open(&lab.dir.path().join("journal.jsonl"), Uuid::from_u128(1), "stop").expect("opens");
    let (first, history) = journal();
    let on_progress = |text: &str| messages.lock().expect("free").push(text.to_owned());
    let stopping = stop(&lab.vms, &guests, (&first, &history), Some(&node), &on_progress);
    tokio::time::timeout(std::time::Duration::from_secs(5), stopping).await.expect_err("its pod still runs");
    assert_eq!(lab.pending(), 1);
    drop(first);

    let (second, history) = journal();
    finish_stops(&lab.vms, &guests, (&second, &history), None, &on_progress).await.expect("waited for");
    assert_eq!(lab.pending(), 0);
    // Remove duplicates, so that the number of polls does not matter.
    let mut messages = messages.lock().expect("free").clone();
    messages.sort();
    messages.dedup();
    insta::assert_snapshot!(messages.join("\n"));
}

/// The reason comes from the node, which may send anything.
#[tokio::test(start_paused = true)]
async fn the_reason_for_an_unclean_shutdown_is_short_and_without_control_characters() {
    let lab = lab(1, 0);
    let flood = format!("\u{1b}[2Jno\n{}", "x".repeat(1 << 20));
    let stopped = lab.stop(&FakeGuests::new().on("", Reply::exit(1, "", flood)), None).await.expect("stopped");
    let why = stopped[0].why.as_ref().expect("it was not clean");
    assert!(why.starts_with("systemctl poweroff: [2Jno xx") && why.len() < 400, "{} bytes", why.len());
}

#[tokio::test(start_paused = true)]
async fn stop_resumes_paused_vms_so_that_they_can_shut_down() {
    let lab = lab(3, 0);
    lab.vms.suspend(lab.vms.nodes(None)).await.expect("suspended");
    assert_eq!(lab.summary(), ClusterPower::Paused);
    let (guests, _) = lab.guests(Vec::new());
    let stopped = lab.stop(&guests, None).await.expect("stopped");
    assert!(stopped.iter().all(|one| one.how == StopMethod::Clean), "{stopped:?}");
}

/// Each of libvirt's calls fails once. The error names the VM.
#[tokio::test(start_paused = true)]
async fn a_failed_stop_is_completed_by_the_next_one() {
    for strike in [FailurePoint::Before, FailurePoint::After] {
        for k in 1..=2 {
            let lab = lab(3, 0);
            let (guests, _) = lab.guests(vec![NodeName::controller(0), NodeName::controller(2)]);
            lab.host.fail_at(k, strike);
            let error = lab.stop(&guests, None).await.expect_err("simulated failure");
            assert!(error.to_string().contains("lab-controller-"), "{error}");
            lab.stop(&guests, None).await.expect("stopped");
            assert_eq!((lab.summary(), lab.pending()), (ClusterPower::Off, 0), "{strike:?} {k}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn suspend_and_resume_affect_all_vms_except_those_that_are_off() {
    let lab = lab(3, 1);
    lab.host.set_state("lab-worker-0", DomainState::ShutOff).expect("there");
    lab.vms.suspend(lab.vms.nodes(None)).await.expect_err("one is off");
    let paused = Power::of(&lab.vms.plan, &lab.host.observe().expect("observed"));
    assert!(matches!(paused.summary(), ClusterPower::Mixed(_)), "{}", paused.summary());
    assert_eq!(paused.not_running().count(), 4);
    let controllers: Vec<_> = lab.vms.plan.controllers().cloned().collect();
    let (resumed, _) = lab.vms.resume(controllers.clone()).await.expect("resumed");
    assert_eq!(resumed, [0, 1, 2].map(NodeName::controller));
    assert_eq!(lab.vms.resume(controllers).await.expect("resumed").0, [], "they are already running");
    insta::assert_snapshot!(format!("{}\n{}", paused.summary(), lab.summary()));
}

#[tokio::test(start_paused = true)]
async fn clocks_are_corrected_and_an_unreachable_node_is_reported() {
    let plan = sample(3, 0);
    let now: fn() -> jiff::Timestamp = || jiff::Timestamp::from_second(1_795_000_000).expect("a time");
    let behind = Arc::new(Mutex::new(60.0_f64));
    let dated = behind.clone();
    let moved = behind.clone();
    let late = NodeName::controller(0);
    let guests = FakeGuests::new()
        .on_node(&NodeName::controller(2), "", Reply::unreachable(&NodeName::controller(2)))
        .on("RNDRESEEDCRNG", "")
        .on_node(&NodeName::controller(1), ktcw_adapters::ssh::clock::TIME_COMMAND, "1795000000.000000000\n")
        .with(ktcw_adapters::ssh::clock::TIME_COMMAND, move |_, _| {
            let at = 1_795_000_000.0 - *dated.lock().expect("free");
            Reply::ok(format!("{}.000000000\n", at as i64))
        })
        .with("date -us ", move |_, cmd| {
            let by: f64 = ktcw_adapters::ssh::clock::parse_shift_command(&cmd.line).expect("a shift");
            *moved.lock().expect("free") -= by;
            Reply::ok("moved\n")
        });
    let names: Vec<NodeName> = plan.nodes.iter().map(|node| node.name.clone()).collect();
    let shifts = sync_clocks(&plan, &guests, now, &names, clocks::Memory::Restored).await;
    assert_eq!(shifts[0].1, Ok(Shift { node: late.clone(), by_ms: 60_000, left_ms: 0 }));
    assert_eq!(shifts[1].1, Ok(Shift { node: NodeName::controller(1), by_ms: 0, left_ms: 0 }));
    assert!(shifts[2].1.as_ref().is_err_and(|why| why.contains("controller-2")), "{shifts:?}");
    assert_eq!(guests.forgotten().len(), 3, "old connections are dead");
    let first = guests.seen().into_iter().find(|(node, _)| *node == late).and_then(|(_, cmd)| cmd.stdin).expect("a script");
    assert!(String::from_utf8_lossy(&first).contains("RNDRESEEDCRNG"), "reseeding comes first");
}

#[test]
fn the_journal_records_clocks_as_late_until_they_are_corrected() {
    let dir = tempfile::tempdir().expect("dir");
    let path = dir.path().join("journal.jsonl");
    let one = NodeName::controller(1);
    let (journal, history) = Journal::open(&path, Uuid::from_u128(1), "resume").expect("opens");
    assert_eq!(pending_clock_sync(&history), []);
    journal.begin(ClusterStep::Resume, Some(&one)).expect("written");
    journal.begin(ClusterStep::ResumeAfterSnapshot, None).expect("written");
    journal.failed(ClusterStep::ResumeAfterSnapshot, None, "one of three failed").expect("written");
    journal.begin(NodeStep::Stop.of(&NodeName::controller(0)), None).expect("written");
    let history = journal::read(&path).expect("reads");
    assert_eq!(
        pending_clock_sync(&history),
        [(ClusterStep::Resume.into(), Some(one.clone())), (ClusterStep::ResumeAfterSnapshot.into(), None)]
    );
    mark_clocks_synced(&journal, &history).expect("written");
    assert_eq!(pending_clock_sync(&journal::read(&path).expect("reads")), []);

    let states = [(0, DomainState::Running), (1, DomainState::Running), (2, DomainState::ShutOff)];
    let power = Power(states.map(|(i, state)| (NodeName::controller(i), Some(state))).to_vec());
    assert_eq!(nodes_to_sync(false, std::slice::from_ref(&one), &power), std::slice::from_ref(&one));
    assert_eq!(nodes_to_sync(true, &[], &power), [NodeName::controller(0), one], "who was woken before runs, and is late");
}
