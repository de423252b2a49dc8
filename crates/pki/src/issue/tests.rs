use super::*;
use crate::check::{CertificateProblem, Finding, check_leaf};
use jiff::SignedDuration;
use ktcw_model::plan::{Accel, CertPlan, Usage, samples};
use rcgen::{
    BasicConstraints as RequestedConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, SanType,
};
use std::process::Command;
use tempfile::TempDir;
use x509_parser::prelude::{FromDer, X509Certificate};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A cluster's keys, created at the real time because `openssl verify` checks the dates.
struct Keys {
    dir: TempDir,
    keyring: Keyring,
    now: Timestamp,
}

fn keys(lifetimes: Lifetimes) -> Keys {
    let dir = tempfile::tempdir().expect("a directory");
    let now = Timestamp::from_second(Timestamp::now().as_second()).expect("a time");
    let plan = samples::plan("lab", 1, 0, Accel::Tcg);
    let (keyring, _) = Keyring::ensure(&dir.path().join("pki"), &plan.certs, &plan.kubeconfigs, now, lifetimes).expect("keys");
    Keys { dir, keyring, now }
}

impl Keys {
    fn ca(&self) -> &str {
        self.keyring.ca_pem(Ca::Kubernetes).expect("a CA")
    }

    fn issue(&self, signer: Signer, pem: &str, usages: &[&str]) -> Result<Issued, SigningRefusal> {
        let usages: Vec<String> = usages.iter().map(|usage| (*usage).to_owned()).collect();
        let request = SigningRequest { signer, pem, usages: &usages, lifetime: None };
        self.keyring.issue_requested(&request, self.now).map_err(|error| match error {
            RequestError::Refused(refusal) => refusal,
            RequestError::Pki(error) => panic!("{error}"),
        })
    }

    fn client(&self, pem: &str) -> Result<Issued, SigningRefusal> {
        self.issue(Signer::ApiserverClient, pem, &["digital signature", "client auth"])
    }

    /// Checks a client certificate like a planned one, including its chain and dates.
    fn findings(&self, cert: &str, common_name: &str, organizations: &[&str]) -> Vec<CertificateProblem> {
        let plan = CertPlan {
            id: "user".to_owned(),
            ca: Ca::Kubernetes,
            common_name: common_name.to_owned(),
            organizations: organizations.iter().map(|name| (*name).to_owned()).collect(),
            usages: vec![Usage::Client],
            dns_names: Vec::new(),
            ips: Vec::new(),
            node: None,
            at: None,
        };
        check_leaf(cert, self.ca(), &plan, self.now).into_iter().map(|Finding { problem, .. }| problem).collect()
    }
}

fn request(common_name: &str, organization: Option<&str>, change: impl FnOnce(&mut CertificateParams)) -> String {
    request_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"), common_name, organization, change)
}

fn request_by(key: &KeyPair, name: &str, organization: Option<&str>, change: impl FnOnce(&mut CertificateParams)) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    organization.into_iter().for_each(|name| params.distinguished_name.push(DnType::OrganizationName, name));
    params.distinguished_name.push(DnType::CommonName, name);
    change(&mut params);
    params.serialize_request(key).expect("a request").pem().expect("PEM")
}

fn der(pem: &str) -> Vec<u8> {
    x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("PEM").1.contents
}

fn name(text: &str) -> SanType {
    SanType::DnsName(text.try_into().expect("ASCII"))
}

#[test]
fn a_request_becomes_a_client_certificate_for_its_key() {
    let keys = keys(Lifetimes::default());
    for (algorithm, expected) in [
        (&PKCS_ECDSA_P256_SHA256, vec![]),
        (&PKCS_ECDSA_P384_SHA384, vec![CertificateProblem::KeyType]),
        (&PKCS_ED25519, vec![CertificateProblem::KeyType]),
    ] {
        let key = KeyPair::generate_for(algorithm).expect("a key");
        let issued = keys.client(&request_by(&key, "me", Some("dev"), |_| {})).expect("issued");
        // The check expects P-256 keys, as planned certificates have.
        assert_eq!(keys.findings(&issued.cert, "me", &["dev"]), expected, "{algorithm:?}");
        assert!(check::carries_key(&issued.cert, &rcgen::PublicKeyData::subject_public_key_info(&key)), "{algorithm:?}");
        assert_eq!(issued.not_after, keys.now.checked_add(365 * DAY).expect("a time"));
    }
}

