//! The JSON schema of `cluster.toml`, for editors. It uses the limits from `validate`.
//! JSON Schema cannot express that address ranges overlap or have host bits set, that a size with a unit is out of range, or that
//! etcd's quota exceeds its disk; only `validate` finds those problems.

use super::ranges::{
    CONTROLLER_MEMORY, CPUS, ETCD_DISK, NumericSetting, ROOT_DISK, TIME_DILATION, Unit, VOLUME_DISK, WORKER_MEMORY,
};
use super::{MAX_ETCD, MAX_WORKERS, RawSpec, sizes};
use serde_json::{Map, Value, json};

/// The schema of `cluster.toml`. It is printed by `ktcw-vm plan --config-schema`.
pub fn schema() -> schemars::Schema {
    let mut schema = schemars::schema_for!(RawSpec);
    let root = schema.ensure_object();
    if let Some(Value::Object(properties)) = root.get_mut("properties") {
        for (key, property) in properties.iter_mut().filter_map(|(key, property)| Some((key, property.as_object_mut()?))) {
            remove_null(property);
            property.extend(constraints(key));
        }
    }
    root.extend(relations());
    schema
}

/// Removes `null` from the types of an optional key, because TOML has no null.
fn remove_null(property: &mut Map<String, Value>) {
    if let Some(Value::Array(types)) = property.get("type") {
        let kept = types.iter().find(|kind| *kind != "null").cloned();
        property.extend(kept.map(|kind| ("type".to_owned(), kind)));
    }
    if let Some(Value::Array(any)) = property.remove("anyOf") {
        let kept = any.into_iter().find(|one| one["type"] != "null");
        if let Some(Value::Object(one)) = kept {
            property.extend(one);
        }
    }
}

/// The JSON Schema keywords that restrict the value of one key as `validate` does. The patterns for networks accept the private
/// ranges 10/8, 172.16/12 and 192.168/16.
fn constraints(key: &str) -> Map<String, Value> {
    const OCTET: &str = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])";
    const PRIVATE_172_PREFIX: &str = "172\\.(1[6-9]|2[0-9]|3[01])";
    let constraints = match key {
        "cluster" => json!({ "pattern": "^[a-z]([a-z0-9-]{0,29}[a-z0-9])?$", "maxLength": 31 }),
        "etcd" => {
            let members = json!({ "enum": (1..=MAX_ETCD).step_by(2).collect::<Vec<_>>() });
            let [args, files] = ["args", "files"].map(|key| json!({ "$ref": format!("#/$defs/RawComponent/properties/{key}") }));
            let properties = json!({ "members": members, "args": args, "files": files });
            let table = json!({ "type": "object", "properties": properties, "additionalProperties": false });
            json!({ "type": ["integer", "object"], "anyOf": [members, table] })
        }
        "control-planes" => json!({ "minimum": 1, "maximum": MAX_ETCD }),
        "workers" => json!({ "minimum": 0, "maximum": MAX_WORKERS }),
        "controller-mem" => within(&CONTROLLER_MEMORY),
        "worker-mem" => within(&WORKER_MEMORY),
        "cpus" => within(&CPUS),
        "etcd-disk" => within(&ETCD_DISK),
        "root-disk" => within(&ROOT_DISK),
        "volume-disk" => within(&VOLUME_DISK),
        "time-dilation" => within(&TIME_DILATION),
        "addons" => {
            let names: Vec<&str> = crate::addons::optional().map(|addon| addon.name).chain(["none"]).collect();
            json!({ "items": { "enum": names } })
        }
        "subnet" => json!({ "pattern": format!("^(10\\.{OCTET}|{PRIVATE_172_PREFIX}|192\\.168)\\.{OCTET}\\.0/24$") }),
        "pod-cidr" => json!({ "pattern": format!("^(10\\.{OCTET}|{PRIVATE_172_PREFIX}|192\\.168)\\.0\\.0/16$") }),
        "service-cidr" => json!({
            "pattern": format!("^((10\\.{OCTET}|{PRIVATE_172_PREFIX})\\.{OCTET}\\.0/(1[2-9]|2[0-4])|192\\.168\\.{OCTET}\\.0/(1[6-9]|2[0-4]))$"),
        }),
        "kernel-args" => json!({ "pattern": "^[ -~]*$", "maxLength": 1024 }),
        _ => json!({}),
    };
    constraints.as_object().cloned().unwrap_or_default()
}

fn within(setting: &NumericSetting) -> Value {
    if setting.unit == Unit::Count {
        return json!({ "minimum": setting.low, "maximum": setting.high });
    }
    json!({ "type": ["integer", "string"], "minimum": setting.low, "maximum": setting.high, "pattern": sizes::PATTERN })
}

