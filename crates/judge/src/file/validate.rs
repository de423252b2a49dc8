//! Validates drills: finds values and combinations that make no sense, or that would pass without checking anything.
//! Reports all problems at once, each with the accepted values.

mod application;
mod backup;
mod overlap;

use crate::file::drill::{Drill, Keys, MAX_INTERVAL_MS, MAX_LATER_STEPS, MAX_NAME_LEN, MAX_ROUNDS, MIN_INTERVAL_MS};
use crate::file::schedule::Action;
use ktcw_fault::kinds::script;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_model::spec::{MAX_ETCD, MAX_WORKERS, NodeName, Role};
use std::time::Duration;

/// Minimum `hold` for faults that are confirmed by status samples. Members are asked ten times a second, and for the first 200 ms
/// a response may still be from before the fault.
const MIN_HOLD: Duration = Duration::from_millis(500);

/// The invariants that a drill may violate. Lost writes, two leaders in a term and inconsistent reads are never allowed.
const WAIVABLE: [&str; 6] = ["I3", "I5", "I6", "I7", "I10", "I11"];

/// Returns all problems of a drill, one line each.
pub fn problems(drill: &Drill) -> Vec<String> {
    if drill.then.len() > MAX_LATER_STEPS {
        return vec![format!("then: {} steps are too many; accepted: up to {MAX_LATER_STEPS}", drill.then.len())];
    }
    let mut problems = Vec::new();
    problems.extend(name_problem(&drill.name));
    problems.extend(first_fault_problem(drill));
    problems.extend(rounds_problem(drill));
    problems.extend(data_target_problem(drill));
    problems.extend(size_problems(drill));
    problems.extend(load_problems(drill));
    problems.extend(waiver_problems(drill));
    problems.extend(fault_problems(drill));
    // The script of an invalid fault means nothing.
    if problems.is_empty() {
        problems.extend(overlap::problems(drill));
    }
    problems.extend(application::problems(drill));
    problems.extend(backup::problems(drill));
    problems.extend(drill.search.problems());
    problems.extend(gate_problems(drill));
    problems.extend(alarm_problem(drill));
    problems.extend(window_problem(drill));
    problems
}

fn name_problem(name: &str) -> Option<String> {
    if name.len() > MAX_NAME_LEN {
        return Some(format!("name: {} characters are too many; accepted: up to {MAX_NAME_LEN}", name.chars().count()));
    }
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    (!is_valid).then(|| format!("name: {name:?} is not valid; accepted: lower-case letters a-z, digits and '-'"))
}

fn waiver_problems(drill: &Drill) -> Vec<String> {
    let refused = drill.expect.waive.iter().filter(|id| !WAIVABLE.contains(&id.as_str()));
    refused.map(|id| format!("expect.waive: {id:?} cannot be waived; accepted: {}", WAIVABLE.join(", "))).collect()
}

/// Finds what is wrong with each fault by itself. The lines for a later fault begin with its time.
fn fault_problems(drill: &Drill) -> Vec<String> {
    let mut problems = Vec::new();
    for (index, step) in drill.schedule().iter().enumerate() {
        let Action::Fault { fault, target, hold, .. } = &step.action else { continue };
        let mut of_fault = fault.problems(target);
        if drill.watches_etcd() {
            of_fault.extend(hold_problem(fault, target, hold));
            of_fault.extend(stall_problem(fault, target));
        }
        let is_first = index == 0 && drill.first_fault().is_some();
        if is_first {
            problems.extend(of_fault);
            continue;
        }
        // One needs a preparation before the baseline, and the other divides the history into two.
        if matches!(fault, Fault::FillQuota { .. } | Fault::Restore {}) {
            of_fault.push("fault: this type can only be the first fault".to_owned());
        }
        problems.extend(of_fault.iter().map(|problem| format!("then at {}: {problem}", step.at)));
    }
    problems
}

/// Refuses a stall before the power cut of an etcd member. etcd would elect a new leader during the stall.
fn stall_problem(fault: &Fault, target: &FaultTarget) -> Option<String> {
    (fault.stall_ms() > 0 && !hits_workers(target)).then(|| {
        "fault.stall_ms: a drill that judges etcd cuts its power without a stall; use stall-disk, and then power-off".to_owned()
    })
}

