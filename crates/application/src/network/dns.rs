//! Answers DNS queries about the cluster from `Names`, so that a fault that stops CoreDNS does not stop the drill's clients. No I/O.

use super::host::Transport;
use super::names::{DOMAIN, Key, MAX_ALIASES, Meaning, Names, alias, cluster_ip, key, pod_ip};
use k8s_openapi::api::core::v1::Service;
use simple_dns::rdata::{CNAME, PTR, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, Question, RCODE, ResourceRecord};
use std::net::Ipv4Addr;

/// The largest answer over UDP to a query that names no size (RFC 1035).
const DEFAULT_UDP_BYTES: u16 = 512;

/// A query, and what the cluster knows about it.
pub(crate) struct Lookup<'a> {
    query: Packet<'a>,
    answers: Vec<ResourceRecord<'a>>,
    code: RCODE,
    /// The name that the host's resolver must look up, which is the name in the query or the end of its aliases.
    external: Option<String>,
    /// The headless Service whose endpoints are the answer.
    pub headless: Option<Key>,
}

impl<'a> Lookup<'a> {
    /// Looks up the first question of a query, and follows its aliases. `host_domains` is the search path of the host, and `turn`
    /// chooses the first endpoint of a headless Service. Returns `None` if the message is no query.
    pub(crate) fn new(message: &'a [u8], names: &Names, host_domains: &[String], turn: usize) -> Option<Lookup<'a>> {
        let query = Packet::parse(message).ok()?;
        let (mut name, wanted) = query.questions.first().map(|question| (question.qname.to_string(), question.qtype))?;
        let mut lookup = Lookup { query, answers: Vec::new(), code: RCODE::NameError, external: None, headless: None };
        for _ in 0..MAX_ALIASES {
            let lower_case = name.to_lowercase();
            let records = lookup.records(names, &lower_case, turn);
            if let [alias @ RData::CNAME(CNAME(target))] = &records[..] {
                lookup.answers.push(record(&name, alias.clone()));
                name = target.to_string();
                continue;
            }
            if !records.is_empty() {
                lookup.add(&name, records, wanted);
            } else if !is_reserved(names, &lower_case, host_domains) {
                // This code stays if the host's resolver does not answer.
                lookup.code = RCODE::ServerFailure;
                lookup.external = Some(name);
            }
            break;
        }
        Some(lookup)
    }

    fn add(&mut self, name: &str, records: Vec<RData<'a>>, wanted: QTYPE) {
        self.code = RCODE::NoError;
        self.answers.extend(records.into_iter().map(|data| record(name, data)).filter(|record| record.match_qtype(wanted)));
    }

    /// Returns the records of all types for a name. There are none if the name does not exist in the cluster.
    fn records(&mut self, names: &Names, name: &str, turn: usize) -> Vec<RData<'static>> {
        if let Some(reversed) = name.strip_suffix(".in-addr.arpa").and_then(|address| address.parse::<Ipv4Addr>().ok()) {
            let target = name_of(names, reversed.to_bits().swap_bytes().into());
            return Vec::from_iter(target.map(|target| RData::PTR(PTR(dns_name(&target)))));
        }
        let (port, name) = split_port(name);
        match names.find(name) {
            Some(Meaning::Service(service)) => {
                let question = ServiceQuestion { name, only_port: port };
                self.service_records(names, service, &question, turn)
            }
            Some(Meaning::Address(ip)) if port.is_none() => vec![RData::A(ip.into())],
            _ => Vec::new(),
        }
    }

