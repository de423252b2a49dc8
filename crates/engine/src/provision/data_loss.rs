//! Lists the data that is lost with a worker, and refuses to delete the only copy of data without `--force`. `--yes` is not
//! enough.

use crate::cluster::session::Session;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::observe::host_data;
use ktcw_adapters::kube::{Api, ApiError, NodeData, retry_read};
use ktcw_adapters::ssh::Guest;
use ktcw_model::plan::Plan;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{ClusterName, NodeName};

/// Shows the user everything that is lost with the worker. Changes nothing.
/// Without `--force`, it refuses the removal if data would be lost. The node may also be a controller that runs a kubelet.
///
/// # Errors
/// Without `--force`: `Reason::WouldLoseData` if the node has data in volumes, or pods that no controller recreates, and `Kind::Failed`
/// if the API cannot tell. The errors of [`Session::api`] also apply with `--force`.
pub async fn check(session: &Session, request: &RemoveRequest) -> Result<(), OpError> {
    let Session { env, plan, .. } = session;
    let node = &request.node;
    let api = session.api()?;
    let data = match data_on(plan, &api, &*session.guests()?, node).await {
        Ok(data) => data,
        Err(error) if request.force => {
            env.status(&format!("could not list the data on {node}, which will be deleted: {error}"));
            return Ok(());
        }
        Err(error) => {
            let cluster = &plan.cluster;
            let force = force_command(node, &plan.cluster);
            return Err(OpError::failed(error)
                .context(format!("could not list the pods and data on {node}"))
                .left("No changes were made.")
                .hint(format!("to repair the API: ktcw-vm up -c {cluster}; to remove the node anyway: {force}")));
        }
    };
    if let Some(refusal) = refusal(node, &plan.cluster, &data).filter(|_| !request.force) {
        return Err(refusal);
    }
    if let Some(notice) = notice(node, &data) {
        env.status(&notice);
    }
    Ok(())
}

async fn data_on(plan: &Plan, api: &Api, guests: &dyn Guest, node: &NodeName) -> Result<NodeData, ApiError> {
    let mut data = retry_read(|| api.data_on(node)).await?;
    let paths = retry_read(|| api.host_paths()).await?;
    data.volumes.extend(host_data::on_node(plan, guests, node, &paths).await.iter().map(|path| format!("hostPath {path}")));
    Ok(data)
}

fn force_command(node: &NodeName, cluster: &ClusterName) -> String {
    format!("ktcw-vm node remove {node} -c {cluster} --force")
}

/// Refuses the removal if something on the node is irreplaceable. Temporary volumes do not count, because controllers recreate
/// their pods.
fn refusal(node: &NodeName, cluster: &ClusterName, data: &NodeData) -> Option<OpError> {
    if data.bare_pods.is_empty() && data.volumes.is_empty() {
        return None;
    }
    let message = format!("removing {node} would delete data that exists only there:{}", data_list(data));
    let hint = format!("copy what you need, then: {}", force_command(node, cluster));
    Some(OpError::failed(message).reason(Reason::WouldLoseData).left("No changes were made.").hint(hint))
}

fn notice(node: &NodeName, data: &NodeData) -> Option<String> {
    (*data != NodeData::default()).then(|| format!("deleted with {node}:{}", data_list(data)))
}

/// Lists the data with one indented line for each item.
fn data_list(data: &NodeData) -> String {
    let volumes = data.volumes.iter().map(|volume| format!("data of {volume}"));
    let pods = data.bare_pods.iter().map(|pod| format!("pod {pod} (no controller recreates it)"));
    let scratch = data.scratch.iter().map(|pod| format!("temporary volumes of pod {pod}"));
    volumes.chain(pods).chain(scratch).map(|line| format!("\n  {}", one_line(&line))).collect()
}

/// Which node to remove, and how.
#[derive(Clone)]
pub struct RemoveRequest {
    /// A worker or a controller. Its VM and disks are deleted.
    pub node: NodeName,
    /// Remove the node even if that deletes the only copy of data or violates a PodDisruptionBudget.
    pub force: bool,
    /// Wait for the health checks of the remaining cluster to pass.
    pub verify: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(bare_pods: &[&str], volumes: &[&str], scratch: &[&str]) -> NodeData {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        NodeData { bare_pods: owned(bare_pods), volumes: owned(volumes), scratch: owned(scratch) }
    }

    fn refused(data: &NodeData) -> Option<String> {
        let cluster = ClusterName::parse("lab").expect("a name");
        refusal(&NodeName::worker(1), &cluster, data).map(|error| error.text())
    }

    #[test]
    fn the_error_lists_all_data_and_the_command_with_force() {
        let all = data(&["default/alone"], &["claim default/d (volume v1)"], &["default/web-1 (cache)"]);
        insta::assert_snapshot!(refused(&all).expect("refused"));
        assert!(refused(&data(&["default/alone"], &[], &[])).is_some(), "a pod is enough");
        assert!(refused(&data(&[], &["claim default/d (volume v1)"], &[])).is_some(), "a volume is enough");
    }

    #[test]
    fn temporary_volumes_are_listed_but_do_not_block_the_removal() {
        let scratch = data(&[], &[], &["default/web-1 (cache)"]);
        assert_eq!(refused(&scratch), None);
        let notice = |data: &NodeData| notice(&NodeName::worker(1), data);
        insta::assert_snapshot!(notice(&scratch).expect("a notice"));
        assert_eq!((refused(&NodeData::default()), notice(&NodeData::default())), (None, None));
    }
}
