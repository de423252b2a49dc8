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
use crate::vms::Vms;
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
/// Backup of the server certificate while a drill replaces it.
pub(crate) const CERT_BACKUP: &str = "/run/ktcw-drill/pki";

pub(super) struct ExpireCert {
    pub seconds: u32,
}

impl FaultKind for ExpireCert {
    fn problems(&self) -> Vec<String> {
        let (seconds, why) = (self.seconds, "the run waits until the certificate has expired");
        let problem = format!("fault.seconds: {seconds} is too long, {why}; accepted: up to {MAX_CERT_SECONDS}");
        Vec::from_iter((seconds > MAX_CERT_SECONDS).then_some(problem))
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

pub(crate) async fn prove(vms: &Vms, node: &NodeName) -> Result<Proof, FaultError> {
    let (plan, stem) = vms.server_cert(node)?;
    let pem = vms.output(node, format!("cat {stem}.pem\n")).await?;
    let findings = vms.keyring.check_cert(plan, &pem, (vms.clock)());
    let expired = findings.iter().find(|finding| matches!(finding.problem, ktcw_pki::check::CertificateProblem::Expired { .. }));
    Ok(Proof { held: expired.is_some(), evidence: expired.map_or("the certificate is valid".to_owned(), ToString::to_string) })
}

/// Restores the server certificate from its backup, and keeps one that the user has installed meanwhile.
pub(crate) fn restore_cert(stem: &str) -> String {
    let stem = quote(stem);
    format!(
        "if [ -e {CERT_BACKUP}/cert.pem ]; then \
         sha256sum {CERT_BACKUP}/{{key,cert}}.pem | sed \"s| /.*key.pem| \"{stem}\"-key.pem|; s| /.*cert.pem| \"{stem}\".pem|\" | {KEEP_EDITS} --report-later; \
         cp {CERT_BACKUP}/key.pem {stem}-key.pem; cp {CERT_BACKUP}/cert.pem {stem}.pem; \
         rm -rf {CERT_BACKUP}; fi\n"
    )
}

impl Vms {
    /// The planned server certificate of a member, and its path without extension.
    pub(crate) fn server_cert(&self, node: &NodeName) -> Result<(&CertPlan, &str), FaultError> {
        let stem = SERVER_CERT;
        let found = self.plan.certs.iter().find(|cert| cert.node.as_ref() == Some(node) && cert.at.as_deref() == Some(stem));
        found.map(|cert| (cert, stem)).ok_or_else(|| FaultError::ours(format!("{node} has no etcd server certificate")))
    }

    async fn put_cert(&self, node: &NodeName, stem: &str, pair: &KeyCert) -> Result<(), FaultError> {
        let deadline = self.deadline();
        let (key, cert) = (format!("{stem}-key.pem"), format!("{stem}.pem"));
        // A fault cannot tell the user about a copy, so the next command that replaces files does.
        let versions = format!("{}  {key}\n{}  {cert}\n", sha256_hex(pair.key.expose()), sha256_hex(&pair.cert));
        self.within(deadline * 2, node, format!("printf %s {} | {KEEP_EDITS} --report-later\n", quote(&versions))).await?;
        put(&*self.guest, node, &key, pair.key.expose().as_bytes(), 0o600, deadline).await.map_err(FaultError::ours)?;
        put(&*self.guest, node, &cert, pair.cert.as_bytes(), 0o644, deadline).await.map_err(FaultError::ours)
    }

    /// SHA-256 of the server certificate that a member should have.
    pub(crate) fn server_cert_sum(&self, node: &NodeName) -> Option<String> {
        let (plan, _) = self.server_cert(node).ok()?;
        let pem = self.keyring.item(&PkiItem::Cert { id: plan.id.clone() })?;
        Some(sha256_hex(pem.expose()))
    }

    /// Installs a server certificate that expires after a few seconds, waits until it has expired, and restarts etcd to close
    /// existing connections. Returns when etcd serves again: a member that is still starting would be silent with any certificate.
    pub(crate) async fn expire_cert(&self, node: &NodeName, seconds: u32) -> Result<(), FaultError> {
        let (plan, stem) = self.server_cert(node)?;
        let (backup, quoted) = (CERT_BACKUP, quote(stem));
        let keep = format!(
            "set -e\numask 077\nif [ ! -e {backup}/cert.pem ]; then mkdir -p {backup}; cp {quoted}-key.pem {backup}/key.pem; \
             cp {quoted}.pem {backup}/cert.pem; fi\n"
        );
        self.on(node, keep).await?;
        let lifetime = Duration::from_secs(u64::from(seconds));
        let pair = self.keyring.issue(plan, (self.clock)(), lifetime).map_err(FaultError::ours)?;
        self.put_cert(node, stem, &pair).await?;
        let margin = Duration::from_secs_f64(1.0 + self.plan.resolved.dilation.wall_clock_error_s());
        sleep(cluster_time::from_host(lifetime + margin)).await;
        let deadline = self.plan.timers.etcd_election() * RESTART_ELECTIONS;
        self.within(deadline, node, "systemctl restart etcd.service\n".to_owned()).await.map(|_| ())
    }

    /// Needs no restart, because etcd reads its certificate for every connection.
    pub(crate) async fn renew_cert(&self, node: &NodeName) -> Result<(), FaultError> {
        let (plan, stem) = self.server_cert(node)?;
        let pair =
            self.keyring.identity(&plan.id).ok_or_else(|| FaultError::ours(format!("{} is not in the key store", plan.id)))?;
        self.put_cert(node, stem, &pair).await?;
        self.on(node, format!("rm -rf {}\n", CERT_BACKUP)).await.map(|_| ())
    }
}
