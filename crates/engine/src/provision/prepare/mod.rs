//! The phases before the first change: resolve, preflight and image.

use super::decision::{Decision, Found, decide};
use super::{UpRequest, immutable_fields, teardown};
use crate::apply::outcome::ApplyOutcome;
use crate::apply::remove::Removed;
use crate::cluster::preconditions;
use crate::cluster::preconditions::Command;
use crate::cluster::tools::users_kubeconfig;
use crate::converge::{ConvergeRequest, resize};
use crate::env::{Env, Frontend};
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::faults::DrillContext;
use crate::images::containers::LoadedArchive;
use crate::images::{addons, progress, versions};
use crate::power::Vms;
use crate::preflight::memory::Measured;
use crate::preflight::refusal::owned;
use crate::preflight::settings::Contents;
use crate::preflight::{Refusal, component_args, network, refuse, resolve, settings};
use crate::records::adoptions::ensure_not_adopted;
use crate::records::etcd_snapshot::count_suffix;
use crate::records::golden_record;
use crate::records::snapshot::SnapshotRecord;
use crate::snapshot::golden;
use crate::snapshot::lookup::node_change_warning;
use crate::stage_timer::StageTimer;
use crate::{apply, preflight, snapshot};
use ktcw_adapters::libvirt::{Host, HostFacts, blocking};
use ktcw_model::cluster_time;
use ktcw_model::event::{Events, Stage};
use ktcw_model::host::{ObservedHost, Owner};
use ktcw_model::plan::{Plan, plan};
use ktcw_model::spec::{ClusterName, ClusterSpec};
use ktcw_model::version::Product;
use ktcw_pki::Keyring;
use ktcw_state::{ClusterDir, Lock, StoreError};
use std::path::Path;
use std::sync::Arc;

/// A request, and what is known about the cluster and its host.
pub(super) struct Preparation<'a> {
    env: &'a Env,
    request: &'a UpRequest<'a>,
    events: &'a Events,
    existing: Option<(ClusterDir, Lock)>,
    host: Arc<dyn Host>,
    facts: HostFacts,
    /// What the host has, without the old cluster if that will be deleted.
    seen: ObservedHost,
    /// The stored plan, unless that cluster will be deleted.
    old: Option<Plan>,
    /// The golden snapshot, if the cluster is shut down to it.
    golden: Option<SnapshotRecord>,
    /// All etcd disks are gone: bootstrap a new etcd cluster with every member.
    bootstrap_etcd: bool,
    refusals: Vec<Refusal>,
    timer: StageTimer,
    pub decision: Decision,
    /// The plan for the request. For a new cluster, its image and acceleration are only estimates.
    pub draft: Arc<Plan>,
}

impl<'a> Preparation<'a> {
    /// Looks at the host and the existing cluster, decides whether to create, update, restore or recreate, and drafts the plan.
    pub(crate) async fn resolve(
        env: &'a Env,
        request: &'a UpRequest<'a>,
        existing: Option<(ClusterDir, Lock)>,
        events: &'a Events,
    ) -> Result<Self, OpError> {
        let spec = request.spec;
        let dir = existing.as_ref().map(|(dir, _)| dir);
        let host = connect(env, spec, dir)?;
        let timer = StageTimer::begin(events, Stage::Preflight);
        let observer = host.clone();
        let (facts, mut seen) = blocking(move || Ok((observer.facts()?, observer.observe()?))).await?;
        let mut old = dir.map(ClusterDir::load_plan).transpose()?.flatten();
        let (found, golden) = match dir.zip(old.as_ref()) {
            Some((dir, old)) => examine(dir, old, spec, &host, &facts).await?,
            None => (Found::default(), None),
        };
        let decision = decide(found);
        // Only a cluster that is shut down to an unusable golden snapshot is recreated. Nothing is deleted yet.
        if let (Decision::Recreate { .. }, Some(dir)) = (&decision, dir) {
            old = None;
            seen = without_cluster(seen, &dir.owner());
        }
        let (resolved, refusals) = match &old {
            Some(old) => (resolve::recorded(old), Vec::new()),
            None => {
                let image = ktcw_image::find(&ktcw_image::cache_dir()).ok().flatten();
                resolve::draft(spec, &facts, &seen, image.as_ref())
            }
        };
        cluster_time::set_dilation(resolved.dilation);
        let draft = plan(spec, &resolved);
        let bootstrap_etcd = matches!(decision, Decision::Recreate { .. }) || apply::etcd_data_lost(&draft, &seen);
        let draft = Arc::new(match &old {
            Some(old) if decision == Decision::Restore => plan_to_restore(old, spec),
            _ if bootstrap_etcd => plan(&spec.as_initial_cluster(), &resolved),
            _ => draft,
        });
        Ok(Preparation {
            env,
            request,
            events,
            existing,
            host,
            facts,
            seen,
            old,
            golden,
            bootstrap_etcd,
            refusals,
            timer,
            decision,
            draft,
        })
    }

