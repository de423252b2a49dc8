//! The steps of a build as the user sees them, and the estimate of the remaining time. No I/O.

use crate::inputs::Inputs;
use crate::{SUITE, Versions};
use std::time::Duration;

pub(crate) struct BuildStep {
    pub title: String,
    /// Typical duration on two cores, with an empty compiler cache. 0 if the result is in our cache.
    pub seconds: u32,
}

impl BuildStep {
    pub(crate) fn new(title: impl Into<String>, seconds: u32) -> Self {
        Self { title: title.into(), seconds }
    }
}

/// The steps of the node image, in order. `is_cached` gets the name and key of a stage.
pub(crate) fn of_image(inputs: &Inputs, is_cached: impl Fn(&str, &str) -> bool) -> Vec<BuildStep> {
    let keys = inputs.keys();
    let versions = inputs.versions();
    let stages = keys.modules.into_iter().chain([("container-os", keys.container_os), ("guest-os", keys.guest_os)]);
    let mut steps = Vec::new();
    for (name, key) in stages {
        let mut step = of_stage(name, &versions);
        if is_cached(name, &key) {
            step.seconds = 0;
        }
        steps.push(step);
    }
    steps.extend([BuildStep::new("container images", 5), BuildStep::new("disk", 20)]);
    steps
}

/// The step that builds a stage which is not in the cache.
fn of_stage(name: &str, versions: &Versions) -> BuildStep {
    match name {
        "hyperkube" => BuildStep::new(format!("Kubernetes {}", versions.kubernetes), 480),
        "coredns" => BuildStep::new(format!("CoreDNS {}", versions.coredns), 15),
        "runtime" => BuildStep::new(format!("containerd {}", versions.containerd), 40),
        "etcd" => BuildStep::new(format!("etcd {}", versions.etcd), 15),
        "container-os" => BuildStep::new(format!("container base (Debian {SUITE})"), 20),
        "guest-os" => BuildStep::new(format!("guest OS (Debian {SUITE})"), 5),
        small => BuildStep::new(small, 5),
    }
}

/// The expected time for the steps from index `next` on, at the speed of those before it, which took `elapsed`.
/// `speed` (above 0) scales the typical durations until then.
pub(crate) fn remaining(steps: &[BuildStep], next: usize, elapsed: Duration, speed: f64) -> Duration {
    let done: u32 = steps.iter().take(next).map(|step| step.seconds).sum();
    let left: u32 = steps.iter().skip(next).map(|step| step.seconds).sum();
    // Short steps say little about the host's speed.
    if done < 60 { Duration::from_secs(left.into()).div_f64(speed) } else { elapsed * left / done }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_speed_of_the_finished_steps() {
        let steps = [0, 100, 50].map(|seconds| BuildStep::new("", seconds));
        let estimate = |next, elapsed| remaining(&steps, next, Duration::from_secs(elapsed), 0.25).as_secs();
        assert_eq!([estimate(0, 0), estimate(1, 3), estimate(2, 200), estimate(3, 300)], [600, 600, 100, 0]);
    }
}
