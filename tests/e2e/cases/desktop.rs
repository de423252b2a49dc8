//! An ordinary user on an ordinary computer, from the first login on.

use crate::support::deployments::{busybox, workload};
use crate::support::desktop::{Computer, PROMPT, Terminal};
use crate::support::rig::{Finished, PROGRAM, ROOT, command, step, target};
use serde_json::json;

const MAKE_UP: &str = "make up IMAGE=/files/image.tar.gz SIZE='--etcd 1 --workers 1' ARGS=\"$ACCEL\"";
const UP_ONE_NODE: &str = "eval ktcw-vm up --etcd 1 --workers 0 --addons none --no-golden \"$ACCEL\"";

/// Its probe runs in a user namespace, like a client.
const DRILL: &str = r#"
name = "web"
fault = { type = "pause-pod" }
target = { pods = "app=web" }
hold = "1 s"
recovery = { observe = "1 s" }
setup = { manifests = ["web.yaml"] }
probe = [{ command = 'test "$(id -un)" = ann && curl --silent --fail --max-time 5 http://web/' }]
then = [{ at = "0 s", command = "ktcw-vm ssh worker-0 -- true" }]
"#;

/// It is solved at once, but only if its script runs as the user, and reaches the fork without another password.
const LAB: &str = r#"
name = "who"
title = "Nothing breaks"
story = "Nothing."
level = "beginner"
minutes = 1
hit = "leader"
hints = ["None."]
fault = [{ does = "nothing", run = "true" }]
check = [{ what = "the user", points = 1, run = 'test "$(id -un)" = ann && ktcw-vm kubectl get namespace only-in-fork' }]
solution = [{ why = "None.", run = ["true"] }]
"#;

/// Gives the user a copy of this checkout, with its uncommitted changes.
fn add_checkout(computer: &Computer) {
    let files = "git ls-files -z --cached --others --exclude-standard | tar --create --null --ignore-failed-read --files-from=-";
    command("sh", &["-c", &format!("cd \"$0\" && {files} --file \"$1\""), ROOT, &computer.file("checkout.tar")]).exits(0);
    computer.as_root("cd /home/ann; mkdir ktcw-vm; tar -xf /files/checkout.tar -C ktcw-vm; chown -R ann: ktcw-vm");
}

fn in_checkout(computer: &Computer) -> Terminal {
    let mut terminal = computer.login();
    terminal.run("cd ktcw-vm && PATH=$PWD/bin:$PATH").exits(0);
    terminal
}

#[track_caller]
fn asks_once_before_the_build(made: &Finished) {
    let (before, after) = made.out.split_once("Step 2").expect("a second step");
    assert_eq!((before.matches(PROMPT).count(), after.matches(PROMPT).count()), (1, 0), "{}", made.out);
    assert!(!made.out.contains("AUTHENTICATING"), "polkit has asked:\n{}", made.out);
}

/// A drill, a lab and a fork in the login of the first `make up`, and the rest after a reboot.
fn use_the_cluster(computer: &Computer, mut terminal: Terminal) {
    let server = busybox("mkdir -p /www; echo ok >/www/index.html; exec httpd -f -p 8080 -h /www");
    let ports = json!({ "selector": { "app": "web" }, "ports": [{ "port": 80, "targetPort": 8080 }] });
    let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" }, "spec": ports });
    computer
        .write("web.yaml", &format!("{}\n---\n{service}\n", workload("Deployment", "web", 1, json!({ "containers": [server] }))));
    computer.write("web.toml", DRILL);
    computer.write("who.toml", LAB);
    terminal.run("mkdir ~/labs && cp /files/who.toml ~/labs && cp /files/web.* ~").exits(0);

    for (line, code) in [
        ("ktcw-vm drill run ~/web.toml --yes", 0),
        ("ktcw-vm lab start scheduler-kubeconfig", 0),
        ("ktcw-vm lab check", 3),
        ("ktcw-vm lab reset --yes", 0),
    ] {
        assert!(!terminal.run(line).exits(code).out.contains(PROMPT), "{line} needs no root");
    }
    use_a_fork(&mut terminal);
    terminal.run("ktcw-vm stop").exits(0);
    assert_eq!(computer.as_root("find /home/ann ! -user ann -o ! -group ann"), "");
    assert_eq!(computer.as_root("ls /etc/sudoers.d; find /home/ann -perm /6000"), "README\ntimeout");
    drop(terminal);

    computer.reboot();
    let mut terminal = in_checkout(computer);
    assert!(!terminal.run("ktcw-vm start").exits(0).out.contains(PROMPT));
    terminal.run("make down ARGS=--yes").exits(0);
    assert_eq!(computer.as_root("virsh -q list --all"), "");
}

