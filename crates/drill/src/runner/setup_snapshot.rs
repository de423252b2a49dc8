//! Keeps the result of a drill's setup as a snapshot, whose name is a digest of everything that went into it.
//!
//! ```text
//! the user's cluster ─► before-drills ─┬─ setup ─► drill-3f1c… ─► each run
//!                                      └─ another or a changed setup ─► drill-9a07…
//! ```

use super::Runner;
use super::snapshots::snapshot_name;
use crate::explain::explain;
use futures::future::try_join_all;
use jiff::{Timestamp, Unit};
use ktcw_adapters::kube::{ImageSet, retry_read};
use ktcw_application::access::caveats;
use ktcw_application::setup::charts::Charts;
use ktcw_application::setup::connection::Connection;
use ktcw_application::setup::inputs::{digest, file_digests, is_offline, pulled_tags, refresh_tag, steps_digest};
use ktcw_application::setup::install::install;
use ktcw_application::setup::{archive_path, check_files};
use ktcw_engine::cluster::tools;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::images::containers;
use ktcw_engine::images::containers::LoadedArchive;
use ktcw_engine::images::pull_policy;
use ktcw_engine::images::sources::read_source;
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot::lookup;
use ktcw_engine::snapshot::restore::may_restore;
use ktcw_engine::snapshot::save::Checks;
use ktcw_engine::snapshot::unsaved_work::BEFORE_DRILLS;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::application::Setup;
use ktcw_judge::file::drill::Drill;
use serde::Serialize;
use std::collections::BTreeMap;

/// The image archives that a setup's cluster has.
struct Archives<'a> {
    /// The archives of `setup.images`.
    own: Vec<LoadedArchive>,
    /// The archives that the user has loaded with `image load`.
    loaded: &'a [LoadedArchive],
}

impl Archives<'_> {
    fn all(&self) -> Vec<&LoadedArchive> {
        self.own.iter().chain(self.loaded).collect()
    }
}

/// A setup, with everything that it needs from this computer and from the network.
struct Installable<'a> {
    drill: &'a Drill,
    setup: &'a Setup,
    archives: Archives<'a>,
    charts: Charts,
}

/// Why a node's image may no longer be the one that its tag means.
#[derive(PartialEq, Eq)]
enum TagChange {
    /// The registry has another image under the tag.
    Pushed,
    /// The tag could not be checked.
    Unknown,
}

/// The name of a snapshot that is determined by its `inputs`.
fn name_for(inputs: &impl Serialize) -> Result<Name, OpError> {
    snapshot_name(&format!("drill-{}", digest(inputs)?))
}

/// A digest of these archives. It covers the images' names too, because `image load --name` gives a known archive another one.
fn images_digest<'a>(archives: impl Iterator<Item = &'a LoadedArchive>) -> Result<String, OpError> {
    digest(&archives.map(|archive| (&archive.file, &archive.images)).collect::<Vec<_>>())
}

