//! Certificates, keys and revocation lists as people have them: what is put right, what is said of the rest.

use super::*;
use rustls::client::ResolvesClientCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

/// What `openssl x509 -req` makes without extensions.
const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBDjCBtAIBATAKBggqhkjOPQQDAjASMRAwDgYDVQQDDAdtZXRlci03MCAXDTIw
MDEwMTAwMDAwMFoYDzIxMDAwMTAxMDAwMDAwWjASMRAwDgYDVQQDDAdtZXRlci03
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEXuiSQzkOjeF5rAxeSd97gXLLO99I
3pjWgJ9I6F3IsC92BdUBd9H4S7py7DUJ+f9zracDd6LjGn9250wJC8HgiTAKBggq
hkjOPQQDAgNJADBGAiEA8ptNsTyW2hopdj5jm2Pm28hirvGApbvPmPXZ93K1ApEC
IQDC2P/eR72aocoWf63nx9aqV2N78YFj1u45jnw3WMzJDQ==
-----END CERTIFICATE-----
";
const VERSION_1_KEY: &str = "-----BEGIN PRIVATE KEY-----
MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgTbg20PTuI6Wpf0cK
trAZFOcfQZdi1Q3+IjAXfSQq0Y2hRANCAARe6JJDOQ6N4XmsDF5J33uBcss730je
mNaAn0joXciwL3YF1QF30fhLunLsNQn5/3OtpwN3ouMaf3bnTAkLweCJ
-----END PRIVATE KEY-----
";
/// What `openssl ca -gencrl` makes without extensions.
const VERSION_1_LIST: &str = "-----BEGIN X509 CRL-----
MIGVMD4wCgYIKoZIzj0EAwIwEjEQMA4GA1UEAwwHbWV0ZXItNxcNMjYxMjIwMDUw
MjQwWhcNMjcwMTE5MDUwMjQwWjAKBggqhkjOPQQDAgNHADBEAiBTQOu8LXmC6S3O
dweCWh6C42C1t4i5wnV7XS3fPubuLwIgPTlpbTpL1ARyIXBveyWDOMD/Le6FMYpH
xPxhKMH6GWk=
-----END X509 CRL-----
";

/// 2030.
const NOW_S: i64 = 1_900_000_000;

fn source(chain: &str, key: &str) -> TlsSource {
    let certificates = vec![CertificateSource { chain: pem("chain.pem", chain), key: pem("key.pem", key) }];
    TlsSource { certificates, ..TlsSource::default() }
}

/// What is said of files that do not do.
#[track_caller]
fn fault(source: &TlsSource) -> String {
    load(source).expect_err("unusable").to_string()
}

#[test]
fn files_that_do_not_do_are_named_with_the_reason_and_the_remedy() {
    let authority = Authority::new();
    let (good, other) = (authority.issue("localhost"), authority.issue("localhost"));
    let (chain, key) = (good.chain.as_str(), good.key.serialize_pem());
    let section = |label: &str, text: &str| format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n");
    for (chain, expected) in [
        ("", "has no certificate in PEM: it is empty"),
        ("garbage", "has no certificate in PEM: there is none between BEGIN and END lines"),
        (&key, "has no certificate, but a private key: check whether two files are swapped"),
        (&section("CERTIFICATE REQUEST", "AAAA"), "has no certificate, but a certificate request"),
        (&section("CERTIFICATE", "AAAA"), "has a certificate that cannot be read"),
        (&section("CERTIFICATE", "!"), "has no certificate in PEM: base64"),
        (&chain[..100], "has no certificate in PEM: its END line is missing; check that the whole file was copied"),
    ] {
        let told = fault(&source(chain, &key));
        assert!(told.starts_with(&format!("chain.pem: {expected}")), "{told}");
    }
    let traditional = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA";
    for (key, expected) in [
        ("", "has no private key in PEM: it is empty"),
        (chain, "has no private key, but a certificate: check whether two files are swapped"),
        (&section("ENCRYPTED PRIVATE KEY", "AAAA"), "is encrypted"),
        (&section("RSA PRIVATE KEY", traditional), "is encrypted"),
        (&section("OPENSSH PRIVATE KEY", "AAAA"), "has no private key, but a key in OpenSSH's own format"),
        (&section("PRIVATE KEY", "AAAA"), "has a key that cannot be used"),
        (&other.key.serialize_pem(), "is not the key of the certificate in chain.pem"),
    ] {
        let told = fault(&source(chain, key));
        assert!(told.starts_with(&format!("key.pem: {expected}")), "{told}");
    }
    assert!(
        fault(&source(chain, &section("ENCRYPTED PRIVATE KEY", "AAAA"))).contains("`openssl pkey -in key.pem -out")
    );
    assert_eq!(fault(&TlsSource::default()), "between 1 and 64 certificates are needed, not 0");
    for ca in ["", &section("CERTIFICATE", "AAAA")] {
        let client_auth = ClientAuth::Required(pem("ca.pem", ca));
        assert!(fault(&TlsSource { client_auth, ..source(chain, &key) }).starts_with("ca.pem: has "));
    }
    let missing = PemFile::read(std::path::Path::new("/nonexistent/key.pem")).expect_err("missing").to_string();
    assert!(
        missing.starts_with("/nonexistent/key.pem: cannot be read: there is no directory /nonexistent"),
        "{missing}"
    );
}

