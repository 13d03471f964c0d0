//! Per-tenant settings (BifroMQ's `Setting` enum, with saner defaults) and resource quotas (its 21 resource types).

mod quota;

pub use quota::{FanOut, Quota, RATE_PART_SCALE};

use crate::event::Setting;
use crate::ids::InboxSeq;
use crate::limits::{INBOX_PUSH_WINDOW, TOPIC_LEVELS_HARD_MAX};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The owner of a session, within its tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SessionOwner {
    /// The user who created it. Another user with the same client id gets a separate session.
    #[default]
    User,
    /// Any user who connects with its client id.
    ClientId,
}

/// Where the quotas of a tenant hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaScope {
    /// On each node by itself.
    #[default]
    Node,
    /// For all nodes together.
    Cluster,
}

/// What a full session does with a new message of QoS 1 or 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WhenFull {
    /// A persistent session makes the publish fail. A clean session is disconnected.
    #[default]
    Refuse,
    /// The message is acknowledged, dropped and counted.
    DropNewest,
}

/// A subscription that the server makes for each client that connects. The options are those of SUBSCRIBE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AutoSubscription {
    /// The topic filter, with placeholders for the client's names.
    pub topic: String,
    /// Maximum QoS.
    pub qos: u8,
    /// No Local.
    #[serde(alias = "nl", deserialize_with = "flag")]
    pub no_local: bool,
    /// Retain As Published.
    #[serde(alias = "rap", deserialize_with = "flag")]
    pub retain_as_published: bool,
    /// Retain Handling.
    #[serde(alias = "rh")]
    pub retain_handling: u8,
}

/// EMQX has the short names, and writes 0 and 1.
fn flag<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected true or false")]
    enum Flag {
        Truth(bool),
        Number(u8),
    }
    match Flag::deserialize(deserializer)? {
        Flag::Truth(truth) => Ok(truth),
        Flag::Number(number @ (0 | 1)) => Ok(number == 1),
        Flag::Number(_) => Err(serde::de::Error::custom("expected true or false")),
    }
}

