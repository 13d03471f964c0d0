//! A message with a [blob](bifro_core::blob) waits in its publisher's [FIFO](super::fifo), so that it holds up nobody
//! else. On the publisher's node it waits until the blob is staged. On any other node it waits until it is loaded.
//!
//! A [large](super::large) message waits in the same way, until there is room for it. A retained message is set only
//! after its wait, and so are the later retained messages of its publisher.

use super::event::Awaited;
use super::fifo::Place;
use super::large::Turn;
use super::routing::{Publish, Scope};
use super::{Driver, Router, ServiceRequest};
use bifro_core::blob::BlobBytes;
use bifro_core::client::Client;
use bifro_core::ids::{NodeIdx, PublisherKey, ReqId};
use bifro_core::ports::PortError;
use bifro_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the deadlines of the waiting messages are extended. The blob service gives up on silent nodes itself.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Blob,
    /// A large message waits for the earlier ones of its publisher, so that it takes no room in vain.
    Earlier,
    /// Then it waits for its turn.
    Turn,
}

#[derive(Debug, Default)]
pub(super) struct PayloadWaits {
    places: BTreeMap<Place, Wait>,
    /// Retained messages that are not being set yet.
    deferred: BTreeMap<Place, Client>,
    report_at: Instant,
}

impl PayloadWaits {
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        (!self.places.is_empty()).then_some(self.report_at)
    }

    fn first_deferred(&self, publisher: PublisherKey) -> Option<Place> {
        self.deferred.range(Place::all_of(publisher)).next().map(|(place, _)| *place)
    }

    /// Returns false, and does nothing, unless an earlier retained message of the publisher is deferred.
    pub(super) fn defer(&mut self, place: Place, client: &Client) -> bool {
        if self.first_deferred(place.publisher()).is_none() {
            return false;
        }
        let before = self.deferred.insert(place, client.clone());
        before.is_none()
    }
}

impl Router {
    /// Makes a blob of a new message's payload if that pays, or else enqueues the message if it is large. Returns false
    /// if it has done neither.
    #[inline(never)]
    pub(super) fn stage(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        retain_for: Option<&Client>,
        driver: &mut impl Driver,
    ) -> bool {
        let (matches, is_retained) = (&driver.matches(publish.tenant, publish.view.topic), retain_for.is_some());
        let Some(blob) = driver.make_blob(publish.view.payload, matches, is_retained) else {
            if scope.is_forwarded() || !self.is_large(publish.view.payload.len(), matches, is_retained) {
                return false;
            }
            let place = self.begin_wait(Wait::Earlier, publish, scope, retain_for, driver);
            self.continue_behind_payloads(place.publisher(), driver);
            self.admit_large(driver);
            self.metrics.large_publishes_deferred.add(self.payload_waits.places.contains_key(&place).into());
            return true;
        };
        let message = &publish.view.with_blob(&blob);
        let publish = &mut Publish { view: &message.view(), owned: Some(message.clone()), ..*publish };
        let place = self.begin_wait(Wait::Blob, publish, scope, retain_for, driver);
        self.ask(ServiceRequest::Stage { message, matches, is_retained }, Awaited::Blob(place), driver);
        true
    }

    /// Routes a forwarded message when its blob is here.
    #[cold]
    pub(super) fn load(&mut self, publish: &mut Publish<'_>, scope: &Scope, from: NodeIdx, driver: &mut impl Driver) {
        let place = self.begin_wait(Wait::Blob, publish, scope, None, driver);
        self.ask(ServiceRequest::LoadBlob { message: &publish.message(), from }, Awaited::Blob(place), driver);
    }

    fn begin_wait(
        &mut self,
        wait: Wait,
        publish: &mut Publish<'_>,
        scope: &Scope,
        retain_for: Option<&Client>,
        driver: &mut impl Driver,
    ) -> Place {
        let place = self.push_to_fifo(publish, scope, retain_for.is_some(), driver);
        self.fifos.message_at(place).expect("it was just put there").awaits_payload = true;
        self.payload_waits.places.insert(place, wait);
        if let Some(client) = retain_for {
            self.payload_waits.deferred.insert(place, client.clone());
        }
        place
    }

