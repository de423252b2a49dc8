//! Rendered XML matches the plan and escapes all text correctly.

use super::*;
use crate::libvirt::samples::{controller as plan, layout, network as network_plan, owner_in as owner, storage};
use roxmltree::Document;

/// Text that needs escaping: quotes, markup, an entity, a template, line ends, control characters and non-ASCII.
const NASTY: &str = "/home/o'hara \"x\" <b>&amp;]]>{{ 7*7 }}\n\tü%41\u{1}%/\u{ffff}state";

fn render(plan: &DomainPlan, layout: &Layout, owner: &Owner) -> String {
    domain_xml(plan, &storage(), layout, &NodeName::controller(0), owner).expect("renders")
}

#[test]
fn controller_domain_xml() {
    let xml = render(&plan(Accel::Kvm { cpu: CpuModel::HostPassthroughNoArchCapabilities }), &layout(), &owner("/state/lab"));
    insta::assert_snapshot!("domain_kvm", xml);
}

#[test]
fn network_pool_and_volume_xml() {
    insta::assert_snapshot!("network_nat", network_xml(&network_plan(false), &owner("/state/lab")).expect("renders"));
    insta::assert_snapshot!("network_isolated", network_xml(&network_plan(true), &owner("/state/lab")).expect("renders"));
    insta::assert_snapshot!("pool", pool_xml("ktcw-lab", Uuid::from_u128(1), "/pools/lab.7").expect("renders"));
    let overlay = NewVolume {
        name: "controller-0-root.qcow2",
        capacity: 10 << 30,
        format: VolumeFormat::Qcow2,
        backing: Some("/pools/images/base-0123.qcow2"),
        public: false,
    };
    insta::assert_snapshot!("volume_overlay", volume_xml(&overlay).expect("renders"));
}

#[test]
fn acceleration_determines_domain_type_and_cpu() {
    for (accel, domain_type, mode, inside) in [
        (Accel::Tcg, "qemu", "custom", Some("model")),
        (Accel::Kvm { cpu: CpuModel::HostPassthrough }, "kvm", "host-passthrough", None),
        (Accel::Kvm { cpu: CpuModel::HostPassthroughNoArchCapabilities }, "kvm", "host-passthrough", Some("feature")),
        (Accel::Kvm { cpu: CpuModel::Nehalem }, "kvm", "custom", Some("model")),
    ] {
        let xml = render(&plan(accel.clone()), &layout(), &owner("/s"));
        let document = Document::parse(&xml).expect("XML");
        let root = document.root_element();
        let cpu = root.children().find(|node| node.has_tag_name("cpu")).expect("cpu");
        let child = cpu.children().find(|node| node.is_element()).map(|node| node.tag_name().name());
        assert_eq!((root.attribute("type"), cpu.attribute("mode"), child), (Some(domain_type), Some(mode), inside), "{accel:?}");
    }
}

#[test]
fn initrd_and_direct_io_are_optional() {
    let mut bare = layout();
    bare.direct_io = false;
    let mut storage = storage();
    storage.initrd_volume = None;
    let xml = domain_xml(&plan(Accel::Tcg), &storage, &bare, &NodeName::controller(0), &owner("/s")).expect("renders");
    for absent in ["<initrd", "cache='none'", "unsafe"] {
        assert!(!xml.contains(absent), "{absent}");
    }
    assert!(!render(&plan(Accel::Tcg), &layout(), &owner("/s")).contains("unsafe"));
}

#[test]
fn special_characters_are_escaped_and_decoded() {
    let mut plan = plan(Accel::Tcg);
    plan.cmdline = "a=\"<&>'\" b\nc\u{1}".into();
    let xml = render(&plan, &layout(), &owner(NASTY));
    let document = Document::parse(&xml).expect("well-formed XML");
    let cmdline = document.descendants().find(|node| node.has_tag_name("cmdline")).and_then(|node| node.text());
    assert_eq!(cmdline, Some("a=\"<&>'\" b c "));
    assert_eq!(domain(&xml).expect("parses").owner, Some(owner(NASTY)));

    let mut network_plan = network_plan(false);
    network_plan.name = "a'b\"<c>&".into();
    let parsed = network(&network_xml(&network_plan, &owner(NASTY)).expect("renders")).expect("parses");
    assert_eq!((parsed.name.as_str(), parsed.owner), ("a'b\"<c>&", Some(owner(NASTY))));
}

