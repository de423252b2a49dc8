//! Turns the life of a new workload into one check for each of its steps.

use ktcw_engine::observe::observer::Observer;
use ktcw_health::{Group, HealthCheck};
use ktcw_inside::proof::{self, Blame, LABEL, NAMESPACE, Obstacle, Proof, Step};
use ktcw_model::event::Verdict;
use ktcw_model::spec::ClusterName;

/// The ID of the check that appears if the workload could not be removed.
pub(super) const LEFT_BEHIND: &str = "workload.removed";

/// Runs the workload, unless another command is working on the cluster: a drill would take it for a part of the user's application,
/// and a snapshot would keep it.
pub(super) async fn checks(observer: &Observer) -> Vec<HealthCheck> {
    let session = &observer.session;
    let cluster = &session.plan.cluster;
    // A lab verifies while it holds the lock itself.
    if let Some(holder) = session.dir.lock_holder().filter(|holder| holder.pid != std::process::id()) {
        let summary = format!("not proven: no workload was tried, because `{}` is working on the cluster", holder.command);
        let hint = format!("when that has ended: ktcw-vm verify -c {cluster}");
        return vec![HealthCheck { hint: Some(hint), ..passed(Step::Api, summary) }];
    }
    of_proof(&proof::prove(&observer.api, &session.plan, session.env.frontend.interrupted()).await, cluster)
}

fn of_proof(proof: &Proof, cluster: &ClusterName) -> Vec<HealthCheck> {
    let stopped_at = proof.start.as_ref().map_or(Step::Deletion, |obstacle| obstacle.step);
    let success = |step: Step| passed(step, step.success().to_owned());
    let mut checks: Vec<HealthCheck> = Step::ALL.into_iter().filter(|step| *step < stopped_at).map(success).collect();
    if let Some(obstacle) = &proof.start {
        let is_open = |step: &Step| *step >= stopped_at && (*step != Step::Deletion || proof.deletion.is_none());
        checks.push(of_obstacle(obstacle, Step::ALL.into_iter().filter(is_open), cluster));
    }
    checks.extend(proof.deletion.as_ref().map(|deletion| match deletion {
        Ok(()) => success(Step::Deletion),
        Err(obstacle) => of_obstacle(obstacle, [Step::Deletion].into_iter(), cluster),
    }));
    checks.extend(proof.left_behind.as_ref().map(|error| HealthCheck {
        id: LEFT_BEHIND.to_owned(),
        verdict: Verdict::Unknown,
        evidence: error.to_string(),
        hint: Some(format!("ktcw-vm -c {cluster} kubectl delete deployments,replicasets,pods -n {NAMESPACE} -l {LABEL}")),
        ..passed(Step::Deletion, "the test workload may still be there".to_owned())
    }));
    checks
}

fn passed(step: Step, summary: String) -> HealthCheck {
    HealthCheck {
        id: format!("workload.{}", step.name()),
        group: Group::Workers,
        node: None,
        verdict: Verdict::Pass,
        summary,
        evidence: String::new(),
        hint: None,
        is_too_early: false,
    }
}

/// `unproven` has the steps that the obstacle has kept from happening.
fn of_obstacle(obstacle: &Obstacle, unproven: impl Iterator<Item = Step>, cluster: &ClusterName) -> HealthCheck {
    let Obstacle { step, blame, summary, cause } = obstacle;
    let unproven = unproven.map(Step::name).collect::<Vec<_>>().join(", ");
    let why = cause.as_ref().map_or_else(|| summary.clone(), |cause| format!("{summary}: {cause}"));
    let (verdict, summary) = match blame {
        Blame::Fault => (Verdict::Fail, why),
        Blame::NoAnswer => (Verdict::Unknown, why),
        Blame::Circumstance => (Verdict::Pass, format!("not proven ({unproven}): {why}")),
    };
    let evidence = format!("not proven: {unproven}");
    HealthCheck { verdict, evidence, hint: Some(next_command(obstacle, cluster)), ..passed(*step, summary) }
}

fn next_command(obstacle: &Obstacle, cluster: &ClusterName) -> String {
    let kubectl = |arguments: &str| format!("ktcw-vm -c {cluster} kubectl {arguments}");
    let logs = |component: &str| format!("ktcw-vm logs {component} -c {cluster}");
    let cause = obstacle.cause.as_deref().unwrap_or_default();
    match obstacle.step {
        _ if obstacle.blame == Blame::NoAnswer => format!("ktcw-vm status -c {cluster}"),
        _ if cause.contains("webhook") => kubectl("get validatingwebhookconfigurations,mutatingwebhookconfigurations"),
        Step::Api | Step::Admission => {
            kubectl(&format!("get validatingadmissionpolicies,quota,limits,serviceaccounts -n {NAMESPACE}"))
        }
        Step::Scheduler if obstacle.blame == Blame::Fault && obstacle.cause.is_none() => logs("kube-scheduler"),
        Step::Scheduler => kubectl("describe nodes"),
        Step::Kubelet => logs("kubelet"),
        Step::Controllers | Step::Deletion => logs("kube-controller-manager"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(proof: &Proof) -> Vec<String> {
        let checks = of_proof(proof, &ClusterName::parse("ktcw").unwrap());
        checks.iter().map(|check| format!("{} {}: {}", check.verdict, check.id, check.summary)).collect()
    }

    #[test]
    fn a_fault_fails_its_step_and_a_circumstance_only_names_what_is_not_proven() {
        let at_admission =
            |blame| Obstacle { step: Step::Admission, blame, summary: "refused".into(), cause: Some("why".into()) };
        let healthy = lines(&Proof { deletion: Some(Ok(())), ..Proof::default() });
        assert!(healthy.len() == Step::ALL.len() && healthy.iter().all(|line| line.starts_with("pass")), "{healthy:?}");

        let broken = lines(&Proof { start: Some(at_admission(Blame::Fault)), ..Proof::default() });
        assert_eq!(broken[2..], ["fail workload.admission: refused: why"]);

        let policy = lines(&Proof { start: Some(at_admission(Blame::Circumstance)), deletion: Some(Ok(())), left_behind: None });
        assert_eq!(
            policy[2..],
            ["pass workload.admission: not proven (admission, scheduler, kubelet): refused: why", &healthy[5]]
        );
    }
}
