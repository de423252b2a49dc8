//! `ktcw-vm tour`: explains each step, runs its command when the user presses Enter, and says what to look for.
//! With --yes it runs all steps without waiting, and stops at the first one with unexpected output.

use crate::cli::args::{Format, Global, Tour};
use crate::cli::wrapping::paragraph;
use crate::cli::{exit, render};
use ktcw_engine::cluster::isolation::Isolate as _;
use ktcw_engine::{OpError, Reason};
use ktcw_lab::tour::{Guide, TourProgress, TourStep, begin, kept, steps};
use ktcw_model::cluster_time;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::ChildStdout;

/// How much of a command's output is shown and searched for the expected text.
const MAX_OUTPUT: usize = 4 << 20;

/// The exit code with which the program `timeout` reports that the time ran out.
const TIMED_OUT: i32 = 124;

/// Runs the tour from the requested or the remembered step, and remembers the next step after each one.
/// With `--yes`, it neither reads nor saves that progress, and the first unexpected result is an error.
pub(crate) async fn run(global: &Global, args: &Tour) -> Result<u8, OpError> {
    let steps = steps().map_err(OpError::failed)?;
    if args.list {
        return list(global, &steps);
    }
    let count = u16::try_from(steps.len()).unwrap_or(u16::MAX);
    if !global.yes && !std::io::stdin().is_terminal() {
        return Err(OpError::usage("standard input is not a terminal")
            .reason(Reason::NeedsTerminal)
            .hint("to run all steps without waiting: ktcw-vm tour --yes"));
    }
    let env = global.env()?;
    let guide = Guide::open(&env)?;
    let cluster = &env.cluster;
    // With --yes, start at the first step unless --step names another.
    let place: Option<TourProgress> = if global.yes { None } else { guide.place()? };
    let Some(first) = begin(args.step, place, count).map_err(OpError::usage)? else {
        render::print_line(&format!("you have finished the tour; to start again: ktcw-vm tour --step 1 -c {cluster}"));
        return Ok(exit::OK);
    };
    let save_place = |next| kept(next, global.yes).map_or(Ok(()), |place| guide.keep(place));
    let (members, workers) = guide.size();
    for (number, step) in (1_u16..).zip(&steps).filter(|(number, _)| *number >= first) {
        render::print_line(&format!("\n[{number}/{count}] {}: {}\n\n{}\n", step.part, step.title, paragraph(&step.say)));
        if let Some(missing) = step.missing(members, workers) {
            render::print_line(&format!("skipped: {missing}"));
            save_place(number + 1)?;
            continue;
        }
        let command = step.command(&guide.words);
        for line in command.trim().lines() {
            let continues_a_command = line.starts_with(' ') || line == "done";
            render::print_line(&format!("  {} {line}", if continues_a_command { ' ' } else { '$' }));
        }
        let answer = if global.yes { Answer::Run } else { ask()? };
        match answer {
            Answer::Run => {}
            Answer::Skip => {
                save_place(number + 1)?;
                continue;
            }
            Answer::Quit => {
                save_place(number)?;
                render::print_line(&format!("to continue from here: ktcw-vm tour -c {cluster}"));
                return Ok(exit::OK);
            }
        }
        render::print_line("");
        let problem = run_command(&command, step, &guide.environment).await?;
        match problem {
            None => render::print_line(&format!("\n{}", paragraph(&format!("result: {}", step.look)))),
            Some(problem) if global.yes => {
                save_place(number)?;
                return Err(OpError::failed(format!("step {number} ({}): {problem}", step.title))
                    .hint(format!("ktcw-vm verify -c {cluster}")));
            }
            Some(problem) => {
                render::print_line(&format!("\nunexpected result: {problem}; for details: ktcw-vm verify -c {cluster}"))
            }
        }
        save_place(number + 1)?;
    }
    render::print_line("\nend of the tour");
    Ok(exit::OK)
}

fn list(global: &Global, steps: &[TourStep]) -> Result<u8, OpError> {
    if global.format == Format::Json {
        render::print_pretty_json(steps)?;
        return Ok(exit::OK);
    }
    let mut table = render::table(["step", "topic", "title"]);
    for (number, step) in (1..).zip(steps) {
        table.add_row([number.to_string(), step.part.clone(), step.title.clone()]);
    }
    render::print_line(&table.to_string());
    Ok(exit::OK)
}

enum Answer {
    Run,
    Skip,
    Quit,
}

/// Waits for the user. End of input quits.
fn ask() -> Result<Answer, OpError> {
    render::status("\nEnter: run it, s: skip it, q: quit");
    let mut answer = String::new();
    if std::io::stdin().read_line(&mut answer).map_err(OpError::failed)? == 0 {
        return Ok(Answer::Quit);
    }
    Ok(match answer.trim() {
        "q" => Answer::Quit,
        "s" => Answer::Skip,
        _ => Answer::Run,
    })
}

/// Runs a command and prints its output as it arrives. Returns what was wrong, if anything.
async fn run_command(command: &str, step: &TourStep, environment: &[(OsString, OsString)]) -> Result<Option<String>, OpError> {
    let seconds = cluster_time::to_host(Duration::from_secs(step.seconds.into())).as_secs();
    let mut child = tokio::process::Command::new("timeout")
        .args(["-k", "2", &seconds.to_string(), "bash", "-c", command])
        .isolate(environment)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| OpError::failed(error).context("bash"))?;
    let mut output = Vec::new();
    // A process that the command has left behind may keep the output open after `timeout` has ended.
    let within = Duration::from_secs(u64::from(step.seconds) + 10);
    let is_late = cluster_time::timeout(within, echo(child.stdout.take(), &mut output)).await.is_err();
    let ended = cluster_time::timeout(Duration::from_secs(10), child.wait()).await;
    let code = ended.ok().and_then(Result::ok).and_then(|status| status.code());
    let shown = String::from_utf8_lossy(&output);
    if !shown.is_empty() && !shown.ends_with('\n') {
        render::print_line("");
    }
    if is_late || code == Some(TIMED_OUT) {
        return Ok(Some(format!("the command did not finish within {seconds} s")));
    }
    Ok(match code {
        Some(0) if shown.contains(&step.shows) => None,
        Some(0) => Some(format!("the output does not contain {:?}", step.shows)),
        Some(code) => Some(format!("the command failed with exit code {code}")),
        None => Some("the command was killed by a signal".to_owned()),
    })
}

/// Prints a command's output line by line, and collects it in `output`.
async fn echo(stdout: Option<ChildStdout>, output: &mut Vec<u8>) {
    let Some(stdout) = stdout else { return };
    let mut lines = BufReader::new(stdout.take(MAX_OUTPUT as u64));
    let mut line = Vec::new();
    while lines.read_until(b'\n', &mut line).await.is_ok_and(|read| read > 0) {
        render::print(&String::from_utf8_lossy(&line));
        output.append(&mut line);
    }
}
