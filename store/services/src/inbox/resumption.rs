//! Resumes a session that has open QoS 2 exchanges.
//!
//! The previous owner may have disconnected before all ranges deleted the origins of its publishes. A new publish with
//! the same packet identifier would then look like a duplicate. So the attach waits until every range has deleted them.
//! Pushes wait behind it, because a connection takes none before it is attached.

use super::{InboxAnswer, InboxRequest, InboxService};
use crate::context::Context;
use crate::token_of;
use bifro_core::ids::{ConnRef, RangeIdx};
use bifro_core::ports::{Attached, InboxMessage, Origin, PortError};
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::inbox::OwnerRef;
use slab::Slab;
use std::collections::BTreeMap;
use std::sync::Arc;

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
    pushes: BTreeMap<(ConnRef, u32), Vec<InboxMessage>>,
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
        let Some((to, conn, attached)) = self.resumptions.unstarted.pop() else { return };
        let Some(inbox) = attached.inbox else { return };
        let origin = |&packet_id| Origin::new(inbox, attached.epoch, packet_id, 0);
        let origins: Arc<[Origin]> = attached.received_qos2.iter().map(origin).collect();
        let ranges = cx.layout.ranges;
        let token = token_of(self.resumptions.open.insert(Resumption { to, conn, attached, awaited_ranges: ranges }));
        for range in (0..ranges).map(RangeIdx) {
            self.ask(cx, now, range, InboxRequest::ForgetOrigins { token, origins: origins.clone() });
        }
    }

    /// Counts the answer of one range. The last one completes the attach.
    pub(super) fn continue_resumption(&mut self, cx: &mut Context, token: u32) {
        let Some(resumption) = self.resumptions.open.get_mut(token as usize) else { return };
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
        self.answer(cx, to, InboxAnswer::Attached { req: to.req, result });
        if let Some(messages) = pushed {
            self.answer(cx, to, InboxAnswer::Push { conn, messages });
        }
    }
}
