//! Keys, tokens and the encryption key for Secrets are only where they are needed. They are not in other files, process
//! arguments, libvirt definitions, consoles, logs or reports, on the host or on the nodes. Each search must also find a known
//! value, to prove that it works.

use crate::support::drill_runs::passing_report;
use crate::support::rig::{Rig, artefacts, command, step};
use ktcw_adapters::ssh::quote;
use ktcw_model::secret::{Secret, leak_tests};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Patterns that no log may match either: a private key's PEM marker, a key in a kubeconfig, and a signed token.
const SECRET_PATTERN: &str =
    "PRIVATE KEY-----|client-key-data: [A-Za-z0-9+/]{24}|eyJ[A-Za-z0-9_-]{16,}\\.eyJ[A-Za-z0-9_-]{16,}\\.";

/// Its clients use the keys of both etcd and the API.
const BRIEF_DRILL: &str =
    "name = 'audit'\nfault = { type = 'slow', delay_ms = 5 }\ntarget.node = 'worker-0'\nhold = '1 s'\nload.api = true";

/// A word that appears nowhere else.
fn planted() -> String {
    format!("ktcw-audit-{}", uuid::Uuid::new_v4().simple())
}

/// No CA key is on a node, every key has mode 0600, and no key is in the plan, the journal or a process's arguments.
pub(crate) fn keys_are_only_where_they_are_needed(rig: &Rig) {
    let authorities = words(&rig.dir().join("pki/ca"));
    let others = words(&rig.dir());
    assert!(authorities.len() > 100 && others.len() > authorities.len(), "{} and {}", authorities.len(), others.len());
    for node in rig.nodes() {
        // Finds PEM keys, keys in kubeconfigs, and the encryption key for Secrets.
        let secret = "grep -rlsE 'PRIVATE KEY|client-key-data|aescbc|secretbox|aesgcm' /etc/etcd /etc/kubernetes /etc/ssh";
        let modes = rig.on(node, &format!("{secret} | xargs -r stat -c '%a %U %n'"));
        assert!(modes.lines().count() >= 2, "too few key files on {node}: {modes}");
        let loose: Vec<&str> = modes.lines().filter(|line| !line.starts_with("600 root ")).collect();
        assert!(loose.is_empty(), "{node}: {loose:?}");
        let kept = rig.on(node, "cat /etc/etcd/pki/* /etc/kubernetes/pki/* /etc/kubernetes/*.kubeconfig /var/lib/cloud/instance/user-data.txt /run/cloud-init/*.json 2>/dev/null; true");
        assert!(others.iter().any(|word| kept.contains(word)), "the search must find the keys of {node}");
        assert!(!authorities.iter().any(|word| kept.contains(word)), "{node} has a CA's key");
        let theirs = words_of_other_nodes(rig, node);
        assert!(theirs.len() > 100, "{node}: {} words", theirs.len());
        assert!(!theirs.iter().any(|word| kept.contains(word)), "{node} has another node's key");
        no_key_in_arguments(node, &rig.on(node, ARGUMENTS), "/usr/lib/systemd/systemd", &others);
    }
    no_key_in_arguments("this computer", &command("bash", &["-c", ARGUMENTS]).exits(0).out, "qemu-system", &others);
    for name in ["plan.json", "journal.jsonl", "cluster.json"] {
        let text = std::fs::read_to_string(rig.dir().join(name)).expect(name);
        assert!(!text.contains("PRIVATE KEY"), "{name}");
        assert!(!others.iter().any(|word| text.contains(word)), "{name} holds a key");
    }
}

/// Runs `work`, and returns its result and the command lines of the host's processes, sampled five times a second meanwhile.
pub(crate) fn arguments_while<T>(work: impl FnOnce() -> T) -> (T, BTreeSet<String>) {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let watching = scope.spawn(|| {
            let mut met = BTreeSet::new();
            while !over.load(Ordering::SeqCst) {
                met.extend(arguments_now());
                std::thread::sleep(Duration::from_millis(200));
            }
            met
        });
        let done = work();
        over.store(true, Ordering::SeqCst);
        (done, watching.join().expect("watched"))
    })
}

fn arguments_now() -> Vec<String> {
    let files = entries(Path::new("/proc")).into_iter().map(|of| of.join("cmdline"));
    let read = files.filter_map(|file| std::fs::read(file).ok()).filter(|bytes| !bytes.is_empty());
    read.map(|bytes| String::from_utf8_lossy(&bytes).replace('\0', " ")).collect()
}

/// `arguments`: the result of `arguments_while` for the `up` that created the cluster.
pub(crate) fn up_has_passed_no_key(cluster: &Rig, arguments: &BTreeSet<String>) {
    let all = arguments.iter().map(String::as_str).collect::<Vec<_>>().join("\n");
    for seen in [format!("up -c {}", cluster.cluster), "qemu-system".to_owned()] {
        no_key_in_arguments("this computer during up", &all, &seen, &words(&cluster.dir()));
    }
    assert!(!all.contains("PRIVATE KEY"), "a key is among the arguments of a process");
}

