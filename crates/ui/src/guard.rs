//! Decides whether a request comes from our own page. Any site that the user visits can make the browser send requests to loopback.

use crate::token::Token;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName};

/// Another name that resolves to loopback belongs to another site. Any port is accepted, because an SSH tunnel may have its own.
const OWN_NAMES: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// Whether the request names this computer, and no other origin has sent it.
pub(crate) fn is_for_us(headers: &HeaderMap) -> bool {
    let Some(host) = text(headers, HOST) else { return false };
    let is_own_name = host.parse::<Authority>().is_ok_and(|parsed| OWN_NAMES.contains(&parsed.host())) && !host.contains('@');
    is_own_name && headers.get(ORIGIN).is_none_or(|origin| *origin == format!("http://{host}"))
}

/// The token is in a header, because a browser would send a cookie to every port of loopback.
pub(crate) fn has_token(headers: &HeaderMap, token: &Token) -> bool {
    text(headers, AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer ")).is_some_and(|presented| token.matches(presented))
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn accepts(host: &str, origin: Option<&str>) -> bool {
        let headers = [(HOST, Some(host)), (ORIGIN, origin)].into_iter();
        is_for_us(&headers.filter_map(|(name, value)| Some((name, value?.parse().unwrap()))).collect())
    }

    #[test]
    fn only_our_own_origin_is_accepted() {
        assert!(accepts("127.0.0.1:7420", None) && accepts("[::1]:1", None));
        assert!(accepts("localhost:9000", Some("http://localhost:9000")));
        for origin in ["http://localhost:9001", "https://localhost:9000", "null", "http://example.org"] {
            assert!(!accepts("localhost:9000", Some(origin)), "{origin}");
        }
        assert!(!accepts("example.org@localhost", None) && !is_for_us(&HeaderMap::new()));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_name_that_only_contains_ours_is_refused(own in proptest::sample::select(&OWN_NAMES[..2]), more in "[a-z0-9.-]{1,9}") {
            for host in [format!("{own}{more}:7420"), format!("{more}{own}:7420")] {
                let origin = format!("http://{host}");
                prop_assert!(!accepts(&host, Some(&origin)));
            }
        }
    }
}
