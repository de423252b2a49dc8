//! The commands that the page offers for each thing on it. The server runs a command only if it is on offer at that moment.

use crate::facts::Facts;
use ktcw_commands::inspect::top::{Node, VmReading};
use ktcw_engine::records::lab::{Open, Phase};
use ktcw_engine::snapshot::lookup::shown_time;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault::Process;
use ktcw_fault::model::selector::is_dns_name;
use ktcw_lab::format::Lab;
use ktcw_model::host::DomainState;
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};

/// A fault lasts at least this many minutes of real time, so that a teacher can explain it.
const MIN_REAL_MINUTES: u32 = 10;
/// It also lasts this many minutes of cluster time, because Kubernetes needs nearly one to notice a lost node.
const MIN_CLUSTER_MINUTES: u32 = 2;
const SLOW: &str = "slow delay_ms=200";

/// What the user has clicked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(crate) enum Subject {
    /// The whole cluster: its power, its faults, and a new snapshot.
    Cluster,
    Snapshots,
    Node {
        node: NodeName,
    },
    Component {
        node: NodeName,
        unit: String,
    },
    Pod {
        namespace: String,
        name: String,
    },
    MemberLink {
        ends: [NodeName; 2],
    },
    ApiLink {
        node: NodeName,
    },
    PeerLink {
        node: NodeName,
    },
    /// The open lab, or else the choice of the next one.
    Labs,
    /// A lab of the catalogue.
    Lab {
        name: String,
    },
    /// A drill of the catalogue.
    Drill {
        name: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Offer {
    pub label: String,
    /// The command as a user would type it.
    pub command: String,
    /// What the user must confirm, because the command discards something.
    pub question: Option<String>,
    pub is_repair: bool,
    /// Its arguments, without those that select the cluster.
    #[serde(skip)]
    pub words: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct Menu {
    pub offers: Vec<Offer>,
    /// Why there is no offer.
    pub note: Option<&'static str>,
}

impl Offer {
    fn asking(self, question: impl Into<String>) -> Offer {
        Offer { question: Some(question.into()), ..self }
    }

    fn repairing(self) -> Offer {
        Offer { is_repair: true, ..self }
    }
}

pub(crate) fn menu(facts: &Facts, subject: &Subject) -> Menu {
    let maker = OfferMaker(facts);
    let offers = match subject {
        Subject::Labs => maker.for_labs(),
        Subject::Lab { name } => maker.for_lab(name),
        Subject::Cluster => maker.for_cluster(),
        _ if facts.has_open_lab() => {
            return Menu { offers: Vec::new(), note: Some("The switches are off while a lab is open. Repair it in a terminal.") };
        }
        Subject::Snapshots => maker.for_snapshots(),
        Subject::Node { node } => maker.for_node(node),
        Subject::Component { node, unit } => maker.for_component(node, unit),
        Subject::Pod { namespace, name } => maker.for_pod(namespace, name),
        Subject::MemberLink { ends } => maker.for_member_link(ends),
        Subject::ApiLink { node } => maker.for_worker_link(node, "api"),
        Subject::PeerLink { node } => maker.for_worker_link(node, "peers"),
        Subject::Drill { name } => maker.for_drill(name),
    };
    let note = match subject {
        Subject::Snapshots => "There is no snapshot yet. Save one first.",
        Subject::Component { unit, .. } if process_of(unit).is_none() => "This component has no fault of its own. Try its node.",
        _ => "Nothing can be switched here now.",
    };
    Menu { note: offers.is_empty().then_some(note), offers }
}

struct OfferMaker<'a>(&'a Facts);

impl OfferMaker<'_> {
    /// `words` may have only names that contain no space, and that do not begin with a hyphen.
    fn offer(&self, label: impl Into<String>, words: &str) -> Offer {
        let command = ["ktcw-vm", words, "-c", self.0.plan.cluster.as_str()].join(" ");
        Offer {
            label: label.into(),
            command,
            question: None,
            is_repair: false,
            words: words.split(' ').map(str::to_owned).collect(),
        }
    }

    fn fault(&self, label: &str, fault: &str, target: &str) -> Offer {
        let minutes = MIN_REAL_MINUTES.max(MIN_CLUSTER_MINUTES * self.0.plan.resolved.dilation.factor());
        self.offer(label, &format!("fault inject {fault} --target {target} --for {minutes}m"))
    }

    /// A repair for each fault that has such an act. A drill repairs its own faults.
    fn repairs(&self, concerns: impl Fn(&Act) -> bool) -> Vec<Offer> {
        let injected = self.0.faults().iter().filter(|fault| fault.until.is_some());
        let wanted = injected.filter(|fault| fault.in_effect.iter().chain(&fault.repair).any(&concerns));
        wanted
            .map(|fault| self.offer(format!("Repair “{}”", fault.drill), &format!("fault repair {}", fault.run)).repairing())
            .collect()
    }

    fn runs(&self, node: &NodeName) -> bool {
        self.0.node(node).is_some_and(Node::runs)
    }

    fn for_cluster(&self) -> Vec<Offer> {
        let facts = self.0;
        let nodes = &facts.state.nodes;
        if !facts.faults().is_empty() && !facts.has_open_lab() {
            // While a drill runs, it has the lock.
            let can_repair = facts.lock_holder.is_none() || facts.faults().iter().any(|fault| fault.until.is_some());
            return Vec::from_iter(can_repair.then(|| self.offer("Repair all", "fault repair").repairing()));
        }
        if facts.lock_holder.is_none() && nodes.iter().all(Node::is_known_not_to_run) {
            return vec![self.offer("Start", "start").repairing()];
        }
        let save = format!("snapshot save {}", facts.records.free_snapshot_name);
        Vec::from_iter((!facts.has_open_lab()).then(|| self.offer("Save", &save)))
    }

    fn for_snapshots(&self) -> Vec<Offer> {
        let snapshots = self.0.records.snapshots.iter();
        snapshots
            .map(|(name, taken)| {
                self.offer(format!("Rewind to {name}"), &format!("snapshot restore {name}"))
                    .asking(format!("Discard all changes to the cluster since {}?", shown_time(*taken)))
            })
            .collect()
    }

    fn for_node(&self, node: &NodeName) -> Vec<Offer> {
        let Some(seen) = self.0.node(node) else { return Vec::new() };
        let mut offers = self.repairs(|act| act.nodes().contains(&node));
        let target = format!("node={node}");
        if seen.runs() {
            offers.push(self.fault("Power off", "power-off", &target));
            offers.push(self.fault("Freeze the VM", "freeze", &target));
            if !seen.member {
                offers.push(self.fault("Isolate", "partition from=peers-and-api", &target));
            } else if self.0.plan.controllers().count() > 1 {
                offers.push(self.fault("Isolate its etcd", "cut shape=isolate", &target));
                offers.push(self.fault("Drop what its etcd receives", "cut shape=deaf", &target));
                offers.push(self.fault("Drop what its etcd sends", "cut shape=mute", &target));
            }
            offers.push(self.fault("Slow down", SLOW, &target));
        } else if offers.is_empty() && matches!(seen.vm, VmReading::State(DomainState::ShutOff | DomainState::Paused)) {
            offers.push(self.offer("Start", &format!("start --node {node}")).repairing());
        }
        offers
    }

    fn for_component(&self, node: &NodeName, unit: &str) -> Vec<Offer> {
        let is_planned = self.0.plan.node(node).is_some_and(|planned| planned.units.contains(&format!("{unit}.service")));
        let process = process_of(unit).filter(|_| is_planned && self.runs(node));
        let Some(process) = process else { return Vec::new() };
        let repairs = self.repairs(|act| {
            matches!(act, Act::Down { node: at, process: hit, .. } | Act::Pause { node: at, process: hit } if at == node && *hit == process)
        });
        if !repairs.is_empty() {
            return repairs;
        }
        let faults = [("Kill (SIGKILL)", "kill"), ("Stop gracefully", "stop"), ("Pause (SIGSTOP)", "pause")];
        faults.map(|(label, kind)| self.fault(label, &format!("{kind} process={process}"), &format!("node={node}"))).into()
    }

    fn for_pod(&self, namespace: &str, name: &str) -> Vec<Offer> {
        let exists = self.0.mirror.pods.values().any(|pod| pod.namespace == namespace && pod.name == name && pod.node.is_some());
        // A direct write to etcd passes no validation, so a name may be any text.
        if !exists || !is_dns_name(namespace) || !is_dns_name(name) {
            return Vec::new();
        }
        let mut offers =
            self.repairs(|act| matches!(act, Act::PausePod { pod } if pod.namespace == namespace && pod.name == name));
        let target = format!("pod={name} -n {namespace}");
        offers.push(self.offer("Kill (SIGKILL)", &format!("fault inject kill-pod --target {target}")));
        offers.push(self.fault("Pause (SIGSTOP)", "pause-pod", &target));
        let delete = self.offer("Delete", &format!("fault inject delete-pod --target {target}"));
        offers.push(delete.asking(format!("Delete pod {name}, with all files that it keeps outside a claim?")));
        offers
    }

    fn for_member_link(&self, ends: &[NodeName; 2]) -> Vec<Offer> {
        let mut offers = self.repairs(|act| is_on_network(act) && act.nodes().iter().any(|node| ends.contains(node)));
        let [one, other] = ends;
        if one != other && ends.iter().all(|end| self.0.node(end).is_some_and(|seen| seen.member && seen.runs())) {
            let target = format!("link={one},{other}");
            offers.push(self.fault("Cut", "cut shape=bridge", &target));
            offers.push(self.fault("Slow down", SLOW, &target));
        }
        offers
    }

    fn for_worker_link(&self, node: &NodeName, side: &str) -> Vec<Offer> {
        let mut offers = self.repairs(|act| is_on_network(act) && act.nodes().contains(&node));
        if self.runs(node) {
            let target = format!("node={node}");
            offers.push(self.fault("Cut", &format!("partition from={side}"), &target));
            offers.push(self.fault("Slow down all that it sends", SLOW, &target));
        }
        offers
    }

    fn for_drill(&self, name: &str) -> Vec<Offer> {
        let drill = crate::library::drills().iter().find(|drill| drill.name == name);
        Vec::from_iter(drill.map(|drill| self.offer("Run", &format!("drill run {}", drill.name))))
    }

    fn for_lab(&self, name: &str) -> Vec<Offer> {
        let lab = crate::library::labs().iter().find(|lab| lab.name == name).filter(|_| !self.0.has_open_lab());
        Vec::from_iter(lab.map(|lab| self.offer("Start", &format!("lab start {}", lab.name))))
    }

    fn for_labs(&self) -> Vec<Offer> {
        match &self.0.records.lab {
            Some(open) => self.for_open_lab(open),
            None => vec![self.offer("Next lab of the course", "lab next"), self.offer("Blind incident", "lab start --random")],
        }
    }

    fn for_open_lab(&self, open: &Open<Lab>) -> Vec<Offer> {
        const DISCARD: &str = "Discard all changes to the cluster since the lab began?";
        let check = self.offer("Check", "lab check");
        let retry = self.offer("Retry", "lab retry").asking(DISCARD);
        let reset = self.offer("End", "lab reset").asking(DISCARD);
        match open.phase {
            Phase::Open if open.solved.is_some() => {
                let next = [("Next lab of the course", "lab next"), ("Blind incident", "lab next --random")];
                next.map(|(label, words)| self.offer(label, words).asking(DISCARD)).into_iter().chain([reset]).collect()
            }
            Phase::Open => {
                let solution = self.offer("Solution", "lab solution").asking("See the solution? Your result will say so.");
                vec![check, self.offer("Hint", "lab hint"), solution, retry, reset]
            }
            Phase::Waiting => vec![reset],
            // The other phases last only while a command runs, unless that was interrupted.
            _ if self.0.lock_holder.is_some() => Vec::new(),
            Phase::Trial => vec![check.asking("Discard all changes to the cluster since the interrupted trial began?"), reset],
            Phase::Saving | Phase::Breaking | Phase::Rewinding | Phase::Closing => vec![reset],
        }
    }
}

