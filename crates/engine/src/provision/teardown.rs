//! Deletes a cluster, complete or not: VMs, network and disks, then the context in the user's kubeconfig, and the directory last.

use crate::apply;
use crate::cluster::fork_namespace;
use crate::env::Env;
use crate::error::OpError;
use crate::records::lab::Progress;
use ktcw_adapters::libvirt::Host;
use ktcw_model::plan::Ca;
use ktcw_model::sanitize::chain;
use ktcw_model::spec::ClusterName;
use ktcw_model::step::ClusterStep;
use ktcw_pki::{Keyring, kubeconfig};
use ktcw_state::journal::Journal;
use ktcw_state::{ClusterDir, Lock, StoreError, shared};
use std::path::Path;
use std::sync::Arc;

/// The entries that `kubeconfig --merge` added to the user's kubeconfig. They are recognized by the cluster's CA.
pub(crate) struct KubeconfigContext<'a> {
    path: &'a Path,
    name: ClusterName,
    ca: String,
}

impl KubeconfigContext<'_> {
    /// Returns `None` if the kubeconfig or the cluster's CA does not exist.
    pub(crate) fn find<'a>(kubeconfig: Option<&'a Path>, dir: &ClusterDir) -> Option<KubeconfigContext<'a>> {
        let ca = std::fs::read_to_string(Keyring::ca_cert(&dir.pki(), Ca::Kubernetes)).ok()?;
        Some(KubeconfigContext { path: kubeconfig.filter(|path| path.exists())?, name: dir.name().clone(), ca })
    }

    /// Removes the entries, and returns whether the file had any. Idempotent.
    fn remove(&self) -> Result<bool, StoreError> {
        shared::edit(self.path, |text| kubeconfig::remove(text, &self.name, &self.ca).map_err(|error| error.to_string()))
    }

    /// Tells the user the result of [`Self::remove`].
    fn report(&self, removed: Result<bool, StoreError>, on_progress: &(impl Fn(&str) + ?Sized)) {
        let name = &self.name;
        let path = self.path.display();
        match removed {
            Ok(true) => on_progress(&format!("removed context ktcw-{name} from {path}")),
            Ok(false) => {}
            Err(error) => on_progress(&format!(
                "could not remove context ktcw-{name} and its key from {path}: {}; to remove it: kubectl config delete-context \
                 ktcw-{name}, then the same with delete-cluster and delete-user",
                chain(&error)
            )),
        }
    }
}

/// Deletes a locked cluster and its context in the user's `kubeconfig`.
///
/// # Errors
/// `Reason::Unreachable` if a host does not answer, and `Kind::Failed` if something cannot be deleted. The directory is deleted last, so
/// `down` can continue with a partly deleted cluster. A kubeconfig that cannot be changed is only reported.
pub async fn remove(
    env: &Env,
    dir: ClusterDir,
    lock: Lock,
    host: Arc<dyn Host>,
    kubeconfig: Option<&Path>,
) -> Result<apply::Removed, OpError> {
    let name = dir.name().clone();
    let on_progress = |text: &str| env.status(text);
    let owner = dir.owner();
    // An unreadable plan must not block the deletion.
    let plan = dir.load_plan().ok().flatten();
    let journal = ignore_disk_full(env, begin_removal(&dir, &lock))?;
    let removed = apply::remove(host, &owner, &on_progress).await.map_err(|error| {
        let first = error.outage().and(error.hint()).map_or_else(String::new, |hint| format!("{hint}; "));
        OpError::from(error)
            .left(format!("Cluster {name} is partly deleted."))
            .hint(format!("{first}to continue: ktcw-vm down -c {name}"))
    })?;
    fork_namespace::remove(env, plan.as_ref(), &owner)?;
    ignore_disk_full(env, Progress::outlive(&env.state_dir, &dir)).map_err(|error| {
        error.left(format!("Cluster {name} is deleted, except for its directory with the results of your labs."))
    })?;
    if let Some(journal) = journal {
        ignore_disk_full(env, journal.done(ClusterStep::RemoveCluster, None).map_err(StoreError::from))?;
    }
    // The context goes before the directory: without the CA, a later `down` could not recognize it. If the user's file cannot be
    // changed, the cluster is deleted anyway.
    let context = KubeconfigContext::find(kubeconfig, &dir);
    let mut context_removed = context.as_ref().map(KubeconfigContext::remove);
    dir.remove(lock)?;
    if let (Some(context), Some(Err(error))) = (&context, &context_removed)
        && error.is_full()
    {
        // Deleting the directory may have freed enough space.
        context_removed = Some(context.remove());
    }
    if let (Some(context), Some(removed)) = (&context, context_removed) {
        context.report(removed, &on_progress);
    }
    Ok(removed)
}

fn begin_removal(dir: &ClusterDir, lock: &Lock) -> Result<Journal, StoreError> {
    dir.set_journal_aside(lock)?;
    let (journal, _) = dir.journal(lock, ktcw_state::random_id(), "down")?;
    journal.begin(ClusterStep::RemoveCluster, None)?;
    Ok(journal)
}

