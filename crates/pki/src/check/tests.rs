use super::*;
use crate::make::{self, Authority, Lifetimes};
use jiff::SignedDuration;
use ktcw_model::secret::Secret;
use proptest::prelude::*;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use std::net::Ipv4Addr;
use std::sync::LazyLock;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn now() -> Timestamp {
    Timestamp::from_second(1_800_000_000).expect("a time")
}
fn later(days: i64) -> Timestamp {
    now().checked_add(SignedDuration::from_hours(24 * days)).expect("a time")
}
fn plan() -> CertPlan {
    CertPlan {
        id: "etcd-server@controller-0".to_owned(),
        ca: Ca::Etcd,
        common_name: "controller-0".to_owned(),
        organizations: vec!["system:nodes".to_owned()],
        usages: vec![Usage::Server, Usage::Client],
        dns_names: vec!["controller-0".to_owned(), "localhost".to_owned()],
        ips: vec![Ipv4Addr::new(192, 168, 77, 11), Ipv4Addr::LOCALHOST],
        node: Some(NodeName::controller(0)),
        at: None,
    }
}

struct TestCert {
    key: Secret,
    cert: String,
}

fn authority(ca: Ca, at: Timestamp) -> TestCert {
    let key = make::key().expect("a key");
    let cert = Authority::certificate(ca, &key, at, Lifetimes::default().ca).expect("a certificate");
    TestCert { key, cert }
}
static ETCD: LazyLock<TestCert> = LazyLock::new(|| authority(Ca::Etcd, now()));

fn sign(by: &TestCert, plan: &CertPlan, lifetime: Duration) -> String {
    let authority = Authority::load(plan.ca, &by.cert, &by.key, not_after(&by.cert).expect("readable")).expect("loads");
    authority.sign(plan, &make::key().expect("a key"), now(), lifetime).expect("signed")
}
fn problems_of(pem: &str, at: Timestamp) -> Vec<CertificateProblem> {
    check_leaf(pem, &ETCD.cert, &plan(), at).into_iter().map(|finding| finding.problem).collect()
}

/// A certificate signed by the etcd CA, with changes that no plan can contain.
fn custom(change: impl FnOnce(&mut CertificateParams)) -> String {
    custom_with_key(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"), change)
}
fn custom_with_key(key: &KeyPair, change: impl FnOnce(&mut CertificateParams)) -> String {
    let time = |at: Timestamp| time::OffsetDateTime::from_unix_timestamp(at.as_second()).expect("a time");
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, "controller-0");
    (params.not_before, params.not_after) = (time(now()), time(later(365)));
    for name in plan().dns_names {
        params.subject_alt_names.push(SanType::DnsName(name.try_into().expect("ASCII")));
    }
    params.subject_alt_names.extend(plan().ips.iter().map(|ip| SanType::IpAddress((*ip).into())));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    change(&mut params);
    let ca_key = KeyPair::from_pem(ETCD.key.expose()).expect("ours");
    let issuer = Issuer::from_ca_cert_pem(&ETCD.cert, ca_key).expect("ours");
    params.signed_by(key, &issuer).expect("signed").pem()
}

#[test]
fn a_certificate_signed_from_its_plan_has_no_problems() {
    assert_eq!(check_leaf(&sign(&ETCD, &plan(), 365 * DAY), &ETCD.cert, &plan(), now()), []);
    assert_eq!(check_ca(&ETCD.cert, Ca::Etcd, now()), []);
    assert_eq!(problems_of(&custom(|_| ()), now()), [], "valid without changes");
    for usages in [vec![Usage::Client], vec![Usage::Server]] {
        let plan = CertPlan { usages, dns_names: Vec::new(), ips: Vec::new(), organizations: Vec::new(), ..plan() };
        assert_eq!(check_leaf(&sign(&ETCD, &plan, DAY * 90), &ETCD.cert, &plan, now()), []);
    }
}

