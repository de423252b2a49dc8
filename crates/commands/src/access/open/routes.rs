//! Lists the routes that the add-on `ingress` serves.

use k8s_openapi::api::networking::v1::Ingress;
use ktcw_adapters::kube::retry_read;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_model::sanitize::one_line;
use serde::Serialize;
use serde_json::Value;

/// The name of the add-on's namespace, Service and IngressClass.
pub const TRAEFIK: &str = "traefik";

/// One combination of host and path from an `Ingress` or an `HTTPRoute`.
#[derive(Debug, Serialize)]
pub struct Route {
    /// The object that defines the route, for example `Ingress default/web`.
    pub object: String,
    /// The host name, or `None` for any host.
    pub host: Option<String>,
    /// The URL path as the rule has it, or `/` if it has none.
    pub path: String,
}

/// Lists the routes of all Ingresses and HTTPRoutes that Traefik serves.
///
/// # Errors
/// The cluster does not have the add-on, or its API does not answer.
pub async fn list(env: &Env) -> Result<Vec<Route>, OpError> {
    let session = Session::open(env)?;
    let plan = &session.plan;
    let api = session.api()?;
    if !plan.spec.settings.has_addon("ingress") {
        return Err(OpError::usage("name a service; without the add-on ingress, there are no routes to list")
            .hint(format!("to install it: ktcw-vm up -c {} --addons ingress", plan.cluster)));
    }
    let ingresses = retry_read(|| api.list_all::<Ingress>("")).await?;
    let http_routes = retry_read(|| api.list("/apis/gateway.networking.k8s.io/v1/httproutes")).await?;
    Ok(ingresses.iter().flat_map(of_ingress).chain(http_routes.iter().flat_map(of_http_route)).collect())
}

impl Route {
    /// Sanitizes the texts, which come from the cluster and are printed on the user's terminal.
    fn new(object: &str, host: Option<&str>, path: Option<&str>) -> Route {
        Route { object: one_line(object), host: host.map(one_line), path: one_line(path.unwrap_or("/")) }
    }
}

/// The routes of an Ingress, unless it names another controller's class. A default backend is a route for any host.
fn of_ingress(ingress: &Ingress) -> Vec<Route> {
    let Some(spec) = &ingress.spec else { return Vec::new() };
    if spec.ingress_class_name.as_deref().is_some_and(|class| class != TRAEFIK) {
        return Vec::new();
    }
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let name = ingress.metadata.name.as_deref().unwrap_or_default();
    let object = format!("Ingress {namespace}/{name}");
    let mut routes = Vec::new();
    for rule in spec.rules.iter().flatten() {
        for path in rule.http.iter().flat_map(|http| &http.paths) {
            routes.push(Route::new(&object, rule.host.as_deref(), path.path.as_deref()));
        }
    }
    if spec.default_backend.is_some() {
        routes.push(Route::new(&object, None, None));
    }
    routes
}

/// The routes of an HTTPRoute, which is a custom resource, if Traefik has accepted it.
fn of_http_route(http_route: &Value) -> Vec<Route> {
    if !is_accepted_by_traefik(http_route) {
        return Vec::new();
    }
    let namespace = http_route["metadata"]["namespace"].as_str().unwrap_or_default();
    let name = http_route["metadata"]["name"].as_str().unwrap_or_default();
    let object = format!("HTTPRoute {namespace}/{name}");
    let mut hosts: Vec<Option<&str>> = elements(&http_route["spec"]["hostnames"]).map(Value::as_str).collect();
    if hosts.is_empty() {
        hosts.push(None);
    }
    let mut routes = Vec::new();
    for matcher in elements(&http_route["spec"]["rules"]).flat_map(|rule| elements(&rule["matches"])) {
        let path = matcher["path"]["value"].as_str();
        routes.extend(hosts.iter().map(|host| Route::new(&object, *host, path)));
    }
    routes
}

fn is_accepted_by_traefik(http_route: &Value) -> bool {
    let parents = elements(&http_route["status"]["parents"]);
    let of_traefik = parents.filter(|parent| parent["controllerName"] == "traefik.io/gateway-controller");
    let mut conditions = of_traefik.flat_map(|parent| elements(&parent["conditions"]));
    conditions.any(|condition| condition["type"] == "Accepted" && condition["status"] == "True")
}

/// Returns the items of a JSON array. Any other value, such as that of a missing field, has none.
fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
