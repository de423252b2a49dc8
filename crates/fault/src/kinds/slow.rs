//! `slow`: the packets that a node sends, or those between two controllers or hosts, are delayed or lost.

use super::{only, only_nodes};
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::{Fault, MAX_DELAY_MS, MAX_LOSS_PERCENT};
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::{TargetVms, one_line_or};
use ktcw_model::spec::NodeName;

/// A shell condition: `slow` or `slow_link` is in effect.
pub(crate) const IS_SLOWED: &str = "tc qdisc show dev eth0 root | grep -qE 'netem|htb 6b74:'";

pub(super) const DELAY: Preset = ("delay", Fault::Slow { delay_ms: 200, jitter_ms: 50, loss_percent: 0 });
pub(super) const LOSS: Preset = ("loss", Fault::Slow { delay_ms: 0, jitter_ms: 0, loss_percent: 20 });

/// How netem delays and drops packets.
#[derive(Clone, Copy)]
pub(crate) struct Slow {
    pub delay_ms: u32,
    pub jitter_ms: u32,
    pub loss_percent: u8,
}

impl FaultKind for Slow {
    fn problems(&self) -> Vec<String> {
        let Slow { delay_ms, jitter_ms, loss_percent } = *self;
        let mut problems = Vec::new();
        if delay_ms == 0 && loss_percent == 0 {
            problems.push("fault: without delay_ms and loss_percent it does nothing; accepted: one of them above 0".to_owned());
        }
        if jitter_ms > delay_ms {
            let why = "a delay cannot be negative";
            problems.push(format!("fault.jitter_ms: {jitter_ms} is above delay_ms, {why}; accepted: 0 to {delay_ms}"));
        }
        let why = "ktcw-vm needs the same link to repair the fault";
        if delay_ms > MAX_DELAY_MS {
            problems.push(format!("fault.delay_ms: {delay_ms} is too long, {why}; accepted: up to {MAX_DELAY_MS}"));
        }
        if loss_percent > MAX_LOSS_PERCENT {
            let much = if loss_percent > 100 { "more than 100 %" } else { "too much" };
            problems.push(format!("fault.loss_percent: {loss_percent} is {much}, {why}; accepted: up to {MAX_LOSS_PERCENT}"));
        }
        problems
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        if target.is_host() { only(target, "a link has two ends", &[FaultTarget::TwoHosts]) } else { only_nodes(target) }
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Network,
            tolerates: &[Effect::Kill, Effect::Pause, Effect::Power],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[10, 20],
            min_hold_s: 10,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let Slow { delay_ms, jitter_ms, loss_percent } = *self;
        let claim = |node| Claim::Slowed { node, delay_ms, jitter_ms, loss_percent };
        let repair = scene.each_node(|node| Act::Unslow { node });
        if let FaultTarget::Link([a, b]) = scene.target {
            let inject = [(a, b), (b, a)].map(|(from, to)| Act::SlowLink {
                node: from.clone(),
                peers: vec![to.clone()],
                delay_ms,
                jitter_ms,
                loss_percent,
            });
            return Script::new(inject.into(), scene.each_node(claim), repair);
        }
        let [a, b] = scene.target_hosts()[..] else {
            let inject = scene.each_node(|node| Act::Slow { node, delay_ms, jitter_ms, loss_percent });
            return Script::new(inject, scene.each_node(claim), repair);
        };
        let mut inject = Vec::new();
        for (from, to) in [(a, b), (b, a)] {
            for node in &from.nodes {
                inject.push(Act::SlowLink { node: node.clone(), peers: to.nodes.clone(), delay_ms, jitter_ms, loss_percent });
            }
        }
        Script::new(inject, a.talkers().into_iter().chain(b.talkers()).map(claim).collect(), repair)
    }
}

/// The script that delays and drops all packets that a node sends.
pub(crate) fn slow(settings: Slow) -> String {
    format!("tc qdisc replace dev eth0 root {}\n", netem(settings))
}

/// Like [`slow`], but only for packets to these networks. HTB only sorts the packets: it sends those that no filter matches at once.
pub(crate) fn slow_link(networks: &[String], settings: Slow) -> String {
    let mut script = remove_netem();
    script += "tc -batch - <<'RULES'\n";
    script += "qdisc add dev eth0 root handle 6b74: htb\n";
    script += "class add dev eth0 parent 6b74: classid 6b74:1 htb rate 10gbit quantum 60000\n";
    script += &format!("qdisc add dev eth0 parent 6b74:1 {}\n", netem(settings));
    for network in networks {
        script += &format!("filter add dev eth0 parent 6b74: protocol ip prio 1 u32 match ip dst {network} flowid 6b74:1\n");
    }
    script + "RULES\n"
}

/// The script that undoes [`slow`] and [`slow_link`].
pub(crate) fn remove_netem() -> String {
    format!("if {IS_SLOWED}; then tc qdisc del dev eth0 root; fi\n")
}

fn netem(Slow { delay_ms, jitter_ms, loss_percent }: Slow) -> String {
    // The queue must hold all delayed packets. The default limit of 1000 is too low for a delay of seconds.
    format!("netem limit 20000 delay {delay_ms}ms {jitter_ms}ms loss {loss_percent}%")
}