#[test]
fn the_digest_changes_only_with_the_definition() {
    let digest =
        |plan: &DomainPlan, layout: &Layout| domain(&render(plan, layout, &owner("/s"))).expect("parses").digest.expect("digest");
    let first = digest(&plan(Accel::Tcg), &layout());
    assert_eq!(first, digest(&plan(Accel::Tcg), &layout()));
    let mut bigger = plan(Accel::Tcg);
    bigger.memory_mib += 1;
    assert_ne!(first, digest(&bigger, &layout()));
    let mut elsewhere = layout();
    elsewhere.pool_dir.push('x');
    assert_ne!(first, digest(&plan(Accel::Tcg), &elsewhere));
}

#[test]
fn a_domain_has_an_owner_only_with_a_valid_mark() {
    let theirs =
        domain("<domain type='kvm'><name>win</name><uuid>6b1ad7b2-5c0e-4b0e-9d42-0f4b4b4b4b4b</uuid></domain>").expect("parses");
    assert_eq!((theirs.name.as_str(), theirs.owner, theirs.node), ("win", None, None));
    // libvirt may choose any namespace prefix. An invalid mark is ignored.
    let prefixed = "<domain><name>lab-worker-1</name><uuid>6b1ad7b2-5c0e-4b0e-9d42-0f4b4b4b4b4b</uuid><metadata>\
        <x:cluster xmlns:x='https://ktcw-vm.invalid/ns/1' name='lab' instance='INSTANCE' node='worker-1' state-dir='/s' plan='ab'/>\
        </metadata></domain>";
    let ours = domain(&prefixed.replace("INSTANCE", &Uuid::from_u128(7).to_string())).expect("parses");
    assert_eq!((ours.owner, ours.node), (Some(owner("/s")), Some(NodeName::worker(1))));
    assert_eq!(domain(prefixed).expect("parses").owner, None);
}

#[test]
fn a_network_has_the_ipv4_ranges_of_its_addresses_and_routes() {
    let net = network(
        "<network><name>default</name><uuid>6b1ad7b2-5c0e-4b0e-9d42-0f4b4b4b4b4b</uuid><bridge name='virbr0'/>\
         <ip address='192.168.122.1' netmask='255.255.255.0'><dhcp/></ip><ip family='ipv6' address='fd00::1' prefix='64'/>\
         <ip address='10.9.8.7' prefix='20'/><route address='172.31.0.0' prefix='16' gateway='10.9.8.1'/></network>",
    )
    .expect("parses");
    let subnets: Vec<String> = net.subnets.iter().map(ToString::to_string).collect();
    assert_eq!(subnets, ["192.168.122.0/24", "10.9.0.0/20", "172.31.0.0/16"]);
}

#[test]
fn a_volume_is_parsed_with_its_sizes_and_backing_file() {
    let vol = volume(
        "<volume type='file'><name>a</name><capacity unit='bytes'>1024</capacity><physical unit='bytes'>512</physical>\
         <target><path>/p/a</path><format type='qcow2'/></target><backingStore><path>/p/b</path></backingStore></volume>",
    )
    .expect("parses");
    assert_eq!(
        (vol.capacity, vol.physical, vol.backing.as_deref(), vol.format.as_deref()),
        (1024, Some(512), Some("/p/b"), Some("qcow2"))
    );
}

#[test]
fn with_selinux_the_console_log_is_in_the_directory_of_the_log_daemon() {
    for (model, directory) in [("selinux", "/var/log/libvirt/qemu"), ("apparmor", "/pools/lab.7")] {
        let drivers = format!("<secmodel><model>dac</model></secmodel><secmodel><model>{model}</model></secmodel>");
        let selinux = uses_selinux(&format!("<capabilities><host>{drivers}</host></capabilities>")).expect("parses");
        let layout = Layout { selinux, ..crate::libvirt::samples::layout() };
        assert_eq!(layout.console_log("lab-worker-0"), format!("{directory}/lab-worker-0.console.log"));
    }
}

#[test]
fn kvm_counts_only_if_it_is_listed_for_x86_64() {
    assert_eq!(
        kvm_listed(
            "<capabilities><guest><arch name='x86_64'><domain type='qemu'/><domain type='kvm'/></arch></guest></capabilities>"
        ),
        Ok(true)
    );
    assert_eq!(
        kvm_listed("<capabilities><guest><arch name='i686'><domain type='kvm'/></arch></guest></capabilities>"),
        Ok(false)
    );
}

#[test]
fn broken_or_incomplete_xml_is_not_a_domain() {
    for broken in ["", "<domain", "<network/>", "<domain/>"] {
        assert!(domain(broken).is_err(), "{broken:?}");
    }
}
