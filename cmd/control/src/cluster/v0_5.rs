//! The [commands](super::commands) as release 0.5 sends and expects them: as messages of the membership protocol. Such
//! a message may be lost, so it is repeated until it is answered.
//!
//! The release after 0.6 deletes this module. With it go `Handle::commands`, and `AdminCommand`, `Answer` and `Load`
//! in `bifro_swim`.

use super::commands::{Leave, Load, OnRanges, ReportLoad, SetDraining, own_load};
use crate::calls::{Call, Peers};
use crate::local::tasks::spawn;
use crate::queues::random;
use bifro_api_types::cluster::LoadPage;
use bifro_core::ids::NodeId;
use bifro_core::ranges::RangeAnswer;
use bifro_core::timing::ADMIN_COMMAND_RETRY;
use bifro_swim::{AdminCommand, Answer, Effect};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::broadcast::Receiver;
use tokio::time::{sleep, timeout};

/// A call that a node of 0.5 knows only as an [`AdminCommand`].
pub(super) trait Command: Call {
    fn command(self) -> AdminCommand;

    fn read(answer: Answer) -> Self::Answer;
}

impl Command for ReportLoad {
    fn command(self) -> AdminCommand {
        AdminCommand::ReportLoad
    }

    fn read(answer: Answer) -> Load {
        let bifro_swim::Load { connections, replicas, led, listeners, retained, is_draining } = answer.load;
        Load { page: LoadPage { connections, replicas, led, listeners, retained }, is_draining }
    }
}

impl Command for SetDraining {
    fn command(self) -> AdminCommand {
        AdminCommand::Drain(self.0)
    }

    fn read(answer: Answer) -> Load {
        ReportLoad::read(answer)
    }
}

impl Command for Leave {
    fn command(self) -> AdminCommand {
        AdminCommand::Leave
    }

    fn read(_: Answer) {}
}

impl Command for OnRanges {
    fn command(self) -> AdminCommand {
        AdminCommand::Ranges(self.0)
    }

    fn read(answer: Answer) -> RangeAnswer {
        answer.ranges
    }
}

/// Asks a node of 0.5 for as long as it is a running member. The caller limits the time.
pub(super) async fn ask<C: Command>(peers: &Peers, node: NodeId, call: C) -> Option<C::Answer> {
    let handle = peers.local.state.cluster.handle().expect("only a member of a cluster knows other nodes");
    // It is random, so that an answer to an earlier process of this node does not match.
    let (seq, command) = (random(), call.command());
    let send = || Box::pin(handle.with_swim(Box::new(move |swim, _| swim.command(node, seq, command)))) as _;
    repeat(&send, handle.commands.subscribe(), (node, seq)).await.map(C::read)
}

/// Sends a command until a node answers to its number, or until `send` returns false.
async fn repeat<'a>(
    send: &(dyn Fn() -> BoxFuture<'a, bool> + Sync),
    mut effects: Receiver<Effect>,
    awaited: (NodeId, u64),
) -> Option<Answer> {
    while send().await {
        let answered = async {
            loop {
                if let Ok(Effect::Answered { from, seq, answer }) = effects.recv().await
                    && (from, seq) == awaited
                {
                    return answer;
                }
            }
        };
        if let Ok(answer) = timeout(ADMIN_COMMAND_RETRY, answered).await {
            return Some(answer);
        }
    }
    None
}

/// Answers the commands of nodes of 0.5, from the time when this node has joined.
pub(crate) async fn serve(peers: Arc<Peers>) {
    let handle = loop {
        match peers.local.state.cluster.handle() {
            Some(handle) => break handle,
            None => sleep(ADMIN_COMMAND_RETRY / 4).await,
        }
    };
    // The handle has a sender, so the channel never closes.
    let mut effects = handle.commands.subscribe();
    loop {
        let Ok(Effect::Execute { from, address, seq, command }) = effects.recv().await else { continue };
        let (peers, handle) = (peers.clone(), handle.clone());
        spawn(async move {
            let Ok(answer) = execute(&peers, command).await else { return };
            let reply = move |swim: &mut bifro_swim::Swim, _| {
                swim.answer(from, address, seq, answer);
                true
            };
            handle.with_swim(Box::new(reply)).await;
        });
    }
}

async fn execute(peers: &Peers, command: AdminCommand) -> crate::Answer<Answer> {
    let mut ranges = RangeAnswer::default();
    match command {
        AdminCommand::ReportLoad => {}
        AdminCommand::Drain(is_draining) => _ = peers.call_here(SetDraining(is_draining)).await?,
        AdminCommand::Leave => peers.call_here(Leave {}).await?,
        AdminCommand::Ranges(command) => ranges = peers.call_here(OnRanges(command)).await?,
    }
    let Load { page: LoadPage { connections, replicas, led, listeners, retained }, is_draining } =
        own_load(&peers.local);
    Ok(Answer { load: bifro_swim::Load { connections, replicas, led, listeners, retained, is_draining }, ranges })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    #[tokio::test]
    async fn a_command_is_repeated_until_its_node_answers_or_is_gone() {
        let (effects, sent) = (tokio::sync::broadcast::Sender::new(8), AtomicU32::new(0));
        // The first copy gets answers to another command, and from another node. The second is answered.
        let send = || -> BoxFuture<'_, bool> {
            let copy = sent.fetch_add(1, Relaxed) + 1;
            let answer =
                Answer { load: bifro_swim::Load { connections: copy, ..Default::default() }, ..Answer::default() };
            for &(node, seq) in if copy == 1 { &[(2, 6), (3, 7)][..] } else { &[(2, 7)] } {
                effects.send(Effect::Answered { from: NodeId(node), seq, answer: answer.clone() }).expect("it listens");
            }
            Box::pin(async move { copy < 4 })
        };
        let answer = repeat(&send, effects.subscribe(), (NodeId(2), 7)).await;
        assert_eq!(answer.map(|answer| answer.load.connections), Some(2));
        assert_eq!(repeat(&send, effects.subscribe(), (NodeId(2), 8)).await, None);
        assert_eq!(sent.load(Relaxed), 4);
    }
}
