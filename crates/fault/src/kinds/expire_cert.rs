//! `expire-cert`: an etcd member gets a server certificate that expires within seconds.
//!
//! Keys are sent through stdin, and their files on the node are private from the start.

use super::{NEEDS_MEMBERS, only_members};
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::act::allowance::RESTART_ELECTIONS;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::{MAX_CERT_SECONDS, Process};
use crate::model::injector::Proof;
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::TargetVms;
use ktcw_adapters::ssh::{KEEP_EDITS, put, quote};
use ktcw_model::cluster_time;
use ktcw_model::cluster_time::sleep;
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::{CertPlan, PkiItem};
use ktcw_model::spec::NodeName;
use ktcw_pki::KeyCert;
use std::time::Duration;

/// The path of the certificate and of its key, without their endings.
pub(crate) const SERVER_CERT: &str = "/etc/etcd/pki/server";
/// The directory with the backup of the server certificate while a drill replaces it.
pub(crate) const CERT_BACKUP: &str = "/run/ktcw-drill/pki";

pub(super) struct ExpireCert {
    pub seconds: u32,
}

impl FaultKind for ExpireCert {
    fn problems(&self) -> Vec<String> {
        let seconds = self.seconds;
        if seconds <= MAX_CERT_SECONDS {
            return Vec::new();
        }
        let why = "the run waits until the certificate has expired";
        vec![format!("fault.seconds: {seconds} is too long, {why}; accepted: up to {MAX_CERT_SECONDS}")]
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_members(target, NEEDS_MEMBERS)
    }

    fn needs_etcd(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        let claims = [
            scene.each_node(|node| Claim::CertExpired { node }),
            scene.each_node(|node| Claim::Running { node, process: Process::Etcd }),
            scene.silent_members(),
        ];
        let inject = scene.each_node(|node| Act::ExpireCert { node, seconds: self.seconds });
        Script::new(inject, claims.concat(), scene.each_node(|node| Act::RenewCert { node }))
    }
}

/// Reads the member's certificate, and checks by the host's clock that it has expired.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName) -> Result<Proof, FaultError> {
    let plan = vms.server_cert(node)?;
    let pem = vms.output(node, format!("cat {SERVER_CERT}.pem\n")).await?;
    let findings = vms.keyring.check_cert(plan, &pem, (vms.clock)());
    let expired = findings.iter().find(|finding| matches!(finding.problem, ktcw_pki::check::CertificateProblem::Expired { .. }));
    Ok(Proof { held: expired.is_some(), evidence: expired.map_or("the certificate is valid".to_owned(), ToString::to_string) })
}

/// The script that restores the server certificate from its backup, and keeps a copy of one that the user has installed meanwhile.
pub(crate) fn restore_cert() -> String {
    format!("keep_edits() {{ {KEEP_EDITS} --report-later; }}\n{}", include_str!("restore_cert.sh"))
}

impl TargetVms {
    /// The planned server certificate of a member.
    pub(crate) fn server_cert(&self, node: &NodeName) -> Result<&CertPlan, FaultError> {
        let found =
            self.plan.certs.iter().find(|cert| cert.node.as_ref() == Some(node) && cert.at.as_deref() == Some(SERVER_CERT));
        found.ok_or_else(|| FaultError::ours(format!("{node} has no etcd server certificate")))
    }

    /// Installs a server certificate and its key, after saving a copy of files that the user has edited.
    async fn put_cert(&self, node: &NodeName, pair: &KeyCert) -> Result<(), FaultError> {
        let deadline = self.deadline();
        let key = format!("{SERVER_CERT}-key.pem");
        let cert = format!("{SERVER_CERT}.pem");
        // A fault cannot tell the user about a copy, so the next command that replaces files does.
        let versions = format!("{}  {key}\n{}  {cert}\n", sha256_hex(pair.key.expose()), sha256_hex(&pair.cert));
        self.within(deadline * 2, node, format!("printf %s {} | {KEEP_EDITS} --report-later\n", quote(&versions))).await?;
        put(&*self.guest, node, &key, pair.key.expose().as_bytes(), 0o600, deadline).await.map_err(FaultError::ours)?;
        put(&*self.guest, node, &cert, pair.cert.as_bytes(), 0o644, deadline).await.map_err(FaultError::ours)
    }

    /// The SHA-256 of the server certificate that a member should have.
    pub(crate) fn server_cert_sum(&self, node: &NodeName) -> Option<String> {
        let plan = self.server_cert(node).ok()?;
        let pem = self.keyring.item(&PkiItem::Cert { id: plan.id.clone() })?;
        Some(sha256_hex(pem.expose()))
    }

    /// Installs a server certificate that expires after a few seconds, waits until it has expired, and restarts etcd to close
    /// existing connections. Returns when etcd serves again: a member that is still starting would be silent with any certificate.
    pub(crate) async fn expire_cert(&self, node: &NodeName, seconds: u32) -> Result<(), FaultError> {
        let plan = self.server_cert(node)?;
        self.on(node, include_str!("back_up_cert.sh").to_owned()).await?;
        let lifetime = Duration::from_secs(u64::from(seconds));
        let pair = self.keyring.issue(plan, (self.clock)(), lifetime).map_err(FaultError::ours)?;
        self.put_cert(node, &pair).await?;
        let margin = Duration::from_secs_f64(1.0 + self.plan.resolved.dilation.wall_clock_error_s());
        sleep(cluster_time::from_host(lifetime + margin)).await;
        let deadline = self.plan.timers.etcd_election() * RESTART_ELECTIONS;
        self.within(deadline, node, "systemctl restart etcd.service\n".to_owned()).await.map(|_| ())
    }

    /// Installs the normal server certificate again. That needs no restart, because etcd reads its certificate for every connection.
    pub(crate) async fn renew_cert(&self, node: &NodeName) -> Result<(), FaultError> {
        let plan = self.server_cert(node)?;
        let pair =
            self.keyring.identity(&plan.id).ok_or_else(|| FaultError::ours(format!("{} is not in the key store", plan.id)))?;
        self.put_cert(node, &pair).await?;
        self.on(node, format!("rm -rf {CERT_BACKUP}\n")).await.map(|_| ())
    }
}
