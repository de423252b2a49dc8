//! Chooses the versions of a new cluster, builds them, and installs them on nodes.
//! The node image has the default versions. Any other version is a container image that nodes load before they start it.

use super::progress::build_options;
use crate::error::OpError;
use crate::images::progress;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, run_ok, succeeded};
use ktcw_image::{ImageEvent, cache_dir, release};
use ktcw_model::plan::{ImageRef, NodePlan};
use ktcw_model::spec::versions::VersionSpec;
use ktcw_model::spec::{ClusterSpec, NodeName, Problem, RawSpec, Role};
use ktcw_model::version::{Product, Releases, Version, VersionRequest};
use ktcw_state::ClusterDir;
use std::path::PathBuf;
use std::time::Duration;

/// How long a node may take to load a container image, in cluster time.
const LOAD_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// Sets the versions that `raw` asks for. An existing cluster must already have them.
///
/// # Errors
/// One problem for each version that is malformed, unknown, or not the one that the existing cluster runs.
pub fn choose(raw: &RawSpec, mut spec: ClusterSpec, existing: Option<&ClusterDir>) -> Result<ClusterSpec, Vec<Problem>> {
    let running = existing.and_then(|dir| dir.load_plan().ok()?).map(|plan| plan.releases());
    let mut chosen = spec.versions.cluster.unwrap_or_else(release::defaults);
    let mut problems = Vec::new();
    for (product, text) in [(Product::Kubernetes, &raw.kubernetes), (Product::Etcd, &raw.etcd_version)] {
        let Some(text) = text else { continue };
        match choose_version(product, text, running.map(|running| running.get(product))) {
            Ok(version) => chosen = chosen.with(product, version),
            Err(message) => problems.push(Problem { field: product.option(), message }),
        }
    }
    if running.is_none() {
        spec.versions = VersionSpec::uniform(chosen, release::defaults());
    }
    if problems.is_empty() { Ok(spec) } else { Err(problems) }
}

/// Resolves the version that the user has requested as `text`. If the cluster exists, it must match the `running` one.
fn choose_version(product: Product, text: &str, running: Option<Version>) -> Result<Version, String> {
    let request: VersionRequest = text.parse()?;
    match running {
        Some(version) if request.matches(version) => Ok(version),
        Some(version) => {
            Err(format!("the cluster runs {product} {version}; only `ktcw-vm upgrade` or a new cluster changes that"))
        }
        None => release::choose(product, request).map_err(|error| error.to_string()),
    }
}

/// The directory on this host with a version's programs, if it is built.
pub fn programs(image: &ImageRef, product: Product, version: Version) -> Option<PathBuf> {
    let cached = ktcw_image::find_key(&cache_dir(), &image.key).ok().flatten();
    let in_image = cached.filter(|_| image.releases().get(product) == version).map(|image| image.bin);
    in_image.or_else(|| release::find(&cache_dir(), product, version))
}

/// Builds what is missing of these versions, which can take minutes. Returns the directory with the programs of Kubernetes.
///
/// # Errors
/// `Kind::Usage` for an unknown version, `Reason::Unavailable` if a source cannot be downloaded, `Kind::Host` if this computer lacks a
/// requirement of the build, and `Kind::Failed` if a build tool fails. No cluster is changed.
pub fn ensure_built(image: &ImageRef, releases: Releases, on_progress: &dyn Fn(&str)) -> Result<PathBuf, OpError> {
    ensure_product_built(image, Product::Etcd, releases.get(Product::Etcd), on_progress)?;
    ensure_product_built(image, Product::Kubernetes, releases.get(Product::Kubernetes), on_progress)
}

/// Returns the directory with a version's programs, and builds them first if necessary.
fn ensure_product_built(
    image: &ImageRef,
    product: Product,
    version: Version,
    on_progress: &dyn Fn(&str),
) -> Result<PathBuf, OpError> {
    if let Some(directory) = programs(image, product, version) {
        return Ok(directory);
    }
    let mut on_event = |event: ImageEvent| on_progress(&progress::line(&event));
    let built = ktcw_image::build_release(&build_options(cache_dir()), product, version, &mut on_event);
    built.map_err(|error| OpError::from(error).left("No changes were made."))
}

/// The products that a node runs.
pub fn products_of(node: &NodePlan) -> &'static [Product] {
    match (node.role, node.control_plane) {
        (Role::Controller, true) => &Product::ALL,
        (Role::Controller, false) => &[Product::Etcd],
        (Role::Worker, _) => &[Product::Kubernetes],
    }
}

/// Loads a version's container image unless the node has it, and makes the node's kubectl or etcdctl that version.
///
/// # Errors
/// [`GuestError::Local`] if the node lacks the version and it is not built on this computer. Any other variant means that SSH or a command
/// on the node failed. The call can be repeated.
pub async fn install(guests: &dyn Guest, node: &NodeName, product: Product, version: Version) -> Result<(), GuestError> {
    let (binary, tool) = match product {
        Product::Kubernetes => ("hyperkube", "kubectl"),
        Product::Etcd => ("usr/local/bin/etcd", "etcdctl"),
    };
    let image = product.container_image(version);
    if !guests.run(node, Cmd::new(format!("podman image exists {image}"), LOAD_TIMEOUT)).await?.ok() {
        let reason = format!("{product} {version} is not built; run: ktcw-vm image build --{} {version}", product.option());
        let dir = release::find(&cache_dir(), product, version).ok_or(GuestError::Local { node: node.clone(), reason })?;
        let output = guests.send_file(node, "podman load --quiet && sync", &dir.join(release::ARCHIVE), LOAD_TIMEOUT).await?;
        succeeded(node, "podman load", output)?;
    }
    let link = format!(
        "layer=$(podman image inspect --format '{{{{.GraphDriver.Data.UpperDir}}}}' {image}) && \
         ln --symbolic --force \"$layer/{binary}\" /usr/local/bin/{tool}"
    );
    run_ok(guests, node, Cmd::new(link, LOAD_TIMEOUT)).await.map(drop)
}
