//! The limits that a drill sets for the user's application, and the validation of the keys that describe it.

use super::application::{Client, MAX_CLIENTS, Probe, SeriesLimits, Then, is_namespace, seconds};
use super::client_url::ClientUrl;
use super::drill::Drill;
use super::references::placeholder;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::selector;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::Timing;
use std::net::SocketAddr;
use std::time::Duration;

/// With this many attempts, a lasting failure rate of 20 % shows at least twice in all but two of 10,000 observations.
const MIN_ATTEMPTS: usize = 50;

impl Drill {
    /// Each probe, and then the writes of each client.
    pub fn series(&self) -> Vec<SeriesLimits> {
        let of_probe = |(index, probe): (usize, &Probe)| {
            let Probe { timeout, max_gap, max_failures, recover, .. } = probe.clone();
            // A condition is a state, so asking more often shows nothing new.
            let min_attempts = if probe.condition.is_some() { 1 } else { MIN_ATTEMPTS };
            SeriesLimits { name: probe.label(index), timeout, max_gap, max_failures, recover, min_attempts }
        };
        let longest = self.probes.iter().map(|probe| &probe.recover).max_by_key(|bound| bound.of(&Timing::native()));
        let of_client = |(number, client): (u8, &Client)| {
            let Client { timeout, max_gap, max_failures, recover, count, .. } = client.clone();
            let name = if count == 1 { "the client's writes".to_owned() } else { format!("the writes of client {number}") };
            let recover = recover.or(longest.cloned()).unwrap_or_else(seconds::<90>);
            SeriesLimits { name, timeout, max_gap, max_failures, recover, min_attempts: MIN_ATTEMPTS }
        };
        let clients = self.client.iter().flat_map(|client| (0..client.count).map(move |number| (number, client)));
        self.probes.iter().enumerate().map(of_probe).chain(clients.map(of_client)).collect()
    }

    /// Whether a command that runs between the final reads of one run and the first read of the next may delete data on purpose.
    pub fn may_reset_data(&self) -> bool {
        self.after_restore.is_some() || self.check.is_some()
    }

    /// The longest `recover` of all probes and the client.
    pub fn recovery_limit(&self, timing: &Timing) -> Duration {
        self.series().iter().map(|limits| limits.recover.of(timing)).max().unwrap_or_default()
    }
}

fn is_host_and_port(text: &str) -> bool {
    let has_name = |(host, port): (&str, &str)| selector::is_dns_name(&host.to_lowercase()) && port.parse::<u16>().is_ok();
    text.parse::<SocketAddr>().is_ok() || text.split_once(':').is_some_and(has_name)
}

/// What is wrong with the keys that describe the application.
pub(super) fn problems(drill: &Drill) -> Vec<String> {
    let mut problems = Vec::new();
    let needs_pods = |(fault, target): (&Fault, &FaultTarget)| fault.is_for_pods() || target.needs_pods();
    let names_pods = drill.namespace.is_some() || !drill.other_namespaces.is_empty() || drill.unready.is_some();
    let describes_one = drill.setup.is_some() || names_pods || !drill.recovery.is_default() || !drill.commands().is_empty();
    if !drill.watches_application() && (describes_one || drill.faults().any(needs_pods)) {
        problems.push("a drill for an application needs at least one [[probe]], or a [client]".to_owned());
    }
    for (nth, _) in drill.namespaces().iter().enumerate().filter(|(_, name)| !is_namespace(name)) {
        let key = if nth == 0 { "namespace" } else { "other_namespaces" };
        problems.push(format!("{key}: accepted: up to 63 lower-case letters a-z and digits, with '-' between them"));
    }
    problems.extend(drill.unready.iter().filter_map(|text| selector::check(text).err()).map(|why| format!("unready: {why}")));
    if drill.commands().iter().any(|command| command.trim().is_empty()) {
        problems.push("a command is empty".to_owned());
    }
    if drill.series().iter().filter_map(|limits| limits.max_gap.as_ref()).any(|gap| gap.of(&Timing::native()).is_zero()) {
        problems.push(
            "max_gap: there is always a pause between two attempts; to allow no failure, write max_failures = 0".to_owned(),
        );
    }
    if let Some(Client { count, .. }) = drill.client.as_ref().filter(|client| !(1..=MAX_CLIENTS).contains(&client.count)) {
        problems.push(format!("client.count: {count} is out of range; accepted: 1 to {MAX_CLIENTS}"));
    }
    if drill.client.as_ref().is_some_and(|client| client.script.is_some() == client.command.is_some()) {
        problems.push("client: needs exactly one of script and command".to_owned());
    }
    problems.extend(drill.client_url().and_then(|url| ClientUrl::parse(url).err()).map(|why| format!("client.url: {why}")));
    for address in drill.client.iter().flat_map(|client| &client.allow_outside).filter(|address| !is_host_and_port(address)) {
        problems.push(format!("client.allow_outside: {address:?} is not an address; accepted: HOST:PORT"));
    }
    let timeouts = drill.client.iter().flat_map(|client| [&client.timeout, &client.settle, &client.read_interval]);
    let timeouts = timeouts.chain(drill.check.iter().map(|check| &check.timeout));
    let of_commands =
        drill.then.iter().map(|then| &then.timeout).chain(drill.search.actions.iter().map(|action| &action.timeout));
    let timeouts = timeouts.chain(of_commands.flatten());
    if timeouts.chain(drill.setup.iter().map(|setup| &setup.timeout)).any(|bound| bound.of(&Timing::native()).is_zero()) {
        problems.push("timeout, settle and read_interval must be above 0".to_owned());
    }
    if drill.recovery.observe.of(&Timing::native()) < Duration::from_secs(1) {
        problems.push("recovery.observe: that is too short to see anything; accepted: at least 1 s".to_owned());
    }
    for (index, probe) in drill.probes.iter().enumerate() {
        let problem = probe.problem().map(str::to_owned).or_else(|| probe.request(&placeholder).err());
        let problem = problem.or_else(|| Some(selector::check(&probe.selector()?).err()?.message));
        problems.extend(problem.map(|problem| format!("probe {:?}: {problem}", probe.label(index))));
    }
    for Then { at, fault, target, hold, command, timeout, name, optional } in &drill.then {
        if *optional && !matches!(target, Some(FaultTarget::Replicas { .. })) {
            problems.push(format!("then at {at}: optional needs the target replicas"));
        }
        if (name.is_some() || timeout.is_some()) && command.is_none() {
            problems.push(format!("then at {at}: only a command has a name or a timeout"));
        }
        if [fault.is_some(), target.is_some(), hold.is_some()] != [command.is_none(); 3] {
            problems.push(format!("then at {at}: accepted: either fault, target and hold, or command"));
        }
    }
    problems
}
