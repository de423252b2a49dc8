//! Chooses the targets of a lab, and injects its faults.

use crate::catalogue::request;
use crate::cluster::LabCluster;
use crate::format::{Lab, LabFault, RunOn};
use crate::scripts::{ScriptRunner, ensure_all_succeeded};
use jiff::Timestamp;
use ktcw_adapters::ssh::{keep_edits, put};
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::records::lab::{Open, Phase};
use ktcw_fault::choose::choose;
use ktcw_fault::etcd::{statuses, views};
use ktcw_fault::kinds::fill_quota::ensure_fill_fits;
use ktcw_fault::kinds::script;
use ktcw_fault::kube::Kube as _;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::NoTarget;
use ktcw_fault::model::view::ClusterView;
use ktcw_model::plan::{Ca, CertPlan};
use ktcw_model::spec::NodeName;
use ktcw_pki::kubeconfig;
use ktcw_pki::kubeconfig::Credentials;
use std::time::Duration;

/// Chooses the targets from the cluster's present state.
pub(crate) async fn choose_targets(context: &DrillContext, open: &Open<Lab>) -> Result<(Vec<NodeName>, ClusterView), OpError> {
    let view = observe(context).await?;
    // The errors name the lab.
    let name = if open.is_blind() { open.title().to_string() } else { open.lab.name.clone() };
    Ok((draw(&Lab { name, ..open.lab.clone() }, &view, open.seed, context.etcd_cluster.quota_mib)?, view))
}

/// Chooses the targets by the rules of drills. `Fault::Freeze` stands for any fault, because every node can be frozen.
fn draw(lab: &Lab, view: &ClusterView, seed: u64, quota_mib: u32) -> Result<Vec<NodeName>, OpError> {
    let refused = |error: NoTarget| OpError { message: format!("lab {error}"), ..OpError::usage(error) };
    let drawn = choose(&request(lab, Fault::Freeze {}), view, seed).map_err(refused)?;
    for fault in lab.faults.iter().filter_map(|step| step.drill.as_ref()) {
        ensure_fill_fits(&lab.name, fault, view.database_size(), quota_mib).map_err(refused)?;
    }
    Ok(drawn.nodes)
}

/// Chooses the targets, records them, and injects every fault. The lab is in the phase `Open` afterwards.
pub(crate) async fn inject_faults(cluster: &mut LabCluster, context: &DrillContext) -> Result<(), OpError> {
    let (hit, view) = choose_targets(context, cluster.open()?).await?;
    cluster.update(|open| open.hit = hit)?;
    let open = cluster.open()?.clone();
    let journal = &context.log.journal;
    journal.begin(open.step(), None)?;
    let mut runner = ScriptRunner::of(cluster.session(), &open, &*context.vms.guest)?;
    cluster.env().status("setting up the lab");
    for (number, fault) in (1..).zip(&open.lab.faults) {
        match inject_fault(context, &runner, fault, &view).await {
            Ok(output) => runner.remembered.extend(fault.remember.clone().map(|name| (name, output.trim().to_owned()))),
            Err(why) => {
                journal.failed(open.step(), None, &format!("fault {number} has failed"))?;
                if open.is_blind() {
                    let reveal =
                        format!("ktcw-vm lab solution -c {} reveals the lab, and a retry then says why", context.plan.cluster);
                    return Err(OpError::failed(format!("{} could not be set up; {reveal}", open.title())));
                }
                return Err(OpError::failed(why).context(format!("{}: fault {number} ({})", open.title(), fault.does)));
            }
        }
    }
    journal.done(open.step(), None)?;
    let remembered = runner.remembered;
    cluster.update(|open| {
        open.phase = Phase::Open;
        open.remembered = remembered;
        // The time of an earlier try still counts.
        if open.retries == 0 {
            open.begun = Timestamp::now();
        }
    })
}

/// Asks etcd and Kubernetes for the state from which targets are chosen.
async fn observe(context: &DrillContext) -> Result<ClusterView, OpError> {
    let members = views(&context.etcd_cluster, &statuses(&context.etcd_cluster).await);
    let seen = context.kube.view().await.map_err(|why| {
        OpError::failed(why)
            .context("the API server did not return nodes and leases")
            .hint(format!("ktcw-vm verify -c {}", context.plan.cluster))
    })?;
    Ok(seen.complete(ClusterView { members, ..ClusterView::default() }))
}

/// Injects one fault of a lab, which is a script, a fault of a drill, or an expired certificate. Returns a script's output.
async fn inject_fault(
    context: &DrillContext,
    runner: &ScriptRunner<'_>,
    fault: &LabFault,
    view: &ClusterView,
) -> Result<String, FaultError> {
    if let Some(run) = &fault.run {
        return ensure_all_succeeded(runner.run(fault.on, run, fault.seconds).await);
    }
    if let Some(drill_fault) = &fault.drill {
        inject_drill_fault(context, &drill_fault.for_database_size(view.database_size()), runner.placeholders.hit).await?;
        return Ok(String::new());
    }
    let certificate = fault.expire.as_deref().unwrap_or_default();
    for node in runner.placeholders.vms(RunOn::Hit) {
        let id = format!("{certificate}@{}", node.name);
        let plan = context.plan.certs.iter().find(|cert| cert.id == id);
        let plan = plan.ok_or_else(|| FaultError::user(format!("certificate {id} does not exist")))?;
        expire(context, &node.name, plan).await?;
    }
    Ok(String::new())
}