fn process_of(unit: &str) -> Option<Process> {
    serde_json::from_value(unit.into()).ok()
}

fn is_on_network(act: &Act) -> bool {
    matches!(act, Act::Cut { .. } | Act::Slow { .. } | Act::SlowLink { .. } | Act::Partition(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{blind, healthy, hostile, power_off, subjects, with_fault};

    fn commands(facts: &Facts, subject: &Subject) -> Vec<String> {
        menu(facts, subject).offers.into_iter().map(|offer| offer.words.join(" ")).collect()
    }

    fn all_offers(facts: &Facts) -> Vec<Offer> {
        subjects(facts).iter().flat_map(|subject| menu(facts, subject).offers).collect()
    }

    #[test]
    fn every_offered_fault_suits_its_target() {
        let faults: Vec<Offer> =
            all_offers(&healthy(3, 2)).into_iter().filter(|offer| offer.words.contains(&"inject".to_owned())).collect();
        assert!(faults.len() > 80, "{}", faults.len());
        for Offer { words, command, .. } in faults {
            let target = words.iter().position(|word| word == "--target").unwrap();
            let fault = ktcw_fault::active::parse(&words[2], &words[3..target]).unwrap();
            assert_eq!(fault.problems(&words[target + 1].parse().unwrap()), Vec::<String>::new(), "{command}");
        }
    }

    #[test]
    fn a_blind_incident_leaves_only_the_commands_of_the_lab() {
        let offers = all_offers(&blind(power_off(healthy(3, 2), "worker-0")));
        let verbs: Vec<String> = offers.iter().map(|offer| offer.words.join(" ")).collect();
        assert_eq!(verbs, ["lab check", "lab hint", "lab solution", "lab retry", "lab reset"]);
    }

    #[test]
    fn whatever_discards_work_asks_first() {
        for offer in [healthy(3, 2), blind(healthy(3, 2))].iter().flat_map(all_offers) {
            let discards = ["restore", "reset", "retry", "solution", "delete-pod"]
                .iter()
                .any(|word| offer.command.contains(&format!(" {word} ")));
            assert_eq!(offer.question.is_some(), discards, "{}", offer.command);
        }
    }

    #[test]
    fn a_check_asks_if_it_must_first_return_from_an_interrupted_trial() {
        let mut facts = Facts { lock_holder: None, ..blind(healthy(1, 1)) };
        std::sync::Arc::get_mut(&mut facts.records).unwrap().lab.as_mut().unwrap().phase = Phase::Trial;
        assert_eq!(menu(&facts, &Subject::Labs).offers.iter().filter(|offer| offer.question.is_some()).count(), 2);
    }

    #[test]
    fn a_fault_is_repaired_where_it_was_injected() {
        let facts = with_fault(healthy(3, 2), "kill process=etcd --target node=controller-1");
        let etcd = |index| Subject::Component { node: NodeName::controller(index), unit: "etcd".to_owned() };
        assert_eq!(commands(&facts, &etcd(1)), ["fault repair kill-000000"]);
        assert!(commands(&facts, &etcd(0)).iter().all(|command| command.starts_with("fault inject")));
    }

    #[test]
    fn no_text_of_a_user_or_a_page_becomes_an_argument() {
        let facts = hostile(healthy(3, 2));
        assert!(all_offers(&facts).iter().all(|offer| !offer.command.contains('<')));
        for name in ["/etc/passwd", "--help", "leader-kill --yes", "x.toml"].map(str::to_owned) {
            let component = Subject::Component { node: NodeName::controller(0), unit: name.clone() };
            for subject in [component, Subject::Drill { name: name.clone() }, Subject::Lab { name }] {
                assert_eq!(commands(&facts, &subject), Vec::<String>::new());
            }
        }
    }
}
