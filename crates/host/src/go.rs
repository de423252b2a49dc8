//! Versions of Go, which compiles the programs of the VM image.

use crate::error::Unmet;
use crate::program::{self, answer};

/// These set the number of a version apart from other words, as in `go1.26.2-X:nodwarf5` and `go1.26.2 (Red Hat 1.26.2-1.el9)`.
pub const SEPARATORS: [char; 3] = [' ', '-', '+'];

/// The number of a Go version. An older one compares as less.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Number {
    major: u32,
    minor: u32,
    /// It is `None` for the candidates and development versions that precede the first release, such as `go1.26rc1`.
    patch: Option<u32>,
}

impl Number {
    /// Parses the output of `go env GOVERSION`, or the version in a `go` line. Returns `None` if the text has no number.
    pub fn parse(version: &str) -> Option<Number> {
        let name = version.trim().trim_start_matches("devel ").split(SEPARATORS).next()?;
        let digits = name.trim_start_matches("go").split(char::is_alphabetic).next()?;
        let mut parts = digits.split('.').map(|part| part.parse().ok());
        Some(Number { major: parts.next()??, minor: parts.next()??, patch: parts.next().flatten() })
    }
}

/// The version that Kubernetes requires, such as `1.26.6`. No other module of the image requires a newer one.
pub fn required_version() -> &'static str {
    include_str!("../../../images/hyperkube/go.mod").lines().find_map(|line| line.strip_prefix("go ")).unwrap_or_default()
}

/// Checks that Go is new enough, or downloads a newer one by itself. Distributions have too old a version, so the user must install it.
pub(crate) fn check() -> Result<(), Unmet> {
    let required = required_version();
    // A go.mod in the current directory could select another toolchain.
    let version_with = |toolchain: &str| {
        answer(program::command("go").args(["env", "GOVERSION"]).env("GOTOOLCHAIN", toolchain).current_dir("/"))
    };
    let hint = format!(
        "install Go {required} or newer (https://go.dev/doc/install); or import a colleague's VM image, which needs no Go: make up IMAGE=FILE, or ktcw-vm image import FILE"
    );
    let Some(installed) = version_with("local") else { return Err(Unmet::new("go is missing", hint)) };
    let by_name = format!("go{required}");
    if Number::parse(&installed) >= Number::parse(required) || version_with(&by_name) == Some(by_name) {
        return Ok(());
    }
    Err(Unmet::new(format!("{installed} is too old"), hint))
}