/// Behaviour of the broker towards one tenant's clients. Every field is a key of `[tenant_defaults]` and
/// `[tenant.NAME]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TenantSettings {
    /// Refuse all clients and API keys of the tenant. Its data stays.
    pub suspended: bool,
    /// The plan whose settings and quotas apply; empty = none.
    pub plan: String,
    /// Where the quotas hold.
    pub quota_scope: QuotaScope,
    /// Most users that the API keeps for the tenant; 0 = unlimited.
    pub users_max: u32,
    /// Accept MQTT 3.1.
    pub mqtt_31_enabled: bool,
    /// Accept MQTT 3.1.1.
    pub mqtt_311_enabled: bool,
    /// Accept MQTT 5.0.
    pub mqtt_5_enabled: bool,
    /// Publish no wills when the server itself closes sessions to shut down.
    pub no_will_at_shutdown: bool,
    /// Publish no wills of clients that are sent to another node because this one is drained.
    pub no_will_at_drain: bool,
    /// Report per-message events as well.
    pub debug_mode: bool,
    /// Treat every session as transient: Session Expiry Interval 0, whatever the client asks.
    pub force_transient: bool,
    /// Check that payloads declared as UTF-8 are UTF-8 [MQTT5-3.3.2.3.2].
    pub payload_format_validation: bool,
    /// Keep retained messages.
    pub retain_enabled: bool,
    /// Retain the births of Sparkplug B under `$sparkplug/certificates/`.
    pub sparkplug_aware: bool,
    /// Add the client id, the user and the time of arrival to each message, as user properties.
    pub sender_properties: bool,
    /// Publish a message for `$delayed/N/TOPIC` to `TOPIC` later. Otherwise that is an ordinary topic.
    pub delayed_publish: bool,
    /// Accept filters with wildcards.
    pub wildcard_subscription_enabled: bool,
    /// Accept subscription identifiers.
    pub subscription_identifier_enabled: bool,
    /// Accept shared subscriptions.
    pub shared_subscription_enabled: bool,
    /// Grant subscriptions to filters of which only a part is permitted, and leave out the rest.
    pub partial_subscription_enabled: bool,
    /// Subscriptions that the server makes at each connect.
    pub auto_subscribe: Vec<AutoSubscription>,
    /// Response Information for clients that ask for it, with placeholders for their names; empty = none.
    pub response_information: String,
    /// Who owns a session.
    pub session_owner: SessionOwner,
    /// Where the tenant's clients are sent instead (Server Reference, at most 65,535 bytes); empty = they stay here.
    pub redirect_to: String,
    /// Whether the redirect is permanent: 0x9D instead of 0x9C.
    pub redirect_permanently: bool,
    /// Highest QoS clients may publish with and are granted.
    pub maximum_qos: u8,
    /// Longest level of a topic or filter, in bytes.
    pub topic_level_bytes_max: u32,
    /// Most levels of a topic or filter.
    pub topic_levels_max: u32,
    /// Longest topic or filter, in bytes.
    pub topic_bytes_max: u32,
    /// Most topic aliases per connection and direction.
    pub topic_alias_max: u16,
    /// Most members of one shared group.
    pub shared_group_members_max: u32,
    /// Most subscriptions of one session.
    pub subscriptions_per_session_max: u32,
    /// Most messages a client may publish per second; 0 = unlimited.
    pub publish_rate_max: u32,
    /// Receive Maximum the server announces: QoS 1 and 2 publishes it takes before acknowledging.
    pub receive_maximum: u16,
    /// QoS 1 and 2 messages in flight to one client at most, even if its Receive Maximum is larger.
    pub send_maximum: u16,
    /// The in-flight limit for an MQTT 3 client once it is sent QoS 2. Such a client has no Receive Maximum.
    pub mqtt_3_qos2_send_maximum: u16,
    /// Bytes per second accepted from one connection; 0 = unlimited.
    pub inbound_bytes_per_s_max: u64,
    /// Bytes per second sent to one connection; 0 = unlimited.
    pub outbound_bytes_per_s_max: u64,
    /// Largest will payload, in bytes.
    pub will_bytes_max: u32,
    /// Largest payload of a publish, in bytes; the server's Maximum Packet Size leaves room for topic and properties.
    pub payload_bytes_max: u32,
    /// Disconnect clients that exceed Receive Maximum, Maximum Packet Size, or the limits of payloads and topics, as
    /// MQTT 5 specifies. Otherwise reading is paused, or only that publish is refused.
    pub disconnect_on_excess: bool,
    /// MQTT 3.x only: seconds without acknowledgement before a live client gets the message again; 0 = never (MQTT 5
    /// forbids it [MQTT5-4.4.0-1]).
    pub resend_timeout_s: u32,
    /// MQTT 3.x only: the maximum number of resends; the message stays in flight afterwards.
    pub resend_times_max: u32,
    /// Most filters in one SUBSCRIBE or UNSUBSCRIBE.
    pub filters_per_packet_max: u32,
    /// Most shared groups one message is delivered to; 0 = unlimited.
    pub group_fanout_max: u32,
    /// Most persistent sessions one message is delivered to; 0 = unlimited.
    pub persistent_fanout_max: u32,
    /// Most bytes one message may cost over all persistent sessions; 0 = unlimited.
    pub persistent_fanout_bytes_max: u64,
    /// Longest session expiry, in seconds.
    pub session_expiry_max_s: u32,
    /// Shortest session expiry of a persistent session, in seconds.
    pub session_expiry_min_s: u32,
    /// Shortest keep-alive, in seconds; shorter ones are raised to it (and 0 to it, if it is not 0).
    pub keep_alive_min_s: u16,
    /// Longest client identifier, in bytes.
    pub client_id_bytes_max: u16,
    /// Most messages queued for one session, connected or not; 0 = see [`Bounds`](crate::overflow::Bounds).
    pub inbox_messages_max: u32,
    /// Most bytes queued for one session; 0 = likewise.
    pub inbox_bytes_max: u64,
    /// What happens at these limits.
    pub inbox_when_full: WhenFull,
    /// Publishers of QoS 1 and 2 wait for a connected subscriber that is behind, unless it keeps them waiting for
    /// longer than this, in milliseconds; 0 = they never wait.
    pub stalled_subscriber_ms: u32,
    /// When the queue is full, drop the oldest QoS 0 message for the new one.
    pub qos0_drop_oldest: bool,
    /// Keep QoS 0 messages for sessions that are not connected.
    pub qos0_queue_offline: bool,
    /// Most retained messages delivered for one filter; 0 = unlimited.
    pub retained_matches_max: u32,
    /// Most bytes of retained messages delivered for one filter; 0 = unlimited.
    pub retained_match_bytes_max: u64,
}

impl TenantSettings {
    /// The messages that an inbox pushes ahead of commits. Each needs a packet identifier.
    pub fn push_window(&self) -> usize {
        usize::from(self.send_maximum.min(InboxSeq::PACKET_IDS)).max(INBOX_PUSH_WINDOW)
    }

    /// The Maximum Packet Size to announce: payload limit plus room for a topic and 64 KiB of properties.
    pub const fn packet_bytes_max(&self) -> u32 {
        self.payload_bytes_max.saturating_add(self.topic_bytes_max).saturating_add(65_536 + 16)
    }
}

