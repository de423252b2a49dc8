//! Tests the cache with files of a few bytes instead of real images.

use super::*;
use crate::Versions;
use crate::prune::Current;
use crate::prune::{Pruned, prune};
use std::collections::BTreeMap;

fn open(root: &Path) -> Cache {
    Cache::open(root, &mut |_| {}).unwrap()
}

/// An image directory as `build` leaves it, of other sources than this program's.
fn store_image(cache: &Cache, key: &str, content: &str) -> PathBuf {
    store_image_of(cache, key, &format!("sources of {key}"), content)
}

fn store_image_of(cache: &Cache, key: &str, sources_key: &str, content: &str) -> PathBuf {
    let make = |fresh: &Path| {
        fs::write(fresh.join("base.qcow2"), content).unwrap();
        let files = records(fresh)?;
        let image = Image {
            key: key.into(),
            sources_key: sources_key.into(),
            dir: PathBuf::new(),
            disk: "base.qcow2".into(),
            disk_sha256: files["base.qcow2"].sha256.clone(),
            kernel: "vmlinuz".into(),
            initrd: "initrd.img".into(),
            bin: "bin".into(),
            virtual_size: 1,
            size_bytes: content.len() as u64,
            versions: Versions::default(),
            containers: vec![],
            files,
            built_at: jiff::Timestamp::UNIX_EPOCH,
        };
        fs::write(fresh.join("image.json"), serde_json::to_string(&image).unwrap()).unwrap();
        Ok(())
    };
    cache.make(&cache.image_dir(key), make).unwrap()
}

fn failure() -> ImageError {
    ImageError::NoMirror
}

#[test]
fn the_environment_determines_the_cache_directory() {
    let with = |set: &[(&str, &str)]| {
        let set: BTreeMap<_, _> = set.iter().copied().collect();
        cache_dir_from(|name| set.get(name).map(PathBuf::from))
    };
    assert_eq!(with(&[("KTCW_CACHE_DIR", "/a"), ("XDG_CACHE_HOME", "/b"), ("HOME", "/c")]), Path::new("/a"));
    assert_eq!(with(&[("XDG_CACHE_HOME", "/b"), ("HOME", "/c")]), Path::new("/b/ktcw-vm"));
    assert_eq!(with(&[("HOME", "/c")]), Path::new("/c/.cache/ktcw-vm"));
    assert!(with(&[]).ends_with("ktcw-vm-cache"));
}

#[test]
fn a_finished_stage_is_found_by_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    assert_eq!(cache.stage("etcd", "k1"), None);
    let made = cache
        .make_stage("etcd", "k1", |fresh| {
            fs::write(fresh.join("etcd"), "binary").unwrap();
            Ok(())
        })
        .unwrap();
    assert_eq!(cache.stage("etcd", "k1"), Some(made));
    assert_eq!(cache.stage("etcd", "k2"), None, "another key is another stage");
}

#[test]
fn a_failed_stage_is_not_cached() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let made = cache.make_stage("etcd", "k1", |fresh| {
        fs::write(fresh.join("etcd"), "half").unwrap();
        Err(failure())
    });
    assert!(made.is_err());
    assert_eq!(cache.stage("etcd", "k1"), None);
    assert!(!cache.stage_dir("etcd", "k1").exists());
}

#[test]
fn opening_the_cache_removes_leftovers_of_an_interrupted_build() {
    let directory = tempfile::tempdir().unwrap();
    // After kill -9: an incomplete stage, temporary files, and a partly removed image.
    for left in ["tmp/etcd-k1/etcd", "tmp/image.work/base.raw", "tmp/k0.gone/base.qcow2"] {
        let path = directory.path().join(left);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "half").unwrap();
    }
    let cache = open(directory.path());
    assert_eq!(directories(&directory.path().join("tmp")).unwrap(), Vec::<PathBuf>::new());
    assert_eq!(cache.stage("etcd", "k1"), None);
    assert!(list(directory.path()).unwrap().is_empty());
}

