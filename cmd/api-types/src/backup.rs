//! Backups: their pages and entries.

use crate::clients::{ClientName, Protocol};
use crate::messages::ShownMessage;
use crate::request::{Body, Query};
use crate::{Changed, Timestamp};
use bifro_core::queue::{Entries, LogKind};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::net::SocketAddr;
use std::num::NonZeroU32;

endpoints! {
    /// Read a page of a backup.
    ///
    /// After status 503, ask for the same page again.
    ReadBackup: GET "/backup", ClusterAdmin, Query<BackupQuery> => BackupPage;
    /// Read a large payload that a page of a backup names.
    ReadBlob: GET "/backup/blob", ClusterAdmin, Query<BlobQuery> => SavedBlob;
    /// Record that a backup of the whole cluster is stored and verified.
    ///
    /// The newest such time is the metric `bifro_api_backup_timestamp_seconds` of every node.
    RecordBackup: POST "/backup/verified", ClusterAdmin, Body<VerifiedBackup> => Changed;
    /// Begin a restore: pause the connectors of a tenant, or of all.
    ///
    /// Each page also pauses the connectors that it concerns. `POST /connectors/resume` resumes them.
    BeginRestore: POST "/restore/begin", ClusterAdmin, Body<RestoreScope> => Changed;
    /// Restore a page of a backup. What it has replaces what has the same name.
    ///
    /// Send the pages in order, but those with `delayed` or `connection` entries after all others, except for the last
    /// page, which has the keys. After status 503, send the same page again. After status 412, the cluster lacks a
    /// large payload that the page only names: send the page with its payloads.
    Restore: POST "/restore", ClusterAdmin, Body<RestoredPage> => Changed;
}

/// The format of a page that has all its payloads.
pub const FORMAT: u32 = 1;
/// The format of a page that has a [`Queued::blob`].
pub const BLOBS_FORMAT: u32 = 2;
/// The format of the other pages once an upgrade to 0.6 is finished. Some entries come early, and are restored
/// [late](BackupEntry::is_late).
pub const LATE_FORMAT: u32 = 3;

/// What a restore fills.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RestoreScope {
    /// Default: all tenants.
    pub tenant: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct BackupQuery {
    /// `next_cursor` of the page before.
    pub cursor: Option<String>,
    /// Only what belongs to this tenant, without its API keys. Repeat it for each page.
    pub tenant: Option<String>,
    /// Name the large payloads of sessions, and do not repeat them for each session. Such a page has format 2.
    pub blobs: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct BlobQuery {
    /// `blob` of a queued message.
    pub id: String,
}

/// A good backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct VerifiedBackup {
    pub began_at: Timestamp,
}

/// A large payload.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SavedBlob {
    /// None if no node has it any more.
    pub payload_base64: Option<String>,
}

/// A page of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct BackupPage {
    /// Tells the backups of this cluster from those of others. It changes if the cluster begins again with empty disks.
    pub cluster: String,
    /// The format of the entries.
    pub format: u32,
    /// Objects with one field each: `session`, `messages`, `subscriptions`, `ended`, `retained`, `queue`, `delayed`,
    /// `connection` or `record`.
    #[cfg_attr(test, schema(value_type = Vec<serde_json::Value>))]
    pub entries: Vec<BackupEntry>,
    /// Which acknowledged messages the backup may lack, and the remedy. Usually there are none.
    pub lacks: Option<String>,
    /// None on the last page.
    pub next_cursor: Option<String>,
}

/// A page of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RestoredPage {
    #[cfg_attr(test, schema(minimum = 1, maximum = 3))]
    pub format: u32,
    #[cfg_attr(test, schema(value_type = Vec<serde_json::Value>))]
    pub entries: Vec<BackupEntry>,
}

/// How the key of a [`BackupEntry::Record`] begins if the record is an API key.
pub const KEY_RECORDS: &str = "key/";
/// How the key of a [`BackupEntry::Record`] begins if the record is a ban.
pub const BAN_RECORDS: &str = "ban/";

/// The same for a user, a list of rules, and the figures of usage.
pub const USER_RECORDS: &str = "user/";
pub const RULE_RECORDS: &str = "rules/";
pub const USAGE_RECORDS: [&str; 2] = ["total/", "usage/"];

