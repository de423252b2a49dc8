//! Which snapshots the runner saves, restores and deletes, and what becomes of the user's work.

use super::lost_volumes::VOLUME;
use super::testbed::{Content, Outcome, SimulatedCluster, User};
use super::world::Trait;
use super::{CLIENT, KILL, WITHIN_4_S};
use ktcw_engine::error::Kind;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::records::snapshot::Keeper;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::verdict::DrillOutcome::{self, Fail, Invalid, Pass};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// The application fails the drill in a way that only a control run can confirm.
const FAILS: &[Trait] = &[Trait::SlowStart];

fn drill(setup: Option<&str>) -> Drill {
    let setup = setup.map(|command| format!("setup.command = '{command}'")).unwrap_or_default();
    parse(&format!("name = 'db'\nload.interval_ms = 100\n{KILL}\n{WITHIN_4_S}\n{setup}")).expect("valid")
}

impl SimulatedCluster {
    /// `drill run`, for a drill whose setup has this command.
    async fn run_with(&self, setup: &str, user: User) -> Outcome<()> {
        self.command(user, async |runner| runner.run_drill(&drill(Some(setup)), 1, &mut 0).await.map(drop)).await
    }

    /// A cluster on which the setup `v1` has run.
    async fn drilled() -> SimulatedCluster {
        let cluster = SimulatedCluster::new(&[], 0);
        cluster.run_with("v1", User::Absent).await.ended.expect("the first drill discards nothing");
        cluster
    }

    fn log(&self) -> String {
        self.state().log.join(", ")
    }

    fn names(&self) -> Vec<String> {
        self.state().snapshots.iter().map(|(snapshot, _)| snapshot.name.to_string()).collect()
    }

    fn users_snapshots(&self) -> Vec<(String, Content)> {
        let state = self.state();
        let of_user = state.snapshots.iter().filter(|(snapshot, _)| snapshot.keeper == Keeper::User);
        of_user.map(|(snapshot, content)| (snapshot.name.to_string(), content.clone())).collect()
    }

    /// Makes the existing snapshots unfit, as `node add` does.
    fn add_node(&self) {
        let mut state = self.state();
        state.changed = state.tick();
    }
}

impl<T> Outcome<T> {
    fn verdicts(&self) -> Vec<DrillOutcome> {
        self.reports.iter().map(|report| report.judgement.result).collect()
    }

    fn reason(&self) -> Option<Reason> {
        self.ended.as_ref().err().expect("an error").reason
    }
}

#[tokio::test(start_paused = true)]
async fn a_setup_runs_once_and_a_changed_one_replaces_its_snapshot() {
    let cluster = SimulatedCluster::drilled().await;
    assert_eq!(cluster.log(), "save before-drills, install v1, save drill-v1-1, run");
    assert_eq!(cluster.run_with("v1", User::AssumesYes).await.verdicts(), [Pass]);
    assert_eq!(cluster.log(), "restore drill-v1-1, run");
    cluster.run_with("v2", User::AssumesYes).await.ended.expect("it runs");
    assert_eq!(cluster.log(), "restore before-drills, install v2, delete drill-v1-1, save drill-v2-1, run");
    assert_eq!(cluster.state().content.installed, ["v2"]);
}

#[tokio::test(start_paused = true)]
async fn drills_of_one_series_keep_each_others_setups() {
    let cluster = SimulatedCluster::new(&[], 0);
    let both = cluster.command(User::Absent, async |runner| {
        runner.set_up(&drill(Some("v1"))).await?;
        runner.set_up(&drill(Some("v2"))).await
    });
    both.await.ended.expect("no question, because this command has saved the base");
    assert_eq!(cluster.names(), ["before-drills", "drill-v1-1", "drill-v2-1"]);
}

#[tokio::test(start_paused = true)]
async fn a_pushed_tag_is_pulled_before_the_setup_runs_again() {
    let cluster = SimulatedCluster::drilled().await;
    cluster.state().is_tag_pushed = true;
    cluster.run_with("v1", User::AssumesYes).await.ended.expect("it runs");
    assert!(cluster.log().ends_with("restore before-drills, pull db:1, install v1, delete drill-v1-1, save drill-v1-1, run"));
}

