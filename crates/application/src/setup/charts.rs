//! Puts the charts of a setup into a temporary directory, before the cluster is changed.

use super::helm;
use super::own_files::files_of_chart;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::steps::Chart;
use std::io;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The charts of a setup, as Helm can install them without a network. Dropping this deletes the downloads and the copies.
#[derive(Default)]
pub struct Charts(Vec<Prepared>);

struct Prepared {
    chart: Chart,
    path: PathBuf,
    _directory: TempDir,
}

impl Charts {
    /// Downloads the drill's remote charts, and copies its local ones without the files of drills.
    ///
    /// # Errors
    /// `Kind::Usage` if a chart cannot be downloaded or read, or does not have the version in the drill file.
    pub async fn complete(&mut self, env: &Env, drill: &Drill) -> Result<(), OpError> {
        for chart in drill.charts().skip(self.0.len()) {
            let directory = helm::private_directory()?;
            let path = match chart.local_path().map(|path| drill.directory().join(path)) {
                Some(source) if source.is_dir() => copy(&source, directory.path())
                    .map_err(|error| OpError::usage(format!("setup: could not copy {}: {error}", source.display())))?,
                Some(archive) => archive,
                None => download(env, chart, directory.path()).await?,
            };
            self.0.push(Prepared { chart: chart.clone(), path, _directory: directory });
        }
        Ok(())
    }

    /// The directory or the archive of one of the drill's charts.
    pub(super) fn path_of(&self, chart: &Chart) -> Result<&Path, OpError> {
        let prepared = self.0.iter().find(|prepared| prepared.chart == *chart);
        prepared.map(|prepared| prepared.path.as_path()).ok_or_else(|| OpError::failed("the chart belongs to another drill"))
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

/// Copies the chart's files from `source` into the empty directory `target`, and returns that.
fn copy(source: &Path, target: &Path) -> io::Result<PathBuf> {
    for file in files_of_chart(source)? {
        let copy = target.join(file.strip_prefix(source).map_err(io::Error::other)?);
        std::fs::create_dir_all(copy.with_file_name(""))?;
        std::fs::copy(&file, &copy)?;
    }
    Ok(target.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::samples::tree;

    #[test]
    fn the_copy_of_a_chart_lacks_the_drill_and_its_client() {
        let drill = ("db.toml", "name = 'db'\nclient.script = 'db-client.py'");
        let (_directory, source) = tree(&[("templates/db.yaml", ""), (".helmignore", ""), drill, ("db-client.py", "")]);
        let target = tempfile::tempdir().expect("a directory");
        let copy = copy(&source, target.path()).expect("copied");
        let names = ["templates/db.yaml", ".helmignore", "db.toml", "db-client.py"];
        assert_eq!(names.map(|name| copy.join(name).exists()), [true, true, false, false]);
    }
}
