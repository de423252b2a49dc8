//! Which command may run in which state of a cluster: one table, `refuses`, for all operations.
//! The state comes from the journal, the open lab and the VMs. `docs/states.md` is generated from the table.

use crate::error::OpError;
use crate::error::reason::Reason;
use crate::power::state::{ClusterPower, Power};
use crate::power::stopped_or_paused;
use crate::records::lab::{LabRecords, Refused, load_lab_records};
use crate::records::restore::{OpenRestore, open_restore};
use crate::records::{golden_record, unfinished};
use ktcw_model::host::DomainState;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{ClusterSpec, NodeName};
use ktcw_model::step::ClusterStep;
use ktcw_state::ClusterDir;
use ktcw_state::journal::History;

/// Commands whose answer depends on the cluster's state. Commands that only read always run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// `up`: creates the cluster, or whatever is missing of it.
    Up,
    /// `up` with options that change an existing cluster.
    ChangeCluster,
    /// `start`: makes stopped or paused VMs run again.
    Start,
    /// `stop`: shuts VMs down and keeps their disks.
    Stop,
    /// `pause`: suspends VMs, which keep their memory.
    Pause,
    /// `resume`: lets paused VMs continue, and corrects their clocks.
    Resume,
    /// `node add`. Its rules also apply to `ChangeCluster`.
    AddNode,
    /// `node remove`. Its rules also apply to `DrainHost`.
    RemoveNode,
    /// `host drain`, and `host remove`, which drains first.
    DrainHost,
    /// `certs renew`: issues new certificates and installs them on the running nodes.
    RenewCerts,
    /// `upgrade`: changes the version of Kubernetes or etcd.
    Upgrade,
    /// `upgrade --back`. It follows the rules of `RestoreSnapshot`.
    UndoUpgrade,
    /// `snapshot save`, for the memory and disks of all VMs.
    SaveSnapshot,
    /// `snapshot restore`, for a snapshot of all VMs.
    RestoreSnapshot,
    /// `snapshot delete`. The VMs need not run.
    DeleteSnapshot,
    /// `fork`: creates a second cluster from a snapshot. The state of the original decides.
    Fork,
    /// `snapshot export`: writes a backup of the cluster to a file.
    Export,
    /// `snapshot import`: creates a cluster from an exported backup.
    Import,
    /// `image load`: copies container images to the nodes.
    LoadImage,
    /// `addon reset`: undoes the user's changes to an add-on.
    ResetAddon,
    /// `snapshot save --etcd-only`: saves etcd's data without the VMs.
    SaveEtcd,
    /// `snapshot restore`, for a snapshot that has only etcd's data.
    RestoreEtcd,
    /// `drill run`: injects a fault, repairs it, and judges how the cluster behaved.
    RunDrill,
    /// `fault inject`: injects a fault that outlasts the command.
    InjectFault,
    /// `fault repair`: removes injected faults and those of interrupted drills.
    RepairFault,
    /// `lab start`: saves a snapshot, then breaks the cluster for the user to repair.
    StartLab,
    /// `lab check`: grades the user's repair.
    CheckLab,
    /// `lab reset`: closes the lab, and by default restores its snapshot. Its rules also apply to `lab retry` and `lab next`.
    ResetLab,
    /// `down --keep-golden`: powers the VMs off, and keeps the golden snapshot for the next `up`.
    DownKeepGolden,
    /// `down`: deletes the cluster. No condition refuses it.
    Down,
}

