//! The part of backups that has connections. They do not return with a restore, so it publishes their presence events
//! and their wills. Otherwise their devices would count as online for ever.

use super::Page;
use crate::Answer;
use crate::calls::entries::{client_of, owner_of};
use crate::calls::walk::{self, PAGE_BYTES, PAGE_TIME, Part};
use crate::calls::{Call, Peers};
use crate::clients::connections::find_client;
use crate::clients::locate::Located;
use crate::clients::sessions::scan_range;
use crate::local::Local;
use crate::local::tasks::join_all;
use crate::messages::blobs;
use bifro_api_types::backup::{BackupEntry, SavedConnection};
use bifro_api_types::messages::ShownMessage;
use bifro_broker::{AdminCommand, QueueHooks};
use bifro_core::admin::{Scan, Selection, SessionReport};
use bifro_core::client::{Client, ClientInfo};
use bifro_core::ids::{PublisherKey, ShardId, Slot};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::ports::{ConnectionId, PortError};
use bifro_core::timing::api::{LONG_CALL_TIMEOUT, WORK_TIMEOUT};
use bifro_events::message;
use bifro_events::reports::Hooks;
use bifro_mqtt::session::Published;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Sessions that are read from a shard at once, and connections that are ended at once.
const AT_ONCE: usize = 256;

/// What a connection counts towards the size of a page, besides its text.
const OVERHEAD_BYTES: usize = 400;

calls! { Local: ExportConnections = "export_connections" }

/// A range, and a position among its sessions.
pub(crate) type ConnectionOffset = (Part, u32);

/// The sessions of one tenant or of all, including clean ones whose range keeps their will.
#[derive(Debug)]
struct OfTenant(Option<String>);

impl Selection for OfTenant {
    fn has_client(&self, client: &ClientInfo) -> bool {
        self.0.as_deref().is_none_or(|only| *client.tenant == *only)
    }

    fn has_kept_wills(&self) -> bool {
        true
    }
}

/// Reads a page of the connections that a range knows, of one tenant or of all.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ExportConnections(ConnectionOffset, Option<String>);

async fn saved(local: &Local, SessionReport { client, will, reported, .. }: SessionReport) -> Answer<SavedConnection> {
    let id = reported.map(|ConnectionId { nonce, shard, slot }| (nonce, shard.0, slot.index, slot.generation));
    let mut saved = SavedConnection { client: owner_of(&client), id, will: None, will_expiry_s: None };
    if let Some(will) = will {
        let shown = blobs::show(local, will.message.view(), usize::MAX).await?;
        saved.will = (!shown.truncated).then_some(ShownMessage { decoded: None, ..shown });
        saved.will_expiry_s = will.expiry.map(|expiry| expiry.as_secs() as u32);
    }
    Ok(saved)
}

impl Call for ExportConnections {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    type Answer = Page<u32>;

    async fn run(self, local: &Arc<Local>) -> Answer<Self::Answer> {
        let Self((part, at), tenant) = self;
        let (began, selection) = (Instant::now(), Arc::new(OfTenant(tenant)));
        let (mut entries, mut bytes, mut next) = (Vec::new(), 0, Some(at));
        while let Some(from) = next.filter(|_| began.elapsed() < PAGE_TIME) {
            let scan = Scan { selection: selection.clone(), from, limit: AT_ONCE, lists_subscriptions: false };
            let slice = scan_range(local, part, scan).await?;
            for session in slice.items.into_iter().filter(|it| it.will.is_some() || it.reported.is_some()) {
                if bytes >= PAGE_BYTES {
                    return Ok((entries, Some(session.slot.index)));
                }
                let saved = saved(local, session).await?;
                bytes += saved.client.text_bytes() + saved.will.as_ref().map_or(0, ShownMessage::text_bytes);
                bytes += OVERHEAD_BYTES;
                entries.push(BackupEntry::Connection(Box::new(saved)));
            }
            next = slice.next;
        }
        Ok((entries, next))
    }
}

/// A page of connections, and where the backup goes on.
pub(crate) async fn export_connections(
    peers: &Peers,
    (from, at): ConnectionOffset,
    only: Option<&str>,
) -> Answer<Page<ConnectionOffset>> {
    // A range without persistent sessions may have wills.
    let layout = walk::read_layout_from(peers, 0).await;
    let ranges = Vec::from_iter(layout.parts.range(from..).filter(|(part, _)| matches!(part, Part::Range { .. })));
    let (began, mut ranges) = (Instant::now(), ranges.into_iter().peekable());
    while let Some((&part, leader)) = ranges.next() {
        let call = ExportConnections((part, if part == from { at } else { 0 }), only.map(str::to_owned));
        let (entries, rest) = peers.call(leader.as_ref().ok_or_else(walk::no_leader)?, call).await?;
        if !entries.is_empty() || rest.is_some() || began.elapsed() >= PAGE_TIME {
            let next_range = ranges.peek().map(|&(&part, _)| (part, 0));
            return Ok((entries, rest.map(|at| (part, at)).or(next_range)));
        }
    }
    Ok((Vec::new(), None))
}

pub(crate) async fn end_connections(peers: &Peers, all: &[SavedConnection]) -> Answer<()> {
    for some in all.chunks(AT_ONCE) {
        let endings = Vec::from_iter(some.iter().map(|saved| end_connection(peers, saved)));
        join_all(endings).await.into_iter().collect::<Answer<()>>()?;
    }
    Ok(())
}

async fn end_connection(peers: &Peers, saved: &SavedConnection) -> Answer<()> {
    let (local, client, name) = (&peers.local, client_of(&saved.client)?, saved.client.name());
    // The end of its old connection must not follow the messages of its new one.
    if find_client(peers, &name, &Located::find(peers, &name).await).await?.0.is_some() {
        return Ok(());
    }
    if let Some((nonce, shard, index, generation)) = saved.id {
        let id = ConnectionId { nonce, shard: ShardId(shard), slot: Slot { index, generation } };
        let (topic, payload) = Hooks(local.reporter.clone(), BTreeSet::new()).loss(&client, id);
        let event = MessageView::new(&topic, &payload, QoS::AtLeastOnce, PublisherKey::PRESENCE).to_message();
        publish(local, &client, event).await?;
    }
    let Some(shown) = &saved.will else { return Ok(()) };
    let will = message::rebuild(&local.clock, shown)?;
    let expiry_at = saved.will_expiry_s.map(|seconds| local.clock.now() + Duration::from_secs(seconds.into()));
    let will = MessageView { expiry_at: expiry_at.or(will.expiry_at()), ..will.view() }.to_message();
    publish(local, &client, will).await
}

async fn publish(local: &Local, client: &Client, message: Arc<Message>) -> Answer<()> {
    let command = |reply| AdminCommand::Farewell(client.clone(), message.clone(), reply);
    match local.shards.ask(0, WORK_TIMEOUT, command).await? {
        Published::Done { .. } => {}
        // A full queue must not make the whole restore fail.
        Published::Failed(PortError::QuotaExceeded) => {
            let (tenant, topic) = (&*client.tenant, message.topic());
            tracing::warn!(tenant, topic, "a receiver has no room for a will or presence event of the backup");
        }
        Published::Failed(error) => return Err(local.refused(&client.tenant, error)),
    }
    Ok(())
}
