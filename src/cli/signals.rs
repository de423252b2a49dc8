//! Handles SIGINT, SIGTERM and SIGHUP. The first signal asks the running operation to stop cleanly. A second one, or one that no
//! operation waits for, ends the process at once.

use super::{exit, render};
use std::sync::{LazyLock, Mutex, PoisonError};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Printed before the process ends at once.
static ABORT_MESSAGE: Mutex<Option<String>> = Mutex::new(None);

/// Sets the message to print if a signal ends the process at once, e.g. what it leaves behind.
pub(crate) fn set_abort_message(message: Option<String>) {
    *ABORT_MESSAGE.lock().unwrap_or_else(PoisonError::into_inner) = message;
}

/// Becomes true at the first signal. A lost SSH connection sends SIGHUP; under `nohup` it stays ignored.
pub(crate) fn interrupted() -> watch::Receiver<bool> {
    // The whole process has one sender, because a command may consist of several operations.
    static SENDER: LazyLock<watch::Sender<bool>> = LazyLock::new(forward_signals);
    SENDER.subscribe()
}

/// Starts a task that sends `true` at each signal. It ends the process at the second signal, or at the first if nobody listens.
fn forward_signals() -> watch::Sender<bool> {
    let shared = watch::Sender::new(false);
    let sender = shared.clone();
    // Install the handlers now: a signal may arrive before the task starts.
    let interrupt = signal(SignalKind::interrupt());
    let terminate = signal(SignalKind::terminate());
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mut hangup = if ignored(&status, HANGUP) { None } else { signal(SignalKind::hangup()).ok() };
    tokio::spawn(async move {
        let Ok(mut interrupt) = interrupt else { return };
        let Ok(mut terminate) = terminate else { return };
        for _ in 0..2 {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {}, () = next_signal(&mut hangup) => {} }
            if sender.send(true).is_err() {
                break;
            }
        }
        if let Some(message) = &*ABORT_MESSAGE.lock().unwrap_or_else(PoisonError::into_inner) {
            render::status(message);
        }
        #[expect(clippy::exit, clippy::disallowed_methods, reason = "a second Ctrl-C ends the process at once")]
        std::process::exit(i32::from(exit::INTERRUPTED));
    });
    shared
}

/// Waits for a signal, or forever if it is not handled.
async fn next_signal(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => {
            signal.recv().await;
        }
        None => std::future::pending().await,
    }
}

/// The number of SIGHUP.
const HANGUP: u32 = 1;

/// Whether a process ignores a signal, by its `/proc/PID/status`.
fn ignored(status: &str, signal: u32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    mask & (1 << (signal - 1)) != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_sighup_is_recognized() {
        let status =
            |mask: &str| format!("Name:\tktcw-vm\nSigBlk:\t0000000000000001\nSigIgn:\t{mask}\nSigCgt:\t0000000000000001\n");
        assert!(ignored(&status("0000000000000001"), HANGUP));
        assert!(ignored(&status("0000000000001001"), HANGUP));
        assert!(!ignored(&status("0000000000001000"), HANGUP));
        assert!(!ignored("", HANGUP));
    }

    #[tokio::test]
    async fn a_hangup_interrupts_like_ctrl_c() {
        // If the tests run under `nohup`, this handler makes the process stop ignoring the signal.
        let _handler = signal(SignalKind::hangup()).expect("installed");
        let mut receiver = interrupted();
        nix::sys::signal::kill(nix::unistd::Pid::this(), nix::sys::signal::Signal::SIGHUP).expect("sent");
        let received = ktcw_model::host_time::timeout(std::time::Duration::from_secs(60), receiver.wait_for(|yes| *yes)).await;
        assert!(received.expect("received in time").is_ok());
    }
}
