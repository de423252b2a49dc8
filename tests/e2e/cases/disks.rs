//! The volume disk: each fault beside its healthy twin, and the data's way through a restore, a fork, a resize, a backup and an upgrade.

use crate::cases::upgrades::upgrade;
use crate::support::examples::{has_lost_writes, run_expecting};
use crate::support::rig::{Rig, eventually, step, timeout_flag, virsh};
use ktcw_drill::run::options::HOLDING;
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use std::path::Path;
use std::time::Duration;

/// Keeps each value in a file of its own, so that each write needs a new block. `careful` waits for the disk and reports errors.
/// `careless` does neither.
const SERVER: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: db}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db, labels: {app: db}}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: data, persistentVolumeClaim: {claimName: db}}]
  containers:
    - name: db
      image: localhost/ktcw/pause:1.0
      ports: [{containerPort: 8080}]
      volumeMounts: [{name: data, mountPath: /data}]
      command:
        - sh
        - -c
        - |
          mkdir -p /tmp/cgi-bin; cd /tmp/cgi-bin; : >>/data/0
          script() { printf '#!/bin/sh\necho Content-Type: text/plain; echo; n=$QUERY_STRING; %s' "$2" >$1; busybox chmod +x $1; }
          script careful 'echo $n | busybox dd of=/data/$n conv=fsync && echo ok'
          script careless 'echo $n >/data/$n; echo ok'
          script read 'cat /data/* && echo ok'
          exec httpd -f -p 8080 -h /tmp
"#;

const CLIENT: &str = r#"
import http.client, json, os, sys
for line in sys.stdin:
    request = json.loads(line)
    try:
        server = http.client.HTTPConnection("db", 8080, timeout=4 * int(os.environ["KTCW_TIME_DILATION"]))
        server.request("GET", f"/cgi-bin/{sys.argv[1]}?{request['value']}" if request["op"] == "add" else "/cgi-bin/read")
        *values, last = server.getresponse().read().replace(b"\0", b"").split()
        reply = {"result": "ok" if last == b"ok" else "unknown", "values": [int(value) for value in values]}
    except (OSError, ValueError, http.client.HTTPException) as error:
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
"#;

fn start_server(rig: &Rig, flags: &[&str]) {
    rig.up(&[&["--etcd", "1", "--workers", "1"], flags].concat()).exits(0);
    create_server(rig);
}

fn create_server(rig: &Rig) {
    rig.apply(SERVER);
    rig.kubectl(&format!("wait --for=condition=Ready pod/db {}", timeout_flag(180)));
}

/// Replaces a file in the server's volume.
fn write(rig: &Rig, text: &str) {
    rig.on("worker-0", &format!("cd /var/lib/volumes/pvc-* && echo {text} >0 && sync 0"));
}

/// Reads it from the disk. The page cache is part of a snapshot, and would hide a disk that is not.
fn read(rig: &Rig) -> String {
    rig.on("worker-0", "mountpoint -q /var/lib/volumes && cd /var/lib/volumes/pvc-* && dd if=0 iflag=direct status=none")
}

/// The paths of a backup, and of a new file with its passphrase.
fn backup_files(directory: &Path) -> [String; 2] {
    std::fs::write(directory.join("passphrase"), "sesame\n").expect("written");
    ["backup", "passphrase"].map(|name| directory.join(name).display().to_string())
}

/// Writes a drill file, and returns its path. `mode`: careful or careless.
fn drill(directory: &Path, fault: &str, mode: &str, max_gap_s: u32) -> String {
    let text = format!(
        "name = 'db'\nfault = {{ type = {fault} }}\ntarget = {{ node-of = 'app=db' }}\nhold = '8 s'\n\
         load.interval_ms = 250\nrecovery.observe = '3 s'\n\
         client = {{ command = 'python3 client.py {mode}', max_gap = '{max_gap_s} s', settle = '4 s', recover = '200 s' }}"
    );
    std::fs::write(directory.join("client.py"), CLIENT).expect("written");
    std::fs::write(directory.join("db.toml"), text).expect("written");
    directory.join("db.toml").display().to_string()
}

pub(crate) fn each_disk_fault_tells_a_careful_server_from_a_careless_one(rig: &Rig) {
    let directory = tempfile::tempdir().expect("a directory");
    create_server(rig);
    let run =
        |verdict, fault, mode, max_gap_s| run_expecting(verdict, rig, &drill(directory.path(), fault, mode, max_gap_s), &[]);

    for fault in ["'stall-disk'", "'slow-disk', delay_ms = 2000"] {
        step(&format!("{fault}: flushes wait, while write returns"));
        let reasons = run(Fail, fault, "careful", 3).judgement.reasons;
        assert!(matches!(&reasons[..], [only] if only.ends_with("[check: gap]")), "{reasons:?}");
        run(Pass, fault, "careless", 3);
    }
    // A failing disk excuses any gap.
    for (fault, max_gap_s) in [("'fill-disk'", 60), ("'fail-disk'", 3)] {
        step(&format!("{fault}: only a server that ignores errors loses writes"));
        run(Pass, fault, "careful", max_gap_s);
        assert!(has_lost_writes(&run(Fail, fault, "careless", max_gap_s)));
    }

    step("the delayed writeback ends with a killed drill");
    let interval = || rig.on("worker-0", "sysctl --values vm.dirty_writeback_centisecs");
    assert_eq!(interval(), "500");
    rig.killed_at(&["drill", "run", &drill(directory.path(), "'stall-disk'", "careful", 60)], HOLDING);
    assert_ne!(interval(), "500");
    eventually("the watchdog resets it", Duration::from_secs(150), || interval() == "500");
}