#[tokio::test(start_paused = true)]
async fn images_that_are_newer_than_the_base_get_a_snapshot_for_all_setups() {
    let cluster = SimulatedCluster::drilled().await;
    let now = cluster.state().tick();
    cluster.state().image_loaded = now;
    cluster.run_with("v2", User::AssumesYes).await.ended.expect("it runs");
    assert!(cluster.log().starts_with("restore before-drills, save drill-images, install v2"));
    cluster.run_with("v3", User::AssumesYes).await.ended.expect("it runs");
    assert!(cluster.log().starts_with("restore drill-images, install v3"));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_restored_unless_the_user_agrees() {
    let cluster = SimulatedCluster::drilled().await;
    cluster.state().content.work.push("a namespace");
    assert_eq!(cluster.run_with("v1", User::Absent).await.reason(), Some(Reason::NeedsTerminal));
    assert_eq!(cluster.log(), "");
    let declined = cluster.run_with("v1", User::Declines).await;
    assert!(declined.ended.is_err() && declined.shown.contains("discard all changes"), "{}", declined.shown);
    assert_eq!(cluster.log(), "");
    cluster.run_with("v1", User::Agrees).await.ended.expect("it runs");
    assert_eq!(cluster.log(), "restore drill-v1-1, run");
}

#[tokio::test(start_paused = true)]
async fn with_yes_the_users_work_is_saved_once_and_named() {
    let cluster = SimulatedCluster::drilled().await;
    cluster.state().content.work.push("a namespace");
    let outcome = cluster.run_with("v1", User::AssumesYes).await;
    let [(name, content)] = &cluster.users_snapshots()[..] else { panic!("{:?}", cluster.names()) };
    assert_eq!(content.work, ["a namespace"]);
    assert!(outcome.shown.contains(&format!("snapshot restore {name}")), "{}", outcome.shown);
    cluster.run_with("v1", User::AssumesYes).await.ended.expect("it runs");
    assert_eq!(cluster.log(), "restore drill-v1-1, run");
}

#[tokio::test(start_paused = true)]
async fn work_that_cannot_be_saved_stops_the_drill_and_is_saved_by_the_next() {
    let cluster = SimulatedCluster::drilled().await;
    cluster.state().content.work.push("a namespace");
    cluster.state().failing = Some(("save your-work", Kind::Failed));
    let error = cluster.run_with("v1", User::AssumesYes).await.ended.expect_err("not saved");
    assert!(error.message.contains("your work could not be saved") && !cluster.log().contains("restore"));
    cluster.state().failing = None;
    cluster.run_with("v1", User::AssumesYes).await.ended.expect("it runs");
    assert_eq!(cluster.users_snapshots()[0].1.work, ["a namespace"]);
}

#[tokio::test(start_paused = true)]
async fn a_drill_does_not_undo_an_upgrade() {
    let cluster = SimulatedCluster::drilled().await;
    let now = cluster.state().tick();
    cluster.state().upgraded = now;
    assert_eq!(cluster.run_with("v1", User::AssumesYes).await.reason(), Some(Reason::Incompatible));
    assert_eq!(cluster.log(), "");
}

#[tokio::test(start_paused = true)]
async fn a_base_that_no_longer_fits_is_replaced_only_if_it_is_ours_and_the_user_agrees() {
    let cases =
        [(Keeper::Program, User::Agrees, true), (Keeper::Program, User::Declines, false), (Keeper::User, User::Agrees, false)];
    for (keeper, user, is_replaced) in cases {
        let cluster = SimulatedCluster::new(&[], 0);
        cluster.state().add_snapshot("before-drills", None, keeper);
        cluster.add_node();
        assert_eq!(cluster.run_with("v1", user).await.ended.is_ok(), is_replaced, "{keeper:?}, {user:?}");
        assert_eq!(cluster.log().starts_with("delete before-drills, save before-drills"), is_replaced);
        assert_eq!(cluster.log().is_empty(), !is_replaced);
    }
}

#[tokio::test(start_paused = true)]
async fn the_pods_of_an_earlier_setup_never_become_a_part_of_the_base() {
    let cluster = SimulatedCluster::drilled().await;
    cluster.add_node();
    let error = cluster.run_with("v2", User::AssumesYes).await.ended.expect_err("refused");
    assert!(error.text().contains("uninstall what runs in namespace default") && cluster.log().is_empty());
}

#[tokio::test(start_paused = true)]
async fn after_its_control_run_a_failure_is_restored_for_the_user_to_inspect() {
    let cluster = SimulatedCluster::new(FAILS, 0);
    assert_eq!(cluster.run_with("v1", User::Absent).await.verdicts(), [Pass, Fail]);
    let after_the_run = "run, save failed-run, restore drill-v1-1, control run, restore failed-run, delete failed-run";
    assert!(cluster.log().ends_with(after_the_run), "{}", cluster.log());
    assert_eq!(cluster.state().content.faults, 1);
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_control_run_keeps_the_report_and_the_failed_state() {
    let cluster = SimulatedCluster::new(FAILS, 0);
    cluster.state().failing = Some(("control run", Kind::Interrupted));
    let outcome = cluster.run_with("v1", User::Absent).await;
    assert_eq!(outcome.verdicts(), [Invalid]);
    assert!(outcome.shown.contains("snapshot restore failed-run"), "{}", outcome.shown);
    assert_eq!(cluster.state().snapshot("failed-run").expect("kept").1.faults, 1);
}

#[tokio::test(start_paused = true)]
async fn the_users_snapshots_stay_even_with_our_names_and_notes() {
    let cluster = SimulatedCluster::new(FAILS, 0);
    cluster.state().add_snapshot(
        "failed-run",
        Some("the state after a failed run, until its control run has ended"),
        Keeper::User,
    );
    cluster.state().add_snapshot("mine", Some("drill db starts here"), Keeper::User);
    let before = cluster.users_snapshots();
    assert_eq!(cluster.run_with("v1", User::Absent).await.verdicts(), [Pass, Fail]);
    assert!(cluster.log().ends_with("restore failed-run-2, delete failed-run-2"), "{}", cluster.log());
    assert_eq!(cluster.users_snapshots(), before);
}

#[tokio::test(start_paused = true)]
async fn without_a_setup_the_control_run_comes_first_and_no_snapshot_is_touched() {
    let cluster = SimulatedCluster::new(&[], 0);
    let outcome = cluster.command(User::Absent, async |runner| runner.run_drill(&drill(None), 1, &mut 0).await).await;
    assert_eq!(outcome.verdicts(), [Pass, Pass]);
    assert_eq!(cluster.log(), "control run, run");
}

#[tokio::test(start_paused = true)]
async fn before_a_drill_without_a_setup_loses_volumes_the_cluster_settles_and_is_saved() {
    let cluster = SimulatedCluster::new(&[], 0);
    let lossy = parse(&format!("name = 'db'\n{VOLUME}\n{CLIENT}")).expect("valid");
    let series = cluster.command(User::Absent, async |runner| {
        runner.run_drill(&drill(None), 1, &mut 0).await?;
        cluster.state().failing = Some(("control run", Kind::Interrupted));
        runner.run_drill(&lossy, 1, &mut 0).await
    });
    assert_eq!(series.await.ended.expect_err("interrupted").kind, Kind::Interrupted);
    let [name] = &cluster.names()[..] else { panic!("{}", cluster.log()) };
    assert_eq!(cluster.log(), format!("control run, run, save {name}, control run"));
}

#[tokio::test(start_paused = true)]
async fn a_series_restores_the_installation_and_keeps_its_snapshot_only_after_a_failure() {
    for has_failed in [false, true] {
        let cluster = SimulatedCluster::new(&[], 0);
        cluster.state().content.work.push("my application");
        let before = cluster.state().content.clone();
        let series = cluster.command(User::Absent, async |runner| {
            let installed = runner.save_installation("sweep").await?;
            runner.run_against(&mut Default::default(), &drill(None), Some(&installed), 0).await?.expect("a target");
            runner.end_with(&installed, has_failed).await
        });
        series.await.ended.expect("it runs");
        assert_eq!(cluster.state().content, before);
        assert_eq!(cluster.names().len(), usize::from(has_failed));
    }
}

#[tokio::test(start_paused = true)]
async fn no_sequence_of_commands_and_errors_loses_work_without_a_yes_on_a_terminal() {
    const WORK: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    const ACTIONS: [&str; 7] = ["save", "save your-work", "save drill", "restore", "install", "delete", "control run"];
    for seed in 0..40 {
        let mut random = SmallRng::seed_from_u64(seed);
        let cluster = SimulatedCluster::new(if seed % 2 == 0 { FAILS } else { &[] }, 0);
        let mut made = Vec::new();
        for work in WORK {
            if random.random_bool(0.6) {
                cluster.state().content.work.push(work);
                made.push(work);
            }
            let failing = ACTIONS.choose(&mut random).filter(|_| random.random_bool(0.3));
            cluster.state().failing = failing.map(|action| (*action, Kind::Failed));
            let user = *[User::Absent, User::AssumesYes, User::AssumesYes, User::Declines].choose(&mut random).expect("a user");
            let before = cluster.users_snapshots();
            cluster.run_with(["v1", "v2"].choose(&mut random).expect("a setup"), user).await;

            assert!(cluster.users_snapshots().starts_with(&before), "seed {seed}: {}", cluster.log());
            let state = cluster.state();
            let is_kept =
                |work| state.snapshots.iter().map(|(_, saved)| saved).chain([&state.content]).any(|it| it.work.contains(work));
            assert!(made.iter().all(is_kept), "seed {seed}: {:?}", state.log);
        }
    }
}
