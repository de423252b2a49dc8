//! `skew-clock`: the wall clock of a node jumps.

use super::only_nodes;
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::{CLOCK_TOLERANCE_SECONDS, Claim};
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::TargetVms;
use ktcw_adapters::ssh::clock;
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;

/// The path of the script that undoes all clock changes since the first one.
pub(crate) const UNSKEW_SCRIPT: &str = "/run/ktcw-drill/skew";

/// Defines the shell function `time_stopped`, which succeeds if the time service was stopped after it had run since boot. Its arguments
/// are the service's state and the time of its last activation. If it has never run, no drill has stopped it.
pub(crate) const TIME_STOPPED: &str = r#"time_stopped() { [ "$1" = inactive ] && [ "$2" != 0 ]; }
"#;

pub(super) const FORWARD: Preset = ("skew-clock", Fault::SkewClock { seconds: 300 });
/// A step back beyond the start of a container confuses the kubelet, which is not the application's failure. After a recovery and its
/// observation, every container is older than this.
pub(super) const BACK: Preset = ("clock-back", Fault::SkewClock { seconds: -10 });

pub(super) struct SkewClock {
    pub seconds: i32,
}

impl FaultKind for SkewClock {
    fn problems(&self) -> Vec<String> {
        let seconds = self.seconds;
        let least = CLOCK_TOLERANCE_SECONDS * 2 + 1;
        Vec::from_iter((seconds.unsigned_abs() < least).then(|| {
            format!(
                "fault.seconds: a clock change of {seconds:+} s is too small to be detected; accepted: at least {least}, or at most -{least}"
            )
        }))
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes(target)
    }

    /// The clock may only step while all containers are old; see [`BACK`]. The repair of a step forward is a step back too.
    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Clock,
            tolerates: &[Effect::Pause],
            position: Position::First,
            weight: if self.seconds < 0 { 3 } else { 1 },
            holds_s: &[10, 20],
            min_hold_s: 10,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let seconds = self.seconds;
        Script::new(
            scene.each_node(|node| Act::SkewClock { node, seconds }),
            scene.each_node(|node| Claim::ClockOff { node, seconds }),
            scene.each_node(|node| Act::SetClock { node }),
        )
    }
}

/// Sets a guest's clock this far ahead of the host's. 0 ends the fault.
pub(crate) async fn set_clock(vms: &TargetVms, node: &NodeName, seconds: i32) -> Result<(), FaultError> {
    if seconds != 0 {
        vms.change(node, before_skew()).await?;
    }
    vms.move_clock(node, seconds.into()).await?;
    if seconds == 0 {
        vms.switched_on().remove(node);
        vms.on(node, after_skew()).await?;
    }
    Ok(())
}

/// Checks that a guest's clock is this far ahead of the host's.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName, seconds: i32) -> Result<Proof, FaultError> {
    let seen = vms.clock_of(node).await?;
    let tolerance = f64::from(CLOCK_TOLERANCE_SECONDS);
    let is_as_planned = (seen.ahead_s - f64::from(seconds)).abs() < tolerance + seen.uncertain_s;
    Ok(Proof {
        // An imprecise measurement proves nothing.
        held: is_as_planned && seen.uncertain_s < tolerance,
        evidence: format!("off by {:+.2} s, ± {:.2} s", seen.ahead_s, seen.uncertain_s),
    })
}

/// A clock this far off counts as a leftover. Smaller offsets are normal after a boot from a hardware clock with whole seconds.
pub(crate) fn clock_limit_s() -> f64 {
    0.75 + cluster_time::dilation().wall_clock_error_s()
}

impl TargetVms {
    /// The offset of a guest's clock from the host's, with its uncertainty.
    pub(crate) async fn clock_of(&self, node: &NodeName) -> Result<clock::ClockOffset, FaultError> {
        let now = self.clock;
        clock::read(&*self.guest, node, &now, self.deadline()).await.map_err(FaultError::ours)?.map_err(FaultError::ours)
    }

    /// Sets a guest's clock to `wanted_s` seconds ahead of the host's. Repeats if the round trip was too slow for a precise
    /// measurement.
    async fn move_clock(&self, node: &NodeName, wanted_s: f64) -> Result<(), FaultError> {
        let mut off = 0.0;
        for _ in 0..4 {
            let seen = self.clock_of(node).await?;
            off = seen.ahead_s - wanted_s;
            if off.abs() > clock::tolerance_s() {
                clock::shift(&*self.guest, node, -off, self.deadline())
                    .await
                    .map_err(FaultError::ours)?
                    .map_err(FaultError::ours)?;
            } else if seen.uncertain_s < clock::SHORT_ROUND_TRIP_S {
                return Ok(());
            }
        }
        // On a busy host the clock cannot be measured more precisely. Accept what `leftovers` accepts.
        if off.abs() < clock_limit_s() {
            Ok(())
        } else {
            Err(FaultError::ours(format!("{node}: could not set the clock, which is off by {off:+.2} s")))
        }
    }
}

/// The script that prepares a clock change: it writes [`UNSKEW_SCRIPT`], and then stops the time service.
pub(crate) fn before_skew() -> String {
    format!("dilation={}\n{}", cluster_time::dilation(), include_str!("before_skew.sh"))
}

/// The script that cleans up after the clock has been corrected: it removes [`UNSKEW_SCRIPT`], and starts the time service.
pub(crate) fn after_skew() -> String {
    format!("{TIME_STOPPED}{}", include_str!("after_skew.sh"))
}

/// The script that restores the clock without the host, for the timer in the guest.
pub(crate) fn unskew() -> String {
    format!("if [ -e {UNSKEW_SCRIPT} ]; then . {UNSKEW_SCRIPT}; fi\n{}", after_skew())
}
