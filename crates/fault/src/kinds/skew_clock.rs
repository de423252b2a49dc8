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
use crate::vms::{STATE_DIR, Vms};
use ktcw_adapters::ssh::clock;
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;

/// Script that undoes all clock changes since the first one.
pub(crate) const UNSKEW_SCRIPT: &str = "/run/ktcw-drill/skew";

/// Whether the time service was stopped after it had run since boot. Takes its state and the time of its last activation. If it
/// has never run, no drill has stopped it.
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
        let (seconds, least) = (self.seconds, CLOCK_TOLERANCE_SECONDS * 2 + 1);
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
pub(crate) async fn set_clock(vms: &Vms, node: &NodeName, seconds: i32) -> Result<(), FaultError> {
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

pub(crate) async fn prove(vms: &Vms, node: &NodeName, seconds: i32) -> Result<Proof, FaultError> {
    let (seen, within) = (vms.clock_of(node).await?, f64::from(CLOCK_TOLERANCE_SECONDS));
    Ok(Proof {
        // An imprecise measurement proves nothing.
        held: (seen.ahead_s - f64::from(seconds)).abs() < within + seen.uncertain_s && seen.uncertain_s < within,
        evidence: format!("off by {:+.2} s, ± {:.2} s", seen.ahead_s, seen.uncertain_s),
    })
}

/// A clock this far off counts as a leftover. Smaller offsets are normal after a boot from a hardware clock with whole seconds.
pub(crate) fn clock_limit_s() -> f64 {
    0.75 + cluster_time::dilation().wall_clock_error_s()
}

impl Vms {
    /// Offset of a guest's clock from the host's, with its uncertainty.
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

/// Prepares a clock change: first writes the script that undoes it, then stops the time service. Keeps an existing undo script,
/// which restores the time from before the first change.
pub(crate) fn before_skew() -> String {
    // Relative to the boot time clock, which never changes. So it is safe to run the script twice, or without a change.
    let uptime = format!("{} * t.clock_gettime(t.CLOCK_BOOTTIME)", cluster_time::dilation());
    let offset = format!("import time as t; print(\"%.6f\" % (t.clock_gettime(t.CLOCK_REALTIME) - {uptime}))");
    let set = format!("import time as t; t.clock_settime(t.CLOCK_REALTIME, {uptime} + ($offset))");
    format!(
        "mkdir -p -m 0700 {STATE_DIR}\nif [ ! -e {UNSKEW_SCRIPT} ]; then\noffset=$(python3 -S -c '{offset}')\n\
         echo \"python3 -S -c '{set}'\" >{UNSKEW_SCRIPT}.new\nmv {UNSKEW_SCRIPT}.new {UNSKEW_SCRIPT}\nfi\n\
         systemctl stop systemd-timesyncd.service\n"
    )
}

/// Cleans up after the host has set the clock: removes the undo script and starts the time service.
pub(crate) fn after_skew() -> String {
    let shown = |property: &str| format!("\"$(systemctl show -P {property} systemd-timesyncd.service)\"");
    let (state, entered) = (shown("ActiveState"), shown("ActiveEnterTimestampMonotonic"));
    format!(
        "{TIME_STOPPED}rm -f {UNSKEW_SCRIPT} {UNSKEW_SCRIPT}.new\n\
         if time_stopped {state} {entered}; then systemctl start --no-block systemd-timesyncd.service; fi\n"
    )
}

/// Restores the clock without the host, for the timer in the guest.
pub(crate) fn unskew() -> String {
    format!("if [ -e {UNSKEW_SCRIPT} ]; then . {UNSKEW_SCRIPT}; fi\n{}", after_skew())
}
