//! Drills with `[backup]`: each rule, with a database that breaks it and one that keeps it.

mod database;

use super::{options_for, run_on};
use database::Quirk::{self, *};
use database::{COMMAND, Database, START};
use ktcw_drill::run::options::Options;
use ktcw_drill::samples::etcd_cluster;
use ktcw_fault::model::clock::At;
use ktcw_fault::model::fault_log::MemoryLog;
use ktcw_judge::check::backup::BackupFigures;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Blame;
use ktcw_judge::history::ops::Outcome;
use ktcw_judge::report::{Report, full_text, html, text};
use ktcw_judge::verdict::DrillOutcome::{self, Fail, Invalid, Pass};
use std::time::Duration;

const FILE: &str = "name = 'db'\nload.interval_ms = 100\nrecovery.pods = '40 s'
backup.take = 'take --password=sesame'\nbackup.restore = 'restore --password=sesame'";
const CLIENT: &str = "client.command = 'client'\nclient.recover = '10 s'\nclient.settle = '4 s'";
const TCP_PROBE: &str = "probe = [{ tcp = 'db:5432', recover = '10 s' }]";
const CONTINUOUS: &str = "backup.continuous = true";

fn drill(keys: &str) -> Drill {
    parse(&format!("{FILE}\n{CLIENT}\n{keys}")).expect("a valid drill")
}

async fn run(quirks: &[Quirk], keys: &str) -> Report {
    let database = Database::new(quirks);
    run_on(&database, &drill(keys), &options_for(&database)).await
}

/// Asserts the verdict of a run, and the checks that have decided it.
async fn expect(quirks: &[Quirk], keys: &str, verdict: DrillOutcome, checks: &[&str]) -> Report {
    let report = run(quirks, keys).await;
    let judgement = &report.judgement;
    assert_eq!((judgement.result, &judgement.deciding_ids()[..]), (verdict, checks), "{quirks:?}: {}", full_text(&report));
    report
}

async fn passes(quirks: &[Quirk], keys: &str) -> Report {
    expect(quirks, keys, Pass, &[]).await
}

fn figures(report: &Report) -> &BackupFigures {
    report.judgement.backup.as_ref().expect("a backup was taken")
}

fn lost(report: &Report) -> &[u64] {
    &report.judgement.data.as_ref().expect("a final read").lost
}

#[tokio::test(start_paused = true)]
async fn a_correct_backup_passes_and_the_report_counts_the_later_writes() {
    let report = passes(&[], TCP_PROBE).await;
    assert_eq!(figures(&report).later_writes_missing, Some(figures(&report).later_writes));
    assert!(html(&report).expect("a page").contains("(RTO)"));
    assert_eq!(Report::from_json("a file", &report.to_json().expect("JSON")).expect("readable").judgement, report.judgement);
    insta::assert_snapshot!(text(&report));
}

#[tokio::test(start_paused = true)]
async fn a_backup_may_have_the_writes_from_the_time_in_which_it_ran() {
    let report = passes(&[BackupIncludesItsOwnTime], "").await;
    assert!((1..figures(&report).later_writes).contains(&figures(&report).later_writes_missing.expect("a read")));
}

