use super::*;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::{Accel, Content, Plan, Usage, samples};
use ktcw_model::spec::NodeName;
use ktcw_state::crash;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;

fn now() -> Timestamp {
    // The real time, because `openssl verify` checks the dates.
    Timestamp::now()
}
fn dir() -> tempfile::TempDir {
    let private = fs::Permissions::from_mode(0o700);
    tempfile::Builder::new().permissions(private).tempdir().expect("a directory")
}
fn planned(etcd: u64, workers: u64) -> Plan {
    samples::plan("ktcw", etcd, workers, Accel::Tcg)
}
fn ensure(dir: &Path, plan: &Plan) -> Result<(Keyring, Ensured), PkiError> {
    Keyring::ensure(dir, &plan.certs, &plan.kubeconfigs, now(), Lifetimes::default())
}
/// All files with their content and modification time.
fn files_in(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, i64)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("listed") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            found.extend(files_in(&path));
        } else {
            let seen = fs::metadata(&path).expect("there");
            found.insert(path.clone(), (fs::read(&path).expect("read"), seen.mtime_nsec()));
        }
    }
    found
}
fn key_id(id: &str) -> PkiItem {
    PkiItem::Key { id: id.to_owned() }
}

#[test]
fn all_planned_items_are_created_valid_and_with_private_permissions() {
    let dir = dir();
    let plan = planned(3, 2);
    let (keyring, done) = ensure(dir.path(), &plan).expect("made");
    // A key and a certificate for each CA and leaf, plus service-account key, encryption configuration and the host's kubeconfig.
    assert_eq!((done.made.len(), done.kept), (2 * (3 + plan.certs.len()) + 3, 0));
    assert_eq!(keyring.check(&plan.certs, now()), []);
    for file in plan.nodes.iter().flat_map(|node| &node.files) {
        if let Content::Pki { item } = &file.content {
            let secret = keyring.item(item).unwrap_or_else(|| panic!("{item} for {}", file.path));
            assert!(!secret.is_empty());
            assert!(!item.is_secret() || file.mode & 0o077 == 0, "{} is {:o}", file.path, file.mode);
        }
    }
    for (path, (bytes, _)) in files_in(dir.path()) {
        let secret = String::from_utf8(bytes).expect("text");
        let secret = secret.contains("PRIVATE KEY") || secret.contains("client-key-data") || secret.contains("secretbox");
        let mode = fs::metadata(&path).expect("there").mode() & 0o777;
        assert_eq!(mode, if secret { 0o600 } else { 0o644 }, "{}", path.display());
        assert_eq!(
            secret,
            !path.to_string_lossy().ends_with(".pem") || path.to_string_lossy().ends_with("-key.pem"),
            "{}",
            path.display()
        );
    }
    let serials: std::collections::BTreeSet<_> = keyring.list(&plan.certs, now()).into_iter().map(|row| row.serial).collect();
    assert_eq!(serials.len(), 3 + plan.certs.len(), "serial numbers are unique");
    let printed = format!("{keyring:?}");
    assert!(!printed.contains("BEGIN"), "Debug output contains no keys");
}

#[test]
fn a_second_run_changes_nothing_and_a_new_worker_only_adds_files() {
    let dir = dir();
    let plan = planned(1, 1);
    let (first, made) = ensure(dir.path(), &plan).expect("made");
    let before = files_in(dir.path());
    let (second, done) = ensure(dir.path(), &plan).expect("kept");
    assert_eq!((done.made, done.kept), (Vec::new(), made.made.len()));
    assert_eq!(files_in(dir.path()), before, "no file was written");
    assert_eq!(first.items, second.items);
    assert_eq!(Keyring::load(dir.path(), &plan.certs, &plan.kubeconfigs).expect("loaded").items, second.items);

    let more = planned(1, 2);
    let (_, done) = ensure(dir.path(), &more).expect("added");
    assert!(!done.made.is_empty() && done.made.iter().all(|what| what.contains("@worker-1")), "{:?}", done.made);
    let after = files_in(dir.path());
    assert!(before.iter().all(|(path, content)| after.get(path) == Some(content)), "existing files are unchanged");
    ensure(dir.path(), &plan).expect("files of a removed worker are ignored");
}