impl Command {
    /// The command as the user types it, or with a remark in parentheses. The journal stores these words, and later runs
    /// compare them.
    pub fn words(self) -> &'static str {
        match self {
            Command::Up => "up",
            Command::ChangeCluster => "up (with new settings)",
            Command::Start => "start",
            Command::Stop => "stop",
            Command::Pause => "pause",
            Command::Resume => "resume",
            Command::AddNode => "node add",
            Command::RemoveNode => "node remove",
            Command::DrainHost => "host drain",
            Command::RenewCerts => "certs renew",
            Command::Upgrade => "upgrade",
            Command::UndoUpgrade => "upgrade --back",
            Command::SaveSnapshot => "snapshot save",
            Command::RestoreSnapshot => "snapshot restore",
            Command::DeleteSnapshot => "snapshot delete",
            Command::Fork => "fork",
            Command::Export => "snapshot export",
            Command::Import => "snapshot import",
            Command::LoadImage => "image load",
            Command::ResetAddon => "addon reset",
            Command::SaveEtcd => "snapshot save --etcd-only",
            Command::RestoreEtcd => "snapshot restore (etcd only)",
            Command::RunDrill => "drill run",
            Command::InjectFault => "fault inject",
            Command::RepairFault => "fault repair",
            Command::StartLab => "lab start",
            Command::CheckLab => "lab check",
            Command::ResetLab => "lab reset",
            Command::DownKeepGolden => "down --keep-golden",
            Command::Down => "down",
        }
    }

    /// The command whose rules apply, because both do the same to the cluster.
    fn equivalent(self) -> Command {
        match self {
            Command::ChangeCluster => Command::AddNode,
            Command::DrainHost => Command::RemoveNode,
            Command::UndoUpgrade => Command::RestoreSnapshot,
            other => other,
        }
    }
}

/// Something about a cluster that keeps some commands from running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// `down` could not reach all hosts. New etcd members on the others would have the identity of those that are left.
    PartlyDeleted,
    /// Shut down with `down --keep-golden`, and not restored since.
    GoldenOnly,
    /// A fork that is being created, or whose command was killed.
    InterruptedFork,
    /// The cluster does not have all data of its backup yet.
    InterruptedImport,
    /// VMs may be at different snapshot states.
    InterruptedRestore(String),
    /// A restore that `lab reset` started was interrupted, so VMs may be at different snapshot states.
    InterruptedLabReset(String),
    /// The return from a trial of `lab check` was interrupted, so VMs may be at different snapshot states.
    InterruptedTrial(String),
    /// etcd members may be without data.
    InterruptedEtcdRestore(String),
    /// Nodes may run different versions.
    UnfinishedUpgrade,
    /// The nodes do not match the plan yet. The text names the change.
    UnfinishedChange(&'static str),
    /// The fault of a drill that was interrupted.
    ActiveFault {
        /// Name of the drill that injected the fault.
        drill: String,
        /// ID of the run that did not repair it.
        run: String,
    },
    /// The faults of `fault inject`, each with its ID. Somebody relies on them, so no command repairs them in passing.
    InjectedFaults(Vec<String>),
    /// A lab is open, or its start or reset is unfinished. The value says which.
    OpenLab(Refused),
    /// All VMs are suspended.
    Paused,
    /// All VMs are defined, but shut off.
    Off,
    /// Some VMs are not running, or not defined.
    PartlyRunning(ClusterPower),
    /// VMs that `stop` or `pause` was called for by name, with their states.
    StoppedNodes {
        /// Each node with its state, for example `worker-0 (off)`.
        nodes: Vec<String>,
        /// If true, `resume` is enough; otherwise the VMs need `start`.
        all_paused: bool,
    },
}

