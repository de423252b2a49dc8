//! Simulates the host's packet filter to find rules that would drop packets of a cluster's network.
//! `read` runs `nft` and `iptables-save`; the modules `nft` and `iptables` parse their output.

mod iptables;
mod nft;
mod read;

pub use read::{Backend, Rules, read};

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The kernel's limit for nested jumps (NFT_JUMP_STACK_SIZE).
const MAX_JUMPS: usize = 16;

/// Where in the kernel a packet is filtered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hook {
    /// Packets to the host itself.
    Input,
    /// Packets that the host forwards. With `net.bridge.bridge-nf-call-iptables` also packets between two ports of a bridge.
    Forward,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        }
    }
}

/// The properties of a packet that rules can match.
#[derive(Debug, Clone, Copy)]
pub struct Packet<'a> {
    pub hook: Hook,
    /// Input interface; for bridged packets the bridge, not its port.
    pub from: &'a str,
    /// Output interface. `None`: the packet is for the host itself.
    pub to: Option<&'a str>,
    pub source: Ipv4Addr,
    pub destination: Ipv4Addr,
    pub protocol: Protocol,
    /// Destination port.
    pub port: u16,
    /// Whether it opens a connection. `false`: it belongs to an established one.
    pub new: bool,
}

impl Packet<'_> {
    /// Whether it goes from one port of a bridge to another.
    fn is_bridged(&self) -> bool {
        self.to == Some(self.from)
    }

    fn state(&self) -> &'static str {
        if self.new { "new" } else { "established" }
    }

    /// The type of the destination address, as in `iptables -m addrtype --dst-type`.
    fn destination_type(&self) -> &'static str {
        if self.to.is_none() { "LOCAL" } else { "UNICAST" }
    }
}

/// Whether a condition or a rule applies to the packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Applies {
    Yes,
    No,
    /// It matches something that this simulation does not support.
    Unclear,
}

impl Applies {
    fn when(condition: bool) -> Applies {
        if condition { Applies::Yes } else { Applies::No }
    }

    fn negated_if(self, negated: bool) -> Applies {
        match (self, negated) {
            (Applies::Yes, true) => Applies::No,
            (Applies::No, true) => Applies::Yes,
            (applies, _) => applies,
        }
    }

    /// Combines two conditions that must both apply.
    fn and(self, other: Applies) -> Applies {
        match (self, other) {
            (Applies::No, _) | (_, Applies::No) => Applies::No,
            (Applies::Yes, Applies::Yes) => Applies::Yes,
            _ => Applies::Unclear,
        }
    }

