//! A client: after a start it repeats the operation that was not acknowledged, compares all that is its own, and goes
//! on.

use super::Shards;
use super::history::{History, Numbered, Operation, RETAINED_TOPICS};
use super::shards::Acknowledging;
use crate::seat::Shared;
use bifro_core::blob::{BLOB_BYTES_MIN, Blob, BlobId};
use bifro_core::client::{Client, ClientInfo, Transport, Version};
use bifro_core::ids::{ConnRef, NodeIdx, PublisherKey, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::ports::{
    AttachTerms, Attached, Completion, DetachState, InboxAnswer, InboxOwner, InboxRequest, InsertAnswer, Insertion,
    Matches, PortError, RetainAnswer, RetainRequest, SubOptions,
};
use bifro_core::rng::Prng;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_services::RangeServices;
use std::cell::RefCell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

/// A message that has not come by then is lost.
const PUSHED_WITHIN: Duration = Duration::from_secs(12);
/// Every third client is idle for ever after so many operations.
const IDLE_AFTER: u64 = 20;

const QOS_1: SubOptions = SubOptions {
    qos: QoS::AtLeastOnce,
    no_local: false,
    retain_as_published: false,
    subscription_id: None,
    check_deliveries: false,
};

pub(super) struct Device<'a> {
    number: usize,
    shards: &'a RefCell<Shards>,
    shared: &'a Shared,
    /// Its id is its topic as well.
    client: Client,
    conn: ConnRef,
    history: History,
}

async fn until<T>(mut found: impl FnMut() -> Option<T>) -> T {
    poll_fn(|_| found().map_or(Poll::Pending, Poll::Ready)).await
}

/// Every second large payload is a blob. Its key has the numbers of its client and its operation.
fn message(client: usize, topic: &str, payload: &[u8]) -> Arc<Message> {
    let number = Numbered::number_in(payload);
    let blob = (payload.len() >= BLOB_BYTES_MIN && number.is_multiple_of(2))
        .then(|| Blob::loaded(BlobId::of([client as u64, number], payload), payload.to_vec().into()));
    let (qos, publisher) = (QoS::AtLeastOnce, PublisherKey(1));
    MessageView { blob: blob.as_ref(), ..MessageView::new(topic, payload, qos, publisher) }.to_message()
}

/// The identity of a client.
pub(crate) fn client(number: usize) -> Client {
    Arc::new(ClientInfo {
        tenant: "t".into(),
        user: "".into(),
        client_id: format!("device-{number}").into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    })
}

impl<'a> Device<'a> {
    pub(super) fn new(number: usize, shards: &'a RefCell<Shards>, shared: &'a Shared) -> Self {
        let client = client(number);
        let shard = ShardId((number % shards.borrow().count()) as u16);
        let conn = ConnRef { node: NodeIdx::HERE, shard, slot: Slot { index: number as u32, generation: 0 } };
        let history = History::new(Prng::new(shared.life.seed).derive(4).derive(number as u64), shared.life.kind);
        Self { number, shards, shared, client, conn, history }
    }

    pub(super) async fn live(mut self) -> Result<Infallible, String> {
        let counts = self.shared.ledger.counts(self.number);
        for _ in 0..counts.acknowledged {
            self.history.advance();
        }
        if counts.begun > counts.acknowledged {
            self.operate().await?;
        }
        self.compare().await.map_err(|wrong| format!("after {counts:?}: {wrong}"))?;
        self.shared.compared.fetch_or(1 << self.number, Ordering::Relaxed);
        until(|| self.shared.is_compared().then_some(())).await;
        while self.number % 3 != 2 || self.history.operations < IDLE_AFTER {
            self.operate().await?;
        }
        std::future::pending().await
    }

