//! Turns a URL for JDBC into one that other drivers understand.

use ktcw_model::sanitize::one_line;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

/// The parameters that the client for PostgreSQL or its libpq understands under the same name.
const OF_POSTGRESQL: [&str; 13] = [
    "sslmode",
    "sslcert",
    "sslkey",
    "sslpassword",
    "sslrootcert",
    "options",
    "application_name",
    "connect_timeout",
    "target_session_attrs",
    "synchronous_commit",
    "standbys",
    "tls_cert",
    "tls_key",
];
/// The parameters of the client for MySQL.
const OF_MYSQL: [&str; 3] = ["tls", "tls_cert", "tls_key"];

/// The pieces of `jdbc:SCHEME://LOCATION?QUERY`.
struct Parts<'a> {
    scheme: &'a str,
    location: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
}

impl Parts<'_> {
    fn split(url: &str) -> Option<Parts<'_>> {
        let (protocols, rest) = url.strip_prefix("jdbc:")?.split_once("://")?;
        // In `mysql:loadbalance`, the second word only tells the Java driver how to choose among the hosts.
        let scheme = protocols.split(':').next()?;
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        Some(Parts { scheme, location, parameters: query.split('&').filter_map(|pair| pair.split_once('=')).collect() })
    }
}

/// Returns `jdbc:SCHEME://HOST/DATABASE?user=…&password=…` as `SCHEME://USER:PASSWORD@HOST/DATABASE`, and any other URL unchanged.
/// References stay as they are.
pub fn to_plain_url(url: &str) -> String {
    let Some(Parts { scheme, location, parameters: given }) = Parts::split(url) else { return url.to_owned() };
    let mut user = String::new();
    let mut password = String::new();
    let mut parameters = Vec::new();
    for (name, value) in given {
        match name {
            "user" => user = for_login(value),
            "password" => password = format!(":{}", for_login(value)),
            _ => parameters.extend(translate(scheme, name, value)),
        }
    }
    let login = if user.is_empty() && password.is_empty() { String::new() } else { format!("{user}{password}@") };
    let query = if parameters.is_empty() { String::new() } else { format!("?{}", parameters.join("&")) };
    format!("{scheme}://{login}{location}{query}")
}

/// Says which parameters [`to_plain_url`] leaves out, if any. It does not quote their values.
pub fn omission_remark(url: &str) -> Option<String> {
    let Parts { scheme, parameters, .. } = Parts::split(url)?;
    let untranslated = parameters.into_iter().filter(|(name, value)| translate(scheme, name, value).is_none());
    let names: Vec<&str> = untranslated.map(|(name, _)| name).filter(|name| !["user", "password"].contains(name)).collect();
    (!names.is_empty()).then(|| format!("these options of the Java driver were left out: {}", one_line(&names.join(", "))))
}

/// Whether the ready-made client takes a parameter as it is. Other Java drivers, such as MongoDB's, have the server's usual URL.
fn is_shared(scheme: &str, name: &str) -> bool {
    match scheme {
        "postgresql" => OF_POSTGRESQL.contains(&name),
        "mysql" | "mariadb" => OF_MYSQL.contains(&name),
        _ => true,
    }
}

/// A query may have characters that would end a login, such as `@` and `/`.
fn for_login(value: &str) -> String {
    if value.contains("${") {
        return value.to_owned();
    }
    let decoded: Vec<u8> = percent_encoding::percent_decode_str(value).collect();
    percent_encode(&decoded, NON_ALPHANUMERIC).to_string()
}

/// Returns the parameter of the ready-made client that means the same. Other drivers would refuse the options of the Java driver,
/// so only those that decide whether and where it connects have a translation.
fn translate(scheme: &str, name: &str, value: &str) -> Option<String> {
    if is_shared(scheme, name) {
        return Some(format!("{name}={value}"));
    }
    let translation = match (name, value.to_lowercase().as_str()) {
        ("ssl", "true") if scheme == "postgresql" => "sslmode=require",
        ("targetServerType", "primary" | "master") => "target_session_attrs=read-write",
        ("useSSL" | "useSsl" | "ssl", "true") => "tls=true",
        ("sslMode", mode) if !["disabled", "disable", "preferred"].contains(&mode) => "tls=true",
        _ => return None,
    };
    Some(translation.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_login_moves_in_front_of_the_host() {
        let url = "jdbc:postgresql://db:5432/app?password=${secret:db/password}&user=app";
        assert_eq!(to_plain_url(url), "postgresql://app:${secret:db/password}@db:5432/app");
        assert_eq!(to_plain_url("jdbc:mysql://db/app?user=app&password=a@b%2F"), "mysql://app:a%40b%2F@db/app");
    }

    #[test]
    fn options_of_the_java_driver_are_translated_or_left_out() {
        assert_eq!(to_plain_url("jdbc:mysql://db/app?useSSL=true&serverTimezone=UTC"), "mysql://db/app?tls=true");
        assert_eq!(to_plain_url("jdbc:mariadb://db/app?sslMode=disable"), "mariadb://db/app");
        let url = "jdbc:postgresql://db/app?ssl=true&synchronous_commit=on&targetServerType=primary";
        assert_eq!(
            to_plain_url(url),
            "postgresql://db/app?sslmode=require&synchronous_commit=on&target_session_attrs=read-write"
        );
    }

    #[test]
    fn other_urls_stay_as_they_are() {
        for url in ["mongodb://db/app?replicaSet=db", "${secret:db/uri}", "jdbc:oracle:thin:@db"] {
            assert_eq!(to_plain_url(url), url);
        }
    }

    #[test]
    fn what_libpq_would_refuse_is_left_out_and_named() {
        let url = "jdbc:postgresql://db/app?user=app&sslmode=require&sslfactory=a.B&stringtype=unspecified";
        assert_eq!(to_plain_url(url), "postgresql://app@db/app?sslmode=require");
        assert!(omission_remark(url).expect("a remark").ends_with(": sslfactory, stringtype"));
        assert_eq!(omission_remark("jdbc:postgresql://db/app?user=app&ssl=true"), None);
    }

    #[test]
    fn a_second_protocol_is_dropped() {
        assert_eq!(to_plain_url("jdbc:mariadb:sequential://db/app"), "mariadb://db/app");
        assert_eq!(to_plain_url("jdbc:mysql:loadbalance://db/app"), "mysql://db/app");
    }

    #[test]
    fn mongodb_keeps_all_parameters() {
        let url = "mongodb://db/app?replicaSet=rs&authSource=admin&ssl=false";
        assert_eq!(to_plain_url(&format!("jdbc:{url}")), url);
    }
}
