//! Parses the seeds of real plans with PyYAML, as a guest does, and validates them against cloud-init's own schemas. Needs
//! python3 with PyYAML (Debian: python3-yaml). Without it, the tests that need it print a notice and pass, except under CI.

use base64::Engine as _;
use flate2::read::GzDecoder;
use jsonschema::Validator;
use ktcw_model::plan::user_data::{Seed, SeedError, SeedKeys, preview, seed};
use ktcw_model::plan::{Accel, AddressPlan, Content, CpuModel, FilePlan, NodePlan, PkiItem, Plan, samples};
use ktcw_model::secret::Secret;
use proptest::prelude::*;
use serde_json::{Value, json};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

const USER_DATA: &str = include_str!("fixtures/schemas/schema-cloud-config-v1.json");
const NETWORK_CONFIG: &str = include_str!("fixtures/schemas/schema-network-config-v2.json");

fn sample(etcd: u64, workers: u64) -> Plan {
    samples::plan("ktcw", etcd, workers, Accel::Kvm { cpu: CpuModel::HostPassthrough })
}

fn ssh() -> SeedKeys {
    SeedKeys {
        authorized: "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIClient ktcw".to_owned(),
        host_private: Secret::new(
            "-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXktdjEAAAAABG5v\nsecret+host/key==\n-----END OPENSSH PRIVATE KEY-----\n",
        ),
        host_public: "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHost controller-0".to_owned(),
    }
}

fn pem(item: &PkiItem) -> String {
    format!("-----BEGIN {item}-----\n{}\n-----END-----\n", "c2VjcmV0\n".repeat(40))
}

fn seed_of(plan: &Plan, node: &NodePlan) -> Seed {
    let routes = AddressPlan::new(plan.resolved.subnet, &plan.spec.network).pod_routes();
    seed(node, &plan.network, &routes, &|item| Some(pem(item).into()), &ssh()).expect("created")
}

/// Returns `None` if PyYAML is missing, except under CI.
fn python() -> Option<&'static str> {
    static FOUND: LazyLock<Option<&str>> = LazyLock::new(|| {
        let has_yaml = |python: &&str| {
            Command::new(python).args(["-c", "import yaml"]).stderr(Stdio::null()).status().is_ok_and(|s| s.success())
        };
        ["/usr/bin/python3", "python3"].into_iter().find(has_yaml)
    });
    if FOUND.is_none() {
        assert!(std::env::var_os("CI").is_none(), "CI needs PyYAML (package python3-yaml)");
        eprintln!("not run: there is no python3 with yaml (package python3-yaml)");
    }
    *FOUND
}

/// Parses the documents as the guest's YAML loader does.
fn parse_yaml(python: &str, documents: &[&str]) -> Vec<Value> {
    let script = "import json, sys, yaml; json.dump([yaml.safe_load(d) for d in json.load(sys.stdin)], sys.stdout)";
    let mut child =
        Command::new(python).args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python runs");
    let input = serde_json::to_vec(documents).expect("json");
    child.stdin.take().expect("stdin").write_all(&input).expect("written");
    let output = child.wait_with_output().expect("python exits");
    assert!(output.status.success(), "PyYAML rejects one of {documents:#?}");
    serde_json::from_slice(&output.stdout).expect("json")
}

fn schema(text: &str) -> Validator {
    jsonschema::validator_for(&serde_json::from_str(text).expect("json")).expect("a schema")
}

fn schema_errors(validator: &Validator, document: &Value) -> Vec<String> {
    validator.iter_errors(document).map(|error| format!("{}: {error}", error.instance_path())).collect()
}

fn content(file: &Value) -> String {
    let written = file["content"].as_str().expect("text");
    let raw = || base64::engine::general_purpose::STANDARD.decode(written).expect("base64");
    let bytes = match file["encoding"].as_str() {
        None => return written.to_owned(),
        Some("b64") => raw(),
        Some("gz+b64") => {
            let mut bytes = Vec::new();
            GzDecoder::new(&raw()[..]).read_to_end(&mut bytes).expect("gzip");
            bytes
        }
        Some(other) => panic!("{other}"),
    };
    String::from_utf8(bytes).expect("utf-8")
}