/// Whether the condition keeps the command from running. A command that is not refused ignores the condition, or repairs it
/// first.
fn refuses(condition: &Condition, command: Command) -> bool {
    use Command as C;
    let command = command.equivalent();
    match condition {
        Condition::GoldenOnly => !matches!(command, C::Up | C::Fork | C::RestoreSnapshot | C::DownKeepGolden | C::Down),
        Condition::PartlyDeleted | Condition::InterruptedFork => command != C::Down,
        Condition::InterruptedImport => !matches!(command, C::Import | C::Down),
        Condition::InterruptedRestore(_) => !matches!(command, C::RestoreSnapshot | C::DownKeepGolden | C::Down),
        Condition::InterruptedLabReset(_) => !matches!(command, C::StartLab | C::ResetLab | C::DownKeepGolden | C::Down),
        Condition::InterruptedTrial(_) => !matches!(command, C::CheckLab | C::ResetLab | C::DownKeepGolden | C::Down),
        Condition::InterruptedEtcdRestore(_) => {
            !matches!(command, C::Import | C::RestoreEtcd | C::RestoreSnapshot | C::ResetLab | C::DownKeepGolden | C::Down)
        }
        Condition::UnfinishedUpgrade => !matches!(
            command,
            C::Upgrade
                | C::Start
                | C::Stop
                | C::Pause
                | C::Resume
                | C::RestoreSnapshot
                | C::DeleteSnapshot
                | C::Fork
                | C::LoadImage
                | C::Down
        ),
        // An upgrade replaces only the versions, so everything else must match the plan.
        Condition::UnfinishedChange(_) => command == C::Upgrade,
        // `up`, `start`, `stop`, `node` and `drill` repair it first.
        Condition::ActiveFault { .. } => matches!(
            command,
            C::Pause
                | C::Upgrade
                | C::RenewCerts
                | C::SaveSnapshot
                | C::RestoreSnapshot
                | C::SaveEtcd
                | C::Export
                | C::RestoreEtcd
                | C::StartLab
                | C::ResetLab
                | C::DownKeepGolden
        ),
        Condition::InjectedFaults(_) => {
            matches!(command, C::Up | C::Start | C::Stop | C::Resume | C::AddNode | C::RemoveNode | C::RunDrill)
                || refuses(&Condition::ActiveFault { drill: String::new(), run: String::new() }, command)
        }
        // These would solve the lab, break more, or make its snapshot useless.
        Condition::OpenLab(_) => {
            matches!(
                command,
                C::AddNode
                    | C::RemoveNode
                    | C::Upgrade
                    | C::RestoreSnapshot
                    | C::RestoreEtcd
                    | C::RunDrill
                    | C::InjectFault
                    | C::RepairFault
            )
        }
        Condition::Paused | Condition::Off => {
            matches!(
                command,
                C::RenewCerts
                    | C::Upgrade
                    | C::SaveSnapshot
                    | C::Export
                    | C::LoadImage
                    | C::ResetAddon
                    | C::RestoreEtcd
                    | C::RunDrill
                    | C::InjectFault
                    | C::RepairFault
                    | C::StartLab
            )
        }
        // A drill may have switched off single VMs; `fault repair` starts them.
        Condition::PartlyRunning(_) => {
            matches!(
                command,
                C::RenewCerts | C::Upgrade | C::SaveSnapshot | C::Export | C::LoadImage | C::RestoreEtcd | C::StartLab
            )
        }
        Condition::StoppedNodes { .. } => matches!(command, C::RunDrill | C::InjectFault | C::RepairFault),
    }
}

/// All conditions that block some command, the most important first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterState(pub Vec<Condition>);

impl ClusterState {
    /// Conditions from the journal and the open lab. Does not ask libvirt.
    ///
    /// # Errors
    /// `Kind::Failed` if the journal's record of a fault cannot be read.
    pub fn recorded(spec: &ClusterSpec, history: &History, lab_records: &LabRecords) -> Result<ClusterState, OpError> {
        let mut all = Vec::new();
        if spec.placement.is_some() && is_being_deleted(history) {
            all.push(Condition::PartlyDeleted);
        }
        if golden_record::is_down(history) {
            all.push(Condition::GoldenOnly);
        }
        if is_interrupted_fork(history) {
            all.push(Condition::InterruptedFork);
        }
        if history.is_unfinished(&ClusterStep::Import.into()) {
            all.push(Condition::InterruptedImport);
        }
        all.extend(open_restore(history).map(|open| interrupted(open, lab_records)));
        if history.is_unfinished(&ClusterStep::Upgrade.into()) {
            all.push(Condition::UnfinishedUpgrade);
        }
        let faults = ktcw_fault::journal::open(history).map_err(OpError::failed)?;
        // A fault is wanted until the end time that it was injected with. One without an end time counts as forgotten.
        let (injected, forgotten): (Vec<_>, Vec<_>) =
            faults.into_iter().partition(|fault| fault.is_wanted(jiff::Timestamp::now()));
        if !injected.is_empty() {
            all.push(Condition::InjectedFaults(injected.iter().map(ToString::to_string).collect()));
        }
        all.extend(forgotten.into_iter().next().map(|fault| Condition::ActiveFault { drill: fault.drill, run: fault.run }));
        all.extend(lab_records.blocking_lab().map(Condition::OpenLab));
        Ok(ClusterState(all))
    }

