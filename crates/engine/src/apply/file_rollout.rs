//! Finds outdated files on running nodes, and the restarts that new versions of them require.
//! The required restarts are stored on the node before its files change, so that a crash cannot lose one.

use crate::apply::inventory::{Inventory, ObservedNode};
use futures::future::join_all;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, keep_edits, put, quote};
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::{Content, ENCRYPTION_CONFIG, FilePlan, NodePlan, PkiItem, Plan, QUADLETS};
use ktcw_model::sanitize::one_line;
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use ktcw_pki::Keyring;
use std::collections::{BTreeMap, BTreeSet};

/// File on a node with the restarts and reloads that changed files still require, one `verb unit` per line.
pub(super) const RESTARTS_FILE: &str = "/etc/ktcw/owed";

/// Required restarts and reloads, e.g. `restart kubelet.service`.
pub(super) type Restarts = BTreeSet<String>;

pub(super) const RESTART_ETCD: &str = "restart etcd.service";
pub(super) const RESTART_APISERVER: &str = "restart kube-apiserver.service";

/// The files that are compared with the plan. /etc/resolv.conf is excluded, because the running system manages it.
fn compared(node: &NodePlan) -> impl Iterator<Item = &FilePlan> {
    node.files.iter().filter(|file| file.path != "/etc/resolv.conf")
}

/// The content of a file, from the plan or the key store.
pub(super) fn text(file: &FilePlan, keyring: &Keyring) -> Option<Secret> {
    match &file.content {
        Content::Text { text } => Some(Secret::new(text.clone())),
        Content::Pki { item } => keyring.item(item).cloned(),
    }
}

/// The expected digest of each compared file, by path.
pub(super) fn digests(node: &NodePlan, keyring: &Keyring) -> BTreeMap<String, String> {
    compared(node).filter_map(|file| Some((file.path.clone(), sha256_hex(text(file, keyring)?.expose())))).collect()
}

/// Shell script that prints a node's pending restarts, the digests of its files, and `end`.
fn inspection_script(node: &NodePlan) -> String {
    let paths: Vec<String> = compared(node).map(|file| quote(&file.path)).collect();
    format!(
        "sed 's/^/owed /' {RESTARTS_FILE} 2>/dev/null || true\nsha256sum -- {} 2>/dev/null || true\necho end\n",
        paths.join(" ")
    )
}

/// Reads the output of `inspection_script`. Returns `false` if it is truncated.
fn parse_inspection(answer: &str, node: &NodePlan, keyring: &Keyring, into: &mut ObservedNode) -> bool {
    let lines: Vec<&str> = answer.lines().collect();
    if lines.last() != Some(&"end") {
        return false;
    }
    let mut actual: BTreeMap<&str, &str> = BTreeMap::new();
    for line in &lines {
        if let Some(restarts) = line.strip_prefix("owed ") {
            into.restarts.insert(restarts.to_owned());
        } else if let Some((sum, path)) = line.split_once("  ") {
            actual.insert(path, sum);
        }
    }
    for (path, expected) in digests(node, keyring) {
        // The user may rotate the encryption keys on the nodes, so that file is stale only if it is missing.
        if actual.get(path.as_str()).is_none_or(|digest| *digest != expected && path != ENCRYPTION_CONFIG) {
            into.stale.insert(path);
        }
    }
    true
}

/// Finds outdated files and pending restarts on every reachable node. Returns the nodes that gave a complete answer.
pub async fn observe_files(plan: &Plan, guest: &dyn Guest, keyring: &Keyring, inventory: &mut Inventory) -> BTreeSet<NodeName> {
    let timeout = plan.timers.probe_deadline();
    let up = plan.nodes.iter().filter(|node| inventory.node(&node.name).ssh);
    let queries = up.map(|node| async move {
        let answer = guest.run(&node.name, Cmd::script(inspection_script(node), timeout)).await;
        (node, answer.ok().map(|output| output.stdout_text()))
    });
    let mut answered = BTreeSet::new();
    for (node, answer) in join_all(queries).await {
        let entry = inventory.nodes.entry(node.name.clone()).or_default();
        if answer.is_some_and(|answer| parse_inspection(&answer, node, keyring, entry)) {
            answered.insert(node.name.clone());
        }
    }
    answered
}

