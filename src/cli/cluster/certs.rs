//! `ktcw-vm certs`. Only the kubeconfig of a new user contains a secret.

use super::up::shown;
use crate::cli::args::{CaName, CertsCommand, Format, Global};
use crate::cli::{exit, render};
use comfy_table::ColumnConstraint;
use ktcw_commands::cluster::certs::sign::{Answer, answer_all, keep_signing};
use ktcw_commands::cluster::certs::{self, user};
use ktcw_engine::certs::stored::item;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::{Env, OpError};
use ktcw_health::render::Show;
use ktcw_model::event::Verdict;
use ktcw_model::plan::{Ca, PkiItem};

pub(crate) async fn run(global: &Global, command: Option<CertsCommand>) -> Result<u8, OpError> {
    let env = global.env()?;
    match command.unwrap_or(CertsCommand::List) {
        CertsCommand::List => list(global, &Session::open(&env)?),
        CertsCommand::Check => {
            let report = certs::compare(&env).await?;
            match global.format {
                Format::Json => render::print(&ktcw_health::render::json(&report)),
                Format::Text => render::print(&ktcw_health::render::text(&report, Show { all: true, colour: true })),
            }
            Ok(exit::of_checks(report.verdict() == Verdict::Pass))
        }
        CertsCommand::Renew { within, timings, no_verify } => renew(global, env, within, timings, !no_verify).await,
        CertsCommand::Sign { watch } => sign(global, &env, watch).await,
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

async fn renew(global: &Global, env: Env, within: Option<u16>, timings: bool, verify: bool) -> Result<u8, OpError> {
    let name = env.cluster.clone();
    let Some(renewal) = certs::prepare_renewal(&env, within).await? else {
        let days = within.unwrap_or_default();
        render::print_line(&format!("no certificate of cluster {name} expires within {days} days; nothing to do"));
        return Ok(exit::OK);
    };
    shown(global, &name, timings, |events| async move { certs::renew(&env, renewal, verify, &events).await }).await
}

async fn sign(global: &Global, env: &Env, watch: bool) -> Result<u8, OpError> {
    let session = Session::open(env)?;
    if watch {
        if global.format == Format::Text {
            render::status("issuing certificates for approved requests; press Ctrl-C to stop");
        }
        keep_signing(env, &session, |answered| match global.format {
            Format::Json => render::print_line(&serde_json::json!(answered).to_string()),
            Format::Text => render::print_line(&answered.to_string()),
        })
        .await?;
        return Ok(exit::OK);
    }
    let mut answered = Vec::new();
    let result = answer_all(&session, |one| answered.push(one)).await;
    match global.format {
        Format::Json => render::print_line(&serde_json::to_string_pretty(&answered).map_err(OpError::failed)?),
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
        render::print_line(&serde_json::to_string_pretty(&rows).map_err(OpError::failed)?);
        return Ok(exit::OK);
    }
    let mut table = render::table(["certificate", "CA", "names", "expires"]);
    // Never wrap the identifiers.
    table.column_mut(0).into_iter().for_each(|ids| {
        ids.set_constraint(ColumnConstraint::ContentWidth);
    });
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
