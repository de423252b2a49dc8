//! Selects drills by name, number or file, and applies `--gate` and `--target`.

use ktcw_engine::error::OpError;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_judge::file::catalogue::{CatalogueError, built_in, find};
use ktcw_judge::file::drill::{Drill, Expect};
use ktcw_judge::file::validate::problems;
use serde_json::Value;

/// Returns every built-in drill for `all`, and otherwise one drill, by its name, its number or the path of its file.
///
/// # Errors
/// `Kind::Usage` if there is no such drill, or the file is unreadable or invalid.
pub fn drills(name: &str) -> Result<Vec<Drill>, OpError> {
    if name == "all" { built_in().map_err(not_loaded) } else { Ok(vec![drill(name)?]) }
}

/// Returns one drill, by its name, its number or the path of its file. The errors are those of [`drills`].
pub fn drill(name: &str) -> Result<Drill, OpError> {
    find(name).map_err(not_loaded)
}

fn not_loaded(error: CatalogueError) -> OpError {
    let hint = error.hint();
    OpError::usage(error).hint(hint)
}

/// Fails if the drill has neither a probe nor a client. `verb` is the name of the command, such as `sweep`.
pub fn check_watches_application(verb: &str, drill: &Drill) -> Result<(), OpError> {
    if drill.watches_application() {
        return Ok(());
    }
    Err(OpError::usage(format!("a {verb} needs a probe or a client, but drill {} has none", drill.name))
        .hint("ktcw-vm drill new"))
}

/// Fails if the drill has no fault, no later step and no backup.
pub fn check_has_steps(drill: &Drill) -> Result<(), OpError> {
    if !drill.schedule().is_empty() || drill.backup.is_some() {
        return Ok(());
    }
    Err(OpError::usage(format!("drill {} has neither a fault nor a [[then]], so there is nothing to run", drill.name))
        .hint("add one, or let ktcw-vm choose the faults: ktcw-vm drill search FILE"))
}

/// Applies `key=value` gates and another target to a drill.
pub fn adjusted(mut drill: Drill, gates: &[String], target: Option<&str>) -> Result<Drill, OpError> {
    for gate in gates {
        apply_gate(&mut drill, gate)?;
    }
    if let Some(rule) = target {
        let target = rule
            .parse::<FaultTarget>()
            .map_err(|error| OpError::usage(error).context("--target").hint(format!("ktcw-vm drill list {}", drill.name)))?;
        if drill.target.as_ref() != Some(&target) {
            let asked: Vec<String> = gates.iter().map(|gate| key_of_gate(gate)).collect();
            drop_target_gates(&mut drill.expect, |key| asked.iter().any(|gate| gate == key));
            drill.target = Some(target);
        }
    }
    let problems = problems(&drill);
    if problems.is_empty() {
        return Ok(drill);
    }
    let flags = gates.iter().map(|gate| format!("--gate {gate}")).chain(target.map(|rule| format!("--target {rule}")));
    let flags: Vec<String> = flags.collect();
    Err(OpError::usage(format!("{} with {}: {}", drill.name, flags.join(" "), problems.join("; ")))
        .hint(format!("ktcw-vm drill list {}", drill.name)))
}

/// Removes gates on leadership and majorities, which are valid only for the drill's own target, unless the user set them. That no write
/// is acknowledged without a majority is always checked.
fn drop_target_gates(expect: &mut Expect, asked: impl Fn(&str) -> bool) {
    let Expect { leader, new_leader, no_acks, serial_reads, .. } = expect;
    if !asked("leader") {
        *leader = None;
    }
    if !asked("new_leader") {
        *new_leader = None;
    }
    if !asked("no_acks") {
        *no_acks = None;
    }
    if !asked("serial_reads") {
        *serial_reads = None;
    }
}

/// Applies `key=value` gates and another target to drills. Among several drills, a gate applies only to those that have it.
///
/// # Errors
/// `Kind::Usage` if a gate or the target is malformed or makes a drill invalid, or none of several drills has the gate.
pub fn each_adjusted(drills: Vec<Drill>, gates: &[String], target: Option<&str>) -> Result<Vec<Drill>, OpError> {
    if drills.len() < 2 {
        return drills.into_iter().map(|drill| adjusted(drill, gates, target)).collect();
    }
    for gate in gates {
        if !drills.iter().any(|drill| has_gate(drill, gate)) {
            return Err(OpError::usage(format!("--gate {gate}: no drill has this gate")).hint("ktcw-vm drill list"));
        }
    }
    let mut all = Vec::new();
    for drill in drills {
        let own_gates: Vec<String> = gates.iter().filter(|gate| has_gate(&drill, gate)).cloned().collect();
        all.push(adjusted(drill, &own_gates, target)?);
    }
    Ok(all)
}

/// Whether the drill sets the key of this `key=value` gate.
fn has_gate(drill: &Drill, gate: &str) -> bool {
    let key = key_of_gate(gate);
    serde_json::to_value(&drill.expect).is_ok_and(|expect| expect.get(&key).is_some_and(|value| !value.is_null()))
}

fn key_of_gate(gate: &str) -> String {
    key_of(gate.split_once('=').map_or(gate, |(key, _)| key))
}

