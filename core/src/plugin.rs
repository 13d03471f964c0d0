//! Plugin interfaces: authentication (asynchronous, by request id) and authorisation (synchronous, from memory).
//!
//! Both fail closed: an error, a timeout or an unreadable source denies.

use crate::client::{Client, ClientInfo, Transport, Version};
use crate::credentials::{Credentials, Reliance};
use crate::ids::ReqId;
use crate::message::QoS;
use crate::ports::GroupName;
use crate::tenant::TenantName;
use crate::time::{Calendar, Instant};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

/// What a client wants to do with a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Publish to a topic name.
    Publish,
    /// Subscribe to a topic filter, or receive a topic name.
    Subscribe,
}

/// Allow or deny. The first matching rule decides. If there are rules and none matches, access is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The action is permitted.
    Allow,
    /// The action is refused.
    Deny,
}

/// One access rule: `effect` for `action` (both if none) on topics that `pattern` matches.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rule {
    /// Allow or deny.
    pub effect: Effect,
    /// The action it is about; none means both.
    pub action: Option<Action>,
    /// Topic filter; `%c`, `%u` and `%t` stand for client id, user and tenant.
    pub pattern: Box<str>,
}

/// How a client publishes or subscribes. A rule can depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manner<'a> {
    /// The QoS of the message, or of the subscription.
    pub qos: QoS,
    /// Whether the message is to be retained.
    pub retain: bool,
    /// The shared group of the subscription, and whether it is ordered.
    pub group: Option<(&'a str, bool)>,
}

impl<'a> Manner<'a> {
    /// That of a published message.
    pub const fn message(qos: QoS, retain: bool) -> Self {
        Self { qos, retain, group: None }
    }

    /// That of a subscription.
    pub const fn subscription(qos: QoS, group: Option<(&'a str, bool)>) -> Self {
        Self { qos, retain: false, group }
    }

    /// As [`Manner::subscription`], for the group of a route.
    pub fn member(qos: QoS, group: Option<&'a GroupName>) -> Self {
        Self::subscription(qos, group.map(|group| (&*group.name, group.ordered)))
    }
}

/// The result of a permission check. A greater one is stricter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Permitted as a whole.
    Allowed,
    /// A subscription is permitted, but some topics its filter covers are not: check each delivery.
    Partly,
    /// Only some topics of the subscription's filter are permitted. The subscription is refused, or treated as
    /// [`Verdict::Partly`].
    Beyond,
    /// Refused.
    Denied,
}

/// Checks permissions from memory; called on shards, so it must not block.
pub trait Authorizer: Send + Sync + core::fmt::Debug {
    /// May `client` do `action` on `topic`? `topic` is a topic filter for subscriptions (without any `$share` prefix)
    /// and a topic name for publishing and for deliveries. For a name, [`Verdict::Partly`] and [`Verdict::Beyond`] mean
    /// that the answer depends on the [`Manner`].
    fn check(&self, client: &ClientInfo, action: Action, topic: &str) -> Verdict;

    /// May `client` publish or receive the topic name `topic` in this manner?
    fn permits(&self, client: &ClientInfo, action: Action, topic: &str, _manner: Manner<'_>) -> bool {
        self.check(client, action, topic) == Verdict::Allowed
    }

    /// Whether `client` may receive the topic name `topic` only in another manner than this.
    fn bars_manner(&self, client: &ClientInfo, topic: &str, manner: Manner<'_>) -> bool {
        !self.permits(client, Action::Subscribe, topic, manner)
            && self.check(client, Action::Subscribe, topic) != Verdict::Denied
    }

    /// May `client` subscribe to `filter`? A rule can allow a filter and its messages, but no narrower filter.
    fn check_filter(&self, client: &ClientInfo, filter: &str, _manner: Manner<'_>) -> Verdict {
        self.check(client, Action::Subscribe, filter)
    }

    /// Gives a client that has just logged in those attributes that its rules need.
    fn attach(&self, _client: &mut ClientInfo, _attributes: &[Arc<dyn Attributes>]) {}

    /// Why something that `client` has left behind no longer holds, if this node knows that for certain. A revocation
    /// closes open connections, so this is asked only for what outlives them.
    fn revocation(&self, _client: &ClientInfo, _remnant: Remnant) -> Option<&'static str> {
        None
    }

    /// Why the listener with this index no longer admits a client that is connected to it. It is asked after a reload.
    fn objection_to_login(&self, _client: &ClientInfo, _listener: usize) -> Option<&'static str> {
        None
    }

    /// Whether this node has the changes of rights that are older than `age`, as far as it can get them.
    fn is_current(&self, _age: Duration) -> bool {
        true
    }
}

/// What outlives a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remnant {
    /// It ends with the credentials of its login.
    Will,
    /// The place of an absent client in a shared group. Likewise.
    GroupMember,
    /// It belongs to the user, so it outlasts a new password or certificate.
    DelayedMessage,
}

/// Verified facts about a client, such as the claims of its token.
pub trait Attributes: Send + Sync + core::fmt::Debug {
    /// The value of the placeholder `${name}`.
    fn value(&self, name: &str) -> Option<String>;
}

