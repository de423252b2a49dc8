//! Checks the HTML report in headless Chromium without network access.
//!
//! Fails if there is no browser. KTCW_NO_BROWSER=1 skips these tests, except in CI.

use crate::cluster::Cluster;
use crate::injector::Native;
use crate::runs::{Steady, drill, results_dir, run_with_retries};
use ktcw_judge::report::{Report, html};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
/// Timeout for a browser run, in seconds.
const TIMEOUT_SECONDS: &str = "90";
/// Inspects the rendered page and adds the result as JSON. Only added to a copy, because the report has no scripts.
const PROBE: &str = r##"<script>addEventListener("load", () => {
  const box = (s) => { const r = document.querySelector(s).getBoundingClientRect(); return [r.width, r.height]; };
  const shown = [...document.querySelectorAll("svg rect, svg path")].filter((e) => { const r = e.getBoundingClientRect(); return r.width > 0 && r.height > 0; });
  const lanes = [...document.querySelectorAll("#timeline rect.leader, #timeline rect.follower")].filter((e) => e.getBoundingClientRect().width > 0);
  const seen = { timeline: box("#timeline"), figures: box("#figures"), checks: box("#checks"), verdict: document.querySelector("#verdict.pass")?.innerText,
    shown: shown.length, lanes: lanes.length, svgs: document.querySelectorAll("svg").length,
    wide: document.documentElement.scrollWidth <= innerWidth, rows: document.querySelectorAll("#checks tbody tr").length,
    asked: performance.getEntriesByType("resource").map((e) => e.name), colour: getComputedStyle(document.querySelector("rect.leader")).fill };
  const pre = document.createElement("pre"); pre.id = "seen"; pre.textContent = JSON.stringify(seen); document.body.append(pre);
});</script>"##;

/// The browser to use, or `None` to skip the test.
fn browser() -> Option<&'static str> {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let found = BROWSERS.into_iter().find(|name| {
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|directory| directory.join(name).is_file())
    });
    let place = if is_set("CI") { Place::Ci } else { Place::Workstation };
    let chosen = choose_browser(found, is_set("KTCW_NO_BROWSER"), place).unwrap_or_else(|why| panic!("{why}"));
    if chosen.is_none() {
        eprintln!("NOT TESTED: the HTML report in a browser (KTCW_NO_BROWSER is set)");
    }
    chosen
}

/// Where the tests run.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Ci,
    Workstation,
}

/// Chooses the browser. Returns `None` if the user asked to skip the test outside CI. Otherwise a missing browser is an error.
fn choose_browser(found: Option<&'static str>, skip: bool, place: Place) -> Result<Option<&'static str>, &'static str> {
    match found {
        _ if skip && place != Place::Ci => Ok(None),
        Some(browser) => Ok(Some(browser)),
        None if place == Place::Ci => Err("no browser found, which CI requires: setup/install.sh browser (package chromium)"),
        None => {
            Err("no browser found; run setup/install.sh browser (package chromium), or set KTCW_NO_BROWSER=1 to skip this test")
        }
    }
}

/// Opens a page in a network namespace without connections, so that every request fails and is logged.
fn open_page(browser: &str, profile: &Path, page: &Path, extra_args: &[String]) -> Output {
    let mut command = Command::new("unshare");
    command.args(["--net", "timeout", "--kill-after=5", TIMEOUT_SECONDS, browser]);
    command.args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]);
    command.args([
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-default-apps",
        "--disable-dev-shm-usage",
    ]);
    command.args(["--enable-logging=stderr", "--window-size=1200,1600", "--virtual-time-budget=2000"]);
    command.arg(format!("--user-data-dir={}", profile.display())).args(extra_args).arg(format!("file://{}", page.display()));
    command.stdin(Stdio::null()).output().expect("unshare runs")
}

/// Console messages of the page, of any level.
fn console(log: &str) -> Vec<&str> {
    log.lines().filter(|line| line.contains("CONSOLE")).collect()
}

