//! The help of each fault that `fault inject` accepts. Its options come from the schema of [`Fault`], so they cannot be out of date.

use crate::model::fault::Fault;
use serde_json::Value;

/// An example for each type.
pub const EXAMPLES: [&str; 21] = [
    "ktcw-vm fault inject kill process=etcd --target leader",
    "ktcw-vm fault inject stop process=kube-scheduler --target all-members",
    "ktcw-vm fault inject pause process=kube-apiserver --target vip-holder",
    "ktcw-vm fault inject cut shape=isolate --target leader",
    "ktcw-vm fault inject partition from=peers-and-api --target node-of=role=primary --for 2m",
    "ktcw-vm fault inject slow delay_ms=200 --target all-workers",
    "ktcw-vm fault inject power-off --target node=worker-0",
    "ktcw-vm fault inject crash --target node-of=app=db",
    "ktcw-vm fault inject reboot --target worker",
    "ktcw-vm fault inject freeze --target follower",
    "ktcw-vm fault inject drain --target worker",
    "ktcw-vm fault inject skew-clock seconds=300 --target worker",
    "ktcw-vm fault inject stall-disk disk=etcd --target leader",
    "ktcw-vm fault inject slow-disk delay_ms=200 --target follower",
    "ktcw-vm fault inject fail-disk --target node-of=app=db",
    "ktcw-vm fault inject fill-disk disk=volumes --target node-of=app=db",
    "ktcw-vm fault inject kill-pod container=db --target pod=db-0",
    "ktcw-vm fault inject delete-pod force=true --target one-pod=app=web",
    "ktcw-vm fault inject pause-pod --target one-pod=app=web",
    "ktcw-vm fault inject rollout-restart --target pods=app=web",
    "ktcw-vm fault inject lose-volume --target pod=db-0",
];

/// What a type of fault does.
#[derive(Debug)]
pub struct FaultHelp {
    /// What happens to its targets.
    pub about: String,
    /// Its options, the required ones first.
    pub options: Vec<OptionHelp>,
    /// A command that uses it.
    pub example: &'static str,
}

/// One `KEY=VALUE` of a fault.
#[derive(Debug)]
pub struct OptionHelp {
    /// The key with a placeholder, such as `delay_ms=NUMBER`.
    pub usage: String,
    /// What it sets.
    pub about: String,
    /// Whether the fault needs it.
    pub is_required: bool,
    /// The accepted words with their meanings, if it has such.
    pub choices: Vec<(String, String)>,
}

/// Returns `None` for a type that `fault inject` does not accept.
pub fn of(kind: &str) -> Option<FaultHelp> {
    let example =
        EXAMPLES.into_iter().find(|example| example.split(' ').skip_while(|word| *word != "inject").nth(1) == Some(kind))?;
    let schema = schemars::schema_for!(Fault).to_value();
    let variant = items(&schema["oneOf"]).find(|variant| variant["properties"]["type"]["const"] == kind)?;
    let properties = variant["properties"].as_object()?.iter().filter(|(key, _)| *key != "type");
    let mut options: Vec<OptionHelp> = properties
        .map(|(key, property)| OptionHelp {
            usage: format!("{key}={}", placeholder(property)),
            about: description(property),
            is_required: items(&variant["required"]).any(|required| required == key),
            choices: choices(&schema, property),
        })
        .collect();
    options.sort_by_key(|option| !option.is_required);
    Some(FaultHelp { about: description(variant), options, example })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn description(part: &Value) -> String {
    part["description"].as_str().unwrap_or_default().replace('\n', " ")
}

fn placeholder(property: &Value) -> &'static str {
    // An optional value has a list of types, of which the second is null.
    match items(&property["type"]).next().unwrap_or(&property["type"]).as_str() {
        Some("integer") => "NUMBER",
        Some("boolean") => "true",
        Some(_) => "NAME",
        None => "CHOICE",
    }
}

fn choices(schema: &Value, property: &Value) -> Vec<(String, String)> {
    let reference = std::iter::once(property).chain(items(&property["anyOf"])).find_map(|part| part["$ref"].as_str());
    let definition = reference.and_then(|reference| schema.pointer(reference.strip_prefix('#')?));
    let variants = definition.into_iter().flat_map(|definition| items(&definition["oneOf"]));
    variants.filter_map(|variant| Some((variant["const"].as_str()?.to_owned(), description(variant)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::active::parse;
    use crate::model::target::FaultTarget;

    #[test]
    fn every_example_is_accepted_and_every_option_is_explained() {
        for example in EXAMPLES {
            let (fault, rest) = example.split_once(" --target ").unwrap();
            let words: Vec<String> = fault.split(' ').skip(3).map(str::to_owned).collect();
            let target: FaultTarget = rest.split(' ').next().unwrap().parse().unwrap();
            assert_eq!(parse(&words[0], &words[1..]).unwrap().problems(&target), [""; 0], "{example}");
            for option in of(&words[0]).unwrap().options {
                assert!(!option.about.is_empty() && option.usage.ends_with("CHOICE") != option.choices.is_empty(), "{option:?}");
            }
        }
    }

    #[test]
    fn only_the_procedures_of_drills_have_no_help() {
        let schema = schemars::schema_for!(Fault).to_value();
        let kinds = items(&schema["oneOf"]).filter_map(|variant| variant["properties"]["type"]["const"].as_str());
        let without: Vec<&str> = kinds.filter(|kind| of(kind).is_none()).collect();
        assert_eq!(without.join(" "), "move-leader rolling-restart upgrade flap fill-quota replace-member restore expire-cert");
    }
}
