//! Admin commands to other nodes. A datagram may be lost, so each command is repeated until it is answered, and may
//! arrive twice.

use bifro_core::ids::NodeId;
use bifro_core::time::Instant;
use bifro_core::timing::{ADMIN_COMMAND_RETRY, ADMIN_COMMAND_TIMEOUT};
use bifro_swim::{AdminCommand, Answer};
use litemap::LiteMap;
use std::net::SocketAddr;
use tokio::sync::oneshot;

/// Receives the node's answer. It is dropped if there is none.
pub(crate) type Done = oneshot::Sender<Answer>;

/// The sender of a command to this node.
pub(crate) enum Requester {
    /// A caller in this process.
    Local(Done),
    /// Another node.
    Remote { node: NodeId, address: SocketAddr, seq: u64 },
}

struct Open {
    node: NodeId,
    command: AdminCommand,
    retry_at: Instant,
    until: Instant,
    done: Done,
}

/// The commands that have no answer yet.
pub(crate) struct Commands {
    open: LiteMap<u64, Open>,
    last: u64,
}

impl Commands {
    /// Numbers start after `first`, so that an answer to an earlier process of this node matches no command.
    pub(crate) const fn new(first: u64) -> Self {
        Self { open: LiteMap::new(), last: first }
    }

    /// Adds a command. It is due at once.
    pub(crate) fn add(&mut self, node: NodeId, command: AdminCommand, done: Done, now: Instant) {
        self.last = self.last.wrapping_add(1);
        self.open.insert(self.last, Open { node, command, retry_at: now, until: now + ADMIN_COMMAND_TIMEOUT, done });
    }

    /// The commands to send now, with their numbers. Drops those that have timed out, or that nobody waits for.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<(u64, NodeId, AdminCommand)> {
        self.open.retain(|_, open| open.until > now && !open.done.is_closed());
        let due = self.open.iter_mut().filter(|(_, open)| open.retry_at <= now);
        let due = due.map(|(&seq, open)| {
            open.retry_at = now + ADMIN_COMMAND_RETRY;
            (seq, open.node, open.command)
        });
        due.collect()
    }

    /// When a command is due next.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.open.values().map(|open| open.retry_at.min(open.until)).min()
    }

    /// The node has answered.
    pub(crate) fn answered(&mut self, from: NodeId, seq: u64, answer: Answer) {
        if self.open.get(&seq).is_some_and(|open| open.node == from)
            && let Some(open) = self.open.remove(&seq)
        {
            // The caller may have given up.
            let _ = open.done.send(answer);
        }
    }

    /// Drops a command whose target is no longer a member.
    pub(crate) fn cancel(&mut self, seq: u64) {
        self.open.remove(&seq);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_repeated_until_it_is_answered_or_takes_too_long() {
        let (mut commands, start) = (Commands::new(0), Instant::default());
        let (done, mut answer) = oneshot::channel();
        commands.add(NodeId(2), AdminCommand::ReportLoad, done, start);
        assert_eq!(commands.due(start), [(1, NodeId(2), AdminCommand::ReportLoad)]);
        assert_eq!(commands.due(start), []);
        assert_eq!(commands.next_timeout(), Some(start + ADMIN_COMMAND_RETRY));
        assert_eq!(commands.due(start + ADMIN_COMMAND_RETRY), [(1, NodeId(2), AdminCommand::ReportLoad)]);
        commands.answered(NodeId(3), 1, Answer::default());
        assert!(answer.try_recv().is_err(), "it is not that node's to say");
        commands.answered(NodeId(2), 1, Answer::default());
        assert_eq!((answer.try_recv(), commands.next_timeout()), (Ok(Answer::default()), None));
        let (done, mut answer) = oneshot::channel();
        commands.add(NodeId(2), AdminCommand::Leave, done, start);
        assert_eq!(commands.due(start + ADMIN_COMMAND_TIMEOUT), []);
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        let (done, answer) = oneshot::channel();
        commands.add(NodeId(2), AdminCommand::ReportLoad, done, start);
        drop(answer);
        assert_eq!((commands.due(start), commands.next_timeout()), (Vec::new(), None));
    }
}
