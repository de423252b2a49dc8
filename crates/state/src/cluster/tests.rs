use super::*;
use crate::crash;
use crate::staging::CREATION_LIMIT;
use ktcw_model::plan::{Accel, plan, samples};
use ktcw_model::secret::Secret;
use ktcw_model::spec::{RawSpec, validate};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

fn spec(name: &str) -> ClusterSpec {
    validate(&RawSpec { cluster: Some(name.to_owned()), ..RawSpec::default() }).expect("valid")
}
fn name(name: &str) -> ClusterName {
    ClusterName::parse(name).expect("valid")
}
fn now() -> Timestamp {
    Timestamp::from_second(1_800_000_000).expect("a time")
}
/// Creates a cluster and releases its lock.
fn create(parent: &Path, spec: &ClusterSpec) -> ClusterDir {
    ClusterDir::create(parent, spec, "up", now()).expect("created").0
}
fn parent() -> tempfile::TempDir {
    tempfile::tempdir().expect("a directory")
}
fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("chmod");
}

fn some_plan(spec: &ClusterSpec) -> Plan {
    plan(spec, &samples::resolved(Accel::Tcg))
}
/// All paths below `path`, with the files' content except for lock files.
fn tree(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path).expect("listed") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            found.push((path.clone(), Vec::new()));
            found.extend(tree(&path));
        } else {
            // The content of a lock file changes with its holder.
            let text = if path.ends_with("lock") { Vec::new() } else { fs::read(&path).expect("read") };
            found.push((path, text));
        }
    }
    found.sort();
    found
}

#[test]
fn an_unused_state_directory_has_no_clusters() {
    let parent = parent();
    let state = parent.path().join("state");
    assert!(list(&state).expect("none yet").is_empty());
    assert!(matches!(ClusterDir::open(&state, &name("ktcw")), Err(StoreError::NoCluster { .. })));
}

#[test]
fn a_created_cluster_can_be_opened_but_not_created_again() {
    let parent = parent();
    let state = parent.path().join("state");
    let dir = create(&state, &spec("ktcw"));
    assert_eq!(ClusterDir::open(&state, &name("ktcw")).expect("opened"), dir);
    assert!(matches!(ClusterDir::create(&state, &spec("ktcw"), "up", now()), Err(StoreError::Exists { .. })));
}

#[test]
fn clusters_are_listed_by_name() {
    let parent = parent();
    create(parent.path(), &spec("ktcw"));
    create(parent.path(), &spec("another"));
    let names: Vec<_> =
        list(parent.path()).expect("listed").into_iter().map(|l| (l.name.to_string(), l.opened.is_ok())).collect();
    assert_eq!(names, [("another".to_owned(), true), ("ktcw".to_owned(), true)]);
}

#[test]
fn a_saved_plan_is_loaded_unchanged() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    let lock = dir.lock("ktcw-vm up").expect("free");
    assert_eq!(dir.load_plan().expect("none"), None);
    let plan = some_plan(dir.spec());
    dir.save_plan(&lock, &plan).expect("saved");
    assert_eq!(dir.load_plan().expect("there"), Some(plan));
}

#[test]
fn the_specification_can_change_except_for_the_name() {
    let parent = parent();
    let mut dir = create(parent.path(), &spec("ktcw"));
    let lock = dir.lock("ktcw-vm up").expect("free");
    dir.save_spec(&lock, &ClusterSpec { workers: 5, ..spec("ktcw") }).expect("saved");
    assert_eq!(ClusterDir::open(parent.path(), &name("ktcw")).expect("opened").spec().workers, 5);
    assert!(dir.save_spec(&lock, &spec("another")).is_err(), "the name cannot change");
}

#[test]
fn reports_are_saved_only_under_plain_names() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    let report = dir.save_report("drill-1.html", b"<p>").expect("saved");
    assert_eq!(fs::read(report).expect("read"), b"<p>");
    for bad in ["../x", "a/b", "", ".hidden"] {
        assert!(dir.save_report(bad, b"").is_err(), "{bad}");
    }
}

/// Creates the cluster `ktcw` with a plan, a changed specification and a report, next to the cluster `another`.
fn create_used(state: &Path) -> (ClusterDir, Lock) {
    let mut dir = create(state, &spec("ktcw"));
    create(state, &spec("another"));
    let lock = dir.lock("ktcw-vm up").expect("free");
    dir.save_plan(&lock, &some_plan(dir.spec())).expect("saved");
    dir.save_spec(&lock, &ClusterSpec { workers: 5, ..spec("ktcw") }).expect("saved");
    dir.save_report("drill-1.html", b"<p>").expect("saved");
    (dir, lock)
}

