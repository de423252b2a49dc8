//! The file that tells the API server how to encrypt Secrets in etcd. We create the first version, and users may rotate its keys.
//! The format is `EncryptionConfiguration` of `apiserver.config.k8s.io/v1`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ktcw_model::secret::Secret;
use serde_json::Value;

/// Renders the API server's `EncryptionConfiguration`. It encrypts Secrets with `secretbox`; `identity` allows reading
/// unencrypted ones.
pub(crate) fn render(key: &[u8; 32]) -> Secret {
    let key = STANDARD.encode(key);
    Secret::from(format!(
        "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources:
  - secrets
  providers:
  - secretbox:
      keys:
      - name: key1
        secret: {key}
  - identity: {{}}
"
    ))
}

/// Checks that a text is a configuration in which every resource has a provider, and every key has a length that the API server accepts.
///
/// # Errors
/// What is wrong. It quotes nothing of the text.
pub fn check(text: &str) -> Result<(), String> {
    let config = parse(text);
    let has_providers = |rule: &Value| items(&rule["resources"]).next().is_some() && items(&rule["providers"]).next().is_some();
    if config["kind"] != "EncryptionConfiguration" || rules(&config).next().is_none() || !rules(&config).all(has_providers) {
        return Err("not an EncryptionConfiguration with resources and providers".to_owned());
    }
    let is_valid = |key: &Key| match key.provider {
        "identity" | "kms" => true,
        provider => STANDARD
            .decode(key.secret)
            .is_ok_and(|secret| secret.len() == 32 || provider != "secretbox" && [16, 24].contains(&secret.len())),
    };
    match rules(&config).flat_map(keys).all(|key| is_valid(&key)) {
        true => Ok(()),
        false => Err("a key is not 32 bytes in base64".to_owned()),
    }
}

/// What an API server with the configuration `now` cannot read of the data that was stored under the configuration `then`, such as
/// `secrets with the secretbox key key1`. Empty if it can read everything.
///
/// Any key of `then` may be in use, because a key that is no longer the first one stays in use until its objects are written again.
/// The same goes for `identity`, which stores them unencrypted.
pub fn unreadable(then: &str, now: &str) -> Vec<String> {
    let (then, now) = (parse(then), parse(now));
    let all = rules(&then).chain(rules(&now)).flat_map(|rule| items(&rule["resources"])).filter_map(Value::as_str);
    let mut found = Vec::new();
    for resource in all.collect::<std::collections::BTreeSet<_>>() {
        let available = keys_for(&now, resource);
        found.extend(keys_for(&then, resource).into_iter().filter(|key| !available.contains(key)).map(
            |key| match key.provider {
                "identity" => format!("unencrypted {resource}"),
                provider => format!("{resource} with the {provider} key {}", key.name),
            },
        ));
    }
    found
}

/// One way to decrypt. Stored data names its provider and its key.
#[derive(PartialEq)]
struct Key<'a> {
    provider: &'a str,
    name: &'a str,
    secret: &'a str,
}

const IDENTITY: Key<'static> = Key { provider: "identity", name: "", secret: "" };

/// `Null` if it is not YAML. The parser's error may quote a key.
fn parse(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn rules(config: &Value) -> impl Iterator<Item = &Value> {
    items(&config["resources"])
}

/// The first one encrypts.
fn keys(rule: &Value) -> Vec<Key<'_>> {
    let mut found = Vec::new();
    for (provider, options) in items(&rule["providers"]).filter_map(Value::as_object).flatten() {
        // `identity` and `kms` have no list of keys.
        for key in options["keys"].as_array().map_or(std::slice::from_ref(options), Vec::as_slice) {
            let [name, secret] = ["name", "secret"].map(|field| key[field].as_str().unwrap_or_default());
            found.push(Key { provider, name, secret });
        }
    }
    found
}

/// The keys of the first rule that covers a resource, such as `secrets` or `deployments.apps`.
fn keys_for<'a>(config: &'a Value, resource: &str) -> Vec<Key<'a>> {
    let of_group = format!("*.{}", resource.split_once('.').map_or("", |(_, group)| group));
    let covers = |rule: &&Value| items(&rule["resources"]).any(|name| name == resource || name == "*.*" || *name == *of_group);
    rules(config).find(covers).map_or_else(|| vec![IDENTITY], keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(resources: &str, providers: &[&str]) -> String {
        let provider = |short: &&str| match short.split_once(':') {
            Some((provider, name)) => {
                let secret = STANDARD.encode([name.as_bytes()[0]; 32]);
                format!("{{{provider}: {{keys: [{{name: {}, secret: '{secret}'}}]}}}}", &name[1..])
            }
            None => "{identity: {}}".to_owned(),
        };
        let providers: Vec<String> = providers.iter().map(provider).collect();
        format!("kind: EncryptionConfiguration\nresources: [{{resources: [{resources}], providers: [{}]}}]", providers.join(", "))
    }

    #[test]
    fn the_configurations_of_the_official_task_are_accepted_and_broken_ones_are_not() {
        assert_eq!(check(render(&[7; 32]).expose()), Ok(()));
        assert_eq!(check(&config("secrets, configmaps", &["aescbc:bkey2", "secretbox:akey1", "identity"])), Ok(()));
        assert_eq!(check(&config("secrets", &["identity"])), Ok(()));
        let short_key = config("secrets", &["aescbc:akey1"]).replace("YWFh", "");
        for broken in ["", "a: [", "kind: EncryptionConfiguration", &config("secrets", &[]), &short_key] {
            assert!(check(broken).is_err(), "{broken}");
        }
    }

    #[test]
    fn old_data_is_readable_as_long_as_its_keys_are_listed() {
        let first = config("secrets", &["secretbox:akey1", "identity"]);
        let lacks = |now: &str| unreadable(&first, now);
        assert!(lacks(&first).is_empty());
        assert!(lacks(&config("secrets", &["aescbc:bkey2", "secretbox:akey1", "identity"])).is_empty(), "during a rotation");
        assert!(lacks(&config("'*.*'", &["secretbox:akey1", "identity"])).is_empty());
        for rotated in ["secretbox:bkey2", "secretbox:bkey1", "secretbox:akey2", "aescbc:akey1", "identity"] {
            assert_eq!(lacks(&config("secrets", &[rotated, "identity"])), ["secrets with the secretbox key key1"], "{rotated}");
        }
        assert_eq!(
            lacks(&config("secrets, configmaps", &["secretbox:akey1"])),
            ["unencrypted configmaps", "unencrypted secrets"]
        );
        let both = config("secrets, configmaps", &["secretbox:akey1"]);
        assert_eq!(unreadable(&both, &first), ["configmaps with the secretbox key key1"]);
    }
}
