//! Parses the output of `nft -j list ruleset` (see libnftables-json(5)) and evaluates the rules for one packet.
//! Rules with unknown expressions are `Applies::Unclear`.

use super::{Action, Applies, Chain, Hook, Packet, Policy, Rule, Table, Tool};
use ipnet::Ipv4Net;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The table of `iptables-nft`. `nft` prints its rules without the details of extensions, so `iptables-save` is used instead.
pub const IPTABLES_FILTER: (&str, &str) = ("ip", "filter");
/// firewalld's table, which is ignored. When libvirt starts a network, it adds the bridge to firewalld's zone `libvirt`, which
/// accepts its packets. Before that, the table would appear to reject them.
const FIREWALLD: &str = "firewalld";

/// The tables that filter IPv4 packets. `None`: the text is not valid `nft` output.
pub fn tables(text: &str, packet: &Packet<'_>) -> Option<Vec<((String, String), Table)>> {
    let ruleset: Value = serde_json::from_str(text).ok()?;
    let objects = ruleset.get("nftables")?.as_array()?;
    let of_kind = |kind: &'static str| objects.iter().filter_map(move |object| object.get(kind));
    let mut tables: BTreeMap<(String, String), Table> = BTreeMap::new();
    for chain in of_kind("chain") {
        let (Some(id), Some(name)) = (table_of(chain), string(chain, "name")) else { continue };
        let hook = match string(chain, "hook") {
            Some("input") => Some(Hook::Input),
            Some("forward") => Some(Hook::Forward),
            _ => None,
        };
        let policy = hook.map(|hook| Policy { hook, drops: string(chain, "policy") == Some("drop") });
        let tool = Tool::Nft(format!("{} {}", id.0, id.1));
        let table = tables.entry(id).or_insert_with(|| Table { tool, chains: BTreeMap::new() });
        table.chains.insert(name.to_owned(), Chain { policy, rules: Vec::new() });
    }
    let mut sets: BTreeMap<((String, String), &str), &Value> = BTreeMap::new();
    for set in of_kind("set").chain(of_kind("map")) {
        if let (Some(id), Some(name), Some(elements)) = (table_of(set), string(set, "name"), set.get("elem")) {
            sets.insert((id, name), elements);
        }
    }
    for rule in of_kind("rule") {
        let (Some(id), Some(name)) = (table_of(rule), string(rule, "chain")) else { continue };
        let lookup = |set: &str| sets.get(&(id.clone(), set)).copied();
        let expressions = rule.get("expr").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let (applies, action) = interpret(expressions, packet, &lookup);
        let handle = rule.get("handle").and_then(Value::as_u64).unwrap_or_default();
        let text = format!("handle {handle} in chain {name} (nft -a list table {} {})", id.0, id.1);
        if let Some(chain) = tables.get_mut(&id).and_then(|table| table.chains.get_mut(name)) {
            chain.rules.push(Rule { applies, action, text });
        }
    }
    Some(tables.into_iter().collect())
}

/// Family and name of an object's table. `None`: the table does not filter IPv4 packets, or is firewalld's.
fn table_of(object: &Value) -> Option<(String, String)> {
    let (family, table) = (string(object, "family")?, string(object, "table")?);
    (["ip", "inet"].contains(&family) && table != FIREWALLD).then(|| (family.to_owned(), table.to_owned()))
}

fn string<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object.get(key)?.as_str()
}

/// Returns the elements of a set or map by its name.
type SetLookup<'a, 'b> = &'b dyn Fn(&str) -> Option<&'a Value>;

/// Whether all expressions of a rule apply, and the rule's action.
fn interpret(expressions: &[Value], packet: &Packet<'_>, lookup: SetLookup<'_, '_>) -> (Applies, Action) {
    let mut applies = Applies::Yes;
    for expression in expressions {
        let Some((kind, body)) = expression.as_object().and_then(|object| object.iter().next()) else {
            return (applies, Action::Unclear);
        };
        let target = || string(body, "target").unwrap_or_default().to_owned();
        let action = match kind.as_str() {
            "match" => {
                applies = applies.and(compare(body, packet, lookup));
                continue;
            }
            "xt" => match (string(body, "type"), string(body, "name")) {
                (Some("match"), Some("comment")) => continue,
                (Some("target"), Some("LOG" | "MARK" | "TCPMSS")) => continue,
                (Some("target"), Some("REJECT")) => Action::Drop,
                (Some("target"), _) => Action::Unclear,
                _ => {
                    applies = applies.and(Applies::Unclear);
                    continue;
                }
            },
            // These apply to some packets only.
            "limit" | "quota" | "ct count" => {
                applies = applies.and(Applies::Unclear);
                continue;
            }
            "counter" | "log" | "mangle" | "comment" | "notrack" => continue,
            "accept" => Action::Accept,
            "drop" | "reject" => Action::Drop,
            "return" => Action::Return,
            "jump" => Action::Jump(target()),
            "goto" => Action::Goto(target()),
            "vmap" => verdict(body, packet, lookup),
            _ => Action::Unclear,
        };
        return (applies, action);
    }
    (applies, Action::Continue)
}