#[test]
fn only_the_owner_can_access_the_files_of_a_cluster() {
    let parent = parent();
    let state = parent.path().join("state");
    let _used = create_used(&state);
    for (path, _) in tree(&state) {
        let mode = fs::metadata(&path).expect("there").mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    }
}

#[test]
fn removing_a_cluster_leaves_only_the_others() {
    let parent = parent();
    let state = parent.path().join("state");
    let (dir, lock) = create_used(&state);
    dir.remove(lock).expect("removed");
    let left: Vec<_> = fs::read_dir(&state).expect("listed").map(|e| e.expect("entry").file_name()).collect();
    assert_eq!(left, ["another"]);
}

#[test]
fn the_lock_of_another_cluster_is_refused() {
    let parent = parent();
    let a = create(parent.path(), &spec("a"));
    let b = create(parent.path(), &spec("b"));
    let lock = a.lock("up").expect("free");
    assert!(b.save_plan(&lock, &some_plan(b.spec())).is_err());
    assert!(b.journal(&lock, Uuid::nil(), "up").is_err());
    let before = tree(parent.path());
    assert!(b.remove(lock).is_err());
    assert_eq!(tree(parent.path()), before);
    drop(a);
}

#[test]
fn a_recreated_cluster_is_not_mistaken_for_the_old_one() {
    let parent = parent();
    let old = create(parent.path(), &spec("ktcw"));
    let stale = old.clone();
    let lock = old.lock("down").expect("free");
    old.remove(lock).expect("removed");
    assert!(matches!(stale.lock("up"), Err(StoreError::Vanished { .. })));
    let new = create(parent.path(), &spec("ktcw"));
    assert_ne!(new.instance(), stale.instance());
    assert!(matches!(stale.lock("up"), Err(StoreError::Vanished { .. })));
    assert!(new.lock("up").is_ok());
}

/// Two processes open the same cluster. The second one must not act on what it read before the first one changed the cluster.
#[test]
fn a_cluster_that_changed_since_it_was_opened_cannot_be_locked() {
    let parent = parent();
    create(parent.path(), &spec("ktcw"));
    let open = || ClusterDir::open(parent.path(), &name("ktcw")).expect("opened");
    let mut first = open();
    let second = open();
    let lock = first.lock("node add").expect("free");
    assert!(matches!(second.lock("up"), Err(StoreError::Busy { .. })));
    assert!(matches!(ClusterDir::open_locked(parent.path(), &name("ktcw"), "up"), Err(StoreError::Busy { .. })));
    first.save_spec(&lock, &ClusterSpec { workers: 5, ..spec("ktcw") }).expect("saved");
    drop(lock);
    let error = second.lock("up").expect_err("the specification changed");
    assert!(matches!(error, StoreError::Changed { .. }) && error.hint().is_some(), "{error}");
    drop(first.lock("up").expect("its own changes do not count, and the refused process holds no lock"));

    let second = open();
    let lock = first.lock("up").expect("free");
    first.save_libvirt(&lock, "qemu:///system").expect("saved");
    drop(lock);
    assert!(matches!(second.lock("up"), Err(StoreError::Changed { .. })), "the libvirt URI changed");
    let (third, lock) = ClusterDir::open_locked(parent.path(), &name("ktcw"), "down").expect("reads the current state");
    assert_eq!((third.spec().workers, third.libvirt(), lock.dir()), (5, Some("qemu:///system"), third.path()));
    assert!(matches!(ClusterDir::open_locked(parent.path(), &name("none"), "down"), Err(StoreError::NoCluster { .. })));
}

#[test]
fn a_cluster_that_others_can_read_is_refused_with_the_right_chmod() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    let open = || ClusterDir::open(parent.path(), &name("ktcw"));
    set_mode(dir.path(), 0o750);
    assert!(open().expect_err("loose").hint().expect("hint").contains("chmod 0700"));
    set_mode(dir.path(), 0o700);
    set_mode(&dir.path().join(METADATA), 0o644);
    assert!(open().expect_err("loose").hint().expect("hint").contains("chmod 0600"));
}

