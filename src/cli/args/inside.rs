//! Options of `ktcw-vm etcd` and `ktcw-vm trace`.

use super::output::Format;
use super::values::duration;
use clap::{Args, Subcommand, ValueEnum};
use ktcw_model::spec::NodeName;
use std::time::Duration;

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum EtcdCommand {
    /// Print an object as etcd stores it, even without an API server or a quorum
    Show(EtcdShow),
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm etcd show pod/web-0
  ktcw-vm etcd show deployment/coredns -n kube-system --history
  ktcw-vm etcd show /registry/namespaces/default --member controller-1")]
pub(crate) struct EtcdShow {
    /// An object, as kubectl names it, or a key of etcd
    #[arg(value_name = "TYPE/NAME|KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub what: String,
    /// Namespace of the object
    #[arg(long, short, default_value = "default", value_name = "NAME")]
    pub namespace: String,
    /// Show what each revision has changed, also for a deleted object
    #[arg(long)]
    pub history: bool,
    /// Read this member's own copy, which may be stale [default: any member with a quorum]
    #[arg(long, value_name = "NODE", value_parser = NodeName::parse)]
    pub member: Option<NodeName>,
    /// Keep the object's managedFields in YAML; JSON always has them
    #[arg(long)]
    pub show_managed_fields: bool,
    /// Output format; JSON has the object in `object`, beside its key and revisions [default: yaml]
    #[arg(short, value_enum)]
    pub output: Option<ObjectFormat>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ObjectFormat {
    Yaml,
    Json,
}

impl From<ObjectFormat> for Format {
    fn from(format: ObjectFormat) -> Format {
        match format {
            ObjectFormat::Yaml => Format::Text,
            ObjectFormat::Json => Format::Json,
        }
    }
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm trace -- kubectl scale deployment web --replicas 3
  ktcw-vm trace -- kubectl delete pod web-0
  ktcw-vm trace

It exits with the command's code if that fails, and with 3 if the chain of writes stops.")]
pub(crate) struct Trace {
    /// Also show leases, all Events, and the writes of others
    #[arg(long)]
    pub all: bool,
    /// Give up after this much cluster time without a write [default: 5 to 60 s, by what is awaited]
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "command")]
    pub wait: Option<Duration>,
    /// The command to run [default: none; follow the whole cluster until Ctrl-C]
    #[arg(last = true)]
    pub command: Vec<String>,
}
