//! Certificates and ciphers as OpenSSL makes them: each one works, or the log or the start names the cause.

use crate::connectors::nodes::{free_address, until};
use crate::documents::example;
use bifro_core::client::Version::V311;
use bifro_tests::process::{broker_command, fresh_dir};
use bifro_tests::{Broker, ConnectOptions, foreign};
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
const CLIENT: &str = "extendedKeyUsage=clientAuth";
const PSS: &str = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen";

/// A directory with `NAME.pem` and `NAME.key` for each certificate.
struct Files(PathBuf);

impl Files {
    fn new() -> Option<Self> {
        let files = Self(foreign::has(&["openssl"]).then(|| fresh_dir("openssl"))?);
        files.self_signed("server", P256, "");
        fs::write(files.0.join("empty.cnf"), "").unwrap();
        Some(files)
    }

    fn openssl(&self, arguments: &str) {
        let output = Command::new("openssl").args(arguments.split_whitespace()).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
    }

    fn self_signed(&self, name: &str, key: &str, more: &str) {
        self.openssl(&format!(
            "req -x509 -newkey {key} -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem {more}"
        ));
    }

    /// Without extensions, OpenSSL 3.0 makes a certificate of version 1.
    fn issue(&self, name: &str, key: &str, ca: &str, signing: &str, extensions: &str) {
        fs::write(self.0.join("extensions"), extensions).unwrap();
        let extfile = if extensions.is_empty() { "" } else { "-extfile extensions" };
        self.openssl(&format!("req -newkey {key} -nodes -subj /CN={name} -keyout {name}.key -out request"));
        self.openssl(&format!(
            "x509 -req -in request -CA {ca}.pem -CAkey {ca}.key -out {name}.pem {extfile} {signing}"
        ));
    }

    /// A listener whose `client_ca` has these certificates.
    fn listener(&self, authorities: &[&str]) -> String {
        let read = |name: &&str| fs::read_to_string(self.0.join(format!("{name}.pem"))).unwrap();
        fs::write(self.0.join("trusted"), String::from_iter(authorities.iter().map(read))).unwrap();
        format!(
            "[auth.certificate]\n[[listener]]\nprotocol = 'tls'\nbind = '127.0.0.1:0'\nauth = ['certificate']\n\
             [listener.tls]\n{}client_ca = '{}/trusted'\nclient_auth = 'required'\n",
            self.pair("server"),
            self.0.display()
        )
    }

    fn pair(&self, name: &str) -> String {
        format!("certificate = '{0}/{name}.pem'\nkey = '{0}/{name}.key'\n", self.0.display())
    }

    /// Whether OpenSSL's client gets a successful CONNACK. It would not use a weak certificate at its usual level.
    fn connects(&self, address: SocketAddr, options: &str, credentials: Option<(String, String)>) -> bool {
        let arguments =
            format!("60 openssl s_client -quiet -no_ign_eof -connect {address} -cipher ALL:@SECLEVEL=0 {options}");
        let mut command = Command::new("timeout");
        command.args(arguments.split_whitespace()).current_dir(&self.0);
        let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let (mut input, mut answer) = (client.stdin.take().unwrap(), [0; 4]);
        let connect = ConnectOptions { credentials, ..ConnectOptions::new(V311, "c") }.encode();
        let exchanged =
            input.write_all(&connect).and_then(|()| client.stdout.as_mut().unwrap().read_exact(&mut answer));
        drop(input);
        client.wait().unwrap();
        exchanged.is_ok() && answer == [0x20, 2, 0, 0]
    }

