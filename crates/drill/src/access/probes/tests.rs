use super::*;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Fetches `http://web/shop` from a server with these pages: path → status and location.
async fn fetch(destinations: &Destinations, pages: &'static [(&str, u16, &str)]) -> Result<String, String> {
    let connect = |_| async move {
        let (ours, mut theirs) = tokio::io::duplex(4096);
        tokio::spawn(async move {
            let mut request = Vec::new();
            theirs.read_buf(&mut request).await.expect("a request");
            let request = String::from_utf8_lossy(&request);
            let (_, status, location) =
                pages.iter().find(|(path, ..)| request.starts_with(&format!("GET {path}"))).expect("a page");
            let location = if location.is_empty() { String::new() } else { format!("location: {location}\r\n") };
            theirs.write_all(format!("HTTP/1.1 {status} X\r\n{location}content-length: 2\r\n\r\nhi").as_bytes()).await
        });
        Ok(ours)
    };
    let start = Address { is_tls: false, host: "web".to_owned(), port: 80, path: "/shop".to_owned() };
    destinations.fetch(&start, |address| address.host == "web", connect).await.map_err(|failure| failure.message)
}

#[tokio::test]
async fn a_page_that_has_become_a_redirect_fails() {
    let (destinations, hi) = (Destinations::default(), Ok("hi".to_owned()));
    assert_eq!(fetch(&destinations, &[("/shop", 200, "")]).await, hi);
    let to_installer = fetch(&destinations, &[("/shop", 302, "install"), ("/install", 200, "")]).await;
    assert_eq!(to_installer, Err("it leads to web:80/install instead of web:80/shop".to_owned()));
    assert!(fetch(&destinations, &[("/shop", 302, "https://example.com/maintenance")]).await.is_err());
    assert!(fetch(&destinations, &[("/shop", 304, "")]).await.is_err());
    assert_eq!(fetch(&destinations, &[("/shop", 200, "")]).await, hi);
}

#[tokio::test]
async fn a_page_that_always_redirects_is_as_good_as_its_destination() {
    let destinations = Destinations::default();
    assert!(
        fetch(&destinations, &[("/shop", 301, "https://example.com/shop")]).await.is_err_and(|why| why.contains("use a command"))
    );
    assert!(fetch(&destinations, &[("/shop", 302, "http://web/login?token=1"), ("/login", 200, "")]).await.is_ok());
    assert!(fetch(&destinations, &[("/shop", 302, "/login?token=2"), ("/login", 200, "")]).await.is_ok());
    let broken = fetch(&destinations, &[("/shop", 302, "/login"), ("/login", 404, "")]).await;
    assert_eq!(broken, Err("HTTP 404 Not Found for web:80/login".to_owned()));
    assert_eq!(fetch(&destinations, &[("/shop", 302, "/shop")]).await, Err("more than 5 redirects".to_owned()));
}

#[test]
fn a_condition_ignores_the_pods_of_jobs_but_needs_some_object() {
    let pod = |name: &str, owner: &str, ready: &str| {
        let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": ready }] });
        json!({ "kind": "Pod", "metadata": { "name": name, "ownerReferences": [{ "kind": owner }] }, "status": status })
    };
    let (web, job, down) =
        (pod("web-0", "StatefulSet", "True"), pod("migration", "Job", "False"), pod("web-1", "StatefulSet", "False"));
    assert_eq!(holds("ready", &json!({ "items": [web, job] })), Ok(()));
    assert_eq!(holds("Ready", &json!({ "items": [web, down] })), Err("web-1 is not Ready".to_owned()));
    assert_eq!(holds("Ready=false", &down), Ok(()));
    assert!(holds("Ready", &json!({ "items": [job] })).is_err() && holds("Ready", &Value::Null).is_err());
    let outdated = json!({ "metadata": { "generation": 2 }, "status": { "observedGeneration": 1, "conditions": web["status"]["conditions"] } });
    assert!(holds("Ready", &outdated).is_err());
}

#[test]
fn a_selector_in_a_condition_is_one_argument() {
    for condition in ["Ready pods -l 'app in (web, api),tier'", "Ready pods -l app in (web, api),tier"] {
        let probe: Probe = serde_json::from_value(json!({ "condition": condition })).expect("a probe");
        assert_eq!(probe.condition().expect("valid").1, ["pods", "-l", "app in (web, api),tier"]);
    }
}
