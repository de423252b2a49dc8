//! Measures how fast a host can emulate. The test is a loop in bash: every host can run it, and an interpreter loads a CPU much as QEMU
//! does. It runs on several cores at once, so the result includes CPU quotas and the load of other programs.

use super::Shell;
use ktcw_model::host::HostError;

/// The result of `speed.sh` on an idle core of the reference host, an AMD EPYC (Zen 3) in a cloud VM.
const REFERENCE_ROUNDS: f64 = 2600.0;
/// How often the test runs. A cluster keeps its dilation factor for life, so a short disturbance must not decide it.
/// Right after `down`, a host can seem half as fast.
const SAMPLES: usize = 5;

/// The computing power that a host has for emulated VMs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cpus {
    /// The number of usable cores, which is at least 1.
    pub cores: u32,
    /// The speed of one core, above 0. The reference host has 1.
    pub speed: f64,
}

impl Cpus {
    /// The reference host, with which others are compared.
    pub const REFERENCE: Cpus = Cpus { cores: 2, speed: 1.0 };

    /// Loads as many cores as this number of VMs would, for a few seconds, and returns the best second. Under a CPU quota, the speed
    /// depends on that number.
    ///
    /// # Errors
    /// [`HostError::Script`] if the test prints no usable numbers, and the errors of [`Shell::run`].
    pub fn measure(shell: &Shell, vms: usize) -> Result<Cpus, HostError> {
        let action = "measure the speed of the CPUs";
        let script = format!("set -- {}\n{}", vms.max(1), include_str!("speed.sh"));
        fastest(|| {
            let output = shell.run(action, &script)?;
            parse(&output).ok_or_else(|| shell.error(action, format!("invalid output {output:?}")))
        })
    }
}

/// Takes `SAMPLES` samples, and returns the fastest.
fn fastest(mut sample: impl FnMut() -> Result<Cpus, HostError>) -> Result<Cpus, HostError> {
    let mut best = sample()?;
    for _ in 1..SAMPLES {
        let next = sample()?;
        if next.speed > best.speed {
            best = next;
        }
    }
    Ok(best)
}

/// Parses the output of `speed.sh`: the number of cores, and then the rounds that each loaded core has counted.
fn parse(output: &str) -> Option<Cpus> {
    let numbers: Vec<u32> = output.lines().map(|line| line.parse().ok()).collect::<Option<_>>()?;
    let (&cores, rounds) = numbers.split_first()?;
    let mean = rounds.iter().copied().map(f64::from).sum::<f64>() / rounds.len() as f64;
    (cores > 0 && mean > 0.0).then_some(Cpus { cores, speed: mean / REFERENCE_ROUNDS })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_speed_is_the_mean_of_the_cores() {
        assert_eq!(parse("2\n650\n1950\n"), Some(Cpus { cores: 2, speed: 0.5 }));
        assert_eq!(["", "2\n", "0\n5\n", "2\n0\n", "2\nfast\n"].map(parse), [None; 5]);
    }

    #[test]
    fn a_short_disturbance_does_not_count() {
        let mut samples = [0.24, 0.30, 0.48, 0.37, 0.38].map(|speed| Cpus { cores: 2, speed }).into_iter();
        assert_eq!(fastest(|| Ok(samples.next().expect("a sample"))).expect("a result").speed, 0.48);
    }

    #[test]
    fn the_script_runs_on_this_computer() {
        Cpus::measure(&Shell::Local, 1).expect("a result");
    }
}
