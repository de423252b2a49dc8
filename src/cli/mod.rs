//! The command line: parses arguments, runs one file per command, prints the result and returns the exit code.
//! Only this module prints or reads arguments. The work itself is in `ktcw_commands`.

pub(crate) mod access;
mod args;
mod change_output;
pub(crate) mod cluster;
mod completions;
mod config;
pub(crate) mod exit;
mod frontend;
mod hints;
pub(crate) mod hosts;
pub(crate) mod inspect;
mod junit;
pub(crate) mod practice;
mod privileges;
mod render;
mod signals;
mod spec;
pub(crate) mod state;
mod wrapping;

use args::{CertsCommand, Cli, DrillCommand, EtcdCommand, FaultCommand, Format, ImageCommand, LabCommand, SnapshotCommand, Verb};
use clap::Parser;
use hosts::host;
use hosts::libvirt::enter_if_needed;
use ktcw_engine::OpError;
use ktcw_engine::cluster::{fork_namespace, state_copy};
use ktcw_engine::snapshot::unsaved_work;
use std::process::ExitCode;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

pub use completions::visible_commands;

/// Runs the command in the process's arguments, and prints its result or error. `docs/formats.md` lists the exit codes.
pub fn main() -> ExitCode {
    if let Err(unmet) = ktcw_host::sudo::take_over() {
        return ExitCode::from(print_error(&unmet.into(), Format::Text));
    }
    let code = match Cli::try_parse() {
        Ok(cli) => {
            run(&cli).unwrap_or_else(|error| print_error(&hints::Selection::of(&cli.global).complete(error), cli.format()))
        }
        Err(error) => print_clap_error(&error),
    };
    let Some(error) = render::output_error() else { return ExitCode::from(code) };
    render::error(&error);
    // An earlier error matters more.
    ExitCode::from(if code == exit::OK { error.kind.exit_code() } else { code })
}