/// The input to an authentication chain, from CONNECT or a later AUTH packet.
#[derive(Clone, Debug)]
pub struct AuthRequest {
    /// Listener on which the client arrived; chooses the chain.
    pub listener: u16,
    /// Protocol version.
    pub version: Version,
    /// Transport.
    pub transport: Transport,
    /// Peer address.
    pub peer: Option<SocketAddr>,
    /// Why `peer` may not be the real client, if so: a proxy forwarded the connection, or a web page opened it.
    pub elsewhere: Option<Box<str>>,
    /// Client identifier, assigned already if the client sent none.
    pub client_id: Box<str>,
    /// User name, if sent.
    pub username: Option<Box<str>>,
    /// Password, if sent; any bytes.
    pub password: Option<Box<[u8]>>,
    /// The client's certificate, if it presented one that was verified.
    pub certificate: Option<ClientCertificate>,
    /// The server name that the client has asked for (SNI), in lower case.
    pub server_name: Option<Box<str>>,
    /// The tenant, if the listener or the server name decides it. The [`Authenticator`] sets it for its providers.
    pub tenant: Option<TenantName>,
    /// The names and values of the User Properties of CONNECT. Only the first request has them.
    pub user_properties: Vec<(Box<str>, Box<str>)>,
    /// Enhanced authentication [MQTT5-4.12], if the client asked for it.
    pub enhanced: Option<EnhancedAuth>,
}

/// What is known of a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    /// The listener has verified this leaf certificate.
    Der(Box<[u8]>, Arc<Reliance>),
    /// A trusted proxy has verified a certificate with this Common Name.
    CommonName(Box<str>),
}

impl ClientCertificate {
    /// The whole certificate, if it is known.
    pub fn der(&self) -> Option<&[u8]> {
        if let Self::Der(der, _) = self { Some(der) } else { None }
    }

    /// What the listener has relied on, if it has verified the certificate itself.
    pub fn reliance(&self) -> Option<Arc<Reliance>> {
        if let Self::Der(_, reliance) = self { Some(reliance.clone()) } else { None }
    }

    /// All that is known, for the keys of caches.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Der(der, _) => der,
            Self::CommonName(name) => name.as_bytes(),
        }
    }
}

/// One step of an enhanced authentication exchange.
#[derive(Clone, Debug)]
pub struct EnhancedAuth {
    /// Authentication Method, the same through the exchange.
    pub method: Box<str>,
    /// Authentication Data of this step.
    pub data: Option<Box<[u8]>>,
    /// Opaque state the provider returned with its last `Continue`; none on the first step.
    pub state: Option<Box<[u8]>>,
    /// The session's identity, for a re-authentication. Its tenant and user cannot change.
    pub reauthenticates: Option<Client>,
}

/// How an authentication step ended.
#[derive(Debug)]
pub enum AuthOutcome {
    /// The client is authenticated.
    Granted(Box<Grant>),
    /// The exchange continues: send AUTH 0x18 with this data.
    Continue {
        /// Authentication Data for the client.
        data: Option<Box<[u8]>>,
        /// Opaque state handed back with the client's next step.
        state: Box<[u8]>,
    },
    /// The client is refused. The text is for the log alone: who refused it, why, and what to change; never a secret.
    Refused(Refusal, Box<str>),
}

/// What a successful authentication establishes.
#[derive(Clone, Debug, Default)]
pub struct Grant {
    /// Tenant of the client; none means the tenant of anonymous clients.
    pub tenant: Option<TenantName>,
    /// User name the broker uses from here on.
    pub user: Box<str>,
    /// Rules for this client.
    pub rules: Vec<Rule>,
    /// What placeholders in rules can stand for.
    pub attributes: Vec<Arc<dyn Attributes>>,
    /// The date at which the credentials expire.
    pub expires_at: Option<Instant>,
    /// The parts of this login that can be revoked.
    pub credentials: Credentials,
    /// Response Information for the client [MQTT5-3.2.2.3.15].
    pub response_information: Option<Box<str>>,
    /// User properties for the CONNACK.
    pub user_properties: Vec<(String, String)>,
    /// Final Authentication Data of an enhanced exchange.
    pub data: Option<Box<[u8]>>,
}

/// Why a client was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// Unknown user or wrong password: 0x86.
    BadCredentials,
    /// Known, but not admitted: 0x87.
    NotAuthorized,
    /// Known, but not allowed to use this client id: 0x85.
    ClientId,
    /// Banned: 0x8A.
    Banned,
    /// The tenant has used up its rate of CONNECTs: 0x9F.
    Rate,
    /// Authentication method not supported: 0x8C.
    BadMethod,
    /// The provider failed or ran out of time: 0x88 on the wire, the client may retry.
    Unavailable,
}

/// An authentication chain. Called on shards; `start` must not block: slow work goes to other threads and the answer
/// comes back through the reply handle that the implementation was given when it was built for a shard.
pub trait Authenticator {
    /// Begins a step, and answers at once if it can.
    fn start(&mut self, req: ReqId, request: AuthRequest, now: Instant) -> Option<AuthOutcome>;

    /// Sets the calendar used to check dates in credentials. Until the first call, the date equals `now`.
    fn set_calendar(&mut self, _calendar: Calendar) {}

    /// The client has gone: the answer to `req` is no longer wanted.
    fn cancel(&mut self, req: ReqId);
}