/// Constraints between keys.
fn relations() -> Map<String, Value> {
    let at_most = |etcd: u8| json!({ "properties": { "control-planes": { "maximum": etcd } } });
    let mut all = vec![json!({ "if": { "not": { "required": ["etcd"] } }, "then": at_most(3) })];
    for etcd in (1..MAX_ETCD).step_by(2) {
        all.push(json!({
            "if": { "required": ["etcd"], "properties": { "etcd": { "const": etcd } } },
            "then": at_most(etcd),
        }));
    }
    all.push(json!({
        "if": { "required": ["accel"], "properties": { "accel": { "const": "kvm" } } },
        "then": { "properties": { "time-dilation": { "maximum": 1 } } },
    }));
    let relations = json!({
        "allOf": all,
        "dependentRequired": { "initrd": ["kernel"], "kernel-args": ["kernel"] },
    });
    relations.as_object().cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{parse_config, validate};

    /// Whether the program accepts a config file.
    fn accepted(text: &str) -> bool {
        let (raw, errors) = parse_config(text);
        errors.is_empty() && validate(&raw).is_ok()
    }

    /// Whether the schema accepts a config file.
    fn matches_schema(validator: &jsonschema::Validator, text: &str) -> bool {
        let value: toml::Value = toml::from_str(text).expect("TOML");
        validator.is_valid(&serde_json::to_value(value).expect("JSON"))
    }

    fn validator() -> jsonschema::Validator {
        let schema = schema().to_value();
        jsonschema::meta::validate(&schema).expect("a schema");
        jsonschema::validator_for(&schema).expect("a schema")
    }

    /// Each entry is a config file of its own.
    const GOOD: &[&str] = &[
        "",
        "cluster = \"k\"",
        "cluster = \"a23456789012345678901234567890b\"",
        "cluster = \"lab-2\"",
        "etcd = 1",
        "etcd = 7",
        "etcd = 1\ncontrol-planes = 1",
        "control-planes = 3",
        "etcd = 5\ncontrol-planes = 5",
        "etcd = 7\ncontrol-planes = 7",
        "workers = 0",
        "workers = 50",
        "isolated = true",
        "subnet = \"192.168.9.0/24\"",
        "subnet = \"10.255.0.0/24\"",
        "subnet = \"172.31.255.0/24\"",
        "pod-cidr = \"10.7.0.0/16\"",
        "pod-cidr = \"192.168.0.0/16\"",
        "pod-cidr = \"172.16.0.0/16\"",
        "service-cidr = \"10.96.0.0/12\"",
        "service-cidr = \"10.97.3.0/24\"",
        "service-cidr = \"192.168.0.0/16\"",
        "service-cidr = \"172.16.0.0/12\"",
        "controller-mem = 768",
        "controller-mem = 65536",
        "worker-mem = 512",
        "worker-mem = 65536",
        "worker-mem = '1.5 GiB'",
        "root-disk = '20G'",
        "root-disk = '20'",
        "cpus = 1",
        "cpus = 16",
        "etcd-disk = 1",
        "etcd-disk = 64",
        "root-disk = 10",
        "root-disk = 512",
        "volume-disk = 1",
        "volume-disk = 512",
        "time-dilation = 1",
        "time-dilation = 32",
        "accel = \"auto\"",
        "accel = \"kvm\"",
        "accel = \"tcg\"",
        "kernel = \"vmlinux\"",
        "kernel = \"vmlinux\"\ninitrd = \"initrd.img\"\nkernel-args = \"quiet a=b ~\"",
        "kernel = \"vmlinux\"\nkernel-args = \"\"",
        "addons = [\"none\"]",
        "etcd = { members = 1, args = { log-level = 'warn' } }",
        "nodes.workers.taints = []",
        "debian.packages = ['lvm2']",
        "addons = [\"storage\", \"metrics\"]",
        "api-name = [\"lab.example\"]",
        "[apiserver]\nargs = { v = 2, profiling = true, audit-log-path = \"-\" }\nfiles = [\"audit.yaml\"]",
        "[registries.\"docker.io\"]\nmirrors = [\"https://mirror.example\"]\nca = \"ca.pem\"",
        "[pull-proxy]\nurl = \"http://proxy.example:3128\"",
    ];

    const BAD: &[&str] = &[
        "addons = [\"mesh\"]",
        "etcd.members = 2",
        "etcd.arg = {}",
        "cni = 'calico'",
        "debian.package = []",
        "addons = \"storage\"",
        "[apiserver]\narg = { v = 2 }",
        "[apiserver.args]\nv = 2.5",
        "[registries.\"docker.io\"]\nmirror = \"https://mirror.example\"",
        "[pull-proxy]\nexclude = \".example\"",
        "cluster = \"\"",
        "cluster = \"2lab\"",
        "cluster = \"Lab\"",
        "cluster = \"a/b\"",
        "cluster = \"a-\"",
        "cluster = \"é\"",
        "cluster = \"a234567890123456789012345678901b\"",
        "cluster = \"a\\n\"",
        "cluster = 3",
        "etcd = 0",
        "etcd = 2",
        "etcd = 9",
        "etcd = -1",
        "etcd = \"three\"",
        "etcd = 2.5",
        "control-planes = 0",
        "control-planes = 4",
        "etcd = 1\ncontrol-planes = 2",
        "etcd = 5\ncontrol-planes = 6",
        "workers = 51",
        "workers = -1",
        "workerz = 1",
        "isolated = \"true\"",
        "isolated = 1",
        "subnet = \"8.8.8.0/24\"",
        "subnet = \"192.168.5.7/24\"",
        "subnet = \"192.168.4.0/22\"",
        "subnet = \"192.168.256.0/24\"",
        "subnet = \"192.168.04.0/24\"",
        "subnet = \"172.32.0.0/24\"",
        "subnet = \"fd00::/64\"",
        "subnet = \"everything\"",
        "subnet = \" 192.168.9.0/24\"",
        "subnet = \"\"",
        "pod-cidr = \"10.7.1.0/16\"",
        "pod-cidr = \"10.0.0.0/8\"",
        "pod-cidr = \"192.169.0.0/16\"",
        "service-cidr = \"10.96.0.0/25\"",
        "service-cidr = \"10.0.0.0/11\"",
        "service-cidr = \"10.96.0.1/16\"",
        "service-cidr = \"192.168.0.0/15\"",
        "controller-mem = 767",
        "controller-mem = 65537",
        "worker-mem = 511",
        "worker-mem = \"1 gigabyte\"",
        "cpus = \"2G\"",
        "cpus = 0",
        "cpus = 17",
        "etcd-disk = 0",
        "etcd-disk = 65",
        "root-disk = 9",
        "root-disk = 513",
        "volume-disk = 0",
        "volume-disk = 513",
        "accel = \"fast\"",
        "accel = \"KVM\"",
        "accel = true",
        "time-dilation = 0",
        "time-dilation = 33",
        "time-dilation = 2\naccel = \"kvm\"",
        "initrd = \"initrd.img\"",
        "kernel-args = \"quiet\"",
        "kernel = \"k\"\nkernel-args = \"a\\nb\"",
        "kernel = \"k\"\nkernel-args = \"é\"",
        "kernel = 1",
        "[cluster]\nname = \"k\"",
        "etcd = [3]",
    ];

    #[test]
    fn the_schema_and_the_parser_accept_the_same_files() {
        let validator = validator();
        for (texts, good) in [(GOOD, true), (BAD, false)] {
            for text in texts {
                assert_eq!(accepted(text), good, "the parser: {text}");
                assert_eq!(matches_schema(&validator, text), good, "the schema: {text}");
            }
        }
        let long = |length: usize| format!("kernel = \"k\"\nkernel-args = \"{}\"", "a".repeat(length));
        for (text, good) in [(long(1024), true), (long(1025), false)] {
            assert_eq!((accepted(&text), matches_schema(&validator, &text)), (good, good));
        }
    }

    #[test]
    fn the_schema_and_the_parser_have_the_same_limits() {
        let validator = validator();
        let keys = [
            "etcd",
            "control-planes",
            "workers",
            "controller-mem",
            "worker-mem",
            "cpus",
            "etcd-disk",
            "root-disk",
            "volume-disk",
        ];
        for key in keys {
            for number in (0..70_u64).chain([511, 512, 513, 767, 768, 769, 65_535, 65_536, 65_537, 1 << 40]) {
                let text = format!("{key} = {number}");
                assert_eq!(accepted(&text), matches_schema(&validator, &text), "{text}");
            }
        }
    }

    /// The complete list of problems that the schema cannot express.
    #[test]
    fn only_the_parser_rejects_overlaps_host_bits_and_some_sizes() {
        let validator = validator();
        for text in [
            "subnet = \"10.244.7.0/24\"",
            "pod-cidr = \"10.96.0.0/16\"",
            "service-cidr = \"10.244.0.0/20\"",
            "service-cidr = \"10.97.0.0/12\"",
            "root-disk = '1GiB'",
            "etcd.args.quota-backend-bytes = '8GiB'",
        ] {
            assert!(matches_schema(&validator, text) && !accepted(text), "{text}");
        }
    }

    #[test]
    fn the_schema_describes_every_key_and_allows_no_others() {
        let schema = schema().to_value();
        assert_eq!(schema["additionalProperties"], false);
        let properties = schema["properties"].as_object().expect("properties");
        assert_eq!(properties.len(), 39);
        for (key, property) in properties {
            assert!(property["description"].is_string(), "{key}");
            assert!(!property.to_string().contains("null"), "{key}: {property}");
        }
    }
}
