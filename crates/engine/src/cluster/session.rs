//! An existing cluster: its directory, plan and keys.

use crate::env::{self, Env};
use crate::error::OpError;
use crate::error::reason::Reason;
use ktcw_clients::kube::Api;
use ktcw_clients::ssh::client::SshGuests;
use ktcw_model::cluster_time;
use ktcw_model::host::Owner;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use ktcw_pki::Keyring;
use ktcw_state::{ClusterDir, Lock, SshKeys, StoreError};
use std::sync::Arc;

pub struct Session {
    pub env: Env,
    pub dir: ClusterDir,
    pub plan: Arc<Plan>,
    pub ssh: SshKeys,
    pub keyring: Keyring,
}

impl Session {
    /// Opens the cluster of `env`, and sets the cluster clock. Fails if it has no plan yet.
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

    /// Takes the cluster's lock, unless `wrong` refuses. Then loads everything again, because the last owner of the lock may have changed
    /// it, and fails if the plan has changed.
    pub fn lock(self, verb: &str, mut wrong: impl FnMut(&Session) -> Result<(), OpError>) -> Result<(Session, Lock), OpError> {
        wrong(&self)?;
        let lock = self.dir.lock(verb)?;
        if self.dir.load_plan()?.as_ref() != Some(&*self.plan) {
            return Err(StoreError::Changed { path: self.dir.path().to_owned() }.into());
        }
        let session = Session::open(&self.env)?;
        wrong(&session)?;
        Ok((session, lock))
    }

    pub fn owner(&self) -> Owner {
        self.dir.owner()
    }

    pub fn guests(&self) -> Result<Arc<SshGuests>, OpError> {
        env::ssh(&self.plan, &self.ssh)
    }

    pub fn api(&self) -> Result<Api, OpError> {
        env::api(&self.plan, &self.keyring)
    }

    /// The node, or an error that lists the existing ones.
    pub fn node(&self, name: &NodeName) -> Result<&NodePlan, OpError> {
        self.plan.node(name).ok_or_else(|| {
            let all: Vec<String> = self.plan.nodes.iter().map(|node| node.name.to_string()).collect();
            OpError::usage(format!("cluster {} has no node {name}; it has {}", self.plan.cluster, all.join(", ")))
                .reason(Reason::NotFound)
        })
    }
}

/// For operations that plan the cluster again. Refuses a plan from another version of ktcw-vm, because the new plan would not match the
/// VMs and their files.
pub fn check_same_program(plan: &Plan, hint: &str) -> Result<(), OpError> {
    if ktcw_model::plan::plan(&plan.spec, &plan.resolved) == *plan {
        return Ok(());
    }
    Err(OpError::failed("another version of ktcw-vm created this cluster")
        .reason(Reason::Incompatible)
        .left("No changes were made.")
        .hint(hint))
}

/// A hint for `check_same_program`.
pub const MIGRATE: &str = "to move it to this version: ktcw-vm snapshot export, then ktcw-vm snapshot import";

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
        let (early, late) = (open(), open());
        let nodes = [NodeName::controller(0), NodeName::worker(0)];
        let lock = early.dir.lock("up").expect("free");
        std::fs::remove_dir_all(early.dir.path().join("ssh")).expect("removed");
        ktcw_state::files::ensure_dir(&early.dir.path().join("ssh")).expect("made");
        let pair = |comment: &str| {
            let (private, public) = ktcw_clients::ssh::client::keys::generate(comment).map_err(|error| error.to_string())?;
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
