//! Commands to the shards of this node.

use super::operations::Answer;
use super::tasks::join_all;
use super::throttle::Throttle;
use crate::cells::ShardsCell;
use bifro_api_types::Problem;
use bifro_broker::{AdminCommand, ClientAction, ClientReport, Command};
use bifro_core::admin::{Reply, Scan, Slice};
use bifro_core::timing::api::SHARD_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::oneshot;

/// Clients that a shard disconnects in one turn.
pub(super) const DISCONNECTED_PER_TURN: usize = 128;

/// Where a connection is on its node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) shard: usize,
    pub(super) at: u32,
}

#[derive(Debug)]
pub(super) struct Shards {
    mailboxes: ShardsCell,
    /// One slice at a time for each shard, however many lists are being read.
    scanning: Vec<tokio::sync::Mutex<()>>,
    throttle: Throttle,
}

impl Shards {
    pub(super) fn new(mailboxes: ShardsCell, count: usize) -> Self {
        Self {
            mailboxes,
            scanning: (0..count).map(|_| tokio::sync::Mutex::new(())).collect(),
            throttle: Throttle::default(),
        }
    }

    /// Call it before each step of a list.
    pub(super) async fn pace(&self) {
        self.throttle.wait(self.scanning.len()).await;
    }

    pub(super) fn all(&self) -> std::ops::Range<usize> {
        0..self.scanning.len()
    }

    /// Returns false if there is no such shard, or its mailbox is full.
    pub(super) fn tell(&self, shard: usize, command: AdminCommand) -> bool {
        self.mailboxes.send(shard, Command::Admin(Box::new(command)))
    }

    /// Sends a command at once, so that commands keep the order of these calls. The future gives the answer.
    pub(super) fn ask<T: Send + 'static, F: FnOnce(Reply<T>) -> AdminCommand>(
        &self,
        shard: usize,
        within: Duration,
        command: F,
    ) -> impl Future<Output = Result<T, Problem>> + use<T, F> {
        let (reply, answer) = reply_of(shard, within);
        // A command that is not taken drops its reply.
        self.tell(shard, command(reply));
        answer
    }

    /// The answers of all shards.
    pub(super) async fn ask_all<T: Send + 'static>(
        &self,
        within: Duration,
        command: impl Fn(Reply<T>) -> AdminCommand,
    ) -> Result<Vec<T>, Problem> {
        join_all(self.all().map(|shard| self.ask(shard, within, &command))).await.into_iter().collect()
    }

    /// Reads one slice, after those of other readers.
    pub(super) async fn slice<T: Send + 'static>(
        &self,
        shard: usize,
        command: impl FnOnce(Reply<T>) -> AdminCommand,
    ) -> Result<T, Problem> {
        let busy = || Problem::unavailable(format!("shard {shard} is too busy: try again"));
        let turn = self.scanning.get(shard).ok_or_else(busy)?.lock();
        let _turn = tokio::time::timeout(SHARD_TIMEOUT, turn).await.map_err(|_| busy())?;
        self.ask(shard, SHARD_TIMEOUT, command).await
    }

    /// One slice of the clients of a shard, after an action on them.
    pub(super) async fn clients(&self, shard: usize, scan: Scan, action: ClientAction) -> Answer<Slice<ClientReport>> {
        self.slice(shard, |reply| AdminCommand::Clients(scan, action, reply)).await
    }

    /// Visits the selected clients at `positions`. Without positions, goes through all connections.
    pub(super) async fn for_clients_at(
        &self,
        positions: Option<&[Position]>,
        scan: Scan,
        action: ClientAction,
        mut visit: impl FnMut(usize, ClientReport),
    ) -> Result<(), Problem> {
        let Some(positions) = positions else { return self.for_each_client(scan, action, visit).await };
        for &Position { shard, at } in positions {
            let slice = self.clients(shard, Scan { from: at, limit: 1, ..scan.clone() }, action.clone()).await?;
            slice.items.into_iter().for_each(|report| visit(shard, report));
        }
        Ok(())
    }

    /// Goes through the selected clients of all shards.
    pub(super) async fn for_each_client(
        &self,
        scan: Scan,
        action: ClientAction,
        mut visit: impl FnMut(usize, ClientReport),
    ) -> Result<(), Problem> {
        let mut outcome = Ok(());
        for shard in self.all() {
            let mut from = Some(0);
            while let Some(at) = from.take() {
                match self.clients(shard, Scan { from: at, ..scan.clone() }, action.clone()).await {
                    Ok(Slice { items, next }) => {
                        items.into_iter().for_each(|report| visit(shard, report));
                        from = next;
                    }
                    // A ban must reach the clients of the other shards all the same.
                    Err(problem) => outcome = Err(problem),
                }
            }
        }
        outcome
    }
}

/// A reply, and the future of its value. It is compiled once for each type of answer, and not for each command.
fn reply_of<T: Send + 'static>(shard: usize, within: Duration) -> (Reply<T>, impl Future<Output = Result<T, Problem>>) {
    let (answer, answered) = oneshot::channel();
    (Reply::new(move |value| drop(answer.send(value))), async move {
        let answer = tokio::time::timeout(within, answered).await.ok().and_then(Result::ok);
        answer.ok_or_else(|| Problem::unavailable(format!("shard {shard} has not answered: try again")))
    })
}
