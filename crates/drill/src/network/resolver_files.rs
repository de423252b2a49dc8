//! The files in `/etc` that decide how programs resolve names, as a sandbox must have them. No I/O.

use super::names::Names;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// What the host's `resolv.conf` says.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostResolver {
    pub servers: Vec<SocketAddr>,
    /// In lower case, without the last dot.
    pub domains: Vec<String>,
}

fn words(line: &str) -> Vec<&str> {
    line.split(['#', ';']).next().unwrap_or_default().split_whitespace().collect()
}

impl HostResolver {
    /// As resolv.conf(5) describes: the last search list counts, and the default server is this computer.
    pub(crate) fn parse(text: &str) -> HostResolver {
        let mut resolver = HostResolver::default();
        for line in text.lines() {
            match &words(line)[..] {
                ["nameserver", address, ..] => {
                    resolver.servers.extend(address.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53)))
                }
                ["search" | "domain", domains @ ..] => {
                    resolver.domains =
                        domains.iter().map(|it| it.trim_end_matches('.').to_lowercase()).filter(|it| !it.is_empty()).collect();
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

/// Like the file that a kubelet gives a pod.
pub(crate) fn resolv_conf(server: Ipv4Addr, names: &Names, host: &HostResolver) -> String {
    format!("nameserver {server}\nsearch {}\noptions ndots:5\n", [&names.search_path(), &host.domains[..]].concat().join(" "))
}

/// Multicast DNS would claim every name in `.local`, and systemd's resolver would bypass `resolv.conf`.
pub(crate) fn nsswitch_conf(original: &str) -> String {
    let change = |line: &str| match line.trim_start().strip_prefix("hosts:") {
        Some(sources) => {
            let harmless = words(sources).into_iter().filter(|source| *source == "myhostname" || source.ends_with("_minimal"));
            format!("hosts: files dns {}\n", harmless.collect::<Vec<_>>().join(" "))
        }
        None => format!("{line}\n"),
    };
    original.lines().map(change).collect()
}

/// Developers often point a Service's name at their own computer. A drill would then test the server there, and pass.
pub(crate) fn hosts(original: &str, names: &Names) -> String {
    let kept = |line| words(line).into_iter().filter(|word| names.search(word).is_none()).collect::<Vec<_>>();
    original.lines().map(kept).filter(|words| words.len() > 1).map(|words| words.join(" ") + "\n").collect()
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
        let desktop = "passwd: sss\nhosts: files mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] myhostname dns\n";
        assert_eq!(nsswitch_conf(desktop), "passwd: sss\nhosts: files dns mdns4_minimal myhostname\n");
        assert_eq!(hosts("127.0.0.1 localhost db\n127.0.0.2 db-0.db # forwarded\n", &names()), "127.0.0.1 localhost\n");
    }
}
