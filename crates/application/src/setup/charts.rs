//! Gets the charts of a setup ready, before the cluster is changed. Helm decides which files belong to a chart's directory.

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
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::process::Command;

/// The charts of a setup. Dropping this deletes the downloads and the copies.
pub struct Charts {
    local: Vec<Local>,
    /// The charts as Helm can install them without a network.
    ready: Vec<Ready>,
}

/// A directory or an archive on this computer.
struct Local {
    chart: Chart,
    path: PathBuf,
    /// The path and the digest of each file in the chart's archive. Each path begins with the chart's name.
    files: Vec<(PathBuf, String)>,
}

struct Ready {
    chart: Chart,
    path: PathBuf,
    _directory: TempDir,
}

impl Charts {
    /// Reads the drill's charts on this computer. Helm packs each directory, without the files of drills.
    ///
    /// # Errors
    /// `Kind::Usage` if a chart cannot be read, or Helm refuses it.
    pub async fn read(drill: &Drill) -> Result<Charts, OpError> {
        let mut local = Vec::new();
        for chart in drill.charts() {
            let Some(path) = chart.local_path().map(|path| drill.directory().join(path)) else { continue };
            let files = packed_files(user_program("helm"), &path).await?;
            local.push(Local { chart: chart.clone(), path, files });
        }
        Ok(Charts { local, ready: Vec::new() })
    }

    /// The path and the digest of each file in the local charts.
    pub fn digests(&self) -> Vec<(PathBuf, String)> {
        self.local.iter().flat_map(|local| local.files.clone()).collect()
    }

    /// Downloads the drill's remote charts, and copies its directories. A second call does nothing.
    ///
    /// # Errors
    /// `Kind::Usage` if a chart cannot be downloaded or copied, or does not have the version in the drill file.
    pub async fn get_ready(&mut self, env: &Env, drill: &Drill) -> Result<(), OpError> {
        for chart in drill.charts().skip(self.ready.len()) {
            let directory = helm::private_directory()?;
            let path = match self.local.iter().find(|local| local.chart == *chart) {
                Some(Local { path, files, .. }) if path.is_dir() => {
                    copy(path, files, directory.path()).map_err(|error| unusable(path, error))?;
                    directory.path().to_owned()
                }
                Some(archive) => archive.path.clone(),
                None => download(env, chart, directory.path()).await?,
            };
            self.ready.push(Ready { chart: chart.clone(), path, _directory: directory });
        }
        Ok(())
    }

    /// The directory or the archive of one of the drill's charts.
    pub(super) fn path_of(&self, chart: &Chart) -> Result<&Path, OpError> {
        let ready = self.ready.iter().find(|ready| ready.chart == *chart);
        ready.map(|ready| ready.path.as_path()).ok_or_else(|| OpError::failed("the chart belongs to another drill"))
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

/// The files in the archive `chart`, or in the one that Helm makes of that directory.
async fn packed_files(helm: Command, chart: &Path) -> Result<Vec<(PathBuf, String)>, OpError> {
    let unreadable = |error: io::Error| unusable(chart, error);
    if !chart.is_dir() {
        return digests_in(chart).map_err(unreadable);
    }
    // Copies would be slow if the chart ignores something large.
    let links = helm::private_directory()?;
    let source = chart.canonicalize().map_err(unreadable)?;
    for file in files_of_chart(&source) {
        place_for(&file, &source, links.path()).and_then(|link| symlink(&file, link)).map_err(unreadable)?;
    }
    let target = helm::private_directory()?;
    digests_in(&helm::package(helm, chart, links.path(), target.path()).await?).map_err(unreadable)
}

/// Copies a chart into the empty directory `target`, without the top-level directories of which Helm has `packed` nothing.
///
/// Helm's archive cannot be installed instead: Helm 4.2 packs two versions of a subchart under one name, and then renders only one.
fn copy(source: &Path, packed: &[(PathBuf, String)], target: &Path) -> io::Result<()> {
    let used: BTreeSet<PathBuf> = packed.iter().filter_map(|(path, _)| Some(source.join(path.iter().nth(1)?))).collect();
    let is_needed = |file: &Path| file.parent() == Some(source) || used.iter().any(|directory| file.starts_with(directory));
    // Helm has accepted the chart, so it ignores whatever is no file, such as a dangling link.
    for file in files_of_chart(source).into_iter().filter(|file| is_needed(file) && file.is_file()) {
        std::fs::copy(&file, place_for(&file, source, target)?)?;
    }
    Ok(())
}

/// The path below `target` that corresponds to a `file` below `source`. Creates its directory.
fn place_for(file: &Path, source: &Path, target: &Path) -> io::Result<PathBuf> {
    let place = target.join(file.strip_prefix(source).map_err(io::Error::other)?);
    std::fs::create_dir_all(place.with_file_name(""))?;
    Ok(place)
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
        packed_files(helm, chart).await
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

    #[test]
    fn the_copy_of_a_chart_has_its_subcharts_as_they_are_and_lacks_the_drill_and_what_helm_ignores() {
        let kept = [".helmignore", "templates/db.yaml", "charts/pg-1.0.0.tgz", "charts/pg-2.0.0.tgz"];
        let left_out = ["db.toml", "db-client.py", ".venv/bin/pip"];
        let (_directory, source) = tree(&Vec::from_iter(kept.iter().chain(&left_out).map(|name| (*name, ""))));
        std::fs::write(source.join("db.toml"), "name = 'db'\nclient.script = 'db-client.py'").expect("written");
        let packed = ["db/templates/db.yaml", "db/charts/pg/Chart.yaml"].map(|path| (path.into(), String::new()));
        let target = tempfile::tempdir().expect("a directory");
        copy(&source, &packed, target.path()).expect("copied");
        assert_eq!(kept.map(|name| target.path().join(name).is_file()), [true; 4]);
        assert_eq!(left_out.map(|name| target.path().join(name).exists()), [false; 3]);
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