#[test]
fn a_cluster_with_unusable_metadata_is_refused_but_still_listed() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    let about = dir.path().join(METADATA);
    // Without the checksum, as if a person had edited the file.
    let text = fs::read_to_string(&about).expect("read").split(",\n  \"sum\"").next().expect("text").to_owned() + "\n}\n";
    let open = || ClusterDir::open(parent.path(), &name("ktcw"));
    let refusal = |content: &str| {
        files::write_atomic(&about, content.as_bytes(), SECRET).expect("written");
        let error = open().expect_err(content);
        assert!(error.hint().is_some(), "{error}");
        let listed = list(parent.path()).expect("a damaged cluster is still listed");
        assert!(listed.len() == 1 && listed[0].opened.is_err());
        error
    };
    let error = refusal(&text.replacen("\"format\": 1", "\"format\": 9", 1));
    assert!(matches!(error, StoreError::Newer { found: 9, .. }), "{error}");
    for (content, named) in [
        (text.replace("\"ktcw\"", "\"other\""), vec!["other"]),
        (text.replace("\"ktcw\"", "\"../x\""), vec![]),
        (text.replace("\"etcd\": 3", "\"etcd\": 8"), vec!["etcd", "8"]),
        (text.replace("\"etcd\": 3", "\"etcd\": 0"), vec!["etcd", "0"]),
        (text.replace("\"workers\": 2", "\"workers\": 255"), vec!["workers", "255"]),
        (text[..text.len() / 2].to_owned(), vec![]),
        (String::new(), vec![]),
        ("[]".to_owned(), vec![]),
    ] {
        let error = refusal(&content);
        assert!(matches!(&error, StoreError::Damaged { what, .. } if named.iter().all(|word| what.contains(*word))), "{error}");
    }
}

#[test]
fn a_directory_without_metadata_is_neither_opened_nor_reused() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    fs::remove_file(dir.path().join(METADATA)).expect("removed");
    assert!(matches!(ClusterDir::open(parent.path(), &name("ktcw")), Err(StoreError::NotOurs { .. })));
    assert!(
        matches!(ClusterDir::create(parent.path(), &spec("ktcw"), "up", now()), Err(StoreError::NotOurs { .. })),
        "a directory without cluster.json is not reused"
    );
    assert!(fs::read_dir(parent.path()).expect("listed").count() == 1, "the failed attempt leaves no directory");
}

#[test]
fn a_symbolic_link_is_not_a_cluster() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    symlink(dir.path(), parent.path().join("linked")).expect("link");
    let error = ClusterDir::open(parent.path(), &name("linked")).expect_err("a link");
    assert!(matches!(error, StoreError::File(FileError::Kind { found: files::FileKind::Symlink, .. })), "{error}");
    assert!(matches!(ClusterDir::create(parent.path(), &spec("linked"), "up", now()), Err(StoreError::NotOurs { .. })));
}

#[test]
fn a_world_writable_state_directory_must_be_sticky() {
    let parent = parent();
    set_mode(parent.path(), 0o777);
    assert!(ClusterDir::create(parent.path(), &spec("new"), "up", now()).is_err(), "other users could replace the directory");
    set_mode(parent.path(), 0o1777);
    assert!(ClusterDir::create(parent.path(), &spec("new"), "up", now()).is_ok(), "sticky, like /tmp");
}

/// Removing a cluster does not follow symbolic links, and removes nothing if a file has another owner.
#[test]
fn removal_keeps_files_outside_of_the_directory_and_files_of_other_users() {
    let parent = parent();
    let outside = parent.path().join("outside");
    fs::create_dir(&outside).expect("dir");
    fs::write(outside.join("precious"), "x").expect("written");
    let dir = create(parent.path(), &spec("ktcw"));
    symlink(&outside, dir.reports().join("link")).expect("link");
    if nix::unistd::geteuid().is_root() {
        let foreign = dir.reports().join("foreign");
        fs::write(&foreign, "x").expect("written");
        std::os::unix::fs::chown(&foreign, Some(12345), None).expect("chown");
        let lock = dir.lock("down").expect("free");
        let before = tree(parent.path());
        let error = dir.clone().remove(lock).expect_err("another user's file");
        assert!(error.to_string().contains("12345"), "{error}");
        assert_eq!(tree(parent.path()), before, "nothing was removed");
        fs::remove_file(&foreign).expect("removed");
    }
    let lock = dir.lock("down").expect("free");
    dir.remove(lock).expect("removed");
    assert!(outside.join("precious").exists() && !parent.path().join("ktcw").exists());
}

