//! How probes, clients and commands on this computer reach the application.
//!
//! Connections go through SSH to a controller, and from there to the Service's cluster IP. So they follow the Service like those of any
//! pod, need no NodePort, and still arrive at a worker that is cut off from its peers.

use crate::inject::Vms;
use crate::model::application::Address;
use crate::model::clock::human;
use crate::model::drill::{Drill, FaultTarget};
use ktcw_clients::kube::{Api, retry_read};
use ktcw_clients::ssh::{Guest, GuestError, Tunnel};
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_model::spec::Role;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

/// Runs the user's commands.
#[derive(Debug, Clone)]
pub struct Shell {
    pub directory: PathBuf,
    pub environment: Vec<(OsString, OsString)>,
}

/// A command with piped streams. Dropping it kills it, and everything that it has started.
pub struct Running {
    pub child: Child,
    group: Option<Pid>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(group) = self.group {
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

impl Shell {
    pub fn spawn(&self, line: &str) -> Result<Running, String> {
        let mut command = Command::new("setpriv");
        // A loop in the command must end even if this process is killed.
        command.args(["--pdeathsig", "KILL", "/bin/sh"]);
        command.args(["-ec", line]).current_dir(&self.directory).envs(self.environment.iter().cloned()).process_group(0);
        let child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| error.to_string())?;
        Ok(Running { group: child.id().map(|id| Pid::from_raw(id.cast_signed())), child })
    }

    /// Returns the end of the standard output. The error has the exit status and the last lines of output.
    pub async fn run(&self, line: &str, timeout: Duration) -> Result<String, String> {
        let mut running = self.spawn(line)?;
        let (stdout, stderr) = (running.child.stdout.take(), running.child.stderr.take());
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        // Background processes must end with the command, because they would keep its pipes open.
        let status = async move {
            let status = running.child.wait().await;
            drop(running);
            status
        };
        let all = async { tokio::join!(status, keep_end(stdout, &mut output), keep_end(stderr, &mut errors)).0 };
        let problem = match cluster_time::timeout(timeout, all).await {
            Ok(Ok(status)) if status.success() => return Ok(String::from_utf8_lossy(&output).into_owned()),
            Ok(status) => status.map_or_else(|error| error.to_string(), |status| status.to_string()),
            Err(_) => format!("it did not end within {}", human(timeout)),
        };
        Err(format!("{problem}{}", last_lines(if errors.is_empty() { &output } else { &errors })))
    }
}

/// Reads a stream to its end, and keeps its last MiB.
pub(super) async fn keep_end(stream: Option<impl AsyncRead + Unpin>, kept: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    while stream.read_buf(kept).await.is_ok_and(|bytes| bytes > 0) {
        kept.drain(..kept.len().saturating_sub(1 << 20));
    }
}

/// Up to eight lines, each indented on a line of its own.
pub(super) fn last_lines(output: &[u8]) -> String {
    let lines: Vec<String> =
        String::from_utf8_lossy(output).lines().rev().take(8).map(|line| format!("\n    {}", one_line(line))).collect();
    lines.into_iter().rev().collect()
}

/// Opens connections from inside the cluster.
#[derive(Clone)]
struct Gateway {
    guest: Arc<dyn Guest>,
    node: NodeName,
}

impl Gateway {
    async fn connect(&self, to: SocketAddr, timeout: Duration) -> Result<Tunnel, String> {
        self.guest.tunnel(&self.node, to, timeout).await.map_err(|error| match error {
            GuestError::TunnelFailed { reason, .. } => reason,
            other => other.to_string(),
        })
    }

    async fn forward(self, listener: TcpListener, to: SocketAddr) {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let gateway = self.clone();
            while connections.try_join_next().is_some() {}
            connections.spawn(async move {
                client.set_nodelay(true).ok()?;
                let mut server = gateway.connect(to, Duration::from_secs(5)).await.ok()?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await.ok()
            });
        }
    }
}

/// The Services that existed when it was opened.
pub struct Access {
    /// Has Kubernetes' usual variables for each Service of the namespace, such as `WEB_SERVICE_HOST`. They name local ports.
    pub shell: Shell,
    gateway: Gateway,
    /// (`NAME` or `NAME.NAMESPACE`, port) → cluster IP.
    services: BTreeMap<(String, u16), Ipv4Addr>,
    _forwarding: JoinSet<()>,
}

impl Access {
    pub async fn open(drill: &Drill, vms: &Vms, api: &Api, mut shell: Shell) -> Result<Access, String> {
        let is_target = |node: &NodeName| {
            drill.faults().any(|(_, target)| {
                *target == FaultTarget::Node(node.clone())
                    || *target == FaultTarget::AllMembers && node.role() == Role::Controller
            })
        };
        let with_proxy = vms.plan.control_planes().chain(vms.plan.workers()).map(|node| node.name.clone());
        let gateway =
            Gateway { guest: vms.guest.clone(), node: with_proxy.min_by_key(is_target).ok_or("the cluster has no node")? };
        let (mut services, mut forwarding) = (BTreeMap::new(), JoinSet::new());
        for service in retry_read(|| api.services()).await.map_err(|error| error.to_string())? {
            let (Some(name), Some(namespace), Some(spec)) = (service.metadata.name, service.metadata.namespace, service.spec)
            else {
                continue;
            };
            let Some(ip) = spec.cluster_ip.and_then(|ip| ip.parse().ok()) else { continue };
            let tcp = spec.ports.into_iter().flatten().filter(|port| port.protocol.as_deref() == Some("TCP"));
            for (nth, (port, port_name)) in tcp.filter_map(|port| Some((u16::try_from(port.port).ok()?, port.name))).enumerate() {
                services.insert((format!("{name}.{namespace}"), port), ip);
                // With KUBERNETES_SERVICE_HOST, client libraries would believe that they run in a pod.
                if namespace != drill.namespace() || name == "kubernetes" {
                    continue;
                }
                services.insert((name.clone(), port), ip);
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|error| error.to_string())?;
                let local = listener.local_addr().map_err(|error| error.to_string())?.port().to_string();
                let mut set = |suffix: &str, value: &str| {
                    shell
                        .environment
                        .push((format!("{name}_SERVICE_{suffix}").to_uppercase().replace('-', "_").into(), value.into()))
                };
                if nth == 0 {
                    set("HOST", "127.0.0.1");
                    set("PORT", &local);
                }
                if let Some(port_name) = port_name {
                    set(&format!("PORT_{port_name}"), &local);
                }
                forwarding.spawn(gateway.clone().forward(listener, (ip, port).into()));
            }
        }
        Ok(Access { shell, gateway, services, _forwarding: forwarding })
    }

    /// The error lists the Services of the application's namespace.
    pub fn find(&self, address: &Address) -> Result<SocketAddr, String> {
        let name = address.service.trim_end_matches(".cluster.local").trim_end_matches(".svc");
        self.services.get(&(name.to_owned(), address.port)).map(|ip| (*ip, address.port).into()).ok_or_else(|| {
            let own = self.services.keys().filter(|(name, _)| !name.contains('.')).map(|(name, port)| format!("{name}:{port}"));
            format!(
                "there is no Service {name} with a cluster IP and port {}; existing: [{}]",
                address.port,
                own.collect::<Vec<_>>().join(", ")
            )
        })
    }

    pub(super) async fn connect(&self, address: &Address, timeout: Duration) -> Result<Tunnel, String> {
        self.gateway.connect(self.find(address)?, timeout).await
    }
}
