//! Snapshot records: file format, lookup by name, whether the cluster still fits, disk space, and the comparison of etcd members.

use super::*;
use crate::preflight::snapshot_space::check_disk_space;
use crate::records::snapshot::{Compatibility, Keeper, Name, SnapshotRecord, State, chosen, invalidation_warning, tree};
use crate::snapshot::compare::compare;
use ktcw_health::ObservedMember;
use ktcw_model::event::Verdict;
use ktcw_model::spec::NodeName;

#[test]
fn record_files_are_private_and_versioned() {
    use std::os::unix::fs::MetadataExt;
    let lab = Lab::new();
    lab.save("one", None).expect("saved");
    let path = lab.dir.path().join("snapshots/one.json");
    assert_eq!(std::fs::metadata(&path).expect("there").mode() & 0o7777, 0o600);
    let text = std::fs::read_to_string(&path).expect("text");
    assert!(text.contains("\"format\": 1") && text.contains("\"qemu_version\": \"10.0.2\""), "{text}");
    // Written by a newer version, without a checksum that this version could check.
    let body = text.split_once(",\n  \"sum\": \"").map_or_else(|| text.clone(), |(body, _)| format!("{body}\n}}\n"));
    std::fs::write(&path, body.replace("\"format\": 1", "\"format\": 2")).expect("written");
    let listed = lab.dir.load_snapshots::<SnapshotRecord>().expect("listed");
    assert!(matches!(listed[0].1, Err(ktcw_state::StoreError::Newer { found: 2, .. })), "{listed:?}");
}

#[test]
fn names_are_valid_file_names_and_an_unknown_one_lists_the_existing() {
    for good in ["a", "before-upgrade", "v1.36_2", "0"] {
        assert_eq!(name(good).to_string(), good);
    }
    let invalid =
        ["", ".hidden", "-x", "A", "a/b", "a b", "ü", &"a".repeat(41), "a\n"].map(|bad| Name::parse(bad).expect_err(bad));
    let whole = |text: &str| SnapshotRecord { state: State::Complete, ..record(text, None) };
    let records = [whole("one"), record("half", None), whole("two")];
    assert_eq!(chosen(&records, &name("two")).expect("known").name, name("two"));
    let incomplete = chosen(&records, &name("half")).expect_err("incomplete");
    let slip = chosen(&[whole("golden"), whole("one")], &name("goldn")).expect_err("mistyped");
    let none = chosen(&[], &name("x")).expect_err("none");
    insta::assert_snapshot!(format!("{}\n{incomplete}\n{slip}\n{none}", invalid.join("\n")));
}

#[test]
fn the_warning_includes_the_golden_snapshot_unless_it_is_renewed() {
    let whole = |text: &str| SnapshotRecord { state: State::Complete, keeper: Some(Keeper::Program), ..record(text, None) };
    let golden = [whole("golden")];
    let of_the_user = [SnapshotRecord { keeper: Some(Keeper::User), ..whole("golden") }];
    assert_eq!(invalidation_warning(&of_the_user, Some("golden")), invalidation_warning(&golden, None));
    let both = [whole("golden"), whole("one"), record("half", None)];
    assert_eq!(invalidation_warning(&golden, Some("golden")), None);
    let warnings =
        [invalidation_warning(&golden, None), invalidation_warning(&both, Some("golden")), invalidation_warning(&both, None)];
    insta::assert_snapshot!(warnings.map(|warning| warning.expect("a warning")).join("\n"));
}

#[test]
fn a_tree_shows_children_after_parents_and_orphans_at_the_root() {
    let aged = |text: &str, parent: Option<&str>, second: i64| SnapshotRecord { taken: at(second), ..record(text, parent) };
    let records = [
        aged("late", Some("root"), 9),
        aged("early", Some("root"), 3),
        aged("leaf", Some("early"), 5),
        aged("orphan", Some("gone"), 1),
        aged("root", None, 0),
    ];
    let shown: Vec<(usize, String)> = tree(&records).iter().map(|(depth, record)| (*depth, record.name.to_string())).collect();
    let expected = [(0, "root"), (1, "early"), (2, "leaf"), (1, "late"), (0, "orphan")];
    assert_eq!(shown, expected.map(|(depth, name)| (depth, name.to_owned())));
}

