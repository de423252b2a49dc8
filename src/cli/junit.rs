//! Writes results as JUnit XML, which CI systems display.

use askama::Template;
use ktcw_engine::OpError;
use ktcw_engine::error::Kind;
use ktcw_engine::output_file::OutputKind;
use ktcw_judge::verdict::DrillOutcome;
use std::collections::BTreeMap;
use std::path::Path;

/// One `testcase` element.
pub(crate) struct Case {
    pub name: String,
    /// Why the case has not passed, or `None` if it has.
    pub problem: Option<Problem>,
    pub details: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Problem {
    Failure,
    /// There is no verdict.
    Error,
    Skipped,
}

impl Case {
    pub(crate) fn of_run(name: &str, result: DrillOutcome, details: String) -> Case {
        let problem = match result {
            DrillOutcome::Pass => None,
            DrillOutcome::Fail => Some(Problem::Failure),
            DrillOutcome::Invalid => Some(Problem::Error),
        };
        Case { name: name.to_owned(), problem, details }
    }

    fn element(&self) -> Option<&'static str> {
        self.problem.map(|problem| match problem {
            Problem::Failure => "failure",
            Problem::Error => "error",
            Problem::Skipped => "skipped",
        })
    }
}

impl From<&OpError> for Case {
    fn from(error: &OpError) -> Case {
        // The further lines of a mistake in a drill file quote that file, whose commands may hold passwords.
        let lines = if error.kind == Kind::Usage { 1 } else { usize::MAX };
        let details = error.text().lines().take(lines).collect::<Vec<_>>().join("\n");
        Case { name: "command".to_owned(), problem: Some(Problem::Error), details }
    }
}

#[derive(Template)]
#[template(
    ext = "xml",
    source = r#"<?xml version="1.0" encoding="UTF-8"?>
<testsuites>
<testsuite name="{{ name }}" tests="{{ cases.len() }}"
  failures="{{ self.count("failure") }}" errors="{{ self.count("error") }}" skipped="{{ self.count("skipped") }}">
{%- for case in cases %}
  <testcase classname="{{ name }}" name="{{ case.name }}">
  {%- if let Some(element) = case.element() -%}
    <{{ element }} message="{{ case.details.lines().next().unwrap_or_default() }}">{{ case.details }}</{{ element }}>
  {%- else -%}
    <system-out>{{ case.details }}</system-out>
  {%- endif -%}
  </testcase>
{%- endfor %}
</testsuite>
</testsuites>"#
)]
struct Suite<'a> {
    name: &'a str,
    cases: Vec<Case>,
}

impl Suite<'_> {
    fn count(&self, element: &str) -> usize {
        self.cases.iter().filter(|case| case.element() == Some(element)).count()
    }

    fn write(mut self, path: &Path) -> Result<(), OpError> {
        // CI systems merge cases of the same name.
        let mut seen = BTreeMap::new();
        for case in &mut self.cases {
            let nth = seen.entry(case.name.clone()).and_modify(|nth| *nth += 1).or_insert(1);
            if *nth > 1 {
                case.name += &format!(" ({nth})");
            }
        }
        let mut xml = self.render().map_err(OpError::failed)?;
        // XML 1.0 cannot contain these characters, not even escaped.
        xml.retain(|c| c == '\n' || !(c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}')));
        std::fs::create_dir_all(path.with_file_name(""))
            .and_then(|()| std::fs::write(path, xml + "\n"))
            .map_err(|error| OpError::usage(error).context(format!("--junit {}", path.display())))
    }
}

/// Runs a command, and writes the cases that it collects, and its error, to `path`. The caller must have checked the command's
/// other arguments, because one that is missing may have become `path`.
pub(crate) async fn record(
    path: Option<&Path>,
    name: &str,
    command: impl AsyncFnOnce(&mut Vec<Case>) -> Result<u8, OpError>,
) -> Result<u8, OpError> {
    path.map_or(Ok(()), |path| OutputKind::Junit.check(path))?;
    let write = |cases| path.map_or(Ok(()), |path| Suite { name, cases }.write(path));
    // This finds a wrong path at once, and a killed command leaves no older success behind.
    write(vec![Case::from(&OpError::failed("the command did not finish"))])?;
    let mut cases = Vec::new();
    let result = command(&mut cases).await;
    cases.extend(result.as_ref().err().map(Case::from));
    write(cases).and(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn verdicts_and_the_final_error_become_well_formed_cases() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let query = |path: &str| {
            let output =
                std::process::Command::new("xmllint").args(["--xpath", path]).arg(file.path()).output().expect("xmllint runs");
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        };
        let command = async |cases: &mut Vec<Case>| {
            assert_eq!(query("count(//error)"), "1", "until the command has finished");
            cases.extend(
                [DrillOutcome::Pass, DrillOutcome::Fail, DrillOutcome::Invalid]
                    .map(|result| Case::of_run("web", result, "a < \"b\"\u{1b}\nlog".to_owned())),
            );
            Err(OpError::failed("interrupted"))
        };
        assert!(record(Some(file.path()), "drill", command).await.is_err());
        assert_eq!(query("concat(//@tests, //@failures, //@errors)"), "412");
        assert_eq!(query("string(//testcase[@name='web (2)']/failure/@message)"), "a < \"b\"");
    }
}
