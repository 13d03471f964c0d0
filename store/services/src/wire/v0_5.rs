//! The frames of release 0.5 (`bifro-links/16`). Delete this module when nodes of 0.5 are refused.
//!
//! Most frames differ from the present ones only in their numbers, so the fields are left to the derived format. This
//! module names no variant that 0.5 lacks, and builds no variant field by field. So a new variant is simply not sent,
//! and a new field needs only `#[since(V0_6)]`.

use super::Remote;
use super::ends::{Decoder, Encoder};
use crate::inbox::{Caller, LeaderAnswer, LeaderRequest, resumption_of, resumption_req};
use bifro_core::ids::{ConnRef, ReqId};
use bifro_core::ports::{Asker, Attached, InboxAnswer, InboxRequest, PortError, RetainAnswer, Subscribed};
use bifro_core::wire::{Variants, Wire};

/// The variants of an enum that 0.5 knows, each with its number there.
type Numbers = &'static [(u8, &'static str)];

const REMOTES: Numbers = &[
    (14, "FindOn"),
    (32, "RangeRequests"),
    (33, "RangeReplies"),
    (39, "FromWorker"),
    (40, "ToWorker"),
    (49, "Replicate"),
    (50, "Renew"),
    (51, "Renewed"),
    (53, "PageSent"),
    (54, "PageReceived"),
];
const EXPORTS: Numbers = &[
    (0, "Add"),
    (2, "Remove"),
    (3, "RoutesSynced"),
    (5, "LeaseGranted"),
    (42, "RouteDigests"),
    (44, "Routes"),
    (46, "Missed"),
];
const IMPORTS: Numbers =
    &[(1, "Added"), (4, "RenewLease"), (43, "FetchRoutes"), (45, "RoutesCopied"), (47, "MissedNoted")];
const REPLICA_REQUESTS: Numbers =
    &[(6, "Retain"), (8, "Offer"), (25, "Digests"), (27, "StepSent"), (29, "RetainedSynced"), (52, "RetainLazily")];
const REPLICA_ANSWERS: Numbers = &[(7, "Retained"), (9, "Want"), (26, "Differing"), (28, "StepAnswered")];
const ANNOUNCEMENTS: Numbers = &[(16, "Leads"), (17, "Ends"), (34, "Hold"), (36, "Release")];
const NOTICES: Numbers =
    &[(19, "Follows"), (30, "FansOut"), (31, "Cold"), (35, "Settled"), (37, "Stops"), (41, "Distances")];
const DICT_REQUESTS: Numbers = &[(20, "Register"), (23, "Unregister"), (38, "Synced")];
const DICT_ANSWERS: Numbers = &[(21, "Registered"), (22, "Kick")];

// The request's id follows the number.
const RETAIN_REQUESTS: Numbers = &[(10, "Set"), (12, "Find")];
const RETAINED_SET: u8 = 11;
const FOUND_RETAINED: u8 = 13;

// A second number follows.
const BLOB: u8 = 48;
const BLOB_REQUESTS: Numbers = &[(0, "Offer"), (2, "Read")];
const BLOB_ANSWERS: Numbers = &[(1, "Taken"), (3, "Piece"), (4, "Absent")];

const INBOX: u8 = 24;
const INBOX_REQUEST: u8 = 0;
const INBOX_ANSWER: u8 = 1;
const INBOX_PUSH: u8 = 2;

const INBOX_REQUESTS: Numbers = &[
    (0, "Attach"),
    (1, "Discard"),
    (2, "Reattach"),
    (3, "Detach"),
    (4, "Subscribe"),
    (5, "Unsubscribe"),
    (FORGET_ORIGINS, "ForgetOrigins"),
    (8, "Commit"),
    (DETACH_LOOKING, "Detach"),
    (10, "HandBack"),
    (SUBSCRIBE_RETAINED, "Subscribe"),
    (12, "CommitRetained"),
    (13, "FindBacklog"),
];
const WITHOUT_ID: [u8; 4] = [2, 8, 12, 13];
const STEP: u8 = 6;
const FORGET_ORIGINS: u8 = 7;
const DETACH_LOOKING: u8 = 9;
const SUBSCRIBE_RETAINED: u8 = 11;
const STEPS: Numbers = &[(0, "Receive"), (1, "Release"), (2, "Forget"), (3, "Inquire"), (4, "Give"), (5, "Hold")];

