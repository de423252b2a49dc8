//! Reads a `--config` file, and finds the line of an invalid setting. `spec` validates the settings.

use ktcw_model::input_file::{expand_home, read_text};
use ktcw_model::spec::{Problem, RawSpec, line_of, parse_config};
use std::path::{Path, PathBuf};

const MAX_FILE_BYTES: u64 = 1 << 20;

/// A config file, as far as it could be read.
pub(crate) struct Config {
    /// The settings that could be read. Relative paths in them are relative to the file, and `~` is the home directory.
    pub settings: RawSpec,
    pub errors: Vec<String>,
    path: PathBuf,
    text: String,
}

impl Config {
    /// Reads and parses the file. Problems go into `errors`, so that the user sees them together with those of the options.
    pub(crate) fn read(path: &Path) -> Config {
        let text = match read_text(path, MAX_FILE_BYTES) {
            Ok(text) => text,
            Err(error) => {
                let errors = vec![format!("--config: {}: {error}; accepted: a TOML file", path.display())];
                return Config { settings: RawSpec::default(), errors, path: path.to_owned(), text: String::new() };
            }
        };
        let (mut settings, errors) = parse_config(&text);
        if let Some(dir) = absolute_parent(path) {
            for file in settings.files_mut() {
                *file = dir.join(expand_home(file));
            }
        }
        let errors = errors.iter().map(|error| format!("--config: {}: {error}", path.display())).collect();
        Config { settings, errors, path: path.to_owned(), text }
    }

    /// The problem with its line in the file, or `None` if the value is not from the file.
    pub(crate) fn locate(&self, problem: &Problem, flags: &RawSpec) -> Option<String> {
        let Problem { field, message } = problem;
        let line = line_of(&self.text, field).filter(|_| !flags.has(field))?;
        Some(format!("--config: {}: line {line}: {field}: {message}", self.path.display()))
    }
}

/// The absolute path of the directory that contains `file`.
fn absolute_parent(file: &Path) -> Option<PathBuf> {
    let parent = file.parent()?;
    std::path::absolute(if parent == Path::new("") { Path::new(".") } else { parent }).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_names_the_line_unless_an_option_set_the_value() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("cluster.toml");
        std::fs::write(&path, "# mine\nworkers = 60\nkernel = \"vmlinux\"\n").expect("written");
        let config = Config::read(&path);
        assert_eq!(
            (config.settings.workers, config.settings.kernel.as_deref()),
            (Some(60), Some(dir.path().join("vmlinux").as_path()))
        );
        let problem = |field| Problem { field, message: "no".to_owned() };
        let located = config.locate(&problem("workers"), &RawSpec::default()).expect("set by the file");
        insta::assert_snapshot!(located.replace(&dir.path().display().to_string(), "DIR"));
        let flags = RawSpec { workers: Some(70), ..RawSpec::default() };
        assert_eq!(config.locate(&problem("workers"), &flags), None, "set by an option");
        assert_eq!(config.locate(&problem("etcd"), &RawSpec::default()), None, "not set");
    }

    #[test]
    fn a_path_starts_at_the_home_directory_or_at_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("cluster.toml");
        std::fs::write(&path, "kernel = '~/vmlinux'\napiserver.files = ['a.yaml']\nregistries.a.ca = '~/ca.pem'")
            .expect("written");
        let files: Vec<PathBuf> = Config::read(&path).settings.files_mut().into_iter().map(std::mem::take).collect();
        let home = std::env::home_dir().expect("a home");
        assert_eq!(files, [home.join("vmlinux"), dir.path().join("a.yaml"), home.join("ca.pem")]);
    }
}
