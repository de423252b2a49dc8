//! `drill new`: writes a commented example, or a drill and a client that work unedited for the server behind a URL.

mod known_clients;
mod text;

use crate::file::client_url::ClientUrl;
use crate::file::drill::Drill;
use crate::file::{TEMPLATE, catalogue};
use crate::series::files::relative;
use crate::setup::check_files;
use known_clients::KnownClient;
use ktcw_engine::caller::Caller;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use text::NewDrill;

/// The application that a new drill tests. Its paths start at the current directory.
#[derive(Debug, Clone, Default)]
pub struct Application {
    /// The URL as the client uses it, such as `redis://db`.
    pub url: String,
    /// A Helm chart, as a directory or an archive.
    pub chart: Option<PathBuf>,
    /// Files with values for the chart.
    pub values: Vec<PathBuf>,
    /// The name of Helm's release. The default is the name of the drill.
    pub release: Option<String>,
    /// The manifests, which are applied before the chart.
    pub manifests: Vec<PathBuf>,
    /// Archives, or names of images in Docker or Podman.
    pub images: Vec<String>,
    /// The namespace. The default is the one in the URL's host, or else `default`.
    pub namespace: Option<String>,
}

/// Writes the drill file, and with an application its client too. Returns their paths. It writes all of them or none, and never overwrites.
///
/// # Errors
/// `Kind::Usage` if the name does not end with `.toml`, the URL is unusable, an input is missing, or a file exists or cannot be written.
pub fn create(path: &Path, application: Option<&Application>) -> Result<Vec<PathBuf>, OpError> {
    if path.extension().is_none_or(|extension| extension != "toml") {
        return Err(OpError::usage(format!("{}: the name of a drill file must end with .toml", path.display())));
    }
    let Some(application) = application else { return write_new(&[(path, TEMPLATE)]) };
    let url = ClientUrl::parse(&application.url).map_err(|why| OpError::usage(format!("--url: {why}")))?;
    let client = client_for(&url)?;
    let name = name_of(path);
    let directory = resolved(&path.with_file_name("."))?;
    // With a hyphen in its name, the script cannot hide the driver that it imports.
    let script = format!("{name}-client.py");
    let new_drill = NewDrill { name: &name, script: &script, url: &url, client };
    let text = new_drill.text(&application.seen_from(&directory)?)?;
    let drill =
        catalogue::parse(&text).map_err(|why| OpError::usage(format!("cannot write a drill for these options: {why}")))?;
    if let Some(why) = catalogue::reserved(&name) {
        return Err(OpError::usage(why));
    }
    // The files must be checked as the user has named them, because the drill's directory may not exist yet.
    let setup = catalogue::parse(&new_drill.text(application)?).map_err(OpError::failed)?.setup;
    check_files(&Drill { setup, client: None, ..drill })?;
    write_new(&[(path, &text), (&path.with_file_name(&script), client.script)])
}

/// Finds the client for the URL's scheme, and checks that the client understands the URL's parameters and path.
fn client_for(url: &ClientUrl) -> Result<&'static KnownClient, OpError> {
    let Some(client) = known_clients::ALL.iter().find(|client| client.schemes.contains(&url.scheme.as_str())) else {
        let known: Vec<&str> = known_clients::ALL.iter().flat_map(|client| client.schemes).copied().collect();
        return Err(OpError::usage(format!(
            "--url: there is no client for {}://; known schemes: {}",
            url.scheme,
            known.join(", ")
        ))
        .hint("for another protocol, start from the client for http://; docs/writing-a-client.md explains how"));
    };
    if let Some(accepted) = client.accepted_parameters()
        && let Some(unknown) = url.parameters.iter().find(|name| !accepted.contains(&name.as_str()))
    {
        return Err(OpError::usage(format!("--url: unknown parameter {unknown:?}; accepted: {}", accepted.join(", "))));
    }
    match client.path.filter(|_| url.path.is_empty()) {
        Some(what) => Err(OpError::usage(format!("--url: it needs a path: {}://HOST/{what}", url.scheme))),
        None => Ok(client),
    }
}

/// The file's stem, in the characters that drills and Helm's releases accept.
fn name_of(path: &Path) -> String {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().to_lowercase();
    stem.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}

/// An absolute path without links. Its last parts need not exist yet.
fn resolved(path: &Path) -> Result<PathBuf, OpError> {
    let path = std::path::absolute(path).map_err(OpError::failed)?;
    let found = path.ancestors().find_map(|start| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?)));
    Ok(found.unwrap_or(path))
}

impl Application {
    /// Returns the same application with paths that start at `directory`. Fails if one of its files is missing.
    fn seen_from(&self, directory: &Path) -> Result<Application, OpError> {
        let hint = "--chart needs a directory or an archive; to download one: helm pull CHART";
        Ok(Application {
            chart: self.chart.as_ref().map(|chart| rebase(chart, directory)).transpose().map_err(|error| error.hint(hint))?,
            values: self.values.iter().map(|file| rebase(file, directory)).collect::<Result<_, _>>()?,
            manifests: self.manifests.iter().map(|manifest| rebase(manifest, directory)).collect::<Result<_, _>>()?,
            images: self.images.iter().map(|image| rebase_image(image, directory)).collect::<Result<_, _>>()?,
            ..self.clone()
        })
    }
}

