//! The manual's examples for MQTT tokens and for the dashboard's sign-in, with a Keycloak that has its defaults.

use super::login;
use crate::connectors::nodes::free_address;
use crate::documents::example;
use bifro_core::client::Version::V5;
use bifro_tests::api::Api;
use bifro_tests::foreign::{cached, checkout, has, is_here};
use bifro_tests::{Broker, http, process};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

const SECURITY: &str = include_str!("../../../../docs/security.md");
const DASHBOARD: &str = include_str!("../../../../docs/dashboard.md");
const REDIRECT_URI: &str = "https://broker.example.com:9091/";

/// It needs about half a minute of CPU time, beside the other tests.
const START_PATIENCE: Duration = Duration::from_secs(600);

struct Keycloak {
    url: String,
    dir: PathBuf,
    child: Child,
}

impl Keycloak {
    fn start() -> Option<Self> {
        (has(&["java", "curl"]) && is_here("Keycloak", cached("keycloak/bin").is_dir())).then_some(())?;
        let (address, dir) = (free_address(), process::fresh_dir("keycloak"));
        let log = File::create(dir.join("log")).unwrap();
        let mut script = Command::new(checkout().join("scripts/keycloak.sh"));
        script.arg(address.port().to_string()).stdout(log.try_clone().unwrap()).stderr(log);
        // Its start script runs Java as a child, which must end too.
        script.process_group(0);
        let mut keycloak = Self { url: format!("http://{address}"), dir, child: script.spawn().unwrap() };
        let deadline = Instant::now() + START_PATIENCE;
        while keycloak.admin_token().is_none() {
            let is_starting = keycloak.child.try_wait().unwrap().is_none() && Instant::now() < deadline;
            assert!(is_starting, "{}", fs::read_to_string(keycloak.dir.join("log")).unwrap());
            std::thread::sleep(Duration::from_millis(500));
        }
        Some(keycloak)
    }

    fn curl(&self, arguments: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--max-time", "120"]).args(arguments).current_dir(&self.dir);
        String::from_utf8(curl.output().unwrap().stdout).unwrap()
    }

    fn token(&self, realm: &str, form: &str) -> Option<String> {
        let answer = self.curl(&["-d", form, &format!("{}/realms/{realm}/protocol/openid-connect/token", self.url)]);
        Some(serde_json::from_str::<Value>(&answer).ok()?["access_token"].as_str()?.to_owned())
    }

    fn admin_token(&self) -> Option<String> {
        self.token("master", "grant_type=password&client_id=admin-cli&username=admin&password=admin")
    }

    /// Does what the administration console does.
    fn create(&self, path: &str, body: &Value) {
        let (token, url) = (self.admin_token().unwrap(), format!("{}/admin/realms{path}", self.url));
        let status = self.curl(&["--oauth2-bearer", &token, "--json", &body.to_string(), "-w", "%{http_code}", &url]);
        assert_eq!(status, "201", "{body}");
    }

    /// Goes through the provider's form as a browser does, and returns the node's answer.
    fn sign_in(&self, broker: &Broker, person: &str) -> Value {
        let begun = post(broker, "/oidc/begin", &json!({ "redirect_uri": REDIRECT_URI }));
        let _no_earlier_session = fs::remove_file(self.dir.join("cookies"));
        let page = self.curl(&["--cookie-jar", "cookies", begun["url"].as_str().expect("a URL")]);
        let action = between(&page, "action=\"", '"').replace("&amp;", "&");
        let form = format!("username={person}&password=secret");
        let back = self.curl(&["--cookie", "cookies", "-d", &form, "-w", "%{redirect_url}&", &action]);
        let [code, state] = ["&code=", "&state="].map(|name| between(&back.replace('?', "&"), name, '&').to_owned());
        let callback =
            json!({ "code": code, "state": state, "verifier": begun["verifier"], "redirect_uri": REDIRECT_URI });
        post(broker, "/oidc/finish", &callback)
    }
}

impl Drop for Keycloak {
    fn drop(&mut self) {
        // SAFETY: the call takes no pointers, and the group has only the processes of this server.
        unsafe { libc::killpg(self.child.id().cast_signed(), libc::SIGKILL) };
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn between<'a>(text: &'a str, start: &str, end: char) -> &'a str {
    let found = text.split_once(start).and_then(|(_, rest)| rest.split(end).next());
    found.unwrap_or_else(|| panic!("no {start} in {text}"))
}