    /// Returns the records of a Service: its alias, or its cluster IP and ports, or, if it is headless, those of its ready endpoints.
    /// `turn` rotates the order of the endpoints. A headless Service is also noted in `self.headless`, so that it counts as used.
    fn service_records(
        &mut self,
        names: &Names,
        service: &Service,
        question: &ServiceQuestion,
        turn: usize,
    ) -> Vec<RData<'static>> {
        if let Some(target) = alias(service) {
            return vec![RData::CNAME(CNAME(dns_name(target)))];
        }
        let mut records = Vec::new();
        if let Some(ip) = cluster_ip(service) {
            for port in service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()) {
                records.extend(question.srv(question.name, port.port, port.name.as_deref(), port.protocol.as_deref()));
            }
            records.extend(question.address(ip));
            return records;
        }
        self.headless = Some(key(&service.metadata));
        for endpoint in names.ready_endpoints(service, turn) {
            let target = format!("{}.{}", endpoint.hostname, question.name);
            records.extend(question.address(endpoint.ip));
            for port in endpoint.ports {
                let Some(number) = port.port else { continue };
                records.extend(question.srv(&target, number, port.name.as_deref(), port.protocol.as_deref()));
            }
        }
        records
    }

    /// What to ask the host's resolver, if anything.
    pub(crate) fn external_query(&self) -> Option<Vec<u8>> {
        let mut query = self.query.clone();
        query.questions = vec![Question { qname: dns_name(self.external.as_ref()?), ..self.query.questions[0].clone() }];
        query.build_bytes_vec().ok()
    }

    /// Builds the reply. `external` is the answer to `external_query`, if there was one. A reply that is too large for UDP has no
    /// records, and tells the client to ask again over TCP.
    pub(crate) fn reply(self, external: Option<&'a [u8]>, transport: Transport) -> Option<Vec<u8>> {
        if let (Some(external), []) = (external, &self.answers[..]) {
            return Some(external.to_vec());
        }
        let limit = self.query.opt().map_or(0, |options| options.udp_packet_size).max(DEFAULT_UDP_BYTES);
        let mut reply = Packet::new_reply(self.query.id());
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
        reply.questions = self.query.questions;
        reply.answers = self.answers;
        *reply.rcode_mut() = self.code;
        let mut is_truncated = false;
        if let Some(external) = external.and_then(|message| Packet::parse(message).ok()) {
            is_truncated = external.has_flags(PacketFlag::TRUNCATION);
            *reply.rcode_mut() = external.rcode();
            reply.answers.extend(external.answers);
        }
        if is_truncated || transport == Transport::Udp && reply.build_bytes_vec_compressed().ok()?.len() > limit.into() {
            reply.answers.clear();
            reply.set_flags(PacketFlag::TRUNCATION);
        }
        reply.build_bytes_vec_compressed().ok()
    }
}

/// A question about a Service, or about one of its ports.
struct ServiceQuestion<'a> {
    /// The full name of the Service.
    name: &'a str,
    /// The labels of the port that is asked for, such as `_sql._tcp`.
    only_port: Option<&'a str>,
}

impl ServiceQuestion<'_> {
    /// Returns an A record, unless the question is about a port.
    fn address(&self, ip: Ipv4Addr) -> Option<RData<'static>> {
        self.only_port.is_none().then(|| RData::A(ip.into()))
    }

    /// Returns the SRV record of a port, unless the question is about another port.
    fn srv(&self, target: &str, port: i32, port_name: Option<&str>, protocol: Option<&str>) -> Option<RData<'static>> {
        let labels = format!("_{}._{}", port_name.unwrap_or_default(), protocol.unwrap_or("TCP").to_lowercase());
        let record = SRV { priority: 0, weight: 100, port: port.try_into().ok()?, target: dns_name(target) };
        self.only_port.is_none_or(|wanted| wanted == labels).then_some(RData::SRV(record))
    }
}

/// Splits the labels of a port off a name, as in `_sql._tcp.db.shop.svc.cluster.local`.
fn split_port(name: &str) -> (Option<&str>, &str) {
    match name.match_indices('.').nth(1) {
        Some((dot, _)) if name.starts_with('_') => (Some(&name[..dot]), &name[dot + 1..]),
        _ => (None, name),
    }
}

/// Whether only the cluster may answer. While `db` has no address, a client tries `db.corp.example` next, and must not write there.
fn is_reserved(names: &Names, name: &str, host_domains: &[String]) -> bool {
    let short_names = host_domains.iter().filter_map(|domain| name.strip_suffix(domain.as_str())?.strip_suffix('.'));
    short_names.chain([name]).any(|short| short.ends_with(&format!(".{DOMAIN}")) || names.search(short).is_some())
}

/// The answer to a reverse lookup.
fn name_of(names: &Names, ip: Ipv4Addr) -> Option<String> {
    if let Some((namespace, name)) = names.service_at(ip).map(|service| key(&service.metadata)) {
        return Some(format!("{name}.{namespace}.svc.{DOMAIN}"));
    }
    // A headless Service comes first, because it has no cluster IP.
    let endpoint = names.services_of(ip).min_by_key(|(service, _)| cluster_ip(&names.services[*service]));
    if let Some(((namespace, service), hostname)) = endpoint {
        return Some(format!("{hostname}.{service}.{namespace}.svc.{DOMAIN}"));
    }
    let ((namespace, name), _) = names.pods.iter().find(|(_, pod)| pod_ip(pod) == Some(ip))?;
    Some(format!("{name}.{namespace}.pod.{DOMAIN}"))
}

