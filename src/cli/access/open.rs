//! `ktcw-vm open`.

use crate::cli::args::{Format, Global, Open};
use crate::cli::{exit, render};
use ktcw_commands::access::open;
use ktcw_commands::access::open::routes::{self, Route, TRAEFIK};
use ktcw_engine::OpError;
use std::net::SocketAddr;

/// Prints the URL of a Service, and forwards it until Ctrl-C if necessary. Without a Service, opens the ingress and lists its routes.
pub(crate) async fn run(global: &Global, args: &Open) -> Result<u8, OpError> {
    let env = global.env()?;
    let (namespace, service, routes) = match &args.service {
        Some(service) => (args.namespace.as_str(), service.as_str(), Vec::new()),
        None => (TRAEFIK, TRAEFIK, routes::list(&env).await?),
    };
    let opened = open::open(&env, namespace, service, args.port).await?;
    let scheme = if args.port.unwrap_or(opened.address.port()) == 443 { "https" } else { "http" };
    let url = format!("{scheme}://{}/", opened.address);
    match global.format {
        Format::Json => render::print_line(
            &serde_json::json!({ "url": url, "forwarded": opened.forward.is_some(), "routes": routes }).to_string(),
        ),
        Format::Text if opened.forward.is_some() => {
            render::print_line(&format!("{url} is forwarded to service {service} (press Ctrl-C to stop)"));
        }
        Format::Text => render::print_line(&url),
    }
    if global.format == Format::Text && args.service.is_none() {
        let lines: Vec<String> =
            routes.iter().map(|route| format!("  {}: {}", route.object, curl(route, scheme, opened.address))).collect();
        render::print_line(&if lines.is_empty() { "  Traefik has accepted no route".to_owned() } else { lines.join("\n") });
    }
    if let Some(forward) = opened.forward {
        open::serve(&env, forward).await?;
    }
    Ok(exit::OK)
}

/// A command that requests a route. Unlike a Host header, `--connect-to` also sends the name that selects the certificate.
fn curl(route: &Route, scheme: &str, address: SocketAddr) -> String {
    let curl = if scheme == "https" { "curl --insecure" } else { "curl" };
    match &route.host {
        Some(host) => format!("{curl} --connect-to ::{address} {scheme}://{}{}", host.replace('*', "any"), route.path),
        None => format!("{curl} {scheme}://{address}{}", route.path),
    }
}