#[test]
fn every_seed_is_valid_and_matches_the_plan() {
    let Some(python) = python() else { return };
    let user = schema(USER_DATA);
    let network = schema(NETWORK_CONFIG);
    for plan in [sample(1, 0), sample(3, 2), sample(5, 3)] {
        for node in &plan.nodes {
            let seed = seed_of(&plan, node);
            assert!(seed.user_data.expose().starts_with("#cloud-config\n"));
            let parsed = parse_yaml(python, &[seed.user_data.expose(), &seed.network_config, &seed.meta_data]);
            assert_eq!(schema_errors(&user, &parsed[0]), [""; 0], "{}", node.name);
            assert_eq!(schema_errors(&network, &parsed[1]), [""; 0], "{}", node.name);

            let files = parsed[0]["write_files"].as_array().expect("files");
            assert_eq!(files.len(), node.files.len());
            for (file, planned) in files.iter().zip(&node.files) {
                assert_eq!(file["path"], planned.path.as_str());
                assert_eq!(file["permissions"], format!("{:04o}", planned.mode));
                assert_eq!(file["owner"], "root:root");
                match &planned.content {
                    Content::Text { text } => assert_eq!(&content(file), text, "{}", planned.path),
                    Content::Pki { item } => {
                        assert_eq!((content(file), &file["encoding"]), (pem(item), &json!("gz+b64")));
                        assert!(!item.is_secret() || planned.mode == 0o600, "{}", planned.path);
                    }
                }
            }
            let keys = ssh();
            assert_eq!(parsed[0]["ssh_keys"]["ed25519_private"], keys.host_private.expose());
            assert_eq!(parsed[0]["ssh_keys"]["ed25519_public"], keys.host_public.as_str());
            assert_eq!(parsed[0]["users"], json!([{ "name": "root", "ssh_authorized_keys": [keys.authorized] }]));
            assert_eq!(parsed[0]["hostname"], node.name.to_string());
            let eth0 = &parsed[1]["ethernets"]["eth0"];
            assert_eq!(eth0["match"]["macaddress"], node.mac.as_str());
            assert_eq!(eth0["addresses"], json!([format!("{}/24", node.ip)]));
            let routes = eth0["routes"].as_array().expect("routes");
            assert_eq!(routes[0], json!({ "to": "0.0.0.0/0", "via": plan.network.gateway }));
            // The kernel rejects a route whose next hop is the node itself.
            assert!(routes.iter().all(|route| route["via"] != node.ip.to_string()));
            let meta_data = json!({ "instance-id": seed.instance_id, "local-hostname": node.name, "system-uuid": node.uuid });
            assert_eq!(parsed[2], meta_data);
        }
    }
}

#[test]
fn mistakes_in_a_document_do_not_pass_the_schema() {
    let Some(python) = python() else { return };
    let plan = sample(3, 2);
    let seed = seed_of(&plan, &plan.nodes[0]);
    let parsed = parse_yaml(python, &[seed.user_data.expose(), &seed.network_config]);
    let user = schema(USER_DATA);
    let network = schema(NETWORK_CONFIG);
    type Change = fn(&mut Value);
    let mistakes: [(&str, Change); 9] = [
        ("unknown module", |v| v["write_filez"] = json!([])),
        ("runcmds", |v| v["runcmds"] = json!(["true"])),
        ("permission", |v| v["write_files"][0]["permission"] = json!("0644")),
        ("mode as a number", |v| v["write_files"][0]["permissions"] = json!(420)),
        ("no path", |v| v["write_files"][0] = json!({ "content": "x" })),
        ("no such encoding", |v| v["write_files"][0]["encoding"] = json!("gzip64")),
        ("no such key type", |v| v["ssh_keys"] = json!({ "ed25518_private": "x" })),
        ("disable_root as text", |v| v["disable_root"] = json!("no")),
        ("users with a typo", |v| v["users"][0]["ssh_authorised_keys"] = json!(["x"])),
    ];
    for (what, change) in mistakes {
        let mut document = parsed[0].clone();
        change(&mut document);
        assert_ne!(schema_errors(&user, &document), [""; 0], "{what}");
    }
    let mistakes: [(&str, Change); 3] = [
        ("a MAC read as base 60", |v| v["ethernets"]["eth0"]["match"]["macaddress"] = json!(41_135_085_296_u64)),
        ("dhcp4 as text", |v| v["ethernets"]["eth0"]["dhcp4"] = json!("maybe")),
        ("addresses as text", |v| v["ethernets"]["eth0"]["addresses"] = json!("192.168.77.11/24")),
    ];
    for (what, change) in mistakes {
        let mut document = parsed[1].clone();
        change(&mut document);
        assert_ne!(schema_errors(&network, &document), [""; 0], "{what}");
    }
}

