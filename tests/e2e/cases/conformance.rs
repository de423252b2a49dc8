//! A selection of Kubernetes' conformance suite. `make conformance` runs all of it.

use crate::support::rig::{ROOT, Rig, artefacts, built_by, command, image_programs, step};

pub(crate) fn selected_conformance_tests_pass(cluster: &Rig) {
    let suite = built_by("setup/container-images.sh", &format!("{ROOT}/tests/conformance"));
    cluster.run(&["image", "load", &format!("{suite}/images.tar")]).exits(0);
    let kubeconfig = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&kubeconfig, cluster.run(&["kubeconfig"]).exits(0).out).expect("written");
    let arguments = [
        &format!("-programs={suite}"),
        &format!("-results={}/conformance", artefacts().display()),
        &format!("-only={ROOT}/tests/conformance/quick.txt"),
        "-parallel=4",
        "--",
        &format!("--kubeconfig={}", kubeconfig.path().display()),
        &format!("--kubectl-path={}/kubectl", image_programs()),
    ];
    let ran = command(&format!("{suite}/runner"), &arguments).exits(0).mentions("25 Passed");
    step(&format!("25 conformance tests passed in {:.0} s", ran.took.as_secs_f64()));
}
