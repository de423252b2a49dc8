//! The groups of commands in `ktcw-vm --help`. They are the directories of `crates/commands/src`. clap has no headings for commands.

use super::Verb;
use clap::{Command, Subcommand as _};

const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Create and change a cluster",
        &["up", "plan", "down", "start", "stop", "pause", "resume", "node", "upgrade", "versions", "certs", "addon"],
    ),
    ("Inspect a cluster", &["status", "ui", "top", "verify", "doctor", "logs", "etcd", "trace", "list", "support"]),
    ("Work with a cluster", &["kubectl", "etcdctl", "kubeconfig", "ssh", "console", "open", "proxy", "image"]),
    ("Save, restore and copy a cluster", &["snapshot", "fork", "run"]),
    ("Practise failures", &["drill", "fault", "lab", "tour"]),
    ("Manage the computers that run VMs", &["setup", "host", "adopt", "libvirt"]),
    ("Other commands", &["completions"]),
];

/// The template of clap's top-level help, with the commands listed under the titles of their groups.
pub(super) fn help_template() -> String {
    let all = Verb::augment_subcommands(Command::new(""));
    let heading = all.get_styles().get_header();
    let literal = all.get_styles().get_literal();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        text += &format!("\n{heading}{title}:{heading:#}\n");
        for (name, about) in names.iter().filter_map(|name| Some((name, all.find_subcommand(name)?.get_about()?))) {
            text += &format!("  {literal}{name:12}{literal:#} {about}\n");
        }
    }
    text + &format!("\n{heading}{}:{heading:#}\n{{options}}{{after-help}}", super::GLOBAL_OPTIONS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        for command in Verb::augment_subcommands(Command::new("")).get_subcommands().map(Command::get_name) {
            assert_eq!(GROUPS.iter().filter(|(_, names)| names.contains(&command)).count(), 1, "{command}");
        }
    }
}