#[test]
fn the_same_plan_gives_the_same_seed_and_any_change_gives_a_new_instance() {
    let plan = sample(3, 2);
    let node = &plan.nodes[0];
    let first = seed_of(&plan, node);
    assert_eq!(first, seed_of(&plan, node));
    assert_eq!(first.instance_id.len(), 32);
    assert_eq!(seed_of(&sample(3, 3), node), first, "adding a worker must not change other nodes");
    let mut ids = vec![first.instance_id];
    let mut changed = node.clone();
    changed.files[0].mode = 0o600;
    ids.push(seed_of(&plan, &changed).instance_id);
    changed = node.clone();
    changed.mac = "52:54:00:12:34:57".to_owned();
    ids.push(seed_of(&plan, &changed).instance_id);
    let other = seed(node, &plan.network, &[], &|item| Some((pem(item) + "renewed").into()), &ssh()).expect("created");
    ids.push(other.instance_id);
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 4);
}

#[test]
fn a_missing_key_is_named_and_no_key_is_printed() {
    let plan = sample(1, 0);
    let node = &plan.nodes[0];
    let result = seed(node, &plan.network, &[], &|item| (!item.is_secret()).then(|| pem(item).into()), &ssh());
    let Err(SeedError::Missing { path, .. }) = &result else { panic!("{result:?}") };
    let missing = node.files.iter().find(|file| matches!(&file.content, Content::Pki { item } if item.is_secret()));
    assert_eq!(Some(path), missing.map(|file| &file.path));
    let printed = format!("{:?} {:?}", seed_of(&plan, node), ssh());
    let redacted = format!("{:?}", Secret::new("any"));
    assert!(printed.contains(&redacted) && !printed.contains("host/key") && !printed.contains("write_files"), "{printed}");
}

#[test]
fn the_preview_needs_no_key_and_every_file_can_be_read_in_it() {
    let Some(python) = python() else { return };
    let plan = sample(3, 1);
    let user = schema(USER_DATA);
    for node in &plan.nodes {
        let shown = preview(node, &plan.network, &[]).expect("created");
        let parsed = parse_yaml(python, &[shown.user_data.expose()]);
        assert_eq!(schema_errors(&user, &parsed[0]), [""; 0]);
        let key = node.files.iter().find_map(|file| match &file.content {
            Content::Pki { item: item @ PkiItem::Key { .. } } => Some(item),
            _ => None,
        });
        let placeholder = format!("    <{}>", key.expect("every node has a key"));
        assert!(shown.user_data.expose().contains(&placeholder), "{}", shown.user_data.expose());
        for (file, planned) in parsed[0]["write_files"].as_array().expect("files").iter().zip(&node.files) {
            if let Content::Text { text } = &planned.content {
                let readable = text.bytes().all(|byte| byte == b'\n' || byte == b'\t' || (b' '..=b'~').contains(&byte));
                assert!(!readable || file["encoding"].is_null(), "{}", planned.path);
                assert_eq!(&content(file), text);
            }
        }
    }
}

