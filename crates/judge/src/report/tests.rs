//! Tests the text, JSON and HTML reports.

use super::data::FORMAT;
use super::figures::latency;
use super::text_timeline::timeline;
use super::*;
use crate::history::samples::leader_kill;
use crate::verdict::DrillOutcome;

fn sample() -> Report {
    Report::new(leader_kill())
}

#[test]
fn a_saved_report_can_be_read_again_and_matches_its_schema() {
    let report = sample();
    let json = report.to_json().expect("prints");
    assert_eq!(Report::from_json("file", &json).expect("reads"), report);
    let validator = jsonschema::validator_for(&schema().to_value()).expect("a schema");
    let value: serde_json::Value = serde_json::from_str(&json).expect("json");
    let errors: Vec<String> = validator.iter_errors(&value).map(|e| format!("{} at {}", e, e.instance_path())).collect();
    assert_eq!(errors, Vec::<String>::new());
    // Judging the saved record again gives what was saved.
    assert_eq!(Report::new(Report::from_json("file", &json).expect("reads").record), report);
}

#[test]
fn a_report_in_another_format_is_refused() {
    let json = sample().to_json().expect("prints");
    let other = json.replace(FORMAT, "ktcw-vm/drill/0");
    assert!(matches!(Report::from_json("old.json", &other), Err(ReportError::Malformed { what, .. }) if what == "old.json"));
}

#[test]
fn the_text_shows_the_verdict_the_key_figures_and_a_timeline() {
    insta::assert_snapshot!(text(&sample()));
}

#[test]
fn the_unit_latency_is_explained_only_if_a_limit_uses_it() {
    let mut plain = leader_kill();
    plain.drill.expect.write_gap = Some("3 s".parse().expect("a bound"));
    plain.drill.expect.new_leader = None;
    plain.drill.expect.full_membership = None;
    let plain = Report::new(plain);
    assert_eq!(latency(&plain), None, "no limit uses it");
    let facts = |report: &Report| html(report).expect("renders").matches("<dt>").count();
    assert_eq!(facts(&sample()), facts(&plain) + 1, "the page explains the latency only if a limit uses it");
}

#[test]
fn the_timeline_shows_the_phases_in_their_order() {
    let line = timeline(&sample(), 70);
    // Fault, no successful writes, new leader, repair, settled: in this order.
    let places: Vec<usize> = "F█LRS".chars().filter_map(|mark| line.find(mark)).collect();
    assert!(places.is_sorted() && places.len() == 5, "{line}");
}

#[test]
fn a_failure_is_shown_with_its_reason() {
    let mut record = leader_kill();
    record.after.log.remove(20);
    let report = Report::new(record);
    let text = text(&report);
    assert_eq!(report.judgement.result, DrillOutcome::Fail);
    assert_eq!(report.judgement.etcd.clone().expect("watched").figures.lost_acknowledged_writes, Some(1));
    insta::assert_snapshot!(text);
}

#[test]
fn the_page_is_valid_and_loads_nothing_from_the_network() {
    let page = html(&sample()).expect("renders");
    assert!(page.contains("id=\"timeline\"") && page.contains("id=\"latency\""));
    assert!(page.contains(&format!(">{}<", DrillOutcome::Pass.as_str())));
    assert_eq!(page.matches("class=\"leader\"").count(), 2, "two leaderships are drawn");
    for outside in ["http://", "https://", "src=", "@import", "<script"] {
        assert!(!page.contains(outside), "{outside} is in the page");
    }
    for tag in ["svg", "table", "tbody", "title", "rect", "ul", "dl"] {
        let opened = page.matches(&format!("<{tag} ")).count() + page.matches(&format!("<{tag}>")).count();
        assert_eq!(opened, page.matches(&format!("</{tag}>")).count(), "{tag}");
    }
    assert!(!page.contains("NaN") && !page.contains("inf"), "a coordinate is not a number");
}

#[test]
fn a_label_at_the_right_edge_stays_visible() {
    let left_of_its_line = "text-anchor=\"end\" class=\"mark settled\"";
    assert!(!html(&sample()).expect("renders").contains(left_of_its_line));
    let mut record = leader_kill();
    record.marks.settled = record.marks.end;
    assert!(html(&Report::new(record)).expect("renders").contains(left_of_its_line));
}

