//! Boots the disks of a cluster with QEMU alone, for comparison.

use crate::support::rig::{Rig, command, eventually, target, virsh};
use std::io::Read as _;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Seconds that bare QEMU takes to boot fresh copies of the same five disks until SSH answers on all.
pub(crate) fn floor(rig: &Rig, round: usize) -> f64 {
    let plan = rig.plan();
    let nodes = plan["nodes"].as_array().expect("nodes");
    let place = tempfile::tempdir_in(target()).expect("a directory");
    let mut vms = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        let domain = node["domain"]["name"].as_str().expect("a name");
        let xml = virsh(&["dumpxml", domain]).exits(0).out;
        let named = |key: &str| node[key].as_str().expect("a field of the node").to_owned();
        vms.push(Bare::of(&xml, &named("name"), &named("ip"), place.path(), &format!("kb{round}{at}")));
    }
    for node in nodes {
        virsh(&["destroy", node["domain"]["name"].as_str().expect("a name")]).exits(0);
    }
    let begin = Instant::now();
    // Each VM has its own polling thread, so that polling one does not delay the measurement of another.
    std::thread::scope(|scope| {
        let watch = |vm| {
            let mut running = Running::of(vm, rig);
            scope.spawn(move || {
                let what = "SSH answers on a bare VM";
                eventually(what, Duration::from_secs(600), || running.answers());
                (begin.elapsed().as_secs_f64(), running)
            })
        };
        let watched: Vec<_> = vms.iter().map(watch).collect();
        let done: Vec<_> = watched.into_iter().map(|thread| thread.join().expect("the VM answered")).collect();
        done.iter().map(|(seconds, _)| *seconds).fold(0.0, f64::max)
    })
}

/// A VM with the configuration that libvirt has for it, but with its own disks.
struct Bare {
    args: Vec<String>,
    node: String,
    tap: String,
    address: SocketAddr,
}

impl Bare {
    fn of(xml: &str, node: &str, ip: &str, place: &Path, tap: &str) -> Bare {
        let document = roxmltree::Document::parse(xml).expect("XML");
        let find = |tag: &str| document.descendants().find(|node| node.has_tag_name(tag));
        let text = |tag: &str| find(tag).and_then(|node| node.text()).map(str::to_owned);
        let kvm = document.root_element().attribute("type") == Some("kvm");
        let mut args: Vec<String> = ["-nodefaults", "-no-user-config", "-display", "none", "-machine"].map(str::to_owned).into();
        args.push(if kvm { "q35,usb=off,hpet=off,accel=kvm".into() } else { "q35,usb=off,hpet=off,accel=tcg".into() });
        if kvm {
            let off = find("cpu").into_iter().flat_map(|cpu| cpu.children().filter(|c| c.attribute("policy") == Some("disable")));
            let off: String = off.filter_map(|feature| feature.attribute("name")).map(|name| format!(",-{name}")).collect();
            args.extend(["-cpu".into(), format!("host{off}")]);
        }
        let kib: u64 = text("memory").expect("memory").parse().expect("KiB");
        args.extend(["-m".into(), format!("{}M", kib / 1024), "-smp".into(), text("vcpu").expect("vcpu")]);
        args.extend(["-kernel".into(), text("kernel").expect("kernel"), "-append".into(), text("cmdline").expect("cmdline")]);
        for (flag, tag) in [("-initrd", "initrd"), ("-bios", "loader")] {
            args.extend(text(tag).into_iter().flat_map(|path| [flag.to_owned(), path]));
        }
        for disk in document.descendants().filter(|node| node.has_tag_name("disk")) {
            let child = |tag: &str| disk.children().find(|node| node.has_tag_name(tag)).expect("a disk's part");
            let file = child("source").attribute("file").expect("a file");
            let target = child("target").attribute("dev").expect("dev");
            let format = child("driver").attribute("type").expect("type");
            let serial = child("serial").text().expect("a serial");
            let (file, readonly) = fresh(file, format, place);
            let readonly = if readonly { ",readonly=on" } else { "" };
            args.extend(["-drive".into(), format!("if=none,id={target},format={format},file={}{readonly}", file.display())]);
            args.extend(["-device".into(), format!("virtio-blk-pci,disable-legacy=on,drive={target},serial={serial}")]);
        }
        let interface = find("interface").expect("an interface");
        let of = |tag: &str, key: &str| {
            interface.children().find(|n| n.has_tag_name(tag)).and_then(|n| n.attribute(key)).expect("an attribute")
        };
        let mac = of("mac", "address");
        let bridge = of("source", "bridge");
        command("ip", &["tuntap", "add", "dev", tap, "mode", "tap"]).exits(0);
        command("ip", &["link", "set", tap, "master", bridge, "up"]).exits(0);
        args.extend(["-netdev".into(), format!("tap,id=net,ifname={tap},script=no,downscript=no")]);
        args.extend(["-device".into(), format!("virtio-net-pci,disable-legacy=on,netdev=net,mac={mac},romfile=")]);
        args.extend(["-device", "virtio-rng-pci", "-device", "virtio-balloon-pci,free-page-reporting=on"].map(str::to_owned));
        args.extend(["-serial".into(), format!("file:{}", place.join(format!("{tap}.log")).display())]);
        Bare { args, node: node.to_owned(), tap: tap.to_owned(), address: format!("{ip}:22").parse().expect("an address") }
    }
}

/// Recreates a disk as it was before the first boot: an overlay on the same base image, or an empty disk. The seed is reused.
/// Returns the path and whether the disk is read-only.
fn fresh(file: &str, format: &str, place: &Path) -> (PathBuf, bool) {
    if format == "raw" {
        return (PathBuf::from(file), true);
    }
    let info = command("qemu-img", &["info", "--force-share", "--output", "json", file]).exits(0).json();
    let copy = place.join(Path::new(file).file_name().expect("a name"));
    let path = copy.display().to_string();
    let size = info["virtual-size"].to_string();
    let mut words = vec!["create", "-q", "-f", "qcow2"];
    if let Some(base) = info["full-backing-filename"].as_str() {
        words.extend(["-F", "qcow2", "-b", base]);
    }
    words.extend([path.as_str(), size.as_str()]);
    command("qemu-img", &words).exits(0);
    (copy, false)
}

struct Running<'a> {
    bare: &'a Bare,
    rig: &'a Rig,
    child: Child,
}

impl<'a> Running<'a> {
    fn of(bare: &'a Bare, rig: &'a Rig) -> Running<'a> {
        let child = Command::new("qemu-system-x86_64").args(&bare.args).stdin(Stdio::null()).spawn().expect("QEMU starts");
        Running { bare, rig, child }
    }

    /// Checks what `up` waits for: the SSH banner, then a successful command. The bare VMs have the same keys as the cluster's.
    fn answers(&mut self) -> bool {
        assert!(self.child.try_wait().expect("a child").is_none(), "QEMU ended: {:?}", self.bare.args);
        banner(self.bare.address).unwrap_or(false) && self.rig.run(&["ssh", &self.bare.node, "--", "true"]).code == 0
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        command("ip", &["link", "del", &self.bare.tap]);
    }
}

/// Whether sshd sends its banner.
fn banner(address: SocketAddr) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_millis(100))?;
    stream.set_read_timeout(Some(Duration::from_millis(500)))?;
    let mut message = [0; 4];
    stream.read_exact(&mut message)?;
    Ok(&message == b"SSH-")
}
