//! The tenant from the listener or the server name, with each provider.

use super::keys::{Signer, in_seconds};
use super::webhook_server::Server;
use super::{add_user, password_file, scram};
use bifro_core::client::Version::V5;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::{Api, Device};
use bifro_tests::tls::{Authority, Identity, client_config, handshake};
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::{Value, json};
use std::net::TcpStream;

const WRONG: Result<String, Reason> = Err(Reason::BAD_USER_NAME_OR_PASSWORD);
const DENIED: Result<String, Reason> = Err(Reason::NOT_AUTHORIZED);
const SECRET: &[u8] = b"a secret of more than thirty-two bytes";

/// Logs in, and returns `tenant/user` as the broker has it.
pub(super) fn who(broker: &Broker, mut client: Client, credentials: Option<(&str, &str)>) -> Result<String, Reason> {
    let credentials = credentials.map(|(user, password)| (user.to_owned(), password.to_owned()));
    let received = client.login(&ConnectOptions { credentials, ..ConnectOptions::new(V5, "") })?;
    let Packet::ConnAck(ack) = received.packet() else { panic!("{received:?}") };
    let id = ack.properties.assigned_client_id().expect("it has sent none");
    let line: Value = serde_json::from_str(&broker.wait_for_log(id, |line| line.contains(id))).expect("JSON");
    Ok(["tenant", "user"].map(|key| line[key].as_str().expect(key)).join("/"))
}

/// One port for the tenants `acme`, `zenith` and `default`.
struct Site {
    broker: Broker,
    ca: Authority,
}

impl Site {
    /// `rest` continues the listener's table.
    fn start(rest: &str, files: &[(&str, &[u8])]) -> Self {
        let ca = Authority::new("servers");
        let server = ca.issue("server", &["*.mqtt.test", "127.0.0.1"], false);
        let pem = server.certificate + &server.key;
        let config = format!(
            "[[listener]]\nprotocol = 'tls'\nbind = '127.0.0.1:0'\ntls.certificate = 'pem'\ntls.key = 'pem'\n\
             tenant_by_server_name = {{ 'a.mqtt.test' = 'acme', 'z.mqtt.test' = 'zenith', 'd.mqtt.test' = 'default' }}\n\
             {rest}"
        );
        Self { broker: Broker::start_with(1, &config, &[files, &[("pem", pem.as_bytes())]].concat()), ca }
    }

    /// Without a `host`, the client sends no server name.
    fn open(&self, host: &str, identity: Option<&Identity>) -> Client {
        let name = if host.is_empty() { "127.0.0.1".to_owned() } else { format!("{host}.mqtt.test") };
        let socket = TcpStream::connect(self.broker.address("tls")).expect("it listens");
        Client::over(Box::new(handshake(socket, &name, &client_config(&self.ca, identity)).expect("trusted")), V5)
    }

    fn login(&self, host: &str, user: &str, password: &str) -> Result<String, Reason> {
        who(&self.broker, self.open(host, None), Some((user, password)))
    }
}

pub(super) fn reconfigure(broker: &Broker, old: &str, new: &str) {
    let path = broker.dir.join("node.toml");
    std::fs::write(&path, std::fs::read_to_string(&path).expect("a file").replace(old, new)).expect("a file");
    let line = broker.reload();
    assert!(line.contains("reload done\""), "{line}");
}

#[test]
fn an_unknown_server_name_is_refused_unless_the_listener_has_a_tenant() {
    let site = Site::start("auth = ['anonymous']", &[]);
    let all = || ["A", "other", ""].map(|host| site.login(host, "", ""));
    assert_eq!(all(), [Ok("acme/".into()), DENIED, DENIED]);
    site.broker.wait_for_log("the cause", |line| line.contains("does not list") && line.contains("other.mqtt.test"));
    reconfigure(&site.broker, "auth =", "tenant = 'rest'\nauth =");
    assert_eq!(all(), ["acme/", "rest/", "rest/"].map(|who| Ok(who.into())));
}

#[test]
fn passwords_are_checked_within_the_tenant() {
    let file = password_file(&["ann", "acme/ann"]);
    let site =
        Site::start("auth = ['users', 'password_file']\n[auth.password_file]\npath = 'file'", &[("file", &file)]);
    let [secret, _] = ["acme", "zenith"].map(|tenant| Device::add(&Api::of(&site.broker), tenant, "meter").secret);
    for (user, password) in [("ann", "acme/ann-password"), ("meter", &secret)] {
        assert_eq!(site.login("a", user, password), Ok(format!("acme/{user}")));
        let prefixed = format!("acme/{user}");
        for (host, user) in [("z", user), ("d", user), ("a", &prefixed), ("d", &prefixed)] {
            assert_eq!(site.login(host, user, password), WRONG, "{user} at {host}");
        }
    }
    assert_eq!(["d", "a"].map(|host| site.login(host, "ann", "ann-password")), [Ok("default/ann".into()), WRONG]);
}