/// Reads the certificates with another library than the one that creates them.
#[test]
fn certificates_match_the_plan() {
    use x509_parser::prelude::{FromDer, X509Certificate};
    let dir = dir();
    let plan = planned(1, 1);
    let at = now();
    let (keyring, _) = ensure(dir.path(), &plan).expect("made");
    for cert in &plan.certs {
        let pem = keyring.identity(&cert.id).expect("made").cert;
        let block = x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("PEM").1;
        let (_, parsed) = X509Certificate::from_der(&block.contents).expect("DER");
        let seconds = parsed.validity().not_after.timestamp() - parsed.validity().not_before.timestamp();
        assert_eq!(seconds, 365 * 86400 + 600, "{}", cert.id);
        assert!((parsed.validity().not_before.timestamp() - (at.as_second() - 600)).abs() < 60);
        assert_eq!(parsed.issuer().to_string(), format!("CN={}", cert.ca));
        assert_eq!(parsed.subject().iter_common_name().next().expect("a CN").as_str().expect("text"), cert.common_name);
        let constraints = parsed.basic_constraints().expect("readable").expect("there");
        assert!(!constraints.value.ca && constraints.critical);
        let usage = parsed.key_usage().expect("readable").expect("there");
        assert!(usage.critical && usage.value.digital_signature() && !usage.value.key_cert_sign());
        let extended = parsed.extended_key_usage().expect("readable").expect("there").value;
        assert_eq!(extended.server_auth, cert.usages.contains(&Usage::Server));
        assert_eq!(extended.client_auth, cert.usages.contains(&Usage::Client));
        let names = parsed.subject_alternative_name().expect("readable").map_or(0, |san| san.value.general_names.len());
        assert_eq!(names, cert.dns_names.len() + cert.ips.len(), "{}", cert.id);
        let authority = parsed.iter_extensions().any(|extension| {
            matches!(extension.parsed_extension(), x509_parser::prelude::ParsedExtension::AuthorityKeyIdentifier(id) if id.key_identifier.is_some())
        });
        assert!(authority, "{} has an authority key identifier", cert.id);
        assert!(parsed.raw_serial().len() == 16 && parsed.raw_serial()[0] & 0x80 == 0);
    }
}

#[test]
fn openssl_accepts_each_certificate_only_for_its_planned_usages() {
    let dir = dir();
    let plan = planned(1, 1);
    let (keyring, _) = ensure(dir.path(), &plan).expect("made");
    let openssl = |args: &[&str]| Command::new("openssl").args(args).output().expect("it ran").status.success();
    let path = |item| keyring.path(&item).expect("a file").display().to_string();
    for cert in &plan.certs {
        let ca = path(PkiItem::CaCert { ca: cert.ca });
        let leaf = path(PkiItem::Cert { id: cert.id.clone() });
        for (purpose, usage) in [("sslserver", Usage::Server), ("sslclient", Usage::Client)] {
            let verified = openssl(&["verify", "-x509_strict", "-CAfile", &ca, "-purpose", purpose, &leaf]);
            assert_eq!(verified, cert.usages.contains(&usage), "{} as {purpose}", cert.id);
        }
        let wrong = Ca::ALL.into_iter().find(|ca| *ca != cert.ca).expect("another");
        assert!(!openssl(&["verify", "-CAfile", &path(PkiItem::CaCert { ca: wrong }), &leaf]), "{} with another CA", cert.id);
        assert!(openssl(&["pkey", "-check", "-noout", "-in", &path(key_id(&cert.id))]), "{}", cert.id);
    }
}