const INBOX_ANSWERS: Numbers = &[
    (0, "Attached"),
    (1, "Detached"),
    (2, "Subscribed"),
    (3, "Unsubscribed"),
    (4, "Done"),
    (5, "Found"),
    (11, "AskAgain"),
];
const ANSWERS_TO_OWNERS: Numbers = &[(7, "Lost"), (12, "Backlog")];
const ORIGINS_FORGOTTEN: u8 = 6;
const ATTACHED_APART: u8 = 8;
const INHERITED: u8 = 9;
const SUBSCRIBED_AT: u8 = 10;

fn number_of<T: Variants>(numbers: Numbers, value: &T) -> Option<u8> {
    numbers.iter().find(|(_, name)| *name == T::NAMES[value.position()]).map(|(number, _)| *number)
}

fn name_of(numbers: Numbers, number: u8) -> Option<&'static str> {
    numbers.iter().find(|(known, _)| *known == number).map(|(_, name)| *name)
}

fn put_variant(numbers: Numbers, value: &impl Variants, out: &mut Encoder) -> Option<()> {
    number_of(numbers, value)?.put(out);
    value.put_fields(out);
    Some(())
}

/// Reads nothing if `number` is not among `numbers`.
fn take_variant<T: Variants>(numbers: Numbers, number: u8, from: &mut Decoder<'_>) -> Option<T> {
    take_named(name_of(numbers, number)?, from)
}

fn take_named<T: Variants>(name: &str, from: &mut Decoder<'_>) -> Option<T> {
    let position = T::NAMES.iter().position(|known| *known == name);
    T::take_fields(position.expect("the variants of 0.5 keep their names"), from)
}

/// Writes a message. `None` if 0.5 has no frame for it.
pub(super) fn put(message: &Remote, out: &mut Encoder) -> Option<()> {
    match message {
        Remote::InboxRequest(request) => put_inbox_request(request, out),
        Remote::InboxAnswer(answer) => put_inbox_answer(answer, out),
        Remote::FromExporter(export) => put_variant(EXPORTS, export, out),
        Remote::FromImporter(import) => put_variant(IMPORTS, import, out),
        Remote::ReplicaRequest(request) => put_variant(REPLICA_REQUESTS, request, out),
        Remote::ReplicaAnswer(answer) => put_variant(REPLICA_ANSWERS, answer, out),
        Remote::Announcement(announcement) => put_variant(ANNOUNCEMENTS, announcement, out),
        Remote::Notice(notice) => put_variant(NOTICES, notice, out),
        Remote::DictRequest(request) => put_variant(DICT_REQUESTS, request, out),
        Remote::DictAnswer(answer) => put_variant(DICT_ANSWERS, answer, out),
        Remote::BlobRequest(request) => {
            BLOB.put(out);
            put_variant(BLOB_REQUESTS, request, out)
        }
        Remote::BlobAnswer(answer) => {
            BLOB.put(out);
            put_variant(BLOB_ANSWERS, answer, out)
        }
        Remote::RetainRequest { req, request } => {
            (number_of(RETAIN_REQUESTS, request)?, *req).put(out);
            request.put_fields(out);
            Some(())
        }
        Remote::RetainAnswer { req, answer: RetainAnswer::Set(result) } => {
            (RETAINED_SET, *req, result.is_err()).put(out);
            Some(())
        }
        Remote::RetainAnswer { req, answer: answer @ RetainAnswer::Found { .. } } => {
            (FOUND_RETAINED, *req, None::<u64>).put(out);
            answer.put_fields(out);
            Some(())
        }
        Remote::RetainedChunk { req, key, messages } => {
            (FOUND_RETAINED, *req, Some(*key)).put(out);
            messages.put(out);
            Some(())
        }
        _ => put_variant(REMOTES, message, out),
    }
}