#[test]
fn a_stage_with_truncated_or_missing_files_is_not_used() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let write = |fresh: &Path| {
        fs::write(fresh.join("rootfs.tar"), "0123456789").unwrap();
        Ok(())
    };
    let made = cache.make_stage("guest-os", "k1", write).unwrap();
    fs::write(made.join("rootfs.tar"), "01234").unwrap();
    assert_eq!(cache.stage("guest-os", "k1"), None);
    let again = cache.make_stage("guest-os", "k1", write).unwrap();
    assert_eq!(fs::read_to_string(again.join("rootfs.tar")).unwrap(), "0123456789");
    fs::remove_file(again.join("rootfs.tar")).unwrap();
    assert_eq!(cache.stage("guest-os", "k1"), None);
}

#[test]
fn rebuilding_an_image_replaces_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    store_image(&cache, "k1", "old");
    fs::write(cache.image_dir("k1").join("stray"), "").unwrap();
    let dir = store_image(&cache, "k1", "new");
    assert_eq!(fs::read_to_string(dir.join("base.qcow2")).unwrap(), "new");
    assert!(!dir.join("stray").exists());
    assert_eq!(directories(&directory.path().join("tmp")).unwrap(), Vec::<PathBuf>::new());
}

#[test]
fn a_failed_rebuild_keeps_the_old_image() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let dir = store_image(&cache, "k1", "old");
    assert!(cache.make(&dir, |_| Err(failure())).is_err());
    assert_eq!(load(&dir).unwrap().unwrap().key, "k1");
}

#[test]
fn a_loaded_image_has_absolute_paths() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let dir = store_image(&cache, "k1", "disk");
    let image = load(&dir).unwrap().unwrap();
    assert_eq!(image.dir, dir);
    assert_eq!(image.disk, dir.join("base.qcow2"));
    assert_eq!(image.bin, dir.join("bin"));
    verify_image(&image).unwrap();
    assert!(!modified_since_build(&image), "no file was modified");
    let later = std::time::SystemTime::now() + Duration::from_secs(1);
    File::options().append(true).open(&image.disk).unwrap().set_modified(later).unwrap();
    assert!(modified_since_build(&image));
    assert!(load(&cache.image_dir("k2")).unwrap().is_none());
}

#[test]
fn a_damaged_image_is_detected_and_the_hint_says_how_to_rebuild_it() {
    type Damage = fn(&Path);
    let cases: [(&str, Damage, &str); 5] = [
        ("truncated disk", |dir| fs::write(dir.join("base.qcow2"), "di").unwrap(), "base.qcow2"),
        ("missing disk", |dir| fs::remove_file(dir.join("base.qcow2")).unwrap(), "base.qcow2"),
        ("missing image.json", |dir| fs::remove_file(dir.join("image.json")).unwrap(), "image.json"),
        ("truncated image.json", |dir| fs::write(dir.join("image.json"), "{\"key\":").unwrap(), "image.json"),
        ("modified disk", |dir| fs::write(dir.join("base.qcow2"), "dusk").unwrap(), "base.qcow2"),
    ];
    let mut messages = Vec::new();
    for (name, damage, file) in cases {
        let directory = tempfile::tempdir().unwrap();
        let cache = open(directory.path());
        let dir = store_image(&cache, "k1", "disk");
        damage(&dir);
        let error = load(&dir).and_then(|image| verify_image(&image.unwrap())).expect_err(name);
        let ImageError::Damaged { what, .. } = &error else { panic!("{name}: {error}") };
        assert!(what.contains(file), "{name}: {error}");
        messages.push(format!("{name}: {what}"));
        assert!(error.hint().unwrap().contains("ktcw-vm image build --force"), "{name}");
        assert!(list(directory.path()).unwrap()[0].key == "k1", "{name}: still listed");
    }
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn an_image_in_the_directory_of_another_key_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let dir = store_image(&cache, "k1", "disk");
    fs::rename(&dir, cache.image_dir("k2")).unwrap();
    assert!(matches!(load(&cache.image_dir("k2")), Err(ImageError::Damaged { .. })));
}