/// Checks that netem has these settings on a node, and that packets have passed through it.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName, settings: Slow) -> Result<Proof, FaultError> {
    let listing = vms.output(node, "tc -s qdisc show dev eth0 | grep -A 2 '^qdisc netem'\n".to_owned()).await?;
    Ok(Proof { held: is_slowed(&listing, settings), evidence: one_line_or(&listing, "no queue discipline") })
}

/// Whether the output of `tc -s` shows this delay, jitter and loss, and packets affected by them.
fn is_slowed(listing: &str, wanted: Slow) -> bool {
    let words: Vec<&str> = listing.split_whitespace().collect();
    // In `delay 200ms  20ms`, the jitter follows the delay without a keyword. Without jitter, another option follows.
    let delay = word_near(&words, "delay", 1).and_then(parse_ms).unwrap_or(0.0);
    let jitter = word_near(&words, "delay", 2).and_then(parse_ms).unwrap_or(0.0);
    let loss = word_near(&words, "loss", 1).and_then(|text| text.trim_end_matches('%').parse().ok()).unwrap_or(0.0);
    // The statistics read `Sent 1200 bytes 12 pkt`.
    let packets: u64 = word_near(&words, "pkt", -1).and_then(|count| count.parse().ok()).unwrap_or(0);
    words.contains(&"netem")
        && is_close(delay, wanted.delay_ms.into())
        && is_close(jitter, wanted.jitter_ms.into())
        && is_close(loss, wanted.loss_percent.into())
        && packets > 0
}

/// The word that is `offset` places after the first occurrence of `keyword`.
fn word_near<'a>(words: &[&'a str], keyword: &str, offset: isize) -> Option<&'a str> {
    let position = words.iter().position(|word| *word == keyword)?;
    words.get(position.checked_add_signed(offset)?).copied()
}

/// Converts a time of `tc`, such as `1.5s`, to milliseconds.
fn parse_ms(text: &str) -> Option<f64> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let number: f64 = number.parse().ok()?;
    match unit {
        "us" => Some(number / 1e3),
        "ms" => Some(number),
        "s" => Some(number * 1e3),
        _ => None,
    }
}

/// Whether two values agree within 1 %, because `tc` rounds what it prints.
fn is_close(seen: f64, wanted: f64) -> bool {
    (seen - wanted).abs() <= wanted * 0.01 + 0.01
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slowed(listing: &str, delay_ms: u32, jitter_ms: u32, loss_percent: u8) -> bool {
        is_slowed(listing, Slow { delay_ms, jitter_ms, loss_percent })
    }

    #[test]
    fn a_slow_link_has_one_filter_for_each_network() {
        let networks = ["10.0.0.1/32", "10.1.0.0/24"].map(str::to_owned);
        let script = slow_link(&networks, Slow { delay_ms: 200, jitter_ms: 20, loss_percent: 1 });
        let expected = "tc -batch - <<'RULES'\n\
             qdisc add dev eth0 root handle 6b74: htb\n\
             class add dev eth0 parent 6b74: classid 6b74:1 htb rate 10gbit quantum 60000\n\
             qdisc add dev eth0 parent 6b74:1 netem limit 20000 delay 200ms 20ms loss 1%\n\
             filter add dev eth0 parent 6b74: protocol ip prio 1 u32 match ip dst 10.0.0.1/32 flowid 6b74:1\n\
             filter add dev eth0 parent 6b74: protocol ip prio 1 u32 match ip dst 10.1.0.0/24 flowid 6b74:1\n\
             RULES\n";
        assert_eq!(script, remove_netem() + expected);
    }

    #[test]
    fn a_delay_claim_needs_matching_settings_and_affected_packets() {
        let listing = |rest: &str, packets: u32| {
            format!(
                "qdisc netem 8001: root refcnt 2 limit 20000 {rest}\n Sent 1234 bytes {packets} pkt (dropped 0, overlimits 0 requeues 0)\n"
            )
        };
        assert!(slowed(&listing("delay 200ms  20ms", 12), 200, 20, 0));
        assert!(slowed(&listing("delay 1.5s loss 5%", 12), 1500, 0, 5));
        assert!(slowed(&listing("loss 30%", 12), 0, 0, 30));
        for (listing, why) in [
            (listing("delay 20ms  20ms", 12), "another delay"),
            (listing("delay 200ms", 12), "no jitter"),
            (listing("delay 200ms  2ms", 12), "another jitter"),
            (listing("delay 200ms  20ms loss 5%", 12), "an unexpected loss"),
            (listing("delay 200ms  20ms", 0), "no packet went through"),
            (listing("limit 1000", 12), "no delay"),
            ("qdisc fq_codel 0: root refcnt 2 delay 200ms\n Sent 1 bytes 1 pkt\n".to_owned(), "another discipline"),
            (String::new(), "nothing"),
        ] {
            assert!(!slowed(&listing, 200, 20, 0), "{why}");
        }
    }
}
