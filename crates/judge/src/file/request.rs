//! The request of an HTTP probe with its login, which may come from the environment or from a Secret, and which no report may
//! show.

use super::application::Probe;
use super::probe::Address;
use super::references::{Lookup, expand, expand_in_url};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

/// What an `http` or `tcp` probe sends, and where.
pub struct ProbeRequest {
    /// Where the request goes.
    pub address: Address,
    /// The probe's own headers, and its login.
    pub headers: HeaderMap,
    /// The parts of the request that may be a password, and that must be masked wherever a server repeats them.
    pub secrets: Vec<String>,
}

impl Probe {
    /// Builds the request, with the values that `lookup` has for its references. Returns `None` if the probe has no valid `http`
    /// or `tcp`.
    ///
    /// # Errors
    /// A reference has no value, or a header or the login is malformed. The message has no value.
    pub fn request(&self, lookup: Lookup) -> Result<Option<ProbeRequest>, String> {
        let Some(address) = self.address() else { return Ok(None) };
        // The parser of the URL has turned `${` in a path into `$%7B`.
        if address.page().contains("$%7B") || address.host.contains('$') {
            return Err("references work only in the login, in the query and in headers".to_owned());
        }
        let mut request = ProbeRequest { address, headers: HeaderMap::new(), secrets: Vec::new() };
        request.expand_query(lookup)?;
        for (name, value) in &self.headers {
            request.add_header(name, value, lookup)?;
        }
        for login in self.basic_auth.iter().chain(&self.login_in_url()) {
            request.add_login(login, lookup)?;
        }
        Ok(Some(request))
    }

    /// Returns the `USER:PASSWORD` in `http`, without its percent-encoding.
    fn login_in_url(&self) -> Option<String> {
        let url = self.url().filter(|url| !url.username().is_empty() || url.password().is_some())?;
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        Some(percent_decode_str(&login).decode_utf8_lossy().into_owned())
    }
}

impl ProbeRequest {
    /// Replaces the references in the query. Any of its parameters may be a token, so all count as secrets.
    fn expand_query(&mut self, lookup: Lookup) -> Result<(), String> {
        let Some((page, query)) = self.address.path.split_once('?') else { return Ok(()) };
        let query = expand_in_url(query, lookup, &mut self.secrets)?;
        self.address.path = format!("{page}?{query}");
        self.secrets.extend(query.split('&').map(str::to_owned));
        Ok(())
    }

    fn add_header(&mut self, name: &str, value: &str, lookup: Lookup) -> Result<(), String> {
        let name = HeaderName::try_from(name).map_err(|_| "a header has an invalid name")?;
        let value = expand(value, lookup, &mut self.secrets)?;
        self.headers.insert(&name, HeaderValue::try_from(&value).map_err(|_| format!("the header {name} has an invalid value"))?);
        if name != "host" {
            // The last word may be a secret, as in `Bearer TOKEN`.
            self.secrets.extend(value.rsplit(' ').next().map(str::to_owned));
        }
        Ok(())
    }

    /// Adds the header for HTTP's basic authentication with this `USER:PASSWORD`.
    fn add_login(&mut self, login: &str, lookup: Lookup) -> Result<(), String> {
        let login = expand(login, lookup, &mut self.secrets)?;
        let (user, password) = login.split_once(':').ok_or("basic_auth: accepted: USER:PASSWORD")?;
        let encoded = STANDARD.encode(&login);
        let value = HeaderValue::try_from(format!("Basic {encoded}")).map_err(|error| error.to_string())?;
        if self.headers.insert(AUTHORIZATION, value).is_some() {
            return Err("it has more than one login".to_owned());
        }
        // Without a password, the name of the user is a token.
        let secret = if password.is_empty() { user } else { password };
        self.secrets.extend([secret.to_owned(), encoded]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::catalogue::parse;
    use crate::file::drill::Drill;
    use crate::file::references::Reference;

    fn drill(probe: &str) -> Result<Drill, String> {
        let text = format!("name = 'a'\nfault.type = 'kill-pod'\ntarget.pod = 'a'\nhold = '1 s'\nprobe = [{{ {probe} }}]");
        parse(&text).map_err(|error| error.to_string())
    }

    fn request(probe: &str) -> Result<ProbeRequest, String> {
        let lookup = |reference: Reference| match reference {
            Reference::Variable("WORD") | Reference::Secret("db", "word") => Ok(b"a/b@c".to_vec()),
            other => other.resolve_before_setup(),
        };
        Ok(drill(probe)?.probes[0].request(&lookup)?.expect("a request"))
    }

    #[test]
    fn a_login_comes_from_the_file_the_environment_or_a_secret() {
        for probe in [
            "http = 'http://me:a%2Fb%40c@web'",
            "http = 'http://me:${WORD}@web'",
            "http = 'http://web', basic_auth = 'me:${WORD}'",
            "http = 'http://me:${secret:db/word}@web'",
            "http = 'http://web', basic_auth = 'me:${secret:db/word}'",
        ] {
            assert_eq!(request(probe).expect(probe).headers[AUTHORIZATION], "Basic bWU6YS9iQGM=", "{probe}");
        }
        let with_token = request("http = 'http://web/x?key=${secret:db/word}', headers.X-Key = '$1 ${WORD}!'").expect("valid");
        assert!(with_token.address.path == "/x?key=a%2Fb%40c" && with_token.headers["x-key"] == "$1 a/b@c!");
        assert!(request("http = 'http://web', basic_auth = '${LOGIN}'").is_err_and(|why| why.contains("LOGIN is not set")));
    }

    #[test]
    fn a_malformed_login_is_refused_without_being_shown() {
        for probe in [
            "http = 'http://me:sesame/x@web/'",
            "http = 'http://me:12/sesame@web/'",
            "http = 'me:sesame@web'",
            "http = 'http://web', basic-auth = 'me:sesame'",
            "http = 'http://web', headers = 'X-Key: sesame'",
            "http = 'http://me:sesame@web/${WORD}'",
            "tcp = 'me:sesame@web:80'",
            "tcp = 'web:80', basic_auth = 'me:sesame'",
            "http = 'http://web', basic_auth = 'sesame'",
            "http = 'http://web', basic_auth = 'me:${sesame'",
            "http = 'http://web', headers.'X-Key: sesame' = ''",
            "http = 'http://me:sesame@web', basic_auth = 'me:sesame'",
        ] {
            assert!(!drill(probe).expect_err(probe).contains("sesame"), "{probe}");
        }
    }
}
