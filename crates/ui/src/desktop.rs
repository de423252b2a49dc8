//! Reaches the user's browser, which may be in another network namespace than the cluster.

use ktcw_adapters::netns::in_desktop_network;
use ktcw_engine::{Env, OpError};
use ktcw_state::files;
use std::io;
use std::net::Ipv4Addr;
use std::process::Stdio;
use tokio::net::TcpListener;
use tokio::process::Command;

/// The first port that is tried.
pub const DEFAULT_PORT: u16 = 7420;
/// How many ports are tried, which is enough for the forks of a class.
const PORTS: u16 = 64;

pub(crate) fn listen(port: Option<u16>) -> Result<TcpListener, OpError> {
    let ports = port.map_or(DEFAULT_PORT..=DEFAULT_PORT + PORTS - 1, |port| port..=port);
    let addresses: Vec<_> = ports.map(|port| std::net::SocketAddr::from((Ipv4Addr::LOCALHOST, port))).collect();
    let bound = in_desktop_network(|| std::net::TcpListener::bind(addresses.as_slice()));
    bound.and_then(for_tokio).map_err(|error| {
        OpError::failed(error)
            .context(format!("could not listen on port {}", port.unwrap_or(DEFAULT_PORT)))
            .hint("to take any free port: ktcw-vm ui --port 0")
    })
}

fn for_tokio(listener: std::net::TcpListener) -> io::Result<TcpListener> {
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Every user can read a command line, so the browser gets a private file that leads to the address.
pub(crate) fn open_browser(env: &Env, address: &str) -> Result<(), OpError> {
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"].into_iter().filter_map(std::env::var_os).any(|value| !value.is_empty());
    if !has_desktop {
        return Ok(());
    }
    let file = env.state_dir.join(format!("ui-{}.html", env.cluster));
    let page = format!("<!doctype html><title>ktcw-vm</title><meta http-equiv=\"refresh\" content=\"0; url={address}\">\n");
    files::write_atomic(&file, page.as_bytes(), files::SECRET).map_err(OpError::failed)?;
    let mut opener = Command::new("xdg-open");
    // Ctrl-C must not close the browser.
    opener.arg(file).process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    in_desktop_network(|| opener.spawn()).map(drop).map_err(|error| OpError::failed(error).context("could not run xdg-open"))
}
