//! `ktcw-vm fault`.

use crate::cli::args::{FaultCommand, FaultInject, Format, Global};
use crate::cli::wrapping::{self, wrap};
use crate::cli::{exit, render};
use ktcw_commands::practice::fault::inject::{InjectRequest, inject as inject_fault};
use ktcw_commands::practice::fault::{self, repair};
use ktcw_engine::OpError;
use ktcw_fault::help;
use serde_json::json;

pub(crate) async fn run(global: &Global, command: &FaultCommand) -> Result<u8, OpError> {
    match command {
        FaultCommand::Inject(args) => inject(global, args.clone()).await,
        FaultCommand::List => list(global),
        FaultCommand::Repair { ids } => repair(global, ids).await,
        FaultCommand::Expire { id } => repair::expire(&global.env()?, id).await.map(|()| exit::OK),
    }
}

/// Injects a fault. As text, standard output has only its ID, for `id=$(ktcw-vm fault inject …)`.
async fn inject(global: &Global, args: FaultInject) -> Result<u8, OpError> {
    let FaultInject { kind, options, target, namespaces, duration, seed } = args;
    let env = global.env()?;
    let request = InjectRequest { kind, options, target, namespaces, duration, seed };
    let injected = Box::pin(inject_fault(&env, &request)).await?;
    if global.format == Format::Json {
        render::print_line(&json!(injected).to_string());
        return Ok(exit::OK);
    }
    injected.proofs.iter().for_each(|proof| render::status(proof));
    if let Some(until) = injected.until {
        render::status(&format!(
            "active until {until:.0}; to end it now: ktcw-vm fault repair {} -c {}",
            injected.id, env.cluster
        ));
    }
    render::print_line(&injected.id);
    Ok(exit::OK)
}

/// The help of one type of fault, if these arguments ask for it. clap knows only the help of `fault inject` as a whole.
pub(crate) fn help_of_type(arguments: &[String]) -> Option<String> {
    let start = arguments.windows(2).position(|pair| pair == ["fault", "inject"])?;
    let (kind, help) = arguments[start..].iter().find_map(|word| Some((word, help::of(word)?)))?;
    let indented = |text: &str, indent: usize| -> String {
        wrap(text.split(' '), wrapping::width() - indent).iter().map(|line| format!("{:indent$}{line}\n", "")).collect()
    };
    let mut text = indented(&format!("{kind}: {}", help.about), 0) + "\n";
    text += if help.options.is_empty() { "It has no options of its own.\n" } else { "Options:\n" };
    for option in &help.options {
        text +=
            &format!("  {}{}\n{}", option.usage, if option.is_required { " (required)" } else { "" }, indented(&option.about, 6));
        text.extend(option.choices.iter().map(|(choice, about)| indented(&format!("- {choice}: {about}"), 6)));
    }
    Some(format!("{text}\nExample:\n  {}\n\nFor --target, --for and more: ktcw-vm fault inject --help\n", help.example))
}

fn list(global: &Global) -> Result<u8, OpError> {
    let faults = fault::list(&global.env()?)?;
    match global.format {
        Format::Json => render::print_line(&json!(faults).to_string()),
        Format::Text if faults.is_empty() => render::status("no fault is active"),
        Format::Text => faults.iter().for_each(|fault| render::print_line(&fault.to_string())),
    }
    Ok(exit::OK)
}

pub(crate) async fn repair(global: &Global, ids: &[String]) -> Result<u8, OpError> {
    let done = repair::repair(&global.env()?, ids).await?;
    match global.format {
        Format::Json => render::print_line(&json!({ "repaired": done }).to_string()),
        Format::Text if done.is_empty() && ids.is_empty() => render::print_line("nothing to repair: no faults found"),
        Format::Text if done.is_empty() => render::print_line(&format!("nothing to repair: not active: {}", ids.join(", "))),
        Format::Text => done.iter().for_each(|what| render::print_line(&format!("repaired: {what}"))),
    }
    Ok(exit::OK)
}
