//! `drill new`: writes a commented example, or a drill and a client that work unedited for the server behind a URL.

mod known_clients;
mod options;
mod text;

pub use options::{ChartOption, InstallOption};

use crate::files::relative;
use known_clients::KnownClient;
use ktcw_application::setup::{check_files, check_is_local, helm};
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::output_file::OutputKind;
use ktcw_judge::file::client_url::{self, ClientUrl};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::steps::{Chart, SetupStep};
use ktcw_judge::file::{TEMPLATE, catalogue, jdbc};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use text::{Inputs, NewDrill};

/// The application that a new drill tests. Its paths start at the current directory.
#[derive(Debug, Clone, Default)]
pub struct Application {
    /// The URL as the client uses it, such as `redis://db`, or a reference to the whole URL.
    pub url: String,
    /// The name of a ready-made client. By default, the URL's scheme selects one.
    pub client: Option<String>,
    /// What to install, in the order of the command line.
    pub install: Vec<InstallOption>,
    /// Archives, or names of images in Docker or Podman.
    pub images: Vec<String>,
}

/// Writes the drill file, and with an application its client too. Returns their paths. It writes all of them or none, and never
/// overwrites. It downloads each remote chart, to record its exact version.
///
/// # Errors
/// `Kind::Usage` if the name does not end with `.toml`, the URL is unusable, an input is missing, or a file exists or cannot be
/// written. `Kind::Host` if a remote chart needs Helm, which is missing.
pub async fn create(path: &Path, application: Option<&Application>) -> Result<Vec<PathBuf>, OpError> {
    if path.extension().is_none_or(|extension| extension != "toml") {
        return Err(OpError::usage(format!("{}: the name of a drill file must end with .toml", path.display())));
    }
    let Some(application) = application else { return write_new(&[(path, TEMPLATE)]) };
    let url_text = jdbc::to_plain_url(&application.url);
    client_url::check(&url_text).map_err(|why| OpError::usage(why).context("--url"))?;
    let url = ClientUrl::parse(&url_text).ok();
    let client = client_for(url.as_ref(), application.client.as_deref())?;
    if url.is_none() {
        check_parameters(client, &client_url::appended_parameters(&url_text))?;
    }
    let name = name_of(path);
    if let Some(why) = catalogue::reserved(&name) {
        return Err(OpError::usage(why));
    }
    let requested = options::group(&application.install, &name)?;
    let inputs = Inputs { steps: pin_charts(requested.steps).await?, images: application.images.clone() };

    // With a hyphen in its name, the script cannot hide the driver that it imports.
    let script = format!("{name}-client.py");
    let namespace = requested.namespace.as_deref();
    let url_remark = jdbc::omission_remark(&application.url);
    let new_drill =
        NewDrill { name: &name, script: &script, url_text: &url_text, url: url.as_ref(), url_remark, client, namespace };
    let text = new_drill.text(&inputs.seen_from(&resolved(&path.with_file_name("."))?)?)?;
    let drill = catalogue::parse(&text).map_err(|why| OpError::usage(why).context("cannot write a drill for these options"))?;
    // The files must be checked as the user has named them, because the drill's directory may not exist yet.
    let setup = catalogue::parse(&new_drill.text(&inputs)?).map_err(OpError::failed)?.setup;
    check_files(&Drill { setup, client: None, ..drill })?;
    write_new(&[(path, &text), (&path.with_file_name(&script), &client.standalone_script())])
}

/// Finds the client that the user has named, or else the one for the URL's scheme. `url` is `None` if the whole URL is a reference.
fn client_for(url: Option<&ClientUrl>, name: Option<&str>) -> Result<&'static KnownClient, OpError> {
    let unknown = |name| OpError::usage(format!("--client: there is no client {name:?}; accepted: {}", known_clients::NAMES));
    let named = name.map(|name| known_clients::named(name).ok_or_else(|| unknown(name))).transpose()?;
    let Some(url) = url else {
        return named.ok_or_else(|| {
            OpError::usage("--url: the whole URL is in a Secret or a variable, so its scheme cannot select a client")
                .hint(format!("add --client with one of these: {}", known_clients::NAMES))
        });
    };
    let by_scheme = known_clients::ALL.iter().find(|client| client.schemes.contains(&url.scheme.as_str()));
    if let Some((by_scheme, named)) = by_scheme.zip(named)
        && by_scheme.script != named.script
    {
        return Err(OpError::usage(format!("--client: that client needs a URL with {}://", named.schemes[0])));
    }
    let client = by_scheme.or(named).ok_or_else(|| no_client_for(&url.scheme))?;
    check_understands(client, url).map(|()| client)
}

fn no_client_for(scheme: &str) -> OpError {
    let known: Vec<&str> = known_clients::ALL.iter().flat_map(|client| client.schemes).copied().collect();
    OpError::usage(format!("--url: there is no client for {scheme}://; known schemes: {}", known.join(", ")))
        .hint("for another protocol, start from the client for http://; docs/writing-a-client.md explains how")
}

/// Fails unless the client understands the URL's parameters and path.
fn check_understands(client: &KnownClient, url: &ClientUrl) -> Result<(), OpError> {
    check_parameters(client, &url.parameters)?;
    match client.path.filter(|_| url.path.is_empty()) {
        Some(what) => Err(OpError::usage(format!("--url: it needs a path: {}://HOST/{what}", url.scheme))),
        None => Ok(()),
    }
}

