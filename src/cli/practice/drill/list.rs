//! `ktcw-vm drill list`. Needs no cluster, so time limits are shown as formulas.
//! The keys of expected results are those of `drill run --gate`.

use crate::cli::args::{DrillList, Format, Global};
use crate::cli::wrapping::{width, wrap};
use crate::cli::{exit, render};
use ktcw_application::setup::check_files;
use ktcw_engine::OpError;
use ktcw_explore::choose::drills;
use ktcw_fault::model::fault::Fault;
use ktcw_judge::file::application::{Consistency, Recovery};
use ktcw_judge::file::catalogue::schema;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::schedule::{Action, Step};
use ktcw_model::plural::counted;
use serde_json::Value;

const UNITS: &str = "Time limits are multiples of the cluster's timers: election, heartbeat, lease, retry, vip, grace and boot. latency is the \
                     99th percentile of write latency before the fault, at most a tenth of an election timeout.";

/// Describes one drill or all built-in ones, or prints a drill as a file, or prints the schema of drill files.
pub(crate) fn list(global: &Global, args: &DrillList) -> Result<u8, OpError> {
    if args.schema {
        render::print_pretty_json(&schema())?;
        return Ok(exit::OK);
    }
    let drills = drills(args.drill.as_deref().unwrap_or("all"))?;
    if args.toml
        && let [drill] = drills.as_slice()
    {
        render::print(&drill.to_template().map_err(OpError::failed)?);
        return Ok(exit::OK);
    }
    drills.iter().try_for_each(check_files)?;
    match global.format {
        Format::Json => render::print_pretty_json(&drills)?,
        Format::Text => {
            let texts: Vec<String> = drills.iter().map(|drill| text(drill, width())).collect();
            render::print(&texts.join("\n"));
            if drills.iter().any(Drill::watches_etcd) {
                render::print(&format!("\n{}", paragraph("", UNITS.split(' '), width())));
            }
        }
    }
    Ok(exit::OK)
}

/// Describes a drill in lines of at most `width` columns: its title, story, faults and expected results.
fn text(drill: &Drill, width: usize) -> String {
    let is_built_in = !drill.id.is_empty();
    let id = if is_built_in { format!(" ({})", drill.id) } else { String::new() };
    let title = format!("{}{id}: {}", drill.name, drill.title);
    let mut text = paragraph("", title.trim_end_matches(": ").split(' '), width);
    text += &paragraph("    ", drill.story.split_whitespace(), width);
    if let Some((fault, target, hold)) = drill.first_fault() {
        // The story of a built-in drill describes its fault.
        if !is_built_in {
            text += &paragraph("    fault     ", fault_words(drill, fault).split(' '), width);
        }
        text += &paragraph("    target    ", format!("{}, for {hold}{}", word(target), needs(drill)).split(' '), width);
    }
    for Step { at, action } in drill.later_steps() {
        text += &paragraph("    then      ", format!("at {at}: {}", action_words(drill, action)).split(' '), width);
    }
    if let Some(backup) = &drill.backup {
        let (fault, target) = backup.loss();
        let steps = format!("your backup, then {} on {}, then your restore", fault_words(drill, fault), word(target));
        text += &paragraph("    steps     ", steps.split(' '), width);
    }
    // Lines wrap between expectations, not within one.
    text + &paragraph("    expected  ", expectations(drill).join(" ·\n").lines(), width)
}

/// The nodes that a drill needs, such as `; needs 3 members and 1 worker`, or nothing if every cluster has them.
fn needs(drill: &Drill) -> String {
    let mut needs = Vec::new();
    // Every cluster has a member and a control plane, but not always a worker.
    if drill.min_members > 1 {
        needs.push(counted(drill.min_members.into(), "member"));
    }
    if drill.min_control_planes > 1 {
        needs.push(counted(drill.min_control_planes.into(), "control plane"));
    }
    if drill.min_workers > 0 {
        needs.push(counted(drill.min_workers.into(), "worker"));
    }
    if needs.is_empty() { String::new() } else { format!("; needs {}", needs.join(" and ")) }
}

fn action_words(drill: &Drill, action: Action) -> String {
    match action {
        Action::Fault { fault, target, hold, .. } => format!("{} on {}, for {hold}", fault_words(drill, &fault), word(&target)),
        Action::Command { name, .. } => name.unwrap_or_else(|| "a command".to_owned()),
    }
}

/// Wrapped words after a label. Further lines are indented to the first word.
fn paragraph<'a>(label: &str, words: impl IntoIterator<Item = &'a str>, width: usize) -> String {
    let indent = label.chars().count();
    format!("{label}{}\n", wrap(words, width - indent).join(&format!("\n{}", " ".repeat(indent))))
}