/// URLs requested by the page, from the browser's network log. Requests by the browser itself, such as updates, have no origin.
fn requested_urls(log: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(log).expect("the browser's network log");
    let log: serde_json::Value = serde_json::from_str(&text).expect("a complete log");
    let params = log["events"].as_array().expect("events").iter().map(|event| &event["params"]);
    let of_page = params.filter(|params| params["initiator"].as_str().is_some_and(|initiator| initiator != "not an origin"));
    let urls = of_page.filter_map(|params| params["url"].as_str());
    let remote = |url: &&str| ["http:", "https:", "ws:", "wss:"].iter().any(|scheme| url.starts_with(scheme));
    urls.filter(remote).map(str::to_owned).collect()
}

/// Opens a page with an added script, and returns the JSON that this writes into `#seen`. There must be no console message.
fn inspect(browser: &str, page: &str, script: &str) -> serde_json::Value {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("page.html");
    std::fs::write(&file, page.replace("</body>", &format!("{script}</body>"))).expect("written");
    let out = open_page(browser, &dir.path().join("profile"), &file, &["--dump-dom".to_owned()]);
    let dom = String::from_utf8_lossy(&out.stdout);
    let log = String::from_utf8_lossy(&out.stderr);
    assert_eq!(console(&log), Vec::<&str>::new());
    let answer = dom.split("<pre id=\"seen\">").nth(1).and_then(|rest| rest.split("</pre>").next());
    serde_json::from_str(answer.unwrap_or_else(|| panic!("the page was not loaded:\n{log}"))).expect("json")
}

#[test]
fn the_slider_shows_the_cluster_of_an_application_at_each_moment() {
    const SLIDE: &str = r##"<pre id="seen"></pre><script>
      const all = (selector) => [...document.querySelectorAll(selector)];
      const moments = [2, 7, 15].map((second) => {
        Object.assign(byId("slider"), { value: second * 1e6 }).dispatchEvent(new Event("input"));
        return [all(".node.off").length, all(".link.broken").length, all("#cluster circle + text")[0].textContent];
      });
      const lanes = all("#timeline .name").map((title) => title.textContent);
      const marks = all("#timeline rect").map((bar) => bar.textContent).filter((text) => /lost|restarted|Rebooted/.test(text));
      byId("seen").textContent = JSON.stringify({ moments, lanes, marks, requests: performance.getEntriesByType("resource") });
    </script>"##;
    let Some(browser) = browser() else { return };
    let record = ktcw_judge::history::samples::power_cut();
    let expected = serde_json::json!({
        "moments": [[0, 0, "web-0: Running, restarts: 0"], [1, 2, "web-0: the API still says Running"], [0, 0, "web-0: Running, restarts: 1"]],
        "lanes": ["power off worker-0", "http://web/", "the client's writes", "lost writes", "pod web-0", "Kubernetes events"],
        "marks": ["lost, 4.00–4.00 s", "restarted, 12.00–12.00 s", "worker-0: Rebooted, 11.00–11.00 s"],
        "requests": [],
    });
    assert_eq!(inspect(browser, &html(&Report::new(record)).expect("a page"), SLIDE), expected);
}