#[test]
fn each_difference_from_the_plan_is_reported_once() {
    let text = |text: &str| text.to_owned();
    let subject = |seen: &str| CertificateProblem::Subject { planned: text("CN=controller-0, O=system:nodes"), seen: text(seen) };
    let names = |missing: &[&str], unplanned: &[&str]| CertificateProblem::Names {
        missing: missing.iter().map(|name| text(name)).collect(),
        unplanned: unplanned.iter().map(|name| text(name)).collect(),
    };
    let named = |usages: &[Usage]| joined(&usages.iter().map(|usage| text(usage_name(*usage))).collect());
    let usages =
        |seen: &[Usage]| CertificateProblem::Usages { planned: named(&[Usage::Client, Usage::Server]), seen: named(seen) };
    let address = |last| Ipv4Addr::new(192, 168, 77, last);
    for (signed, expected) in [
        (CertPlan { common_name: text("controller-1"), ..plan() }, subject("O=system:nodes, CN=controller-1")),
        (CertPlan { organizations: vec![text("system:masters")], ..plan() }, subject("O=system:masters, CN=controller-0")),
        (CertPlan { organizations: Vec::new(), ..plan() }, subject("CN=controller-0")),
        (CertPlan { dns_names: vec![text("localhost")], ..plan() }, names(&["controller-0"], &[])),
        (CertPlan { ips: vec![Ipv4Addr::LOCALHOST, address(12)], ..plan() }, names(&["192.168.77.11"], &["192.168.77.12"])),
        (CertPlan { ips: [plan().ips, vec![address(10)]].concat(), ..plan() }, names(&[], &["192.168.77.10"])),
        (CertPlan { usages: vec![Usage::Server], ..plan() }, usages(&[Usage::Server])),
        (CertPlan { usages: vec![Usage::Client], ..plan() }, usages(&[Usage::Client])),
        (CertPlan { usages: Vec::new(), ..plan() }, usages(&[])),
    ] {
        assert_eq!(problems_of(&sign(&ETCD, &signed, 365 * DAY), now()), [expected]);
    }
    let two = CertPlan { common_name: text("x"), usages: vec![Usage::Client], ..plan() };
    assert_eq!(problems_of(&sign(&ETCD, &two, 365 * DAY), now()).len(), 2, "all problems are reported");
}

#[test]
fn properties_that_no_plan_can_contain_are_reported() {
    let more = |usage: ExtendedKeyUsagePurpose| custom(|params| params.extended_key_usages.push(usage));
    let messages = [ExtendedKeyUsagePurpose::CodeSigning, ExtendedKeyUsagePurpose::Any].map(|usage| {
        let problems = problems_of(&more(usage), now());
        assert!(matches!(&problems[..], [CertificateProblem::Usages { .. }]), "{problems:?}");
        problems[0].to_string()
    });
    insta::assert_snapshot!(messages.join("\n"));
    assert_eq!(
        problems_of(&custom(|params| params.key_usages = vec![KeyUsagePurpose::KeyAgreement]), now()),
        [CertificateProblem::KeyUsage]
    );
    let authority = problems_of(&custom(|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)), now());
    assert!(authority.contains(&CertificateProblem::Authority), "{authority:?}");
    let signer = problems_of(&custom(|params| params.key_usages.push(KeyUsagePurpose::KeyCertSign)), now());
    assert_eq!(signer, [CertificateProblem::Authority]);
    let mail = custom(|params| params.subject_alt_names.push(SanType::Rfc822Name("a@b.c".try_into().expect("ASCII"))));
    assert!(
        matches!(&problems_of(&mail, now())[..], [CertificateProblem::Names { missing, unplanned }] if missing.is_empty() && unplanned.len() == 1)
    );
    let country = custom(|params| params.distinguished_name.push(DnType::CountryName, "XX"));
    assert!(matches!(&problems_of(&country, now())[..], [CertificateProblem::Subject { .. }]));
    let p384 = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key");
    assert_eq!(problems_of(&custom_with_key(&p384, |_| ()), now()), [CertificateProblem::KeyType]);
}

