//! Gets the archive of each chart of a setup, before the cluster is changed.

use super::chart_files::unusable;
use super::helm;
use super::own_files::files_of_chart;
use crate::user_program::user_program;
use flate2::read::GzDecoder;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::steps::Chart;
use ktcw_model::digest::sha256;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::process::Command;

/// The charts of a setup, as Helm can install them without a network. Dropping this deletes the archives that it has made.
pub struct Charts(Vec<Prepared>);

struct Prepared {
    chart: Chart,
    archive: PathBuf,
    _directory: TempDir,
}

impl Charts {
    /// Gets the drill's charts on this computer. Helm packs each directory, without the files of drills.
    ///
    /// # Errors
    /// `Kind::Usage` if a chart cannot be read, or Helm refuses it.
    pub async fn local(drill: &Drill) -> Result<Charts, OpError> {
        let mut all = Vec::new();
        for chart in drill.charts() {
            let Some(path) = chart.local_path().map(|path| drill.directory().join(path)) else { continue };
            let directory = helm::private_directory()?;
            let archive = if path.is_dir() { pack(user_program("helm"), &path, directory.path()).await? } else { path };
            all.push(Prepared { chart: chart.clone(), archive, _directory: directory });
        }
        Ok(Charts(all))
    }

    /// Downloads the drill's charts that are still missing.
    ///
    /// # Errors
    /// `Kind::Usage` if a chart cannot be downloaded, or does not have the version in the drill file.
    pub async fn download_missing(&mut self, env: &Env, drill: &Drill) -> Result<(), OpError> {
        for chart in drill.charts() {
            if self.path_of(chart).is_err() {
                let directory = helm::private_directory()?;
                let archive = download(env, chart, directory.path()).await?;
                self.0.push(Prepared { chart: chart.clone(), archive, _directory: directory });
            }
        }
        Ok(())
    }

    /// The path and the digest of each file in these charts.
    pub fn digests(&self) -> Result<Vec<(PathBuf, String)>, OpError> {
        let mut all = Vec::new();
        for Prepared { chart, archive, .. } in &self.0 {
            all.extend(digests_in(archive).map_err(|error| unusable(Path::new(&chart.reference), error))?);
        }
        Ok(all)
    }

    /// The archive of one of the drill's charts.
    pub(super) fn path_of(&self, chart: &Chart) -> Result<&Path, OpError> {
        let prepared = self.0.iter().find(|prepared| prepared.chart == *chart);
        prepared.map(|prepared| prepared.archive.as_path()).ok_or_else(|| OpError::failed("the chart belongs to another drill"))
    }
}

async fn download(env: &Env, chart: &Chart, directory: &Path) -> Result<PathBuf, OpError> {
    let wanted = chart.version.as_deref().unwrap_or_default();
    env.status(&format!("setup: downloading {} {wanted}", chart.reference));
    let found = helm::download(chart, directory).await.map_err(|error| error.left("Nothing was installed."))?;
    // Helm ignores the version if the reference is the URL of an archive.
    if !helm::is_same_version(&found.version, wanted) {
        let message = format!("setup: {} has the version {}, but the drill file names {wanted}", chart.reference, found.version);
        return Err(OpError::usage(message).left("Nothing was installed.").hint("to test that one, change the key version"));
    }
    Ok(found.archive)
}

/// Makes an archive of the chart `source` in the empty directory `target`.
async fn pack(helm: Command, source: &Path, target: &Path) -> Result<PathBuf, OpError> {
    let staged = helm::private_directory()?;
    link_files(source, staged.path()).map_err(|error| unusable(source, error))?;
    helm::package(helm, source, staged.path(), target).await
}

/// Fills the empty directory `target` with links to the chart's files. Copies would be slow if the chart ignores something large.
fn link_files(source: &Path, target: &Path) -> io::Result<()> {
    let source = source.canonicalize()?;
    for file in files_of_chart(&source) {
        let link = target.join(file.strip_prefix(&source).map_err(io::Error::other)?);
        std::fs::create_dir_all(link.with_file_name(""))?;
        std::os::unix::fs::symlink(&file, link)?;
    }
    Ok(())
}

/// The digest of a whole archive would not do, because Helm stores the time at which it has packed each file.
fn digests_in(archive: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let mut digests = Vec::new();
    for entry in tar::Archive::new(GzDecoder::new(File::open(archive)?)).entries()? {
        let entry = entry?;
        digests.push((entry.path()?.into_owned(), sha256(entry)?));
    }
    digests.sort();
    Ok(digests)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::samples::tree;

    /// Packs a chart with a shell script in place of Helm. The script finds the chart in `$2`.
    async fn digests_with(script: &str, chart: &Path) -> Result<Vec<(PathBuf, String)>, OpError> {
        let mut helm = Command::new("sh");
        helm.args(["-ec", script, "helm"]);
        let target = tempfile::tempdir().expect("a directory");
        Ok(digests_in(&pack(helm, chart, target.path()).await?).expect("an archive"))
    }

    #[tokio::test]
    async fn a_drill_inside_its_chart_is_no_part_of_it_so_an_edit_of_the_client_rebuilds_nothing() {
        let drill = ("db.toml", "name = 'db'\nclient.script = 'db-client.py'");
        let (_directory, root) = tree(&[("templates/db.yaml", ""), (".helmignore", ""), drill, ("db-client.py", "")]);
        let digests = async || {
            let helm = r#"(cd "$2"; find -L . -type f | tar -czh --mtime="@$$" -T -) >db.tgz"#;
            digests_with(helm, &root).await.expect("packed")
        };
        let first = digests().await;
        assert_eq!(Vec::from_iter(first.iter().map(|(path, _)| path)), ["./.helmignore", "./templates/db.yaml"].map(Path::new));
        std::fs::write(root.join("db-client.py"), "# edited").expect("written");
        assert_eq!(digests().await, first);
        std::fs::write(root.join("templates/db.yaml"), "# edited").expect("written");
        assert_ne!(digests().await, first);
    }

    #[tokio::test]
    async fn a_missing_dependency_is_refused_with_the_command_that_fetches_it() {
        let (_directory, root) = tree(&[("Chart.yaml", "")]);
        let helm = "echo 'Error: found in Chart.yaml, but missing in charts/ directory: common' >&2; exit 1";
        let error = digests_with(helm, &root).await.expect_err("incomplete").text();
        assert!(
            error.contains("directory: common") && error.ends_with(&format!("helm dependency build {}", root.display())),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_refusal_names_the_users_file_and_not_our_link() {
        let (_directory, root) = tree(&[("Chart.yaml", "")]);
        let error = digests_with(r#"echo "Error: cannot load $2/values.yaml" >&2; exit 1"#, &root).await.expect_err("refused");
        assert!(error.message.ends_with(&format!("{}/values.yaml", root.display())) && error.hint.is_none(), "{error:?}");
    }
}
