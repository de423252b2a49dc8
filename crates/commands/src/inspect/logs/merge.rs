//! Merges the journals of several nodes for `logs -f`. Each line is held for a short time, in case an older one of another node arrives.

use crate::inspect::logs::entry::{Line, failed, parse};
use ktcw_adapters::ssh::{Exit, GuestError};
use ktcw_model::cluster_time::{Instant, sleep_until};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, DuplexStream, duplex};
use tokio::sync::mpsc;

/// How long a line is held.
const WINDOW: Duration = Duration::from_millis(300);

/// How long the first lines are held while other nodes are still connecting.
const STARTUP_WINDOW: Duration = Duration::from_secs(2);

/// The maximum memory for held lines. If it is exceeded, all of them are printed at once.
const MAX_BUFFERED_BYTES: usize = 32 << 20;

/// The maximum length of a line in bytes. journalctl omits fields of more than 4 KiB, so its lines are shorter.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// The maximum bytes of standard error that are kept.
const MAX_STDERR_BYTES: usize = 4 << 10;

/// An event from a node's reader.
#[derive(Debug)]
pub(crate) enum ReaderEvent {
    Line(Line),
    /// A message for the user.
    Note(String),
    /// The journal ended, with the reason if that was an error.
    Ended(NodeName, Result<(), String>),
}

/// Why reading the journals ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The reader closed the pipe, for example `grep -m1`. Not an error.
    OutputClosed,
    /// The user pressed Ctrl-C.
    Stopped,
    /// All journals ended without an error. When following, one without an error is enough.
    Finished,
    /// A journal could not be read. When following: all of them ended with an error.
    Failed,
}

/// Reads one node's journal until it ends. `command` runs journalctl with these streams as standard output and error.
pub(crate) async fn reader<F>(
    node: NodeName,
    command: impl FnOnce(DuplexStream, DuplexStream) -> F,
    to: mpsc::Sender<ReaderEvent>,
) where
    F: Future<Output = Result<Exit, GuestError>>,
{
    let (out, stdout) = duplex(64 << 10);
    let (err, stderr) = duplex(4 << 10);
    let (ended, (), message) = tokio::join!(command(stdout, stderr), lines(&node, out, &to), read_stderr(err));
    let how = match ended {
        Ok(Exit::Code(0)) => Ok(()),
        Ok(other) => Err(failed(&node, other, &message)),
        Err(error) => Err(error.to_string()),
    };
    let _ = to.send(ReaderEvent::Ended(node, how)).await;
}

/// Sends the entries of a journal. Omits lines that are too long, and reports that once.
async fn lines(node: &NodeName, from: DuplexStream, to: &mpsc::Sender<ReaderEvent>) {
    let mut from = BufReader::new(from);
    let mut piece = Vec::new();
    let mut is_within_long_line = false;
    let mut has_reported_long_line = false;
    while let Ok(1..) = AsyncReadExt::take(&mut from, MAX_LINE_BYTES).read_until(b'\n', &mut piece).await {
        // A full piece without a line end is followed by more of the same line.
        let line_continues = piece.last() != Some(&b'\n') && piece.len() as u64 == MAX_LINE_BYTES;
        let event = if is_within_long_line {
            None
        } else if !line_continues {
            parse(node, &String::from_utf8_lossy(&piece)).map(ReaderEvent::Line)
        } else if has_reported_long_line {
            None
        } else {
            has_reported_long_line = true;
            Some(ReaderEvent::Note(format!("{node}: omitted a line of more than {} KiB", MAX_LINE_BYTES >> 10)))
        };
        is_within_long_line = line_continues;
        piece.clear();
        if let Some(event) = event
            && to.send(event).await.is_err()
        {
            return;
        }
    }
}

/// The beginning of standard error, on one line. Reads and drops the rest.
async fn read_stderr(mut from: impl AsyncRead + Unpin) -> String {
    let mut kept = Vec::new();
    let mut buffer = [0; 1 << 10];
    while let Ok(n @ 1..) = from.read(&mut buffer).await {
        let room = MAX_STDERR_BYTES.saturating_sub(kept.len());
        kept.extend_from_slice(&buffer[..n.min(room)]);
    }
    one_line(&String::from_utf8_lossy(&kept))
}

