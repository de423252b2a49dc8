//! `ktcw-vm etcd show`: one key of etcd, decoded, and its history.

use crate::diff::FieldChange;
use crate::key;
use crate::store::Member;
use crate::store::decoder::Decoder;
use crate::summary::summarize;
use crate::value::{Content, Encoding};
use crate::write::{Operation, Write};
use crate::writer::{Writer, Writers};
use etcd_client::KeyValue;
use ktcw_adapters::ssh::quote;
use ktcw_engine::cluster::tools;
use ktcw_engine::observe::observer::Observer;
use ktcw_engine::{Env, OpError, Reason};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};

/// What to read.
pub struct ShowRequest {
    /// An object such as `pod/web-0`, or a key.
    pub what: String,
    /// The object's namespace, if its kind has one.
    pub namespace: String,
    /// The member whose own copy is read. By default, it is any member with a quorum.
    pub member: Option<NodeName>,
    /// Whether the earlier revisions are read too.
    pub history: bool,
}

/// What etcd has under a key.
#[derive(Debug, Serialize)]
pub struct Shown {
    /// The key in etcd.
    pub key: String,
    /// The member that has answered.
    pub member: NodeName,
    /// Whether the member has answered from its own copy, so that the others may have later writes.
    pub may_be_stale: bool,
    /// The revision that the member had reached.
    pub store_revision: i64,
    /// The present value. There is none if only the history of a deleted key is left.
    #[serde(flatten)]
    pub stored: Option<Stored>,
    /// The writes that etcd still has, if they were asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
}

/// The present value of a key.
#[derive(Debug, Serialize)]
pub struct Stored {
    /// The revision that has created the key.
    pub create_revision: i64,
    /// The revision of its last change. Kubernetes calls this the `resourceVersion`.
    pub mod_revision: i64,
    /// How often it was written since its creation.
    pub version: i64,
    /// The size of the stored value.
    pub bytes: usize,
    /// How the value is stored.
    pub encoding: Encoding,
    /// What it means.
    #[serde(flatten)]
    pub content: Content,
}

/// The writes of one key.
#[derive(Debug, Default, Serialize)]
pub struct History {
    /// etcd has forgotten what happened before this revision.
    pub compacted_at: Option<i64>,
    /// The oldest comes first.
    pub revisions: Vec<Revision>,
}

/// One write of a key.
#[derive(Debug, Serialize)]
pub struct Revision {
    /// etcd's number of the write.
    pub revision: i64,
    /// Who has made it.
    pub writer: Writer,
    /// What it means, in a few words.
    pub change: String,
    /// The fields that it has changed. A value that is no object counts as the field `value`.
    pub fields: Vec<FieldChange>,
}

/// Reads one key.
///
/// # Errors
/// `Reason::NotFound` if etcd does not have the key. `Kind::Failed` if the member does not answer, or the VM image is not built.
pub async fn show(env: &Env, request: &ShowRequest) -> Result<Shown, OpError> {
    let observer = Observer::open(env)?;
    let decoder = Decoder::start(&tools::decoder(&observer.session)?)?;
    let member = match &request.member {
        Some(node) => Member::on(&observer, node)?,
        None => Member::best(&observer).await?,
    };
    let revision = member.revision().await.map_err(|error| member.failed(error))?;
    let mut reader = Reader { member, revision, decoder };

    // A custom resource may have the name of a built-in one, and only its group tells them apart.
    let has_group = type_and_name(request).is_some_and(|(kind, _)| kind.contains('.'));
    let mut keys = built_in_keys(request);
    let mut found = reader.first_of(&keys, request).await?;
    if (found.is_none() || has_group)
        && let Some(key) = reader.custom_key(request).await?
    {
        keys = vec![key];
        found = reader.first_of(&keys, request).await?;
    }
    found.ok_or_else(|| not_found(request, &keys, member))
}

/// Splits `TYPE/NAME`. Anything else is a key.
fn type_and_name(request: &ShowRequest) -> Option<(&str, &str)> {
    request.what.split_once('/').filter(|(kind, _)| !kind.is_empty())
}

