//! Draws the state of a cluster into a buffer. It fits a terminal of 80 × 24; a larger one shows more events.

use ktcw_commands::inspect::top::state::{MemberRole, Node, NodeHealth, Reading, State, VmReading};
use ktcw_model::host::DomainState;
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Table, Widget, Wrap};

/// An etcd member that lags by more raft entries is highlighted.
const NOTABLE_LAG: u64 = 100;

const HEADER: [&str; 9] = ["node", "VM", "etcd", "term", "index", "lag", "MiB", "API", "units"];
const WIDTHS: [u16; 9] = [13, 8, 9, 4, 8, 5, 4, 8, 13];

/// The height at which all nodes are shown.
pub(crate) fn full_height(state: &State) -> u16 {
    // The other lines are for the heading, the table's header, the lease holders and the active faults.
    u16::try_from(state.nodes.len()).unwrap_or(u16::MAX).saturating_add(heading_height(state) + 6)
}

/// A problem of etcd is too long for one line.
fn heading_height(state: &State) -> u16 {
    if state.etcd_problems.is_empty() { 3 } else { 4 }
}

/// Draws the state. If not all nodes fit, unhealthy ones come first, and the last row summarizes the rest.
pub(crate) fn frame(state: &State, width: u16, height: u16) -> Buffer {
    let area = Rect::new(0, 0, width, height);
    let mut buffer = Buffer::empty(area);
    let rows = u16::try_from(state.nodes.len()).unwrap_or(u16::MAX).saturating_add(1);
    let [title, table, held, faults, shop, events] = Layout::vertical([
        Constraint::Length(heading_height(state)),
        Constraint::Max(rows),
        Constraint::Length(3),
        Constraint::Length(u16::from(!state.open.is_empty())),
        Constraint::Length(u16::from(state.shop.is_some())),
        Constraint::Min(0),
    ])
    .areas(area);
    heading(state).render(title, &mut buffer);
    let (shown, summary) = select_nodes(state, usize::from(table.height.saturating_sub(1)));
    let [table, more] = Layout::vertical([Constraint::Min(0), Constraint::Length(u16::from(summary.is_some()))]).areas(table);
    members(state, &shown).render(table, &mut buffer);
    Paragraph::new(summary.unwrap_or_default()).render(more, &mut buffer);
    holders(state).render(held, &mut buffer);
    Paragraph::new(Line::styled(format!("active faults: {}", state.open.join(", ")), bad())).render(faults, &mut buffer);
    Paragraph::new(state.shop.clone().unwrap_or_default()).render(shop, &mut buffer);
    recent_events(state, usize::from(events.height)).render(events, &mut buffer);
    buffer
}

/// The last line of the screen.
pub(crate) fn footer(width: u16) -> Buffer {
    let mut buffer = Buffer::empty(Rect::new(0, 0, width, 1));
    Paragraph::new(Line::styled("q: quit", Style::new().add_modifier(Modifier::DIM))).render(buffer.area, &mut buffer);
    buffer
}

/// The buffer as plain text, without colours and trailing spaces.
pub(crate) fn plain(buffer: &Buffer) -> String {
    let area = buffer.area;
    let line = |y: u16| {
        let cells = (area.left()..area.right()).filter_map(|x| buffer.cell((x, y)));
        cells.map(ratatui::buffer::Cell::symbol).collect::<String>().trim_end().to_owned()
    };
    let lines: Vec<String> = (area.top()..area.bottom()).map(line).collect();
    format!("{}\n", lines.join("\n").trim_end())
}

fn good() -> Style {
    Style::new().fg(Color::Green)
}
fn bad() -> Style {
    Style::new().fg(Color::Red)
}
fn caution() -> Style {
    Style::new().fg(Color::Yellow)
}

