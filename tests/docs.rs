//! Checks the documentation: the command reference matches the program's help, links point to existing files, and the book lists
//! every page. `src/cli/args/mod.rs` tests that the program accepts the documented commands.

#![expect(clippy::expect_used, reason = "tests panic on failure")]

use std::path::{Path, PathBuf};
use std::process::Command;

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

/// The local files that a document links to.
fn linked_files(document: &Path) -> Vec<PathBuf> {
    let text = read(document);
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
    let files = targets.filter(|target| !target.is_empty() && !target.contains("://"));
    files.map(|target| document.with_file_name("").join(target)).collect()
}

#[test]
fn the_command_reference_is_what_the_help_says() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output =
        Command::new(root.join("setup/reference.sh")).arg(env!("CARGO_BIN_EXE_ktcw-vm")).output().expect("the script starts");
    assert!(output.status.success(), "{output:?}");
    let reference = String::from_utf8(output.stdout).expect("text");
    let page = root.join("docs/commands.md");
    if std::env::var_os("KTCW_WRITE_DOCS").is_some() {
        std::fs::write(&page, &reference).expect("written");
    }
    assert!(read(&page) == reference, "docs/commands.md is out of date; KTCW_WRITE_DOCS=1 cargo test --test docs writes it");
}

#[test]
fn links_lead_to_files() {
    for document in documents() {
        for file in linked_files(&document) {
            assert!(file.exists(), "{} links to {}", document.display(), file.display());
        }
    }
}

#[test]
fn the_book_has_every_page() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let summary = docs.join("SUMMARY.md");
    let pages = linked_files(&summary);
    for page in documents().into_iter().filter(|page| page.starts_with(&docs) && *page != summary) {
        assert!(pages.contains(&page), "{} is not in docs/SUMMARY.md", page.display());
    }
}