#[test]
fn concurrent_creation_makes_only_one_cluster() {
    for _ in 0..20 {
        let parent = parent();
        let made: usize = std::thread::scope(|scope| {
            let tries: Vec<_> = (0..4)
                .map(|_| {
                    scope.spawn(|| match ClusterDir::create(parent.path(), &spec("ktcw"), "up", now()) {
                        Ok(_) => 1,
                        Err(StoreError::Exists { .. }) => 0,
                        Err(other) => panic!("{other}"),
                    })
                })
                .collect();
            tries.into_iter().map(|t| t.join().expect("no panic")).sum()
        });
        assert_eq!(made, 1);
        assert_eq!(fs::read_dir(parent.path()).expect("listed").count(), 1);
    }
}

/// A second thread tries to take the lock in a loop. It must never succeed: the cluster either does not exist or is locked.
#[test]
fn a_new_cluster_is_locked_from_the_moment_it_appears() {
    let parent = parent();
    for round in 0..300 {
        let spec = spec(&format!("c{round}"));
        let path = parent.path().join(spec.name.as_str());
        let start = std::time::Instant::now();
        std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                loop {
                    match lock::take(&path, "another", now()) {
                        Err(StoreError::Vanished { .. }) if start.elapsed().as_secs() < 60 => {}
                        other => return other.map(drop),
                    }
                }
            });
            let _held = ClusterDir::create(parent.path(), &spec, "ktcw-vm up", now()).expect("created");
            let refused = other.join().expect("no panic").expect_err("it got the lock of a cluster that is being created");
            let named = |holder: &lock::Holder| holder.command == "ktcw-vm up";
            assert!(matches!(&refused, StoreError::Busy { holder: Some(holder), .. } if named(holder)), "{refused}");
        });
    }
}

fn fake_key(comment: &str) -> Result<SshKey, String> {
    let nonce = Uuid::new_v4().simple();
    Ok(SshKey {
        private: Secret::new(format!("-----BEGIN OPENSSH PRIVATE KEY-----\n{nonce}\n-----END OPENSSH PRIVATE KEY-----\n")),
        public: format!("ssh-ed25519 {nonce} {comment}"),
    })
}

#[test]
fn ssh_keys_are_generated_once_and_kept_when_nodes_are_added() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    let lock = dir.lock("up").expect("free");
    let nodes = [NodeName::controller(0), NodeName::worker(0)];
    assert!(dir.ssh(&nodes).is_err(), "none yet");
    let (first, made) = dir.ensure_ssh(&lock, &nodes, fake_key).expect("made");
    assert_eq!(made, 3);
    let more = [NodeName::controller(0), NodeName::worker(0), NodeName::worker(1)];
    let (second, made) = dir.ensure_ssh(&lock, &more, fake_key).expect("made");
    assert_eq!((made, &second.client), (1, &first.client));
    assert!(nodes.iter().all(|node| first.hosts[node] == second.hosts[node]));
    assert_eq!(dir.ssh(&more).expect("loaded"), second);
    assert!(second.hosts[&more[2]].public.ends_with("worker-1\n"));
    assert_eq!(files::read_secret(&dir.ssh_identity()).expect("read"), second.client.private);
}

#[test]
fn a_failure_to_generate_an_ssh_key_names_the_node() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    let lock = dir.lock("up").expect("free");
    dir.ensure_ssh(&lock, &[NodeName::worker(0)], fake_key).expect("made");
    let error = dir.ensure_ssh(&lock, &[NodeName::worker(7)], |_| Err("no entropy".to_owned())).expect_err("no key");
    let StoreError::Generate { what, reason } = &error else { panic!("{error}") };
    assert!(what.contains("worker-7") && reason == "no entropy", "{error}");
}

