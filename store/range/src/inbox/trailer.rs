//! The fields that a session's record has gained since its format was fixed.
//!
//! Each is written as a message in flight that does not exist, which a release that lacks the field skips. So the
//! previous release still opens the record, and the way back from an upgrade stays open.

use super::session::{Inbox, Presence};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::credentials::{Credentials, Words};
use bifro_core::ids::{InboxSeq, ShardId, Slot};
use bifro_core::ports::ConnectionId;
use core::num::NonZeroU16;
use smallvec::SmallVec;

const IS_REPORTED: u64 = 1;
const IS_BEGUN: u64 = 2;
const HAS_CREDENTIALS: u64 = 4;
/// From this bit on, the flags have [`Terms::widened_by`](super::session::Terms::widened_by).
const WIDENED_SHIFT: u32 = 16;
/// From this bit on, the flags count the words of the credentials beyond [`Credentials::WORDS_MIN`].
const MORE_WORDS_SHIFT: u32 = 32;

/// An entry in a record's list of messages in flight. It has room for 63 bits.
type InFlightField = (NonZeroU16, bool, InboxSeq);

/// Three entries for a connection, two or more for credentials, one for flags, and last the
/// [first unused number](super::numbers). Leading parts are left out if they say nothing.
pub(super) fn entries(inbox: &Inbox) -> impl ExactSizeIterator<Item = InFlightField> + use<> {
    let farewell = &inbox.activity.farewell;
    let (connection, mut flags) = match &inbox.presence {
        Presence::Attached(_, _, terms) | Presence::Expected { terms, .. } => {
            let widened = u64::from(terms.widened_by) << WIDENED_SHIFT;
            (terms.connection.as_deref(), widened | (IS_REPORTED * u64::from(terms.is_reported)))
        }
        Presence::Detached { .. } => (farewell.lost.as_deref(), IS_BEGUN * u64::from(farewell.is_begun)),
    };
    let mut words = SmallVec::<u64, 9>::new();
    if let Some(&ConnectionId { nonce, shard, slot }) = connection {
        words.extend([
            nonce >> 1,
            (nonce & 1) << 32 | u64::from(slot.index),
            u64::from(shard.0) << 32 | u64::from(slot.generation),
        ]);
    }
    if let Some(credentials) = inbox.client.credentials.to_words() {
        flags |= HAS_CREDENTIALS | ((credentials.len() - Credentials::WORDS_MIN) as u64) << MORE_WORDS_SHIFT;
        words.extend(credentials);
    }
    for word in [flags, inbox.first_unused().0] {
        if word != 0 || !words.is_empty() {
            words.push(word);
        }
    }
    words.into_iter().map(|word| (InboxSeq(word).packet_id(), false, InboxSeq(InboxSeq::FIRST_TICKET.0 + word)))
}

/// Takes a record's list of messages in flight, with its [`entries`]. Returns the first unused number.
pub(super) fn restore(inbox: &mut Inbox, mut in_flight: Vec<InFlightField>) -> InboxSeq {
    let mut pop =
        || in_flight.pop_if(|(_, _, seq)| seq.is_ticket()).map(|(_, _, seq)| seq.0 - InboxSeq::FIRST_TICKET.0);
    let (first_unused, flags) = (InboxSeq(pop().unwrap_or(0)), pop().unwrap_or(0));
    if flags & HAS_CREDENTIALS != 0 {
        let count = Credentials::WORDS_MIN + (flags >> MORE_WORDS_SHIFT) as usize;
        let mut words: Words = core::iter::from_fn(&mut pop).take(count).collect();
        words.reverse();
        Arc::make_mut(&mut inbox.client).credentials = Credentials::from_words(&words);
    }
    let connection = pop().zip(pop()).zip(pop()).map(|((third, second), first)| {
        let slot = Slot { index: second as u32, generation: third as u32 };
        Box::new(ConnectionId { nonce: first << 1 | second >> 32, shard: ShardId((third >> 32) as u16), slot })
    });
    if let Presence::Expected { terms, .. } = &mut inbox.presence {
        (terms.reserved_to, terms.connection, terms.is_reported) = (first_unused, connection, flags & IS_REPORTED != 0);
        terms.widened_by = (flags >> WIDENED_SHIFT) as u16;
    } else if connection.is_some() || flags & IS_BEGUN != 0 {
        let farewell = &mut inbox.activity.to_mut().farewell;
        (farewell.lost, farewell.is_begun) = (connection, flags & IS_BEGUN != 0);
    }
    if !in_flight.is_empty() {
        inbox.activity.to_mut().in_flight = in_flight;
    }
    first_unused
}