impl Runner<'_> {
    /// Returns the snapshot from which the drill's runs start, or `None` if the drill has no setup. It runs the setup if there is
    /// no such snapshot yet. Then it shows what the user should know about the application before any run.
    pub async fn set_up(&mut self, drill: &Drill) -> Result<Option<Name>, OpError> {
        let name = Box::pin(self.find_or_run_setup(drill)).await?;
        if drill.watches_application() {
            let context = self.context()?;
            let warnings = caveats::find(&context.kube.fresh, &context.plan, drill);
            for warning in self.interruptible(async { Ok(warnings.await) }).await? {
                self.env.status(&format!("warning: {warning}"));
            }
        }
        Ok(name)
    }

    async fn find_or_run_setup(&mut self, drill: &Drill) -> Result<Option<Name>, OpError> {
        let Some(setup) = &drill.setup else { return Ok(None) };
        let plan = &self.cluster.session.plan;
        check_files(drill)?;
        drill
            .check_size(plan.controllers().count(), plan.control_planes().count(), plan.workers().count())
            .map_err(|why| explain(plan, why.into()))?;
        let loaded: Vec<LoadedArchive> = self.cluster.session.dir.load_images()?.unwrap_or_default();
        let name = Box::pin(self.ensure_snapshot(drill, setup, &loaded)).await;
        // The snapshot has the drill's images, so this deletes their copies on the host.
        containers::save(&self.cluster.session.dir, &self.cluster.lock, &loaded)?;
        name.map(Some)
    }

    /// Returns the snapshot of a setup. Its name is a digest of all inputs, so the setup runs again whenever one of them changes.
    async fn ensure_snapshot(&mut self, drill: &Drill, setup: &Setup, loaded: &[LoadedArchive]) -> Result<Name, OpError> {
        let files = file_digests(setup, drill.directory())?;
        let own = setup.images.iter().map(|image| self.read_image(drill, image, loaded)).collect::<Result<_, _>>()?;
        let archives = Archives { own, loaded };
        let base = snapshot_name(BEFORE_DRILLS)?;
        // Without a base, the setup must run. A chart that cannot be downloaded should then fail before the base is saved.
        let early_charts = if self.has_snapshot(&base)? { None } else { Some(self.prepare_charts(drill).await?) };
        let base_taken = Box::pin(self.ensure_base(drill, &base)).await?;
        let steps = steps_digest(setup, drill.directory(), tools::var)?;
        let images = images_digest(archives.all().into_iter())?;
        let name = name_for(&(base_taken, files, images, steps, drill.namespaces(), &drill.unready))?;
        if !Box::pin(self.can_reuse(&name, setup, &archives)).await? {
            let charts = match early_charts {
                Some(charts) => charts,
                None => self.prepare_charts(drill).await?,
            };
            let base = Box::pin(self.with_loaded_images(base, base_taken, loaded)).await?;
            Box::pin(self.install_on(&base, &Installable { drill, setup, archives, charts })).await?;
            self.save_setup(&name, drill).await?;
        }
        self.snapshots.in_use.push(name.clone());
        Ok(name)
    }

    async fn prepare_charts(&self, drill: &Drill) -> Result<Charts, OpError> {
        self.interruptible(Charts::prepare(self.env, drill)).await
    }

    /// Restores `base`, and runs the setup. A node of the base may have an older image under a tag that the application uses. In that
    /// case, it starts over, and pulls those tags first.
    async fn install_on(&mut self, base: &Name, installable: &Installable<'_>) -> Result<(), OpError> {
        let Installable { setup, archives, .. } = installable;
        self.restore(base).await?;
        self.snapshots.current = None;
        self.interruptible(self.install(installable)).await?;
        let mut outdated = self.interruptible(self.changed_tags(setup, archives)).await?;
        outdated.retain(|_, change| *change == TagChange::Pushed);
        if outdated.is_empty() {
            return Ok(());
        }
        self.restore(base).await?;
        self.snapshots.current = None;
        self.interruptible(try_join_all(outdated.keys().map(|tag| self.refresh_everywhere(setup, tag)))).await?;
        self.interruptible(self.install(installable)).await
    }

    /// Saves the installed application, in place of the snapshots of this drill's earlier setups.
    async fn save_setup(&mut self, name: &Name, drill: &Drill) -> Result<(), OpError> {
        let note = format!("drill {} starts here", drill.name);
        self.delete(name).await?;
        self.delete_outdated(&note).await?;
        self.interruptible(self.context()?.settle()).await?;
        // The base has passed all checks, and the application has just been seen to work.
        self.save(name, &note, Checks::Skip).await
    }

    /// Returns when the base was taken. Saves it if there is none, or if ours no longer fits the cluster.
    async fn ensure_base(&mut self, drill: &Drill, base: &Name) -> Result<Timestamp, OpError> {
        if self.has_snapshot(base)? {
            let is_ours = lookup::named(&self.cluster.session.dir, base)?.is_ours();
            match may_restore(&self.cluster, base).await {
                Err(misfit) if is_ours && misfit.reason == Some(Reason::Incompatible) => {
                    self.offer_new_base(drill, misfit).await?
                }
                record => return Ok(record?.taken),
            }
            self.delete(base).await?;
        }
        self.save(base, "the setups of drills start here", Checks::MustPass).await?;
        Ok(may_restore(&self.cluster, base).await?.taken)
    }

    /// Asks whether the current state may replace a base that no longer fits the cluster. It refuses while the drill's namespaces
    /// have pods: one of an earlier setup would survive the next setup with its old configuration, and the drill would judge
    /// that.
    async fn offer_new_base(&self, drill: &Drill, misfit: OpError) -> Result<(), OpError> {
        let DrillContext { kube, .. } = &self.context()?;
        let namespaces = drill.namespaces();
        let pods = retry_read(|| kube.fresh.pods("")).await.map_err(OpError::failed)?;
        let mut earlier = pods.iter().map(|pod| &pod.metadata).filter(|pod| pod.deletion_timestamp.is_none());
        if let Some(namespace) = earlier.find_map(|pod| pod.namespace.as_ref().filter(|name| namespaces.contains(name))) {
            return Err(misfit.hint(format!(
                "uninstall what runs in namespace {namespace}, and repeat this command, which then offers to replace the snapshot; \
                 to have those pods in every setup instead: ktcw-vm snapshot delete {BEFORE_DRILLS} -c {}",
                self.env.cluster
            )));
        }
        let question = format!("{}; replace it with a snapshot of the cluster as it is now?", misfit.message);
        if self.env.frontend.approves(&question)? { Ok(()) } else { Err(misfit) }
    }

    /// Returns the base, or a child of it with the images that the user has loaded since. Otherwise each setup would load them again.
    async fn with_loaded_images(&mut self, base: Name, taken: Timestamp, loaded: &[LoadedArchive]) -> Result<Name, OpError> {
        if loaded.iter().all(|archive| archive.loaded <= taken) {
            return Ok(base);
        }
        let images = images_digest(loaded.iter())?;
        let name = name_for(&(taken, images))?;
        let note = format!("{BEFORE_DRILLS} with your loaded images");
        if !self.has_snapshot(&name)? {
            self.restore(&base).await?;
            self.delete_outdated(&note).await?;
            self.save(&name, &note, Checks::Skip).await?;
        }
        Ok(name)
    }

    /// Whether the snapshot exists, and has what the setup would install now. Restores it to find out, as the first run would anyway.
    async fn can_reuse(&mut self, name: &Name, setup: &Setup, archives: &Archives<'_>) -> Result<bool, OpError> {
        if self.snapshots.in_use.contains(name) {
            return Ok(true);
        }
        if self.snapshots.wants_fresh_setup || !self.has_snapshot(name)? {
            return Ok(false);
        }
        let is_installed = self.cluster.session.dir.current_snapshot()?.is_some_and(|current| current == name.as_str());
        if !(self.snapshots.accepts_used_setup && is_installed) {
            self.restore(name).await?;
        }
        if !self.interruptible(self.changed_tags(setup, archives)).await?.is_empty() {
            return Ok(false);
        }
        let age = Timestamp::now().duration_since(lookup::named(&self.cluster.session.dir, name)?.taken);
        let age = age.round(Unit::Second).unwrap_or(age);
        self.env
            .status(&format!("setup: reusing snapshot {name}, which is {age:#} old; to run the setup again, add --fresh-setup"));
        Ok(true)
    }

    /// Pulls the tags of the cluster's pods again, and returns those that may have changed.
    async fn changed_tags(&self, setup: &Setup, archives: &Archives<'_>) -> Result<BTreeMap<String, TagChange>, OpError> {
        let DrillContext { kube, .. } = &self.context()?;
        let mut changed = BTreeMap::new();
        let pods = retry_read(|| kube.fresh.pods("")).await.map_err(OpError::failed)?;
        for tag in pulled_tags(&pods, &archives.all()) {
            match self.refresh_everywhere(setup, &tag).await {
                Ok(false) => {}
                Ok(true) => {
                    self.env.status(&format!("setup: {tag} has been pushed again, so the setup runs again"));
                    changed.insert(tag, TagChange::Pushed);
                }
                // A new setup could not pull the image either.
                Err(error) if is_offline(&error.message) => {
                    self.env.status(&format!(
                        "warning: the registry of {tag} is out of reach, so the drill uses the image that it has"
                    ));
                }
                Err(error) => {
                    self.env.status(&format!("setup: cannot be reused, because {tag} could not be checked: {}", error.message));
                    changed.insert(tag, TagChange::Unknown);
                }
            }
        }
        Ok(changed)
    }

    /// Pulls a tag again on all nodes. Returns whether any of them had another image under this tag.
    async fn refresh_everywhere(&self, setup: &Setup, tag: &str) -> Result<bool, OpError> {
        let DrillContext { vms, plan, .. } = &self.context()?;
        let timeout = setup.timeout.of(&Timing::native());
        Ok(try_join_all(plan.kubelets().map(|node| refresh_tag(&*vms.guest, &node.name, tag, timeout))).await?.contains(&true))
    }

    /// Copies the archive for an entry of `setup.images` into the cluster's directory. Fails if the user has loaded another image
    /// with the same name.
    fn read_image(&self, drill: &Drill, image: &str, loaded: &[LoadedArchive]) -> Result<LoadedArchive, OpError> {
        let dir = &self.cluster.session.dir;
        let lock = &self.cluster.lock;
        let source = archive_path(drill, image).map_or_else(|| image.to_owned(), |file| file.display().to_string());
        let (copy, archive) = read_source(dir, lock, &source, None)?;
        dir.keep_image_archive(lock, &copy, &archive.file)?;
        let mut others = loaded.iter().filter(|other| other.file != archive.file).flat_map(|other| &other.images);
        match others.find(|other| archive.images.iter().any(|own| own.name == other.name)) {
            Some(other) => Err(OpError::usage(format!(
                "setup: another {} is loaded, and would replace this one at each restore",
                other.name
            ))
            .hint(format!("ktcw-vm image unload {} -c {}", other.name, dir.name()))),
            None => Ok(archive),
        }
    }

    /// Loads the setup's images into the nodes, and installs the application.
    async fn install(&self, Installable { drill, setup, archives, charts }: &Installable<'_>) -> Result<(), OpError> {
        let images = &archives.own;
        let context = self.context()?;
        context.settle().await?;
        let DrillContext { vms, plan, dir, .. } = &context;
        for (archive, source) in images.iter().zip(&setup.images) {
            self.env.status(&format!("setup: loading {source} ({} MiB)", archive.bytes >> 20));
            if let Some(error) = containers::import_on_all(&*vms.guest, plan, dir, archive).await.pop() {
                return Err(error.into());
            }
        }
        if !images.is_empty() {
            pull_policy::ensure(&context.kube.fresh, plan, ImageSet::Setup, images).await?;
        }
        install(&Connection::open(&self.cluster.session, &context, drill)?, setup, charts).await
    }
}
