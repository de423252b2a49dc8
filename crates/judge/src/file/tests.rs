//! Tests that the parser and the published JSON schema accept and reject the same drill files.

use crate::file::TEMPLATE;
use crate::file::catalogue::{CatalogueError, built_in, find, parse, schema};
use crate::file::drill::Drill;
use crate::file::validate::problems;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// One built-in drill for each type of fault.
fn by_fault_type() -> BTreeMap<String, Drill> {
    let kind = |drill: &Drill| serde_json::to_value(&drill.fault).expect("JSON")["type"].as_str().expect("a word").to_owned();
    let all: BTreeMap<String, Drill> = built_in().expect("parses").into_iter().map(|drill| (kind(&drill), drill)).collect();
    assert_eq!(all.len(), 17, "built-in drills use every type of fault: {:?}", all.keys());
    all
}

#[test]
fn unknown_options_of_a_fault_are_refused() {
    for (kind, drill) in by_fault_type() {
        let text = toml::to_string(&drill).expect("prints");
        assert_eq!(parse(&text).as_ref(), Ok(&drill), "{kind}");
        let line = format!("type = \"{kind}\"\n");
        assert_eq!(text.matches(&line).count(), 1, "{text}");
        let error = parse(&text.replace(&line, &format!("{line}unknown_option = 3\n"))).expect_err(&kind);
        assert!(error.contains("unknown field `unknown_option`"), "{kind}: {error}");
        // For a fault without options, serde would report "there are no fields", although the fault has a `type` field.
        assert!(!error.contains("there are no fields"), "{kind}: {error}");
        // Unknown options are also rejected in JSON, which reports use.
        let mut fault = serde_json::to_value(&drill.fault).expect("JSON");
        fault["unknown_option"] = 3.into();
        assert!(serde_json::from_value::<ktcw_fault::model::fault::Fault>(fault).is_err(), "{kind}");
    }
}

#[test]
fn the_error_shows_the_line_with_the_unknown_option() {
    let mut errors = Vec::new();
    for (fault, field) in [
        ("{ type = \"reboot\", seconds = 3 }", "seconds"),
        ("{ type = \"restore\", snapshot = \"/my.db\" }", "snapshot"),
        ("{ type = \"freeze\", process = \"etcd\" }", "process"),
    ] {
        let text = format!(
            "name = \"mine\"\ntitle = \"mine\"\nstory = \"mine\"\nfault = {fault}\ntarget = \"all-members\"\nhold = \"1 s\"\nload = {{ keys = \"append\" }}\n"
        );
        let error = parse(&text).expect_err(field);
        assert!(error.starts_with("line 4, column 9: fault: "), "{error}");
        assert!(error.contains(&format!("unknown field `{field}`")), "{error}");
        errors.push(error);
    }
    insta::assert_snapshot!(errors.join("\n"));
}

#[test]
fn the_schema_rejects_unknown_options_too() {
    let validator = jsonschema::validator_for(&schema().to_value()).expect("a schema");
    for (kind, drill) in by_fault_type() {
        let mut value = serde_json::to_value(&drill).expect("JSON");
        assert!(validator.is_valid(&value), "{kind}");
        value["fault"]["unknown_option"] = 3.into();
        assert!(!validator.is_valid(&value), "{kind}");
    }
}

