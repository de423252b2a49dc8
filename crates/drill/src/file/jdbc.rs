//! Turns a URL for JDBC into one that other drivers understand.

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

/// Returns `jdbc:SCHEME://HOST/DATABASE?user=…&password=…` as `SCHEME://USER:PASSWORD@HOST/DATABASE`, and any other URL unchanged.
/// References stay as they are.
pub(crate) fn to_plain_url(url: &str) -> String {
    let Some((scheme, rest)) = url.strip_prefix("jdbc:").and_then(|rest| rest.split_once("://")) else { return url.to_owned() };
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut user = String::new();
    let mut password = String::new();
    let mut parameters = Vec::new();
    for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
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

/// A query may have characters that would end a login, such as `@` and `/`.
fn for_login(value: &str) -> String {
    if value.contains("${") {
        return value.to_owned();
    }
    let decoded: Vec<u8> = percent_encoding::percent_decode_str(value).collect();
    percent_encode(&decoded, NON_ALPHANUMERIC).to_string()
}

/// Returns the parameter of the ready-made client that means the same. Names with capital letters are options of the Java driver,
/// which other drivers would refuse, so only those that decide whether and where it connects have a translation.
fn translate(scheme: &str, name: &str, value: &str) -> Option<String> {
    let translation = match (name, value.to_lowercase().as_str()) {
        ("ssl", "true") if scheme == "postgresql" => "sslmode=require",
        ("targetServerType", "primary" | "master") => "target_session_attrs=read-write",
        ("useSSL" | "useSsl" | "ssl", "true") => "tls=true",
        ("sslMode", mode) if !["disabled", "disable", "preferred"].contains(&mode) => "tls=true",
        _ if name == "ssl" || name.contains(char::is_uppercase) => return None,
        _ => return Some(format!("{name}={value}")),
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
}
