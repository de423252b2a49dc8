//! `ktcw-vm etcd show`. The text is valid YAML: what is not a part of the object stands in comments.

use crate::cli::args::{EtcdShow, Format, Global};
use crate::cli::inspect::trace::INFERRED;
use crate::cli::{exit, render};
use ktcw_engine::OpError;
use ktcw_inside::diff::FieldChange;
use ktcw_inside::show::{self, History, ShowRequest, Shown, Stored};
use ktcw_inside::value::{Content, Encoding};
use ktcw_inside::writer::Basis;
use ktcw_model::plan::ENCRYPTION_CONFIG;
use ktcw_model::plural::counted;
use ktcw_model::sanitize::{one_line, visible};
use serde_json::Value;

pub(crate) async fn show(global: &Global, args: &EtcdShow, format: Format) -> Result<u8, OpError> {
    let EtcdShow { what, namespace, history, member, .. } = args.clone();
    let shown = show::show(&global.env()?, &ShowRequest { what, namespace, member, history }).await?;
    if format == Format::Json {
        return render::print_pretty_json(&shown).map(|()| exit::OK);
    }
    let body = match (&shown.history, &shown.stored) {
        (Some(history), _) => history_lines(history).join("\n"),
        (None, Some(stored)) => value(&stored.content, args)?,
        (None, None) => String::new(),
    };
    render::print_lines(heading(&shown).iter().map(|line| format!("# {line}")));
    render::print_lines(body.lines().map(visible));
    Ok(exit::OK)
}

fn heading(shown: &Shown) -> Vec<String> {
    let mut lines = vec![format!("key:       {}", one_line(&shown.key))];
    match &shown.stored {
        Some(stored) => {
            let Stored { create_revision, mod_revision, version, bytes, .. } = stored;
            lines.push(format!("revisions: created at {create_revision}, last changed at {mod_revision}, version {version}"));
            lines.push(format!("stored as: {}, {}", counted(*bytes, "byte"), encoding(stored)));
        }
        None => lines.push("revisions: the key is deleted".to_owned()),
    }
    let trust = if shown.may_be_stale { "from its own copy, which may be stale" } else { "with a quorum" };
    lines.push(format!("read from: {} at revision {}, {trust}", shown.member, shown.store_revision));
    lines
}

fn encoding(stored: &Stored) -> String {
    let name = match stored.encoding {
        Encoding::Protobuf => "protobuf",
        Encoding::Json => "JSON",
        Encoding::Cbor => "CBOR",
        Encoding::Encrypted => "encrypted",
        Encoding::Plain => "no Kubernetes object",
    };
    match &stored.content {
        Content::Encryption { provider, key } => format!("{name} with {provider} and the key {key}"),
        Content::Object(object) if object.json["kind"] == "Secret" => {
            format!("{name}, NOT encrypted; its values are hidden here")
        }
        _ => name.to_owned(),
    }
}

fn value(content: &Content, args: &EtcdShow) -> Result<String, OpError> {
    match content {
        Content::Object(object) => {
            let mut json = object.json.clone();
            if let Some(Value::Object(metadata)) = json.get_mut("metadata").filter(|_| !args.show_managed_fields) {
                metadata.remove("managedFields");
            }
            serde_saphyr::to_string(&json).map_err(OpError::failed)
        }
        Content::Encryption { .. } => Ok(format!("# Only the API servers can read it. Their keys are in {ENCRYPTION_CONFIG}.")),
        Content::Text(text) => serde_saphyr::to_string(text).map_err(OpError::failed),
        Content::Base64(text) => Ok(format!("!!binary {text}")),
        Content::Undecodable(why) => Ok(format!("# Kubernetes cannot decode this value: {why}")),
    }
}

fn history_lines(history: &History) -> Vec<String> {
    let mut lines =
        Vec::from_iter(history.compacted_at.map(|at| format!("# history:   etcd has compacted what was before revision {at}")));
    for revision in &history.revisions {
        lines.push(format!("\nrevision {}, {}: {}", revision.revision, revision.writer, revision.change));
        lines.extend(revision.fields.iter().map(field_line));
    }
    if history.revisions.iter().any(|revision| revision.writer.basis == Basis::Inferred) {
        lines.push(format!("\n{INFERRED}"));
    }
    lines
}

fn field_line(FieldChange { path, old, new }: &FieldChange) -> String {
    let short = |value: &Value| one_line(&value.to_string());
    match (old, new) {
        (Value::Null, new) => format!("  + {path}: {}", short(new)),
        (old, Value::Null) => format!("  - {path}: {}", short(old)),
        (old, new) => format!("  ~ {path}: {} → {}", short(old), short(new)),
    }
}
