//! Devices with certificates behind a real HAProxy. Both configurations are those of the manual.

use super::listener_tenants::who;
use crate::documents::{Changes, example};
use bifro_core::client::Version::V5;
use bifro_mqtt::reason::Reason;
use bifro_tests::tls::{Authority, TlsStream, client_config, handshake};
use bifro_tests::{Broker, Client, ConnectOptions, foreign};
use rustls::{ClientConfig, HandshakeKind};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::process::{Child, Command};
use std::sync::Arc;
use tungstenite::{ClientRequestBuilder, Message};

fn from_manual(language: &str, changes: Changes<'_>) -> String {
    example(include_str!("../../../../docs/security.md"), "Behind a proxy", language, changes)
}

struct Proxied {
    broker: Broker,
    ca: Authority,
    haproxy: Child,
    address: SocketAddr,
}

impl Proxied {
    fn start(protocol: &str, of_broker: Changes<'_>, of_proxy: Changes<'_>) -> Option<Self> {
        let program = foreign::find_server("haproxy")?;
        let ca = Authority::new("devices");
        let server = ca.issue("proxy", &["localhost", "acme.test", "zenith.test"], false);
        let (own, trusted) = (server.certificate + &server.key, ca.pem());
        let here = [("10.0.0.1:1883", "127.0.0.1:0"), ("10.0.1.0/24", "127.0.0.1"), ("tcp", protocol)];
        let files = [("server.pem", own.as_bytes()), ("ca.pem", trusted.as_bytes())];
        let broker = Broker::start_with(1, &from_manual("toml", &[&here, of_broker].concat()), &files);
        let target = broker.address(protocol).to_string();
        let here = [(":8883", "fd@0"), ("10.0.0.1:1883", &*target), ("/etc/haproxy/", "")];
        let config = broker.dir.join("haproxy.cfg");
        std::fs::write(&config, from_manual("haproxy", &[&here, of_proxy].concat())).expect("a file");
        // HAProxy inherits its socket, so that the system chooses the port.
        let socket = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = socket.local_addr().expect("it is bound");
        let mut command = Command::new(program);
        command.args(["-db", "-n", "50", "-f"]).arg(config).current_dir(&broker.dir).stdin(OwnedFd::from(socket));
        Some(Self { haproxy: command.spawn().expect("HAProxy starts"), broker, ca, address })
    }

    fn device(&self, name: &str) -> Arc<ClientConfig> {
        client_config(&self.ca, Some(&self.ca.issue(name, &[], false)))
    }

    fn dial(&self, name: &str, config: &Arc<ClientConfig>) -> TlsStream {
        TcpStream::connect(self.address).and_then(|socket| handshake(socket, name, config)).expect("a handshake")
    }

    /// As whom a client gets in. That must be the same after a full handshake and in a resumed session.
    fn login_twice(&self, name: &str, config: &Arc<ClientConfig>) -> Result<String, Reason> {
        let [full, resumed] = [HandshakeKind::Full, HandshakeKind::Resumed].map(|kind| {
            let stream = self.dial(name, config);
            assert_eq!(stream.conn.handshake_kind(), Some(kind));
            who(&self.broker, Client::over(Box::new(stream), V5), Some(("admin", "")))
        });
        assert_eq!(full, resumed);
        full
    }
}

impl Drop for Proxied {
    fn drop(&mut self) {
        let _ = self.haproxy.kill().and_then(|()| self.haproxy.wait());
    }
}

#[test]
fn the_name_in_the_certificate_is_the_user_whatever_the_client_claims() {
    let Some(site) = Proxied::start("tcp", &[], &[]) else { return };
    assert_eq!(site.login_twice("localhost", &site.device("Zähler 7")).as_deref(), Ok("default/Zähler 7"));
}

#[test]
fn the_name_reaches_a_websocket_listener_with_a_browsers_cookies() {
    let Some(site) = Proxied::start("ws", &[], &[]) else { return };
    let request = ClientRequestBuilder::new("ws://localhost/mqtt".parse().expect("a URL")).with_sub_protocol("mqtt");
    let request = request.with_header("Cookie", format!("login={}", "x".repeat(40_000)));
    let (mut socket, _) = tungstenite::client(request, site.dial("localhost", &site.device("meter"))).expect("101");
    socket.send(Message::binary(ConnectOptions::new(V5, "c").encode())).expect("it is open");
    site.broker.wait_for_log("the client", |line| line.contains("client_connected") && line.contains("\"meter\""));
}

#[test]
fn only_a_verified_certificate_counts_and_the_server_name_chooses_the_tenant() {
    let tenants = "tenant_by_server_name = { 'acme.test' = 'acme', 'zenith.test' = 'zenith' }\n\
                   tenants_share_credentials = true\nauth =";
    for version in ["TLSv1.2", "TLSv1.3"] {
        let lax = format!("verify optional ca-ignore-err all crt-ignore-err all ssl-max-ver {version}");
        let Some(site) = Proxied::start("tcp", &[("auth =", tenants)], &[("verify required", &lax)]) else { return };
        assert_eq!(site.login_twice("acme.test", &site.device("meter")).as_deref(), Ok("acme/meter"));
        assert_eq!(site.login_twice("zenith.test", &site.device("meter")).as_deref(), Ok("zenith/meter"));
        assert_eq!(site.login_twice("localhost", &site.device("meter")), Err(Reason::NOT_AUTHORIZED));
        let (foreign, expired) =
            (Authority::new("other").issue("meter", &[], false), site.ca.issue("meter", &[], true));
        for identity in [None, Some(&foreign), Some(&expired)] {
            let result = site.login_twice("acme.test", &client_config(&site.ca, identity));
            assert_eq!(result, Err(Reason::BAD_USER_NAME_OR_PASSWORD), "{version}");
        }
    }
}

#[test]
fn a_proxy_at_another_address_gets_nobody_in() {
    let Some(site) = Proxied::start("tcp", &[("[\"127.0.0.1\"]", "[\"127.0.0.2\"]")], &[]) else { return };
    Client::over(Box::new(site.dial("localhost", &site.device("meter"))), V5).expect_closed();
    site.broker.wait_for_log("the refusal", |line| line.contains("proxy_trusted"));
}
