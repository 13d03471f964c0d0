//! The retain node's side of a [lookup](super::lookups): it serves the requests of nodes without retained messages.

use super::searches::Searches;
use crate::context::Context;
use crate::links::Peer;
use crate::small::SmallSet;
use crate::wire::Remote;
use bifro_core::ids::{ReqId, TenantIdx};
use bifro_core::pause::Pause;
use bifro_core::ports::{RetainAnswer, RetainedMessage, RetainedRest};
use bifro_core::time::Instant;
use bifro_core::timing::STALE_INPUT_READ_WITHIN;
use hashbrown::HashMap;
use std::sync::Arc;

/// The approximate size of one chunk of a result.
const CHUNK_BYTES: usize = if cfg!(test) { 64 } else { 512 << 10 };
/// The largest result for one filter. The other node holds it in memory until its client has received it.
pub(super) const REQUEST_BYTES_MAX: u64 = 64 << 20;
/// Request ids of remote requests start here. Those of the driver are lower.
const FIRST_REQ: u64 = 1 << 63;

/// The remote request that a request id stands for; none if it is the driver's.
pub(super) const fn remote_request_of(req: ReqId) -> Option<u64> {
    req.0.checked_sub(FIRST_REQ)
}

#[derive(Debug)]
struct RemoteRequest {
    peer: Peer,
    tenant: TenantIdx,
    /// The peer's id of the request.
    req: ReqId,
    /// Empty if the remote request sets a message.
    filter: Arc<str>,
    unsent: std::vec::IntoIter<RetainedMessage>,
    /// Where the search continues after `unsent`.
    rest: Option<Box<RetainedRest>>,
}

/// The remote requests that this shard serves.
#[derive(Debug, Default)]
pub(crate) struct RemoteRequests {
    open: HashMap<u64, RemoteRequest>,
    last: u64,
    /// For a short time after a pause: the end of that time, and the peers with a newer link.
    doubt: Option<(Instant, SmallSet<Peer>)>,
}

impl RemoteRequests {
    pub(crate) fn handle_pause(&mut self, pause: Pause) {
        if pause.may_be_long() {
            self.doubt = Some((pause.ended_at + STALE_INPUT_READ_WITHIN, SmallSet::default()));
        }
    }

    pub(super) fn add_peer(&mut self, peer: Peer) {
        if let Some((_, relinked)) = &mut self.doubt {
            relinked.insert(peer);
        }
    }

    /// Whether a request may have waited through a pause, while its sender went on with another retain node.
    pub(super) fn may_be_stale(&self, now: Instant, peer: Peer) -> bool {
        self.doubt.as_ref().is_some_and(|(until, relinked)| now < *until && !relinked.contains(&peer))
    }

    /// Returns the id that the request has on this node.
    pub(super) fn admit(&mut self, peer: Peer, tenant: TenantIdx, req: ReqId, filter: &str) -> ReqId {
        self.last += 1;
        let request =
            RemoteRequest { peer, tenant, req, filter: filter.into(), unsent: Vec::new().into_iter(), rest: None };
        self.open.insert(self.last, request);
        ReqId(FIRST_REQ | self.last)
    }

    /// The peer's link has ended, so its requests cannot be answered.
    pub(super) fn remove_peer(&mut self, peer: Peer) {
        self.open.retain(|_, request| request.peer != peer);
    }

    /// Sends an answer, or its first chunk. The request is gone if its link has ended.
    pub(super) fn answer(&mut self, cx: &mut Context, now: Instant, id: u64, answer: RetainAnswer) {
        if let RetainAnswer::Found { messages, rest } = answer {
            let Some(request) = self.open.get_mut(&id) else { return };
            request.unsent = messages.into_iter();
            request.rest = rest;
            self.send_chunk(cx, now, id);
        } else if let Some(RemoteRequest { peer, req, .. }) = self.open.remove(&id) {
            cx.send_remote(peer.via(), None, &Remote::RetainAnswer { req, answer });
        }
    }

    /// Sends the next chunk, at the peer's request.
    pub(super) fn send_more(&mut self, cx: &mut Context, now: Instant, searches: &mut Searches, peer: Peer, id: u64) {
        let Some(request) = self.open.get_mut(&id).filter(|request| request.peer == peer) else { return };
        match request.rest.take_if(|_| request.unsent.len() == 0) {
            Some(rest) => searches.resume(cx, ReqId(FIRST_REQ | id), request.tenant, request.filter.clone(), &rest),
            None => self.send_chunk(cx, now, id),
        }
    }

    fn send_chunk(&mut self, cx: &mut Context, now: Instant, id: u64) {
        let request = self.open.get_mut(&id).expect("the caller has found it");
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some(retained) = request.unsent.next()
        {
            bytes += carried_bytes(&retained);
            messages.push(retained);
        }
        let (via, tenant, req) = (request.peer.via(), request.tenant, request.req);
        let chunk = if request.unsent.len() > 0 || request.rest.is_some() {
            Remote::RetainedChunk { req, key: id, messages }
        } else {
            self.open.remove(&id);
            Remote::RetainAnswer { req, answer: RetainAnswer::Found { messages, rest: None } }
        };
        cx.send_remote_at(now, via, Some(tenant), &chunk);
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}

/// About the size of a message on the wire. A blob that is not loaded is only named.
fn carried_bytes(RetainedMessage { message, publisher }: &RetainedMessage) -> usize {
    let rules: usize = publisher.rules.iter().map(|rule| rule.pattern.len()).sum();
    message.footprint_bytes() - message.unloaded_bytes() + publisher.user.len() + publisher.client_id.len() + rules
}
