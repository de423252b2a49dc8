//! How a run tells its client to pause, to go on and to stop. A client pauses at most once.

use tokio_util::sync::CancellationToken;

/// Each signal is given by cancelling its token.
#[derive(Clone)]
pub(crate) struct Signals {
    /// The client stops writing, and does its final reads.
    pub stop: CancellationToken,
    /// The client waits for its open writes, and ends its processes. `stop` implies it.
    pub pause: CancellationToken,
    /// The client's answer: it has paused, or it has ended.
    pub is_idle: CancellationToken,
    /// The paused client reads, to show that the data is gone.
    pub prove_loss: CancellationToken,
    /// The client's answer: it has done those reads and is idle again, or it has ended.
    pub has_read: CancellationToken,
    /// The client goes on with new processes.
    pub resume: CancellationToken,
}

impl Default for Signals {
    fn default() -> Signals {
        let stop = CancellationToken::new();
        Signals {
            pause: stop.child_token(),
            stop,
            is_idle: CancellationToken::new(),
            prove_loss: CancellationToken::new(),
            has_read: CancellationToken::new(),
            resume: CancellationToken::new(),
        }
    }
}
