//! Proves each lab with `lab test`, and plays incidents as a learner would.

use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Finished, Rig, command, curl, eventually, host_time, step};
use ktcw_engine::Reason;
use ktcw_lab::catalogue;
use ktcw_lab::draw::{Choice, Order, Pool, Wish, draw};
use ktcw_model::step::{ClusterStep, NamedStep};
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How long a cluster may take to recover after a repair.
const PATIENCE: Duration = Duration::from_secs(180);

fn passes_its_test(rig: &Rig, name: &str, options: &[&str]) {
    step(&rig.run(&[&["lab", "test", name], options].concat()).exits(0).mentions(&format!("PASS  {name}")).err);
}

pub(crate) fn is_solved_by_its_solution(rig: &Rig, name: &str) {
    passes_its_test(rig, name, &["--no-cheats"]);
}

pub(crate) fn is_solved_by_no_cheat(rig: &Rig, name: &str) {
    passes_its_test(rig, name, &[]);
}

/// Writes a lab whose fault stops kube-proxy on the worker with `fault`, and whose solution is `solution`.
fn own_lab(place: &tempfile::TempDir, name: &str, fault: &str, solution: &str) -> String {
    let text = format!(
        r#"name = "{name}"
title = "a"
story = "b"
level = "beginner"
minutes = 1
needs = {{ workers = 1 }}
hit = "worker"
hints = ["c"]
fault = [{{ does = "d", on = "hit", run = "{fault}" }}]
check = [{{ what = "e", points = 1, on = "hit", run = "[ ! -e /root/broken ]" }}]
solution = [{{ why = "f", run = ["ktcw-vm ssh {{hit}} -- '{solution}'"] }}]
"#
    );
    let file = place.path().join(format!("{name}.toml"));
    std::fs::write(&file, text).expect("written");
    file.display().to_string()
}

/// The built-in labs are the healthy twins.
pub(crate) fn lab_test_finds_each_kind_of_bad_lab(rig: &Rig) {
    forget_progress(rig);
    let place = tempfile::tempdir().expect("a directory");
    let heals = "touch /root/broken; systemd-run --on-active 15 --timer-property AccuracySec=1 rm -f /root/broken";
    let files = [
        own_lab(&place, "harmless", "true", "true"),
        own_lab(&place, "untidy", "touch /root/broken", "mv /root/broken /root/broken.old"),
        own_lab(&place, "heals", heals, "rm /root/broken"),
    ];
    let ran = rig.run(&["lab", "test", &files[0], &files[1], &files[2]]).exits(3);
    let ran = ran.mentions("harmless: it is solved before anything is done").mentions("/root/broken.old was created");
    ran.mentions("heals: the cheat \"wait\" solves it");
    assert_eq!(rig.run_json(&["lab", "status"]).exits(0).json(), serde_json::json!({ "open": null, "done": {} }));

    step("lab retry reads the edited file");
    rig.run(&["lab", "start", &files[0]]).exits(0);
    own_lab(&place, "harmless", "touch /root/broken", "rm /root/broken");
    rig.run(&["lab", "retry"]).exits(0);
    rig.run(&["lab", "check"]).exits(3);
    rig.run(&["lab", "reset"]).exits(0);
}

/// Checks until the lab is solved, and returns the grade.
fn await_solved(rig: &Rig) -> Value {
    let mut last = Value::Null;
    eventually("the lab is solved", PATIENCE, || {
        last = rig.run_json(&["lab", "check"]).json();
        last["score"]["done"] == true
    });
    last
}

/// Checks until this is the lab's symptom. No check may pass meanwhile, but one may prove nothing.
fn await_symptom(rig: &Rig, part: &str) {
    eventually(part, PATIENCE, || {
        let check = rig.run(&["lab", "check"]);
        check.code != 4 && check.exits(3).out.contains(part)
    });
}

