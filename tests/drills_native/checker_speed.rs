//! A benchmark: checking a history for lost writes takes at most twice as long as reading it.

use crate::runs::results_dir;
use ktcw_fault::model::clock::At;
use ktcw_judge::history::ops::Outcome;
use ktcw_judge::history::writes::{Add, Read, Writes};
use ktcw_model::host_time;

const OPERATIONS: u64 = 1_000_000;

#[test]
fn a_million_operations_are_judged_in_at_most_twice_the_time_of_reading_them() {
    // A prime step shuffles the values. Every thousandth is lost.
    let values: Vec<u64> = (0..OPERATIONS).map(|nth| nth * 7919 % OPERATIONS + 1).filter(|value| value % 1000 != 0).collect();
    let replicas = [("web-0", 0), ("web-1", 0), ("web-2", 500)].map(|(name, from)| (name.to_owned(), values[from..].to_vec()));
    let adds = vec![Add { sent: At(1), answered: Some(At(1)), outcome: Outcome::Ok }; OPERATIONS as usize];
    let reads = vec![Read { answered: At(2), is_settled: true, replicas: replicas.into() }];
    let json = serde_json::to_string(&Writes { adds, reads, ..Writes::default() }).expect("JSON");

    let began = host_time::now();
    let history: Writes = serde_json::from_str(&json).expect("a history");
    let reading = began.elapsed().as_secs_f64();
    let findings = history.findings().expect("a final read");
    let checking = began.elapsed().as_secs_f64() - reading;

    let summary = serde_json::json!({ "reading_s": reading, "checking_s": checking, "ratio": checking / reading });
    std::fs::write(results_dir().join("lost-writes-checker.json"), summary.to_string()).expect("written");
    eprintln!("{summary}");
    assert_eq!((findings.lost.len(), findings.behind["web-2"].len()), (1000, 500));
    assert!(checking <= 2.0 * reading, "{summary}");
}