#[test]
fn mismatches_are_reported_and_no_file_is_changed() {
    let dir = dir();
    let plan = planned(1, 1);
    let (keyring, _) = ensure(dir.path(), &plan).expect("made");
    let path = |id: &str| keyring.path(&PkiItem::Cert { id: id.to_owned() }).expect("a file");
    // With other addresses in the plan, all server certificates are mismatches.
    let mut moved = planned(1, 1);
    for cert in &mut moved.certs {
        cert.ips.iter_mut().filter(|ip| **ip != Ipv4Addr::LOCALHOST).for_each(|ip| *ip = Ipv4Addr::new(10, 1, 2, 3));
    }
    fs::remove_file(path("kube-proxy@worker-0")).expect("removed");
    let before = files_in(dir.path());
    let error = ensure(dir.path(), &moved).expect_err("does not match");
    let PkiError::Mismatch(mismatches) = &error else { panic!("{error}") };
    let names: Vec<_> = mismatches.iter().map(|mismatch| mismatch.finding.cert.as_str()).collect();
    assert_eq!(
        names,
        ["etcd-server@controller-0", "etcd-peer@controller-0", "kube-apiserver@controller-0", "kubelet-server@worker-0"]
    );
    let lacks_address = |problem: &CertificateProblem| matches!(problem, CertificateProblem::Names { missing, .. } if missing.iter().any(|name| name == "10.1.2.3"));
    assert!(lacks_address(&mismatches[1].finding.problem), "{error}");
    let message = error.to_string();
    assert!(message.contains(&path("etcd-peer@controller-0").display().to_string()) && message.contains("10.1.2.3"), "{message}");
    assert_eq!(files_in(dir.path()), before, "the missing certificate was not created either");
    insta::assert_snapshot!(error.hint().expect("a hint"));

    // A certificate file contains the wrong certificate.
    ensure(dir.path(), &plan).expect("completed");
    let a = path("etcd-client@controller-0");
    let b = path("etcd-server@controller-0");
    let text_a = fs::read(&a).expect("read");
    let text_b = fs::read(&b).expect("read");
    files::write_atomic(&a, &text_b, PUBLIC).expect("written");
    let PkiError::Mismatch(mismatches) = ensure(dir.path(), &plan).expect_err("wrong certificate") else { panic!() };
    assert!(mismatches.iter().all(|mismatch| mismatch.path == a));
    assert!(mismatches.iter().any(|mismatch| mismatch.finding.problem == CertificateProblem::KeyMismatch));
    files::write_atomic(&a, &text_a, PUBLIC).expect("written");

    // The CA of another cluster.
    let other = self::dir();
    ensure(other.path(), &plan).expect("made");
    for file in ["ca/etcd-ca.pem", "ca/etcd-ca-key.pem"] {
        fs::copy(other.path().join(file), dir.path().join(file)).expect("copied");
    }
    let PkiError::Mismatch(mismatches) = ensure(dir.path(), &plan).expect_err("another CA") else { panic!() };
    let of_etcd = plan.certs.iter().filter(|cert| cert.ca == Ca::Etcd).count();
    assert_eq!(mismatches.len(), of_etcd);
    assert!(mismatches.iter().all(|mismatch| matches!(mismatch.finding.problem, CertificateProblem::Chain { ca: Ca::Etcd, .. })));
}

#[test]
fn an_expired_certificate_is_an_error_and_a_nearly_expired_one_is_not() {
    let dir = dir();
    let plan = planned(1, 0);
    ensure(dir.path(), &plan).expect("made");
    let at = |days: i64| now().checked_add(SignedDuration::from_hours(24 * days)).expect("a time");
    let again = |at| Keyring::ensure(dir.path(), &plan.certs, &plan.kubeconfigs, at, Lifetimes::default());
    assert_eq!(again(at(360)).expect("a warning only").1.made, [""; 0]);
    let problems = |days: i64| -> Vec<CertificateProblem> {
        match again(at(days)).expect_err("not valid at that time") {
            PkiError::Mismatch(mismatches) => mismatches.into_iter().map(|mismatch| mismatch.finding.problem).collect(),
            other => panic!("{other}"),
        }
    };
    assert!(problems(366).iter().any(|problem| matches!(problem, CertificateProblem::Expired { .. })));
    assert!(
        problems(-1).iter().any(|problem| matches!(problem, CertificateProblem::NotYetValid { .. })),
        "the clock was set back"
    );
}