/// The key in `[expect]` that a word means. The IDs of checks, as reports show them, are accepted too.
fn key_of(word: &str) -> String {
    match word.trim().replace('-', "_") {
        key if key == "membership" => "full_membership".to_owned(),
        key => key,
    }
}

/// Applies one `key=value` gate, either to the probes and the client, or to `[expect]`. The latter takes a detour through JSON,
/// so that the rules of a drill file apply to the value.
fn apply_gate(drill: &mut Drill, gate: &str) -> Result<(), OpError> {
    let hint = format!("ktcw-vm drill list {}", drill.name);
    let refusal = |why: String| OpError::usage(why).context(format!("--gate {gate}")).hint(&hint);
    let (key, text) = gate.split_once('=').ok_or_else(|| refusal("accepted: KEY=VALUE".to_owned()))?;
    if drill.watches_application() && (APPLICATION_GATES.contains(&key_of(key).as_str()) || !drill.watches_etcd()) {
        return apply_to_application(drill, &key_of(key), text.trim()).map_err(refusal);
    }
    let mut expect = serde_json::to_value(&drill.expect).map_err(OpError::failed)?;
    let keys = expect.as_object().map(|map| map.keys().cloned().collect::<Vec<_>>()).unwrap_or_default();
    let key = key_of(key);
    let Some(place) = expect.get_mut(&key) else {
        return Err(refusal(format!("unknown gate; accepted: {}", keys.join(", "))));
    };
    let text = text.trim().trim_matches('"');
    if key == "no_acks" && text == "none" {
        return Err(refusal("this guarantee of etcd is always checked; accepted: anywhere, targets".to_owned()));
    }
    *place = parse_value(&key, text);
    drill.expect = serde_json::from_value(expect).map_err(|error| refusal(accepted_format(&key, error.to_string())))?;
    Ok(())
}

/// The gates that apply to the probes and the client.
const APPLICATION_GATES: [&str; 3] = ["max_gap", "recover", "rpo"];

/// Changes a limit of all probes, and of the client.
fn apply_to_application(drill: &mut Drill, key: &str, text: &str) -> Result<(), String> {
    let parse_time = || text.parse::<DurationExpr>().map_err(|error| error.message);
    match key {
        "recover" => {
            let recover: DurationExpr = parse_time()?;
            drill.probes.iter_mut().for_each(|probe| probe.recover = recover.clone());
            drill.client.iter_mut().for_each(|client| client.recover = Some(recover.clone()));
        }
        "max_gap" => {
            let max_gap: Option<DurationExpr> = (text != "none").then(parse_time).transpose()?;
            let of_probes = drill.probes.iter_mut().map(|probe| &mut probe.max_gap);
            of_probes.chain(drill.client.iter_mut().map(|client| &mut client.max_gap)).for_each(|own| own.clone_from(&max_gap));
        }
        "rpo" => {
            let client = drill.client.as_mut().ok_or("only a drill with a [client] finds lost writes")?;
            client.rpo = (text != "none").then(parse_time).transpose()?;
        }
        _ => return Err(format!("unknown gate; accepted: {}", APPLICATION_GATES.join(", "))),
    }
    Ok(())
}

/// Parses the value of a gate. `none` removes the gate, and lists and counts are JSON. Everything else is a string, even a
/// number: without its unit it is an invalid duration, and the error should say that.
fn parse_value(key: &str, text: &str) -> Value {
    if text == "none" && key != "waive" {
        return Value::Null;
    }
    match serde_json::from_str::<Value>(text) {
        Ok(Value::Array(all)) => Value::Array(all.into_iter().map(number_as_text).collect()),
        // A number is never a valid alarm; keep its type for the error message.
        Ok(number @ Value::Number(_)) if ["failed_writes", "alarm"].contains(&key) => number,
        _ => Value::from(text),
    }
}

fn number_as_text(item: Value) -> Value {
    if item.is_number() { item.to_string().into() } else { item }
}

