//! Every lab is valid, its scripts parse, and all errors of a file are reported together.

use super::*;
use crate::format::{LabFault, RunOn, Solved};
use crate::templates::Placeholders;
use crate::validate::{controllers_hit, min_cluster_size};
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::plan::{Accel, samples};
use ktcw_model::spec::NodeName;
use std::io::Write as _;
use std::process::{Command, Stdio};

fn built_in() -> Vec<Lab> {
    labs(None).expect("the built-in labs are whole")
}

#[test]
fn every_lab_file_is_built_in_and_has_enough_hints_steps_and_checks() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../labs");
    let mut files: Vec<String> = std::fs::read_dir(directory)
        .expect("labs/")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    files.sort();
    let mut known: Vec<String> = BUILT_IN.iter().map(|(file, _)| (*file).to_owned()).collect();
    known.sort();
    assert_eq!(files, known);
    for (lab, (file, _)) in built_in().iter().zip(BUILT_IN) {
        assert_eq!(format!("{}.toml", lab.name), *file);
        assert!(lab.hints.len() >= 3, "{}: hints lead there step by step", lab.name);
        assert!(lab.solution.len() >= 2, "{}: the solution begins with looking", lab.name);
        assert!(lab.checks.len() >= 3 || !lab.trials.is_empty(), "{}: there is credit for a part", lab.name);
        assert!(lab.topic.is_some() != lab.is_lesson(), "{}: the list has a place for it", lab.name);
        assert!(lab.debrief.is_some() && lab.shop.is_some(), "{}: it has customers, and a debrief", lab.name);
    }
}

/// Faults of drills are left out because their tables, keys and files are named after ktcw-vm.
#[test]
fn nothing_that_a_learner_can_see_names_the_lab_or_its_cause() {
    const CAUSES: &[&str] = &[
        "webhook",
        "finalizer",
        "quota",
        "probe",
        "budget",
        "memory",
        "secret",
        "runtime",
        "selector",
        "DNS",
        "emptyDir",
        "quorum",
        "kubeconfig",
        "kube-proxy",
        "clock",
        "upgrade",
        "disk",
        "space",
        "firewall",
        "certificate",
        "enabled",
        "peer",
        "database",
    ];
    for lab in built_in().into_iter().filter(|lab| !lab.is_lesson()) {
        let symptoms = lab.checks.iter().filter_map(|check| check.symptom.as_ref());
        for text in symptoms.chain([&lab.story]).chain(lab.trials.iter().map(|trial| &trial.what)) {
            let text = text.replace("namespace", "");
            assert_eq!(CAUSES.iter().find(|cause| text.contains(*cause)), None, "{}: {text}", lab.name);
        }
        for fault in &lab.faults {
            let script = fault.run.clone().unwrap_or_default();
            assert!(fault.drill.is_none() && !script.contains(&lab.name) && !script.contains("ktcw"), "{}: {script}", lab.name);
        }
    }
}

#[test]
fn a_variant_has_only_its_own_parts_and_its_sentence() {
    let lab = named("scheduler-kubeconfig");
    let port = lab.in_variant(Some("port"));
    let text = toml::to_string(&port).expect("prints");
    assert!(text.contains("6434") && !text.contains("authority") && !text.contains("{variant}"), "{text}");
    assert_eq!(port.in_variant(Some("port")), port, "a retry starts from the stored lab");
}

