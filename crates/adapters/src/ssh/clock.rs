//! Reads and corrects the clocks of nodes relative to the local clock.
//! A VM that has just booted can be off by seconds, because it sets its clock from an RTC with a resolution of one second.

use super::{Guest, GuestError, Tunnel};
use jiff::Timestamp;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The local clock, passed in so that tests can replace it.
pub type Clock<'a> = &'a (dyn Fn() -> Timestamp + Send + Sync);

/// A bash command that prints the time as `<seconds>.<nanoseconds>` since the epoch, without starting a process.
pub const TIME_COMMAND: &str = "echo ${EPOCHREALTIME}000";

/// The output of `shift_command` on success.
const MOVED: &str = "moved";

/// Smaller offsets, in seconds, are not corrected. A dilated clock is up to half a step ahead or behind.
pub fn tolerance_s() -> f64 {
    0.05 + cluster_time::dilation().wall_clock_step_s() / 2.0
}
/// If half the round trip is shorter than this, in seconds, the measurement is not repeated.
pub const SHORT_ROUND_TRIP_S: f64 = 0.25;

/// After a long round trip the first correction is imprecise, so a second one is allowed.
const MAX_CORRECTIONS: u32 = 2;
/// How often a clock is read at most, in search of a short round trip.
const MAX_MEASUREMENTS: u32 = 3;
/// No more than this is read of a node's answer.
const MAX_ANSWER_BYTES: usize = 200;

/// The offset of a node's clock from the local clock.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ClockOffset {
    /// The offset in seconds. It is positive if the node's clock is ahead.
    pub ahead_s: f64,
    /// Half the round trip in seconds. The true offset is within `ahead_s ± uncertain_s`.
    pub uncertain_s: f64,
}

/// The result of a clock correction.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Corrected {
    /// The total correction in seconds. It is positive if the clock was behind.
    pub moved_s: f64,
    /// The offset after the correction.
    pub seen: ClockOffset,
}

/// Reads a node's clock. The inner error describes an invalid answer.
///
/// # Errors
/// `Connect` or `HostKey` if no shell opens, `Lost` if it closes, and `Deadline` if it does not answer. `deadline` is in cluster time,
/// and applies once to opening the shell and once to the work in it.
pub async fn read(
    guest: &dyn Guest,
    node: &NodeName,
    clock: Clock<'_>,
    deadline: Duration,
) -> Result<Result<ClockOffset, String>, GuestError> {
    with_shell(guest, node, deadline, async |shell| read_from_shell(shell, clock).await).await
}

/// Sets a node's clock to the local time, if its offset is larger than the uncertainty of the measurement plus `tolerance_s()`. The
/// inner error describes an invalid answer, or why the node's clock could not be set.
///
/// # Errors
/// The errors of [`read`]. After `Lost` or `Deadline`, the clock may have changed.
pub async fn correct(
    guest: &dyn Guest,
    node: &NodeName,
    clock: Clock<'_>,
    deadline: Duration,
) -> Result<Result<Corrected, String>, GuestError> {
    with_shell(guest, node, deadline, async |shell| correct_from_shell(shell, clock).await).await
}

/// Moves a node's clock forward by `by_s` seconds, or back if negative. The inner error is the reason why it could not be set.
///
/// # Errors
/// The errors of [`read`]. After `Lost` or `Deadline`, the clock may have moved, so a retry could move it twice.
pub async fn shift(guest: &dyn Guest, node: &NodeName, by_s: f64, deadline: Duration) -> Result<Result<(), String>, GuestError> {
    with_shell(guest, node, deadline, async |shell| shift_by(shell, by_s).await).await
}