    fn dir(&self) -> Option<&ClusterDir> {
        self.existing.as_ref().map(|(dir, _)| dir)
    }

    fn owner(&self) -> Option<Owner> {
        self.dir().map(ClusterDir::owner)
    }

    /// Tells the user that the old cluster was not deleted.
    fn with_what_is_left(&self, error: OpError) -> OpError {
        match self.decision {
            Decision::Recreate { .. } | Decision::RefuseFork { .. } => error.left(unchanged(&self.draft.cluster)),
            _ => error,
        }
    }

    /// Checks the request and the host, and asks the user before a cluster is recreated or outgrows its time dilation.
    pub(crate) async fn preflight(&self) -> Result<(), OpError> {
        self.run_checks().await.map_err(|error| self.with_what_is_left(error))?;
        self.timer.finish();
        Ok(())
    }

    async fn run_checks(&self) -> Result<(), OpError> {
        self.check_change()?;
        refuse(&self.host_refusals().await?)?;
        if self.decision != Decision::Restore && !self.draft.network.isolated {
            let urls = self.request.files.registries.clone();
            tokio::task::spawn_blocking(move || settings::check_registries(&urls)).await.map_err(OpError::failed)??;
        }
        self.review_growth()?;
        self.confirm_deletion()
    }

    /// Refuses a change that the existing cluster cannot make, or not in its present state. Warns about the snapshots that the
    /// change makes useless.
    fn check_change(&self) -> Result<(), OpError> {
        let request = self.request;
        let name = &self.draft.cluster;
        if let Decision::RefuseFork { why } = &self.decision {
            let hint = format!(
                "to restore it: ktcw-vm up -c {name} with its original flags; to create an ordinary cluster instead: \
                 ktcw-vm down -c {name}, then the same `up` again"
            );
            return Err(OpError::failed(format!("cluster {name} is a fork, and `up` cannot recreate a fork ({why})"))
                .reason(Reason::IsFork)
                .hint(hint));
        }
        let (Decision::Update, Some(old), Some(dir)) = (&self.decision, &self.old, self.dir()) else { return Ok(()) };
        immutable_fields::check(old, dir.spec(), &self.draft)?;
        if request.has_kernel_flag {
            resolve::same_kernel(old, request.spec)?;
        }
        if *old != *self.draft {
            preconditions::check(Command::ChangeCluster, dir)?;
            let renews_golden = request.golden && request.verify;
            if let Some(warning) = node_change_warning(dir, renews_golden)? {
                self.events.note(warning);
            }
        }
        Ok(())
    }

