//! Checks before `up` deletes a cluster that is shut down to its golden snapshot and creates a new one.
//! The new cluster must fit on this host, its image must exist, and the user must agree. Deletes nothing; at most builds the
//! image.

use crate::env::Env;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::images::addons::build_missing;
use crate::images::progress;
use crate::preflight::memory::Measured;
use crate::preflight::{self, Refusal, refuse, resolve};
use ktcw_clients::libvirt::HostFacts;
use ktcw_model::event::{Event, Events};
use ktcw_model::host::{ObservedHost, Owner};
use ktcw_model::plan::{Plan, Resolved, plan};
use ktcw_model::spec::{ClusterName, ClusterSpec};

/// The new cluster, and the host it is checked against.
#[derive(Clone)]
pub struct Recreate {
    pub spec: ClusterSpec,
    /// Other data that is deleted with the old cluster's directory, as text for the question.
    pub stores: String,
    pub facts: HostFacts,
    /// The host without the old cluster, from `without_cluster`.
    pub seen: ObservedHost,
    /// The old cluster's.
    pub owner: Owner,
    pub free_disk_mib: Option<u64>,
}

/// Refuses a fork. This process has entered the fork's network namespace, which is deleted with the fork; a new cluster would be
/// an ordinary one, on a network that this process cannot reach.
pub fn ensure_not_fork(old: &Plan, why: &str) -> Result<(), OpError> {
    if !old.network.namespace {
        return Ok(());
    }
    let name = &old.cluster;
    Err(OpError::failed(format!("cluster {name} is a fork, and `up` cannot recreate a fork ({why})")).reason(Reason::IsFork)
        .left(unchanged(name))
        .hint(format!(
            "to restore it: ktcw-vm up -c {name} with its original flags; to create an ordinary cluster instead: ktcw-vm down -c {name}, \
             then the same `up` again"
        )))
}

fn unchanged(name: &ClusterName) -> String {
    format!("Cluster {name} is still shut down and its golden snapshot is unchanged.")
}

impl Recreate {
    /// Succeeds if the new cluster can be created and the user agrees. An error means that the old cluster is unchanged.
    pub async fn confirm(self, env: &Env, why: &str, events: &Events) -> Result<(), OpError> {
        let name = self.spec.name.clone();
        let kept = |error: OpError| error.left(unchanged(&name));
        let image = ktcw_image::find(&ktcw_image::cache_dir()).ok().flatten();
        let (draft, mut refusals) = resolve::draft(&self.spec, &self.facts, &self.seen, image.as_ref());
        refusals.extend(self.refusals(&draft, resolve::base_mib(image.as_ref())));
        refuse(&refusals).map_err(kept)?;
        let question =
            format!("delete cluster {name} (golden snapshot, disks{} and keys) and create a new one? ({why})", self.stores);
        if !env.frontend.approves(&question).map_err(kept)? {
            return Err(kept(OpError::failed("the cluster was not recreated")).hint(format!(
                "to restore it: ktcw-vm up -c {name} with its original flags; to recreate it without a question: --yes"
            )));
        }
        let image_events = events.clone();
        let prepare = move || {
            let image = resolve::ensure_image(&image_events)?;
            // The creation itself measures the host again, and announces the result.
            let resolved = resolve::resolve_new(&self.spec, &self.facts, &self.seen, &image, &Events::discard())?;
            build_missing(&plan(&self.spec, &resolved), &|text| progress::report(&image_events, text))?;
            refuse(&self.refusals(&resolved, image.size_bytes >> 20))
        };
        tokio::task::spawn_blocking(prepare).await.map_err(OpError::failed).and_then(|prepared| prepared).map_err(kept)?;
        events.send(Event::Note { text: format!("deleting the cluster and its golden snapshot, and creating a new one: {why}") });
        Ok(())
    }

    fn refusals(&self, resolved: &Resolved, base_mib: u64) -> Vec<Refusal> {
        let plan = plan(&self.spec, resolved);
        preflight::judge(&plan, &self.facts, &self.seen, Some(&self.owner), &Measured::default(), base_mib, self.free_disk_mib)
    }
}

