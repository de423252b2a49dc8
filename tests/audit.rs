//! `make audit` reports one of three results: no known advisories, known advisories, or that it could not check. Stubs imitate
//! the real tools; this file does not audit our dependencies.

#![expect(clippy::disallowed_methods, reason = "tests make their stubs executable")]

use Database::{Clean, HasAdvisory, Unreachable};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const CLEAN: i32 = 0;
const VULNERABLE: i32 = 1;
const NOT_CHECKED: i32 = 69;

/// What a stub reports about its database of advisories.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Database {
    Unreachable,
    Clean,
    HasAdvisory,
}

/// A cargo-deny stub: simulates whether the database can be fetched and whether it has an advisory.
fn deny(database: Database) -> String {
    let fetch = i32::from(database == Unreachable);
    let check = i32::from(database == HasAdvisory);
    format!(
        "for word in \"$@\"; do case $word in\n\
         fetch) [ {fetch} = 0 ] || echo 'failed to fetch advisory database' >&2; exit {fetch};;\n\
         check) [ {check} = 0 ] || echo 'error[vulnerability]: a hole'; exit {check};;\n\
         esac; done; exit 9\n"
    )
}

/// A govulncheck stub: exit code 3 means a known vulnerability.
fn vulncheck(database: Database) -> String {
    match database {
        Unreachable => "echo 'govulncheck: fetching vulnerabilities: no such host' >&2; exit 1\n".to_owned(),
        Clean => "echo 'No vulnerabilities found.'\n".to_owned(),
        HasAdvisory => "echo 'Vulnerability #1: GO-1'; exit 3\n".to_owned(),
    }
}

fn write_stub(directory: &Path, name: &str, body: &str) {
    std::fs::create_dir_all(directory).expect("created");
    std::fs::write(directory.join(name), format!("#!/bin/sh\n{body}")).expect("written");
    std::fs::set_permissions(directory.join(name), std::fs::Permissions::from_mode(0o755)).expect("made executable");
}

fn audit(deny: &str, vulncheck: &str) -> (i32, String) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let cache = tempfile::tempdir().expect("a directory");
    // setup/tool.sh caches the tools it builds here.
    let versions = std::fs::read_to_string(root.join("setup/tool.sh")).expect("read");
    for (name, body) in [("cargo-deny", deny), ("govulncheck", vulncheck)] {
        let line =
            versions.lines().find(|line| line.trim_start().starts_with(&format!("{name}) version="))).expect("a pinned version");
        let version = line.split("version=").nth(1).and_then(|rest| rest.split(' ').next()).expect("a version");
        write_stub(&cache.path().join(format!("tools/{name}-{version}/bin")), name, body);
    }
    // The real cargo would download crates.
    write_stub(cache.path(), "cargo", "");
    let path = format!("{}:{}", cache.path().display(), std::env::var("PATH").expect("a PATH"));
    let mut script = Command::new(root.join("setup/audit.sh"));
    let output = script.env("KTCW_CACHE_DIR", cache.path()).env("PATH", path).output().expect("the script starts");
    let message = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    (output.status.code().expect("an exit code"), message)
}

#[test]
fn a_failed_query_is_reported_as_not_checked_and_never_as_clean() {
    let (code, message) = audit(&deny(Unreachable), &vulncheck(Unreachable));
    assert_eq!(code, NOT_CHECKED, "{message}");
    let mut messages = vec![message];
    // One tool's result does not make up for the other's missing result.
    for (rust, go) in [(Clean, Unreachable), (Unreachable, Clean)] {
        let (code, message) = audit(&deny(rust), &vulncheck(go));
        assert_eq!(code, NOT_CHECKED, "{message}");
        messages.push(message);
    }
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn a_known_advisory_outweighs_a_failed_query() {
    let mut messages = Vec::new();
    for (rust, go) in [(HasAdvisory, Unreachable), (Unreachable, HasAdvisory), (HasAdvisory, HasAdvisory)] {
        let (code, message) = audit(&deny(rust), &vulncheck(go));
        assert_eq!(code, VULNERABLE, "{message}");
        messages.push(message);
    }
    let (code, message) = audit(&deny(Clean), &vulncheck(Clean));
    assert_eq!(code, CLEAN, "{message}");
    messages.push(message);
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn an_accepted_advisory_excuses_only_itself_and_only_in_its_modules() {
    let accepted = "Vulnerability #1: GO-2025-3521";
    for (module, output, expected) in [
        ("hyperkube", accepted, CLEAN),
        ("etcd", accepted, VULNERABLE),
        ("hyperkube", &format!("{accepted}\nVulnerability #2: GO-1"), VULNERABLE),
        ("hyperkube", "a finding in another format", VULNERABLE),
    ] {
        let (code, message) = audit(&deny(Clean), &format!("case $PWD in */{module}) echo '{output}'; exit 3;; esac\n"));
        assert_eq!(code, expected, "{module}: {output}\n{message}");
    }
}
