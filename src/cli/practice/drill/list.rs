//! `ktcw-vm drill list`. Needs no cluster, so time limits are shown as formulas.
//! The keys of expected results are those of `drill run --gate`.

use crate::cli::args::{DrillList, Format, Global};
use crate::cli::wrapping::{width, wrap};
use crate::cli::{exit, render};
use ktcw_drill::choose::drills;
use ktcw_drill::file::application::{Consistency, Recovery};
use ktcw_drill::file::catalogue::schema;
use ktcw_drill::file::drill::Drill;
use ktcw_drill::file::schedule::{Action, Step};
use ktcw_drill::setup::check_files;
use ktcw_engine::OpError;
use ktcw_fault::model::fault::Fault;
use serde_json::Value;

const UNITS: &str = "Time limits are multiples of the cluster's timers: election, heartbeat, lease, retry, vip, grace and boot. latency is the \
                     99th percentile of write latency before the fault, at most a tenth of an election timeout.";

pub(crate) fn list(global: &Global, args: &DrillList) -> Result<u8, OpError> {
    if args.schema {
        render::print_line(&serde_json::to_string_pretty(&schema()).map_err(OpError::failed)?);
        return Ok(exit::OK);
    }
    let drills = drills(args.drill.as_deref().unwrap_or("all"))?;
    if let (true, [drill]) = (args.toml, drills.as_slice()) {
        render::print(&drill.to_template().map_err(OpError::failed)?);
        return Ok(exit::OK);
    }
    drills.iter().try_for_each(check_files)?;
    match global.format {
        Format::Json => render::print_line(&serde_json::to_string_pretty(&drills).map_err(OpError::failed)?),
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

fn text(drill: &Drill, width: usize) -> String {
    let id = if drill.id.is_empty() { String::new() } else { format!(" ({})", drill.id) };
    let needs = [(drill.min_members, "member"), (drill.min_control_planes, "control plane"), (drill.min_workers, "worker")];
    // Every cluster has a member and a control plane, but not always a worker.
    let needs = needs.iter().filter(|(count, what)| *count > u8::from(*what != "worker"));
    let needs: Vec<String> = needs.map(|(n, what)| format!("{n} {what}{}", if *n == 1 { "" } else { "s" })).collect();
    let needs = if needs.is_empty() { String::new() } else { format!("; needs {}", needs.join(" and ")) };
    let title = format!("{}{id}: {}", drill.name, drill.title);
    let first = |(fault, target, hold)| {
        // The story of a built-in drill describes its fault.
        let fault = drill.id.is_empty().then(|| paragraph("    fault     ", fault_words(drill, fault).split(' '), width));
        fault.unwrap_or_default() + &paragraph("    target    ", format!("{}, for {hold}{needs}", word(target)).split(' '), width)
    };
    let later = |Step { at, action }| {
        let what = match action {
            Action::Fault { fault, target, hold, .. } => {
                format!("{} on {}, for {hold}", fault_words(drill, &fault), word(&target))
            }
            Action::Command { name, .. } => name.unwrap_or_else(|| "a command".to_owned()),
        };
        paragraph("    then      ", format!("at {at}: {what}").split(' '), width)
    };
    // Lines wrap between expectations, not within one.
    let gates = expectations(drill).join(" ·\n");
    [
        paragraph("", title.trim_end_matches(": ").split(' '), width),
        paragraph("    ", drill.story.split_whitespace(), width),
        drill.first_fault().map(first).unwrap_or_default(),
        drill.later_steps().map(later).collect(),
        paragraph("    expected  ", gates.lines(), width),
    ]
    .concat()
}

/// Wrapped words after a label. Further lines are indented to the first word.
fn paragraph<'a>(label: &str, words: impl IntoIterator<Item = &'a str>, width: usize) -> String {
    let indent = label.chars().count();
    format!("{label}{}\n", wrap(words, width - indent).join(&format!("\n{}", " ".repeat(indent))))
}

/// Its type, and then its options.
fn fault_words(drill: &Drill, fault: &Fault) -> String {
    let table = serde_json::json!(if drill.client.is_some() { drill.with_default_stall(fault) } else { fault.clone() });
    let options = table.as_object().into_iter().flatten().filter(|(key, _)| *key != "type");
    options.fold(word(&table["type"]), |words, (key, value)| format!("{words}, {key} {value}"))
}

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
    let shown = |(key, value): (&String, &Value)| match value {
        Value::Null => None,
        Value::Array(all) if all.is_empty() => None,
        Value::Array(all) => {
            let all: Vec<&str> = all.iter().filter_map(Value::as_str).collect();
            Some(format!("{key} {}", all.join(if key == "not_ready" { " … " } else { ", " })))
        }
        Value::String(text) if text.starts_with(|c: char| c.is_ascii_digit()) => Some(format!("{key} ≤ {text}")),
        Value::String(text) => Some(format!("{key} {text}")),
        other => Some(format!("{key} ≤ {other}")),
    };
    // All clients have the same limits.
    let (probes, clients) = (drill.probes.len(), drill.client.as_ref().map_or(0, |client| client.count));
    let of_probes = drill.series().into_iter().take(probes + 1).enumerate().map(|(nth, limits)| {
        let name = if nth == probes && clients > 1 { format!("the writes of each of {clients} clients") } else { limits.name };
        let gap = limits.max_gap.map(|gap| format!(", max_gap ≤ {gap}")).unwrap_or_default();
        let failures = limits.max_failures.map(|most| format!(", max_failures ≤ {most}")).unwrap_or_default();
        format!("{name}: recover ≤ {}{gap}{failures}", limits.recover)
    });
    let is_linearizable = drill.client.as_ref().is_some_and(|client| client.reads == Some(Consistency::Linearizable));
    let of_data =
        [(clients > 0, "no lost write"), (is_linearizable, "no stale read"), (drill.check.is_some(), "your check passes")];
    let of_data = of_data.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned());
    let Recovery { pods, observe, max_restarts } = &drill.recovery;
    let restarts = max_restarts.map(|most| format!(", max_restarts ≤ {most}")).unwrap_or_default();
    let of_pods = drill.watches_application().then(|| format!("all replicas ready ≤ {pods}, and steady for {observe}{restarts}"));
    expect.as_object().into_iter().flatten().filter_map(shown).chain(of_data).chain(of_probes).chain(of_pods).collect()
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