/// Returns the path from `directory` to an existing file.
fn rebase(path: &Path, directory: &Path) -> Result<PathBuf, OpError> {
    path.metadata().map_err(|error| OpError::usage(format!("{}: {error}", path.display())).reason(Reason::NotFound))?;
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
    let existing: Vec<String> =
        files.iter().filter(|(path, _)| path.exists()).map(|(path, _)| path.display().to_string()).collect();
    if let Some(first) = existing.first() {
        return Err(OpError::usage(format!("{first} already exists"))
            .hint(format!("choose another name, or delete {} to start over", existing.join(" and "))));
    }
    let mut created = Vec::new();
    for (path, text) in files {
        if let Err(error) = create_file(path, text, &mut created) {
            for file in &created {
                let _ = std::fs::remove_file(file);
            }
            return Err(OpError::usage(format!("{}: {error}", path.display())));
        }
    }
    Ok(created)
}

/// Creates a file and its directories, which belong to the user even under sudo. Adds the file to `created` as soon as it exists.
fn create_file(path: &Path, text: &str, created: &mut Vec<PathBuf>) -> std::io::Result<()> {
    let directory = path.with_file_name("");
    let new_directories: Vec<&Path> =
        directory.ancestors().take_while(|parent| !parent.as_os_str().is_empty() && !parent.exists()).collect();
    std::fs::create_dir_all(&directory)?;
    let mut file = std::fs::File::create_new(path)?;
    created.push(path.to_owned());
    file.write_all(text.as_bytes())?;
    let Some(caller) = Caller::find() else { return Ok(()) };
    new_directories.into_iter().chain([path]).try_for_each(|path| caller.give(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn application(url: &str) -> Application {
        Application { url: url.to_owned(), ..Application::default() }
    }

    #[test]
    fn a_chart_is_installed_from_the_directory_of_the_drill() {
        let place = tempfile::tempdir().expect("a directory");
        let at = |name: &str| place.path().join(name);
        std::fs::create_dir(at("my chart")).expect("created");
        ["mine.yaml", "db.tar"].iter().for_each(|name| std::fs::write(at(name), "").expect("written"));
        let application = Application {
            chart: Some(at("my chart")),
            values: vec![at("mine.yaml")],
            images: vec![at("db.tar").display().to_string(), "exporter:1".to_owned()],
            ..application("redis://:${secret:db/password}@db.shop.svc?wait=1")
        };
        let files = create(&at("drills/My_DB.toml"), Some(&application)).expect("created");
        assert_eq!(files, [at("drills/My_DB.toml"), at("drills/my-db-client.py")]);
        check_files(&catalogue::find(&files[0].to_string_lossy()).expect("a drill")).expect("its files exist");
        insta::assert_snapshot!(std::fs::read_to_string(&files[0]).expect("written"));
    }

    #[test]
    fn each_scheme_gives_a_valid_drill() {
        let place = tempfile::tempdir().expect("a directory");
        for scheme in known_clients::ALL.iter().flat_map(|client| client.schemes) {
            let path = place.path().join(format!("{scheme}.toml"));
            create(&path, Some(&application(&format!("{scheme}://app:${{WORD}}@db/0")))).expect(scheme);
            check_files(&catalogue::find(&path.to_string_lossy()).expect(scheme)).expect(scheme);
        }
    }

    /// Asserts that `create` refuses the application and writes nothing, and returns its message.
    fn refusal(application: Application) -> String {
        let place = tempfile::tempdir().expect("a directory");
        let error = create(&place.path().join("db.toml"), Some(&application)).expect_err("refused");
        assert_eq!(std::fs::read_dir(place.path()).expect("a directory").count(), 0);
        error.message
    }

    #[test]
    fn an_unusable_url_is_refused_with_the_reason() {
        assert!(refusal(application("oracle://db")).contains("postgresql, postgres, mysql"));
        assert!(refusal(application("mysql://app:sesame@db/app")).contains("${secret:NAME/KEY}"));
        assert!(refusal(application("redis://db?wiat=1")).contains("accepted: wait,"));
        assert!(refusal(application("mysql://db")).contains("DATABASE"));
        assert!(refusal(application("redis://localhost")).contains("not a Service"));
    }

    #[test]
    fn a_missing_image_archive_is_refused() {
        assert!(refusal(Application { images: vec!["db.tar".to_owned()], ..application("redis://db") }).contains("db.tar"));
    }

    #[test]
    fn nothing_is_written_beside_an_existing_client() {
        let place = tempfile::tempdir().expect("a directory");
        std::fs::write(place.path().join("db-client.py"), "mine").expect("written");
        let error = create(&place.path().join("db.toml"), Some(&application("redis://db"))).expect_err("refused");
        assert!(error.message.contains("db-client.py"));
        assert_eq!(std::fs::read_dir(place.path()).expect("a directory").count(), 1);
        assert_eq!(std::fs::read_to_string(place.path().join("db-client.py")).expect("kept"), "mine");
    }
}