/// Prints lines in order of time until every reader of `nodes` has ended, `stop` completes, or `print` returns false. `on_note` gets
/// messages for the user.
pub(crate) async fn merge(
    nodes: &[NodeName],
    mut reading: mpsc::Receiver<ReaderEvent>,
    stop: impl Future<Output = ()>,
    mut print: impl FnMut(&Line) -> bool,
    mut on_note: impl FnMut(&str),
) -> End {
    let mut stop = pin!(stop);
    let mut held = ReorderBuffer { lines: Vec::new(), bytes: 0, awaited: nodes.iter().cloned().collect(), begun: false };
    let mut any_succeeded = false;
    let end = loop {
        let due = held.due();
        let ready = tokio::select! {
            biased;
            () = &mut stop => break End::Stopped,
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => held.take_due(Instant::now()),
            next = reading.recv() => match next {
                None => break if any_succeeded { End::Finished } else { End::Failed },
                Some(ReaderEvent::Line(line)) => held.hold(line, Instant::now()),
                Some(ReaderEvent::Note(text)) => {
                    on_note(&text);
                    Vec::new()
                }
                Some(ReaderEvent::Ended(node, how)) => {
                    held.awaited.remove(&node);
                    match how {
                        Ok(()) => any_succeeded = true,
                        Err(why) => on_note(&why),
                    }
                    Vec::new()
                }
            },
        };
        if !ready.iter().all(&mut print) {
            return End::OutputClosed;
        }
    };
    if held.take_all().iter().all(&mut print) { end } else { End::OutputClosed }
}

/// Lines that are held in case older ones arrive.
struct ReorderBuffer {
    /// Lines with their time of arrival, in order of arrival.
    lines: Vec<(Instant, Line)>,
    bytes: usize,
    /// Nodes that have neither sent a line nor ended.
    awaited: BTreeSet<NodeName>,
    /// Whether lines have been printed.
    begun: bool,
}

impl ReorderBuffer {
    /// When to print the next lines. At first every node sends many old lines, so this waits for all nodes, up to `STARTUP_WINDOW`.
    fn due(&self) -> Option<Instant> {
        let (first_arrival, _) = *self.lines.first()?;
        let (last_arrival, _) = *self.lines.last()?;
        Some(if self.begun {
            first_arrival + WINDOW
        } else if self.awaited.is_empty() {
            (last_arrival + WINDOW).min(first_arrival + STARTUP_WINDOW)
        } else {
            first_arrival + STARTUP_WINDOW
        })
    }

    /// Holds one more line. Returns all lines if they need too much memory.
    fn hold(&mut self, line: Line, now: Instant) -> Vec<Line> {
        self.awaited.remove(&line.node);
        self.bytes += line.bytes();
        self.lines.push((now, line));
        if self.bytes > MAX_BUFFERED_BYTES { self.take_all() } else { Vec::new() }
    }

