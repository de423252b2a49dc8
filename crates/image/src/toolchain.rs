//! Selects one Go toolchain for all modules of a build, so that the version in the image's key and metadata is correct. By
//! default, Go could select a different toolchain for each module, depending on its `go.mod`.

use super::command::Tool;
use ktcw_host::go::{Number, SEPARATORS, required_version};
use std::collections::BTreeMap;

/// The Go version that compiles the modules, such as `go1.26.8`: the installed one or, if a module requires a newer one, that
/// one. Go downloads it when needed.
///
/// # Errors
/// Why `go` could not be run.
pub(crate) fn version() -> Result<String, String> {
    // Run it in `/`: a go.mod in the current directory could select another toolchain.
    let installed = Tool::new("go").args(["env", "GOVERSION"]).directory("/").output()?;
    if installed.is_empty() { Err("printed no version".to_owned()) } else { Ok(select(&installed, required_version())) }
}

/// The value of `GOTOOLCHAIN` that makes Go use exactly this version. Only the Go project's own releases and their candidates can be
/// selected by name. A development version, or the build of a distribution, must be the installed toolchain.
pub(crate) fn gotoolchain(version: &str) -> &str {
    let is_published = Number::parse(version).is_some() && !version.contains(SEPARATORS);
    if is_published { version } else { "local" }
}

/// Parses the output of `go version -m`: the path and version of each module that is linked into a program, after replacements.
/// May be empty, as for pause. Returns `None` if the output does not even name the program's own module.
pub(crate) fn linked_modules(output: &str) -> Option<BTreeMap<String, String>> {
    let lines: Vec<Vec<&str>> = output.lines().map(|line| line.split_whitespace().collect()).collect();
    let has_main_module = lines.iter().any(|words| words.first() == Some(&"mod"));
    let found = lines.iter().filter_map(|words| match words[..] {
        ["dep" | "=>", module, version, ..] => Some((module.to_owned(), version.to_owned())),
        _ => None,
    });
    has_main_module.then(|| found.collect())
}

/// Returns the installed version, unless its number shows that it is too old.
fn select(installed: &str, required: &str) -> String {
    match (Number::parse(installed), Number::parse(required)) {
        (Some(have), Some(want)) if have < want => format!("go{required}"),
        _ => installed.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inputs::SOURCES;

    #[test]
    fn linked_modules_may_be_empty_but_the_main_module_must_be_named() {
        let pause = "/stages/pause: go1.26.8\n\tpath\tpause\n\tmod\tpause\t(devel)\t\n\tbuild\t-buildmode=exe\n";
        assert_eq!(linked_modules(pause), Some(BTreeMap::new()));
        let etcd = format!("{pause}\tdep\tgo.uber.org/zap\tv1.27.0\th1:x=\n\tdep\told\tv1.0.0\n\t=>\tnew\tv1.1.0\th1:y=\n");
        let of = [("go.uber.org/zap", "v1.27.0"), ("old", "v1.0.0"), ("new", "v1.1.0")];
        assert_eq!(linked_modules(&etcd), Some(of.map(|(module, version)| (module.to_owned(), version.to_owned())).into()));
        for nothing in ["", "/stages/pause: go1.26.8\n", "/stages/pause: go1.26.8\n\tbuild\t-buildmode=exe\n"] {
            assert_eq!(linked_modules(nothing), None, "{nothing:?}");
        }
    }

    #[test]
    fn a_go_release_that_is_too_old_is_replaced_by_the_required_one() {
        let table = [
            ("go1.26.8", "1.26.6", "go1.26.8"),
            ("go1.26.6", "1.26.6", "go1.26.6"),
            ("go1.26.0", "1.26.6", "go1.26.6"),
            ("go1.9.7", "1.26.6", "go1.26.6"),
            ("go1.27", "1.26.6", "go1.27"),
        ];
        for (installed, required, expected) in table {
            assert_eq!(select(installed, required), expected, "{installed}");
        }
    }

    #[test]
    fn the_go_of_a_distribution_is_replaced_only_if_it_is_too_old() {
        for suffix in ["-X:nodwarf5", " X:nodwarf5", " (Red Hat 1.26.2-1.el9)", "-microsoft", "+custom"] {
            for too_old in ["go1.26.2", "go1.25.11"] {
                assert_eq!(select(&format!("{too_old}{suffix}"), "1.26.6"), "go1.26.6", "{too_old}{suffix}");
            }
            let new_enough = format!("go1.26.6{suffix}");
            assert_eq!(select(&new_enough, "1.26.6"), new_enough);
        }
    }

    #[test]
    fn a_version_before_a_release_is_older_than_that_release() {
        for too_old in ["go1.26rc1", "go1.26beta1", "go1.26rc2-X:nodwarf5", "go1.26-devel_5f3a Mon", "devel go1.25-5f3a Mon"] {
            assert_eq!(select(too_old, "1.26.0"), "go1.26.0", "{too_old}");
        }
        for kept in ["go1.27rc1", "go1.27-devel_5f3a Mon", "devel go1.28-5f3a Mon", "devel +5f3a Mon"] {
            assert_eq!(select(kept, "1.26.0"), kept);
        }
    }

    #[test]
    fn gotoolchain_is_the_version_for_releases_and_local_for_other_builds() {
        assert_eq!(gotoolchain("go1.26.8"), "go1.26.8");
        assert_eq!(gotoolchain("devel go1.28-5f3a Mon"), "local");
        assert_eq!(gotoolchain("go1.26.8 X:nodwarf5"), "local");
        assert_eq!(gotoolchain("go1.26.8-X:nodwarf5"), "local");
        assert_eq!(gotoolchain("go1.27rc1"), "go1.27rc1");
    }

    #[test]
    fn no_module_requires_a_newer_go_than_the_required_version() {
        let required = Number::parse(required_version()).expect("a version");
        let modules: Vec<_> = SOURCES.iter().filter(|source| source.path.ends_with("/go.mod")).collect();
        assert!(!modules.is_empty());
        for source in modules {
            let line = source.text.lines().find_map(|line| line.strip_prefix("go ")).expect("a go line");
            assert!(Number::parse(line).expect("a version") <= required, "{}", source.path);
            assert!(!source.text.contains("\ntoolchain "), "{} has a toolchain line, which is not supported here", source.path);
        }
    }
}