fn dns_name(name: &str) -> Name<'static> {
    Name::new_unchecked(name).into_owned()
}

/// Builds a record with a lifetime of zero, so that each call sees the cluster as it is.
fn record<'a>(name: &str, data: RData<'a>) -> ResourceRecord<'a> {
    ResourceRecord::new(dns_name(name), CLASS::IN, 0, data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::samples::names;
    use simple_dns::TYPE;

    /// The host's resolver knows every name, at 192.0.2.1.
    fn ask(names: &Names, name: &str, kind: TYPE, turn: usize) -> String {
        let mut query = Packet::new_query(7);
        query.questions.push(Question::new(
            dns_name(&name.replace('@', "shop.svc.cluster.local")),
            kind.into(),
            CLASS::IN.into(),
            false,
        ));
        let query = query.build_bytes_vec().expect("a query");
        let lookup = Lookup::new(&query, names, &["corp.example".to_owned()], turn).expect("a lookup");
        let external = lookup.external_query().map(|query| {
            let mut reply = Packet::parse(&query).expect("a query").into_reply();
            reply.answers.push(record(&reply.questions[0].qname.to_string(), RData::A(Ipv4Addr::new(192, 0, 2, 1).into())));
            reply.build_bytes_vec().expect("a reply")
        });
        let reply = lookup.reply(external.as_deref(), Transport::Udp).expect("a reply");
        let reply = Packet::parse(&reply).expect("valid");
        let text = |record: &ResourceRecord| match &record.rdata {
            RData::A(data) => Ipv4Addr::from(data.address).to_string(),
            RData::SRV(data) => format!("{}:{}", data.target, data.port),
            RData::CNAME(CNAME(name)) | RData::PTR(PTR(name)) => name.to_string(),
            other => panic!("{other:?}"),
        };
        match reply.rcode() {
            RCODE::NoError => reply.answers.iter().map(text).collect::<Vec<_>>().join(" ").replace("shop.svc.cluster.local", "@"),
            code => format!("{code:?}"),
        }
    }

    #[test]
    fn it_has_the_records_of_the_clusters_dns() {
        for (name, kind, answer) in [
            ("Plain.@", TYPE::A, "10.96.0.2"),
            ("plain.@", TYPE::AAAA, ""),
            ("db.@", TYPE::A, "10.0.0.1 10.0.1.1"),
            ("db-2.db.@", TYPE::A, "10.0.2.1"),
            ("_http._tcp.plain.@", TYPE::SRV, "plain.@:80"),
            ("_http._tcp.db.@", TYPE::SRV, "db-0.db.@:8080 db-1.db.@:8080"),
            ("db.@", TYPE::SRV, "db-0.db.@:8080 db-1.db.@:8080"),
            ("_sql._tcp.db.@", TYPE::SRV, "NameError"),
            ("alias.@", TYPE::A, "db.@ 10.0.0.1 10.0.1.1"),
            ("outside.@", TYPE::A, "www.example.org 192.0.2.1"),
            ("1.1.0.10.in-addr.arpa", TYPE::PTR, "db-1.db.@"),
            ("2.0.96.10.in-addr.arpa", TYPE::PTR, "plain.@"),
            ("typo.@", TYPE::A, "NameError"),
            ("db.example.org", TYPE::A, "192.0.2.1"),
            ("wiki.corp.example", TYPE::A, "192.0.2.1"),
        ] {
            assert_eq!(ask(&names(), name, kind, 0), answer, "{name}");
        }
        assert_eq!(ask(&names(), "db.@", TYPE::A, 1), "10.0.1.1 10.0.0.1");
    }

    #[test]
    fn a_service_that_is_down_is_not_looked_for_in_the_users_network() {
        let names = Names { slices: [].into(), pods: [].into(), ..names() };
        for name in ["db.@", "db.corp.example", "db", "db-0.db.corp.example"] {
            assert_eq!(ask(&names, name, TYPE::A, 0), "NameError", "{name}");
        }
    }
}