fn use_a_fork(terminal: &mut Terminal) {
    // KSM is a setting of the kernel, which the container shares with this computer.
    terminal
        .run("umask 077; sudo -k; ktcw-vm fork golden --as copy --no-ksm")
        .exits(0)
        .mentions("needs root to create the network namespace");
    let manifest = "<(echo '{\"apiVersion\": \"v1\", \"kind\": \"Namespace\", \"metadata\": {\"name\": \"only-in-fork\"}}')";
    terminal.run(&format!("ktcw-vm kubectl -c copy create -f {manifest}")).exits(0);
    terminal.run(&format!("ktcw-vm kubectl -c copy get -f /dev/fd/3 3< {manifest}")).exits(0);
    terminal.run("ktcw-vm kubectl get namespace only-in-fork").exits(1);
    terminal.run("ktcw-vm lab start who --labs ~/labs -c copy").exits(0);
    terminal.run("ktcw-vm lab check -c copy").exits(0);
    terminal.run("ktcw-vm lab reset -c copy --yes").exits(0);
    terminal.run("ktcw-vm drill run ~/web.toml --yes -c copy").exits(0);
    // The proxy listens in the user's network, and ends with its command.
    let request =
        "curl --silent --insecure --retry 20 --retry-connrefused --retry-delay 1 --output /dev/null https://127.0.0.1:16443/";
    for signal in ["TERM", "KILL"] {
        terminal.run(&format!("sudo -v; ktcw-vm proxy -c copy --listen 127.0.0.1:16443 </dev/null & {request}")).exits(0);
        terminal.run(&format!("kill -{signal} $!; wait $!; sleep 1; ! pgrep -f 'ktcw-vm prox[y]'")).exits(0);
    }
    terminal.run("ktcw-vm down -c copy --yes && test -z \"$(ip netns list | grep ktcw)\"").exits(0);

    let script = "test $(id -un):$(id -gn):$MINE = ann:ann:kept && grep -q CapPrm:.0000000000000000 /proc/self/status \
                  && ktcw-vm kubectl get nodes >/dev/stderr && exit 7";
    terminal.run(&format!("MINE=kept ktcw-vm run --no-ksm --no-verify -- sh -c '{script}'")).exits(7);
    terminal.run("! ktcw-vm list | grep run-").exits(0);
}

pub(crate) fn the_first_make_up_compiles_and_asks_once() {
    let computer = Computer::new();
    add_checkout(&computer);
    command("cargo", &["vendor", "--locked", "--manifest-path", &format!("{ROOT}/Cargo.toml"), &computer.file("crates")])
        .exits(0);
    command("chmod", &["-R", "a+rX", &computer.file("crates")]).exits(0);
    computer.write("cargo.toml", "source.crates-io.replace-with = 'files'\nsource.files.directory = '/files/crates'\n");
    computer.as_root("ln -s /opt/rust/bin/{cargo,rustc} /usr/local/bin; mkdir /.cargo; cp /files/cargo.toml /.cargo/config.toml");

    let mut terminal = in_checkout(&computer);
    asks_once_before_the_build(&terminal.run(MAKE_UP).exits(0));
    use_the_cluster(&computer, terminal);
}

pub(crate) fn an_answered_dialog_of_polkit_is_not_taken_for_access() {
    let computer = Computer::new();
    add_checkout(&computer);
    computer.write("agent.py", include_str!("../../desktop/polkit_agent.py"));
    computer.as_root("echo KTCW_PROGRAM=/files/ktcw-vm >/etc/environment");
    computer.as_root("KTCW_PROGRAM=/files/ktcw-vm KTCW_IMAGE_SOURCE=/files/image.tar.gz /home/ann/ktcw-vm/setup/install.sh run");

    let mut terminal = in_checkout(&computer);
    terminal.run("ktcw-vm up </dev/null").exits(69).mentions("ann is not in the group libvirt").mentions("ktcw-vm setup");
    terminal.run("(python3 /files/agent.py &); for _ in $(seq 30); do [ -e ~/dialogs ] || sleep 1; done").exits(0);
    terminal.run("virsh -c qemu:///system version && grep libvirt ~/dialogs && : >~/dialogs").exits(0);
    asks_once_before_the_build(&terminal.run(MAKE_UP).exits(0));
    terminal.run("id -nG ann | grep -w libvirt && test ! -s ~/dialogs").exits(0);
    use_the_cluster(&computer, terminal);
}

