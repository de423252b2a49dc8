//! Reads lists of any length: page by page, and again when the server is busy.

use super::{Api, ApiError, convert, get, within};
use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError};
use hyper::header::RETRY_AFTER;
use hyper::{Response, StatusCode};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use ktcw_model::cluster_time;
use kube::client::Body;
use kube::core::{Resource, Status};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::net::Ipv4Addr;
use std::time::Duration;
use url::form_urlencoded;

/// The number of objects in a page, as in kubectl. Large objects, such as the Secrets of Helm, get smaller pages.
const PAGE_SIZE: usize = 500;

/// These end a list that a broken server would continue for ever.
const MAX_PAGES: usize = 10_000;
const MAX_LIST_BYTES: usize = 512 << 20;

/// The pause after HTTP 429, unless `Retry-After` asks for a longer one.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Which objects to list.
pub(super) struct Query {
    /// The path of the list, which may have parameters.
    path: String,
    most: usize,
}

impl Query {
    pub(super) fn at(path: &str) -> Query {
        Query { path: path.to_owned(), most: usize::MAX }
    }

    /// All objects of a kind in one namespace, or in all.
    pub(super) fn of<K: Resource<DynamicType = ()>>(namespace: Option<&str>) -> Query {
        Query::at(&K::url_path(&(), namespace))
    }

    pub(super) fn fields(self, selector: &str) -> Query {
        Query { path: with_parameter(&self.path, "fieldSelector", selector), ..self }
    }

    pub(super) fn labels(self, selector: &str) -> Query {
        Query { path: with_parameter(&self.path, "labelSelector", selector), ..self }
    }

    pub(super) fn at_most(self, most: usize) -> Query {
        Query { most, ..self }
    }
}

/// Appends a parameter to a path, unless its value is empty.
fn with_parameter(path: &str, name: &str, value: &str) -> String {
    if value.is_empty() {
        return path.to_owned();
    }
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}{name}={}", String::from_iter(form_urlencoded::byte_serialize(value.as_bytes())))
}

/// The objects of a list, which all belong to one moment.
#[derive(Debug)]
pub(super) struct Listed<K> {
    pub items: Vec<K>,
    /// The resource version from which a watch continues.
    pub position: String,
}

#[derive(Deserialize)]
struct Page<K> {
    items: Option<Vec<K>>,
    #[serde(default)]
    metadata: ListMeta,
}

impl Api {
    /// Reads a whole list. Each page may take the client's timeout, and so may all pauses after HTTP 429 together.
    pub(super) async fn read_list<K: DeserializeOwned>(&self, query: Query) -> Result<Listed<K>, ApiError> {
        ListReader::new(self.client(), self.address, self.timeout).read(query).await
    }
}

/// What the reading of one list remembers between its requests.
struct ListReader {
    client: kube::Client,
    address: Ipv4Addr,
    timeout: Duration,
    page_size: usize,
    paused: Duration,
}

impl ListReader {
    fn new(client: kube::Client, address: Ipv4Addr, timeout: Duration) -> ListReader {
        ListReader { client, address, timeout, page_size: PAGE_SIZE, paused: Duration::ZERO }
    }

    async fn read<K: DeserializeOwned>(mut self, query: Query) -> Result<Listed<K>, ApiError> {
        self.page_size = self.page_size.min(query.most);
        let mut items = Vec::new();
        let mut token = String::new();
        let mut bytes = 0;
        for _ in 0..MAX_PAGES {
            let body = self.page(&with_parameter(&query.path, "continue", &token)).await?;
            let page: Page<K> =
                serde_json::from_slice(&body).map_err(|error| convert(self.address, kube::Error::SerdeError(error)))?;
            items.extend(page.items.into_iter().flatten());
            token = page.metadata.continue_.unwrap_or_default();
            if token.is_empty() || items.len() >= query.most {
                items.truncate(query.most);
                return Ok(Listed { items, position: page.metadata.resource_version.unwrap_or_default() });
            }
            bytes += body.len();
            if bytes > MAX_LIST_BYTES {
                break;
            }
        }
        let reason = format!("it has more than {MAX_PAGES} pages or {} MiB", MAX_LIST_BYTES >> 20);
        Err(ApiError::Invalid { what: format!("the list {}", query.path), reason })
    }

    /// Returns the body of one page. Asks for fewer objects if it is too large, and waits if the server is busy.
    async fn page(&mut self, path: &str) -> Result<Bytes, ApiError> {
        loop {
            let request = get(&with_parameter(path, "limit", &self.page_size.to_string()))?.map(Body::from);
            let response = match within(self.address, self.timeout, exchange(&self.client, request)).await? {
                Ok(response) if response.status().is_success() => return Ok(response.into_body()),
                Ok(response) => response,
                Err(error) if is_too_large(&error) && self.page_size > 1 => {
                    self.page_size = self.page_size.div_ceil(10);
                    continue;
                }
                Err(error) => return Err(convert(self.address, error)),
            };
            let Some(pause) = requested_pause(&response).filter(|pause| self.paused + *pause <= self.timeout) else {
                return Err(convert(self.address, refusal(&response)));
            };
            self.paused += pause;
            cluster_time::sleep(pause).await;
        }
    }
}

/// The other methods of the client drop the headers of an error.
async fn exchange(client: &kube::Client, request: hyper::Request<Body>) -> kube::Result<Response<Bytes>> {
    let (head, body) = client.send(request).await?.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}

