//! What the keys of a probe mean: where it connects, what reports call it, and which mistakes it can have.

use super::application::Probe;
use super::references::escape_for_url;
use ktcw_fault::model::selector::is_dns_name;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_model::sanitize::one_line;
use std::net::Ipv4Addr;
use url::{Position, Url};

/// The parts of `http://HOST:PORT/PATH`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Whether the scheme is `https`.
    pub is_tls: bool,
    /// The name of a Service or a pod.
    pub host: String,
    /// The port that the probe names, or else the default of its scheme.
    pub port: u16,
    /// The path with its query.
    pub path: String,
}

impl Address {
    /// Returns `None` for a URL that is neither HTTP nor HTTPS.
    fn of(url: &Url) -> Option<Address> {
        let is_tls = match url.scheme() {
            "https" => true,
            "http" => false,
            _ => return None,
        };
        let path = url[Position::BeforePath..Position::AfterQuery].to_owned();
        Some(Address { is_tls, host: url.host_str()?.to_owned(), port: url.port_or_known_default()?, path })
    }

    /// The path without the query.
    pub fn page(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    /// Describes the address for messages, as in `web:80/shop`.
    pub fn without_query(&self) -> String {
        one_line(&format!("{}:{}{}", self.host, self.port, self.page()))
    }

    /// Returns where a redirect to `location` leads, or `None` if that is neither HTTP nor HTTPS.
    pub fn join(&self, location: &str) -> Option<Address> {
        let scheme = if self.is_tls { "https" } else { "http" };
        let base = Url::parse(&format!("{scheme}://{}:{}{}", self.host, self.port, self.path)).ok()?;
        Address::of(&base.join(location).ok()?)
    }
}

impl Probe {
    /// Returns its name in reports, which has neither a login nor the text of a command. `index` is its position in the drill.
    pub fn label(&self, index: usize) -> String {
        let number = index + 1;
        let label = if let Some(name) = &self.name {
            name.clone()
        } else if let Some(url) = self.public_url() {
            // Two probes may differ only in their queries.
            let has_query = self.url().is_some_and(|url| url.query().is_some());
            if has_query { format!("{url} (probe {number})") } else { url }
        } else if let Some(tcp) = &self.tcp
            && self.address().is_some()
        {
            tcp.clone()
        } else if let Some(condition) = &self.condition {
            condition.clone()
        } else {
            format!("probe {number}")
        };
        one_line(&label)
    }

    /// Parses the key `http`. Returns `None` if it is missing or not valid.
    pub(super) fn url(&self) -> Option<Url> {
        let text = self.http.as_ref().filter(|text| text.contains("://") && !text.contains(char::is_whitespace))?;
        let url = Url::parse(&escape_for_url(text)).ok()?;
        // In `http://me:12/34@web`, a password would pass for a port and a path.
        let may_hide_a_password = url.path().replace("/@", "").contains('@');
        (Address::of(&url).is_some() && !may_hide_a_password).then_some(url)
    }

    /// Returns `http` without its login, and without its query, which may have a token.
    pub(super) fn public_url(&self) -> Option<String> {
        self.url().map(|url| format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPath]))
    }

    /// Returns where the probe connects, or `None` if it has no valid `http` or `tcp`.
    pub fn address(&self) -> Option<Address> {
        let Some(tcp) = &self.tcp else { return Address::of(&self.url()?) };
        if tcp.contains('@') {
            return None;
        }
        let authority: http::uri::Authority = tcp.parse().ok()?;
        Some(Address { is_tls: false, host: authority.host().to_owned(), port: authority.port_u16()?, path: "/".to_owned() })
    }

    /// Returns the first mistake in the keys of the probe. No message quotes them, because they may have a login.
    pub(super) fn problem(&self) -> Option<&'static str> {
        let address = self.address();
        let subject_count = [&self.http, &self.tcp, &self.command, &self.condition].into_iter().flatten().count();
        let problem = if subject_count != 1 {
            "needs exactly one of http, tcp, command and condition"
        } else if self.http.is_some() && address.is_none() {
            "accepted: http://NAME[:PORT]/PATH or https://…, with special characters percent-encoded"
        } else if self.http.is_none() && (self.basic_auth.is_some() || !self.headers.is_empty()) {
            "headers and basic_auth need http"
        } else if self.tcp.is_some() && address.is_none() {
            "accepted: NAME:PORT"
        } else if address.as_ref().is_some_and(|address| address.port == 0) {
            "its port must be above 0"
        } else if address.is_some_and(|address| !can_be_in_cluster(&address.host)) {
            "its host must be the name of a Service or a pod, such as web or db-0.db; for this computer, use a command"
        } else if self.has_malformed_condition() {
            "accepted: CONDITION KIND/NAME, such as \"Available deployment/web\""
        } else if self.names_impossible_condition() {
            "that kind never has this condition; write \"Ready pod/db-0\", \"Ready pods -l app=db\" or \"Available deployment/web\""
        } else if self.contains.is_some() && self.http.is_none() && self.command.is_none() {
            "contains needs http or command"
        } else if self.timeout.of(&Timing::native()).is_zero() {
            "its timeout must be above 0"
        } else {
            return None;
        };
        Some(problem)
    }
}

fn can_be_in_cluster(host: &str) -> bool {
    let is_local = host == "localhost" || host.parse::<Ipv4Addr>().is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
    !is_local && is_dns_name(&host.trim_end_matches('.').to_lowercase())
}
