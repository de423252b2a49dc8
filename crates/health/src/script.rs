//! The probe: a bash script that reads the state of a node and prints it in sections (see `sections`).
//! It starts few processes, because each costs a node with one CPU 5–10 ms, and ten times that under emulation.

use ktcw_adapters::ssh::{quote, reseed};
use ktcw_model::plan::{Ca, Content, NodePlan, PkiItem, Plan, VOLUMES_DIR};
use ktcw_model::spec::Role;
use std::fmt::Write as _;
use std::time::Duration;

/// Time limits for the parts of a run. They are generous: a probe that takes three seconds elsewhere needs fifteen if five VMs share two
/// busy cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Deadlines {
    /// The limit for the probe script, and for every other query of a node.
    pub script: Duration,
    /// The limit for connecting to a server, including TLS.
    pub connect: Duration,
    /// The limit for each response.
    pub answer: Duration,
    /// How long to wait for the other API servers after the first has answered.
    pub grace: Duration,
    /// The limit for a command in a pod.
    pub exec: Duration,
    /// The limit for each `wget` of that command, in seconds.
    pub wget_s: u32,
}

/// The minimum of `Deadlines::script`, in seconds.
const MIN_SCRIPT_S: u32 = 60;

impl Deadlines {
    pub(crate) fn of(plan: &Plan) -> Self {
        let script_s = plan.timers.probe_deadline_s.max(MIN_SCRIPT_S);
        let part = |divisor: u32| Duration::from_secs((script_s / divisor).into());
        Self {
            script: part(1),
            // A TLS handshake with a busy node takes seconds. The limit for a response is above the 7 s after which etcd reports
            // quorum loss, because its error explains more than a timeout.
            connect: part(6),
            answer: part(5),
            grace: part(15),
            exec: part(3),
            wget_s: script_s / 10,
        }
    }
}

/// The shell functions that the probe uses.
const FUNCTIONS: &str = include_str!("probe_functions.sh");

/// Returns the script for one node. Bash parses all of `main` before it runs, so an interrupted connection runs nothing, and no command
/// can consume the script from standard input. `token` marks the sections of the output.
pub(crate) fn probe(node: &NodePlan, token: &str) -> String {
    let name = &node.name;
    let sections = sections(node);
    format!(
        "# ktcw-vm verify: probe of {name}\n\
         token={token}\n\
         {FUNCTIONS}\
         main() {{\n{sections}printf '@@{token} done\\n'\n}}\n\
         main </dev/null\n"
    )
}

/// The lines of the script that print its sections, each as `section NAME COMMAND`.
fn sections(node: &NodePlan) -> String {
    let files = quoted(node.files.iter().map(|file| &file.path));
    let certs = quoted(public_files(node));
    let kubeconfigs = quoted(kubeconfig_files(node));
    let reseeded = reseed::RECORD;
    let has_generation_id = quote(reseed::HAS_GENERATION_ID);
    let etcd_disk = if node.role == Role::Controller { "/var/lib/etcd" } else { "" };
    let volume_disk = if node.has_kubelet() { VOLUMES_DIR } else { "" };
    let mut sections = format!(
        "section state lines '*' /proc/uptime /proc/sys/kernel/hostname /run/cloud-init/result.json {reseeded}\n\
         section files stat -c '%f %u %g %s %n' -- {files} /etc/etcd/pki/*-key.pem /etc/kubernetes/pki/*-key.pem /etc/kubernetes/*.kubeconfig\n\
         section addresses lines '*' /proc/net/fib_trie\n\
         section memory lines '*' /proc/meminfo\n\
         section disks stat -f -c '%n %S %b %f' / {etcd_disk} {volume_disk}\n\
         section volume-disk lines '* {VOLUMES_DIR} *' /proc/self/mounts\n\
         section generation-id eval {has_generation_id}\n\
         section certs lines '*' {certs}\n"
    );
    if !kubeconfigs.is_empty() {
        let _ = writeln!(sections, "section kubeconfigs certificates_of {kubeconfigs}");
    }
    sections
}

/// The path of a CA's certificate on a node, if it has one.
pub(crate) fn ca_file(node: &NodePlan, wanted: Ca) -> Option<&str> {
    node.files.iter().find_map(|file| match &file.content {
        Content::Pki { item: PkiItem::CaCert { ca } } if *ca == wanted => Some(file.path.as_str()),
        _ => None,
    })
}

/// The files with certificates but without private keys.
fn public_files(node: &NodePlan) -> Vec<&str> {
    node.files
        .iter()
        .filter(|file| matches!(file.content, Content::Pki { item: PkiItem::CaCert { .. } | PkiItem::Cert { .. } }))
        .map(|file| file.path.as_str())
        .collect()
}

fn kubeconfig_files(node: &NodePlan) -> Vec<&str> {
    node.files
        .iter()
        .filter(|file| matches!(file.content, Content::Pki { item: PkiItem::Kubeconfig { .. } }))
        .map(|file| file.path.as_str())
        .collect()
}

fn quoted<T: AsRef<str>>(words: impl IntoIterator<Item = T>) -> String {
    words.into_iter().map(|word| quote(word.as_ref())).collect::<Vec<_>>().join(" ")
}
