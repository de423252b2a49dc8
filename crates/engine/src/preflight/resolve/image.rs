//! Finds or builds the VM image of a cluster, and names the files from which its volumes are created.

use crate::error::OpError;
use crate::images::progress;
use crate::images::progress::build_options;
use crate::preflight::{Refusal, Subject};
use ktcw_image::{Image, ImageError};
use ktcw_model::event::Events;
use ktcw_model::host::ObservedHost;
use ktcw_model::plan::{ImageRef, Plan, StoragePlan, Versions};
use ktcw_model::sanitize::chain;
use ktcw_model::spec::ClusterSpec;
use std::path::PathBuf;

/// Files on this host from which a plan's image volumes are created.
#[derive(Debug, Clone)]
pub struct Files {
    pub(crate) base: PathBuf,
    pub(crate) kernel: PathBuf,
    pub(crate) initrd: Option<PathBuf>,
    /// The directory of the memory images. Without one, new VMs boot.
    pub(crate) memory_images: Option<PathBuf>,
}

/// Finds the image for this version of ktcw-vm, or builds it.
pub(crate) fn ensure_image(events: &Events) -> Result<Image, OpError> {
    let cache = ktcw_image::cache_dir();
    if let Some(image) = ktcw_image::find(&cache)? {
        return Ok(image);
    }
    let mut on_progress = |event: ktcw_image::ImageEvent| progress::report(events, &progress::line(&event));
    Ok(ktcw_image::build(&build_options(cache), &mut on_progress)?)
}

/// Finds the image that an existing cluster was created from, or builds it again. Returns `None` if it is not on this host, and
/// not needed because libvirt has its volumes.
pub(crate) fn kept_image(old: &Plan, seen: &ObservedHost, events: &Events) -> Result<Option<Image>, OpError> {
    let cache = ktcw_image::cache_dir();
    let key = &old.resolved.image.key;
    let kept = ktcw_image::find_key(&cache, key);
    if let Ok(Some(image)) = kept {
        return Ok(Some(image));
    }
    if uploaded(&old.storage, seen) {
        return Ok(None);
    }
    // A damaged image is an error only now that it is needed.
    kept?;
    let image = ensure_image(events)?;
    if image.key == *key {
        return Ok(Some(image));
    }
    let old_key = ktcw_image::short(key);
    let new_key = ktcw_image::short(&image.key);
    Err(OpError::host(format!(
        "cluster {} uses image {old_key}, which is missing, and this version of ktcw-vm can only build {new_key}",
        old.cluster
    ))
    .hint(format!("to recreate the cluster: ktcw-vm down -c {0}, then ktcw-vm up -c {0}", old.cluster)))
}

/// Whether libvirt has all image volumes. Assumed for an inactive pool, which does not list its volumes; they are checked again
/// after the pool is activated.
pub(super) fn uploaded(storage: &StoragePlan, seen: &ObservedHost) -> bool {
    if !seen.members.is_empty() {
        return seen.members.values().all(|seen| uploaded(storage, seen));
    }
    let name = &storage.image_pool;
    let uuid = storage.image_pool_uuid;
    if seen.pools.iter().any(|pool| pool.name == *name && pool.uuid == uuid && !pool.active) {
        return true;
    }
    let needed = [Some(&storage.base_volume), Some(&storage.kernel_volume), storage.initrd_volume.as_ref()];
    needed.into_iter().flatten().all(|volume| has_image_volume(seen, storage, volume))
}

fn has_image_volume(seen: &ObservedHost, storage: &StoragePlan, volume: &str) -> bool {
    let pool = seen.pools.iter().find(|pool| pool.name == storage.image_pool);
    pool.is_some_and(|pool| pool.volumes.iter().any(|existing| existing.name == volume))
}

/// Refusal if the image for a new cluster is damaged. If the image still has to be uploaded and was modified since its build,
/// this verifies its checksum, which takes a second or two.
pub(crate) fn damaged(found: &Result<Option<Image>, ImageError>, storage: &StoragePlan, seen: &ObservedHost) -> Option<Refusal> {
    match found {
        Err(error) => Some(image_refusal(error)),
        Ok(Some(image)) if !has_image_volume(seen, storage, &storage.base_volume) && ktcw_image::modified_since_build(image) => {
            ktcw_image::verify_image(image).err().as_ref().map(image_refusal)
        }
        Ok(_) => None,
    }
}