/// Enters the namespaces that the command needs, and runs it. Afterwards, updates the copies of the cluster's state on its hosts.
fn run(cli: &Cli) -> Result<u8, OpError> {
    init_logging(cli.global.verbose);
    if let Verb::Drill(args::DrillArgs { command: DrillCommand::SendSockets }) = &cli.verb {
        // It must stay in the network namespace in which it was started.
        return practice::drill::send_sockets();
    }
    if !works_without_libvirt(&cli.verb) {
        cli.global.check_address()?;
    }
    // sudo must start before any thread does.
    if let Verb::Setup(args) = &cli.verb {
        return hosts::setup::run(args);
    }
    if let Some(note) = privileges::note_on_needless_sudo(cli) {
        render::status(&note);
    }
    if let Some(code) = hosts::setup::run_before_first_cluster(cli)? {
        return Ok(code);
    }
    if let Some(purpose) = privileges::purpose(cli, connects_to_nodes(&cli.verb)) {
        return Ok(ktcw_host::sudo::repeat_command(purpose)?);
    }
    // Before tokio starts: a network namespace belongs to a thread, and new threads inherit it.
    fork_namespace::leave()
        .map_err(|error| OpError::failed(error).context("the `ktcw-vm run` that started this command has ended"))?;
    enter_if_needed(cli)?;
    // The command itself reports a wrong name or directory.
    if connects_to_nodes(&cli.verb)
        && let Ok(env) = cli.global.env()
    {
        fork_namespace::enter(&env)?;
    }
    if may_change_files(&cli.verb)
        && let Ok(env) = cli.global.env()
    {
        unsaved_work::assume_some(&env)?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().map_err(OpError::failed)?;
    let result = runtime.block_on(dispatch(cli));
    // Reads from a terminal cannot be cancelled, so do not wait for their threads.
    runtime.shutdown_background();
    // The customers of an open lab come back with the VMs. `lab status` shows it if they do not.
    if matches!(cli.verb, Verb::Up(_) | Verb::Start(_) | Verb::Resume(_))
        && let Ok(env) = cli.global.env()
    {
        let _ = ktcw_lab::ensure_attended(&env);
    }
    // Do this after an error too, because the command may have changed something before it failed.
    if may_change_state(&cli.verb)
        && let Ok(env) = cli.global.env()
    {
        state_copy::store_after_command(&env);
    }
    result
}

/// Whether the hosts' copies of the cluster's directory must be refreshed after a command, because it may have changed the directory.
/// `up`, `host` and `adopt` refresh the copies themselves, `down` deletes them, and loaded images are not a part of them.
fn may_change_state(verb: &Verb) -> bool {
    match verb {
        Verb::Upgrade(_) | Verb::Stop(_) | Verb::Start(_) | Verb::Pause(_) | Verb::Resume(_) | Verb::Node(_) => true,
        Verb::Tour(_) => true,
        Verb::Snapshot(args) => !matches!(args.command, SnapshotCommand::List(_)),
        Verb::Drill(args) => matches!(
            args.command,
            DrillCommand::Run(_)
                | DrillCommand::Try { .. }
                | DrillCommand::Sweep(_)
                | DrillCommand::Search(_)
                | DrillCommand::Shrink(_)
        ),
        Verb::Fault(command) => !matches!(command, FaultCommand::List),
        Verb::Lab(args) => {
            !matches!(args.command, LabCommand::List(_) | LabCommand::Board(_) | LabCommand::Status(_) | LabCommand::Attend)
        }
        Verb::Certs(args) => matches!(args.command, Some(CertsCommand::Renew { .. })),
        Verb::Down(down) => down.keep_golden,
        Verb::Setup(_) | Verb::Etcd(_) | Verb::Trace(_) | Verb::Ui(_) => false,
        // No wildcard: a new command must not leave outdated copies on the hosts by default.
        Verb::Up(_) | Verb::Host(_) | Verb::Adopt(_) | Verb::Fork(_) | Verb::Run(_) | Verb::Image(_) | Verb::Addon(_) => false,
        Verb::Plan(_) | Verb::Verify { .. } | Verb::Status(_) | Verb::Top(_) | Verb::List(_) | Verb::Versions => false,
        Verb::Ssh(_) | Verb::Logs(_) | Verb::Console { .. } | Verb::Kubectl(_) | Verb::Etcdctl(_) | Verb::Kubeconfig(_) => false,
        Verb::Proxy(_) | Verb::Open(_) | Verb::Doctor(_) | Verb::Support(_) | Verb::Libvirt(_) | Verb::Completions { .. } => {
            false
        }
    }
}

/// Whether the user can change files in a node or a pod through a command. No object of the cluster would show that.
fn may_change_files(verb: &Verb) -> bool {
    const WAYS_INTO_PODS: [&str; 7] = ["attach", "cp", "debug", "exec", "port-forward", "proxy", "run"];
    match verb {
        Verb::Ssh(_) | Verb::Console { .. } | Verb::Open(_) | Verb::Proxy(_) => true,
        Verb::Drill(args) => matches!(args.command, DrillCommand::Exec(_)),
        Verb::Trace(args) => !args.command.is_empty(),
        Verb::Kubectl(passed) => passed.args.iter().any(|word| WAYS_INTO_PODS.contains(&word.as_str())),
        _ => false,
    }
}

/// Whether a command accepts an invalid `--connect` URI, because it reports the problem itself or does not use libvirt.
fn works_without_libvirt(verb: &Verb) -> bool {
    matches!(verb, Verb::List(_) | Verb::Versions | Verb::Doctor(_) | Verb::Libvirt(_) | Verb::Completions { .. })
}

/// Whether a command connects to nodes. For a fork it must then run in the fork's network namespace: outside of it, the nodes of the
/// original cluster answer at the same addresses and with the same keys.
fn connects_to_nodes(verb: &Verb) -> bool {
    match verb {
        Verb::Down(_) | Verb::Plan(_) | Verb::Libvirt(_) | Verb::Completions { .. } | Verb::List(_) | Verb::Versions => false,
        // These concern only clusters on other hosts, which are never forks.
        Verb::Host(_) | Verb::Adopt(_) => false,
        // These enter the namespace of the new cluster themselves.
        Verb::Fork(_) | Verb::Run(_) => false,
        Verb::Snapshot(args) => !matches!(args.command, SnapshotCommand::Fork(_)),
        // For a class, the command enters the namespace of each fork itself.
        Verb::Lab(args) => {
            !matches!(args.command, LabCommand::Board(_) | LabCommand::Forget(_)) && args.command.starts_on_forks().is_none()
        }
        Verb::Doctor(args) => args.running,
        Verb::Image(args) => matches!(args.command, ImageCommand::Load { .. } | ImageCommand::Unload { .. }),
        _ => true,
    }
}

/// Prints the error on standard error and, for JSON output, as the last line of standard output.
fn print_error(error: &OpError, format: Format) -> u8 {
    render::error(error);
    if format == Format::Json {
        render::print_line(&render::error_json(error));
    }
    error.kind.exit_code()
}

/// Prints an error of the argument parser. clap also reports `--help` and `--version` as errors, with exit code 0.
fn print_clap_error(error: &clap::Error) -> u8 {
    if error.kind() == clap::error::ErrorKind::DisplayHelp
        && let Some(help) = practice::fault::help_of_type(&own_arguments())
    {
        render::print(&help);
        return exit::OK;
    }
    render::record(error.print());
    let code = u8::try_from(error.exit_code()).unwrap_or(exit::USAGE);
    if code != exit::OK && wants_json() {
        let text = error.to_string();
        // The other paragraphs are tips and the usage.
        let message = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ").trim();
        render::print_line(&render::error_json(&OpError::usage(message)));
    }
    code
}

/// The arguments before `--`. The others belong to another program.
fn own_arguments() -> Vec<String> {
    std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).take_while(|arg| arg != "--").collect()
}