impl Default for TenantSettings {
    fn default() -> Self {
        Self {
            suspended: false,
            plan: String::new(),
            quota_scope: QuotaScope::Node,
            users_max: 0,
            mqtt_31_enabled: true,
            mqtt_311_enabled: true,
            mqtt_5_enabled: true,
            no_will_at_shutdown: false,
            no_will_at_drain: true,
            debug_mode: false,
            force_transient: false,
            payload_format_validation: true,
            retain_enabled: true,
            sparkplug_aware: false,
            sender_properties: false,
            delayed_publish: true,
            wildcard_subscription_enabled: true,
            subscription_identifier_enabled: true,
            shared_subscription_enabled: true,
            partial_subscription_enabled: true,
            auto_subscribe: Vec::new(),
            response_information: String::new(),
            session_owner: SessionOwner::User,
            redirect_to: String::new(),
            redirect_permanently: false,
            maximum_qos: 2,
            topic_level_bytes_max: 65_535,
            topic_levels_max: 256,
            topic_bytes_max: 65_535,
            topic_alias_max: 10,
            shared_group_members_max: 10_000,
            subscriptions_per_session_max: 100_000,
            publish_rate_max: 0,
            receive_maximum: 64,
            send_maximum: 128,
            mqtt_3_qos2_send_maximum: 20,
            inbound_bytes_per_s_max: 0,
            outbound_bytes_per_s_max: 0,
            will_bytes_max: 262_144,
            payload_bytes_max: 15 << 20,
            disconnect_on_excess: false,
            resend_timeout_s: 0,
            resend_times_max: 3,
            filters_per_packet_max: 10_000,
            group_fanout_max: 0,
            persistent_fanout_max: 0,
            persistent_fanout_bytes_max: 0,
            session_expiry_max_s: 30 * 24 * 3600,
            session_expiry_min_s: 0,
            keep_alive_min_s: 0,
            client_id_bytes_max: 65_535,
            inbox_messages_max: 0,
            inbox_bytes_max: 0,
            inbox_when_full: WhenFull::Refuse,
            stalled_subscriber_ms: 3_000,
            qos0_drop_oldest: true,
            qos0_queue_offline: true,
            retained_matches_max: 0,
            retained_match_bytes_max: 0,
        }
    }
}

/// Key, lowest and highest value of every numeric setting and quota. They apply to `[tenant.NAME]` too.
pub const TENANT_BOUNDS: &[(&str, i64, i64)] = &[
    ("tenant_defaults.users_max", 0, U32_MAX),
    ("tenant_defaults.maximum_qos", 0, 2),
    ("tenant_defaults.topic_level_bytes_max", 1, 65_535),
    ("tenant_defaults.topic_levels_max", 1, TOPIC_LEVELS_HARD_MAX as i64),
    ("tenant_defaults.topic_bytes_max", 1, 65_535),
    ("tenant_defaults.topic_alias_max", 0, 65_535),
    ("tenant_defaults.shared_group_members_max", 1, 1_000_000),
    ("tenant_defaults.subscriptions_per_session_max", 1, 1_000_000),
    ("tenant_defaults.publish_rate_max", 0, U32_MAX),
    ("tenant_defaults.receive_maximum", 1, 65_535),
    ("tenant_defaults.send_maximum", 1, 65_535),
    ("tenant_defaults.mqtt_3_qos2_send_maximum", 1, 65_535),
    ("tenant_defaults.inbound_bytes_per_s_max", 0, i64::MAX),
    ("tenant_defaults.outbound_bytes_per_s_max", 0, i64::MAX),
    ("tenant_defaults.will_bytes_max", 0, PAYLOAD_MAX),
    ("tenant_defaults.payload_bytes_max", 1, PAYLOAD_MAX),
    ("tenant_defaults.resend_timeout_s", 0, 86_400),
    ("tenant_defaults.resend_times_max", 0, 1_000),
    ("tenant_defaults.filters_per_packet_max", 1, 65_535),
    ("tenant_defaults.group_fanout_max", 0, U32_MAX),
    ("tenant_defaults.persistent_fanout_max", 0, U32_MAX),
    ("tenant_defaults.persistent_fanout_bytes_max", 0, i64::MAX),
    ("tenant_defaults.session_expiry_max_s", 0, U32_MAX),
    ("tenant_defaults.session_expiry_min_s", 0, U32_MAX),
    ("tenant_defaults.keep_alive_min_s", 0, 65_534),
    // MQTT 3.1.1 obliges a server to take identifiers of 23 bytes.
    ("tenant_defaults.client_id_bytes_max", 23, 65_535),
    ("tenant_defaults.inbox_messages_max", 0, U32_MAX),
    ("tenant_defaults.inbox_bytes_max", 0, i64::MAX),
    ("tenant_defaults.stalled_subscriber_ms", 0, 3_600_000),
    ("tenant_defaults.retained_matches_max", 0, U32_MAX),
    ("tenant_defaults.retained_match_bytes_max", 0, i64::MAX),
    ("tenant_defaults.quota.*", 0, i64::MAX),
];