const ARGUMENTS: &str = "cat /proc/[0-9]*/cmdline | tr '\\0' ' '";

fn no_key_in_arguments(whose: &str, arguments: &str, seen: &str, words: &BTreeSet<String>) {
    assert!(arguments.contains(seen), "{whose}: the process list must include {seen}");
    assert!(!words.iter().any(|word| arguments.contains(word)), "{whose}: a key is among the arguments of a process");
}

/// No key or token is in journals, reports, consoles, libvirt definitions or logs, on the host or on a node, and only the owner
/// can read the host's secret files.
pub(crate) fn logs_and_reports_contain_no_secret(rig: &Rig) {
    // These leave records, logs and a report on the host.
    rig.run(&["snapshot", "save", "audited"]).exits(0);
    rig.run(&["fault", "inject", "slow", "delay_ms=5", "--target", "node=worker-0"]).exits(0);
    rig.repair();
    let drill = tempfile::Builder::new().suffix(".toml").tempfile().expect("a file");
    std::fs::write(&drill, BRIEF_DRILL).expect("written");
    passing_report(rig, &drill.path().to_string_lossy(), &[]);
    let words = words(&rig.dir());
    let planted = planted();
    step(&format!("searching for {} strings from {} secrets", words.len(), secrets(&rig.dir()).len()));
    let wanted = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(wanted.path(), words.iter().chain([&planted]).map(|word| format!("{word}\n")).collect::<String>())
        .expect("written");
    check_state_directory(rig, wanted.path());
    check_host_logs(rig, wanted.path(), &planted);
    check_support_bundle(rig, wanted.path());
    for node in rig.nodes() {
        check_node_logs(rig, node, &words, &planted);
    }
}

/// The search finds every known secret file and no other file, and only the owner can read those files.
fn check_state_directory(rig: &Rig, wanted: &Path) {
    let dir = rig.dir();
    let holding = |how: &str| -> BTreeSet<PathBuf> {
        command("bash", &["-c", &format!("LC_ALL=C grep -rla {how} {}", dir.display())]).out.lines().map(PathBuf::from).collect()
    };
    let found: BTreeSet<PathBuf> =
        &holding(&format!("-F -f {}", wanted.display())) | &holding(&format!("-E -e {}", quote(SECRET_PATTERN)));
    let kept: BTreeSet<PathBuf> = secrets(&dir).into_iter().map(|(path, _)| path).collect();
    let certificates = rig.plan()["certs"].as_array().expect("certificates").len();
    assert!(kept.len() > certificates && kept.is_subset(&found), "not found: {:?}", kept.difference(&found));
    let elsewhere: Vec<&PathBuf> = found.difference(&kept).collect();
    assert!(elsewhere.is_empty(), "secrets are in {elsewhere:?}");
    let mut todo = vec![dir];
    let mut read = 0;
    while let Some(dir) = todo.pop() {
        assert_eq!(mode(&dir), 0o700, "{}", dir.display());
        for path in entries(&dir) {
            if path.is_dir() {
                todo.push(path);
                continue;
            }
            let mode = mode(&path);
            assert!(mode == 0o600 || (mode == 0o644 && !found.contains(&path)), "{}: mode {mode:o}", path.display());
            read += 1;
        }
    }
    assert!(read > 3 * certificates, "{read} files");
}

/// Users give support bundles to strangers, so a bundle must contain no secret.
fn check_support_bundle(rig: &Rig, wanted: &Path) {
    let place = tempfile::tempdir().expect("a directory");
    let packed = place.path().join("bundle.tar.gz");
    let open = place.path().join("open");
    // Imitates the partial etcd snapshot that a killed drill leaves behind: a binary file with all of the cluster's data.
    let left = rig.dir().join("snapshot.db.partial");
    std::fs::write(&left, b"ktcw-audit-\x00left by a drill").expect("written");
    rig.run(&["support", "bundle", &packed.to_string_lossy()]).exits(0);
    std::fs::remove_file(left).expect("removed");
    std::fs::create_dir(&open).expect("a directory");
    command("tar", &["-xzf", &packed.to_string_lossy(), "-C", &open.to_string_lossy()]).exits(0);
    let grep = |how: &str| command("bash", &["-c", &format!("LC_ALL=C grep -rla {how} {}", open.display())]);
    assert!(
        grep(&format!("-w -e {}", rig.cluster)).exits(0).out.lines().count() > 3,
        "the bundle must contain plan, journal and definitions"
    );
    for how in [format!("-F -f {}", wanted.display()), format!("-E -e {}", quote(SECRET_PATTERN)), "-e ktcw-audit-".to_owned()] {
        let found = grep(&how);
        assert_eq!((found.code, found.out.as_str()), (1, ""), "{how}: a secret is in the bundle");
    }
}

