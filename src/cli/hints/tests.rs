//! The one test of all commands that we suggest: those in the source code, in the labs, and in the transcripts of real output.

use super::*;
use crate::cli::args::Cli;
use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _};
use ktcw_lab::catalogue::labs;
use ktcw_lab::templates::Placeholders;
use ktcw_model::plan::{Accel, samples};
use ktcw_model::spec::NodeName;
use std::path::Path;

/// Stands for a value that is filled in later, by `format!` or by the user.
const VALUE: &str = "VALUE";

/// Functions that put the program's name and the cluster around their argument.
const HINT_BUILDERS: [&str; 3] = ["hint(plan, ", "command(plan, ", "command_with_cluster_first(plan, "];

/// Replaces everything from an `open` to the next `close` with `VALUE`.
fn mask(text: &str, open: &str, close: &str) -> String {
    let Some((before, rest)) = text.split_once(open) else { return text.to_owned() };
    let Some((_, after)) = rest.split_once(close) else { return text.to_owned() };
    format!("{before}{VALUE}{}", mask(after, open, close))
}

/// The words from the start of `text` to the first punctuation. The last ones may already belong to the sentence around the command.
fn words_of(text: &str) -> Vec<String> {
    let line = text.lines().next().unwrap_or_default();
    let unquoted = mask(&mask(line, "\\\"", "\\\""), "'", "'");
    let masked = mask(&mask(&unquoted, "{{", "}}"), "{", "}");
    let ends = ["\"", "`", ";", ", ", ": ", ". ", "\\n", "(", ")", "|", "&", "<", ">", "  "];
    let end = ends.iter().filter_map(|end| masked.find(end)).min().unwrap_or(masked.len());
    masked[..end].trim_end_matches(['.', ',', ':']).split_whitespace().map(str::to_owned).collect()
}

/// Drops the words that continue the sentence, as "finishes it" does after `up -c lab`.
fn without_prose(program: &Command, words: &[String]) -> Vec<String> {
    let mut command = program;
    let mut positionals = 0;
    let mut kept = Vec::new();
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        let is_option = |arg: &&clap::Arg| {
            arg.get_long().is_some_and(|long| *word == format!("--{long}"))
                || arg.get_short().is_some_and(|short| *word == format!("-{short}"))
        };
        let positional = command.get_positionals().nth(positionals);
        let needs_one_of_a_group = !word.starts_with('-') && command.get_groups().any(clap::ArgGroup::is_required_set);
        if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if let Some(option) = command.get_arguments().find(is_option) {
            kept.push(word.clone());
            kept.extend(option.get_action().takes_values().then(|| rest.next().cloned()).flatten());
            continue;
        } else if word == "--" || positional.is_some_and(clap::Arg::is_trailing_var_arg_set) {
            return kept.into_iter().chain([word].into_iter().chain(rest).cloned()).collect();
        } else if positional.is_some_and(|positional| {
            positional.is_required_set() || needs_one_of_a_group || !word.chars().all(char::is_lowercase)
        }) {
            positionals += 1;
        } else if !word.starts_with('-') && !command.is_subcommand_required_set() {
            break;
        }
        kept.push(word.clone());
    }
    kept
}

/// The same options, but each accepts any value.
fn with_any_values(command: Command) -> Command {
    let any_value =
        |arg: clap::Arg| if arg.get_action().takes_values() { arg.value_parser(clap::value_parser!(String)) } else { arg };
    command.mut_args(any_value).mut_subcommands(with_any_values)
}

/// Parses suggested commands as the program does.
struct Judge {
    exact: Command,
    /// This one is for commands with a placeholder.
    any_values: Command,
}

impl Judge {
    fn new() -> Judge {
        let mut exact = Cli::command();
        exact.build();
        Judge { exact, any_values: with_any_values(Cli::command()) }
    }

    /// Judges the text after one occurrence of the program's name. Returns `None` if that is no command, or its name is filled in later.
    fn judge(&mut self, text: &str) -> Option<Result<(), String>> {
        let words = words_of(text);
        let name = words.chunks(2).find(|pair| pair[0] != "-c")?.first()?;
        let has_subcommands = self.exact.find_subcommand(name)?.has_subcommands();
        let words = without_prose(&self.exact, &words);
        let is_name_open =
            has_subcommands && words.iter().skip_while(|word| *word != name).nth(1).is_some_and(|next| next == VALUE);
        if is_name_open || words.iter().any(|word| word.starts_with(&format!("--{VALUE}"))) {
            return None;
        }
        // A name in backticks may only mention a command.
        let is_mention = text.strip_prefix(&words.join(" ")).is_some_and(|after| after.starts_with('`'));
        let has_placeholder = words.iter().any(|word| word.contains(|letter: char| letter.is_uppercase() || letter == '$'));
        let parser = if has_placeholder { &mut self.any_values } else { &mut self.exact };
        let line = format!("{PROGRAM}{}", words.join(" "));
        // clap accepts a global option once for each level of subcommands.
        if words.iter().take_while(|word| *word != "--").filter(|word| *word == "-c").count() > 1 {
            return Some(Err(format!("{line}: -c is given twice")));
        }
        Some(match parser.try_get_matches_from_mut(line.split(' ')) {
            Ok(matches) if words.ends_with(&["-c".to_owned(), VALUE.to_owned()]) && !matches.contains_id("cluster") => {
                Err(format!("{line}: -c is passed on to another program"))
            }
            Ok(_) => Ok(()),
            Err(error) => match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(()),
                ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand if is_mention => Ok(()),
                _ => Err(format!("{line}: {}", error.to_string().lines().next().unwrap_or_default())),
            },
        })
    }

    fn judge_all(&mut self, text: &str) -> Vec<Result<(), String>> {
        text.split(PROGRAM).skip(1).filter_map(|rest| self.judge(rest)).collect()
    }
}