    pub(super) fn end_wait(&mut self, place: Place, driver: &mut impl Driver) {
        self.payload_waits.places.remove(&place);
        if let Some(waiting) = self.fifos.message_at(place) {
            waiting.awaits_payload = false;
        }
        self.continue_behind_payloads(place.publisher(), driver);
    }

    /// A blob is staged, is loaded with these `bytes`, or could not be loaded.
    pub(super) fn blob_ready(&mut self, req: ReqId, bytes: Option<BlobBytes>, driver: &mut impl Driver) {
        let Some(Awaited::Blob(place)) = self.requests.remove(&req) else { return };
        if let Some(waiting) = self.fifos.message_at(place) {
            let blob = waiting.message.blob().expect("it has waited for one");
            blob.resolve(bytes);
            if blob.bytes().is_none() {
                let is_silent = self.give_up_at(place, driver);
                self.metrics.dropped_payload_lost.add(is_silent.into());
            }
        }
        self.end_wait(place, driver);
    }

    /// Whether a message that this publisher has sent to this shard is on its way to other nodes as a blob, or waits
    /// for room.
    pub(crate) fn is_staging(&self, publisher: PublisherKey) -> bool {
        self.fifos.behind_staging(publisher).next().is_some()
    }

    /// Drops such a message and the later ones. None is acknowledged, and each could undo a newer one.
    pub(super) fn withdraw_staged(&mut self, publisher: PublisherKey, driver: &mut impl Driver) {
        for place in Vec::from_iter(self.fifos.behind_staging(publisher)) {
            self.payload_waits.places.remove(&place);
            let is_silent = self.give_up_at(place, driver);
            self.metrics.dropped_taken_over.add(is_silent.into());
        }
        self.continue_behind_payloads(publisher, driver);
    }

    /// Drops a message. Returns true if nobody learns of that, because it has QoS 0.
    fn give_up_at(&mut self, place: Place, driver: &mut impl Driver) -> bool {
        let Some(ack) = self.fifos.message_at(place).map(|waiting| waiting.ack) else { return false };
        self.fifos.remove(place);
        ack.id().map(|id| self.part_done(id, Err(PortError::Unavailable), driver)).is_none()
    }

    fn continue_behind_payloads(&mut self, publisher: PublisherKey, driver: &mut impl Driver) {
        if let Some((&first, wait @ Wait::Earlier)) =
            self.payload_waits.places.range_mut(Place::all_of(publisher)).next()
        {
            *wait = Wait::Turn;
            self.large.turns.push_back(Turn::Message(first));
        }
        while let Some(first) = self.payload_waits.first_deferred(publisher)
            && !self.payload_waits.places.contains_key(&first)
            && let Some(client) = self.payload_waits.deferred.remove(&first)
        {
            self.begin_retaining(first, &client, driver);
        }
        self.advance_fifo(publisher, driver);
    }

    /// Keeps the messages that wait for blobs or for room, and those behind them, from being late.
    #[inline]
    pub(super) fn report_payload_progress(&mut self, driver: &mut impl Driver) {
        if self.payload_waits.next_timeout().is_some_and(|at| at <= driver.now()) {
            self.note_payload_progress(driver);
        }
    }

    #[inline(never)]
    fn note_payload_progress(&mut self, driver: &mut impl Driver) {
        self.payload_waits.report_at = driver.now() + PROGRESS_INTERVAL;
        // Places are sorted by publisher.
        let mut publishers = Vec::from_iter(self.payload_waits.places.keys().map(|place| place.publisher()));
        publishers.dedup();
        let waiting = Vec::from_iter(publishers.into_iter().flat_map(|publisher| self.fifos.publishes_of(publisher)));
        waiting.into_iter().for_each(|id| self.note_progress(id, driver));
    }
}
