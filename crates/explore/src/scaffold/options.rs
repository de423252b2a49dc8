//! Turns the options of `drill new` into the steps of a setup. Their order matters: each option of a chart follows its `--chart`.

use super::as_name;
use ktcw_application::setup::chart_files::declared_name;
use ktcw_engine::error::OpError;
use ktcw_judge::file::steps::{Chart, SetupStep};
use std::path::{Path, PathBuf};

/// One option of `drill new` that says what to install.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstallOption {
    /// `--manifest`: a file, a directory or a kustomization.
    Manifest(PathBuf),
    /// `--chart`: a path, or anything that `helm pull` accepts.
    Chart(String),
    /// `--namespace`: that of the chart if it follows one, and else that of the application.
    Namespace(String),
    /// An option that belongs to a chart.
    OfChart(ChartOption),
}

/// The options that only a chart has. They mean the same as in Helm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChartOption {
    /// `--version`, which may be a range.
    Version(String),
    /// `--repo`
    Repo(String),
    /// `--plain-http`
    PlainHttp,
    /// `--release`
    Release(String),
    /// `--values`
    Values(PathBuf),
    /// `--set`
    Set(String),
    /// `--set-string`
    SetString(String),
}

/// What the options say.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Requested {
    pub steps: Vec<SetupStep>,
    /// The application's namespace, if an option names it.
    pub namespace: Option<String>,
}

/// Gives each option to its chart. The last chart's release is named `drill_name` by default, and the others after their charts.
///
/// # Errors
/// `Kind::Usage` if it is unclear which chart an option belongs to, or if one is repeated that takes a single value.
pub(super) fn group(options: &[InstallOption], drill_name: &str) -> Result<Requested, OpError> {
    let mut requested = Requested::default();
    let mut before_any_chart = Vec::new();
    for option in options.iter().cloned() {
        match option {
            InstallOption::Manifest(path) => requested.steps.push(SetupStep::Manifest(path)),
            InstallOption::Chart(reference) => {
                let mut chart = Chart { reference, ..Chart::default() };
                before_any_chart.iter().cloned().try_for_each(|option| apply(&mut chart, option))?;
                requested.steps.push(SetupStep::Chart(chart));
            }
            InstallOption::Namespace(name) => match requested.steps.last_mut() {
                Some(SetupStep::Chart(chart)) => set_once(&mut chart.namespace, name, "--namespace")?,
                _ => set_once(&mut requested.namespace, name, "--namespace")?,
            },
            InstallOption::OfChart(option) => match charts(&mut requested.steps).next_back() {
                Some(chart) => apply(chart, option)?,
                None => before_any_chart.push(option),
            },
        }
    }
    if !before_any_chart.is_empty() && charts(&mut requested.steps).count() != 1 {
        return Err(OpError::usage("an option of a chart, such as --values, comes before the first --chart")
            .hint("put each option after the --chart that it belongs to"));
    }
    name_releases(&mut requested.steps, drill_name);
    Ok(requested)
}

fn charts(steps: &mut [SetupStep]) -> impl DoubleEndedIterator<Item = &mut Chart> {
    steps.iter_mut().filter_map(|step| if let SetupStep::Chart(chart) = step { Some(chart) } else { None })
}

fn apply(chart: &mut Chart, option: ChartOption) -> Result<(), OpError> {
    match option {
        ChartOption::Version(version) => set_once(&mut chart.version, version, "--version")?,
        ChartOption::Repo(repo) => set_once(&mut chart.repo, repo, "--repo")?,
        ChartOption::PlainHttp => chart.plain_http = true,
        ChartOption::Release(release) if chart.release.is_empty() => chart.release = release,
        ChartOption::Release(_) => return Err(repeated("--release")),
        ChartOption::Values(file) => chart.values.push(file),
        ChartOption::Set(assignment) => chart.set.push(assignment),
        ChartOption::SetString(assignment) => chart.set_string.push(assignment),
    }
    Ok(())
}

fn set_once(field: &mut Option<String>, value: String, option: &str) -> Result<(), OpError> {
    field.replace(value).map_or(Ok(()), |_| Err(repeated(option)))
}

fn repeated(option: &str) -> OpError {
    OpError::usage(format!("{option} is given twice")).hint("put each option after the --chart that it belongs to")
}

/// Operators come first, so the last chart is the one whose Service the URL names.
fn name_releases(steps: &mut [SetupStep], drill_name: &str) {
    let mut taken = vec![drill_name.to_owned()];
    for (charts_after_it, chart) in charts(steps).rev().enumerate().filter(|(_, chart)| chart.release.is_empty()) {
        let own_name = own_name(&chart.reference);
        chart.release = match charts_after_it {
            0 => drill_name.to_owned(),
            _ if own_name.is_empty() || taken.contains(&own_name) => format!("{drill_name}-{charts_after_it}"),
            _ => own_name,
        };
        taken.push(chart.release.clone());
    }
}

