//! A selection of Kubernetes' conformance suite. `make conformance` runs all of it.

use super::ready;
use crate::rig::{artefacts, command, image_programs, step, test_images};

#[test]
fn selected_conformance_tests_pass() {
    let cluster = ready();
    let suite = test_images("KTCW_CONFORMANCE");
    let _images = cluster.load_images(&format!("{suite}/images.tar"));
    let kubeconfig = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&kubeconfig, cluster.run(&["kubeconfig"]).exits(0).out).expect("written");
    let arguments = [
        &format!("-programs={suite}"),
        &format!("-results={}/conformance", artefacts().display()),
        concat!("-only=", env!("CARGO_MANIFEST_DIR"), "/tests/conformance/quick.txt"),
        "-parallel=4",
        "--",
        &format!("--kubeconfig={}", kubeconfig.path().display()),
        &format!("--kubectl-path={}/kubectl", image_programs()),
    ];
    let ran = command(&format!("{suite}/runner"), &arguments).exits(0).mentions("25 Passed");
    step(&format!("25 conformance tests passed in {:.0} s", ran.took.as_secs_f64()));
}