pub(crate) fn a_backup_brings_a_volume_into_a_new_cluster(rig: &Rig) {
    create_server(rig);
    write(rig, "saved");
    is_saved_in_a_backup(rig, tempfile::tempdir().expect("a directory").path());
}

pub(crate) fn a_volume_survives_a_restore_a_fork_a_larger_disk_and_a_backup() {
    let [rig, fork] = ["volumes", "volumes-fork"].map(Rig::native);
    let directory = tempfile::tempdir().expect("a directory");
    start_server(&rig, &[]);
    write(&rig, "saved");
    rig.run(&["snapshot", "save", "data"]).exits(0);
    write(&rig, "later");
    rig.run(&["fork", "data", "--as", "volumes-fork"]).exits(0);
    assert_eq!([read(&fork), read(&rig)], ["saved", "later"]);
    fork.run(&["down", "--yes"]).exits(0);

    step("a blank disk must not look like an empty volume");
    let [backup, passphrase] = backup_files(directory.path());
    let export = ["snapshot", "export", &backup, "--passphrase-file", &passphrase];
    rig.on("worker-0", "sync && dmsetup suspend volumes && blkdiscard --force /dev/vdc");
    virsh(&["reset", "volumes-worker-0"]).exits(0);
    eventually("the node says so", Duration::from_secs(200), || {
        rig.run(&["ssh", "worker-0", "--", "journalctl -b -u ktcw-disk@volumes"]).out.contains("has lost its file system")
    });
    rig.on("worker-0", "! systemctl start kubelet && ! mkdir /var/lib/volumes/new");
    rig.run(&["verify"]).mentions("the volume disk is not mounted");
    rig.run(&export).exits(1);
    rig.run(&["snapshot", "restore", "data"]).exits(0);
    assert_eq!(read(&rig), "saved");

    rig.up(&["--volume-disk", "9"]).exits(2).mentions("can only grow");
    rig.up(&["--volume-disk", "12"]).exits(0);
    assert!(rig.on("worker-0", "df --output=size -BG /var/lib/volumes").ends_with("12G"));
    is_saved_in_a_backup(&rig, directory.path());
}

/// Exports and deletes the cluster, and imports it under another name.
pub(super) fn export_and_import(rig: &Rig, directory: &Path) -> Rig {
    let ([backup, passphrase], imported) = (backup_files(directory), Rig::native("imported"));
    rig.run(&["snapshot", "export", &backup, "--passphrase-file", &passphrase]).exits(0);
    let dilation = rig.dilation().to_string();
    rig.run(&["down", "--yes"]).exits(0);
    let mut import = vec!["snapshot", "import", &backup, "--passphrase-file", &passphrase, "--time-dilation", &dilation];
    import.extend(imported.accel().iter().map(String::as_str));
    imported.run(&import).exits(0);
    imported
}

/// After an import, the server must read `saved`.
fn is_saved_in_a_backup(rig: &Rig, directory: &Path) {
    let imported = export_and_import(rig, directory);
    eventually("the pod reads its data", Duration::from_secs(120), || {
        imported.run(&["kubectl", "exec", "db", "--", "cat", "/data/0"]).out.trim() == "saved"
    });
}

pub(crate) fn the_only_member_does_not_format_a_disk_that_has_lost_its_file_system(rig: &Rig) {
    let disk = "/dev/$(ls /sys/block/dm-*/slaves)";
    rig.on("controller-0", &format!("sync && dmsetup suspend etcd && blkdiscard --force {disk}"));
    virsh(&["reset", &rig.domain("controller-0")]).exits(0);
    eventually("the node says so", Duration::from_secs(200), || {
        rig.run(&["ssh", "controller-0", "--", "journalctl -b -u ktcw-disk@etcd"]).out.contains("has lost its file system")
    });
    rig.on("controller-0", "! systemctl start etcd && ! test -e /var/lib/etcd/data");
}

pub(crate) fn an_upgrade_keeps_a_volume_and_going_back_restores_it() {
    let rig = &Rig::native("volumes");
    start_server(rig, &["--kubernetes", "1.36"]);
    write(rig, "old");
    // A drain refuses a pod without a controller.
    rig.kubectl("delete pod db");
    upgrade(rig, &["--kubernetes", "1.37"]);
    create_server(rig);
    assert_eq!([read(rig).as_str(), rig.kubectl("exec db -- cat /data/0").trim()], ["old"; 2]);
    write(rig, "new");
    rig.run(&["upgrade", "--back", "--yes"]).exits(0);
    assert_eq!(read(rig), "old");
}