/// Refuses an incomplete first fault. A drill that judges etcd must have one, because its expectations describe that fault.
fn first_fault_problem(drill: &Drill) -> Option<String> {
    let keys = [("fault", drill.fault.is_some()), ("target", drill.target.is_some()), ("hold", drill.hold.is_some())];
    let missing: Vec<&str> = keys.iter().filter(|(_, is_set)| !is_set).map(|(key, _)| *key).collect();
    match missing.len() {
        0 => None,
        3 => (drill.watches_etcd() && drill.backup.is_none()).then(|| {
            "missing fault, target and hold; only a drill that judges nothing but an application can omit them".to_owned()
        }),
        _ => Some(format!("missing {}; the first fault needs fault, target and hold", missing.join(" and "))),
    }
}

/// Refuses rounds in a drill that is not a single fault on an application.
fn rounds_problem(drill: &Drill) -> Option<String> {
    let problem = match drill.rounds {
        1 => return None,
        rounds if !(1..=MAX_ROUNDS).contains(&rounds) => &format!("{rounds} is out of range; accepted: 1 to {MAX_ROUNDS}"),
        _ if drill.backup.is_some() => "a run restores only one backup; use drill run --repeat",
        _ if !drill.then.is_empty() => "only a single fault can be repeated; remove [[then]], or use drill run --repeat",
        _ if drill.fault.is_none() => "there is no fault to repeat",
        _ if drill.watches_etcd() => "a drill that judges etcd has only one; use drill run --repeat",
        _ => return None,
    };
    Some(format!("rounds: {problem}"))
}

/// Refuses `pod-taking-writes` without a client, and `each-data-node` where rounds are not possible or would destroy every copy.
fn data_target_problem(drill: &Drill) -> Option<String> {
    if drill.client.is_none() && drill.faults().any(|(_, target)| *target == FaultTarget::PodTakingWrites) {
        return Some("target: pod-taking-writes needs a [client]".to_owned());
    }
    let conflict = if !drill.then.is_empty() {
        "[[then]]"
    } else if drill.watches_application() && drill.watches_etcd() {
        "a drill that judges etcd"
    } else if drill.fault.as_ref().is_some_and(Fault::loses_volumes) {
        "lose-volume, because a replica may be ready before it has copied the data again"
    } else {
        return None;
    };
    let (fault, _) = drill.faults().find(|(_, target)| **target == FaultTarget::EachDataNode)?;
    let of_writes = if drill.client.is_some() { "\"pod-taking-writes\", " } else { "" };
    let others = if fault.hits_nodes() {
        "{ node-of = \"SELECTOR\" } or \"all-workers\""
    } else {
        "{ pod = \"NAME\" } or { pods = \"SELECTOR\" }"
    };
    Some(format!("target: each-data-node repeats the fault, which does not work with {conflict}; use {of_writes}{others}"))
}

/// Finds minimum sizes that no cluster can reach.
fn size_problems(drill: &Drill) -> Vec<String> {
    let asked = [
        ("min_members", drill.min_members, MAX_ETCD),
        ("min_control_planes", drill.min_control_planes, MAX_ETCD),
        ("min_workers", drill.min_workers, MAX_WORKERS),
    ];
    let beyond = asked.into_iter().filter(|(_, least, most)| least > most);
    beyond.map(|(field, least, most)| format!("{field}: a cluster cannot have {least}; accepted: up to {most}")).collect()
}

/// Finds loads that measure nothing useful.
fn load_problems(drill: &Drill) -> Vec<String> {
    let mut problems = Vec::new();
    let interval = drill.load.interval_ms;
    let accepted = format!("accepted: {MIN_INTERVAL_MS} to {MAX_INTERVAL_MS}");
    if interval < MIN_INTERVAL_MS {
        problems
            .push(format!("load.interval_ms: {interval} is too short, the load itself would slow down the cluster; {accepted}"));
    }
    if interval > MAX_INTERVAL_MS {
        problems.push(format!("load.interval_ms: {interval} is too long, the baseline needs at least 20 writes; {accepted}"));
    }
    if matches!(drill.fault, Some(Fault::Restore {})) && drill.load.keys != Keys::Append {
        problems.push(
            "load.keys: a restore deletes the history of keys, so each write needs its own key; accepted with this fault: append"
                .to_owned(),
        );
    }
    problems
}

