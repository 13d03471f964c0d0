//! Nodes with every provider, and the credentials of each row.

use super::{Login, Row, WITH_CERTIFICATE, Way, kept};
use crate::node::auth::database::Database;
use crate::node::auth::keys::{Signer, in_seconds};
use crate::node::auth::{add_user, scram, webhook_server};
use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::tls::{Authority, Identity, client_config, handshake};
use bifro_tests::{Broker, Client, ConnectOptions, cluster, process};
use serde_json::json;
use std::collections::HashMap;
use std::net::TcpStream;
use std::path::PathBuf;

const PASSWORD: &str = "secret";
const TOKEN_KEY: &str = "a secret of more than thirty-two bytes";
/// The providers of the TCP listeners, behind an anonymous one. The proxy's listener follows.
const DOORS: [&str; 6] = ["users", "password_file", "scram", "jwt", "http", "database"];

const QUERIES: &str = r#"
hash = "plain"
user_query = "SELECT password_hash, tenant, 'dev' AS username FROM logins WHERE tenant || '/dev' = ${username}"
rules_query = """SELECT 'deny' AS permission, 'all' AS action, '#' AS topic FROM logins
    WHERE tenant = ${tenant} AND ${username} <> 'heir' AND mute"""
"#;

pub(super) struct Site {
    /// Clients use the first, and the operator uses the last.
    pub(super) nodes: Vec<Broker>,
    /// Of [`PASSWORD`].
    pub(super) hash: String,
    /// The files that all nodes read.
    dir: PathBuf,
    authority: Authority,
    certificates: HashMap<String, Certified>,
    database: Database,
    web_service: webhook_server::Server,
}

/// The certificate of a row.
struct Certified {
    device: Identity,
    intermediate: Option<Identity>,
    /// A CA that only this row uses. All these have the same name, as a CA has after it got a new key.
    authority: Option<Authority>,
}

impl Certified {
    fn new(row: &Row, common: &Authority) -> Self {
        let authority = matches!(row.way, Way::RemoveAuthority | Way::Nothing).then(|| Authority::new("a namesake"));
        let root = authority.as_ref().unwrap_or(common);
        let (factory, intermediate) = matches!(row.way, Way::RevokeIntermediate | Way::RemoveAuthority)
            .then(|| root.intermediate(&row.tenant))
            .unzip();
        let mut device = factory.as_ref().unwrap_or(root).issue("dev", &[], false);
        device.certificate.extend(intermediate.as_ref().map(|it| &*it.certificate));
        Self { device, intermediate, authority }
    }
}

/// A hash of mosquitto's, which is quick to check.
fn hash(password: &str) -> String {
    use base64::prelude::{BASE64_STANDARD, Engine};
    let salt = b"twelve bytes";
    let digest = ring::digest::digest(&ring::digest::SHA512, &[password.as_bytes(), salt].concat());
    format!("$6${}${}", BASE64_STANDARD.encode(salt), BASE64_STANDARD.encode(digest))
}

/// What a proxy says that has verified the certificate of `dev`.
fn proxy_header(server_name: &str) -> Vec<u8> {
    let field = |kind: u8, value: &[u8]| [&[kind, 0, value.len() as u8], value].concat();
    let addresses = vec![127, 0, 0, 1, 127, 0, 0, 1, 4, 0, 4, 1];
    let tls = [vec![7, 0, 0, 0, 0], field(0x22, b"dev")].concat();
    let body = [addresses, field(0x02, server_name.as_bytes()), field(0x20, &tls)].concat();
    [b"\r\n\r\n\0\r\nQUIT\n\x21".to_vec(), field(0x11, &body)].concat()
}

