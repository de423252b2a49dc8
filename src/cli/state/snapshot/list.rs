//! `ktcw-vm snapshot list`: a tree of snapshots, then etcd-only snapshots, then unreadable ones.

use crate::cli::args::{Format, Global, Output};
use crate::cli::{exit, render};
use jiff::Timestamp;
use ktcw_commands::state::snapshot::list::{self, Listing};
use ktcw_engine::records::snapshot::{SnapshotRecord, State, tree};
use ktcw_engine::{Env, OpError};
use serde_json::json;

pub(crate) async fn list(global: &Global, env: &Env, output: &Output) -> Result<u8, OpError> {
    let Listing { records, stores, current, obstacles, unreadable } = list::list(env).await?;
    let is_current = |record: &SnapshotRecord| current.as_deref() == Some(record.name.as_str());
    let now = Timestamp::now();
    let age = |record: &SnapshotRecord| seconds_since(now, record.taken);
    if output.output.unwrap_or(global.format) == Format::Json {
        let rows: Vec<_> = tree(&records)
            .iter()
            .map(|(depth, record)| {
                let (current, obstacle) = (is_current(record), obstacles.get(&record.name));
                json!({ "snapshot": record, "depth": depth, "current": current, "age_s": age(record), "obstacle": obstacle })
            })
            .chain(stores.iter().map(|one| json!({ "etcd_snapshot": one, "age_s": seconds_since(now, one.taken) })))
            .chain(unreadable.iter().map(|(name, problem)| json!({ "name": name, "problem": problem })))
            .collect();
        render::print_line(&serde_json::to_string_pretty(&rows).map_err(OpError::failed)?);
        return Ok(exit::OK);
    }
    if records.is_empty() && unreadable.is_empty() && stores.is_empty() {
        render::print_line(&format!("no snapshots of cluster {}", env.cluster));
        return Ok(exit::OK);
    }
    let mut table = render::table(["snapshot", "age", "MiB", "note"]);
    for (depth, record) in tree(&records) {
        let branch = if depth == 0 { String::new() } else { format!("{}└ ", "  ".repeat(depth - 1)) };
        let mark = if is_current(record) { " (current)" } else { "" };
        let note = match record.state {
            State::Complete => {
                let notes: Vec<&str> = record.note.iter().chain(obstacles.get(&record.name)).map(String::as_str).collect();
                notes.join("; ")
            }
            _ => "incomplete; the next save or delete removes it".to_owned(),
        };
        table.add_row([format!("{branch}{}{mark}", record.name), shown_age(age(record)), (record.bytes >> 20).to_string(), note]);
    }
    for one in &stores {
        let note = format!("etcd only, revision {}; {}", one.revision, one.note.as_deref().unwrap_or_default());
        let note = note.trim_end_matches("; ").to_owned();
        let age = shown_age(seconds_since(now, one.taken));
        table.add_row([one.name.to_string(), age, (one.bytes >> 20).to_string(), note]);
    }
    for (name, problem) in unreadable {
        table.add_row([name, "?".to_owned(), "?".to_owned(), problem]);
    }
    render::print_line(&table.to_string());
    Ok(exit::OK)
}

fn seconds_since(now: Timestamp, then: Timestamp) -> i64 {
    now.as_second().saturating_sub(then.as_second()).max(0)
}

/// `40 s`, `12 min`, `5 h`, `3 days`
fn shown_age(seconds: i64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        7200..=172_799 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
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
