//! I11: on nodes that the fault did not touch, no process or pod may restart, disappear or be added.

use crate::check::etcd::invariants::Problems;
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::kube::{KubeRecord, PodLists};
use crate::history::record::Record;
use ktcw_fault::kube::ObservedPod;
use ktcw_model::plural::{counted, examples};
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;

/// Compares etcd, the other processes and the pods before and after the run. Returns `None` if there is nothing to check.
pub(super) fn i11_bystanders(record: &Record) -> Option<Check> {
    let mut bystanders = Bystanders { record, touched: record.touched(), problems: Problems::default(), checked: Vec::new() };
    bystanders.check_members();
    bystanders.check_processes();
    // An application may replace its pods anywhere, and has a check of its own.
    if let Some(kube) = &record.kube
        && record.application.is_none()
    {
        bystanders.check_pods(kube);
    }
    let Bystanders { problems, checked, .. } = bystanders;
    let question = Question::new(CheckId::I11, "processes and pods on unaffected nodes must keep running");
    problems.answer(&question, examples).or_else(|| (!checked.is_empty()).then(|| question.pass(checked.join(", "))))
}

/// Collects the evidence about the nodes that the faults did not touch.
struct Bystanders<'a> {
    record: &'a Record,
    touched: BTreeSet<NodeName>,
    problems: Problems,
    /// What has been compared, such as "2 etcd members".
    checked: Vec<String>,
}

impl Bystanders<'_> {
    fn check_members(&mut self) {
        let mut unchanged = 0;
        for (index, member) in self.record.members.iter().enumerate().filter(|(_, member)| !self.touched.contains(&member.node)) {
            match self.record.has_restarted(index) {
                Some(false) => unchanged += 1,
                Some(true) => self.problems.wrong.push(format!("etcd on {} was restarted", member.node)),
                None => self.problems.unknown.push(format!("it is unknown whether etcd on {} was restarted", member.node)),
            }
        }
        if unchanged > 0 {
            self.checked.push(format!("{unchanged} etcd members"));
        }
    }

    fn check_processes(&mut self) {
        let (before, after) = match (&self.record.processes, &self.record.after.processes) {
            (Ok(before), Ok(after)) => (before, after),
            (Err(error), _) | (_, Err(error)) => return self.problems.unknown.push(error.clone()),
        };
        let bystanders: Vec<_> = before.iter().filter(|process| !self.touched.contains(&process.node)).collect();
        for process in &bystanders {
            let now = after.iter().find(|now| now.node == process.node && now.name == process.name);
            if now.is_none_or(|now| now.incarnation != process.incarnation) {
                self.problems.wrong.push(format!("{} on {} was restarted", process.name, process.node));
            }
        }
        if !bystanders.is_empty() {
            self.checked.push(format!("{} other processes", bystanders.len()));
        }
    }

    /// The pods that were healthy must still run without a restart, and there must be no new ones.
    fn check_pods(&mut self, kube: &KubeRecord) {
        let PodLists { before, after } = match kube.pod_lists() {
            Ok(lists) => lists,
            Err(why) => return self.problems.unknown.push(why.to_owned()),
        };
        let touched: BTreeSet<String> = self.touched.iter().map(NodeName::to_string).collect();
        let (unhealthy, healthy): (Vec<_>, Vec<_>) =
            before.iter().filter(|pod| !touched.contains(&pod.node)).cloned().partition(|pod| pod.ailing);
        self.problems.wrong.extend(changed_pods(&healthy, after));
        for pod in after.iter().filter(|pod| !touched.contains(&pod.node) && is_new(pod, before)) {
            self.problems.wrong.push(format!("pod {} is new", pod.name));
        }
        // Workers always run some pods, so an empty list means that listing them did not work.
        if before.is_empty() && !self.record.before.workers.is_empty() {
            self.problems.unknown.push("no pods were found before the fault".to_owned());
        }
        // If all nodes were affected, there are no pods to check here.
        if !healthy.is_empty() {
            self.checked.push(format!("{}{}", counted(healthy.len(), "pod"), unchecked_pods_suffix(&unhealthy)));
        }
    }
}

/// A pod that was already being deleted may have been replaced by one with the same name, which does not count as new.
fn is_new(pod: &ObservedPod, before: &[ObservedPod]) -> bool {
    !before.iter().any(|old| old.uid == pod.uid || (old.ailing && old.name == pod.name))
}

/// The end of a message that lists the pods that were not checked. It is empty if there are none.
pub(super) fn unchecked_pods_suffix(unhealthy: &[ObservedPod]) -> String {
    if unhealthy.is_empty() {
        return String::new();
    }
    let names: Vec<&str> = unhealthy.iter().map(|pod| pod.name.as_str()).collect();
    format!(", not counting pods that were unhealthy before the fault: {}", examples(&names))
}

/// Describes each pod that is gone or was restarted.
pub(super) fn changed_pods(before: &[ObservedPod], after: &[ObservedPod]) -> Vec<String> {
    let mut changes = Vec::new();
    for pod in before {
        match after.iter().find(|now| now.uid == pod.uid) {
            None => changes.push(format!("pod {} is gone", pod.name)),
            Some(now) if now.restarts > pod.restarts => {
                changes.push(format!("pod {} restarted {} times", pod.name, now.restarts - pod.restarts));
            }
            Some(_) => (),
        }
    }
    changes
}
