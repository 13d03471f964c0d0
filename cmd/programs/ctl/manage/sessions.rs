//! `bifroctl sessions` and `bifroctl subs`.

use super::clients::Selector;
use super::text::Column;
use super::{Done, Shell};
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::json;

const SESSIONS: &[Column] = &[
    ("TENANT", &["/tenant"]),
    ("CLIENT", &["/client_id"]),
    ("USER", &["/user"]),
    ("CONNECTED", &["/connected"]),
    ("SUBS", &["/subscriptions"]),
    ("QUEUED", &["/queued"]),
    ("BYTES", &["/queued_bytes"]),
    ("OLDEST", &["/oldest_at"]),
    ("EXPIRES", &["/expires_at"]),
];

const QUEUE: &[Column] = &[
    ("TOPIC", &["/topic"]),
    ("QOS", &["/qos"]),
    ("BYTES", &["/payload_bytes"]),
    ("PAYLOAD", &["/payload"]),
    ("BASE64", &["/payload_base64"]),
];

const SUBSCRIPTIONS: &[Column] = &[
    ("TENANT", &["/tenant"]),
    ("CLIENT", &["/client_id"]),
    ("USER", &["/user"]),
    ("FILTER", &["/filter"]),
    ("QOS", &["/qos"]),
    ("PERSISTENT", &["/persistent"]),
    ("CONNECTED", &["/connected"]),
];

#[derive(Debug, Args)]
pub(in crate::ctl) struct SessionsArgs {
    #[command(subcommand)]
    command: Option<SessionsCommand>,
    #[command(flatten)]
    selector: Selector,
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
        let Self { command, selector } = self;
        let one = |name: &Name| selector.one(Some(&name.client));
        match command {
            None => shell.list("/sessions", json!(selector), selector.limit, SESSIONS),
            Some(SessionsCommand::Show(name)) => shell.show("/session", &one(name)?),
            Some(SessionsCommand::Peek(name)) => shell.list("/session/queue", one(name)?, selector.limit, QUEUE),
            Some(SessionsCommand::Clear(name)) => {
                shell.change(Method::DELETE, "/session/queue", &one(name)?, "messages dropped")
            }
            Some(SessionsCommand::End(name)) => shell.change(Method::DELETE, "/session", &one(name)?, "sessions ended"),
        }
    }
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct SubsArgs {
    #[command(subcommand)]
    command: Option<SubsCommand>,
    #[command(flatten)]
    selector: Selector,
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
        let (client, filter, qos) = match &self.command {
            None => return shell.list("/subscriptions", json!(self.selector), self.selector.limit, SUBSCRIPTIONS),
            Some(SubsCommand::Add { client, filter, qos }) => (client, filter, Some(qos)),
            Some(SubsCommand::Remove { client, filter }) => (client, filter, None),
        };
        let mut fields = self.selector.one(Some(client))?;
        (fields["filter"], fields["qos"]) = (json!(filter), json!(qos));
        let (method, what) = if qos.is_some() {
            (Method::POST, "subscriptions added")
        } else {
            (Method::DELETE, "subscriptions removed")
        };
        shell.change(method, "/subscriptions", &fields, what)
    }
}
