//! `ktcw-vm logs`: journals of nodes and components, merged by the nodes' clocks.

use elections::Narrator;
use entry::{Line, failed, parse};
use futures::future::{join_all, select_ok};
use ktcw_adapters::etcd::Id;
use ktcw_adapters::ssh::client::SshGuests;
use ktcw_adapters::ssh::{Cmd, Exit, Guest, quote};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::observer::{Observer, TIMEOUT};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_model::suggest::did_you_mean;
use merge::End;
use std::sync::Arc;
use std::time::Duration;

mod elections;
pub mod entry;
pub mod merge;

/// Which lines to read.
pub struct LogRequest {
    /// A node, or a component on all its nodes.
    pub what: String,
    /// A component if `what` is a node, or a node if `what` is a component.
    pub other: Option<String>,
    /// How many of the last lines of each node are read.
    pub lines: u32,
    /// The time of the oldest line, in the format of journalctl.
    pub since: Option<String>,
    /// Keep reading new lines until Ctrl-C.
    pub follow: bool,
    /// Show only etcd's elections, in sentences.
    pub elections: bool,
}

/// Calls `print` for each line in order of time, until it returns false.
///
/// # Errors
/// `Kind::Usage` for an unknown node or component, or a node that does not run the component. A journal that cannot be read is no error:
/// see [`End::Failed`]. See also the [common errors](crate#errors).
pub async fn read(env: &Env, request: &LogRequest, mut print: impl FnMut(&Line) -> bool) -> Result<End, OpError> {
    let session = Session::open(env)?;
    let (nodes, unit) = choose(&session.plan, &request.what, request.other.as_deref())?;
    if request.elections && unit.as_deref() != Some("etcd.service") {
        return Err(OpError::usage("--elections reads the log of etcd").hint("ktcw-vm logs etcd --elections"));
    }
    let guests = session.guests()?;
    let command = journalctl_command(unit.as_deref(), request);
    let mut narrator = if request.elections { Some(Narrator::new(member_names(env).await?)) } else { None };
    if request.follow {
        return Ok(follow(env, &guests, &nodes, &command, |line| show(line, &mut narrator, &mut print)).await);
    }
    let (mut lines, end) = read_once(env, &*guests, &nodes, &command).await;
    if let Some(narrator) = &mut narrator {
        lines.iter().for_each(|line| narrator.learn(line));
        elections::sort_by_cause(&mut lines);
    }
    Ok(if lines.iter().all(|line| show(line, &mut narrator, &mut print)) { end } else { End::OutputClosed })
}

/// Prints a line, or what the narrator makes of it. Returns false if the output is closed.
fn show(line: &Line, narrator: &mut Option<Narrator>, print: &mut impl FnMut(&Line) -> bool) -> bool {
    match narrator {
        Some(narrator) => narrator.tell(line).is_none_or(|told| print(&told)),
        None => print(line),
    }
}

/// The IDs of etcd's members, from the first one that answers. Without an answer, the lines themselves show most of them.
async fn member_names(env: &Env) -> Result<Vec<(Id, NodeName)>, OpError> {
    let observer = Observer::open(env)?;
    let asked = observer.links().values().map(|link| Box::pin(link.members(TIMEOUT)));
    let members = select_ok(asked).await.map(|(members, _)| members).unwrap_or_default();
    Ok(members.into_iter().filter_map(|member| Some((member.id, NodeName::parse(&member.name).ok()?))).collect())
}

/// Selects nodes and a unit from a node name, a component name, or both in any order. A component alone selects all nodes that run it,
/// and a node alone selects its whole journal.
fn choose(plan: &Plan, what: &str, other: Option<&str>) -> Result<(Vec<NodeName>, Option<String>), OpError> {
    let (what, component) = match other {
        Some(other) if NodeName::parse(what).is_err() && NodeName::parse(other).is_ok() => (other, Some(what)),
        other => (what, other),
    };
    if let Ok(name) = NodeName::parse(what) {
        let node =
            plan.node(&name).ok_or_else(|| OpError::usage(format!("no node {name}; accepted: {}", accepted_words(plan))))?;
        let unit = component.map(unit_name);
        if let Some(unit) = &unit
            && !runs(node, unit)
        {
            return Err(OpError::usage(format!("{name} does not run {unit}; it runs {}", node.units.join(", "))));
        }
        return Ok((vec![name], unit));
    }
    let unit = unit_name(what);
    let nodes: Vec<NodeName> = plan.nodes.iter().filter(|node| runs(node, &unit)).map(|node| node.name.clone()).collect();
    if nodes.is_empty() {
        return Err(unknown(plan, what));
    }
    match component {
        None => Ok((nodes, Some(unit))),
        Some(word) if plan.nodes.iter().any(|node| runs(node, &unit_name(word))) => {
            Err(OpError::usage(format!("{what} and {word} are both components; accepted: one of them, or one and a node")))
        }
        Some(word) => Err(unknown(plan, word)),
    }
}

fn runs(node: &NodePlan, unit: &str) -> bool {
    node.units.iter().any(|planned| planned == unit)
}

fn unit_name(name: &str) -> String {
    format!("{}.service", name.trim_end_matches(".service"))
}

fn unknown(plan: &Plan, word: &str) -> OpError {
    let all = accepted_words(plan);
    let suggestion = did_you_mean(word, all.split(", "));
    OpError::usage(format!("unknown node or component {word}; accepted: {all}{suggestion}"))
}

