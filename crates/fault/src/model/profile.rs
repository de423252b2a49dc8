//! What sweeps and searches must know about a fault. Each fault states it in its own file in `kinds`.

use crate::model::fault::Fault;

/// A fault with the options that sweeps and searches use, and its name in `--faults` and `search.at_most`.
pub type Preset = (&'static str, Fault);

/// How sweeps and searches use a fault. No field has a default, so that the author of a new fault must decide each one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Profile {
    /// What an active fault on the same node must tolerate for this one to begin.
    pub effect: Effect,
    /// The faults that can begin on its node while it is active, without spoiling its proof or its repair.
    pub tolerates: &'static [Effect],
    /// The position restricts which other steps a random schedule may have with it.
    pub position: Position,
    /// How often random schedules have it, from 1 to 6. Crashes and pauses find the most bugs for their time.
    pub weight: u32,
    /// The holds that random schedules choose from, in seconds.
    pub holds_s: &'static [u16],
    /// The shortest hold in a sweep, in seconds: long enough for someone to notice the fault.
    pub min_hold_s: u16,
    /// Whether its node loses power, or its volumes lose as much. Such a fault counts towards `search.at_most.power-off`.
    pub cuts_power: bool,
}

/// What a fault does to its target, as far as other faults on the same node are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The processes of a pod end at once, and restart on the same node.
    Kill,
    /// The processes of a pod stop responding.
    Pause,
    /// Pods end gracefully, and may move.
    Eviction,
    /// Packets are dropped or delayed.
    Network,
    /// A disk stalls, is slow, fails writes or is full.
    Disk,
    /// The wall clock jumps.
    Clock,
    /// Pods with volumes end at once together with their kubelet, and lose what they have not flushed, or everything.
    Crash,
    /// The VM goes off without a shutdown.
    Power,
}

impl Effect {
    /// Whether the other pods of the node do not notice it.
    pub fn is_within_pod(self) -> bool {
        matches!(self, Effect::Kill | Effect::Pause)
    }
}

/// Where a random schedule may have a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The fault can be any step, also together with an action of the user.
    Anywhere,
    /// The fault can only be the first step, and not together with an action of the user.
    First,
    /// The fault must be the only step, and hit one replica.
    Alone,
}
