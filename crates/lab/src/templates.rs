//! Applies a lab to a particular cluster: selects VMs, and fills names and addresses into scripts, hints and solutions.

use crate::format::{RunOn, Solved};
use jiff::Timestamp;
use ktcw_adapters::ssh::quote;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;

/// A cluster and the nodes that have the lab's faults.
#[derive(Clone, Copy)]
pub struct Placeholders<'a> {
    /// The plan provides the names and addresses that are filled in.
    pub plan: &'a Plan,
    /// The nodes with faults. The list is empty if they have not been chosen yet.
    pub hit: &'a [NodeName],
}

impl<'a> Placeholders<'a> {
    /// The VMs that `on` selects, in the plan's order; none for `Here`.
    pub fn vms(&self, on: RunOn) -> Vec<&'a NodePlan> {
        let hit = |node: &&NodePlan| self.hit.contains(&node.name);
        match on {
            RunOn::Here => vec![],
            RunOn::Hit => self.plan.nodes.iter().filter(hit).collect(),
            RunOn::First => self.plan.nodes.iter().filter(hit).take(1).collect(),
            RunOn::Others => self.plan.controllers().filter(|node| !hit(node)).collect(),
            RunOn::Members => self.plan.controllers().collect(),
            RunOn::ControlPlanes => self.plan.control_planes().collect(),
            RunOn::Workers => self.plan.workers().collect(),
            RunOn::Everywhere => self.plan.nodes.iter().collect(),
        }
    }

    /// A script as it is sent to bash: variables, then the body in a function. So an interrupted connection runs nothing, and no command
    /// can read the script from standard input. `now` is the time of the host.
    pub fn script(&self, node: Option<&NodePlan>, now: Timestamp, body: &str) -> String {
        format!("{}main() {{\nset -eu -o pipefail\n{}\n}}\nmain </dev/null\n", self.variables(node, now), body.trim_end())
    }

    /// The shell code that exports the variables of every script. `node` is the VM on which the script runs, or `None` for the host.
    pub(crate) fn variables(&self, node: Option<&NodePlan>, now: Timestamp) -> String {
        let mut variables = vec![
            ("LC_ALL", "C".to_owned()),
            ("CLUSTER", self.plan.cluster.to_string()),
            ("NODE", node.map(|node| node.name.to_string()).unwrap_or_default()),
            ("IP", node.map(|node| node.ip.to_string()).unwrap_or_default()),
            ("VIP", self.plan.network.vip.to_string()),
            ("API_SERVICE", self.plan.network.kubernetes_service.to_string()),
            ("POD_IMAGE", self.plan.resolved.image.versions.pause_image()),
            ("NOW", now.as_second().to_string()),
        ];
        for (names_variable, addresses_variable, on) in [
            ("HIT", "HIT_IP", RunOn::Hit),
            ("OTHERS", "OTHERS_IP", RunOn::Others),
            ("MEMBERS", "MEMBERS_IP", RunOn::Members),
            ("CONTROL_PLANES", "CONTROL_PLANES_IP", RunOn::ControlPlanes),
            ("WORKERS", "WORKERS_IP", RunOn::Workers),
        ] {
            let nodes = self.vms(on);
            variables.push((names_variable, nodes.iter().map(|node| node.name.to_string()).collect::<Vec<_>>().join(" ")));
            variables.push((addresses_variable, nodes.iter().map(|node| node.ip.to_string()).collect::<Vec<_>>().join(" ")));
        }
        variables.iter().map(|(name, value)| format!("export {name}={}\n", quote(value))).collect()
    }

    /// Replaces placeholders in braces with names and addresses of this cluster. Unknown ones become `<hit>` or `<address of hit>`.
    pub fn fill_in(&self, text: &str) -> String {
        mark_unknown(self.command(text, None))
    }

    /// The commands of a solution step, for the user to read. Before the lab has chosen its nodes, words such as `<hit>` stand for them.
    pub fn shown_commands(&self, step: &Solved) -> Vec<String> {
        let commands = self.commands(step);
        if commands.is_empty() {
            return step.run.iter().map(|line| self.fill_in(line)).collect();
        }
        commands.into_iter().map(mark_unknown).collect()
    }

    /// The commands of a solution step for a script, in which those that are meant to fail succeed only if they do.
    pub fn script_lines(&self, step: &Solved) -> Vec<String> {
        let must_fail = |command| format!("if {command}; then echo 'this command should have failed' >&2; exit 1; fi");
        self.commands(step).into_iter().map(|command| if step.fails { must_fail(command) } else { command }).collect()
    }

    /// The commands of a solution step, repeated for each of its VMs.
    pub fn commands(&self, step: &Solved) -> Vec<String> {
        let nodes: Vec<Option<&NodePlan>> = match step.each {
            None => vec![None],
            Some(on) => self.vms(on).into_iter().map(Some).collect(),
        };
        nodes.into_iter().flat_map(|node| step.run.iter().map(move |line| self.command(line, node))).collect()
    }

    /// Replaces the placeholders whose values are known, and adds the cluster's name to calls of `ktcw-vm` unless it is the default.
    fn command(&self, line: &str, node: Option<&NodePlan>) -> String {
        let members: Vec<String> =
            self.plan.controllers().map(|node| format!("{}=https://{}:2380", node.name, node.ip)).collect();
        let mut text = line
            .replace("{cluster}", self.plan.cluster.as_str())
            .replace("{vip}", &self.plan.network.vip.to_string())
            .replace("{pod_image}", &self.plan.resolved.image.versions.pause_image())
            .replace("{initial_cluster}", &members.join(","));
        for (name_placeholder, ip_placeholder, node) in [
            ("{node}", "{ip}", node),
            ("{hit}", "{hit_ip}", self.vms(RunOn::Hit).first().copied()),
            ("{first}", "{first_ip}", self.vms(RunOn::First).first().copied()),
            ("{other}", "{other_ip}", self.vms(RunOn::Others).first().copied()),
        ] {
            let Some(node) = node else { continue };
            text = text.replace(name_placeholder, &node.name.to_string()).replace(ip_placeholder, &node.ip.to_string());
        }
        match self.plan.cluster.as_str() {
            "ktcw" => text,
            other => on_cluster(&text, other),
        }
    }
}

