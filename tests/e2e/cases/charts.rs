//! Charts and operators install as their own instructions say.

use crate::support::chart_servers::{HelmUser, store_chart};
use crate::support::examples::run_expecting;
use crate::support::rig::{Finished, ROOT, Rig, command, command_with, host_time, step};
use ktcw_judge::report::text;
use ktcw_judge::verdict::DrillOutcome::Pass;
use std::path::Path;
use std::time::Duration;

const STORE_RESOURCE: &str = "{apiVersion: test.example/v1, kind: Store, metadata: {name: db}}";

/// Runs `drill new` with these options, which are separated by spaces, and with the image of Redis.
fn new_drill(user: &HelmUser, file: &str, url: &str, options: &str) -> Finished {
    let image = format!("{ROOT}/examples/redis/image.tar");
    let words = ["drill", "new", file, "--url", url, "--image", &image];
    user.run("ktcw-vm", &words.into_iter().chain(options.split(' ')).collect::<Vec<_>>())
}

fn try_drill(user: &HelmUser, rig: &Rig, file: &str) -> Finished {
    let tried = user.run("ktcw-vm", &["-c", rig.cluster, "drill", "try", file, "--yes"]);
    step(&format!("{}{}", tried.err, tried.out));
    tried
}

fn edit(file: &str, old: &str, new: &str) {
    let text = std::fs::read_to_string(file).expect("the file");
    assert!(text.contains(old), "{text}");
    std::fs::write(file, text.replace(old, new)).expect("written");
}

pub(crate) fn drill_new_records_the_exact_version_of_a_remote_chart() {
    let user = HelmUser::new();
    let versions = ["1.0.0", "1.1.0", "2.0.0"];
    let repository = user.start_repository(&versions);
    let registry = user.start_registry(&versions);
    let url = format!("http://{}", repository.address);
    let oci = format!("oci://{}/charts/store", registry.address);
    user.run_beside_helm(&["helm", "repo", "add", "mine", &url]).exits(0);
    let cases = [
        ("--chart mine/store".to_owned(), "2.0.0"),
        (format!("--chart store --repo {url} --version ^1.0"), "1.1.0"),
        (format!("--chart {url}/store-1.0.0.tgz"), "1.0.0"),
        (format!("--chart {oci}"), "2.0.0"),
        (format!("--chart {oci} --plain-http --version 1.0.0"), "1.0.0"),
    ];
    for (index, (options, version)) in cases.iter().enumerate() {
        let file = user.path(&format!("db-{index}.toml"));
        new_drill(&user, &file, "redis://db", options).exits(0);
        let text = std::fs::read_to_string(&file).expect("written");
        assert!(text.contains(&format!("version = \"{version}\"")), "{options}:\n{text}");
    }

    step("what cannot be downloaded is refused, and leaves no file");
    let file = user.path("refused.toml");
    new_drill(&user, &file, "redis://db", "--chart mine/store --version 3.0.0").exits(2).mentions("helm repo update");
    new_drill(&HelmUser::new(), &file, "redis://db", &format!("--chart {oci}")).exits(2).mentions("helm registry login");
    let without_helm = [("PATH", user.path("nothing"))];
    command_with("ktcw-vm", &["drill", "new", &file, "--url", "redis://db", "--chart", &oci], &without_helm)
        .exits(69)
        .mentions("Helm");
    assert!(std::fs::metadata(&file).is_err());
}

pub(crate) fn a_chart_from_a_registry_installs_its_namespace_before_its_resource_and_is_reused_offline(rig: &Rig) {
    let user = HelmUser::new();
    let registry = user.start_registry(&["1.0.0"]);
    let file = user.path("db.toml");
    let resource = user.path("store.yaml");
    std::fs::write(&resource, STORE_RESOURCE).expect("written");
    let chart = format!("--chart oci://{}/charts/store --set ownNamespace=true,tls=true", registry.address);
    let certificate = "?tls_cert=${secret:db/tls.crt}&tls_key=${secret:db/tls.key}";
    let url = format!("${{secret:db/uri}}{certificate}");
    new_drill(&user, &file, &url, &format!("--client redis --namespace shop {chart} --manifest {resource}")).exits(0);
    try_drill(&user, rig, &file).exits(0).mentions("RPUSH has returned");
    assert_eq!(rig.kubectl("-n shop get stores -o name").trim(), "store.test.example/db");
    let keys = command("find", &[&rig.dir().to_string_lossy(), "-path", "*tmp*", "-name", "*.pem"]).exits(0).out;
    assert_eq!(keys, "", "the client's key has outlived the command");

    step("without the registry, the saved setup works; without its certificate, the client does not");
    drop(registry);
    edit(&file, certificate, "");
    let tried = try_drill(&user, rig, &file).exits(1).mentions("reusing snapshot").mentions("FAILED");
    assert!(!format!("{}{}", tried.out, tried.err).contains("sesame-open"));
}

