//! A front end for work that runs without a user.

use ktcw_engine::env::Stop;
use ktcw_engine::{Env, Frontend, OpError};
use std::sync::Arc;

/// The same environment, but it shows no progress and answers every question with yes. Ctrl-C still works.
pub(crate) fn unattended(env: &Env) -> Env {
    Env { frontend: Arc::new(Unattended(env.frontend.clone())), ..env.clone() }
}

struct Unattended(Arc<dyn Frontend>);

impl Frontend for Unattended {
    fn status(&self, _text: &str) {}

    fn confirm(&self, _question: &str) -> Result<bool, OpError> {
        Ok(true)
    }

    fn can_ask(&self, _question: &str) -> Result<(), OpError> {
        Ok(())
    }

    fn assumes_yes(&self) -> bool {
        true
    }

    fn interrupted(&self) -> Stop {
        self.0.interrupted()
    }

    fn set_abort_message(&self, words: Option<String>) {
        self.0.set_abort_message(words);
    }
}
