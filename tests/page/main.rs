//! Serves simulated clusters, and runs the tests of the page on them. Arguments replace those for Node.js.

use ktcw_judge::history::samples;
use ktcw_judge::report::Report;
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use tokio::process::Command;

#[tokio::main]
async fn main() -> Result<ExitCode, Box<dyn Error>> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/page");
    let reports = tempfile::tempdir()?;
    std::fs::write(reports.path().join("power-cut-20270101-120000.json"), Report::new(samples::power_cut()).to_json()?)?;
    let pages = ktcw_ui::samples::serve_all(&here.join("fake-program.sh"), reports.path());

    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.is_empty() {
        arguments = ["--test", "--test-concurrency=1", "guards.mjs", "states.mjs"].map(str::to_owned).into();
    }
    let mut node = Command::new(here.join("node.sh"));
    let status = node.args(arguments).env("KTCW_PAGES", serde_json::to_string(&pages)?).status().await?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