/// An entry. Those of a session come in this order, so that a restored one gets no new message before its old ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BackupEntry {
    /// A session, and the seconds that it has left.
    Session {
        client: Identity,
        expires_in_s: Option<u64>,
    },
    /// A part of its queue, and how many messages come before.
    Messages {
        session: ClientName,
        place: usize,
        messages: Vec<Queued>,
    },
    Subscriptions {
        session: ClientName,
        subscriptions: Vec<Subscribed>,
    },
    /// A session has ended while it was being read, so what came of it before is void.
    Ended {
        session: ClientName,
    },
    Retained {
        publisher: Identity,
        message: Box<ShownMessage>,
    },
    Queue(QueuedEntries),
    Delayed(Box<SavedDelayed>),
    Connection(Box<SavedConnection>),
    /// A setting of a tenant or a plan, a queue or a connector, a user, a list of rules, a figure of usage, a ban or a
    /// key.
    Record {
        key: String,
        value: Value,
        forget_at: Option<Timestamp>,
    },
}

impl BackupEntry {
    /// The queued messages of a session.
    pub fn messages(&self) -> &[Queued] {
        if let Self::Messages { messages, .. } = self { messages } else { &[] }
    }

    /// Whether it is restored after the others. It may be published at once, and so needs its receivers and its rights.
    /// Or it is a key, which may lock out whoever restores.
    pub fn is_late(&self) -> bool {
        match self {
            Self::Record { key, .. } => key.starts_with(KEY_RECORDS),
            entry => matches!(entry, Self::Delayed(_) | Self::Connection(_)),
        }
    }

    /// The tenant of a session or a message.
    pub fn tenant(&self) -> Option<&str> {
        match self {
            Self::Session { client, .. } | Self::Retained { publisher: client, .. } => Some(&client.tenant),
            Self::Messages { session, .. } | Self::Subscriptions { session, .. } | Self::Ended { session } => {
                Some(&session.tenant)
            }
            Self::Queue(queued) => Some(&queued.tenant),
            Self::Delayed(saved) => Some(&saved.publisher.tenant),
            Self::Connection(saved) => Some(&saved.client.tenant),
            Self::Record { .. } => None,
        }
    }
}

/// Some entries of a partition of a queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueuedEntries {
    pub tenant: String,
    /// The queue, the index, the number of partitions and the key's level, joined by `/`.
    pub partition: String,
    pub log: LogKind,
    pub count: u64,
    pub entries: Entries,
}

/// A delayed message. Its times count microseconds, which keeps the order of messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedDelayed {
    pub id: String,
    pub due_at_us: u64,
    pub received_at_us: u64,
    /// For how long it may be delivered once it is due.
    pub expiry_us: Option<u64>,
    pub publisher: Identity,
    /// It has its whole payload, even if that has a name.
    pub queued: Queued,
}

/// A connection whose end is not published yet. A restore publishes it, as after the loss of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedConnection {
    pub client: Identity,
    /// Its process, its shard, and the index and generation of its slot. Only if it needs a presence event.
    pub id: Option<(u64, u16, u32, u32)>,
    pub will: Option<ShownMessage>,
    /// For how long the will may be delivered once it is published.
    pub will_expiry_s: Option<u32>,
}

/// A client, as it was authenticated.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    pub tenant: String,
    pub client_id: String,
    pub user: String,
    pub protocol: Protocol,
    pub transport: String,
    pub address: Option<SocketAddr>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Permission>,
}

impl Identity {
    pub fn name(&self) -> ClientName {
        ClientName { tenant: self.tenant.clone(), client_id: self.client_id.clone(), user: Some(self.user.clone()) }
    }

    pub fn text_bytes(&self) -> usize {
        self.tenant.len()
            + self.client_id.len()
            + self.user.len()
            + self.rules.iter().map(|rule| rule.pattern.len() + 64).sum::<usize>()
    }
}

/// An access rule that came with a client's credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Permission {
    pub allow: bool,
    pub publish: bool,
    pub subscribe: bool,
    pub pattern: Box<str>,
}

/// A message in a queue, with the QoS and the retain flag of its delivery.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Queued {
    pub message: ShownMessage,
    /// The name of a large payload. If the message is `truncated`, it has only this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blob: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscription_ids: Vec<NonZeroU32>,
    /// Whether the client's permission is checked at delivery.
    pub check: bool,
}

/// A subscription of a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subscribed {
    pub filter: Box<str>,
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
    pub subscription_id: Option<NonZeroU32>,
    /// Whether the client's permission is checked at each delivery.
    pub check: bool,
}
