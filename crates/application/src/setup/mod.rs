//! Installs the application of a drill, and prepares this computer for the drill's commands and client.
//! The runner of `ktcw_drill` decides whether a setup must run, and keeps its result as a snapshot.
//!
//! | module | purpose |
//! |---|---|
//! | `install` | runs the steps of a setup: `manifests`, charts and commands, each with its `retry`, and then the `wait` |
//! | `charts`, `chart_files`, `helm` | get charts ready, check them, and call Helm |
//! | `watch` | shows what keeps a setup from finishing |
//! | `installation` | what exists in the cluster at one moment, and what is still missing |
//! | `diagnosis` | the error message of a setup that has failed |
//! | `inputs` | the digests that tell whether a setup has changed; they ignore our `own_files` |
//! | `host`, `python`, `connection` | what the user's programs need on this computer, whether they can read the files, and their way into the cluster |

pub mod chart_files;
pub mod charts;
pub mod connection;
mod diagnosis;
pub mod helm;
pub mod host;
pub mod inputs;
pub mod install;
mod installation;
mod manifests;
mod own_files;
mod python;
mod retry;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
mod wait;
mod watch;

use chart_files::check_chart;
use inputs::file_digests;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_judge::file::drill::Drill;
use manifests::check_is_no_chart;
use python::Interpreter;
use std::path::{Path, PathBuf};

/// Checks the files that the drill's setup and client name. Needs no cluster. What is inside a manifest, a chart or a file
/// with values is for kubectl and Helm to judge.
///
/// # Errors
/// `Kind::Usage` if a manifest, a chart, an input, an image archive or the script is missing, if a manifest is a URL or a
/// Helm chart, or if a chart is none.
pub fn check_files(drill: &Drill) -> Result<(), OpError> {
    Interpreter::of(drill)?;
    let Some(setup) = &drill.setup else { return Ok(()) };
    setup.all_manifests().try_for_each(|manifest| check_is_local(manifest))?;
    for archive in setup.images.iter().filter_map(|image| archive_path(drill, image)) {
        if let Err(error) = archive.metadata() {
            return Err(OpError::usage(error).context(format!("setup: {}", archive.display())).reason(Reason::NotFound));
        }
    }
    for path in setup.charts().filter_map(|chart| chart.local_path()) {
        check_chart(&drill.directory().join(path))?;
    }
    file_digests(setup, drill.directory())?;
    setup.all_manifests().try_for_each(|manifest| check_is_no_chart(&drill.directory().join(manifest)))
}

/// Fails if a manifest is a URL, whose content could change without a new setup.
pub fn check_is_local(manifest: &Path) -> Result<(), OpError> {
    if manifest.to_string_lossy().contains("://") {
        return Err(OpError::usage("setup: manifests must be local").hint("download the file, or apply the URL in setup.command"));
    }
    Ok(())
}

/// The file that an entry of `setup.images` names, or `None` if the entry is the name of an image in Docker or Podman.
pub fn archive_path(drill: &Drill, image: &str) -> Option<PathBuf> {
    Some(drill.directory().join(image)).filter(|file| file.is_file() || image.contains(".tar"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_archive_is_found_without_a_cluster() {
        let check = |image: &str| {
            let drill = ktcw_judge::file::catalogue::parse(ktcw_judge::file::TEMPLATE).expect("valid");
            check_files(&Drill { setup: toml::from_str(&format!("images = ['{image}']")).ok(), ..drill })
        };
        assert!(check("web:1").is_ok() && check("missing.tar").is_err_and(|error| error.message.contains("missing.tar")));
    }

    #[test]
    fn the_content_of_manifests_and_values_is_left_to_kubectl_and_helm() {
        let (_directory, root) = samples::tree(&[("db/Chart.yaml", "name: db")]);
        let setup = "manifests = ['a.yaml']\ninstall = [{ chart = 'db', release = 'db', values = ['a.yaml'] }]";
        let drill = ktcw_judge::file::catalogue::parse(ktcw_judge::file::TEMPLATE).expect("valid");
        let drill = Drill { setup: Some(toml::from_str(setup).expect("valid")), directory: Some(root.clone()), ..drill };
        assert!(check_files(&drill).is_err_and(|error| error.message.contains("a.yaml")));
        for content in [&b"a: [b, -]"[..], b"a: \"b\"# comment", b"# f\xfcr Jan", b"\xff\xfea\0:\0"] {
            std::fs::write(root.join("a.yaml"), content).expect("written");
            check_files(&drill).expect("accepted");
        }
    }
}
