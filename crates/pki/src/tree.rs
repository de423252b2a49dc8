//! YAML as a tree, for editing kubeconfigs without losing unknown fields or the order of keys. Rejects a document that it could
//! not write back with the same meaning. Errors never quote the document, because it may contain keys.

use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::ser::{SerializeMap, SerializeSeq, Serializer};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Tree {
    Null,
    Bool(bool),
    Int(i64),
    Text(String),
    List(Vec<Tree>),
    Map(Vec<(String, Tree)>),
}

impl Tree {
    pub fn text(text: impl Into<String>) -> Tree {
        Tree::Text(text.into())
    }
    pub fn map<const N: usize>(entries: [(&str, Tree); N]) -> Tree {
        Tree::Map(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    }

    /// The value of a key. `None` if this is not a map or has no such key.
    pub fn get(&self, key: &str) -> Option<&Tree> {
        match self {
            Tree::Map(entries) => entries.iter().find(|(name, _)| name == key).map(|(_, value)| value),
            _ => None,
        }
    }
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Tree::Text(text) => Some(text),
            _ => None,
        }
    }
}

/// Parses a document as kubectl does: an unquoted `yes` is true (YAML 1.1). Rejects numbers that mean something else in YAML 1.2,
/// such as `0123` and `1_000`.
pub(super) fn parse(text: &str) -> Result<Tree, String> {
    let v1_1 = parse_with(text, serde_saphyr::options! { with_snippet: false })?;
    let v1_2 = parse_with(
        text,
        serde_saphyr::options! {
            strict_booleans: true,
            leading_zero_numbers_as_strings: true,
            underscored_numbers_as_strings: true,
            with_snippet: false,
        },
    )?;
    if equal_except_booleans(&v1_1, &v1_2) { Ok(v1_1) } else { Err(format!("{REJECTED} (a number needs quotes)")) }
}

const REJECTED: &str = "not YAML that can be rewritten safely";

fn parse_with(text: &str, options: serde_saphyr::Options) -> Result<Tree, String> {
    serde_saphyr::from_str_with_options(text, options).map_err(|error| match error.location() {
        Some(at) => format!("{REJECTED} (line {}, column {})", at.line(), at.column()),
        None => REJECTED.to_owned(),
    })
}

fn equal_except_booleans(v1_1: &Tree, v1_2: &Tree) -> bool {
    match (v1_1, v1_2) {
        (Tree::List(v1_1), Tree::List(v1_2)) => {
            v1_1.len() == v1_2.len() && v1_1.iter().zip(v1_2).all(|(a, b)| equal_except_booleans(a, b))
        }
        (Tree::Map(v1_1), Tree::Map(v1_2)) => {
            v1_1.len() == v1_2.len() && v1_1.iter().zip(v1_2).all(|((k, a), (l, b))| k == l && equal_except_booleans(a, b))
        }
        (Tree::Bool(_), Tree::Text(_)) => true,
        (v1_1, v1_2) => v1_1 == v1_2,
    }
}

/// Writes block style with one line per scalar. Quotes strings that a YAML 1.1 parser would read as another type.
pub(super) fn write(tree: &Tree) -> Result<String, String> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    serde_saphyr::to_string_with_options(tree, options).map_err(|error| error.to_string())
}

