//! Gives the script of a client the packages that it declares (PEP 723), in a virtual environment in the cache directory.

use super::inputs::digest;
use crate::user_program::{download_with, user_program};
use ktcw_engine::env::Env;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{AnyError, OpError};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Failure;
use ktcw_model::input_file;
use ktcw_model::toml_file::{self, TomlError};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::process::Output;

const MAX_SCRIPT_BYTES: u64 = 16 << 20;

/// The keys of a script's metadata that concern us.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Requirements {
    dependencies: Vec<String>,
    requires_python: String,
}

/// Why the metadata of a script cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum MetadataError {
    #[error("its block `# /// script` does not end with `# ///`")]
    Unterminated,
    #[error("it has two blocks `# /// script`")]
    Repeated,
    #[error("its block `# /// script`: {}", .0.message)]
    Toml(#[from] TomlError),
}

/// The Python that runs the script of a client.
pub(crate) struct Interpreter {
    requirements: Requirements,
    /// The directory of the virtual environment. A script that declares nothing has none, and gets the `python3` on the `PATH`.
    environment: Option<PathBuf>,
}

/// Parses the TOML between `# /// script` and the last `# ///` of that comment.
fn requirements(script: &str) -> Result<Requirements, MetadataError> {
    let mut lines = script.lines().skip_while(|line| *line != "# /// script");
    if lines.next().is_none() {
        return Ok(Requirements::default());
    }
    let comment: Vec<&str> = lines.clone().map_while(|line| line.strip_prefix("# ").or((line == "#").then_some(""))).collect();
    let end = comment.iter().rposition(|line| *line == "///").ok_or(MetadataError::Unterminated)?;
    if lines.any(|line| line == "# /// script") {
        return Err(MetadataError::Repeated);
    }
    Ok(toml_file::parse(&comment[..end].join("\n"))?)
}

impl Interpreter {
    /// Reads what the drill's script requires. Returns `None` if the drill has no script.
    ///
    /// # Errors
    /// `Kind::Usage` if the script cannot be read, or its metadata is malformed.
    pub(crate) fn of(drill: &Drill) -> Result<Option<Interpreter>, OpError> {
        let Some(script) = drill.client_script() else { return Ok(None) };
        let unusable = |why: AnyError| OpError::usage(why).context(format!("client.script: {}", script.display()));
        let text =
            input_file::read_text(&script, MAX_SCRIPT_BYTES).map_err(|error| unusable(error.into()).reason(Reason::NotFound))?;
        let requirements = requirements(&text).map_err(|error| unusable(error.into()))?;
        Interpreter::below(&ktcw_image::cache_dir(), requirements).map(Some)
    }

    /// Scripts with the same requirements share one environment in the cache directory.
    fn below(cache: &Path, requirements: Requirements) -> Result<Interpreter, OpError> {
        let directory = std::path::absolute(cache).map_err(OpError::failed)?.join("python").join(digest(&requirements)?);
        Ok(Interpreter { environment: (requirements != Requirements::default()).then_some(directory), requirements })
    }

    /// The path of the interpreter, which exists after `prepare`.
    pub(crate) fn program(&self) -> PathBuf {
        self.environment.as_ref().map_or_else(|| "python3".into(), |directory| directory.join("bin/python"))
    }

    /// Installs the packages, unless an earlier command has. Runs pip as the user, with the user's settings.
    ///
    /// # Errors
    /// `Kind::Failed` if Python or pip fails. No incomplete environment stays.
    pub(crate) async fn prepare(&self, env: &Env) -> Result<(), OpError> {
        let Some(directory) = &self.environment else { return Ok(()) };
        if self.run("check", directory).await?.status.success() {
            return Ok(());
        }
        let packages = self.requirements.dependencies.join(", ");
        env.status(&format!("installing the client's packages, which happens only once: {packages}"));
        let output = self.run("install", directory).await?;
        if output.status.success() {
            return Ok(());
        }
        env.status(&format!(
            "its last output:{}",
            Failure::user("").with_output(&[output.stdout, output.stderr].concat()).output
        ));
        Err(OpError::failed(format!("could not install the client's packages: {packages}")).left("The cluster is unchanged.").hint(
            "this needs python3 with venv (Debian: python3-venv), and the package index. Without a network, run `pip download` for these \
             packages elsewhere, and set PIP_NO_INDEX=1 and PIP_FIND_LINKS to their directory",
        ))
    }

    /// Runs `python.sh check` or `python.sh install` in the network that reaches the package index.
    async fn run(&self, verb: &str, directory: &Path) -> Result<Output, OpError> {
        let mut command = user_program("sh");
        command.args(["-ec", include_str!("python.sh"), "sh", verb]).arg(directory);
        command.arg(&self.requirements.requires_python).args(&self.requirements.dependencies);
        download_with(&mut command).await.map_err(OpError::failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_is_read_as_pep_723_says() {
        let script = "#!/usr/bin/python3\r\n# /// script\r\n# dependencies = [\r\n#\r\n#   'redis==8',\r\n# ]\r\n# [tool.uv]\r\n# ///\r\n# More.\r\nx";
        assert_eq!(requirements(script).expect("valid").dependencies, ["redis==8"]);
        assert_eq!(requirements("import json\n# /// other\n# ///"), Ok(Requirements::default()));
        for malformed in
            ["# /// script\nx\n# ///", "# /// script\n# dependencies = 'a'\n# ///", "# /// script\n# ///\n\n# /// script\n# ///"]
        {
            assert!(requirements(malformed).is_err(), "{malformed}");
        }
    }

    #[tokio::test]
    async fn only_a_successful_installation_leaves_an_environment() {
        let cache = tempfile::tempdir().expect("a directory");
        for (versions, succeeds) in [(">=3", true), ("<3", false)] {
            let requirements = Requirements { dependencies: Vec::new(), requires_python: versions.to_owned() };
            let interpreter = Interpreter::below(cache.path(), requirements).expect("a path");
            let directory = interpreter.environment.as_ref().expect("an environment");
            let passes = async |verb| interpreter.run(verb, directory).await.expect("it starts").status.success();
            assert_eq!([passes("check").await, passes("install").await, passes("check").await], [false, succeeds, succeeds]);
            assert_eq!(interpreter.program().exists(), succeeds);
        }
    }
}