/// Files that differ from the plan, by node. Nodes that do not answer are left out.
pub async fn edited_files(plan: &Plan, guest: &dyn Guest, keyring: &Keyring) -> BTreeMap<NodeName, BTreeSet<String>> {
    let running = ObservedNode { ssh: true, ..ObservedNode::default() };
    let nodes = plan.nodes.iter().map(|node| (node.name.clone(), running.clone())).collect();
    let mut inventory = Inventory { nodes, ..Inventory::default() };
    let answered = observe_files(plan, guest, keyring, &mut inventory).await;
    // Certificates differ after a golden snapshot from before their renewal is restored; `certs check` compares them.
    let edited = answered.iter().filter_map(|name| {
        let node = plan.node(name)?;
        let stale = inventory.node(name).stale.into_iter().filter(|path| !is_certificate(node, path)).collect();
        Some((name.clone(), stale))
    });
    edited.collect()
}

/// Whether the file is one of the cluster's own certificates, keys or kubeconfigs.
fn is_certificate(node: &NodePlan, path: &str) -> bool {
    let content = node.files.iter().find(|file| file.path == path).map(|file| &file.content);
    matches!(content, Some(Content::Pki { item }) if !matches!(item, PkiItem::UserFile { .. }))
}

/// Writes planned files on a node, each with its content. First keeps a copy of each that was edited, and tells the user through `note`,
/// also about the copies that a boot has made. Idempotent.
///
/// # Errors
/// The errors of [`put`]. Earlier files are written already, and no edit is lost.
pub async fn replace_files(
    plan: &Plan,
    guest: &dyn Guest,
    node: &NodeName,
    files: &[(&FilePlan, Secret)],
    note: &(dyn Fn(&str) + Sync),
) -> Result<(), GuestError> {
    let deadline = plan.timers.probe_deadline();
    let contents: Vec<(&str, &str)> = files.iter().map(|(file, text)| (file.path.as_str(), text.expose())).collect();
    for (file, copy) in keep_edits(guest, node, &contents, deadline).await? {
        note(&one_line(&format!("{node}: replacing the edited {file}; your version is kept as {copy}")));
    }
    for (file, text) in files {
        put(guest, node, &file.path, text.expose().as_bytes(), file.mode, deadline).await?;
    }
    Ok(())
}

/// The restart or reload that makes a changed file effective. etcd needs one only for the user's settings: it reads its
/// certificates at each handshake, and uses the member list in its unit only to bootstrap.
pub(super) fn effect(path: &str) -> Option<&'static str> {
    let component = path.strip_prefix(QUADLETS).and_then(|rest| rest.trim_start_matches('/').strip_suffix(".container"));
    match (component, path) {
        (Some("kube-apiserver"), _) => Some(RESTART_APISERVER),
        (Some("kube-controller-manager"), _) | (_, "/etc/kubernetes/controller-manager.kubeconfig") => {
            Some("restart kube-controller-manager.service")
        }
        (Some("kube-scheduler"), _) | (_, "/etc/kubernetes/scheduler.kubeconfig") => Some("restart kube-scheduler.service"),
        (Some("kubelet"), _) | (_, "/etc/kubernetes/kubelet.kubeconfig" | "/etc/kubernetes/kubelet.yaml") => {
            Some("restart kubelet.service")
        }
        (Some("kube-proxy"), _) | (_, "/etc/kubernetes/kube-proxy.kubeconfig") => Some("restart kube-proxy.service"),
        (_, "/etc/keepalived/keepalived.conf") => Some("reload keepalived.service"),
        // The API server check starts and stops with keepalived.
        (
            _,
            "/etc/keepalived/watch-apiserver.sh"
            | "/etc/systemd/system/ktcw-apiserver-ready.service"
            | "/etc/systemd/system/keepalived.service.d/ktcw.conf",
        ) => Some("restart keepalived.service"),
        (_, path) if path.starts_with("/etc/kubernetes/pki/kubelet-server") || path.starts_with("/etc/kubernetes/kubelet/") => {
            Some("restart kubelet.service")
        }
        (_, path) if path.starts_with("/etc/kubernetes/apiserver/") => Some(RESTART_APISERVER),
        (_, path) if path.starts_with("/etc/kubernetes/controller-manager/") => Some("restart kube-controller-manager.service"),
        (_, path) if path.starts_with("/etc/kubernetes/kube-proxy/") => Some("restart kube-proxy.service"),
        (_, path) if path.starts_with("/etc/etcd/files/") || path == "/etc/etcd/arguments" => Some(RESTART_ETCD),
        (_, path) if path.starts_with("/etc/kubernetes/scheduler/") => Some("restart kube-scheduler.service"),
        (_, path) if path.starts_with("/etc/systemd/system/containerd.service.d/") || path == "/etc/containerd/node.toml" => {
            Some("restart containerd.service")
        }
        (_, path) if path.starts_with("/etc/kubernetes/pki/") || path == ENCRYPTION_CONFIG => Some(RESTART_APISERVER),
        _ => None,
    }
}

