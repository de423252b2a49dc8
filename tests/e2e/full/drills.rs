//! All drills of the catalogue, a crash in every kind of fault, and faults that end although the program was killed.
//! The tables are kept in `target/bench`.

use crate::drill_runs::{REPEATS, drilled, in_figures};
use crate::emulated::MEMBERS;
use crate::excuses::{crashed_in, crashes_during, excuse, healthy, of_the_host, only_late, reasons};
use crate::killed_drills::{ALL, killed_and_repaired, kinds_without_a_row};
use crate::rig::{Remove, Rig, eventually, keep, libvirt_names, mode, step, virsh};
use crate::running_drill::{CONTROLLERS, RunningDrill, on, residue};
use ktcw_drill::run::options::HOLDING;
use serde_json::json;
use std::time::Duration;

/// Each leaves something that a timer in the guest takes away: a stopped and a paused unit, rules, a queue, a frozen disk, a
/// clock, a certificate.
const TIMED: [&str; 7] =
    ["leader-stop", "leader-pause", "isolate-leader", "slow-link", "stalled-disk", "clock-skew", "cert-expiry"];
/// What `down` meets besides a suspended machine and one without power, which only this computer can undo: a frozen disk, rules.
const IN_FORCE: [&str; 2] = ["stalled-disk", "isolate-leader"];
/// leader-power-off for clusters in which no other API server can take over.
const MEMBER_POWER_OFF: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/member-power-off.toml");

/// Where machines are emulated, under one API server: three would take all of the processors.
fn three_members() -> &'static [&'static str] {
    if mode() == "tcg" { &MEMBERS } else { &["--etcd", "3", "--workers", "0"] }
}

/// A suspended machine, and one without power: drills that fit `three_members`.
fn undone_from_outside() -> [&'static str; 2] {
    ["leader-freeze", if mode() == "tcg" { MEMBER_POWER_OFF } else { "leader-power-off" }]
}

/// What `up` of 3 + 2 takes where machines run at native speed.
const NATIVELY: Duration = Duration::from_secs(45);

#[test]
fn every_drill_of_the_catalogue_passes() {
    let rig = Rig::native("catalogue");
    let _guard = Remove(&rig);
    let slow_host = rig.up(&["--etcd", "3", "--workers", "2"]).exits(0).took > NATIVELY * 3 / 2;
    healthy(&rig);
    let (ran, crashes) = crashes_during(&rig, || rig.run(&["drill", "run", "all", "--seed", "11", "--format", "json"]));
    keep("drill-run-all.json", &ran.out);
    let series = ran.json();
    let runs = series["runs"].as_array().expect("runs");
    let mut table = String::new();
    let (mut again, mut failed) = (Vec::new(), Vec::new());
    for (i, run) in runs.iter().enumerate() {
        let name = run["drill"].as_str().expect("a name");
        let row = format!(
            "{:8} {} {}",
            run["result"].as_str().unwrap_or("not here"),
            in_figures(name, &run["figures"]),
            run["reasons"]
        );
        step(&row);
        table.push_str(&format!("{row}\n"));
        if run["result"] == "pass" {
            continue;
        }
        // A crash excuses the run that it befell, and no other.
        match excuse(run, crashed_in(run, &runs[i + 1..], &crashes)) {
            Some(_) => again.push(name),
            None if slow_host && only_late(run) => again.push(name),
            None => failed.push(name),
        }
    }
    keep("drill-run-all.txt", &table);
    assert_eq!(failed, Vec::<&str>::new(), "{table}\n{}", ran.err);
    let catalogue = ktcw_drill::model::catalogue::built_in().expect("the catalogue");
    assert_eq!(runs.len(), catalogue.len(), "all of them ran: {table}");
    again.iter().for_each(|name| step(&format!("once more, {}", drilled(&rig, name, &[]))));
    assert_eq!(rig.repair(), Vec::<String>::new());
    assert_eq!(residue(&rig), Vec::<String>::new());
    rig.verifies();
}

#[test]
fn killed_in_the_middle_of_any_fault_nothing_is_left() {
    assert_eq!(kinds_without_a_row().into_iter().collect::<Vec<_>>(), Vec::<String>::new(), "every kind of fault is killed");
    let rig = Rig::native("crashes");
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "3", "--workers", "2"]).exits(0);
    let first = std::env::var("KTCW_E2E_ROW").map_or(1, |row| row.parse::<usize>().expect("KTCW_E2E_ROW is a row's number"));
    step(&format!("rows {first} to {} (KTCW_E2E_ROW begins at another)", ALL.len()));
    ALL.iter().skip(first - 1).for_each(|row| killed_and_repaired(&rig, *row));
    rig.verifies();
}

/// The program is killed and no command repairs the fault: timers in the guests do.
#[test]
fn nobody_repairs_and_the_guests_do() {
    let rig = Rig::native("timers");
    let _guard = Remove(&rig);
    rig.up(three_members()).exits(0);
    for name in TIMED {
        healthy(&rig);
        RunningDrill::at(&rig, name, HOLDING, 1).end("KILL");
        // The timers themselves, and what they keep, are there until they have gone off.
        let left = || CONTROLLERS.iter().flat_map(|node| on(&rig, node)).collect::<Vec<String>>();
        assert!(!left().is_empty(), "{name} is in force");
        let took = eventually("the guests have repaired themselves", Duration::from_secs(240), || left().is_empty());
        step(&format!("{name}: repaired by timers after {:.0} s", took.as_secs_f64()));
        rig.run(&["drill", "repair"]).exits(0).mentions(name);
    }
    healthy(&rig);
}

