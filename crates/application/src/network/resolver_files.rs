//! The files in `/etc` that decide how programs resolve names, as a sandbox must have them. No I/O.

use super::names::Names;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// What the host's `resolv.conf` says.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostResolver {
    pub servers: Vec<SocketAddr>,
    /// The search path, in lower case and without the last dots.
    pub domains: Vec<String>,
}

/// The words of a line, without its comment.
fn words(line: &str) -> Vec<&str> {
    line.split(['#', ';']).next().unwrap_or_default().split_whitespace().collect()
}

impl HostResolver {
    /// Parses the file as resolv.conf(5) describes: the last search list counts, and the default server is this computer.
    pub(crate) fn parse(text: &str) -> HostResolver {
        let mut resolver = HostResolver::default();
        for line in text.lines() {
            match &words(line)[..] {
                ["nameserver", address, ..] => {
                    resolver.servers.extend(address.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53)))
                }
                ["search" | "domain", domains @ ..] => {
                    resolver.domains = domains
                        .iter()
                        .map(|domain| domain.trim_end_matches('.').to_lowercase())
                        .filter(|domain| !domain.is_empty())
                        .collect();
                }
                _ => {}
            }
        }
        if resolver.servers.is_empty() {
            resolver.servers.push((Ipv4Addr::LOCALHOST, 53).into());
        }
        resolver
    }
}

/// Returns a `resolv.conf` like the one that a kubelet gives a pod.
pub(crate) fn resolv_conf(server: Ipv4Addr, names: &Names, host: &HostResolver) -> String {
    format!("nameserver {server}\nsearch {}\noptions ndots:5\n", [&names.search_path(), &host.domains[..]].concat().join(" "))
}

/// Returns the host's `nsswitch.conf`, changed so that host names come from `/etc/hosts` and DNS. Multicast DNS would claim every name
/// in `.local`, and systemd's resolver would bypass `resolv.conf`.
pub(crate) fn nsswitch_conf(original: &str) -> String {
    let mut text = String::new();
    for line in original.lines() {
        if let Some(sources) = line.trim_start().strip_prefix("hosts:") {
            let mut harmless = words(sources);
            harmless.retain(|source| *source == "myhostname" || source.ends_with("_minimal"));
            text += &format!("hosts: files dns {}\n", harmless.join(" "));
        } else {
            text += &format!("{line}\n");
        }
    }
    text
}

/// Returns the host's `/etc/hosts` without the cluster's names. Developers often point a Service's name at their own computer. A drill
/// would then test the server there, and pass.
pub(crate) fn hosts(original: &str, names: &Names) -> String {
    let mut text = String::new();
    for line in original.lines() {
        let mut kept = words(line);
        kept.retain(|word| names.search(word).is_none());
        // The first word is the address.
        if kept.len() > 1 {
            text += &format!("{}\n", kept.join(" "));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::samples::names;

    #[test]
    fn the_clusters_names_come_before_those_of_the_host() {
        let host =
            HostResolver::parse("domain old\nnameserver 127.0.0.53 # stub\n#nameserver 10.0.0.1\nsearch Corp.example. .\n");
        assert_eq!(host.servers, [([127, 0, 0, 53], 53).into()]);
        let search = "search shop.svc.cluster.local svc.cluster.local cluster.local corp.example\n";
        assert!(resolv_conf(Ipv4Addr::LOCALHOST, &names(), &host).contains(search));
    }

    #[test]
    fn no_other_resolver_comes_before_dns() {
        let desktop = "passwd: sss\nhosts: files mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] myhostname dns\n";
        assert_eq!(nsswitch_conf(desktop), "passwd: sss\nhosts: files dns mdns4_minimal myhostname\n");
    }

    #[test]
    fn the_hosts_file_loses_the_clusters_names() {
        assert_eq!(hosts("127.0.0.1 localhost db\n127.0.0.2 db-0.db # forwarded\n", &names()), "127.0.0.1 localhost\n");
    }
}
