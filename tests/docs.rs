//! Checks the documentation: the command reference matches the program's help, links point to existing files, and the book lists
//! every page. `src/cli/args/mod.rs` tests that the program accepts the documented commands.

use std::path::{Path, PathBuf};
use std::process::Command;

const GLOBAL_OPTIONS: &str = "Global options:";

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).expect("a readable file")
}

/// README.md and all pages of docs/.
fn documents() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pending = vec![root.join("README.md"), root.join("docs")];
    let mut documents = Vec::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(std::fs::read_dir(path).expect("a directory").map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            documents.push(path);
        }
    }
    documents
}

/// The target of a link within the repository.
struct Link {
    file: PathBuf,
    /// The heading in that file, without its `#`.
    anchor: Option<String>,
}

/// The links of a document, without those to other sites.
fn links(document: &Path) -> Vec<Link> {
    let link = |target: &str| {
        let (file, anchor) = target.split_once('#').map_or((target, None), |(file, anchor)| (file, Some(anchor.to_owned())));
        let file = if file.is_empty() { document.to_owned() } else { document.with_file_name(file) };
        Link { file, anchor }
    };
    let text = read(document);
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://")).map(link).collect()
}

/// The paragraphs of a command's short help.
fn help_of(command: &[&str]) -> Vec<String> {
    // An empty environment, so that the caller's settings do not change the text.
    let mut program = Command::new(env!("CARGO_BIN_EXE_ktcw-vm"));
    let output = program.args(command).arg("-h").env_clear().env("KTCW_STATE_DIR", "/nonexistent").output().expect("it starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text").trim_end().split("\n\n").map(str::to_owned).collect()
}

/// The names in a list of commands.
fn command_names(list: &str) -> impl Iterator<Item = &str> {
    let names = list.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| name.starts_with(|first: char| first.is_ascii_lowercase()) && *name != "help")
}

/// The lines of a paragraph, without `--help` and `--version`.
fn specific_lines(paragraph: &str) -> impl Iterator<Item = &str> {
    paragraph.lines().filter(|line| !line.starts_with("  -h, --help ") && !line.starts_with("  -V, --version "))
}

/// The section of a command, and those of its subcommands.
fn sections(command: &[&str]) -> String {
    let help = help_of(command);
    let (purpose, details) = help.split_first().expect("a paragraph");
    let shown: Vec<String> = details
        .iter()
        .map(|paragraph| specific_lines(paragraph).collect::<Vec<_>>().join("\n"))
        .filter(|paragraph| !paragraph.starts_with(GLOBAL_OPTIONS) && paragraph != "Options:")
        .collect();
    let subcommands = details.iter().filter(|paragraph| paragraph.starts_with("Commands:")).flat_map(|list| command_names(list));
    let below: String = subcommands.map(|name| sections(&[command, &[name]].concat())).collect();
    format!("\n## {}\n\n{purpose}\n\n```text\n{}\n```\n{below}", command.join(" "), shown.join("\n\n"))
}

/// The content of `docs/commands.md`.
fn command_reference() -> String {
    let help = help_of(&[]);
    let global = help.iter().position(|paragraph| paragraph.starts_with(GLOBAL_OPTIONS)).expect("global options");
    let options = specific_lines(&help[global]).skip(1).collect::<Vec<_>>().join("\n");
    let commands: String = help[..global].iter().flat_map(|list| command_names(list)).map(|name| sections(&[name])).collect();
    format!(
        "# Commands\n\n\
         This page is generated from the help texts of the program (`--help`). [File formats](formats.md) lists the exit codes.\n\n\
         All commands accept these options:\n\n```text\n{options}\n  -h, --help               Print help\n```\n{commands}"
    )
}

#[test]
fn the_command_reference_is_what_the_help_says() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/commands.md");
    let reference = command_reference();
    if std::env::var_os("KTCW_WRITE_DOCS").is_some() {
        std::fs::write(&page, &reference).expect("written");
    }
    let written = read(&page);
    assert!(
        written == reference,
        "docs/commands.md is out of date; KTCW_WRITE_DOCS=1 cargo test --test docs writes it. First difference: {:?}",
        written.lines().zip(reference.lines()).find(|(written, current)| written != current)
    );
}

/// The anchors of a document's headings, as GitHub and mdBook derive them.
fn anchors(document: &Path) -> Vec<String> {
    let anchor = |heading: &str| {
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.collect::<String>().trim().to_lowercase().replace(' ', "-")
    };
    read(document).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn links_lead_to_files_and_headings() {
    for document in documents() {
        for Link { file, anchor } in links(&document) {
            assert!(file.exists(), "{} links to {}", document.display(), file.display());
            if let Some(anchor) = anchor {
                assert!(anchors(&file).contains(&anchor), "{} links to {}#{anchor}", document.display(), file.display());
            }
        }
    }
}

#[test]
fn the_first_command_of_the_readme_writes_the_file_that_the_tutorial_shows() {
    let readme = include_str!("../README.md");
    let tutorial = include_str!("../docs/your-application.md");
    let command = readme.lines().find(|line| line.starts_with("ktcw-vm drill new")).expect("a command");
    assert!(tutorial.contains(command) && readme.lines().count() <= 120);
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/redis");
    let place = tempfile::tempdir().expect("a directory");
    for name in ["redis.yaml", "everysec.yaml"] {
        std::fs::copy(example.join(name), place.path().join(name)).expect("copied");
    }
    std::fs::write(place.path().join("image.tar"), "").expect("written");
    let mut program = Command::new(env!("CARGO_BIN_EXE_ktcw-vm"));
    let output = program.args(command.split(' ').skip(1)).current_dir(&place).output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    let written = read(&place.path().join("db.toml"));
    assert!(
        tutorial.contains(&written),
        "docs/your-application.md must show:
{written}"
    );
}

#[test]
fn the_book_has_every_page() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let summary = docs.join("SUMMARY.md");
    let pages: Vec<PathBuf> = links(&summary).into_iter().map(|link| link.file).collect();
    let written: Vec<_> = documents().into_iter().filter(|page| page.starts_with(&docs) && *page != summary).collect();
    assert!(!written.is_empty());
    for page in written {
        assert!(pages.contains(&page), "{} is not in docs/SUMMARY.md", page.display());
    }
}

/// A pull request from a fork gets no repository variables, and plain sudo drops the job's variables and `PATH`.
#[test]
fn workflows_and_their_recipes_work_for_forks_and_keep_the_jobs_variables() {
    let search =
        ["--recursive", "--line-number", "--extended-regexp", r"\{\{ *vars\.|(run: |^ +)sudo ktcw-vm", "docs", ".github"];
    let found =
        std::process::Command::new("grep").args(search).current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("it starts");
    assert_eq!(found.status.code(), Some(1), "{}", String::from_utf8_lossy(&found.stdout));
}
