//! Options of `ktcw-vm fault`.

use super::values::{duration, number};
use clap::{Args, Subcommand};
use ktcw_fault::model::target::FaultTarget;
use std::time::Duration;

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum FaultCommand {
    /// Inject a fault, prove it, and print its ID
    Inject(FaultInject),
    /// List the active faults
    #[command(alias = "ls")]
    List,
    /// End faults, also those of interrupted drills
    Repair {
        /// IDs from `fault inject` [default: all faults]
        #[arg(value_name = "ID")]
        ids: Vec<String>,
    },
    /// Started by `inject` as a second process: repairs the fault when its time is over
    #[command(hide = true)]
    Expire {
        /// The fault's ID
        id: String,
    },
}

#[derive(Debug, Clone, Args)]
#[command(after_help = examples())]
pub(crate) struct FaultInject {
    /// power-off, crash, reboot, freeze, partition, slow, drain, stall-disk, slow-disk, fail-disk, fill-disk, skew-clock, kill-pod,
    /// delete-pod, rollout-restart, pause-pod, lose-volume, kill, stop, pause or cut
    #[arg(value_name = "TYPE")]
    pub kind: String,
    /// The fault's options; `fault inject TYPE --help` lists them
    #[arg(value_name = "KEY=VALUE")]
    pub options: Vec<String>,
    /// pod=NAME, pods=SELECTOR, one-pod=SELECTOR, node-of=SELECTOR, node=NAME, link=NAME,NAME, worker, all-workers, leader, …
    #[arg(long, value_name = "RULE")]
    pub target: FaultTarget,
    /// Namespaces of the target's pods [default: default]
    #[arg(long = "namespace", short, value_name = "NAME,…", value_delimiter = ',')]
    pub namespaces: Vec<String>,
    /// Repair the fault after this much real time
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = duration)]
    pub duration: Duration,
    /// Seed for the choice among several targets [default: random]
    #[arg(long, value_parser = number)]
    pub seed: Option<u64>,
}

fn examples() -> String {
    let lines: String = ktcw_fault::help::EXAMPLES.map(|example| format!("  {example}\n")).concat();
    format!("Examples:\n{lines}\n`cut` separates etcd's members, and `partition` cuts off a worker.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_and_the_template_of_a_drill_name_the_type_of_each_preset() {
        let help =
            FaultInject::augment_args(clap::Command::new("inject")).after_help(None::<&str>).render_long_help().to_string();
        for (place, text) in [("the help of TYPE", help.as_str()), ("example.toml", ktcw_judge::file::TEMPLATE)] {
            let words: Vec<&str> = text.split(|letter: char| !letter.is_alphabetic() && letter != '-').collect();
            for (_, fault) in ktcw_fault::kinds::PRESETS {
                let name = serde_json::json!(fault)["type"].clone();
                assert!(words.iter().any(|word| name == *word), "{place} lacks {name}");
            }
        }
    }
}