#[test]
fn a_lost_key_is_an_error_and_not_replaced() {
    let plan = planned(1, 0);
    for (lost, needed_by) in [
        (vec!["ca/etcd-ca-key.pem"], "ca/etcd-ca.pem"),
        (vec!["ca/etcd-ca.pem", "ca/etcd-ca-key.pem"], "etcd-server@controller-0.pem"),
        (vec!["admin-key.pem"], "admin.pem"),
    ] {
        let dir = dir();
        ensure(dir.path(), &plan).expect("made");
        lost.iter().for_each(|file| fs::remove_file(dir.path().join(file)).expect("removed"));
        let before = files_in(dir.path());
        let error = ensure(dir.path(), &plan).expect_err("lost");
        assert!(matches!(&error, PkiError::Lost { needed_by: by, .. } if *by == dir.path().join(needed_by)), "{error}");
        assert!(error.hint().is_some());
        assert_eq!(files_in(dir.path()), before);
    }
    // A CA certificate can be recreated from its key, and leaf certificates stay valid.
    let dir = dir();
    ensure(dir.path(), &plan).expect("made");
    fs::remove_file(dir.path().join("ca/etcd-ca.pem")).expect("removed");
    assert_eq!(ensure(dir.path(), &plan).expect("made").1.made, [PkiItem::CaCert { ca: Ca::Etcd }.to_string()]);
    assert_eq!(ensure(dir.path(), &plan).expect("valid").1.made, [""; 0]);
}

#[test]
fn damaged_files_and_unsafe_permissions_are_reported() {
    let plan = planned(1, 0);
    let mut messages = Vec::new();
    for (file, content) in [
        ("admin-key.pem", "garbage"),
        ("admin.pem", "garbage"),
        ("service-account-key.pem", "garbage"),
        ("encryption-config.yaml", "kind: EncryptionConfiguration\n"),
        ("encryption-config.yaml", "a: ["),
        ("ca/front-proxy-ca-key.pem", "garbage"),
        ("admin.kubeconfig", "- a list"),
    ] {
        let dir = dir();
        ensure(dir.path(), &plan).expect("made");
        files::write_atomic(&dir.path().join(file), content.as_bytes(), SECRET).expect("written");
        let error = ensure(dir.path(), &plan).expect_err(file).to_string();
        assert!(error.contains(file.trim_end_matches(".pem").trim_end_matches("-key")), "{file}: {error}");
        assert!(!error.contains("garbage"), "errors never quote the file");
        messages.push(error.replace(&dir.path().display().to_string(), "[PKI]"));
    }
    insta::assert_snapshot!(messages.join("\n"));
    let dir = dir();
    ensure(dir.path(), &plan).expect("made");
    for (file, bits) in
        [("admin-key.pem", 0o640), ("ca/etcd-ca-key.pem", 0o604), ("encryption-config.yaml", 0o644), ("admin.pem", 0o666)]
    {
        let path = dir.path().join(file);
        let good = fs::metadata(&path).expect("there").mode();
        fs::set_permissions(&path, fs::Permissions::from_mode(bits)).expect("chmod");
        let hint = ensure(dir.path(), &plan).expect_err(file).hint().expect("a hint");
        assert!(hint.contains("chmod") && hint.contains(file), "{hint}");
        fs::set_permissions(&path, fs::Permissions::from_mode(good)).expect("chmod");
    }
}

#[test]
fn invalid_plans_are_rejected_before_any_file_is_created() {
    let good = planned(1, 0);
    let mut messages = Vec::new();
    for id in ["../escape", "admin-key", "service-account"] {
        let dir = dir();
        let mut certs = good.certs.clone();
        certs[0].id = id.to_owned();
        let error = Keyring::ensure(dir.path(), &certs, &[], now(), Lifetimes::default()).expect_err(id);
        assert!(matches!(&error, PkiError::Plan { .. }), "{error}");
        assert!(files_in(dir.path()).is_empty());
        messages.push(error.to_string());
    }
    insta::assert_snapshot!(messages.join("\n"));
    let dir = dir();
    let mut certs = good.certs.clone();
    certs[0].organizations = vec!["a".to_owned(), "b".to_owned()];
    assert!(matches!(Keyring::ensure(dir.path(), &certs, &[], now(), Lifetimes::default()), Err(PkiError::Plan { .. })));
}