fn check_parameters(client: &KnownClient, names: &[String]) -> Result<(), OpError> {
    if let Some(accepted) = client.accepted_parameters()
        && let Some(unknown) = names.iter().find(|name| !accepted.contains(&name.as_str()))
    {
        return Err(OpError::usage(format!("--url: unknown parameter {unknown:?}; accepted: {}", accepted.join(", "))));
    }
    Ok(())
}

/// Gives each remote chart its exact version.
async fn pin_charts(mut steps: Vec<SetupStep>) -> Result<Vec<SetupStep>, OpError> {
    for step in &mut steps {
        let SetupStep::Chart(chart) = step else { continue };
        if let Some(problem) = chart.source_problem() {
            return Err(OpError::usage(format!("--chart: {problem}")));
        }
        if is_remote(chart) {
            *chart = helm::pin(chart.clone()).await?;
        } else if chart.version.is_some() && Path::new(&chart.reference).exists() {
            let message = format!("--version: {} is on this computer, so it has only one version", chart.reference);
            return Err(OpError::usage(message).hint("leave out --version, or put it after the --chart that it belongs to"));
        }
    }
    Ok(steps)
}

/// Whether `--chart` names something to download. As in Helm, a path that exists wins over `REPOSITORY/NAME`.
fn is_remote(chart: &Chart) -> bool {
    let reference = &chart.reference;
    let path = Path::new(reference);
    let may_be_in_repository = reference.matches('/').count() == 1 && !reference.starts_with(['.', '/']);
    chart.repo.is_some() || reference.contains("://") || (may_be_in_repository && !path.exists())
}

/// The file's stem, in the characters that drills and Helm's releases accept.
fn name_of(path: &Path) -> String {
    as_name(&path.file_stem().unwrap_or_default().to_string_lossy())
}

/// The words of a text in lower case, with hyphens between them.
fn as_name(text: &str) -> String {
    let text = text.to_lowercase();
    text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}

/// An absolute path without links. Its last parts need not exist yet.
fn resolved(path: &Path) -> Result<PathBuf, OpError> {
    let path = std::path::absolute(path).map_err(OpError::failed)?;
    let found = path.ancestors().find_map(|start| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?)));
    Ok(found.unwrap_or(path))
}

impl Inputs {
    /// Returns the same inputs with paths that start at `directory`. Fails if one of their files is missing.
    fn seen_from(&self, directory: &Path) -> Result<Inputs, OpError> {
        Ok(Inputs {
            steps: self.steps.iter().map(|step| rebase_step(step.clone(), directory)).collect::<Result<_, _>>()?,
            images: self.images.iter().map(|image| rebase_image(image, directory)).collect::<Result<_, _>>()?,
        })
    }
}

fn rebase_step(mut step: SetupStep, directory: &Path) -> Result<SetupStep, OpError> {
    match &mut step {
        SetupStep::Manifest(path) => {
            check_is_local(path)?;
            *path = rebase(path, directory)?;
        }
        SetupStep::Chart(chart) => {
            if !is_remote(chart) {
                let hint = "--chart needs a directory, an archive, REPOSITORY/NAME, oci://…, or a name together with --repo";
                let path = rebase(Path::new(&chart.reference), directory).map_err(|error| error.hint(hint))?;
                chart.reference = path.display().to_string();
            }
            chart.values = chart.values.iter().map(|file| rebase(file, directory)).collect::<Result<_, _>>()?;
        }
        SetupStep::Command(_) => {}
    }
    Ok(step)
}

/// Returns the path from `directory` to an existing file.
fn rebase(path: &Path, directory: &Path) -> Result<PathBuf, OpError> {
    path.metadata().map_err(|error| OpError::usage(error).context(path.display()).reason(Reason::NotFound))?;
    // A link may get another target later, so it keeps its own name.
    let absolute = match path.file_name() {
        Some(name) => resolved(&path.with_file_name("."))?.join(name),
        None => resolved(path)?,
    };
    Ok(relative(directory, &absolute))
}

/// Like `rebase` for an archive. The name of an image in Docker or Podman stays as it is.
fn rebase_image(image: &str, directory: &Path) -> Result<String, OpError> {
    let path = Path::new(image);
    if path.is_file() { Ok(rebase(path, directory)?.display().to_string()) } else { Ok(image.to_owned()) }
}

/// Creates these files with their texts, and returns their paths. If one of them exists or cannot be written, it leaves none.
fn write_new(files: &[(&Path, &str)]) -> Result<Vec<PathBuf>, OpError> {
    files.iter().try_for_each(|(path, _)| OutputKind::New.check(path))?;
    let mut created = Vec::new();
    for (path, text) in files {
        if let Err(error) = create_file(path, text, &mut created) {
            for file in &created {
                let _ = std::fs::remove_file(file);
            }
            return Err(OpError::usage(error).context(path.display()));
        }
    }
    Ok(created)
}

/// Creates a file and its directories. Adds the file to `created` as soon as it exists.
fn create_file(path: &Path, text: &str, created: &mut Vec<PathBuf>) -> std::io::Result<()> {
    std::fs::create_dir_all(path.with_file_name(""))?;
    let mut file = std::fs::File::create_new(path)?;
    created.push(path.to_owned());
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests;