/// Orders a sample with curl until `is_over`, and returns for how long that has failed, in cluster time.
fn probe(url: &str, dilation: u64, is_over: &AtomicBool) -> f64 {
    let began = Instant::now();
    std::thread::scope(|scope| {
        let mut results = Vec::new();
        while !is_over.load(Ordering::Relaxed) && began.elapsed() < host_time(PATIENCE * 2) {
            results.push((Instant::now(), scope.spawn(|| curl(2, &["--fail", url]).code == 0)));
            std::thread::sleep(host_time(Duration::from_millis(500)));
        }
        let results: Vec<(Instant, bool)> =
            results.into_iter().map(|(sent, answer)| (sent, answer.join().expect("curl"))).collect();
        let failed = results.windows(2).filter(|pair| !pair[0].1).map(|pair| (pair[1].0 - pair[0].0).as_secs_f64());
        failed.sum::<f64>() / dilation as f64
    })
}

fn assert_names_nothing(rig: &Rig, name: &str, started: &Finished) {
    let views = [
        "lab status",
        "lab check",
        "lab board",
        "snapshot list",
        "top --once",
        "status",
        "verify --no-workload",
        "doctor --running",
    ];
    let mut seen = format!("{}{}", started.out, started.err);
    for view in views {
        let ran = rig.run(&view.split(' ').collect::<Vec<_>>());
        seen += &format!("{}{}", ran.out, ran.err);
    }
    seen += &rig.on_each(&rig.nodes(), "journalctl --no-pager; nft list ruleset; find /etc /run /var/tmp /root").concat();
    seen += &rig.run(&["etcdctl", "get", "", "--prefix", "--keys-only"]).exits(0).out;
    assert_eq!(seen.lines().find(|line| line.contains(name)), None);
}

/// How often each file in the cluster's directory names a lab. Earlier tests may have played it.
fn mentions_on_the_host(rig: &Rig, name: &str) -> Vec<String> {
    let counts = command("grep", &["--recursive", "--count", name, &rig.dir().display().to_string()]).out;
    let mut files: Vec<String> = counts.lines().filter(|line| !line.ends_with(":0")).map(str::to_owned).collect();
    files.sort();
    files
}

/// The progress is not a part of the snapshot from which each test starts.
fn forget_progress(rig: &Rig) {
    rig.run(&["lab", "forget", "--yes"]).exits(0);
}

/// A seed with which `lab start --random` draws this lab for a learner who has solved nothing.
fn seed_that_draws(rig: &Rig, lab: &str) -> String {
    let plan = serde_json::from_value(rig.plan()).expect("a plan");
    let pool = Pool { among: catalogue::entries(None).expect("built in"), level: None, topic: None, order: Order::Random };
    let drawn = |seed: &u64| {
        let wish = Wish { choice: Choice::Drawn(pool.clone()), seed: Some(*seed), delay: None };
        draw(&wish, &Default::default(), &Default::default(), &plan, jiff::Timestamp::now()).expect("a lab").lab.name
    };
    (0..10_000).find(|seed| drawn(seed) == lab).expect("a seed").to_string()
}