#[test]
fn the_service_account_keys_and_encryption_configuration_have_the_expected_format() {
    let dir = dir();
    let (keyring, _) = ensure(dir.path(), &planned(1, 0)).expect("made");
    let text = |item| keyring.item(&item).expect("made").expose().to_owned();
    let private = text(PkiItem::ServiceAccountKey);
    let public = text(PkiItem::ServiceAccountPublicKey);
    assert!(private.starts_with("-----BEGIN PRIVATE KEY-----") && public.starts_with("-----BEGIN PUBLIC KEY-----"), "{public}");
    assert_eq!(make::public_key(&Secret::new(private)).expect("a key"), public);
    let config = text(PkiItem::EncryptionConfig);
    let secret =
        config.lines().find_map(|line| line.trim().strip_prefix("secret: ")).expect("a secret").trim_matches(['"', '\'']);
    assert_eq!(STANDARD.decode(secret).expect("base64").len(), 32);
    let expected = "\
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources:
  - secrets
  providers:
  - secretbox:
      keys:
      - name: key1
        secret: (random)
  - identity: {}
";
    let shown = config.lines().map(|line| if line.contains("secret: ") { "        secret: (random)" } else { line });
    assert_eq!(shown.collect::<Vec<_>>().join("\n") + "\n", expected);
    let other = self::dir();
    assert_ne!(
        ensure(other.path(), &planned(1, 0)).expect("made").0.item(&PkiItem::EncryptionConfig),
        keyring.item(&PkiItem::EncryptionConfig)
    );
}

#[test]
fn the_hosts_kubeconfig_keeps_user_changes_and_gets_renewed_certificates() {
    let dir = dir();
    let plan = planned(1, 0);
    let (mut keyring, _) = ensure(dir.path(), &plan).expect("made");
    let path = keyring.path(&PkiItem::Kubeconfig { id: "admin".to_owned() }).expect("a file");
    assert_eq!(
        keyring.path(&PkiItem::Kubeconfig { id: "node-admin@controller-0".to_owned() }),
        None,
        "kubeconfigs for nodes are not stored on the host"
    );
    let text = fs::read_to_string(&path).expect("read");
    assert!(text.contains("server: https://192.168.77.10:6443") && text.contains("current-context: ktcw"));
    assert_eq!(text, keyring.item(&PkiItem::Kubeconfig { id: "admin".to_owned() }).expect("made").expose());
    let edited = text.replace("    cluster: ktcw\n", "    cluster: ktcw\n    namespace: web\n");
    files::write_atomic(&path, edited.as_bytes(), SECRET).expect("written");
    assert_eq!(ensure(dir.path(), &plan).expect("kept").1.made, [""; 0]);
    assert_eq!(fs::read_to_string(&path).expect("read"), edited);

    let admin: Vec<_> = plan.certs.iter().filter(|cert| cert.id == "admin").cloned().collect();
    let old = keyring.identity("admin").expect("made").cert;
    let key = keyring.identity("admin").expect("made").key;
    keyring.renew(&admin, now(), Duration::from_secs(86400 * 40)).expect("renewed");
    let renewed = keyring.identity("admin").expect("made");
    assert!(renewed.cert != old && renewed.key == key, "a new certificate for the same key");
    let (again, done) = ensure(dir.path(), &plan).expect("fine");
    assert_eq!(done.made, [PkiItem::Kubeconfig { id: "admin".to_owned() }.to_string()]);
    let text = fs::read_to_string(&path).expect("read");
    assert!(text.contains("namespace: web") && text.contains(&STANDARD.encode(&renewed.cert)));
    assert_eq!(again.identity("admin"), Some(renewed));
}

