//! Every way to take a right away, against every way to log in, against everything that can be waiting.
//!
//! Each row of the table has a tenant of its own, with these clients:
//!
//! | client | when the right ends | what it has |
//! |---|---|---|
//! | `live` | connected | a will, a subscription, a place in a group, and work for a queue |
//! | `away` | absent | a delayed will, and a place in the group |
//! | `sleeper` | absent | a queued message |
//! | `heir` | absent, and of another user | a place in the group |
//!
//! The rows of [`Way::Nothing`] show that messages and wills come while the right lasts.

mod releases;
mod returning;
mod site;

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::{Client, ConnectOptions, until};
use serde_json::{Value, json};
use site::Site;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Login {
    Anonymous,
    Users,
    PasswordFile,
    Scram,
    Token,
    WebService,
    Database,
    Certificate,
    TokenWithCertificate,
    CertificateAtProxy,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    BanUser,
    BanClientId,
    BanAddress,
    DisableUser,
    DeleteUser,
    NewPassword,
    RevokeCertificate,
    RevokeIntermediate,
    RemoveAuthority,
    SuspendTenant,
    DeleteTenant,
    RuleInApi,
    RuleInFile,
    RuleInDatabase,
    OtherRole,
    Nothing,
}

const ALL: &[Login] = {
    use Login::*;
    &[
        Anonymous,
        Users,
        PasswordFile,
        Scram,
        Token,
        WebService,
        Database,
        Certificate,
        TokenWithCertificate,
        CertificateAtProxy,
    ]
};
const NAMED: &[Login] = ALL.split_at(1).1;
const WITH_PASSWORD: &[Login] = &[Login::Users, Login::PasswordFile, Login::Scram, Login::Database];
const WITH_CERTIFICATE: &[Login] = &[Login::Certificate, Login::TokenWithCertificate];

const TABLE: [(Way, &[Login]); 16] = [
    (Way::BanUser, NAMED),
    (Way::BanClientId, ALL),
    (Way::BanAddress, ALL),
    (Way::DisableUser, NAMED),
    (Way::DeleteUser, WITH_PASSWORD),
    (Way::NewPassword, WITH_PASSWORD),
    (Way::RevokeCertificate, WITH_CERTIFICATE),
    (Way::RevokeIntermediate, WITH_CERTIFICATE),
    (Way::RemoveAuthority, WITH_CERTIFICATE),
    (Way::SuspendTenant, ALL),
    (Way::DeleteTenant, ALL),
    (Way::RuleInApi, ALL),
    (Way::RuleInFile, ALL),
    (Way::RuleInDatabase, &[Login::Database]),
    (Way::OtherRole, NAMED),
    (Way::Nothing, ALL),
];

const GROUP: &str = "$share/g/work";
/// Members are drawn at random, so it is unlikely that one gets all these messages by chance.
const ROUNDS: usize = 6;
/// An hour, as the value of a property.
const HOUR: [u8; 4] = 3_600_u32.to_be_bytes();

struct Row {
    way: Way,
    login: Login,
    tenant: String,
}

fn kept(id: &str) -> ConnectOptions {
    let properties = [&[0x11], &HOUR[..]].concat();
    ConnectOptions { properties, clean: false, keep_alive: 600, ..ConnectOptions::new(Version::V5, id) }
}

/// The will is retained, so the API shows it even if the tenant admits nobody.
fn with_will(id: &str, properties: Vec<u8>) -> ConnectOptions {
    ConnectOptions { will: Some((format!("will/{id}"), vec![1], QoS::AtLeastOnce, true, properties)), ..kept(id) }
}

fn subscribed(client: Option<Client>, filters: &[&str]) -> Client {
    let mut client = client.expect("it is admitted");
    filters.iter().for_each(|filter| assert_eq!(client.subscribe(filter, QoS::AtLeastOnce), 1, "{filter}"));
    client
}

impl Row {
    fn new(way: Way, login: Login) -> Self {
        Self { way, login, tenant: format!("{way:?}-{login:?}").to_lowercase() }
    }