#[test]
fn damaged_ssh_keys_are_reported_and_never_overwritten() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    let lock = dir.lock("up").expect("free");
    let nodes = [NodeName::controller(0), NodeName::worker(0), NodeName::worker(1)];
    dir.ensure_ssh(&lock, &nodes, fake_key).expect("made");
    let damage = |error: StoreError, file: &str| match error {
        StoreError::Damaged { path, what } if path.ends_with(file) => format!("{file}: {what}"),
        other => panic!("{file}: {other}"),
    };
    let mut messages = Vec::new();
    for (file, content) in [("host-worker-0", "garbage"), ("host-worker-1.pub", "two\nlines"), ("host-controller-0.pub", "")] {
        let path = dir.path().join("ssh").join(file);
        let good = fs::read(&path).expect("read");
        files::write_atomic(&path, content.as_bytes(), SECRET).expect("written");
        messages.push(damage(dir.ssh(&nodes).expect_err(file), file));
        assert!(dir.ensure_ssh(&lock, &nodes, fake_key).is_err(), "an existing key is never overwritten");
        files::write_atomic(&path, &good, SECRET).expect("written");
    }
    fs::remove_file(dir.path().join("ssh/host-worker-1.pub")).expect("removed");
    messages.push(damage(dir.ensure_ssh(&lock, &nodes, fake_key).expect_err("half a pair"), "host-worker-1.pub"));
    insta::assert_snapshot!(messages.join("\n"));
}

/// After a crash at any file failpoint, the cluster is complete or absent, and repeating the operation leaves nothing behind.
#[test]
fn creation_and_removal_survive_a_crash_at_every_failpoint() {
    let child = "cluster::tests::child_creates_and_removes";
    let uninterrupted = parent();
    let count = parent();
    let counted = count.path().join("count");
    assert!(!crash::aborts(child, &[("KTCW_TEST_DIR", &uninterrupted.path()), ("KTCW_FAIL_COUNT", &counted)]));
    assert_eq!(fs::read_dir(uninterrupted.path()).expect("listed").count(), 0);
    let points = fs::read_to_string(&counted).expect("counted").lines().filter(|l| l.starts_with("file:")).count();
    assert!(points >= 12, "{points}");
    for number in 1..=points {
        let parent = parent();
        assert!(
            crash::aborts(child, &[("KTCW_TEST_DIR", &parent.path()), ("KTCW_FAIL_AT", &format!("file:{number}"))]),
            "{number}"
        );
        for listed in list(parent.path()).expect("listed") {
            listed.opened.expect("complete or absent");
        }
        finish_removals(parent.path()).expect("finished");
        let exists = |prefix: &str| names(parent.path()).iter().any(|name| name.starts_with(prefix));
        assert!(!exists(StagingKind::Removing.prefix()), "failpoint {number}: keys are left");
        // Another process may still be creating a directory that is less than ten minutes old. It contains no secrets yet.
        let half_created = exists(StagingKind::Creating.prefix());
        let dir = match ClusterDir::open(parent.path(), &name("ktcw")) {
            Ok(dir) => dir,
            Err(StoreError::NoCluster { .. }) => create(parent.path(), &spec("ktcw")),
            Err(other) => panic!("failpoint {number}: {other}"),
        };
        let lock = dir.lock("up").expect("free");
        dir.ensure_ssh(&lock, &[NodeName::worker(0)], fake_key).expect("completed");
        assert!(tree(dir.path()).iter().all(|(path, _)| !path.to_string_lossy().contains(".tmp-")), "failpoint {number}");
        dir.remove(lock).expect("removed");
        assert_eq!(names(parent.path()).len(), usize::from(half_created), "failpoint {number}");
        age(parent.path());
        finish_removals(parent.path()).expect("finished");
        assert_eq!(names(parent.path()), [""; 0], "failpoint {number}");
    }
}

fn names(parent: &Path) -> Vec<String> {
    fs::read_dir(parent).expect("listed").map(|e| e.expect("entry").file_name().to_string_lossy().into_owned()).collect()
}

/// Makes all entries older than [`CREATION_LIMIT`].
fn age(parent: &Path) {
    let long_ago = std::time::SystemTime::now() - 2 * CREATION_LIMIT;
    for entry in fs::read_dir(parent).expect("listed") {
        fs::File::open(entry.expect("entry").path()).and_then(|dir| dir.set_modified(long_ago)).expect("aged");
    }
}

#[test]
#[ignore = "only as a child of the test above"]
fn child_creates_and_removes() {
    let parent = PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"));
    let dir = create(&parent, &spec("ktcw"));
    let lock = dir.lock("up").expect("free");
    dir.save_plan(&lock, &some_plan(dir.spec())).expect("saved");
    dir.ensure_ssh(&lock, &[NodeName::worker(0)], fake_key).expect("made");
    dir.remove(lock).expect("removed");
}

