//! Validates libvirt URIs without opening a connection.
//! libvirt would treat `http://x/` or `qemu://system` as remote hosts and try to reach them for minutes.

use ktcw_model::host::HostError;

/// The valid URI schemes, from `uriSchemes` in the sources of libvirt 11.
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
/// The valid transports (libvirt.org/uri.html).
const TRANSPORTS: [&str; 7] = ["tls", "unix", "ssh", "ext", "tcp", "libssh2", "libssh"];
/// The paths that libvirt's QEMU driver accepts.
const QEMU_PATHS: [&str; 3] = ["/system", "/session", "/embed"];

/// Checks the driver, the transport and, for QEMU, the path of a URI of the form `DRIVER[+TRANSPORT]://[HOST]/PATH`.
pub fn check(uri: &str) -> Result<(), HostError> {
    match find_mistake(uri) {
        None => Ok(()),
        Some(reason) => Err(HostError::Address { uri: uri.to_owned(), reason }),
    }
}

/// Describes the first mistake in the URI, if it has one.
fn find_mistake(uri: &str) -> Option<String> {
    // A name without a colon may be an alias in the user's libvirt.conf, which only libvirt can resolve.
    let (scheme, rest) = uri.split_once(':')?;
    let scheme = scheme.to_lowercase();
    let (driver, transport) = match scheme.split_once('+') {
        Some((driver, transport)) => (driver, Some(transport)),
        None => (scheme.as_str(), None),
    };
    if !DRIVERS.contains(&driver) {
        return Some(format!("libvirt has no driver {driver:?}"));
    }
    if let Some(transport) = transport.filter(|transport| !TRANSPORTS.contains(transport)) {
        return Some(format!("libvirt has no transport {transport:?}; use one of {}", TRANSPORTS.join(", ")));
    }
    match path_of(rest) {
        path if driver != "qemu" || QEMU_PATHS.contains(&path) => None,
        "" => Some("the text after // is a remote host name, and the path after it (such as /system) is missing".to_owned()),
        path => Some(format!("libvirt's QEMU driver has no path {path}; use /system or /session")),
    }
}

/// Returns the path in the part of a URI that follows its scheme.
fn path_of(after_scheme: &str) -> &str {
    let without_query = after_scheme.split(['?', '#']).next().unwrap_or_default();
    // The path follows the host name, which is empty for the local host.
    match without_query.strip_prefix("//") {
        Some(host_and_path) => host_and_path.find('/').map_or("", |start| &host_and_path[start..]),
        None => without_query,
    }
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
