use super::*;
use crate::crash;
use proptest::prelude::*;

fn journal(dir: &Path) -> (Journal, History) {
    Journal::open(&dir.join("journal.jsonl"), Uuid::from_u128(7), "up").expect("opened")
}
fn dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a directory")
}
fn steps(records: &[&JournalRecord]) -> Vec<String> {
    let name = |record: &&JournalRecord| match &record.entry {
        Entry::Step { step, .. } => step.to_string(),
        Entry::Undo { key, .. } | Entry::Undone { key } => key.clone(),
    };
    records.iter().map(name).collect()
}
/// Writes a journal with three steps (done, failed, pending) and two faults (undone, active), and returns its content.
fn write_sample(dir: &Path) -> Vec<u8> {
    let (journal, _) = journal(dir);
    let node = NodeName::controller(1);
    journal.begin(StepId::parse("define"), Some(&node)).expect("written");
    journal.begin_with(StepId::parse("network"), None, serde_json::json!({"bridge": "kt0"})).expect("written");
    journal.done(StepId::parse("define"), Some(&node)).expect("written");
    journal.failed(StepId::parse("network"), None, "libvirt refused: \"no\"\n").expect("written");
    journal.begin(StepId::parse("start"), Some(&node)).expect("written");
    journal.undo("pause controller-1", Some(&node), serde_json::json!({"resume": "controller-1"})).expect("written");
    journal.undo("drop 2380", None, serde_json::json!({"table": "ktcw"})).expect("written");
    journal.undone("pause controller-1").expect("written");
    std::fs::read(dir.join("journal.jsonl")).expect("read")
}

#[test]
fn reading_a_journal_shows_pending_steps_failed_steps_and_active_faults() {
    let dir = dir();
    write_sample(dir.path());
    let history = read(&dir.path().join("journal.jsonl")).expect("readable");
    assert_eq!(history.records.iter().map(|r| r.seq).collect::<Vec<_>>(), (1..=8).collect::<Vec<_>>());
    assert!(history.records.iter().all(|r| r.verb == "up" && r.run == Uuid::from_u128(7) && r.version == VERSION));
    assert_eq!(steps(&history.pending()), ["start"]);
    assert_eq!(steps(&history.failed()), ["network"]);
    assert_eq!(steps(&history.undos()), ["drop 2380"]);
    assert!(!history.torn);
}

#[test]
fn a_later_run_can_finish_a_step_and_continues_the_numbering() {
    let dir = dir();
    write_sample(dir.path());
    let (second, history) = Journal::open(&dir.path().join("journal.jsonl"), Uuid::from_u128(8), "up").expect("opened");
    assert_eq!(steps(&history.pending()), ["start"]);
    let node = NodeName::controller(1);
    // A step is identified by its id and its node.
    second.begin(StepId::parse("start"), Some(&NodeName::controller(2))).expect("written");
    second.begin(StepId::parse("start"), Some(&node)).expect("written");
    second.done(StepId::parse("start"), Some(&node)).expect("written");
    second.begin(StepId::parse("network"), None).expect("written");
    let history = read(&dir.path().join("journal.jsonl")).expect("readable");
    let open: Vec<_> = history.pending().iter().map(|r| (r.seq, r.run)).collect();
    assert_eq!(open, [(9, Uuid::from_u128(8)), (12, Uuid::from_u128(8))]);
    assert_eq!(steps(&history.failed()), [""; 0], "the failed step is being retried");
}

#[test]
fn a_missing_journal_is_empty_and_its_lines_are_plain_json() {
    let dir = dir();
    assert_eq!(read(&dir.path().join("journal.jsonl")).expect("nothing yet"), History::default());
    let text = String::from_utf8(write_sample(dir.path())).expect("text");
    assert_eq!(text.lines().count(), 8);
    for line in text.lines() {
        let value: Value = serde_json::from_str(line).expect("JSON");
        assert!(value["sum"].as_str().is_some_and(|sum| sum.len() == 8) && value["version"] == 1 && value["at"].is_string());
    }
    let mode = std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(dir.path().join("journal.jsonl")).expect("there"));
    assert_eq!(mode & 0o777, 0o600);
}

