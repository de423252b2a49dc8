//! The fields in which two versions of an object differ.

use serde::{Serialize, Serializer};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// One step on the way to a field.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Segment {
    Field(String),
    /// An item of a list, by its `name` or `type`.
    Item(String),
    /// An item of a list that has no such field.
    Position(usize),
}

/// The way to a field, written like `status.conditions[Ready].status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path(pub(crate) Vec<Segment>);

impl Path {
    /// Whether the field may only seem changed, because an item before it was added or removed.
    pub(crate) fn has_position(&self) -> bool {
        self.0.iter().any(|segment| matches!(segment, Segment::Position(_)))
    }

    /// Whether the path begins with these fields.
    pub(crate) fn starts_with(&self, fields: &[&str]) -> bool {
        let is_field = |(segment, field): (&Segment, &&str)| matches!(segment, Segment::Field(name) if name == field);
        self.0.len() >= fields.len() && self.0.iter().zip(fields).all(is_field)
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, segment) in self.0.iter().enumerate() {
            match segment {
                Segment::Field(name) if position == 0 => write!(f, "{name}")?,
                Segment::Field(name) => write!(f, ".{name}")?,
                Segment::Item(name) => write!(f, "[{name}]")?,
                Segment::Position(number) => write!(f, "[{number}]")?,
            }
        }
        Ok(())
    }
}

impl Serialize for Path {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A field that was added, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FieldChange {
    /// Where the field is.
    pub path: Path,
    /// Its value before, or null if it is new.
    pub old: Value,
    /// Its value afterwards, or null if it was removed.
    pub new: Value,
}

/// Compares two versions. It leaves out `managedFields`, which only records who has changed the other fields.
pub(crate) fn changes(old: &Value, new: &Value) -> Vec<FieldChange> {
    let mut found = Vec::new();
    compare(Path(Vec::new()), old, new, &mut found);
    found
}

fn compare(path: Path, old: &Value, new: &Value, found: &mut Vec<FieldChange>) {
    if old == new || path.starts_with(&["metadata", "managedFields"]) {
        return;
    }
    let old_parts = parts(old);
    let new_parts = parts(new);
    let count_before = found.len();
    if !is_scalar(old) && !is_scalar(new) {
        for segment in old_parts.keys().chain(new_parts.keys()).collect::<BTreeSet<_>>() {
            let inner = Path([&path.0[..], std::slice::from_ref(segment)].concat());
            let old = old_parts.get(segment).unwrap_or(&&Value::Null);
            compare(inner, old, new_parts.get(segment).unwrap_or(&&Value::Null), found);
        }
    }
    // An empty map, or the new order of a list, has no part that differs.
    let may_hide_managers = path.0.is_empty() || path.0 == [Segment::Field("metadata".to_owned())];
    if found.len() == count_before && !may_hide_managers {
        found.push(FieldChange { path, old: old.clone(), new: new.clone() });
    }
}

fn is_scalar(value: &Value) -> bool {
    value.is_string() || value.is_number() || value.is_boolean()
}

/// The fields of a map, or the items of a list.
fn parts(value: &Value) -> BTreeMap<Segment, &Value> {
    match value {
        Value::Object(fields) => fields.iter().map(|(name, value)| (Segment::Field(name.clone()), value)).collect(),
        Value::Array(items) => named_items(items, "name")
            .or_else(|| named_items(items, "type"))
            .unwrap_or_else(|| items.iter().enumerate().map(|(position, item)| (Segment::Position(position), item)).collect()),
        _ => BTreeMap::new(),
    }
}

/// The items by one of their fields, if that tells all of them apart.
fn named_items<'a>(items: &'a [Value], field: &str) -> Option<BTreeMap<Segment, &'a Value>> {
    let named = items.iter().map(|item| Some((Segment::Item(item[field].as_str()?.to_owned()), item)));
    named.collect::<Option<BTreeMap<_, _>>>().filter(|named| named.len() == items.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    #[test]
    fn items_are_compared_by_name_and_managers_are_left_out() {
        let ready = |status| json!({ "type": "Ready", "status": status });
        let old = json!({ "metadata": { "managedFields": [1] }, "conditions": [ready("False")], "gone": 1 });
        let new = json!({ "metadata": { "managedFields": [2] }, "conditions": [{ "type": "New" }, ready("True")] });
        let lines: Vec<String> = changes(&old, &new).iter().map(|it| format!("{} {} {}", it.path, it.old, it.new)).collect();
        assert_eq!(lines, [r#"conditions[New].type null "New""#, r#"conditions[Ready].status "False" "True""#, "gone 1 null"]);
    }

    fn any_json() -> impl Strategy<Value = Value> {
        prop_oneof![Just(Value::Null), (0..2).prop_map(Value::from), "[ab]".prop_map(Value::from)].prop_recursive(
            3,
            12,
            3,
            |inner| {
                prop_oneof![
                    proptest::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                    proptest::collection::btree_map("name|a", inner, 0..3).prop_map(|map| json!(map)),
                ]
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn there_are_changes_exactly_if_the_versions_differ(old in any_json(), new in any_json()) {
            let found = changes(&json!({ "spec": old }), &json!({ "spec": new }));
            prop_assert_eq!(found.is_empty(), old == new);
            prop_assert!(found.iter().all(|change| change.old != change.new));
        }
    }
}
