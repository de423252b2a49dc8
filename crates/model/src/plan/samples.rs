//! Test support: sample plans with a fixed image and subnet.

#![expect(clippy::expect_used, reason = "used only by tests")]

use super::{Accel, CpuModel, ImageRef, Plan, Resolved, Versions};
use crate::addons;
use crate::dilation::Dilation;
use crate::spec::{ClusterSpec, HostName, Placement, RawSpec, validate};

/// An image with made-up digests and fixed versions.
pub fn image() -> ImageRef {
    let digest = |c: char| c.to_string().repeat(64);
    ImageRef {
        key: digest('a'),
        disk_sha256: digest('b'),
        kernel_sha256: digest('c'),
        initrd_sha256: digest('d'),
        versions: Versions {
            kubernetes: "v1.36.3".into(),
            etcd: "v3.6.16".into(),
            containerd: "v2.4.2".into(),
            coredns: "v1.14.7".into(),
            addons: ["local-path-provisioner"].map(|program| (program.to_owned(), "v1".to_owned())).into(),
            pause: "1.0".into(),
            debian: "13.8".into(),
        },
    }
}

/// The subnet `192.168.77.0/24` and the sample image, without dilation.
pub fn resolved(accel: Accel) -> Resolved {
    let subnet = "192.168.77.0/24".parse().expect("net");
    Resolved { subnet, accel, dilation: Dilation::NONE, image: image(), kernel: None, fork_of: None }
}

/// Returns `spec` with the add-ons that the recorded clusters in `tests/fixtures` have: all but `ingress`.
pub fn with_four_addons(mut spec: ClusterSpec) -> ClusterSpec {
    spec.settings.addons = crate::spec::Settings::default().addons;
    spec
}

/// A plan with all add-ons but `ingress`, and otherwise with defaults except for the name, the number of nodes and the accelerator.
pub fn plan(cluster: &str, etcd: u64, workers: u64, accel: Accel) -> Plan {
    let raw = RawSpec { cluster: Some(cluster.into()), etcd: Some(etcd), workers: Some(workers), ..RawSpec::default() };
    super::plan(&with_four_addons(validate(&raw).expect("valid")), &resolved(accel))
}

/// KVM with the CPU model that the probe tries first.
pub fn kvm() -> Accel {
    Accel::Kvm { cpu: CpuModel::HostPassthrough }
}

/// Parses a host's name, and panics if it is invalid.
pub fn host(name: &str) -> HostName {
    HostName::parse(name).expect("a name")
}

/// The specification of cluster `lab` on equally large hosts, each written as `name` or `name/zone`.
pub fn spread(etcd: u64, workers: u64, hosts: &[&str]) -> ClusterSpec {
    let mut placement = Placement::new(1450, false);
    for (name, zone) in hosts.iter().map(|name| name.split_once('/').unwrap_or((name, name))) {
        assert!(placement.add_host(&host(name), &host(zone)));
    }
    let unallocated = placement.hosts.keys().map(|name| (name.clone(), 16 << 10)).collect();
    let spec = ClusterSpec { placement: Some(placement), ..plan("lab", etcd, workers, kvm()).spec };
    spec.with_nodes_placed(&unallocated).expect("a host")
}

/// A small cluster with every add-on.
pub fn plan_with_all_addons() -> Plan {
    let Plan { mut spec, resolved, .. } = plan("lab", 1, 1, kvm());
    spec.settings.addons = addons::optional().map(|addon| addon.name.to_owned()).collect();
    super::plan(&spec, &resolved)
}
