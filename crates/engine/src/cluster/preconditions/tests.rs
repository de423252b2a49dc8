//! Compares the table with the documentation, and checks that no hint names a refused command.

use super::*;
use crate::records::lab::{Open, Phase, TRIAL_SNAPSHOT, Title};
use ktcw_model::host::DomainState::{Paused, Running, ShutOff};

/// Changes of the table must show up in the documentation.
#[test]
fn the_documentation_has_every_pair() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/states.md");
    let text = std::fs::read_to_string(&path).expect("docs/states.md");
    let (before, rest) = text.split_once("<!-- table -->\n").expect("a mark before the table");
    let (table, after) = rest.split_once("<!-- end of the table -->").expect("a mark behind the table");
    if std::env::var_os("KTCW_WRITE_DOCS").is_some() {
        let text = format!("{before}<!-- table -->\n{}<!-- end of the table -->{after}", markdown());
        std::fs::write(&path, text).expect("written");
        return;
    }
    assert_eq!(table, markdown(), "KTCW_WRITE_DOCS=1 cargo test --workspace --lib the_documentation writes it");
}

/// The command that a refusal names must not be refused for the same reason.
#[test]
fn no_refusal_suggests_a_command_that_is_refused_too() {
    let mut left = std::collections::BTreeSet::new();
    for (name, condition) in samples() {
        let refused: Vec<Command> = Command::ALL.into_iter().filter(|command| refuses(&condition, *command)).collect();
        for command in &refused {
            let error = allowed(*command, &ClusterState(vec![condition.clone()]), "lab").expect_err("refused");
            left.insert(error.left.unwrap_or_else(|| panic!("{name}: {command:?} does not say what it left")));
            let hint = error.hint.unwrap_or_else(|| panic!("{name}: {command:?} has no hint"));
            let named = Command::ALL.into_iter().find(|other| hint.starts_with(&format!("ktcw-vm {} ", other.words())));
            let named = named.or(hint.starts_with("ktcw-vm lab status").then_some(Command::ResetLab));
            let named = named.unwrap_or_else(|| panic!("{name}: {hint}"));
            assert!(!refuses(&condition, named), "{name}: {command:?} suggests {named:?}, which is refused too");
        }
        assert!(!refuses(&condition, Command::Down), "{name}: a cluster can always be removed");
    }
    insta::assert_snapshot!(Vec::from_iter(left).join("\n"));
}

#[test]
fn the_error_names_the_first_condition_that_refuses() {
    let state = ClusterState(vec![Condition::Paused, Condition::OpenLab(Refused::Open(Title::Lab("nospace".to_owned())))]);
    assert!(allowed(Command::Stop, &state, "lab").is_ok());
    assert_eq!(allowed(Command::RunDrill, &state, "lab").expect_err("paused").hint.as_deref(), Some("ktcw-vm resume -c lab"));
    let error = allowed(Command::AddNode, &state, "lab").expect_err("open");
    assert!(error.reason == Some(Reason::LabOpen) && error.message.contains("nospace"), "{error:?}");
}

#[test]
fn an_interrupted_restore_is_finished_by_the_command_that_started_it() {
    let lab = crate::samples::lab("lost-quorum");
    let phase = Phase::Rewinding;
    let begun = jiff::Timestamp::UNIX_EPOCH;
    let open = Open::new(lab, phase, 1, begun);
    let own = open.snapshot();
    let in_trial = LabRecords { open: Some(Open { phase: Phase::Trial, ..open.clone() }), ..LabRecords::default() };
    let of_trial = OpenRestore { snapshot: TRIAL_SNAPSHOT.to_owned(), etcd_only: false };
    assert_eq!(command_to_finish(&of_trial, &in_trial, "lab"), "ktcw-vm lab check -c lab");
    let lab_records = LabRecords { open: Some(open), ..LabRecords::default() };
    let finishes = |snapshot: &str, etcd_only, lab_records: &LabRecords| {
        command_to_finish(&OpenRestore { snapshot: snapshot.to_owned(), etcd_only }, lab_records, "lab")
    };
    assert_eq!(finishes(&own, false, &lab_records), "ktcw-vm lab reset -c lab");
    assert_eq!(finishes("one", false, &lab_records), "ktcw-vm snapshot restore one -c lab");
    assert_eq!(finishes("store", true, &lab_records), "ktcw-vm snapshot restore store -c lab");
    assert_eq!(finishes(&own, false, &LabRecords::default()), format!("ktcw-vm snapshot restore {own} -c lab"));
}

fn power(states: &[DomainState]) -> Power {
    Power(states.iter().zip(0..).map(|(state, i)| (NodeName::controller(i), Some(*state))).collect())
}

#[test]
fn a_drill_does_not_run_on_a_cluster_that_is_paused_or_off() {
    let hint = |states: &[DomainState]| check_vms(Command::RunDrill, &power(states), "lab").err().and_then(|error| error.hint);
    assert_eq!(hint(&[Paused, Paused, Paused]).as_deref(), Some("ktcw-vm resume -c lab"));
    assert_eq!(hint(&[ShutOff, ShutOff]).as_deref(), Some("ktcw-vm start -c lab"));
    // A drill may have caused this, so `fault repair` must run.
    assert_eq!(hint(&[Paused, Running]), None);
    assert_eq!(hint(&[Running, Running]), None);
}

