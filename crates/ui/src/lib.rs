//! `ktcw-vm ui`: a page that shows a cluster live, and offers commands that break and repair it.
//!
//! ```text
//! top's poller ─┐                  ┌─ scene, links ─ timeline ─┐
//! etcd's mirror ├─► watcher ─► facts ─ offers, labs, keys ─────┼─► hub ─► server ─► pages
//! the records ──┘                            jobs: ktcw-vm … ──┘
//! ```
//!
//! One `watcher` serves all pages. What they show and offer is a pure function of the `facts`, and the scripts in `page/` only draw it.
//! Nothing here changes a cluster: `jobs` starts this program with a command that `offers` has made.

mod desktop;
mod facts;
mod guard;
mod hub;
mod jobs;
mod keys;
mod labs;
mod library;
mod links;
mod offers;
mod parts;
mod records;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
mod scene;
mod server;
mod test_writes;
mod timeline;
mod token;
mod watcher;

pub use desktop::DEFAULT_PORT;

use hub::Hub;
use jobs::Program;
use ktcw_engine::{Env, OpError};
use std::sync::Arc;
use token::Token;
use tokio::net::TcpListener;

/// A server that has its port, and does not answer yet.
pub struct Ui {
    env: Env,
    listener: TcpListener,
    token: Token,
    /// The port on which it listens.
    pub port: u16,
}

/// Why a server has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The user has pressed Ctrl-C.
    Interrupted,
    /// The cluster was created after the server had started. It may be in another network namespace, so a new process must take over.
    NewCluster,
}

impl Ui {
    /// Listens on loopback in the network of the user's desktop. Without a port, it takes the first free one from [`DEFAULT_PORT`].
    ///
    /// # Errors
    /// `Kind::Failed` if the port is taken, or the token cannot be read or stored.
    pub fn bind(env: &Env, port: Option<u16>) -> Result<Ui, OpError> {
        let token = Token::of_cluster(&env.state_dir, &env.cluster)?;
        let listener = desktop::listen(port)?;
        let port = listener.local_addr().map_err(OpError::failed)?.port();
        Ok(Ui { env: env.clone(), listener, token, port })
    }

    /// The address of the page. It has the token, so it is only for the user's eyes.
    pub fn address(&self) -> String {
        self.token.address(self.port)
    }

    /// Shows the page in the user's browser, if there is a desktop.
    ///
    /// # Errors
    /// `Kind::Failed` if the file for the browser cannot be written, or the browser cannot be started.
    pub fn open_browser(&self) -> Result<(), OpError> {
        desktop::open_browser(&self.env, &self.address())
    }

    /// Serves until Ctrl-C. Commands that a page has started run to their end even then.
    ///
    /// # Errors
    /// `Kind::Failed` if the path of this program is unknown.
    pub async fn serve(self) -> Result<Ended, OpError> {
        let Ui { env, listener, token, .. } = self;
        let program = Program { path: std::env::current_exe().map_err(OpError::failed)?, arguments: env.arguments() };
        let hub = Arc::new(Hub::new(env.clone(), program, token));
        let mut stop = env.frontend.interrupted();
        let server = tokio::spawn(server::serve(listener, hub.clone()));
        let ended = tokio::select! {
            () = watcher::watch_until_new_cluster(&env, &hub) => Ended::NewCluster,
            _ = stop.wait_for(|stop| *stop) => Ended::Interrupted,
        };
        server.abort();
        hub.jobs.running().iter().for_each(|command| env.status(&format!("this keeps running: {command}")));
        Ok(ended)
    }
}
