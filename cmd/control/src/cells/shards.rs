//! The mailboxes of the shards of this node.

use bifro_broker::{Command, RangeReply};
use bifro_core::ranges::{RangeAnswer, RangeCommand};
use bifro_transport::mesh::InletSender;
use std::fmt;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// The shards, once they have been started.
#[derive(Clone, Default)]
pub struct ShardsCell(Arc<OnceLock<Vec<InletSender<Command>>>>);

impl fmt::Debug for ShardsCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ShardsCell").field(&self.0.get().map(Vec::len)).finish()
    }
}

impl ShardsCell {
    /// Registers the shards' mailboxes.
    pub fn show(&self, shards: Vec<InletSender<Command>>) {
        // Only the first call has an effect.
        let _ = self.0.set(shards);
    }

    /// The mailboxes in the order of the shards. Empty until the shards have been started.
    pub fn mailboxes(&self) -> &[InletSender<Command>] {
        self.0.get().map_or_default(Vec::as_slice)
    }

    /// Sends a command to all shards, and combines their answers. `None` if a shard drops the command.
    pub(crate) async fn ask(&self, command: RangeCommand) -> Option<RangeAnswer> {
        let Some(shards) = self.0.get() else {
            return Some(RangeAnswer::of(Err("the node is starting: try again".to_owned())));
        };
        let mut asked = Vec::new();
        for shard in shards {
            let (answer, answered) = oneshot::channel();
            // The caller may have given up.
            let reply = RangeReply::new(move |ranges| drop(answer.send(ranges)));
            if let Err(Command::Ranges { reply, .. }) = shard.send(Command::Ranges { command, reply }) {
                reply.send(RangeAnswer::of(Err("a shard is too busy: try again".to_owned())));
            }
            asked.push(answered);
        }
        let mut all = RangeAnswer::default();
        for answered in asked {
            all.join(answered.await.ok()?);
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_transport::mesh::inlet;
    use futures_util::FutureExt;

    #[test]
    fn the_answer_comes_when_all_shards_have_said_something_and_a_full_mailbox_is_told() {
        let cell = ShardsCell::default();
        let ask = || Box::pin(cell.ask(RangeCommand::Show));
        let refusal = |answer: Option<RangeAnswer>| answer.and_then(|answer| answer.refusal).expect("it is refused");
        assert!(refusal(ask().now_or_never().expect("at once")).contains("starting"));
        let ((one, first), (other, _second)) = (inlet(4), inlet(1));
        cell.show(vec![one, other]);
        let answered_by_first = || {
            let mut asked = ask();
            assert!(asked.as_mut().now_or_never().is_none());
            let Some(Command::Ranges { reply, .. }) = first.pop() else { panic!("it was asked") };
            reply.send(RangeAnswer::default());
            asked.now_or_never()
        };
        assert!(answered_by_first().is_none(), "the other has not answered");
        assert!(refusal(answered_by_first().expect("by both")).contains("too busy"));
    }
}