/// Performs the acts that cause a drill's fault. No repair is recorded, because the repair is the user's task.
async fn inject_drill_fault(context: &DrillContext, fault: &Fault, targets: &[NodeName]) -> Result<(), FaultError> {
    let etcd_cluster = &context.etcd_cluster;
    let etcd_snapshot = context.dir.path().join(ktcw_fault::kinds::restore::SNAPSHOT).display().to_string();
    let script = script(fault, targets, &etcd_cluster.nodes(), &etcd_cluster.environment.timing, &etcd_snapshot);
    for act in script.prepare.iter().chain(&script.inject) {
        ktcw_fault::inject::perform(etcd_cluster, &context.vms, act).await?;
    }
    Ok(())
}

const DAY: Duration = Duration::from_secs(86_400);

/// A file to write on a node.
struct NodeFile {
    path: String,
    content: String,
    mode: u32,
}

/// Replaces a certificate on a node with one that expired yesterday. Keeps a copy of each file that the user has edited.
async fn expire(context: &DrillContext, node: &NodeName, cert: &CertPlan) -> Result<(), FaultError> {
    let files = files_with_expired_cert(context, cert)?;
    let guest = &*context.vms.guest;
    let deadline = context.plan.timers.probe_deadline();
    let contents: Vec<(&str, &str)> = files.iter().map(|file| (file.path.as_str(), file.content.as_str())).collect();
    // The copies are not announced, because their names would give the cause away.
    keep_edits(guest, node, &contents, deadline).await.map_err(FaultError::ours)?;
    for NodeFile { path, content, mode } in files {
        put(guest, node, &path, content.as_bytes(), mode, deadline).await.map_err(FaultError::ours)?;
    }
    Ok(())
}

/// Issues a certificate that expired yesterday, and returns all files that contain it: its own two, and any kubeconfigs.
fn files_with_expired_cert(context: &DrillContext, cert: &CertPlan) -> Result<Vec<NodeFile>, FaultError> {
    let keyring = &context.vms.keyring;
    let pair = keyring.issue(cert, Timestamp::now() - 2 * DAY, DAY).map_err(FaultError::ours)?;
    let mut files = Vec::new();
    if let Some(stem) = &cert.at {
        files.push(NodeFile { path: format!("{stem}-key.pem"), content: pair.key.expose().to_owned(), mode: 0o600 });
        files.push(NodeFile { path: format!("{stem}.pem"), content: pair.cert.clone(), mode: 0o644 });
    }
    let ca = keyring.ca_pem(Ca::Kubernetes).ok_or_else(|| FaultError::ours("the CA is not in the key store"))?;
    for plan in context.plan.kubeconfigs.iter().filter(|plan| plan.cert == cert.id) {
        let Some(path) = &plan.at else { continue };
        let credentials = Credentials { ca, cert: &pair.cert, key: &pair.key };
        let rendered = kubeconfig::render(plan, credentials).map_err(FaultError::ours)?;
        files.push(NodeFile { path: path.clone(), content: rendered.expose().to_owned(), mode: 0o600 });
    }
    if files.is_empty() {
        return Err(FaultError::user(format!("certificate {} is not stored on any node", cert.id)));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::labs;
    use ktcw_adapters::etcd::Id;
    use ktcw_fault::model::target::FaultTarget;
    use ktcw_fault::model::view::MemberView;

    fn of(name: &str) -> Lab {
        labs(None).expect("built in").into_iter().find(|lab| lab.name == name).expect("there")
    }

    /// A single member with a database of `held_mib`, and no known VIP holder.
    fn alone(held_mib: i64) -> ClusterView {
        let node = NodeName::controller(0);
        let db_bytes = held_mib << 20;
        let member = MemberView { node, id: Id(1), leader: true, term: 1, reachable: true, db_bytes };
        ClusterView { members: vec![member], ..ClusterView::default() }
    }

    #[test]
    fn impossible_faults_are_refused_before_the_lab_is_opened() {
        let message = |lab: &Lab, view: &ClusterView| draw(lab, view, 1, 1638).map_err(|error| error.message);
        assert_eq!(message(&of("full-disk"), &alone(20)), Ok(vec![NodeName::controller(0)]));
        let own = Lab { name: "mine".to_owned(), hit: FaultTarget::Follower, ..of("full-disk") };
        let no_follower = message(&own, &alone(20)).expect_err("no follower");
        let mut filling = of("nospace");
        filling.faults[0] = LabFault { run: None, drill: Some(Fault::FillQuota { room_mib: 16 }), ..filling.faults[0].clone() };
        let no_room = message(&filling, &alone(700)).expect_err("no room");
        let no_holder = message(&of("expired-certificate"), &alone(20)).expect_err("no holder");
        insta::assert_snapshot!([no_follower, no_room, no_holder].join("\n"));
    }
}