/// This computer has Ubuntu's access to libvirt, by a group instead of polkit, and libvirt's rules are in nftables.
pub(crate) fn the_package_creates_a_cluster_and_notices_dockers_firewall() {
    let computer = Computer::new();
    command(&format!("{ROOT}/setup/package.sh"), &[PROGRAM, &computer.file("")]).exits(0);
    computer.as_root(
        "apt-get -qq update; DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends apparmor /files/*.deb
         apparmor_parser --skip-kernel-load --skip-cache /usr/share/ktcw-vm/usr.bin.ktcw-vm
         echo 'auth_unix_rw = \"none\"' >>/etc/libvirt/libvirtd.conf
         echo 'firewall_backend = \"nftables\"' >>/etc/libvirt/network.conf
         # libvirt adds no rules at all if the kernel lacks an action of tc, which only DHCP needs.
         ln -s /bin/true /usr/local/sbin/tc
         printf '[Socket]\\nSocketMode=0660\\nSocketGroup=libvirt\\n' | systemctl edit --stdin libvirtd.socket
         systemctl stop libvirtd.service; systemctl restart libvirtd.socket",
    );
    let mut terminal = computer.login();
    terminal.run("ktcw-vm image import /files/image.tar.gz").exits(0);
    terminal.run("ktcw-vm doctor").exits(69).mentions("this login is not in the group libvirt");
    let created = terminal.run(UP_ONE_NODE).exits(0);
    assert_eq!(created.out.matches(PROMPT).count(), 1, "{}", created.out);
    let notices = |terminal: &mut Terminal| {
        ["up", "doctor", "doctor --running"]
            .map(|words| terminal.run(&format!("ktcw-vm {words}")).out.contains("reaches nothing outside"))
    };
    assert_eq!(notices(&mut terminal), [false; 3]);

    step("Docker's policy");
    computer.as_root("iptables --policy FORWARD DROP");
    assert_eq!(notices(&mut terminal), [true; 3]);
    let warning = terminal.run("ktcw-vm up").exits(0).out;
    step("no router");
    computer.as_root("ip -n router link set lan down");
    assert_eq!(notices(&mut terminal), [false; 3]);
    computer.as_root("ip -n router link set lan up; for _ in $(seq 20); do ping -c 1 192.0.2.1 && break; sleep 1; done");
    assert_eq!(notices(&mut terminal), [true; 3]);
    terminal.run(warning.rsplit_once("with Docker or ufw: ").expect("the rules").1.trim()).exits(0);
    assert_eq!(notices(&mut terminal), [false; 3]);
    terminal.run("sudo ktcw-vm status").mentions("Leave out sudo");
    terminal.run("ktcw-vm down --yes").exits(0);
}

/// It installs the last commit, without the changes since.
pub(crate) fn the_program_of_cargo_install_creates_a_cluster_with_and_without_systemd() {
    let computer = Computer::new();
    let (url, root, build) =
        (format!("file://{ROOT}"), computer.file("cargo"), target().join("e2e/cargo-install").display().to_string());
    command("cargo", &["install", "--locked", "--git", &url, "ktcw-vm", "--debug", "--root", &root, "--target-dir", &build])
        .exits(0);
    // cargo would have needed these.
    computer
        .as_root("apt-get -qq update; DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends libvirt-dev");
    let mut terminal = computer.login();
    terminal.run("PATH=/files/cargo/bin:$PATH; ktcw-vm image import /files/image.tar.gz").exits(0);
    let created = terminal.run(UP_ONE_NODE).exits(0).mentions("libvirt-daemon-system");
    assert_eq!(created.out.matches(PROMPT).count(), 1, "{}", created.out);
    terminal.run("ktcw-vm down --yes").exits(0);

    step("a private libvirt");
    computer.as_root("systemctl stop 'libvirtd*' 'virtlogd*'; rm -f /run/libvirt/*-sock*");
    terminal.run(&format!("umask 077; export KTCW_SYSTEMD_DIR=/nonexistent; {UP_ONE_NODE}")).exits(0).mentions("private libvirt");
    let not_the_users = || computer.as_root("find /home/ann ! -user ann -o ! -group ann");
    assert_eq!(not_the_users(), "");
    let inside =
        "sudo -k; ktcw-vm libvirt exec -- sh -c 'test $(id -un) = ann && virsh -c qemu:///system list && ktcw-vm verify'";
    assert_eq!(terminal.run(inside).exits(0).out.matches(PROMPT).count(), 1);
    step("a cluster that version 0.1.0 has left to root");
    computer.as_root("chown -R root: /home/ann/.local/state/ktcw-vm");
    terminal.run("ktcw-vm verify").exits(0);
    assert_eq!(not_the_users(), "");
    terminal.run("ktcw-vm down --yes && ktcw-vm libvirt stop && test ! -e /var/lib/ktcw-vm/libvirt").exits(0);
}