#[test]
fn the_schema_has_the_same_ranges_as_the_parser() {
    let validator = jsonschema::validator_for(&schema().to_value()).expect("a schema");
    let rows: Vec<(&str, &str, Value, bool)> = vec![
        ("full-quota", "/fault/room_mib", json!(0), false),
        ("full-quota", "/fault/room_mib", json!(1), true),
        ("full-quota", "/fault/room_mib", json!(256), true),
        ("full-quota", "/fault/room_mib", json!(257), false),
        ("slow-link", "/fault/delay_ms", json!(5000), true),
        ("slow-link", "/fault/delay_ms", json!(5001), false),
        ("slow-link", "/fault/loss_percent", json!(50), true),
        ("slow-link", "/fault/loss_percent", json!(51), false),
        ("leader-kill", "/load/interval_ms", json!(4), false),
        ("leader-kill", "/load/interval_ms", json!(5), true),
        ("leader-kill", "/load/interval_ms", json!(1000), true),
        ("leader-kill", "/load/interval_ms", json!(1001), false),
        ("leader-kill", "/name", json!("a".repeat(63)), true),
        ("leader-kill", "/name", json!("a".repeat(64)), false),
        ("leader-kill", "/name", json!(""), false),
        ("leader-kill", "/name", json!("My Drill"), false),
        ("leader-kill", "/name", json!("../up"), false),
    ];
    for (drill, pointer, replacement, accepted) in rows {
        let mut value = serde_json::to_value(find(drill).expect("there")).expect("JSON");
        *value.pointer_mut(pointer).expect("a field") = replacement.clone();
        assert_eq!(validator.is_valid(&value), accepted, "{pointer}: {replacement} by the schema");
        let read: Drill = serde_json::from_value(value).expect("reads");
        assert_eq!(problems(&read).is_empty(), accepted, "{pointer}: {replacement} by the parser");
    }
}

#[test]
fn drills_that_can_never_pass_are_refused() {
    let rows = [
        ("full-quota", "/expect/alarm", json!("FOO"), "expect.alarm"),
        ("leader-kill", "/expect/alarm", json!("NOSPACE"), "expect.alarm"),
        ("kubelet-stop", "/expect/not_ready", json!(["10 s", "5 s"]), "expect.not_ready"),
        ("leader-kill", "/min_members", json!(8), "min_members"),
        ("leader-kill", "/min_control_planes", json!(9), "min_control_planes"),
        ("leader-kill", "/min_workers", json!(60), "min_workers"),
        ("cert-expiry", "/fault/seconds", json!(100_000), "fault.seconds"),
    ];
    for (drill, pointer, replacement, field) in rows {
        let mut value = serde_json::to_value(find(drill).expect("there")).expect("JSON");
        *value.pointer_mut(pointer).expect("a field") = replacement.clone();
        let error = problems(&serde_json::from_value(value).expect("reads"));
        assert!(error.iter().any(|line| line.starts_with(field)), "{pointer} = {replacement}: {error:?}");
    }
}

#[test]
fn every_built_in_drill_is_a_valid_template() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("mine.toml");
    let from_file = || find(path.to_str().expect("a path"));
    for drill in built_in().expect("parses") {
        std::fs::write(&path, drill.to_template().expect("prints")).expect("written");
        let own = from_file().expect("is accepted");
        assert_eq!(own, Drill { name: format!("my-{}", drill.name), id: String::new(), ..drill.clone() });
        for taken in [drill.name.clone(), drill.id.to_lowercase(), "all".to_owned()] {
            let text = toml::to_string(&Drill { name: taken.clone(), ..drill.clone() }).expect("prints");
            assert!(parse(&text).is_ok(), "{taken}: only the name is taken, the drill itself is valid");
            std::fs::write(&path, text).expect("written");
            let error = from_file().expect_err(&taken);
            assert!(matches!(&error, CatalogueError::Malformed { reason, .. } if reason.starts_with("name:")), "{error}");
        }
    }
}

#[test]
fn mistakes_in_a_drill_file_are_explained() {
    let changes = [
        ("manifests =", "manifest ="),
        ("recover =", "recovers ="),
        ("{ node-of =", "{ pods ="),
        ("# [recovery]\n# pods = \"180 s\"\n# observe = \"10 s\"", "[recovery]\nobserve = '0 s'"),
        ("app=web", ""),
        ("[[probe]]", "[probe]"),
        ("# [client]\n#", "[client]\nsettle = '0 s'\n"),
        ("\"power-off\"", "\"kill-pod\""),
        ("\"power-off\"", "\"move-leader\""),
        ("http://web/", "ftp://web/"),
        ("recover = \"90 s\"", "tcp = 'web:80' #"),
        ("# [[then]]\n#", "[[then]]\n"),
    ];
    insta::assert_snapshot!(
        changes.map(|(from, to)| format!("{to:?}: {}", parse(&TEMPLATE.replace(from, to)).expect_err(to))).join("\n")
    );
}

