//! Options of the commands for a running cluster: snapshots, drills, labs, the tour and the live view.

use super::cluster::HostArgs;
use super::fork::ForkArgs;
use super::install::InstallArgs;
use super::output::Output;
use super::values::{count, duration, number, tour_step};
use super::values::{delay, one_of};
use clap::ArgGroup;
use clap::{Args, Subcommand};
use ktcw_engine::records::snapshot::Name;
use ktcw_explore::search::Shard;
use ktcw_explore::sweep::faults::fault_names;
use ktcw_fault::kinds::PRESETS;
use ktcw_lab::format::{Level, Topic};
use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Clone, Args)]
pub(crate) struct SnapshotArgs {
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save memory and disks of all VMs
    #[command(alias = "create")]
    Save(SnapshotSave),
    /// List snapshots
    #[command(alias = "ls")]
    List(Output),
    /// Restore the cluster from a snapshot
    Restore {
        /// Snapshot name
        #[arg(value_parser = Name::parse)]
        name: Name,
        /// Skip the final health check
        #[arg(long)]
        no_verify: bool,
    },
    /// The same as the top-level command `fork`
    Fork(ForkArgs),
    /// Write an encrypted backup of the running cluster to a file
    Export(BackupFile),
    /// Create a cluster from a backup
    Import(SnapshotImport),
    /// Delete a snapshot
    #[command(alias = "rm")]
    Delete {
        /// Snapshot name
        #[arg(value_parser = Name::parse)]
        name: Name,
    },
}

