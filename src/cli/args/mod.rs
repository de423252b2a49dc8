//! The command line as clap types: commands, flags and help texts. `values.rs` parses single values.

mod cluster;
mod cluster_name;
mod fault;
mod fork;
mod groups;
mod hosts;
mod inside;
mod install;
mod output;
mod practice;
mod tools;
mod upgrade;
mod values;

pub(crate) use cluster::*;
pub(crate) use cluster_name::GivenName;
pub(crate) use fault::*;
pub(crate) use fork::*;
pub(crate) use hosts::*;
pub(crate) use inside::*;
pub(crate) use output::*;
pub(crate) use practice::*;
pub(crate) use tools::*;
pub(crate) use upgrade::*;

use clap::{Args, Parser, Subcommand};
use ktcw_model::spec::NodeName;
use std::path::PathBuf;

const EXAMPLES: &str = "\
Examples:
  ktcw-vm up                     create a cluster
  ktcw-vm kubectl get nodes      use it
  ktcw-vm drill run leader-kill  test it
  ktcw-vm down                   delete it";

const EXIT_CODES: &str = "\
Exit codes:
  0    success
  1    failure
  2    usage error
  3    a check or drill failed, or a lab is not solved
  4    invalid drill run
  69   host requirements not met
  75   another command is working on the cluster
  130  interrupted";

/// Run highly available Kubernetes clusters on libvirt VMs
#[derive(Debug, Parser)]
#[command(name = "ktcw-vm", version, max_term_width = 110, help_template = groups::help_template())]
#[command(after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
pub(crate) struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = GLOBAL_OPTIONS)]
pub(crate) struct Global {
    /// Cluster name [default: ktcw]
    #[arg(long, short, global = true, env = "KTCW_CLUSTER", hide_env_values = true, value_parser = cluster_name::GivenNameParser)]
    pub cluster: Option<GivenName>,
    /// libvirt connection URI [default: qemu:///system]
    #[arg(long, global = true, env = "KTCW_CONNECT", hide_env_values = true, value_name = "URI")]
    pub connect: Option<String>,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    /// Show debug messages and the causes of an error (-vv: also the messages of libraries)
    #[arg(long, short, global = true, action = clap::ArgAction::Count)]
    pub verbose: u8,
    /// Answer yes to all questions
    #[arg(long, short, global = true)]
    pub yes: bool,
    /// State directory [default: $XDG_STATE_HOME/ktcw-vm]
    #[arg(long, global = true, env = "KTCW_STATE_DIR", hide_env_values = true, value_name = "DIR", value_parser = values::path())]
    pub state_dir: Option<PathBuf>,
}

/// `tests/docs.rs` looks for this heading.
const GLOBAL_OPTIONS: &str = "Global options";