#[test]
fn the_default_state_directory_ignores_relative_paths_in_the_environment() {
    let os = |text: &str| Some(OsString::from(text));
    assert_eq!(default_parent(os("/x"), os("/home/me")).expect("xdg"), Path::new("/x/ktcw-vm"));
    assert_eq!(default_parent(None, os("/home/me")).expect("home"), Path::new("/home/me/.local/state/ktcw-vm"));
    assert_eq!(default_parent(os("rel"), os("/home/me")).expect("home"), Path::new("/home/me/.local/state/ktcw-vm"));
    assert!(matches!(default_parent(os(""), None), Err(StoreError::NoHome)));
}

/// Reading a damaged file either fails with an error that names the file, or returns the original content.
#[test]
fn truncated_files_and_flipped_bits_are_detected() {
    let parent = parent();
    let dir = create(parent.path(), &spec("ktcw"));
    dir.save_plan(&dir.lock("up").expect("free"), &some_plan(dir.spec())).expect("saved");
    let plan = dir.load_plan().expect("readable");
    let mut tried = 0;
    let mut detected = 0;
    for name in [METADATA, PLAN] {
        let path = dir.path().join(name);
        let original = fs::read(&path).expect("read");
        // A plan has about 100,000 bytes: test every byte near both ends, and every 499th in between.
        let selected =
            |at: &usize| *at < 300 || *at + 300 > original.len() || at.is_multiple_of(if name == PLAN { 499 } else { 1 });
        let mut check = |bytes: &[u8], what: String| {
            fs::write(&path, bytes).expect("written");
            let opened = ClusterDir::open(parent.path(), &ClusterName::parse("ktcw").expect("valid"));
            let read = opened.and_then(|opened| Ok((opened.load_plan()?, opened)));
            tried += 1;
            match read {
                Ok((read, opened)) => assert!(read == plan && opened == dir, "{name}: {what}: read as something else"),
                Err(error) => {
                    detected += 1;
                    assert!(error.to_string().contains(name), "{name}: {what}: {error}");
                    assert!(!matches!(error, StoreError::Newer { .. }), "{name}: {what}: {error}");
                }
            }
        };
        for length in (0..original.len()).filter(selected) {
            check(&original[..length], format!("truncated at {length}"));
        }
        for at in (0..original.len()).filter(selected) {
            let mut bytes = original.clone();
            bytes[at] ^= 1 << (at % 8);
            check(&bytes, format!("bit {} of byte {at}", at % 8));
        }
        files::write_atomic(&path, &original, SECRET).expect("restored");
    }
    println!("{detected} of {tried} damaged files were detected");
    assert_eq!((dir.load_plan().expect("readable"), detected * 100 / tried > 95), (plan, true), "{detected} of {tried}");
}

/// An interrupted save leaves a complete or partial database file, which contains all secrets.
#[test]
fn etcd_snapshots_without_a_record_are_removed_and_all_others_stay() {
    let parent = parent();
    let (dir, lock) = ClusterDir::create(parent.path(), &spec("lab"), "snapshot", now()).expect("made");
    assert_eq!(dir.remove_incomplete_etcd_snapshots(&lock).expect("there is none"), Vec::<String>::new());
    let file = |name: &str| dir.etcd_snapshot_file(&lock, name).expect("a path");
    for name in ["complete", "no-record", "unreadable"] {
        fs::write(file(name), "store").expect("written");
    }
    dir.save_etcd_snapshot(&lock, "complete", &1).expect("written");
    fs::write(file("unreadable").with_extension("json"), "{").expect("written");
    for name in ["complete", "partial"] {
        fs::write(file(name).with_extension("db.partial"), "sto").expect("written");
    }
    assert_eq!(
        dir.remove_incomplete_etcd_snapshots(&lock).expect("cleaned up"),
        ["complete.db.partial", "no-record.db", "partial.db.partial"]
    );
    assert!(file("complete").exists() && file("unreadable").exists());
    assert_eq!(dir.remove_incomplete_etcd_snapshots(&lock).expect("cleaned up"), Vec::<String>::new());
}

#[test]
fn only_complete_certificates_count_as_public() {
    let certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
    assert!(has_only_certificates(certificate));
    assert!(has_only_certificates(&format!("{certificate}\n{certificate}")));
    for text in ["", key, "-----BEGIN CERTIFICATE-----\nAAAA\n", &format!("{certificate}{key}"), &format!("{certificate}AAAA")] {
        assert!(!has_only_certificates(text), "{text}");
    }
}
