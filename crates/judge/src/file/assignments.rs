//! Turns a chart's `set` and `set_string` into what Helm would get from a shell, and finds the values that must not be on its
//! command line. No I/O.

use super::passwords::{self, is_keyword, is_number, is_password};
use super::references::{Lookup, Reference, expand};

/// The error for an entry that Helm would refuse. It cannot quote the entry, which may have a password.
pub(super) const SYNTAX: &str = r"accepted: KEY=VALUE or KEY={VALUE,VALUE}, with commas between them; within a value, write \,";

/// The characters that Helm's `--set` gives a meaning in a value.
const SPECIAL: [char; 4] = ['\\', ',', '{', '}'];

/// The option of Helm that an entry stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flag {
    /// Booleans, null and whole numbers get their types.
    Set,
    SetString,
}

/// One `KEY=VALUE`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    /// The key as it is written, with its dots, indexes and backslashes.
    key: String,
    value: Value,
}

/// A value without its backslashes.
#[derive(Debug, PartialEq, Eq)]
enum Value {
    One(String),
    List(Vec<String>),
}

/// Where the value of an assignment comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    DrillFile,
    Variable,
    /// A variable with a name such as `DB_PASSWORD`.
    PasswordVariable,
}

/// A string that Helm must read from a file, because other users can read a command line.
#[derive(Debug, PartialEq, Eq)]
pub struct PrivateValue {
    /// Its key among the chart's values, such as `auth.password`.
    pub key: String,
    /// The value itself, without any escapes.
    pub text: String,
}

/// The values of one chart, as Helm gets them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Arguments {
    /// Whole words such as `--set=replicas=2`.
    pub options: Vec<String>,
    /// The values for `--set-file`, which Helm applies after all others.
    pub private: Vec<PrivateValue>,
}

impl Arguments {
    /// Adds an entry. As in Helm, it overrides earlier ones, and all of `set` must come before `set_string`.
    ///
    /// # Errors
    /// The entry is malformed, or `lookup` fails.
    pub(super) fn add(&mut self, flag: Flag, entry: &str, lookup: Lookup) -> Result<(), String> {
        if entry.contains("${") {
            let (assignment, origin) = with_variables(entry, lookup)?;
            self.assign(flag, assignment, origin);
            return Ok(());
        }
        for assignment in parse(entry).ok_or(SYNTAX)? {
            self.assign(flag, assignment, Origin::DrillFile);
        }
        Ok(())
    }

    fn assign(&mut self, flag: Flag, Assignment { key, value }: Assignment, origin: Origin) {
        self.private.retain(|earlier| !is_at_or_below(&earlier.key, &key));
        let written = match value {
            Value::One(text) if is_private(flag, origin, &key, &text) => return self.private.push(PrivateValue { key, text }),
            Value::One(text) => escape(&text),
            Value::List(mut items) => {
                // An empty item keeps the place of a private one.
                for (index, item) in items.iter_mut().enumerate().filter(|(_, item)| is_private(flag, origin, &key, item)) {
                    self.private.push(PrivateValue { key: format!("{key}[{index}]"), text: std::mem::take(item) });
                }
                format!("{{{}}}", Vec::from_iter(items.iter().map(|item| escape(item))).join(","))
            }
        };
        let option = match flag {
            Flag::Set => "--set",
            Flag::SetString => "--set-string",
        };
        self.options.push(format!("{option}={key}={written}"));
    }
}

/// Whether a value stays off the command line. Any string from a variable may be a password. Helm reads only strings from files,
/// so a number goes there only if a name says that it is one.
fn is_private(flag: Flag, origin: Origin, key: &str, text: &str) -> bool {
    let is_string = flag == Flag::SetString || !(is_keyword(text) || is_number(text));
    match origin {
        Origin::DrillFile => !passwords::in_text(key, text).is_empty(),
        Origin::Variable => is_string || is_password(key, text),
        Origin::PasswordVariable => is_string || is_number(text),
    }
}

