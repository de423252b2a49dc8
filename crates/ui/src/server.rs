//! The routes. Only the page's own files can be read without the token, and they say nothing about a cluster.

use crate::facts::Facts;
use crate::hub::Hub;
use crate::offers::{Menu, Subject, menu};
use crate::scene::Scene;
use crate::{guard, keys};
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::serve::ListenerExt as _;
use axum::{Json, Router};
use futures::StreamExt as _;
use ktcw_adapters::ssh::quote;
use ktcw_commands::practice::drill::reports;
use ktcw_engine::OpError;
use ktcw_fault::model::clock::At;
use ktcw_judge::report::{TIMELINE_STYLE, html};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::net::TcpListener;

const MAX_BODY_BYTES: usize = 16 << 10;

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
/// The path, the type and the content of each file of the page.
const FILES: [(&str, &str, &str); 13] = [
    ("/", "text/html; charset=utf-8", include_str!("../page/index.html")),
    ("/timeline.css", STYLE, TIMELINE_STYLE),
    ("/page.css", STYLE, include_str!("../page/page.css")),
    ("/picture.css", STYLE, include_str!("../page/picture.css")),
    ("/main.js", SCRIPT, include_str!("../page/main.js")),
    ("/server.js", SCRIPT, include_str!("../page/server.js")),
    ("/dom.js", SCRIPT, include_str!("../page/dom.js")),
    ("/picture.js", SCRIPT, include_str!("../page/picture.js")),
    ("/links.js", SCRIPT, include_str!("../page/links.js")),
    ("/timeline.js", SCRIPT, include_str!("../page/timeline.js")),
    ("/commands.js", SCRIPT, include_str!("../page/commands.js")),
    ("/etcd.js", SCRIPT, include_str!("../page/etcd.js")),
    ("/practice.js", SCRIPT, include_str!("../page/practice.js")),
];

/// The page loads nothing from elsewhere, runs no inline script, and cannot be framed.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; frame-ancestors 'none'";
/// A report has inline scripts, so it gets an origin of its own, which cannot reach the token.
const REPORT_POLICY: &str =
    "sandbox allow-scripts; default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:";

type Shared = State<Arc<Hub>>;

pub(crate) async fn serve(listener: TcpListener, hub: Arc<Hub>) {
    let api = Router::new()
        .route("/news", get(news))
        .route("/menu", post(offers))
        .route("/run", post(run))
        .route("/interrupt", post(interrupt))
        .route("/test-writes", post(switch_test_writes))
        .route("/moment", post(moment))
        .route("/keys", post(list_keys))
        .route("/key", post(read_key))
        .layer(from_fn_with_state(hub.clone(), require_token));
    let mut routes = Router::new().nest("/api", api).route("/reports/{token}/{file}", get(report));
    for (path, kind, content) in FILES {
        routes = routes.route(path, get(async move || ([(CONTENT_TYPE, kind)], content)));
    }
    let routes = routes.layer(DefaultBodyLimit::max(MAX_BODY_BYTES)).layer(from_fn(require_own_origin)).with_state(hub);
    // axum never gives up accepting connections.
    let _ = axum::serve(listener.tap_io(|stream| drop(stream.set_nodelay(true))), routes).await;
}

async fn require_own_origin(request: Request, next: Next) -> Response {
    if !guard::is_for_us(request.headers()) {
        return (StatusCode::FORBIDDEN, "Use the address that the server has printed.\n").into_response();
    }
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(PAGE_POLICY));
    for (name, value) in [(CACHE_CONTROL, "no-store"), (REFERRER_POLICY, "same-origin"), (X_CONTENT_TYPE_OPTIONS, "nosniff")] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn require_token(State(hub): Shared, request: Request, next: Next) -> Response {
    if guard::has_token(request.headers(), &hub.token) {
        next.run(request).await
    } else {
        StatusCode::UNAUTHORIZED.into_response()
    }
}

/// A request that was understood, and not carried out.
struct Refusal(OpError);

impl From<OpError> for Refusal {
    fn from(error: OpError) -> Refusal {
        Refusal(error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (StatusCode::CONFLICT, self.0.text()).into_response()
    }
}

async fn news(State(hub): Shared) -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/jsonl")], Body::from_stream(hub.parts.lines().map(Ok::<_, Infallible>)))
}

