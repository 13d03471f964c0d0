//! Sends a range command to all shards of this node without blocking. The last shard to answer delivers the combined
//! result.

use bifro_access::lock;
use bifro_broker::{Command, RangeReply};
use bifro_core::ranges::{RangeAnswer, RangeCommand};
use bifro_transport::mesh::InletSender;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};

/// Receives the combined answer.
type Done = Box<dyn FnOnce(RangeAnswer) + Send>;

/// The shards, once they have been started.
#[derive(Clone, Default)]
pub struct ShardsCell(Arc<OnceLock<Vec<InletSender<Command>>>>);

impl fmt::Debug for ShardsCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ShardsCell").field(&self.0.get().map(Vec::len)).finish()
    }
}

/// What has been answered so far.
struct Gathering {
    left: usize,
    answer: RangeAnswer,
    done: Option<Done>,
}

impl ShardsCell {
    /// Registers the shards' mailboxes.
    pub fn show(&self, shards: Vec<InletSender<Command>>) {
        // Only the first call has an effect.
        let _ = self.0.set(shards);
    }

    /// Returns false if there is no such shard, or its mailbox is full.
    pub(crate) fn send(&self, shard: usize, command: Command) -> bool {
        self.0.get().and_then(|shards| shards.get(shard)).is_some_and(|shard| shard.send(command).is_ok())
    }

    /// Sends a command to all shards. `done` runs on the thread of the last to answer, and not at all if one never
    /// answers.
    pub fn ask(&self, command: RangeCommand, done: Done) {
        let Some(shards) = self.0.get() else {
            return done(RangeAnswer::of(Err("the node is starting: try again".to_owned())));
        };
        let gathering = Gathering { left: shards.len(), answer: RangeAnswer::default(), done: Some(done) };
        let gathering = Arc::new(Mutex::new(gathering));
        for shard in shards {
            let gathering = gathering.clone();
            let reply = RangeReply::new(move |answer| take(&gathering, answer));
            if let Err(Command::Ranges { reply, .. }) = shard.send(Command::Ranges { command, reply }) {
                reply.send(RangeAnswer::of(Err("a shard is too busy: try again".to_owned())));
            }
        }
    }
}

fn take(gathering: &Mutex<Gathering>, answer: RangeAnswer) {
    let mut gathering = lock(gathering);
    gathering.answer.join(answer);
    gathering.left -= 1;
    if gathering.left == 0
        && let Some(done) = gathering.done.take()
    {
        done(std::mem::take(&mut gathering.answer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_transport::mesh::inlet;
    use std::sync::mpsc;

    #[test]
    fn the_answer_comes_when_all_shards_have_said_something_and_a_full_mailbox_is_told() {
        let cell = ShardsCell::default();
        let (sender, receiver) = mpsc::channel();
        let ask = |cell: &ShardsCell| {
            let sender = sender.clone();
            cell.ask(RangeCommand::Show, Box::new(move |answer| sender.send(answer.refusal).expect("the test waits")));
        };
        ask(&cell);
        assert!(receiver.try_recv().expect("at once").is_some_and(|why| why.contains("starting")));
        let ((one, first), (other, _second)) = (inlet(4), inlet(1));
        cell.show(vec![one, other]);
        ask(&cell);
        let Some(Command::Ranges { reply, .. }) = first.pop() else { panic!("it was asked") };
        reply.send(RangeAnswer::default());
        assert!(receiver.try_recv().is_err(), "the other has not answered");
        ask(&cell);
        let Some(Command::Ranges { reply, .. }) = first.pop() else { panic!("it was asked") };
        reply.send(RangeAnswer::default());
        assert!(receiver.try_recv().expect("by both").is_some_and(|why| why.contains("too busy")));
    }
}