/// Evaluates a verdict map, such as `ct state vmap { established : accept, invalid : drop }`.
fn verdict(body: &Value, packet: &Packet<'_>, lookup: SetLookup<'_, '_>) -> Action {
    let (Some(key), Some(data)) = (body.get("key"), body.get("data")) else { return Action::Unclear };
    let entries = match data.as_str() {
        Some(name) => lookup(name.trim_start_matches('@')),
        None => data.get("set"),
    };
    let Some(entries) = entries.and_then(Value::as_array) else { return Action::Unclear };
    let mut unclear = false;
    for entry in entries {
        let Some([value, verdict]) = entry.as_array().map(Vec::as_slice) else { return Action::Unclear };
        match equals(key, value, packet, lookup) {
            Applies::Yes => return interpret(std::slice::from_ref(verdict), packet, lookup).1,
            Applies::Unclear => unclear = true,
            Applies::No => {}
        }
    }
    if unclear { Action::Unclear } else { Action::Continue }
}

fn compare(body: &Value, packet: &Packet<'_>, lookup: SetLookup<'_, '_>) -> Applies {
    let (Some(left), Some(right)) = (body.get("left"), body.get("right")) else { return Applies::Unclear };
    // A comparison with a field that the packet does not have never applies, not even `!=`.
    if matches!(field(left, packet), Some(Field::Absent)) {
        return Applies::No;
    }
    match string(body, "op") {
        Some("==" | "in") => equals(left, right, packet, lookup),
        Some("!=") => equals(left, right, packet, lookup).negated_if(true),
        _ => Applies::Unclear,
    }
}

/// The value of a packet's field.
enum Field<'a> {
    Text(&'a str),
    Address(Ipv4Addr),
    Port(u16),
    /// The packet does not have this field, such as a port of another protocol or an output interface.
    Absent,
}

fn field<'a>(left: &Value, packet: &Packet<'a>) -> Option<Field<'a>> {
    if let Some(meta) = left.get("meta") {
        return Some(match string(meta, "key")? {
            "iifname" | "iif" => Field::Text(packet.from),
            "oifname" | "oif" => packet.to.map_or(Field::Absent, Field::Text),
            "l4proto" => Field::Text(packet.protocol.as_str()),
            "nfproto" => Field::Text("ipv4"),
            "protocol" => Field::Text("ip"),
            _ => return None,
        });
    }
    if let Some(ct) = left.get("ct") {
        return (string(ct, "key")? == "state").then(|| Field::Text(packet.state()));
    }
    let payload = left.get("payload")?;
    Some(match (string(payload, "protocol")?, string(payload, "field")?) {
        ("ip", "saddr") => Field::Address(packet.source),
        ("ip", "daddr") => Field::Address(packet.destination),
        ("ip", "protocol") => Field::Text(packet.protocol.as_str()),
        ("th", "dport") => Field::Port(packet.port),
        (protocol, "dport") if protocol == packet.protocol.as_str() => Field::Port(packet.port),
        ("tcp" | "udp" | "icmp" | "icmpv6" | "ip6" | "sctp" | "dccp", _) => {
            let own = string(payload, "protocol")? == packet.protocol.as_str();
            return (!own).then_some(Field::Absent);
        }
        _ => return None,
    })
}

fn equals(left: &Value, right: &Value, packet: &Packet<'_>, lookup: SetLookup<'_, '_>) -> Applies {
    match field(left, packet) {
        None => Applies::Unclear,
        Some(Field::Absent) => Applies::No,
        Some(field) => is(&field, right, lookup),
    }
}

/// Whether the field equals the right side of a comparison, or one of its elements.
fn is(field: &Field<'_>, right: &Value, lookup: SetLookup<'_, '_>) -> Applies {
    let among = |values: &Value| match values.as_array() {
        Some(values) => Applies::any(values.iter().map(|value| is(field, value, lookup))),
        None => Applies::Unclear,
    };
    if right.is_array() {
        return among(right);
    }
    if let Some(set) = right.get("set") {
        return if set.is_array() { among(set) } else { is(field, set, lookup) };
    }
    // A set element with a timeout, a counter or a comment.
    if let Some(value) = right.pointer("/elem/val") {
        return is(field, value, lookup);
    }
    if let Some(name) = right.as_str().and_then(|text| text.strip_prefix('@')) {
        return lookup(name).map_or(Applies::No, among);
    }
    match field {
        Field::Text(text) => match right.as_str() {
            Some(wanted) => Applies::when(match wanted.strip_suffix('*') {
                Some(prefix) => text.starts_with(prefix),
                None => *text == wanted,
            }),
            None => Applies::Unclear,
        },
        Field::Port(port) => match (right.as_u64(), range::<u64>(right, Value::as_u64)) {
            (Some(wanted), _) => Applies::when(u64::from(*port) == wanted),
            (_, Some((first, last))) => Applies::when((first..=last).contains(&u64::from(*port))),
            _ => Applies::Unclear,
        },
        Field::Address(address) => {
            let parse = |value: &Value| value.as_str()?.parse::<Ipv4Addr>().ok();
            match (parse(right), prefix(right), range(right, parse)) {
                (Some(wanted), ..) => Applies::when(*address == wanted),
                (_, Some(net), _) => Applies::when(net.contains(address)),
                (.., Some((first, last))) => Applies::when((first..=last).contains(address)),
                _ => Applies::Unclear,
            }
        }
        Field::Absent => Applies::No,
    }
}

fn prefix(value: &Value) -> Option<Ipv4Net> {
    let prefix = value.get("prefix")?;
    let bits = u8::try_from(prefix.get("len")?.as_u64()?).ok()?;
    Ipv4Net::new(string(prefix, "addr")?.parse().ok()?, bits).ok()
}

fn range<T>(value: &Value, parse: impl Fn(&Value) -> Option<T>) -> Option<(T, T)> {
    match value.get("range")?.as_array()?.as_slice() {
        [first, last] => Some((parse(first)?, parse(last)?)),
        _ => None,
    }
}
