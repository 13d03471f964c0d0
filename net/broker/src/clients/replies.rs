//! The replies that operators' requests wait for.
//!
//! Requests that expect their replies on the same filter share one *listener*. It has an ordinary route, so replies
//! reach it from any node. It looks up no retained message, and takes only a message with the id of a waiting request.

use bifro_core::admin::Reply;
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::message::{Message, MessageView};
use bifro_core::tenant::TenantName;
use hashbrown::HashMap;
use std::sync::Arc;

/// The index of all listeners' places. The fan-out table never reaches it.
const PLACE_INDEX: u32 = u32::MAX;

/// Where a reply has the id of its request. It runs on the shard.
pub trait IdPlace: Send + Sync + std::fmt::Debug {
    /// Equal for two that find the same ids.
    fn name(&self) -> String;

    /// The id in a message, if it has one.
    fn id_in(&self, message: &MessageView<'_>) -> Option<Vec<u8>>;
}

/// The reply that one request expects.
#[derive(Debug)]
pub struct ExpectedReply {
    /// Its tenant.
    pub tenant: TenantName,
    /// A filter that matches its topic.
    pub filter: Box<str>,
    /// Where it has the id.
    pub id_place: Box<dyn IdPlace>,
    /// The id of the request.
    pub id: Box<[u8]>,
}

type ListenerKey = (TenantIdx, Box<str>, String);

#[derive(Debug)]
struct Request {
    expected: Arc<ExpectedReply>,
    /// `None` once it is answered.
    answer: Option<Reply<Arc<Message>>>,
}

#[derive(Debug)]
struct Listener {
    /// That of its first request. Only the filter and the place of the id count.
    terms: Arc<ExpectedReply>,
    requests: HashMap<Box<[u8]>, Request>,
    /// The requests that wait for the route. `None` once all nodes find it.
    unready: Option<Vec<Reply<bool>>>,
}

#[derive(Debug, Default)]
pub(crate) struct Replies {
    listeners: HashMap<Slot, Listener>,
    places: HashMap<ListenerKey, Slot>,
    last_generation: u32,
}

fn key_of(tenant: TenantIdx, expected: &ExpectedReply) -> ListenerKey {
    (tenant, expected.filter.clone(), expected.id_place.name())
}

impl Replies {
    /// Adds a request. `ready` gets true when its reply cannot be missed, or false if another request has its id.
    /// Returns the place of a new listener, which needs a route.
    pub(crate) fn expect(
        &mut self,
        tenant: TenantIdx,
        expected: &Arc<ExpectedReply>,
        ready: Reply<bool>,
        answer: Reply<Arc<Message>>,
    ) -> Option<Slot> {
        let unused = Slot { index: PLACE_INDEX, generation: self.last_generation.wrapping_add(1) };
        let place = *self.places.entry(key_of(tenant, expected)).or_insert(unused);
        let new = || Listener { terms: expected.clone(), requests: HashMap::new(), unready: Some(Vec::new()) };
        let listener = self.listeners.entry(place).or_insert_with(new);
        let is_first = listener.requests.is_empty();
        let request = Request { expected: expected.clone(), answer: Some(answer) };
        match (listener.requests.try_insert(expected.id.clone(), request).is_ok(), &mut listener.unready) {
            (true, Some(unready)) => unready.push(ready),
            (is_added, _) => ready.send(is_added),
        }
        self.last_generation = self.last_generation.wrapping_add(is_first.into());
        is_first.then_some(place)
    }

    /// All nodes find the route of a listener.
    pub(crate) fn route_added(&mut self, place: Slot) {
        let unready = self.listeners.get_mut(&place).and_then(|listener| listener.unready.take());
        unready.into_iter().flatten().for_each(|ready| ready.send(true));
    }

    /// Removes a request. Returns the place of its listener if that has ended with it.
    pub(crate) fn forget(&mut self, tenant: TenantIdx, expected: &Arc<ExpectedReply>) -> Option<Slot> {
        let key = key_of(tenant, expected);
        let place = *self.places.get(&key)?;
        let requests = &mut self.listeners.get_mut(&place)?.requests;
        if Arc::ptr_eq(&requests.get(&expected.id)?.expected, expected) {
            requests.remove(&expected.id);
        }
        requests.is_empty().then(|| self.listeners.remove(&place)).and_then(|_| self.places.remove(&key))
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    /// Shows a message to the listeners among `places`. A command is no reply, although it has the id.
    #[cold]
    pub(super) fn offer(&mut self, places: &[Slot], view: &MessageView<'_>) {
        for place in places.iter().filter(|_| !view.publisher.is_of_request()) {
            let Some(Listener { terms, requests, .. }) = self.listeners.get_mut(place) else { continue };
            let request = terms.id_place.id_in(view).and_then(|id| requests.get_mut(&*id));
            if let Some(answer) = request.and_then(|request| request.answer.take()) {
                answer.send(MessageView { blob: None, ..*view }.to_message());
            }
        }
    }
}
