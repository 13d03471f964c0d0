//! Renders node.toml and collects the files that it names.

use super::OutputFile;
use super::access::AccessFiles;
use super::bridges::Connector;
use super::listener::{Authorities, Endpoint, Listener, Tls};
use super::report::Report;
use super::settings::Settings;
use crate::server::ADMIN_PORT;
use std::path::Path;
use toml::Value;

pub(super) const NAME: &str = "node.toml";
pub(super) const USERS: &str = "users.csv";
pub(super) const RULES: &str = "rules.jsonl";

const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;

/// All output files, and the port of the admin endpoint.
pub(super) fn render(
    listeners: &[Listener<'_>],
    access: AccessFiles,
    settings: &Settings,
    connectors: Vec<Connector>,
    report: &Report,
) -> (Vec<OutputFile>, u16) {
    let mut out = Writer::default();
    out.text += "# Imported from mosquitto. `bifro-uring --config node.toml --print-config` shows all other keys.\n";
    for listener in listeners {
        out.listener(listener);
    }
    if listeners.iter().any(|listener| listener.access.anonymous) {
        out.table("auth.anonymous");
        out.key("loopback_only", false);
    }
    if listeners.iter().any(|listener| listener.access.certificate) {
        out.table("auth.certificate");
        out.key("user", "common_name");
    }
    if let Some(text) = access.passwords {
        out.table("auth.password_file");
        out.file("path", OutputFile { name: "passwords".to_owned(), text, mode: PRIVATE });
    }
    if let Some(text) = access.acl {
        out.table("acl");
        out.file("file", OutputFile { name: "acl.conf".to_owned(), text, mode: PUBLIC });
    }
    if let Some(accounts) = access.accounts {
        out.files.push(OutputFile { name: RULES.to_owned(), text: accounts.rules, mode: PUBLIC });
        out.files.push(OutputFile { name: USERS.to_owned(), text: accounts.users, mode: PRIVATE });
    }
    let port = (ADMIN_PORT..=u16::MAX).find(|port| !out.ports.contains(port)).unwrap_or(0);
    out.table("admin");
    out.key("bind", format!("127.0.0.1:{port}"));
    for (table, keys) in &settings.0 {
        out.table(table);
        keys.iter().for_each(|(key, value)| out.key(key, value.clone()));
    }
    connectors.into_iter().for_each(|connector| out.connector(connector));
    if report.count() > 0 {
        out.text += "\n# To review:\n";
        out.text.extend(report.to_string().lines().flat_map(|note| ["# ", note, "\n"]));
    }
    out.files.insert(0, OutputFile { name: NAME.to_owned(), text: out.text, mode: PUBLIC });
    (out.files, port)
}

#[derive(Default)]
struct Writer {
    text: String,
    files: Vec<OutputFile>,
    ports: Vec<u16>,
}

impl Writer {
    fn table(&mut self, name: &str) {
        self.text += &format!("\n[{name}]\n");
    }

    fn key(&mut self, key: &str, value: impl Into<Value>) {
        self.text += &format!("{key} = {}\n", value.into());
    }

    fn file(&mut self, key: &str, file: OutputFile) {
        self.key(key, file.name.as_str());
        self.files.push(file);
    }

    fn listener(&mut self, listener: &Listener<'_>) {
        let addresses = match &listener.endpoint {
            Endpoint::Addresses(addresses) => addresses,
            Endpoint::Unix(path) => {
                self.begin_listener(listener, "unix");
                self.key("path", path.as_str());
                // Under the usual umask, only its owner can connect to mosquitto's socket.
                self.text += "mode = 0o600\n";
                return;
            }
        };
        let protocol = match (listener.websockets, listener.tls.is_some()) {
            (false, false) => "tcp",
            (false, true) => "tls",
            (true, false) => "ws",
            (true, true) => "wss",
        };
        for address in addresses {
            self.begin_listener(listener, protocol);
            self.key("bind", address.to_string());
            self.ports.push(address.port());
            if !listener.origins.is_empty() {
                self.key("ws_origins", listener.origins.clone());
            }
            if let Some(tls) = &listener.tls {
                self.tls(tls);
            }
        }
    }

    fn begin_listener(&mut self, listener: &Listener<'_>, protocol: &str) {
        self.text += &format!("\n# {}\n[[listener]]\n", listener.at.to_string().escape_debug());
        self.key("protocol", protocol);
        self.key("auth", listener.access.chain());
        if let Some(max) = listener.connections_max {
            self.key("connections_max", max);
        }
    }

    fn connector(&mut self, Connector { at, name, keys, password, ca }: Connector) {
        self.text += &format!("\n# {}\n[[connector]]\n", at.to_string().escape_debug());
        self.key("name", name.as_str());
        keys.into_iter().for_each(|(key, value)| self.key(key, value));
        if let Some(password) = password {
            let file = OutputFile { name: format!("{name}.password"), text: password + "\n", mode: PRIVATE };
            self.file("password_file", file);
        }
        if let Some(ca) = ca {
            self.authorities("ca_file", ca, format!("{name}.ca.pem"));
        }
    }

    /// A bundle is written to the file `name`.
    fn authorities(&mut self, key: &str, authorities: Authorities, name: String) {
        match authorities {
            Authorities::File(path) => self.key(key, path.display().to_string()),
            Authorities::Bundle(text) => self.file(key, OutputFile { name, text, mode: PUBLIC }),
        }
    }

    fn tls(&mut self, tls: &Tls) {
        let text = |path: &Path| path.display().to_string();
        self.text += "[listener.tls]\n";
        self.key("certificate", text(&tls.certificate));
        self.key("key", text(&tls.key));
        if tls.requires_tls_13 {
            self.key("min_version", "1.3");
        }
        let Some(client_ca) = tls.client_ca.clone() else { return };
        self.authorities("client_ca", client_ca, format!("client-ca-{}.pem", self.files.len() + 1));
        self.key("client_auth", "required");
        if let Some(crl) = &tls.crl {
            self.key("crl", vec![text(crl)]);
            // OpenSSL refuses a client if the list of its CA is missing or has expired.
            self.key("crl_strict", true);
        }
    }
}
