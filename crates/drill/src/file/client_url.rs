//! The URL of a client. The crate `url` cannot parse it, because it may have references and several hosts.

use super::references::{Lookup, escape_for_url, expand_in_url, placeholder};

/// `SCHEME://LOGIN@HOSTS/PATH?QUERY`, without a literal password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientUrl {
    /// The scheme, in lower case.
    pub scheme: String,
    /// The first host, in lower case.
    pub host: String,
    /// The port of the first host, if the URL names one.
    pub port: Option<u16>,
    /// The path, without its leading slash.
    pub path: String,
    /// The names in the query.
    pub parameters: Vec<String>,
}

const SYNTAX: &str =
    "accepted: SCHEME://[USER:PASSWORD@]HOST[:PORT][/PATH][?PARAMETERS], with special characters percent-encoded";
const ALTERNATIVES: &str = "write ${secret:NAME/KEY} for a value in a Secret, or ${VARIABLE} for an environment variable";

impl ClientUrl {
    /// Parses a URL whose references are not replaced yet.
    ///
    /// # Errors
    /// The text is malformed, or has a literal password. The message does not quote it.
    pub fn parse(text: &str) -> Result<ClientUrl, String> {
        // This only checks the syntax of the references.
        expand_in_url(text, &placeholder, &mut Vec::new())?;
        let text = escape_for_url(text);
        let parts = Parts::split(&text).ok_or(SYNTAX)?;
        parts.refuse_literal_passwords()?;

        let is_scheme = !parts.scheme.is_empty() && parts.scheme.chars().all(|c| c.is_ascii_alphanumeric() || c == '+');
        if !is_scheme || text.contains(|c: char| c.is_whitespace() || c.is_control() || c == '#') {
            return Err(SYNTAX.to_owned());
        }
        let addresses: Option<Vec<_>> = parts.hosts.split(',').map(address).collect();
        let (host, port) = addresses.ok_or(SYNTAX)?.swap_remove(0);
        let parameters = parts.parameters().map(|(name, _)| name.to_owned()).collect();
        Ok(ClientUrl { scheme: parts.scheme.to_lowercase(), host, port, path: parts.path.to_owned(), parameters })
    }
}

/// The pieces of `SCHEME://LOGIN@HOSTS/PATH?QUERY`, unchecked. Those that are missing are empty.
struct Parts<'a> {
    scheme: &'a str,
    login: &'a str,
    hosts: &'a str,
    path: &'a str,
    query: &'a str,
}

impl<'a> Parts<'a> {
    fn split(url: &'a str) -> Option<Parts<'a>> {
        let (scheme, rest) = url.split_once("://")?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        Some(Parts { scheme, login, hosts, path, query })
    }

    /// Returns the names and values in the query.
    fn parameters(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }

    /// Returns the password in the login, and those in the query.
    fn passwords(&self) -> Vec<&'a str> {
        let mut passwords = Vec::new();
        if let Some((_, password)) = self.login.split_once(':') {
            passwords.push(password);
        } else if self.scheme.eq_ignore_ascii_case("nats") && !self.login.is_empty() {
            // For NATS, a login without a colon is a token.
            passwords.push(self.login);
        }
        for (name, value) in self.parameters() {
            if ["password", "secret", "token"].iter().any(|word| name.to_lowercase().contains(word)) {
                passwords.push(value);
            }
        }
        passwords
    }

    /// Fails unless every password is a reference.
    fn refuse_literal_passwords(&self) -> Result<(), String> {
        for password in self.passwords() {
            if password.is_empty() {
                return Err(format!("its password is empty; {ALTERNATIVES}, and put the URL in single quotes in a shell"));
            } else if !password.contains("${") {
                return Err(format!("it has a literal password, which would end up in files and logs; {ALTERNATIVES}"));
            }
        }
        // In `db://me:12/34@db`, a password would pass for a port and a path, and in `db://me:12?34@db` for a port and a query.
        let ends_after_port = self.login.is_empty() && self.hosts.contains(':') && self.path.is_empty();
        if self.path.contains('@') || (self.query.contains('@') && ends_after_port) {
            return Err(format!("it seems to have a literal password; {ALTERNATIVES}"));
        }
        Ok(())
    }
}

/// Parses `HOST` or `HOST:PORT`.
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