/// A fault's type and then its options, with the keys of a drill file.
fn fault_words(drill: &Drill, fault: &Fault) -> String {
    let table = serde_json::json!(if drill.client.is_some() { drill.with_default_stall(fault) } else { fault.clone() });
    let options = table.as_object().into_iter().flatten().filter(|(key, _)| *key != "type");
    options.fold(word(&table["type"]), |words, (key, value)| format!("{words}, {key} {value}"))
}

/// A target or a type of fault as a drill file spells it: a name, or the key and the value of a table.
fn word(value: &impl serde::Serialize) -> String {
    let value = serde_json::json!(value);
    match value.as_object().and_then(|table| table.iter().next()) {
        Some((key, value)) if key == "replicas" => format!("{key} {} of {}", value["numbers"], value["of"]),
        Some((key, value)) => format!("{key} {value}"),
        None => value.as_str().unwrap_or_default().to_owned(),
    }
}

/// Expected results as `key value`. Invariants that hold for every drill are not listed.
fn expectations(drill: &Drill) -> Vec<String> {
    let expect = serde_json::to_value(&drill.expect).unwrap_or_default();
    let mut all: Vec<String> = expect.as_object().into_iter().flatten().filter_map(|(key, value)| gate(key, value)).collect();
    let clients = drill.client.as_ref().map_or(0, |client| client.count);
    if let Some(backup) = &drill.backup {
        all.push("the restore succeeds".to_owned());
        all.push("no lost write from before the backup or after the restore".to_owned());
        all.extend(backup.rto.iter().map(|rto| format!("rto ≤ {rto}")));
    } else if clients > 0 {
        let rpo = drill.client.as_ref().and_then(|client| client.rpo.as_ref());
        all.push(rpo.map_or("no lost write".to_owned(), |rpo| format!("rpo ≤ {rpo}")));
    }
    if drill.client.as_ref().is_some_and(|client| client.reads == Some(Consistency::Linearizable)) {
        all.push("no stale read".to_owned());
    }
    if drill.check.is_some() {
        all.push("your check passes".to_owned());
    }
    // The probes come first. All clients have the same limits, so the first one stands for the others.
    let probes = drill.probes.len();
    for (nth, limits) in drill.series().into_iter().take(probes + 1).enumerate() {
        let name = if nth == probes && clients > 1 { format!("the writes of each of {clients} clients") } else { limits.name };
        let gap = limits.max_gap.map(|gap| format!(", max_gap ≤ {gap}")).unwrap_or_default();
        let failures = limits.max_failures.map(|most| format!(", max_failures ≤ {most}")).unwrap_or_default();
        all.push(format!("{name}: recover ≤ {}{gap}{failures}", limits.recover));
    }
    if drill.watches_application() {
        let Recovery { pods, observe, max_restarts } = &drill.recovery;
        let restarts = max_restarts.map(|most| format!(", max_restarts ≤ {most}")).unwrap_or_default();
        all.push(format!("all replicas ready ≤ {pods}, and steady for {observe}{restarts}"));
    }
    all
}

/// One key of the table `expect`, or `None` if it is not set. A value that starts with a number is an upper limit.
fn gate(key: &str, value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::Array(all) if all.is_empty() => None,
        Value::Array(all) => {
            let all: Vec<&str> = all.iter().filter_map(Value::as_str).collect();
            Some(format!("{key} {}", all.join(if key == "not_ready" { " … " } else { ", " })))
        }
        Value::String(text) if text.starts_with(|c: char| c.is_ascii_digit()) => Some(format!("{key} ≤ {text}")),
        Value::String(text) => Some(format!("{key} {text}")),
        other => Some(format!("{key} ≤ {other}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_drill_shows_its_duration_and_expectations() {
        for drill in drills("all").expect("the catalogue") {
            assert!(text(&drill, 80).lines().all(|line| line.chars().count() <= 80), "{}", text(&drill, 80));
            let text = text(&drill, 400);
            assert!(!expectations(&drill).is_empty(), "{} expects nothing", drill.name);
            assert!(text.contains(&drill.hold.as_ref().expect("a hold").to_string()), "{text}");
        }
        let one = |name: &str| text(&drills(name).expect("there")[0], 400);
        insta::assert_snapshot!(["leader-kill", "kubelet-stop", "blackout", "control-plane-power-off"].map(one).join("\n"));
    }

    #[test]
    fn a_drill_with_clients_shows_what_it_expects_of_the_data() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/etcd/default.toml");
        insta::assert_snapshot!(text(&drills(file).expect("the example")[0], 80));
    }
}
