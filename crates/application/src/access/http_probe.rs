//! Fetches a page from a Service or a pod, and follows its redirects like a browser.

use super::http_connection::{HttpConnection, Page};
use super::kept_connections::{KeptConnections, Offer};
use super::pods::owner;
use crate::network::host;
use crate::network::names::{Destination, Names, pod_ip};
use crate::network::router::Router;
use http::HeaderMap;
use http::header::HOST;
use k8s_openapi::api::core::v1::Pod;
use ktcw_judge::file::probe::Address;
use ktcw_judge::file::request::ProbeRequest;
use ktcw_judge::history::failure::{Blame, Failure};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

const MAX_REDIRECTS: usize = 5;

/// What a server belongs to: its name, and its pod's owner, label `app` and Services, each with the port. Two servers that share one
/// of these are replicas of each other.
type Groups = BTreeSet<(String, u16)>;

pub(super) struct HttpProbe {
    request: ProbeRequest,
    router: Arc<Router>,
    /// Where the first successful attempt has ended, which was before the fault.
    usual_end: OnceLock<(Address, Groups)>,
    /// It is offered the connection of each attempt that succeeds.
    kept: Arc<KeptConnections>,
    /// It is cancelled when a probe with another login replaces this one.
    outdated: CancellationToken,
}

impl HttpProbe {
    pub(crate) fn new(request: ProbeRequest, router: Arc<Router>, kept: Arc<KeptConnections>) -> HttpProbe {
        HttpProbe { request, router, usual_end: OnceLock::new(), kept, outdated: CancellationToken::new() }
    }

    /// The same probe with the current login. It must still end on the same page. Connections with an old login are not kept.
    pub(crate) fn with_request(&self, request: ProbeRequest) -> HttpProbe {
        let outdated = if request.address == self.request.address && request.headers == self.request.headers {
            self.outdated.clone()
        } else {
            self.outdated.cancel();
            CancellationToken::new()
        };
        HttpProbe { request, router: self.router.clone(), usual_end: self.usual_end.clone(), kept: self.kept.clone(), outdated }
    }

    /// Opens a connection and closes it again. `turn` is the number of the attempt.
    pub(crate) async fn connect_only(&self, turn: usize) -> Result<(), Failure> {
        self.router.connect(self.resolve(&self.request.address, turn).await?).await.map(drop)
    }

    /// Follows the redirects to the last page, and returns its body. `turn` is the number of the attempt, and chooses among the
    /// endpoints of a Service.
    ///
    /// # Errors
    /// The request fails, or ends on another page than before the fault.
    pub(crate) async fn fetch(&self, turn: usize) -> Result<String, Failure> {
        let mut address = self.request.address.clone();
        let mut server = self.resolve(&address, turn).await?;
        let first_groups = groups(&self.router.names.borrow(), &address, server);
        let mut current_groups = first_groups.clone();
        for _ in 0..=MAX_REDIRECTS {
            // The login is only meant for the probed server and its replicas.
            let is_trusted = address.host == self.request.address.host || !current_groups.is_disjoint(&first_groups);
            let headers = if is_trusted { self.request.headers.clone() } else { HeaderMap::new() };
            let moved = self.router.closing(server);
            let mut connection = HttpConnection::open(self.router.connect(server).await?, address.clone(), headers).await?;
            let location = match connection.get().await? {
                Page::Body(body) => {
                    self.check_end(&address, &current_groups)?;
                    self.kept.offer(Offer { connection, moved, outdated: self.outdated.clone() }, &body);
                    return Ok(body);
                }
                Page::Redirect(location) => location,
            };
            address = address.join(&location).ok_or_else(|| self.out_of_reach("a page that is neither HTTP nor HTTPS"))?;
            // A server that was asked for a virtual host redirects to that name.
            if self.request.headers.get(HOST).is_some_and(|host| *host == address.host) {
                address.host.clone_from(&self.request.address.host);
            }
            server = self.resolve(&address, turn).await.map_err(|failure| match failure.blame {
                Blame::User => self.out_of_reach(&address.without_query()),
                _ => failure,
            })?;
            current_groups = groups(&self.router.names.borrow(), &address, server);
        }
        Err(Failure::application(format!("more than {MAX_REDIRECTS} redirects")))
    }

    /// Returns the server to which this attempt must connect for an address.
    async fn resolve(&self, Address { host, port, .. }: &Address, turn: usize) -> Result<SocketAddr, Failure> {
        if host.parse::<IpAddr>().is_ok_and(|ip| !self.router.is_in_cluster(ip)) {
            return Err(Failure::user(format!("{host} is not an address of the cluster; use the name of a Service or a pod")));
        }
        let destination = self.router.names.borrow().resolve(host, *port, turn)?;
        match destination {
            Destination::Address(address) => Ok(address.into()),
            Destination::External(name) => {
                host::resolve(name.clone(), *port).await.map_err(|error| Failure::application(error).during(name))
            }
        }
    }

    /// A probe that now ends on another page has not recovered: applications that have lost their data often redirect to an installer.
    /// The same page of another replica is fine, because followers redirect to the current leader.
    fn check_end(&self, end: &Address, groups: &Groups) -> Result<(), Failure> {
        let (usual, usual_groups) = self.usual_end.get_or_init(|| (end.clone(), groups.clone()));
        let is_replica = !groups.is_disjoint(usual_groups);
        if is_replica && end.page() == usual.page() { Ok(()) } else { Err(self.out_of_reach(&end.without_query())) }
    }

    /// A redirect that we cannot follow proves nothing about the page behind it.
    fn out_of_reach(&self, location: &str) -> Failure {
        match self.usual_end.get() {
            Some((usual, _)) => Failure::application(format!("it leads to {location} instead of {}", usual.without_query())),
            None => Failure::user(format!(
                "it redirects to {location}, which is neither a Service nor a pod; probe another path, or use a command"
            )),
        }
    }
}

