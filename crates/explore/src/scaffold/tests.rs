use super::*;
use ktcw_application::setup::samples::tree;

fn application(url: &str) -> Application {
    Application { url: url.to_owned(), ..Application::default() }
}

/// Creates `db.toml` for an application, checks that it is a valid drill, and returns its text.
async fn generated(application: Application) -> String {
    let place = tempfile::tempdir().expect("a directory");
    let path = place.path().join("db.toml");
    create(&path, Some(&application)).await.expect(&application.url);
    check_files(&catalogue::find(&path.to_string_lossy()).expect("a drill")).expect("its files exist");
    std::fs::read_to_string(path).expect("written")
}

/// Asserts that `create` refuses the application and writes nothing, and returns its message with the hint.
async fn refusal(application: Application) -> String {
    let place = tempfile::tempdir().expect("a directory");
    let error = create(&place.path().join("db.toml"), Some(&application)).await.expect_err("refused");
    assert_eq!(std::fs::read_dir(place.path()).expect("a directory").count(), 0);
    error.text()
}

fn chart(path: &Path) -> InstallOption {
    InstallOption::Chart(path.display().to_string())
}

#[tokio::test]
async fn a_chart_is_installed_from_the_directory_of_the_drill() {
    let (_directory, root) = tree(&[("my chart/Chart.yaml", ""), ("mine.yaml", ""), ("db.tar", "")]);
    let application = Application {
        install: vec![chart(&root.join("my chart")), InstallOption::OfChart(ChartOption::Values(root.join("mine.yaml")))],
        images: vec![root.join("db.tar").display().to_string(), "exporter:1".to_owned()],
        ..application("redis://:${secret:db/password}@db.shop.svc?wait=1")
    };
    let files = create(&root.join("drills/My_DB.toml"), Some(&application)).await.expect("created");
    assert_eq!(files, [root.join("drills/My_DB.toml"), root.join("drills/my-db-client.py")]);
    check_files(&catalogue::find(&files[0].to_string_lossy()).expect("a drill")).expect("its files exist");
    insta::assert_snapshot!(std::fs::read_to_string(&files[0]).expect("written"));
}

#[tokio::test]
async fn an_operator_comes_before_its_resource_and_keeps_its_namespace() {
    let (_directory, root) = tree(&[("operator/Chart.yaml", ""), ("cluster.yaml", "")]);
    let install = vec![
        chart(&root.join("operator")),
        InstallOption::Namespace("ops".to_owned()),
        InstallOption::OfChart(ChartOption::Set("replicas=1".to_owned())),
        InstallOption::Manifest(root.join("cluster.yaml")),
    ];
    let application = Application { install, client: Some("postgresql".to_owned()), ..application("${secret:db-app/uri}") };
    let files = create(&root.join("db.toml"), Some(&application)).await.expect("created");
    insta::assert_snapshot!(std::fs::read_to_string(&files[0]).expect("written"));
}

#[tokio::test]
async fn the_namespace_of_the_last_chart_is_that_of_the_application() {
    let (_directory, root) = tree(&[("Chart.yaml", "")]);
    let install = vec![chart(&root), InstallOption::Namespace("shop".to_owned())];
    let drill = catalogue::parse(&generated(Application { install, ..application("redis://db") }).await).expect("a drill");
    assert_eq!(drill.namespaces(), ["shop"]);
}

#[tokio::test]
async fn each_scheme_gives_a_valid_drill() {
    for scheme in known_clients::ALL.iter().flat_map(|client| client.schemes) {
        generated(application(&format!("{scheme}://app:${{WORD}}@db.shop.svc.cluster.local/0"))).await;
    }
}

