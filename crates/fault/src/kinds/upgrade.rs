//! `upgrade`: stands for an upgrade in its report. `ktcw-vm upgrade` performs the steps itself, and there is nothing to undo.

use crate::kinds::{FaultKind, Scene};
use crate::model::error::FaultError;
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;

pub(super) struct Upgrade;

impl FaultKind for Upgrade {
    fn problems(&self) -> Vec<String> {
        vec!["fault: an upgrade cannot be part of a drill file; use ktcw-vm upgrade".to_owned()]
    }

    fn accepts(&self, _: &FaultTarget) -> Result<(), FaultError> {
        Ok(())
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, _: &Scene) -> Script {
        Script::default()
    }
}
