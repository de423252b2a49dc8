//! Real programs in a real sandbox, in front of a cluster without VMs. Their traffic stays on loopback.

use super::names::Names;
use super::outside::Outside;
use super::resolver_files::HostResolver;
use super::router::Router;
use super::samples::{Nodes, names, router};
use super::sandbox::{Sandbox, write_resolver_files};
use ktcw_engine::user_files::UserFiles;
use ktcw_judge::history::contacts::Contacts;
use nix::unistd::geteuid;
use serde_json::json;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, ResourceRecord};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};

const PRELUDE: &str = r#"
import os, socket
socket.setdefaulttimeout(60)
def ask(host, port, timeout=60):
    try:
        connection = socket.create_connection((host, port), timeout)
    except OSError as error:
        return type(error).__name__
    connection.sendall(b"?")
    return connection.makefile().read()
"#;

#[test]
#[ignore = "each sandbox runs it"]
fn send_sockets() {
    super::sandbox::send_sockets().expect("sent");
}

/// Each server answers with its name. The host's name server knows only `wiki.corp.example`, which is this computer.
async fn cluster(names: Names) -> Arc<Router> {
    let nodes = Arc::new(Nodes::default());
    for (address, name) in [
        ("10.0.0.1:8080", "db-0"),
        ("10.0.1.1:8080", "db-1"),
        ("10.0.2.1:8080", "db-2"),
        ("10.0.0.1:7000", "undeclared"),
        ("10.96.0.2:80", "plain"),
        ("10.96.0.3:80", "kube-proxy"),
    ] {
        nodes.serve(address, move |_| name.to_owned());
    }
    let mut router = router(&nodes, names);
    let server = UdpSocket::bind("127.0.0.1:0").await.expect("bound");
    router.host_resolver =
        HostResolver { servers: vec![server.local_addr().expect("bound")], domains: vec!["corp.example".to_owned()] };
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, from)) = server.recv_from(&mut query).await {
            let mut reply = Packet::parse(&query[..length]).expect("a query").into_reply();
            let record =
                ResourceRecord::new(reply.questions[0].qname.clone(), CLASS::IN, 0, RData::A(Ipv4Addr::LOCALHOST.into()));
            if record.name.to_string() == "wiki.corp.example" && record.match_qtype(reply.questions[0].qtype) {
                reply.answers.push(record);
            }
            server.send_to(&reply.build_bytes_vec().expect("a reply"), from).await.expect("sent");
        }
    });
    Arc::new(router)
}