#[test]
fn certificates_of_another_ca_or_with_a_changed_signature_are_rejected() {
    let other = authority(Ca::Etcd, now());
    let foreign = sign(&other, &plan(), 365 * DAY);
    assert!(matches!(&problems_of(&foreign, now())[..], [CertificateProblem::Chain { ca: Ca::Etcd, .. }]));
    // The signature is verified even if the certificate has none of the planned usages.
    let useless = sign(&other, &CertPlan { usages: Vec::new(), ..plan() }, 365 * DAY);
    assert!(matches!(&problems_of(&useless, now())[..], [CertificateProblem::Chain { .. }, CertificateProblem::Usages { .. }]));

    let good = sign(&ETCD, &plan(), 365 * DAY);
    let (_, block) = x509_parser::pem::parse_x509_pem(good.as_bytes()).expect("PEM");
    let mut der = block.contents.clone();
    let last = der.len() - 1;
    der[last] ^= 1;
    assert!(matches!(&problems_of(&pem_of(&der), now())[..], [CertificateProblem::Chain { .. }]), "the signature was changed");

    let garbled = check_leaf(&good, "no certificate", &plan(), now());
    assert!(matches!(&garbled[..], [Finding { problem: CertificateProblem::Chain { .. }, .. }]), "{garbled:?}");
    insta::assert_snapshot!(garbled[0].to_string());
    let expired = check_leaf(&good, &ETCD.cert, &plan(), later(3651));
    assert!(matches!(
        &expired[..],
        [Finding { problem: CertificateProblem::Chain { .. }, .. }, Finding { problem: CertificateProblem::Expired { .. }, .. }]
    ));
}

fn pem_of(der: &[u8]) -> String {
    use base64::Engine;
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", base64::engine::general_purpose::STANDARD.encode(der))
}

#[test]
fn validity_limits_are_exact() {
    let good = sign(&ETCD, &plan(), 365 * DAY);
    let at = |days, seconds| later(days).checked_add(SignedDuration::from_secs(seconds)).expect("a time");
    let from = now().checked_sub(SignedDuration::from_mins(10)).expect("a time");
    let end = later(365);
    assert_eq!(problems_of(&good, from), [], "valid from ten minutes before its creation");
    let early = problems_of(&good, at(0, -601));
    let [CertificateProblem::Chain { ca: Ca::Etcd, reason }, own_dates] = &early[..] else { panic!("{early:?}") };
    assert!(reason.contains(&from.to_string()) && reason.contains(&later(3650).to_string()), "the CA's dates: {reason}");
    assert_eq!(*own_dates, CertificateProblem::NotYetValid { from });
    assert_eq!(problems_of(&good, at(365 - SOON_DAYS, 0)), []);
    assert_eq!(
        problems_of(&good, at(365 - SOON_DAYS, 1)),
        [CertificateProblem::ExpiresSoon { at: end, days_left: SOON_DAYS - 1 }]
    );
    assert_eq!(problems_of(&good, end), [CertificateProblem::ExpiresSoon { at: end, days_left: 0 }]);
    assert_eq!(problems_of(&good, at(365, 1)), [CertificateProblem::Expired { at: end }]);
    assert!(
        CertificateProblem::ExpiresSoon { at: end, days_left: 0 }.is_warning()
            && !CertificateProblem::Expired { at: end }.is_warning()
    );
    // An expired certificate of the wrong CA has two problems.
    let foreign = sign(&authority(Ca::Etcd, now()), &plan(), DAY);
    assert!(matches!(
        &problems_of(&foreign, later(2))[..],
        [CertificateProblem::Chain { .. }, CertificateProblem::Expired { .. }]
    ));
    // Drills use a lifetime of three minutes.
    let short = sign(&ETCD, &plan(), Duration::from_secs(180));
    assert_eq!(problems_of(&short, at(0, 179)), [CertificateProblem::ExpiresSoon { at: at(0, 180), days_left: 0 }]);
    assert_eq!(problems_of(&short, at(0, 181)), [CertificateProblem::Expired { at: at(0, 180) }]);
}

#[test]
fn a_leaf_certificate_does_not_outlive_its_ca() {
    let key = make::key().expect("a key");
    let cert = Authority::certificate(Ca::Etcd, &key, now(), 10 * DAY).expect("a certificate");
    let leaf = sign(&TestCert { key, cert: cert.clone() }, &plan(), 365 * DAY);
    assert_eq!(not_after(&leaf), not_after(&cert));
    assert_eq!(not_after(&leaf), Some(later(10)));
}

