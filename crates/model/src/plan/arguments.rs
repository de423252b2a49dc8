//! Merges the user's arguments into the command of a component's unit.

use crate::spec::{Component, Settings};

/// What separates the arguments in a unit's command.
const CONTINUATION: &str = " \\\n  ";
const ISSUER: &str = "--service-account-issuer";

/// Components combine all values of these arguments, so ours stay. Any other argument of the user replaces ours.
const ADDITIVE: [&str; 5] =
    ["--enable-admission-plugins", "--feature-gates", "--node-labels", "--service-account-key-file", ISSUER];

/// Returns `unit` with the user's arguments for `component` added to its command. The unit must have an `Exec=` with one argument
/// on each further line, followed by an empty line.
pub(super) fn merge(unit: &str, component: Component, settings: &Settings) -> String {
    let Some((head, rest)) = unit.split_once("\nExec=") else { return unit.to_owned() };
    let (command, tail) = rest.split_once("\n\n").unwrap_or((rest, ""));
    let mut ours = command.split(CONTINUATION);
    let program = ours.next().unwrap_or_default();
    let users = settings.args.get(&component).map_or(&[][..], Vec::as_slice);
    let kept = ours.filter(|our_arg| !users.iter().any(|user_arg| replaces(user_arg, our_arg)));
    let mut args: Vec<String> = kept.map(str::to_owned).collect();
    args.extend_from_slice(users);
    if component == Component::Apiserver {
        keep_tokens_valid(&mut args, settings);
    }
    let lines: String = args.iter().map(|arg| format!("{CONTINUATION}{}", quoted(arg))).collect();
    format!("{head}\nExec={program}{lines}\n\n{tail}")
}

fn name(arg: &str) -> &str {
    arg.split('=').next().unwrap_or(arg)
}

/// Whether the user's argument takes the place of ours.
fn replaces(users: &str, ours: &str) -> bool {
    match (name(users), name(ours)) {
        // The API server refuses to start with both.
        ("--authorization-config", "--authorization-mode") => true,
        ("--disable-admission-plugins", "--enable-admission-plugins") => users.contains("NodeRestriction"),
        (users, ours) => users == ours && !ADDITIVE.contains(&ours),
    }
}

/// Lists the current and all former issuers of service account tokens, so that running pods keep their access. The first issuer
/// signs new tokens, and all issuers are accepted. Unless audiences are set, a token's audience is its issuer.
fn keep_tokens_valid(args: &mut Vec<String>, settings: &Settings) {
    let current = args.iter().rev().filter_map(|arg| arg.strip_prefix(ISSUER)?.strip_prefix('='));
    let mut issuers = Vec::new();
    for issuer in current.map(str::to_owned).chain(settings.former_issuers.clone()) {
        if !issuers.contains(&issuer) {
            issuers.push(issuer);
        }
    }
    args.retain(|arg| name(arg) != ISSUER);
    args.extend(issuers.iter().map(|issuer| format!("{ISSUER}={issuer}")));
    if settings.arg(Component::Apiserver, "api-audiences").is_some() {
        args.push(format!("--api-audiences={}", issuers.join(",")));
    }
}

/// An argument as a unit must have it. systemd would take a single `%` for the start of a specifier.
fn quoted(arg: &str) -> String {
    let is_plain = arg.chars().all(|c| c.is_ascii_alphanumeric() || "-_=.,:/@+".contains(c));
    if is_plain { arg.to_owned() } else { format!("\"{}\"", arg.replace('%', "%%")) }
}

#[cfg(test)]
mod tests {
    use crate::plan::{Content, Plan, plan, samples};
    use crate::spec::{parse_config, validate_existing};

    /// The plan after one `up` with each of these config files.
    fn after(configs: &[&str]) -> Plan {
        let spec =
            configs.iter().fold(None, |spec, config| Some(validate_existing(&parse_config(config).0, spec.as_ref()).unwrap()));
        plan(&spec.unwrap(), &samples::resolved(samples::kvm()))
    }

    fn values<'a>(plan: &'a Plan, program: &str, name: &str) -> Vec<&'a str> {
        let unit = plan.nodes[0].files.iter().find(|file| file.path.ends_with(&format!("{program}.container"))).unwrap();
        let Content::Text { text } = &unit.content else { panic!("{unit:?}") };
        text.split_whitespace().filter_map(|word| word.strip_prefix(&format!("--{name}="))).collect()
    }

    #[test]
    fn the_users_value_replaces_ours_unless_both_are_needed() {
        let plan = after(&["scheduler.args.bind-address = '0.0.0.0'
            kube-proxy.args.proxy-mode = 'iptables'
            apiserver.args = { enable-admission-plugins = 'AlwaysPullImages', authorization-config = 'a' }"]);
        assert_eq!(values(&plan, "scheduler", "bind-address"), ["0.0.0.0"]);
        assert_eq!(values(&plan, "kube-proxy", "proxy-mode"), ["iptables"]);
        assert_eq!(values(&plan, "apiserver", "enable-admission-plugins"), ["NodeRestriction", "AlwaysPullImages"]);
        assert!(values(&plan, "apiserver", "authorization-mode").is_empty());
    }

    #[test]
    fn the_newest_issuer_signs_and_all_earlier_ones_are_accepted() {
        const OURS: &str = "https://kubernetes.default.svc.cluster.local";
        let [a, b, ours] = ["a", "b", OURS].map(|issuer| format!("apiserver.args.service-account-issuer = '{issuer}'"));
        let issuers =
            |configs: &[&str]| values(&after(configs), "apiserver", "service-account-issuer").join(" ").replace(OURS, "ours");
        assert_eq!(issuers(&[&a, &b, &b]), "b ours a");
        assert_eq!(issuers(&[&a, "[apiserver]"]), "ours a");
        assert_eq!(issuers(&[&ours]), "ours");
    }

    #[test]
    fn drills_get_the_users_timers_and_quota() {
        let plan = after(&["etcd = { members = 1, args = { election-timeout = 2500, quota-backend-bytes = 104857600 } }
            scheduler.args.leader-elect-lease-duration = '1m'"]);
        assert_eq!(values(&plan, "etcd", "election-timeout"), ["2500"]);
        assert_eq!(values(&plan, "controller-manager", "leader-elect-lease-duration"), ["15s"]);
        assert_eq!(
            (plan.spec.etcd, plan.timers.etcd_election_ms, plan.timers.lease_duration_s, plan.etcd_quota_mib()),
            (1, 2500, 60, 100)
        );
    }

    #[test]
    fn systemd_passes_on_a_percent_sign_to_every_component() {
        for component in crate::spec::Component::ALL {
            let plan = after(&[&format!("{}.args.some-limit = 'free<5%,%n'", component.table())]);
            let name = format!("/{}.container", component.program());
            let unit = plan.nodes.iter().flat_map(|node| &node.files).find(|file| file.path.ends_with(&name)).expect(&name);
            let Content::Text { text } = &unit.content else { panic!("{unit:?}") };
            assert!(text.contains("  \"--some-limit=free<5%%,%%n\""), "{text}");
        }
    }
}
