//! `ktcw-vm plan`. `--show` also accepts the cloud-init documents, e.g. `controller-0:user-data`. Secrets are never printed.

use crate::cli::args::{Format, Global, PlanArgs};
use crate::cli::spec::{RequestedSpec, spec_of};
use crate::cli::{exit, render};
use ktcw_commands::cluster::plan;
use ktcw_engine::OpError;
use ktcw_engine::apply::render as plan_render;
use ktcw_model::plan::{Content, NodePlan, Plan, user_data};
use ktcw_model::sanitize::{url_without_login, without_logins};
use ktcw_model::spec::NodeName;

/// Prints the plan and its steps, or one planned file, or the schema of the config file.
/// The steps are always those that create the cluster from nothing, even if it exists.
pub(crate) fn run(global: &Global, args: &PlanArgs) -> Result<u8, OpError> {
    if args.config_schema {
        render::print_pretty_json(&ktcw_model::spec::schema())?;
        return Ok(exit::OK);
    }
    let RequestedSpec { spec, existing, .. } = spec_of(global, &args.spec)?;
    let mut planned = plan::preview(&global.env_of(spec.name.clone())?, &spec, existing.as_ref())?;
    let debian = &mut planned.plan.spec.settings.debian;
    debian.mirror = debian.mirror.as_deref().map(url_without_login);
    if let Some(what) = &args.show {
        let text = without_logins(&show(&planned.plan, what)?);
        match global.format {
            Format::Text => render::print(&text),
            Format::Json => render::print_line(&serde_json::json!({ "file": what, "text": text }).to_string()),
        }
        return Ok(exit::OK);
    }
    match global.format {
        Format::Text => {
            render::print(&plan_render::text(&planned.plan, &planned.steps));
            for note in planned.notes {
                render::print_line(&format!("\nnote: {note}"));
            }
        }
        // The arguments of the components may have URLs too.
        Format::Json => render::print_line(&without_logins(&serde_json::to_string_pretty(&planned).map_err(OpError::failed)?)),
    }
    Ok(exit::OK)
}

/// One file of one node. The error for an unknown node or path lists the valid ones.
fn show(plan: &Plan, what: &str) -> Result<String, OpError> {
    let Some((node, path)) = what.split_once(':') else {
        return Err(OpError::usage(format!("--show {what}: use NODE:PATH, e.g. controller-0:/etc/hosts")));
    };
    let name = NodeName::parse(node).map_err(|error| OpError::usage(error).context("--show"))?;
    let Some(node) = plan.node(&name) else {
        let all: Vec<String> = plan.nodes.iter().map(|node| node.name.to_string()).collect();
        return Err(OpError::usage(format!("--show: no node {name}; the cluster has {}", all.join(", "))));
    };
    if let Some(text) = document(plan, node, path)? {
        return Ok(text);
    }
    match node.files.iter().find(|file| file.path == path).map(|file| &file.content) {
        Some(Content::Text { text }) => Ok(text.clone()),
        Some(Content::Pki { item }) => Ok(format!("<{item}: created by `up` in the cluster's pki directory>\n")),
        None => {
            let all: Vec<&str> = node.files.iter().map(|file| file.path.as_str()).collect();
            let all = [&DOCUMENTS[..], &all].concat().join("\n  ");
            Err(OpError::usage(format!("--show: {name} has no file {path}; it has:\n  {all}")))
        }
    }
}

/// The documents that cloud-init reads.
const DOCUMENTS: [&str; 3] = ["meta-data", "user-data", "network-config"];

/// One of `DOCUMENTS` with placeholders for secrets, or `None` for another name.
fn document(plan: &Plan, node: &NodePlan, name: &str) -> Result<Option<String>, OpError> {
    if !DOCUMENTS.contains(&name) {
        return Ok(None);
    }
    let seed = user_data::preview(node, &plan.network, &plan.pod_routes(node)).map_err(OpError::failed)?;
    Ok(Some(match name {
        "meta-data" => seed.meta_data,
        "network-config" => seed.network_config,
        _ => seed.user_data.expose().to_owned(),
    }))
}