/// Searches the logs of libvirt and QEMU, console logs, libvirt definitions and this suite's artefacts. Skips the VMs' disks,
/// which do contain keys.
fn check_host_logs(rig: &Rig, wanted: &Path, planted: &str) {
    let places = format!(
        "/var/log/libvirt /etc/libvirt /run/libvirt /var/lib/libvirt/qemu /var/lib/libvirt/images {}",
        artefacts().display()
    );
    let list_files = format!(
        "find {places} -type f \\( -size -64M -name '*.log' -o -name '*.xml' -o -name '*.status' -o -name '*.txt' -o -name '*.json' \\) 2>/dev/null"
    );
    let files = command("bash", &["-c", &list_files]).out;
    assert!(
        files.lines().filter(|file| file.contains(&rig.domain("controller-0"))).count() >= 2,
        "the console log and the definition must be among\n{files}"
    );
    // A control file that both searches must find: it has the planted word and a line that looks like a key.
    let control = artefacts().join("audit-control.txt");
    std::fs::write(&control, format!("x {planted} y\nclient-key-data: {}\n", "QUJD".repeat(6))).expect("written");
    for how in [format!("-F -f {}", wanted.display()), format!("-E -e {}", quote(SECRET_PATTERN))] {
        let found = command("bash", &["-c", &format!("export LC_ALL=C; {list_files} | xargs -r grep -sla {how}")]);
        // xargs exits with 123 if grep found no match in one batch of files, which is not an error.
        assert!(found.code == 0 || found.code == 123, "{}: {}", found.code, found.err);
        assert_eq!(found.out.trim(), control.display().to_string(), "only the control file may match");
    }
    std::fs::remove_file(control).expect("removed");
}

/// Searches a node's journal and logs. The search strings are sent in batches on the command line, which is not logged.
fn check_node_logs(rig: &Rig, node: &str, words: &BTreeSet<String>, planted: &str) {
    let logs = "{ journalctl -b -o cat; cat /var/log/*.log /run/cloud-init/*.log; } 2>/dev/null";
    rig.on(node, &format!("logger -t ktcw-audit {planted}; journalctl --sync"));
    // Search only for strings of up to 44 characters, the length of a 32-byte key in base64.
    let short: Vec<&str> = words.iter().map(String::as_str).filter(|word| word.len() <= 44).collect();
    assert!(short.len() > 200, "{}", short.len());
    for some in short.chunks(1000) {
        let pattern = quote(&some.join("\n"));
        let output = rig.on(
            node,
            &format!("echo $({logs} | wc -l) $({logs} | grep -acF -e {planted}) $({logs} | grep -acF -e {pattern}) $({logs} | grep -acE -e {})", quote(SECRET_PATTERN)),
        );
        let numbers: Vec<u64> = output.split_whitespace().map(|number| number.parse().expect("a number")).collect();
        let [lines, control, keys, shaped] = numbers.as_slice() else { panic!("{node}: {output}") };
        assert!(*lines > 300 && *control >= 1, "{node}: {output}: the search must find the planted word");
        assert_eq!((keys, shaped), (&0, &0), "{node}: {output}: lines, control, lines with a key, lines shaped like one");
    }
}

/// All strings that would reveal one of the secrets under a directory.
fn words(dir: &Path) -> BTreeSet<String> {
    secrets(dir).iter().flat_map(|(_, secret)| leak_tests::words(secret)).collect()
}

/// The same, but only for files that are named after a node other than `node`.
fn words_of_other_nodes(rig: &Rig, node: &str) -> BTreeSet<String> {
    let nodes = rig.nodes();
    let others = |path: &Path| {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        nodes.iter().any(|other| *other != node && name.contains(other))
    };
    secrets(&rig.dir()).iter().filter(|(path, _)| others(path)).flat_map(|(_, secret)| leak_tests::words(secret)).collect()
}

/// The secret files under a directory: keys, kubeconfigs and the encryption configuration for Secrets.
fn secrets(dir: &Path) -> Vec<(PathBuf, Secret)> {
    let mut found = Vec::new();
    let mut todo = vec![dir.to_owned()];
    while let Some(dir) = todo.pop() {
        for path in entries(&dir) {
            if path.is_dir() {
                todo.push(path);
                continue;
            }
            let in_its_place = path.components().any(|part| ["pki", "ssh"].iter().any(|place| part.as_os_str() == *place));
            let text = std::fs::read(&path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).expect("read");
            if in_its_place && ["PRIVATE KEY", "client-key-data", "secretbox"].iter().any(|word| text.contains(word)) {
                found.push((path, Secret::new(text)));
            }
        }
    }
    found
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()).collect()
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).expect("its metadata").permissions().mode() & 0o777
}
