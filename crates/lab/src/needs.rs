//! Says what a cluster lacks for a lab, and which command provides it.

use crate::format::{Lab, ShopUse};
use crate::shop::installation;
use ktcw_model::plan::Plan;
use ktcw_model::plural::counted;

/// Why a lab cannot start on a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lack {
    /// What the lab needs, such as "3 etcd members".
    pub what: String,
    /// The command that adds it to the cluster, if one does.
    pub command: Option<String>,
}

/// What a cluster lacks for a lab, if anything.
pub fn lacking(lab: &Lab, plan: &Plan) -> Option<Lack> {
    let needs_shop = lab.shop == Some(ShopUse::Required);
    // etcd has an odd number of members.
    let members = usize::from(lab.needs.members | 1);
    let workers = usize::from(lab.needs.workers.max(needs_shop.into()));
    let mut addons: Vec<&str> = lab.needs.addons.iter().map(String::as_str).collect();
    if needs_shop && !addons.contains(&installation::ADDON) {
        addons.push(installation::ADDON);
    }
    addons.retain(|name| !plan.addons.iter().any(|addon| addon.name == *name));

    let mut missing = Vec::new();
    let mut options = Vec::new();
    if plan.controllers().count() < lab.needs.members.into() {
        missing.push(counted(lab.needs.members.into(), "etcd member"));
        options.push(format!("--etcd {members}"));
    }
    if plan.workers().count() < workers {
        missing.push(counted(workers, "worker"));
        options.push(format!("--workers {workers}"));
    }
    if !addons.is_empty() {
        missing.extend(addons.iter().map(|name| format!("the add-on {name}")));
        options.push(format!("--addons {}", addons.join(",")));
    }
    if missing.is_empty() {
        return installation::lacking(plan).filter(|_| needs_shop).map(|what| Lack { what: what.to_owned(), command: None });
    }
    Some(Lack { what: missing.join(" and "), command: Some(format!("ktcw-vm up -c {} {}", plan.cluster, options.join(" "))) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::labs;
    use crate::format::Needs;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn one_command_provides_all_that_is_missing() {
        let lack = |needs: Needs, shop, members, workers| {
            let lab = Lab { needs, shop, ..labs(None).expect("built in").swap_remove(0) };
            let lack = lacking(&lab, &samples::plan("ktcw", members, workers, Accel::Tcg))?;
            Some(format!("{}: {}", lack.what, lack.command.unwrap_or_default()))
        };
        assert_eq!(lack(Needs::nodes(3, 2), Some(ShopUse::Required), 3, 2), None);
        assert_eq!(lack(Needs::nodes(1, 0), Some(ShopUse::Optional), 1, 0), None);
        let with_addon = Needs { addons: vec!["metrics".to_owned()], ..Needs::nodes(2, 2) };
        let messages = [lack(with_addon, None, 1, 1), lack(Needs::default(), Some(ShopUse::Required), 1, 0)];
        insta::assert_snapshot!(messages.map(|message| message.expect("too small")).join("\n"));
    }
}