    fn user(&self) -> &'static str {
        if self.login == Login::Anonymous { "" } else { "dev" }
    }

    const fn keeps_connection(&self) -> bool {
        matches!(self.way, Way::RuleInApi | Way::RuleInFile | Way::OtherRole | Way::Nothing)
    }

    const fn has_heir(&self) -> bool {
        !matches!(self.way, Way::BanAddress | Way::SuspendTenant | Way::DeleteTenant | Way::Nothing)
    }

    fn call(&self, site: &Site, operation: &str, mut fields: Value) -> Value {
        fields["tenant"] = self.tenant.as_str().into();
        site.api().ok(operation, &fields)
    }

    fn publish(&self, site: &Site, topic: &str) {
        self.call(site, "POST /publish", json!({ "topic": topic, "qos": 1 }));
    }

    fn until_absent(&self, site: &Site, id: &str) {
        until("the client has left", || {
            let (status, session) = site.api().call("GET /session", &json!({ "tenant": self.tenant, "client_id": id }));
            status == 404 || session["connected"] == false
        });
    }

    /// Returns the client that stays connected.
    fn prepare(&self, site: &Site) -> Client {
        if self.login == Login::Users {
            self.call(site, "POST /users", json!({ "user": "dev", "password_hash": site.hash }));
        }
        subscribed(site.connect(self, kept("sleeper")), &["news"]).disconnect();
        drop(subscribed(site.connect(self, with_will("away", [&[0x18], &HOUR[..]].concat())), &[GROUP]));
        subscribed(site.connect_heir(self), &[GROUP]).disconnect();
        ["sleeper", "away", "heir"].into_iter().for_each(|id| self.until_absent(site, id));
        self.publish(site, "news");
        subscribed(site.connect(self, with_will("live", Vec::new())), &["news", GROUP, "$queue/jobs"])
    }

    /// The other ways are changes of files or of the database.
    fn revoke_by_api(&self, site: &Site) {
        let call = |operation, fields| drop(self.call(site, operation, fields));
        let ban = |kind: &str, value: &str| call("POST /bans", json!({ "kind": kind, "value": value }));
        let set_user = if self.login == Login::Users { "PATCH /user" } else { "POST /users" };
        match (self.way, self.login) {
            (Way::BanUser, _) => ban("user", "dev"),
            (Way::BanClientId, _) => ["live", "away", "sleeper"].into_iter().for_each(|id| ban("client_id", id)),
            (Way::BanAddress, _) => ban("address", "127.0.0.0/8"),
            (Way::DisableUser, _) => call(set_user, json!({ "user": "dev", "disabled": true })),
            (Way::DeleteUser, Login::Users) => call("DELETE /user", json!({ "user": "dev" })),
            (Way::NewPassword, Login::Users) => call(set_user, json!({ "user": "dev", "generate_secret": true })),
            (Way::SuspendTenant, _) => call("POST /tenant/suspend", json!({})),
            (Way::DeleteTenant, _) => {
                until("it is gone", || self.call(site, "DELETE /tenant", json!({}))["done"] == true);
            }
            (Way::RuleInApi, _) => {
                let rule = format!("deny all user={:?} #", self.user());
                call("PUT /rules", json!({ "scope": "platform", "rules": [rule] }));
            }
            (Way::OtherRole, _) => {
                call("PUT /rules", json!({ "scope": "role", "name": "mute", "rules": ["deny all #"] }));
                call(set_user, json!({ "user": "dev", "roles": ["mute"] }));
            }
            _ => {}
        }
    }

    /// The connection, its subscription, and its share of the group and the queue.
    fn check_connected(&self, site: &Site, mut live: Client) {
        if self.way == Way::Nothing {
            for topic in ["news", "work", "jobs"] {
                self.publish(site, topic);
                assert!(matches!(live.recv_publish().packet(), Packet::Publish(it) if it.topic == topic));
            }
            assert!(!live.publish_acked("out", b"").is_error());
        } else if self.keeps_connection() {
            self.publish(site, "news");
            self.check_heir(site);
            assert_eq!(live.publish_acked("out", b""), Reason::NOT_AUTHORIZED);
            live.expect_silence();
        } else {
            let (last, codes) = (live.recv(), [Reason::NOT_AUTHORIZED, Reason::ADMINISTRATIVE_ACTION]);
            assert!(matches!(last.packet(), Packet::Disconnect(it) if codes.contains(&it.reason)), "{last:?}");
        }
        drop(live);
        self.until_absent(site, "live");
    }

    /// The other user gets all messages of the group, although it is absent, and the job.
    fn check_heir(&self, site: &Site) {
        (0..ROUNDS).for_each(|_| self.publish(site, "work"));
        self.publish(site, "jobs");
        let mut heir = site.connect_heir(self).expect("it keeps its rights");
        heir.recv_publishes(ROUNDS);
        let mut heir = subscribed(Some(heir), &["$queue/jobs"]);
        heir.recv_publish();
        heir.unsubscribe("$queue/jobs");
        heir.disconnect();
        self.until_absent(site, "heir");
    }

    /// The places in the group, the queued message, and both wills.
    fn check_stored(&self, site: &Site) {
        if self.has_heir() {
            self.check_heir(site);
        }
        let sleeper = site.connect(self, kept("sleeper"));
        assert_eq!(sleeper.is_some(), self.keeps_connection() || self.way == Way::RuleInDatabase);
        match sleeper {
            Some(mut sleeper) if self.way == Way::Nothing => drop(sleeper.recv_publish()),
            Some(mut sleeper) => {
                let queue = json!({ "tenant": self.tenant, "client_id": "sleeper" });
                until("the message is dropped", || site.api().list("/session/queue", &queue).is_empty());
                sleeper.expect_silence();
            }
            None => {}
        }
        // The end of its session makes a delayed will due.
        let away = json!({ "tenant": self.tenant, "client_id": "away" });
        until("the session has ended", || site.api().call("DELETE /session", &away).0 == 404);
    }

    fn check_wills(&self, site: &Site, published: &[&str]) {
        let wills = || site.api().column("/retained", &json!({ "tenant": self.tenant }), "/message/topic");
        if self.way == Way::Nothing {
            until("the wills are published", || wills() == published);
        } else {
            assert_eq!(wills(), [""; 0]);
        }
    }
}

