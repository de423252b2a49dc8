//! Prepares this computer for a drill. It changes nothing in the cluster, so a mistake shows before the slow setup.

use super::charts::Charts;
use super::connection::user_shell;
use super::inputs::bases_of;
use super::manifests::check_syntax;
use super::python::Interpreter;
use super::{check_files, helm};
use crate::network::sandbox;
use crate::secrets::values_file::passwords_in_values_files;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_judge::file::client_url;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::references::{Reference, expand};
use ktcw_judge::file::steps::Chart;
use std::time::Duration;

/// Fails if this computer cannot run the drill's setup, probes, commands or client, and installs the client's packages.
pub async fn prepare_host(env: &Env, session: &Session, drill: &Drill) -> Result<(), OpError> {
    check_references(drill)?;
    if drill.charts().next().is_some() {
        helm::check_installed()?;
    }
    check_setup_files(env, session, drill).await.map_err(|error| error.left("The cluster is unchanged."))?;
    check_first_program(session, drill).await?;
    if drill.client.is_some() || !drill.commands().is_empty() {
        sandbox::check_host().await?;
    }
    let Some(python) = Interpreter::of(drill)? else { return Ok(()) };
    python.prepare(env).await
}

/// Fails if a file of the setup is missing, or if kubectl or Helm cannot read it.
async fn check_setup_files(env: &Env, session: &Session, drill: &Drill) -> Result<(), OpError> {
    let Some(setup) = &drill.setup else { return Ok(()) };
    check_files(drill)?;
    passwords_in_values_files(drill)?;
    Charts::read(drill).await?;
    let (shell, _files) = user_shell(session, drill.namespace(), drill.directory())?;
    for manifest in setup.all_manifests() {
        check_syntax(&shell, &drill.directory().join(manifest)).await?;
    }
    for file in bases_of(setup, drill.directory())?.into_iter().filter_map(|bases| bases.unread) {
        env.status(&format!("setup: it cannot be reused, because {} is not plain YAML in UTF-8", file.display()));
    }
    Ok(())
}

/// Fails if a probe, a chart's value or the client's URL refers to an environment variable that is not set.
fn check_references(drill: &Drill) -> Result<(), OpError> {
    let lookup = |reference: Reference| reference.resolve_before_setup();
    for (index, probe) in drill.probes.iter().enumerate() {
        probe.request(&lookup).map_err(|why| OpError::usage(why).context(format!("probe {:?}", probe.label(index))))?;
    }
    for assignment in drill.charts().flat_map(Chart::assignments) {
        expand(assignment, &lookup, &mut Vec::new()).map_err(|why| OpError::usage(why).context("setup: set"))?;
    }
    // The host of a URL in a Secret is known only after the setup.
    let is_known = |url: &&str| !client_url::is_whole_reference(url) || drill.secret_keys_of_url().is_empty();
    if let Some(url) = drill.client_url().filter(is_known) {
        client_url::resolve(url, &lookup).and_then(|_| client_url::host(url, &lookup)).map_err(OpError::usage)?;
    }
    Ok(())
}

/// Fails if the shell does not know the program with which the setup's first command begins. That command may install later ones.
async fn check_first_program(session: &Session, drill: &Drill) -> Result<(), OpError> {
    let commands = drill.setup.iter().flat_map(|setup| setup.commands()).collect::<Vec<_>>();
    let Some(program) = commands.first().and_then(|command| first_program(command)) else { return Ok(()) };
    let (shell, _files) = user_shell(session, drill.namespace(), drill.directory())?;
    let found = shell.run(&format!("command -v {program} || true"), Duration::from_secs(60)).await;
    if found.is_ok_and(|path| path.is_empty()) {
        let message = format!("the setup's command needs {program}, which is not on your PATH");
        return Err(OpError::host(message).left("The cluster is unchanged.").hint("install it, and repeat this command"));
    }
    Ok(())
}

/// The first word of a command, if it is a plain name and not the beginning of a function.
fn first_program(command: &str) -> Option<&str> {
    let mut words = command.split_whitespace();
    let is_plain = |word: &&str| {
        word.starts_with(char::is_alphabetic) && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let program = words.next().filter(is_plain)?;
    words.next().is_none_or(|next| !next.starts_with('(')).then_some(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_first_word_names_a_program() {
        assert_eq!(first_program(" helm install db ."), Some("helm"));
        for command in ["TOKEN=sesame helm", "./install.sh", "retry () { :; }", "(helm list)", "$HELM list"] {
            assert_eq!(first_program(command), None, "{command}");
        }
    }
}
