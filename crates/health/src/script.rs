//! The probe: a bash script that reads the state of a node and prints it in sections (see `sections`).
//! It starts few processes, because each costs a node with one CPU 5–10 ms, and ten times that under emulation.

use ktcw_adapters::ssh::{quote, reseed};
use ktcw_model::plan::{Ca, Content, FilePlan, NodePlan, PkiItem, Plan, VOLUMES_DIR};
use ktcw_model::spec::Role;
use std::fmt::Write as _;
use std::time::Duration;

/// Time limits for the parts of a run. They are generous: a probe that takes three seconds elsewhere needs fifteen if five VMs share two
/// busy cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Deadlines {
    /// The probe script, and every other query of a node.
    pub script: Duration,
    /// A connection to a server, including TLS.
    pub connect: Duration,
    /// A response.
    pub answer: Duration,
    /// How long to wait for the other API servers after the first has answered.
    pub grace: Duration,
    /// A command in a pod.
    pub exec: Duration,
    /// One `wget` in a pod.
    pub wget_s: u32,
}

/// Minimum of `Deadlines::script`, in seconds.
const MIN_SCRIPT_S: u32 = 60;

impl Deadlines {
    pub(crate) fn of(plan: &Plan) -> Self {
        let all = plan.timers.probe_deadline_s.max(MIN_SCRIPT_S);
        let part = |of: u32| Duration::from_secs((all / of).into());
        Self {
            script: part(1),
            // A TLS handshake with a busy node takes seconds. The limit for a response is above the 7 s after which etcd reports
            // quorum loss, because its error explains more than a timeout.
            connect: part(6),
            answer: part(5),
            grace: part(15),
            exec: part(3),
            wget_s: all / 10,
        }
    }
}

/// The script. Bash parses all of it before `main` runs, so an interrupted connection runs nothing, and no command can consume the
/// script from standard input.
pub(crate) fn probe(node: &NodePlan, token: &str) -> String {
    let files = quoted(node.files.iter().map(|file| &file.path));
    let certs = quoted(public_files(node));
    let kubeconfigs = quoted(kubeconfig_files(node));
    let (reseeded, has_generation_id) = (reseed::RECORD, quote(reseed::HAS_GENERATION_ID));
    let etcd_disk = if node.role == Role::Controller { "/var/lib/etcd" } else { "" };
    let volume_disk = if node.has_kubelet() { VOLUMES_DIR } else { "" };
    let mut body = format!(
        "s state lines '*' /proc/uptime /proc/sys/kernel/hostname /run/cloud-init/result.json {reseeded}\n\
         s files stat -c '%f %u %g %s %n' -- {files} /etc/etcd/pki/*-key.pem /etc/kubernetes/pki/*-key.pem /etc/kubernetes/*.kubeconfig\n\
         s addresses lines '*' /proc/net/fib_trie\n\
         s memory lines '*' /proc/meminfo\n\
         s disks stat -f -c '%n %S %b %f' / {etcd_disk} {volume_disk}\n\
         s volume-disk lines '* {VOLUMES_DIR} *' /proc/self/mounts\n\
         s generation-id eval {has_generation_id}\n\
         s certs lines '*' {certs}\n"
    );
    if !kubeconfigs.is_empty() {
        // Only the lines with certificates: private keys must not leave the node.
        let _ = writeln!(body, "s kubeconfigs lines '*certificate*-data: *' {kubeconfigs}");
    }
    format!(
        "# ktcw-vm verify: probe of {name}\n\
         export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\n\
         shopt -s nullglob\n\
         s() {{\n  local name=$1 exit; shift\n  printf '@@{token} begin %s\\n' \"$name\"\n  \"$@\" 2>&1; exit=$?\n  \
         printf '\\n@@{token} end %s %d\\n' \"$name\" \"$exit\"\n}}\n\
         # Like `grep -H`, but without a process. Prints once at the end, because sshd sends a packet for each write.\n\
         lines() {{\n  local pattern=$1 file line all found=(); shift\n  for file; do\n    mapfile -t all <\"$file\" || continue\n    \
         for line in \"${{all[@]}}\"; do\n      if [[ $line == $pattern ]]; then found+=(\"$file:$line\"); fi\n    \
         done\n  done\n  printf '%s\\n' \"${{found[@]}}\"\n}}\n\
         main() {{\n{body}printf '@@{token} done\\n'\n}}\n\
         main </dev/null\n",
        name = node.name
    )
}

/// Path of a CA's certificate on a node, if it has one.
pub(crate) fn ca_file(node: &NodePlan, wanted: Ca) -> Option<&str> {
    node.files.iter().find_map(|file| match &file.content {
        Content::Pki { item: PkiItem::CaCert { ca } } if *ca == wanted => Some(file.path.as_str()),
        _ => None,
    })
}

/// Files with certificates but without private keys.
fn public_files(node: &NodePlan) -> Vec<&str> {
    let public = |file: &&FilePlan| matches!(file.content, Content::Pki { item: PkiItem::CaCert { .. } | PkiItem::Cert { .. } });
    node.files.iter().filter(public).map(|file| file.path.as_str()).collect()
}

fn kubeconfig_files(node: &NodePlan) -> Vec<&str> {
    let has = |file: &&FilePlan| matches!(file.content, Content::Pki { item: PkiItem::Kubeconfig { .. } });
    node.files.iter().filter(has).map(|file| file.path.as_str()).collect()
}

fn quoted<T: AsRef<str>>(words: impl IntoIterator<Item = T>) -> String {
    words.into_iter().map(|word| quote(word.as_ref())).collect::<Vec<_>>().join(" ")
}