/// Ignores write errors caused by a full disk: `down` frees space and does not need the journal, because libvirt knows what
/// exists.
fn ignore_disk_full<T>(env: &Env, written: Result<T, StoreError>) -> Result<Option<T>, OpError> {
    match written {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is_full() => {
            env.status(&format!("continuing without a journal: {}", chain(&error)));
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, samples};
    use ktcw_model::secret::Secret;

    #[test]
    fn down_removes_only_this_clusters_context_from_the_users_kubeconfig() {
        let place = tempfile::tempdir().expect("a directory");
        let path = place.path().join("config");
        let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
        let admin = plan.kubeconfigs.iter().find(|one| one.id == "admin").expect("planned");
        let name = &plan.cluster;
        let key = Secret::new("KEY");
        let remove = |ca: &str| KubeconfigContext { path: &path, name: name.clone(), ca: ca.to_owned() }.remove();
        let credentials = kubeconfig::Credentials { ca: "CA", cert: "CERT", key: &key };
        let merged = kubeconfig::merge("", admin, credentials, kubeconfig::CurrentContext::Switch).expect("merged");
        std::fs::write(&path, merged.expose()).expect("written");
        assert!(!remove("another CA").expect("read"), "a cluster of the same name");
        assert_eq!(std::fs::read_to_string(&path).expect("there"), merged.expose());
        assert!(remove("CA").expect("written"));
        let left = std::fs::read_to_string(&path).expect("there");
        assert!(!left.contains(&format!("ktcw-{name}")), "{left}");
        assert!(!remove("CA").expect("read"), "idempotent");
    }

    #[tokio::test]
    async fn a_journal_that_is_too_long_to_read_does_not_block_down() {
        let place = tempfile::tempdir().expect("a directory");
        let raw = ktcw_model::spec::RawSpec { cluster: Some("too-long".into()), ..ktcw_model::spec::RawSpec::default() };
        let spec = ktcw_model::spec::validate(&raw).expect("valid");
        let now = jiff::Timestamp::from_second(1_795_000_000).expect("a time");
        let (dir, lock) = ClusterDir::create(place.path(), &spec, "up", now).expect("made");
        dir.journal(&lock, ktcw_state::random_id(), "up").expect("opened");
        let journal = std::fs::OpenOptions::new().write(true).open(dir.path().join("journal.jsonl")).expect("there");
        journal.set_len(300 << 20).expect("all of it a hole");
        let error = OpError::from(dir.history().expect_err("too long"));
        assert!(error.hint.as_ref().is_some_and(|hint| hint.contains("ktcw-vm down")), "{}", error.text());
        let path = dir.path().to_owned();
        let env = crate::samples::env(place.path(), &spec.name);
        remove(&env, dir, lock, Arc::new(ktcw_adapters::libvirt::fake::FakeHost::new()), None).await.expect("removed");
        assert!(!path.exists(), "the directory and its keys are deleted");
    }

    #[test]
    fn without_a_kubeconfig_or_a_ca_there_is_no_context_to_remove() {
        let place = tempfile::tempdir().expect("a directory");
        let spec = ktcw_model::spec::validate(&ktcw_model::spec::RawSpec::default()).expect("valid");
        let (dir, _lock) = ClusterDir::create(place.path(), &spec, "up", jiff::Timestamp::now()).expect("made");
        let path = place.path().join("config");
        std::fs::write(&path, "").expect("written");
        assert!(KubeconfigContext::find(Some(&path), &dir).is_none(), "interrupted before it had a CA");
        let ca = Keyring::ca_cert(&dir.pki(), Ca::Kubernetes);
        std::fs::create_dir_all(ca.parent().expect("a directory")).expect("made");
        std::fs::write(&ca, "CA").expect("written");
        assert!(KubeconfigContext::find(Some(&path), &dir).is_some());
        assert!(
            KubeconfigContext::find(Some(&place.path().join("none")), &dir).is_none()
                && KubeconfigContext::find(None, &dir).is_none()
        );
    }

    #[test]
    fn a_context_that_cannot_be_removed_is_reported_with_the_command_that_removes_it() {
        let place = tempfile::tempdir().expect("a directory");
        let path = place.path().join("config");
        std::fs::write(&path, "not a kubeconfig").expect("written");
        let context = KubeconfigContext { path: &path, name: ClusterName::parse("lab").expect("a name"), ca: "CA".to_owned() };
        let messages = std::cell::RefCell::new(Vec::new());
        context.report(context.remove(), &|text: &str| messages.borrow_mut().push(text.to_owned()));
        let text = messages.into_inner().join("\n");
        assert!(text.contains("ktcw-lab") && text.contains("kubectl config delete-context"), "{text}");
        assert_eq!(std::fs::read_to_string(&path).expect("there"), "not a kubeconfig");
    }
}