pub(crate) fn a_blind_incident_names_nothing_and_reports_the_true_outage(rig: &Rig) {
    forget_progress(rig);
    let mentions = mentions_on_the_host(rig, "kube-proxy-rules");
    step("the fault comes later, so that a probe sees all of it");
    let seed = seed_that_draws(rig, "kube-proxy-rules");
    let started = rig.run(&["lab", "start", "--random", "--seed", &seed, "--in", "8s-12s"]).exits(0).mentions("you are on call");
    let url = started.out.split('\'').nth(1).expect("the shop's address");
    rig.run(&["lab", "check"]).exits(3).mentions("no alert so far");
    let is_over = AtomicBool::new(false);
    let dilation = rig.dilation();
    let (grade, probed) = std::thread::scope(|scope| {
        let probing = scope.spawn(|| probe(url, dilation, &is_over));
        rig.run(&["lab", "status", "--wait"]).exits(0).mentions("Some pods cannot reach");
        await_symptom(rig, "100 % of the shop's orders fail");
        rig.run(&["top", "--once"]).mentions("of the shop's orders have failed in the last minute");
        assert_names_nothing(rig, "kube-proxy-rules", &started);
        assert_eq!(mentions_on_the_host(rig, "kube-proxy-rules"), mentions);
        let labs = rig.run_json(&["lab", "list"]).exits(0).json();
        assert!(
            labs.as_array().expect("labs").iter().all(|lab| lab["title"].is_string() == (lab["is_lesson"] == true)),
            "{labs}"
        );
        rig.run(&["lab", "hint"]).exits(0);
        step("a repair that is not the lab's own");
        let planned = rig.run(&["plan", "--show", "worker-0:/etc/containers/systemd/kube-proxy.container"]).exits(0).out;
        rig.on("worker-0", &format!("cat >/etc/containers/systemd/kube-proxy.container <<'END'\n{planned}# mended\nEND"));
        rig.on("worker-0", "systemctl daemon-reload && systemctl restart kube-proxy");
        rig.kubectl("label namespace default mended=yes");
        let grade = await_solved(rig);
        is_over.store(true, Ordering::Relaxed);
        (grade, probing.join().expect("the probe"))
    });
    let reported = grade["result"]["outage_ms"].as_f64().expect("an outage") / 1000.0;
    step(&format!("the lab reports an outage of {reported:.1} s, and curl has seen {probed:.1} s"));
    assert!(reported > 5.0 && (reported - probed).abs() <= 2.0);
    assert!(grade["lab"] == "kube-proxy-rules" && grade["hints"] == 3 && grade["result"]["saw_solution"] == false, "{grade}");
    assert!(grade["notes"].to_string().contains("kube-proxy.container differs from the plan"), "{grade}");
    let debrief = std::fs::read_to_string(grade["debrief"].as_str().expect("a page")).expect("readable");
    for change in ["worker-0: /etc/containers/systemd/kube-proxy.container was changed", "Namespace default"] {
        assert!(debrief.contains(change), "{change}: {debrief}");
    }
    let volumes = || rig.kubectl("get persistentvolumes -o name").lines().count();
    assert_eq!(volumes(), 1);
    rig.run(&["lab", "reset", "--keep"]).exits(0);
    assert_eq!(rig.kubectl("get namespaces -l ktcw-vm/lab -o name").trim(), "");
    assert_eq!(volumes(), 0);
    assert_eq!(rig.snapshots().len(), 1, "only the golden snapshot is left");

    // This comes last, because the probe would count the pause of a save, and the lab does not.
    step("a save names no failing check");
    forget_progress(rig);
    rig.run(&["lab", "start", "--random", "--seed", &seed]).exits(0).mentions("PAGE");
    rig.run(&["snapshot", "save", "mine", "--force"]).exits(0).mentions("saved despite: the faults of an incident\n");
    rig.run(&["snapshot", "delete", "mine"]).exits(0);
    rig.run(&["lab", "reset"]).exits(0);
}

/// The cluster time that the open lab has counted.
fn counted_seconds(rig: &Rig) -> f64 {
    let log: Value = serde_json::from_slice(&std::fs::read(rig.dir().join("lab-log.json")).expect("a log")).expect("JSON");
    log["kept"]["elapsed"].as_f64().expect("a time") / 1e6
}

/// Kills the lab's background process, which is the one that writes to this cluster's log.
fn kill_the_attendant(rig: &Rig) {
    let log = rig.dir().join("lab-attend.log");
    let mut processes = std::fs::read_dir("/proc").expect("processes").flatten();
    let attendant = processes.find(|process| process.path().join("fd/2").read_link().is_ok_and(|file| file == log));
    command("kill", &["-KILL", &attendant.expect("the attendant runs").file_name().to_string_lossy()]).exits(0);
}

/// The time for which the cluster was off must not count.
fn customers_come_back_with_start(rig: &Rig) {
    let before = counted_seconds(rig);
    rig.run(&["start"]).exits(0).mentions("is open");
    eventually("the customers order again", PATIENCE, || counted_seconds(rig) > before + 2.0);
    assert!(counted_seconds(rig) < before + 10.0);
}