impl Site {
    /// `None` if PostgreSQL is not installed.
    pub(super) fn start(count: usize, rows: &[Row]) -> Option<Self> {
        let (database, authority) = (Database::postgres()?, Authority::new("the authority"));
        let tenants = Vec::from_iter(rows.iter().map(|row| &*row.tenant));
        database.sql(&format!(
            "CREATE TABLE logins AS SELECT unnest('{{{}}}'::text[]) AS tenant, '{PASSWORD}' AS password_hash, \
             false AS mute",
            tenants.join(",")
        ));
        let certified = rows.iter().filter(|row| WITH_CERTIFICATE.contains(&row.login));
        let certificates = certified.map(|row| (row.tenant.clone(), Certified::new(row, &authority))).collect();
        let (dir, web_service) = (process::fresh_dir("revoked"), webhook_server::Server::start());
        let mut site =
            Self { nodes: Vec::new(), hash: hash(PASSWORD), dir, authority, certificates, database, web_service };
        let server = site.authority.issue("server", &tenants, false);
        site.write("server.pem", &server.certificate);
        site.write("server.key", &server.key);
        site.write("token.key", TOKEN_KEY);
        for password in [PASSWORD, "another"] {
            add_user(&site.dir.join(password), "dev", password, &["--scram", "--iterations", "4096"]);
        }
        site.write_rights(rows, |_| Way::Nothing);
        let config = site.config(&tenants);
        if count == 1 {
            site.nodes.push(Broker::start(2, &config));
        } else {
            site.nodes = cluster::cluster_with(count, &config);
            crate::connectors::nodes::until_replicated(&site.nodes);
        }
        Some(site)
    }

