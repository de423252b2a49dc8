//! `lab list`.

use crate::cli::args::{Format, Global, LabList};
use crate::cli::{exit, render};
use ktcw_engine::OpError;
use ktcw_engine::records::lab::{Done, Open, Progress};
use ktcw_lab::format::Lab;
use ktcw_lab::needs::{self, Lack};
use ktcw_lab::sections::{self, Section};
use ktcw_lab::{catalogue, debrief, lookup};
use serde_json::{Value, json};
use std::path::Path;

/// A lab, and where the learner stands with it.
struct Row<'a> {
    lab: &'a Lab,
    /// There is none for incidents during a blind one, whose alert would lead from the title to the name.
    title: Option<&'a str>,
    done: Option<&'a Done>,
    lack: Option<Lack>,
    is_open: bool,
}

/// Lists all labs with their requirements and the user's progress, or prints the schema of a lab file.
pub(super) fn list(global: &Global, args: &LabList, labs: Option<&Path>) -> Result<u8, OpError> {
    if args.schema {
        render::print_pretty_json(&catalogue::schema())?;
        return Ok(exit::OK);
    }
    let env = global.env()?;
    let entries = lookup::all(labs)?;
    let (lab_records, plan) = lookup::known(&env)?;
    let progress = Progress::of(&env.state_dir, &env.cluster)?;
    let is_blind = lab_records.open.as_ref().is_some_and(Open::is_blind);
    let open = lab_records.open.filter(|open| !open.is_blind()).map(|open| open.lab.name);
    let rows = entries.iter().map(|entry| Row {
        lab: &entry.lab,
        title: (!is_blind || entry.lab.is_lesson()).then_some(&entry.lab.title),
        done: progress.0.get(&entry.lab.name),
        lack: plan.as_ref().and_then(|plan| needs::lacking(&entry.lab, plan)),
        is_open: open.as_ref() == Some(&entry.lab.name),
    });
    match global.format {
        Format::Json => render::print_pretty_json(&rows.map(|row| row.json()).collect::<Vec<_>>())?,
        Format::Text => render::print(&text(rows.collect())),
    }
    Ok(exit::OK)
}

fn text(mut rows: Vec<Row<'_>>) -> String {
    let name_width = rows.iter().map(|row| row.lab.name.len()).max().unwrap_or(0);
    rows.sort_by_key(|row| sections::place(row.lab));
    let mut text = String::new();
    for rows in rows.chunk_by(|one, next| Section::of(one.lab) == Section::of(next.lab)) {
        let solved = rows.iter().filter(|row| row.done.is_some_and(|done| done.solved)).count();
        text += &format!("{}: {solved} of {} solved\n", Section::of(rows[0].lab), rows.len());
        for row in rows {
            let Lab { name, level, minutes, .. } = row.lab;
            let title = row.title.unwrap_or("(hidden during an incident)");
            text += &format!("  {name:name_width$}  {:12}  {minutes:3} min  {title}\n", level.to_string());
            text.extend(row.standing().map(|standing| format!("    └ {standing}\n")));
        }
        text.push('\n');
    }
    text + "ktcw-vm lab next leads through the course, and then through the incidents from easy to hard\n"
}

impl Row<'_> {
    fn standing(&self) -> Option<String> {
        match (self.done, &self.lack) {
            _ if self.is_open => Some("open".to_owned()),
            (Some(done), _) => Some(debrief::summary(done)),
            (None, Some(Lack { what, command: Some(command) })) => Some(format!("needs {what}: {command}")),
            (None, Some(Lack { what, command: None })) => Some(format!("needs {what}")),
            (None, None) => None,
        }
    }

    fn json(&self) -> Value {
        let Row { lab, title, done, lack, is_open } = self;
        json!({
            "name": lab.name, "title": title, "topic": lab.topic, "level": lab.level, "minutes": lab.minutes,
            "is_lesson": lab.is_lesson(), "needs": lab.needs, "lacking": lack.as_ref().map(|lack| &lack.what),
            "provided_by": lack.as_ref().and_then(|lack| lack.command.as_ref()), "done": done, "open": is_open,
        })
    }
}
