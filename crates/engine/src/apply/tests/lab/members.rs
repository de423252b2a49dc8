//! The files on the simulated nodes and the members of the simulated etcd. Rejects what a real etcd rejects.

use super::{Lab, Member, Registered, Vm};
use crate::apply::file_rollout;
use ktcw_adapters::ssh::Cmd;
use ktcw_adapters::ssh::fake::Reply;
use ktcw_model::plan::{NodePlan, PkiItem, Plan};
use ktcw_model::spec::NodeName;
use sha2::{Digest as _, Sha256};

/// Whether the node joined an existing etcd cluster.
pub(super) fn joined(plan: &Plan, name: &NodeName) -> bool {
    plan.spec.membership.joined.contains(name) || plan.spec.membership.joining.as_ref() == Some(name)
}

/// The member id of a node.
fn id(name: &NodeName) -> u64 {
    0xffff_0000_0000_0001 + u64::from(name.index())
}

/// The answers of a member that is the only one of its cluster. It must not get any change that is meant for ours.
fn restored_alone(name: &NodeName, words: &[&str]) -> Reply {
    let header = serde_json::json!({ "cluster_id": 10, "member_id": 1 });
    Reply::ok(match words {
        ["member", "list", ..] => serde_json::json!({ "header": header, "members": [{ "ID": 1, "name": name }] }).to_string(),
        ["endpoint", "status", ..] => {
            serde_json::json!([{ "Status": { "header": header, "version": "3.6.16", "leader": 1 } }]).to_string()
        }
        other => panic!("{name} is another cluster: etcdctl {other:?}"),
    })
}

impl Lab {
    pub(super) fn written_by_cloud_init(&self, node: &NodePlan) {
        let keyring = self.keyring.lock().expect("free").clone();
        self.vm(&node.name, |vm| {
            if let (true, Some(keyring)) = (vm.files.is_empty(), keyring) {
                vm.files = file_rollout::digests(node, &keyring);
            }
        });
    }

    pub(super) fn encryption_config(&self) -> Reply {
        let keyring = self.keyring.lock().expect("free");
        let config = keyring.iter().find_map(|keyring| keyring.item(&PkiItem::EncryptionConfig));
        Reply::ok(format!(
            "
{}",
            config.map_or("", |text| text.expose())
        ))
    }

    pub(super) fn put(&self, name: &NodeName, cmd: &Cmd) -> Reply {
        let path = cmd.line.split("-- \"$t\" ").nth(1).and_then(|rest| rest.split("; then").next()).expect("a path").to_owned();
        let content = cmd.stdin.clone().unwrap_or_default();
        let sum: String = Sha256::digest(&content).iter().map(|byte| format!("{byte:02x}")).collect();
        let answered = self.change(format!("put {name} {path}"), |inside| {
            let vm = inside.vms.get_mut(name).expect("a node");
            let effect = file_rollout::effect(&path).map(str::to_owned);
            if vm.files.insert(path, sum.clone()).as_ref() != Some(&sum) {
                let unit = |effect: &String| effect.split_once(' ').is_some_and(|(_, unit)| vm.units.contains(unit));
                vm.behind.extend(effect.filter(unit));
            }
        });
        if answered { Reply::ok("") } else { Reply::lost(name, cmd) }
    }

    pub(super) fn files(&self, name: &NodeName) -> Reply {
        let vm = self.vm(name, |vm| vm.clone());
        let mut text: String = vm.restarts.iter().map(|restarts| format!("owed {restarts}\n")).collect();
        text.extend(vm.files.iter().map(|(path, sum)| format!("{sum}  {path}\n")));
        text.push_str("end\n");
        Reply::ok(text)
    }

