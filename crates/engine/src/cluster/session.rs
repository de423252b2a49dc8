//! An existing cluster: its directory, plan and keys.

use crate::env::{self, Env};
use crate::error::OpError;
use crate::error::reason::Reason;
use ktcw_adapters::kube::Api;
use ktcw_adapters::ssh::client::SshGuests;
use ktcw_model::cluster_time;
use ktcw_model::host::Owner;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use ktcw_pki::Keyring;
use ktcw_state::{ClusterDir, Lock, SshKeys, StoreError};
use std::sync::Arc;

/// What a command has loaded from a cluster's directory. It holds no lock and no connection.
pub struct Session {
    /// The environment that selected this cluster.
    pub env: Env,
    /// The cluster's own directory inside the state directory.
    pub dir: ClusterDir,
    /// The plan that was stored when the session was opened. After an interrupted change, the VMs may not match it.
    pub plan: Arc<Plan>,
    /// This computer's client key, and the host key of each planned node.
    pub ssh: SshKeys,
    /// The cluster's CAs, certificates, keys and kubeconfigs.
    pub keyring: Keyring,
}

impl Session {
    /// Opens the cluster of `env`, and sets the cluster clock.
    ///
    /// # Errors
    /// `Reason::NotFound` if the cluster does not exist. `Kind::Failed` if it has no plan yet, or its records or keys cannot be read.
    pub fn open(env: &Env) -> Result<Session, OpError> {
        let name = &env.cluster;
        let dir = ClusterDir::open(&env.state_dir, name)?;
        let Some(plan) = dir.load_plan()? else {
            let message = format!("cluster {name} is incomplete: it has no plan yet");
            return Err(OpError::failed(message).hint(format!("ktcw-vm up -c {name}")));
        };
        cluster_time::set_dilation(plan.resolved.dilation);
        let names: Vec<NodeName> = plan.nodes.iter().map(|node| node.name.clone()).collect();
        let ssh = dir.ssh(&names)?;
        let keyring = Keyring::load(&dir.pki(), &plan.certs, &plan.kubeconfigs)?;
        Ok(Session { env: env.clone(), dir, plan: Arc::new(plan), ssh, keyring })
    }

    /// Takes the cluster's lock, unless `check` refuses. Then loads everything again, because the last owner of the lock may have changed
    /// it.
    ///
    /// # Errors
    /// `Kind::Busy` if another command holds the lock, or has changed the plan since this session was opened. Also the errors of [`Self::open`],
    /// and the error of `check`, which is called before and after the lock is taken.
    pub fn lock(self, verb: &str, mut check: impl FnMut(&Session) -> Result<(), OpError>) -> Result<(Session, Lock), OpError> {
        check(&self)?;
        let lock = self.dir.lock(verb)?;
        if self.dir.load_plan()?.as_ref() != Some(&*self.plan) {
            return Err(StoreError::Changed { path: self.dir.path().to_owned() }.into());
        }
        let session = Session::open(&self.env)?;
        check(&session)?;
        Ok((session, lock))
    }

    /// The mark by which the cluster's objects are recognized in libvirt.
    pub fn owner(&self) -> Owner {
        self.dir.owner()
    }

    /// An SSH client that logs in to the nodes as root. It does not connect yet.
    ///
    /// # Errors
    /// `Kind::Failed` if a stored SSH key cannot be parsed.
    pub fn guests(&self) -> Result<Arc<SshGuests>, OpError> {
        env::ssh(&self.plan, &self.ssh)
    }

    /// A client for the Kubernetes API with the administrator's certificate. It does not connect yet.
    ///
    /// # Errors
    /// `Kind::Failed` if that certificate, its key or the CA's certificate is missing or unusable.
    pub fn api(&self) -> Result<Api, OpError> {
        env::api(&self.plan, &self.keyring)
    }

    /// Looks up a node that the user has named.
    ///
    /// # Errors
    /// `Reason::NotFound`, with a list of the existing nodes.
    pub fn node(&self, name: &NodeName) -> Result<&NodePlan, OpError> {
        self.plan.node(name).ok_or_else(|| {
            let all: Vec<String> = self.plan.nodes.iter().map(|node| node.name.to_string()).collect();
            OpError::usage(format!("cluster {} has no node {name}; it has {}", self.plan.cluster, all.join(", ")))
                .reason(Reason::NotFound)
        })
    }
}

/// Refuses a plan from another version of ktcw-vm. Operations that plan the cluster again call it, because their new plan would
/// not match the VMs and their files.
///
/// # Errors
/// `Reason::Incompatible`, with `hint`, if this program derives another plan from the same inputs.
pub fn check_same_program(plan: &Plan, hint: &str) -> Result<(), OpError> {
    if ktcw_model::plan::plan(&plan.spec, &plan.resolved) == *plan {
        return Ok(());
    }
    Err(OpError::failed("another version of ktcw-vm created this cluster")
        .reason(Reason::Incompatible)
        .left("No changes were made.")
        .hint(hint))
}

/// The usual hint for [`check_same_program`].
pub const MIGRATE: &str = "to move it to this version: ktcw-vm snapshot export FILE, then ktcw-vm snapshot import FILE -c NEW";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Kind;
    use ktcw_model::plan::{Accel, Resolved, plan, samples};
    use ktcw_state::SshKey;

    fn planned(subnet: &str) -> Plan {
        let usual = samples::plan("ktcw", 1, 1, Accel::Tcg);
        let subnet = subnet.parse().expect("a net");
        plan(&usual.spec, &Resolved { subnet, ..usual.resolved })
    }

    #[test]
    fn after_taking_the_lock_everything_is_checked_and_loaded_again() {
        let parent = tempfile::tempdir().expect("a directory");
        let plan = planned("192.168.77.0/24");
        crate::samples::cluster_dir(parent.path(), &plan);
        let env = crate::samples::env(parent.path(), &plan.cluster);
        let open = || Session::open(&env).expect("opened");

        let mut asked = 0;
        let second_time = |_: &Session| {
            asked += 1;
            if asked == 2 { Err(OpError::failed("a restore has started meanwhile")) } else { Ok(()) }
        };
        let refused = open().lock("stop", second_time).err().expect("refused");
        assert!(refused.message.contains("meanwhile"), "{}", refused.message);

        // Somebody else takes the lock, creates new keys, and then another plan.
        let early = open();
        let late = open();
        let nodes = [NodeName::controller(0), NodeName::worker(0)];
        let lock = early.dir.lock("up").expect("free");
        std::fs::remove_dir_all(early.dir.path().join("ssh")).expect("removed");
        ktcw_state::files::ensure_dir(&early.dir.path().join("ssh")).expect("made");
        let pair = |comment: &str| {
            let (private, public) = ktcw_adapters::ssh::client::keys::generate(comment).map_err(|error| error.to_string())?;
            Ok(SshKey { private, public })
        };
        early.dir.ensure_ssh(&lock, &nodes, pair).expect("made");
        drop(lock);
        let (fresh, lock) = early.lock("stop", |_| Ok(())).expect("the same plan");
        assert!(fresh.ssh.client.public != late.ssh.client.public, "the new keys are loaded");
        fresh.dir.save_plan(&lock, &planned("192.168.78.0/24")).expect("saved");
        drop(lock);
        let error = late.lock("stop", |_| Ok(())).err().expect("another plan");
        let changed = StoreError::Changed { path: fresh.dir.path().to_owned() };
        assert_eq!((error.kind, error.text()), (Kind::Busy, OpError::from(changed).text()));
    }
}
