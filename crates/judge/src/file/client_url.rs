//! The URL of a client. The crate `url` cannot parse it, because it may have references and several hosts. It may also
//! be one reference as a whole, as in `${secret:db-app/uri}`.

use super::jdbc::{omission_remark, to_plain_url};
use super::references::{Lookup, escape_for_url, expand, expand_in_url, placeholder};
use percent_encoding::percent_decode_str;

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
        let text = escape_for_url(&to_plain_url(text));
        Parts::split(&text).ok_or(SYNTAX)?.refuse_literal_passwords()?;
        ClientUrl::parse_any(&text)?.refuse_short_srv_host()
    }

    /// With `mongodb+srv://`, a driver accepts only servers in the domain of the host, and DNS answers with their full names.
    fn refuse_short_srv_host(self) -> Result<ClientUrl, String> {
        if self.scheme != "mongodb+srv" {
            return Ok(self);
        }
        let full = match self.host.split('.').collect::<Vec<_>>()[..] {
            [name] => format!("{name}.NAMESPACE.svc.cluster.local"),
            [name, namespace] | [name, namespace, "svc"] => format!("{name}.{namespace}.svc.cluster.local"),
            _ => return Ok(self),
        };
        Err(format!("its host must be the full name of a headless Service; write mongodb+srv://{full}"))
    }

    /// Parses a URL that may have a password. The error does not quote it.
    fn parse_any(text: &str) -> Result<ClientUrl, String> {
        let parts = Parts::split(text).filter(|parts| !parts.has_split_password()).ok_or(SYNTAX)?;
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
        if self.has_split_password() {
            return Err(format!("it seems to have a literal password; {ALTERNATIVES}"));
        }
        Ok(())
    }

    /// In `db://me:12/34@db`, a password would pass for a port and a path, and in `db://me:12?34@db` for a port and a query.
    fn has_split_password(&self) -> bool {
        let ends_after_port = self.login.is_empty() && self.hosts.contains(':') && self.path.is_empty();
        self.path.contains('@') || (self.query.contains('@') && ends_after_port)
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

/// Whether the URL is the value of a reference, so that its host is not in the drill file. Further parameters may follow it.
pub fn is_whole_reference(text: &str) -> bool {
    text.starts_with("${")
}

/// Splits such a URL into its reference and its further parameters.
fn split_whole_reference(text: &str) -> Result<(&str, &str), String> {
    const WHOLE: &str = "after a reference to the whole URL, only ?PARAMETERS may follow";
    let (reference, rest) = text.split_at(text.find('}').map_or(text.len(), |end| end + 1));
    let parameters = if rest.is_empty() { Some(rest) } else { rest.strip_prefix(['?', '&']) };
    Ok((reference, parameters.ok_or(WHOLE)?))
}

/// Checks a URL as a drill file has it.
///
/// # Errors
/// The text is malformed, or has a literal password. The message does not quote it.
pub fn check(text: &str) -> Result<(), String> {
    if !is_whole_reference(text) {
        return ClientUrl::parse(text).map(drop);
    }
    let (reference, parameters) = split_whole_reference(text)?;
    expand(reference, &placeholder, &mut Vec::new())?;
    ClientUrl::parse(&format!("any://host?{parameters}")).map(drop)
}

/// The URL with the values of its references, percent-encoded. Only the client's environment may get it.
///
/// # Errors
/// A reference has no value.
pub fn resolve(text: &str, lookup: Lookup) -> Result<String, String> {
    resolve_with(text, lookup, str::to_owned)
}

/// Like [`resolve`], but translates a URL for JDBC. Appended parameters are meant for the client, so they stay as they are.
pub fn resolve_plain(text: &str, lookup: Lookup) -> Result<String, String> {
    resolve_with(text, lookup, to_plain_url)
}

fn resolve_with(text: &str, lookup: Lookup, convert: fn(&str) -> String) -> Result<String, String> {
    let resolved = if is_whole_reference(text) {
        resolve_whole(text, lookup, convert)
    } else {
        expand_in_url(text, lookup, &mut Vec::new()).map(|url| convert(&url))
    };
    resolved.map_err(|why| format!("client.url: {why}"))
}

fn resolve_whole(text: &str, lookup: Lookup, convert: fn(&str) -> String) -> Result<String, String> {
    let (reference, parameters) = split_whole_reference(text)?;
    let url = convert(expand(reference, lookup, &mut Vec::new())?.trim());
    if parameters.is_empty() {
        return Ok(url);
    }
    Ok(with_parameters(&url, &expand_in_url(parameters, lookup, &mut Vec::new())?))
}

/// Appends parameters to a URL, and removes its own of the same names. Drivers disagree about which of two values counts.
fn with_parameters(url: &str, appended: &str) -> String {
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let is_replaced = |pair: &str| appended.split('&').any(|new| name_of(new).eq_ignore_ascii_case(name_of(pair)));
    let kept = query.split('&').filter(|pair| !pair.is_empty() && !is_replaced(pair));
    format!("{address}?{}", kept.chain([appended]).collect::<Vec<_>>().join("&"))
}

/// The name in `NAME=VALUE`.
fn name_of(pair: &str) -> &str {
    pair.split_once('=').map_or(pair, |(name, _)| name)
}

/// The names of the parameters that follow a reference to the whole URL.
pub fn appended_parameters(text: &str) -> Vec<String> {
    let (_, parameters) = split_whole_reference(text).unwrap_or_default();
    parameters.split('&').filter(|pair| !pair.is_empty()).map(|pair| name_of(pair).to_owned()).collect()
}

/// The first host of the URL. `lookup` is asked only if the whole URL is a reference.
///
/// # Errors
/// The URL is malformed, or its reference has no value. The message does not quote the URL.
pub fn host(text: &str, lookup: Lookup) -> Result<String, String> {
    let url = if is_whole_reference(text) {
        let (reference, _) = split_whole_reference(text)?;
        let value = resolve_plain(reference, lookup)?;
        let parsed = ClientUrl::parse_any(&value).map_err(|why| format!("the value of {reference} is no URL; {why}"));
        parsed.and_then(ClientUrl::refuse_short_srv_host)
    } else {
        ClientUrl::parse(text)
    };
    url.map(|url| url.host).map_err(|why| format!("client.url: {why}"))
}

/// Returns a remark for a failed login if a password inside a whole URL ends in an encoded line break.
pub fn password_remark(text: &str, lookup: Lookup) -> Option<String> {
    let (reference, url) = whole_value(text, lookup)?;
    let is_affected = passwords_in(&url).iter().any(|password| matches!(password.last(), Some(b'\n' | b'\r')));
    is_affected.then(|| format!("the password in {reference} ends in a line break, which the server may have dropped"))
}

/// Returns a remark for a failed login if [`resolve_plain`] leaves out options of a URL for JDBC.
pub fn jdbc_remark(text: &str, lookup: Lookup) -> Option<String> {
    whole_value(text, lookup).map_or_else(|| omission_remark(text), |(_, url)| omission_remark(&url))
}

/// Returns the reference to the whole URL, if there is one, and its value.
fn whole_value<'a>(text: &'a str, lookup: Lookup) -> Option<(&'a str, String)> {
    let (reference, _) = split_whole_reference(text).ok().filter(|_| is_whole_reference(text))?;
    Some((reference, resolve(reference, lookup).ok()?))
}