#[test]
fn what_the_file_alone_shows_is_refused_beside_its_correct_twin() {
    let drill = r#"name = "web"
        fault = { type = "slow", delay_ms = 100 }
        target = { node = "worker-0" }
        hold = "1m30s"
        unready = "role=standby"
        probe = [{ tcp = "web:80", max_failures = 0 }, { condition = "Ready pods -l tier=web" }]
        then = [
            { at = "91 s", fault = { type = "slow", delay_ms = 5 }, target = "all-workers", hold = "1 s" },
            { at = "1 s", fault = { type = "pause-pod" }, target = { pod = "db-0" }, hold = "5 s" },
            { at = "2 s", fault = { type = "pause-pod" }, target = { pod = "db-1" }, hold = "5 s" },
            { at = "3 s", fault = { type = "stall-disk" }, target = { node = "worker-0" }, hold = "1 s" },
            { at = "4 s", fault = { type = "kill-pod" }, target = { pods = "app=web" }, hold = "1 s" },
            { at = "5 s", command = "true", timeout = "5m" },
        ]"#;
    parse(drill).expect("valid");
    let changes = [
        ("91 s", "89 s"),
        ("db-1", "db-0"),
        ("db-1", "pod/db-1"),
        ("\"slow\", delay_ms = 100", "'power-off'"),
        ("app=web", "app: web"),
        ("role=standby", "{role: standby}"),
        ("tier=web", "tier: web"),
        ("Ready pods", "condition=Ready pods"),
        ("Ready pods", "pod/web Ready"),
        ("web:80", "localhost:80"),
        ("web:80", "my_web:80"),
        ("max_failures = 0", "max_gap = '0 s'"),
        ("true", " "),
        ("5m", "0m"),
        ("hold = \"1m30s\"", ""),
    ];
    insta::assert_snapshot!(changes.map(|(from, to)| parse(&drill.replace(from, to)).expect_err(to)).join("\n"));
}

#[test]
fn the_examples_are_valid() {
    let entries = |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples");
    let files = entries(&examples).flat_map(|directory| entries(&directory));
    let names: Vec<String> = files.map(|file| file.display().to_string()).filter(|name| name.ends_with(".toml")).collect();
    assert!(names.len() > 10, "{names:?}");
    for name in &names {
        let drill = find(name).expect(name);
        // `make examples` creates operator.yaml.
        let mut manifests = drill.setup.iter().flat_map(|setup| &setup.manifests).filter(|file| !file.ends_with("operator.yaml"));
        assert!(manifests.all(|file| drill.directory().join(file).exists()), "{name}");
    }
}

#[test]
fn a_drill_watches_etcd_unless_it_is_only_about_an_application() {
    let watches = |rest: &str| {
        let drill = parse(&format!("name = 'mine'\nhold = '1 s'\nfault = {{ type = 'power-off' }}\n{rest}")).expect(rest);
        (drill.watches_etcd(), drill.watches_application(), drill.schedule().len())
    };
    let probe = "probe = [{ tcp = 'web:80' }]";
    let second = "then = [{ at = '1 s', fault = { type = 'freeze' }, target = 'follower', hold = '1 s' }]";
    assert_eq!(watches(&format!("target = 'leader'\n{second}")), (true, false, 2));
    assert_eq!(watches(&format!("target = 'leader'\n{probe}")), (true, true, 1));
    assert_eq!(watches(&format!("target = 'worker'\n{probe}\n{second}")), (true, true, 2));
    assert_eq!(watches(&format!("target = 'all-members'\n{probe}")), (false, true, 1));
    assert_eq!(watches("target = 'worker'\nclient = { command = 'client' }"), (false, true, 1));
}

#[test]
fn a_condition_that_its_kind_never_has_is_refused() {
    let is_valid =
        |condition: &str| super::catalogue::parse(&format!("name = 'a'\nprobe = [{{ condition = '{condition}' }}]")).is_ok();
    for never in [
        "Ready statefulset/db",
        "ready sts db",
        "Ready=True pod/a StatefulSets.apps/db",
        "Ready deploy/web",
        "Available pods -l a=b",
    ] {
        assert!(!is_valid(never), "{never}");
    }
    for possible in
        ["Ready pod/sts", "Ready pod ds", "Available deployment/web", "Ready services.serving.knative.dev/web", "Complete job/a"]
    {
        assert!(is_valid(possible), "{possible}");
    }
}