/// The same where no guest can: the watch that the run has set over itself outlives it, and repairs.
#[test]
fn nobody_repairs_and_the_watch_does() {
    let rig = Rig::native("watched");
    let _guard = Remove(&rig);
    rig.up(three_members()).exits(0);
    // A machine that was without power boots before its fault counts as repaired, and an emulated one takes minutes for that.
    let timeout = Duration::from_secs(if mode() == "tcg" { 900 } else { 120 });
    for name in undone_from_outside() {
        healthy(&rig);
        RunningDrill::at(&rig, name, HOLDING, 1).end("KILL");
        let running = || virsh(&["list", "--state-running", "--name"]).exits(0).out.split_whitespace().count();
        assert_eq!(running(), 2, "{name} is in force");
        let took = eventually("all machines run again", Duration::from_secs(240), || running() == 3);
        step(&format!("{name}: repaired by the watch after {:.0} s", took.as_secs_f64()));
        healthy(&rig);
        // It looks after clocks and keys when the machines run again, and the cluster is its own until then.
        // The first repair that is let in must find nothing: it would mend what the watch has missed.
        let mut repair = rig.run_json(&["drill", "repair"]);
        eventually("the watch has ended", timeout, || {
            if repair.code == 75 {
                repair = rig.run_json(&["drill", "repair"]);
            }
            repair.code != 75
        });
        assert_eq!(repair.exits(0).json()["repaired"], json!([]), "{name}");
        assert_eq!(residue(&rig), Vec::<String>::new(), "{name}");
    }
}

#[test]
fn down_takes_whatever_a_killed_drill_has_left() {
    let before = libvirt_names();
    for name in undone_from_outside().into_iter().chain(IN_FORCE) {
        let rig = Rig::native("downed");
        let _guard = Remove(&rig);
        rig.up(three_members()).exits(0);
        healthy(&rig);
        RunningDrill::at(&rig, name, HOLDING, 1).end("KILL");
        let down = rig.run(&["down", "--yes"]).exits(0);
        assert!(!rig.dir().exists(), "{name}");
        assert_eq!(libvirt_names(), before, "{name}");
        step(&format!("{name} killed, then down: {:.0} s", down.took.as_secs_f64()));
    }
}

#[test]
fn leader_kill_passes_five_times_and_its_reports_are_valid() {
    let rig = Rig::native("series");
    let _guard = Remove(&rig);
    rig.up(three_members()).exits(0);
    healthy(&rig);
    let ran = rig.run(&["drill", "run", "leader-kill", "--repeat", "5", "--seed", "7", "--format", "json"]);
    keep("leader-kill-vm.json", &ran.out);
    let series = ran.json();
    let runs = series["runs"].as_array().expect("runs");
    assert_eq!(runs.len(), 5);
    step(&format!("write gap, µs: {}", series["series"][0]["write_gap"]));
    for run in runs.iter().filter(|run| run["result"] != "pass") {
        let reasons = reasons(run);
        assert!(run["result"] == "invalid" && of_the_host(&reasons), "{run}");
        step(&format!("{reasons:?}: once more"));
        step(&drilled(&rig, "leader-kill", &[]));
    }
    assert_eq!(ran.code, if series["series"][0]["passed"] == 5 { 0 } else { 4 });

    let name = series["runs"][4]["run"].as_str().expect("a name").to_owned();
    rig.run(&["drill", "report", &name]).exits(0).mentions("leader-kill");
    let page = rig.run(&["drill", "report", &name, "--html"]).exits(0).out;
    let html = std::fs::read_to_string(page.trim()).expect("the page");
    assert!(html.contains("<svg") && !html.contains("http://"), "one page that needs nothing else");
    keep("leader-kill-vm.html", &html);
    let other = series["runs"][0]["run"].as_str().expect("a name").to_owned();
    rig.run(&["drill", "report", "--compare", &other, &name]).exits(0).mentions("leader-kill");
    rig.run(&["drill", "report", "nothing"]).exits(2).mentions(&name);

    step("its JSON is what the schema says");
    let schema = rig.run(&["drill", "report", "--schema"]).exits(0).json();
    let report = rig.run(&["drill", "report", &name, "--format", "json"]).exits(0).json();
    assert_eq!(report["judgement"]["result"], "pass");
    let validator = jsonschema::validator_for(&schema).expect("a schema");
    let wrong: Vec<String> = validator.iter_errors(&report).take(5).map(|error| error.to_string()).collect();
    assert_eq!(wrong, Vec::<String>::new());

    step("a time limit that no run can meet fails the drill");
    let gated = || rig.run(&["drill", "run", "leader-kill", "--gate", "write_gap=1 ms"]);
    let ran = (0..=REPEATS).map(|_| gated()).find(|ran| ran.code != 4).expect("a run that proves something");
    ran.exits(3);
    a_drill_from_a_file(&rig);
}

/// As a user begins: a drill of the catalogue as it is printed, under another name.
fn a_drill_from_a_file(rig: &Rig) {
    step("a drill from a file");
    let own = rig.run(&["drill", "list", "move-leader", "--toml"]).exits(0).out;
    let file = tempfile::Builder::new().suffix(".toml").tempfile().expect("a file");
    std::fs::write(file.path(), own).expect("written");
    step(&drilled(rig, file.path().to_str().expect("a path"), &[]));
    let report = rig.run_json(&["drill", "report", "my-move-leader"]).exits(0).mentions("my-move-leader").json();
    assert_eq!(report["judgement"]["result"], "pass");
}
