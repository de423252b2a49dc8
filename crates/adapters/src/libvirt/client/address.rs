//! Validates libvirt URIs without opening a connection.
//! libvirt would treat `http://x/` or `qemu://system` as remote hosts and try to reach them for minutes.

use ktcw_model::host::HostError;

/// Valid URI schemes: `uriSchemes` in the sources of libvirt 11.
const DRIVERS: [&str; 24] = [
    "bhyve",
    "ch",
    "esx",
    "gsx",
    "hyperv",
    "interface",
    "lxc",
    "network",
    "nodedev",
    "nwfilter",
    "openvz",
    "parallels",
    "qemu",
    "remote",
    "secret",
    "storage",
    "test",
    "vbox",
    "vmwarefusion",
    "vmwareplayer",
    "vmwarews",
    "vpx",
    "vz",
    "xen",
];
/// Valid transports (libvirt.org/uri.html).
const TRANSPORTS: [&str; 7] = ["tls", "unix", "ssh", "ext", "tcp", "libssh2", "libssh"];
/// Paths that libvirt's QEMU driver accepts.
const QEMU_PATHS: [&str; 3] = ["/system", "/session", "/embed"];

/// Checks the driver, the transport and, for QEMU, the path.
///
/// # Errors
/// `Address`, with the reason.
pub fn check(uri: &str) -> Result<(), HostError> {
    let invalid = |reason: String| Err(HostError::Address { uri: uri.to_owned(), reason });
    // A name without a colon may be an alias in the user's libvirt.conf, which only libvirt can resolve.
    let Some((scheme, rest)) = uri.split_once(':') else { return Ok(()) };
    let scheme = scheme.to_lowercase();
    let (driver, transport) =
        scheme.split_once('+').map_or((scheme.as_str(), None), |(driver, transport)| (driver, Some(transport)));
    if !DRIVERS.contains(&driver) {
        return invalid(format!("libvirt has no driver {driver:?}"));
    }
    if let Some(transport) = transport.filter(|transport| !TRANSPORTS.contains(transport)) {
        return invalid(format!("libvirt has no transport {transport:?}; use one of {}", TRANSPORTS.join(", ")));
    }
    if driver != "qemu" {
        return Ok(());
    }
    let rest = rest.split(['?', '#']).next().unwrap_or_default();
    // The path follows the host name, which is empty for the local host.
    let path = match rest.strip_prefix("//") {
        Some(rest) => rest.find('/').map_or("", |at| &rest[at..]),
        None => rest,
    };
    if QEMU_PATHS.contains(&path) {
        return Ok(());
    }
    invalid(match path {
        "" => "the text after // is a remote host name, and the path after it (such as /system) is missing".to_owned(),
        path => format!("libvirt's QEMU driver has no path {path}; use /system or /session"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_uris_are_accepted() {
        for uri in [
            "qemu:///system",
            "qemu:///session",
            "qemu:/system",
            "QEMU:///system",
            "qemu:///embed?root=/tmp/x",
            "qemu+unix:///system?socket=/run/libvirt/libvirt-sock",
            "qemu+ssh://root@lab.example:22/system?keyfile=/a",
            "qemu+tcp://lab/system",
            "qemu+tls://[2001:db8::1]/system",
            "qemu://lab/system",
            "test:///default",
            "test:///path/host.xml",
            "xen:///",
            "lxc:///system",
            "esx://root@lab/?no_verify=1",
            "vmwarefusion:///session",
            "an-alias",
        ] {
            assert!(check(uri).is_ok(), "{uri}");
        }
    }

    #[test]
    fn invalid_uris_are_rejected_with_a_reason_and_an_example() {
        let mut messages = Vec::new();
        for uri in [
            "http://x/",
            "http:///system",
            "192.168.1.7:16509",
            "qemu+http://x/system",
            "qemu://system",
            "qemu:///sytem",
            "qemu:///",
        ] {
            let error = check(uri).expect_err(uri);
            assert!(matches!(&error, HostError::Address { uri: named, .. } if named == uri), "{error}");
            messages.push(error.to_string());
            assert!(error.hint().is_some_and(|hint| hint.contains("qemu:///system")), "{error}");
        }
        insta::assert_snapshot!(messages.join("\n"));
    }
}
