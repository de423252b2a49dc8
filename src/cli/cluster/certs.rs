//! `ktcw-vm certs`. Only the kubeconfig of a new user contains a secret.

use crate::cli::args::{CaName, CertsCommand, Format, Global};
use crate::cli::change_output::ChangeOutput;
use crate::cli::{exit, render};
use comfy_table::ColumnConstraint;
use ktcw_commands::cluster::certs::sign::{Answer, answer_all, keep_signing};
use ktcw_commands::cluster::certs::{self, user};
use ktcw_engine::certs::stored::item;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_engine::{Env, OpError};
use ktcw_health::render::Show;
use ktcw_model::event::Verdict;
use ktcw_model::plan::{Ca, PkiItem};

/// Runs a subcommand of `certs`, by default `list`.
pub(crate) async fn run(global: &Global, command: Option<CertsCommand>) -> Result<u8, OpError> {
    let env = global.env()?;
    match command.unwrap_or(CertsCommand::List) {
        CertsCommand::List => list(global, &Session::open(&env)?),
        CertsCommand::Check => {
            ktcw_lab::help::count_as_hint(&env);
            let report = certs::compare(&env).await?;
            match global.format {
                Format::Json => render::print(&ktcw_health::render::json(&report)),
                Format::Text => render::print(&ktcw_health::render::text(&report, Show { all: true, colour: true })),
            }
            Ok(exit::of_checks(report.verdict() == Verdict::Pass))
        }
        CertsCommand::Renew { within, timings, no_verify } => {
            ktcw_lab::help::count_as_hint(&env);
            let name = &env.cluster;
            let Some(renewal) = certs::prepare_renewal(&env, within).await? else {
                let days = within.unwrap_or_default();
                render::print_line(&format!("no certificate of cluster {name} expires within {days} days; nothing to do"));
                return Ok(exit::OK);
            };
            let env = &env;
            let output = ChangeOutput { global, cluster: name, timings };
            let verification = Verification::if_requested(!no_verify);
            output.show(|events| async move { certs::renew(env, renewal, verification, &events).await }).await
        }
        CertsCommand::Sign { watch: true } => sign_until_interrupted(global, &env).await,
        CertsCommand::Sign { watch: false } => sign_once(global, &env).await,
        CertsCommand::User(args) => {
            let user = user::create(&env, &args.name, &args.groups, args.days)?;
            render::print(user.kubeconfig.expose());
            if global.format == Format::Text {
                render::status(&user.next);
            }
            Ok(exit::OK)
        }
        CertsCommand::Ca { which } => {
            let ca = match which {
                CaName::Kubernetes => Ca::Kubernetes,
                CaName::Etcd => Ca::Etcd,
                CaName::FrontProxy => Ca::FrontProxy,
            };
            render::print(item(&Session::open(&env)?.keyring, &PkiItem::CaCert { ca })?.expose());
            Ok(exit::OK)
        }
    }
}

async fn sign_until_interrupted(global: &Global, env: &Env) -> Result<u8, OpError> {
    let session = Session::open(env)?;
    if global.format == Format::Text {
        render::status("issuing certificates for approved requests; press Ctrl-C to stop");
    }
    keep_signing(env, &session, |answered| match global.format {
        Format::Json => render::print_line(&serde_json::json!(answered).to_string()),
        Format::Text => render::print_line(&answered.to_string()),
    })
    .await?;
    Ok(exit::OK)
}

/// Answers the requests that are approved now. Prints the answers even if an error follows them.
async fn sign_once(global: &Global, env: &Env) -> Result<u8, OpError> {
    let session = Session::open(env)?;
    let mut answered = Vec::new();
    let result = answer_all(&session, |answer| answered.push(answer)).await;
    match global.format {
        Format::Json => render::print_pretty_json(&answered)?,
        Format::Text if answered.is_empty() && result.is_ok() => render::print_line("no approved requests without a certificate"),
        Format::Text => answered.iter().for_each(|answered| render::print_line(&answered.to_string())),
    }
    result?;
    let all_issued = answered.iter().all(|answered| matches!(answered.answer, Answer::Issued { .. }));
    Ok(if all_issued { exit::OK } else { exit::FAILED })
}

fn list(global: &Global, session: &Session) -> Result<u8, OpError> {
    let rows = session.keyring.list(&session.plan.certs, jiff::Timestamp::now());
    if global.format == Format::Json {
        render::print_pretty_json(&rows)?;
        return Ok(exit::OK);
    }
    let mut table = render::table(["certificate", "CA", "names", "expires"]);
    // Never wrap the identifiers.
    if let Some(identifiers) = table.column_mut(0) {
        identifiers.set_constraint(ColumnConstraint::ContentWidth);
    }
    for row in rows {
        table.add_row([
            row.id,
            row.ca.to_string(),
            row.sans.join(" "),
            format!("{} ({} days)", row.not_after.strftime("%Y-%m-%d"), row.days_left),
        ]);
    }
    render::print_line(&table.to_string());
    Ok(exit::OK)
}