#[test]
fn another_image_kernel_qemu_or_plan_is_named() {
    let facts = FakeHost::new().facts().expect("facts");
    let then = Compatibility::of(&sample(1), &facts);
    assert_eq!(then.differs(&then.clone()), Vec::<String>::new());
    let mut newer = facts.clone();
    newer.qemu_version = "11.0.0".into();
    let qemu = then.differs(&Compatibility::of(&sample(1), &newer));
    let added = then.differs(&Compatibility::of(&sample(2), &facts));
    let removed = Compatibility::of(&sample(2), &facts).differs(&then);
    let plan = then.differs(&Compatibility { plan_sha256: "d".repeat(64), ..then.clone() });
    insta::assert_snapshot!([qemu, added, removed, plan].map(|differences| differences.join("; ")).join("\n"));
    let image = Compatibility { image_key: "f".repeat(64), kernel_sha256: "e".repeat(64), ..then.clone() };
    assert_eq!(then.differs(&image).len(), 2);
}

#[test]
fn only_used_memory_counts_for_the_disk_space() {
    let plan = sample(1);
    let lab = Lab::new();
    let mut seen = lab.host.observe().expect("observed");
    let resident: BTreeMap<NodeName, u64> = plan.nodes.iter().map(|node| (node.name.clone(), 400 << 20)).collect();
    let mut free = |mib: u64| {
        seen.pools.iter_mut().for_each(|pool| pool.available = Some(mib << 20));
        check_disk_space(&plan, &seen, &resident, None)
    };
    // 2 × 400 used memory, 2 × 192 later writes, 512 reserve.
    assert_eq!(free(1696), Ok(()));
    let message = free(1695).expect_err("one MiB short");
    let untold = check_disk_space(&plan, &seen, &BTreeMap::new(), None).expect_err("all of the memory counts");
    insta::assert_snapshot!([message, untold].join("\n"));
    seen.pools.iter_mut().for_each(|pool| pool.available = None);
    let by_the_host = |free| check_disk_space(&plan, &seen, &resident, free);
    assert!(by_the_host(Some(1695)).is_err() && by_the_host(Some(1696)).is_ok() && by_the_host(None).is_ok());
}

#[test]
fn a_member_passes_only_with_the_same_id_and_content_and_no_older_revision() {
    let then = ObservedMember { id: "a1".into(), leader: "a1".into(), term: 3, revision: 50, hashed: 50, hash: 7, compacted: 10 };
    let node = NodeName::controller(0);
    let judged = |now: Result<ObservedMember, String>| {
        let all = compare(&BTreeMap::from([(node.clone(), then.clone())]), &BTreeMap::from([(node.clone(), now)]));
        (all[0].verdict, all[0].message.clone())
    };
    assert_eq!(judged(Ok(then.clone())).0, Verdict::Pass);
    let later = ObservedMember { term: 5, leader: "b2".into(), revision: 60, ..then.clone() };
    let cases = [
        (later, Verdict::Pass),
        (ObservedMember { compacted: 40, hash: 8, ..then.clone() }, Verdict::Pass),
        (ObservedMember { id: "c3".into(), ..then.clone() }, Verdict::Fail),
        (ObservedMember { term: 2, ..then.clone() }, Verdict::Fail),
        (ObservedMember { revision: 49, ..then.clone() }, Verdict::Fail),
        (ObservedMember { hash: 8, ..then.clone() }, Verdict::Fail),
    ];
    let messages = cases.map(|(now, expected)| {
        let (verdict, message) = judged(Ok(now));
        assert_eq!(verdict, expected, "{message}");
        message
    });
    insta::assert_snapshot!(messages.join("\n"));
    assert_eq!(judged(Err("no SSH".into())).0, Verdict::Unknown);
    assert_eq!(compare(&BTreeMap::from([(node.clone(), then.clone())]), &BTreeMap::new())[0].verdict, Verdict::Unknown);
}
