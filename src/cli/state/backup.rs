//! `ktcw-vm snapshot export` and `import`.

use crate::cli::args::{BackupFile, Format, Global, SnapshotImport};
use crate::cli::change_output::ChangeOutput;
use crate::cli::{exit, render};
use ktcw_commands::state::snapshot::backup;
use ktcw_engine::{OpError, Reason};
use ktcw_model::input_file;
use ktcw_model::secret::Secret;
use std::io::IsTerminal as _;

pub(crate) async fn export(global: &Global, args: &BackupFile) -> Result<u8, OpError> {
    let env = global.env()?;
    let passphrase = passphrase(args)?;
    if passphrase.is_empty() {
        return Err(empty_passphrase());
    }
    if args.passphrase_file.is_none() && prompt("Repeat the passphrase: ")? != passphrase {
        return Err(OpError::usage("the passphrases differ"));
    }
    let bytes = backup::export(&env, &args.file, passphrase).await?;
    let cluster = &env.cluster;
    let file = args.file.display().to_string();
    render::print_line(&match global.format {
        Format::Json => serde_json::json!({ "cluster": cluster, "file": file, "bytes": bytes }).to_string(),
        Format::Text => format!("cluster {cluster} exported to {file} ({} MiB)", bytes.div_ceil(1 << 20)),
    });
    Ok(exit::OK)
}

pub(crate) async fn import(global: &Global, args: &SnapshotImport) -> Result<u8, OpError> {
    let env = &global.env()?;
    let passphrase = &passphrase(&args.backup)?;
    let output = ChangeOutput { global, cluster: &env.cluster, timings: false };
    let imported = output.show(|events| async move {
        Box::pin(backup::import(env, &args.backup.file, passphrase, args.host.raw(), &events)).await
    });
    // An empty one is tried, because the passphrase of a stored backup may be nothing but a byte order mark.
    imported.await.map_err(|error| match error.reason {
        Some(Reason::WrongPassphrase) if passphrase.is_empty() => empty_passphrase(),
        _ => error,
    })
}

/// The first line of `--passphrase-file`, or else what the user types.
fn passphrase(args: &BackupFile) -> Result<Secret, OpError> {
    let Some(path) = &args.passphrase_file else { return prompt("Passphrase: ") };
    input_file::read_secret_line(&input_file::expand_home(path), 64 << 10)
        .map_err(|error| OpError::usage(error).context(format!("--passphrase-file: {}", path.display())))
}

fn empty_passphrase() -> OpError {
    OpError::usage("the passphrase is empty")
}

fn prompt(text: &str) -> Result<Secret, OpError> {
    if !std::io::stdin().is_terminal() {
        return Err(OpError::usage("cannot ask for the passphrase without a terminal")
            .reason(Reason::NeedsTerminal)
            .hint("add --passphrase-file FILE"));
    }
    rpassword::prompt_password(text).map(Secret::from).map_err(OpError::failed)
}