/// The keys that a request may mean. Only the API server knows whether a kind has namespaces, so both forms are tried.
fn built_in_keys(request: &ShowRequest) -> Vec<String> {
    let Some((kind, name)) = type_and_name(request) else { return vec![request.what.clone()] };
    let directory = key::directory(&key::built_in_resource(kind));
    vec![format!("{directory}/{}/{name}", request.namespace), format!("{directory}/{name}"), request.what.clone()]
}

fn not_found(request: &ShowRequest, keys: &[String], member: Member<'_>) -> OpError {
    let tried = keys.iter().take(2).map(String::as_str).collect::<Vec<_>>().join(" or ");
    let stale = if member.may_be_stale { ", whose copy may be stale," } else { "" };
    let (advice, prefix) = match type_and_name(request) {
        Some((kind, _)) => ("check the type, the name and the namespace (-n)", key::directory(&key::built_in_resource(kind))),
        None if request.what.starts_with('/') => ("check the key", request.what.clone()),
        None => ("name an object with its type, as in pod/web-0", "/".to_owned()),
    };
    let history = if request.history { "" } else { "; if it was deleted, add --history" };
    OpError::failed(format!("etcd on {}{stale} has no key {}", member.node, one_line(&tried)))
        .reason(Reason::NotFound)
        .hint(format!("{advice}{history}; to list keys: ktcw-vm etcdctl get {} --prefix --keys-only", quote(&one_line(&prefix))))
}

/// The part of a CustomResourceDefinition that says where its objects are.
#[derive(Deserialize)]
struct Definition {
    group: String,
    scope: String,
    names: DefinedNames,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DefinedNames {
    plural: String,
    kind: String,
    #[serde(default)]
    singular: String,
    #[serde(default)]
    short_names: Vec<String>,
}

impl Definition {
    /// Whether a word such as `cake` or `cakes.example.org` means this resource.
    fn is_called(&self, word: &str) -> bool {
        let (word, group) = word.split_once('.').unwrap_or((word, &self.group));
        let DefinedNames { plural, kind, singular, short_names } = &self.names;
        group == self.group && [plural, kind, singular].into_iter().chain(short_names).any(|name| name.eq_ignore_ascii_case(word))
    }

    fn key(&self, namespace: &str, name: &str) -> String {
        let directory = key::custom_directory(&self.group, &self.names.plural);
        if self.scope == "Namespaced" { format!("{directory}/{namespace}/{name}") } else { format!("{directory}/{name}") }
    }
}

/// Reads one member at one revision.
struct Reader<'a> {
    member: Member<'a>,
    revision: i64,
    decoder: Decoder,
}