    /// Collects all reasons why the host cannot run the draft. Also warns if a new cluster leaves no room for its golden
    /// snapshot.
    async fn host_refusals(&self) -> Result<Vec<Refusal>, OpError> {
        let Preparation { facts, seen, old, draft, events, .. } = self;
        let mut refusals = self.refusals.clone();
        let cache = ktcw_image::cache_dir();
        let image = match old {
            Some(old) => ktcw_image::find_key(&cache, &old.resolved.image.key),
            None => ktcw_image::find(&cache),
        };
        let base_mib = resolve::base_mib(image.as_ref().ok().and_then(Option::as_ref));
        refusals.extend(self.capacity(draft, base_mib)?);
        refusals.extend(old.as_ref().and_then(|old| resize::memory_refusal(old, draft, facts)));
        let subnet = if old.is_some() { network::Subnet::Fixed } else { network::Subnet::New };
        refusals.extend(network::refusal(facts, seen, draft, subnet, events).await);
        // For an existing cluster, the image phase reports a damaged image if it needs one.
        if old.is_none() {
            refusals.extend(resolve::damaged(&image, &draft.storage, seen));
            let shortage = preflight::golden(draft, seen, self.owner().as_ref(), base_mib, self.host.free_disk_mib());
            if let Some(text) = shortage.filter(|_| self.request.golden && refusals.is_empty()) {
                events.note(format!("{text}; to skip it: --no-golden"));
            }
        }
        Ok(refusals)
    }

    /// Checks the host's memory, disk space and names. `base_mib` is the size of the base image, in case it must be uploaded.
    fn capacity(&self, plan: &Plan, base_mib: u64) -> Result<Vec<Refusal>, OpError> {
        let facts = &self.facts;
        let seen = &self.seen;
        let owner = self.owner();
        let measured = match (&self.decision, &self.golden, self.dir()) {
            (Decision::Restore, Some(golden), _) => {
                return Ok(preflight::judge_start(plan, facts, seen, owner.as_ref(), &Measured::of(golden), None));
            }
            (Decision::Update, _, Some(dir)) => Measured::of_cluster(dir)?,
            _ => Measured::default(),
        };
        Ok(preflight::judge(plan, facts, seen, owner.as_ref(), &measured, base_mib, self.host.free_disk_mib()))
    }

    /// Whether the cluster exists, and `plan` has more nodes than it.
    fn grows_to(&self, plan: &Plan) -> bool {
        self.old.as_ref().is_some_and(|old| old.nodes.len() < plan.nodes.len())
    }

    /// Warns if the cluster outgrows its time dilation. On a terminal, also asks whether to continue.
    fn review_growth(&self) -> Result<(), OpError> {
        if !self.grows_to(&self.draft) {
            return Ok(());
        }
        let Some(warning) = resolve::dilation::review_growth(&self.draft, &self.facts)? else { return Ok(()) };
        // On several hosts, this may be one step of a drain, which must not stop halfway.
        let may_ask = self.draft.spec.placement.is_none();
        let was_asked = may_ask && confirm_growth(&*self.env.frontend, &warning)?;
        if !was_asked {
            self.events.note(warning);
        }
        Ok(())
    }

    /// Asks the user before the old cluster is deleted. Does nothing unless it is to be recreated.
    fn confirm_deletion(&self) -> Result<(), OpError> {
        let (Decision::Recreate { why }, Some(dir)) = (&self.decision, self.dir()) else { return Ok(()) };
        let has_images = dir.load_images::<Vec<LoadedArchive>>()?.is_some_and(|archives| !archives.is_empty());
        let name = dir.name();
        let snapshots = count_suffix(dir);
        let images = if has_images { ", loaded images" } else { "" };
        let question =
            format!("delete cluster {name} (golden snapshot, disks{snapshots}{images} and keys) and create a new one? ({why})");
        if self.env.frontend.approves(&question)? {
            return Ok(());
        }
        Err(OpError::failed("the cluster was not recreated").hint(format!(
            "to restore it: ktcw-vm up -c {name} with its original flags; to recreate it without a question: --yes"
        )))
    }

    pub(crate) async fn restore_golden(self) -> Result<ApplyOutcome, OpError> {
        let (Some((dir, lock)), Some(record)) = (&self.existing, &self.golden) else { return Err(OpError::failed(NO_GOLDEN)) };
        let request = golden::RestoreRequest { dir, lock, plan: self.draft, host: self.host, verify: self.request.verify };
        golden::restore_golden(self.env, request, record, self.events).await
    }

    /// Returns the final plan, and the files of its image if this computer has them.
    pub(crate) fn image(&self) -> Result<(Plan, Option<resolve::Files>), OpError> {
        let timer = StageTimer::begin(self.events, Stage::Image);
        let built = self.build().map_err(|error| self.with_what_is_left(error))?;
        timer.finish();
        Ok(built)
    }

