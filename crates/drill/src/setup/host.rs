//! Prepares this computer for a drill. It needs no cluster, so a mistake shows before the slow setup.

use super::helm;
use super::python::Interpreter;
use crate::file::client_url;
use crate::file::drill::Drill;
use crate::file::references::Reference;
use crate::network::sandbox;
use ktcw_engine::caller::Caller;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use std::fmt::Display;

/// Fails if this computer cannot run the drill's probes, commands or client, and installs the client's packages.
pub(crate) async fn prepare_host(env: &Env, drill: &Drill) -> Result<(), OpError> {
    check_references(drill)?;
    if let Some(setup) = &drill.setup {
        helm::check_installed(setup)?;
    }
    if drill.client.is_some() || !drill.commands().is_empty() {
        sandbox::check_host().await?;
    }
    let Some(python) = Interpreter::of(drill)? else { return Ok(()) };
    python.prepare(env).await
}

/// Fails if a probe or the client's URL refers to an environment variable that is not set.
fn check_references(drill: &Drill) -> Result<(), OpError> {
    let lookup = |reference: Reference| reference.resolve_before_setup();
    for (index, probe) in drill.probes.iter().enumerate() {
        probe.request(&lookup).map_err(|why| unresolved(format!("probe {:?}: {why}", probe.label(index))))?;
    }
    client_url::resolve(drill.client_url().unwrap_or_default(), &lookup).map_err(unresolved)?;
    Ok(())
}

fn unresolved(why: impl Display) -> OpError {
    let error = OpError::usage(why.to_string());
    if Caller::find().is_some() { error.hint("sudo removes your variables; export them inside `make shell`") } else { error }
}
