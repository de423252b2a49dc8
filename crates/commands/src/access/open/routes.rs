//! Lists the routes that the add-on `ingress` serves.

use ktcw_adapters::kube::retry_read;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::addon_warnings::elements;
use ktcw_model::sanitize::one_line;
use serde::Serialize;
use serde_json::Value;

/// The name of the add-on's namespace, Service and IngressClass.
pub const TRAEFIK: &str = "traefik";

/// One combination of host and path from an `Ingress` or an `HTTPRoute`.
#[derive(Debug, Serialize)]
pub struct Route {
    /// For example `Ingress default/web`.
    pub object: String,
    /// `None`: any host.
    pub host: Option<String>,
    /// The URL path as the rule has it, or `/` if it has none.
    pub path: String,
}

/// # Errors
/// The cluster does not have the add-on, or its API does not answer.
pub async fn list(env: &Env) -> Result<Vec<Route>, OpError> {
    let session = Session::open(env)?;
    let (plan, api) = (&session.plan, session.api()?);
    if !plan.spec.settings.has_addon("ingress") {
        return Err(OpError::usage("name a service; without the add-on ingress, there are no routes to list")
            .hint(format!("to install it: ktcw-vm up -c {} --addons ingress", plan.cluster)));
    }
    let get = async |path| retry_read(|| api.get_json(path)).await;
    let ingresses = get("/apis/networking.k8s.io/v1/ingresses").await?;
    let http_routes = get("/apis/gateway.networking.k8s.io/v1/httproutes").await?;
    Ok(elements(&ingresses["items"])
        .flat_map(of_ingress)
        .chain(elements(&http_routes["items"]).flat_map(of_http_route))
        .collect())
}

fn route(kind: &str, object: &Value, host: &Value, path: &Value) -> Route {
    let [namespace, name] = ["namespace", "name"].map(|field| object["metadata"][field].as_str().unwrap_or_default());
    Route {
        object: one_line(&format!("{kind} {namespace}/{name}")),
        host: host.as_str().map(one_line),
        path: one_line(path.as_str().unwrap_or("/")),
    }
}

fn of_ingress(ingress: &Value) -> Vec<Route> {
    let spec = &ingress["spec"];
    if spec["ingressClassName"].as_str().is_some_and(|class| class != TRAEFIK) {
        return Vec::new();
    }
    let paths =
        elements(&spec["rules"]).flat_map(|rule| elements(&rule["http"]["paths"]).map(|path| (&rule["host"], &path["path"])));
    let default = spec["defaultBackend"].is_object().then_some((&Value::Null, &Value::Null));
    paths.chain(default).map(|(host, path)| route("Ingress", ingress, host, path)).collect()
}

fn of_http_route(object: &Value) -> Vec<Route> {
    let ours =
        elements(&object["status"]["parents"]).filter(|parent| parent["controllerName"] == "traefik.io/gateway-controller");
    let mut conditions = ours.flat_map(|parent| elements(&parent["conditions"]));
    if !conditions.any(|condition| condition["type"] == "Accepted" && condition["status"] == "True") {
        return Vec::new();
    }
    let hosts =
        object["spec"]["hostnames"].as_array().filter(|hosts| !hosts.is_empty()).map_or(&[Value::Null][..], Vec::as_slice);
    let paths = elements(&object["spec"]["rules"]).flat_map(|rule| elements(&rule["matches"])).map(|one| &one["path"]["value"]);
    paths.flat_map(|path| hosts.iter().map(|host| route("HTTPRoute", object, host, path))).collect()
}
