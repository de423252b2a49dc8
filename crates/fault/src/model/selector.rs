//! The syntax of label selectors and of names, so that a mistake shows without a cluster.
//! The rules are from "Labels and Selectors" and "Object Names and IDs" in Kubernetes' documentation.

use crate::model::error::FaultError;

/// Checks the syntax of a label selector.
///
/// # Errors
/// The selector is empty, or the API would refuse it. The message shows the right form.
pub fn check(selector: &str) -> Result<(), FaultError> {
    if selector.trim().is_empty() {
        return Err(FaultError::user("the selector is empty"));
    }
    if is_selector(selector) {
        return Ok(());
    }
    // The user may have written it as in a YAML file, or as an option of kubectl.
    let corrected = selector.trim_start_matches("-l ").replace(':', "=").replace(['{', '}', '"', '\'', ' '], "");
    let hint = if is_selector(&corrected) && corrected.contains('=') {
        format!("write {corrected:?}")
    } else {
        "accepted: terms such as app=web, tier!=cache, app in (web, api) and !canary, separated by commas".to_owned()
    };
    Err(FaultError::user(format!("{selector:?} is not a label selector; {hint}")))
}

/// Accepts `NAME` and `NAME.NAMESPACE`.
pub(crate) fn check_pod_name(name: &str) -> Result<(), FaultError> {
    let hint =
        if name.contains('=') { "for a selector, use pods or one-pod" } else { "accepted: NAME or NAME.NAMESPACE, such as db-0" };
    is_dns_name(name).then_some(()).ok_or_else(|| FaultError::user(format!("{name:?} is not the name of a pod; {hint}")))
}

/// Whether it consists of lower-case letters, digits and inner hyphens, with dots between its parts.
pub fn is_dns_name(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(|part| is_word(part, "-") && !part.contains(char::is_uppercase))
}

/// Whether a text consists of letters and digits, with any of `inner` between them.
fn is_word(text: &str, inner: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.chars().all(|c| is_plain(c) || inner.contains(c))
}

/// Whether a text is valid as the value of a label.
fn is_value(text: &str) -> bool {
    text.is_empty() || text.len() <= 63 && is_word(text, "-_.")
}

/// Whether a text is valid as the key of a label: a name, optionally after a DNS name and a slash.
fn is_key(text: &str) -> bool {
    let name = text.split_once('/').filter(|(prefix, _)| is_dns_name(prefix)).map_or(text, |(_, name)| name);
    !name.is_empty() && is_value(name)
}

/// Whether a text is a list of terms. A comma inside the parentheses of a set does not end a term.
fn is_selector(text: &str) -> bool {
    let mut is_in_set = false;
    let terms = text.split(|c| {
        is_in_set = c == '(' || (is_in_set && c != ')');
        c == ',' && !is_in_set
    });
    terms.map(str::trim).all(is_term)
}

/// Whether a text is one term of a selector: `KEY in (A, B)`, `KEY=VALUE` with any operator, `KEY` or `!KEY`.
fn is_term(term: &str) -> bool {
    if let Some((head, values)) = term.strip_suffix(')').and_then(|rest| rest.split_once('(')) {
        let words: Vec<&str> = head.split_whitespace().collect();
        return matches!(words[..], [key, "in" | "notin"] if is_key(key)) && values.split(',').map(str::trim).all(is_value);
    }
    match ["!=", "==", "=", "<", ">"].into_iter().find_map(|operator| term.split_once(operator)) {
        Some((key, value)) => is_key(key.trim()) && is_value(value.trim()),
        None => is_key(term.strip_prefix('!').unwrap_or(term).trim()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_follows_the_rules_of_the_api() {
        for good in ["app", "app=", "app == Web_1.x", "app in (web, api),tier!=cache, !canary", "a.io/b notin(c)", "size>3"] {
            assert_eq!(check(good), Ok(()));
        }
        for bad in [" ", "app web", "app=web,", "app=web tier=db", "app=*", "app in web", "app in (web", "=web", "a/b/c", "!a=b"]
        {
            assert!(check(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_selector_in_another_syntax_gets_its_correction() {
        for yaml in ["app: web", "{app: web}", "app='web'", "-l app=web"] {
            assert!(check(yaml).is_err_and(|error| error.message.ends_with("write \"app=web\"")), "{yaml}");
        }
    }
}
