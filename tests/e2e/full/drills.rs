//! Runs every drill in the catalogue, and checks that faults end even after the program was killed. The tables are saved in
//! `target/bench`.

use crate::drill_runs::{drilled, in_figures};
use crate::evidence::Remove;
use crate::kernel_crashes::{crashed_in, crashes_during, excuse, healthy};
use crate::rig::{ALL_ADDONS, Rig, eventually, keep, libvirt_names, step, virsh};
use crate::running_drill::{CONTROLLERS, RunningDrill, on, residue};
use ktcw_drill::run::options::HOLDING;
use serde_json::{Deserializer, Value, json};
use std::time::Duration;

/// Drills whose fault a timer in the guest undoes: a stopped unit, a paused unit, nftables rules, a netem qdisc, a stalled disk, a
/// skewed clock and an expired certificate.
const UNDONE_BY_TIMERS: [&str; 7] =
    ["leader-stop", "leader-pause", "isolate-leader", "slow-link", "stalled-disk", "clock-skew", "cert-expiry"];
/// Faults inside the guests that `down` must cope with: a stalled disk and nftables rules. `UNDONE_BY_THE_HOST` has the others.
const GUEST_FAULTS: [&str; 2] = ["stalled-disk", "isolate-leader"];
/// Drills that suspend or power off a VM, which only the host can undo.
const UNDONE_BY_THE_HOST: [&str; 2] = ["leader-freeze", "leader-power-off"];
const THREE_MEMBERS: &[&str] = &["--etcd", "3", "--workers", "0"];

#[test]
fn every_drill_of_the_catalogue_passes() {
    let rig = Rig::native("catalogue");
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "3", "--workers", "2", ALL_ADDONS]).exits(0);
    healthy(&rig);
    let (ran, crashes) = crashes_during(&rig, || rig.run(&["drill", "run", "all", "--seed", "11", "--format", "json"]));
    keep("drill-run-all.json", &ran.out);
    // If the series has ended early, a line with the error follows. The table below says more than that line.
    let series: Value = Deserializer::from_str(&ran.out).into_iter().next().expect("output").expect("JSON");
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
        // `full::hosts` runs the drills that need several hosts.
        if run["result"] == "pass" || (run["result"].is_null() && name.starts_with("host-")) {
            continue;
        }
        // A crash excuses only the run in which it happened.
        match excuse(run, crashed_in(run, &runs[i + 1..], &crashes)) {
            Some(_) => again.push(name),
            None => failed.push(name),
        }
    }
    keep("drill-run-all.txt", &table);
    assert_eq!(failed, Vec::<&str>::new(), "{table}\n{}", ran.err);
    let catalogue = ktcw_drill::file::catalogue::built_in().expect("the catalogue");
    assert_eq!(runs.len(), catalogue.len(), "every drill must run: {table}\n{}", ran.err);
    again.iter().for_each(|name| step(&format!("retried: {}", drilled(&rig, name))));
    assert_eq!(rig.repair(), Vec::<String>::new());
    assert_eq!(residue(&rig), Vec::<String>::new());
    rig.verifies();
}

/// The program is killed and no command repairs the fault: timers in the guests do.
#[test]
fn guest_timers_repair_a_killed_drill() {
    let rig = Rig::native("timers");
    let _guard = Remove(&rig);
    rig.up(THREE_MEMBERS).exits(0);
    for name in UNDONE_BY_TIMERS {
        healthy(&rig);
        RunningDrill::at(&rig, name, HOLDING, 1).end("KILL");
        // The timers and their files count as leftovers until the timers have fired.
        let left = || CONTROLLERS.iter().flat_map(|node| on(&rig, node)).collect::<Vec<String>>();
        assert!(!left().is_empty(), "the fault of {name} must be active");
        let took = eventually("the guests have repaired themselves", Duration::from_secs(240), || left().is_empty());
        step(&format!("{name}: repaired by timers after {:.0} s", took.as_secs_f64()));
        rig.run(&["fault", "repair"]).exits(0).mentions(name);
    }
    healthy(&rig);
}