    /// Changes that `up` has to finish.
    pub fn unfinished_changes(spec: &ClusterSpec, history: &History) -> ClusterState {
        let changes = [
            (spec.membership.is_changing(), "adding or removing nodes"),
            (!unfinished::nodes_being_resized(history).is_empty(), "resizing the VMs"),
            (unfinished::settings_pending(history), "changing the settings"),
            (unfinished::certificates_pending(history), "renewing the certificates"),
        ];
        ClusterState(
            changes.into_iter().filter_map(|(is_open, what)| is_open.then_some(Condition::UnfinishedChange(what))).collect(),
        )
    }

    /// The condition that follows from the power state of all VMs together.
    pub(crate) fn vms(power: &Power) -> ClusterState {
        ClusterState(match power.summary() {
            ClusterPower::Running => Vec::new(),
            ClusterPower::Paused => vec![Condition::Paused],
            ClusterPower::Off => vec![Condition::Off],
            other => vec![Condition::PartlyRunning(other)],
        })
    }

    /// VMs that `stop` or `pause` was called for by name. A drill must not treat them as faults.
    pub(crate) fn stopped_nodes(power: &Power, history: &History, plan: &Plan) -> ClusterState {
        let resting = stopped_or_paused(history, plan);
        let inactive: Vec<(&NodeName, &str)> = power.not_running().filter(|(node, _)| resting.contains(node)).collect();
        let all_paused = inactive.iter().all(|(node, _)| power.get(node) == Some(DomainState::Paused));
        let nodes: Vec<String> = inactive.iter().map(|(node, word)| format!("{node} ({word})")).collect();
        ClusterState(if nodes.is_empty() { Vec::new() } else { vec![Condition::StoppedNodes { nodes, all_paused }] })
    }
}

/// The condition that an unfinished restore causes.
fn interrupted(open: OpenRestore, lab_records: &LabRecords) -> Condition {
    match open {
        OpenRestore { snapshot, etcd_only: true } => Condition::InterruptedEtcdRestore(snapshot),
        OpenRestore { snapshot, .. } if lab_records.is_reset_snapshot(&snapshot) => Condition::InterruptedLabReset(snapshot),
        OpenRestore { snapshot, .. } if lab_records.is_trial_snapshot(&snapshot) => Condition::InterruptedTrial(snapshot),
        OpenRestore { snapshot, .. } => Condition::InterruptedRestore(snapshot),
    }
}

/// Refuses a command that must not run in this state. The hint names the command that resolves it.
///
/// # Errors
/// `Kind::Failed` for the first condition that refuses the command. The reason is `GoldenOnly`, `Unfinished`, `ActiveFault`, `LabOpen` or
/// `NotRunning`.
pub fn allowed(command: Command, state: &ClusterState, cluster: &str) -> Result<(), OpError> {
    match state.0.iter().find(|condition| refuses(condition, command)) {
        None => Ok(()),
        Some(condition) => Err(condition.refusal(command, cluster).left("No changes were made.")),
    }
}

/// Like `allowed`, with the state recorded in the cluster's directory.
///
/// # Errors
/// The errors of [`allowed`], but never `Reason::NotRunning`, because libvirt is not asked. `Kind::Failed` if the journal is unreadable, or if
/// the lab records are unreadable and the answer depends on them.
pub fn check(command: Command, dir: &ClusterDir) -> Result<(), OpError> {
    allowed(command, &state_for(command, dir)?, dir.name().as_str())
}