/// Runs `work` with a shell on the node. `deadline` applies to opening the shell and to `work`, each.
async fn with_shell<T>(
    guest: &dyn Guest,
    node: &NodeName,
    deadline: Duration,
    work: impl AsyncFnOnce(&mut Tunnel) -> io::Result<T>,
) -> Result<T, GuestError> {
    let command = TIME_COMMAND.to_owned();
    let mut shell = guest.shell(node, deadline).await?;
    match cluster_time::timeout(deadline, work(&mut shell)).await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(error)) => Err(GuestError::Lost { node: node.clone(), command, reason: error.to_string() }),
        Err(_) => Err(GuestError::Deadline { node: node.clone(), command, after: deadline }),
    }
}

/// Measures and moves the clock in turns, until the offset is within the tolerance or `MAX_CORRECTIONS` are made.
async fn correct_from_shell(
    shell: &mut (impl AsyncRead + AsyncWrite + Unpin),
    clock: Clock<'_>,
) -> io::Result<Result<Corrected, String>> {
    let mut moved_s = 0.0;
    let mut corrections = 0;
    loop {
        let seen = match read_from_shell(shell, clock).await? {
            Ok(seen) => seen,
            Err(reason) => return Ok(Err(reason)),
        };
        if corrections == MAX_CORRECTIONS || seen.ahead_s.abs() <= seen.uncertain_s + tolerance_s() {
            return Ok(Ok(Corrected { moved_s, seen }));
        }
        if let Err(reason) = shift_by(shell, -seen.ahead_s).await? {
            return Ok(Err(reason));
        }
        moved_s -= seen.ahead_s;
        corrections += 1;
    }
}

async fn shift_by(shell: &mut (impl AsyncRead + AsyncWrite + Unpin), by_s: f64) -> io::Result<Result<(), String>> {
    let answer = request(shell, &shift_command(by_s)).await?;
    Ok(if answer.trim() == MOVED { Ok(()) } else { Err(format!("could not set its clock: {}", one_line(&answer))) })
}

/// Reads the clock of the node that the shell runs on. After a long round trip it measures again, up to three times in total, and
/// returns the measurement with the shortest one.
///
/// # Errors
/// The outer error if the shell closes, the inner one if its answer is invalid. Both are ignored once a measurement has succeeded. There
/// is no timeout.
pub async fn read_from_shell(
    shell: &mut (impl AsyncRead + AsyncWrite + Unpin),
    clock: Clock<'_>,
) -> io::Result<Result<ClockOffset, String>> {
    let mut best: Option<ClockOffset> = None;
    for _ in 0..MAX_MEASUREMENTS {
        let before = clock();
        let seen = match request(shell, TIME_COMMAND).await.map(|answer| compare(before, &answer, clock())) {
            Ok(Ok(seen)) => seen,
            _ if best.is_some() => break,
            Ok(Err(reason)) => return Ok(Err(reason)),
            Err(error) => return Err(error),
        };
        let shortest = best.filter(|best| best.uncertain_s <= seen.uncertain_s).unwrap_or(seen);
        best = Some(shortest);
        if shortest.uncertain_s < SHORT_ROUND_TRIP_S {
            break;
        }
    }
    Ok(best.ok_or_else(|| "the clock was not read".to_owned()))
}

