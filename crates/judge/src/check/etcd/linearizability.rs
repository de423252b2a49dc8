//! Searches for a linearization of one register (algorithm by Wing, Gong and Lowe), to test the checker independently. It uses
//! only values and times, not revisions, so it cannot have the same bugs as the checker. Exponential: only for small histories.

use crate::history::ops::{Op, Outcome};
use std::collections::HashSet;

/// Whether some order of the writes and linearizable reads of one key explains all responses.
/// Writes of unknown outcome may have happened at any time after their start, or never.
/// Only tests use this search, as a second opinion on the checker that judges real runs.
///
/// The caller must pass the requests of one key only, and leave out serializable reads: this function looks at no key, and treats
/// every read as linearizable. It drops rejected writes and unanswered reads itself, and panics if more than 128 requests remain.
pub(crate) fn linearizable(ops: &[Op]) -> bool {
    // Ignore rejected writes and reads without a response.
    let calls: Vec<Call> = ops
        .iter()
        .filter(|op| op.acked() || (op.is_write() && op.outcome == Outcome::Unknown))
        .map(|op| Call {
            inv: op.inv.0,
            ret: if op.acked() { op.ret.0 } else { u64::MAX },
            write: op.is_write(),
            value: op.value.unwrap_or(0),
        })
        .collect();
    assert!(calls.len() <= 128, "only for up to 128 requests");
    // Sets of calls are bit masks. These calls have a response, so a linearization must contain them.
    let required = calls.iter().enumerate().filter(|(_, c)| c.ret != u64::MAX).fold(0u128, |set, (i, _)| set | (1 << i));
    let mut seen = HashSet::new();
    // Each state is a set of linearized calls, and the value that the register holds after them.
    let mut stack = vec![(0u128, 0u64)];
    while let Some((done, held)) = stack.pop() {
        if done & required == required {
            return true;
        }
        if !seen.insert((done, held)) {
            continue;
        }
        let open = |i: &usize| done & (1 << i) == 0;
        // The next request must have started before any of the remaining ones ended.
        let horizon = (0..calls.len()).filter(open).map(|i| calls[i].ret).min().unwrap_or(u64::MAX);
        for i in (0..calls.len()).filter(open) {
            let call = &calls[i];
            if call.inv <= horizon {
                if call.write {
                    stack.push((done | (1 << i), call.value));
                } else if call.value == held {
                    stack.push((done | (1 << i), held));
                }
            }
        }
    }
    false
}

struct Call {
    inv: u64,
    ret: u64,
    write: bool,
    value: u64,
}