    fn config(&self, tenants: &[&str]) -> String {
        let (dir, web_service) = (self.dir.display(), self.web_service.address);
        let listener = "[[listener]]\nbind = '127.0.0.1:0'";
        let doors = DOORS.map(|provider| format!("{listener}\nprotocol = 'tcp'\nauth = ['{provider}']\n")).concat();
        let names = Vec::from_iter(tenants.iter().map(|tenant| format!("{tenant} = '{tenant}'"))).join(", ");
        let by_name = format!("tenants_share_credentials = true\ntenant_by_server_name = {{ {names} }}");
        let queue =
            |tenant| format!("[[queue]]\ntenant = '{tenant}'\nname = 'jobs'\nfilters = ['jobs']\npartitions = 1\n");
        let (queues, database) = (String::from_iter(tenants.iter().map(queue)), self.database.table(QUERIES));
        format!(
            "{queues}{doors}
            {listener}
            protocol = 'tcp'
            auth = ['certificate']
            proxy_protocol = true
            proxy_trusted = ['127.0.0.1/32']
            proxy_certificate = true
            {by_name}
            {listener}
            protocol = 'tls'
            auth = ['jwt', 'certificate', 'anonymous']
            {by_name}
            tls.certificate = '{dir}/server.pem'
            tls.key = '{dir}/server.key'
            tls.client_ca = '{dir}/ca.pem'
            tls.client_auth = 'optional'
            tls.crl = ['{dir}/revoked.pem']
            [acl]
            file = '{dir}/acl'
            [auth]
            password_file.path = '{dir}/passwords'
            scram.path = '{dir}/scram'
            jwt = {{ secret_file = '{dir}/token.key', tenant_claim = 'tenant' }}
            http.url = 'http://{web_service}/'
            certificate.user = 'common_name'
            {database}"
        )
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.join(name), text).unwrap();
    }

    /// Writes the files as they are after each row has gone the way that `way_of` returns.
    fn write_rights(&self, rows: &[Row], way_of: impl Fn(&Row) -> Way) {
        let ([mut passwords, mut scram, mut acl], mut revoked) = (<[String; 3]>::default(), Vec::new());
        let mut authorities = self.authority.pem();
        for row @ Row { tenant, login, .. } in rows {
            let password = if way_of(row) == Way::NewPassword { "another" } else { PASSWORD };
            match way_of(row) {
                Way::DeleteUser => continue,
                Way::RuleInFile => acl += &format!("deny all tenant={tenant} user={:?} #\n", row.user()),
                Way::RevokeCertificate => revoked.push(&self.certificates[tenant].device),
                Way::RevokeIntermediate => revoked.extend(&self.certificates[tenant].intermediate),
                Way::Nothing => {
                    authorities.extend(self.certificates.get(tenant).and_then(|it| Some(it.authority.as_ref()?.pem())))
                }
                _ => {}
            }
            match login {
                Login::PasswordFile => passwords += &format!("{tenant}/dev:{}\n", hash(password)),
                Login::Scram => {
                    scram += &format!("{tenant}/{}", std::fs::read_to_string(self.dir.join(password)).unwrap())
                }
                _ => {}
            }
        }
        self.write("ca.pem", &authorities);
        self.write("passwords", &passwords);
        self.write("scram", &scram);
        self.write("acl", &(acl + "allow all #\nallow all $queue/#\n"));
        self.write("revoked.pem", &self.authority.revoke(&revoked));
    }

    pub(super) fn revoke_in_files(&self, rows: &[Row]) {
        self.write_rights(rows, |row| row.way);
    }

    pub(super) fn revoke_in_database(&self, rows: &[Row]) {
        for row in rows.iter().filter(|row| row.login == Login::Database) {
            let change = match row.way {
                Way::DeleteUser => "DELETE FROM logins",
                Way::NewPassword => "UPDATE logins SET password_hash = 'another'",
                Way::RuleInDatabase => "UPDATE logins SET mute = true",
                _ => continue,
            };
            self.database.sql(&format!("{change} WHERE tenant = '{}'", row.tenant));
        }
        self.api().until("POST /users/refresh", &json!({}), |done| done["unanswered"] == json!([]));
    }

    pub(super) fn api(&self) -> Api {
        Api::of(self.nodes.last().unwrap())
    }

    /// `None` if the client is refused.
    pub(super) fn connect(&self, row: &Row, options: ConnectOptions) -> Option<Client> {
        self.connect_as(&row.tenant, "dev", row.login, options)
    }

    pub(super) fn connect_heir(&self, row: &Row) -> Option<Client> {
        self.connect_as(&row.tenant, "heir", Login::Token, kept("heir"))
    }

    fn open(&self, tenant: &str, login: Login) -> Option<Client> {
        let node = &self.nodes[0];
        let plain = |index| Client::open(node.nth_address("tcp", index), Version::V5);
        Some(match login {
            Login::Anonymous | Login::Certificate | Login::TokenWithCertificate => {
                let config = client_config(&self.authority, self.certificates.get(tenant).map(|it| &it.device));
                let stream = handshake(TcpStream::connect(node.address("tls")).unwrap(), tenant, &config).ok()?;
                Client::over(Box::new(stream), Version::V5)
            }
            Login::CertificateAtProxy => {
                let mut client = plain(DOORS.len() + 1);
                client.send_bytes(&proxy_header(tenant));
                client
            }
            // These logins are in the order of the listeners.
            _ => plain(login as usize),
        })
    }

    fn connect_as(&self, tenant: &str, user: &str, login: Login, mut options: ConnectOptions) -> Option<Client> {
        let (mut client, name) = (self.open(tenant, login)?, format!("{tenant}/{user}"));
        let mut exchange = scram::Exchange::new(&name, PASSWORD, "nonce");
        match login {
            Login::Anonymous | Login::Certificate | Login::CertificateAtProxy => {}
            Login::Scram => options.properties.extend(scram::properties(scram::METHOD, &exchange.first())),
            Login::Token | Login::TokenWithCertificate => {
                let claims = json!({ "sub": user, "tenant": tenant, "exp": in_seconds(3_600) });
                options.credentials = Some((name, Signer::secret(TOKEN_KEY.as_bytes()).token(None, &claims)));
            }
            _ => options.credentials = Some((name, PASSWORD.to_owned())),
        }
        client.send_bytes(&options.encode());
        if login == Login::Scram {
            let challenge = scram::recv_auth(&mut client, Reason::CONTINUE_AUTHENTICATION);
            scram::send_auth(&mut client, Reason::CONTINUE_AUTHENTICATION, scram::METHOD, &exchange.last(&challenge));
        }
        let answer = client.try_recv()?;
        let Packet::ConnAck(ack) = answer.packet() else { panic!("not a CONNACK: {answer:?}") };
        match ack.reason {
            Reason::SUCCESS => Some(client),
            Reason::BAD_USER_NAME_OR_PASSWORD | Reason::NOT_AUTHORIZED | Reason::BANNED => None,
            other => panic!("{other} says nothing about rights"),
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