const U32_MAX: i64 = u32::MAX as i64;

/// 250 MiB: with the longest topic and 64 KiB of properties a packet stays below MQTT's 268,435,455 bytes.
const PAYLOAD_MAX: i64 = 250 << 20;

macro_rules! resources {
    ($($(#[$doc:meta])* $variant:ident => $key:ident, $rate:literal;)*) => {
        /// What a tenant can run out of; BifroMQ's `TenantResourceType`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Resource { $($(#[$doc])* $variant),* }

        impl Resource {
            /// Every resource, in the order of [`Resource::index`].
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Index in the quota's tables.
            pub const fn index(self) -> usize { self as usize }

            /// The key in `[tenant.NAME.quota]`, also the metric's label.
            pub const fn key(self) -> &'static str { match self { $(Self::$variant => stringify!($key)),* } }

            /// The key, as events name it.
            pub const fn setting(self) -> &'static Setting {
                match self { $(Self::$variant => &Setting::Tenant(concat!("quota.", stringify!($key)))),* }
            }

            /// Whether the limit is per second rather than on a level.
            pub const fn is_rate(self) -> bool { match self { $(Self::$variant => $rate),* } }
        }

        /// Limits of `[tenant.NAME.quota]`; 0 = unlimited.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct QuotaLimits { $($(#[$doc])* pub $key: u64),* }

        impl QuotaLimits {
            /// The limit for `resource`; 0 = unlimited.
            pub const fn limit(&self, resource: Resource) -> u64 {
                match resource { $(Resource::$variant => self.$key),* }
            }
        }
    };
}

resources! {
    /// Live connections.
    TotalConnections => total_connections, false;
    /// Bytes of memory held by live sessions.
    TotalSessionMemoryBytes => total_session_memory_bytes, false;
    /// Persistent sessions, connected or not.
    TotalPersistentSessions => total_persistent_sessions, false;
    /// Bytes queued in persistent sessions.
    TotalPersistentSessionSpaceBytes => total_persistent_session_space_bytes, false;
    /// Shared subscriptions.
    TotalSharedSubscriptions => total_shared_subscriptions, false;
    /// Subscriptions of transient sessions.
    TotalTransientSubscriptions => total_transient_subscriptions, false;
    /// Subscriptions of persistent sessions.
    TotalPersistentSubscriptions => total_persistent_subscriptions, false;
    /// Bytes of retained messages.
    TotalRetainMessageSpaceBytes => total_retain_message_space_bytes, false;
    /// Topics with a retained message.
    TotalRetainTopics => total_retain_topics, false;
    /// CONNECTs per second.
    TotalConnectPerSecond => total_connect_per_second, true;
    /// Bytes received per second.
    TotalInboundBytesPerSecond => total_inbound_bytes_per_second, true;
    /// Filters subscribed per second by transient sessions.
    TotalTransientSubscribePerSecond => total_transient_subscribe_per_second, true;
    /// Filters subscribed per second by persistent sessions.
    TotalPersistentSubscribePerSecond => total_persistent_subscribe_per_second, true;
    /// Filters unsubscribed per second by transient sessions.
    TotalTransientUnsubscribePerSecond => total_transient_unsubscribe_per_second, true;
    /// Filters unsubscribed per second by persistent sessions.
    TotalPersistentUnsubscribePerSecond => total_persistent_unsubscribe_per_second, true;
    /// Bytes per second fanned out to transient sessions.
    TotalTransientFanOutBytesPerSeconds => total_transient_fan_out_bytes_per_second, true;
    /// Bytes per second fanned out to persistent sessions.
    TotalPersistentFanOutBytesPerSeconds => total_persistent_fan_out_bytes_per_second, true;
    /// Retained messages set per second.
    TotalRetainedMessagesPerSeconds => total_retained_messages_per_second, true;
    /// Bytes of retained messages set per second.
    TotalRetainedBytesPerSecond => total_retained_bytes_per_second, true;
    /// Retained lookups per second.
    TotalRetainMatchPerSeconds => total_retain_match_per_second, true;
    /// Bytes of retained messages delivered per second.
    TotalRetainMatchBytesPerSecond => total_retain_match_bytes_per_second, true;
}

impl Resource {
    /// Whether each node counts the whole cluster's use, because it has a copy of all retained messages.
    pub const fn is_on_every_node(self) -> bool {
        matches!(self, Self::TotalRetainMessageSpaceBytes | Self::TotalRetainTopics)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_21_resources_as_in_bifromq() {
        assert_eq!(Resource::ALL.len(), 21);
    }
}