fn image_refusal(error: &ImageError) -> Refusal {
    let hint = error.hint().unwrap_or_else(|| "to see the images: ktcw-vm image list".to_owned());
    Refusal { about: Subject::Image, message: chain(error), hint }
}

/// The plan's reference to an image, with the digests that uploads are checked against.
pub(crate) fn image_ref(image: &Image) -> Result<ImageRef, OpError> {
    Ok(ImageRef {
        key: image.key.clone(),
        disk_sha256: image.disk_sha256.clone(),
        kernel_sha256: recorded_digest(image, "vmlinuz")?,
        initrd_sha256: recorded_digest(image, "initrd.img")?,
        versions: Versions {
            kubernetes: image.versions.kubernetes.clone(),
            etcd: image.versions.etcd.clone(),
            containerd: image.versions.containerd.clone(),
            coredns: image.versions.coredns.clone(),
            addons: image.versions.addons.clone(),
            pause: image.versions.pause.clone(),
            debian: image.versions.debian.clone(),
        },
    })
}

fn recorded_digest(image: &Image, file: &str) -> Result<String, OpError> {
    match image.files.get(file) {
        Some(record) => Ok(record.sha256.clone()),
        None => Err(OpError::failed(format!("the image record does not contain {file}")).hint("ktcw-vm image build --force")),
    }
}

/// The files from which the image volumes are created. Empty paths without an image, because then nothing is uploaded.
pub fn files(spec: &ClusterSpec, image: Option<&Image>) -> Files {
    let Some(image) = image else {
        return Files { base: PathBuf::new(), kernel: PathBuf::new(), initrd: None, memory_images: None };
    };
    let (kernel, initrd) = match &spec.kernel {
        Some(kernel) => (kernel.path.clone(), kernel.initrd.clone()),
        None => (image.kernel.clone(), Some(image.initrd.clone())),
    };
    // The user's own initrd may use the boot ID, which all VMs would then share.
    let must_boot =
        spec.kernel.as_ref().is_some_and(|kernel| kernel.initrd.is_some()) || std::env::var_os("KTCW_NO_MEMORY_IMAGE").is_some();
    Files {
        base: image.disk.clone(),
        kernel,
        initrd,
        memory_images: (!must_boot).then(|| image.dir.join(ktcw_image::MEMORY_IMAGES)),
    }
}

/// Returns the [`files`] of an existing cluster, or `None` if its image is damaged or no longer in the cache.
pub fn cached_files(plan: &Plan) -> Option<Files> {
    let image = ktcw_image::find_key(&ktcw_image::cache_dir(), &plan.resolved.image.key).ok().flatten()?;
    Some(files(&plan.spec, Some(&image)))
}

/// Approximate size of an image that is not built yet.
const USUAL_IMAGE_MIB: u64 = 1200;

/// Size of the base volume in MiB, estimated if there is no image yet.
pub fn base_mib(image: Option<&Image>) -> u64 {
    image.map_or(USUAL_IMAGE_MIB, |image| image.size_bytes >> 20)
}

/// Reference to an image that is not built yet: pinned versions, zeros as digests.
pub(super) fn unknown_image() -> ImageRef {
    let unknown = "0".repeat(64);
    ImageRef {
        key: unknown.clone(),
        disk_sha256: unknown.clone(),
        kernel_sha256: unknown.clone(),
        initrd_sha256: unknown,
        versions: planned_versions(),
    }
}

/// The versions in the image that this program builds.
fn planned_versions() -> Versions {
    let pinned = ktcw_image::Inputs::embedded("").versions();
    Versions {
        kubernetes: pinned.kubernetes,
        etcd: pinned.etcd,
        containerd: pinned.containerd,
        coredns: pinned.coredns,
        addons: pinned.addons,
        pause: pinned.pause,
        // The point release is unknown until the image is built.
        debian: ktcw_image::SUITE.to_owned(),
    }
}