    /// Finds or builds the image, computes the final plan with it, and checks the host's capacity again with the image's real
    /// size.
    fn build(&self) -> Result<(Plan, Option<resolve::Files>), OpError> {
        let spec = &self.draft.spec;
        let old = self.old.as_ref();
        let events = self.events;
        let (resolved, image) = match old {
            Some(old) => (resolve::recorded(old), resolve::kept_image(old, &self.seen, events)?),
            None => {
                let image = resolve::ensure_image(events)?;
                (resolve::resolve_new(spec, &self.facts, &self.seen, &image, events)?, Some(image))
            }
        };
        let plan = plan(spec, &resolved);
        self.provide_software(&plan)?;
        let base_mib = image.as_ref().map_or(0, |image| image.size_bytes >> 20);
        refuse(&self.capacity(&plan, base_mib)?)?;
        Ok((plan, image.map(|image| resolve::files(spec, Some(&image)))))
    }

    /// Builds, downloads and checks the software that `plan` needs beyond the image. For an existing cluster, it does so only for
    /// what changes.
    fn provide_software(&self, plan: &Plan) -> Result<(), OpError> {
        let old = self.old.as_ref();
        let events = self.events;
        let settings = &self.draft.spec.settings;
        if old.is_none_or(|old| old.kubelets().count() < plan.kubelets().count() || old.addons != plan.addons) {
            addons::build_missing(plan, &|text| progress::report(events, text))
                .map_err(|error| error.left("No changes were made."))?;
        }
        let grows = self.grows_to(plan);
        // Existing nodes already have their versions.
        if old.is_none() || grows {
            build_releases(plan, events)?;
        }
        if grows {
            resolve::dilation::estimate_start(plan, events);
        }
        if old.is_none_or(|old| old.spec.settings.args != settings.args) {
            check_args(plan, events)?;
        }
        if old.is_none_or(|old| old.spec.settings.debian != settings.debian) {
            download_packages(plan, events)?;
        }
        Ok(())
    }

    /// Deletes the old cluster if it is to be recreated, and returns what was deleted.
    pub(crate) async fn make_room(
        self,
        plan: Plan,
        files: Option<resolve::Files>,
    ) -> Result<(CheckedPlan, Option<Removed>), OpError> {
        let Preparation { env, mut existing, host, bootstrap_etcd, .. } = self;
        let mut inherited_files = Contents::new();
        let mut removed = None;
        if let Decision::Recreate { why } = self.decision
            && let Some((dir, lock)) = existing.take()
        {
            self.events.note(format!("deleting the cluster and its golden snapshot, and creating a new one: {why}"));
            inherited_files = Keyring::user_files(&dir.pki())?;
            removed = Some(teardown::remove(env, dir, lock, host.clone(), users_kubeconfig().ok().as_deref()).await?);
        }
        let was_planned = self.old.is_some();
        let plan = Arc::new(plan);
        Ok((CheckedPlan { existing, was_planned, bootstrap_etcd, inherited_files, plan, host, files }, removed))
    }
}

/// A plan that passed all checks on this host.
pub(crate) struct CheckedPlan {
    /// The cluster's directory and lock, if it exists.
    pub existing: Option<(ClusterDir, Lock)>,
    /// The cluster has a stored plan, so it may have VMs.
    pub was_planned: bool,
    /// All etcd data is gone: bootstrap a new etcd cluster.
    pub bootstrap_etcd: bool,
    /// The files that the settings of the deleted cluster named.
    pub inherited_files: Contents,
    pub plan: Arc<Plan>,
    pub host: Arc<dyn Host>,
    pub files: Option<resolve::Files>,
}