pub(crate) fn a_drill_inside_its_chart_is_no_part_of_it_and_a_line_break_in_a_password_is_named(rig: &Rig) {
    let user = HelmUser::new();
    let chart = user.path("store");
    command("cp", &["-r", &store_chart(), &chart]).exits(0);
    edit(&format!("{chart}/values.yaml"), "sesame-open", r#""sesame-open\n""#);
    let file = format!("{chart}/db.toml");
    new_drill(&user, &file, "redis://:${secret:db/password}@db", &format!("--chart {chart} --set stuck=${{IS_STUCK}}")).exits(0);
    try_drill(&user, rig, &file).exits(1).mentions("${secret:db/password} ends in a line break");
    assert_eq!(rig.kubectl("get configmap files -o jsonpath={.data.names}").trim(), "crds/stores.yaml");

    step("an edit of the drill and of its client keeps the setup");
    edit(&file, "redis://:${secret:db/password}@db", "${secret:db/uri}");
    edit(&format!("{chart}/db-client.py"), "import redis", "import redis  # edited");
    try_drill(&user, rig, &file).exits(0).mentions("reusing snapshot");
}

pub(crate) fn helm_decides_which_files_a_chart_has_and_both_versions_of_a_subchart_are_installed(rig: &Rig) {
    let user = HelmUser::new();
    let chart = user.path("store");
    command("cp", &["-r", &store_chart(), &chart]).exits(0);
    let append = |name: &str, text: &str| {
        let path = Path::new(&chart).join(name);
        std::fs::create_dir_all(path.with_file_name("")).expect("created");
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap_or_default() + text).expect("written");
    };
    append("Chart.yaml", "dependencies: [{name: part, version: 1.0.0, alias: old}, {name: part, version: 2.0.0, alias: new}]\n");
    append(".helmignore", ".venv/\n*.log\n");
    let file = user.path("db.toml");
    new_drill(&user, &file, "${secret:db/uri}", &format!("--client redis --chart {chart}")).exits(0);

    step("a missing dependency is refused before anything changes");
    let snapshots = rig.snapshots().len();
    try_drill(&user, rig, &file).exits(2).mentions("directory: part").mentions("hint: helm dependency build /");
    assert_eq!(rig.snapshots().len(), snapshots);

    for version in ["1.0.0", "2.0.0"] {
        append(&format!("charts/{version}/Chart.yaml"), &format!("{{apiVersion: v2, name: part, version: {version}}}"));
        let map = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: part-{{ .Chart.Name }}\n";
        append(&format!("charts/{version}/templates/map.yaml"), map);
    }
    append(".venv/pyvenv.cfg", "");
    std::os::unix::fs::symlink("missing", format!("{chart}/.venv/python")).expect("linked");
    try_drill(&user, rig, &file).exits(0);
    assert_eq!(rig.kubectl("get configmap part-old part-new -o name").lines().count(), 2);

    step("an ignored file keeps the setup, and a subchart's template does not");
    append("notes.log", "edited");
    append(".venv/pyvenv.cfg", "edited");
    try_drill(&user, rig, &file).exits(0).mentions("reusing snapshot");
    append("charts/1.0.0/templates/map.yaml", "data: {edited: twice}\n");
    try_drill(&user, rig, &file).exits(0);
    assert_eq!(rig.kubectl("get configmap part-old -o jsonpath={.data.edited}").trim(), "twice");
}

pub(crate) fn a_setup_names_its_obstacles_while_helm_is_still_running(rig: &Rig) {
    let user = HelmUser::new();
    let file = user.path("db.toml");
    new_drill(&user, &file, "redis://db", &format!("--chart {} --set stuck=true", store_chart())).exits(0);
    let has_both =
        |printed: &str| printed.contains("cannot pull example/absent:1") && printed.contains("\"forgotten\" not found");
    step(&rig.interrupted_when(&["drill", "try", &file, "--yes"], "both obstacles", has_both));
}

pub(crate) fn a_resource_before_its_operator_ends_the_setup_early(rig: &Rig) {
    let user = HelmUser::new();
    let file = user.path("db.toml");
    let resource = user.path("store.yaml");
    std::fs::write(&resource, STORE_RESOURCE).expect("written");
    new_drill(&user, &file, "redis://db", &format!("--manifest {resource} --chart {}", store_chart())).exits(0);

    step("a missing Helm is reported before anything changes");
    let snapshots = rig.snapshots().len();
    let without_helm = [("PATH", user.path("nothing"))];
    command_with("ktcw-vm", &["-c", rig.cluster, "drill", "try", &file, "--yes"], &without_helm).exits(69).mentions("needs Helm");
    assert_eq!(rig.snapshots().len(), snapshots);

    let tried = try_drill(&user, rig, &file).exits(1).mentions("needs a CRD that no earlier step has installed");
    assert!(tried.took < host_time(Duration::from_secs(300)), "it has waited for the timeout of the setup");
}

pub(crate) fn cloudnative_pg_gets_a_verdict_from_the_uri_in_its_secret(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let file = place.path().join("db.toml").display().to_string();
    let [operator, cluster, image] =
        ["operator.yaml", "synchronous.yaml", "image.tar"].map(|name| format!("{ROOT}/examples/cloudnative-pg/{name}"));
    let login = ["drill", "new", &file, "--url", "${secret:db-app/uri}", "--client", "postgresql"];
    rig.run(&[&login[..], &["--manifest", &operator, "--manifest", &cluster, "--image", &image]].concat()).exits(0);
    let report = run_expecting(Pass, rig, &file, &[]);
    assert_eq!(report.record.steps.len(), 2, "each instance has a claim");
    assert!(text(&report).contains("(taking the writes)"), "the host of the URL was not found");
}
