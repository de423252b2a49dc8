//! The URL of a client. The crate `url` cannot parse it, because it may have references and several hosts.

use super::references::{Lookup, escape_for_url, expand_in_url, placeholder};

/// `SCHEME://LOGIN@HOSTS/PATH?QUERY`, without a literal password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientUrl {
    /// In lower case.
    pub scheme: String,
    /// The first one, in lower case.
    pub host: String,
    /// That of the first host. `None`: the default.
    pub port: Option<u16>,
    /// Without its leading slash.
    pub path: String,
    /// The names in the query.
    pub parameters: Vec<String>,
}

const SYNTAX: &str =
    "accepted: SCHEME://[USER:PASSWORD@]HOST[:PORT][/PATH][?PARAMETERS], with special characters percent-encoded";
const ALTERNATIVES: &str = "write ${secret:NAME/KEY} for a value in a Secret, or ${VARIABLE} for an environment variable";

impl ClientUrl {
    /// # Errors
    /// The text is malformed, or has a literal password. The message does not quote it.
    pub fn parse(text: &str) -> Result<ClientUrl, String> {
        expand_in_url(text, &placeholder, &mut Vec::new())?;
        let text = escape_for_url(text);
        let (scheme, rest) = text.split_once("://").ok_or(SYNTAX)?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let parameters: Vec<_> =
            query.split('&').filter(|it| !it.is_empty()).map(|it| it.split_once('=').unwrap_or((it, ""))).collect();

        let is_login = |name: &str| ["password", "secret", "token"].iter().any(|word| name.to_lowercase().contains(word));
        let in_query = parameters.iter().filter(|(name, _)| is_login(name)).map(|(_, value)| *value);
        // For NATS, a login without a colon is a token.
        let token = Some(login).filter(|login| scheme.eq_ignore_ascii_case("nats") && !login.is_empty());
        for password in login.split_once(':').map(|(_, password)| password).or(token).into_iter().chain(in_query) {
            if password.is_empty() {
                return Err(format!("its password is empty; {ALTERNATIVES}, and put the URL in single quotes in a shell"));
            } else if !password.contains("${") {
                return Err(format!("it has a literal password, which would end up in files and logs; {ALTERNATIVES}"));
            }
        }
        // In `db://me:12/34@db`, a password would pass for a port and a path.
        if path.contains('@') || query.contains('@') && login.is_empty() && hosts.contains(':') && path.is_empty() {
            return Err(format!("it seems to have a literal password; {ALTERNATIVES}"));
        }
        let is_scheme = !scheme.is_empty() && scheme.chars().all(|c| c.is_ascii_alphanumeric() || c == '+');
        let is_plain = !text.contains(|c: char| c.is_whitespace() || c.is_control() || c == '#');
        let addresses: Option<Vec<_>> = hosts.split(',').map(address).collect();
        let (host, port) = addresses.filter(|_| is_scheme && is_plain).ok_or(SYNTAX)?.swap_remove(0);
        let parameters = parameters.iter().map(|(name, _)| (*name).to_owned()).collect();
        Ok(ClientUrl { scheme: scheme.to_lowercase(), host, port, path: path.to_owned(), parameters })
    }
}

fn address(text: &str) -> Option<(String, Option<u16>)> {
    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, Some(port.parse().ok().filter(|port| *port > 0)?)),
        None => (text, None),
    };
    let host = host.trim_end_matches('.').to_lowercase();
    ktcw_fault::model::selector::is_dns_name(&host).then_some((host, port))
}

/// The URL with the values of its references, percent-encoded. Only the client's environment may get it.
///
/// # Errors
/// A reference has no value.
pub fn resolve(text: &str, lookup: Lookup) -> Result<String, String> {
    expand_in_url(text, lookup, &mut Vec::new()).map_err(|why| format!("client.url: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_and_further_hosts_do_not_confuse_the_parser() {
        let url = ClientUrl::parse("MongoDB://${secret:db/user}:${secret:db/password}@DB-0.db:27018,db-1.db/app?w=1&tls")
            .expect("valid");
        assert_eq!((&*url.scheme, &*url.host, url.port, &*url.path), ("mongodb", "db-0.db", Some(27018), "app"));
        assert_eq!(url.parameters, ["w", "tls"]);
        for valid in
            ["redis://db", "redis://:${WORD}@db/0", "postgresql://app@db/app?password=${WORD}", "http://web:80/a?mail=a@b"]
        {
            assert!(ClientUrl::parse(valid).is_ok(), "{valid}");
        }
    }

    #[test]
    fn a_literal_password_is_refused_without_being_shown() {
        for login in ["app:sesame", ":sesame", "app:$sesame", "app:12/sesame", "app:12?sesame", "app:a@sesame", "app:"] {
            let why = ClientUrl::parse(&format!("mysql://{login}@db/app")).expect_err(login);
            assert!(why.contains("${secret:NAME/KEY}") && !why.contains("sesame"), "{login}: {why}");
        }
        for malformed in [
            "db",
            "mysql://",
            "mysql://db:sesame",
            "mysql://db/a b",
            "mysql://db?password=sesame",
            "nats://sesame@db",
            "a://b:${sesame@c",
        ] {
            assert!(!ClientUrl::parse(malformed).expect_err(malformed).contains("sesame"), "{malformed}");
        }
    }
}