/// Like `check`, for the code that injects and repairs faults.
pub(crate) fn check_despite_faults(command: Command, dir: &ClusterDir) -> Result<(), OpError> {
    let mut state = state_for(command, dir)?;
    state.0.retain(|condition| !matches!(condition, Condition::InjectedFaults(_)));
    allowed(command, &state, dir.name().as_str())
}

/// Reads the recorded conditions that may matter for `command`.
fn state_for(command: Command, dir: &ClusterDir) -> Result<ClusterState, OpError> {
    let history = dir.history()?;
    // An unreadable lab record must not block commands that do not depend on labs.
    let depends = open_restore(&history).is_some() || refuses(&Condition::OpenLab(Refused::None), command);
    let lab_records = if depends { load_lab_records(dir)? } else { LabRecords::default() };
    let mut state = ClusterState::recorded(dir.spec(), &history, &lab_records)?;
    // The upgrade cannot continue until the lost nodes are replaced.
    if dir.spec().lost_hosts().next().is_some() && matches!(command.equivalent(), Command::AddNode | Command::RemoveNode) {
        state.0.retain(|condition| *condition != Condition::UnfinishedUpgrade);
    }
    Ok(state)
}

/// Refuses a command that needs VMs in another state.
pub(crate) fn check_vms(command: Command, power: &Power, cluster: &str) -> Result<(), OpError> {
    allowed(command, &ClusterState::vms(power), cluster)
}

impl Condition {
    fn refusal(&self, command: Command, cluster: &str) -> OpError {
        OpError::failed(self.message(cluster)).reason(self.reason()).with_hint(self.solution(command, cluster))
    }

    fn reason(&self) -> Reason {
        match self {
            Condition::GoldenOnly => Reason::GoldenOnly,
            Condition::PartlyDeleted
            | Condition::InterruptedFork
            | Condition::InterruptedImport
            | Condition::InterruptedRestore(_)
            | Condition::InterruptedLabReset(_)
            | Condition::InterruptedTrial(_)
            | Condition::InterruptedEtcdRestore(_)
            | Condition::UnfinishedUpgrade
            | Condition::UnfinishedChange(_) => Reason::Unfinished,
            Condition::ActiveFault { .. } | Condition::InjectedFaults(_) => Reason::ActiveFault,
            Condition::OpenLab(open) => open.reason(),
            Condition::Paused | Condition::Off | Condition::PartlyRunning(_) | Condition::StoppedNodes { .. } => {
                Reason::NotRunning
            }
        }
    }

    /// Describes the condition for the user, for example `cluster ktcw is partly deleted`.
    pub fn message(&self, cluster: &str) -> String {
        match self {
            Condition::PartlyDeleted => format!("cluster {cluster} is partly deleted"),
            Condition::GoldenOnly => format!("cluster {cluster} was deleted except for its golden snapshot"),
            Condition::InterruptedFork => {
                format!("fork {cluster} is incomplete")
            }
            Condition::InterruptedImport => format!("the import of cluster {cluster} has not finished"),
            Condition::InterruptedRestore(snapshot)
            | Condition::InterruptedLabReset(snapshot)
            | Condition::InterruptedTrial(snapshot) => OpenRestore { snapshot: snapshot.clone(), etcd_only: false }.to_string(),
            Condition::InterruptedEtcdRestore(snapshot) => {
                OpenRestore { snapshot: snapshot.clone(), etcd_only: true }.to_string()
            }
            Condition::UnfinishedUpgrade => format!("the upgrade of cluster {cluster} is not finished"),
            Condition::UnfinishedChange(change) => format!("{change} of cluster {cluster} is not finished"),
            Condition::ActiveFault { drill, run } => format!("the fault of drill {drill} (run {run}) is still active"),
            Condition::InjectedFaults(faults) => format!("cluster {cluster} has injected faults: {}", faults.join("; ")),
            Condition::OpenLab(open) => open.to_string(),
            Condition::Paused => not_all_running(cluster, &ClusterPower::Paused),
            Condition::Off => not_all_running(cluster, &ClusterPower::Off),
            Condition::PartlyRunning(power) => not_all_running(cluster, power),
            Condition::StoppedNodes { nodes, .. } => {
                format!("VMs of cluster {cluster} were stopped or paused by command: {}", nodes.join(", "))
            }
        }
    }