#[test]
fn mistakes_in_variants_trials_and_variables_are_explained() {
    let lab = || named("unit-not-enabled");
    let with = |change: fn(&mut Lab)| {
        let mut lab = lab();
        change(&mut lab);
        problems(&lab).join("\n")
    };
    assert_eq!(with(|lab| lab.faults[0].remember = Some("OLD_1".to_owned())), "");
    assert_eq!(with(|lab| lab.faults.clear()), "", "a lab with a trial needs no fault");
    let messages = [
        with(|lab| lab.faults[0].variant = Some("typo".to_owned())),
        with(|lab| lab.solution.retain(|step| step.variant.as_deref() == Some("kubelet"))),
        with(|lab| lab.faults[0].remember = Some("A; reboot".to_owned())),
        with(|lab| lab.faults[0].remember = Some("HIT_IP".to_owned())),
        with(|lab| lab.trials[0].recover = 0),
        with(|lab| lab.trials[0].max_outage = Some(5)),
        with(|lab| lab.trials[0].target = FaultTarget::EachDataNode),
        with(|lab| lab.solved_by = vec![crate::format::Cheat::DeleteShop]),
    ];
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn every_lab_satisfies_the_schema() {
    let schema = schema().to_value();
    let validator = jsonschema::validator_for(&schema).expect("a schema");
    for (file, text) in BUILT_IN {
        let value: serde_json::Value = serde_json::to_value(toml::from_str::<toml::Value>(text).expect("TOML")).expect("JSON");
        let errors: Vec<String> = validator.iter_errors(&value).map(|error| error.to_string()).collect();
        assert_eq!(errors, Vec::<String>::new(), "{file}");
    }
    let mut broken = serde_json::to_value(&built_in()[0]).expect("JSON");
    broken["level"] = "guru".into();
    assert!(!validator.is_valid(&broken));
}

/// Checks the scripts as they are sent, including their preamble: always with `bash -n`, and with shellcheck if it is installed.
#[test]
fn every_script_is_valid_bash() {
    let plan = samples::plan("ktcw", 3, 1, Accel::Tcg);
    let placeholders = Placeholders { plan: &plan, hit: &[NodeName::controller(1)] };
    let node = plan.node(&NodeName::controller(1));
    let checker = Command::new("shellcheck").arg("--version").output().is_ok();
    for lab in built_in() {
        let faults = lab.faults.iter().filter_map(|step| step.run.as_ref());
        for body in faults.chain(lab.checks.iter().map(|check| &check.run)).chain(lab.cleanups.iter().map(|cleanup| &cleanup.run))
        {
            let script = placeholders.script(node, jiff::Timestamp::UNIX_EPOCH, body);
            let parsed = Command::new("bash").args(["-n", "-c", &script]).output().expect("bash");
            assert!(parsed.status.success(), "{}: {body}", lab.name);
            if !checker {
                continue;
            }
            // Only warnings and errors count: lists of VM names are split into words on purpose.
            let mut check = Command::new("shellcheck")
                .args(["--shell=bash", "--severity=warning", "-"])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .expect("shellcheck");
            check.stdin.take().expect("piped").write_all(script.as_bytes()).expect("written");
            let message = check.wait_with_output().expect("ended");
            assert!(message.status.success(), "{}: {body}\n{}", lab.name, String::from_utf8_lossy(&message.stdout));
        }
    }
}

/// Whether a lab's check passes locally, after `change` has replaced the VM's files or commands with stubs.
fn passes(lab: &str, what: &str, change: impl Fn(&str) -> String) -> bool {
    let lab = named(lab);
    let check = lab.checks.iter().find(|check| check.what.contains(what)).expect("a check");
    script_succeeds(&change(&check.run))
}

fn named(lab: &str) -> Lab {
    built_in().into_iter().find(|known| known.name == lab).expect("built in")
}

fn script_succeeds(body: &str) -> bool {
    let plan = samples::plan("ktcw", 3, 1, Accel::Tcg);
    let placeholders = Placeholders { plan: &plan, hit: &[NodeName::worker(0)] };
    let script = placeholders.script(plan.node(&NodeName::worker(0)), jiff::Timestamp::now(), body);
    Command::new("bash").env("KTCW_TIME_DILATION", "1").args(["-c", &script]).output().expect("bash").status.success()
}

#[test]
fn the_next_boot_check_rejects_an_invalid_kube_proxy_mode() {
    let place = tempfile::tempdir().expect("a directory");
    let file = place.path().join("kube-proxy.container");
    let judged = |mode: &str| {
        std::fs::write(&file, format!("  --proxy-mode={mode} \\\n")).expect("written");
        passes("kube-proxy-rules", "next boot", |run| {
            run.replace("/etc/containers/systemd/kube-proxy.container", &file.display().to_string())
        })
    };
    assert!(judged("nftables") && judged("iptables") && !judged("userspace"));
}

#[test]
fn the_lease_check_needs_a_holder_and_a_recent_renewal() {
    let judged = |renewed: &str, holder: &str| {
        let stub = format!("timeout() {{ echo \"$(date -u -d '{renewed}' +%FT%TZ) 15 {holder}\"; }}\n");
        passes("scheduler-kubeconfig", "lease", |run| format!("{stub}{run}"))
    };
    assert!(judged("2 seconds ago", "controller-0"));
    assert!(!judged("2 seconds ago", "") && !judged("1 minute ago", "controller-0"));
}

#[test]
fn the_clock_check_refuses_every_fixed_reference_that_is_still_followed() {
    let place = tempfile::tempdir().expect("a directory");
    let [script, settings] = ["script", "settings"].map(|name| place.path().join(name).display().to_string());
    let on_host = |run: &str| run.replace("/usr/local/sbin/site-time", &script).replace("/etc/site-time.conf", &settings);
    let judged = |runs: bool, command: &str, reference: &str| {
        std::fs::write(&script, command).expect("written");
        std::fs::write(&settings, reference).expect("written");
        passes("clock-skew", "sets the clock back", |run| format!("systemctl() {{ {runs}; }}\n{}", on_host(run)))
    };
    let sets = "  [ \"${offset#-}\" -lt 604800 ] || date -u -s \"@$REFERENCE\"\n";
    let today = format!("REFERENCE={}\n", jiff::Timestamp::now().as_second());
    assert!(!judged(true, sets, &today) && !judged(true, sets, "REFERENCE=\"1\"\n"));
    assert!(judged(false, sets, &today) && judged(true, &format!("  #{sets}"), &today));
    for repaired in ["", "# REFERENCE=1\n", "REFERENCE=$(date +%s)\n", "REFERENCE=$EPOCHSECONDS\n"] {
        assert!(judged(true, sets, repaired), "{repaired}");
    }

    std::fs::write(&settings, &today).expect("written");
    let stopped_but_enabled = |mode: &str| {
        let stub = format!("chmod {mode} {script}\nsystemctl() {{ [ $1 = is-enabled ]; }}\n");
        passes("clock-skew", "sets the clock back", |run| format!("{stub}{}", on_host(run)))
    };
    assert!(!stopped_but_enabled("755") && stopped_but_enabled("644"));
}

/// A recreated cluster has objects of the same names, and eventually reaches higher revisions.
#[test]
fn a_recreated_etcd_cluster_does_not_solve_restore_from_backup() {
    let old = "8d2f4f5e-1f0c-4d7a-9a3b-0123456789ab";
    let has_objects = |uid: &str| {
        let stub = format!("OLD_UID={old}\netcdctl() {{ printf 'k8s\\0*$%s2\\0' {uid}; }}\n");
        passes("restore-from-backup", "objects", |run| format!("{stub}{run}"))
    };
    assert!(has_objects(old) && !has_objects("0d2f4f5e-1f0c-4d7a-9a3b-0123456789ab"));
    let is_ahead = |revision: u64| {
        let stub = format!("OLD_REVISION=2000\netcdctl() {{ echo '\"Revision\" : {revision}'; }}\n");
        passes("restore-from-backup", "go back", |run| format!("{stub}{run}"))
    };
    assert!(is_ahead(1_000_002_000) && !is_ahead(90_000));
}

fn wrong(change: impl FnOnce(&mut Lab)) -> String {
    let mut lab = built_in().swap_remove(0);
    change(&mut lab);
    problems(&lab).join("\n")
}

#[test]
fn all_problems_of_a_lab_are_reported_together() {
    let message = wrong(|lab| {
        lab.name = "My Lab".to_owned();
        lab.minutes = 0;
        lab.hints.clear();
        lab.checks[0].points = 0;
        lab.checks[1].seconds = 999;
        lab.solution.iter_mut().for_each(|step| step.run.clear());
        lab.faults[0].run = None;
        lab.story = " ".to_owned();
    });
    insta::assert_snapshot!(message);
    assert_eq!(wrong(|_| ()), "");
}

/// Otherwise these errors would only appear while the lab starts, or when a user types its solution.
#[test]
fn unknown_certificates_and_placeholders_are_refused() {
    let expired = |lab: &mut Lab, row: &str| {
        lab.faults.truncate(1);
        lab.faults[0] = LabFault {
            run: None,
            drill: None,
            expire: Some(row.to_owned()),
            on: RunOn::Here,
            remember: None,
            ..lab.faults[0].clone()
        };
    };
    let message = wrong(|lab| expired(lab, "nonsense"));
    assert_eq!(wrong(|lab| expired(lab, "etcd-peer")), "");
    let typed = |line: &str| {
        wrong(|lab| {
            lab.solution = vec![Solved {
                why: "why".to_owned(),
                run: vec![line.to_owned()],
                fails: false,
                step: None,
                each: None,
                variant: None,
            }]
        })
    };
    assert_eq!(typed("ktcw-vm ssh {hit} -- \"awk '{print}' a{b,c} ${HOME}\""), "");
    insta::assert_snapshot!([message, typed("ping {hitip}"), typed("ping {ip}")].join("\n"));
}

const CUT: &str = "{ type = \"cut\", shape = \"isolate\" }";

/// The text of a lab that injects this fault of a drill on the leader.
fn with_drill_fault(fault: &str) -> String {
    let rest = r#"name = "mine"
title = "a"
story = "b"
level = "expert"
minutes = 1
needs = { members = 3 }
hit = "leader"
hints = ["c"]
check = [{ what = "d", points = 1, run = "true" }]
solution = [{ why = "e", run = ["true"] }]
"#;
    format!("{rest}[[fault]]\ndoes = \"f\"\ndrill = {fault}\n")
}

#[test]
fn a_drill_fault_needs_a_valid_target() {
    let partition = parse(&with_drill_fault(CUT)).expect("valid");
    let of_worker = problems(&Lab { hit: FaultTarget::Worker, ..partition }).join("\n");
    let ambiguous = wrong(|lab| lab.faults[1].drill = Some(Fault::Freeze {}));
    insta::assert_snapshot!([of_worker, ambiguous].join("\n\n"));
}

/// Targets can be chosen on the smallest cluster that a lab accepts, but not on a smaller one.
#[test]
fn the_smallest_accepted_cluster_has_the_labs_targets() {
    use ktcw_adapters::etcd::Id;
    use ktcw_fault::choose::choose;
    use ktcw_fault::model::view::ClusterView;
    use ktcw_fault::model::view::MemberView;
    use ktcw_fault::model::view::WorkerView;
    let view = |members: u8, workers: u8| ClusterView {
        members: (0..members)
            .map(|i| {
                let node = NodeName::controller(i);
                let id = Id(u64::from(i) + 1);
                MemberView { node, id, leader: i == 0, term: 1, reachable: true, db_bytes: 0 }
            })
            .collect(),
        workers: (0..workers).map(|i| WorkerView { node: NodeName::worker(i), ready: true, pods: 0 }).collect(),
        lease_holders: ["kube-controller-manager", "kube-scheduler"]
            .map(|lease| (lease.to_owned(), NodeName::controller(0)))
            .into(),
        vip_holder: Some(NodeName::controller(0)),
        ..ClusterView::default()
    };
    let base = built_in().into_iter().find(|lab| lab.name == "expired-certificate").expect("built in");
    use FaultTarget::*;
    let of_members = [Leader, Follower, LeaderAndFollower, TwoFollowers, Minority, Majority, AllMembers];
    let of_others = [ControllerManagerHolder, SchedulerHolder, VipHolder, Worker, BusiestWorker, Everything];
    let mut messages = Vec::new();
    for hit in of_members.into_iter().chain(of_others) {
        let Needs { members, workers, .. } = min_cluster_size(&hit);
        // A script instead of a drill fault, because some faults only work with certain targets.
        let of = |members, workers| Lab {
            hit: hit.clone(),
            needs: Needs::nodes(members, workers),
            faults: vec![LabFault { expire: None, run: Some("true".to_owned()), ..base.faults[0].clone() }],
            ..base.clone()
        };
        let draws = |lab: &Lab| choose(&request(lab, Fault::Freeze {}), &view(lab.needs.members, lab.needs.workers), 1).is_ok();
        let enough = of(members, workers);
        let drawn = choose(&request(&enough, Fault::Freeze {}), &view(members, workers), 1).expect("somebody").nodes;
        let controllers = drawn.iter().filter(|node| node.role() == ktcw_model::spec::Role::Controller).count();
        assert_eq!(usize::from(controllers_hit(&hit, members)), controllers, "{}", hit.as_str());
        assert!(problems(&enough).is_empty() && draws(&enough), "{}: {:?}", hit.as_str(), problems(&enough));
        let smaller = [(members > 1).then(|| of(members - 1, workers)), (workers > 0).then(|| of(members, workers - 1))];
        for short in smaller.into_iter().flatten() {
            let found = problems(&short);
            assert!(!draws(&short) && !found.is_empty(), "{}: {found:?}", hit.as_str());
            messages.extend(found);
        }
    }
    messages.push(wrong(|lab| (lab.hit, lab.needs) = (FaultTarget::Follower, Needs::default())));
    insta::assert_snapshot!(messages.join("\n"));
}

/// A check that runs on no VM could never pass.
#[test]
fn a_check_that_runs_on_no_node_is_refused() {
    let on = |on, hit, members, workers| {
        wrong(|lab| {
            (lab.hit, lab.needs) = (hit, Needs::nodes(members, workers));
            lab.checks[0].on = on;
        })
    };
    let checks = [
        on(RunOn::Workers, FaultTarget::Leader, 3, 0),
        on(RunOn::Others, FaultTarget::AllMembers, 3, 0),
        on(RunOn::Others, FaultTarget::Leader, 1, 0),
    ];
    for fine in [
        on(RunOn::Workers, FaultTarget::Leader, 1, 1),
        on(RunOn::Others, FaultTarget::Majority, 3, 0),
        on(RunOn::Others, FaultTarget::Worker, 1, 1),
    ] {
        assert_eq!(fine, "");
    }
    let fault = wrong(|lab| {
        let step = LabFault { on: RunOn::Workers, run: Some("true".to_owned()), ..lab.faults[0].clone() };
        lab.faults.push(LabFault { drill: None, expire: None, ..step });
    });
    insta::assert_snapshot!(format!("{}\n\n{fault}", checks.join("\n\n")));
}

/// Only control plane nodes run an API server, and a cluster may have fewer of them than etcd members.
#[test]
fn scripts_that_use_the_local_api_server_target_a_node_that_has_one() {
    for lab in built_in() {
        let scripts = lab.checks.iter().map(|check| (check.on, &check.run));
        let faults = lab.faults.iter().filter_map(|step| Some((step.on, step.run.as_ref()?)));
        let of_hit = |(on, run): &(RunOn, &String)| {
            *on == RunOn::Hit && (run.contains("kube-apiserver.service") || run.contains("127.0.0.1:6443"))
        };
        assert!(lab.hit == FaultTarget::VipHolder || !scripts.chain(faults).any(|script| of_hit(&script)), "{}", lab.name);
    }
}

/// `restart --no-block` returns while the old process still works, so `lab check` would award points although nothing was repaired.
#[test]
fn a_fault_waits_until_the_process_that_it_restarts_has_stopped() {
    for lab in built_in() {
        for script in lab.faults.iter().filter_map(|step| step.run.as_ref()) {
            assert!(!script.contains("restart --no-block"), "{}: {script}", lab.name);
        }
    }
}

/// A lab may stay open overnight while its VMs are powered off.
#[test]
fn a_member_configured_to_join_still_joins_after_a_reboot() {
    let place = tempfile::tempdir().expect("a directory");
    let at = place.path().display().to_string();
    let file = place.path().join("etcd.container");
    std::fs::write(&file, "Exec=etcd \\\n  --initial-cluster-state=new \\\n").expect("written");
    let fault = named("wrong-peer-url").faults.last().and_then(|step| step.run.clone()).expect("a script");
    let here = fault.replace("/run/containers/systemd", &format!("{at}/run")).replace("/etc/containers/systemd", &at);
    assert!(script_succeeds(&format!("systemctl() {{ :; }}\n{}", here.replace("/var/lib/etcd", &at))));
    let kept = std::fs::read_to_string(&file).expect("there");
    assert_eq!(kept, "Exec=etcd \\\n  --initial-cluster-state=existing \\\n");
}

/// Like a drill file, a lab file must not contain options that have no effect.
#[test]
fn a_drill_fault_refuses_unknown_options() {
    assert!(parse(&with_drill_fault(CUT)).is_ok());
    let message = |fault: &str| parse(&with_drill_fault(fault)).expect_err(fault).to_string();
    let faults = [
        "{ type = \"cut\", shape = \"isolate\", seconds = 3 }",
        "{ type = \"freeze\", seconds = 3 }",
        "{ type = \"fill-quota\", room_mib = 4096 }",
    ];
    insta::assert_snapshot!(faults.map(message).join("\n"));
    // A lab generates no load, so the restore fault's requirement on `load.keys` does not apply.
    let restore = with_drill_fault("{ type = \"restore\" }").replace("hit = \"leader\"", "hit = \"all-members\"");
    assert!(!parse(&restore).is_err_and(|error| error.to_string().contains("load.keys")));
}

#[test]
fn user_labs_are_added_to_the_built_in_ones() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |file: &str, text: &str| std::fs::write(dir.path().join(file), text).expect("written");
    let empty = labs(Some(dir.path())).expect_err("empty").to_string();
    let own = BUILT_IN[0].1.replace("name = \"lost-quorum\"", "name = \"own\"");
    write("own.toml", &own);
    write("notes.txt", "no lab");
    let all = labs(Some(dir.path())).expect("fine");
    assert_eq!((all.len(), all.last().map(|lab| lab.name.as_str())), (built_in().len() + 1, Some("own")));
    write("twice.toml", BUILT_IN[0].1);
    write("typo.toml", &own.replace("points", "pionts"));
    write("bad.toml", "=");
    let invalid = labs(Some(dir.path())).expect_err("three problems").to_string();
    let missing = labs(Some(Path::new("/nonexistent"))).expect_err("no directory").to_string();
    insta::assert_snapshot!([empty, invalid, missing].join("\n").replace(&dir.path().display().to_string(), "DIR"));
}