#[tokio::test(start_paused = true)]
async fn a_backup_without_the_rows_fails() {
    expect(&[BackupIsEmpty], "", Fail, &["lost"]).await;
    expect(&[RestoreDoesNothing], "", Fail, &["lost"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_single_write_from_before_the_backup_must_not_be_missing() {
    assert_eq!(lost(&expect(&[BackupLacksAnOldValue], "", Fail, &["lost"]).await), [2]);
    assert_eq!(lost(&expect(&[BackupLacksItsNewestValue], "", Fail, &["lost"]).await).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn writes_after_the_restore_must_succeed_and_survive() {
    expect(&[ForgetsAfterRestore], "", Fail, &["lost"]).await;
    let read_only = expect(&[ReadOnlyAfterRestore], "", Fail, &["recovery"]).await;
    assert_eq!(figures(&read_only).rto_us, None);
}

#[tokio::test(start_paused = true)]
async fn a_restore_must_not_duplicate_values() {
    expect(&[RestoreLoadsTwice], "", Fail, &["duplicated"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_runs_and_fails_is_a_fail() {
    let report = expect(&[RestoreFails], "check.command = 'check'", Fail, &["restore"]).await;
    insta::assert_snapshot!(text(&report));
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_cannot_start_is_invalid() {
    let report = expect(&[RestoreHasATypo], "", Invalid, &[]).await;
    assert_eq!(report.judgement.blame, Some(Blame::User));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_destroyed_after_a_backup_that_has_failed_or_has_broken_the_application() {
    for (quirk, verdict) in [(BackupFails, Invalid), (BackupLeavesALock, Fail)] {
        let database = Database::new(&[quirk]);
        let report = run_on(&database, &drill(""), &options_for(&database)).await;
        assert_eq!((report.judgement.result, database.has_lost_its_volume()), (verdict, false), "{}", full_text(&report));
    }
}

#[tokio::test(start_paused = true)]
async fn data_that_survives_the_loss_makes_the_run_invalid_whatever_the_restore_does() {
    expect(&[KeepsDataElsewhere, RestoreDoesNothing], "", Invalid, &["backup"]).await;
    expect(&[KeepsDataElsewhere, RestoreAppends], "", Invalid, &["backup"]).await;
    expect(&[KeepsDataElsewhere], "", Invalid, &["backup"]).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_continuous_backup_may_bring_back_later_writes() {
    expect(&[RestoreReplaysAnArchive], "", Invalid, &["backup"]).await;
    let report = passes(&[RestoreReplaysAnArchive], CONTINUOUS).await;
    assert_eq!(figures(&report).later_writes_missing, Some(0));
    assert!(text(&report).contains("the volumes were lost twice"));
}

#[tokio::test(start_paused = true)]
async fn a_continuous_backup_does_not_pass_if_the_data_has_survived_the_loss() {
    for survival in [KeepsDataElsewhere, IsRefilledByAReplica] {
        for keys in [CONTINUOUS, "backup.continuous = true\nbackup.wait_for_pods = false"] {
            let report = expect(&[survival, RestoreDoesNothing], keys, Invalid, &["backup"]).await;
            assert!(report.judgement.reasons[0].contains("survived outside the claims"), "{}", text(&report));
        }
        expect(&[survival, RestoreReplaysAnArchive, RestoreAppends], CONTINUOUS, Invalid, &["backup"]).await;
        expect(&[survival, RestoreReplaysAnArchive], CONTINUOUS, Invalid, &["backup"]).await;
    }
    expect(&[RestoreDoesNothing], CONTINUOUS, Fail, &["lost"]).await;
    expect(&[RestoreFails], CONTINUOUS, Fail, &["restore"]).await;
}

#[tokio::test(start_paused = true)]
async fn values_that_an_empty_server_loads_by_itself_have_not_survived() {
    passes(&[LoadsSeedValues, RestoreReplaysAnArchive], CONTINUOUS).await;
}

#[tokio::test(start_paused = true)]
async fn a_continuous_backup_does_not_pass_if_the_empty_server_cannot_be_read_but_is_restored() {
    let database = Database::new(&[NeedsRestoreToStart, RestoreReplaysAnArchive]);
    let report = run_on(&database, &drill(CONTINUOUS), &options_for(&database)).await;
    assert_eq!((report.judgement.result, report.judgement.deciding_ids()), (Invalid, vec!["backup"]), "{}", full_text(&report));
    assert!(report.judgement.reasons[0].contains("remove backup.continuous") && lost(&report).is_empty());
    assert_eq!(database.losses(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_proof_of_the_loss_counts_for_no_limit() {
    let limits = "backup.rto = '30 s'\nrecovery.max_restarts = 0\nclient.max_gap = '2 s'\nclient.max_failures = 0
        probe = [{ tcp = 'db:5432', max_gap = '2 s', max_failures = 0, recover = '10 s' }]";
    passes(&[RestoreReplaysAnArchive], &format!("{CONTINUOUS}\n{limits}")).await;
    expect(&[RestoreReplaysAnArchive], &format!("{CONTINUOUS}\nbackup.rto = '24 s'"), Fail, &["rto"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_loss_that_is_unproven_or_spares_a_claim_is_invalid() {
    expect(&[LossIsUnproven], "", Invalid, &["V1"]).await;
    expect(&[HasAStoppedReplica], "", Invalid, &["backup"]).await;
}

#[tokio::test(start_paused = true)]
async fn an_application_without_a_claim_is_refused_before_the_run() {
    let database = Database::new(&[HasNoClaim]);
    let cluster = etcd_cluster(&[([127, 0, 0, 1], 1).into()]);
    let ended = ktcw_drill::run::run(&drill(""), &cluster, &database, &MemoryLog::default(), &options_for(&database)).await;
    assert!(ended.is_err_and(|error| error.to_string().contains("no running pod has a claim")));
}

#[tokio::test(start_paused = true)]
async fn a_run_without_an_acknowledged_write_before_or_after_the_backup_is_invalid() {
    let record = passes(&[], "").await.record;
    let taken = record.steps[0].injection();
    let lost = record.steps[1].injection().from;
    for period in [At::ZERO..taken.from, taken.to..lost] {
        let mut record = record.clone();
        let adds = &mut record.application.as_mut().expect("an application").writes.adds;
        adds.iter_mut().filter(|add| period.contains(&add.sent)).for_each(|add| add.outcome = Outcome::Unknown);
        let judgement = Report::new(record).judgement;
        assert_eq!((judgement.result, judgement.deciding_ids()), (Invalid, vec!["backup"]));
    }
}

/// Any request to the empty server would create the table, and the restore would fail.
#[tokio::test(start_paused = true)]
async fn all_copies_and_the_reader_pause_and_go_on_with_new_connections() {
    passes(&[], "client.count = 4\nclient.reads = 'linearizable'").await;
}

#[tokio::test(start_paused = true)]
async fn a_read_after_the_restore_is_stale_without_a_write_from_before_the_backup() {
    expect(&[BackupLacksAnOldValue], "client.reads = 'linearizable'", Fail, &["lost", "stale"]).await;
}

#[tokio::test(start_paused = true)]
async fn the_users_check_gets_only_the_values_that_must_be_there() {
    passes(&[], "check.command = 'check'").await;
}

#[tokio::test(start_paused = true)]
async fn limits_for_outages_leave_out_the_time_without_data() {
    let keys =
        "client.max_gap = '2 s'\nclient.max_failures = 0\nprobe = [{ tcp = 'db:5432', max_gap = '2 s', max_failures = 0 }]";
    passes(&[], keys).await;
    expect(&[BackupBlocksWrites], keys, Fail, &["gap", "failures"]).await;
}

#[tokio::test(start_paused = true)]
async fn the_limit_for_restarts_leaves_out_the_time_without_data() {
    passes(&[ExitsWhileEmpty], "recovery.max_restarts = 0").await;
    expect(&[ExitsAfterRestore], "recovery.max_restarts = 0", Fail, &["restarts"]).await;
}

#[tokio::test(start_paused = true)]
async fn the_rto_lasts_from_the_loss_until_the_application_works_and_can_be_limited() {
    let rto = Duration::from_micros(figures(&passes(&[], "backup.rto = '30 s'").await).rto_us.expect("it works"));
    assert!(rto > START + COMMAND, "{rto:?}");
    expect(&[], "backup.rto = '24 s'", Fail, &["rto"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_tcp_probe_delays_the_restore_for_a_server_without_a_readiness_probe() {
    passes(&[HasNoReadinessProbe], TCP_PROBE).await;
    expect(&[HasNoReadinessProbe], "", Fail, &["restore"]).await;
}

#[tokio::test(start_paused = true)]
async fn pods_that_need_the_restore_to_start_get_it_after_the_wait_or_at_once() {
    let late = passes(&[NeedsRestoreToStart], "").await;
    assert!(text(&late).contains("backup.wait_for_pods = false"));
    passes(&[NeedsRestoreToStart], "backup.wait_for_pods = false\nbackup.rto = '6 s'").await;
}

#[tokio::test(start_paused = true)]
async fn the_control_run_takes_no_backup_and_loses_nothing() {
    let database = Database::new(&[BackupFails]);
    let report = run_on(&database, &drill(""), &Options { is_control: true, ..options_for(&database) }).await;
    assert!(report.is_passing_control() && !database.has_lost_its_volume(), "{}", full_text(&report));
}

#[tokio::test(start_paused = true)]
async fn no_report_has_the_text_of_the_commands() {
    let report = run(&[RestoreFails], "").await;
    assert!(![full_text(&report), report.to_json().expect("JSON"), html(&report).expect("a page")].concat().contains("sesame"));
}

#[test]
fn a_backup_needs_a_client_and_excludes_other_steps() {
    let refusals = [
        TCP_PROBE.to_owned(),
        format!("{CLIENT}\nfault.type = 'kill-pod'\ntarget.pod = 'db-0'\nhold = '0 s'"),
        format!("{CLIENT}\nthen = [{{ at = '1 s', command = 'true' }}]"),
        format!("{CLIENT}\nrounds = 2"),
        format!("{CLIENT}\nclient.rpo = '5 s'"),
        format!("{CLIENT}\nload.api = true"),
        format!("{CLIENT}\nbackup.timeout = '0 s'"),
    ];
    insta::assert_snapshot!(refusals.map(|keys| parse(&format!("{FILE}\n{keys}")).expect_err("refused")).join("\n"));
}

#[test]
fn the_schedules_of_sweeps_and_searches_replace_the_backup() {
    let other =
        parse(&format!("name = 'db'\n{CLIENT}\nfault.type = 'kill-pod'\ntarget.pod = 'db-0'\nhold = '0 s'")).expect("valid");
    assert_eq!(drill("").with_schedule(&other.schedule()).expect("a step").backup, None);
}