#[test]
fn pruning_keeps_the_current_image_and_its_stages() {
    let directory = tempfile::tempdir().unwrap();
    let keys = Inputs::embedded(toolchain::version().unwrap_or_default()).keys();
    let cache = open(directory.path());
    store_image_of(&cache, &keys.image, &keys.sources, "mine");
    store_image(&cache, "old", "old");
    let write = |fresh: &Path| {
        fs::write(fresh.join("file"), "content").unwrap();
        Ok(())
    };
    cache.make_stage("guest-os", &keys.guest_os, write).unwrap();
    cache.make_stage("guest-os", "old", write).unwrap();
    fs::create_dir(cache.image_dir(&keys.image).join(MEMORY_IMAGES)).unwrap();
    drop(cache);

    let pruned = prune(directory.path(), Current::Keep, &[]).unwrap();
    let names: Vec<_> = pruned.directories.iter().map(|dir| dir.file_name().unwrap().to_str().unwrap()).collect();
    assert_eq!(names, [MEMORY_IMAGES, "old", "guest-os-old"]);
    assert!(pruned.bytes > 0);
    let left = list(directory.path()).unwrap();
    assert_eq!(left.len(), 1);
    assert!(left[0].current);
    assert_eq!(prune(directory.path(), Current::Keep, &[]).unwrap(), Pruned::default());

    prune(directory.path(), Current::Remove, &[]).unwrap();
    assert!(list(directory.path()).unwrap().is_empty());
    assert_eq!(directories(&directory.path().join("stages")).unwrap(), Vec::<PathBuf>::new());
}

#[test]
fn a_missing_cache_directory_is_empty_and_not_created() {
    let directory = tempfile::tempdir().unwrap();
    let absent = directory.path().join("absent");
    assert!(list(&absent).unwrap().is_empty());
    assert_eq!(prune(&absent, Current::Remove, &[]).unwrap(), Pruned::default());
    assert!(find(&absent).unwrap().is_none());
    assert!(!absent.exists(), "reading does not create it");
}

#[test]
fn an_image_is_found_by_its_sources_for_any_go_version() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let keys = Inputs::embedded("").keys();
    let other = store_image(&cache, "other", "disk");
    assert!(find(directory.path()).unwrap().is_none());
    store_image_of(&cache, "mine", &keys.sources, "disk");
    assert_eq!(find(directory.path()).unwrap().unwrap().key, "mine");
    fs::remove_file(other.join("base.qcow2")).unwrap();
    assert_eq!(find(directory.path()).unwrap().unwrap().key, "mine", "another image's damage does not matter");
}

#[test]
fn find_reports_damage_of_the_current_image() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let keys = Inputs::embedded(toolchain::version().unwrap_or_default()).keys();
    let dir = store_image(&cache, &keys.image, "disk");
    fs::write(dir.join("image.json"), "{").unwrap();
    assert!(matches!(find(directory.path()), Err(ImageError::Damaged { .. })));
}

/// `list`, `prune` and `up` agree on the current image: the newest intact one of these sources, for any Go version.
#[test]
fn the_image_that_up_uses_is_listed_as_current_and_never_pruned() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let keys = Inputs::embedded("").keys();
    let built = |key: &str, at: &str| {
        let dir = store_image_of(&cache, key, &keys.sources, "disk");
        let text = fs::read_to_string(dir.join("image.json")).unwrap();
        let text = text.replace("1970-01-01T00:00:00Z", at);
        fs::write(dir.join("image.json"), text).unwrap();
        dir
    };
    let older = built("by-an-older-go", "2026-01-01T00:00:00Z");
    let newest = built("by-a-newer-go", "2026-02-01T00:00:00Z");
    let current = || list(directory.path()).unwrap().into_iter().filter(|one| one.current).map(|one| one.key).collect::<Vec<_>>();
    let found = || find(directory.path()).unwrap().unwrap().key;
    assert_eq!((current(), found()), (vec!["by-a-newer-go".to_owned()], "by-a-newer-go".to_owned()));
    // If the newest one is damaged, the older one is current, and the damaged one is still listed.
    fs::remove_file(newest.join("base.qcow2")).unwrap();
    assert_eq!((current(), found()), (vec!["by-an-older-go".to_owned()], "by-an-older-go".to_owned()));
    let listed = list(directory.path()).unwrap();
    let damaged = listed.iter().find(|one| one.key == "by-a-newer-go").unwrap();
    assert!(matches!(damaged.image, Err(ImageError::Damaged { .. })), "{damaged:?}");
    drop(cache);
    assert_eq!(prune(directory.path(), Current::Keep, &[]).unwrap().directories, [newest]);
    assert_eq!(found(), "by-an-older-go");
    assert!(older.exists());
}

