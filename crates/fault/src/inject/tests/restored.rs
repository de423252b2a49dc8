//! Disk space and timeouts for restoring large databases.

use super::*;

/// The member with the least space counts. An unreachable member is an error.
#[tokio::test(start_paused = true)]
async fn restore_space_is_the_minimum_across_members() {
    let guests = || FakeGuests::new().on_node(&NodeName::controller(2), "df ", "room 700\n");
    let members: Vec<NodeName> = (0..3).map(NodeName::controller).collect();
    let (vms, _) = vms(guests().on("df ", "room 900\n"));
    assert_eq!(vms.restore_space(&members).await, Ok(Some(700)));
    assert_eq!(vms.restore_space(&members[..2]).await, Ok(Some(900)));
    for answer in [Reply::ok("room\n"), Reply::ok(""), Reply::unreachable(&members[0])] {
        let (vms, _) = self::vms(guests().on("df ", answer));
        let error = vms.restore_space(&members).await.expect_err("unknown");
        assert!(error.message.starts_with("cannot check") && error.message.contains("controller-0"), "{error}");
    }
}

/// Uploading and restoring a large snapshot takes time.
#[tokio::test(start_paused = true)]
async fn restore_timeouts_grow_with_the_snapshot() {
    let deadlines = Arc::new(Mutex::new(Vec::new()));
    let noted = deadlines.clone();
    let guests = FakeGuests::new().with("", move |_, cmd| {
        noted.lock().expect("deadlines").push(cmd.deadline.as_secs());
        Reply::ok("")
    });
    let (vms, _) = vms(guests);
    let plain = u64::from(vms.plan.timers.probe_deadline_s);
    let dir = tempfile::tempdir().expect("dir");
    let snapshot = dir.path().join("snapshot.db");
    std::fs::write(&snapshot, vec![0; 8 << 20]).expect("written");
    let act = Act::RestoreData { nodes: vec![NodeName::controller(0)], snapshot: snapshot.display().to_string() };
    vms.perform(&act).await.expect("restored");
    // Check, wipe, upload, restore. 8 MiB add two seconds.
    assert_eq!(*deadlines.lock().expect("deadlines"), [plain, plain, plain * 4 + 2, plain + 2]);
}