#[test]
fn files_in_der_do_as_well() {
    let authority = Authority::new();
    let identity = authority.issue("localhost");
    let file = |name: &str, bytes: &[u8]| PemFile { name: name.to_owned(), bytes: bytes.to_vec() };
    let pair = CertificateSource {
        chain: file("server.der", &identity.der),
        key: file("server.key", &identity.key.serialize_der()),
    };
    let stages = stages(&TlsSource { certificates: vec![pair], ..TlsSource::default() });
    let mut client = TlsClient::new(authority.client(None, &TLS13), "localhost");
    client.converse(&mut pipeline(&stages), usize::MAX).expect("no error");
    let told = file("server.p12", b"\x30\x82\x01\x00").certificates().expect_err("none").to_string();
    assert!(told.contains("`openssl pkcs12 -in server.p12"), "{told}");
}

#[test]
fn a_chain_in_any_order_is_sent_in_the_right_one() {
    let root = Authority::new();
    let upper = root.subordinate("upper");
    let lower = upper.subordinate("lower");
    let server = lower.issue("localhost");
    let (upper, lower) = (upper.certificate(), lower.certificate());
    for order in [[&server.chain, &lower, &upper], [&upper, &lower, &server.chain], [&lower, &server.chain, &upper]] {
        let stages = stages(&source(&order.map(String::as_str).concat(), &server.key.serialize_pem()));
        let mut client = TlsClient::new(root.client(None, &TLS13), "localhost");
        client.converse(&mut pipeline(&stages), usize::MAX).expect("no error");
        let sent = client.connection.peer_certificates().expect("certificates");
        let expected = pem("", &[server.chain.as_str(), &lower, &upper].concat()).certificates().expect("three");
        assert_eq!(sent, expected);
    }
}

#[test]
fn a_certificate_that_some_clients_refuse_serves_the_others_and_the_operator_is_told() {
    let old = load(&source(VERSION_1, VERSION_1_KEY)).expect("usable").remarks(NOW_S);
    let [remark] = &old[..] else { panic!("{old:?}") };
    assert!(
        remark.starts_with("chain.pem: is a certificate of X.509 version 1, so many clients reject it"),
        "{remark}"
    );
    assert!(remark.contains("`echo subjectAltName=DNS:meter-7 | openssl x509 -req "), "{remark}");

    let authority = Authority::new();
    let good = authority.issue("localhost");
    assert_eq!(load(&source(&good.chain, &good.key.serialize_pem())).expect("usable").remarks(NOW_S), [""; 0]);
    let expired = authority.issue_until("localhost", 2001);
    let tls = load(&source(&expired.chain, &expired.key.serialize_pem())).expect("usable");
    assert!(tls.remarks(NOW_S)[0].starts_with("chain.pem: the certificate expired on 2001-01-01"));
    assert_eq!(tls.terms[0].certificate_ends_s(), Some(978_307_200));
}

/// A client that shows what it has, usable or not.
fn client_with(authority: &Authority, chain: &str, key: &str) -> TlsClient {
    let provider = crate::stage::tls::classical_provider();
    let key = pem("key.pem", key).private_key().expect("a key");
    let key = provider.key_provider.load_private_key(key).expect("a key");
    let certified = CertifiedKey::new(pem("chain.pem", chain).certificates().expect("certificates"), key);
    let mut config = authority.client(None, &TLS13);
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified)) as Arc<dyn ResolvesClientCert>;
    TlsClient::new(config, "localhost")
}