fn is_too_large(error: &kube::Error) -> bool {
    std::iter::successors(error.source(), |&cause| cause.source()).any(|cause| cause.is::<LengthLimitError>())
}

/// How long to wait if the server is busy, or still fills its cache after a start. `None` for any other refusal.
fn requested_pause(response: &Response<Bytes>) -> Option<Duration> {
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
    let pause = Duration::from_secs(seconds.unwrap_or_default().into()).max(MIN_PAUSE);
    (response.status() == StatusCode::TOO_MANY_REQUESTS).then_some(pause)
}

/// The body of an error is a `Status`, or plain text if it comes from the server's flow control.
fn refusal(response: &Response<Bytes>) -> kube::Error {
    let text = String::from_utf8_lossy(response.body());
    let status = serde_json::from_str(&text).unwrap_or_else(|_| Status::failure(&text, ""));
    kube::Error::Api(Box::new(status.with_code(response.status().as_u16())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kube::limited_client;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{Value, json};
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicUsize, Ordering};

    type Parameters = BTreeMap<String, String>;

    /// Reads from a server that answers by the number of the request and by its parameters.
    async fn read(
        query: Query,
        server: impl Fn(usize, &Parameters) -> Response<Body> + Send + 'static,
    ) -> Result<Listed<Value>, ApiError> {
        let requests = AtomicUsize::new(0);
        let client = limited_client(move |request| {
            let parameters = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).into_owned().collect();
            let response = server(requests.fetch_add(1, Ordering::Relaxed), &parameters);
            async move { Ok::<_, std::io::Error>(response) }
        });
        ListReader::new(client, Ipv4Addr::LOCALHOST, Duration::from_secs(30)).read(query).await
    }

    fn pods() -> Query {
        Query::of::<Pod>(None)
    }

    /// The requested page of a list of `count` objects, each of which has its number and `bytes` of data.
    fn page(parameters: &Parameters, count: usize, bytes: usize) -> Response<Body> {
        let start = parameters.get("continue").map_or(0, |token| token.parse().expect("a number"));
        let end = count.min(start + parameters["limit"].parse::<usize>().expect("a number"));
        let items: Vec<String> = (start..end).map(|number| format!(r#"[{number}, "{}"]"#, "x".repeat(bytes))).collect();
        let metadata = json!({ "resourceVersion": "7", "continue": (end < count).then(|| end.to_string()) });
        Response::new(Body::from(format!(r#"{{"metadata": {metadata}, "items": [{}]}}"#, items.join(",")).into_bytes()))
    }

    fn refuse(status: u16, retry_after: &str) -> Response<Body> {
        let response = Response::builder().status(status).header(RETRY_AFTER, retry_after);
        response.body(Body::from(b"try again later".to_vec())).expect("a response")
    }

    fn numbers(listed: &Listed<Value>) -> Vec<usize> {
        listed.items.iter().map(|item| serde_json::from_value(item[0].clone()).expect("a number")).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_list_is_complete_whatever_the_number_and_the_size_of_its_objects() {
        for (count, bytes) in [(0, 0), (3, 0), (PAGE_SIZE, 0), (1234, 0), (9, 1 << 20)] {
            let listed = read(pods(), move |_, parameters| page(parameters, count, bytes)).await.expect("a list");
            assert_eq!(numbers(&listed), Vec::from_iter(0..count));
            assert_eq!(listed.position, "7");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_page_has_the_selectors_and_only_the_wanted_objects_are_read() {
        let query = pods().fields("spec.nodeName=").labels("app in (a, b)").at_most(600);
        let listed = read(query, |number, parameters| {
            assert!(number < 2);
            assert_eq!([&parameters["fieldSelector"], &parameters["labelSelector"]], ["spec.nodeName=", "app in (a, b)"]);
            page(parameters, 5000, 0)
        });
        assert_eq!(listed.await.expect("a list").items.len(), 600);
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_server_is_asked_again_after_the_pause_that_it_names() {
        for (retry_after, seconds) in [("4", 8), ("0", 2), ("soon", 2)] {
            let start = cluster_time::Instant::now();
            let listed = read(pods(), move |number, parameters| match number {
                0 | 2 => refuse(429, retry_after),
                _ => page(parameters, 600, 0),
            });
            assert_eq!(numbers(&listed.await.expect("a list")), Vec::from_iter(0..600));
            assert_eq!(start.elapsed().as_secs(), seconds, "{retry_after}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_http_429_is_repeated_and_only_until_the_timeout() {
        for (status, retry_after, seconds) in [(429, "1", 30), (429, "3600", 0), (503, "1", 0), (403, "1", 0)] {
            let start = cluster_time::Instant::now();
            let error = read(pods(), move |_, _| refuse(status, retry_after)).await.expect_err("refused");
            assert_eq!(error, ApiError::Status { address: Ipv4Addr::LOCALHOST, status, body: "try again later".to_owned() });
            assert_eq!(start.elapsed().as_secs(), seconds, "{status}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_endless_list_and_an_oversized_object_are_errors() {
        let endless = read(pods(), |_, _| Response::new(Body::from(br#"{"metadata": {"continue": "1"}}"#.to_vec())));
        assert!(matches!(endless.await, Err(ApiError::Invalid { .. })));
        let oversized = read(pods(), |_, parameters| page(parameters, 1, 9 << 20));
        assert!(matches!(oversized.await, Err(ApiError::NoAnswer { .. })));
    }
}
