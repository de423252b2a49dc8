//! Runs a drill until it prints a given step, so that a test can interrupt or kill it there. Also searches for anything a fault
//! may leave behind: on nodes, in libvirt, in etcd, in the API and in the cluster's directory.

use super::body::{self, Cause};
use super::rig::{Rig, virsh};
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::Duration;

pub(crate) const CONTROLLERS: [&str; 3] = ["controller-0", "controller-1", "controller-2"];
/// The prefix of each step that the program prints.
const MARK: &str = "· ";
/// The allowed clock skew between guest and host, in seconds, including one second for the query's latency.
const CLOCK_S: i64 = 3;

/// Prints a line for each leftover of a fault on a node. Units that are still starting do not count, nor does the unit that is
/// always there to apply the settings of a drill at each boot.
const LEFT: &str = r#"
nft list tables | grep ktcw_drill && echo 'packet rules'
tc qdisc show dev eth0 | grep netem
systemctl list-units --all --no-legend --plain 'ktcw-drill*' | grep -v '^ktcw-drill-settings.service '
find /run/ktcw-drill /run/containers/systemd /var/lib/ktcw/drill-settings -type f 2>/dev/null
ls /var/lib/etcd/ktcw-drill.db /var/lib/etcd/.ktcw-drill /var/lib/ktcw-drill-filler /var/lib/volumes/.ktcw-drill-filler 2>/dev/null
for unit in etcd kube-apiserver kube-controller-manager kube-scheduler kubelet; do
  systemctl cat "$unit.service" >/dev/null 2>&1 || continue
  state=$(systemctl show -P ActiveState "$unit.service")
  case $state in active | activating | reloading) ;; *) echo "$unit is $state" ;; esac
  find "/sys/fs/cgroup/system.slice/$unit.service" -name cgroup.procs -exec cat {} + 2>/dev/null | while read -r pid; do
    grep -q '^State:.T' "/proc/$pid/status" 2>/dev/null && echo "$unit has process $pid stopped"
  done
done
if [ "$(systemctl show -P ActiveState systemd-timesyncd.service)" = inactive ] &&
  [ "$(systemctl show -P ActiveEnterTimestampMonotonic systemd-timesyncd.service)" != 0 ]; then
  echo 'a stopped time daemon'
fi
for disk in etcd volumes; do
  mountpoint -q /var/lib/$disk || continue
  dmsetup info $disk | grep -q 'State: *ACTIVE' && dmsetup table $disk | grep -q linear || echo "a faulty disk: $disk"
done
true
"#;

/// A drill that has reached a step.
pub(crate) struct RunningDrill(Child);

impl RunningDrill {
    /// Starts a drill and waits until it prints a step for the `nth` time.
    pub(crate) fn at(rig: &Rig, name: &str, step: &str, nth: usize) -> RunningDrill {
        let mut child = rig
            .command(&["drill", "run", name])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program starts");
        let mut lines: Lines<BufReader<ChildStderr>> = BufReader::new(child.stderr.take().expect("piped")).lines();
        let mut all = Vec::new();
        let mut times = 0;
        while let Some(Ok(line)) = lines.next() {
            times += usize::from(line.split_once(MARK).is_some_and(|(_, text)| text.contains(step)));
            if times == nth {
                // Without a reader, the drill would die when it prints its next line.
                std::thread::spawn(move || lines.for_each(drop));
                return RunningDrill(child);
            }
            all.push(line);
        }
        let code = child.wait().expect("it ends").code();
        body::note_cause(Cause::of_exit("ktcw-vm drill", 0, code.unwrap_or_default()));
        panic!("{name} did not print {step:?} {nth} times and ended with {code:?}:\n{}", all.join("\n"));
    }

    /// Starts `fault repair`, which prints no steps.
    pub(crate) fn repairing(rig: &Rig) -> RunningDrill {
        RunningDrill(
            rig.command(&["fault", "repair"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the program starts"),
        )
    }

    pub(crate) fn end(&mut self, signal: &str) -> Option<i32> {
        let sent = Command::new("kill").args([&format!("-{signal}"), &self.0.id().to_string()]).status().expect("kill runs");
        assert!(sent.success());
        self.0.wait().expect("it ends").code()
    }

    pub(crate) fn kill_after(mut self, delay: Duration) {
        std::thread::sleep(delay);
        // It may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Lists leftovers on nodes, in libvirt, in etcd, in the API and next to the reports, one per line. A repaired cluster has none.
pub(crate) fn residue(rig: &Rig) -> Vec<String> {
    let mut left = Vec::new();
    for node in rig.nodes() {
        left.extend(on(rig, node).into_iter().map(|line| format!("{node}: {line}")));
    }
    for line in virsh(&["list", "--all"]).exits(0).out.lines().filter(|line| line.contains(&format!(" {}-", rig.cluster))) {
        if !line.trim_end().ends_with("running") {
            left.push(format!("libvirt: {}", line.trim()));
        }
    }
    let keys = rig.run(&["etcdctl", "get", "/ktcw/", "--prefix", "--keys-only"]).exits(0).out;
    let ours = keys.split_whitespace().filter(|key| !key.starts_with("/ktcw/verify/"));
    left.extend(ours.map(|key| format!("a key: {key}")));
    let maps = rig.run(&["kubectl", "get", "configmaps", "-n", "default", "-o", "name"]).exits(0).out;
    left.extend(maps.lines().filter(|map| map.contains("ktcw-drill-probe")).map(|map| format!("a probe's ConfigMap: {map}")));
    let cordoned = rig.kubectl("get nodes --field-selector spec.unschedulable=true -o name");
    left.extend(cordoned.lines().map(|node| format!("cordoned: {node}")));
    for entry in std::fs::read_dir(rig.dir()).expect("the cluster's directory").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("snapshot.") {
            left.push(format!("an etcd snapshot: {name}"));
        }
    }
    left
}

/// What is left on one node.
pub(crate) fn on(rig: &Rig, node: &str) -> Vec<String> {
    let output = rig.on(node, &format!("{LEFT}echo \"now $(date +%s)\""));
    let here = jiff::Timestamp::now().as_second();
    let (clock, left): (Vec<&str>, Vec<&str>) = output.lines().partition(|line| line.starts_with("now "));
    let there: i64 = clock.first().and_then(|line| line["now ".len()..].parse().ok()).expect("a clock");
    let off = (there - here).abs() > CLOCK_S;
    left.into_iter().map(str::to_owned).chain(off.then(|| format!("a clock that is {} s off", there - here))).collect()
}