/// `openssl` signs P-384 requests with SHA-256, which `rcgen` never does.
#[test]
fn requests_from_openssl_are_accepted_and_openssl_verifies_the_certificates() {
    let keys = keys(Lifetimes::default());
    let at = |name: &str| keys.dir.path().join(name).display().to_string();
    let openssl = |args: &[&str]| Command::new("openssl").args(args).output().expect("it ran");
    let key = at("key.pem");
    let csr = at("csr.pem");
    let cert = at("cert.pem");
    let ca = at("ca.pem");
    std::fs::write(&ca, keys.ca()).expect("written");
    for kind in [&["rsa:2048"][..], &["ec", "-pkeyopt", "ec_paramgen_curve:P-384"], &["ed25519"]] {
        let new = ["req", "-new", "-nodes", "-keyout", &key, "-out", &csr, "-subj", "/CN=me/O=app1/O=app2", "-newkey"];
        let made = openssl(&[&new[..], kind].concat());
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let pem = std::fs::read_to_string(&csr).expect("read");
        let issued = keys.issue(Signer::ApiserverClient, &pem, &["client auth"]).expect("issued");
        assert_eq!(issued.subject, "O=app2,O=app1,CN=me");
        std::fs::write(&cert, &issued.cert).expect("written");
        for (purpose, expected) in [("sslclient", true), ("sslserver", false)] {
            let verified = openssl(&["verify", "-x509_strict", "-CAfile", &ca, "-purpose", purpose, &cert]);
            assert_eq!(verified.status.success(), expected, "{kind:?} {purpose}: {}", String::from_utf8_lossy(&verified.stderr));
        }
        let requested = openssl(&["pkey", "-in", &key, "-pubout"]);
        let certified = openssl(&["x509", "-in", &cert, "-noout", "-pubkey"]);
        assert!(
            requested.status.success() && requested.stdout == certified.stdout,
            "{kind:?}: the certificate is for another key"
        );
    }
    let weak = openssl(&[
        "req",
        "-new",
        "-nodes",
        "-keyout",
        &key,
        "-out",
        &csr,
        "-subj",
        "/CN=me",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-521",
    ]);
    assert!(weak.status.success());
    assert_eq!(keys.client(&std::fs::read_to_string(&csr).expect("read")), Err(SigningRefusal::UnsupportedKey));
}

#[test]
fn a_request_not_signed_with_its_own_key_is_rejected() {
    let keys = keys(Lifetimes::default());
    let good = request("me-myself", None, |_| {});
    assert!(keys.client(&good).is_ok());
    let mut changed = der(&good);
    let at = changed.windows(9).position(|bytes| bytes == b"me-myself").expect("the name is text");
    changed[at..at + 9].copy_from_slice(b"not-me-at");
    let changed = request_pem(&changed);
    assert_eq!(keys.client(&changed), Err(SigningRefusal::WrongSignature));
    assert_eq!(keys.client(""), Err(SigningRefusal::NotPem));
    assert_eq!(keys.client(keys.ca()), Err(SigningRefusal::OtherPemBlock("CERTIFICATE".to_owned())));
    assert!(matches!(keys.client(&request_pem(&[1, 2, 3])), Err(SigningRefusal::NotPkcs10(_))));
}

fn request_pem(der: &[u8]) -> String {
    use base64::Engine as _;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN CERTIFICATE REQUEST-----\n{text}\n-----END CERTIFICATE REQUEST-----\n")
}

/// One row for each rule of the four signers.
#[test]
fn each_signer_follows_the_rules_of_kubernetes() {
    let keys = keys(Lifetimes::default());
    let client = Signer::ApiserverClient;
    let kubelet = Signer::KubeletClient;
    let serving = Signer::KubeletServing;
    let as_client = ["digital signature", "client auth"];
    let as_server = ["digital signature", "key encipherment", "server auth"];
    let node = "system:node:worker-0";
    let nodes = Some("system:nodes");
    let plain = |name: &str, organization| request(name, organization, |_| {});
    let with = |names: Vec<SanType>| request(node, nodes, |params| params.subject_alt_names = names);
    let email = SanType::Rfc822Name("a@b".try_into().expect("ASCII"));
    let uri = SanType::URI("x://y".try_into().expect("ASCII"));

    for (signer, pem, usages) in [
        (client, plain("me", None), &["client auth"][..]),
        (client, plain("me", Some("dev")), &["client auth", "digital signature", "key encipherment"]),
        (kubelet, plain(node, nodes), &as_client),
        (serving, with(vec![name("worker-0")]), &as_server),
        (serving, with(vec![SanType::IpAddress([10, 0, 0, 1].into())]), &["server auth", "digital signature"]),
        (Signer::LegacyUnknown, plain("me", Some("system:masters")), &["code signing", "server auth"]),
    ] {
        assert!(keys.issue(signer, &pem, usages).is_ok(), "{signer:?} {usages:?}");
    }
    for (signer, pem, usages, refusal) in [
        (client, plain("me", Some("system:masters")), &as_client[..], SigningRefusal::MastersGroup),
        (client, plain("me", None), &["client auth", "server auth"], SigningRefusal::ForbiddenUsage("server auth".to_owned())),
        (client, plain("me", None), &["digital signature"], SigningRefusal::NoClientAuth),
        (kubelet, plain(node, None), &as_client, SigningRefusal::KubeletOrganization),
        (kubelet, plain("worker-0", nodes), &as_client, SigningRefusal::KubeletName),
        (kubelet, plain(node, nodes), &as_server, SigningRefusal::KubeletUsages { purpose: "client auth" }),
        (kubelet, plain(node, nodes), &["client auth"], SigningRefusal::KubeletUsages { purpose: "client auth" }),
        (kubelet, with(vec![name("worker-0")]), &as_client, SigningRefusal::ClientWithNames),
        (serving, plain(node, nodes), &as_server, SigningRefusal::ServerWithoutNames),
        (serving, with(vec![name("worker-0"), email]), &as_server, SigningRefusal::ServerWithOtherNames),
        (serving, with(vec![name("worker-0"), uri]), &as_server, SigningRefusal::ServerWithOtherNames),
        (serving, with(vec![name("worker-0")]), &as_client, SigningRefusal::KubeletUsages { purpose: "server auth" }),
        (Signer::LegacyUnknown, plain("me", None), &["flying"], SigningRefusal::UnknownUsage("flying".to_owned())),
    ] {
        assert_eq!(keys.issue(signer, &pem, usages), Err(refusal), "{signer:?} {usages:?}");
    }
    assert_eq!(Signer::from_name("example.com/mine"), None, "custom signers have their own rules");
}

