//! Ends the stored logins that a database no longer confirms. A shard cannot ask the database when a will is due, so
//! the answer is kept among the accounts, which every node has.

use crate::Answer;
use crate::calls::Peers;
use crate::calls::walk::{self, Part};
use crate::clients::sessions::scan_range;
use crate::records::{RecordStore, accounts};
use bifro_access::accounts::Key;
use bifro_access::auth::notes;
use bifro_access::revocations::session_name;
use bifro_api_types::Timestamp;
use bifro_core::admin::{SLICE_WORK, Scan, Selection, SessionReport};
use bifro_core::client::{Client, ClientInfo};
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use std::sync::Arc;

/// Entries in one call to the other nodes.
const WRITTEN_AT_ONCE: usize = 1_000;

/// A client of the database.
#[derive(Debug)]
pub(crate) struct Login {
    pub(crate) client: Client,
    pub(crate) will_topic: Option<Box<str>>,
}

/// Some clients, with their wills and their shared subscriptions.
#[derive(Debug)]
struct Among<S>(S);

impl<S: Selection> Selection for Among<S> {
    fn has_client(&self, client: &ClientInfo) -> bool {
        self.0.has_client(client)
    }

    fn has_kept_wills(&self) -> bool {
        true
    }

    fn has_subscription(&self, full: &str) -> bool {
        ParsedFilter::parse(full, &TopicLimits::HARD).is_ok_and(|filter| filter.group.is_some())
    }
}

/// The clients in this node's ranges that have a waiting will, or a place in a shared group.
pub(crate) async fn waiting(peers: &Peers, among: impl Selection + 'static) -> Answer<Vec<Login>> {
    let (selection, mut clients) = (Arc::new(Among(among)), Vec::new());
    let waits = |session: &SessionReport| session.waiting_will.is_some() || !session.subscriptions.is_empty();
    let parts = walk::read_layout_from(peers, 0).await.parts;
    for (part, leader) in parts.into_iter().filter(|(part, _)| matches!(part, Part::Range { .. })) {
        let mut next = leader.ok_or_else(walk::no_leader)?.remote.is_none().then_some(0);
        while let Some(from) = next {
            let scan = Scan { selection: selection.clone(), from, limit: SLICE_WORK, lists_subscriptions: true };
            let slice = scan_range(&peers.local, part, scan).await?;
            let waiting = slice.items.into_iter().filter(waits);
            clients.extend(waiting.map(|it| Login { client: it.client, will_topic: it.waiting_will }));
            next = slice.next;
        }
    }
    Ok(clients)
}

/// Ends the places of these logins in groups, and their wills where the flag is set. A later login holds.
pub(crate) async fn write(store: &Arc<RecordStore>, clients: &[(Client, bool)]) -> Answer<()> {
    for some in clients.chunks(WRITTEN_AT_ONCE) {
        let snapshot = store.accounts.snapshot();
        let entries = Vec::from_iter(some.iter().filter_map(|(client, ends_will)| {
            let date = notes::database_date(client)?;
            let key = Key::Logout { tenant: &client.tenant, session: &session_name(client) };
            Some(snapshot.stamp(key, ends_will, Timestamp(date.saturating_add(1))))
        }));
        accounts::write(store, entries).await?;
    }
    Ok(())
}