pub(crate) fn a_repair_that_harms_or_loses_orders_is_never_solved(rig: &Rig) {
    let on_controller = |line: &str| {
        rig.on(
            "controller-0",
            &format!("cd /etc/kubernetes && {line} && systemctl daemon-reload && systemctl restart kube-scheduler"),
        )
    };
    rig.run(&["lab", "start", "scheduler-kubeconfig"]).exits(0).mentions("lab scheduler-kubeconfig");
    let unsolved = rig.run(&["lab", "check"]).exits(3).mentions("new pods stay Pending");
    step(&format!("the check of the broken cluster took {:.1} s", unsolved.took.as_secs_f64()));

    step("the administrator's kubeconfig, as a copy and as an argument");
    on_controller("cp scheduler.kubeconfig /root/old && cp admin.kubeconfig scheduler.kubeconfig");
    await_symptom(rig, "under \"certificates\" on controller-0");
    on_controller(
        "cp /root/old scheduler.kubeconfig && sed -i s/scheduler.kubeconfig/admin.kubeconfig/ /etc/containers/systemd/kube-scheduler.container",
    );
    await_symptom(rig, "kube-scheduler on controller-0 has the rights of an administrator");

    step("a pause does not count, and the customers come back after stop and start");
    rig.run(&["lab", "retry"]).exits(0);
    let before = counted_seconds(rig);
    rig.run(&["pause"]).exits(0);
    std::thread::sleep(host_time(Duration::from_secs(15)));
    rig.run(&["resume"]).exits(0);
    eventually("the customers order", PATIENCE, || rig.run(&["lab", "status"]).out.contains("the shop takes orders"));
    assert!(counted_seconds(rig) - before < 10.0);
    rig.run(&["stop"]).exits(0);
    customers_come_back_with_start(rig);

    step("they also come back after a reboot of the host, and the orders are still there");
    kill_the_attendant(rig);
    rig.lose_the_host();
    customers_come_back_with_start(rig);

    step("the right repair, with and without the orders");
    let solution = rig.run(&["lab", "solution", "--commands"]).exits(0).out;
    let repair = solution.lines().filter_map(|line| Some(line.split_once("ssh controller-0 -- ")?.1));
    repair.for_each(|line| drop(rig.on("controller-0", &format!("eval {line}"))));
    rig.on("worker-0", "cd /var/lib/volumes/*orders-0 && mv orders /root/orders");
    await_symptom(rig, "the shop no longer has");
    rig.on("worker-0", "cd /var/lib/volumes/*orders-0 && cat /root/orders >>orders && chown 65534 orders");
    let grade = await_solved(rig);
    assert!(grade["result"]["saw_solution"] == true && grade["result"]["retries"] == 1, "{grade}");

    let next = rig.run_json(&["lab", "next", "--level", "beginner"]).exits(0).json();
    assert!(next["lab"].is_null() && next["ended"]["solved"] == true, "{next}");
    rig.run(&["lab", "reset"]).exits(0).mentions("was the lab");
    assert_eq!(rig.kubectl("get namespaces -l ktcw-vm/lab -o name").trim(), "");
}

pub(crate) fn a_failed_or_killed_trial_costs_the_learner_nothing(rig: &Rig) {
    rig.run(&["lab", "start", "unit-not-enabled"]).exits(0);
    rig.on("controller-0", "systemctl start keepalived && echo mine >/run/my-work");
    rig.on("worker-0", "systemctl start kubelet");
    eventually("the API answers", PATIENCE, || rig.run(&["kubectl", "get", "nodes"]).code == 0);
    rig.interrupted_at(&["lab", "check"], "trial: a power cut");
    assert_eq!(rig.on("controller-0", "cat /run/my-work").trim(), "mine");
    assert_eq!(rig.run_json(&["lab", "status"]).exits(0).json()["open"]["phase"], "open");
    rig.killed_at(&["lab", "check"], "trial: a power cut");
    rig.refuses(&["lab", "reset", "--keep"], Reason::Unfinished).mentions("lab check");
    await_symptom(rig, "after a power cut: orders still failed");
    assert_eq!(rig.on("controller-0", "cat /run/my-work").trim(), "mine");
    assert_eq!(rig.snapshots().len(), 2, "those of the lab and of up");
    rig.run(&["lab", "reset"]).exits(0);
}