/// What a source file can print: everything but its comments and its tests, with each string on one line.
fn printable_source(text: &str) -> String {
    let production = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = production.lines().map(str::trim_start).filter(|line| !line.starts_with("//") && !line.starts_with("#[schemars"));
    let code = lines.collect::<Vec<_>>().join("\n").replace("\\\n", "");
    HINT_BUILDERS.iter().fold(code, |code, builder| {
        code.replace(&format!("{builder}\""), PROGRAM).replace(&format!("{builder}&format!(\""), PROGRAM)
    })
}

/// What a transcript shows the program printing. The commands that it runs are often wrong on purpose.
fn printed_output(text: &str) -> String {
    let printed = text.lines().filter(|line| !line.starts_with("$ ") && !line.starts_with("Usage: "));
    // A quoted argument is one word.
    printed.map(|line| mask(line, "\"", "\"")).collect::<Vec<_>>().join("\n")
}

/// Every file below `directory` that has suggestions, with the text to search for them.
fn suggestions_below(directory: &Path) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.display().to_string();
        let text = || std::fs::read_to_string(&path).expect("text");
        match path.extension().and_then(|extension| extension.to_str()) {
            _ if path.is_dir() => found.extend(suggestions_below(&path)),
            Some("snap" | "trycmd") => found.push((name, printed_output(&text()))),
            Some("rs") if name.ends_with("tests.rs") || name.contains("/tests/") => {}
            Some("rs" | "html" | "sh") => found.push((name, printable_source(&text()))),
            _ => {}
        }
    }
    found
}

/// The hints and solutions of all labs, as a cluster with a name of its own gets them.
fn suggestions_of_labs() -> Vec<(String, String)> {
    let plan = samples::plan("class", 3, 2, Accel::Tcg);
    let placeholders = Placeholders { plan: &plan, hit: &[NodeName::controller(1)] };
    let texts = labs(None).expect("valid labs").into_iter().map(|lab| {
        let hints = lab.hints.iter().map(|hint| placeholders.fill_in(hint));
        let solution = lab.solution.iter().flat_map(|step| placeholders.commands(step));
        (format!("lab {}", lab.name), hints.chain(solution).collect::<Vec<_>>().join("\n"))
    });
    texts.collect()
}

#[test]
fn the_command_line_accepts_every_command_that_the_page_offers() {
    let commands = ktcw_ui::samples::offered_commands();
    assert!(commands.len() > 200, "{}", commands.len());
    for command in commands {
        assert_eq!(
            <Cli as clap::Parser>::try_parse_from(command.split(' ')).err().map(|error| error.to_string()),
            None,
            "{command}"
        );
    }
}

#[test]
fn every_suggested_command_runs_as_printed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files =
        ["crates", "src", "cloud-init", "tests/cli"].iter().flat_map(|directory| suggestions_below(&root.join(directory)));
    let mut judge = Judge::new();
    let mut count = 0;
    let mut wrong = Vec::new();
    for (place, text) in files.chain(suggestions_of_labs()) {
        let results = judge.judge_all(&text);
        count += results.len();
        wrong.extend(results.into_iter().filter_map(Result::err).map(|why| format!("{place}: {why}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(count > 700, "only {count} commands were found");
}

#[test]
fn a_wrong_suggestion_fails_and_its_correct_twin_passes() {
    let mut judge = Judge::new();
    for (wrong, right) in [
        ("ktcw-vm -c class -c class verify", "ktcw-vm -c class verify"),
        ("ktcw-vm lab start {name} --force starts it", "ktcw-vm snapshot save {name} --force saves it"),
        ("ktcw-vm snapshot delete; then", "ktcw-vm snapshot delete NAME; then"),
        ("ktcw-vm lab restart -c {cluster}", "ktcw-vm lab reset -c {cluster} restores it"),
        ("ktcw-vm kubectl get pods -c {cluster}", "ktcw-vm -c {cluster} kubectl get pods"),
        ("ktcw-vm node add --role master", "ktcw-vm node add --role etcd"),
    ] {
        assert!(matches!(judge.judge_all(wrong)[..], [Err(_)]), "{wrong}");
        assert_eq!(judge.judge_all(right), [Ok(())], "{right}");
    }
}

#[test]
fn a_hint_gets_the_cluster_that_the_user_has_selected() {
    let class = Selection { cluster: Some("class".to_owned()), state_dir: None };
    for (hint, completed) in [
        ("`ktcw-vm down`, then `ktcw-vm up`", "`ktcw-vm -c class down`, then `ktcw-vm -c class up`"),
        ("ktcw-vm verify -c other; ktcw-vm kubectl get pods", "ktcw-vm verify -c other; ktcw-vm -c class kubectl get pods"),
        ("ktcw-vm doctor, or ktcw-vm doctor --running", "ktcw-vm doctor, or ktcw-vm -c class doctor --running"),
        ("use the ktcw-vm that exported it", "use the ktcw-vm that exported it"),
    ] {
        assert_eq!(class.complete_text(hint), completed);
        assert_eq!(Selection::default().complete_text(hint), hint);
    }
    let elsewhere = Selection { cluster: None, state_dir: Some("/srv/my labs".into()) };
    assert_eq!(elsewhere.complete_text("ktcw-vm down -c ktcw"), "ktcw-vm --state-dir '/srv/my labs' down -c ktcw");
}
