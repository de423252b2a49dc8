//! Reads a file with a chart's values, to find its passwords. Only Helm decides whether the file is valid.

use crate::user_program::user_program;
use crate::yaml_errors::without_quotes;
use ktcw_engine::error::{AnyError, OpError};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::passwords;
use ktcw_model::input_file;
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const MAX_BYTES: u64 = 64 << 20;

/// The files of a chart whose only output is a line with [`MARKER`] and its values as JSON.
const ECHO_CHART: [(&str, &str); 2] =
    [("Chart.yaml", "{apiVersion: v2, name: echo, version: 1.0.0}"), ("templates/echo.yaml", "values: {{ toJson .Values }}")];
const MARKER: &str = "values: ";

/// The passwords in the files that the charts' `values` name, and in the `values.yaml` of charts in directories.
///
/// # Errors
/// `Kind::Usage` if a file is missing, or Helm refuses it.
pub(crate) fn passwords_in_values_files(drill: &Drill) -> Result<Vec<Vec<u8>>, OpError> {
    let named = drill.charts().flat_map(|chart| &chart.values).map(|file| drill.directory().join(file));
    let defaults = drill.charts().filter_map(|chart| Some(drill.directory().join(chart.local_path()?).join("values.yaml")));
    let files: Vec<PathBuf> = named.chain(defaults.filter(|file| file.is_file())).collect();
    let mut found = Vec::new();
    for file in files {
        found.extend(passwords::in_values("", &read(&file, user_program("helm").into_std())?));
    }
    Ok(found)
}

/// Helm accepts more than our parser does. It reads such a file for us, so that no password in it is missed.
fn read(file: &Path, helm: Command) -> Result<Value, OpError> {
    parse(file).map_or_else(|| read_with_helm(file, helm), Ok)
}

fn parse(file: &Path) -> Option<Value> {
    let options = serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        budget: None,
    };
    let text = input_file::read_text(file, MAX_BYTES).ok()?;
    let documents: Vec<Value> = serde_saphyr::from_multiple_with_options(&text, options).ok()?;
    documents.iter().all(|document| document.is_object() || document.is_null()).then_some(Value::Array(documents))
}

fn read_with_helm(file: &Path, helm: Command) -> Result<Value, OpError> {
    let output = echo_values(file, helm).map_err(|error| unusable(file, error))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let why = errors.rsplit("failed to parse -: ").next().unwrap_or_default();
        return Err(unusable(file, format!("Helm cannot read it: {}", without_quotes(why)))
            .hint("correct its YAML, which needs lines such as KEY: VALUE"));
    }
    let printed = String::from_utf8_lossy(&output.stdout);
    let values = printed.lines().find_map(|line| serde_json::from_str(line.strip_prefix(MARKER)?).ok());
    values.ok_or_else(|| unusable(file, "Helm has not printed its values"))
}

/// Renders [`ECHO_CHART`] with the file. This needs no cluster.
fn echo_values(file: &Path, mut helm: Command) -> io::Result<Output> {
    let chart = tempfile::tempdir()?;
    std::fs::create_dir(chart.path().join("templates"))?;
    for (name, text) in ECHO_CHART {
        std::fs::write(chart.path().join(name), text)?;
    }
    helm.arg("template").arg(chart.path()).arg("--values=-").stdin(input_file::open(file)?).output()
}

fn unusable(file: &Path, why: impl Into<AnyError>) -> OpError {
    OpError::usage(why).context(format!("setup: {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The passwords in a file with this content, if a shell script stands in for Helm.
    fn passwords_with(content: &[u8], script: &str) -> Result<Vec<Vec<u8>>, String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, content).expect("written");
        let mut helm = Command::new("sh");
        helm.args(["-ec", script, "helm"]);
        read(file.path(), helm).map(|values| passwords::in_values("", &values)).map_err(|error| error.text())
    }

    #[test]
    fn ordinary_yaml_needs_no_helm() {
        for text in ["password: old\n80: http\npassword: sesame\nid: 81e7354", "a: 1\r\n---\r\npassword: sesame\r\n"] {
            assert_eq!(passwords_with(text.as_bytes(), "exit 1"), Ok(vec![b"sesame".to_vec()]), "{text}");
        }
        assert_eq!(passwords_with(b"# nothing", "exit 1"), Ok(Vec::new()));
    }

    #[test]
    fn helm_reads_what_we_cannot() {
        let utf16: Vec<u8> = "\u{feff}{\"password\": \"sesame\"}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let helm = r#"test -f "$2/Chart.yaml"; echo "---"; echo "values: $(iconv -f utf-16 -t utf-8)""#;
        assert_eq!(passwords_with(&utf16, helm), Ok(vec![b"sesame".to_vec()]));
    }

    #[test]
    fn a_refusal_of_helm_is_reported_without_the_password() {
        let helm = "echo \"Error: failed to parse -: yaml: unknown anchor 'sesame' referenced\" >&2; exit 1";
        let error = passwords_with(b"password: *sesame", helm).expect_err("refused");
        assert!(error.contains("Helm cannot read it: yaml: unknown anchor") && !error.contains("sesame"), "{error}");
    }
}
