//! Checks whether this host can build an image. Reports all missing tools at once, with the packages that contain them.

use std::fmt;
use std::path::{Path, PathBuf};

use super::command::Namespaces;
use super::{ImageError, mirror};
use ktcw_host::distro::{self, Family};
use ktcw_host::program::installed;
use ktcw_host::requirements;

/// A missing program or file, and the package of this distribution that contains it, if known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingTool {
    pub(crate) program: &'static str,
    pub(crate) package: Option<&'static str>,
}

impl fmt::Display for MissingTool {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.package {
            Some(package) if package != self.program => write!(to, "{} (package {package})", self.program),
            _ => write!(to, "{}", self.program),
        }
    }
}

/// The name of the keyring that verifies Debian packages, among the requirements.
const KEYRING: &str = "debian-archive-keyring";

/// The possible paths of that keyring.
fn keyrings() -> Vec<String> {
    requirements::of("image").filter(|requirement| requirement.name == KEYRING).flat_map(|keyring| keyring.candidates()).collect()
}

/// Checks the tools, the keyring, the namespaces, and the Debian mirror: `mirror`, or the one configured for apt.
///
/// # Errors
/// In this order: [`ImageError::BadMirror`], [`ImageError::MissingTools`], [`ImageError::Namespaces`], [`ImageError::NoMirror`].
pub fn preflight(mirror: Option<&str>) -> Result<(), ImageError> {
    if let Some(url) = mirror {
        mirror::check(url)?;
    }
    let namespaces = Namespaces::for_current_user();
    let family = distro::current();
    let is_installed = |name: &str| if name == KEYRING { keyring().is_some() } else { installed(name) };
    let missing = missing_tools(family, as_root(namespaces), is_installed);
    if !missing.is_empty() {
        return Err(ImageError::MissingTools { missing, family });
    }
    namespaces.check()?;
    mirror::find(mirror).map(drop)
}

/// Whether a build would fail only because this user may not create its namespaces, as without an entry in `/etc/subuid`.
pub fn needs_root(mirror: Option<&str>) -> bool {
    matches!(preflight(mirror), Err(ImageError::Namespaces { root: false, .. }))
}

/// The keyring file, if it exists. `KTCW_KEYRING` overrides its path.
pub(super) fn keyring() -> Option<PathBuf> {
    find_keyring(std::env::var_os("KTCW_KEYRING").map(PathBuf::from), Path::exists)
}

fn find_keyring(configured: Option<PathBuf>, exists: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let candidates = match configured {
        Some(path) => vec![path],
        None => keyrings().into_iter().map(PathBuf::from).collect(),
    };
    candidates.into_iter().find(|path| exists(path))
}

/// Whether to check the tools for root. For tests, `KTCW_AS_ROOT` overrides the current user: 1 is root, 0 an unprivileged user.
fn as_root(namespaces: Namespaces) -> bool {
    std::env::var_os("KTCW_AS_ROOT").map_or(namespaces == Namespaces::Root, |value| value == "1")
}

fn missing_tools(family: Family, root: bool, is_installed: impl Fn(&str) -> bool) -> Vec<MissingTool> {
    let tools = requirements::of("image").chain(requirements::of("rootless").filter(|_| !root)).map(|tool| tool.name);
    tools.filter(|name| !is_installed(name)).map(|program| MissingTool { program, package: family.package(program) }).collect()
}

/// A command that installs the missing tools, and what to do about tools without a package.
pub(super) fn install_hint(missing: &[MissingTool], family: Family) -> String {
    let programs: Vec<&str> = missing.iter().map(|tool| tool.program).collect();
    let mut hint = family.install(&programs);
    if family != Family::Other && missing.iter().any(|tool| tool.package.is_none()) {
        hint.push_str(": build the image on Debian or Ubuntu, and export it there");
    } else if programs.contains(&"go") {
        hint.push_str(" (or install a newer Go from go.dev)");
    }
    hint
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_missing_tools_are_reported_at_once() {
        let family = Family::Debian;
        let missing = missing_tools(family, false, |_| false);
        let all: Vec<&str> = ["image", "rootless"].into_iter().flat_map(requirements::of).map(|tool| tool.name).collect();
        assert_eq!(missing.len(), all.len());
        let error = ImageError::MissingTools { missing, family };
        let message = error.to_string();
        for program in all {
            assert!(message.contains(program), "{program} is not in: {message}");
        }
        insta::assert_snapshot!(error.hint().unwrap());
    }

    #[test]
    fn the_hint_uses_the_distributions_packages_and_names_tools_without_one() {
        let hint = |family, missing_nodes: &[&str]| {
            let missing = missing_tools(family, true, |program| !missing_nodes.contains(&program));
            install_hint(&missing, family)
        };
        assert_eq!(hint(Family::Fedora, &["mmdebstrap", "qemu-img"]), "sudo dnf install mmdebstrap qemu-img");
        let messages = [hint(Family::Arch, &["mmdebstrap", "setpriv"]), hint(Family::Other, &["tar"])];
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn root_does_not_need_newuidmap() {
        let missing = missing_tools(Family::Debian, true, |program| program != "newuidmap");
        assert_eq!(missing, []);
    }

    #[test]
    fn one_missing_tool_is_reported_in_the_singular() {
        let message = |family, program: &str| {
            let missing = missing_tools(family, true, |other| program != other);
            ImageError::MissingTools { missing, family }.to_string()
        };
        let messages = [message(Family::Debian, "mmdebstrap"), message(Family::Debian, "mke2fs")];
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn both_paths_of_the_keyring_are_tried() {
        assert_eq!(keyrings().len(), 2);
        for keyring in &keyrings() {
            assert_eq!(find_keyring(None, |path| path == Path::new(keyring)), Some(keyring.into()));
        }
        assert_eq!(find_keyring(None, |_| false), None);
        assert_eq!(missing_tools(Family::Debian, true, |_| true), []);
        let missing = missing_tools(Family::Debian, true, |name| name != KEYRING);
        assert_eq!(missing[0].package, Some("debian-archive-keyring"));
    }

    #[test]
    fn a_configured_keyring_replaces_the_default_paths() {
        let path = PathBuf::from("/elsewhere/keyring.gpg");
        assert_eq!(find_keyring(Some(path.clone()), |_| true), Some(path.clone()));
        assert_eq!(find_keyring(Some(path.clone()), |other| other != path), None);
    }
}
