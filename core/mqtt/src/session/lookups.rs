//! The open lookups of a session's [retained](super::retained) messages, and what each waits for.

use super::held::{Held, Position};
use super::subscriptions::split_filter;
use super::{Effect, Token};
use crate::topic::filter_matches;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::message::MessageView;
use bifro_core::ports::{RetainedMessage, RetainedRest, SubOptions};
use bifro_core::time::Instant;

/// The lookup of one subscription.
#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) full: Box<str>,
    /// Where its next page begins; `None` for the first.
    pub(super) rest: Option<Box<RetainedRest>>,
    /// Where the subscription begins.
    pub(super) since: Position,
    /// Those of its SUBSCRIBE, which a later one may have replaced. `None` if an earlier connection has begun it.
    pub(super) options: Option<SubOptions>,
    /// The client still gets what its SUBSCRIBE has asked for.
    pub(super) is_unsubscribed: bool,
}

impl Lookup {
    pub(super) fn matches(&self, topic: &str) -> bool {
        filter_matches(split_filter(&self.full).0, topic)
    }

    /// The options for its messages, given those of its subscription. `None` if an operator has ended that.
    pub(super) fn options(&self, current: Option<SubOptions>) -> Option<SubOptions> {
        // A reload checks only the subscriptions that exist.
        let check_deliveries = current.map(|it| it.check_deliveries).or(self.is_unsubscribed.then_some(true))?;
        Some(SubOptions { check_deliveries, ..self.options.or(current)? })
    }
}

/// A lookup whose messages wait for older live ones.
#[derive(Debug)]
pub(super) struct Behind {
    pub(super) token: Token,
    pub(super) lookup: Lookup,
    pub(super) page: Page,
    /// It waits until the inbox has pushed the messages before this one.
    pub(super) backlog_end: Option<InboxSeq>,
    /// An older message on one of its topics is held behind earlier lookups. So it waits for those too.
    pub(super) follows_held: bool,
    /// See [`Cut::has_qos0`](bifro_core::ports::Cut::has_qos0).
    pub(super) has_qos0: bool,
}

/// The first page is looked up at once, so that it has the values of the time of the SUBSCRIBE.
#[derive(Debug)]
pub(super) enum Page {
    Asked,
    Found(Vec<RetainedMessage>, Option<Box<RetainedRest>>),
    /// It is looked up after the backlog.
    Later,
}

impl Page {
    pub(super) fn bytes(&self) -> usize {
        let Self::Found(messages, _) = self else { return 0 };
        messages.iter().map(|retained| retained.message.own_bytes()).sum()
    }
}

/// A session's lookups of retained messages, and the live messages behind them.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// Oldest first.
    pub(super) behind: VecDeque<Behind>,
    /// The bytes of their pages.
    pub(super) page_bytes: usize,
    /// When the inbox is asked whether the end of the backlog has left it in another way.
    pub(super) backlog_silent_at: Option<Instant>,
    /// A page of each is being looked up.
    pub(super) asked: BTreeMap<Token, Lookup>,
    /// These go on when the queue is empty.
    pub(super) unfinished: VecDeque<(Token, Lookup)>,
    /// The [arrival](Position) of the first message that was held after the oldest open page was asked for.
    paged_at: u64,
    pub(super) is_holding: bool,
    /// Retained messages have been queued since the holding began.
    pub(super) has_found: bool,
    pub(super) held: Held,
}

impl Lookups {
    /// Whether the first page of a subscription is being looked up.
    pub(super) fn awaits_first_page(&self) -> bool {
        self.asked.values().any(|lookup| lookup.rest.is_none())
            || self.behind.iter().any(|behind| matches!(behind.page, Page::Asked))
    }

