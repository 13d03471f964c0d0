//! The admin endpoint with TLS, and the address for monitoring beside it.

use super::node_with;
use bifro_tests::tls::Authority;
use bifro_tests::{PATIENCE, http};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

pub(super) const TLS: &str = "[admin.tls]
certificate = 'admin.pem'
key = 'admin.key'
client_ca = 'operators.pem'
client_auth = 'required'
";

#[test]
fn only_operators_with_a_certificate_get_in_and_a_reload_renews_the_certificate() {
    let [old, new, operators] = ["old", "new", "operators"].map(Authority::new);
    let (server, operator) = (old.issue("node", &["localhost"], false), operators.issue("ann", &[], false));
    let stranger = old.issue("eve", &[], false);
    let files = [
        ("admin.pem", server.certificate),
        ("admin.key", server.key),
        ("old.pem", old.pem()),
        ("new.pem", new.pem()),
        ("operators.pem", operators.pem()),
        ("ann.pem", operator.certificate),
        ("ann.key", operator.key),
        ("eve.pem", stranger.certificate),
        ("eve.key", stranger.key),
    ];
    let files = files.each_ref().map(|(name, text)| (*name, text.as_bytes()));
    let (broker, api) = node_with("monitoring_bind = '127.0.0.1:0'", TLS, &files);
    let url = format!("https://localhost:{}", api.address.port());
    let command = |arguments: &[&str], ca: &str, user: Option<&str>| {
        let mut command = api.command(&[arguments, &["--url", &url]].concat());
        command.current_dir(&broker.dir).env("BIFROCTL_CA_FILE", ca);
        if let Some(user) = user {
            command.env("BIFROCTL_CERT_FILE", format!("{user}.pem")).env("BIFROCTL_KEY_FILE", format!("{user}.key"));
        }
        command
    };
    let call = |ca, user| {
        let output = command(&["tenants"], ca, user).output().expect("bifroctl runs");
        output.status.success().then_some(()).ok_or(String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(call("old.pem", Some("ann")), Ok(()));
    assert!(call("old.pem", None).is_err() && call("old.pem", Some("eve")).is_err());
    assert!(api.ctl(&["tenants"], 1).contains("for TLS, write https://"));
    let mut tail = command(&["tail", "#"], "old.pem", Some("ann")).stderr(Stdio::piped()).spawn().expect("it runs");
    let mut notes = BufReader::new(tail.stderr.take().expect("it is piped")).lines().map_while(Result::ok);
    assert_eq!(notes.next().as_deref(), Some("listening"));

    let monitoring = broker.address("monitoring");
    let statuses = ["/healthz", "/readyz", "/metrics", "/api/v1/nodes", "/api/v1/clients"]
        .map(|path| http::get(monitoring, path).status);
    assert_eq!(statuses, [200, 200, 200, 404, 404]);
    assert!(http::metric_values(monitoring, "/metrics", "bifro_api_handshakes_failed_total")[0] >= 3.0);

    let renewed = new.issue("node", &["localhost"], false);
    std::fs::write(broker.dir.join("admin.pem"), renewed.certificate).expect("it is the test's");
    assert!(!broker.reload().contains("reload done"), "the key does not fit yet");
    assert_eq!(call("old.pem", Some("ann")), Ok(()));
    std::fs::write(broker.dir.join("admin.key"), renewed.key).expect("it is the test's");
    assert!(broker.reload().contains("reload done"));
    assert_eq!(call("new.pem", Some("ann")), Ok(()));
    let refused = call("old.pem", Some("ann")).expect_err("the old CA is not enough");
    assert!(refused.contains("name the CA of its certificate"), "{refused}");
    let open_streams = || http::metric_values(monitoring, "/metrics", "bifro_api_streams")[0];
    let deadline = Instant::now() + PATIENCE;
    while open_streams() > 0.0 && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(50));
    }
    let open = open_streams();
    tail.kill().and_then(|()| tail.wait()).expect("it is the test's");
    assert_eq!(open, 0.0, "a reload ends the streams of clients with certificates");
}
