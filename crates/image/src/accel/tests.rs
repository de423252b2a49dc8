//! Tests the probe and its cache with a script instead of QEMU. `tests/libvirt_real.rs` boots real VMs.

use super::*;

fn facts(uri: &str, kvm_listed: bool, emulator: &Path) -> HostFacts {
    HostFacts {
        uri: uri.to_owned(),
        libvirt_version: "9.0.0".to_owned(),
        qemu_version: "10.0.2".to_owned(),
        emulator: emulator.display().to_string(),
        kvm_listed,
        faketime: true,
        bridges: true,
        memory_mib: 1,
        free_memory_mib: 1,
        cpus: 1,
        members: Default::default(),
    }
}

fn boot(kernel: &Path) -> Boot<'_> {
    Boot { kernel, initrd: None, args: "" }
}

/// A fake QEMU: a shell script that logs each run to the file `runs` and its arguments to `args`, and then runs `script`.
fn emulator(dir: &Path, script: &str) -> std::path::PathBuf {
    executable(dir, format!("#!/bin/sh\necho run >> {0}/runs\necho \"$*\" >> {0}/args\n{script}\n", dir.display()).as_bytes())
}

/// Creates an executable file with this content. Another process writes it: if this process had it open for writing while another
/// thread forks, running it could fail with "text file busy".
pub(crate) fn executable(dir: &Path, bytes: &[u8]) -> std::path::PathBuf {
    let source = dir.join("program.source");
    let path = dir.join("program");
    std::fs::write(&source, bytes).expect("write");
    let status = std::process::Command::new("install").args(["-m", "0700"]).args([&source, &path]).status();
    assert!(status.expect("install runs").success());
    path
}

fn runs(dir: &Path) -> usize {
    std::fs::read_to_string(dir.join("runs")).map_or(0, |text| text.lines().count())
}

#[test]
fn no_vm_is_booted_without_kvm_or_on_a_remote_host() {
    let dir = tempfile::tempdir().expect("dir");
    let emulator = emulator(dir.path(), "exit 1");
    let ask = |facts: &HostFacts| probe(facts, &boot(Path::new("/k")), dir.path(), &|_| ()).expect("a verdict");
    assert!(matches!(ask(&facts("qemu:///system", false, &emulator)), KvmVerdict::Unusable(_)));
    assert!(matches!(ask(&facts("test:///default", true, Path::new(""))), KvmVerdict::Unusable(_)));
    let remote = ask(&facts("qemu+ssh://lab/system", true, &emulator));
    assert!(matches!(&remote, KvmVerdict::Unverified(why) if why.contains("qemu+ssh://lab/system")), "{remote:?}");
    assert_eq!(runs(dir.path()), 0);
    assert_eq!(verdict_without_boot(&facts("qemu:///system", true, &emulator)), None, "a local host with KVM needs a test VM");
}

#[test]
fn the_first_cpu_model_that_boots_is_chosen_and_cached() {
    let dir = tempfile::tempdir().expect("dir");
    let kernel = dir.path().join("kernel");
    std::fs::write(&kernel, b"one kernel").expect("write");
    let script =
        "case \"$*\" in *arch-capabilities=off*) echo ktcw-init-ok; sleep 60;; *) echo 'assertion failed' >&2; exit 134;; esac";
    let facts = facts("qemu:///system", true, &emulator(dir.path(), script));
    let messages = std::cell::RefCell::new(Vec::new());
    let ask = |kernel: &Path| {
        probe(&facts, &boot(kernel), dir.path(), &|text| messages.borrow_mut().push(text.to_owned())).expect("tried")
    };
    let boots = KvmVerdict::Boots(CpuModel::HostPassthroughNoArchCapabilities);
    assert_eq!(cached_verdict(&facts, &boot(&kernel), dir.path()), None);
    assert_eq!((ask(&kernel), runs(dir.path())), (boots.clone(), 2));
    assert_eq!((ask(&kernel), runs(dir.path())), (boots.clone(), 2), "the second verdict comes from the cache");
    assert_eq!(cached_verdict(&facts, &boot(&kernel), dir.path()), Some(boots.clone()));
    assert!(messages.borrow().iter().any(|text| text.contains("assertion failed")), "{messages:?}");
    std::fs::write(&kernel, b"another kernel").expect("write");
    assert_eq!((ask(&kernel), runs(dir.path())), (boots, 4), "another kernel needs another test");
    let other = Boot { args: "nokaslr", ..boot(&kernel) };
    assert_eq!(cached_verdict(&facts, &other, dir.path()), None, "and so do other kernel arguments");
    assert!(probe(&facts, &other, dir.path(), &|_| ()).is_ok());
    let args = std::fs::read_to_string(dir.path().join("args")).expect("written");
    assert!(args.lines().last().is_some_and(|line| line.contains("console=ttyS0 panic=-1 quiet nokaslr")), "{args}");
}

#[test]
fn a_cached_failure_says_how_to_test_again() {
    let dir = tempfile::tempdir().expect("dir");
    let kernel = dir.path().join("kernel");
    std::fs::write(&kernel, b"kernel").expect("write");
    let facts = facts("qemu:///system", true, &emulator(dir.path(), "echo 'KVM internal error. Suberror: 1' >&2; sleep 60"));
    let ask = || probe(&facts, &boot(&kernel), dir.path(), &|_| ()).expect("tried");
    let first = ask();
    assert!(
        matches!(&first, KvmVerdict::Unusable(why) if why.matches("KVM internal error").count() == 1 && why.contains("Nehalem")),
        "{first:?}"
    );
    let again = ask();
    let cached = dir.path().join("accel").display().to_string();
    assert!(matches!(&again, KvmVerdict::Unusable(why) if why.contains(&cached)), "{again:?}");
    assert_eq!(runs(dir.path()), 3);
}

/// If the failure were cached, adding the user to the `kvm` group would have no effect.
#[test]
fn missing_permission_for_kvm_is_reported_and_not_cached() {
    let dir = tempfile::tempdir().expect("dir");
    let kernel = dir.path().join("kernel");
    std::fs::write(&kernel, b"kernel").expect("write");
    let denied = "echo 'Could not access KVM kernel module: Permission denied' >&2; exit 1";
    let facts = facts("qemu:///system", true, &emulator(dir.path(), denied));
    for runs_so_far in [1, 2] {
        let verdict = probe(&facts, &boot(&kernel), dir.path(), &|_| ()).expect("tried");
        assert!(matches!(&verdict, KvmVerdict::Forbidden(_)), "{verdict:?}");
        assert_eq!(runs(dir.path()), runs_so_far, "no other CPU model is tried");
        assert_eq!(cached_verdict(&facts, &boot(&kernel), dir.path()), None);
    }
}

#[test]
fn a_missing_kernel_is_an_error() {
    let dir = tempfile::tempdir().expect("dir");
    let facts = facts("qemu:///system", true, &emulator(dir.path(), "exit 1"));
    let error = probe(&facts, &boot(Path::new("/nonexistent/vmlinux")), dir.path(), &|_| ()).expect_err("no kernel");
    assert!(matches!(&error, HostError::File { path, .. } if path.contains("vmlinux")), "{error}");
}