#[test]
fn an_issued_certificate_has_the_requested_lifetime_and_is_not_stored() {
    let dir = dir();
    let plan = planned(1, 0);
    let (keyring, _) = ensure(dir.path(), &plan).expect("made");
    let before = files_in(dir.path());
    let server = plan.certs.iter().find(|cert| cert.id == "kube-apiserver@controller-0").expect("planned");
    let issued = keyring.issue(server, now(), Duration::from_secs(180)).expect("issued");
    let findings = check::check_leaf(&issued.cert, keyring.ca_pem(Ca::Kubernetes).expect("made"), server, now());
    assert!(
        matches!(&findings[..], [Finding { problem: CertificateProblem::ExpiresSoon { days_left: 0, .. }, .. }]),
        "{findings:?}"
    );
    assert!(
        keyring.check_cert(server, &issued.cert, now()).iter().any(|finding| finding.problem == CertificateProblem::KeyMismatch),
        "it has a new key"
    );
    let later = now().checked_add(SignedDuration::from_secs(200)).expect("a time");
    assert!(
        keyring
            .check_cert(server, &issued.cert, later)
            .iter()
            .any(|finding| matches!(finding.problem, CertificateProblem::Expired { .. }))
    );
    assert_eq!(files_in(dir.path()), before);
}

#[test]
fn an_empty_directory_loads_and_everything_is_reported_missing() {
    let dir = dir();
    let plan = planned(1, 0);
    let keyring = Keyring::load(dir.path(), &plan.certs, &plan.kubeconfigs).expect("loaded");
    let findings = keyring.check(&plan.certs, now());
    assert_eq!(findings.len(), 3 + 2 * plan.certs.len());
    assert!(findings.iter().all(|finding| finding.problem == CertificateProblem::Missing));
    assert!(keyring.list(&plan.certs, now()).is_empty() && keyring.identity("admin").is_none());
    assert_eq!(findings[0].cert, "etcd-ca");
    let node = plan.certs.iter().find(|cert| cert.node == Some(NodeName::controller(0))).expect("planned");
    assert!(matches!(&keyring.check_cert(node, "", now())[..], [Finding { problem: CertificateProblem::Unreadable { .. }, .. }]));
}

/// Kills the process before and after each file is written.
#[test]
fn the_next_run_completes_an_interrupted_one() {
    let child = "keyring::tests::child_ensures";
    let uninterrupted = dir();
    let count = dir();
    let counted = count.path().join("count");
    assert!(!crash::aborts(child, &[("KTCW_TEST_DIR", &uninterrupted.path()), ("KTCW_FAIL_COUNT", &counted)]));
    let names = fs::read_to_string(&counted).expect("counted");
    let names: Vec<_> = names.lines().collect();
    let at = |name: &str| names.iter().position(|found| *found == format!("file:{name}")).unwrap_or_else(|| panic!("{name}"));
    assert!(at("admin-key.pem/renamed") < at("admin.pem/written"), "the key is written first");
    let plan = small();
    // Two failpoints for each file: keys and certificates of three CAs and two leaves, and three other files.
    assert_eq!(names.len(), 2 * (2 * 5 + 3), "{names:?}");
    for number in 1..=names.len() {
        let dir = dir();
        let point = format!("file:{number}");
        assert!(crash::aborts(child, &[("KTCW_TEST_DIR", &dir.path()), ("KTCW_FAIL_AT", &point)]), "{point}");
        files::sweep(dir.path()).and_then(|_| files::sweep(&dir.path().join("ca"))).expect("swept");
        let before = files_in(dir.path());
        let (keyring, _) = ensure(dir.path(), &plan).unwrap_or_else(|error| panic!("{point}: {error}"));
        let after = files_in(dir.path());
        assert!(before.iter().all(|(path, content)| after.get(path) == Some(content)), "{point}: a complete file was replaced");
        assert_eq!(keyring.check(&plan.certs, now()), [], "{point}");
        assert_eq!(after.len(), names.len() / 2, "{point}: no partial files are left");
    }
}

#[test]
#[ignore = "run as a child process by the test above"]
fn child_ensures() {
    let dir = PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"));
    ensure(&dir, &small()).expect("made");
}

/// A plan with few files, but at least one of each kind.
fn small() -> Plan {
    let mut plan = planned(1, 0);
    plan.certs.retain(|cert| cert.id == "admin" || cert.id == "etcd-server@controller-0");
    plan.kubeconfigs.retain(|kubeconfig| kubeconfig.cert == "admin");
    plan
}