/// Whether JSON output was requested, for a command line that clap rejected.
fn wants_json() -> bool {
    let args = own_arguments();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    args.windows(2).any(|pair| matches!(pair, ["--format" | "-o", "json"]))
        || args.iter().any(|arg| ["--format=json", "-ojson", "-o=json"].contains(arg))
}

/// Calls the function that runs the command and prints its result. Returns the exit code.
async fn dispatch(cli: &Cli) -> Result<u8, OpError> {
    let global = &cli.global;
    match &cli.verb {
        Verb::Up(args) => cluster::up::run(global, args).await,
        Verb::Plan(args) => cluster::plan::run(global, args),
        Verb::Upgrade(args) => cluster::upgrade::run(global, args).await,
        Verb::Libvirt(args) => hosts::libvirt::run(&args.command),
        Verb::Setup(_) => unreachable!("it runs without a runtime"),
        Verb::Versions => cluster::versions::run(global),
        Verb::Verify { junit, no_workload } => inspect::verify::run(global, junit.as_deref(), *no_workload).await,
        Verb::Down(down) => cluster::down::run(global, down).await,
        Verb::Stop(args) => cluster::power::stop(global, args).await,
        Verb::Start(args) => cluster::up::start(global, args).await,
        Verb::Pause(args) => cluster::power::pause(global, args).await,
        Verb::Resume(args) => cluster::power::resume(global, args).await,
        Verb::Node(args) => cluster::node::run(global, &args.command).await,
        Verb::Host(args) => host::run(global, &args.command).await,
        Verb::Adopt(args) => host::adopt(global, args).await,
        Verb::Snapshot(args) => state::snapshot::run(global, &args.command).await,
        Verb::Fork(args) => state::fork::fork(global, args).await,
        Verb::Run(args) => state::fork::run(global, args).await,
        Verb::Drill(args) => practice::drill::run(global, &args.command).await,
        Verb::Fault(command) => practice::fault::run(global, command).await,
        Verb::Top(args) => inspect::top::run(global, args).await,
        Verb::Ui(args) => Box::pin(inspect::ui::run(global, args)).await,
        Verb::Tour(args) => practice::tour::run(global, args).await,
        Verb::Lab(args) => practice::lab::run(global, args).await,
        Verb::Addon(command) => cluster::addon::run(global, command).await,
        Verb::Image(args) => access::image::run(global, &args.command).await,
        Verb::Completions { shell } => {
            render::print(&completions::script(*shell));
            Ok(exit::OK)
        }
        Verb::Status(output) => inspect::status::status(global, output).await,
        Verb::Etcd(EtcdCommand::Show(args)) => inspect::etcd::show(global, args, cli.format()).await,
        Verb::Trace(args) => inspect::trace::run(global, args).await,
        Verb::List(output) => inspect::list::run(global, output),
        Verb::Ssh(args) => access::ssh::ssh(global, args).await,
        Verb::Logs(args) => inspect::logs::run(global, args).await,
        Verb::Console { node } => access::ssh::console(global, node).await,
        Verb::Kubectl(args) => access::kubectl::kubectl(global, args).await,
        Verb::Etcdctl(args) => access::kubectl::etcdctl(global, args).await,
        Verb::Kubeconfig(args) => access::kubectl::kubeconfig(global, args),
        Verb::Certs(args) => cluster::certs::run(global, args.command.clone()).await,
        Verb::Proxy(args) => access::proxy::run(global, args).await,
        Verb::Open(args) => access::open::run(global, args).await,
        Verb::Doctor(args) if args.running => inspect::doctor::running(global).await,
        Verb::Doctor(args) => inspect::doctor::run(global, &args.spec).await,
        Verb::Support(args) => inspect::support::run(global, &args.command).await,
    }
}

