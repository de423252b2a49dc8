//! The key `condition` of a probe, such as `Ready pods -l app=web`: a condition, followed by kubectl's arguments for its objects.

use super::application::Probe;

/// The names and short names of the kinds that have neither the condition `Ready` nor `Available`.
const NEVER_READY_OR_AVAILABLE: [&str; 10] =
    ["statefulset", "sts", "daemonset", "ds", "replicaset", "rs", "service", "svc", "job", "pvc"];

impl Probe {
    /// Returns the condition, and kubectl's arguments for its objects. Returns `None` if the probe has no valid `condition`.
    pub fn condition(&self) -> Option<(String, Vec<String>)> {
        let mut words: Vec<String> = Vec::new();
        for word in shlex::split(self.condition.as_ref()?)? {
            match words.last_mut() {
                Some(last) if continues_selector(last, &word) => *last += &format!(" {word}"),
                _ => words.push(word),
            }
        }
        (words.len() > 1).then(|| (words.remove(0), words))
    }

    /// Returns the label selector in its `condition`.
    pub(super) fn selector(&self) -> Option<String> {
        let (_, arguments) = self.condition()?;
        let mut words = arguments.iter().map(String::as_str);
        let attached = words.find_map(|word| word.strip_prefix("--selector").or(word.strip_prefix("-l")))?;
        let first = if attached.is_empty() { words.next().unwrap_or_default() } else { attached.trim_start_matches('=') };
        // The mistake `app: web` is two words.
        Some(if first.ends_with(':') { format!("{first} {}", words.next().unwrap_or_default()) } else { first.to_owned() })
    }

    pub(super) fn has_malformed_condition(&self) -> bool {
        self.condition.is_some() && !self.condition().is_some_and(|(name, _)| is_condition(&name))
    }

    /// Whether the probe waits for a condition that one of its kinds never has.
    pub(super) fn names_impossible_condition(&self) -> bool {
        let Some((condition, arguments)) = self.condition() else { return false };
        let name = condition.split('=').next().unwrap_or_default().to_lowercase();
        kinds_in(&arguments).iter().any(|kind| never_has(&kind.to_lowercase(), &name))
    }
}

/// Whether `word` belongs to the argument before it. A selector such as `app in (web, api)` is one argument, even without quotes.
fn continues_selector(previous: &str, word: &str) -> bool {
    let has_open_parenthesis = previous.matches('(').count() > previous.matches(')').count();
    has_open_parenthesis || word.starts_with(['(', ',']) || ["in", "notin"].contains(&word)
}

/// Whether it is `TYPE` or `TYPE=STATUS`. A type may have a domain as its prefix, which tells it from `deployment/web`.
fn is_condition(text: &str) -> bool {
    let (name, status) = text.split_once('=').unwrap_or((text, "true"));
    name.starts_with(char::is_alphabetic)
        && name.split_once('/').is_none_or(|(prefix, _)| prefix.contains('.'))
        && ["true", "false", "unknown"].contains(&status.to_lowercase().as_str())
}

/// Returns the kinds that kubectl's arguments name before their first option, either as `KIND NAME…` or as `KIND/NAME…`.
fn kinds_in(arguments: &[String]) -> Vec<&str> {
    let mut kinds = Vec::new();
    for (index, word) in arguments.iter().take_while(|word| !word.starts_with('-')).enumerate() {
        match word.split_once('/') {
            Some((kind, _)) => kinds.push(kind),
            None if index == 0 => kinds.push(word),
            None => {}
        }
    }
    kinds
}

/// Whether a kind never has this condition. Both are in lower case. Only Kubernetes' own kinds are known. Anyone may add
/// conditions to them, but nobody adds `Ready` or `Available`.
fn never_has(kind: &str, condition: &str) -> bool {
    // A custom resource, such as `services.serving.knative.dev`, keeps its group.
    let kind = kind.trim_end_matches(".apps").trim_end_matches(".batch");
    match condition {
        "ready" => is_one_of(kind, &NEVER_READY_OR_AVAILABLE) || is_one_of(kind, &["deployment", "deploy"]),
        "available" => is_one_of(kind, &NEVER_READY_OR_AVAILABLE) || is_one_of(kind, &["pod", "po"]),
        _ => false,
    }
}

/// Whether `kind` is one of these names, or its plural.
fn is_one_of(kind: &str, names: &[&str]) -> bool {
    names.iter().any(|name| matches!(kind.strip_prefix(name), Some("" | "s")))
}
