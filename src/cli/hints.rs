//! Makes the commands that an error suggests run as printed.
//!
//! Lower crates word their errors without knowing the cluster. Typed as they stand, their commands would act on the default cluster.

use super::args::Global;
use ktcw_engine::OpError;
use ktcw_engine::env::default_state_dir;
use std::path::PathBuf;

const PROGRAM: &str = "ktcw-vm ";

/// Commands that act on no single cluster, by their first words.
const WITHOUT_CLUSTER: &[&str] = &[
    "completions",
    "doctor",
    "down --prefix",
    "drill list",
    "drill new",
    "host",
    "image build",
    "image export",
    "image import",
    "image list",
    "image prune",
    "lab board --prefix",
    "lab list --schema",
    "libvirt",
    "list",
    "plan --config-schema",
    "versions",
];

/// What the user has selected, and a command without options would not.
#[derive(Default)]
pub(crate) struct Selection {
    cluster: Option<String>,
    state_dir: Option<PathBuf>,
}

impl Selection {
    pub(crate) fn of(global: &Global) -> Selection {
        let Ok(env) = global.env() else { return Selection::default() };
        let cluster = env.cluster.to_string();
        let is_default = cluster == ktcw_model::spec::ClusterName::DEFAULT
            && std::env::var_os("KTCW_CLUSTER").is_none_or(|name| *name == *cluster);
        let usual_dir = std::env::var_os("KTCW_STATE_DIR").map(PathBuf::from).or_else(|| default_state_dir().ok());
        let state_dir = global.state_dir.as_ref().filter(|dir| Some(*dir) != usual_dir.as_ref()).map(|_| env.state_dir);
        Selection { cluster: (!is_default).then_some(cluster), state_dir }
    }

    /// Adds the missing options to every command in the error's hint.
    pub(crate) fn complete(&self, error: OpError) -> OpError {
        OpError { hint: error.hint.as_deref().map(|hint| self.complete_text(hint)), ..error }
    }

    fn complete_text(&self, text: &str) -> String {
        let mut parts = text.split(PROGRAM);
        let before_first = parts.next().unwrap_or_default().to_owned();
        parts.fold(before_first, |done, rest| format!("{done}{PROGRAM}{}{rest}", self.options_missing_in(rest)))
    }

    /// The options to put before `rest`, which is the text after the program's name. They come first, because `kubectl` and others pass
    /// all later words on.
    fn options_missing_in(&self, rest: &str) -> String {
        let command = rest.split([';', '`', ',', '\n']).next().unwrap_or_default();
        let words: Vec<&str> = command.split_whitespace().collect();
        if !begins_a_command(&words) {
            return String::new();
        }
        let mut options = String::new();
        if let Some(cluster) = &self.cluster
            && acts_on_a_cluster(&words)
            && !words.contains(&"-c")
        {
            options += &format!("-c {cluster} ");
        }
        if let Some(dir) = &self.state_dir
            && !words.contains(&"--state-dir")
            && let Ok(quoted) = shlex::try_quote(&dir.to_string_lossy())
        {
            options += &format!("--state-dir {quoted} ");
        }
        options
    }
}

/// The program's name also occurs in sentences, as in "the ktcw-vm that exported it".
fn begins_a_command(words: &[&str]) -> bool {
    let program = super::visible_commands();
    words.first().is_some_and(|first| *first == "-c" || program.find_subcommand(first).is_some())
}

fn acts_on_a_cluster(words: &[&str]) -> bool {
    let begins_with = |command: &&str| words.starts_with(&command.split(' ').collect::<Vec<_>>());
    words.contains(&"--running") || !WITHOUT_CLUSTER.iter().any(begins_with)
}

#[cfg(test)]
mod tests;