#[test]
fn ca_certificates_are_checked() {
    let ca = |pem: &str, of, at| check_ca(pem, of, at).into_iter().map(|finding| finding.problem).collect::<Vec<_>>();
    assert!(matches!(&ca(&ETCD.cert, Ca::Kubernetes, now())[..], [CertificateProblem::Subject { .. }]));
    assert_eq!(ca(&ETCD.cert, Ca::Etcd, later(3651)), [CertificateProblem::Expired { at: later(3650) }]);
    let leaf = custom(|params| {
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "etcd-ca");
    });
    assert_eq!(ca(&leaf, Ca::Etcd, now()), [CertificateProblem::NotAuthority]);
    let without_cert_sign = custom(|params| {
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "etcd-ca");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    });
    assert_eq!(ca(&without_cert_sign, Ca::Etcd, now()), [CertificateProblem::NotAuthority]);
}

#[test]
fn text_that_is_not_exactly_one_certificate_is_unreadable() {
    let good = sign(&ETCD, &plan(), DAY);
    let mut messages = Vec::new();
    for text in [
        String::new(),
        "cat: /etc/etcd/pki/server.pem: No such file or directory".to_owned(),
        good[..good.len() / 2].to_owned(),
        format!("{good}{good}"),
        ETCD.key.expose().to_owned(),
        pem_of(b"not DER"),
    ] {
        match &check_leaf(&text, &ETCD.cert, &plan(), now())[..] {
            [Finding { problem: CertificateProblem::Unreadable { reason }, cert }] if *cert == plan().id => {
                messages.push(reason.clone())
            }
            other => panic!("{other:?}"),
        }
        assert!(row("x", Ca::Etcd, None, &text, now()).is_err());
    }
    insta::assert_snapshot!(messages.join("\n"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn any_changed_byte_causes_a_problem(at in 0usize..1 << 16, to in 1u8..) {
        static GOOD: LazyLock<Vec<u8>> = LazyLock::new(|| {
            let pem = sign(&ETCD, &plan(), 365 * DAY);
            x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("PEM").1.contents
        });
        let mut der = GOOD.clone();
        let at = at % der.len();
        der[at] ^= to;
        prop_assert!(!problems_of(&pem_of(&der), now()).is_empty(), "byte {at}");
    }

    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300), text in ".{0,200}") {
        let _ = check_leaf(&pem_of(&bytes), &pem_of(&bytes), &plan(), now());
        let _ = check_leaf(&text, &text, &plan(), now());
    }
}

#[test]
fn tls_clients_accept_exactly_the_planned_names() {
    use rustls::pki_types::ServerName;
    let pem = sign(&ETCD, &plan(), DAY);
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("PEM");
    let der = CertificateDer::from(block.contents);
    let leaf = EndEntityCert::try_from(&der).expect("a certificate");
    let verifies =
        |name: &str| leaf.verify_is_valid_for_subject_name(&ServerName::try_from(name.to_owned()).expect("a name")).is_ok();
    for name in plan().dns_names.into_iter().chain(plan().ips.iter().map(ToString::to_string)) {
        assert!(verifies(&name), "{name}");
    }
    for name in ["controller-1", "192.168.77.12", "example.com", "::1"] {
        assert!(!verifies(name), "{name}");
    }
}

#[test]
fn a_row_shows_the_content_of_the_certificate() {
    let row = row("x", Ca::Etcd, Some(NodeName::controller(0)), &sign(&ETCD, &plan(), 365 * DAY), now()).expect("readable");
    assert_eq!(row.subject, "O=system:nodes, CN=controller-0");
    assert_eq!(row.sans, ["127.0.0.1", "192.168.77.11", "controller-0", "localhost"]);
    assert_eq!(row.usages.len(), 2);
    assert_eq!((row.not_after, row.days_left), (later(365), 365));
    assert!(row.serial.len() == 32 && row.serial.chars().all(|c| c.is_ascii_hexdigit()), "{}", row.serial);
}