#[test]
fn the_api_table_is_shown_if_the_api_was_probed() {
    use crate::history::kube::ApiProbe;
    use crate::history::kube::KubeRecord;
    use ktcw_fault::kube::ApiEndpoint;
    use ktcw_fault::model::clock::At;
    // The text without the table is the snapshot of `the_text_shows_the_verdict_the_key_figures_and_a_timeline`.
    assert!(!html(&sample()).expect("renders").contains("id=\"api\""));
    let mut record = leader_kill();
    let direct = ApiEndpoint::Direct(ktcw_model::spec::NodeName::controller(1));
    let mut kube = KubeRecord::default();
    for (endpoint, fresh, away) in
        [(ApiEndpoint::Vip, true, 2000..3500u64), (ApiEndpoint::Vip, false, 2000..4000), (direct, true, 2000..7000)]
    {
        for at in (0..7000u64).step_by(50) {
            let error = away.contains(&at).then(|| "refused".to_owned());
            kube.probes.push(ApiProbe {
                endpoint: endpoint.clone(),
                fresh,
                write: false,
                sent: At(at * 1000),
                at: At(at * 1000),
                error,
            });
        }
    }
    record.kube = Some(kube);
    let report = Report::new(record);
    assert_eq!(report.judgement.etcd.clone().expect("watched").figures.api.len(), 3);
    let text = text(&report);
    let row = |endpoint: &str| {
        let line = text.lines().find(|line| line.trim_start().starts_with(endpoint)).unwrap_or_default();
        line.replace(endpoint, "")
            .split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let vip = ApiEndpoint::Vip.to_string();
    assert_eq!(row(&vip), ["1.55 s", "2.05 s", "–"], "{text}");
    // controller-1 has not recovered, so the time is a lower bound.
    assert_eq!(row("controller-1"), ["> 5.05 s", "–", "–"], "{text}");
    assert!(html(&report).expect("renders").contains(&format!("<td>{vip}</td><td class=\"number\">1.55 s</td>")));
}

#[test]
fn values_in_the_page_are_escaped() {
    let mut record = leader_kill();
    record.drill.title = "<script>alert(1)</script>".to_owned();
    record.after.alarming_logs = Ok(vec!["panic: <img src=x onerror=alert(1)>".to_owned()]);
    let page = html(&Report::new(record)).expect("renders");
    assert!(!page.contains("<script>") && !page.contains("<img"), "unescaped");
}

#[test]
fn a_run_that_ended_early_can_be_shown() {
    let mut record = leader_kill();
    record.ops.clear();
    record.samples.clear();
    record.watches.clear();
    record.after = crate::history::etcd::FinalState::default();
    record.marks = crate::history::marks::Marks::default();
    record.aborted = Some(crate::history::failure::Failure::ours("no member answered"));
    let report = Report::new(record);
    assert_eq!(report.judgement.result, DrillOutcome::Invalid);
    assert!(full_text(&report).contains(DrillOutcome::Invalid.as_str()));
    assert!(!html(&report).expect("renders").contains("NaN"));
}

#[test]
fn failed_checks_of_an_invalid_run_are_marked_as_not_counted() {
    let mut report = sample();
    report.judgement.checks[0].verdict = ktcw_model::event::Verdict::Fail;
    // The failed check is the only one listed, just above the summary.
    let line = |report: &Report| text(report).lines().nth_back(1).expect("a check").trim().to_owned();
    let counted = line(&report);
    report.judgement.result = DrillOutcome::Invalid;
    let not_counted = line(&report);
    assert_ne!(counted, not_counted);
    insta::assert_snapshot!(format!("{counted}\n{not_counted}"));
}

/// A damaged report may claim an extremely long run.
#[test]
fn the_axis_has_few_ticks_for_any_length() {
    for end in [7_000_000, 3_600_000_000, 86_400_000_000, u64::MAX] {
        let mut record = leader_kill();
        record.marks.end = Some(ktcw_fault::model::clock::At(end));
        let judgement = sample().judgement;
        let page = html(&Report { format: FORMAT.to_owned(), judgement, record }).expect("renders");
        let ticks = page.matches("class=\"tick\"").count();
        assert!((4..=26).contains(&ticks), "{ticks} on two axes of {end} µs");
    }
}

#[test]
fn a_report_that_is_too_large_is_shortened_and_says_so() {
    let whole = sample();
    let length = whole.to_json().expect("prints").len() as u64;
    let same = shortened(whole.clone(), length).expect("fits");
    assert_eq!((same.report, same.left_out), (whole.clone(), None));

    let without_watches = shortened(whole.clone(), length - 1).expect("fits");
    assert!(u64::try_from(without_watches.json.len()).is_ok_and(|saved| saved < length));
    assert!(without_watches.report.record.watches.iter().all(|watch| watch.changes.is_empty()));
    assert_eq!(without_watches.report.record.ops, whole.record.ops);

    let thin = shortened(whole.clone(), length / 4).expect("fits");
    let left_out = thin.left_out.expect("something was removed");
    insta::assert_snapshot!(left_out);
    assert!(thin.json.len() as u64 <= length / 4);
    let again = Report::from_json("file", &thin.json).expect("reads");
    assert_eq!((&again, &again.judgement), (&thin.report, &whole.judgement));
    assert!(again.record.notes.iter().any(|note| note.text == left_out));
    let few = again.record.ops.len();
    let all = whole.record.ops.len();
    assert!(few > 0 && few <= all / 2, "{few} of {all}");
    html(&again).expect("renders");

    assert!(matches!(shortened(whole, 100), Err(ReportError::TooLong { mib: 0, .. })));
}

#[test]
fn comparing_different_kinds_of_runs_gives_a_warning() {
    let a = sample();
    let mut other = leader_kill();
    other.environment.acceleration = "tcg".to_owned();
    other.after.log.remove(20);
    insta::assert_snapshot!(compare(&a, &Report::new(other)));
}

#[test]
fn a_series_ignores_measurements_of_invalid_runs() {
    let Report { judgement: good, record, .. } = sample();
    let mut invalid = good.clone();
    invalid.result = DrillOutcome::Invalid;
    let series = Series::of("leader-kill", &[&good, &invalid, &good].map(|judgement| RunSummary::of(&record, judgement, None)));
    assert_eq!((series.passed, series.invalid, series.write_gap.map(|spread| spread.runs)), (2, 1, Some(2)));
}