#[test]
fn scram_is_checked_within_the_tenant() {
    let site = Site::start("auth = ['scram']\n[auth.scram]\npath = 'file'", &[("file", b"")]);
    add_user(&site.broker.dir.join("file"), "ann", "secret", &["--scram", "--tenant", "acme"]);
    site.broker.reload();
    let login =
        |host| scram::connect_over(site.open(host, None), &mut scram::Exchange::new("ann", "secret", "nonce")).1;
    let reasons = ["a", "z"].map(|host| scram::reason(&login(host)));
    assert_eq!(reasons, [Reason::SUCCESS, Reason::BAD_USER_NAME_OR_PASSWORD]);
}

#[test]
fn a_token_opens_only_the_tenant_that_it_names() {
    let site = Site::start("auth = ['jwt']\n[auth.jwt]\nsecret_file = 'key'\ntenant_claim = 'of'", &[("key", SECRET)]);
    let token = Signer::secret(SECRET).token(None, &json!({ "sub": "ann", "of": "acme", "exp": in_seconds(600) }));
    assert_eq!(["a", "z", "d"].map(|host| site.login(host, "", &token)), [Ok("acme/ann".into()), DENIED, DENIED]);
}

#[test]
fn a_token_without_a_tenant_gets_that_of_the_listener_unless_it_would_open_two() {
    let listener = |rest| format!("[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\n{rest}\n");
    let listeners = ["tenant = 'acme'\nauth = ['jwt']", "tenant = 'zenith'\nauth = ['users']"].map(listener).concat();
    let broker = Broker::start_with(1, &format!("{listeners}[auth.jwt]\nsecret_file = 'key'"), &[("key", SECRET)]);
    let token = Signer::secret(SECRET).token(None, &json!({ "sub": "ann", "exp": in_seconds(600) }));
    let login = |n| who(&broker, Client::open(broker.nth_address("tcp", n), V5), Some(("", &token)));
    assert_eq!(login(0), Ok("acme/ann".into()));
    reconfigure(&broker, "'users'", "'jwt'");
    assert_eq!([0, 1].map(login), [DENIED; 2]);
    reconfigure(&broker, "auth =", "tenants_share_credentials = true\nauth =");
    assert_eq!([0, 1].map(login), ["acme/ann", "zenith/ann"].map(|who| Ok(who.into())));
}

#[test]
fn a_web_service_is_asked_for_each_tenant_and_must_confirm_it() {
    let server = Server::start();
    let site = Site::start(&format!("auth = ['http']\n[auth.http]\nurl = 'http://{}/'", server.address), &[]);
    assert_eq!(["a", "z"].map(|host| site.login(host, "renamed", "")), [Ok("acme/somebody".into()), DENIED]);
    assert_eq!(Vec::from_iter(server.asked_about("renamed").iter().map(|it| &it.1["tenant"])), ["acme", "zenith"]);
    assert_eq!(site.login("a", "allowed", ""), DENIED);
}

#[test]
fn a_certificate_opens_only_the_tenant_of_its_ca() {
    let cas = [(); 3].map(|()| Authority::new("all have this name"));
    let pems = cas.each_ref().map(Authority::pem);
    let site = Site::start(
        "auth = ['certificate']\ntls.client_ca = 'all'\ntls.client_auth = 'required'\n\
         [auth.certificate]\ntenant_ca = { acme = 'acme', zenith = 'zenith' }",
        &[("all", pems.concat().as_bytes()), ("acme", pems[0].as_bytes()), ("zenith", pems[1].as_bytes())],
    );
    let [of_acme, of_zenith, of_nobody] = cas.map(|ca| ca.issue("meter", &[], false));
    let login = |identity| ["a", "z"].map(|host| who(&site.broker, site.open(host, Some(identity)), None));
    assert_eq!(login(&of_acme), [Ok("acme/meter".into()), DENIED]);
    assert_eq!(login(&of_zenith), [DENIED, Ok("zenith/meter".into())]);
    assert_eq!(login(&of_nobody), [WRONG; 2]);
    let [mut stays, mut goes] = [("a", &of_acme), ("z", &of_zenith)].map(|(host, identity)| {
        let mut client = site.open(host, Some(identity));
        client.login(&ConnectOptions::new(V5, "open")).expect("its CA is listed");
        client
    });
    reconfigure(&site.broker, ", zenith = 'zenith'", "");
    goes.expect_disconnect(Reason::NOT_AUTHORIZED);
    stays.expect_silence();
    reconfigure(&site.broker, "tenant_ca", "#");
    assert_eq!(login(&of_acme), [DENIED; 2]);
}