/// Finds the groups of the server that answers for `address`.
fn groups(names: &Names, address: &Address, server: SocketAddr) -> Groups {
    let mut groups = Groups::from([(address.host.clone(), address.port)]);
    let SocketAddr::V4(server) = server else { return groups };
    for endpoint in names.servers(server) {
        let pods = names.pods.iter().filter(|(_, pod)| pod_ip(pod) == Some(*endpoint.ip()));
        let owners = pods.flat_map(|((namespace, _), pod)| {
            owner(pod).into_iter().chain(program_of(pod)).map(move |group| format!("{group}.{namespace}"))
        });
        let services = names.services_of(*endpoint.ip()).map(|((namespace, name), _)| format!("Service/{name}.{namespace}"));
        groups.extend(owners.chain(services).map(|group| (group, endpoint.port())));
    }
    groups
}

/// The program that a pod runs, according to its labels. The owner does not always tell, because some operators give each replica a
/// StatefulSet of its own.
fn program_of(pod: &Pod) -> Option<String> {
    let labels = pod.metadata.labels.as_ref()?;
    let name = labels.get("app.kubernetes.io/name").or(labels.get("app"))?;
    Some(format!("{name}/{:?}", labels.get("app.kubernetes.io/component")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::samples::{Nodes, names, router};
    use ktcw_judge::file::application::Probe;

    struct Test(Arc<Nodes>, HttpProbe);

    impl Test {
        fn new(url: &str) -> Test {
            let nodes = Arc::new(Nodes::default());
            let probe = toml::from_str::<Probe>(&format!("http = '{url}'")).expect("a probe");
            let request = probe.request(&|_| Err("unused".to_owned())).expect("valid").expect("a request");
            Test(nodes.clone(), HttpProbe::new(request, Arc::new(router(&nodes, names())), Arc::new(KeptConnections::new(None))))
        }

        /// `special`: the start of a request to db-0 → its status and location. All other pages repeat their request.
        async fn fetch(&self, special: &[(&'static str, u16, &'static str)]) -> Result<String, String> {
            for (nth, server) in
                ["10.0.0.1:8080", "10.0.1.1:8080", "10.0.2.1:8080", "10.0.3.1:8080", "10.0.1.1:9000"].iter().enumerate()
            {
                let special = if nth == 0 { special.to_vec() } else { Vec::new() };
                self.0.serve(server, move |request| match special.iter().find(|(path, ..)| request[4..].starts_with(path)) {
                    Some((_, status, "")) => format!("HTTP/1.0 {status} X\r\n\r\n"),
                    Some((_, status, location)) => format!("HTTP/1.0 {status} X\r\nlocation: {location}\r\n\r\n"),
                    None => format!("HTTP/1.0 200 OK\r\n\r\n{request}"),
                });
            }
            self.1.fetch(0).await.map_err(|failure| failure.message)
        }
    }

    #[tokio::test]
    async fn a_page_may_move_to_the_new_leader_but_nowhere_else() {
        for before in [&[][..], &[("/shop", 307, "http://db-1.db:8080/shop")]] {
            let test = Test::new("http://db-0:8080/shop");
            test.fetch(before).await.expect("it works before the fault");
            for leader in ["http://db-2:8080/shop", "http://10.0.1.1:8080/shop?redirected"] {
                test.fetch(&[("/shop", 307, leader)]).await.expect(leader);
            }
            test.fetch(&[]).await.expect("it has become the leader");
            for other in [
                "install",
                "//db-1:8080/install",
                "//db-1:9000/shop",
                "//maintenance-0:8080/shop",
                "//example.com/shop",
                "//127.0.0.1/shop",
            ] {
                assert!(test.fetch(&[("/shop", 302, other)]).await.expect_err(other).contains(" instead of db-"), "{other}");
            }
            assert!(test.fetch(&[("/shop", 304, "")]).await.is_err());
        }
    }

    #[tokio::test]
    async fn a_page_that_always_redirects_is_as_good_as_its_destination() {
        let test = Test::new("http://db/shop");
        assert!(test.fetch(&[("/shop", 301, "https://example.com/shop")]).await.is_err_and(|why| why.contains("use a command")));
        assert!(test.fetch(&[("/shop", 302, "http://db/login?token=1")]).await.is_ok());
        assert!(test.fetch(&[("/shop", 302, "/login?token=2")]).await.is_ok());
        assert_eq!(
            test.fetch(&[("/shop", 302, "/install")]).await,
            Err("it leads to db:80/install instead of db:80/login".to_owned())
        );
        assert_eq!(
            test.fetch(&[("/shop", 302, "/login"), ("/login", 404, "")]).await,
            Err("HTTP 404 Not Found for db:80/login".to_owned())
        );
        assert_eq!(test.fetch(&[("/shop", 302, "/shop")]).await, Err("more than 5 redirects".to_owned()));
    }

    #[tokio::test]
    async fn a_server_that_has_forgotten_its_redirect_to_another_program_fails() {
        let test = Test::new("http://db-0:8080/");
        assert!(test.fetch(&[("/", 302, "//maintenance-0:8080/")]).await.is_ok() && test.fetch(&[]).await.is_err());
    }

    #[tokio::test]
    async fn a_login_follows_a_redirect_only_to_a_replica() {
        for (location, is_sent) in [("/other", true), ("//db-1:8080/shop", true), ("//maintenance-0:8080/", false)] {
            let request = Test::new("http://a:b@db-0:8080/shop").fetch(&[("/shop", 302, location)]).await.expect(location);
            assert_eq!(request.contains("authorization: Basic YTpi"), is_sent, "{location}");
        }
    }
}