    /// Stores required restarts, or performs them.
    pub(super) fn roll(&self, node: &NodePlan, cmd: &Cmd, script: &str) -> Reply {
        let name = &node.name;
        let quoted = |script: &str| script.split('\'').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
        if script.contains("sort -u") {
            let restarts: Vec<String> = quoted(script).into_iter().filter(|text| text.ends_with(".service")).collect();
            assert!(!restarts.is_empty(), "{script}");
            let answered =
                self.change(format!("owed {name}"), |inside| inside.vms.get_mut(name).expect("a node").restarts.extend(restarts));
            return if answered { Reply::ok("") } else { Reply::lost(name, cmd) };
        }
        let verbs: Vec<(&str, &str)> =
            script.lines().filter_map(|line| line.strip_prefix("systemctl ")?.split_once(' ')).collect();
        if verbs.iter().any(|(verb, unit)| *verb == "restart" && *unit == "kube-apiserver.service") && !self.quorum() {
            return Reply::exit(1, "", "etcd has no leader");
        }
        let leaves = self.plan.leaving.as_ref().is_some_and(|leaving| self.active(leaving, "keepalived.service"));
        if verbs.contains(&("reload", "keepalived.service")) && leaves {
            return Reply::exit(1, "", "the leaving node would also hold the VIP");
        }
        let answered = self.change(format!("roll {name}"), |inside| {
            let vm = inside.vms.get_mut(name).expect("a node");
            for (verb, unit) in verbs {
                match verb {
                    "stop" => vm.units.remove(unit),
                    _ => vm.units.insert(unit.to_owned()),
                };
                if (verb, unit) == ("restart", "kubelet.service") {
                    inside.registered.entry(name.clone()).or_insert(Registered { cordoned: false, labelled: false, pods: 2 });
                }
                vm.behind.remove(&format!("{verb} {unit}"));
                if verb == "start" {
                    // It was stopped before, so it starts with the current files.
                    vm.behind.remove(&format!("reload {unit}"));
                }
            }
            if script.contains("rm -f /etc/ktcw/owed") {
                vm.restarts.clear();
            }
        });
        if answered { Reply::ok("") } else { Reply::lost(name, cmd) }
    }

    pub(super) fn stop(&self, name: &NodeName, cmd: &Cmd, script: &str) -> Reply {
        let units: Vec<&str> = script.split_whitespace().filter(|word| word.ends_with(".service")).collect();
        let answered = self.change(format!("stop {name}: {}", units.join(" ")), |inside| {
            let vm = inside.vms.get_mut(name).expect("a node");
            vm.units.retain(|unit| !units.contains(&unit.as_str()));
        });
        if answered { Reply::ok("") } else { Reply::lost(name, cmd) }
    }

