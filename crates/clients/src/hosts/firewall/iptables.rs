//! Parses the output of `iptables-save` (both variants, `nf_tables` and `legacy`) and evaluates the rules for one packet.
//! Rules with unknown options are `Applies::Unclear`.

use super::{Action, Applies, Chain, Hook, Packet, Policy, Rule, Table, Tool};
use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// Targets after which evaluation goes on with the next rule.
const CONTINUING: [&str; 9] = ["LOG", "NFLOG", "ULOG", "MARK", "CONNMARK", "TCPMSS", "CT", "CHECKSUM", "SET"];

/// Parses the table `filter`. `None`: the text does not contain it. `program` is the command that changes these rules.
pub fn filter(program: &str, text: &str, packet: &Packet<'_>) -> Option<Table> {
    let lines: Vec<&str> = text.lines().skip_while(|line| *line != "*filter").take_while(|line| *line != "COMMIT").collect();
    if lines.is_empty() {
        return None;
    }
    let mut chains: BTreeMap<String, Chain> = BTreeMap::new();
    // `:FORWARD DROP [0:0]` for base chains, `:DOCKER-USER - [0:0]` for others.
    for declaration in lines.iter().filter_map(|line| line.strip_prefix(':')) {
        let mut words = declaration.split_whitespace();
        let (Some(name), Some(policy)) = (words.next(), words.next()) else { continue };
        let hook = match name {
            "INPUT" => Some(Hook::Input),
            "FORWARD" => Some(Hook::Forward),
            _ => None,
        };
        let policy = hook.map(|hook| Policy { hook, drops: policy == "DROP" });
        chains.insert(name.to_owned(), Chain { policy, rules: Vec::new() });
    }
    for line in lines {
        let words = words(line);
        let [append, name, options @ ..] = words.as_slice() else { continue };
        if append != "-A" {
            continue;
        }
        let (applies, target) = conditions(options, packet);
        let action = match target {
            None => Action::Continue,
            Some((jump, target)) if chains.contains_key(target) => match jump {
                "-g" => Action::Goto(target.to_owned()),
                _ => Action::Jump(target.to_owned()),
            },
            Some((_, "ACCEPT")) => Action::Accept,
            Some((_, "DROP" | "REJECT")) => Action::Drop,
            Some((_, "RETURN")) => Action::Return,
            Some((_, target)) if CONTINUING.contains(&target) => Action::Continue,
            Some(_) => Action::Unclear,
        };
        if let Some(chain) = chains.get_mut(name) {
            chain.rules.push(Rule { applies, action, text: line.to_owned() });
        }
    }
    Some(Table { tool: Tool::Iptables(program.to_owned()), chains })
}

/// Splits a line into words. Text in double quotes, such as a comment, is one word.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let (mut quoted, mut escaped) = (false, false);
    for character in line.chars() {
        match character {
            _ if escaped => escaped = false,
            '\\' if quoted => {
                escaped = true;
                continue;
            }
            '"' => {
                quoted = !quoted;
                continue;
            }
            ' ' if !quoted => {
                words.push(String::new());
                continue;
            }
            _ => {}
        }
        if let Some(word) = words.last_mut() {
            word.push(character);
        }
    }
    words
}

/// Whether all conditions of a rule apply, and its target with the option before it (`-j` or `-g`).
fn conditions<'a>(options: &'a [String], packet: &Packet<'_>) -> (Applies, Option<(&'a str, &'a str)>) {
    let mut applies = Applies::Yes;
    let mut negated = false;
    let mut rest = options.iter().map(String::as_str).peekable();
    while let Some(option) = rest.next() {
        if option == "!" {
            negated = true;
            continue;
        }
        if matches!(option, "-j" | "-g") {
            // Everything after the target is an option of the target.
            return (applies, rest.next().map(|target| (option, target)));
        }
        let mut values = Vec::new();
        while let Some(value) = rest.next_if(|next| !next.starts_with('-') && *next != "!") {
            values.push(value);
        }
        let value = values.first().copied().unwrap_or_default();
        let condition = match option {
            // Loading a module is not a condition, and neither is a comment.
            "-m" | "--comment" => Applies::Yes,
            "-i" => interface(value, Some(packet.from)),
            "-o" => interface(value, packet.to),
            "-s" => network(value, packet.source),
            "-d" => network(value, packet.destination),
            "-p" => Applies::when(["all", packet.protocol.as_str()].contains(&value)),
            "--dport" | "--dports" => ports(value, packet.port),
            "--ctstate" | "--state" => Applies::when(value.to_lowercase().split(',').any(|state| state == packet.state())),
            "--dst-type" => Applies::when(value.split(',').any(|kind| kind == packet.destination_type())),
            "--physdev-is-bridged" => Applies::when(packet.is_bridged()),
            _ => Applies::Unclear,
        };
        applies = applies.and(condition.negated_if(negated));
        negated = false;
    }
    (applies, None)
}

/// `kt+` matches every name that starts with `kt`.
fn interface(pattern: &str, name: Option<&str>) -> Applies {
    let Some(name) = name else { return Applies::No };
    Applies::when(match pattern.strip_suffix('+') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    })
}

fn network(text: &str, address: Ipv4Addr) -> Applies {
    match text.parse::<Ipv4Net>().or_else(|_| text.parse::<Ipv4Addr>().map(Ipv4Net::from)) {
        Ok(net) => Applies::when(net.contains(&address)),
        // A netmask that is not a prefix.
        Err(_) => Applies::Unclear,
    }
}

/// `53`, `53,67` or `1024:65535`.
fn ports(text: &str, port: u16) -> Applies {
    Applies::any(text.split(',').map(|part| {
        let (first, last) = part.split_once(':').unwrap_or((part, part));
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) => Applies::when((first..=last).contains(&port)),
            _ => Applies::Unclear,
        }
    }))
}
