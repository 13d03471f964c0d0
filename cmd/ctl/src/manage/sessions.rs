//! `bifroctl sessions` and `bifroctl subs`.

use super::clients::Conditions;
use super::text::Column;
use super::{Done, Shell};
use bifro_api_types::clients::ClientQuery;
use bifro_api_types::messages::ShownMessage;
use bifro_api_types::request::{Body, Query};
use bifro_api_types::sessions::{Session, route};
use bifro_api_types::subscriptions::route::{ListSubscriptions, Subscribe, Unsubscribe};
use bifro_api_types::subscriptions::{NewSubscription, Subscription, SubscriptionQuery};
use clap::{Args, Subcommand};
use serde_json::json;

const SESSIONS: &[Column<Session>] = &[
    ("TENANT", |row| json!(row.tenant)),
    ("CLIENT", |row| json!(row.client_id)),
    ("USER", |row| json!(row.user)),
    ("CONNECTED", |row| json!(row.connected)),
    ("SUBS", |row| json!(row.subscriptions)),
    ("QUEUED", |row| json!(row.queued)),
    ("BYTES", |row| json!(row.queued_bytes)),
    ("OLDEST", |row| json!(row.oldest_at)),
    ("EXPIRES", |row| json!(row.expires_at)),
];

const QUEUE: &[Column<ShownMessage>] = &[
    ("TOPIC", |row| json!(row.topic)),
    ("QOS", |row| json!(row.qos)),
    ("BYTES", |row| json!(row.payload_bytes)),
    ("PAYLOAD", |row| json!(row.payload)),
    ("BASE64", |row| json!(row.payload_base64)),
];

const SUBSCRIPTIONS: &[Column<Subscription>] = &[
    ("TENANT", |row| json!(row.tenant)),
    ("CLIENT", |row| json!(row.client_id)),
    ("USER", |row| json!(row.user)),
    ("FILTER", |row| json!(row.filter)),
    ("QOS", |row| json!(row.qos)),
    ("PERSISTENT", |row| json!(row.persistent)),
    ("CONNECTED", |row| json!(row.connected)),
];

#[derive(Debug, Args)]
pub(crate) struct SessionsArgs {
    #[command(subcommand)]
    command: Option<SessionsCommand>,
    #[command(flatten)]
    conditions: Conditions,
}

#[derive(Debug, Args)]
struct Name {
    /// The client id.
    client: String,
}

#[derive(Debug, Subcommand)]
enum SessionsCommand {
    /// Show a session.
    Show(Name),
    /// Print its queue without consuming it.
    Peek(Name),
    /// Drop the messages that wait in its queue.
    Clear(Name),
    /// End it, with its queue and subscriptions.
    End(Name),
}

impl SessionsArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let Self { command, conditions } = self;
        let one = |name: &Name| conditions.one(&name.client).map(Query);
        match command {
            None => shell.list(route::ListSessions, conditions.selector()?, conditions.limit, SESSIONS),
            Some(SessionsCommand::Show(name)) => shell.show(route::ShowSession, one(name)?),
            Some(SessionsCommand::Peek(name)) => {
                shell.list(route::PeekQueue, conditions.list_of(&name.client)?, conditions.limit, QUEUE)
            }
            Some(SessionsCommand::Clear(name)) => shell.change(route::ClearQueue, one(name)?, "messages dropped"),
            Some(SessionsCommand::End(name)) => shell.change(route::EndSession, one(name)?, "sessions ended"),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct SubsArgs {
    #[command(subcommand)]
    command: Option<SubsCommand>,
    #[command(flatten)]
    conditions: Conditions,
}

#[derive(Debug, Subcommand)]
enum SubsCommand {
    /// Subscribe a connected client, or a persistent session.
    Add {
        /// The client id.
        client: String,
        /// The topic filter.
        filter: String,
        /// 0, 1 or 2.
        #[arg(long, short, default_value_t = 0)]
        qos: u8,
    },
    /// Unsubscribe it.
    Remove {
        /// The client id.
        client: String,
        /// The filter as it is listed.
        filter: String,
    },
}

impl SubsArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let Self { command, conditions } = self;
        match command {
            None => shell.list(ListSubscriptions, conditions.selector()?, conditions.limit, SUBSCRIPTIONS),
            Some(SubsCommand::Add { client, filter, qos }) => {
                let ClientQuery { tenant, client_id, user } = conditions.one(client)?;
                let new = NewSubscription { tenant, client_id, user, filter: filter.clone(), qos: *qos };
                shell.change(Subscribe, Body(new), "subscriptions added")
            }
            Some(SubsCommand::Remove { client, filter }) => {
                let ClientQuery { tenant, client_id, user } = conditions.one(client)?;
                let query = SubscriptionQuery { tenant, client_id, user, filter: filter.clone() };
                shell.change(Unsubscribe, Query(query), "subscriptions removed")
            }
        }
    }
}