#[test]
fn the_report_renders_without_console_messages_or_requests() {
    let Some(browser) = browser() else { return };
    let cluster = Arc::new(Cluster::start(3));
    let native = Native::new(cluster.clone());
    let Steady { record, judgement, .. } =
        cluster.block_on(async || run_with_retries(&drill("leader-kill"), &cluster.etcd_cluster(), &native, &cluster).await);
    let page = html(&Report::new(record)).expect("a page");
    let temp_dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str| -> PathBuf { temp_dir.path().join(name) };
    let out_dir = results_dir();

    // The unchanged page: no console messages and no requests.
    std::fs::write(file("report.html"), &page).expect("written");
    std::fs::write(out_dir.join("drill-report.html"), &page).expect("written");
    let screenshot = out_dir.join("drill-report.png");
    let network = file("network.json");
    let _ = std::fs::remove_file(&screenshot);
    let extra_args = [format!("--screenshot={}", screenshot.display()), format!("--log-net-log={}", network.display())];
    let out = open_page(browser, &file("profile"), &file("report.html"), &extra_args);
    let log = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(out.status.success(), "{log}");
    assert_eq!(console(&log), Vec::<&str>::new());
    assert_eq!(requested_urls(&network), Vec::<String>::new());
    let png = std::fs::read(&screenshot).expect("a picture");
    assert!(png.starts_with(b"\x89PNG") && png.len() > 20_000, "{} bytes", png.len());

    // The page with the probe: every part exists and has a size.
    let seen = inspect(browser, &page, PROBE);
    for what in ["timeline", "figures", "checks"] {
        assert!(seen[what][0].as_f64() > Some(600.0) && seen[what][1].as_f64() > Some(80.0), "{what}: {seen}");
    }
    assert_eq!(seen["rows"].as_u64(), Some(judgement.checks.len() as u64), "{seen}");
    assert_eq!(seen["svgs"], 2, "{seen}");
    // Lanes of three members, one of which was down for a while, and a change of leader.
    assert!(seen["lanes"].as_u64() >= Some(5) && seen["shown"].as_u64() >= Some(40), "{seen}");
    assert_eq!(seen["wide"], true, "no horizontal scrolling: {seen}");
    assert_eq!(seen["asked"], serde_json::json!([]), "{seen}");
    assert_ne!(seen["colour"], "rgb(0, 0, 0)", "the style sheet applies: {seen}");
    assert!(seen["verdict"].as_str().is_some_and(|text| !text.is_empty()), "it is shown as passed: {seen}");
    eprintln!("page: {seen} → {}", screenshot.display());
}

/// Checks that the test can fail.
#[test]
fn console_messages_and_requests_are_detected() {
    let Some(browser) = browser() else { return };
    let temp_dir = tempfile::tempdir().expect("a directory");
    let page = temp_dir.path().join("bad.html");
    let network = temp_dir.path().join("network.json");
    let bad = "<!doctype html><title>bad</title><img src=\"http://192.0.2.1/x.png\"><script>console.error(\"wrong\"); undefined.x;</script>";
    std::fs::write(&page, bad).expect("written");
    let extra_args = ["--dump-dom".to_owned(), format!("--log-net-log={}", network.display())];
    let out = open_page(browser, &temp_dir.path().join("profile"), &page, &extra_args);
    let log = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(console(&log).iter().any(|line| line.contains("wrong")), "{log}");
    assert!(requested_urls(&network).iter().any(|url| url == "http://192.0.2.1/x.png"), "{:?}", requested_urls(&network));
}

#[test]
fn a_missing_browser_is_an_error_unless_the_test_is_skipped() {
    assert_eq!(choose_browser(Some("chromium"), false, Place::Workstation), Ok(Some("chromium")));
    assert!(choose_browser(None, false, Place::Workstation).expect_err("no browser").contains("KTCW_NO_BROWSER=1"));
    assert_eq!(choose_browser(None, true, Place::Workstation), Ok(None));
    assert_eq!(choose_browser(Some("chromium"), true, Place::Workstation), Ok(None), "skipped even if a browser is installed");
    // CI never skips the test.
    assert_eq!(choose_browser(Some("chromium"), true, Place::Ci), Ok(Some("chromium")));
    assert!(choose_browser(None, true, Place::Ci).is_err() && choose_browser(None, false, Place::Ci).is_err());
}

/// `make test` must install one of the browsers that this test uses.
#[test]
fn make_e2e_installs_a_supported_browser() {
    let needs = format!(" cmd:{}", BROWSERS.join(","));
    let mut requirements = include_str!("../../setup/requirements.txt").lines();
    assert!(requirements.any(|line| line.starts_with("browser ") && line.ends_with(&needs)), "{needs}");
    let (_, recipe) = include_str!("../../Makefile").split_once("\ne2e: ").expect("make e2e");
    let installs = recipe.lines().nth(1).expect("its first line");
    assert!(installs.contains("setup/install.sh") && installs.contains("$(if $(KTCW_NO_BROWSER),,browser)"), "{installs}");
}