/// Lists the names of all nodes and components.
fn accepted_words(plan: &Plan) -> String {
    let mut units: Vec<&str> = plan.nodes.iter().flat_map(|n| &n.units).map(|u| u.trim_end_matches(".service")).collect();
    units.sort_unstable();
    units.dedup();
    let nodes: Vec<String> = plan.nodes.iter().map(|node| node.name.to_string()).collect();
    format!("{}, {}", nodes.join(", "), units.join(", "))
}

fn journalctl_command(unit: Option<&str>, args: &LogRequest) -> String {
    let mut line = format!(
        "journalctl --no-pager --quiet -o json --output-fields=MESSAGE,_SYSTEMD_UNIT,SYSLOG_IDENTIFIER -n {}",
        args.lines
    );
    if let Some(unit) = unit {
        line.push_str(&format!(" -u {}", quote(unit)));
    }
    if let Some(since) = &args.since {
        line.push_str(&format!(" --since {}", quote(since)));
    }
    if args.elections {
        line.push_str(&format!(" --grep {}", quote(elections::PATTERN)));
    }
    if args.follow {
        line.push_str(" -f");
    }
    line
}

/// Runs `command` on all nodes, and returns their lines in order of time. A node that fails is reported, and the others still count.
async fn read_once(env: &Env, guests: &dyn Guest, nodes: &[NodeName], command: &str) -> (Vec<Line>, End) {
    let asked = nodes.iter().map(|node| async move {
        let output = guests.run(node, Cmd { limit: 64 << 20, ..Cmd::new(command, Duration::from_secs(120)) }).await;
        (node.clone(), output)
    });
    let mut lines = Vec::new();
    let mut end = End::Finished;
    for (node, output) in join_all(asked).await {
        match output {
            Ok(output) => {
                // With --grep, journalctl fails without a word if no line matches.
                if !output.ok() && (output.exit != Exit::Code(1) || !output.stderr.is_empty()) {
                    env.status(&failed(&node, output.exit, &one_line(&output.stderr_text())));
                    end = End::Failed;
                }
                lines.extend(output.stdout_text().lines().filter_map(|text| parse(&node, text)));
            }
            Err(error) => {
                env.status(&error.to_string());
                end = End::Failed;
            }
        }
    }
    lines.sort_by(|a, b| (a.at, &a.node).cmp(&(b.at, &b.node)));
    (lines, end)
}

/// Prints new lines as they arrive, and reports why a node's journal ended.
async fn follow(env: &Env, guests: &Arc<SshGuests>, nodes: &[NodeName], command: &str, print: impl FnMut(&Line) -> bool) -> End {
    let (sender, events) = tokio::sync::mpsc::channel(256);
    let mut readers = tokio::task::JoinSet::new();
    for node in nodes {
        let guests = guests.clone();
        let name = node.clone();
        let command = command.to_owned();
        readers.spawn(merge::reader(
            node.clone(),
            move |out, err| async move { guests.exec_stream(&name, &command, tokio::io::empty(), out, err).await },
            sender.clone(),
        ));
    }
    drop(sender);
    let mut interrupted = env.frontend.interrupted();
    let stop = async {
        let _ = interrupted.changed().await;
    };
    merge::merge(nodes, events, stop, print, |text| env.status(text)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_and_a_component_are_taken_in_either_order() {
        use ktcw_model::plan::{Accel, samples};
        let plan = samples::plan("ktcw", 3, 1, Accel::Tcg);
        let chosen = |what, other| choose(&plan, what, other).map_err(|error| error.message);
        let one = Ok((vec![NodeName::controller(1)], Some("etcd.service".to_owned())));
        assert_eq!(chosen("controller-1", Some("etcd")), one);
        assert_eq!(chosen("etcd", Some("controller-1")), one);
        assert_eq!(chosen("etcd", None).expect("runs").0.len(), 3);
        assert_eq!(chosen("worker-0", None), Ok((vec![NodeName::worker(0)], None)));
        for (node, component) in [("controller-9", "etcd"), ("worker-0", "etcd"), ("controller-0", "etdc")] {
            let message = chosen(node, Some(component)).expect_err(component);
            assert_eq!(chosen(component, Some(node)).expect_err(component), message);
        }
        let refused = [("etcd", "controller-9"), ("etcd", "controler-1"), ("kubelet", "etcd")];
        insta::assert_snapshot!(refused.map(|(what, other)| chosen(what, Some(other)).expect_err(other)).join("\n"));
    }

    #[test]
    fn entries_are_parsed_and_control_characters_removed() {
        let node = NodeName::controller(1);
        let text = r#"{"__REALTIME_TIMESTAMP":"1700000000123456","_SYSTEMD_UNIT":"etcd.service","MESSAGE":"ready\u001b[31m"}"#;
        let line = parse(&node, text).expect("an entry");
        assert_eq!((line.at, line.unit.as_str(), line.text.as_str()), (1_700_000_000_123_456, "etcd", "ready\u{fffd}[31m"));
        let bytes = r#"{"__REALTIME_TIMESTAMP":"1","SYSLOG_IDENTIFIER":"kernel","MESSAGE":[104,105]}"#;
        assert_eq!(parse(&node, bytes).map(|l| (l.unit, l.text)), Some(("kernel".into(), "hi".into())));
        let named = r#"{"__REALTIME_TIMESTAMP":"1","SYSLOG_IDENTIFIER":"\u001b]0;mine\u0007sh","MESSAGE":"hi"}"#;
        assert_eq!(parse(&node, named).map(|line| line.unit).as_deref(), Some("]0;minesh"));
        assert_eq!(parse(&node, "garbage"), None);
    }
}