#[test]
fn an_expired_ca_signs_nothing() {
    let dir = dir();
    let plan = planned(1, 0);
    let (keyring, _) = ensure(dir.path(), &plan).expect("made");
    let end = now() + Lifetimes::default().ca;
    let hour = Duration::from_secs(3600);
    assert!(keyring.issue(&plan.certs[0], end - hour, hour).is_ok());
    assert!(matches!(keyring.issue(&plan.certs[0], end, hour), Err(PkiError::Make { .. })));
}

#[test]
fn an_adopted_encryption_configuration_replaces_ours_and_every_version_is_kept() {
    let dir = dir();
    let plan = planned(1, 0);
    let (mut keyring, _) = ensure(dir.path(), &plan).expect("made");
    let first = keyring.item(&PkiItem::EncryptionConfig).expect("made").clone();
    let [second, third] = [2, 3].map(|byte| encryption::render(&[byte; 32]));
    keyring.adopt_encryption(second.clone()).expect("adopted");
    keyring.adopt_encryption(third.clone()).expect("adopted");
    let (keyring, _) = ensure(dir.path(), &plan).expect("loaded");
    assert_eq!(keyring.item(&PkiItem::EncryptionConfig), Some(&third));
    for version in [first, second, third] {
        let (found, path) = keyring.encryption_version(&sha256_hex(version.expose())).expect("readable").expect("kept");
        assert_eq!((found, fs::metadata(path).expect("there").mode() & 0o777), (version, 0o600));
    }
    assert!(keyring.encryption_version(&sha256_hex("other")).expect("readable").is_none());
}

#[test]
fn each_edit_of_a_certificate_gets_a_copy_of_its_own() {
    let dir = dir();
    let plan = planned(1, 0);
    ensure(dir.path(), &plan).expect("made");
    let keep = |now| {
        let kept =
            Keyring::load(dir.path(), &plan.certs, &[]).expect("loaded").keep_edited_certs(&plan.certs, now).expect("kept");
        kept.into_iter().map(|(_, copy)| copy).collect::<Vec<_>>()
    };
    assert!(keep(now() + Lifetimes::default().leaf * 2).is_empty(), "an expired certificate is no edit");
    for (text, name) in [("first", "admin.pem.edited"), ("first", "admin.pem.edited"), ("second", "admin.pem.edited.2")] {
        files::write_atomic(&dir.path().join("admin.pem"), text.as_bytes(), 0o640).expect("written");
        let copy = dir.path().join(name);
        assert_eq!(keep(now()), std::slice::from_ref(&copy));
        assert_eq!(
            (fs::read_to_string(&copy).expect("read").as_str(), fs::metadata(&copy).expect("there").mode() & 0o777),
            (text, 0o640)
        );
    }
}

#[test]
fn a_certificate_with_a_longer_life_and_another_server_in_the_kubeconfig_are_edits() {
    let dir = dir();
    let plan = planned(1, 0);
    let (mut keyring, _) = ensure(dir.path(), &plan).expect("made");
    let kept = |keyring: &Keyring| {
        [keyring.keep_edited_certs(&plan.certs, now()), keyring.keep_edited_kubeconfigs(&plan.kubeconfigs)]
            .map(|all| all.expect("kept").len())
    };
    keyring.renew(&plan.certs, now(), Lifetimes::default().leaf).expect("renewed");
    assert_eq!(kept(&Keyring::load(dir.path(), &plan.certs, &plan.kubeconfigs).expect("loaded")), [0, 0]);
    keyring.renew(&plan.certs[..1], now(), Lifetimes::default().leaf * 2).expect("renewed");
    let path = dir.path().join("admin.kubeconfig");
    let edited = fs::read_to_string(&path).expect("read").replace(":6443", ":8443");
    files::write_atomic(&path, edited.as_bytes(), SECRET).expect("written");
    assert_eq!(kept(&keyring), [1, 1]);
    assert_eq!(files::read_secret(&dir.path().join("admin.kubeconfig.edited")).expect("private").expose(), edited);
}