/// Truncates the journal at every length, as a crash during a write does. The complete lines are still read, and the next run
/// removes the incomplete one.
#[test]
fn an_incomplete_last_line_is_ignored_at_every_length() {
    let source = dir();
    let bytes = write_sample(source.path());
    let (dir, path) = {
        let dir = dir();
        let path = dir.path().join("journal.jsonl");
        (dir, path)
    };
    for length in 0..bytes.len() {
        files::write_atomic(&path, &bytes[..length], files::SECRET).expect("written");
        let lines = bytes[..length].iter().filter(|byte| **byte == b'\n').count();
        let history = read(&path).expect("tolerated");
        assert_eq!((history.records.len(), history.torn), (lines, length > 0 && bytes[length - 1] != b'\n'), "at {length}");
        if length % 37 == 0 {
            let (journal, _) = journal(dir.path());
            journal.begin(StepId::parse("again"), None).expect("written");
            let history = read(&path).expect("intact again");
            assert_eq!((history.records.len(), history.torn), (lines + 1, false), "at {length}");
        }
    }
}

#[test]
fn a_damaged_line_is_reported_and_the_other_records_can_be_salvaged() {
    let dir = dir();
    let path = dir.path().join("journal.jsonl");
    let intact = write_sample(dir.path());
    let lines: Vec<&[u8]> = intact.split_inclusive(|byte| *byte == b'\n').collect();
    let without =
        |skip: usize| lines.iter().enumerate().filter(|(i, _)| *i != skip).flat_map(|(_, l)| l.to_vec()).collect::<Vec<_>>();
    let replaced = |at: usize, by: &[u8]| {
        lines.iter().enumerate().flat_map(|(i, l)| if i == at { by.to_vec() } else { l.to_vec() }).collect::<Vec<_>>()
    };
    let mut messages = Vec::new();
    for (bytes, line, expected, kept) in [
        (replaced(2, b"garbage\n"), 3, Defect::NoChecksum, 7),
        (replaced(4, b"\n"), 5, Defect::NoChecksum, 7),
        (replaced(0, &[0xff, 0, b'\n']), 1, Defect::NoChecksum, 7),
        (replaced(3, lines[4]), 4, Defect::OutOfSequence { expected: 4, found: 5 }, 8),
        (without(5), 6, Defect::OutOfSequence { expected: 6, found: 7 }, 7),
        (replaced(1, &[lines[1], b"}\n"].concat()), 3, Defect::NoChecksum, 8),
    ] {
        files::write_atomic(&path, &bytes, files::SECRET).expect("written");
        let error = read(&path).expect_err("damaged");
        assert!(
            matches!(&error, JournalError::Damaged { damage, .. } if damage.line == line && damage.what == expected),
            "{error}"
        );
        assert!(error.hint().is_some(), "{error}");
        messages.push(error.to_string().replace(&path.display().to_string(), "[JOURNAL]"));
        assert!(Journal::open(&path, Uuid::nil(), "up").is_err(), "not written to");
        assert_eq!(salvage(&path).expect("readable").0.records.len(), kept);

        let aside = set_aside(&path).expect("set aside").expect("it was damaged");
        assert_eq!(std::fs::read(&aside).expect("kept"), bytes, "byte for byte");
        let history = read(&path).expect("readable");
        assert_eq!(history.records.len(), kept);
        assert_eq!(set_aside(&path).expect("fine"), None, "the new journal is intact");
    }
    insta::assert_snapshot!(messages.join("\n"));
}