/// `fault repair` must not boot a VM that the user stopped. A VM that is off for another reason is a fault.
#[test]
fn a_vm_that_the_user_stopped_is_not_a_fault() {
    use ktcw_model::plan::{Accel, samples};
    let plan = samples::plan("lab", 3, 0, Accel::Tcg);
    let place = tempfile::tempdir().expect("a directory");
    let path = place.path().join("journal.jsonl");
    let (journal, _) = ktcw_state::journal::Journal::open(&path, uuid::Uuid::nil(), "pause").expect("opens");
    for node in [0, 1].map(NodeName::controller) {
        journal.begin(ktcw_model::step::ClusterStep::Pause, Some(&node)).expect("written");
    }
    let history = ktcw_state::journal::read(&path).expect("reads");
    let refused = |states: &[DomainState]| {
        let state = ClusterState::stopped_nodes(&power(states), &history, &plan);
        allowed(Command::RepairFault, &state, "lab").err().map(|error| (error.message, error.hint.unwrap_or_default()))
    };
    let (paused, resume) = refused(&[Paused, Running, Running]).expect("refused");
    let (paused_and_off, start) = refused(&[Paused, ShutOff, Running]).expect("refused");
    assert_eq!([resume, start], ["ktcw-vm resume -c lab", "ktcw-vm start -c lab"]);
    insta::assert_snapshot!([paused, paused_and_off].join("\n"));
    assert_eq!(refused(&[Running, Running, ShutOff]), None);
}

#[test]
fn an_upgrade_waits_for_an_unfinished_change() {
    use ktcw_model::plan::{Accel, samples};
    use ktcw_model::step::NodeStep;
    let spec = samples::plan("lab", 3, 0, Accel::Tcg).spec;
    let place = tempfile::tempdir().expect("a directory");
    let path = place.path().join("journal.jsonl");
    let (journal, _) = ktcw_state::journal::Journal::open(&path, uuid::Uuid::nil(), "up").expect("opens");
    let refusal = || {
        let state = ClusterState::unfinished_changes(&spec, &ktcw_state::journal::read(&path).expect("reads"));
        allowed(Command::Upgrade, &state, "lab").err().and_then(|error| error.reason)
    };
    let resize = NodeStep::Resize.of(&NodeName::controller(0));
    for step in [resize, ClusterStep::ChangeSettings.into(), ClusterStep::RenewCertificates.into()] {
        journal.begin(step.clone(), None).expect("written");
        assert_eq!(refusal(), Some(Reason::Unfinished), "{step}");
        journal.done(step.clone(), None).expect("written");
        assert_eq!(refusal(), None, "{step}");
    }
}

/// The table as Markdown. Each condition has a row with the shorter list: the commands that it refuses, or those that it allows.
fn markdown() -> String {
    let list =
        |commands: Vec<Command>| commands.iter().map(|command| format!("`{}`", command.words())).collect::<Vec<_>>().join(", ");
    let mut text = String::from("| State | It refuses |\n|---|---|\n");
    for (name, condition) in samples() {
        let (refused, allowed): (Vec<_>, Vec<_>) = Command::ALL.into_iter().partition(|command| refuses(&condition, *command));
        let rule =
            if refused.len() <= allowed.len() { list(refused) } else { format!("**all changes except** {}", list(allowed)) };
        text.push_str(&format!("| {name} | {rule} |\n"));
    }
    text
}

/// One condition of each kind, with its name in the documentation.
fn samples() -> [(&'static str, Condition); 17] {
    let one = || "one".to_owned();
    [
        ("deleted on some hosts", Condition::PartlyDeleted),
        ("only the golden snapshot is left", Condition::GoldenOnly),
        ("interrupted fork", Condition::InterruptedFork),
        ("interrupted import", Condition::InterruptedImport),
        ("interrupted restore", Condition::InterruptedRestore(one())),
        ("interrupted lab reset", Condition::InterruptedLabReset(one())),
        ("interrupted return from a trial", Condition::InterruptedTrial(one())),
        ("interrupted etcd restore", Condition::InterruptedEtcdRestore(one())),
        ("unfinished upgrade", Condition::UnfinishedUpgrade),
        ("unfinished change", Condition::UnfinishedChange("changing the settings")),
        ("active fault", Condition::ActiveFault { drill: one(), run: one() }),
        ("injected faults", Condition::InjectedFaults(vec![one()])),
        ("open lab", Condition::OpenLab(Refused::Open(Title::Lab(one())))),
        ("paused", Condition::Paused),
        ("off", Condition::Off),
        ("VMs down unexpectedly", Condition::PartlyRunning(ClusterPower::Mixed("2 running, 1 off".to_owned()))),
        ("nodes that you stopped", Condition::StoppedNodes { nodes: vec![one()], all_paused: false }),
    ]
}

impl Command {
    const ALL: [Command; 30] = [
        Command::Up,
        Command::ChangeCluster,
        Command::Start,
        Command::Stop,
        Command::Pause,
        Command::Resume,
        Command::AddNode,
        Command::RemoveNode,
        Command::DrainHost,
        Command::RenewCerts,
        Command::Upgrade,
        Command::UndoUpgrade,
        Command::SaveSnapshot,
        Command::RestoreSnapshot,
        Command::DeleteSnapshot,
        Command::Fork,
        Command::Export,
        Command::Import,
        Command::LoadImage,
        Command::ResetAddon,
        Command::SaveEtcd,
        Command::RestoreEtcd,
        Command::RunDrill,
        Command::InjectFault,
        Command::RepairFault,
        Command::StartLab,
        Command::CheckLab,
        Command::ResetLab,
        Command::DownKeepGolden,
        Command::Down,
    ];
}
