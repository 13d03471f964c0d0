//! What a session asks its inbox without the driver's help, and the answers that the driver only passes on.

use super::{Cx, Effect, Outbox, Session};
use alloc::boxed::Box;
use bifro_core::ports::{InboxAnswer, InboxRequest, OwnerRef};

impl Session {
    /// Sends a request to the session's inbox, if it has one. The request is lost if the leader changes meanwhile.
    pub(super) fn ask_inbox(&self, request: fn(OwnerRef) -> InboxRequest, out: &mut Outbox<'_>) {
        if let Some(((_, inbox), epoch)) = self.inbox() {
            out.effects.push(Effect::Ask(Box::new(request(OwnerRef { inbox, epoch }))));
        }
    }

    /// Takes the answer to an [`Effect::Ask`].
    pub fn handle_answer(&mut self, cx: &Cx<'_>, answer: &InboxAnswer, out: &mut Outbox<'_>) {
        if let InboxAnswer::Backlog { begins_at } = *answer {
            self.handle_backlog(cx, begins_at, out);
        }
    }
}