/// Runs a step for several rows at a time. A failure names its row, as the name of its thread.
fn each<'r, I: Send, O: Send>(
    mut rows: impl Iterator<Item = (&'r Row, I)>,
    step: impl Fn(&Row, I) -> O + Sync,
) -> Vec<O> {
    let (step, mut outcomes) = (&step, Vec::new());
    while rows.size_hint().0 > 0 {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(rows.by_ref().take(ALL.len()).map(|(row, input)| {
                let thread = std::thread::Builder::new().name(row.tenant.clone());
                thread.spawn_scoped(scope, move || step(row, input)).unwrap()
            }));
            outcomes.extend(threads.into_iter().map(|thread| thread.join().expect("a row has failed")));
        });
    }
    outcomes
}

fn run_table(nodes: usize, meanwhile: impl FnOnce(&mut Site)) {
    let mut rows = Vec::new();
    for (way, logins) in TABLE {
        rows.extend(logins.iter().map(|&login| Row::new(way, login)));
    }
    let Some(mut site) = Site::start(nodes, &rows) else { return };
    let all = || rows.iter().map(|row| (row, ()));
    let connected = each(all(), |row, ()| row.prepare(&site));
    // A reload checks all clients again. It comes first, so that it cannot cover for the API.
    site.revoke_in_database(&rows);
    site.revoke_in_files(&rows);
    site.nodes.iter().for_each(|node| assert!(node.reload().contains("reload done")));
    each(rows.iter().zip(connected), |row, live| {
        row.revoke_by_api(&site);
        row.check_connected(&site, live);
    });
    meanwhile(&mut site);
    each(all(), |row, ()| row.check_stored(&site));
    // The wills that must come were due last, and are awaited first.
    each(all().rev(), |row, ()| row.check_wills(&site, &["will/away", "will/live"]));
}

#[test]
fn a_right_ends_at_once_and_stays_ended_after_a_restart() {
    run_table(1, |site| site.nodes = vec![site.nodes.remove(0).stop().restart()]);
}

#[test]
fn a_right_ends_on_all_nodes() {
    run_table(3, |_| {});
}

#[test]
fn a_right_that_ends_while_the_node_is_down_takes_the_will_of_a_lost_connection() {
    let rows = [
        Row::new(Way::Nothing, Login::PasswordFile),
        Row::new(Way::DeleteUser, Login::PasswordFile),
        Row::new(Way::NewPassword, Login::Scram),
        Row::new(Way::RevokeCertificate, Login::Certificate),
        Row::new(Way::RevokeIntermediate, Login::Certificate),
        Row::new(Way::RemoveAuthority, Login::Certificate),
        Row::new(Way::RuleInFile, Login::Token),
    ];
    let Some(mut site) = Site::start(1, &rows) else { return };
    let clean = || ConnectOptions { clean: true, properties: Vec::new(), ..with_will("live", Vec::new()) };
    let _connected = rows.each_ref().map(|row| site.connect(row, clean()).expect("it is admitted"));
    let crashed = site.nodes.remove(0).crash();
    site.revoke_in_files(&rows);
    site.nodes.push(crashed.restart());
    site.nodes[0].wait_for_metric("bifro_dropped_wills_total", |dropped| dropped == 6.0);
    rows.iter().for_each(|row| row.check_wills(&site, &["will/live"]));
}