/// Adds the cluster's name to each call of `ktcw-vm` that does not name one. The option would be refused a second time.
fn on_cluster(text: &str, cluster: &str) -> String {
    let mut pieces = text.split("ktcw-vm ");
    let mut named = pieces.next().unwrap_or_default().to_owned();
    for call in pieces {
        let words: Vec<&str> = call.split([' ', '=', '`', ')', ';', '\n']).take_while(|word| *word != "--").collect();
        let has_name = words.windows(2).any(|pair| matches!(pair[0], "-c" | "--cluster") && pair[1] == cluster);
        let option = if has_name { String::new() } else { format!("-c {cluster} ") };
        named.push_str(&format!("ktcw-vm {option}{call}"));
    }
    named
}

/// Replaces the placeholders of nodes that are not chosen yet with words such as `<hit>`.
fn mark_unknown(mut text: String) -> String {
    for (word, ip) in [("hit", "hit_ip"), ("first", "first_ip"), ("other", "other_ip"), ("node", "ip")] {
        text = text.replace(&format!("{{{word}}}"), &format!("<{word}>"));
        text = text.replace(&format!("{{{ip}}}"), &format!("<address of {word}>"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::labs;
    use ktcw_model::plan::{Accel, samples};

    fn step(run: &str, each: Option<RunOn>) -> Solved {
        Solved { why: "why".to_owned(), run: vec![run.to_owned()], fails: false, step: None, each, variant: None }
    }

    #[test]
    fn each_rule_selects_the_right_vms() {
        let plan = samples::plan("ktcw", 3, 1, Accel::Tcg);
        let hit = [NodeName::controller(2), NodeName::controller(1)];
        let placeholders = Placeholders { plan: &plan, hit: &hit };
        let names = |on| placeholders.vms(on).iter().map(|node| node.name.to_string()).collect::<Vec<_>>();
        assert_eq!(names(RunOn::Hit), ["controller-1", "controller-2"]);
        assert_eq!(names(RunOn::First), ["controller-1"]);
        assert_eq!(names(RunOn::Others), ["controller-0"]);
        assert_eq!(names(RunOn::Members), ["controller-0", "controller-1", "controller-2"]);
        assert_eq!(names(RunOn::Workers), ["worker-0"]);
        assert!(names(RunOn::Here).is_empty());
    }

    #[test]
    fn commands_get_the_names_and_the_flag_of_this_cluster() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let hit = [NodeName::controller(1)];
        let placeholders = Placeholders { plan: &plan, hit: &hit };
        let one = placeholders.commands(&step("ktcw-vm ssh {hit} -- \"ping {other_ip}; awk '{ print $1 }' {node}\"", None));
        let other = plan.node(&NodeName::controller(0)).expect("there").ip;
        assert_eq!(one, [format!("ktcw-vm ssh controller-1 -- \"ping {other}; awk '{{ print $1 }}' {{node}}\"")]);
        let all = placeholders.commands(&step("ktcw-vm ssh {node} -- echo {ip}", Some(RunOn::Members)));
        assert_eq!(all.len(), 3);
        assert!(all[2].contains("controller-2 -- echo 192."), "{all:?}");
        let mut plan = plan.clone();
        plan.cluster = ktcw_model::spec::ClusterName::parse("lab").expect("a name");
        let placeholders = Placeholders { plan: &plan, hit: &hit };
        assert_eq!(placeholders.commands(&step("ktcw-vm verify", None)), ["ktcw-vm -c lab verify"]);
        insta::assert_snapshot!(Placeholders { plan: &plan, hit: &[] }.fill_in("{hit} at {hit_ip} of {cluster}"));
    }

    #[test]
    fn a_command_that_is_meant_to_fail_must_fail() {
        let plan = samples::plan("ktcw", 1, 0, Accel::Tcg);
        let succeeds = |command, fails| {
            let lines = Placeholders { plan: &plan, hit: &[] }.script_lines(&Solved { fails, ..step(command, None) });
            std::process::Command::new("bash").args(["-ec", &lines.concat()]).output().expect("bash").status.success()
        };
        assert!(succeeds("true", false) && succeeds("false", true));
        assert!(!succeeds("false", false) && !succeeds("true", true));
    }

    /// Also if controller-0 was removed.
    #[test]
    fn the_solution_fetches_the_backup_from_the_first_target() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let hit = [NodeName::controller(1), NodeName::controller(2)];
        let placeholders = Placeholders { plan: &plan, hit: &hit };
        let labs = labs(None).expect("built in");
        let lab = labs.iter().find(|lab| lab.name == "restore-from-backup").expect("there");
        let first = placeholders.commands(&lab.solution[0]);
        assert!(first[0].contains("ktcw-vm ssh controller-1 -- cat /root/etcd-backup.db"), "{first:?}");
        assert!(lab.hints.iter().all(|hint| !placeholders.fill_in(hint).contains("controller-0")), "{:?}", lab.hints);
    }

    #[test]
    fn a_shown_command_names_its_cluster_once() {
        let plan = samples::plan("class", 3, 1, Accel::Tcg);
        for hit in [&[][..], &[NodeName::controller(1)]] {
            let placeholders = Placeholders { plan: &plan, hit };
            for lab in labs(None).expect("built in") {
                for command in lab.solution.iter().flat_map(|step| placeholders.shown_commands(step)) {
                    assert_eq!(command.matches("-c class").count(), command.matches("ktcw-vm ").count(), "{command}");
                }
            }
            let shown = |line| placeholders.shown_commands(&step(line, None)).concat();
            assert_eq!(shown("ktcw-vm status -c {cluster}"), "ktcw-vm status -c class");
            assert_eq!(shown("ktcw-vm kubectl logs web -c app"), "ktcw-vm -c class kubectl logs web -c app");
        }
    }

    #[test]
    fn a_truncated_script_runs_nothing() {
        let plan = samples::plan("ktcw", 1, 0, Accel::Tcg);
        let placeholders = Placeholders { plan: &plan, hit: &[NodeName::controller(0)] };
        let script =
            placeholders.script(plan.node(&NodeName::controller(0)), Timestamp::UNIX_EPOCH, "echo \"$NODE $HIT $NOW\"; cat");
        let run = |text: &str| std::process::Command::new("bash").args(["-c", text]).output().expect("bash");
        assert_eq!(String::from_utf8_lossy(&run(&script).stdout), "controller-0 controller-0 0\n");
        let cut = script.split_once("cat").expect("cat").0;
        assert!(run(cut).stdout.is_empty());
    }

    #[test]
    fn no_solution_command_has_an_unreplaced_placeholder() {
        let plan = samples::plan("ktcw", 3, 1, Accel::Tcg);
        for lab in labs(None).expect("built in") {
            let hit = match lab.hit {
                ktcw_fault::model::target::FaultTarget::Worker => vec![NodeName::worker(0)],
                _ => vec![NodeName::controller(1)],
            };
            let placeholders = Placeholders { plan: &plan, hit: &hit };
            for command in lab.solution.iter().flat_map(|step| placeholders.commands(step)) {
                for word in
                    ["hit", "hit_ip", "first", "first_ip", "other", "other_ip", "node", "ip", "vip", "cluster", "initial_cluster"]
                {
                    assert!(!command.contains(&format!("{{{word}}}")), "{}: {command}", lab.name);
                }
                let shell = std::process::Command::new("bash").args(["-n", "-c", &command]).output().expect("bash");
                assert!(shell.status.success(), "{}: {command}", lab.name);
            }
        }
    }
}
