//! Loaded images in new and restored VMs, autoscaling, and the proxy for image pulls.

use crate::support::image_archives::save_image;
use crate::support::rig::{ALL_ADDONS, Rig, eventually, step};
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::time::Duration;

const SIZE: [&str; 4] = ["--etcd", "1", "--workers", "1"];
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn images_reach_every_new_vm_and_autoscaling_and_the_pull_proxy_work() {
    let clusters = ["work", "copy"].map(Rig::native);
    let [rig, copy] = &clusters;
    rig.up_with_golden(&[&SIZE[..], &[ALL_ADDONS]].concat()).exits(0);
    let place = tempfile::tempdir().expect("a directory");
    rig.run(&["image", "load", &save_image(place.path(), "hello:1", "amd64").to_string_lossy()]).exits(0);
    let has_image = |rig: &Rig, node| rig.on(node, "ctr -n k8s.io images list -q").contains("/hello:1");

    step("the golden snapshot is older than the image");
    rig.run(&["fork", "golden", "--as", copy.cluster]).exits(0);
    assert!(has_image(copy, "worker-0"));
    copy.run(&["down", "--yes"]).exits(0);
    rig.run(&["down", "--yes", "--keep-golden"]).exits(0);
    rig.up_from_golden(&[&SIZE[..], &[ALL_ADDONS]].concat());
    assert!(has_image(rig, "worker-0"));
    rig.run(&["node", "add"]).exits(0);
    assert!(has_image(rig, "worker-1"));

    an_idle_deployment_scales_up_on_memory(rig);
    pulls_go_through_the_proxy(rig);
}

/// Even an idle container uses more than the target of one byte.
fn an_idle_deployment_scales_up_on_memory(rig: &Rig) {
    rig.run(&["kubectl", "create", "deployment", "hello", "--image", "hello:1"]).exits(0);
    rig.run(&["kubectl", "autoscale", "deployment", "hello", "--max", "3", "--memory", "1"]).exits(0);
    let replicas = || rig.run(&["kubectl", "get", "deployment", "hello", "-o", "jsonpath={.status.readyReplicas}"]).out;
    eventually("the autoscaler adds replicas", TIMEOUT, || replicas() == "3");
}

fn pulls_go_through_the_proxy(rig: &Rig) {
    let proxy = TcpListener::bind((rig.plan()["network"]["gateway"].as_str().expect("an address"), 0)).expect("a port");
    proxy.set_nonblocking(true).expect("a socket option");
    let config = tempfile::NamedTempFile::new().expect("a file");
    let url = format!("http://jane:p%40ss@{}", proxy.local_addr().expect("an address"));
    std::fs::write(&config, format!("pull-proxy.url = '{url}'")).expect("written");
    rig.run(&["up", "--no-golden", "--config", &config.path().to_string_lossy()]).exits(0);
    rig.run(&["kubectl", "run", "remote", "--image", "registry.example/app:1"]).exits(0);

    let mut request: Vec<String> = Vec::new();
    eventually("containerd connects to the proxy", TIMEOUT, || {
        if let Ok((stream, _)) = proxy.accept() {
            stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a socket option");
            request = BufReader::new(stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        }
        !request.is_empty()
    });
    assert_eq!(request[0], "CONNECT registry.example:443 HTTP/1.1");
    // jane:p@ss
    assert!(request.contains(&"Proxy-Authorization: Basic amFuZTpwQHNz".to_owned()), "{request:?}");
}