/// A request may contain more extensions than its usages allow.
#[test]
fn alternative_names_are_copied_and_other_requested_extensions_are_ignored() {
    let keys = keys(Lifetimes::default());
    let pem = request("system:node:worker-0", Some("system:nodes"), |params| {
        params.subject_alt_names = vec![name("worker-0"), SanType::IpAddress([10, 0, 0, 1].into())];
        params.is_ca = IsCa::Ca(RequestedConstraints::Unconstrained);
        params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    });
    let issued = keys.issue(Signer::KubeletServing, &pem, &["digital signature", "server auth"]).expect("issued");
    let der = der(&issued.cert);
    let (_, cert) = X509Certificate::from_der(&der).expect("DER");
    let names = &cert.subject_alternative_name().expect("readable").expect("there").value.general_names;
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    assert_eq!(names, ["DNSName(worker-0)", "IPAddress(0a:00:00:01)"]);
    let constraints = cert.basic_constraints().expect("readable").expect("there");
    assert!(constraints.critical && !constraints.value.ca);
    let usage = cert.key_usage().expect("readable").expect("there").value;
    assert!(usage.digital_signature() && !usage.key_cert_sign());
    let extended = cert.extended_key_usage().expect("readable").expect("there").value;
    assert!(extended.server_auth && !extended.client_auth);
}

#[test]
fn the_requested_lifetime_is_limited_and_never_exceeds_the_ca() {
    let keys = keys(Lifetimes { ca: 400 * DAY, ..Lifetimes::default() });
    let pem = request("me", None, |_| {});
    let usages = ["client auth".to_owned()];
    let seconds = |lifetime: Option<u64>, now: Timestamp| {
        let lifetime = lifetime.map(Duration::from_secs);
        let request = SigningRequest { signer: Signer::ApiserverClient, pem: &pem, usages: &usages, lifetime };
        let issued = keys.keyring.issue_requested(&request, now).map_err(|error| error.to_string())?;
        let der = der(&issued.cert);
        let (_, cert) = X509Certificate::from_der(&der).expect("DER");
        assert_eq!(cert.validity().not_after.timestamp(), issued.not_after.as_second());
        assert!(cert.validity().not_before.timestamp() < now.as_second(), "valid for nodes whose clocks are behind");
        Ok::<i64, String>(issued.not_after.as_second() - now.as_second())
    };
    let year = 365 * 86_400;
    for (requested, granted) in [(None, year), (Some(3600), 3600), (Some(60), 600), (Some(u64::from(u32::MAX)), year)] {
        assert_eq!(seconds(requested, keys.now), Ok(granted), "{requested:?}");
    }
    let later = |days: i64| keys.now.checked_add(SignedDuration::from_hours(24 * days)).expect("a time");
    assert_eq!(seconds(None, later(390)), Ok(10 * 86_400), "the CA expires in ten days");
    assert!(seconds(None, later(401)).expect_err("the CA has expired").contains(&later(400).to_string()));
}

#[test]
fn a_user_gets_a_key_and_a_certificate_with_all_groups() {
    let keys = keys(Lifetimes::default());
    let groups = ["dev".to_owned(), "ops, night shift".to_owned()];
    for groups in [&groups[..0], &groups] {
        let user = User::new("jane@example.com", groups).expect("a user");
        let (identity, not_after) = keys.keyring.issue_user(&user, keys.now, 90 * DAY).expect("issued");
        let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
        assert_eq!(keys.findings(&identity.cert, "jane@example.com", &groups), []);
        assert!(check::carries_key(&identity.cert, &make::public_key_der(&identity.key).expect("a key")));
        assert_eq!(not_after, keys.now.checked_add(90 * DAY).expect("a time"));
    }
}

#[test]
fn invalid_and_reserved_names_are_rejected() {
    let long = "x".repeat(65);
    let mut messages = Vec::new();
    for name in ["", "  ", "a\nb", "system:admin", long.as_str()] {
        messages.push(User::new(name, &[]).expect_err(name));
        messages.push(User::new("jane", &[name.to_owned()]).expect_err(name));
    }
    insta::assert_snapshot!(messages.join("\n"));
    assert!(User::new(&"x".repeat(64), &["dev".to_owned()]).is_ok());
}
