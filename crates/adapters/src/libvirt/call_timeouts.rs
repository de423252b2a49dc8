//! Runs blocking libvirt calls outside the async runtime, with a timeout for each call.
//! libvirt's keepalives detect a daemon that is completely stuck. These timeouts also detect one that answers keepalives while
//! the worker thread of a single call hangs.

use ktcw_model::host::HostError;
use ktcw_model::host_time;
use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The limit for one call, in real time.
/// Most calls take milliseconds. Starting a VM on a busy host takes half a minute, waiting for a busy pool up to two minutes.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The limit for uploads, disk copies, snapshots with memory, and the removal of a pool, which may be busy several times.
pub(crate) const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often `blocking` checks whether the current call has timed out.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A libvirt call in progress.
#[derive(Debug, Clone)]
struct Call {
    name: &'static str,
    uri: String,
    began: Instant,
    timeout: Duration,
}

/// The call that a thread is making, if any.
type Slot = Arc<Mutex<Option<Call>>>;

thread_local! {
    /// The call that this thread is making, shared with the task that waits for it.
    static CURRENT_CALL: RefCell<Option<Slot>> = const { RefCell::new(None) };
}

/// Runs `work` and reports it to `blocking` as the call `name` to the libvirt at `uri`, which may take as long as `timeout`.
pub(crate) fn tracked_call<T>(name: &'static str, uri: &str, timeout: Duration, work: impl FnOnce() -> T) -> T {
    let Some(slot) = CURRENT_CALL.with_borrow(Clone::clone) else { return work() };
    let set = |call| *slot.lock().unwrap_or_else(PoisonError::into_inner) = call;
    set(Some(Call { name, uri: uri.to_owned(), began: host_time::now(), timeout }));
    let result = work();
    set(None);
    result
}

/// Runs blocking libvirt calls on a thread of their own. The thread cannot be stopped: it continues if this future is dropped.
/// Only the calls that `work` makes through `tracked_call` have a timeout, each its own; `work` as a whole has none.
///
/// # Errors
/// [`HostError::TimedOut`] if a call exceeds its timeout in real time; its change may still take effect later. [`HostError::Libvirt`] if
/// `work` panics. Otherwise the error of `work`.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, HostError> + Send + 'static) -> Result<T, HostError> {
    let slot = Slot::default();
    let shared = slot.clone();
    let mut task = tokio::task::spawn_blocking(move || {
        CURRENT_CALL.set(Some(shared));
        let result = work();
        // Tokio reuses the thread.
        CURRENT_CALL.set(None);
        result
    });
    loop {
        match host_time::timeout(POLL_INTERVAL, &mut task).await {
            Ok(Ok(result)) => return result,
            Ok(Err(error)) => {
                let reason = error.to_string();
                return Err(HostError::Libvirt { action: "finish", kind: "call", name: "to libvirt".to_owned(), reason });
            }
            // The work is still running.
            Err(_) => {
                let call = slot.lock().unwrap_or_else(PoisonError::into_inner).clone();
                if let Some(Call { name, uri, timeout, .. }) = call.filter(|call| call.began.elapsed() > call.timeout) {
                    return Err(HostError::TimedOut { uri, call: name, seconds: timeout.as_secs() });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn a_hanging_call_times_out_and_a_slow_one_completes() {
        let (_never, waits) = mpsc::channel::<()>();
        let begin = Instant::now();
        let hangs = move || tracked_call("suspend", "qemu:///system", Duration::from_secs(1), move || Ok(waits.recv().is_ok()));
        let error = blocking(hangs).await.expect_err("a timeout");
        assert!(begin.elapsed() < Duration::from_secs(20), "{:?}", begin.elapsed());
        assert!(matches!(error, HostError::TimedOut { .. }), "{error}");
        insta::assert_snapshot!(error.to_string());
        assert!(error.hint().is_some_and(|hint| hint.contains("systemctl restart")), "{:?}", error.hint());
        let slow = || tracked_call("revert", "qemu:///system", LONG_CALL_TIMEOUT, || std::thread::sleep(POLL_INTERVAL * 3));
        let slow = move || {
            slow();
            Ok(())
        };
        blocking(slow).await.expect("within the timeout");
    }

    #[tokio::test]
    async fn the_timeout_applies_to_each_call_and_not_to_the_whole_task() {
        let several = || {
            tracked_call("observe", "u", Duration::from_secs(1), || ());
            // Longer than the timeout of either call.
            std::thread::sleep(Duration::from_millis(2250));
            // Only just long enough to be polled, so that a busy host does not make it time out.
            tracked_call("observe", "u", Duration::from_secs(2), || std::thread::sleep(POLL_INTERVAL * 6 / 5));
            Ok(())
        };
        blocking(several).await.expect("no single call took too long");
    }
}