/// Sends a command to a shell opened with `Guest::shell`, and returns the line that it prints.
async fn request(shell: &mut (impl AsyncRead + AsyncWrite + Unpin), command: &str) -> io::Result<String> {
    shell.write_all(format!("{command}\0").as_bytes()).await?;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\n") && answer.len() < MAX_ANSWER_BYTES {
        answer.push(shell.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// Returns a command that changes the clock by `by_s` seconds. The change is relative, so network latency does not matter. It prints
/// `MOVED`, or the error message.
pub fn shift_command(by_s: f64) -> String {
    format!("date -us '{by_s:+.6} seconds' 2>&1 >/dev/null && echo {MOVED}")
}

/// The seconds in a `shift_command`, for fake nodes.
pub fn parse_shift_command(line: &str) -> Option<f64> {
    line.strip_prefix("date -us '")?.split(' ').next()?.parse().ok()
}

/// Computes the offset from the node's `answer` to `TIME_COMMAND` and the local time before and after the request.
///
/// # Errors
/// A message that quotes `answer`, unless it consists of seconds, a dot and exactly nine digits.
pub fn compare(before: Timestamp, answer: &str, after: Timestamp) -> Result<ClockOffset, String> {
    let Some(guest) = parse_nanoseconds(answer.trim()) else {
        return Err(format!("invalid time {:?}", answer.trim().chars().take(120).collect::<String>()));
    };
    let before = before.as_nanosecond();
    let after = after.as_nanosecond();
    #[expect(clippy::cast_precision_loss, reason = "a difference of two clocks, shown with milliseconds")]
    let seconds = |nanos: i128| nanos as f64 / 1e9;
    Ok(ClockOffset { ahead_s: seconds(2 * guest - before - after) / 2.0, uncertain_s: seconds(after - before).max(0.0) / 2.0 })
}

/// Parses `SECONDS.NANOSECONDS`, with exactly nine digits after the dot.
fn parse_nanoseconds(text: &str) -> Option<i128> {
    let (seconds, nanos) = text.split_once('.')?;
    if nanos.len() != 9 || !nanos.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    // A node may send any number. Any i64 of seconds, converted to nanoseconds, fits into i128.
    let seconds = i128::from(seconds.parse::<i64>().ok()?);
    Some(seconds * 1_000_000_000 + nanos.parse::<i128>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_millisecond(1_795_386_804_000 + ms).expect("a time")
    }

    #[test]
    fn the_uncertainty_of_an_offset_is_half_the_round_trip() {
        let seen = compare(at(0), "1795386804.700000000\n", at(400)).expect("a time");
        assert!((seen.ahead_s - 0.5).abs() < 1e-6 && (seen.uncertain_s - 0.2).abs() < 1e-6, "{seen:?}");
        let seen = compare(at(0), "1795386803.000000000", at(0)).expect("a time");
        assert!((seen.ahead_s + 1.0).abs() < 1e-6, "{seen:?}");
    }

    #[test]
    fn the_most_distant_times_do_not_overflow() {
        let least = format!("{}.000000000", i64::MIN);
        let most = format!("{}.999999999", i64::MAX);
        for far in [least, most] {
            let seen = compare(at(0), &far, at(400)).expect("a valid time");
            assert!(seen.ahead_s.abs() > 9.2e18, "{seen:?}");
        }
    }

    #[test]
    fn a_malformed_time_is_rejected() {
        let beyond = format!("{}.000000000", i128::MAX);
        for bad in [
            "",
            "1795386804",
            "1795386804.7",
            "x.000000000",
            "1795386804.00000000x",
            "1795386804.-00000001",
            &beyond,
            "-bash: echo: write error",
        ] {
            assert!(compare(at(0), bad, at(0)).is_err(), "{bad:?}");
        }
    }

    /// Replaces `-s` by `-d`, which prints the time instead of setting it.
    #[test]
    fn the_shift_command_changes_the_clock_relative_to_its_current_time() {
        let run = |line: &str| {
            let output = std::process::Command::new("bash").args(["-c", line]).output().expect("bash");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        let dry = |by_s| {
            let line = shift_command(by_s).replace("-us", "+%s.%N -ud");
            assert_eq!(run(&line), "moved\n", "{line}");
            run(&line.replace(" 2>&1 >/dev/null && echo moved", ""))
        };
        for by_s in [-0.25, 604_800.5] {
            let now = Timestamp::now();
            let seen = compare(now, &dry(by_s), now).expect("a time");
            assert!((seen.ahead_s - by_s).abs() < 30.0 && seen.ahead_s > by_s, "{seen:?}");
        }
        assert!(run(&shift_command(f64::INFINITY)).starts_with("date: invalid date"));
    }
}
