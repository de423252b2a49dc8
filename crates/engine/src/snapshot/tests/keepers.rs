//! Which snapshots ktcw-vm may delete by itself.

use super::*;
use crate::snapshot::lookup::free_name;

/// The name and the note of each kind of snapshot that ktcw-vm deletes or replaces.
fn our_wordings() -> Vec<(&'static str, String)> {
    vec![
        ("golden", "as up left it".to_owned()),
        ("before-drills", "the setups of drills start here".to_owned()),
        ("drill-3f1c9a07d2b4e865", "drill web starts here".to_owned()),
        ("drill-9a073f1cd2b4e865", "before-drills with your loaded images".to_owned()),
        ("failed-run", "the state after a failed run, until its control run has ended".to_owned()),
        ("lab-nospace", "before lab nospace".to_owned()),
        ("upgrade-from-1.36.3-3.6.16", format!("before the upgrade to {}", sample(1).releases())),
    ]
}

#[test]
fn a_snapshot_of_the_user_stays_whatever_its_name_and_note() {
    for (text, note) in our_wordings() {
        for (keeper, stays) in [(Keeper::User, true), (Keeper::Program, false)] {
            let lab = Lab::new();
            let saved = SnapshotRecord { note: Some(note.clone()), keeper: Some(keeper), ..record(text, None) };
            lab.run(async |context| save(context, saved).await).expect("saved");
            lab.run(async |context| remove_if_ours(context, &name(text)).await).expect("asked");
            lab.keeps(stays.then_some(text).as_slice());
        }
    }
}

#[test]
fn a_record_without_a_keeper_is_ours_only_with_our_name_and_our_note() {
    let is_ours = |text, note: Option<&str>| SnapshotRecord { note: note.map(str::to_owned), ..record(text, None) }.is_ours();
    for (text, note) in our_wordings() {
        assert!(is_ours(text, Some(&note)), "{text}");
        assert!(!is_ours(text, None) && !is_ours(text, Some("my evidence")), "{text}");
        assert!(!is_ours("mine", Some(&note)) && !is_ours("drill-web", Some(&note)), "{note}");
    }
    assert!(!is_ours("upgrade-from-1.36.3-3.6.16", Some("before the upgrade to 1.37")));
}

#[test]
fn a_snapshot_with_an_unreadable_record_stays() {
    let lab = Lab::new();
    lab.save("golden", None).expect("saved");
    std::fs::write(lab.dir.path().join("snapshots/golden.json"), "{").expect("damaged");
    lab.run(async |context| remove_if_ours(context, &name("golden")).await).expect("asked");
    assert_eq!(lab.kept_by_vms(), BTreeSet::from([vec!["golden".to_owned()]]));
}

#[test]
fn the_cleanup_keeps_what_the_user_has_saved_with_virsh() {
    let lab = Lab::new();
    lab.save("once-ours", None).expect("saved");
    lab.remove("once-ours").expect("removed");
    for node in &lab.vms.plan.nodes {
        lab.host.suspend(&node.domain, &lab.vms.owner).expect("paused");
        for text in ["by-hand", "once-ours"] {
            lab.host.ensure_snapshot(&node.domain, text, &lab.vms.owner).expect("saved");
        }
    }
    assert_eq!(lab.remove_incomplete().expect("tidied"), []);
    assert_eq!(lab.kept_by_vms(), BTreeSet::from([vec!["by-hand".to_owned(), "once-ours".to_owned()]]));
}

#[test]
fn a_name_in_use_gets_a_number() {
    let lab = Lab::new();
    for expected in ["failed-run", "failed-run-2", "failed-run-3"] {
        assert_eq!(free_name(&lab.dir, "failed-run").expect("listed"), name(expected));
        lab.save(expected, None).expect("saved");
    }
}
