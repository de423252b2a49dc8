//! Gives operations access to the terminal: status lines, questions and signals.

use super::args::Global;
use super::{render, signals};
use ktcw_engine::env::{RealSystems, Stop, check_address, default_state_dir};
use ktcw_engine::{Env, Frontend, OpError};
use ktcw_model::spec::ClusterName;
use std::sync::Arc;

struct Terminal {
    yes: bool,
}

impl Frontend for Terminal {
    fn status(&self, text: &str) {
        render::status(text);
    }
    fn confirm(&self, question: &str) -> Result<bool, OpError> {
        render::confirm(question)
    }
    fn can_ask(&self, question: &str) -> Result<(), OpError> {
        render::needs_terminal(question)
    }
    fn assumes_yes(&self) -> bool {
        self.yes
    }
    fn interrupted(&self) -> Stop {
        signals::interrupted()
    }
    fn set_abort_message(&self, words: Option<String>) {
        signals::set_abort_message(words);
    }
}

impl Global {
    /// The environment of the selected cluster.
    pub(crate) fn env(&self) -> Result<Env, OpError> {
        let name = ClusterName::parse(self.cluster.as_deref().unwrap_or(ClusterName::DEFAULT));
        self.env_of(name.map_err(|problem| OpError::usage(format!("--cluster: {problem}")))?)
    }

    pub(crate) fn env_of(&self, cluster: ClusterName) -> Result<Env, OpError> {
        let state_dir = match &self.state_dir {
            Some(dir) => std::path::absolute(dir)
                .map_err(|error| OpError::usage(error).context(format!("--state-dir: {}", dir.display())))?,
            None => default_state_dir()?,
        };
        let frontend = Arc::new(Terminal { yes: self.yes });
        Ok(Env { cluster, state_dir, libvirt: self.connect.clone(), frontend, systems: Arc::new(RealSystems) })
    }

    /// Fails if `--connect` is not a valid libvirt URI. Does not connect.
    pub(crate) fn check_address(&self) -> Result<(), OpError> {
        self.connect.as_deref().map_or(Ok(()), check_address)
    }
}
