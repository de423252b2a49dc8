//! The protocol, against scripted clients on virtual time.

use super::*;
use crate::fake::Absent;
use ktcw_fault::model::clock::Clock;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::history::application::ApplicationHistory;
use ktcw_judge::history::failure::Blame;
use ktcw_judge::history::writes::Findings;
use ktcw_judge::history::writes::Writes;
use std::sync::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};

/// Takes longer than `settle` to start, answers the first read, and then prints one entry of `answers` for each further request. It gets
/// one `add`, then the final read.
async fn talk_to(answers: &'static [&str]) -> Result<Writes, Failure> {
    let text = "name = 'db'\nfault = { type = 'kill-pod' }\ntarget = { pod = 'db-0' }\nhold = '1 s'\nclient = { command = 'client', settle = '1 s', count = 32 }";
    let drill = parse(text).expect("valid");
    let history = ApplicationHistory { attempts: vec![Vec::new()], ..Default::default() };
    let application = Arc::new(Absent);
    let show = Arc::new(|_: &str| ());
    let context =
        LoadContext { application, drill, timing: Timing::native(), clock: Clock::start(), show, history: Mutex::new(history) };
    let signals = Signals::default();
    let (ours, theirs) = tokio::io::duplex(4096);
    let stop_writing = signals.stop.clone();
    tokio::spawn(async move {
        sleep(Duration::from_secs(5)).await;
        let mut theirs = BufReader::new(theirs);
        for (nth, answer) in ["{\"id\": 0, \"result\": \"ok\", \"values\": []}\n"].iter().chain(answers).enumerate() {
            theirs.read_line(&mut String::new()).await.expect("a request");
            (nth == 1).then(|| stop_writing.cancel());
            theirs.write_all(answer.as_bytes()).await.expect("written");
        }
        sleep(Duration::from_secs(if answers.is_empty() { 0 } else { 600 })).await;
    });
    let ((output, input), client) = (tokio::io::split(ours), context.drill.client.as_ref().expect("a client"));
    let pipes = ClientPipes {
        input: Box::pin(input),
        output: Box::pin(output),
        errors: Box::pin(tokio::io::empty()),
        process: Box::new(()),
    };
    converse(&mut [Conversation::new(&context, client, 0, pipes)], &signals).await.map_err(|error| error.failure)?;
    Ok(context.history().writes.clone())
}

const ADDED: &str = "{\"id\": 1, \"result\": \"ok\"}\n";

#[tokio::test(start_paused = true)]
async fn no_answer_means_unknown_and_a_late_answer_counts() {
    let silent = &["", "{\"id\": 2, \"result\": \"ok\", \"replicas\": {\"a\": []}}\n"];
    let late = &["", "{\"id\": 1, \"result\": \"ok\"}\n{\"id\": 2, \"result\": \"ok\", \"replicas\": {\"a\": [1]}}\n"];
    for (answers, outcome) in [(silent, Outcome::Unknown), (late, Outcome::Ok)] {
        let writes = talk_to(answers).await.expect("a complete conversation");
        assert_eq!((writes.adds[0].outcome, writes.findings()), (outcome, Some(Findings::default())));
    }
}

#[tokio::test(start_paused = true)]
async fn many_clients_pause_longer_after_a_failed_write() {
    const FINAL_READ: &str = "{\"id\": 2, \"result\": \"ok\", \"replicas\": {\"a\": [1]}}\n";
    for (answers, pause_ms) in [(&[ADDED, FINAL_READ], 25), (&["{\"id\": 1, \"result\": \"unknown\"}\n", FINAL_READ], 320)] {
        let writes = talk_to(answers).await.expect("a complete conversation");
        assert_eq!(writes.reads[0].answered.since(writes.adds[0].sent), Duration::from_millis(pause_ms));
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_misbehaves_is_the_users_problem() {
    let cases: [(&[&str], &str); 5] = [
        (&[], "it exited"),
        (&["hello\n"], "no answer; expected JSON such as {\"id\": 1, \"result\": \"ok\"}\n    hello"),
        (&[ADDED, ADDED], "no request with the id 1"),
        (&[ADDED], "did not answer the final read"),
        (&[ADDED, "{\"id\": 2, \"result\": \"ok\"}\n"], "either values or replicas"),
    ];
    for (answers, reason) in cases {
        let failure = talk_to(answers).await.expect_err(reason);
        assert!(failure.blame == Blame::User && failure.with_its_output().contains(reason), "{failure:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_history_keeps_what_the_client_says_about_its_acknowledgements() {
    const FINAL_READ: &str = "{\"id\": 2, \"result\": \"ok\", \"replicas\": {\"a\": [1]}, \"acknowledged\": \"the PubAck\"}\n";
    let writes = talk_to(&[ADDED, FINAL_READ]).await.expect("a complete conversation");
    assert_eq!(writes.acknowledgement.as_deref(), Some("the PubAck"));
}