impl Serialize for Tree {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Tree::Null => serializer.serialize_unit(),
            Tree::Bool(value) => serializer.serialize_bool(*value),
            Tree::Int(value) => serializer.serialize_i64(*value),
            Tree::Text(text) => serializer.serialize_str(text),
            Tree::List(items) => {
                let mut list = serializer.serialize_seq(Some(items.len()))?;
                for item in items {
                    list.serialize_element(item)?;
                }
                list.end()
            }
            Tree::Map(entries) => {
                let mut map = serializer.serialize_map(Some(entries.len()))?;
                for (key, value) in entries {
                    map.serialize_entry(key, value)?;
                }
                map.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tree, D::Error> {
        deserializer.deserialize_any(Reader)
    }
}

struct Reader;

impl<'de> Visitor<'de> for Reader {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text, a whole number, true or false, a list or a map")
    }
    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }
    fn visit_none<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }
    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        deserializer.deserialize_any(self)
    }
    fn visit_bool<E>(self, value: bool) -> Result<Tree, E> {
        Ok(Tree::Bool(value))
    }
    fn visit_i64<E>(self, value: i64) -> Result<Tree, E> {
        Ok(Tree::Int(value))
    }
    fn visit_u64<E: Error>(self, value: u64) -> Result<Tree, E> {
        i64::try_from(value).map(Tree::Int).map_err(|_| E::custom("the number is too large"))
    }
    /// Rejected, because `1.10` would be written back as `1.1`.
    fn visit_f64<E: Error>(self, _: f64) -> Result<Tree, E> {
        Err(E::custom("fractions are not supported"))
    }
    fn visit_str<E>(self, text: &str) -> Result<Tree, E> {
        Ok(Tree::text(text))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(Tree::List(items))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = access.next_entry()? {
            entries.push(entry);
        }
        Ok(Tree::Map(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_that_look_like_other_types_survive_in_order() {
        let tricky = [
            "yes",
            "no",
            "on",
            "null",
            "~",
            "0123",
            "1_000",
            "12:30:45",
            "2026-11-22",
            "1e3",
            "1.10",
            "0x1f",
            "",
            " x ",
            "a: b",
            "#c",
            "é\u{85}",
        ];
        let tree = Tree::Map(tricky.iter().rev().map(|text| ((*text).to_owned(), Tree::text(*text))).collect());
        let text = write(&tree).expect("written");
        assert_eq!(parse(&text).expect("parsed"), tree, "{text}");
    }

    #[test]
    fn plain_scalars_have_the_same_types_as_in_kubectl() {
        let tree =
            parse("a: yes\nb: '0123'\nc: true\nd: 7\ne:\nf: [x, {g: \"on\", h: off}]\ni: 0x1f\nj: 12:30\n").expect("parsed");
        let expected = Tree::map([
            ("a", Tree::Bool(true)),
            ("b", Tree::text("0123")),
            ("c", Tree::Bool(true)),
            ("d", Tree::Int(7)),
            ("e", Tree::Null),
            ("f", Tree::List(vec![Tree::text("x"), Tree::map([("g", Tree::text("on")), ("h", Tree::Bool(false))])])),
            ("i", Tree::Int(31)),
            ("j", Tree::text("12:30")),
        ]);
        assert_eq!(tree, expected);
        for plain in
            ["y", "Y", "n", "N", "yes", "Yes", "YES", "no", "No", "NO", "on", "On", "ON", "off", "Off", "OFF", "True", "FALSE"]
        {
            let parse = |text: &str| parse(text).expect("parsed");
            assert!(matches!(parse(&format!("a: {plain}\n")).get("a"), Some(Tree::Bool(_))), "{plain}");
            assert_eq!(parse(&format!("a: '{plain}'\n")).get("a"), Some(&Tree::text(plain)));
        }
    }

    #[test]
    fn unsafe_documents_are_rejected_with_the_line_but_without_their_content() {
        let mut messages = Vec::new();
        for text in [
            "a: hunter2\nb: 1.10\n",
            "a: hunter2\nb: [\n",
            "a: hunter2\na: x\n",
            "a: hunter2\nb: 0123\n",
            "a: hunter2\nb: [1_000]\n",
            "a: hunter2\n---\nb: x\n",
            "a: 99999999999999999999999\nb: hunter2",
            "\thunter2: [",
        ] {
            let error = parse(text).expect_err(text);
            assert!(!error.contains("hunter2"), "{error}");
            messages.push(format!("{text:?}: {error}"));
        }
        insta::assert_snapshot!(messages.join("\n"));
    }
}
