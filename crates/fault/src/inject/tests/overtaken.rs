//! VMs whose state changes after the repair has checked it.

use super::*;

/// After Ctrl-C during a power-off, the libvirt call continues in the background. A repair that does not wait for it would find the
/// VM running, and it would go off afterwards.
#[tokio::test]
async fn power_on_waits_for_an_abandoned_power_off() {
    let (vms, before) = vms(FakeGuests::new().on("", ""));
    let node = NodeName::controller(1);
    let domain = vms.plan.node(&node).expect("planned").domain.name.clone();
    let (release, stopped) = std::sync::mpsc::channel::<()>();
    let stopped = Mutex::new(stopped);
    let begun = Arc::new(tokio::sync::Notify::new());
    let tell = begun.clone();
    let slow = FakeHost::from_json(
        Some(&before.to_json()),
        Box::new(move |call: &str, over: bool, _: &FakeHost| {
            if call.starts_with("power_off") && !over {
                tell.notify_one();
                stopped.lock().expect("free").recv().expect("let go");
            }
        }),
    );
    let host = Arc::new(slow.expect("the same state"));
    let vms = TargetVms { host: host.clone(), ..vms };
    let off = Act::CutPower { nodes: vec![node.clone()] };
    let on = Act::PowerOn { node };
    tokio::select! {
        _ = vms.perform(&off) => panic!("the call is blocked"),
        () = begun.notified() => (),
    }
    let mut switched = vms.perform(&on);
    let early = tokio::time::timeout(Duration::from_millis(200), &mut switched).await;
    assert!(early.is_err(), "the power-off is still running: {early:?}");
    release.send(()).expect("the call waits");
    switched.await.expect("on");
    let seen = host.observe().expect("seen");
    let state = seen.domains.iter().find(|seen| seen.name == domain).map(|seen| seen.state);
    assert_eq!(state, Some(DomainState::Running));
}

/// The VM goes off between the check of its state and the check inside the guest. The repair must not wait for a boot timeout.
#[tokio::test(start_paused = true)]
async fn a_vm_that_goes_off_during_the_check_is_reported_as_off() {
    let dying = NodeName::controller(1);
    let domain = ha3().node(&dying).expect("planned").domain.name.clone();
    let its_host: Arc<Mutex<Option<Arc<FakeHost>>>> = Arc::default();
    let host_of = its_host.clone();
    let guests = FakeGuests::new().with("echo end", move |node, _| {
        if *node != dying {
            return Reply::ok("end\n");
        }
        let host = host_of.lock().expect("host").clone().expect("set");
        host.set_state(&domain, DomainState::ShutOff).expect("off");
        Reply::unreachable(node)
    });
    let (vms, host) = vms(guests);
    *its_host.lock().expect("host") = Some(host);
    let begin = tokio::time::Instant::now();
    let found = vms.leftovers(&RepairScope::AllNodes).await.expect("a look");
    assert_eq!(undos(&found), [Act::PowerOn { node: NodeName::controller(1) }]);
    insta::assert_snapshot!(found[0].to_string());
    assert!(begin.elapsed() < Duration::from_secs(60), "{:?}", begin.elapsed());
}