/// Logs to standard error, as `$KTCW_LOG` or the number of `-v` says. Secrets are never logged: their types print `<redacted>`.
fn init_logging(verbose: u8) {
    let filter = match verbose {
        0 => "warn,russh=error,kube=off",
        1 => "info,ktcw=debug,russh=warn",
        _ => "debug",
    };
    let wanted = std::env::var("KTCW_LOG").ok().and_then(|text| text.parse::<Targets>().ok());
    let filter = wanted.unwrap_or_else(|| filter.parse().unwrap_or_default());
    tracing_subscriber::registry().with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr)).with(filter).init();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_way_into_a_node_or_a_pod_may_change_files_and_a_look_does_not() {
        let may_change = |words: &str| {
            let cli =
                Cli::try_parse_from(format!("ktcw-vm {words}").split(' ')).unwrap_or_else(|error| panic!("{words}: {error}"));
            may_change_files(&cli.verb)
        };
        for words in
            ["ssh worker-0", "console worker-0", "drill exec", "kubectl -n shop exec db-0 -- psql", "kubectl cp a db-0:a"]
        {
            assert!(may_change(words), "{words}");
        }
        for words in ["verify", "status", "kubectl get pods", "kubectl logs db-0", "drill report", "drill run web.toml"] {
            assert!(!may_change(words), "{words}");
        }
    }

    #[test]
    fn commands_that_connect_to_nodes_enter_the_network_of_a_fork() {
        let connects = |words: &str| {
            let cli = Cli::try_parse_from(words.split(' ')).unwrap_or_else(|error| panic!("{words}: {error}"));
            connects_to_nodes(&cli.verb)
        };
        assert!(connects("ktcw-vm doctor --running -c lab2"));
        assert!(!connects("ktcw-vm doctor -c lab2"));
        for words in
            ["verify", "status", "start", "top", "drill list", "snapshot save one", "node add", "etcdctl get x", "lab next"]
        {
            assert!(connects(&format!("ktcw-vm {words}")), "{words}");
        }
        for words in ["down", "list", "plan", "image list", "lab board", "lab next --prefix student-"] {
            assert!(!connects(&format!("ktcw-vm {words}")), "{words}");
        }
    }
}