/// The output of a Python program in a new sandbox.
async fn python(router: &Arc<Router>, program: &str) -> String {
    let files = UserFiles::create(&std::env::temp_dir()).expect("a directory");
    let sandbox = Sandbox::create(router, &write_resolver_files(router, &files).expect("written")).await.expect("a sandbox");
    let output =
        sandbox.enter("/usr".as_ref()).args(["python3", "-c", &format!("{PRELUDE}{program}")]).output().await.expect("started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[tokio::test]
async fn a_program_sees_what_a_pod_sees_and_stays_the_users() {
    let program = "print(ask('plain', 80), ask('db-2.db', 8080), ask('10.0.0.1', 7000), ask('nearby.shop', 80), ask('typo', 80), os.getuid(), os.getcwd())";
    assert_eq!(python(&cluster(names()).await, program).await, format!("plain db-2 undeclared db-0 gaierror {} /usr", geteuid()));
    assert!(!std::fs::read_to_string("/etc/resolv.conf").expect("readable").contains("shop.svc"));
}

#[tokio::test]
async fn a_connection_is_accepted_only_after_the_pod_has_accepted_it() {
    let program = "own = socket.create_server(('', 5432)); print(ask('db-0', 5432), ask('db-0', 9, timeout=1.5))";
    assert_eq!(python(&cluster(names()).await, program).await, "ConnectionRefusedError TimeoutError");
}

#[tokio::test]
async fn a_sticky_or_headless_service_can_be_steered_to_each_endpoint() {
    let router = cluster(names()).await;
    assert_eq!((python(&router, "print(ask('plain', 80))").await.as_str(), router.hidden_endpoints()), ("plain", 0));
    assert_eq!((python(&router, "print(ask('sticky', 80))").await.as_str(), router.hidden_endpoints()), ("kube-proxy", 2));
    for turn in 0..2 {
        router.steer(Some(turn));
        let reached =
            python(&router, "print(*{ask('sticky', 80), ask('sticky', 80), ask('db', 8080), ask('alias', 8080)})").await;
        assert_eq!(reached, format!("db-{turn}"));
    }
    // Only db-0 has this port. Python tries all addresses of a name.
    for (turn, answer) in [(Some(1), "ConnectionRefusedError"), (Some(2), "undeclared"), (None, "undeclared")] {
        router.steer(turn);
        assert_eq!(python(&router, "print(ask('db', 7000))").await, answer);
    }
    assert_eq!(router.contacts(), Contacts { application: true, ..Contacts::default() });
}

#[tokio::test]
async fn connections_are_not_mixed_up_even_with_equal_source_ports() {
    let program = r#"
from concurrent.futures import ThreadPoolExecutor
def ask_from(source, port):
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    connection.bind(("", source)); connection.connect(("db-0", port)); connection.sendall(b"?")
    return port, connection.makefile().read()
print(sorted(set(ThreadPoolExecutor(32).map(lambda n: ask_from(20000 + n // 2, [7000, 8080][n % 2]), range(400)))))"#;
    assert_eq!(python(&cluster(names()).await, program).await, "[(7000, 'undeclared'), (8080, 'db-0')]");
}

#[tokio::test]
async fn a_long_answer_arrives_over_tcp() {
    let mut names = names();
    let pods = Vec::from_iter((0..100).map(|nth| format!("web-{nth}")));
    pods.iter().enumerate().for_each(|(nth, name)| names.add_pod(name, &format!("10.0.9.{nth}")));
    names.add_service("web", json!({ "clusterIP": "None" }), &Vec::from_iter(pods.iter().map(String::as_str)));
    assert_eq!(python(&cluster(names).await, "print(len(socket.getaddrinfo('web', 80, type=socket.SOCK_STREAM)))").await, "100");
}

#[tokio::test]
async fn the_hosts_names_and_ports_stay_reachable_beside_the_programs_own() {
    let router = cluster(names()).await;
    let has_ipv6 = std::net::UdpSocket::bind("[::1]:0").is_ok();
    for (ip, name, family) in [("127.0.0.1", "wiki", "AF_INET")].into_iter().chain(has_ipv6.then_some(("::1", "::1", "AF_INET6")))
    {
        let tcp = TcpListener::bind((ip, 0)).await.expect("bound");
        let udp = UdpSocket::bind((ip, 0)).await.expect("bound");
        let [tcp_port, udp_port] = [tcp.local_addr(), udp.local_addr()].map(|address| address.expect("bound").port());
        tokio::spawn(async move {
            udp.send_to(b"udp", udp.recv_from(&mut [0]).await?.1).await?;
            let (mut stream, _) = tcp.accept().await?;
            stream.read_u8().await?;
            stream.write_all(b"tcp").await
        });
        let program = format!(
            "udp = socket.socket(socket.{family}, socket.SOCK_DGRAM); udp.bind(('', 5000)); udp.sendto(b'?', ('{ip}', {udp_port}))
own = socket.create_server(('{ip}', 5000), family=socket.{family}); socket.create_connection(('{ip}', 5000)).sendall(b'own')
print(udp.recv(9).decode(), ask('{name}', {tcp_port}), own.accept()[0].recv(9).decode(), ask('{ip}', 1))"
        );
        assert_eq!(python(&router, &program).await, "udp tcp own ConnectionRefusedError", "{ip}");
    }
    assert!(router.contacts().check(true).is_err_and(|why| why.message.contains("127.0.0.1")));
}

/// The router of a client with the URL `db://plain`.
async fn client_of_plain(allow_outside: Vec<String>) -> Arc<Router> {
    let mut router = Arc::into_inner(cluster(names()).await).expect("the only owner");
    router.url_host = Some("plain".to_owned());
    router.outside = Outside::Only(allow_outside);
    Arc::new(router)
}

#[tokio::test]
async fn the_service_of_the_url_can_be_steered_to_each_ready_endpoint() {
    let router = client_of_plain(Vec::new()).await;
    assert_eq!(router.url_endpoints(), [Ipv4Addr::new(10, 0, 0, 1), Ipv4Addr::new(10, 0, 1, 1)]);
    for (turn, answer) in [(Some(0), "db-0"), (Some(1), "db-1"), (None, "plain")] {
        router.steer(turn);
        assert_eq!(python(&router, "print(ask('plain', 80))").await, answer);
    }
}

#[tokio::test]
async fn a_client_with_a_url_reaches_this_computer_only_at_an_allowed_address() {
    let server = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = server.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = server.accept().await {
            stream.read_u8().await.expect("a question");
            stream.write_all(b"own broker").await.expect("written");
        }
    });
    let program = format!("print(ask('localhost', {}))", address.port());

    let router = client_of_plain(vec!["127.0.0.1:1".to_owned()]).await;
    assert_eq!(python(&router, &program).await, "ConnectionRefusedError");
    assert!(router.contacts().refused.contains(&address.to_string()) && router.contacts().outside.is_empty());

    for allowed in [address.to_string(), format!("localhost:{}", address.port())] {
        assert_eq!(python(&client_of_plain(vec![allowed]).await, &program).await, "own broker");
    }
}

#[test]
fn all_of_this_works_without_root() {
    let mut tests = std::process::Command::new("/proc/self/exe");
    if geteuid().is_root() {
        tests.uid(12345).gid(12345).current_dir("/").env_clear().env("PATH", "/usr/bin:/bin");
    }
    let output = tests.args(["network::tests::", "--skip", "without_root"]).output().expect("started");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !printed.contains(" 0 passed"), "{printed}");
}