async fn offers(State(hub): Shared, Json(subject): Json<Subject>) -> Result<Json<Menu>, Refusal> {
    Ok(Json(menu(&*hub.facts()?, &subject)))
}

#[derive(Deserialize)]
struct Choice {
    subject: Subject,
    command: String,
    /// The question to which the user has said yes.
    confirmed: Option<String>,
}

async fn run(State(hub): Shared, Json(choice): Json<Choice>) -> Result<Json<()>, Refusal> {
    let offers = menu(&*hub.facts()?, &choice.subject).offers;
    let offer = offers.iter().find(|offer| offer.command == choice.command && offer.question == choice.confirmed);
    let outdated =
        || OpError::failed("the cluster has changed, so this is no longer offered").left("Nothing was run.").hint("choose again");
    Ok(Json(hub.jobs.start(&hub.program, offer.ok_or_else(outdated)?)?))
}

async fn interrupt(State(hub): Shared, Json(id): Json<u64>) -> Json<()> {
    hub.jobs.interrupt(id);
    Json(())
}

async fn switch_test_writes(State(hub): Shared, Json(is_on): Json<bool>) -> Result<Json<()>, Refusal> {
    unless_blind(&hub)?;
    hub.switch_test_writes(is_on);
    Ok(Json(()))
}

async fn moment(State(hub): Shared, Json(at): Json<At>) -> Json<Option<Arc<Scene>>> {
    Json(hub.scene_at(at))
}

fn unless_blind(hub: &Hub) -> Result<Arc<Facts>, OpError> {
    let facts = hub.facts()?;
    if facts.is_blind() {
        return Err(OpError::failed("during a blind incident, the page shows only what monitoring would").hint("use a terminal"));
    }
    Ok(facts)
}

async fn list_keys(State(hub): Shared, Json(prefix): Json<String>) -> Result<Json<Value>, Refusal> {
    let facts = unless_blind(&hub)?;
    Ok(Json(json!({ "directory": keys::directory(&facts.mirror.keys, &prefix), "is_current": facts.is_mirror_current() })))
}

#[derive(Deserialize)]
struct KeyRequest {
    key: String,
    history: bool,
}

#[derive(Serialize)]
struct Output {
    command: String,
    text: String,
}

async fn read_key(State(hub): Shared, Json(request): Json<KeyRequest>) -> Result<Json<Output>, Refusal> {
    let words = words_to_show(&*unless_blind(&hub)?, request);
    let quoted: Vec<String> = words.iter().map(|word| quote(word).to_string()).collect();
    let command = ["ktcw-vm", "-c", hub.env.cluster.as_str(), &quoted.join(" ")].join(" ");
    Ok(Json(Output { command, text: hub.program.read(&words).await? }))
}

/// Without a quorum, the command names the member that has come furthest. Otherwise it would first wait for the silent ones.
fn words_to_show(facts: &Facts, KeyRequest { key, history }: KeyRequest) -> Vec<String> {
    let mut words = vec!["etcd", "show"];
    words.extend(history.then_some("--history"));
    let furthest = facts.state.nodes.iter().find(|node| facts.state.lag(node) == Some(0));
    words.extend(furthest.filter(|_| !facts.has_quorum()).into_iter().flat_map(|node| ["--member", &node.name]));
    words.extend(key.starts_with('-').then_some("--"));
    words.push(&key);
    words.into_iter().map(str::to_owned).collect()
}

/// Only a name that the server has listed has a token, so the name cannot lead out of the directory.
async fn report(State(hub): Shared, Path((token, file)): Path<(String, String)>) -> Result<Response, Refusal> {
    if !hub.token.derive(&file).matches(&token) {
        return Ok(StatusCode::UNAUTHORIZED.into_response());
    }
    let path = hub.facts()?.records.reports_dir.join(&file);
    let page = tokio::task::spawn_blocking(move || {
        if file.ends_with(".json") {
            html(&reports::load(&hub.env, &path.to_string_lossy())?).map_err(OpError::failed)
        } else {
            ktcw_state::files::read_text(&path).map_err(OpError::failed)
        }
    });
    Ok(([(CONTENT_SECURITY_POLICY, REPORT_POLICY)], Html(page.await.map_err(OpError::failed)??)).into_response())
}