impl Reader<'_> {
    async fn get(&self, key: &str, revision: i64) -> Result<Option<KeyValue>, OpError> {
        self.member.get(key, revision).await.map_err(|error| self.member.failed(error))
    }

    async fn custom_key(&mut self, request: &ShowRequest) -> Result<Option<String>, OpError> {
        let Some((kind, name)) = type_and_name(request) else { return Ok(None) };
        let definitions = self.member.list(&key::directory("customresourcedefinitions")).await;
        for entry in definitions.map_err(|error| self.member.failed(error))? {
            let (_, content) = self.decoder.decode(entry.value()).await?;
            let definition = content.object().and_then(|object| Definition::deserialize(&object.json["spec"]).ok());
            if let Some(definition) = definition.filter(|definition| definition.is_called(kind)) {
                return Ok(Some(definition.key(&request.namespace, name)));
            }
        }
        Ok(None)
    }

    /// Reads the first key that exists. If the history is asked for, it may also be one that was deleted.
    async fn first_of(&mut self, keys: &[String], request: &ShowRequest) -> Result<Option<Shown>, OpError> {
        for key in keys {
            let stored = self.stored(key).await?;
            let history = if request.history { Some(self.history(key).await?) } else { None };
            if stored.is_some() || history.as_ref().is_some_and(|history| !history.revisions.is_empty()) {
                let Member { node, may_be_stale, .. } = self.member;
                let member = node.clone();
                return Ok(Some(Shown {
                    key: key.clone(),
                    member,
                    may_be_stale,
                    store_revision: self.revision,
                    stored,
                    history,
                }));
            }
        }
        Ok(None)
    }

    async fn stored(&mut self, key: &str) -> Result<Option<Stored>, OpError> {
        let Some(entry) = self.get(key, self.revision).await? else { return Ok(None) };
        let (encoding, content) = self.decoder.decode(entry.value()).await?;
        Ok(Some(Stored {
            create_revision: entry.create_revision(),
            mod_revision: entry.mod_revision(),
            version: entry.version(),
            bytes: entry.value().len(),
            encoding,
            content,
        }))
    }

    async fn history(&mut self, key: &str) -> Result<History, OpError> {
        // A compaction between two attempts is rare, because it happens every five minutes.
        const ATTEMPTS: usize = 3;
        let mut compacted_at = None;
        for _ in 0..ATTEMPTS {
            let mut revisions = Vec::from_iter(self.oldest(key, compacted_at).await?);
            let mut writers = Writers::default();
            let unread = compacted_at.map_or(1, |at| at + 1)..=self.revision;
            let add = async |event: &etcd_client::Event| {
                let write = self.decoder.write(event).await?;
                revisions.extend(unread.contains(&write.revision).then(|| describe(write, &mut writers)));
                Ok(())
            };
            match self.member.replay(key, compacted_at.unwrap_or(1), add).await? {
                None => return Ok(History { compacted_at, revisions }),
                later => compacted_at = later,
            }
        }
        Err(OpError::failed("etcd keeps compacting the history that is being read").hint("repeat the command"))
    }

    /// The version that the key had at the last compaction.
    async fn oldest(&mut self, key: &str, compacted_at: Option<i64>) -> Result<Option<Revision>, OpError> {
        let Some(at) = compacted_at else { return Ok(None) };
        let Some(entry) = self.get(key, at).await? else { return Ok(None) };
        let revision = entry.mod_revision();
        if entry.version() > 1 {
            let change = "the oldest version that etcd has".to_owned();
            return Ok(Some(Revision { revision, writer: Writer::unknown(), change, fields: Vec::new() }));
        }
        let (_, content) = self.decoder.decode(entry.value()).await?;
        Ok(Some(describe(Write::new(revision, key.to_owned(), Operation::Created, None, Some(content)), &mut Writers::default())))
    }
}

fn describe(write: Write, writers: &mut Writers) -> Revision {
    let as_field = |content: &Option<Content>| match content {
        Some(Content::Text(value) | Content::Base64(value)) => serde_json::json!({ "value": value }),
        Some(Content::Encryption { key, .. }) => serde_json::json!({ "encryption key": key }),
        _ => serde_json::json!({}),
    };
    let plain = crate::diff::changes(&as_field(&write.before), &as_field(&write.after));
    Revision {
        revision: write.revision,
        writer: writers.of(&write, false),
        change: summarize(&write),
        fields: write.fields.into_iter().chain(plain).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_custom_resource_is_found_by_each_of_its_names() {
        let names = json!({ "plural": "cacti", "kind": "Cactus", "singular": "cactus", "shortNames": ["cac"] });
        let define = |scope| Definition::deserialize(json!({ "group": "example.org", "scope": scope, "names": names })).unwrap();
        assert!(["cacti", "Cactus", "cac", "cactus.example.org"].iter().all(|word| define("Cluster").is_called(word)));
        assert!(!define("Cluster").is_called("cacti.example.com") && !define("Cluster").is_called("pod"));
        assert_eq!(define("Cluster").key("shop", "a"), "/registry/example.org/cacti/a");
        assert_eq!(define("Namespaced").key("shop", "a"), "/registry/example.org/cacti/shop/a");
    }
}
