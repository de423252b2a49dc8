//! Runs drills for tests on a healthy cluster, and repeats them if the host was too slow to measure anything. `excuses` decides
//! which runs are excused.

use crate::excuses::{Consoles, caused_by_the_host, excuse, failed_required_checks, healthy, reasons};
use crate::rig::{Ran, Rig, mode, step};
use serde_json::Value;

/// How many times to repeat a run that is inconclusive because of the host.
pub const REPEATS: usize = 2;

/// Runs a drill that must pass and returns its table row.
pub fn drilled(rig: &Rig, name: &str, gates: &[&str]) -> String {
    let report = repeated(rig, name, &gate_flags(gates)).pop().expect("it ran").exits(0).json();
    row_of(rig, name, &report)
}

/// Runs a drill on a host that may be too slow to measure anything. In that case every run must report it, and at least one must
/// show the fault, its repair, and that all invariants held.
pub fn tried(rig: &Rig, name: &str, gates: &[&str]) -> String {
    let report = report_of_try(rig, name, &gate_flags(gates));
    match reasons(&report["judgement"]).join("; ") {
        reasons if reasons.is_empty() => row_of(rig, name, &report),
        reasons => format!("{} (its timings are inconclusive on this host: {reasons})", row_of(rig, name, &report)),
    }
}

/// Like `tried`, with any options of `drill run`. Returns the report of the last run.
pub fn report_of_try(rig: &Rig, name: &str, flags: &[&str]) -> Value {
    let mut runs = repeated(rig, name, flags);
    let missing: Vec<Vec<String>> = runs.iter().map(|ran| failed_required_checks(&report_of(ran)["judgement"])).collect();
    let ran = runs.pop().expect("it ran");
    // With a production kernel, slowness has a cause that should be investigated.
    if ran.code == 0 || mode() == "kvm" {
        return ran.exits(0).json();
    }
    let report = ran.exits(4).json();
    let judgement = &report["judgement"];
    let reasons = reasons(judgement);
    assert!(caused_by_the_host(&reasons), "{reasons:?}");
    assert_eq!(judgement["figures"]["checker"], "pass", "{judgement}");
    assert!(missing.iter().any(Vec::is_empty), "no run of {name} passed all required checks; missing in each run: {missing:#?}");
    report
}

fn gate_flags<'a>(gates: &[&'a str]) -> Vec<&'a str> {
    gates.iter().flat_map(|gate| ["--gate", gate]).collect()
}

fn row_of(rig: &Rig, name: &str, report: &Value) -> String {
    let figures = &report["judgement"]["figures"];
    assert_eq!(figures["lost_acknowledged_writes"], 0, "{name}");
    assert_eq!(report["record"]["environment"]["cluster"], rig.cluster);
    in_figures(name, figures)
}

/// Runs a drill and repeats it if the host made the run inconclusive. Returns all runs; the last one counts.
fn repeated(rig: &Rig, name: &str, flags: &[&str]) -> Vec<Ran> {
    let consoles = Consoles::of(rig);
    let mut crashes = consoles.crashes();
    let mut runs = vec![drill(rig, name, flags)];
    for _ in 0..REPEATS {
        let (last, now) = (runs.last().expect("it ran"), consoles.crashes());
        if last.code == 0 {
            break;
        }
        let Some(why) = excuse(&report_of(last)["judgement"], now > crashes) else { break };
        step(&format!("{name}: {why}; retrying"));
        crashes = now;
        runs.push(drill(rig, name, flags));
    }
    runs
}

/// A run's output; a run that exited before the drill started has no report.
fn report_of(ran: &Ran) -> Value {
    serde_json::from_str(&ran.out).unwrap_or_default()
}

/// Formats a run's figures as a table row.
pub fn in_figures(name: &str, figures: &Value) -> String {
    let ms = |value: Option<u64>| value.map_or("–".to_owned(), |us| format!("{} ms", us / 1000));
    let gap = &figures["longest_write_gap"];
    let length = gap["to"].as_u64().zip(gap["from"].as_u64()).map(|(to, from)| to - from);
    format!(
        "{name:24} gap {:>9}, new leader {:>9}, all back {:>9}, lost {}",
        ms(length),
        ms(figures["time_to_new_leader_us"].as_u64()),
        ms(figures["time_to_full_membership_us"].as_u64()),
        figures["lost_acknowledged_writes"]
    )
}

fn drill(rig: &Rig, name: &str, flags: &[&str]) -> Ran {
    healthy(rig);
    rig.run(&[&["drill", "run", name, "--format", "json"], flags].concat())
}