/// The passwords of all URLs in a text, as they are written and decoded.
pub fn passwords_in(text: &str) -> Vec<Vec<u8>> {
    let urls = text.split(|c: char| c.is_whitespace() || c == '"').filter_map(Parts::split);
    urls.flat_map(|parts| parts.passwords())
        .flat_map(|password| [password.into(), percent_decode_str(password).collect()])
        .collect()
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

    const WHOLE: &str = "${secret:db-app/uri}";

    #[test]
    fn a_whole_url_may_be_a_reference_with_further_parameters() {
        for valid in [WHOLE, "${DATABASE_URL}", "${secret:db/uri}?w=1&tls_key=${secret:db/tls.key}"] {
            assert_eq!(check(valid), Ok(()), "{valid}");
        }
        for malformed in ["${secret:db}", "${A}/sesame", "${A}?password=sesame", "${A"] {
            assert!(!check(malformed).expect_err(malformed).contains("sesame"), "{malformed}");
        }
    }

    #[test]
    fn a_whole_url_is_trimmed_and_not_encoded() {
        let resolved = |text: &str, value: &'static str| resolve(text, &|_| Ok(value.into())).expect("resolved");
        assert_eq!(resolved(WHOLE, "db://me:a%40@db/app\n"), "db://me:a%40@db/app");
        assert_eq!(resolved("${URL}?b=2", "db://db"), "db://db?b=2");
        assert_eq!(resolved("${URL}?b=2", "db://db?a=1"), "db://db?a=1&b=2");
    }

    #[test]
    fn the_host_of_a_whole_url_comes_from_its_value() {
        for value in
            ["postgresql://app:sesame@db-rw.shop:5432/app", "jdbc:postgresql://db-rw.shop:5432/app?password=sesame&user=app"]
        {
            assert_eq!(host(WHOLE, &|_| Ok(value.into())).as_deref(), Ok("db-rw.shop"), "{value}");
        }
    }

    #[test]
    fn a_value_that_is_no_url_is_refused_without_being_shown() {
        for value in ["sesame", "db://sesame:12/34@db", "db://app:sesame@"] {
            let why = host(WHOLE, &|_| Ok(value.into())).expect_err(value);
            assert!(why.contains("${secret:db-app/uri} is no URL") && !why.contains("sesame"), "{why}");
        }
    }

    #[test]
    fn a_short_host_for_srv_records_is_refused_with_the_full_one() {
        for (short, namespace) in [("db", "NAMESPACE"), ("db.shop", "shop"), ("db.shop.svc", "shop")] {
            let url = format!("mongodb+srv://{short}/admin");
            let remedy = format!("mongodb+srv://db.{namespace}.svc.cluster.local");
            assert!(check(&url).expect_err(short).contains(&remedy), "{short}");
            assert!(host(WHOLE, &|_| Ok(url.clone().into())).expect_err(short).contains(&remedy), "{short}");
        }
        for valid in ["mongodb+srv://db.shop.svc.cluster.local/admin", "mongodb://db.shop"] {
            assert_eq!(check(valid), Ok(()), "{valid}");
        }
    }

    #[test]
    fn an_appended_parameter_replaces_that_of_the_whole_url() {
        let url =
            resolve("${URL}?w=1&readconcernlevel=local", &|_| Ok("db://db?w=majority&wait=2&readConcernLevel=majority".into()));
        assert_eq!(url.as_deref(), Ok("db://db?wait=2&w=1&readconcernlevel=local"));
    }

    #[test]
    fn a_parameter_after_a_url_for_jdbc_is_not_left_out() {
        let url =
            resolve_plain(
                "${URL}?keepalives=0&sslmode=disable",
                &|_| Ok("jdbc:postgresql://db/app?ssl=true&stringtype=a".into()),
            );
        assert_eq!(url.as_deref(), Ok("postgresql://db/app?keepalives=0&sslmode=disable"));
    }
}
