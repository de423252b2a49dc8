//! The StatefulSet, its operator and its autoscaler, as objects of the API. The real rules turn them into a frame.

use super::{NEVER, State, Trait, World};
use ktcw_application::access::custom_resources::Resources;
use ktcw_application::access::scope::Scope;
use ktcw_application::access::workloads::WorkloadObject;
use ktcw_judge::history::pods::{Frame, PodState, Workload};
use serde_json::json;

impl World {
    /// Whether the world has this trait, and the first fault began at least this many seconds ago.
    fn suffers_after(&self, state: &State, it: Trait, seconds: u64) -> bool {
        self.suffers(state, it) && self.clock.now().since(state.first_fault).as_secs() >= seconds
    }

    /// The field manager that has scaled db-1 away on purpose.
    pub(super) fn scaled_in_by(&self, state: &State) -> Option<&'static str> {
        match () {
            () if self.has(Trait::UserScalesDown) && state.command != NEVER => Some("kubectl"),
            () if self.has(Trait::UserShrinksResource) && self.clock.now().since(state.command).as_secs() >= 6 => {
                Some("operator")
            }
            () => self.suffers_after(state, Trait::AutoscalerRemoves, 12).then_some("kube-controller-manager"),
        }
    }

    /// Marks the time between the control run and the next one.
    pub(crate) fn end_control_run(&self) {
        let mut state = self.state();
        state.restored = self.clock.now();
        state.values.pop_if(|_| self.has(Trait::ForgetsBetweenRuns));
        state.values.retain(|_| !self.has(Trait::ClientClearsItsData));
    }

    fn operator_runs(&self, state: &State) -> bool {
        let is_away =
            self.has(Trait::OperatorFlickers) && state.restored != NEVER && self.clock.now().since(state.restored).as_secs() < 10;
        let has_died = self.has(Trait::OperatorDiesDuringFinalReads) && (state.first_fault..NEVER).contains(&state.last_read);
        !is_away && !has_died && !self.suffers(state, Trait::OperatorFlickers)
    }

    pub(super) fn with_owners(&self, mut pods: Vec<PodState>) -> Frame {
        let state = &*self.state();
        let is_away = self.suffers(state, Trait::WaitsForItsNode) && self.clock.now() < state.unreported.to;
        for pod in pods.iter_mut().filter(|pod| is_away && pod.name == "db-1") {
            (pod.node, pod.ready, pod.containers) = Default::default();
        }
        let not_ready_nodes = Vec::from_iter(is_away.then(|| self.node_of_replica()));
        let interim_pod_after = |seconds| self.suffers_after(state, Trait::InterimPodDropsARequest, seconds);
        if interim_pod_after(0) && !interim_pod_after(17) {
            let name = "interim".to_owned();
            let active = !interim_pod_after(1);
            pods.push(PodState { uid: name.clone(), name, active, ready: active, ..pods[0].clone() });
        }
        let scaled_in_by = self.scaled_in_by(state).or(self.suffers(state, Trait::OperatorScalesDown).then_some("operator"));
        let (replicas, manager) = match scaled_in_by {
            Some(manager) => (1, manager),
            None if self.suffers_after(state, Trait::AutoscalerAdds, 12) => (3, "kube-controller-manager"),
            None if self.suffers_after(state, Trait::OperatorAdds, 4) => (3, "operator"),
            None => (2, "operator"),
        };
        if !self.has(Trait::HasOperator) {
            let workloads = [(
                "StatefulSet/db".to_owned(),
                Workload { replicas, is_managed: false, is_autoscaled: manager == "kube-controller-manager" },
            )]
            .into();
            return Frame { pods, workloads, not_ready_nodes, ..Frame::default() };
        }
        let briefly = |it| self.suffers(state, it) && !self.suffers_after(state, it, 12);
        let fields = json!([{ "manager": manager, "fieldsV1": { "f:spec": { "f:replicas": {} } } }]);
        let metadata = json!({ "name": "db", "ownerReferences": [{ "uid": "db" }], "managedFields": fields });
        let set = json!({ "metadata": metadata, "spec": { "replicas": replicas } });

        let is_rolling = briefly(Trait::RolloutIsSlow) || self.suffers(state, Trait::RolloutIsStuck);
        let status = json!({ "replicas": if is_rolling { 2 } else { 1 }, "updatedReplicas": 1 });
        let operator = json!({ "metadata": { "name": "operator" }, "spec": { "replicas": 1 }, "status": status });
        let name = "operator".to_owned();
        let owner = Some("Deployment/operator".to_owned());
        pods.push(PodState { uid: name.clone(), name, owner, ready: self.operator_runs(state), ..pods[0].clone() });

        let is_unready = briefly(Trait::ResourceIsSlow)
            || self.suffers(state, Trait::ResourceStaysUnready)
            || self.suffers_after(state, Trait::AutoscalerAdds, 12)
            || self.has(Trait::ResourceWasUnready);
        let status = json!({ "conditions": [{ "type": "Ready", "status": if is_unready { "False" } else { "True" } }] });
        let spec = json!({ "instances": if self.has(Trait::UserShrinksResource) && state.command != NEVER { 1 } else { 2 } });
        let mut resources = Resources::default();
        resources.objects.insert(
            "db".to_owned(),
            json!({ "kind": "Database", "metadata": { "name": "db" }, "spec": spec, "status": status }).into(),
        );

        let scope = Scope { namespaces: vec!["default".to_owned()], unready: None };
        let workloads = [
            WorkloadObject::Deployment(serde_json::from_value(operator).expect("a Deployment")),
            WorkloadObject::StatefulSet(serde_json::from_value(set).expect("a StatefulSet")),
        ];
        Frame { pods, ..scope.describe_owners(&workloads, &resources) }
    }
}