/// Scalars that YAML 1.1 and 1.2 parse differently, and strings that are hard to encode as YAML.
fn tricky() -> impl Strategy<Value = String> {
    let words = prop::sample::select(vec![
        "yes",
        "no",
        "on",
        "off",
        "y",
        "n",
        "~",
        "null",
        "NULL",
        "1_000",
        "0o7",
        "0644",
        "1e3",
        ".inf",
        "12:30:45",
        "190:20:30",
        "1:2",
        "2026-11-22",
        "2026-11-22T01:02:03Z",
        "=",
        "<<",
        "-",
        "?",
        ":",
        "- a",
        "a: b",
        "#c",
        "a #c",
        "|",
        ">",
        "&a",
        "*a",
        "!t",
        "%d",
        "@",
        "`",
        "{}",
        "[]",
        "\"",
        "'",
        "---",
        "...",
        "\n",
        "\n\n",
        " \n",
        "\n ",
        "  a\nb",
        "\ta\nb",
        "a\n\n",
        "a\n \n",
        "a ",
        " a",
        "a\r\nb",
        "\u{85}",
        "\u{2028}",
        "\u{feff}",
        "\u{0}",
        "ä",
        "日本",
        "🦀",
        "-----BEGIN X-----\nYQ==\n-----END X-----\n",
    ]);
    prop_oneof![
        words.prop_map(str::to_owned),
        "[ -~\n]{0,60}",
        "[ \t\n#:|>-]{0,12}",
        any::<String>(),
        "([ -~]{0,100}\n){0,6}",
        Just("long ".repeat(40)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// For any text, the guest's YAML parser gives cloud-init exactly what was planned.
    #[test]
    fn any_text_survives_yaml_encoding(texts in prop::collection::vec((tricky(), tricky()), 1..40), mac in "52:54:00(:[0-5][0-9]){3}", key in tricky()) {
        let Some(python) = python() else { return Ok(()) };
        let plan = sample(1, 0);
        let mut node = plan.nodes[0].clone();
        node.mac = mac;
        node.files = texts
            .into_iter()
            .map(|(path, text)| FilePlan { path, mode: 0o600, content: Content::Text { text } })
            .collect();
        let keys = SeedKeys { authorized: key.clone(), host_private: Secret::new(key.clone()), host_public: key.clone() };
        let seed = seed(&node, &plan.network, &[], &|_| None, &keys).expect("created");
        let parsed = parse_yaml(python, &[seed.user_data.expose(), &seed.network_config]);
        prop_assert_eq!(&parsed[1]["ethernets"]["eth0"]["match"]["macaddress"], &json!(node.mac));
        prop_assert_eq!(&parsed[0]["users"][0]["ssh_authorized_keys"][0], &json!(key));
        prop_assert_eq!(&parsed[0]["ssh_keys"], &json!({ "ed25519_private": key, "ed25519_public": key }));
        for (file, planned) in parsed[0]["write_files"].as_array().expect("files").iter().zip(&node.files) {
            let Content::Text { text } = &planned.content else { continue };
            prop_assert_eq!(&file["path"], &json!(planned.path));
            prop_assert_eq!(&content(file), text);
        }
    }
}

#[test]
fn commands_over_ssh_cannot_starve_etcd() {
    let weight = |unit: &str| -> u32 {
        unit.lines().find_map(|line| line.strip_prefix("CPUWeight=")?.parse().ok()).expect("a CPU weight")
    };
    let ssh = weight(include_str!("../images/base/overlay/etc/systemd/system/ssh.service.d/ktcw.conf"));
    assert!(ssh < weight(include_str!("../cloud-init/etcd.container")));
}

/// Runs the node's program with a record in a temporary directory.
#[test]
fn a_node_keeps_each_edit_once_and_never_a_version_of_ours() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("key.pem");
    let replace = |content: &str| {
        let script = r#"printf %s "$2" | sha256sum | sed "s|-|$1|" | python3 -IBS "$0" "${1%/*}/record" && printf %s "$2" >"$1""#;
        let program = concat!(env!("CARGO_MANIFEST_DIR"), "/images/base/overlay/usr/lib/ktcw/cloud-init/edited_files.py");
        let output = Command::new("sh").args(["-c", script, program]).arg(&file).arg(content).output().expect("sh");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim_end().rsplit('/').next().unwrap_or_default().to_owned()
    };
    let edit = |content: &str| std::fs::write(&file, content).expect("written");
    assert_eq!([replace("one"), replace("two")], ["", ""]);
    // As after a restore.
    edit("one");
    assert_eq!(replace("three"), "");
    assert!(Command::new("chmod").arg("640").arg(&file).status().expect("chmod").success());
    for (mine, name) in [("mine", "key.pem.edited"), ("mine too", "key.pem.edited.2"), ("mine", "key.pem.edited")] {
        edit(mine);
        assert_eq!(replace("three"), name);
        let copy = directory.path().join(name);
        assert_eq!(std::fs::read_to_string(&copy).expect("kept"), mine);
        assert_eq!(copy.metadata().expect("kept").permissions().mode() & 0o777, 0o640);
    }
    edit("four");
    assert_eq!(replace("four"), "", "the user has only anticipated the change");
}