/// Otherwise `down` could not remove the cluster. It does not need the journal's content.
#[test]
fn a_journal_above_the_size_limit_is_set_aside_without_reading_it() {
    let dir = dir();
    let path = dir.path().join("journal.jsonl");
    write_sample(dir.path());
    OpenOptions::new().write(true).open(&path).and_then(|file| file.set_len(files::LIMIT + 1)).expect("a sparse file");
    let error = read(&path).expect_err("too long");
    assert!(error.hint().is_some_and(|hint| hint.contains("ktcw-vm down")), "{error}");
    let aside = set_aside(&path).expect("set aside").expect("it was not read");
    assert_eq!(std::fs::metadata(aside).expect("kept").len(), files::LIMIT + 1);
    assert_eq!(read(&path).expect("readable"), History::default());
    journal(dir.path()).0.begin(StepId::parse("remove"), None).expect("written");
}

#[test]
fn the_error_of_a_failed_step_is_shortened() {
    let dir = dir();
    let (journal, _) = journal(dir.path());
    for word in ["\u{1b}", "x", "\u{1}\n"] {
        journal
            .failed(StepId::parse("start"), None, &format!("controller-0: {} refused", word.repeat(2 << 20)))
            .expect("written");
    }
    let text = std::fs::read_to_string(dir.path().join("journal.jsonl")).expect("text");
    assert!(text.lines().all(|line| line.len() < 8 << 10), "{} bytes", text.len());
    let Entry::Step { detail, .. } = &read(&dir.path().join("journal.jsonl")).expect("readable").records[1].entry else {
        panic!("a step")
    };
    assert!(detail.as_str().is_some_and(|why| why.starts_with("controller-0: x") && why.ends_with("x refused")), "{detail}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// A flipped bit is reported as damage, or as an incomplete line if it is in the final newline.
    #[test]
    fn every_flipped_bit_is_detected(at in 0usize..1 << 20, bit in 0u8..8) {
        let dir = dir();
        let intact = write_sample(dir.path());
        let (original, _) = parse(&intact).expect("intact");
        let mut bytes = intact.clone();
        let at = at % bytes.len();
        bytes[at] ^= 1 << bit;
        let (history, damage) = parse(&bytes).expect("never taken for a newer version");
        prop_assert!(!damage.is_empty() || (at == bytes.len() - 1 && history.torn));
        for record in &history.records {
            prop_assert!(original.records.contains(record), "a record that was never written");
        }
    }

    #[test]
    fn parsing_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let _ = parse(&bytes);
    }
}

/// Only a manipulated journal has such a number. Lines after it count as damaged.
#[test]
fn the_highest_possible_sequence_number_does_not_overflow() {
    let dir = dir();
    let path = dir.path().join("journal.jsonl");
    let intact = write_sample(dir.path());
    let first = intact.split_inclusive(|byte| *byte == b'\n').next().expect("a line");
    let record = parse_line(first).expect("a record with a valid checksum");
    let last = to_line(&JournalRecord { seq: u64::MAX, ..record }).expect("JSON");
    for after in [b"garbage\n".to_vec(), with_checksum(b"{\"version\":1}")] {
        let bytes = [&last[..], &after, &after].concat();
        files::write_atomic(&path, &bytes, files::SECRET).expect("written");
        let (history, damage) = salvage(&path).expect("readable");
        assert_eq!((history.records.len(), damage.len()), (1, 3), "{damage:?}");
        set_aside(&path).expect("set aside").expect("it was damaged");
        assert_eq!(read(&path).expect("readable").records.iter().map(|record| record.seq).collect::<Vec<_>>(), [1]);
    }
}