#[derive(Debug, Clone, Args)]
pub(crate) struct BackupFile {
    /// Backup file
    pub file: PathBuf,
    /// Read the passphrase from the first line of this file [default: ask for it]
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SnapshotImport {
    #[command(flatten)]
    pub backup: BackupFile,
    #[command(flatten)]
    pub host: HostArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SnapshotSave {
    /// Snapshot name
    #[arg(value_parser = Name::parse)]
    pub name: Name,
    /// Note for `snapshot list`
    #[arg(long, short = 'm', value_name = "TEXT")]
    pub note: Option<String>,
    /// Save even if health checks fail; with --etcd-only, even without a quorum
    #[arg(long)]
    pub force: bool,
    /// Save only etcd's data, like `etcdctl snapshot save`
    #[arg(long)]
    pub etcd_only: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DrillArgs {
    #[command(subcommand)]
    pub command: DrillCommand,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DrillNew {
    /// The file to create
    #[arg(default_value = "drill.toml")]
    pub file: PathBuf,
    /// The server, as a pod would name it: postgresql://, mysql://, redis://, mongodb://, nats://, amqp://, kafka://, s3:// or http://;
    /// or ${secret:NAME/KEY} if a Secret has the whole URL
    #[arg(long)]
    pub url: Option<String>,
    /// The client for a URL in a Secret: postgresql, mysql, redis, mongodb, nats, rabbitmq, kafka, s3 or http
    #[arg(long, value_name = "NAME", requires = "url")]
    pub client: Option<String>,
    /// Image archive, or name of an image in Docker or Podman; can be repeated
    #[arg(long = "image", value_name = "IMAGE", requires = "url")]
    pub images: Vec<String>,
    #[command(flatten)]
    pub install: InstallArgs,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum DrillCommand {
    /// List drills with their faults, targets and expected results
    #[command(alias = "ls")]
    List(DrillList),
    /// Run one drill, or all
    Run(DrillRun),
    /// Write a drill file for your own application; with --url, also its client
    #[command(after_help = "\
Examples:
  ktcw-vm drill new db.toml --url 'mysql://app:${secret:db/password}@db/app' --chart ./mariadb
  ktcw-vm drill new db.toml --url '${secret:db-app/uri}' --client postgresql --chart ./operator --manifest db.yaml")]
    New(DrillNew),
    /// Run a drill's setup, and try its probes, client and check once, without a fault; writes one value
    Try {
        /// Drill file with a probe or a client
        file: String,
        /// Run the setup again, even if nothing seems to have changed
        #[arg(long)]
        fresh_setup: bool,
    },
    /// Run a program on this computer, with the cluster's DNS names and addresses
    Exec(DrillExec),
    /// Try each kind of fault on your application, and print its outage and its loss for each
    Sweep(DrillSweep),
    /// Try schedules of overlapping faults on your application, and keep those that fail
    Search(DrillSearch),
    /// Reduce a failing drill to the faults that it needs
    Shrink(DrillShrink),
    /// Show the report of a run, or compare two runs
    Report(DrillReport),
    /// Started by `run` as a second process: removes the faults if the first one dies
    #[command(hide = true)]
    Watch(DrillWatch),
    /// Started inside a new network namespace: passes its sockets to the process that serves it
    #[command(hide = true)]
    SendSockets,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm drill exec -- psql -h db
  ktcw-vm drill exec -n shop -- curl http://web/")]
pub(crate) struct DrillExec {
    /// The namespace of short names, and of kubectl
    #[arg(long, short, value_name = "NAME", default_value = "default")]
    pub namespace: String,
    /// The program and its arguments [default: your shell]
    #[arg(trailing_var_arg = true)]
    pub command: Vec<OsString>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DrillWatch {
    /// Run to watch
    pub run: String,
    /// How long to wait after the process has died
    #[arg(long, value_name = "SECONDS", value_parser = number)]
    pub after: u64,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DrillList {
    /// Show only this drill. If it is a file, check it without a cluster
    pub drill: Option<String>,
    /// Print the JSON schema of drill files
    #[arg(long, conflicts_with = "drill")]
    pub schema: bool,
    /// Print the drill as a file, to start your own from
    #[arg(long, requires = "drill", conflicts_with = "schema")]
    pub toml: bool,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm drill run leader-kill
  ktcw-vm drill run leader-kill --repeat 10 --gate \"write_gap=2 s\"
  ktcw-vm drill run ./my-drill.toml")]
pub(crate) struct DrillRun {
    /// Name or number of a drill, `all`, or a drill file
    pub drill: String,
    /// Number of runs
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = |text: &str| count::<u32>(text, 1..=1000))]
    pub repeat: u32,
    /// Seed for random choices, to repeat an earlier run [default: random]
    #[arg(long, value_parser = number)]
    pub seed: Option<u64>,
    /// Change an expected result, such as "rpo=5 s"; an unknown key lists the others
    #[arg(long = "gate", value_name = "KEY=VALUE")]
    pub gates: Vec<String>,
    /// Change the target: leader, follower, minority, majority, all-members, vip-holder, worker, host, node-of=app=db, …
    #[arg(long, value_name = "RULE")]
    pub target: Option<String>,
    /// Cut a host's power with the commands of `host add`, not only that of its VMs
    #[arg(long)]
    pub for_real: bool,
    /// Show all checks, not only failed ones
    #[arg(long)]
    pub checks: bool,
    /// Run the setup again, even if nothing seems to have changed
    #[arg(long)]
    pub fresh_setup: bool,
    /// Also write the results as JUnit XML
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DrillSweep {
    /// Drill files with a probe or a client; each becomes a column
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<String>,
    /// After this much real time, finish one run and stop; the same command continues the sweep
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    pub budget: Duration,
    /// Number of runs of each fault on each role
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = |text: &str| count::<u16>(text, 1..=1000))]
    pub runs: u16,
    /// Try only these faults
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',', value_parser = fault_names())]
    pub faults: Vec<String>,
    /// Try every fault on every replica, and not only on the pod that takes the writes
    #[arg(long)]
    pub all_replicas: bool,
    /// Try only one part of the faults, such as 2/4
    #[arg(long, value_name = "K/N", default_value = "1/1")]
    pub shard: Shard,
    /// Directory for the scorecard, the progress, and a drill file of each failure
    #[arg(long, value_name = "DIR", default_value = "sweep")]
    pub out: PathBuf,
    /// Run the setup again, even if nothing seems to have changed
    #[arg(long)]
    pub fresh_setup: bool,
    /// Also write the scorecard as JUnit XML
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DrillSearch {
    /// Drill file with a probe or a client; its own faults are not used
    pub file: String,
    /// After this much real time, finish one run and stop; the same command continues the search
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration)]
    pub budget: Duration,
    /// Stop earlier, when this many schedules have run
    #[arg(long, value_name = "N", value_parser = |text: &str| count::<usize>(text, 1..=100_000))]
    pub schedules: Option<usize>,
    /// The same seed gives the same schedules [default: random]
    #[arg(long, value_parser = number)]
    pub seed: Option<u64>,
    /// Run only one part of the schedules, such as 2/8; needs --seed
    #[arg(long, value_name = "K/N", default_value = "1/1")]
    pub shard: Shard,
    /// Try only these faults
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',', value_parser = PRESETS.map(|(name, _)| name))]
    pub faults: Vec<String>,
    /// Directory for the progress, the page, and a drill file of each failure
    #[arg(long, value_name = "DIR", default_value = "search")]
    pub out: PathBuf,
    /// Run the setup again, even if nothing seems to have changed
    #[arg(long)]
    pub fresh_setup: bool,
    /// Also write the results as JUnit XML
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DrillShrink {
    /// Drill file that fails, such as one from a search
    pub file: String,
    /// After this much real time, finish one run and stop
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    pub budget: Duration,
    /// The check that must keep failing, such as `lost` [default: the first that fails]
    #[arg(long, value_name = "ID")]
    pub check: Option<String>,
    /// Number of runs of the result, to measure how often it fails
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = |text: &str| count::<usize>(text, 1..=1000))]
    pub runs: usize,
    /// The drill file to create [default: FILE, with -shrunk added to its name]
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DrillReport {
    /// Run IDs or report files [default: the last run]
    #[arg(value_name = "RUN")]
    pub runs: Vec<String>,
    /// Write the report as an HTML page
    #[arg(long)]
    pub html: bool,
    /// Compare two runs
    #[arg(long, conflicts_with = "html")]
    pub compare: bool,
    /// Print the JSON schema of reports
    #[arg(long, conflicts_with_all = ["runs", "html", "compare"])]
    pub schema: bool,
    /// With --schema: the schema for several runs (`drill run all`, --repeat)
    #[arg(long, requires = "schema")]
    pub series: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Top {
    /// Print the view once as plain text
    #[arg(long)]
    pub once: bool,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "From another computer, forward the port first:\n  ssh -L 7420:127.0.0.1:7420 HOST")]
pub(crate) struct Ui {
    /// Port on 127.0.0.1; 0 takes any free one [default: the first free one from 7420]
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Only print the address
    #[arg(long)]
    pub no_browser: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Tour {
    /// List the steps
    #[arg(long, conflicts_with = "step")]
    pub list: bool,
    /// Start at this step [default: where you left off]
    #[arg(long, value_name = "N", value_parser = tour_step)]
    pub step: Option<u16>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabArgs {
    #[command(subcommand)]
    pub command: LabCommand,
    /// Directory with additional labs (*.toml, see `lab list --schema`)
    #[arg(long, global = true, value_name = "DIR")]
    pub labs: Option<PathBuf>,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum LabCommand {
    /// List labs and your progress
    #[command(alias = "ls")]
    List(LabList),
    /// Save the cluster, then break it
    #[command(group(ArgGroup::new("which").required(true).args(["name", "random"])))]
    Start(LabChoice),
    /// Check your solution (exit code 3 until the lab is solved)
    Check,
    /// Show the next hint
    Hint,
    /// Restore the cluster and close the lab
    Reset(LabReset),
    /// Restore the cluster, and inject the same fault again
    Retry,
    /// End the lab, and start the next: the lessons, then incidents from easy to hard
    Next(LabChoice),
    /// Show the open lab, and how the shop is doing
    Status(LabStatus),
    /// Give up, and show the solution
    Solution(LabSolution),
    /// Show who has solved what, with time, hints and outage
    Board(LabClass),
    /// Delete the results of all labs
    Forget(LabClass),
    /// Prove that labs are solved by their solutions, and by no cheat
    Test(LabTest),
    /// Play the shop's customers in the background
    #[command(hide = true)]
    Attend,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabList {
    /// Print the JSON schema of lab files
    #[arg(long)]
    pub schema: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabChoice {
    /// Lab name, or a lab's file
    #[arg(conflicts_with_all = ["random", "level", "topic"])]
    pub name: Option<String>,
    /// Draw any unsolved incident, and hide its name until it is solved
    #[arg(long)]
    pub random: bool,
    /// Draw only labs of this level
    #[arg(long, value_parser = one_of::<Level>())]
    pub level: Option<Level>,
    /// Draw only labs about this topic
    #[arg(long, value_parser = one_of::<Topic>())]
    pub topic: Option<Topic>,
    /// Decides the lab, its variant, its nodes and its moment [default: random]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Let the fault come at an unknown moment, such as 5m-20m
    #[arg(long = "in", value_name = "FROM-TO", value_parser = delay)]
    pub delay: Option<RangeInclusive<Duration>>,
    #[command(flatten)]
    pub class: LabClass,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabClass {
    /// Do this for each fork whose name starts with PREFIX
    #[arg(long)]
    pub prefix: Option<String>,
}

impl LabCommand {
    /// The prefix of the forks on which the command starts a lab, if it does that for a class.
    pub(crate) fn starts_on_forks(&self) -> Option<&str> {
        match self {
            LabCommand::Start(choice) | LabCommand::Next(choice) => choice.class.prefix.as_deref(),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabStatus {
    /// Wait for the alert of a lab that was started with --in
    #[arg(long)]
    pub wait: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabTest {
    /// Lab names, files of labs, or `all`
    #[arg(required = true, value_name = "LAB")]
    pub names: Vec<String>,
    /// Test only the solution, which is quicker but proves less
    #[arg(long)]
    pub no_cheats: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabReset {
    /// Close the lab without restoring the cluster
    #[arg(long)]
    pub keep: bool,
    /// Skip the final health check
    #[arg(long)]
    pub no_verify: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LabSolution {
    /// Lab name [default: the open lab]
    pub name: Option<String>,
    /// Print only the commands, as a shell script for the open lab
    #[arg(long, conflicts_with = "name")]
    pub commands: bool,
}