    async fn operate(&mut self) -> Result<(), String> {
        let operation = self.history.advance();
        self.shared.ledger.begin(self.number, self.history.operations);
        match operation {
            Operation::Subscribe => self.subscribe().await?,
            Operation::Publish => self.publish().await?,
            Operation::PublishConnected => self.publish_connected().await?,
            Operation::Take => self.read_queue(true).await?,
            Operation::Discard => {
                drop(self.ask(|s, now, req, tenant| s.discard(now, req, &self.client, tenant)).await?)
            }
            Operation::Retain(topic) => {
                let (topic, payload) = self.retained(topic);
                let message = message(self.number, &topic, &payload);
                self.ask(|s, now, req, tenant| {
                    s.ask_retain(now, req, tenant, RetainRequest::set(&self.client, &message))
                })
                .await?;
            }
        }
        self.shared.ledger.acknowledge(self.number, self.history.operations);
        Ok(())
    }

    async fn compare(&mut self) -> Result<(), String> {
        for topic in 0..RETAINED_TOPICS {
            let (topic, expected) = self.retained(topic);
            let answer =
                self.ask(|s, now, req, tenant| s.ask_retain(now, req, tenant, RetainRequest::find(&topic))).await?;
            let Completion::Retain(_, RetainAnswer::Found { messages, .. }) = answer else {
                return Err(format!("{answer:?}"));
            };
            let found = match messages.first() {
                Some(retained) => self.payload_of(&retained.message).await?,
                None => Vec::new(),
            };
            if found != expected {
                let [found, expected] = [&found[..], &expected].map(Numbered::number_in);
                return Err(format!("{topic} retains message {found}, which is not message {expected}"));
            }
        }
        self.receivers().await?;
        if self.history.queue.is_some() { self.read_queue(false).await } else { Ok(()) }
    }

    async fn payload_of(&self, message: &Message) -> Result<Vec<u8>, String> {
        let Some(blob) = message.blob() else { return Ok(message.payload().to_vec()) };
        match self.ask(|s, now, req, _| s.load_blob(now, req, message, None, true)).await? {
            Completion::BlobLoaded { bytes: Some(bytes), .. } => Ok(bytes.to_vec()),
            _ => Err(format!("the blob {} is lost", blob.id())),
        }
    }

    /// A topic and what it must retain.
    fn retained(&self, topic: u64) -> (String, Vec<u8>) {
        let payload = self.history.retained.get(&topic).map(|payload| payload.bytes());
        (format!("{}/{topic}", self.client.client_id), payload.unwrap_or_default())
    }

    async fn subscribe(&mut self) -> Result<(), String> {
        let attached = self.attach().await?;
        let owner = self.owner(&attached);
        self.ask(|s, now, req, _| {
            s.ask_inbox(
                now,
                req,
                owner.inbox.0,
                InboxRequest::Subscribe {
                    owner: owner.claim(),
                    filter: self.client.client_id.clone(),
                    options: QOS_1,
                    wants_retained: false,
                },
            )
        })
        .await?;
        self.detach(owner).await
    }

    async fn publish(&self) -> Result<(), String> {
        let message = message(self.number, &self.client.client_id, &self.newest().bytes());
        for (range, places) in &self.receivers().await?.inboxes {
            self.ask(|s, now, req, tenant| {
                s.insert(
                    now,
                    req,
                    Insertion {
                        range: *range,
                        tenant: tenant.idx,
                        places: places.clone(),
                        message: message.clone(),
                        origin: None,
                        worst: None,
                    },
                )
            })
            .await?;
        }
        Ok(())
    }

    /// The first copy shows that the client is prompt, the second is never written, and the third after a wait. The
    /// client stays connected, because a detach would write the third copy in any case.
    async fn publish_connected(&mut self) -> Result<(), String> {
        let attached = self.attach().await?;
        let owner = self.owner(&attached);
        let acknowledging = Acknowledging { inbox: owner.inbox, epoch: owner.epoch, number: self.newest().0 };
        self.shards.borrow_mut().acknowledging.insert(self.conn, acknowledging);
        self.publish().await?;
        self.publish().await?;
        self.shards.borrow_mut().acknowledging.remove(&self.conn);
        self.publish().await
    }

    fn newest(&self) -> Numbered {
        *self.history.queue.iter().flatten().last().expect("it was just queued")
    }

