//! Connects the serial console of a VM to the user's terminal in raw mode.

use ktcw_commands::access::ssh::Console;
use ktcw_engine::OpError;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use std::io::{IsTerminal, Read, Write};
use std::sync::Arc;

/// Ctrl-]
const QUIT: u8 = 0x1d;

/// Returns when the user presses Ctrl-] or the VM closes its console.
pub(crate) async fn attach(console: Arc<dyn Console>) -> Result<(), OpError> {
    let raw = if std::io::stdin().is_terminal() { Some(Raw::enter()?) } else { None };
    let _ = write!(std::io::stderr(), "connected; press Ctrl-] to quit\r\n");
    let typed = console.clone();
    // A read of standard input cannot be cancelled, so this thread may outlive the console.
    std::thread::spawn(move || {
        let mut buffer = [0u8; 256];
        while let Ok(n) = std::io::stdin().read(&mut buffer) {
            let bytes = &buffer[..n];
            let end = bytes.iter().position(|&byte| byte == QUIT).unwrap_or(n);
            if typed.write(&bytes[..end]).is_err() || end < n || n == 0 {
                break;
            }
        }
        typed.close();
    });
    let result = tokio::task::spawn_blocking(move || show(&*console)).await.map_err(OpError::failed)?;
    drop(raw);
    let _ = write!(std::io::stderr(), "\ndisconnected\n");
    result
}

fn show(console: &dyn Console) -> Result<(), OpError> {
    let mut buffer = [0u8; 4096];
    let mut out = std::io::stdout().lock();
    loop {
        match console.read(&mut buffer) {
            Ok(0) | Err(_) => return Ok(()),
            Ok(n) => {
                if out.write_all(&buffer[..n]).and_then(|()| out.flush()).is_err() {
                    return Ok(());
                }
            }
        }
    }
}

/// Raw mode. Dropping it restores the previous mode.
struct Raw(Termios);

impl Raw {
    fn enter() -> Result<Raw, OpError> {
        let before = tcgetattr(std::io::stdin()).map_err(OpError::failed)?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(std::io::stdin(), SetArg::TCSANOW, &raw).map_err(OpError::failed)?;
        Ok(Raw(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.0);
    }
}
