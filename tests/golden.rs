//! Golden tests for plans: the files in `tests/snapshots/` show how a code change affects a cluster.

use ktcw_adapters::libvirt::xml::{Layout, domain_xml};
use ktcw_engine::apply::{Inventory, render, steps};
use ktcw_model::dilation::Dilation;
use ktcw_model::host::Owner;
use ktcw_model::plan::user_data::preview;
use ktcw_model::plan::{Accel, Content, CpuModel, Plan, plan, samples};
use ktcw_model::spec::{NodeName, RawSpec, validate};
use std::collections::BTreeSet;

fn sample(etcd: u64, workers: u64, accel: Accel) -> Plan {
    let mut resolved = samples::resolved(accel.clone());
    if accel == Accel::Tcg {
        resolved.dilation = Dilation::at_least(8.0);
    }
    plan(&samples::plan("ktcw", etcd, workers, accel).spec, &resolved)
}

fn kvm() -> Accel {
    Accel::Kvm { cpu: CpuModel::HostPassthrough }
}

fn text(plan: &Plan) -> String {
    render::text(plan, &steps(plan, &Inventory::default()))
}

#[test]
fn plans_of_three_sizes() {
    insta::assert_snapshot!("solo", text(&sample(1, 0, Accel::Tcg)));
    insta::assert_snapshot!("ha3", text(&sample(3, 2, kvm())));
    insta::assert_snapshot!("ha5", text(&sample(5, 3, kvm())));
}

#[test]
fn every_text_file_of_a_controller_and_a_worker() {
    let plan = sample(3, 2, kvm());
    for name in [NodeName::controller(0), NodeName::worker(1)] {
        let node = plan.node(&name).expect("planned");
        let mut all = String::new();
        for file in &node.files {
            let text = match &file.content {
                Content::Text { text } => text.clone(),
                Content::Pki { item } => format!("<{item}>\n"),
            };
            all.push_str(&format!("=== {:04o} {}\n{text}", file.mode, file.path));
        }
        insta::assert_snapshot!(format!("files-{name}"), all);
    }
}

#[test]
fn api_servers_use_only_their_own_etcd_member() {
    for node in sample(3, 0, kvm()).nodes {
        let unit = node.files.iter().find(|file| file.path.ends_with("kube-apiserver.container")).expect("a unit");
        let Content::Text { text } = &unit.content else { panic!("a unit must be a text file") };
        assert!(text.contains(&format!("--etcd-servers=https://{}:2379 ", node.ip)), "{text}");
    }
}

/// Snapshots record a digest of the stored plan, and a specification leaves out settings that had their defaults.
#[test]
fn a_plan_with_default_settings_is_read_and_written_unchanged() {
    let stored = serde_json::to_string(&samples::plan("ktcw", 1, 1, Accel::Tcg)).expect("JSON");
    assert!(!stored.contains(r#"dilation":"#) && !stored.contains(r#""settings":"#));
    let read: Plan = serde_json::from_str(&stored).expect("a plan");
    assert_eq!((read.resolved.dilation.factor(), read.spec.settings.addons.len()), (1, 4));
    assert_eq!(serde_json::to_string(&read).expect("JSON"), stored);
}

#[test]
fn seeds_and_domain_xml() {
    let ha3 = sample(3, 2, kvm());
    let solo = sample(1, 0, Accel::Tcg);
    let layout =
        Layout { pool_dir: "/pools/ktcw".to_owned(), image_dir: "/pools/images".to_owned(), direct_io: true, selinux: false };
    for (of, plan, name) in
        [("ha3", &ha3, NodeName::controller(0)), ("ha3", &ha3, NodeName::worker(1)), ("solo", &solo, NodeName::controller(0))]
    {
        let node = plan.node(&name).expect("planned");
        let seed = preview(node, &plan.network, &plan.pod_routes(node)).expect("created");
        // The `files-*` snapshots already cover the files, so keep only the user-data before `write_files`.
        let (user_data, _) = seed.user_data.expose().split_once("write_files:").expect("there are files");
        let instance = uuid::Uuid::from_u128(7);
        let owner = Owner { cluster: plan.cluster.clone(), instance, state_dir: "/state/ktcw".to_owned() };
        let xml = domain_xml(&node.domain, &plan.storage, &layout, &name, &owner).expect("renders");
        let all =
            format!("{}=== user-data\n{user_data}=== network-config\n{}=== domain\n{xml}", seed.meta_data, seed.network_config);
        insta::assert_snapshot!(format!("vm-{of}-{name}"), all);
    }
}

#[test]
fn a_root_disk_larger_than_the_images_is_grown_at_boot() {
    let is_resized = |root_disk| {
        let spec = validate(&RawSpec { root_disk, ..RawSpec::default() }).expect("valid");
        let plan = plan(&spec, &samples::resolved(kvm()));
        preview(&plan.nodes[0], &plan.network, &[]).expect("created").user_data.expose().contains("- resize2fs")
    };
    assert!(is_resized(Some(20)) && !is_resized(Some(10)) && !is_resized(None));
}

#[test]
fn the_same_spec_gives_the_same_plan_and_adding_a_worker_changes_no_other_node() {
    assert_eq!(sample(3, 2, kvm()), sample(3, 2, kvm()));
    let two = sample(3, 2, kvm());
    let three = sample(3, 3, kvm());
    for node in &two.nodes {
        assert_eq!(three.node(&node.name), Some(node), "{}", node.name);
    }
}

#[test]
fn addresses_uuids_and_macs_are_unique_in_the_largest_cluster() {
    let plan = sample(7, 50, kvm());
    let unique = |values: Vec<String>| values.len() == values.iter().collect::<BTreeSet<_>>().len();
    assert!(unique(plan.nodes.iter().map(|n| n.ip.to_string()).chain([plan.network.vip.to_string()]).collect()));
    assert!(unique(plan.nodes.iter().map(|n| n.uuid.to_string()).collect()));
    assert!(unique(plan.nodes.iter().map(|n| n.mac.clone()).collect()));
    assert!(unique(plan.nodes.iter().filter_map(|n| n.pod_subnet).map(|n| n.to_string()).collect()));
    for node in &plan.nodes {
        assert!(plan.network.subnet.contains(&node.ip));
        assert!(node.pod_subnet.is_none_or(|pods| plan.network.pod_cidr.contains(&pods)));
    }
}

#[test]
fn no_secret_is_in_a_plan_and_every_secret_file_is_private() {
    let plan = sample(3, 2, kvm());
    let json = serde_json::to_string(&plan).expect("JSON");
    assert!(!json.contains("PRIVATE KEY"));
    for file in plan.nodes.iter().flat_map(|node| &node.files) {
        if let Content::Pki { item } = &file.content {
            assert_eq!(file.mode == 0o600, item.is_secret(), "{}", file.path);
        }
    }
}
