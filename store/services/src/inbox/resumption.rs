//! On the leader of its range, resumes a session that has open QoS 2 exchanges.
//!
//! The previous owner may have disconnected before all ranges deleted the origins of its publishes. A new publish with
//! the same packet identifier would then look like a duplicate. So the attach waits until every range has deleted them.
//! Pushes wait behind it, because a connection takes none before it is attached.

use super::InboxService;
use crate::context::Context;
use crate::token_of;
use bifro_core::ids::{ConnRef, RangeIdx, ReqId};
use bifro_core::ports::{Asker, Attached, InboxAnswer, InboxMessage, InboxRequest, Origin, OwnerRef, PortError};
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use hashbrown::HashMap;
use slab::Slab;
use std::sync::Arc;

/// The highest 16 bits of the ids of these requests. The ids of a driver stay far lower.
const RESUMPTION: u64 = 0x8000;

/// The id with which a resumption asks a range.
pub(crate) const fn resumption_req(token: u32, range: RangeIdx) -> ReqId {
    ReqId(RESUMPTION << 48 | (token as u64) << 16 | range.0 as u64)
}

/// The reverse of [`resumption_req`]. `None` for the id of a driver.
pub(crate) const fn resumption_of(ReqId(id): ReqId) -> Option<(u32, RangeIdx)> {
    if id >> 48 == RESUMPTION { Some(((id >> 16) as u32, RangeIdx(id as u16))) } else { None }
}

#[derive(Debug)]
struct Resumption {
    to: ReplyTo,
    conn: ConnRef,
    attached: Box<Attached>,
    awaited_ranges: u16,
}

/// Attaches whose answers are held back.
#[derive(Debug, Default)]
pub(super) struct Resumptions {
    unstarted: Vec<(ReplyTo, ConnRef, Box<Attached>)>,
    /// Started resumptions, by token.
    open: Slab<Resumption>,
    /// What was pushed meanwhile, by connection and announcement.
    pushes: HashMap<(ConnRef, u32), Vec<InboxMessage>>,
}

impl Resumptions {
    pub(super) fn push(&mut self, to: ReplyTo, conn: ConnRef, attached: Box<Attached>) {
        self.unstarted.push((to, conn, attached));
        self.pushes.insert((conn, to.announcement), Vec::new());
    }

    /// Where the pushes for a connection wait, if its attach does.
    #[inline]
    pub(super) fn pushes(&mut self, conn: ConnRef, announcement: u32) -> Option<&mut Vec<InboxMessage>> {
        self.pushes.get_mut(&(conn, announcement))
    }
}

impl InboxService {
    pub(crate) const fn has_resumptions_to_start(&self) -> bool {
        !self.resumptions.unstarted.is_empty()
    }

    /// Starts one resumption by sending `ForgetOrigins` to all ranges.
    pub(crate) fn start_resumption(&mut self, cx: &mut Context, now: Instant) {
        let (to, conn, attached) = self.resumptions.unstarted.pop().expect("the caller has checked that");
        let inbox = attached.inbox.expect("a resumed session has a place");
        let origin = |&packet_id| Origin::new(inbox, attached.epoch, packet_id, 0);
        let origins: Arc<[Origin]> = attached.received_qos2.iter().map(origin).collect();
        let ranges = cx.layout.ranges;
        let token = token_of(self.resumptions.open.insert(Resumption { to, conn, attached, awaited_ranges: ranges }));
        for range in (0..ranges).map(RangeIdx) {
            self.ask(cx, now, resumption_req(token, range), range, InboxRequest::ForgetOrigins(origins.clone()));
        }
    }

    /// Counts the answer of one range. The last one completes the attach.
    pub(super) fn continue_resumption(&mut self, cx: &mut Context, token: u32) {
        let resumption = self.resumptions.open.get_mut(token as usize).expect("each request is answered once");
        resumption.awaited_ranges -= 1;
        if resumption.awaited_ranges > 0 {
            return;
        }
        let Resumption { to, conn, attached, .. } = self.resumptions.open.remove(token as usize);
        // Another connection may have attached meanwhile. This one could not be notified then.
        let is_owned = |(range, inbox)| self.table(cx, range).is_owned(OwnerRef { inbox, epoch: attached.epoch });
        let result = if attached.inbox.is_some_and(is_owned) { Ok(attached) } else { Err(PortError::NotOwner) };
        let pushed = self.resumptions.pushes.remove(&(conn, to.announcement));
        let pushed = pushed.filter(|messages| result.is_ok() && !messages.is_empty());
        self.answer(cx, to, InboxAnswer::Attached(result));
        if let Some(messages) = pushed {
            self.send_answer(cx, to.into(), Asker::Owner(conn.slot), InboxAnswer::Push(messages));
        }
    }
}
