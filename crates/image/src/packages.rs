//! Downloads additional Debian packages on the host, so that nodes need no access to a mirror.

use crate::cache::{self, Cache};
use crate::command::Tool;
use crate::preflight::keyring;
use crate::{ImageError, SUITE, mirror};
use ktcw_host::program::installed;
use ktcw_model::digest::hex;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::settings::Debian;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};

const STAGE: &str = "packages";
const ARCHIVE: &str = "packages.tar";

/// Returns a tar archive with the `.deb` files that a node of this image needs to install the packages. It stays in the cache. A
/// download first waits for the lock of the cache, which a build may hold.
///
/// # Errors
/// [`ImageError::Packages`] if a package is unknown, or if the mirror, apt or the image is not available.
pub fn download(cache: &Path, image_key: &str, wanted: &Debian) -> Result<PathBuf, ImageError> {
    let key = hex(&Sha256::digest(format!("{image_key} {}", wanted.packages.join(" "))));
    if let Some(directory) = cache::find_stage(cache, STAGE, &key) {
        return Ok(directory.join(ARCHIVE));
    }
    let image = cache::find_key(cache, image_key)?.ok_or_else(|| failed("the cluster's VM image is not on this computer"))?;
    let keyring = keyring().filter(|_| installed("apt-get"));
    let keyring = keyring.ok_or_else(|| failed("this computer needs the packages apt and debian-archive-keyring"))?;
    let mirror = mirror::find(wanted.mirror.as_deref()).map_err(|error| failed(&error.to_string()))?;

    let cache = Cache::open(cache, &mut |_| {})?;
    // Another caller may have finished while this one waited for the lock.
    if let Some(directory) = cache.stage(STAGE, &key) {
        return Ok(directory.join(ARCHIVE));
    }
    let work = cache.scratch(STAGE)?;
    let made = cache.make_stage(STAGE, &key, |fresh| {
        let script = Tool::new("sh").args(["-c", include_str!("packages.sh"), "packages.sh"]).args(&wanted.packages);
        let script = script.env("WORK", &work).env("STATUS", image.dir.join("dpkg-status")).env("OUT", fresh.join(ARCHIVE));
        let script = script.env("MIRROR", mirror).env("SUITE", SUITE).env("KEYRING", keyring);
        let script = mirror::proxies().into_iter().fold(script, |script, (name, proxy)| script.env(name, proxy));
        script.run(STAGE, &cache.log("added-packages"), &mut |_| {}).map_err(|error| match error {
            ImageError::Tool { last, .. } => failed(&last.join(" ")),
            other => other,
        })
    });
    cache::remove(&work)?;
    Ok(made?.join(ARCHIVE))
}

fn failed(reason: &str) -> ImageError {
    ImageError::Packages { reason: one_line(reason) }
}
