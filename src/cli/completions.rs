//! `ktcw-vm completions`: the script from clap_complete, with workarounds for two of its bugs.

use super::args::Cli;
use clap::{Command, CommandFactory};
use clap_complete::Shell;

pub(crate) fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut visible_commands(), "ktcw-vm", &mut script);
    // In the bash script, clap_complete 4.6.11 encodes the dash in "ktcw-vm" in two different ways, so that it completes no subcommands.
    // Remove this when both encodings are the same.
    String::from_utf8_lossy(&script).replace("ktcw__subcmd__vm__", "ktcw__vm__")
}

/// The command line without hidden commands, which clap_complete would offer. clap cannot remove a subcommand, so this rebuilds the
/// commands that have a hidden one.
pub fn visible_commands() -> Command {
    ["drill", "fault", "lab"].into_iter().fold(Cli::command(), |all, name| {
        all.mut_subcommand(name, |command| {
            let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set()).cloned();
            let about = command.get_about().cloned().unwrap_or_default();
            Command::new(name).about(about).args(command.get_arguments().cloned()).subcommands(verbs)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the script in bash and returns the completions for the last word.
    fn complete(words: &[&str]) -> Vec<String> {
        const ASK: &str = r#"source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
                             _ktcw__vm "$1" "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"; echo "${COMPREPLY[@]}""#;
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("ktcw-vm.bash");
        std::fs::write(&file, script(Shell::Bash)).expect("written");
        let asked = std::process::Command::new("bash").args(["--norc", "-c", ASK]).arg(&file).args(words).output().expect("bash");
        assert!(asked.status.success() && asked.stderr.is_empty(), "{}", String::from_utf8_lossy(&asked.stderr));
        String::from_utf8_lossy(&asked.stdout).split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn bash_completes_subcommands_and_options() {
        let verbs = |words: &[&str]| complete(words).into_iter().filter(|word| !word.starts_with('-')).collect::<Vec<_>>();
        assert!(verbs(&["ktcw-vm", ""]).contains(&"drill".to_owned()));
        assert_eq!(
            verbs(&["ktcw-vm", "drill", ""]),
            ["list", "run", "new", "try", "exec", "sweep", "search", "shrink", "report", "help"]
        );
        assert_eq!(verbs(&["ktcw-vm", "snapshot", "sa"]), ["save"]);
        assert_eq!(verbs(&["ktcw-vm", "plan", "--accel", ""]), ["auto", "kvm", "tcg"]);
        assert!(complete(&["ktcw-vm", "drill", "run", "--"]).contains(&"--repeat".to_owned()));
    }

    #[test]
    fn hidden_commands_are_not_completed() {
        fn hidden(command: &Command) -> Vec<&str> {
            let below = command.get_subcommands().flat_map(hidden);
            below.chain(command.is_hide_set().then(|| command.get_name())).collect()
        }
        assert_eq!(hidden(&Cli::command()), ["watch", "send-sockets", "expire", "attend"], "the only hidden commands");
        assert!(hidden(&visible_commands()).is_empty());
    }
}