impl Cli {
    /// The format of the output, which some commands also accept as `-o`.
    pub(crate) fn format(&self) -> Format {
        let own = match &self.verb {
            Verb::Status(output) | Verb::List(output) => output.output,
            Verb::Snapshot(SnapshotArgs { command: SnapshotCommand::List(output) }) => output.output,
            Verb::Etcd(EtcdCommand::Show(show)) => show.output.map(Format::from),
            _ => None,
        };
        own.unwrap_or(self.global.format)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Create a cluster, or change it to match the options
    #[command(alias = "create")]
    Up(Up),
    /// Show what `up` would create, without changing anything
    Plan(PlanArgs),
    /// Check the health of the cluster, and run a test workload through it
    Verify {
        /// Also write the results as JUnit XML
        #[arg(long, value_name = "FILE")]
        junit: Option<PathBuf>,
        /// Skip the test workload, and create no object
        #[arg(long)]
        no_workload: bool,
    },
    /// Delete the cluster: VMs, disks, network and keys
    #[command(aliases = ["delete", "destroy"])]
    Down(Down),
    /// Shut down the cluster's VMs
    Stop(Stop),
    /// Start the cluster's VMs
    Start(Start),
    /// Pause all VMs at the same moment
    Pause(Pause),
    /// Resume paused VMs and correct their clocks
    Resume(Resume),
    /// Add or remove nodes
    Node(NodeArgs),
    /// Manage the physical hosts that clusters can run on
    Host(HostsArgs),
    /// Take over a cluster on other hosts from another computer
    Adopt(Adopt),
    /// Upgrade Kubernetes and etcd under load, or go back
    Upgrade(UpgradeArgs),
    /// List the available versions of Kubernetes and etcd
    Versions,
    /// Save and restore the whole cluster
    Snapshot(SnapshotArgs),
    /// Create independent clusters from a snapshot
    Fork(ForkArgs),
    /// Run a command against a fork, then delete the fork
    Run(RunArgs),
    /// Show nodes, etcd members and lease holders
    Status(Output),
    /// Show a live view of the cluster (press q to quit)
    Top(Top),
    /// Watch the cluster in a browser, and break it with clicks
    Ui(Ui),
    /// Read what etcd stores, decoded
    #[command(subcommand)]
    Etcd(EtcdCommand),
    /// Show the writes to etcd that a command causes, and who makes them
    Trace(Trace),
    /// List clusters
    #[command(alias = "ls")]
    List(Output),
    /// Open a shell on a node, or run one command
    Ssh(Ssh),
    /// Show the logs of a node or a component
    Logs(Logs),
    /// Open the serial console of a node
    Console {
        /// Node name, e.g. controller-0
        #[arg(value_parser = NodeName::parse)]
        node: NodeName,
    },
    /// Run kubectl against the cluster
    #[command(disable_help_flag = true, mut_arg("args", |args| args.help("Arguments for kubectl")))]
    Kubectl(PassthroughArgs),
    /// Run etcdctl against the cluster
    #[command(disable_help_flag = true, mut_arg("args", |args| args.help("Arguments for etcdctl")))]
    Etcdctl(PassthroughArgs),
    /// Print the kubeconfig, or merge it into yours
    Kubeconfig(Kubeconfig),
    /// List, check, renew and issue certificates
    Certs(Certs),
    /// Serve the Kubernetes API on a local address
    Proxy(Proxy),
    /// Print the address of a service or the HTTP routes, and forward a port if necessary
    Open(Open),
    /// Run failure drills and report the results
    Drill(DrillArgs),
    /// Inject and repair single faults, for your own tests
    #[command(subcommand)]
    Fault(FaultCommand),
    /// Take a guided tour of the running cluster
    Tour(Tour),
    /// Practise troubleshooting on a broken cluster
    Lab(LabArgs),
    /// Reset an add-on (`up --addons` installs them)
    #[command(subcommand)]
    Addon(AddonCommand),
    /// Manage VM images, and load container images
    Image(ImageArgs),
    /// Install what this computer needs, and give you access to libvirt
    Setup(SetupArgs),
    /// Manage the private libvirt of a computer without systemd
    Libvirt(LibvirtArgs),
    /// Check this computer, or with --running the cluster
    Doctor(DoctorArgs),
    /// Create a support bundle (secrets redacted)
    Support(SupportArgs),
    /// Generate shell completions
    Completions {
        /// Shell to generate completions for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn clap_accepts_the_definitions() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_argument_has_a_help_text() {
        fn walk(command: &clap::Command) {
            for arg in command.get_arguments() {
                assert!(arg.get_help().is_some(), "{} {}", command.get_name(), arg.get_id());
            }
            command.get_subcommands().for_each(walk);
        }
        walk(&Cli::command());
    }

    /// README.md and all pages of docs/.
    fn documents() -> Vec<(PathBuf, String)> {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut left = vec![root.join("README.md"), root.join("docs")];
        let mut documents = Vec::new();
        while let Some(path) = left.pop() {
            if path.is_dir() {
                left.extend(std::fs::read_dir(path).expect("a directory").map(|entry| entry.expect("an entry").path()));
            } else if path.extension().is_some_and(|extension| extension == "md") {
                let text = std::fs::read_to_string(&path).expect("text");
                documents.push((path, text));
            }
        }
        documents
    }

    /// The `ktcw-vm` commands in the code blocks and code spans of a document. A command ends at a pipe, a redirection or a comment.
    fn commands(document: &str) -> Vec<Vec<String>> {
        let parts = document.split("```").enumerate();
        let code = parts.flat_map(|(at, part)| match at % 2 {
            0 => part.split('`').skip(1).step_by(2).collect::<Vec<_>>(),
            _ => part.lines().collect(),
        });
        let mut all = Vec::new();
        for line in code {
            let line = line.split("  #").next().unwrap_or_default();
            for part in line.split("&&").flat_map(|part| part.split(['|', '&', '>', '<', ')'])) {
                let Some((before, rest)) = part.split_once("ktcw-vm ") else { continue };
                if !before.trim().trim_start_matches('$').trim().is_empty() && !before.ends_with("$(") {
                    continue;
                }
                // Every second piece was in quotes.
                let pieces = rest.split('"').enumerate();
                let words = pieces.flat_map(|(at, piece)| match at % 2 {
                    0 => piece.split_whitespace().map(str::to_owned).collect(),
                    _ => vec![piece.to_owned()],
                });
                all.push(std::iter::once("ktcw-vm".to_owned()).chain(words).collect());
            }
        }
        all
    }

    #[test]
    fn the_command_line_accepts_every_command_of_the_documents() {
        let mut count = 0;
        for (path, text) in documents() {
            for words in commands(&text) {
                count += 1;
                if let Err(error) = Cli::try_parse_from(&words) {
                    panic!("{}: {words:?}: {error}", path.display());
                }
            }
        }
        assert!(count > 100, "{count}");
    }

    #[test]
    fn json_output_is_recognized_from_both_options() {
        for (words, json) in [
            (&["ktcw-vm", "up"][..], false),
            (&["ktcw-vm", "up", "--format", "json"], true),
            (&["ktcw-vm", "status", "-o", "json"], true),
            (&["ktcw-vm", "--format", "json", "list", "-o", "text"], false),
            (&["ktcw-vm", "snapshot", "list", "-ojson"], true),
        ] {
            assert_eq!(Cli::try_parse_from(words).expect("good words").format() == Format::Json, json, "{words:?}");
        }
    }
}