impl CheckedPlan {
    /// Creates the directory of a new cluster, or repairs what a crashed drill left in an existing one.
    /// It also stores the user's files, and returns the request with the plans to apply in order.
    pub(crate) async fn open(self, env: &Env, request: &UpRequest<'_>) -> Result<ConvergeRequest, OpError> {
        let CheckedPlan { existing, was_planned, bootstrap_etcd, inherited_files, plan, host, files } = self;
        cluster_time::set_dilation(plan.resolved.dilation);
        let UpRequest { verify, golden, command, .. } = *request;
        let (mut dir, lock) = match existing {
            Some(existing) => existing,
            None => create_dir(&env.state_dir, &plan.spec)?,
        };
        if host.fleet().is_none() {
            dir.save_libvirt(&lock, host.uri())?;
        }
        Keyring::store_user_files(&dir.pki(), &inherited_files)?;
        Keyring::store_user_files(&dir.pki(), &request.files.contents)?;
        if was_planned {
            preconditions::check(command, &dir)?;
            // A crashed drill may have left an active fault, which must be repaired before any step runs.
            DrillContext::repair_after_a_crash(env, &dir, &lock, host.clone(), command.words()).await?;
        }
        let plans = if was_planned && !bootstrap_etcd {
            // Members join one at a time: each is promoted before the next is added.
            dir.spec().steps_to(&plan.spec).iter().map(|spec| Arc::new(self::plan(spec, &plan.resolved))).collect()
        } else {
            vec![plan]
        };
        Ok(ConvergeRequest { dir, lock, plans, host, files, command, only: None, verify, golden })
    }
}

const NO_GOLDEN: &str = "the golden snapshot is missing";

/// Connects to the hosts of the request, and refuses an existing cluster that another computer has adopted.
fn connect(env: &Env, spec: &ClusterSpec, existing: Option<&ClusterDir>) -> Result<Arc<dyn Host>, OpError> {
    let host = match existing {
        // The request may add hosts.
        Some(_) if spec.placement.is_some() => env.connect_for(spec).map_err(|error| suggest_start(error, spec))?,
        Some(dir) => env.connect_to(dir)?,
        // The request assumes a new cluster; applying it to this one would change it by accident.
        None if ClusterDir::exists(&env.state_dir, &spec.name) => return Err(created_meanwhile(&env.state_dir, spec)),
        None => env.connect_for(spec)?,
    };
    if let Some(dir) = existing {
        ensure_not_adopted(dir, &*host)?;
    }
    Ok(host)
}

/// Collects the facts about an existing cluster on which the decision depends. Also returns the golden snapshot if the cluster is
/// shut down to it.
async fn examine(
    dir: &ClusterDir,
    old: &Plan,
    spec: &ClusterSpec,
    host: &Arc<dyn Host>,
    facts: &HostFacts,
) -> Result<(Found, Option<SnapshotRecord>), OpError> {
    let is_golden_only = golden_record::is_down(&dir.history()?);
    let found = Found { has_plan: true, is_golden_only, is_fork: old.network.namespace, restore_obstacle: None };
    if !is_golden_only {
        return Ok((found, None));
    }
    let record = golden_record::record(dir)?;
    let parts = snapshot::parts(&Vms { plan: Arc::new(old.clone()), host: host.clone(), owner: dir.owner() }).await?;
    let restore_obstacle = match resolve::same_kernel(old, spec) {
        Err(error) => Some(error.message),
        Ok(()) => golden::restore_obstacle(record.as_ref(), old, &plan_to_restore(old, spec), facts, &parts)
            .or_else(|| record.is_none().then(|| NO_GOLDEN.to_owned())),
    };
    Ok((Found { restore_obstacle, ..found }, record))
}

/// The plan with which the golden snapshot would be restored. Another version of ktcw-vm may plan other files, but the restored
/// memory matches only the stored plan.
fn plan_to_restore(old: &Plan, spec: &ClusterSpec) -> Plan {
    if old.spec == *spec { old.clone() } else { plan(spec, &resolve::recorded(old)) }
}

fn unchanged(name: &ClusterName) -> String {
    format!("Cluster {name} is still shut down and its golden snapshot is unchanged.")
}

