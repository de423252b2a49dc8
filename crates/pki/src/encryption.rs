//! The file that tells the API server how to encrypt Secrets in etcd. We create the first version, and users may rotate its keys.
//! The format is `EncryptionConfiguration` of `apiserver.config.k8s.io/v1`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ktcw_model::secret::Secret;
use serde_json::Value;
use std::collections::BTreeSet;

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
/// A message that says what is wrong. It quotes nothing of the text.
pub fn check(text: &str) -> Result<(), String> {
    let config = parse(text);
    if config["kind"] != "EncryptionConfiguration" || rules(&config).next().is_none() || !rules(&config).all(is_complete) {
        return Err("not an EncryptionConfiguration with resources and providers".to_owned());
    }
    if !rules(&config).flat_map(keys).all(|key| key.has_valid_length()) {
        return Err("a key is not 32 bytes in base64".to_owned());
    }
    Ok(())
}

/// Whether a rule has at least one resource and one provider.
fn is_complete(rule: &Value) -> bool {
    items(&rule["resources"]).next().is_some() && items(&rule["providers"]).next().is_some()
}

/// What an API server with the configuration `now` cannot read of the data that was stored under the configuration `then`, such as
/// `secrets with the secretbox key key1`. Empty if it can read everything.
///
/// Any key of `then` may be in use, because a key that is no longer the first one stays in use until its objects are written again.
/// The same goes for `identity`, which stores them unencrypted.
pub fn unreadable(then: &str, now: &str) -> Vec<String> {
    let then = parse(then);
    let now = parse(now);
    let all_rules = rules(&then).chain(rules(&now));
    let resources: BTreeSet<&str> = all_rules.flat_map(|rule| items(&rule["resources"])).filter_map(Value::as_str).collect();
    let mut found = Vec::new();
    for resource in resources {
        let available = keys_for(&now, resource);
        let lost = keys_for(&then, resource).into_iter().filter(|key| !available.contains(key));
        found.extend(lost.map(|key| key.describe_data(resource)));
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

impl Key<'_> {
    /// Whether the provider accepts the secret. Providers other than `secretbox` use AES, which has three key sizes.
    fn has_valid_length(&self) -> bool {
        let lengths: &[usize] = match self.provider {
            "identity" | "kms" => return true,
            "secretbox" => &[32],
            _ => &[16, 24, 32],
        };
        STANDARD.decode(self.secret).is_ok_and(|secret| lengths.contains(&secret.len()))
    }

    /// Names the objects of `resource` that are stored with this key.
    fn describe_data(&self, resource: &str) -> String {
        match self.provider {
            "identity" => format!("unencrypted {resource}"),
            provider => format!("{resource} with the {provider} key {}", self.name),
        }
    }
}

const IDENTITY: Key<'static> = Key { provider: "identity", name: "", secret: "" };

/// Parses leniently, because users edit the file. Returns `Null` if it is not YAML: the parser's error may quote a key.
fn parse(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn rules(config: &Value) -> impl Iterator<Item = &Value> {
    items(&config["resources"])
}

/// The keys of all providers of a rule, in order. The first one encrypts.
fn keys(rule: &Value) -> Vec<Key<'_>> {
    let mut found = Vec::new();
    for (provider, options) in items(&rule["providers"]).filter_map(Value::as_object).flatten() {
        // `identity` and `kms` have no list of keys.
        for key in options["keys"].as_array().map_or(std::slice::from_ref(options), Vec::as_slice) {
            let name = key["name"].as_str().unwrap_or_default();
            let secret = key["secret"].as_str().unwrap_or_default();
            found.push(Key { provider, name, secret });
        }
    }
    found
}

/// The keys of the first rule that covers a resource, such as `secrets` or `deployments.apps`.
fn keys_for<'a>(config: &'a Value, resource: &str) -> Vec<Key<'a>> {
    rules(config).find(|rule| covers(rule, resource)).map_or_else(|| vec![IDENTITY], keys)
}

/// Whether a rule names the resource, directly or with a wildcard.
fn covers(rule: &Value, resource: &str) -> bool {
    let whole_group = format!("*.{}", resource.split_once('.').map_or("", |(_, group)| group));
    items(&rule["resources"]).any(|name| name == resource || name == "*.*" || *name == *whole_group)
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
