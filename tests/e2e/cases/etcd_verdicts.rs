//! Verdicts of drills that also hit etcd or a controller.

use crate::support::application::{Application, reasons, report_of};
use crate::support::rig::{Rig, virsh};
use ktcw_judge::check::excuse::OVERLOADED;
use ktcw_judge::history::failure::Blame;
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) fn a_service_is_watched_while_the_leader_dies_and_a_follower_is_slow(rig: &Rig) {
    let drill = "fault = { type = 'kill', process = 'etcd' }\ntarget = 'leader'\nhold = '6 s'\nexpect = { leader = 'changes' }
        then = [{ at = '3 s', fault = { type = 'slow', delay_ms = 20 }, target = 'follower', hold = '2 s' }]
        probe = [{ http = 'http://db/', max_gap = '3 s' }]";
    let report = Application::new(rig, "watched", 1, "serve").gets(Pass, drill);
    let [killed, slowed] = &report.record.steps[..] else { panic!("two steps") };
    assert!(killed.chosen.nodes != slowed.chosen.nodes && report.judgement.etcd.is_some());
    assert_eq!(report.judgement.availability[0].during.failures, 0);
}

pub(crate) fn another_controller_takes_over_our_connections(rig: &Rig) {
    let application = Application::new(rig, "gateway", 2, "serve");
    let drill = format!(
        "fault = {{ type = 'pause-pod' }}\ntarget = {{ pod = 'db-1' }}\nhold = '6 s'\nprobe = [{{ http = 'http://db-0/', recover = '2 s' }}]
        then = [{{ at = '1 s', command = 'virsh -q -c qemu:///system destroy {}-controller-0' }}]",
        rig.cluster
    );
    let report = application.gets(Pass, &drill);
    assert!(report.record.application.is_some_and(|seen| !seen.disconnected.is_empty()));
    assert_eq!(virsh(&["domstate", &format!("{}-controller-0", rig.cluster)]).out.trim(), "running");
}

/// That a starved host excuses no election is tested without VMs, in `the_host_excuses_only_what_it_can_explain`.
pub(crate) fn a_forbidden_election_fails_and_a_slow_recovery_on_a_starved_host_is_invalid(rig: &Rig) {
    let run = |words: &[&str]| rig.run_json(&[&["drill", "run"], words].concat());
    report_of(&run(&["follower-kill"]), Pass);
    let election = report_of(&run(&["leader-kill", "--gate", "leader=stays"]), Fail);
    assert_eq!(reasons(&election), ["leader"]);

    // An election takes at least one election timeout.
    let is_over = AtomicBool::new(false);
    let limit = "write_gap=0.8 election";
    let starved = std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) * 6 {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop()
                }
            });
        }
        let starved = run(&["leader-kill", "--gate", limit]);
        is_over.store(true, Ordering::Relaxed);
        starved
    });
    let report = report_of(&starved, Invalid);
    let gap = report.judgement.checks.iter().find(|check| check.id.as_str() == "write-gap").expect("a check");
    assert!(report.judgement.blame == Some(Blame::KtcwVm) && gap.seen.contains(OVERLOADED), "{gap:?}");
}
