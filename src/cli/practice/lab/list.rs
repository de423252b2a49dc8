//! `lab list`.

use crate::cli::args::{Format, Global, LabList};
use crate::cli::{exit, render};
use ktcw_engine::OpError;
use ktcw_lab::format::Lab;
use ktcw_lab::{catalogue, debrief, draw, lookup};
use serde_json::json;
use std::path::Path;

/// Lists all labs with their requirements and the user's progress, or prints the schema of a lab file.
pub(super) fn list(global: &Global, args: &LabList, labs: Option<&Path>) -> Result<u8, OpError> {
    if args.schema {
        render::print_pretty_json(&catalogue::schema())?;
        return Ok(exit::OK);
    }
    let labs: Vec<Lab> = lookup::all(labs)?.into_iter().map(|entry| entry.lab).collect();
    let (lab_records, plan) = lookup::known(&global.env()?)?;
    let lacking = |lab: &Lab| draw::lacking(lab, plan.as_ref()?);
    let is_open = |lab: &Lab| lab_records.open.as_ref().is_some_and(|open| !open.is_blind() && open.lab.name == lab.name);
    if global.format == Format::Json {
        let rows = labs.iter().map(|lab| {
            json!({
                "name": lab.name, "title": lab.title, "topic": lab.topic, "level": lab.level, "minutes": lab.minutes,
                "needs": lab.needs, "lacking": lacking(lab), "done": lab_records.done.get(&lab.name), "open": is_open(lab),
            })
        });
        render::print_pretty_json(&rows.collect::<Vec<_>>())?;
        return Ok(exit::OK);
    }
    let mut table = render::table(["lab", "title", "topic", "level", "min", "members", "workers", "progress"]);
    for lab in &labs {
        let progress = match (lab_records.done.get(&lab.name), lacking(lab)) {
            (Some(done), _) if !is_open(lab) => debrief::summary(done),
            (_, Some(missing)) => format!("needs {missing}"),
            _ if is_open(lab) => "open".to_owned(),
            _ => String::new(),
        };
        table.add_row([
            lab.name.clone(),
            lab.title.clone(),
            lab.topic.map(|topic| topic.to_string()).unwrap_or_default(),
            lab.level.to_string(),
            lab.minutes.to_string(),
            lab.needs.members.to_string(),
            lab.needs.workers.to_string(),
            progress,
        ]);
    }
    render::print_line(&table.to_string());
    Ok(exit::OK)
}
