//! Changes to etcd, leases, API servers, the VIP, workers and pods.

use super::{Cluster, MEMBER_2, Row, down, unreachable};

pub(super) const CHANGES: &[Row] = &[
    // etcd
    (
        "a member was removed",
        |c| {
            for i in [0, 1] {
                c.edit(&format!("controller-{i} web"), "etcd", MEMBER_2, "");
            }
            down(c, "controller-2", "etcd");
            c.exit("controller-2 web", "etcd", 7, &refused(&["status"]));
            c.exit("controller-2 web", "etcd-write", 7, &refused(&["put", "range", "alarms"]));
        },
        &[
            "fail unit.etcd controller-2",
            "fail etcd.status controller-2",
            "fail etcd.members",
            "unknown etcd.learners",
            "unknown etcd.leader",
            "fail etcd.write controller-2",
            "fail etcd.read controller-2",
            "unknown etcd.hash",
            "unknown etcd.alarms",
        ],
    ),
    ("a member is missing from one member list", |c| c.edit("controller-0 web", "etcd", MEMBER_2, ""), &["fail etcd.members"]),
    (
        "a member has another peer URL",
        |c| c.edit("controller-1 web", "etcd", "https://192.168.77.13:2380", "https://192.168.77.99:2380"),
        &["fail etcd.members"],
    ),
    (
        "there is an unknown member",
        |c| c.edit("controller-1 web", "etcd", MEMBER_2, r#",{"ID":"7","name":"mallory","peerURLs":["https://192.0.2.9:2380"]}"#),
        &["fail etcd.members"],
    ),
    (
        "two members have the same name",
        |c| {
            let second = r#",{"ID":"7","name":"controller-2","peerURLs":["https://192.0.2.9:2380"]}"#;
            (0..3).for_each(|i| c.edit(&format!("controller-{i} web"), "etcd", MEMBER_2, &format!("{MEMBER_2}{second}")));
        },
        &["fail etcd.members"],
    ),
    ("a member is listed twice", |c| c.edit("controller-1 web", "etcd", MEMBER_2, &MEMBER_2.repeat(2)), &["fail etcd.members"]),
    (
        "a member has different ids in two lists",
        |c| c.edit("controller-1 web", "etcd", r#""ID":"10238857303342113634""#, r#""ID":"42""#),
        &["fail etcd.members"],
    ),
    (
        "a member belongs to another cluster",
        |c| c.edit("controller-2 web", "etcd", "\"cluster_id\":\"17109410851830738414\"", "\"cluster_id\":\"9\""),
        &["fail etcd.members"],
    ),
    (
        "a member is a learner",
        |c| c.edit("controller-0 web", "etcd", r#""name":"controller-2","#, r#""name":"controller-2","isLearner":true,"#),
        &["fail etcd.learners"],
    ),
    (
        "members report different leaders",
        |c| c.edit("controller-2 web", "hash", "\"leader\":\"7872708925295583049\"", "\"leader\":\"10238857303342113634\""),
        &["fail etcd.leader"],
    ),
    (
        "members report different terms",
        |c| c.edit("controller-0 web", "hash", "\"raftTerm\":\"2\"", "\"raftTerm\":\"3\""),
        &["fail etcd.leader"],
    ),
    (
        "one member has no leader",
        |c| c.edit("controller-0 web", "hash", "\"leader\":\"7872708925295583049\",", ""),
        &["fail etcd.leader"],
    ),
    (
        "the leader is not a member",
        |c| {
            for i in 0..3 {
                c.edit(&format!("controller-{i} web"), "hash", "\"leader\":\"7872708925295583049\"", "\"leader\":\"5\"");
            }
        },
        &["fail etcd.leader"],
    ),
    ("one member has a different hash", |c| c.edit("controller-1 web", "hash", "\"hash\":", "\"hash\":1"), &["fail etcd.hash"]),
    (
        "one member was compacted at another revision",
        |c| c.edit("controller-1 web", "hash", "\"compact_revision\":\"-1\"", "\"compact_revision\":\"5\""),
        &["unknown etcd.hash"],
    ),
    ("one member returns no hash", |c| c.drop_section("controller-1 web", "hash"), &["unknown etcd.hash"]),
    (
        "the alarm list has an alarm",
        |c| {
            let from = "\"raft_term\":\"2\"}}\n=18ea7ec934afbcae= alarms";
            let to = "\"raft_term\":\"2\"},\"alarms\":[{\"memberID\":\"9918885553558706259\",\"alarm\":\"NOSPACE\"}]}\n=18ea7ec934afbcae= alarms";
            c.edit("controller-0 web", "etcd-write", from, to);
        },
        &["fail etcd.alarms"],
    ),
    (
        "a member status has an alarm",
        |c| {
            let errors = r#""version":"3.6.16","errors":["memberID:9918885553558706259 alarm:NOSPACE "]"#;
            c.edit("controller-2 web", "etcd", r#""version":"3.6.16""#, errors);
        },
        &["fail etcd.alarms"],
    ),
    (
        "another etcd version runs",
        |c| c.edit("controller-2 web", "etcd", r#""version":"3.6.16""#, r#""version":"3.5.1""#),
        &["fail etcd.status controller-2"],
    ),
    (
        "one member has no quorum",
        |c| {
            let timed_out =
                "{\"error\":\"etcdserver: request timed out\",\"code\":14,\"message\":\"etcdserver: request timed out\"}";
            let put = format!(
                "{timed_out}\n=18ea7ec934afbcae= put 503 0 7.001 \n\n=18ea7ec934afbcae= range 0 28 5.001 Operation timed out\n\n=18ea7ec934afbcae= alarms 0 28 5.001 Operation timed out\n"
            );
            c.exit("controller-1 web", "etcd-write", 28, &put);
        },
        &["fail etcd.write controller-1", "fail etcd.read controller-1", "unknown etcd.alarms"],
    ),
    (
        "a read returns an old revision",
        |c| c.edit("controller-1 web", "etcd-write", "\"mod_revision\":\"", "\"mod_revision\":\"-"),
        &["fail etcd.read controller-1"],
    ),
    (
        "a read returns a wrong value",
        |c| c.edit("controller-1 web", "etcd-write", "\"value\":\"", "\"value\":\"AAAA"),
        &["fail etcd.read controller-1"],
    ),
    (
        "a read finds nothing",
        |c| c.edit("controller-1 web", "etcd-write", "\"kvs\":[", "\"none\":["),
        &["fail etcd.read controller-1"],
    ),
    // leader election
    ("a lease has expired", |c| c.edit_api(SCHEDULER_RENEWED, "2026-11-22T22:33:04"), &["fail lease.kube-scheduler"]),
    (
        "a lease was renewed in the future",
        |c| c.edit_api(SCHEDULER_RENEWED, "2026-11-22T22:34:24"),
        &["unknown lease.kube-scheduler"],
    ),
    (
        "a lease is held by an unknown node",
        |c| c.edit_api("controller-1_b9363084", "controller-9_b9363084"),
        &["fail lease.kube-controller-manager"],
    ),
    (
        "a lease is held by a worker",
        |c| c.edit_api("controller-1_b9363084", "worker-0_b9363084"),
        &["fail lease.kube-controller-manager"],
    ),
    (
        "a lease has no holder",
        |c| c.edit_api("controller-1_b9363084-bc62-4a05-8d7e-c889bdb608ac", ""),
        &["fail lease.kube-controller-manager"],
    ),
    (
        "a lease does not exist",
        |c| {
            for i in 0..3 {
                c.edit(&format!("controller-{i} web"), "api", "= lease/kube-scheduler 200 ", "= lease/kube-scheduler 404 ");
            }
        },
        &["fail lease.kube-scheduler"],
    ),
    // apiserver
    (
        "an API server is down",
        |c| {
            for (name, error) in
                [("controller-0", 7), ("controller-1", 7), ("controller-2", 7), ("worker-0", 7), ("worker-1", 28)]
            {
                unreachable(c, name, "controller-1", error);
            }
            down(c, "controller-1", "kube-apiserver");
            c.exit("controller-1 web", "api", 7, &refused(&["lease/kube-controller-manager"]));
        },
        &["fail unit.kube-apiserver controller-1", "fail apiserver.ready controller-1"],
    ),
    (
        "one worker cannot reach one API server",
        |c| unreachable(c, "worker-1", "controller-1", 28),
        &["fail apiserver.reach worker-1"],
    ),
    (
        "one worker cannot reach any API server",
        |c| {
            for target in ["controller-0", "controller-1", "controller-2", "vip"] {
                unreachable(c, "worker-1", target, 28);
            }
        },
        &["fail apiserver.reach worker-1"],
    ),
    (
        "the VIP is unreachable",
        |c| {
            for name in ["controller-0", "controller-1", "controller-2", "worker-0", "worker-1"] {
                unreachable(c, name, "vip", 28);
            }
        },
        &["fail apiserver.vip"],
    ),
    (
        "an API server tells one node that it is not ready",
        |c| c.edit("worker-1 web", "matrix", "= controller-2 200 ", "= controller-2 500 "),
        &["fail apiserver.ready controller-2"],
    ),
    (
        "one node does not trust an API server's certificate",
        |c| unreachable(c, "worker-0", "controller-2", 60),
        &["fail apiserver.reach worker-0"],
    ),
    (
        "one node does not test the API servers",
        |c| c.drop_section("worker-0 web", "matrix"),
        &["unknown apiserver.reach worker-0"],
    ),
    ("two nodes have the VIP", |c| add_address(c, "controller-1", "192.168.77.10"), &["fail vip.holder"]),
    ("no node has the VIP", |c| c.edit("controller-0 probe", "addresses", "192.168.77.10", "192.0.2.1"), &["fail vip.holder"]),
    ("a worker has the VIP", |c| add_address(c, "worker-0", "192.168.77.10"), &["fail vip.holder"]),
    (
        "one node does not report its addresses",
        |c| c.exit("controller-2 probe", "addresses", 0, "environment: line 14: /proc/net/fib_trie: Permission denied"),
        &["unknown vip.holder"],
    ),
    // workers
    (
        "a node is not Ready",
        |c| {
            c.edit_api(
                r#""type":"Ready","status":"True","lastHeartbeatTime""#,
                r#""type":"Ready","status":"Unknown","lastHeartbeatTime""#,
            )
        },
        &["fail workers.ready worker-0", "fail workers.ready worker-1"],
    ),
    (
        "a node is not registered",
        |c| c.edit_api(r#"{"metadata":{"name":"worker-1""#, r#"{"metadata":{"name":"worker-7""#),
        &["fail workers.ready worker-1", "fail workers.expected"],
    ),
    (
        "a node has a different address",
        |c| c.edit_api(r#""address":"192.168.77.102""#, r#""address":"192.168.77.202""#),
        &["fail workers.ready worker-1"],
    ),
    (
        "a pod is missing",
        |c| c.edit_api(r#""nodeName":"worker-1""#, r#""nodeName":"worker-5""#),
        &[
            "fail pods.witness worker-1",
            "unknown pods.logs worker-1",
            "unknown pods.exec worker-1",
            "unknown pods.from-apiserver worker-1",
            "unknown pods.network worker-1",
            "unknown pods.service worker-1",
            "unknown pods.dns worker-1",
        ],
    ),
    (
        "a pod's address is outside its node's subnet",
        |c| c.edit_api("10.244.102.3", "10.244.101.9"),
        &["fail pods.witness worker-1"],
    ),
    (
        "an API server does not reach a pod",
        |c| c.edit("worker-0 pod", "log", "page 200", "page 503"),
        &["fail pods.from-apiserver worker-0"],
    ),
    (
        "DNS lookup fails",
        |c| {
            c.edit(
                "worker-0 pod",
                "exec",
                "@ name 0 worker-1",
                "@ name 1 wget: bad address 'witness.ktcw-system.svc.cluster.local'",
            )
        },
        &["fail pods.dns worker-0"],
    ),
    (
        "DNS lookup hangs",
        |c| {
            c.edit("worker-0 pod", "exec", "@ name 0 worker-1\n", "");
            let body = c.answers["worker-0 pod"]["exec"].0.clone();
            c.exit("worker-0 pod", "exec", 124, &body);
        },
        &["fail pods.dns worker-0"],
    ),
    (
        "a pod cannot reach another pod",
        |c| c.edit("worker-1 pod", "exec", "@ worker-0 0 worker-0", "@ worker-0 1 wget: download timed out"),
        &["fail pods.network worker-1"],
    ),
    (
        "the wrong pod answers",
        |c| c.edit("worker-1 pod", "exec", "@ worker-0 0 worker-0", "@ worker-0 0 worker-1"),
        &["fail pods.network worker-1"],
    ),
    (
        "the Service does not answer",
        |c| {
            c.edit(
                "worker-1 pod",
                "exec",
                "@ service 0 worker-0",
                "@ service 1 wget: can't connect to remote host: Connection refused",
            )
        },
        &["fail pods.service worker-1"],
    ),
    (
        "something else answers for the Service",
        |c| c.edit("worker-1 pod", "exec", "@ service 0 worker-0", "@ service 0 <html>hello</html>"),
        &["fail pods.service worker-1"],
    ),
    (
        "exec is refused",
        |c| {
            c.exit(
                "worker-1 pod",
                "exec",
                1,
                "error: Internal error occurred: error sending request: dial tcp: connection refused",
            )
        },
        &[
            "fail pods.exec worker-1",
            "unknown pods.network worker-1",
            "unknown pods.service worker-1",
            "unknown pods.dns worker-1",
        ],
    ),
    ("logs cannot be read", |c| c.edit("worker-1 pod", "log", "= log 200 ", "= log 502 "), &["fail pods.logs worker-1"]),
    (
        "the log is of another pod",
        |c| c.edit("worker-1 pod", "log", "witness on worker-1", "witness on worker-0"),
        &["fail pods.logs worker-1"],
    ),
];

const SCHEDULER_RENEWED: &str = "2026-11-22T22:33:24";

fn refused(names: &[&str]) -> String {
    let line = |name: &&str| {
        format!(
            "\n=18ea7ec934afbcae= {name} 0 7 0.000 Failed to connect to 192.168.77.13 port 2379 after 0 ms: Could not connect to server\n"
        )
    };
    names.iter().map(line).collect()
}

fn add_address(c: &mut Cluster, on: &str, address: &str) {
    let body = &mut c.answers.get_mut(&format!("{on} probe")).expect(on).get_mut("addresses").expect("addresses").0;
    *body += &format!("/proc/net/fib_trie:  |-- {address}\n/proc/net/fib_trie:     /32 host LOCAL\n");
}