#[tokio::test]
async fn a_url_for_jdbc_is_written_as_the_client_needs_it() {
    let text = generated(application("jdbc:postgresql://db:5432/app?user=app&password=${secret:db/password}")).await;
    assert!(text.contains(r#"url = "postgresql://app:${secret:db/password}@db:5432/app?"#), "{text}");
}

#[tokio::test]
async fn nothing_but_its_key_names_the_fault_so_a_change_leaves_the_file_true() {
    let drill = catalogue::parse(&generated(application("redis://db")).await).expect("a drill");
    assert_eq!([drill.title, drill.story], [""; 2]);
}

#[tokio::test]
async fn a_whole_url_in_a_secret_needs_a_known_client() {
    let with_client = |name: &str, url: &str| Application { client: Some(name.to_owned()), ..application(url) };
    assert!(refusal(application("${secret:db/uri}")).await.contains("--client"));
    assert!(refusal(with_client("oracle", "${secret:db/uri}")).await.contains("accepted: postgresql"));
    assert!(refusal(with_client("mysql", "redis://db")).await.contains("mysql://"));
}

#[tokio::test]
async fn an_unusable_url_is_refused_with_the_reason() {
    for (url, reason) in [
        ("oracle://db", "postgresql, postgres, mysql"),
        ("mysql://app:sesame@db/app", "${secret:NAME/KEY}"),
        ("jdbc:mysql://db/app?user=app&password=sesame", "${secret:NAME/KEY}"),
        ("redis://db?wiat=1", "accepted: wait,"),
        ("mysql://db", "DATABASE"),
        ("redis://localhost", "not a Service"),
    ] {
        assert!(refusal(application(url)).await.contains(reason), "{url}");
    }
}

#[tokio::test]
async fn a_path_that_is_no_chart_is_refused_with_the_remedy() {
    let (_directory, root) = tree(&[("db/Chart.yaml", "name: db")]);
    for (path, remedy) in [(root.clone(), "charts below it"), (root.join("typo"), "oci://")] {
        let text = refusal(Application { install: vec![chart(&path)], ..application("redis://db") }).await;
        assert!(text.contains(remedy), "{text}");
    }
}

#[tokio::test]
async fn a_missing_image_archive_is_refused() {
    assert!(refusal(Application { images: vec!["db.tar".to_owned()], ..application("redis://db") }).await.contains("db.tar"));
}

#[tokio::test]
async fn nothing_is_written_beside_an_existing_client() {
    let (_directory, root) = tree(&[("db-client.py", "mine")]);
    let error = create(&root.join("db.toml"), Some(&application("redis://db"))).await.expect_err("refused");
    assert!(error.message.contains("db-client.py"));
    assert_eq!(std::fs::read_dir(&root).expect("a directory").count(), 1);
    assert_eq!(std::fs::read_to_string(root.join("db-client.py")).expect("kept"), "mine");
}

#[test]
fn the_example_has_no_title_that_a_change_of_its_fault_would_make_untrue() {
    assert_eq!(catalogue::parse(TEMPLATE).expect("a drill").title, "");
}

#[tokio::test]
async fn the_url_of_a_manifest_is_refused_with_the_remedy() {
    for (manifest, reason) in [("https://example.org/db.yaml", "download the file"), ("missing.yaml", "No such file")] {
        let install = vec![InstallOption::Manifest(manifest.into())];
        assert!(refusal(Application { install, ..application("redis://db") }).await.contains(reason), "{manifest}");
    }
}

#[tokio::test]
async fn the_named_client_must_know_the_parameters_after_a_whole_url() {
    let for_redis = |url: &str| Application { client: Some("redis".to_owned()), ..application(url) };
    assert!(refusal(for_redis("${secret:db/uri}?wiat=1")).await.contains("accepted: wait,"));
    generated(for_redis("${secret:db/uri}?wait=1")).await;
}

#[tokio::test]
async fn a_comment_names_the_options_of_jdbc_that_were_left_out() {
    assert!(generated(application("jdbc:mysql://db/app?serverTimezone=UTC")).await.contains("left out: serverTimezone"));
    assert!(!generated(application("jdbc:mysql://db/app?useSSL=true")).await.contains("left out"));
}

#[tokio::test]
async fn a_further_manifest_leaves_the_application_in_the_namespace_of_its_chart() {
    let (_directory, root) = tree(&[("db/Chart.yaml", ""), ("extra.yaml", "")]);
    let install = vec![
        chart(&root.join("db")),
        InstallOption::Namespace("shop".to_owned()),
        InstallOption::Manifest(root.join("extra.yaml")),
    ];
    let drill = catalogue::parse(&generated(Application { install, ..application("redis://db") }).await).expect("a drill");
    assert_eq!(drill.namespaces(), ["shop"]);
}

#[tokio::test]
async fn the_secret_of_a_whole_url_may_name_the_namespace() {
    for (secret, namespace, written) in
        [("db.shop", "shop", "db"), ("db", "default", "db"), ("app.db.login", "default", "app.db.login")]
    {
        let application = Application { client: Some("redis".to_owned()), ..application(&format!("${{secret:{secret}/uri}}")) };
        let drill = catalogue::parse(&generated(application).await).expect("a drill");
        assert_eq!(drill.namespaces(), [namespace]);
        assert_eq!(drill.client_url(), Some(format!("${{secret:{written}/uri}}").as_str()));
    }
}
