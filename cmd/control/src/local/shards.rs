//! Commands to the shards of this node.

use super::tasks::{Erased, Restoring, erase, join_all, restore};
use super::throttle::Throttle;
use crate::Answer;
use crate::cells::ShardsCell;
use bifro_api_types::Problem;
use bifro_broker::{AdminCommand, ClientAction, ClientReport, Command};
use bifro_core::admin::{Reply, Scan, Slice};
use bifro_core::timing::api::SHARD_TIMEOUT;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::oneshot;

/// Clients that a shard disconnects in one turn.
pub(crate) const DISCONNECTED_PER_TURN: usize = 128;

/// Where a connection is on its node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) shard: usize,
    pub(crate) at: u32,
}

/// Gets each client with its shard.
type Visit<'a> = Box<dyn FnMut(usize, ClientReport) + Send + 'a>;

#[derive(Debug)]
pub(crate) struct Shards {
    cell: ShardsCell,
    /// One slice at a time for each shard, however many lists are being read.
    scanning: Vec<tokio::sync::Mutex<()>>,
    throttle: Throttle,
}

impl Shards {
    pub(crate) fn new(cell: ShardsCell, count: usize) -> Self {
        let scanning = (0..count).map(|_| tokio::sync::Mutex::new(())).collect();
        Self { cell, scanning, throttle: Throttle::default() }
    }

    /// Call it before each step of a list.
    pub(crate) async fn pace(&self) {
        self.throttle.wait(self.scanning.len()).await;
    }

    pub(crate) fn all(&self) -> std::ops::Range<usize> {
        0..self.scanning.len()
    }

    /// Returns false if there is no such shard, or its mailbox is full.
    pub(crate) fn tell(&self, shard: usize, command: AdminCommand) -> bool {
        self.cell.mailboxes().get(shard).is_some_and(|mailbox| mailbox.send(Command::Admin(Box::new(command))).is_ok())
    }

    /// Sends a command at once, so that commands keep the order of these calls. The future gives the answer.
    pub(crate) fn ask<T: Send + 'static, F: FnOnce(Reply<T>) -> AdminCommand>(
        &self,
        shard: usize,
        within: Duration,
        command: F,
    ) -> impl Future<Output = Answer<T>> + use<T, F> {
        let (reply, answer) = reply_of(shard, within);
        // A command that is not taken drops its reply.
        self.tell(shard, command(reply));
        answer
    }

    /// Sends a command to all shards at once. The future gives their answers.
    pub(crate) fn ask_all<T: Send + 'static>(
        &self,
        within: Duration,
        command: impl Fn(Reply<T>) -> AdminCommand,
    ) -> Restoring<'static, Answer<Vec<Erased>>, Answer<Vec<T>>> {
        Restoring::new(self.ask_each(within, &|reply| command(typed(reply))), restore_all)
    }

    fn ask_each(
        &self,
        within: Duration,
        command: &dyn Fn(Reply<Erased>) -> AdminCommand,
    ) -> BoxFuture<'static, Answer<Vec<Erased>>> {
        let mut asked = Vec::new();
        for shard in self.all() {
            let (reply, answer) = reply_of(shard, within);
            self.tell(shard, command(reply));
            asked.push(answer);
        }
        Box::pin(async { join_all(asked).await.into_iter().collect() })
    }

    /// Reads one slice, after those of other readers.
    pub(crate) async fn slice<T: Send + 'static>(
        &self,
        shard: usize,
        command: impl FnOnce(Reply<T>) -> AdminCommand,
    ) -> Answer<T> {
        let _turn = self.turn_to_scan(shard).await?;
        self.ask(shard, SHARD_TIMEOUT, command).await
    }

    async fn turn_to_scan(&self, shard: usize) -> Answer<tokio::sync::MutexGuard<'_, ()>> {
        let busy = || Problem::unavailable(format!("shard {shard} is too busy: try again"));
        let turn = self.scanning.get(shard).ok_or_else(busy)?.lock();
        tokio::time::timeout(SHARD_TIMEOUT, turn).await.map_err(|_| busy())
    }

    /// One slice of the clients of a shard, after an action on them.
    pub(crate) async fn clients(&self, shard: usize, scan: Scan, action: ClientAction) -> Answer<Slice<ClientReport>> {
        self.slice(shard, |reply| AdminCommand::Clients(scan, action, reply)).await
    }

    /// Visits the selected clients at `positions`. Without positions, goes through all connections.
    pub(crate) fn for_clients_at<'a>(
        &'a self,
        positions: Option<&'a [Position]>,
        scan: Scan,
        action: ClientAction,
        visit: impl FnMut(usize, ClientReport) + Send + 'a,
    ) -> BoxFuture<'a, Answer<()>> {
        match positions {
            Some(positions) => Box::pin(self.visit_at(positions, scan, action, Box::new(visit))),
            None => Box::pin(self.visit_all(scan, action, Box::new(visit))),
        }
    }

    /// Goes through the selected clients of all shards.
    pub(crate) fn for_each_client<'a>(
        &'a self,
        scan: Scan,
        action: ClientAction,
        visit: impl FnMut(usize, ClientReport) + Send + 'a,
    ) -> BoxFuture<'a, Answer<()>> {
        self.for_clients_at(None, scan, action, visit)
    }

    async fn visit_at(
        &self,
        positions: &[Position],
        scan: Scan,
        action: ClientAction,
        mut visit: Visit<'_>,
    ) -> Answer<()> {
        for &Position { shard, at } in positions {
            let slice = self.clients(shard, Scan { from: at, limit: 1, ..scan.clone() }, action.clone()).await?;
            slice.items.into_iter().for_each(|report| visit(shard, report));
        }
        Ok(())
    }

    async fn visit_all(&self, scan: Scan, action: ClientAction, mut visit: Visit<'_>) -> Answer<()> {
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
fn reply_of<T: Send + 'static>(shard: usize, within: Duration) -> (Reply<T>, impl Future<Output = Answer<T>>) {
    let (answer, answered) = oneshot::channel();
    (Reply::new(move |value| drop(answer.send(value))), async move {
        let answer = tokio::time::timeout(within, answered).await.ok().and_then(Result::ok);
        answer.ok_or_else(|| Problem::unavailable(format!("shard {shard} has not answered: try again")))
    })
}

fn typed<T: Send + 'static>(reply: Reply<Erased>) -> Reply<T> {
    Reply::new(move |value| reply.send(erase(value)))
}

fn restore_all<T: 'static>(erased: Answer<Vec<Erased>>) -> Answer<Vec<T>> {
    let mut values = Vec::new();
    for value in erased? {
        values.push(restore(value));
    }
    Ok(values)
}
