//! Finds the Debian mirror for the image's packages: the user's choice, or the one configured for apt on this host, with apt's
//! proxies. Other distributions have no Debian mirror configured, so there the user has to choose one. Does not contact the
//! mirror.

use super::command::Tool;
use super::{BuildOptions, ImageError};
use ktcw_model::sanitize::url_without_login;
use ktcw_model::spec::settings::Debian;
use std::fs::{OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use tempfile::TempDir;

/// With this scheme, apt reads the mirror's URL from a file.
const LIST_SCHEME: &str = "mirror+file:";

/// Checks that a mirror is a plain http or https URL, or a list of them.
pub(super) fn check(url: &str) -> Result<(), ImageError> {
    let is_valid = Debian::is_mirror(url) || url.starts_with(LIST_SCHEME);
    if is_valid { Ok(()) } else { Err(ImageError::BadMirror { url: url_without_login(url) }) }
}

/// The mirror chosen by the user, or the one that apt uses for Debian on this host.
///
/// # Errors
/// [`ImageError::BadMirror`] if the URL is invalid, [`ImageError::NoMirror`] if none was chosen and apt has none.
pub(super) fn find(chosen: Option<&str>) -> Result<String, ImageError> {
    let url = chosen.map(str::to_owned).or_else(ktcw_host::mirror::default_url).ok_or(ImageError::NoMirror)?;
    check(&url).map(|()| url)
}

/// Runs a build with a mirror that has no login in its URL. The URL is on a command line, and stays in the image's `sources.list`.
pub(super) fn with_hidden_login<T>(
    options: &BuildOptions,
    build: impl FnOnce(&BuildOptions) -> Result<T, ImageError>,
) -> Result<T, ImageError> {
    // The build reports a missing mirror, if it needs one.
    let Some(url) = find(options.mirror.as_deref()).ok().filter(|url| url.contains('@')) else { return build(options) };
    let (_directory, list) = private_list(&url).map_err(ImageError::io("writing in", &std::env::temp_dir()))?;
    build(&BuildOptions { mirror: Some(list), ..options.clone() })
}

/// Writes a list with one mirror into a temporary directory. Returns that, and the URI of the list.
fn private_list(url: &str) -> io::Result<(TempDir, String)> {
    let directory = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
    let list = directory.path().join("mirrors.list");
    writeln!(OpenOptions::new().write(true).create_new(true).mode(0o600).open(&list)?, "{url}")?;
    Ok((directory, format!("{LIST_SCHEME}{}", list.to_string_lossy().replace(' ', "%20"))))
}

/// apt's proxies as environment variables, except variables that are already set. mmdebstrap needs them, because it does not read
/// the host's apt configuration.
pub(super) fn proxies() -> Vec<(&'static str, String)> {
    let args = ["shell", "http", "Acquire::http::Proxy", "https", "Acquire::https::Proxy"];
    let config = Tool::new("apt-config").args(args).output().unwrap_or_default();
    unset_proxies(&config, |name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

/// Follows apt's rules: https uses the http proxy unless it has its own, and a value that is not a URL (`DIRECT`) means no proxy.
fn unset_proxies(config: &str, is_set: impl Fn(&str) -> bool) -> Vec<(&'static str, String)> {
    let http = shell_variable(config, "http");
    let https = shell_variable(config, "https").or(http);
    let mut proxies = Vec::new();
    for (name, proxy) in [("http_proxy", http), ("https_proxy", https)] {
        if !is_set(name)
            && let Some(url) = proxy.filter(|proxy| proxy.contains("://"))
        {
            proxies.push((name, url.to_owned()));
        }
    }
    proxies
}

/// The value in the line `NAME='VALUE'`, as `apt-config shell` prints it.
fn shell_variable<'a>(config: &'a str, name: &str) -> Option<&'a str> {
    config.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix("='")?.strip_suffix('\''))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_login_of_a_mirror_is_only_in_a_private_file_and_only_during_the_build() {
        let options = |url: &str| BuildOptions { mirror: Some(url.to_owned()), ..BuildOptions::new("cache") };
        let plain = with_hidden_login(&options("https://a.example/debian"), |options| find(options.mirror.as_deref()));
        assert_eq!(plain.expect("a mirror"), "https://a.example/debian");

        let list = with_hidden_login(&options("https://me:sesame@a.example/debian"), |options| {
            let list = find(options.mirror.as_deref())?.strip_prefix(LIST_SCHEME).expect("a list").to_owned();
            assert_eq!(std::fs::read_to_string(&list).expect("text"), "https://me:sesame@a.example/debian\n");
            assert_eq!(std::fs::metadata(&list).expect("a file").permissions().mode() & 0o777, 0o600);
            Ok(list)
        });
        assert!(!std::fs::exists(list.expect("a list")).expect("an answer"));
    }

    #[test]
    fn apts_proxies_are_used_unless_the_environment_sets_others() {
        let unset = |config, set: &str| unset_proxies(config, |name| name == set);
        let one = "http://one:1/".to_owned();
        let two = "http://two:2/".to_owned();
        assert_eq!(unset("http='http://one:1/'", ""), [("http_proxy", one.clone()), ("https_proxy", one.clone())]);
        assert_eq!(unset("http='http://one:1/'\nhttps='http://two:2/'", "http_proxy"), [("https_proxy", two)]);
        assert_eq!(unset("http='http://one:1/'\nhttps='DIRECT'", ""), [("http_proxy", one)]);
        assert_eq!(unset("", ""), []);
    }

    #[test]
    fn a_mirror_must_be_a_plain_url() {
        for good in ["http://a.example/debian", "https://10.0.0.1:8080/d"] {
            assert!(check(good).is_ok(), "{good}");
        }
        for bad in ["", "http://", "ftp://a.example", "a.example/debian", "http://a b", "http://a]", "http://a\n/debian"] {
            assert!(matches!(check(bad), Err(ImageError::BadMirror { .. })), "{bad:?}");
        }
    }

    #[test]
    fn the_error_for_a_mirror_does_not_show_its_password() {
        assert!(check("https://me:sesame@a.example/debian").is_ok());
        let error = check("ftp://me:sesame@a.example/debian").expect_err("not HTTP").to_string();
        assert!(error.starts_with("\"<redacted>@a.example/debian\" is not"), "{error}");
    }
}