#[test]
fn a_record_of_a_newer_version_is_not_reported_as_damaged() {
    let dir = dir();
    let path = dir.path().join("journal.jsonl");
    let mut bytes = write_sample(dir.path());
    let body = br#"{"version":2,"seq":9,"shape":"unknown"}"#;
    bytes.extend_from_slice(&with_checksum(body));
    files::write_atomic(&path, &bytes, files::SECRET).expect("written");
    assert!(matches!(read(&path), Err(JournalError::Newer { found: 2, .. })));
    assert!(matches!(Journal::open(&path, Uuid::nil(), "up"), Err(JournalError::Newer { .. })));
    assert!(matches!(set_aside(&path), Err(JournalError::Newer { .. })), "a newer journal is not changed");
}

/// After a crash at any failpoint, the journal is readable and has a record of every effect.
#[test]
fn a_step_is_recorded_on_disk_before_it_takes_effect() {
    let count = dir();
    let counted = count.path().join("count");
    let uninterrupted = dir();
    let child = "journal::tests::child_runs_three_steps";
    assert!(!crash::aborts(child, &[("KTCW_TEST_DIR", &uninterrupted.path()), ("KTCW_FAIL_COUNT", &counted)]));
    let points: Vec<String> = std::fs::read_to_string(&counted).expect("counted").lines().map(str::to_owned).collect();
    assert_eq!(points.len(), 12, "{points:?}");
    assert_eq!(points[..2], ["journal:before begin step 0", "journal:begin step 0"]);
    for number in 1..=points.len() {
        let dir = dir();
        assert!(
            crash::aborts(child, &[("KTCW_TEST_DIR", &dir.path()), ("KTCW_FAIL_AT", &number.to_string())]),
            "failpoint {number}"
        );
        let history = read(&dir.path().join("journal.jsonl")).expect("readable");
        assert_eq!(history.records.len(), number / 2, "failpoint {number}");
        let begun = history.records.iter().filter(|r| matches!(r.entry, Entry::Step { phase: Phase::Begin, .. })).count();
        let done = history.records.len() - begun;
        let effects = (0..3).filter(|i| dir.path().join(format!("effect {i}")).exists()).count();
        assert!(effects <= begun && done <= effects, "failpoint {number}: {begun} begun, {effects} effects, {done} done");
        assert_eq!(history.pending().len(), begun - done);
    }
}

#[test]
#[ignore = "only as a child of the test above"]
fn child_runs_three_steps() {
    let dir = PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"));
    let (journal, _) = journal(&dir);
    for i in 0..3 {
        let step = StepId::parse(&format!("step {i}"));
        journal.begin(&step, None).expect("written");
        std::fs::write(dir.join(format!("effect {i}")), "x").expect("done");
        journal.done(&step, None).expect("written");
    }
}

/// Uses a file size limit to simulate a full disk.
#[test]
fn a_partially_written_record_is_removed() {
    let dir = dir();
    let path = dir.path().join("journal.jsonl");
    let mut shell = std::process::Command::new("bash")
        .arg("-c")
        .arg("trap '' XFSZ; ulimit -f 4; exec \"$0\" --exact journal::tests::child_fills_the_disk --ignored --test-threads=1")
        .arg(std::env::current_exe().expect("this binary"))
        .env("KTCW_TEST_DIR", dir.path())
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .spawn()
        .expect("bash");
    assert!(shell.wait().expect("ended").success(), "the child's own assertions");
    let history = read(&path).expect("readable");
    assert!(!history.torn && history.records.len() > 5);
}

#[test]
#[ignore = "only as a child of the test above"]
fn child_fills_the_disk() {
    let dir = PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"));
    let (journal, _) = journal(&dir);
    let written = (0..1000).take_while(|i| journal.begin(StepId::parse(&format!("step {i}")), None).is_ok()).count();
    assert!(written < 1000, "the limit is 4 KiB");
    let length = || std::fs::metadata(dir.join("journal.jsonl")).expect("there").len();
    let before = length();
    let error = journal.begin_with(StepId::parse("big"), None, Value::from("x".repeat(5000))).expect_err("does not fit");
    assert!(matches!(error, JournalError::Write { .. }), "{error}");
    assert_eq!(length(), before, "the partial line is removed");
}