/// The name of a chart, as a release may have it. A remote chart is not downloaded yet, so its address must tell.
fn own_name(reference: &str) -> String {
    as_name(&declared_name(Path::new(reference)).unwrap_or_else(|| name_in_address(reference).to_owned()))
}

/// Returns `NAME` for an address that ends in `NAME`, `NAME:TAG`, `NAME@DIGEST` or `NAME-VERSION.tgz`.
fn name_in_address(address: &str) -> &str {
    let last = address.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let name = last.split([':', '@', '?']).next().unwrap_or_default();
    let Some(stem) = name.strip_suffix(".tgz") else { return name };
    // The first dot of an archive's name is in its version, which begins after the last hyphen before that.
    let versioned = stem.split_once('.').and_then(|(start, _)| start.rsplit_once('-'));
    versioned.map_or(stem, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::ChartOption::{Set, Version};
    use super::InstallOption::{Manifest, Namespace, OfChart};
    use super::*;

    fn chart_option(reference: &str) -> InstallOption {
        InstallOption::Chart(reference.to_owned())
    }

    fn chart(reference: &str, release: &str) -> Chart {
        Chart { reference: reference.to_owned(), release: release.to_owned(), ..Chart::default() }
    }

    #[test]
    fn steps_keep_their_order_and_each_option_belongs_to_the_chart_before_it() {
        let options = [
            chart_option("oci://registry/operator"),
            Namespace("ops".into()),
            Manifest("secret.yaml".into()),
            OfChart(Version("1.0.0".into())),
            chart_option("./store"),
            OfChart(Set("a=b".into())),
        ];
        let operator = Chart {
            namespace: Some("ops".into()),
            version: Some("1.0.0".into()),
            ..chart("oci://registry/operator", "operator")
        };
        let store = Chart { set: vec!["a=b".into()], ..chart("./store", "db") };
        let steps = vec![SetupStep::Chart(operator), SetupStep::Manifest("secret.yaml".into()), SetupStep::Chart(store)];
        assert_eq!(group(&options, "db").expect("valid"), Requested { steps, namespace: None });
    }

    #[test]
    fn a_namespace_that_follows_no_chart_is_that_of_the_application() {
        let namespace = || Namespace("shop".into());
        for options in [vec![namespace(), chart_option(".")], vec![chart_option("."), Manifest("a".into()), namespace()]] {
            assert_eq!(group(&options, "db").expect("valid").namespace.as_deref(), Some("shop"));
        }
    }

    #[test]
    fn an_option_may_come_before_its_chart_only_if_there_is_one_chart() {
        let early = || OfChart(Set("a=b".into()));
        let expected = SetupStep::Chart(Chart { set: vec!["a=b".into()], ..chart(".", "db") });
        assert_eq!(group(&[early(), chart_option(".")], "db").expect("valid").steps, [expected]);
        assert!(group(&[early(), chart_option("a"), chart_option("b")], "db").is_err());
        assert!(group(&[early()], "db").is_err());
    }

    #[test]
    fn a_chart_has_only_one_version() {
        let version = || OfChart(Version("1.0.0".into()));
        assert!(group(&[chart_option("a/b"), version(), version()], "db").expect_err("twice").message.contains("--version"));
    }

    #[test]
    fn an_earlier_chart_does_not_take_the_name_of_the_drill() {
        let steps = group(&[chart_option("repo/db"), chart_option(".")], "db").expect("valid").steps;
        assert_eq!(steps, [SetupStep::Chart(chart("repo/db", "db-1")), SetupStep::Chart(chart(".", "db"))]);
    }

    #[test]
    fn an_earlier_release_has_the_name_of_its_chart_without_a_version() {
        let (_directory, root) = ktcw_application::setup::samples::tree(&[]);
        let archive = root.join("download.tgz");
        ktcw_application::setup::samples::write_archive(&archive, "name: my-store");
        let remote = ["repo/my-store", "https://charts/my-store-1.2.3-rc.1.tgz", "oci://registry:5000/my-store:v1.2.3"];
        for reference in remote.into_iter().chain(archive.to_str()) {
            let steps = group(&[chart_option(reference), chart_option(".")], "db").expect("valid").steps;
            assert_eq!(steps[0], SetupStep::Chart(chart(reference, "my-store")));
        }
    }
}
