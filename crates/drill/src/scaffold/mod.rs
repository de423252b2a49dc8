//! `drill new`: writes a commented example, or a drill and a client that work unedited for the server behind a URL.

mod known_clients;

use crate::file::client_url::ClientUrl;
use crate::file::drill::Drill;
use crate::file::{TEMPLATE, catalogue};
use crate::series::files::relative;
use crate::setup::check_files;
use known_clients::KnownClient;
use ktcw_engine::caller::Caller;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// The application that a new drill tests. Its paths start at the current directory.
#[derive(Debug, Clone, Default)]
pub struct Application {
    /// As the client uses it, such as `redis://db`.
    pub url: String,
    /// A directory or an archive.
    pub chart: Option<PathBuf>,
    /// Files with values for the chart.
    pub values: Vec<PathBuf>,
    /// The name of Helm's release. `None`: the name of the drill.
    pub release: Option<String>,
    /// They are applied before the chart.
    pub manifests: Vec<PathBuf>,
    /// Archives, or names of images in Docker or Podman.
    pub images: Vec<String>,
    /// `None`: that in the URL's host, or else `default`.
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
    let (name, directory) = (name_of(path), resolved(&path.with_file_name("."))?);
    // With a hyphen in its name, the script cannot hide the driver that it imports.
    let script = format!("{name}-client.py");
    let text = drill_text(&name, &script, &url, client, &application.seen_from(&directory)?)?;
    let drill =
        catalogue::parse(&text).map_err(|why| OpError::usage(format!("cannot write a drill for these options: {why}")))?;
    if let Some(why) = catalogue::reserved(&name) {
        return Err(OpError::usage(why));
    }
    // The files must be checked as the user has named them, because the drill's directory may not exist yet.
    let setup = catalogue::parse(&drill_text(&name, &script, &url, client, application)?).map_err(OpError::failed)?.setup;
    check_files(&Drill { setup, client: None, ..drill })?;
    write_new(&[(path, &text), (&path.with_file_name(&script), client.script)])
}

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
    let is_accepted =
        |name: &str, others: &[&str]| others.contains(&name) || client.parameters.iter().any(|(own, _)| *own == name);
    if let Some(others) = client.other_parameters
        && let Some(unknown) = url.parameters.iter().find(|name| !is_accepted(name, others))
    {
        let accepted: Vec<&str> = client.parameters.iter().map(|(name, _)| *name).chain(others.iter().copied()).collect();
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
    /// The same with paths that start at `directory`.
    fn seen_from(&self, directory: &Path) -> Result<Application, OpError> {
        let rebase = |path: &PathBuf| {
            path.metadata().map_err(|error| OpError::usage(format!("{}: {error}", path.display())).reason(Reason::NotFound))?;
            // A link may get another target later, so it keeps its own name.
            let own = match path.file_name() {
                Some(name) => resolved(&path.with_file_name("."))?.join(name),
                None => resolved(path)?,
            };
            Ok(relative(directory, &own))
        };
        let all = |paths: &[PathBuf]| paths.iter().map(rebase).collect::<Result<Vec<_>, OpError>>();
        let image = |name: &String| match Path::new(name).is_file() {
            true => rebase(&name.into()).map(|path| path.display().to_string()),
            false => Ok(name.clone()),
        };
        let hint = "--chart needs a directory or an archive; to download one: helm pull CHART";
        Ok(Application {
            chart: self.chart.as_ref().map(rebase).transpose().map_err(|error| error.hint(hint))?,
            values: all(&self.values)?,
            manifests: all(&self.manifests)?,
            images: self.images.iter().map(image).collect::<Result<_, _>>()?,
            ..self.clone()
        })
    }
}

/// The namespace that a host names, if any. `db-0.db` is one pod of the Service `db`. `namespace`: that of the option.
fn namespace_of<'a>(host: &'a str, namespace: Option<&str>) -> Result<Option<&'a str>, OpError> {
    let is_pod = |label: &str| label.rsplit_once('-').is_some_and(|(_, number)| number.parse::<u16>().is_ok());
    let fits = |own: &str| namespace.is_none_or(|namespace| namespace == own);
    let short = host.trim_end_matches(".cluster.local").trim_end_matches(".svc");
    match short.split('.').collect::<Vec<_>>()[..] {
        [_] if host != "localhost" => Ok(None),
        [pod, service] if short == host && is_pod(pod) && namespace != Some(service) => Ok(None),
        [_, own] if fits(own) => Ok(Some(own)),
        [pod, _, own] if is_pod(pod) && fits(own) => Ok(Some(own)),
        _ => Err(OpError::usage(format!("--url: {host} is not a Service in the drill's namespace"))
            .hint("write the host as a pod would, such as db")),
    }
}

/// The URL with each parameter that it lacks.
fn with_defaults(text: &str, url: &ClientUrl, client: &KnownClient) -> String {
    let mut text = text.trim_end_matches(['?', '&']).to_owned();
    for (name, value) in
        client.parameters.iter().filter(|(name, _)| !url.parameters.iter().any(|own| own.eq_ignore_ascii_case(name)))
    {
        text += &format!("{}{name}={value}", if text.contains('?') { '&' } else { '?' });
    }
    text
}