/// The same for faults that no guest can undo: the drill's watchdog outlives the killed program and repairs them.
#[test]
fn the_watchdog_repairs_a_killed_drill() {
    let rig = Rig::native("watched");
    let _guard = Remove(&rig);
    rig.up(THREE_MEMBERS).exits(0);
    // A VM that was powered off must boot before its fault counts as repaired.
    let timeout = Duration::from_secs(120);
    for name in UNDONE_BY_THE_HOST {
        healthy(&rig);
        RunningDrill::at(&rig, name, HOLDING, 1).end("KILL");
        let running = || virsh(&["list", "--state-running", "--name"]).exits(0).out.split_whitespace().count();
        assert_eq!(running(), 2, "the fault of {name} must be active");
        let took = eventually("all VMs run again", Duration::from_secs(240), || running() == 3);
        step(&format!("{name}: repaired by the watchdog after {:.0} s", took.as_secs_f64()));
        healthy(&rig);
        // Once the VMs run again, the watchdog cleans up clocks and keys, and it holds the cluster's lock until it is done. The
        // first `fault repair` that gets the lock must find nothing: anything it repairs is something the watchdog missed.
        let mut repair = rig.run_json(&["fault", "repair"]);
        eventually("the watchdog has exited", timeout, || {
            if repair.code == 75 {
                repair = rig.run_json(&["fault", "repair"]);
            }
            repair.code != 75
        });
        assert_eq!(repair.exits(0).json()["repaired"], json!([]), "{name}");
        assert_eq!(residue(&rig), Vec::<String>::new(), "{name}");
    }
}

#[test]
fn down_removes_a_cluster_with_an_active_fault() {
    let before = libvirt_names();
    for name in UNDONE_BY_THE_HOST.into_iter().chain(GUEST_FAULTS) {
        let rig = Rig::native("downed");
        let _guard = Remove(&rig);
        rig.up(THREE_MEMBERS).exits(0);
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
    rig.up(THREE_MEMBERS).exits(0);
    healthy(&rig);
    let ran = rig.run(&["drill", "run", "leader-kill", "--repeat", "5", "--seed", "7", "--format", "json"]);
    keep("leader-kill-vm.json", &ran.out);
    let series = ran.json();
    let runs = series["runs"].as_array().expect("runs");
    assert_eq!(runs.len(), 5);
    step(&format!("write gap, µs: {}", series["series"][0]["write_gap"]));
    assert_eq!(series["series"][0]["passed"], 5, "{series}");
    ran.exits(0);

    let name = series["runs"][4]["run"].as_str().expect("a name").to_owned();
    rig.run(&["drill", "report", &name]).exits(0).mentions("leader-kill");
    let page = rig.run(&["drill", "report", &name, "--html"]).exits(0).out;
    let html = std::fs::read_to_string(page.trim()).expect("the page");
    assert!(html.contains("<svg") && !html.contains("http://"), "the page must be self-contained");
    keep("leader-kill-vm.html", &html);
    let other = series["runs"][0]["run"].as_str().expect("a name").to_owned();
    rig.run(&["drill", "report", "--compare", &other, &name]).exits(0).mentions("leader-kill");
    rig.run(&["drill", "report", "nothing"]).exits(2).mentions(&name);

    step("the JSON report matches the schema");
    let schema = rig.run(&["drill", "report", "--schema"]).exits(0).json();
    let report = rig.run(&["drill", "report", &name, "--format", "json"]).exits(0).json();
    assert_eq!(report["judgement"]["result"], "pass");
    let validator = jsonschema::validator_for(&schema).expect("a schema");
    let wrong: Vec<String> = validator.iter_errors(&report).take(5).map(|error| error.to_string()).collect();
    assert_eq!(wrong, Vec::<String>::new());

    step("a time limit that no run can meet fails the drill");
    rig.run(&["drill", "run", "leader-kill", "--gate", "write_gap=1 ms"]).exits(3);
    a_drill_from_a_file(&rig);
}

/// Starts a custom drill the way a user would: prints one from the catalogue as TOML, which renames it, and runs that file.
fn a_drill_from_a_file(rig: &Rig) {
    step("a drill from a file");
    let own = rig.run(&["drill", "list", "move-leader", "--toml"]).exits(0).out;
    let file = tempfile::Builder::new().suffix(".toml").tempfile().expect("a file");
    std::fs::write(file.path(), own).expect("written");
    step(&drilled(rig, file.path().to_str().expect("a path")));
    let report = rig.run_json(&["drill", "report", "my-move-leader"]).exits(0).mentions("my-move-leader").json();
    assert_eq!(report["judgement"]["result"], "pass");
}
