//! Test helpers: an environment without a front end, and the directory of a planned cluster without VMs.

#![expect(clippy::expect_used, reason = "tests use it, and fail where it finds a fault")]

use crate::env::{Env, Frontend, RealSystems, Stop, Systems};
use crate::error::OpError;
use crate::records::lab::Phase;
use crate::records::lab::{LabOutline, LabRecords, Open};
use jiff::Timestamp;
use ktcw_adapters::ssh::keys;
use ktcw_model::plan::Plan;
use ktcw_model::spec::ClusterName;
use ktcw_pki::{Keyring, Lifetimes};
use ktcw_state::{ClusterDir, Lock, SshKey};
use std::path::Path;
use std::sync::Arc;

/// A front end without a user.
pub struct Silent {
    yes: bool,
    has_terminal: bool,
    stop: tokio::sync::watch::Sender<bool>,
}

impl Silent {
    /// Creates a front end without a terminal. With `yes`, it behaves as if `--yes` was given.
    pub fn answering(yes: bool) -> Silent {
        Silent { yes, has_terminal: false, stop: tokio::sync::watch::Sender::new(false) }
    }

    /// Adds a terminal, on which the answer to every question is no.
    #[must_use]
    pub fn on_a_terminal(self) -> Silent {
        Silent { has_terminal: true, ..self }
    }
}

impl Frontend for Silent {
    fn status(&self, _: &str) {}
    fn confirm(&self, question: &str) -> Result<bool, OpError> {
        self.can_ask(question).map(|()| false)
    }
    fn can_ask(&self, question: &str) -> Result<(), OpError> {
        if self.has_terminal { Ok(()) } else { Err(OpError::usage(question).hint("add --yes to confirm")) }
    }
    fn assumes_yes(&self) -> bool {
        self.yes
    }
    fn interrupted(&self) -> Stop {
        self.stop.subscribe()
    }
    fn set_abort_message(&self, _: Option<String>) {}
}

/// An environment with the real systems, libvirt's default URI, and a [`Silent`] front end without `--yes`.
pub fn env(state_dir: &Path, cluster: &ClusterName) -> Env {
    env_with(state_dir, cluster, Arc::new(RealSystems))
}

/// Like `env`, for tests that replace libvirt, SSH and the API with fakes.
pub fn env_with(state_dir: &Path, cluster: &ClusterName, systems: Arc<dyn Systems>) -> Env {
    Env {
        cluster: cluster.clone(),
        state_dir: state_dir.to_owned(),
        libvirt: None,
        frontend: Arc::new(Silent::answering(false)),
        systems,
    }
}

/// Creates a cluster directory with the plan and all keys. Creates nothing in libvirt.
pub fn cluster_dir(parent: &Path, plan: &Plan) -> ClusterDir {
    let now = jiff::Timestamp::now();
    let (dir, lock) = ClusterDir::create(parent, &plan.spec, "up", now).expect("made");
    dir.save_plan(&lock, plan).expect("saved");
    Keyring::ensure(&dir.pki(), &plan.certs, &plan.kubeconfigs, now, Lifetimes::default()).expect("keys");
    let names: Vec<_> = plan.nodes.iter().map(|node| node.name.clone()).collect();
    let pair = |comment: &str| {
        let (private, public) = keys::generate(comment).map_err(|error| error.to_string())?;
        Ok(SshKey { private, public })
    };
    dir.ensure_ssh(&lock, &names, pair).expect("keys");
    dir
}

/// A lab with this name and one check.
pub fn lab(name: &str) -> LabOutline {
    serde_json::from_value(serde_json::json!({ "name": name, "check": [{ "points": 3 }] })).expect("an outline")
}

/// Creates a cluster directory in which the lab `lost-quorum` is open.
pub fn with_open_lab(place: &Path) -> (ClusterDir, Lock) {
    let spec = ktcw_model::spec::validate(&ktcw_model::spec::RawSpec::default()).expect("valid");
    let (dir, lock) = ClusterDir::create(place, &spec, "up", Timestamp::now()).expect("made");
    let lab = lab("lost-quorum");
    let phase = Phase::Open;
    let begun = Timestamp::now();
    let open = Open::new(lab, phase, 1, begun);
    dir.save_labs(&lock, &LabRecords { open: Some(open), ..LabRecords::default() }).expect("saved");
    (dir, lock)
}
