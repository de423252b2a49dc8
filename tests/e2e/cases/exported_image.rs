//! `make up` with a colleague's VM image.

use crate::support::rig::{ROOT, Rig, command_with, step, target};
use std::path::Path;

/// The programs that the colleague has, and we do not.
const BUILD_TOOLS: [&str; 3] = ["go", "gofmt", "mmdebstrap"];

pub(crate) fn make_up_creates_a_cluster_without_go() {
    let rig = Rig::native("imported");
    let home = tempfile::tempdir_in(target()).expect("a directory");
    let [bundle, cache, programs] = ["image.tar.gz", "cache", "programs"].map(|name| home.path().join(name));
    link_all_but_the_build_tools(&programs);
    // Without Go, an export that compiled anything would fail.
    let without_go = [("PATH", programs.display().to_string())];
    command_with("ktcw-vm", &["image", "export", &bundle.to_string_lossy()], &without_go).exits(0);
    let accel: String = rig.accel().iter().map(|word| format!(" '{word}'")).collect();
    let environment = [
        ("PATH", programs.display().to_string()),
        ("KTCW_CACHE_DIR", cache.display().to_string()),
        ("KTCW_CLUSTER", rig.cluster.to_owned()),
        ("MAKEFLAGS", String::new()),
        ("VERSIONS", String::new()),
        ("SIZE", "--etcd 1 --workers 0".to_owned()),
        ("ARGS", format!("--no-golden{accel}")),
    ];
    let make = |words: &[&str]| {
        let made = command_with("make", &[&["-C", ROOT], words].concat(), &environment).exits(0);
        step(&format!("make {} took {:.0} s\n{}{}", words.join(" "), made.took.as_secs_f64(), made.out, made.err));
    };

    let image = format!("IMAGE={}", bundle.display());
    make(&["up", &image]);
    rig.verifies();
    let mut stages = std::fs::read_dir(cache.join("stages")).expect("the stages of the cache").flatten();
    assert!(stages.all(|stage| stage.file_name().to_string_lossy().starts_with("addon-")), "nothing was built");

    // A second import would fail now.
    std::fs::write(&bundle, "no image").expect("written");
    make(&["up", &image]);
    make(&["up"]);
}

/// Fills a new directory with links to the programs on the `PATH`. Go may share its directory with programs that we need.
fn link_all_but_the_build_tools(links: &Path) {
    std::fs::create_dir(links).expect("created");
    let path = std::env::var_os("PATH").expect("a PATH");
    let programs = std::env::split_paths(&path).filter_map(|directory| directory.read_dir().ok()).flatten().flatten();
    for program in programs {
        let link = links.join(program.file_name());
        if !link.is_symlink() && !BUILD_TOOLS.iter().any(|tool| program.file_name() == *tool) {
            std::os::unix::fs::symlink(program.path(), link).expect("linked");
        }
    }
}
