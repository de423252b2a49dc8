//! Compares live objects with the documents that they were created from, and updates them without undoing the user's changes.

use super::apply::FIELD_MANAGER;
use serde_json::Value;

/// Whether `live` has everything in `wanted`. The API adds defaults and leaves out empty values.
fn contains(live: &Value, wanted: &Value) -> bool {
    match (live, wanted) {
        (_, Value::Object(wanted)) => wanted.iter().all(|(key, wanted)| contains(&live[key], wanted)),
        (Value::Array(live), Value::Array(wanted)) => {
            live.len() == wanted.len() && live.iter().zip(wanted).all(|(live, wanted)| contains(live, wanted))
        }
        (Value::Null, Value::Array(wanted)) => wanted.is_empty(),
        (Value::Null, _) => wanted.is_null() || *wanted == false || *wanted == "",
        _ => live == wanted,
    }
}

/// Whether somebody has changed or removed a field of the document, or added one outside of the metadata and the status.
pub(super) fn is_edited(live: &Value, document: &Value) -> bool {
    let managers = live["metadata"]["managedFields"].as_array().into_iter().flatten();
    // After a reset, the API attributes the existing fields to "before-first-apply".
    let others = managers.filter(|entry| entry["manager"] != FIELD_MANAGER && entry["manager"] != "before-first-apply");
    let mut fields_of_others = others.filter_map(|entry| entry["fieldsV1"].as_object()).flat_map(|fields| fields.keys());
    !contains(live, document) || fields_of_others.any(|field| field != "f:metadata" && field != "f:status")
}

/// A three-way merge: makes the changes from `old` to `new`, except where `live` no longer matches `old`.
/// A list is one value, unless its elements have names that stay the same, as containers do.
pub(super) fn update(live: &mut Value, old: &Value, new: &Value) {
    if let (Value::Object(live), Value::Object(before), Value::Object(after)) = (&mut *live, old, new) {
        for key in before.keys().chain(after.keys().filter(|key| !before.contains_key(*key))) {
            update(live.entry(key).or_insert(Value::Null), &old[key], &new[key]);
        }
        live.retain(|_, value| !value.is_null());
    } else if let (Value::Array(live), Some(before)) = (&mut *live, names(old))
        && names(new).as_ref() == Some(&before)
    {
        for element in live {
            if let Some(index) = before.iter().position(|name| element["name"] == *name) {
                update(element, &old[index], &new[index]);
            }
        }
    } else if old != new && contains(live, old) {
        live.clone_from(new);
    }
}

/// Returns the names of a list's elements, or `None` unless it is a list in which every element has a name.
fn names(list: &Value) -> Option<Vec<&str>> {
    list.as_array()?.iter().map(|element| element["name"].as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_update_keeps_what_the_user_has_changed_removed_or_added() {
        let old = json!({ "spec": { "changed": 1, "removed": 1, "updated": [{ "a": 1 }], "retired": 1, "empty": [] } });
        let new = json!({ "spec": { "changed": 2, "removed": 2, "updated": [{ "a": 2 }], "new": 2, "empty": [2] } });
        let mut live = json!({ "spec": { "changed": 9, "added": 9, "updated": [{ "a": 1, "default": 0 }], "retired": 1 } });
        update(&mut live, &old, &new);
        assert_eq!(live, json!({ "spec": { "changed": 9, "added": 9, "updated": [{ "a": 2 }], "new": 2, "empty": [2] } }));
    }

    #[test]
    fn defaults_and_the_status_are_not_edits() {
        let document = json!({ "spec": { "list": [1], "off": false } });
        for (spec, field_of_others, expected) in [
            (json!({ "list": [1], "default": 1 }), "f:status", false),
            (json!({ "list": [1], "added": 1 }), "f:spec", true),
            (json!({ "list": [1, 2] }), "f:status", true),
            (json!({}), "f:status", true),
        ] {
            let managers = json!([{ "manager": "other", "fieldsV1": { field_of_others: {} } }]);
            assert_eq!(
                is_edited(&json!({ "metadata": { "managedFields": managers }, "spec": spec }), &document),
                expected,
                "{spec}"
            );
        }
    }

    #[test]
    fn an_edited_container_gets_its_new_image() {
        let mut live = json!([{ "name": "sidecar" }, { "name": "a", "image": 1, "env": [9] }]);
        update(&mut live, &json!([{ "name": "a", "image": 1 }]), &json!([{ "name": "a", "image": 2 }]));
        assert_eq!(live, json!([{ "name": "sidecar" }, { "name": "a", "image": 2, "env": [9] }]));
    }
}
