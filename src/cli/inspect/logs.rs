//! `ktcw-vm logs`.

use crate::cli::args::{Format, Global, Logs};
use crate::cli::{exit, render};
use ktcw_commands::inspect::logs::entry::Line;
use ktcw_commands::inspect::logs::merge::End;
use ktcw_commands::inspect::logs::{self, LogRequest};
use ktcw_engine::OpError;

pub(crate) async fn run(global: &Global, args: &Logs) -> Result<u8, OpError> {
    let Logs { what, other, follow, lines, since, elections } = args.clone();
    let request = LogRequest { what, other, lines, since, follow, elections };
    let print = |line: &Line| render::try_print(&format!("{}\n", format_line(line, global.format, elections)));
    Ok(match logs::read(&global.env()?, &request, print).await? {
        End::OutputClosed | End::Finished => exit::OK,
        End::Stopped => exit::INTERRUPTED,
        End::Failed => exit::FAILED,
    })
}

/// Formats a log line. Text has only the time of day, and JSON has the full timestamp. A sentence names its node itself.
fn format_line(line: &Line, format: Format, is_sentence: bool) -> String {
    let at = i64::try_from(line.at).ok().and_then(|at| jiff::Timestamp::from_microsecond(at).ok());
    if format == Format::Json {
        return serde_json::json!({ "at": at, "node": line.node, "unit": line.unit, "message": line.text }).to_string();
    }
    let at = at.map_or_else(|| "-".to_owned(), |at| at.strftime("%H:%M:%S%.3f").to_string());
    if is_sentence {
        return format!("{at} {}", line.text);
    }
    format!("{at} {:<13} {:<24} {}", line.node.to_string(), line.unit, line.text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::spec::NodeName;

    #[test]
    fn text_shows_the_time_of_day_and_json_shows_the_full_timestamp() {
        let node = NodeName::controller(1);
        let unit = "etcd".to_owned();
        let text = "ready".to_owned();
        let line = Line { at: 1_700_000_000_123_456, node, unit, text };
        assert_eq!(format_line(&line, Format::Text, false), "22:13:20.123 controller-1  etcd                     ready");
        let json = r#"{"at":"2023-11-14T22:13:20.123456Z","message":"ready","node":"controller-1","unit":"etcd"}"#;
        assert_eq!(format_line(&line, Format::Json, false), json);
    }
}