    /// Whether a subscription has not got its first page, because it waits for the backlog.
    pub(super) fn is_first_page_behind(&self) -> bool {
        self.behind.iter().any(|behind| behind.backlog_end.is_some() && behind.lookup.rest.is_none())
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &Lookup> {
        let behind = self.behind.iter().map(|behind| &behind.lookup);
        behind.chain(self.unfinished.iter().map(|(_, lookup)| lookup)).chain(self.asked.values())
    }

    /// The arrival from which live messages may be newer than a page that is not queued yet. `None` without a page.
    pub(super) fn paged_at(&self) -> Option<u64> {
        let has_page = !self.asked.is_empty() || self.behind.iter().any(|behind| !matches!(behind.page, Page::Later));
        has_page.then_some(self.paged_at)
    }

    /// Asks for the next page of a lookup. The caller then lists the lookup.
    pub(super) fn request(&mut self, token: Token, lookup: &Lookup) -> Effect {
        self.paged_at = self.paged_at().unwrap_or_else(|| self.held.next_arrival());
        Effect::FindRetained { token, filter: split_filter(&lookup.full).0.into(), rest: lookup.rest.clone() }
    }

    /// The bytes of messages and topics.
    pub(super) const fn bytes(&self) -> usize {
        self.held.bytes() + self.page_bytes
    }

    /// The client ends a subscription that had these options.
    pub(super) fn outlive(&mut self, full: &str, options: SubOptions) {
        let behind = self.behind.iter_mut().map(|behind| &mut behind.lookup);
        let waiting = behind.chain(self.unfinished.iter_mut().map(|(_, lookup)| lookup));
        for lookup in waiting.chain(self.asked.values_mut()).filter(|lookup| *lookup.full == *full) {
            lookup.options.get_or_insert(options);
            lookup.is_unsubscribed = true;
        }
    }

    /// The held messages that an inbox has pushed.
    pub(super) fn held_seqs(&self) -> impl Iterator<Item = InboxSeq> {
        self.held.iter().filter_map(|(position, _)| position.seq)
    }

    /// The number of held messages up to the last one that is older than `since`.
    pub(super) fn held_before(&self, since: Position) -> usize {
        self.held.iter().rposition(|(position, _)| position.is_before(since)).map_or(0, |last| last + 1)
    }

    /// Whether a message that belongs to an inbox's backlog is due before all retained ones.
    pub(super) fn precedes_all(&self, position: Position) -> bool {
        !self.behind.is_empty() && self.open().all(|lookup| position.is_before(lookup.since))
    }

    /// Whether a message must go ahead at once. If it is older than a waiting lookup, that one will follow it.
    ///
    /// A retained message without a sequence number may be an old one of the backlog, or a new one. It goes ahead, and
    /// the page is looked up again, which is right in both cases.
    pub(super) fn put_ahead(&mut self, position: Position, view: &MessageView<'_>) -> bool {
        let mut is_ahead = false;
        for Behind { lookup, page, follows_held, has_qos0, .. } in &mut self.behind {
            let is_in_doubt = *has_qos0 && position.seq.is_none() && view.retain;
            if (is_in_doubt || position.is_before(lookup.since)) && lookup.matches(view.topic) {
                *follows_held = true;
                if is_in_doubt {
                    is_ahead = true;
                    self.page_bytes -= core::mem::replace(page, Page::Later).bytes();
                }
            }
        }
        is_ahead
    }

    /// Bytes on the heap, excluding messages.
    pub(super) fn memory_bytes(&self) -> usize {
        (self.asked.len() + self.unfinished.capacity()) * size_of::<(Token, Lookup)>()
            + self.behind.capacity() * size_of::<Behind>()
            + self.held.memory_bytes()
    }

    /// # Panics
    /// If a message is held for nothing.
    pub(super) fn validate(&self) {
        let is_idle = self.open().next().is_none() && self.held.len() == 0;
        assert!(self.is_holding || is_idle, "live messages are held exactly while retained ones are due");
        assert_eq!(self.page_bytes, self.behind.iter().map(|behind| behind.page.bytes()).sum::<usize>());
        self.held.validate();
    }
}