/// The host as it will be without a cluster: its VMs and volumes are gone, and their disk space is free.
fn without_cluster(mut seen: ObservedHost, owner: &Owner) -> ObservedHost {
    seen.members = std::mem::take(&mut seen.members).into_iter().map(|(host, own)| (host, without_cluster(own, owner))).collect();
    seen.domains.retain(|domain| !owned(Some(owner), domain.owner.as_ref()));
    for pool in seen.pools.iter_mut().filter(|pool| owned(Some(owner), pool.owner.as_ref())) {
        let freed: u64 = std::mem::take(&mut pool.volumes).iter().map(|volume| volume.allocation).sum();
        pool.available = pool.available.map(|available| available.saturating_add(freed));
    }
    seen
}

/// Adds `start` to the hint of an unreachable host, because it works without all hosts and `up` does not.
fn suggest_start(error: OpError, spec: &ClusterSpec) -> OpError {
    let hint = error.hint.map(|hint| format!("{hint}; to start only the VMs on the other hosts: ktcw-vm start -c {}", spec.name));
    OpError { hint, ..error }
}

/// Builds the chosen versions, if they differ from those in the node image.
fn build_releases(plan: &Plan, events: &Events) -> Result<(), OpError> {
    let Some(releases) = plan.spec.versions.cluster else { return Ok(()) };
    versions::ensure_built(&plan.resolved.image, releases, &|text| progress::report(events, text)).map(drop)
}

/// Lets the components parse the user's arguments for them, so that a wrong one is found before anything changes.
fn check_args(plan: &Plan, events: &Events) -> Result<(), OpError> {
    if plan.spec.settings.args.is_empty() {
        return Ok(());
    }
    for product in Product::ALL {
        let Some(programs) = versions::programs(&plan.resolved.image, product, plan.releases().get(product)) else {
            let text = "could not check the arguments of the components: the cluster's image is not on this computer".to_owned();
            events.note(text);
            return Ok(());
        };
        if let Some(error) = component_args::rejected_args(&plan.spec, product, &programs).into_iter().next() {
            return Err(error);
        }
    }
    Ok(())
}

/// Downloads the user's packages now, so that a wrong name is found before anything changes.
fn download_packages(plan: &Plan, events: &Events) -> Result<(), OpError> {
    let wanted = &plan.spec.settings.debian;
    if wanted.packages.is_empty() {
        return Ok(());
    }
    progress::report(events, &format!("downloading {}", wanted.packages.join(", ")));
    let downloaded = ktcw_image::packages::download(&ktcw_image::cache_dir(), &plan.resolved.image.key, wanted);
    downloaded.map(drop).map_err(|error| OpError::from(error).left("No changes were made."))
}

/// Creates and locks the directory of a new cluster. If several processes try at once, one succeeds and the others name it in
/// their error.
pub(super) fn create_dir(parent: &Path, spec: &ClusterSpec) -> Result<(ClusterDir, Lock), OpError> {
    match ClusterDir::create(parent, spec, "up", jiff::Timestamp::now()) {
        Err(StoreError::Exists { .. }) => Err(created_meanwhile(parent, spec)),
        created => Ok(created?),
    }
}

/// The error for a cluster that another process has just created. Names that process while it still holds the lock.
fn created_meanwhile(parent: &Path, spec: &ClusterSpec) -> OpError {
    match ClusterDir::open_locked(parent, &spec.name, "up") {
        Err(error) => error.into(),
        Ok(_) => OpError::busy(format!("another process has just created cluster {}", spec.name))
            .hint(format!("ktcw-vm up -c {}", spec.name)),
    }
}

/// Returns whether the user was asked, and fails if the answer is no. Ctrl-C after a mere warning would come too late: once the new plan
/// is stored, older snapshots no longer fit.
fn confirm_growth(frontend: &dyn Frontend, warning: &str) -> Result<bool, OpError> {
    let question = format!("{warning}\nadd the nodes anyway?");
    let asks = !frontend.assumes_yes() && frontend.can_ask(&question).is_ok();
    if asks && !frontend.confirm(&question)? {
        return Err(OpError::failed("no nodes were added").left("No changes were made.").hint("to add them anyway: --yes"));
    }
    Ok(asks)
}

#[cfg(test)]
mod tests;
