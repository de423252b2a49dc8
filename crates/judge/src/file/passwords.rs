//! Tells the passwords among a chart's values from the rest, by the names of their keys.

use super::client_url::passwords_in;
use serde_json::{Number, Value};

/// Shorter secrets are not masked, because they would match all over a text.
pub const MIN_LEN: usize = 4;

/// How the name of a key or a variable ends if it holds a password. A plural counts too.
const ENDINGS: [&str; 9] = ["password", "passwd", "pass", "passphrase", "pwd", "secret", "token", "key", "credential"];

/// Names with these endings only look like those of passwords.
const LOOKALIKES: [&str; 3] = ["valkey", "topologykey", "passwordkey"];

/// Below keys with these endings are the names of Secrets, of their keys, or of labels. Errors must be able to show them.
const REFERENCES: [&str; 5] = ["ref", "pullsecrets", "tolerations", "matchexpressions", "matchfields"];

/// Whether Helm takes this text for a boolean or for null.
pub fn is_keyword(text: &str) -> bool {
    ["true", "false", "null"].iter().any(|keyword| text.eq_ignore_ascii_case(keyword))
}

/// Whether Helm takes this text for a number.
pub(super) fn is_number(text: &str) -> bool {
    text == "0" || (!text.starts_with('0') && text.parse::<i64>().is_ok())
}

/// Whether a text is a password under this key, such as `auth.rootPassword` or `secrets.admin`, or in a variable of this name.
pub(super) fn is_password(key: &str, text: &str) -> bool {
    let key = key.to_lowercase();
    let names: Vec<&str> = key.split('.').filter_map(|part| part.split('[').next()).collect();
    if is_keyword(text) || names.iter().any(|name| is_reference(name)) {
        return false;
    }
    if is_number(text) {
        // `token.ttl` and `usePassword` are settings, which must stay numbers.
        let is_direct = names.last().is_some_and(|name| names_password(name)) || names.contains(&"secrets");
        return is_direct && text.len() >= MIN_LEN;
    }
    names.iter().any(|name| names_password(name))
}

fn names_password(name: &str) -> bool {
    let ends_with = |ending: &&str| name.ends_with(ending) || name.strip_suffix('s').is_some_and(|one| one.ends_with(ending));
    ENDINGS.iter().any(ends_with) && !LOOKALIKES.iter().any(ends_with)
}

/// By convention, `existingSecret` has only the name of a Secret.
fn is_reference(name: &str) -> bool {
    name.starts_with("existing") || REFERENCES.iter().any(|ending| name.ends_with(ending))
}

/// The passwords in the text of one value: all of it, or those in its URLs and in its lines of configuration.
pub fn in_text(key: &str, text: &str) -> Vec<Vec<u8>> {
    if is_password(key, text) {
        return vec![text.into()];
    }
    passwords_in(text).into_iter().chain(text.lines().filter_map(in_line).map(Vec::from)).collect()
}

/// The password in a line such as `requirepass WORD`, `password = "WORD"` or `--password=WORD`.
fn in_line(line: &str) -> Option<&str> {
    let (key, rest) = line.trim().split_once(['=', ':', ' '])?;
    let word = rest.trim_start_matches(['=', ' ']).trim_matches(['"', '\'', ',', ';']);
    (is_password(key.trim_matches('"'), word) && !word.contains(' ')).then_some(word)
}

/// The passwords at and below a key of a file with values. The key of the whole file is empty.
pub fn in_values(key: &str, value: &Value) -> Vec<Vec<u8>> {
    match value {
        Value::Null | Value::Bool(_) => Vec::new(),
        Value::Number(number) => {
            let mut found = in_text(key, &number.to_string());
            found.extend(as_helm_prints(number).filter(|_| !found.is_empty()).map(Vec::from));
            found
        }
        Value::String(text) => in_text(key, text),
        Value::Array(items) => items.iter().flat_map(|item| in_values(key, item)).collect(),
        Value::Object(entries) => match (entries.get("name"), entries.get("value")) {
            // This is how a pod lists its variables.
            (Some(Value::String(name)), Some(inner)) if entries.len() == 2 => in_values(&format!("{key}.{name}"), inner),
            _ => entries.iter().flat_map(|(name, inner)| in_values(&format!("{key}.{name}"), inner)).collect(),
        },
    }
}

/// Helm reads a file's numbers as floats, and prints large ones like `7.3914628e+07`.
fn as_helm_prints(number: &Number) -> Option<String> {
    let scientific = format!("{:e}", number.as_f64().filter(|value| value.abs() >= 1e6)?);
    let (digits, exponent) = scientific.split_once('e')?;
    Some(format!("{digits}e+{exponent:0>2}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found_in(yaml: &str) -> Vec<String> {
        let found = in_values("", &serde_saphyr::from_str(yaml).expect(yaml));
        found.iter().map(|password| String::from_utf8_lossy(password).into_owned()).collect()
    }

    #[test]
    fn a_password_is_found_wherever_charts_keep_one() {
        for yaml in [
            "auth: {rootPassword: sesame}",
            "secrets: {admin: sesame}",
            "users: [{name: app, passwords: [sesame]}]",
            "valkey: {auth: {password: sesame}}",
            "env: [{name: DB_PASS, value: sesame}]",
            "database: postgresql://app:sesame@db/app",
            "configuration: \"appendonly yes\\nrequirepass sesame\\n\"",
            "configuration: \"[client]\\npassword = 'sesame'\"",
            "args: [--verbose, --password=sesame]",
        ] {
            let found = found_in(yaml);
            assert!(!found.is_empty() && found.iter().all(|password| password == "sesame"), "{yaml}: {found:?}");
        }
        assert_eq!(found_in("password: 12345678"), ["12345678", "1.2345678e+07"]);
        assert_eq!(found_in("password: 1234"), ["1234"]);
    }

    #[test]
    fn settings_and_the_names_of_secrets_are_no_passwords() {
        for yaml in [
            "auth: {usePassword: true, existingSecret: mine, secretKeys: {existingKey: mine}}",
            "valkey: {image: valkey/valkey, port: 6379}",
            "token: {ttl: 3600}",
            "imagePullSecrets: [{name: registry}]",
            "tolerations: [{key: dedicated}]",
            "affinity: {topologyKey: kubernetes.io/hostname}",
            "env: [{name: DB_PASS, valueFrom: {secretKeyRef: {name: mine, key: password}}}]",
            "note: password is not needed",
        ] {
            assert_eq!(found_in(yaml), [""; 0], "{yaml}");
        }
    }
}