fn setup_text(name: &str, application: &Application) -> String {
    let Application { chart, values, release, manifests, images, .. } = application;
    let word = |text: &str| ktcw_adapters::ssh::quote(text);
    let texts = |paths: &mut dyn Iterator<Item = &PathBuf>| Vec::from_iter(paths.map(|path| path.display().to_string()));
    let (inputs, mut keys) = (texts(&mut chart.iter().chain(values)), String::new());
    for (key, list) in [("images", images), ("manifests", &texts(&mut manifests.iter())), ("inputs", &inputs)] {
        if !list.is_empty() {
            let _ = writeln!(keys, "{key} = {}", toml::Value::from(list.clone()));
        }
    }
    if let [chart, values @ ..] = &inputs[..] {
        let values: String = values.iter().map(|file| format!(" --values {}", word(file))).collect();
        // Helm waits for a chart's hooks in real time, which passes faster than the cluster's.
        let command = format!("helm install {} {}{values} --timeout 1h", word(release.as_deref().unwrap_or(name)), word(chart));
        let _ = writeln!(keys, "command = {}", toml::Value::from(command));
    }
    match keys.is_empty() {
        true => "# Without a [setup], the drill tests what is installed. Data that it loses stays lost.\n".to_owned(),
        false => format!("[setup]\n{keys}timeout = \"300 s\"\n"),
    }
}

fn drill_text(
    name: &str,
    script: &str,
    url: &ClientUrl,
    client: &KnownClient,
    application: &Application,
) -> Result<String, OpError> {
    let own_namespace = namespace_of(&url.host, application.namespace.as_deref())?;
    let namespace = application.namespace.as_deref().or(own_namespace);
    let namespace = namespace.map(|namespace| format!("namespace = {}\n", toml::Value::from(namespace))).unwrap_or_default();
    let uses_tls = url.scheme == "s3" && application.url.contains("tls=true");
    // MySQL blocks a host after 100 connections without a login, and a probe would open them within seconds.
    let probe = match client.schemes.contains(&"mysql") {
        true => String::new(),
        false => format!(
            "[[probe]]\ntcp = \"{}:{}\"\nrecover = \"200 s\"\n\n",
            url.host,
            url.port.unwrap_or(if uses_tls { 443 } else { client.port })
        ),
    };
    let (setup, full_url) = (setup_text(name, application), toml::Value::from(with_defaults(&application.url, url, client)));
    let settle_s = client.settle_s;
    Ok(format!(
        include_str!("../file/templates/for_url.toml.in"),
        name = name,
        namespace = namespace,
        setup = setup,
        probe = probe,
        script = script,
        full_url = full_url,
        settle_s = settle_s
    ))
}

fn write_new(files: &[(&Path, &str)]) -> Result<Vec<PathBuf>, OpError> {
    let existing: Vec<String> =
        files.iter().filter(|(path, _)| path.exists()).map(|(path, _)| path.display().to_string()).collect();
    if let Some(first) = existing.first() {
        return Err(OpError::usage(format!("{first} already exists"))
            .hint(format!("choose another name, or delete {} to start over", existing.join(" and "))));
    }
    let mut created: Vec<PathBuf> = Vec::new();
    let mut write = |path: &Path, text: &str| {
        let directory = path.with_file_name("");
        let new: Vec<&Path> = directory.ancestors().take_while(|it| !it.as_os_str().is_empty() && !it.exists()).collect();
        std::fs::create_dir_all(&directory)?;
        let mut file = std::fs::File::create_new(path)?;
        created.push(path.to_owned());
        file.write_all(text.as_bytes())?;
        Caller::find().map_or(Ok(()), |caller| new.into_iter().chain([path]).try_for_each(|path| caller.give(path)))
    };
    let written =
        files.iter().try_for_each(|(path, text)| write(path, text).map_err(|error| format!("{}: {error}", path.display())));
    written.map_err(OpError::usage).inspect_err(|_| created.iter().for_each(|path| drop(std::fs::remove_file(path))))?;
    Ok(created)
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

    #[test]
    fn nothing_is_written_after_a_mistake_or_beside_an_existing_client() {
        let place = tempfile::tempdir().expect("a directory");
        let refusal = |application| create(&place.path().join("db.toml"), Some(&application)).expect_err("refused").message;
        assert!(refusal(application("oracle://db")).contains("postgresql, postgres, mysql"));
        assert!(refusal(application("mysql://app:sesame@db/app")).contains("${secret:NAME/KEY}"));
        assert!(refusal(application("redis://db?wiat=1")).contains("accepted: wait,"));
        assert!(refusal(application("mysql://db")).contains("DATABASE"));
        assert!(refusal(application("redis://localhost")).contains("not a Service"));
        assert!(refusal(Application { images: vec!["db.tar".to_owned()], ..application("redis://db") }).contains("db.tar"));
        std::fs::write(place.path().join("db-client.py"), "mine").expect("written");
        assert!(refusal(application("redis://db")).contains("db-client.py"));
        assert_eq!(std::fs::read_dir(place.path()).expect("a directory").count(), 1);
        assert_eq!(std::fs::read_to_string(place.path().join("db-client.py")).expect("kept"), "mine");
    }

    #[test]
    fn a_host_may_name_the_namespace_of_its_service_or_pod() {
        for (host, namespace, expected) in [
            ("db", None, Some(None)),
            ("db.shop", None, Some(Some("shop"))),
            ("db-0.db", None, Some(None)),
            ("db-0.shop", Some("shop"), Some(Some("shop"))),
            ("db-0.db.shop.svc.cluster.local", None, Some(Some("shop"))),
            ("db.shop", Some("other"), None),
            ("db.example.com", None, None),
            ("10.0.0.1", None, None),
        ] {
            assert_eq!(namespace_of(host, namespace).ok(), expected, "{host}");
        }
    }
}
