//! Judges a probe's `condition` like `kubectl wait --for=condition=NAME[=STATUS]`. No I/O.
//!
//! The objects may be of any kind, including custom resources, so they stay JSON.

use serde_json::Value;

/// Why a condition does not hold.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unmet {
    #[error("no object matches")]
    NoObject,
    #[error("{object} is not {condition}")]
    Lacking { object: String, condition: String },
}

/// Succeeds if there is an object, and all objects have the condition. `found` is what `kubectl get` has printed: one object, a list,
/// or null.
pub(super) fn holds(condition: &str, found: &Value) -> Result<(), Unmet> {
    let (type_, status) = condition.split_once('=').unwrap_or((condition, "True"));
    let objects: Vec<&Value> = match found["items"].as_array() {
        Some(items) => items.iter().filter(|object| !is_temporary_pod(object)).collect(),
        None if found.is_object() => vec![found],
        None => Vec::new(),
    };
    if objects.is_empty() {
        return Err(Unmet::NoObject);
    }
    let Some(lacking) = objects.iter().find(|object| !has_condition(object, type_, status)) else { return Ok(()) };
    let object = lacking["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    Err(Unmet::Lacking { object, condition: condition.to_owned() })
}

/// Whether the object is a pod that belongs to a Job or has ended. It will never be ready again, so it does not count in a list.
fn is_temporary_pod(object: &Value) -> bool {
    let mut owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let has_ended = matches!(object["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    object["kind"] == "Pod" && (has_ended || owners.any(|owner| owner["kind"] == "Job"))
}

/// A condition counts only if its controller has seen the latest change to the object.
fn has_condition(object: &Value, type_: &str, status: &str) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let Some(condition) = conditions.find(|condition| is_word(&condition["type"], type_)) else { return false };
    let observed = condition["observedGeneration"].as_i64().or(object["status"]["observedGeneration"].as_i64());
    let is_outdated = observed.zip(object["metadata"]["generation"].as_i64()).is_some_and(|(observed, latest)| observed < latest);
    is_word(&condition["status"], status) && !is_outdated
}

fn is_word(value: &Value, word: &str) -> bool {
    value.as_str().is_some_and(|text| text.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(name: &str, owner: &str, ready: &str) -> Value {
        let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": ready }] });
        json!({ "kind": "Pod", "metadata": { "name": name, "ownerReferences": [{ "kind": owner }] }, "status": status })
    }

    #[test]
    fn every_object_must_have_the_wanted_status() {
        let down = pod("web-1", "StatefulSet", "False");
        let unmet = holds("Ready", &json!({ "items": [pod("web-0", "StatefulSet", "True"), down] })).expect_err("one is down");
        assert_eq!(unmet.to_string(), "web-1 is not Ready");
        assert_eq!(holds("Ready=false", &down), Ok(()));
    }

    #[test]
    fn a_condition_ignores_the_pods_of_jobs_but_needs_some_object() {
        let job = pod("migration", "Job", "False");
        assert_eq!(holds("ready", &json!({ "items": [pod("web-0", "StatefulSet", "True"), job] })), Ok(()));
        assert_eq!(holds("Ready", &json!({ "items": [job] })), Err(Unmet::NoObject));
        assert_eq!(holds("Ready", &Value::Null), Err(Unmet::NoObject));
    }

    #[test]
    fn a_condition_of_an_older_generation_does_not_count() {
        let status = json!({ "observedGeneration": 1, "conditions": [{ "type": "Ready", "status": "True" }] });
        assert!(holds("Ready", &json!({ "metadata": { "generation": 2 }, "status": status })).is_err());
    }
}
