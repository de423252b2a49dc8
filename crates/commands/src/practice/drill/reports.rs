//! Finds and reads saved drill reports. A report can be read without its cluster.

use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::output_file::OutputKind;
use ktcw_judge::report::{MAX_REPORT_BYTES, Report, html};
use ktcw_state::{ClusterDir, files};
use std::path::{Path, PathBuf};

/// How many runs a hint names.
const LISTED_RUNS: usize = 8;

/// Reads a report. `run` is the path of its file, the name of its run, or `last`.
///
/// # Errors
/// `Kind::Usage` if the named file cannot be read, or the cluster or the run does not exist. `Kind::Failed` if a saved report cannot be
/// read, or the content is not a valid report.
pub fn load(env: &Env, run: &str) -> Result<Report, OpError> {
    let path = if is_file(run) { PathBuf::from(run) } else { saved(&reports(env)?, run)? };
    let what = path.display().to_string();
    let text = ktcw_model::input_file::read_text(&path, MAX_REPORT_BYTES).map_err(|error| {
        // A wrong file name is a usage error.
        let kind = if is_file(run) { Kind::Usage } else { Kind::Failed };
        OpError::new(kind, error).context(&what)
    })?;
    // A report that was copied elsewhere has no logs.
    let logs = ktcw_model::input_file::read_text(&path.with_extension("log"), MAX_REPORT_BYTES).unwrap_or_default();
    Ok(Report::from_json(&what, &text).map_err(OpError::failed)?.with_logs(&logs))
}

/// Writes a report as HTML, next to its file or into the cluster's reports. Returns the path.
///
/// # Errors
/// `Kind::Failed` if the page cannot be rendered or written. `Reason::NotFound` if `run` is no file and the cluster does not exist.
/// `Reason::AlreadyExists` if another file has the page's name.
pub fn write_page(env: &Env, run: &str, report: &Report) -> Result<PathBuf, OpError> {
    let name = &report.record.run;
    let page = html(report).map_err(OpError::failed)?;
    if !is_file(run) {
        let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
        return Ok(dir.save_report(&format!("{name}.html"), page.as_bytes())?);
    }
    let file = std::fs::canonicalize(run).map_err(|error| OpError::failed(error).context(run))?;
    let path = file.with_extension("html");
    OutputKind::Page.check(&path)?;
    files::write_atomic(&path, page.as_bytes(), files::SECRET).map_err(OpError::failed)?;
    Ok(path)
}

/// A hint that names the last eight runs, or suggests a drill if there are none.
///
/// # Errors
/// `Reason::NotFound` if the cluster does not exist, `Kind::Failed` if its directory cannot be opened.
pub fn latest(env: &Env) -> Result<String, OpError> {
    Ok(listed(&reports(env)?))
}

fn reports(env: &Env) -> Result<PathBuf, OpError> {
    Ok(ClusterDir::open(&env.state_dir, &env.cluster)?.reports())
}

/// Whether `run` is a file name, existing or not, instead of the name of a run.
fn is_file(run: &str) -> bool {
    Path::new(run).is_file() || run.contains('/') || run.ends_with(".json")
}

/// The names of the saved runs in a cluster's directory of reports, the oldest first.
pub fn runs(reports: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(reports).into_iter().flatten().flatten();
    let mut all: Vec<(std::time::SystemTime, String)> = entries
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?.strip_suffix(".json")?.to_owned();
            Some((entry.metadata().ok()?.modified().ok()?, name))
        })
        .collect();
    all.sort();
    all.into_iter().map(|(_, name)| name).collect()
}

/// Finds a report by `last`, the name of a run, the name of a drill (its last run), or the beginning of a name.
fn saved(reports: &Path, run: &str) -> Result<PathBuf, OpError> {
    let all = runs(reports);
    let found = if run == "last" { all.last() } else { best_match(&all, run) };
    let Some(found) = found else {
        let message =
            if run == "last" { "cluster has no drill reports yet".to_owned() } else { format!("there is no run {run}") };
        return Err(OpError::usage(message).hint(listed(reports)));
    };
    Ok(reports.join(format!("{found}.json")))
}

/// The run with this name, or else the newest run of the drill with this name, or else the newest run whose name begins with it.
fn best_match<'a>(oldest_first: &'a [String], wanted: &str) -> Option<&'a String> {
    let exact = oldest_first.iter().rfind(|name| *name == wanted);
    exact
        .or_else(|| oldest_first.iter().rfind(|name| is_run_of(name, wanted)))
        .or_else(|| oldest_first.iter().rfind(|name| name.starts_with(wanted)))
}

/// A common prefix is not enough: `bridge-followers-…` and `bridge-2-…` are runs of other drills than `bridge`.
fn is_run_of(run: &str, drill: &str) -> bool {
    run.strip_prefix(drill).and_then(|rest| rest.strip_prefix('-')).is_some_and(is_timestamp)
}

/// Whether the text is the time in the name of a run: `20260102-030405`.
fn is_timestamp(text: &str) -> bool {
    let digits = |part: &str, count| part.len() == count && part.chars().all(|c| c.is_ascii_digit());
    text.split_once('-').is_some_and(|(day, time)| digits(day, 8) && digits(time, 6))
}

/// A hint that names the latest runs, or suggests a drill if there are none.
fn listed(reports: &Path) -> String {
    let mut all = runs(reports);
    let from = all.len().saturating_sub(LISTED_RUNS);
    let last = all.split_off(from);
    if last.is_empty() { "ktcw-vm drill run leader-kill".to_owned() } else { format!("latest runs: {}", last.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_found_by_name_by_prefix_and_as_the_last() {
        let dir = tempfile::tempdir().expect("dir");
        let none = saved(dir.path(), "last").expect_err("none");
        insta::assert_snapshot!(none.message.replace(&dir.path().display().to_string(), "DIR"));
        for (age, name) in [
            (40, "bridge-20260101-000000"),
            (30, "bridge-20260102-000000"),
            (20, "bridge-followers-20260103-000000"),
            // A user's drill.
            (15, "bridge-2-20260104-000000"),
            (10, "leader-kill-20260101-000000"),
        ] {
            let file = std::fs::File::create(dir.path().join(format!("{name}.json"))).expect("file");
            let then = std::time::SystemTime::now() - std::time::Duration::from_secs(age);
            file.set_modified(then).expect("time");
        }
        std::fs::write(dir.path().join("zzz.html"), "").expect("file");
        let name =
            |run: &str| saved(dir.path(), run).map(|path| path.file_stem().expect("a name").to_string_lossy().into_owned());
        assert_eq!(name("last").expect("one"), "leader-kill-20260101-000000");
        assert_eq!(name("bridge").expect("one"), "bridge-20260102-000000");
        assert_eq!(name("bridge-2").expect("one"), "bridge-2-20260104-000000");
        assert_eq!(name("bridge-f").expect("one"), "bridge-followers-20260103-000000");
        assert_eq!(name("bridge-2026").expect("one"), "bridge-20260102-000000");
        assert_eq!(name("bridge-20260101-000000").expect("one"), "bridge-20260101-000000");
        let error = name("nothing").expect_err("none");
        assert!(error.hint.expect("a hint").contains("leader-kill-20260101-000000"));
    }
}