#[test]
fn pruning_keeps_images_in_use_even_if_they_are_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    for key in ["used", "used-and-damaged", "unused", "half"] {
        store_image(&cache, key, "disk");
    }
    // Other files of a damaged image, such as kubectl, may still work.
    fs::write(cache.image_dir("used-and-damaged").join("base.qcow2"), "di").unwrap();
    fs::remove_file(cache.image_dir("half").join("image.json")).unwrap();
    drop(cache);
    let pruned = prune(directory.path(), Current::Keep, &["used".to_owned(), "used-and-damaged".to_owned()]).unwrap();
    let names: Vec<_> = pruned.directories.iter().map(|dir| dir.file_name().unwrap().to_str().unwrap()).collect();
    assert_eq!(names, ["half", "unused"]);
}

#[test]
fn only_one_build_can_use_the_cache_at_a_time() {
    let directory = tempfile::tempdir().unwrap();
    let first = open(directory.path());
    fs::create_dir_all(directory.path().join("tmp/being-made")).unwrap();
    let mut events = Vec::new();
    let second = Cache::open_until(directory.path(), Duration::from_millis(50), &mut |event| events.push(event));
    assert!(matches!(second, Err(ImageError::Busy { .. })));
    assert!(matches!(events[..], [ImageEvent::Waiting { .. }]), "{events:?}");
    assert!(directory.path().join("tmp/being-made").exists(), "the other build's files stay");
    drop(first);
    open(directory.path());
}

#[test]
fn an_image_from_another_go_version_is_not_built_again() {
    let directory = tempfile::tempdir().unwrap();
    let keys = Inputs::embedded("go1.26.99").keys();
    store_image_of(&open(directory.path()), &keys.image, &keys.sources, "disk");
    let built = crate::build(&crate::BuildOptions::new(directory.path()), &mut |_| {});
    assert_eq!(built.unwrap().key, keys.image);
}

/// No lock is taken and nothing is written, so this also works with a read-only cache.
#[test]
fn building_an_existing_image_does_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let keys = Inputs::embedded(toolchain::version().unwrap_or_default()).keys();
    let cache = open(directory.path());
    store_image_of(&cache, &keys.image, &keys.sources, "disk");
    let first = load(&cache.image_dir(&keys.image)).unwrap().unwrap();
    drop(cache);
    for gone in ["lock", "tmp", "stages", "logs"] {
        let path = directory.path().join(gone);
        if path.is_dir() { fs::remove_dir_all(path).unwrap() } else { fs::remove_file(path).unwrap() }
    }
    for _ in 0..2 {
        let mut events = Vec::new();
        let built = crate::build(&crate::BuildOptions::new(directory.path()), &mut |event| events.push(event));
        assert_eq!(built.unwrap(), first);
        assert_eq!(events, [ImageEvent::Present { key: keys.image.clone() }]);
        let left: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["images"], "no lock file was created");
    }
}

/// Interrupts a build in each stage. The next build runs only the missing stages, and never sees an incomplete one.
#[test]
fn an_interrupted_build_resumes_with_the_first_missing_stage() {
    let names = ["hyperkube", "etcd", "guest-os", "container-os"];
    for interrupted in 0..names.len() {
        let directory = tempfile::tempdir().unwrap();
        let mut made: Vec<&str> = Vec::new();
        for attempt in 0..2 {
            let cache = open(directory.path());
            assert_eq!(directories(&directory.path().join("tmp")).unwrap(), Vec::<PathBuf>::new(), "no leftovers");
            for (index, name) in names.into_iter().enumerate() {
                if cache.stage(name, "k1").is_some() {
                    continue;
                }
                let result = cache.make_stage(name, "k1", |fresh| {
                    fs::write(fresh.join("half"), "half").unwrap();
                    if attempt == 0 && index == interrupted {
                        return Err(failure());
                    }
                    fs::write(fresh.join("complete"), "complete").unwrap();
                    made.push(name);
                    Ok(())
                });
                if result.is_err() {
                    break;
                }
            }
            assert_eq!(cache.stage(names[interrupted], "k1").is_some(), attempt == 1, "{interrupted}");
            assert!(list(directory.path()).unwrap().is_empty(), "stages are not images");
        }
        assert_eq!(made, names, "each stage runs once");
        for name in names {
            assert!(open(directory.path()).stage_dir(name, "k1").join("complete").exists());
        }
    }
}