#[test]
fn the_reason_of_a_refused_handshake_is_told_in_words() {
    let authority = Authority::new();
    let server = authority.issue("localhost");
    let required = tls_stages(&[&server], ClientAuth::Required(authority.pem()));
    let told = |client: &mut TlsClient| {
        client.write(CONNECT);
        client.converse(&mut pipeline(&required), usize::MAX).expect_err("refused").to_string()
    };
    let with = |identity: &Identity| client_with(&authority, &identity.chain, &identity.key.serialize_pem());
    let old = told(&mut client_with(&authority, VERSION_1, VERSION_1_KEY));
    assert!(old.starts_with("TLS: the certificate of CN=meter-7 is of X.509 version 1"), "{old}");
    assert!(old.contains("its issuer CN=meter-7 must itself be in client_ca"), "{old}");
    let expired = told(&mut with(&authority.issue_until("device", 2001)));
    assert!(expired.ends_with(" expired on 2001-01-01"), "{expired}");
    let foreign = told(&mut with(&Authority::new().issue("device")));
    assert!(foreign.ends_with(" was not issued by a CA in client_ca"), "{foreign}");
    let none = told(&mut TlsClient::new(authority.client(None, &TLS13), "localhost"));
    assert!(none.starts_with("TLS: the client has sent no certificate, but client_auth is \"required\""), "{none}");
    let distrustful = told(&mut TlsClient::new(Authority::new().client(None, &TLS13), "localhost"));
    assert!(distrustful.starts_with("TLS: the client rejects this listener's certificate"), "{distrustful}");
    let plain = pipeline(&required).receive(CONNECT, &mut Vec::new(), &mut Vec::new()).expect_err("refused");
    assert_eq!(plain.to_string(), "TLS: the client does not speak TLS, which this listener requires");
}

fn with_lists(authority: &Authority, lists: Vec<PemFile>, is_strict: bool) -> TlsSource {
    let server = authority.issue("localhost");
    TlsSource {
        client_auth: ClientAuth::Required(authority.pem()),
        revocation: Revocation { lists, is_strict },
        ..source(&server.chain, &server.key.serialize_pem())
    }
}

/// What a handshake with this certificate ends with; nothing if it is good.
fn judged(stages: &ListenerStages, authority: &Authority, device: &Identity) -> Option<String> {
    let mut client = TlsClient::new(authority.client(Some(device), &TLS13), "localhost");
    client.converse(&mut pipeline(stages), usize::MAX).err().map(|error| error.to_string())
}

#[test]
fn revoked_clients_stay_outside_whatever_form_the_list_has() {
    let authority = Authority::new();
    let (good, stolen) = (authority.issue("good"), authority.issue("stolen"));
    let list = authority.revoke(&[&stolen], 2100);
    let der = PemFile { name: "crl.der".to_owned(), bytes: list.der().to_vec() };
    for file in [pem("crl.pem", &list.pem().expect("PEM")), der] {
        let stages = stages(&with_lists(&authority, vec![file], false));
        assert_eq!(judged(&stages, &authority, &good), None);
        let told = judged(&stages, &authority, &stolen).expect("refused");
        assert!(told.ends_with(" has been revoked"), "{told}");
    }
}

#[test]
fn a_list_out_of_date_still_counts_and_shuts_out_everybody_only_where_asked_to() {
    let authority = Authority::new();
    let (good, stolen) = (authority.issue("good"), authority.issue("stolen"));
    let list = || vec![pem("crl.pem", &authority.revoke(&[&stolen], 2001).pem().expect("PEM"))];
    let lenient = stages(&with_lists(&authority, list(), false));
    assert_eq!(judged(&lenient, &authority, &good), None);
    assert!(judged(&lenient, &authority, &stolen).is_some_and(|told| told.ends_with("has been revoked")));
    let remarks = load(&with_lists(&authority, list(), false)).expect("usable").remarks(NOW_S);
    assert!(remarks[0].starts_with("crl.pem: the revocation list is out of date since 2001-01-01"), "{remarks:?}");
    let strict = stages(&with_lists(&authority, list(), true));
    let told = judged(&strict, &authority, &good).expect("refused");
    assert!(told.contains("the revocation list is out of date since 2001-01-01, and crl_strict = true"), "{told}");
}

/// One authority's list says nothing of another's clients.
#[test]
fn clients_that_no_list_covers_are_refused_only_where_asked_to() {
    let (ours, below) = (Authority::new(), Authority::new().subordinate("another"));
    let (device, elsewhere) = (ours.issue("device"), below.issue("elsewhere"));
    let list = || vec![pem("crl.pem", &below.revoke(&[&elsewhere], 2100).pem().expect("PEM"))];
    assert_eq!(judged(&stages(&with_lists(&ours, list(), false)), &ours, &device), None);
    let told = judged(&stages(&with_lists(&ours, list(), true)), &ours, &device).expect("refused");
    assert!(told.contains("is not covered by any revocation list"), "{told}");
}

