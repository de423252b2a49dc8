//! Loads drills: the built-in ones from `catalogue.toml`, and users' drill files, which have the same format.

use crate::file::drill::Drill;
use crate::file::steps::SetupStep;
use crate::file::validate::problems;
use ktcw_fault::model::fault::describe_toml_error;
use ktcw_model::input_file::{expand_home, read_text};
use ktcw_model::sanitize::first_problems;
use ktcw_model::suggest::did_you_mean;
use ktcw_model::toml_file;
use serde::Deserialize;
use std::path::Path;

/// Why a drill could not be loaded. Commands report each of these as a usage error.
#[derive(Debug, thiserror::Error)]
pub enum CatalogueError {
    /// No built-in drill has this name or id.
    #[error("there is no drill {name:?}{near}")]
    Unknown {
        /// The name as the user has typed it.
        name: String,
        /// Suggestions to append to the message, with their punctuation. Empty if no name is similar.
        near: String,
    },
    /// The file cannot be read as text, or is larger than 256 KiB.
    #[error("cannot read the drill {path}: {source}")]
    Unreadable {
        /// The path as the user has typed it.
        path: String,
        /// The error from opening or reading it.
        source: std::io::Error,
    },
    /// The text is not a valid drill, its name is reserved, or its `directory` cannot be resolved.
    #[error("{path} is not a drill: {reason}")]
    Malformed {
        /// The path as the user has typed it, or `catalogue.toml` for the built-in drills.
        path: String,
        /// One problem, or a list with a line for each.
        reason: String,
    },
}

impl CatalogueError {
    /// The next command to type.
    pub fn hint(&self) -> &'static str {
        match self {
            CatalogueError::Unknown { .. } => "ktcw-vm drill list",
            _ => "ktcw-vm drill list --schema; examples: ktcw-vm drill new, or ktcw-vm drill list leader-kill --toml",
        }
    }
}

#[derive(Deserialize)]
struct File {
    drill: Vec<Drill>,
}

/// The built-in drills, in the order of the catalogue.
///
/// # Errors
/// [`CatalogueError::Malformed`] if the embedded `catalogue.toml` cannot be parsed, which is a bug in ktcw-vm.
pub fn built_in() -> Result<Vec<Drill>, CatalogueError> {
    match toml::from_str::<File>(include_str!("catalogue.toml")) {
        Ok(file) => Ok(file.drill),
        Err(error) => Err(CatalogueError::Malformed { path: "catalogue.toml".to_owned(), reason: error.to_string() }),
    }
}

/// Finds a built-in drill by name or id, or reads a drill file (any path with a '/' or ending in `.toml`).
///
/// # Errors
/// [`CatalogueError::Unknown`] for a name, and [`CatalogueError::Unreadable`] or [`CatalogueError::Malformed`] for a file.
pub fn find(name: &str) -> Result<Drill, CatalogueError> {
    if name.contains('/') || name.to_lowercase().ends_with(".toml") {
        return read_file(Path::new(name));
    }
    let all = built_in()?;
    if let Some(drill) = by_name(&all, name) {
        return Ok(drill.clone());
    }
    Err(CatalogueError::Unknown { name: name.to_owned(), near: suggestions(&all, name) })
}

/// Returns the end of the message for an unknown name: a drill with a similar spelling, or else those that have a word of the
/// name.
fn suggestions(all: &[Drill], name: &str) -> String {
    let known = all.iter().map(|drill| drill.name.as_str());
    let similar_spelling = did_you_mean(name, known.clone());
    if !similar_spelling.is_empty() {
        return similar_spelling;
    }
    let words: Vec<&str> = name.split('-').filter(|word| word.len() > 3).collect();
    let similar: Vec<&str> = known.filter(|known| words.iter().any(|word| known.contains(word))).collect();
    if similar.is_empty() { String::new() } else { format!("; similar drills: {}", similar.join(", ")) }
}

/// Finds a drill by name or id.
fn by_name<'a>(all: &'a [Drill], name: &str) -> Option<&'a Drill> {
    all.iter().find(|drill| drill.name == name || drill.id.eq_ignore_ascii_case(name))
}

/// Refuses names in drill files that already mean a built-in drill to `drill run` and `drill report`.
pub fn reserved(name: &str) -> Option<String> {
    let built_in = name == "all" || by_name(&built_in().ok()?, name).is_some();
    built_in.then(|| format!("name: {name:?} is reserved for built-in drills; accepted: another name, for example \"my-{name}\""))
}

/// Maximum size of a drill file, in bytes.
const MAX_FILE_SIZE: u64 = 256 << 10;

/// Reads and validates a drill file. For an application, makes its `directory` absolute, starting from the file's own.
fn read_file(path: &Path) -> Result<Drill, CatalogueError> {
    let shown = path.display().to_string();
    let text = read_text(path, MAX_FILE_SIZE).map_err(|source| CatalogueError::Unreadable { path: shown.clone(), source })?;
    let malformed = |reason| CatalogueError::Malformed { path: shown.clone(), reason };
    let mut drill = parse(&text).map_err(malformed)?;
    if let Some(reason) = reserved(&drill.name) {
        return Err(malformed(reason));
    }
    expand_homes(&mut drill);
    if drill.watches_application() {
        let directory = path.with_file_name("").join(drill.directory()).canonicalize();
        drill.directory = Some(directory.map_err(|error| malformed(format!("directory: {error}")))?);
    }
    Ok(drill)
}

/// Replaces a leading `~` in each path of a drill.
fn expand_homes(drill: &mut Drill) {
    let mut paths = Vec::from_iter(&mut drill.directory);
    let mut names_or_paths = Vec::new();
    paths.extend(drill.client.iter_mut().flat_map(|client| &mut client.script));
    if let Some(setup) = &mut drill.setup {
        paths.extend(setup.manifests.iter_mut().chain(&mut setup.inputs));
        names_or_paths.extend(&mut setup.images);
        for step in &mut setup.install {
            match step {
                SetupStep::Manifest(path) => paths.push(path),
                SetupStep::Chart(chart) => {
                    paths.extend(&mut chart.values);
                    names_or_paths.push(&mut chart.reference);
                }
                SetupStep::Command(_) => {}
            }
        }
    }
    for path in paths {
        *path = expand_home(path);
    }
    for text in names_or_paths {
        *text = expand_home(Path::new(text)).display().to_string();
    }
}

/// Parses and validates a drill file.
///
/// # Errors
/// A message for the user: the first TOML error, or else the first problems that the validation finds. It quotes no command and
/// no login.
pub fn parse(text: &str) -> Result<Drill, String> {
    let drill: Drill = toml_file::parse(text).map_err(|error| {
        let hint = match text.get(error.span.clone()) {
            Some(header @ ("[probe]" | "[then]")) => format!("; write [{header}]"),
            _ => String::new(),
        };
        describe_toml_error(&error) + &hint
    })?;
    let mut problems = first_problems(problems(&drill));
    match problems.len() {
        0 => Ok(drill),
        1 => Err(problems.remove(0)),
        _ => Err(format!("\n  - {}", problems.join("\n  - "))),
    }
}

/// JSON schema of a drill file.
pub fn schema() -> schemars::Schema {
    schemars::schema_for!(Drill)
}

#[cfg(test)]
mod tests;