/// The restarts and reloads for changed files, limited to units that the node has.
pub(super) fn required_restarts(node: &NodePlan, stale: &BTreeSet<String>) -> Restarts {
    let effects = stale.iter().filter_map(|path| effect(path));
    effects.filter(|effect| has_unit_of(node, effect)).map(str::to_owned).collect()
}

/// Whether the node has the unit that a line such as `restart kubelet.service` names.
fn has_unit_of(node: &NodePlan, restart: &str) -> bool {
    restart.split_once(' ').is_some_and(|(_, unit)| node.units.iter().any(|own| own == unit))
}

/// Shell script that adds required restarts to those stored on the node. Runs before its files change.
pub(super) fn store_restarts(restarts: &Restarts) -> String {
    let lines: Vec<String> = restarts.iter().map(|line| quote(line)).collect();
    if lines.is_empty() {
        return "true\n".to_owned();
    }
    format!(
        "set -e\nmkdir -p /etc/ktcw\n{{ cat {RESTARTS_FILE} 2>/dev/null || true; printf '%s\\n' {}; }} | sort -u >{RESTARTS_FILE}.new\n\
         sync {RESTARTS_FILE}.new\nmv {RESTARTS_FILE}.new {RESTARTS_FILE}\nsync /etc/ktcw\n",
        lines.join(" ")
    )
}

/// Shell script that restarts the API server, if `restarts` require that. It moves the VIP away first if another node can take
/// it.
pub(super) fn restart_apiserver(restarts: &Restarts, has_other_control_planes: bool) -> Option<String> {
    restarts.contains(RESTART_APISERVER).then(|| {
        let release_vip = if has_other_control_planes { "systemctl stop keepalived.service\n" } else { "" };
        format!("set -e\nsystemctl daemon-reload\n{release_vip}systemctl restart kube-apiserver.service\n")
    })
}

/// Shell script that deletes the stored restarts, once the units work.
pub(super) fn forget_restarts() -> String {
    format!("rm -f {RESTARTS_FILE}\nsync /etc/ktcw 2>/dev/null || true\n")
}

/// Shell script for all restarts except that of the API server. On a control plane node, it also starts keepalived again.
pub(super) fn restart_others(restarts: &Restarts, control_plane: bool) -> String {
    let mut script = "set -e\nsystemctl daemon-reload\n".to_owned();
    for line in restarts.iter().filter(|line| *line != RESTART_APISERVER && !line.starts_with("reload ")) {
        script.push_str(&format!("systemctl {line}\n"));
    }
    if control_plane {
        script.push_str("systemctl start keepalived.service\n");
    }
    if restarts.contains("reload keepalived.service") {
        script.push_str("systemctl reload keepalived.service\n");
    }
    script
}