/// The original is paused meanwhile, because the forks share its time dilation.
pub(crate) fn four_forks_get_the_same_incident_and_the_board_shows_who_has_solved_it() {
    const LAB: &str = "scheduler-kubeconfig";
    let teacher = Rig::native("teacher");
    let students = ["student-1", "student-2", "student-3", "student-4"].map(Rig::native);
    teacher.up_with_golden(&["--etcd", "1", "--workers", "0"]).exits(0);
    let seed = seed_that_draws(&teacher, LAB);

    step("a fork of an open lab has that lab, without the hint");
    teacher.run(&["lab", "start", LAB]).exits(0);
    teacher.run(&["lab", "hint"]).exits(0);
    teacher.run(&["snapshot", "save", "broken", "--force"]).exits(0);
    teacher.run(&["pause"]).exits(0);
    teacher.run(&["fork", "broken", "--as", students[0].cluster]).exits(0).mentions("lab status");
    let grade = students[0].run_json(&["lab", "check"]).exits(3).json();
    assert!(grade["lab"] == LAB && grade["hints"] == 0, "{grade}");
    students[0].run(&["down", "--yes"]).exits(0);

    step("all get the same incident");
    teacher.run(&["fork", "golden", "--count", "4", "--prefix", "student-", "--no-verify"]).exits(0);
    step(&teacher.run(&["lab", "start", "--random", "--prefix", "student-", "--seed", &seed]).exits(0).out);
    for student in &students {
        student.run(&["lab", "check"]).exits(3).mentions("incident 1");
    }
    let planned = "cloud-init single --name write_files --frequency always && systemctl restart kube-scheduler";
    students[2].on("controller-0", planned);
    assert_eq!(await_solved(&students[2])["lab"], LAB);
    let board = teacher.run_json(&["lab", "board", "--prefix", "student-"]).exits(0).json();
    let has_solved = [0, 1, 2, 3].map(|student| board[student]["attempts"][0]["result"]["solved"] == true);
    assert!(has_solved == [false, false, true, false] && !board.to_string().contains(LAB), "{board}");
    step(&teacher.run(&["lab", "board", "--prefix", "student-"]).exits(0).out);
    teacher.run(&["lab", "forget", "--prefix", "student-", "--yes"]).exits(0);
    assert_eq!(students[2].run_json(&["lab", "status"]).exits(0).json()["done"], serde_json::json!({}));
    teacher.run(&["down", "--prefix", "student-", "--yes"]).exits(0);

    step("the teacher's progress outlives the cluster");
    teacher.run(&["down", "--yes"]).exits(0);
    assert_eq!(teacher.run_json(&["lab", "board"]).exits(0).json()[0]["attempts"][0]["lab"], LAB);
}

pub(crate) fn a_killed_lab_start_or_reset_can_be_repeated(rig: &Rig) {
    let lab = "scheduler-kubeconfig";
    eventually("the cluster is healthy", Duration::from_secs(120), || rig.not_passing().0 == 0);

    step("lab start is killed while saving: nothing is broken yet, so lab reset restores nothing");
    rig.killed_in(&["lab", "start", lab], ClusterStep::CaptureSnapshot);
    rig.refuses(&["lab", "check"], Reason::Unfinished).exits(1);
    assert_eq!(rig.run_json(&["lab", "reset"]).exits(0).json()["restored"], false);
    eventually("the cluster is healthy again", Duration::from_secs(120), || rig.not_passing().0 == 0);

    step("lab start is killed while saving, then repeated");
    rig.killed_in(&["lab", "start", lab], ClusterStep::CaptureSnapshot);
    eventually("the lab starts", Duration::from_secs(180), || rig.run(&["lab", "start", lab]).code == 0);
    rig.run(&["lab", "reset"]).exits(0);

    step("lab start is killed while breaking the cluster, then while reverting to start over, then repeated");
    rig.killed_in(&["lab", "start", lab], NamedStep::Lab.of(lab));
    rig.refuses(&["lab", "start", "nospace"], Reason::LabOpen).exits(1);
    rig.killed_in(&["lab", "start", lab], ClusterStep::RevertVms);
    rig.run(&["lab", "start", "nospace"]).exits(1);
    rig.run(&["lab", "start", lab]).exits(0);
    rig.run(&["lab", "check"]).exits(3);

    step("lab reset is killed while reverting, then repeated");
    rig.killed_in(&["lab", "reset"], ClusterStep::RevertVms);
    rig.refuses(&["lab", "check"], Reason::Unfinished).exits(1);
    assert_eq!(rig.run_json(&["lab", "reset"]).exits(0).json()["restored"], true);
    healthy(rig);
    assert_eq!(rig.snapshots().len(), 1, "only the golden snapshot is left");
}