/// Refuses a fault that ends before a status sample can confirm it. The script for a typical target shows whether it needs one.
fn hold_problem(fault: &Fault, target: &FaultTarget, hold: &DurationExpr) -> Option<String> {
    let hits_members = target.is_members() || target.is_host() || *target == FaultTarget::Everything;
    let nodes = match target {
        FaultTarget::Node(node) => [node.clone()],
        _ => [if hits_members { NodeName::controller(0) } else { NodeName::worker(0) }],
    };
    let timing = Timing::native();
    let claims = script(fault, &nodes, &nodes, &timing, "").claims;
    let sampled = claims.iter().any(|claim| matches!(claim, Claim::Silent { .. } | Claim::Alarm { .. }));
    (sampled && hold.of(&timing) < MIN_HOLD).then(|| {
        let least = MIN_HOLD.as_secs_f64();
        format!("hold: {hold} is too short to confirm the fault; accepted: at least {least} s, for example 1 election")
    })
}

/// Finds expectations that the drill cannot check, because it does not probe the API, or because its target has no lease or no
/// pods.
fn gate_problems(drill: &Drill) -> Vec<String> {
    let Some(target) = &drill.target else { return Vec::new() };
    let expect = &drill.expect;
    let mut problems = Vec::new();
    let needs_api = [
        ("api_gap", expect.api_gap.is_some()),
        ("takeover", expect.takeover.is_some()),
        ("not_ready", expect.not_ready.is_some()),
        ("pods", expect.pods.is_some()),
    ];
    for (gate, _) in needs_api.iter().filter(|(_, is_set)| *is_set && !drill.load.api) {
        problems.push(format!("expect.{gate}: this needs load.api = true, otherwise the API is not probed"));
    }
    if expect.takeover.is_some() && target.lease().is_none() {
        problems.push(
            "expect.takeover: the target does not hold a lease; accepted with target controller-manager-holder, scheduler-holder, \
             load-balancer-holder"
                .to_owned(),
        );
    }
    if expect.not_ready.is_some() && !hits_workers(target) {
        problems
            .push("expect.not_ready: only workers are Kubernetes nodes; accepted with target worker, busiest-worker, load-balancer-holder".to_owned());
    }
    if expect.pods.is_some() && !hits_workers(target) && *target != FaultTarget::Everything {
        problems.push(
            "expect.pods: only workers run pods; accepted with target worker, busiest-worker, load-balancer-holder, everything"
                .to_owned(),
        );
    }
    problems
}

fn hits_workers(target: &FaultTarget) -> bool {
    target.is_worker()
        || matches!(target, FaultTarget::NodeOf(_) | FaultTarget::Replicas { .. } | FaultTarget::AllWorkers)
        || target.needs_drill()
        || matches!(target, FaultTarget::Node(node) if node.role() == Role::Worker)
}

/// Refuses to expect an alarm that the fault does not raise.
fn alarm_problem(drill: &Drill) -> Option<String> {
    let alarm = drill.expect.alarm.as_deref()?;
    let raised = alarm == "NOSPACE" && matches!(drill.fault, Some(Fault::FillQuota { .. }));
    (!raised).then(|| format!("expect.alarm: this fault does not raise {alarm:?}; accepted with fault fill-quota: NOSPACE"))
}