/// Shell script that waits for at most `seconds` until a restarted unit answers. It fails with the last error in the unit's log
/// if the unit ends again and again, for example because it rejects its arguments or a file. Returns `None` if there is nothing
/// to wait for.
pub fn await_unit_script(node: &NodePlan, unit: &str, seconds: u64) -> Option<String> {
    let curl_args = match unit {
        "etcd.service" => "--cert /etc/etcd/pki/client.pem --key /etc/etcd/pki/client-key.pem https://127.0.0.1:2379/health",
        "kube-apiserver.service" => "https://127.0.0.1:6443/readyz",
        "kube-controller-manager.service" => "https://127.0.0.1:10257/healthz",
        "kube-scheduler.service" => "https://127.0.0.1:10259/healthz",
        "kubelet.service" => "http://127.0.0.1:10248/healthz",
        // Without a Node, kube-proxy waits 30 s for one before it answers. Its old rules keep working meanwhile.
        "kube-proxy.service" if node.has_kubelet() => "http://127.0.0.1:10256/livez",
        _ => return None,
    };
    Some(format!("unit={unit}\nseconds={seconds}\nset -- {curl_args}\n{}", include_str!("await_unit.sh")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;
    use std::path::Path;
    use std::process::Command;

    fn stale(paths: &[&str]) -> BTreeSet<String> {
        paths.iter().map(|&path| path.to_owned()).collect()
    }

    #[test]
    fn each_changed_file_restarts_the_services_that_read_it() {
        let plan = samples::plan("ktcw", 3, 1, samples::kvm());
        let needs = |node: &NodePlan, path: &str| required_restarts(node, &stale(&[path])).into_iter().next();
        let controller = plan.controllers().next().expect("one");
        for (path, wanted) in [
            ("/etc/containers/systemd/etcd.container", None),
            ("/etc/etcd/pki/server.pem", None),
            ("/etc/environment", None),
            ("/etc/etcd/arguments", Some(RESTART_ETCD)),
            ("/etc/kubernetes/admin.kubeconfig", None),
            ("/etc/containers/systemd/kube-apiserver.container", Some(RESTART_APISERVER)),
            ("/etc/kubernetes/pki/apiserver-etcd-client.pem", Some(RESTART_APISERVER)),
            ("/etc/kubernetes/scheduler.kubeconfig", Some("restart kube-scheduler.service")),
            ("/etc/keepalived/keepalived.conf", Some("reload keepalived.service")),
            ("/etc/keepalived/watch-apiserver.sh", Some("restart keepalived.service")),
            ("/etc/systemd/system/ktcw-apiserver-ready.service", Some("restart keepalived.service")),
            ("/etc/systemd/system/keepalived.service.d/ktcw.conf", Some("restart keepalived.service")),
        ] {
            assert!(controller.files.iter().any(|file| file.path == path), "{path}");
            assert_eq!(needs(controller, path).as_deref(), wanted, "{path}");
        }
        let worker = plan.workers().next().expect("one");
        assert_eq!(needs(worker, "/etc/kubernetes/pki/kubelet-server.pem").as_deref(), Some("restart kubelet.service"));
        assert_eq!(needs(worker, "/etc/kubernetes/kube-proxy.kubeconfig").as_deref(), Some("restart kube-proxy.service"));
        // Workers have the CA but no API server.
        assert_eq!(needs(worker, "/etc/kubernetes/pki/ca.pem"), None);
    }

    /// Runs a real script in a shell, with `dir` in place of /etc/ktcw. Returns its calls of systemctl.
    fn run_in(dir: &Path, script: &str) -> String {
        let script = script.replace("/etc/ktcw", &dir.display().to_string()).replace("systemctl ", "echo systemctl ");
        let out = Command::new("bash").args(["-c", &script]).output().expect("bash");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        String::from_utf8_lossy(&out.stdout).into_owned()
    }

    #[test]
    fn required_restarts_accumulate_until_they_are_done() {
        let dir = tempfile::tempdir().expect("dir");
        let run = |script: &str| run_in(dir.path(), script);
        let both = Restarts::from(["restart kube-apiserver.service".to_owned(), "reload keepalived.service".to_owned()]);
        run(&store_restarts(&both));
        run(&store_restarts(&Restarts::from(["restart kube-scheduler.service".to_owned()])));
        run(&store_restarts(&Restarts::new()));
        let kept = std::fs::read_to_string(dir.path().join("owed")).expect("noted");
        assert_eq!(kept.lines().count(), 3, "{kept}");
        let all: Restarts = kept.lines().map(str::to_owned).collect();
        let output = run(&restart_others(&all, true));
        assert!(output.contains("restart kube-scheduler") && output.contains("reload keepalived"), "{output}");
        assert!(dir.path().join("owed").exists(), "until the units work");
        run(&forget_restarts());
        assert!(!dir.path().join("owed").exists());
    }

    #[test]
    fn the_vip_is_released_before_an_api_server_restarts_unless_it_is_the_only_one() {
        let restarts = Restarts::from([RESTART_APISERVER.to_owned()]);
        let output = run_in(Path::new("/nonexistent"), &restart_apiserver(&restarts, true).expect("an API server"));
        assert!(
            output.find("stop keepalived").expect("first") < output.find("restart kube-apiserver").expect("second"),
            "{output}"
        );
        assert!(!restart_apiserver(&restarts, false).expect("one").contains("keepalived"), "a single API server keeps the VIP");
    }

    #[test]
    fn the_wait_for_a_unit_ends_when_it_answers_or_keeps_failing() {
        let plan = samples::plan("ktcw", 1, 0, samples::kvm());
        let script = await_unit_script(&plan.nodes[0], "kube-apiserver.service", 2).expect("a health endpoint");
        let run = |fakes: &str| {
            let output =
                Command::new("bash").args(["-c", &format!("sleep() {{ :; }}\n{fakes}\n{script}")]).output().expect("bash");
            (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
        };
        assert_eq!(run("curl() { [ \"${!#}\" = https://127.0.0.1:6443/readyz ]; }"), (true, String::new()));
        assert_eq!(run("curl() { false; }; systemctl() { echo 0; }"), (false, "no answer after 2 s\n".to_owned()));
        let crashing = "curl() { false; }; systemctl() { echo 3; }; journalctl() { echo \"Error: $2\"; }";
        assert_eq!(run(crashing), (false, "Error: kube-apiserver.service\n".to_owned()));
    }
}