    /// With both versions of TLS, the client is admitted, or else refused for this cause.
    fn expect(&self, broker: &Broker, name: &str, more: &str, cause: Option<&str>) {
        for version in ["-tls1_2", "-tls1_3"] {
            let options = format!("{version} -cert {name}.pem -key {name}.key {more}");
            assert_eq!(self.connects(broker.address("tls"), &options, None), cause.is_none(), "{options}");
        }
        if let Some(cause) = cause {
            broker.wait_for_log(cause, |line| line.contains(cause));
        }
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn each_sound_key_and_signature_is_admitted_and_each_other_is_named() {
    let Some(files) = Files::new() else { return };
    let authorities = [("p256", P256), ("p384", P384), ("p521", P521), ("rsa", "rsa:2048"), ("ed", "ed25519")];
    authorities.iter().for_each(|(name, key)| files.self_signed(name, key, ""));
    let broker = Broker::start_with(1, &files.listener(&authorities.map(|(name, _)| name)), &[]);
    let (digest_salt, long_salt) = (format!("{PSS}:digest"), format!("{PSS}:max"));
    for (key, ca, signing, cause) in [
        (P256, "p256", "-sha512", None),
        (P384, "p384", "-sha512", None),
        (P521, "p521", "-sha256", None),
        (P256, "p521", "-sha384", None),
        ("ed25519", "p521", "-sha512", None),
        ("rsa:2048", "ed", "", None),
        (P256, "rsa", &digest_salt, None),
        (P256, "rsa", &long_salt, Some("rsa_pss_saltlen:digest")),
        (P256, "rsa", "-md5", Some("MD5, which can be forged")),
        (P256, "p256", "-sha1", Some("SHA-1, which can be forged")),
        (P256, "p256", "-sha224", Some("signed with SHA-224")),
        ("rsa:1024", "p256", "", Some("has an RSA key of 1024 bits")),
        ("ed448", "p256", "", Some("its key must be RSA")),
    ] {
        files.issue("device", key, ca, signing, CLIENT);
        files.expect(&broker, "device", "", cause);
    }
    // With TLS 1.2, rustls does not ask for this kind of key.
    files.issue("device", "rsa-pss", "rsa", "", CLIENT);
    assert!(files.connects(broker.address("tls"), "-tls1_3 -cert device.pem -key device.key", None));
}

#[test]
fn certificates_that_only_the_web_refuses_are_admitted_without_losing_a_check() {
    let Some(files) = Files::new() else { return };
    files.self_signed("ca", P256, "");
    files.self_signed("own", P256, "");
    files.self_signed("pinned", P256, "-config empty.cnf -addext basicConstraints=CA:FALSE");
    files.self_signed("limited", P256, "-addext nameConstraints=permitted;DNS:example.com");
    let broker = Broker::start_with(1, &files.listener(&["ca", "own", "pinned", "limited"]), &[]);
    ["own", "pinned"].into_iter().for_each(|name| files.expect(&broker, name, "", None));
    let flagged = "basicConstraints=CA:TRUE";
    for (ca, signing, extensions, cause) in [
        ("ca", "", "", None),
        ("ca", "", flagged, None),
        ("ca", "", "certificatePolicies=critical,1.2.3.4", None),
        ("ca", "", "1.2.3.4=critical,ASN1:NULL", Some("unknown critical extension 1.2.3.4")),
        ("ca", "", "basicConstraints=CA:TRUE\nextendedKeyUsage=serverAuth", Some("lacks clientAuth")),
        ("ca", "-sha1", "", Some("SHA-1, which can be forged")),
        ("limited", "", flagged, Some("without name constraints")),
        ("pinned", "", CLIENT, Some("was not issued by a CA in client_ca")),
        ("pinned", "", flagged, Some("its issuer CN=pinned must itself be in client_ca")),
    ] {
        files.issue("device", P256, ca, signing, extensions);
        files.expect(&broker, "device", "", cause);
    }
    for (signing, cause) in [("-sha512", None), ("-sha1", Some("depends on CN=middle, which is signed with SHA-1"))] {
        files.issue("middle", P521, "ca", signing, flagged);
        files.issue("device", P256, "middle", "", CLIENT);
        files.expect(&broker, "device", "-cert_chain middle.pem", cause);
    }
    for mask in ["nombstr", "pkix"] {
        fs::write(files.0.join("old.cnf"), format!("[req]\nstring_mask = {mask}\ndistinguished_name = req\n")).unwrap();
        files.issue("zähler_1", &format!("{P256} -config old.cnf -utf8"), "ca", "", CLIENT);
        files.expect(&broker, "zähler_1", "", None);
    }
    broker.wait_for_log("the name", |line| line.contains("client_connected") && line.contains("zähler_1"));
}

#[test]
fn a_ca_that_could_admit_nobody_stops_the_start() {
    let Some(files) = Files::new() else { return };
    for (key, cause) in [
        ("rsa:1024", "an RSA key of 1024 bits"),
        ("ed448", "an Ed448 key"),
        ("ec -pkeyopt ec_paramgen_curve:brainpoolP256r1", "a key of a Brainpool curve"),
    ] {
        files.self_signed("ca", key, "");
        let file = files.0.join("node.toml");
        fs::write(&file, files.listener(&["server", "ca"])).unwrap();
        let said = format!("{:?}", broker_command().args(["--check-config", "--config"]).arg(file).output());
        assert!(said.contains(&format!("CN=ca would admit nobody, because it has {cause}")), "{said}");
    }
}

#[test]
fn a_client_gets_the_certificate_whose_key_it_supports() {
    let Some(files) = Files::new() else { return };
    files.openssl("req -x509 -newkey rsa:2048 -nodes -subj /CN=server -keyout rsa.key -out rsa.pem");
    let listener = "[[listener]]\nprotocol = 'tls'\nbind = '127.0.0.1:0'\n";
    let config =
        format!("{listener}[listener.tls]\n{}[[listener.tls.sni]]\n{}", files.pair("server"), files.pair("rsa"));
    let broker = Broker::start_with(1, &config, &[]);
    for name in ["-noservername", "-servername server", "-servername other"] {
        for only in ["-tls1_2 -cipher aRSA", "-tls1_2 -cipher aECDSA", "-tls1_3 -sigalgs rsa_pss_rsae_sha256"] {
            assert!(files.connects(broker.address("tls"), &format!("{name} {only}"), None), "{name} {only}");
        }
    }
    assert!(!files.connects(broker.address("tls"), "-tls1_2 -cipher ECDHE-RSA-AES128-SHA256", None));
    broker.wait_for_log("the remedy", |line| line.contains("Old ciphers"));
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn the_manuals_proxy_serves_devices_with_cbc_and_with_psk() {
    let (Some(files), Some(stunnel)) = (Files::new(), foreign::find("stunnel4", [])) else { return };
    let (page, address) = (include_str!("../../../../docs/security.md"), free_address());
    let config = example(page, "Old ciphers", "toml", &[(":1884", ":0")]);
    let broker = Broker::start_with(1, &config, &[("passwords", &super::password_file(&["meter"]))]);
    let (own, target, key) = (address.to_string(), broker.tcp().to_string(), "00112233445566778899aabbccddeeff");
    let here = [("8884", &*own), ("127.0.0.1:1884", &target), ("/etc/stunnel/", "")];
    fs::write(files.0.join("conf"), "foreground = yes\n".to_owned() + &example(page, "Old ciphers", "ini", &here))
        .unwrap();
    fs::write(files.0.join("keys.txt"), format!("meter:{key}\n")).unwrap();
    files.self_signed("server", "rsa:2048", "");
    let _proxy =
        Running(Command::new(stunnel).arg("conf").current_dir(&files.0).stderr(Stdio::null()).spawn().unwrap());
    until("stunnel listens", || TcpStream::connect(address).is_ok());
    for cipher in ["ECDHE-RSA-AES128-SHA256", "AES128-SHA", "PSK-AES128-CBC-SHA256", "PSK-AES128-GCM-SHA256"] {
        let options = format!("-tls1_2 -cipher {cipher} -psk_identity meter -psk {key}");
        assert!(files.connects(address, &options, Some(("meter".into(), "meter-password".into()))), "{cipher}");
    }
    assert!(!files.connects(address, "-tls1_2 -cipher AES128-SHA", None), "the proxy's clients are not local");
}
