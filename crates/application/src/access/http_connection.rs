//! One connection of an HTTP probe, over which it can ask for the same page again and again.

use crate::network::router::Stream;
use http::HeaderMap;
use http::header::{HOST, LOCATION};
use http_body_util::{BodyExt as _, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use ktcw_adapters::tls::connect_unverified;
use ktcw_judge::file::probe::Address;
use ktcw_judge::history::failure::Failure;
use ktcw_model::sanitize::one_line;
use std::fmt::Display;
use tokio_util::either::Either;

const MAX_BODY_BYTES: usize = 16 << 20;

/// The end of a GET request.
pub(super) enum Page {
    Body(String),
    Redirect(String),
}

/// Why a request has brought no page.
pub(super) enum GetError {
    /// The connection has ended before the head of an answer arrived.
    Closed(Failure),
    /// The answer is an error, or is malformed or incomplete.
    BadAnswer(Failure),
}

impl From<GetError> for Failure {
    fn from((GetError::Closed(failure) | GetError::BadAnswer(failure)): GetError) -> Failure {
        failure
    }
}

/// The connection is closed when this is dropped.
pub(super) struct HttpConnection {
    sender: SendRequest<String>,
    address: Address,
    headers: HeaderMap,
}

impl HttpConnection {
    /// Begins to speak HTTP over `stream`, with TLS if the address asks for it.
    pub(super) async fn open(stream: Box<dyn Stream>, address: Address, headers: HeaderMap) -> Result<HttpConnection, Failure> {
        let stream = if address.is_tls {
            Either::Left(connect_unverified(&address.host, stream).await.map_err(|error| failure(error).during("TLS"))?)
        } else {
            Either::Right(stream)
        };
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(failure)?;
        // The task also notices that the server closes an idle connection. It ends at the latest when `sender` is dropped.
        tokio::spawn(connection);
        Ok(HttpConnection { sender, address, headers })
    }

    /// Whether another request may follow. That is not so if the server has closed the connection, or has said that it will.
    pub(super) async fn is_open(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends one GET request. Any status other than a success or a redirect is an error.
    pub(super) async fn get(&mut self) -> Result<Page, GetError> {
        let Address { is_tls, host, port, path } = &self.address;
        let default_port = if *is_tls { 443 } else { 80 };
        let host = if *port == default_port { host.clone() } else { format!("{host}:{port}") };
        let mut request = http::Request::get(path).header(HOST, host).body(String::new()).map_err(bad_answer)?;
        request.headers_mut().extend(self.headers.clone());
        let response = match self.sender.send_request(request).await {
            Ok(response) => response,
            Err(error) if error.is_parse() => return Err(bad_answer(error)),
            Err(error) => return Err(GetError::Closed(failure(error))),
        };
        match (response.status(), response.headers().get(LOCATION)) {
            (status, Some(location)) if status.is_redirection() => {
                Ok(Page::Redirect(location.to_str().map_err(bad_answer)?.to_owned()))
            }
            (status, _) if status.is_success() => {
                let body = Limited::new(response.into_body(), MAX_BODY_BYTES).collect().await.map_err(bad_answer)?;
                Ok(Page::Body(String::from_utf8_lossy(&body.to_bytes()).into_owned()))
            }
            (status, _) => Err(bad_answer(format!("HTTP {status} for {}", self.address.without_query()))),
        }
    }
}

fn failure(why: impl Display) -> Failure {
    Failure::application(one_line(&why.to_string()))
}

fn bad_answer(why: impl Display) -> GetError {
    GetError::BadAnswer(failure(why))
}