#[test]
fn mistakes_in_steps_and_add_ons_are_explained() {
    let with = |change: fn(&mut Lab)| {
        let mut lab = named("lesson-scheduler");
        change(&mut lab);
        problems(&lab).join("\n")
    };
    assert_eq!(with(|lab| lab.needs.addons = vec!["metrics".to_owned()]), "");
    let messages = [
        with(|lab| lab.needs.addons = vec!["dashboard".to_owned()]),
        with(|lab| lab.solution[0].step = None),
        with(|lab| lab.checks.retain(|check| check.step != Some(2))),
        with(|lab| lab.solution.iter_mut().for_each(|part| part.step = Some(1))),
    ];
    insta::assert_snapshot!(messages.join("\n"));
}

/// The labs of a directory with one file.
fn with_file(name: &str, text: &str) -> Result<Vec<Lab>, BadLabs> {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join(name), text).expect("written");
    labs(Some(dir.path()))
}

#[test]
fn a_lab_from_windows_has_the_same_scripts() {
    for (lab, (_, text)) in built_in().into_iter().zip(BUILT_IN).take(2) {
        let text = text.replacen(&format!("name = \"{}\"", lab.name), "name = \"mine\"", 1).replace('\n', "\r\n");
        let read = with_file("MINE.TOML", &format!("\u{feff}{text}")).expect("valid").pop();
        assert_eq!(read, Some(Lab { name: "mine".to_owned(), ..lab }));
    }
}

#[test]
fn an_error_names_the_line_of_a_password_but_does_not_show_it() {
    for text in ["[[solution]]\nrun = 'mysql -psesame'", "[[check]]\nrun = \"mysql -psesame -e \\G\""] {
        let error = with_file("mine.toml", text).expect_err(text).to_string();
        assert!(error.contains("mine.toml: line 2, ") && !error.contains("sesame"), "{error}");
    }
}

#[test]
fn only_the_first_problems_are_shown() {
    let lab = Lab { name: "mine".to_owned(), hints: vec![String::new(); 500], ..built_in().swap_remove(0) };
    let BadLabs(lines) = with_file("mine.toml", &toml::to_string(&lab).expect("prints")).expect_err("empty hints");
    assert!(lines.len() == 21 && lines[19].ends_with("hint 20: must not be empty"), "{lines:?}");
}