fn heading(state: &State) -> Paragraph<'static> {
    let running = state.nodes.iter().filter(|node| node.runs()).count();
    let title = Line::from(vec![
        Span::styled(state.cluster.clone(), Style::new().add_modifier(Modifier::BOLD)),
        Span::raw(format!("  https://{}:6443  ", state.vip)),
        Span::styled(
            format!("{running} of {} VMs running", state.nodes.len()),
            if running == state.nodes.len() { good() } else { bad() },
        ),
        Span::raw(format!("  {}", state.at.strftime("%H:%M:%S UTC"))),
    ]);
    let low = state.nodes.iter().filter(|node| node.memory.is_some_and(|memory| memory.is_low()));
    let low: Vec<&str> = low.map(|node| node.name.as_str()).collect();
    let warning = match state.etcd_problems.first() {
        Some(problem) => Line::styled(format!("etcd: {problem}"), bad()),
        None if low.is_empty() => Line::default(),
        None => Line::styled(format!("low on memory: {}", low.join(", ")), caution()),
    };
    let quorum = match &state.quorum {
        Some(headline) => Line::styled(headline.to_string(), if headline.is_held() { good() } else { bad() }),
        None => Line::raw("quorum: not known yet"),
    };
    let heading = Paragraph::new(vec![quorum, title, warning]);
    if state.etcd_problems.is_empty() { heading } else { heading.wrap(Wrap { trim: false }) }
}

/// The nodes for a table of `max_rows` rows, and a summary of the rest if not all fit. If they fit, their order does not change.
fn select_nodes(state: &State, max_rows: usize) -> (Vec<&Node>, Option<Line<'static>>) {
    let mut nodes: Vec<&Node> = state.nodes.iter().collect();
    if nodes.len() <= max_rows || max_rows == 0 {
        nodes.truncate(max_rows);
        return (nodes, None);
    }
    nodes.sort_by_key(|node| node.health());
    let rest = nodes.split_off(max_rows - 1);
    let count = |health| rest.iter().filter(|node| node.health() == health).count();
    let unhealthy = count(NodeHealth::Unhealthy);
    let unknown = count(NodeHealth::Unknown);
    let parts = [(unhealthy, "unhealthy"), (unknown, "unknown")].into_iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = parts.map(|(count, label)| format!("{count} {label}")).collect();
    let (label, style) = match (unhealthy, unknown) {
        (0, 0) => ("all healthy".to_owned(), Style::new()),
        (0, _) => (parts.join(", "), caution()),
        _ => (parts.join(", "), bad()),
    };
    let line = Line::styled(format!("… and {} more, {label}", rest.len()), style);
    (nodes, Some(line))
}

fn members(state: &State, nodes: &[&Node]) -> Table<'static> {
    let rows: Vec<Row<'static>> = nodes.iter().map(|node| row(state, node)).collect();
    let header = Row::new(HEADER.map(Cell::from)).style(Style::new().add_modifier(Modifier::UNDERLINED));
    Table::new(rows, WIDTHS.map(Constraint::Length)).header(header).column_spacing(1)
}

/// The cells of one node, in the order of `HEADER`.
fn row(state: &State, node: &Node) -> Row<'static> {
    let etcd = node.etcd.value();
    let (role, role_style) = match node.role() {
        None => ("", Style::new()),
        Some(MemberRole::NotPolled) => ("-", Style::new()),
        Some(MemberRole::Silent) => ("silent", bad()),
        Some(MemberRole::Foreign) => ("foreign", bad()),
        Some(MemberRole::Learner) => ("learner", caution()),
        Some(MemberRole::Leader) => ("LEADER", good().add_modifier(Modifier::BOLD)),
        Some(MemberRole::Follower) => ("follower", Style::new()),
        Some(MemberRole::Leaderless) => ("no leader", bad()),
    };
    let lag = state.lag(node);
    let (api, api_style) = api(node);
    let (units, units_style) = units(node);
    let vm = match node.vm {
        // The column has no room for the reason of the pause.
        VmReading::State(DomainState::PausedIoError) => VmReading::State(DomainState::Paused),
        vm => vm,
    };
    Row::new(vec![
        Cell::from(node.name.clone()),
        cell(vm.to_string(), if node.runs() { Style::new() } else { bad() }),
        cell(role, role_style),
        Cell::from(number(etcd.map(|etcd| etcd.term))),
        Cell::from(number(etcd.map(|etcd| etcd.index))),
        cell(number(lag), if lag.is_some_and(|lag| lag > NOTABLE_LAG) { caution() } else { Style::new() }),
        Cell::from(number(etcd.map(|etcd| etcd.db_bytes >> 20))),
        cell(api, api_style),
        cell(units, units_style),
    ])
}