fn post(broker: &Broker, path: &str, body: &Value) -> Value {
    let body = body.to_string();
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    let answer = http::send(broker.address("admin"), format!("{head}\r\n\r\n{body}").as_bytes());
    serde_json::from_str(&answer.body).unwrap_or_else(|_| panic!("{answer:?}"))
}

/// One test, because Keycloak takes long to start.
#[test]
fn the_examples_of_the_manual_admit_devices_and_people() {
    let Some(keycloak) = Keycloak::start() else { return };
    devices(&keycloak);
    people(&keycloak);
}

fn devices(keycloak: &Keycloak) {
    keycloak.create("", &json!({ "realm": "iot", "enabled": true }));
    let mut meter: Value = serde_json::from_str(&example(SECURITY, "JSON Web Tokens", "json", &[])).unwrap();
    meter["secret"] = "secret".into();
    keycloak.create("/iot/clients", &meter);
    let canteen = json!({ "clientId": "canteen", "secret": "secret", "serviceAccountsEnabled": true });
    keycloak.create("/iot/clients", &canteen);
    let here = [("https://id.example.com", &*keycloak.url), ("10.0.0.1:1883", "127.0.0.1:0")];
    let broker = Broker::start_with(1, &example(SECURITY, "JSON Web Tokens", "toml", &here), &[]);
    let admits = |client: &str| {
        let token =
            keycloak.token("iot", &format!("grant_type=client_credentials&client_id={client}&client_secret=secret"));
        login(broker.tcp(), V5, "c", Some(("", &token.expect("a token")))).is_ok()
    };
    assert_eq!(["meter-7", "canteen"].map(admits), [true, false]);
    broker.wait_for_log("the user", |line| line.contains("client_connected") && line.contains("meter-7"));
    broker.wait_for_log("the remedy", |line| line.contains("auth.jwt.audience does not list"));
}

fn people(keycloak: &Keycloak) {
    let person = |name: &str, groups: &[&str]| {
        json!({
            "username": name, "firstName": name, "lastName": name, "email": format!("{name}@example.com"),
            "enabled": true, "groups": groups, "credentials": [{ "type": "password", "value": "secret" }],
        })
    };
    let users = [person("ann", &["platform"]), person("bob", &["acme-support"]), person("eve", &[])];
    let groups = json!([{ "name": "platform" }, { "name": "acme-support" }]);
    keycloak.create("", &json!({ "realm": "staff", "enabled": true, "groups": groups, "users": users }));
    let heading = "With your company's account";
    let mut client: Value = serde_json::from_str(&example(DASHBOARD, heading, "json", &[])).unwrap();
    // The realm has no key for this algorithm before the first sign-in.
    client["attributes"]["id.token.signed.response.alg"] = "ES256".into();
    keycloak.create("/staff/clients", &client);
    let broker =
        Broker::start(1, &example(DASHBOARD, heading, "toml", &[("https://login.example.com", &keycloak.url)]));
    let _first_key = Api::of(&broker).with_new_key("root", "admin", None);
    let [ann, bob, eve] = ["ann", "bob", "eve"].map(|person| keycloak.sign_in(&broker, person));
    let whoami = |broker: &Broker, answer: &Value| {
        let key = answer["key"].as_str().unwrap_or_else(|| panic!("{answer}"));
        Api { key: Some(key.to_owned()), ..Api::of(broker) }.call("GET /whoami", &json!({}))
    };
    let rights = [&ann, &bob].map(|answer| whoami(&broker, answer).1).map(|who| json!([who["role"], who["tenant"]]));
    assert_eq!(rights, [json!(["admin", null]), json!(["viewer", "acme"])]);
    assert!(eve["detail"].as_str().is_some_and(|why| why.contains("eve has no role here")), "{eve}");

    let file = broker.dir.join("node.toml");
    let before = fs::read_to_string(&file).unwrap();
    let mut broker = broker;
    for (config, status) in [(before.clone(), 200), (before.replace("\"platform\"", "\"others\""), 401), (before, 401)]
    {
        fs::write(&file, config).unwrap();
        broker = broker.stop().restart();
        assert_eq!(whoami(&broker, &ann).0, status, "an ended sign-in does not return with its grant");
    }
}