#[test]
fn a_list_that_would_refuse_everybody_is_refused_when_it_is_read() {
    let authority = Authority::new();
    let told = |text: &str| fault(&with_lists(&authority, vec![pem("crl.pem", text)], false));
    assert!(load(&with_lists(&authority, vec![pem("crl.pem", VERSION_1_LIST)], false)).is_ok());
    // Of the same name, with another key.
    let foreign = told(&Authority::new().revoke(&[], 2100).pem().expect("PEM"));
    assert!(foreign.starts_with("crl.pem: is not signed by the "), "{foreign}");
    assert!(told(VERSION_1).starts_with("crl.pem: has no revocation list, but a certificate"));
}

fn list(authority: &Authority, revoked: &[&Identity]) -> PemFile {
    pem("crl.pem", &authority.revoke(revoked, 2100).pem().expect("PEM"))
}

/// Which of `devices` a listener with these CAs and lists admits. Its own certificate is from the first CA.
fn admitted<const N: usize>(cas: &[&Authority], lists: Vec<PemFile>, devices: [&Identity; N]) -> [bool; N] {
    let client_auth = ClientAuth::Required(pem("ca.pem", &String::from_iter(cas.iter().map(|it| it.certificate()))));
    let stages = stages(&TlsSource { client_auth, ..with_lists(cas[0], lists, false) });
    devices.map(|device| {
        let mut client = client_with(cas[0], &device.chain, &device.key.serialize_pem());
        client.converse(&mut pipeline(&stages), usize::MAX).is_ok()
    })
}

#[test]
fn each_key_of_a_renewed_ca_has_its_own_list_or_follows_the_other() {
    let (old, new) = (Authority::new(), Authority::new());
    let (first, second) = (old.issue("first"), new.issue("second"));
    let judge = |lists| admitted(&[&old, &new], lists, [&first, &second]);
    assert_eq!(judge(vec![list(&old, &[]), list(&new, &[])]), [true, true]);
    // Both keys have used these serial numbers.
    assert_eq!(judge(vec![list(&old, &[&first, &second]), list(&new, &[])]), [false, true]);
    assert_eq!(judge(vec![list(&old, &[]), list(&new, &[&first, &second])]), [true, false]);
    assert_eq!(judge(vec![list(&new, &[])]), [true, true]);
    assert_eq!(judge(vec![list(&new, &[&first])]), [false, true]);
    let both = vec![list(&old, &[]), list(&new, &[])];
    assert_eq!(admitted(&[&new], both, [&first, &second]), [false, true], "the old key is removed before its list");
}

#[test]
fn every_list_of_a_ca_counts() {
    let authority = Authority::new();
    let stolen = authority.issue("stolen");
    assert_eq!(admitted(&[&authority], vec![list(&authority, &[]), list(&authority, &[&stolen])], [&stolen]), [false]);
}

#[test]
fn an_intermediate_ca_is_revoked_and_its_lists_are_checked_wherever_its_certificate_is() {
    let root = Authority::new();
    let (below, namesake) = (root.subordinate("below"), root.subordinate("below"));
    let mut device = below.issue("device");
    device.chain += &below.certificate();
    let der = pem("", &below.certificate()).certificates().expect("one").remove(0);
    let of_below = Identity { der, ..Identity::self_signed("below") };
    for cas in [&[&root][..], &[&root, &below]] {
        assert_eq!(admitted(cas, vec![list(&root, &[]), list(&below, &[])], [&device]), [true]);
        assert_eq!(admitted(cas, vec![list(&root, &[&of_below])], [&device]), [false]);
        assert_eq!(admitted(cas, vec![list(&below, &[&device])], [&device]), [false]);
    }
    assert_eq!(admitted(&[&root], vec![list(&namesake, &[]), list(&below, &[])], [&device]), [true]);
    assert_eq!(admitted(&[&root], vec![list(&namesake, &[])], [&device]), [false], "the list may be forged");
}

#[test]
fn a_certificate_for_one_name_precedes_a_wildcard_and_a_needless_one_is_refused() {
    let authority = Authority::new();
    let (wide, exact) = (authority.issue("*.example.com"), authority.issue("a.example.com"));
    let stages = tls_stages(&[&wide, &exact], ClientAuth::Off);
    for (name, expected) in [("a.example.com", &exact), ("b.example.com", &wide)] {
        let mut client = TlsClient::new(authority.client(None, &TLS13), name);
        client.converse(&mut pipeline(&stages), usize::MAX).expect("no error");
        assert_eq!(client.connection.peer_certificates(), Some(std::slice::from_ref(&expected.der)));
    }
    let certificates = vec![exact.source(), authority.issue("a.example.com").source()];
    assert!(fault(&TlsSource { certificates, ..TlsSource::default() }).starts_with("chain.pem: would never be used"));
}