/// The text for a number that may be unknown.
fn number(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

fn cell(text: impl Into<String>, style: Style) -> Cell<'static> {
    let text: String = text.into();
    Cell::from(text).style(style)
}

/// The cell of the column API: how the node's API server answers or, on a node without one, whether the Node is Ready.
fn api(node: &Node) -> (String, Style) {
    match (&node.api, &node.ready) {
        _ if !node.runs() && node.vm != VmReading::NoAnswer => (String::new(), Style::new()),
        (Reading::Value(Ok(ms)), _) => (format!("{ms} ms"), good()),
        (Reading::Value(Err(_)), _) => ("refuses".to_owned(), bad()),
        (Reading::NoAnswer, _) => ("silent".to_owned(), bad()),
        (_, Reading::Value(true)) => ("Ready".to_owned(), good()),
        (_, Reading::Value(false)) => ("notReady".to_owned(), bad()),
        (_, Reading::NoAnswer) => ("?".to_owned(), caution()),
        _ => (String::new(), Style::new()),
    }
}

fn units(node: &Node) -> (String, Style) {
    match &node.units {
        Reading::NotPolled => (String::new(), Style::new()),
        Reading::NoAnswer => ("no SSH".to_owned(), bad()),
        Reading::Value(units) => {
            let inactive: Vec<&str> =
                units.iter().filter(|(_, state)| *state != "active").map(|(unit, _)| unit.as_str()).collect();
            match inactive.as_slice() {
                [] => (format!("{} active", units.len()), Style::new()),
                [one] => (format!("✗ {}", short_name(one)), bad()),
                more => (format!("✗ {} units", more.len()), bad()),
            }
        }
    }
}

/// A unit name that fits the column: "apiserver" for "kube-apiserver.service".
fn short_name(unit: &str) -> &str {
    match unit.split('.').next().unwrap_or(unit).trim_start_matches("kube-") {
        "controller-manager" => "ctrl-mgr",
        name => name,
    }
}

/// The lines that say who holds the virtual IP and the leases.
fn holders(state: &State) -> Paragraph<'static> {
    let leases = state.leases.iter().map(|(lease, holder)| {
        let short = lease.trim_start_matches("kube-");
        format!("{short}: {}", holder.as_deref().unwrap_or("none"))
    });
    let leases: Vec<String> = leases.collect();
    let address = match state.vip_holder() {
        Some(holder) => holder,
        None if state.vip_is_known() => "none",
        None => "unknown",
    };
    Paragraph::new(vec![Line::raw(""), Line::raw(format!("VIP holder: {address}")), Line::raw(leases.join("   "))])
}

/// The most recent events that fit, newest last.
fn recent_events(state: &State, max_rows: usize) -> Paragraph<'static> {
    let max_rows = max_rows.saturating_sub(1);
    let from = state.events.len().saturating_sub(max_rows);
    let mut lines = vec![Line::raw("")];
    lines.extend(state.events.iter().skip(from).map(|(at, text)| {
        Line::from(vec![
            Span::styled(format!("{}  ", at.strftime("%H:%M:%S")), Style::new().add_modifier(Modifier::DIM)),
            Span::raw(text.clone()),
        ])
    }));
    Paragraph::new(lines)
}

#[cfg(test)]
mod tests;