/// Reads the frame that begins with `number`.
pub(super) fn take(number: u8, from: &mut Decoder<'_>) -> Option<Remote> {
    match number {
        INBOX => match u8::take(from)? {
            INBOX_REQUEST => take_inbox_request(from).map(Remote::InboxRequest),
            INBOX_ANSWER => take_inbox_answer(from).map(Remote::InboxAnswer),
            INBOX_PUSH => {
                let (conn, announcement): (ConnRef, u32) = Wire::take(from)?;
                let (caller, asker) = (Caller::of(conn, announcement), Asker::Owner(conn.slot));
                Some(Remote::InboxAnswer(LeaderAnswer { caller, asker, answer: take_named("Push", from)? }))
            }
            _ => None,
        },
        BLOB => {
            let number = u8::take(from)?;
            (take_variant(BLOB_REQUESTS, number, from).map(Remote::BlobRequest))
                .or_else(|| take_variant(BLOB_ANSWERS, number, from).map(Remote::BlobAnswer))
        }
        RETAINED_SET => {
            let (req, is_refused): (ReqId, bool) = Wire::take(from)?;
            let result = if is_refused { Err(PortError::QuotaExceeded) } else { Ok(()) };
            Some(Remote::RetainAnswer { req, answer: RetainAnswer::Set(result) })
        }
        FOUND_RETAINED => Some(match Wire::take(from)? {
            (req, Some(key)) => Remote::RetainedChunk { req, key, messages: Wire::take(from)? },
            (req, None) => Remote::RetainAnswer { req, answer: take_named("Found", from)? },
        }),
        _ if let Some(name) = name_of(RETAIN_REQUESTS, number) => {
            Some(Remote::RetainRequest { req: Wire::take(from)?, request: take_named(name, from)? })
        }
        _ => take_variant(REMOTES, number, from)
            .or_else(|| take_variant(EXPORTS, number, from).map(Remote::FromExporter))
            .or_else(|| take_variant(IMPORTS, number, from).map(Remote::FromImporter))
            .or_else(|| take_variant(REPLICA_REQUESTS, number, from).map(Remote::ReplicaRequest))
            .or_else(|| take_variant(REPLICA_ANSWERS, number, from).map(Remote::ReplicaAnswer))
            .or_else(|| take_variant(ANNOUNCEMENTS, number, from).map(Remote::Announcement))
            .or_else(|| take_variant(NOTICES, number, from).map(Remote::Notice))
            .or_else(|| take_variant(DICT_REQUESTS, number, from).map(Remote::DictRequest))
            .or_else(|| take_variant(DICT_ANSWERS, number, from).map(Remote::DictAnswer)),
    }
}

fn put_inbox_request(LeaderRequest { to, range, term, request }: &LeaderRequest, out: &mut Encoder) -> Option<()> {
    (INBOX, INBOX_REQUEST, to.shard).put(out);
    (*range, *term, to.announcement).put(out);
    if let Some(step) = number_of(STEPS, request) {
        (STEP, to.req, step).put(out);
        match *request {
            InboxRequest::Give { origin, nonce, .. } => (origin, origin.group, nonce).put(out),
            _ => request.put_fields(out),
        }
        return Some(());
    }
    let number = match request {
        InboxRequest::Detach { state, .. } if !state.lookups.is_empty() => DETACH_LOOKING,
        InboxRequest::Subscribe { wants_retained: true, .. } => SUBSCRIBE_RETAINED,
        _ => number_of(INBOX_REQUESTS, request)?,
    };
    number.put(out);
    if number == FORGET_ORIGINS {
        let (token, _) = resumption_of(to.req).expect("only a resumption sends this request");
        token.put(out);
    } else if !WITHOUT_ID.contains(&number) {
        to.req.put(out);
    }
    request.put_fields(out);
    if let (DETACH_LOOKING, InboxRequest::Detach { state, .. }) = (number, request) {
        state.lookups.put(out);
    }
    Some(())
}

