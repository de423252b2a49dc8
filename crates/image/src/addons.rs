//! The programs of the add-ons. Each has a Go module below `images/`, and a container image of its own. What runs them is described in
//! `crates/model/src/plan/addons.rs`.

use crate::cache;
use crate::inputs::Inputs;
use std::path::{Path, PathBuf};

/// File in an add-on's directory with the CustomResourceDefinitions of the standard API that it implements, if there is one.
pub const DEFINITIONS: &str = "definitions.yaml";

/// The directory that an add-on of [`ON_DEMAND`](crate::addon_programs::ON_DEMAND) has once it is built.
pub fn directory(cache: &Path, addon: &'static str) -> PathBuf {
    cache::stage_dir(cache, &stage_name(addon), &key(addon))
}

/// The [`directory`] of an add-on, if it is built.
pub fn find(cache: &Path, addon: &'static str) -> Option<PathBuf> {
    cache::find_stage(cache, &stage_name(addon), &key(addon))
}

pub(crate) fn stage_name(addon: &str) -> String {
    format!("addon-{addon}")
}

pub(crate) fn key(addon: &'static str) -> String {
    Inputs::embedded("").addon_key(addon)
}