fn is_at_or_below(key: &str, other: &str) -> bool {
    key.strip_prefix(other).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Expands an entry with references. Unlike in a shell, a password stays as it is, and a comma in a variable never begins another
/// key, which would put a part of the value on the command line.
fn with_variables(entry: &str, lookup: Lookup) -> Result<(Assignment, Origin), String> {
    let (key, template) = entry.split_once('=').ok_or(SYNTAX)?;
    let origin = std::cell::Cell::new(Origin::Variable);
    let protected = |reference: Reference| {
        let text = String::from_utf8_lossy(&lookup(reference)?).into_owned();
        if matches!(reference, Reference::Variable(name) if is_password(name, &text)) {
            origin.set(Origin::PasswordVariable);
        } else if !is_password(key, &text) {
            return Ok(text.into_bytes());
        }
        Ok(escape(&text).into_bytes())
    };
    let value = match take_value(&expand(template, &protected, &mut Vec::new())?) {
        Some((value, "")) => value,
        _ => Value::One(expand(template, lookup, &mut Vec::new())?),
    };
    Ok((Assignment { key: key.to_owned(), value }, origin.get()))
}

/// Puts a backslash before each character that Helm would take for syntax in a value.
pub fn escape(text: &str) -> String {
    text.chars().flat_map(|c| SPECIAL.contains(&c).then_some('\\').into_iter().chain([c])).collect()
}

/// Splits an entry without references as Helm does. Returns `None` if Helm would refuse it.
pub(super) fn parse(entry: &str) -> Option<Vec<Assignment>> {
    let mut assignments = Vec::new();
    let mut rest = entry;
    while !rest.is_empty() {
        let (_, after_key) = take_until(rest, &['=', ',']);
        let key = rest[..rest.len() - after_key.len()].to_owned();
        let (value, after_value) = take_value(after_key.strip_prefix('=')?)?;
        assignments.push(Assignment { key, value });
        rest = after_value.strip_prefix(',').unwrap_or(after_value);
    }
    Some(assignments)
}

/// Returns the value at the start of a text, and the rest. Returns `None` for a list without an end.
fn take_value(text: &str) -> Option<(Value, &str)> {
    let Some(mut rest) = text.strip_prefix('{') else {
        let (one, rest) = take_until(text, &[',']);
        return Some((Value::One(one), rest));
    };
    let mut items = Vec::new();
    loop {
        let (item, after) = take_until(rest, &[',', '}']);
        items.push(item);
        if let Some(after_list) = after.strip_prefix('}') {
            return Some((Value::List(items), after_list));
        }
        rest = after.strip_prefix(',')?;
    }
}

/// Returns the text before the first of `stops` that no backslash protects, without backslashes, and the rest from there.
fn take_until<'a>(text: &'a str, stops: &[char]) -> (String, &'a str) {
    let mut taken = String::new();
    let mut chars = text.char_indices();
    while let Some((index, c)) = chars.next() {
        match c {
            '\\' => taken.extend(chars.next().map(|(_, protected)| protected)),
            _ if stops.contains(&c) => return (taken, &text[index..]),
            _ => taken.push(c),
        }
    }
    (taken, "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    /// The options, and then the private values as `KEY<-TEXT`, if every variable has this value.
    fn arguments(flag: Flag, entries: &[&str], variable: &str) -> String {
        let mut arguments = Arguments::default();
        for entry in entries {
            arguments.add(flag, entry, &|_| Ok(variable.into())).expect(entry);
        }
        let private = arguments.private.iter().map(|value| format!("{}<-{}", value.key, value.text));
        arguments.options.iter().cloned().chain(private).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_variable_gets_the_type_that_it_would_get_from_a_shell() {
        for (entry, variable, expected) in [
            ("persistence.enabled=${P}", "false", "--set=persistence.enabled=false"),
            ("auth.usePassword=${USE_PASSWORD}", "FALSE", "--set=auth.usePassword=FALSE"),
            ("resources=${P}", "null", "--set=resources=null"),
            ("valkey.replicas=${P}", "0", "--set=valkey.replicas=0"),
            ("size=${P}000", "2000", "--set=size=2000000"),
            ("ports=${P}", "{80,http}", "--set=ports={80,} ports[1]<-http"),
            ("ports={${P},443}", "80", "--set=ports={80,443}"),
            ("tag=${P}", "007", "tag<-007"),
            ("hosts=${P}", r"a\,b", "hosts<-a,b"),
        ] {
            assert_eq!(arguments(Flag::Set, &[entry], variable), expected);
        }
        assert_eq!(arguments(Flag::SetString, &["a=${P}", "b=2"], "false"), "--set-string=b=2 a<-false");
    }

    #[test]
    fn a_password_stays_whole_and_off_the_command_line() {
        for (entry, variable, expected) in [
            ("auth.password=${P}", r"{a\b,c=d}", r"auth.password<-{a\b,c=d}"),
            ("auth.password=${P}", "12345678", "auth.password<-12345678"),
            ("auth.root=${DB_PASSWORD}", "12345678", "auth.root<-12345678"),
            ("url=${P}", "mongodb://me:sesame@a,b/?w=1", "url<-mongodb://me:sesame@a,b/?w=1"),
            (r"replicas=2,password=open\,sesame", "", "--set=replicas=2 password<-open,sesame"),
            ("url=redis://:sesame@db", "", "url<-redis://:sesame@db"),
        ] {
            assert_eq!(arguments(Flag::Set, &[entry], variable), expected);
        }
    }

    #[test]
    fn a_later_entry_overrides_a_private_value() {
        assert_eq!(arguments(Flag::Set, &["a.b=${P}", "ab=${P}", "a=null"], "word"), "--set=a=null ab<-word");
        assert_eq!(arguments(Flag::Set, &["a=1", "a=${P}"], "word"), "--set=a=1 a<-word");
    }

    #[test]
    fn an_entry_is_split_as_helm_does() {
        let entry = r"labels.a\.b\=c=d=e,list[0]={1,\}},empty=,";
        assert_eq!(arguments(Flag::Set, &[entry], ""), r"--set=labels.a\.b\=c=d=e --set=list[0]={1,\}} --set=empty=");
        for refused in ["a", "a=1,b", "a,b=1", "a={1"] {
            assert_eq!(parse(refused), None, "{refused}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn an_escaped_text_is_one_value(text in r"[a,={}\\ä.$]{0,12}") {
            let expected = Assignment { key: "a".to_owned(), value: Value::One(text.clone()) };
            prop_assert_eq!(parse(&format!("a={}", escape(&text))), Some(vec![expected]));
        }

        #[test]
        fn no_letter_of_a_variable_reaches_the_command_line(text in r"[Z,={}\\]{0,12}") {
            let mut arguments = Arguments::default();
            arguments.add(Flag::Set, "a=${P}", &|_| Ok(text.clone().into_bytes())).expect("accepted");
            prop_assert!(!arguments.options.concat().contains('Z'));
        }
    }
}