/// Replaces serde's error about a wrong type, which names only Rust types, with the accepted format.
fn accepted_format(key: &str, message: String) -> String {
    if !message.starts_with("invalid ") {
        return message;
    }
    let accepted = match key {
        "failed_writes" => "a whole number such as 3, or none",
        "not_ready" => r#"the earliest and the latest time such as ["10 s", "1 grace + 10 s"], or none"#,
        "waive" => r#"a list such as ["I11"]"#,
        "alarm" => "the name of an alarm such as NOSPACE, or none",
        "leader" | "no_acks" | "serial_reads" | "pods" => "a single word",
        _ => "a duration such as 3 election + 200 ms, or none",
    };
    format!("accepted: {accepted}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_engine::error::Kind;
    use ktcw_judge::file::drill::LeaderExpectation;
    use ktcw_judge::file::drill::NoAcks;

    fn gated_kill(gate: &str) -> Result<Drill, String> {
        adjusted(find("leader-kill").expect("there"), &[gate.to_owned()], None).map_err(|error| error.message)
    }

    #[test]
    fn gates_can_be_replaced_added_and_removed() {
        assert_eq!(gated_kill("write_gap=2 s").expect("fits").expect.write_gap.expect("there").to_string(), "2 s");
        assert_eq!(gated_kill("write_gap=\"200ms\"").expect("fits").expect.write_gap.expect("there").to_string(), "200 ms");
        assert_eq!(gated_kill("write_gap=none").expect("fits").expect.write_gap, None);
        assert_eq!(gated_kill("write-gap=none").expect("as reports call it").expect.write_gap, None);
        assert_eq!(gated_kill("membership=none").expect("as reports call it").expect.full_membership, None);
        assert_eq!(gated_kill("leader=stays").expect("fits").expect.leader, Some(LeaderExpectation::Stays));
        assert_eq!(gated_kill("no_acks=targets").expect("fits").expect.no_acks, Some(NoAcks::Targets));
        assert_eq!(gated_kill("failed_writes=7").expect("fits").expect.failed_writes, Some(7));
        let kubelet = |gate: &str| adjusted(find("kubelet-stop").expect("there"), &[gate.to_owned()], None).expect("fits");
        let not_ready = kubelet("not_ready=[\"10 s\", \"1 grace\"]").expect.not_ready;
        assert_eq!(not_ready.map(|(from, _)| from.to_string()).as_deref(), Some("10 s"));
    }

    #[test]
    fn an_invalid_gate_is_refused_with_the_accepted_values() {
        let gates = [
            "write_gap",
            "writegap=2 s",
            "write_gap=2 fortnights",
            "leader=dies",
            // A duration without a unit is reported as such, also inside a list.
            "write_gap=2",
            "write_gap=\"2\"",
            "not_ready=[2, 50]",
            "not_ready=[\"1 s\", 2]",
            // Values of the wrong type.
            "not_ready=3",
            "not_ready=[\"10 s\"]",
            "failed_writes=-1",
            "failed_writes=1.5",
            "failed_writes=few",
            "write_gap=[\"2 s\"]",
            "waive=I11",
            "waive=none",
            "alarm=3",
            "leader=[\"stays\"]",
            "leader=3",
            // Some invariants cannot be waived.
            r#"waive=["I1","I2","I4","I9"]"#,
            // This drill does not probe the API.
            "api_gap=1 ms",
        ];
        let mut errors = Vec::from(gates.map(|gate| gated_kill(gate).expect_err(gate)));
        assert!(gated_kill("waive=[\"I11\"]").is_ok());
        for drill in ["quorum-loss", "leader-pause", "leader-kill"] {
            errors.push(adjusted(find(drill).expect("there"), &["no_acks=none".to_owned()], None).expect_err(drill).message);
        }
        for (drill, target) in [("kubelet-stop", "leader"), ("leader-kill", "someone")] {
            errors.push(adjusted(find(drill).expect("there"), &[], Some(target)).expect_err(target).message);
        }
        insta::assert_snapshot!(errors.join("\n"));
    }

    /// The loss of a follower causes no election, and the loss of a minority stops no writes.
    #[test]
    fn another_target_drops_the_gates_that_depend_on_the_target() {
        let with =
            |name: &str, gates: &[String], rule: &str| adjusted(find(name).expect("there"), gates, Some(rule)).expect("fits");
        let follower = with("leader-kill", &[], "follower");
        assert_eq!(
            (follower.target, &follower.expect.leader, &follower.expect.new_leader),
            (Some(FaultTarget::Follower), &None, &None)
        );
        assert!(follower.expect.write_gap.is_some(), "other gates stay");
        assert_eq!(with("quorum-loss", &[], "minority").expect.no_acks, None);
        let asked = with("leader-kill", &["leader=stays".to_owned()], "follower");
        assert_eq!(asked.expect.leader, Some(LeaderExpectation::Stays));
        assert_eq!(with("leader-kill", &[], "leader"), find("leader-kill").expect("there"));
    }

    #[test]
    fn a_gate_for_all_drills_changes_only_those_that_have_it() {
        let all = || drills("all").expect("the catalogue");
        let before = all();
        let after = each_adjusted(all(), &["api_gap=10 s".to_owned()], None).expect("fits");
        for (drill, was) in after.iter().zip(&before) {
            let gap = drill.expect.api_gap.as_ref().map(ToString::to_string);
            assert_eq!(gap.as_deref(), was.expect.api_gap.as_ref().map(|_| "10 s"), "{}", drill.name);
        }
        let refused = |gate: &str| each_adjusted(all(), &[gate.to_owned()], None).expect_err(gate).message;
        insta::assert_snapshot!(["no-acks=none", "gap=10 s"].map(refused).join("\n"));
        let one = each_adjusted(vec![find("leader-kill").expect("there")], &["first_write=1 s".to_owned()], None).expect("added");
        assert!(one[0].expect.first_write.is_some(), "a single drill can get a new gate");
    }

    #[test]
    fn all_selects_every_drill_and_a_typo_gets_a_suggestion() {
        assert!(drills("all").expect("the catalogue").len() >= 29);
        let error = drills("kill-leader").expect_err("no such");
        assert!(error.message.contains("leader-kill") && error.kind == Kind::Usage, "{}", error.message);
    }
}
