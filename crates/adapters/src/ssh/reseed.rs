//! Reseeds a VM's random number generator after its memory was restored. Otherwise every restore of a snapshot would produce the
//! same random numbers. Kernels with a driver for VM generation IDs do this themselves; this covers all others.

use super::{Cmd, Guest, GuestError};
use ktcw_model::digest::hex;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use rand::TryRng as _;
use std::time::Duration;

/// The file on the node with the time of the last reseed, for `Reseeded::parse`. It is in memory, so restoring a snapshot also
/// restores it.
pub const RECORD: &str = "/run/ktcw/reseeded";

/// A bash command that prints `yes` if the kernel reseeds by itself when the VM generation ID changes, else `no`.
pub const HAS_GENERATION_ID: &str = "if compgen -G '/sys/bus/*/drivers/vmgenid/*:*' >/dev/null; then echo yes; else echo no; fi";

/// Adds 32 random bytes from this host to the node's entropy pool and reseeds its generator (ioctl RNDRESEEDCRNG in
/// `linux/random.h`). The inner error is the reason why that failed on the node.
///
/// # Errors
/// `Connect` or `HostKey` if the node is not reached, `Lost` or `Deadline` (in cluster time) if no result arrives. Reseeding again is
/// harmless.
pub async fn reseed(guest: &dyn Guest, node: &NodeName, deadline: Duration) -> Result<Result<(), String>, GuestError> {
    let mut bytes = [0; 32];
    if let Err(error) = rand::rngs::SysRng.try_fill_bytes(&mut bytes) {
        return Ok(Err(format!("could not generate random bytes on this computer: {error}")));
    }
    let output = guest.run(node, Cmd::script(script(&hex(&bytes)), deadline)).await?;
    if !output.ok() {
        return Ok(Err(format!("could not reseed its random number generator: {}", one_line(&output.stderr_text()))));
    }
    Ok(Ok(()))
}

/// Returns the script that reseeds with `bytes`, which are written in hexadecimal.
fn script(bytes: &str) -> String {
    format!("bytes={bytes} record={RECORD}\n{}", include_str!("reseed.sh"))
}

/// The content of a node's `RECORD` file.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Reseeded {
    /// The time of the last reseed, in seconds since boot.
    pub at_s: f64,
    /// Whether the kernel had already reseeded by itself after the VM generation ID changed.
    pub by_kernel: bool,
}

impl Reseeded {
    /// Parses `<seconds> <kernel|command> <time of the kernel's last log line about a reseed, or ->`.
    pub fn parse(text: &str) -> Option<Reseeded> {
        let [at, by, _] = text.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let by_kernel = match by {
            "kernel" => true,
            "command" => false,
            _ => return None,
        };
        Some(Reseeded { at_s: at.parse().ok()?, by_kernel })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_records_are_parsed_and_invalid_ones_are_rejected() {
        assert_eq!(Reseeded::parse("412.33 kernel 410.021\n"), Some(Reseeded { at_s: 412.33, by_kernel: true }));
        assert_eq!(Reseeded::parse("412.33 command -"), Some(Reseeded { at_s: 412.33, by_kernel: false }));
        for bad in ["", "412.33", "x kernel 1", "412.33 both 1", "412.33 kernel"] {
            assert_eq!(Reseeded::parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn the_script_is_valid_bash() {
        let check = std::process::Command::new("bash").args(["-n", "-c", &script("00ff")]).output().expect("bash");
        assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stderr));
    }
}