    /// Why etcd cannot start on the node.
    pub(super) fn no_member(&self, name: &NodeName) -> Option<&'static str> {
        let inside = self.lock();
        match inside.members.get(name) {
            Some(member) if member.started && inside.vms[name].has_lost_data => Some("the member has already been bootstrapped"),
            Some(_) => None,
            None if inside.members.is_empty() && !joined(&self.plan, name) => None,
            None => Some("the member is not in the cluster"),
        }
    }

    /// Whether the other keepalived instances do not know the node yet, so that two nodes would hold the VIP.
    pub(super) fn two_would_hold_the_address(&self, node: &NodePlan) -> bool {
        const CONF: &str = "/etc/keepalived/keepalived.conf";
        let Some(keyring) = self.keyring.lock().expect("free").clone() else { return false };
        let others =
            self.plan.control_planes().filter(|other| other.name != node.name && self.active(other, "keepalived.service"));
        // Collected first, because `active` needs the lock too.
        let others: Vec<&NodePlan> = others.collect();
        let inside = self.lock();
        others.into_iter().any(|other| {
            let vm = &inside.vms[&other.name];
            vm.files.get(CONF) != file_rollout::digests(other, &keyring).get(CONF)
                || vm.behind.contains("reload keepalived.service")
        })
    }

    pub(super) fn etcdctl(&self, node: &NodePlan, cmd: &Cmd, script: &str) -> Reply {
        let words: Vec<&str> = script.split("exec etcdctl ").nth(1).unwrap_or_default().split_whitespace().collect();
        let failed = |why: &str| Reply::exit(1, "", format!("Error: {why}"));
        let endpoint = script.split("ENDPOINTS=https://").nth(1).and_then(|rest| rest.split(':').next()).expect("an endpoint");
        let all = || self.plan.nodes.iter().chain(&self.plan.leaving);
        let asked = all().find(|node| node.ip.to_string() == endpoint).expect("a node of ours").name.clone();
        if !self.serving(&asked) || self.broken(&format!("clients {asked}")) || !self.lock().members.contains_key(&asked) {
            return failed("context deadline exceeded");
        }
        let has_quorum = self.quorum();
        if !has_quorum && !matches!(words[..], ["endpoint", "status", ..] | ["member", "list", "--consistency=s", ..]) {
            return failed("etcdserver: no leader");
        }
        let (members, leader) = {
            let inside = self.lock();
            (inside.members.clone(), inside.leader.clone().filter(|_| has_quorum))
        };
        // A restore on this node alone has made its member a cluster of its own.
        if self.broken(&format!("restored {asked}")) {
            return restored_alone(&asked, &words);
        }
        let named = |text: &str| {
            let wanted = u64::from_str_radix(text, 16).expect("an id");
            members.keys().find(|name| id(name) == wanted).cloned()
        };
        let ip = |name: &NodeName| all().find(|node| node.name == *name).map(|node| node.ip).expect("a node of ours");
        let answered = match words.as_slice() {
            ["member", "list", ..] => {
                let rows = members.iter().map(|(name, member)| {
                    serde_json::json!({
                        "ID": id(name), "name": if member.started { name.to_string() } else { String::new() },
                        "peerURLs": [format!("https://{}:2380", ip(name))], "isLearner": member.learner,
                    })
                });
                let list = serde_json::json!({ "header": { "cluster_id": 9, "member_id": id(&asked) }, "members": rows.collect::<Vec<_>>() });
                return Reply::ok(list.to_string());
            }
            ["endpoint", "status", ..] => {
                let leader = leader.as_ref().map_or(0, id);
                let status = serde_json::json!([{ "Status": { "header": { "cluster_id": 9, "member_id": id(&asked) }, "version": "3.6.16", "leader": leader } }]);
                return Reply::ok(status.to_string());
            }
            ["member", "add", name, "--learner", _] => {
                if members.values().any(|member| member.learner) {
                    return failed("etcdserver: too many learner members in cluster");
                }
                let name = NodeName::parse(name).expect("a name");
                self.change(format!("add {name}"), |inside| {
                    inside.members.insert(name.clone(), Member { learner: true, started: false });
                })
            }
            ["member", "promote", member] => {
                let Some(name) = named(member) else { return failed("etcdserver: member not found") };
                if !self.serving(&name) {
                    return failed("etcdserver: can only promote a learner member which is in sync with leader");
                }
                self.change(format!("promote {name}"), |inside| {
                    inside.members.get_mut(&name).expect("listed").learner = false;
                })
            }
            ["move-leader", to] => {
                assert_eq!(Some(&asked), leader.as_ref(), "only the leader accepts it");
                let to = named(to).expect("a member");
                self.change(format!("move-leader to {to}"), |inside| inside.leader = Some(to))
            }
            ["member", "remove", member] => {
                let Some(name) = named(member) else { return failed("etcdserver: member not found") };
                assert!(
                    Some(&name) != leader.as_ref() || self.broken(&format!("clients {name}")),
                    "leadership must be transferred first"
                );
                let stay: Vec<&NodeName> = members.iter().filter(|(n, m)| **n != name && !m.learner).map(|(n, _)| n).collect();
                if stay.iter().filter(|name| self.serving(name)).count() <= stay.len() / 2 {
                    return failed("etcdserver: re-configuration failed due to not enough started members");
                }
                self.change(format!("remove {name}"), |inside| {
                    inside.members.remove(&name);
                })
            }
            other => panic!("{}: etcdctl {other:?}", node.name),
        };
        if answered { Reply::ok("") } else { Reply::lost(&node.name, cmd) }
    }

    pub(super) fn etcd_data_state(&self, name: &NodeName) -> Reply {
        Reply::ok(if self.vm(name, |vm| vm.has_lost_data) { "missing\n" } else { "present\n" })
    }

    /// Stops a member, and deletes its data if `loses_data` says so.
    pub(crate) fn stop_member(&self, name: &NodeName, loses_data: bool) {
        self.vm(name, |vm| {
            vm.units.remove("etcd.service");
            vm.has_lost_data = loses_data;
        });
    }

    /// Makes this member the leader.
    pub(crate) fn lead(&self, name: &NodeName) {
        let mut inside = self.lock();
        inside.leader = Some(name.clone());
        self.keep(&inside);
    }

    /// Voting members and learners.
    pub(crate) fn members(&self) -> (Vec<NodeName>, Vec<NodeName>) {
        let inside = self.lock();
        let (learners, voters): (Vec<_>, Vec<_>) = inside.members.iter().partition(|(_, member)| member.learner);
        let names = |rows: Vec<(&NodeName, &Member)>| rows.into_iter().map(|(name, _)| name.clone()).collect();
        (names(voters), names(learners))
    }

    /// Units that still use old files, by node.
    pub(crate) fn behind(&self) -> Vec<String> {
        let inside = self.lock();
        let of = |(name, vm): (&NodeName, &Vm)| {
            vm.behind.iter().chain(&vm.restarts).map(|what| format!("{name}: {what}")).collect::<Vec<_>>()
        };
        inside.vms.iter().flat_map(of).collect()
    }
}
