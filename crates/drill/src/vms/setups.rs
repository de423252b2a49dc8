//! Runs the setups of drills on the VMs.

use super::VmTestbed;
use crate::explain::explain;
use crate::testbed::{Setups, TagChange};
use futures::future::try_join_all;
use jiff::Timestamp;
use ktcw_adapters::kube::{ImageSet, retry_read};
use ktcw_application::access::caveats;
use ktcw_application::setup::charts::Charts;
use ktcw_application::setup::connection::Connection;
use ktcw_application::setup::inputs::{digest, file_digests, is_offline, pulled_tags, refresh_tag, steps_digest};
use ktcw_application::setup::install::install;
use ktcw_application::setup::{archive_path, check_files};
use ktcw_engine::cluster::tools;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::images::containers::{self, LoadedArchive};
use ktcw_engine::images::pull_policy;
use ktcw_engine::images::sources::read_source;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::application::Setup;
use ktcw_judge::file::drill::Drill;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A setup, with everything that it needs from this computer and from the network.
pub struct Inputs {
    drill: Drill,
    setup: Setup,
    /// The path and the digest of each file that its steps read.
    files: Vec<(PathBuf, String)>,
    /// The archives of `setup.images`.
    own: Vec<LoadedArchive>,
    /// The archives that the user has loaded with `image load`.
    loaded: Vec<LoadedArchive>,
    charts: Charts,
}

impl Inputs {
    fn archives(&self) -> Vec<&LoadedArchive> {
        self.own.iter().chain(&self.loaded).collect()
    }
}

/// A digest of these archives. It covers the images' names too, because `image load --name` gives a known archive another one.
fn images_digest<'a>(archives: impl Iterator<Item = &'a LoadedArchive>) -> Result<String, OpError> {
    digest(&archives.map(|archive| (&archive.file, &archive.images)).collect::<Vec<_>>())
}

impl Setups for VmTestbed<'_> {
    type Inputs = Inputs;

    async fn read_inputs(&self, drill: &Drill, setup: &Setup) -> Result<Inputs, OpError> {
        let plan = &self.cluster.session.plan;
        check_files(drill)?;
        drill
            .check_size(plan.controllers().count(), plan.control_planes().count(), plan.workers().count())
            .map_err(|why| explain(plan, why.into()))?;
        let loaded = self.loaded_images()?;
        let charts = self.interruptible(Charts::read(drill)).await?;
        let files = [file_digests(setup, drill.directory())?, charts.digests()].concat();
        let own = setup.images.iter().map(|image| self.read_image(drill, image, &loaded)).collect::<Result<_, _>>()?;
        Ok(Inputs { drill: drill.clone(), setup: setup.clone(), files, own, loaded, charts })
    }

    fn discard_inputs(&self) -> Result<(), OpError> {
        containers::save(&self.cluster.session.dir, &self.cluster.lock, &self.loaded_images()?)
    }

    fn digest(&self, inputs: &Inputs, taken: Timestamp) -> Result<String, OpError> {
        let Inputs { drill, setup, files, .. } = inputs;
        let steps = steps_digest(setup, drill.directory(), tools::var)?;
        let images = images_digest(inputs.archives().into_iter())?;
        digest(&(taken, files, images, steps, drill.namespaces(), &drill.unready))
    }

    fn digest_of_newer_images(&self, taken: Timestamp) -> Result<Option<String>, OpError> {
        let loaded = self.loaded_images()?;
        if loaded.iter().all(|archive| archive.loaded <= taken) {
            return Ok(None);
        }
        digest(&(taken, images_digest(loaded.iter())?)).map(Some)
    }

    async fn download(&self, inputs: &mut Inputs) -> Result<(), OpError> {
        self.interruptible(inputs.charts.get_ready(self.env, &inputs.drill)).await
    }

    async fn install(&self, inputs: &Inputs) -> Result<(), OpError> {
        self.interruptible(self.load_images_and_install(inputs)).await
    }

    async fn settle(&self) -> Result<(), OpError> {
        self.interruptible(self.context()?.settle()).await
    }

    async fn changed_tags(&self, inputs: &Inputs) -> Result<BTreeMap<String, TagChange>, OpError> {
        self.interruptible(self.find_changed_tags(inputs)).await
    }

    async fn pull_again(&self, inputs: &Inputs, tags: &[String]) -> Result<(), OpError> {
        self.interruptible(try_join_all(tags.iter().map(|tag| self.refresh_everywhere(&inputs.setup, tag)))).await.map(drop)
    }

    async fn namespace_with_pods(&self, drill: &Drill) -> Result<Option<String>, OpError> {
        let DrillContext { kube, .. } = &self.context()?;
        let namespaces = drill.namespaces();
        let pods = retry_read(|| kube.fresh.pods("")).await.map_err(OpError::failed)?;
        let mut staying = pods.into_iter().map(|pod| pod.metadata).filter(|pod| pod.deletion_timestamp.is_none());
        Ok(staying.find_map(|pod| pod.namespace.filter(|name| namespaces.contains(name))))
    }

    async fn caveats(&self, drill: &Drill) -> Result<Vec<String>, OpError> {
        let context = self.context()?;
        let warnings = self.interruptible(async { Ok(caveats::find(&context.kube.fresh, &context.plan, drill).await) }).await?;
        Ok(warnings.iter().map(ToString::to_string).collect())
    }
}

impl VmTestbed<'_> {
    fn loaded_images(&self) -> Result<Vec<LoadedArchive>, OpError> {
        Ok(self.cluster.session.dir.load_images()?.unwrap_or_default())
    }

    async fn find_changed_tags(&self, inputs: &Inputs) -> Result<BTreeMap<String, TagChange>, OpError> {
        let DrillContext { kube, .. } = &self.context()?;
        let mut changed = BTreeMap::new();
        let pods = retry_read(|| kube.fresh.pods("")).await.map_err(OpError::failed)?;
        for tag in pulled_tags(&pods, &inputs.archives()) {
            match self.refresh_everywhere(&inputs.setup, &tag).await {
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

    async fn load_images_and_install(&self, inputs: &Inputs) -> Result<(), OpError> {
        let Inputs { drill, setup, own: images, charts, .. } = inputs;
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