    /// Combines conditions of which one is enough.
    fn any(all: impl Iterator<Item = Applies>) -> Applies {
        all.fold(Applies::No, |one, other| match (one, other) {
            (Applies::Yes, _) | (_, Applies::Yes) => Applies::Yes,
            (Applies::No, Applies::No) => Applies::No,
            _ => Applies::Unclear,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    Accept,
    Drop,
    /// Returns to the calling chain.
    Return,
    Jump(String),
    Goto(String),
    /// Only counts, logs or marks the packet; evaluation goes on with the next rule.
    Continue,
    /// Not supported by this simulation; it may accept the packet.
    Unclear,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    applies: Applies,
    action: Action,
    /// For messages, so that the user can find the rule.
    text: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Chain {
    /// Set for base chains, which the kernel calls itself. It applies to packets that no rule accepts or drops.
    policy: Option<Policy>,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Policy {
    hook: Hook,
    drops: bool,
}

/// The program with which the user can change a table's rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tool {
    /// `iptables`; or `iptables-legacy` or `iptables-nft` if `iptables` is the other variant.
    Iptables(String),
    /// Holds the table's family and name.
    Nft(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Table {
    tool: Tool,
    chains: BTreeMap<String, Chain>,
}

/// A chain that drops the packet. Rules in other tables cannot prevent this: a packet has to pass every table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dropped {
    pub tool: Tool,
    /// The base chain, into which a rule that accepts the packet has to be inserted.
    pub chain: String,
    /// Describes the policy or rule that drops the packet.
    pub reason: String,
    /// `false`: an earlier rule that this simulation does not support may accept the packet.
    pub certain: bool,
}

/// All chains that drop the packet.
fn drops(tables: &[Table], packet: &Packet<'_>) -> Vec<Dropped> {
    let mut dropped = Vec::new();
    for table in tables {
        for (name, chain) in &table.chains {
            let Some(policy) = chain.policy.filter(|policy| policy.hook == packet.hook) else { continue };
            let reason = match table.walk(chain, 0) {
                End::Dropped(reason) => reason,
                End::Undecided if policy.drops => format!("the policy of chain {name} is DROP"),
                End::Accepted | End::Undecided => continue,
            };
            let escapes = table.escapes(chain, 0);
            let certain = !escapes.accepted && (policy.drops || !escapes.undecided);
            dropped.push(Dropped { tool: table.tool.clone(), chain: name.clone(), reason, certain });
        }
    }
    dropped
}

enum End {
    Accepted,
    /// Holds the reason.
    Dropped(String),
    Undecided,
}

/// Whether a chain may also end without dropping the packet.
#[derive(Debug, Clone, Copy, Default)]
struct Escapes {
    accepted: bool,
    undecided: bool,
}

impl Table {
    /// Evaluates the rules like the kernel, but skips unclear ones.
    fn walk(&self, chain: &Chain, jumps: usize) -> End {
        for rule in chain.rules.iter().filter(|rule| rule.applies == Applies::Yes) {
            return match &rule.action {
                Action::Continue | Action::Unclear => continue,
                Action::Accept => End::Accepted,
                Action::Drop => End::Dropped(format!("a rule drops it: {}", rule.text)),
                Action::Return => End::Undecided,
                Action::Jump(target) | Action::Goto(target) => {
                    let Some(target) = self.target(target, jumps) else { continue };
                    match (self.walk(target, jumps + 1), &rule.action) {
                        (End::Undecided, Action::Jump(_)) => continue,
                        (end, _) => end,
                    }
                }
            };
        }
        End::Undecided
    }

    /// Follows all possible paths of the packet, because each unclear rule may apply or not. Not only `accept` can prevent a
    /// later drop, but also `return` and `goto`.
    fn escapes(&self, chain: &Chain, jumps: usize) -> Escapes {
        let mut escapes = Escapes::default();
        for rule in chain.rules.iter().filter(|rule| rule.applies != Applies::No) {
            // Whether evaluation may go on with the next rule even if this one applies.
            let continues = match &rule.action {
                Action::Continue => true,
                Action::Unclear => {
                    escapes.accepted = true;
                    true
                }
                Action::Accept => {
                    escapes.accepted = true;
                    false
                }
                Action::Drop => false,
                Action::Return => {
                    escapes.undecided = true;
                    false
                }
                Action::Jump(target) | Action::Goto(target) => {
                    // An unknown chain may do anything.
                    let inner = self
                        .target(target, jumps)
                        .map_or(Escapes { accepted: true, undecided: true }, |target| self.escapes(target, jumps + 1));
                    escapes.accepted |= inner.accepted;
                    let returns = matches!(rule.action, Action::Jump(_));
                    escapes.undecided |= inner.undecided && !returns;
                    inner.undecided && returns
                }
            };
            if rule.applies == Applies::Yes && !continues {
                return escapes;
            }
        }
        Escapes { undecided: true, ..escapes }
    }

    /// The target chain of a jump. `None`: it does not exist, or there are more nested jumps than the kernel allows.
    fn target(&self, name: &str, jumps: usize) -> Option<&Chain> {
        self.chains.get(name).filter(|_| jumps < MAX_JUMPS)
    }
}

#[cfg(test)]
mod tests;
