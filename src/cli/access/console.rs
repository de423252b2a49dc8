//! Connects the serial console of a VM to the user's terminal in raw mode.

use ktcw_commands::access::ssh::Console;
use ktcw_engine::OpError;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use std::io::{IsTerminal, Read, Write};
use std::sync::Arc;

/// The byte that Ctrl-] sends.
const QUIT: u8 = 0x1d;

/// Returns when the user presses Ctrl-] or the VM closes its console.
pub(crate) async fn attach(console: Arc<dyn Console>) -> Result<(), OpError> {
    let raw = if std::io::stdin().is_terminal() { Some(RawMode::enter()?) } else { None };
    let _ = write!(std::io::stderr(), "connected; press Ctrl-] to quit\r\n");
    let for_input = console.clone();
    // A read of standard input cannot be cancelled, so this thread may outlive the console.
    std::thread::spawn(move || forward_input(&*for_input));
    tokio::task::spawn_blocking(move || show_output(&*console)).await.map_err(OpError::failed)?;
    drop(raw);
    let _ = write!(std::io::stderr(), "\ndisconnected\n");
    Ok(())
}

/// Sends what the user types to the console. Closes the console at Ctrl-] or at the end of the input.
fn forward_input(console: &dyn Console) {
    let mut buffer = [0u8; 256];
    while let Ok(length) = std::io::stdin().read(&mut buffer) {
        let typed = &buffer[..length];
        let quit_at = typed.iter().position(|&byte| byte == QUIT);
        let written = console.write(&typed[..quit_at.unwrap_or(length)]);
        if written.is_err() || quit_at.is_some() || typed.is_empty() {
            break;
        }
    }
    console.close();
}

/// Copies the console to standard output until either is closed.
fn show_output(console: &dyn Console) {
    let mut buffer = [0u8; 4096];
    let mut out = std::io::stdout().lock();
    while let Ok(length @ 1..) = console.read(&mut buffer) {
        if out.write_all(&buffer[..length]).and_then(|()| out.flush()).is_err() {
            return;
        }
    }
}

/// Keeps the terminal in raw mode. Dropping it restores the previous mode.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> Result<RawMode, OpError> {
        let before = tcgetattr(std::io::stdin()).map_err(OpError::failed)?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(std::io::stdin(), SetArg::TCSANOW, &raw).map_err(OpError::failed)?;
        Ok(RawMode(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.0);
    }
}