    /// Removes lines that have been held long enough, and all older ones.
    fn take_due(&mut self, now: Instant) -> Vec<Line> {
        let long_enough = self.lines.iter().filter(|(came, _)| *came + WINDOW <= now);
        let Some(until) = long_enough.map(|(_, line)| (line.at, line.node.clone())).max() else { return Vec::new() };
        let (due, rest): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.lines).into_iter().partition(|(_, line)| (line.at, &line.node) <= (until.0, &until.1));
        self.lines = rest;
        self.release_sorted(due)
    }

    fn take_all(&mut self) -> Vec<Line> {
        let all = std::mem::take(&mut self.lines);
        self.release_sorted(all)
    }

    /// Sorts by time. Lines of one node with the same time keep their order.
    fn release_sorted(&mut self, lines: Vec<(Instant, Line)>) -> Vec<Line> {
        self.begun |= !lines.is_empty();
        let mut lines: Vec<Line> = lines.into_iter().map(|(_, line)| line).collect();
        self.bytes -= lines.iter().map(Line::bytes).sum::<usize>();
        lines.sort_by(|a, b| (a.at, &a.node).cmp(&(b.at, &b.node)));
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    const HOUR: Duration = Duration::from_secs(3600);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn entries(times: impl IntoIterator<Item = u64>) -> String {
        let entry =
            |at: u64| format!("{{\"__REALTIME_TIMESTAMP\":\"{at}\",\"_SYSTEMD_UNIT\":\"etcd.service\",\"MESSAGE\":\"m{at}\"}}\n");
        times.into_iter().map(entry).collect()
    }

    /// What a node sends after each pause. Then it is silent for an hour.
    type Script = Vec<(Duration, String)>;

    /// Follows journals that end without an error. Returns the printed lines with their time, and the messages.
    async fn followed(nodes: Vec<Script>) -> (Vec<(Duration, u64)>, Vec<String>) {
        let names: Vec<NodeName> = (0..).map(NodeName::controller).take(nodes.len()).collect();
        let (sender, reading) = mpsc::channel(256);
        for (name, script) in names.iter().zip(nodes) {
            let command = |mut out: DuplexStream, _: DuplexStream| async move {
                for (pause, text) in script {
                    tokio::time::sleep(pause).await;
                    out.write_all(text.as_bytes()).await.expect("it is read");
                }
                tokio::time::sleep(HOUR).await;
                Ok(Exit::Code(0))
            };
            tokio::spawn(reader(name.clone(), command, sender.clone()));
        }
        drop(sender);
        let begin = Instant::now();
        let mut came = Vec::new();
        let mut message = Vec::new();
        let print = |line: &Line| {
            came.push((begin.elapsed(), line.at));
            true
        };
        let end = merge(&names, reading, std::future::pending(), print, |text| message.push(text.to_owned())).await;
        assert_eq!(end, End::Finished);
        (came, message)
    }

    fn times(came: &[(Duration, u64)]) -> Vec<u64> {
        came.iter().map(|(_, at)| *at).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn old_lines_are_sorted_whichever_node_connects_first() {
        // Two hundred lines each, in turn; connections are made one after the other.
        let backlog = |node: u64| entries((0..200).map(move |i| 3 * i + node));
        let nodes = (0..3).map(|node| vec![(ms(500 * node), backlog(node))]).collect();
        let (came, message) = followed(nodes).await;
        assert_eq!(times(&came), (0..600).collect::<Vec<u64>>());
        assert!(came.iter().all(|(when, _)| *when < ms(1400)), "held no longer than it takes: {:?}", came.last());
        assert_eq!(message, [""; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_node_is_waited_for() {
        let slowly = (0..10).map(|i| (ms(100), entries([2 * i + 1]))).collect();
        let nodes = vec![vec![(ms(0), entries((0..10).map(|i| 2 * i)))], slowly];
        assert_eq!(times(&followed(nodes).await.0), (0..20).collect::<Vec<u64>>());
    }

    #[tokio::test(start_paused = true)]
    async fn lines_are_still_sorted_after_a_long_silence() {
        let first = vec![(ms(0), entries([1])), (ms(60_000), entries([20])), (ms(200), entries([40]))];
        let second = vec![(ms(0), entries([2])), (ms(60_100), entries([10])), (ms(200), entries([30]))];
        let (came, _) = followed(vec![first, second]).await;
        assert_eq!(times(&came), [1, 2, 10, 20, 30, 40]);
        for ((when, at), written) in came[2..].iter().zip([60_100, 60_000, 60_300, 60_200]) {
            assert!(*when <= ms(written) + WINDOW + ms(10), "{at} after {when:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_delays_the_others_only_once() {
        let nodes = vec![vec![(ms(5000), entries([3, 4]))], vec![(ms(5100), entries([1, 2])), (ms(9900), entries([5]))], vec![]];
        let (came, _) = followed(nodes).await;
        assert_eq!(times(&came), [1, 2, 3, 4, 5]);
        assert!(came[3].0 >= ms(5000) + STARTUP_WINDOW && came[3].0 <= ms(5010) + STARTUP_WINDOW, "{came:?}");
        assert!(came[4].0 <= ms(15_010) + WINDOW, "once is enough: {came:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn lines_that_are_too_long_are_omitted_with_one_message() {
        let long = |n: usize| "x".repeat(n << 20) + "\n";
        let text = [long(1), entries([1]), long(3), entries([2]), "garbage\n".to_owned(), entries([3])].concat();
        // The last line of a journal needs no trailing newline.
        let (came, message) = followed(vec![vec![(ms(0), text.trim_end().to_owned())]]).await;
        assert_eq!(times(&came), [1, 2, 3]);
        insta::assert_snapshot!(message.join("\n"));
    }

    /// Follows commands with this output, standard error and exit. Returns the result, the printed lines and the messages.
    async fn ended(nodes: Vec<(String, String, Result<Exit, GuestError>)>) -> (End, Vec<u64>, Vec<String>) {
        let names: Vec<NodeName> = (0..).map(NodeName::controller).take(nodes.len()).collect();
        let (sender, reading) = mpsc::channel(256);
        for (name, (text, says, how)) in names.iter().zip(nodes) {
            let command = |mut out: DuplexStream, mut err: DuplexStream| async move {
                out.write_all(text.as_bytes()).await.expect("it is read");
                err.write_all(says.as_bytes()).await.expect("it is read");
                how
            };
            tokio::spawn(reader(name.clone(), command, sender.clone()));
        }
        drop(sender);
        let mut came = Vec::new();
        let mut message = Vec::new();
        let print = |line: &Line| {
            came.push(line.at);
            true
        };
        let end = merge(&names, reading, std::future::pending(), print, |text| message.push(text.to_owned())).await;
        message.sort();
        (end, came, message)
    }

    #[tokio::test(start_paused = true)]
    async fn following_fails_only_if_every_journal_fails() {
        let text = |text: &str| text.to_owned();
        let refused = || {
            let node = NodeName::controller(1);
            let addr = text("192.0.2.1:22");
            Err(GuestError::Connect { node, addr, reason: text("Connection refused") })
        };
        let long = format!("Failed to parse timestamp: nonsense\n{}", "x".repeat(1 << 20));
        let nodes =
            vec![(text(""), long, Ok(Exit::Code(1))), (text(""), text(""), refused()), (text(""), text(""), Ok(Exit::Lost))];
        let (end, came, message) = ended(nodes).await;
        assert_eq!((end, came), (End::Failed, vec![]));
        assert!(
            message[0].starts_with("controller-0") && message[0].contains("Failed to parse timestamp: nonsense x"),
            "{message:?}"
        );
        assert!(message[0].len() < 400, "{message:?}");
        insta::assert_snapshot!(message[1..].join("\n"));
        let unreachable = message[1].clone();

        // If one journal was read to its end, failures of the others are only reported.
        let nodes = vec![(entries([7]), text(""), Ok(Exit::Code(0))), (text(""), text(""), refused())];
        let (end, came, message) = ended(nodes).await;
        assert_eq!((end, came, message), (End::Finished, vec![7], vec![unreachable]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_prints_held_lines_and_a_closed_pipe_ends_printing() {
        let names = [NodeName::controller(0), NodeName::controller(1)];
        let (sender, reading) = mpsc::channel(256);
        for at in [3, 1, 2] {
            let line = parse(&names[0], &entries([at])).expect("an entry");
            sender.send(ReaderEvent::Line(line)).await.expect("room");
        }
        let mut came = Vec::new();
        let print = |line: &Line| {
            came.push(line.at);
            true
        };
        let end = merge(&names, reading, tokio::time::sleep(ms(100)), print, |_| {}).await;
        assert_eq!((end, came), (End::Stopped, vec![1, 2, 3]));

        let (sender, reading) = mpsc::channel(256);
        for at in [1, 2] {
            let line = parse(&names[0], &entries([at])).expect("an entry");
            sender.send(ReaderEvent::Line(line)).await.expect("room");
        }
        let mut asked = 0;
        let print = |_: &Line| {
            asked += 1;
            false
        };
        let end = merge(&names, reading, std::future::pending(), print, |_| {}).await;
        assert_eq!((end, asked), (End::OutputClosed, 1));
    }

    #[test]
    fn all_lines_are_printed_if_they_need_too_much_memory() {
        let mut held =
            ReorderBuffer { lines: Vec::new(), bytes: 0, awaited: BTreeSet::from([NodeName::worker(0)]), begun: false };
        let line = |at| Line { at, node: NodeName::controller(0), unit: "etcd".to_owned(), text: "x".repeat(15 << 20) };
        let now = Instant::now();
        assert_eq!(held.hold(line(3), now), []);
        assert_eq!(held.hold(line(2), now), []);
        let handed: Vec<u64> = held.hold(line(1), now).iter().map(|line| line.at).collect();
        assert_eq!((handed, held.bytes, held.due()), (vec![1, 2, 3], 0, None));
    }
}
