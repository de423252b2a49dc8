//! Versions of Kubernetes and etcd, and the rules for changing them.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Software whose version the user can choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Product {
    /// All Kubernetes components, which share one binary.
    Kubernetes,
    /// etcd, whose version is chosen separately from that of Kubernetes.
    Etcd,
}

impl Product {
    /// Both products, Kubernetes first.
    pub const ALL: [Product; 2] = [Product::Kubernetes, Product::Etcd];

    /// Name of its binary, of its container image, and of its directory in `images/`.
    pub fn program(self) -> &'static str {
        match self {
            Product::Kubernetes => "hyperkube",
            Product::Etcd => "etcd",
        }
    }

    /// The option that chooses its version, without dashes.
    pub fn option(self) -> &'static str {
        match self {
            Product::Kubernetes => "kubernetes",
            Product::Etcd => "etcd-version",
        }
    }

    /// The name of its container image on the nodes, such as `localhost/ktcw/etcd:v3.6.16`.
    pub fn container_image(self, version: Version) -> String {
        format!("localhost/ktcw/{}:v{version}", self.program())
    }
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Product::Kubernetes => "Kubernetes",
            Product::Etcd => "etcd",
        })
    }
}

/// A minor version, such as 1.37.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Minor(pub u16, pub u16);

impl Minor {
    /// The following minor version of the same major version: 1.38 after 1.37.
    pub fn next(self) -> Minor {
        Minor(self.0, self.1.saturating_add(1))
    }
}

impl fmt::Display for Minor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// A release, such as 1.37.3.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version {
    /// The first two numbers.
    pub minor: Minor,
    /// The third number.
    pub patch: u16,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}.{}", self.minor, self.patch))
    }
}

impl FromStr for Version {
    type Err = String;
    fn from_str(text: &str) -> Result<Version, String> {
        let VersionRequest { minor, patch } = text.parse()?;
        Ok(Version { minor, patch: patch.ok_or_else(|| format!("{text:?} has no patch number"))? })
    }
}

impl TryFrom<String> for Version {
    type Error = String;
    fn try_from(text: String) -> Result<Version, String> {
        text.parse()
    }
}

impl From<Version> for String {
    fn from(version: Version) -> String {
        version.to_string()
    }
}

/// A version as the user types it: `1.37`, `1.37.2` or `v1.37.2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionRequest {
    /// The first two numbers.
    pub minor: Minor,
    /// The third number. `None`: any release of the minor version matches.
    pub patch: Option<u16>,
}

impl VersionRequest {
    /// Whether `version` has all the numbers that the user gave.
    pub fn matches(self, version: Version) -> bool {
        self.minor == version.minor && self.patch.is_none_or(|patch| patch == version.patch)
    }
}

impl FromStr for VersionRequest {
    type Err = String;
    fn from_str(text: &str) -> Result<VersionRequest, String> {
        let numbers: Result<Vec<u16>, _> = text.strip_prefix('v').unwrap_or(text).split('.').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[major, minor]) => Ok(VersionRequest { minor: Minor(major, minor), patch: None }),
            Ok(&[major, minor, patch]) => Ok(VersionRequest { minor: Minor(major, minor), patch: Some(patch) }),
            _ => Err(format!("{text:?} is not a version; accepted: two or three numbers, such as 1.37 or 3.7.5")),
        }
    }
}

/// One version of each product.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Releases {
    /// The version of the control plane, the kubelet and kube-proxy.
    pub kubernetes: Version,
    /// The version of the etcd server.
    pub etcd: Version,
}

impl Releases {
    /// The version of one product, for code that treats both alike.
    pub fn get(self, product: Product) -> Version {
        match product {
            Product::Kubernetes => self.kubernetes,
            Product::Etcd => self.etcd,
        }
    }

    /// A copy in which only the version of `product` is replaced.
    pub fn with(self, product: Product, version: Version) -> Releases {
        match product {
            Product::Kubernetes => Releases { kubernetes: version, ..self },
            Product::Etcd => Releases { etcd: version, ..self },
        }
    }
}

impl fmt::Display for Releases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Kubernetes {} and etcd {}", self.kubernetes, self.etcd)
    }
}

/// Why a running cluster cannot be upgraded to a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Skew {
    /// The wanted minor version is older than the current one.
    Downgrade,
    /// The cluster needs this version first.
    Skips(Minor),
}

/// Checks that a running cluster can be upgraded in one step. Its servers may differ by only one minor version. Sources:
/// Kubernetes' version skew policy, and etcd's upgrade guide.
///
/// # Errors
/// [`Skew::Downgrade`] if `to` is older than `from`, and [`Skew::Skips`] if it is newer than the next minor version.
pub fn check_skew(from: Minor, to: Minor) -> Result<(), Skew> {
    if to < from {
        Err(Skew::Downgrade)
    } else if to > from.next() {
        Err(Skew::Skips(from.next()))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_a_minor_version_or_a_release() {
        let release: Version = "v1.37.2".parse().unwrap();
        for (text, matches) in [("1.37", true), ("v1.37.2", true), ("1.37.3", false), ("1.3", false)] {
            assert_eq!(text.parse::<VersionRequest>().unwrap().matches(release), matches, "{text}");
        }
        for text in ["", "1", "1.", "latest", "1.37.0-rc.1", "1.37.2.1", "1.99999", "1.-2"] {
            assert!(text.parse::<VersionRequest>().is_err(), "{text}");
        }
        assert!(release < "1.37.10".parse().unwrap());
    }

    #[test]
    fn an_upgrade_goes_at_most_one_minor_version_forward() {
        let from_36 = |to| check_skew(Minor(1, 36), to);
        assert_eq!([Minor(1, 36), Minor(1, 37)].map(from_36), [Ok(()); 2]);
        assert_eq!([Minor(1, 38), Minor(2, 0)].map(from_36), [Err(Skew::Skips(Minor(1, 37))); 2]);
        assert_eq!(from_36(Minor(1, 35)), Err(Skew::Downgrade));
    }
}
