//! `ktcw-vm snapshot list`: a tree of snapshots, then etcd-only snapshots, then unreadable ones.

use crate::cli::args::{Format, Global, Output};
use crate::cli::{exit, render};
use jiff::Timestamp;
use ktcw_commands::state::snapshot::list::{self, Listing};
use ktcw_engine::records::snapshot::{Name, State, tree};
use ktcw_engine::snapshot::lookup::{seconds_since, shown_age};
use ktcw_engine::{Env, OpError};
use serde_json::{Value, json};

pub(crate) async fn list(global: &Global, env: &Env, output: &Output) -> Result<u8, OpError> {
    let listing = list::list(env).await?;
    let now = Timestamp::now();
    if output.output.unwrap_or(global.format) == Format::Json {
        render::print_pretty_json(&json_rows(&listing, now))?;
    } else if listing.records.is_empty() && listing.unreadable.is_empty() && listing.etcd_snapshots.is_empty() {
        render::print_line(&format!("no snapshots of cluster {}", env.cluster));
    } else {
        render::print_line(&table(&listing, now).to_string());
    }
    Ok(exit::OK)
}

fn json_rows(listing: &Listing, now: Timestamp) -> Vec<Value> {
    let mut rows = Vec::new();
    for (depth, record) in tree(&listing.records) {
        rows.push(json!({
            "snapshot": record, "depth": depth, "current": is_current(listing, &record.name),
            "age_s": seconds_since(now, record.taken), "obstacle": listing.obstacles.get(&record.name),
        }));
    }
    for snapshot in &listing.etcd_snapshots {
        rows.push(json!({ "etcd_snapshot": snapshot, "age_s": seconds_since(now, snapshot.taken) }));
    }
    for (name, problem) in &listing.unreadable {
        rows.push(json!({ "name": name, "problem": problem }));
    }
    rows
}

/// One row for each snapshot. A snapshot of the VMs is indented below the one that it descends from.
fn table(listing: &Listing, now: Timestamp) -> comfy_table::Table {
    let mut table = render::table(["snapshot", "age", "MiB", "note"]);
    for (depth, record) in tree(&listing.records) {
        let branch = if depth == 0 { String::new() } else { format!("{}└ ", "  ".repeat(depth - 1)) };
        let mark = if is_current(listing, &record.name) { " (current)" } else { "" };
        let note = if record.state == State::Complete {
            let notes: Vec<&str> = record.note.iter().chain(listing.obstacles.get(&record.name)).map(String::as_str).collect();
            notes.join("; ")
        } else {
            "incomplete; the next save or delete removes it".to_owned()
        };
        let age = shown_age(seconds_since(now, record.taken));
        table.add_row([format!("{branch}{}{mark}", record.name), age, (record.bytes >> 20).to_string(), note]);
    }
    for snapshot in &listing.etcd_snapshots {
        let note = format!("etcd only, revision {}; {}", snapshot.revision, snapshot.note.as_deref().unwrap_or_default());
        let note = note.trim_end_matches("; ").to_owned();
        let age = shown_age(seconds_since(now, snapshot.taken));
        table.add_row([snapshot.name.to_string(), age, (snapshot.bytes >> 20).to_string(), note]);
    }
    for (name, problem) in &listing.unreadable {
        table.add_row([name.as_str(), "?", "?", problem.as_str()]);
    }
    table
}

fn is_current(listing: &Listing, name: &Name) -> bool {
    listing.current.as_deref() == Some(name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_have_a_readable_unit() {
        let shown = [0, 119, 120, 7199, 7200, 172_799, 172_800].map(shown_age);
        insta::assert_snapshot!(shown.join("\n"));
    }
}
