//! Lists the files, services and firewall tables of the nodes, and says what has changed between two such lists.

use crate::format::RunOn;
use crate::scripts::{ScriptRun, ScriptRunner};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

const TIMEOUT_S: u16 = 20;

/// What counts as a change.
#[derive(Clone, Copy)]
pub(crate) enum Depth {
    /// Every write to a file, and every start of a service. This is cheap to read.
    Events,
    /// Only a different result.
    Content,
}

/// The state of each thing by its name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Inventory(pub BTreeMap<String, String>);

/// The inventory of each node, or `None` if it does not answer.
pub(crate) async fn of_nodes(runner: &ScriptRunner<'_>, depth: Depth) -> BTreeMap<NodeName, Option<Inventory>> {
    let depth = match depth {
        Depth::Events => "events",
        Depth::Content => "content",
    };
    let runs = runner.run(RunOn::Everywhere, &format!("DEPTH={depth}\n{}", include_str!("inventory.sh")), TIMEOUT_S).await;
    let of_node = |(node, result): ScriptRun| {
        Some((node?, result.ok().filter(|output| output.ok).map(|output| Inventory::parse(&output.stdout))))
    };
    runs.into_iter().filter_map(of_node).collect()
}

impl Inventory {
    fn parse(text: &str) -> Inventory {
        Inventory(
            text.lines()
                .filter_map(|line| line.rsplit_once('\t'))
                .map(|(name, state)| (one_line(name.trim_start_matches("invocation:")), state.to_owned()))
                .collect(),
        )
    }

    /// One sentence for each difference. After a boot, every service is new, so only the boot is mentioned for them.
    pub(crate) fn changes_since(&self, earlier: &Inventory) -> Vec<String> {
        let has_booted = self.0.get("boot") != earlier.0.get("boot");
        let names: BTreeSet<&String> = self.0.keys().chain(earlier.0.keys()).collect();
        let mut changes = Vec::from_iter(has_booted.then(|| "the node has booted".to_owned()));
        for name in names {
            let is_service = name.ends_with(".service") && !name.contains('/');
            let verb = match (earlier.0.get(name), self.0.get(name)) {
                (before, now) if before == now || name == "boot" || (is_service && has_booted) => continue,
                (_, Some(_)) if is_service => "was started",
                (_, None) if is_service => "has stopped",
                (None, _) => "was created",
                (_, None) => "was deleted",
                _ => "was changed",
            };
            changes.push(format!("{name} {verb}"));
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_change_has_its_sentence() {
        let before =
            Inventory::parse("boot\t1\n/etc/a\t1\n/etc/b.service\t1\netcd.service\t1\nkubelet.service\t1\nthe clock\t-4320\n");
        assert_eq!(before.changes_since(&before), Vec::<String>::new());
        let after = "/etc/a\t2\n/root/\u{1b}c\td\t1\netcd.service\t2\nthe clock\t0\nhalf a line";
        let of_boot = |boot| Inventory::parse(&format!("boot\t{boot}\n{after}")).changes_since(&before).join("\n");
        insta::assert_snapshot!([of_boot(1), of_boot(2)].join("\n\n"));
    }
}
