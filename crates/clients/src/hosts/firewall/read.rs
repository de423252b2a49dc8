//! Reads the rules of `nft` and `iptables`, which needs root, and whether they apply to bridged packets.
//! No kernel module is loaded, because `iptables-save` lists only existing tables.

use super::{Dropped, Packet, Tool, drops, iptables, nft};
use crate::hosts::program;

/// Whether the packet filter applies to packets between two ports of a bridge. The file exists only if br_netfilter is loaded.
const BRIDGED: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
/// libvirt's configuration file for networks, which may set the firewall backend.
const NETWORK_CONF: &str = "/etc/libvirt/network.conf";

/// The program that libvirt uses to create the rules of its networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// libvirt inserts accept rules for each bridge at the start of the standard chains, where they take precedence.
    Iptables,
    /// libvirt has its own table. Packets accepted there can still be dropped by another table.
    Nftables,
    Unknown,
}

impl Backend {
    /// Determines the backend of a local libvirt from its version and configuration file.
    pub fn read(libvirt_version: &str) -> Backend {
        Backend::of(libvirt_version, std::fs::read_to_string(NETWORK_CONF).ok().as_deref())
    }

    /// The setting exists since libvirt 10.4. `network.conf` mentions the built-in default in a comment.
    pub fn of(libvirt_version: &str, conf: Option<&str>) -> Backend {
        let mut numbers = libvirt_version.split('.').map_while(|number| number.parse::<u32>().ok());
        let version = (numbers.next(), numbers.next());
        if version < (Some(10), Some(4)) {
            return if version.0.is_some() { Backend::Iptables } else { Backend::Unknown };
        }
        let setting = |line: &str| {
            let (name, value) = line.split_once('=')?;
            (name.trim() == "firewall_backend").then(|| value.trim().trim_matches('"').to_owned())
        };
        let lines = || conf.unwrap_or_default().lines().map(str::trim);
        let chosen = lines().find_map(setting);
        let default = || lines().filter_map(|line| line.strip_prefix('#')).find_map(setting);
        match chosen.or_else(default).as_deref() {
            Some("iptables") => Backend::Iptables,
            Some("nftables") => Backend::Nftables,
            _ => Backend::Unknown,
        }
    }
}

/// Output of one of the `iptables-save` variants.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Saved {
    /// The command that changes these rules.
    program: &'static str,
    text: String,
}

impl Saved {
    /// Whether this is the variant `nf_tables`, which is named in the first line.
    fn is_nft(&self) -> bool {
        self.text.lines().next().is_some_and(|line| line.contains("nf_tables"))
    }
}

/// The rules of the packet filter in the network namespace of the thread that read them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whether packets between two ports of a bridge are filtered like forwarded packets.
    pub bridged: bool,
    /// `None`: `nft` is not installed, or this user may not read the rules.
    nft: Option<String>,
    iptables: Vec<Saved>,
}

impl Rules {
    /// Whether any rules could be read.
    pub fn are_known(&self) -> bool {
        self.nft.is_some() || !self.iptables.is_empty()
    }

    /// All chains that drop the packet; empty if the rules could not be read.
    pub fn drops(&self, packet: &Packet<'_>) -> Vec<Dropped> {
        let mut tables: Vec<_> =
            self.iptables.iter().filter_map(|saved| iptables::filter(saved.program, &saved.text, packet)).collect();
        // `nft` also lists the table of iptables-nft, but without the details of extensions. Prefer the output of `iptables-save`.
        let have_iptables_nft = self.iptables.iter().any(|saved| saved.is_nft() && saved.text.contains("*filter"));
        let duplicate = |family: &str, name: &str| have_iptables_nft && (family, name) == nft::IPTABLES_FILTER;
        let listed = self.nft.as_deref().and_then(|text| nft::tables(text, packet)).unwrap_or_default();
        tables.extend(listed.into_iter().filter(|((family, name), _)| !duplicate(family, name)).map(|(_, table)| table));
        drops(&tables, packet)
    }

    /// Whether the accept rule that libvirt inserts for a network (`Backend::Iptables`) takes precedence in this chain.
    pub fn is_overridden_by_libvirt(dropped: &Dropped) -> bool {
        dropped.tool == Tool::Iptables(IPTABLES.to_owned())
    }

    /// `printed`: the output of a program with these arguments, or `None` if it failed.
    pub(crate) fn collect(bridged: bool, printed: impl Fn(&str, &[&str]) -> Option<String>) -> Rules {
        let mut iptables: Vec<Saved> = Vec::new();
        let programs =
            [(IPTABLES, "iptables-save"), ("iptables-nft", "iptables-nft-save"), ("iptables-legacy", "iptables-legacy-save")];
        for (program, save) in programs {
            // Without any table the output is empty.
            let Some(text) = printed(save, &[]).filter(|text| !text.is_empty()) else { continue };
            let saved = Saved { program, text };
            if iptables.iter().all(|other| other.is_nft() != saved.is_nft()) {
                iptables.push(saved);
            }
        }
        Rules { bridged, nft: printed("nft", &["-j", "list", "ruleset"]), iptables }
    }

    pub fn of(bridged: bool, nft: Option<&str>, iptables: Option<&str>) -> Rules {
        let saved = |text: &str| Saved { program: IPTABLES, text: text.to_owned() };
        Rules { bridged, nft: nft.map(str::to_owned), iptables: iptables.map(saved).into_iter().collect() }
    }
}

/// The command that libvirt runs. It may be either variant.
const IPTABLES: &str = "iptables";

/// Reads the packet filter of the calling thread's network namespace. Each program has a timeout of a few seconds.
pub fn read() -> Rules {
    let printed = |program: &str, arguments: &[&str]| {
        program::output(program, arguments).filter(|output| output.success).map(|output| output.stdout)
    };
    let bridged = std::fs::read_to_string(BRIDGED).is_ok_and(|value| value.trim() == "1");
    Rules::collect(bridged, printed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backend_is_determined_by_version_and_configuration() {
        let chosen = "# comment\n#firewall_backend = \"nftables\"\nfirewall_backend = \"iptables\"\n";
        let default = "#firewall_backend = \"nftables\"\n";
        for (version, conf, backend) in [
            ("9.0.0", None, Backend::Iptables),
            ("10.3.0", Some(default), Backend::Iptables),
            ("10.4.0", Some(default), Backend::Nftables),
            ("11.3.0", Some(chosen), Backend::Iptables),
            ("11.3.0", Some("firewall_backend = \"nftables\""), Backend::Nftables),
            ("11.3.0", Some("# nothing about it\n"), Backend::Unknown),
            ("11.3.0", None, Backend::Unknown),
            ("", None, Backend::Unknown),
        ] {
            assert_eq!(Backend::of(version, conf), backend, "{version} {conf:?}");
        }
    }
}