fn take_inbox_request(from: &mut Decoder<'_>) -> Option<LeaderRequest> {
    let (node, shard, range) = Wire::take(from)?;
    let (term, announcement, number): (u64, u32, u8) = Wire::take(from)?;
    let req = match number {
        FORGET_ORIGINS => resumption_req(Wire::take(from)?, range),
        _ if WITHOUT_ID.contains(&number) => ReqId::NONE,
        _ => Wire::take(from)?,
    };
    let name = if number == STEP { name_of(STEPS, Wire::take(from)?) } else { name_of(INBOX_REQUESTS, number) };
    let mut request = take_named(name?, from)?;
    match &mut request {
        InboxRequest::Detach { state, .. } if number == DETACH_LOOKING => state.lookups = Wire::take(from)?,
        InboxRequest::Subscribe { wants_retained, .. } => *wants_retained = number == SUBSCRIBE_RETAINED,
        InboxRequest::Give { origin, nonce, .. } => {
            // The group stands before the nonce.
            origin.group = *nonce;
            *nonce = Wire::take(from)?;
        }
        _ => {}
    }
    Some(LeaderRequest { to: Caller { node, shard, announcement }.reply_to(req), range, term, request })
}

fn put_inbox_answer(LeaderAnswer { caller, asker, answer }: &LeaderAnswer, out: &mut Encoder) -> Option<()> {
    let conn = |slot| ConnRef { node: caller.node, shard: caller.shard, slot };
    if let (&Asker::Owner(slot), InboxAnswer::Push(messages)) = (asker, answer) {
        (INBOX, INBOX_PUSH).put(out);
        (conn(slot), caller.announcement).put(out);
        messages.put(out);
        return Some(());
    }
    (INBOX, INBOX_ANSWER, *caller).put(out);
    match (*asker, answer) {
        (Asker::Owner(slot), _) => {
            (number_of(ANSWERS_TO_OWNERS, answer)?, conn(slot)).put(out);
            answer.put_fields(out);
        }
        (Asker::Request(req), _) if let Some((token, range)) = resumption_of(req) => {
            (ORIGINS_FORGOTTEN, token, range).put(out);
        }
        (Asker::Request(req), InboxAnswer::Attached(Ok(it))) if it.will.is_some() || !it.lookups.is_empty() => {
            (INHERITED, req).put(out);
            it.put(out);
            it.is_apart.put(out);
            it.lookups.put(out);
            it.will.put(out);
        }
        (Asker::Request(req), InboxAnswer::Attached(Ok(attached))) if attached.is_apart => {
            (ATTACHED_APART, req).put(out);
            attached.put(out);
        }
        (Asker::Request(req), &InboxAnswer::Subscribed(Ok(subscribed))) if let Some(cut) = subscribed.cut => {
            (SUBSCRIBED_AT, req).put(out);
            (subscribed, cut).put(out);
        }
        (Asker::Request(req), _) => {
            (number_of(INBOX_ANSWERS, answer)?, req).put(out);
            answer.put_fields(out);
        }
    }
    Some(())
}

fn take_inbox_answer(from: &mut Decoder<'_>) -> Option<LeaderAnswer> {
    let (caller, number): (Caller, u8) = Wire::take(from)?;
    if let Some(name) = name_of(ANSWERS_TO_OWNERS, number) {
        let asker = Asker::Owner(ConnRef::take(from)?.slot);
        return Some(LeaderAnswer { caller, asker, answer: take_named(name, from)? });
    }
    let req = match number {
        ORIGINS_FORGOTTEN => resumption_req(Wire::take(from)?, Wire::take(from)?),
        _ => Wire::take(from)?,
    };
    let answer = match number {
        ORIGINS_FORGOTTEN => InboxAnswer::Done(Ok(())),
        ATTACHED_APART => InboxAnswer::Attached(Ok(Box::new(Attached { is_apart: true, ..Wire::take(from)? }))),
        INHERITED => {
            let session: Attached = Wire::take(from)?;
            let (is_apart, lookups, will) = Wire::take(from)?;
            InboxAnswer::Attached(Ok(Box::new(Attached { is_apart, lookups, will, ..session })))
        }
        SUBSCRIBED_AT => {
            let mut subscribed: Subscribed = Wire::take(from)?;
            subscribed.cut = Some(Wire::take(from)?);
            InboxAnswer::Subscribed(Ok(subscribed))
        }
        _ => take_variant(INBOX_ANSWERS, number, from)?,
    };
    Some(LeaderAnswer { caller, asker: Asker::Request(req), answer })
}