/// The host as it will be without a cluster: its VMs and volumes are gone, and their disk space is free.
pub fn without_cluster(mut seen: ObservedHost, owner: &Owner) -> ObservedHost {
    let ours = |theirs: &Option<Owner>| theirs.as_ref().is_some_and(|theirs| owner.owns(theirs));
    seen.members = std::mem::take(&mut seen.members).into_iter().map(|(host, own)| (host, without_cluster(own, owner))).collect();
    seen.domains.retain(|domain| !ours(&domain.owner));
    for pool in seen.pools.iter_mut().filter(|pool| ours(&pool.owner)) {
        let freed: u64 = std::mem::take(&mut pool.volumes).iter().map(|volume| volume.allocation).sum();
        pool.available = pool.available.map(|available| available.saturating_add(freed));
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Kind;
    use crate::preflight::Subject;
    use crate::samples;
    use ktcw_clients::libvirt::fake::FakeHost;
    use ktcw_clients::libvirt::{Domains, Host, Volumes};
    use ktcw_model::event::Events;
    use ktcw_model::plan::Accel;
    use ktcw_model::plan::samples::plan as sample;
    use ktcw_model::spec::{AccelChoice, RawSpec, validate};
    use std::sync::Arc;

    /// A request on a host with the disks of a one-node cluster that is off.
    fn request(wanted: RawSpec) -> Recreate {
        request_after(wanted, |_| ())
    }

    /// The same, after `change` was applied to the host.
    fn request_after(wanted: RawSpec, change: impl FnOnce(&FakeHost)) -> Recreate {
        let old = sample("ktcw", 1, 0, Accel::Tcg);
        let host = FakeHost::new();
        let owner = Owner { cluster: old.spec.name.clone(), instance: uuid::Uuid::from_u128(7), state_dir: "/state".into() };
        host.ensure_pools(&old.storage, &owner).expect("made");
        for disk in &old.nodes[0].domain.disks {
            host.ensure_blank(&old.storage, &disk.volume, 3 << 30, &owner).expect("made");
        }
        let node = &old.nodes[0];
        host.ensure_domain(&node.domain, &old.storage, &node.name, &owner).expect("made");
        change(&host);
        let facts = host.facts().expect("facts");
        let seen = without_cluster(host.observe().expect("observed"), &owner);
        let spec = validate(&RawSpec { accel: Some(AccelChoice::Tcg), ..wanted }).expect("valid");
        Recreate { spec, stores: String::new(), facts, seen, owner, free_disk_mib: None }
    }

    /// `yes`: `--yes` was given.
    fn env(yes: bool) -> Env {
        let name = ClusterName::parse("ktcw").expect("a name");
        Env { frontend: Arc::new(samples::Silent::answering(yes)), ..samples::env(std::path::Path::new("/state"), &name) }
    }

    fn block_on<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
    }

    /// Whether the error lists a refusal with this subject.
    fn is_about(error: &OpError, subject: Subject) -> bool {
        error.reason == Some(Reason::HostUnfit) && error.message.lines().any(|line| line.starts_with(subject.as_str()))
    }

    #[test]
    fn an_impossible_cluster_is_refused_before_the_old_one_is_deleted() {
        let mut new = request(RawSpec { etcd: Some(7), ..RawSpec::default() });
        new.facts.free_memory_mib = 4096;
        let (events, _receiver) = Events::channel();
        let error = block_on(new.confirm(&env(true), "another", &events)).expect_err("too small");
        assert!(is_about(&error, Subject::Memory), "{error:?}");
        assert_eq!(error.left, Some(unchanged(&ClusterName::parse("ktcw").expect("a name"))));
    }

    /// Tests have no terminal, so only `--yes` can answer.
    #[test]
    fn a_possible_cluster_is_not_recreated_without_the_users_consent() {
        let new = request(RawSpec { etcd: Some(1), workers: Some(0), ..RawSpec::default() });
        let (events, _receiver) = Events::channel();
        let error = block_on(new.confirm(&env(false), "another cluster is asked for", &events)).expect_err("no --yes");
        assert_eq!(error.kind, Kind::Usage);
        insta::assert_snapshot!(error.text());
    }

    #[test]
    fn a_fork_cannot_be_recreated() {
        let mut old = sample("lab2", 1, 0, Accel::Tcg);
        assert!(ensure_not_fork(&old, "it is gone").is_ok());
        old.network.namespace = true;
        let error = ensure_not_fork(&old, "worker-2 was added since").expect_err("a fork");
        assert!(error.message.contains("worker-2 was added since"), "{}", error.message);
        assert_eq!(error.left, Some(unchanged(&old.cluster)));
        assert!(error.hint.is_some_and(|hint| hint.contains("ktcw-vm down -c lab2")));
    }

    #[test]
    fn the_space_of_the_old_disks_counts_as_free() {
        let new = request(RawSpec { etcd: Some(1), workers: Some(0), ..RawSpec::default() });
        let own = new.seen.pools.iter().find(|pool| pool.owner.is_some()).expect("its pool");
        assert!(own.volumes.is_empty());
        assert_eq!(own.available, Some((100 << 30) + 3 * (3 << 30)), "a root disk, a seed, a disk for etcd");
    }

    /// The old VMs will be deleted, so they do not prove that the new disks exist.
    #[test]
    fn new_disks_are_counted_even_if_a_host_reboot_hides_the_old_ones() {
        let mut new = request_after(RawSpec { etcd: Some(1), workers: Some(0), ..RawSpec::default() }, FakeHost::reboot);
        new.free_disk_mib = Some(1);
        let (events, _receiver) = Events::channel();
        let error = block_on(new.confirm(&env(true), "another", &events)).expect_err("no room");
        assert!(is_about(&error, Subject::Disk), "{error:?}");
    }
}
