//! `ktcw-vm open`.

use super::args::{Format, Global, Open};
use super::{exit, render};
use ktcw_ops::open::routes::{self, Route, TRAEFIK};
use ktcw_ops::{OpError, open};

pub async fn run(global: &Global, args: &Open) -> Result<u8, OpError> {
    let env = global.env()?;
    let (namespace, service, routes) = match &args.service {
        Some(service) => (args.namespace.as_str(), service.as_str(), Vec::new()),
        None => (TRAEFIK, TRAEFIK, routes::list(&env).await?),
    };
    let opened = open::open(&env, namespace, service, args.port).await?;
    let scheme = if args.port.unwrap_or(opened.at.port()) == 443 { "https" } else { "http" };
    let url = format!("{scheme}://{}/", opened.at);
    match global.format {
        Format::Json => render::print_line(
            &serde_json::json!({ "url": url, "forwarded": opened.forward.is_some(), "routes": routes }).to_string(),
        ),
        Format::Text if opened.forward.is_some() => {
            render::print_line(&format!("{url} is forwarded to service {service} (press Ctrl-C to stop)"));
        }
        Format::Text => render::print_line(&url),
    }
    for Route { object, host, path } in routes.iter().filter(|_| global.format == Format::Text) {
        let header = host.as_ref().map(|host| format!(" -H 'Host: {}'", host.replace('*', "any"))).unwrap_or_default();
        render::print_line(&format!("  {object}: curl{header} {scheme}://{}{path}", opened.at));
    }
    if let Some(forward) = opened.forward {
        open::serve(&env, forward).await?;
    }
    Ok(exit::OK)
}
