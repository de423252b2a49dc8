//! Validates the keys of a drill that describe the user's application.

use crate::file::application::{Client, Consistency, MAX_CLIENTS, Probe, Then, is_namespace};
use crate::file::client_url;
use crate::file::drill::Drill;
use crate::file::references::placeholder;
use ktcw_fault::model::selector;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_model::sanitize::url_without_login;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// Returns what is wrong with the keys that describe the application, one line for each problem.
pub(super) fn problems(drill: &Drill) -> Vec<String> {
    let mut problems = Vec::new();
    if is_about_an_application(drill) && !drill.watches_application() {
        problems.push("a drill for an application needs at least one [[probe]], or a [client]".to_owned());
    }
    problems.extend(scope_problems(drill));
    problems.extend(chart_problems(drill));
    if drill.commands().iter().any(|command| command.trim().is_empty()) {
        problems.push("a command is empty".to_owned());
    }
    if drill.series().iter().filter_map(|limits| limits.max_gap.as_ref()).any(is_zero) {
        problems.push(
            "max_gap: there is always a pause between two attempts; to allow no failure, write max_failures = 0".to_owned(),
        );
    }
    problems.extend(drill.client.iter().flat_map(client_problems));
    if timeouts(drill).into_iter().any(is_zero) {
        problems.push("timeout, settle and read_interval must be above 0".to_owned());
    }
    if drill.recovery.observe.of(&Timing::native()) < Duration::from_secs(1) {
        problems.push("recovery.observe: that is too short to see anything; accepted: at least 1 s".to_owned());
    }
    for (index, probe) in drill.probes.iter().enumerate() {
        problems.extend(probe_problem(probe).map(|problem| format!("probe {:?}: {problem}", probe.label(index))));
    }
    problems.extend(drill.then.iter().flat_map(later_step_problems));
    problems
}

/// Whether the drill has a key or a fault that only makes sense for an application.
fn is_about_an_application(drill: &Drill) -> bool {
    let names_pods = drill.namespace.is_some() || !drill.other_namespaces.is_empty() || drill.unready.is_some();
    let hits_pods = drill.faults().any(|(fault, target)| fault.is_for_pods() || target.needs_pods());
    drill.setup.is_some() || names_pods || hits_pods || !drill.recovery.is_default() || !drill.commands().is_empty()
}

/// Finds mistakes in the keys that say which pods belong to the application.
fn scope_problems(drill: &Drill) -> Vec<String> {
    let mut problems = Vec::new();
    for (index, namespace) in drill.namespaces().iter().enumerate() {
        if !is_namespace(namespace) {
            let key = if index == 0 { "namespace" } else { "other_namespaces" };
            problems.push(format!("{key}: accepted: up to 63 lower-case letters a-z and digits, with '-' between them"));
        }
    }
    if let Some(unready) = &drill.unready
        && let Err(why) = selector::check(unready)
    {
        problems.push(format!("unready: {why}"));
    }
    problems
}

fn chart_problems(drill: &Drill) -> Vec<String> {
    let mut problems = Vec::new();
    let mut releases = BTreeSet::new();
    for chart in drill.charts() {
        let namespace = chart.namespace.as_deref().unwrap_or(drill.namespace());
        let mut own = chart.problems();
        if !chart.namespace.as_deref().is_none_or(is_namespace) {
            own.push("namespace: accepted: up to 63 lower-case letters a-z and digits, with '-' between them".to_owned());
        }
        if !releases.insert((namespace, &chart.release)) {
            own.push("another chart in its namespace has the same release".to_owned());
        }
        problems.extend(own.into_iter().map(|problem| format!("release {:?}: {problem}", chart.release)));
    }
    problems
}

fn client_problems(client: &Client) -> Vec<String> {
    let mut problems = Vec::new();
    if !(1..=MAX_CLIENTS).contains(&client.count) {
        problems.push(format!("client.count: {} is out of range; accepted: 1 to {MAX_CLIENTS}", client.count));
    }
    if client.script.is_some() == client.command.is_some() {
        problems.push("client: needs exactly one of script and command".to_owned());
    }
    if let Some(url) = &client.url
        && let Err(why) = client_url::check(url)
    {
        problems.push(format!("client.url: {why}"));
    }
    problems.extend(rpo_problem(client).map(|problem| format!("client.rpo: {problem}")));
    for address in client.allow_outside.iter().filter(|address| !is_host_and_port(address)) {
        let address = url_without_login(address);
        problems.push(format!("client.allow_outside: {address:?} is not an address; accepted: HOST:PORT"));
    }
    problems
}

fn rpo_problem(client: &Client) -> Option<&'static str> {
    let rpo = client.rpo.as_ref()?;
    if !rpo.is_fixed() || is_zero(rpo) {
        Some("accepted: a plain time above 0, such as 5 s; to accept no loss, leave it out")
    } else if client.reads == Some(Consistency::Linearizable) {
        Some("linearizable reads have every acknowledged write, so they allow no loss; write reads = \"eventual\"")
    } else {
        None
    }
}

fn is_host_and_port(text: &str) -> bool {
    if text.parse::<SocketAddr>().is_ok() {
        return true;
    }
    text.split_once(':').is_some_and(|(host, port)| selector::is_dns_name(&host.to_lowercase()) && port.parse::<u16>().is_ok())
}

/// Returns the timeouts and intervals of the client and of all commands. Each probe checks its own.
fn timeouts(drill: &Drill) -> Vec<&DurationExpr> {
    let mut timeouts = Vec::new();
    timeouts.extend(drill.client.iter().flat_map(|client| [&client.timeout, &client.settle, &client.read_interval]));
    timeouts.extend(drill.check.iter().map(|check| &check.timeout));
    timeouts.extend(drill.backup.iter().map(|backup| &backup.timeout));
    timeouts.extend(drill.then.iter().flat_map(|then| &then.timeout));
    timeouts.extend(drill.search.actions.iter().flat_map(|action| &action.timeout));
    timeouts.extend(drill.setup.iter().map(|setup| &setup.timeout));
    timeouts
}

fn is_zero(duration: &DurationExpr) -> bool {
    duration.of(&Timing::native()).is_zero()
}

/// Returns the first mistake in a probe's keys, in its request, or in its label selector.
fn probe_problem(probe: &Probe) -> Option<String> {
    if let Some(problem) = probe.problem() {
        return Some(problem.to_owned());
    }
    if let Err(problem) = probe.request(&placeholder) {
        return Some(problem);
    }
    selector::check(&probe.selector()?).err().map(|error| error.message)
}

/// Finds the keys of a `[[then]]` table that do not go together.
fn later_step_problems(Then { at, fault, target, hold, command, timeout, name, optional }: &Then) -> Vec<String> {
    let mut problems = Vec::new();
    if *optional && !matches!(target, Some(FaultTarget::Replicas { .. })) {
        problems.push(format!("then at {at}: optional needs the target replicas"));
    }
    if (name.is_some() || timeout.is_some()) && command.is_none() {
        problems.push(format!("then at {at}: only a command has a name or a timeout"));
    }
    let is_fault = matches!((fault, target, hold, command), (Some(_), Some(_), Some(_), None));
    let is_command = matches!((fault, target, hold, command), (None, None, None, Some(_)));
    if !is_fault && !is_command {
        problems.push(format!("then at {at}: accepted: either fault, target and hold, or command"));
    }
    problems
}