    /// Says what to type to resolve the condition, so that `command` can run.
    pub fn solution(&self, command: Command, cluster: &str) -> Option<String> {
        let changes_nodes = matches!(command.equivalent(), Command::AddNode | Command::RemoveNode);
        Some(match self {
            Condition::GoldenOnly => {
                format!("ktcw-vm up -c {cluster} restores it; ktcw-vm down -c {cluster} deletes the snapshot too")
            }
            Condition::PartlyDeleted => format!("ktcw-vm down -c {cluster} finishes it"),
            Condition::InterruptedFork => format!("ktcw-vm down -c {cluster}, then fork again"),
            Condition::InterruptedImport => format!("ktcw-vm snapshot import FILE -c {cluster} finishes it"),
            Condition::InterruptedRestore(snapshot) | Condition::InterruptedEtcdRestore(snapshot) => {
                format!("ktcw-vm snapshot restore {snapshot} -c {cluster} finishes it")
            }
            Condition::InterruptedLabReset(_) => format!("ktcw-vm lab reset -c {cluster} finishes it"),
            Condition::InterruptedTrial(_) => format!("ktcw-vm lab check -c {cluster} finishes it"),
            Condition::UnfinishedUpgrade => unfinished_upgrade_hint(cluster),
            Condition::UnfinishedChange(_) => format!("ktcw-vm up -c {cluster} finishes it"),
            Condition::ActiveFault { .. } | Condition::InjectedFaults(_) => format!("ktcw-vm fault repair -c {cluster}"),
            // A lab that is being closed can only be closed.
            Condition::OpenLab(open) if !changes_nodes || matches!(open, Refused::Closing(_)) => open.hint(cluster),
            Condition::OpenLab(_) => format!(
                "ktcw-vm lab reset -c {cluster} restores the cluster; ktcw-vm lab reset --keep -c {cluster} closes the lab without \
                 restoring it"
            ),
            Condition::Paused => format!("ktcw-vm resume -c {cluster}"),
            Condition::Off => format!("ktcw-vm start -c {cluster}"),
            Condition::PartlyRunning(power) => format!("ktcw-vm {} -c {cluster}", power.command_to_run()?),
            Condition::StoppedNodes { all_paused, .. } => {
                format!("ktcw-vm {} -c {cluster}", if *all_paused { "resume" } else { "start" })
            }
        })
    }
}

fn not_all_running(cluster: &str, power: &ClusterPower) -> String {
    format!("the VMs of cluster {cluster} are {power}; all of them must be running")
}

/// Names the commands that finish or undo an upgrade, and says what undoing it loses.
pub fn unfinished_upgrade_hint(cluster: &str) -> String {
    format!(
        "ktcw-vm upgrade -c {cluster} finishes it; ktcw-vm upgrade --back -c {cluster} undoes it and loses later writes \
         (--keep-data keeps them)"
    )
}

/// The command that finishes an interrupted restore.
pub fn command_to_finish(open: &OpenRestore, lab_records: &LabRecords, cluster: &str) -> String {
    match interrupted(open.clone(), lab_records) {
        Condition::InterruptedLabReset(_) => format!("ktcw-vm lab reset -c {cluster}"),
        Condition::InterruptedTrial(_) => format!("ktcw-vm lab check -c {cluster}"),
        _ => format!("ktcw-vm snapshot restore {} -c {cluster}", open.snapshot),
    }
}

/// Whether `down` has begun to delete the cluster.
pub fn is_being_deleted(history: &History) -> bool {
    history.is_unfinished(&ClusterStep::RemoveCluster.into())
}

/// Whether the creation of a fork has not finished: its disks may be empty, or its VMs may have the original's keys.
pub fn is_interrupted_fork(history: &History) -> bool {
    history.is_unfinished(&ClusterStep::Fork.into())
}

#[cfg(test)]
mod tests;