    /// Matches the client's topic. The only receiver must be its session, if it has one.
    async fn receivers(&self) -> Result<Rc<Matches>, String> {
        let expected = usize::from(self.history.queue.is_some());
        // The removal of a route has no answer. Its owner has it after a turn.
        let turn = self.shards.borrow_mut().ask_for_turn();
        until(|| (self.shards.borrow().turns >= turn).then_some(())).await;
        match self.shards.borrow_mut().matches(self.conn.shard, &self.client.client_id) {
            matches if matches.inboxes.len() == expected => Ok(matches),
            matches => Err(format!("{expected} sessions must have subscribed: {matches:?}")),
        }
    }

    /// Compares the whole queue. If it `takes`, messages before the first that must stay are acknowledged; otherwise
    /// there must be none.
    async fn read_queue(&mut self, takes: bool) -> Result<(), String> {
        let attached = self.attach().await?;
        if !attached.present {
            return Err("its session is gone".to_owned());
        }
        let mut in_flight = attached.in_flight.iter().map(|in_flight| in_flight.message.clone());
        let (mut taken, mut previous, began) = (Vec::new(), None, std::time::Instant::now());
        for expected in self.history.queue.iter().flatten() {
            while previous != Some(expected.0) {
                let mut next =
                    || in_flight.next().or_else(|| self.shards.borrow_mut().pushed.get_mut(&self.conn)?.pop_front());
                let lost = || (began.elapsed() > PUSHED_WITHIN).then(|| Err(format!("message {} is lost", expected.0)));
                let found = until(|| next().map(Ok).or_else(lost)).await?;
                let payload = self.payload_of(&found.message).await?;
                match Numbered::number_in(&payload) {
                    number if payload == expected.bytes() => previous = Some(number),
                    number if previous == Some(number) => {}
                    number if takes && previous.is_none() && number < expected.0 => taken.extend(found.seq),
                    number => return Err(format!("message {number} has come, which is not message {}", expected.0)),
                }
            }
        }
        let owner = self.owner(&attached);
        self.shards.borrow_mut().call(self.conn.shard, |s, now, _, _| {
            s.ask_inbox(now, ReqId::NONE, owner.inbox.0, InboxRequest::Commit { owner: owner.claim(), done: taken })
        });
        self.detach(owner).await
    }

    async fn attach(&mut self) -> Result<Box<Attached>, String> {
        self.shards.borrow_mut().pushed.remove(&self.conn);
        self.conn.slot.generation += 1;
        let terms = || AttachTerms { expiry_s: u32::MAX, ..AttachTerms::default() };
        match self.ask(|s, now, req, tenant| s.attach(now, req, self.conn, &self.client, tenant, terms())).await? {
            Completion::Inbox(_, InboxAnswer::Attached(Ok(attached))) => Ok(attached),
            answer => Err(format!("{answer:?}")),
        }
    }

    async fn detach(&self, owner: InboxOwner<'_>) -> Result<(), String> {
        let state = || DetachState { expiry_s: u32::MAX, ..DetachState::default() };
        self.ask(|s, now, req, _| s.detach(now, req, owner, state())).await.map(drop)
    }

    fn owner(&self, attached: &Attached) -> InboxOwner<'_> {
        let inbox = attached.inbox.expect("an attached inbox has a place");
        InboxOwner { conn: self.conn, client: &self.client, tenant: TenantIdx(0), inbox, epoch: attached.epoch }
    }

    /// Makes a request, and again while the disk is full.
    async fn ask(&self, call: impl Fn(&mut RangeServices, Instant, ReqId, &TenantCtx)) -> Result<Completion, String> {
        loop {
            let req = self.shards.borrow_mut().call(self.conn.shard, &call);
            match until(|| self.shards.borrow_mut().answers.remove(&req)).await {
                Completion::Inbox(_, InboxAnswer::Attached(Err(error)))
                | Completion::Inbox(_, InboxAnswer::Subscribed(Err(error)))
                | Completion::Insert(InsertAnswer::Inserted { result: Err(error), .. })
                | Completion::Retain(_, RetainAnswer::Set(Err(error))) => {
                    if error != PortError::QuotaExceeded {
                        return Err(format!("operation {} is refused: {error:?}", self.history.operations));
                    }
                }
                answer => return Ok(answer),
            }
        }
    }
}