/// Refuses a time window that ends before it begins.
fn window_problem(drill: &Drill) -> Option<String> {
    let (earliest, latest) = drill.expect.not_ready.as_ref()?;
    let timing = Timing::native();
    (latest.of(&timing) <= earliest.of(&timing)).then(|| {
        let accepted = r#"the earliest time, then the latest, for example ["0.8 grace", "1 grace + 10 s"]"#;
        format!("expect.not_ready: {latest} is not later than {earliest}; accepted: {accepted}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::catalogue::find;
    use ktcw_fault::kinds::fill_quota::ensure_fill_fits;
    use ktcw_fault::model::target::NoTarget;

    fn changed(name: &str, change: impl FnOnce(&mut Drill)) -> String {
        let mut drill = find(name).expect("there");
        change(&mut drill);
        problems(&drill).join("; ")
    }

    #[test]
    fn targets_that_do_not_fit_the_fault_are_refused() {
        use FaultTarget::*;
        let mut messages = Vec::new();
        for (name, target) in [
            ("disaster-restore", Leader),
            ("disaster-restore", Majority),
            ("full-quota", Follower),
            ("replace-member", Majority),
            ("replace-member", AllMembers),
            ("move-leader", Follower),
            ("leader-flap", AllMembers),
            ("split-all", Leader),
            ("isolate-leader", Worker),
            ("leader-kill", Everything),
            ("leader-kill", Worker),
            ("apiserver-kill", Worker),
            ("kubelet-stop", Leader),
        ] {
            let message = changed(name, |drill| {
                drill.target = Some(target.clone());
                drill.expect.takeover = None;
                drill.expect.not_ready = None;
            });
            assert!(message.contains("target: "), "{name} on {}: {message:?}", target.as_str());
            messages.push(format!("{name} on {}: {message}", target.as_str()));
        }
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn other_targets_that_fit_the_fault_are_accepted() {
        use FaultTarget::*;
        assert_eq!(changed("replace-member", |drill| drill.target = Some(Leader)), "");
        assert_eq!(changed("leader-kill", |drill| drill.target = Some(VipHolder)), "");
        assert_eq!(changed("leader-kill", |drill| drill.target = Some(Minority)), "");
    }

    #[test]
    fn faults_without_effect_or_out_of_range_are_refused() {
        let slow = |delay_ms, jitter_ms, loss_percent| Fault::Slow { delay_ms, jitter_ms, loss_percent };
        let skew = |seconds| Fault::SkewClock { seconds };
        let fill = |room_mib| Fault::FillQuota { room_mib };
        let mut messages = Vec::new();
        for (name, fault, field) in [
            ("leader-flap", Fault::Flap { times: 0 }, "fault.times"),
            ("slow-link", slow(0, 0, 0), "fault"),
            ("slow-link", slow(0, 20, 5), "fault.jitter_ms"),
            ("slow-link", slow(10, 0, 101), "fault.loss_percent"),
            ("slow-link", slow(0, 0, 100), "fault.loss_percent"),
            ("slow-link", slow(0, 0, 51), "fault.loss_percent"),
            ("slow-link", slow(5001, 0, 0), "fault.delay_ms"),
            ("slow-link", slow(u32::MAX, 0, 0), "fault.delay_ms"),
            ("clock-skew", skew(0), "fault.seconds"),
            ("clock-skew", skew(6), "fault.seconds"),
            ("clock-skew", skew(-6), "fault.seconds"),
            ("full-quota", fill(0), "fault.room_mib"),
            ("slow-disk", Fault::SlowDisk { delay_ms: 0, disk: None }, "fault.delay_ms"),
            ("slow-disk", Fault::SlowDisk { delay_ms: 5001, disk: None }, "fault.delay_ms"),
            ("worker-power-off", Fault::PowerOff { stall_ms: Some(30_001) }, "fault.stall_ms"),
            ("leader-power-off", Fault::PowerOff { stall_ms: Some(1) }, "fault.stall_ms"),
        ] {
            let message = changed(name, |drill| drill.fault = Some(fault.clone()));
            assert!(message.starts_with(&format!("{field}:")), "{fault:?}: {message:?}");
            messages.push(message);
        }
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn faults_at_the_ends_of_their_ranges_are_accepted() {
        let slow = |delay_ms, jitter_ms, loss_percent| Fault::Slow { delay_ms, jitter_ms, loss_percent };
        let skew = |seconds| Fault::SkewClock { seconds };
        let fill = |room_mib| Fault::FillQuota { room_mib };
        let fine = [
            ("leader-flap", Fault::Flap { times: 1 }),
            ("slow-link", slow(20, 20, 0)),
            ("slow-link", slow(0, 0, 50)),
            ("slow-link", slow(5000, 5000, 50)),
            ("clock-skew", skew(7)),
            ("clock-skew", skew(i32::MIN)),
            ("full-quota", fill(1)),
            ("full-quota", fill(256)),
        ];
        for (name, fault) in fine {
            assert_eq!(changed(name, |drill| drill.fault = Some(fault.clone())), "", "{fault:?}");
        }
    }

    /// By default, a member's disk has 2 GiB and etcd's quota is 1638 MiB.
    #[test]
    fn the_database_is_not_filled_beyond_the_disk() {
        let mut messages = Vec::new();
        for room_mib in [257, 4096, u32::MAX] {
            let message = changed("full-quota", |drill| drill.fault = Some(Fault::FillQuota { room_mib }));
            assert!(message.starts_with("fault.room_mib:"), "{message:?}");
            messages.push(message);
        }
        let judged = |room_mib, held_mib: i64, quota_mib| {
            let fault = Fault::FillQuota { room_mib };
            ensure_fill_fits("full-quota", &fault, held_mib << 20, quota_mib)
        };
        // With a quota of 1638 MiB, the database and the log of the new writes may use 659 MiB each.
        for (room, held, quota) in [(16, 20, 1638), (256, 403, 1638), (16, 643, 1638), (16, 20, 819), (229, 20, 819)] {
            assert_eq!(judged(room, held, quota), Ok(()), "{room} MiB on {held} of {quota}");
        }
        for (room, held, quota) in
            [(256, 404, 1638), (16, 644, 1638), (230, 20, 819), (1, 0, 0), (256, i64::from(u32::MAX), 1638)]
        {
            let error = judged(room, held, quota).expect_err("too much");
            assert!(matches!(error, NoTarget::InsufficientSpace { room: added, .. } if added == room), "{error}");
        }
        for (room, held, most) in [(256, 404, 255), (16, 700, 0)] {
            let error = judged(room, held, 1638).expect_err("too much");
            assert!(matches!(error, NoTarget::InsufficientSpace { max_addable, .. } if max_addable == most), "{error}");
            messages.push(error.to_string());
        }
        insta::assert_snapshot!(messages.join("\n"));
        assert_eq!(ensure_fill_fits("leader-freeze", &Fault::Freeze {}, i64::MAX, 0), Ok(()), "other faults write very little");
    }

    #[test]
    fn loads_that_measure_nothing_useful_are_refused() {
        let mut messages = Vec::new();
        for interval_ms in [0, 4, 1001, u32::MAX] {
            let message = changed("leader-kill", |drill| drill.load.interval_ms = interval_ms);
            assert!(message.starts_with("load.interval_ms:"), "{message:?}");
            messages.push(message);
        }
        for interval_ms in [5, 1000] {
            assert_eq!(changed("leader-kill", |drill| drill.load.interval_ms = interval_ms), "");
        }
        let message = changed("disaster-restore", |drill| drill.load.keys = Keys::Registers);
        assert!(message.starts_with("load.keys:"), "{message:?}");
        messages.push(message);
        insta::assert_snapshot!(messages.join("\n"));
        assert_eq!(changed("leader-kill", |drill| drill.load.keys = Keys::Append), "");
    }

    fn held(name: &str, hold: &str) -> String {
        changed(name, |drill| drill.hold = Some(hold.parse().expect("a bound")))
    }

    #[test]
    fn a_fault_that_is_too_short_to_be_confirmed_is_refused() {
        for name in ["leader-kill", "leader-pause", "leader-freeze", "blackout", "quorum-loss", "cert-expiry", "full-quota"] {
            for hold in ["0 s", "499 ms", "1 latency", "0 grace"] {
                let hold: DurationExpr = hold.parse().expect("a bound");
                let message = held(name, &hold.to_string());
                assert!(message.starts_with("hold:") && message.contains(&hold.to_string()), "{message:?}");
            }
            for hold in ["500 ms", "0.5 election", "5 heartbeat"] {
                assert_eq!(held(name, hold), "", "{name} for {hold}");
            }
        }
        insta::assert_snapshot!(held("leader-kill", "499 ms"));
    }

    #[test]
    fn a_fault_that_needs_no_status_sample_may_end_at_once() {
        for name in
            ["move-leader", "rolling-restart", "leader-flap", "clock-skew", "stalled-disk", "worker-power-off", "kubelet-stop"]
        {
            assert_eq!(held(name, "0 s"), "", "{name}");
        }
        assert_eq!(changed("apiserver-kill", |drill| drill.hold = Some(DurationExpr::seconds(0.0))), "");
    }

    /// The name becomes part of file names.
    #[test]
    fn long_and_empty_names_are_refused() {
        assert_eq!(changed("leader-kill", |drill| drill.name = "a".repeat(63)), "");
        let messages = ["a".repeat(64), String::new()].map(|name| changed("leader-kill", |drill| drill.name = name));
        assert!(messages.iter().all(|message| message.starts_with("name:")), "{messages:?}");
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn expectations_that_cannot_be_checked_are_refused() {
        let not_ready = Some(("1 s".parse().expect("a bound"), "2 s".parse().expect("a bound")));
        let rows: [(&[&str], String); 5] = [
            (&["expect.api_gap"], changed("leader-kill", |drill| drill.expect.api_gap = "1 ms".parse().ok())),
            (&["expect.takeover"], changed("lease-holder-kill", |drill| drill.load.api = false)),
            (&["expect.not_ready", "expect.pods"], changed("kubelet-stop", |drill| drill.load.api = false)),
            (&["expect.takeover"], changed("lease-holder-kill", |drill| drill.target = Some(FaultTarget::VipHolder))),
            (&["expect.not_ready"], changed("apiserver-kill", |drill| drill.expect.not_ready = not_ready)),
        ];
        for (fields, message) in &rows {
            assert!(fields.iter().all(|field| message.contains(*field)), "{fields:?}: {message:?}");
        }
        insta::assert_snapshot!(rows.map(|(_, message)| message).join("\n"));
    }
}
