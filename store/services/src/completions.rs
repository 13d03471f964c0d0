//! The answers of the services, as the driver takes them.

use crate::context::Layout;
use bifro_core::ids::ReqId;
use bifro_core::ports::{
    Asker, Completion, DictAnswer, HandedBack, InboxAnswer, InsertAnswer, InternalPublish, RetainAnswer,
};

pub(crate) fn inbox(layout: Layout, asker: Asker, answer: InboxAnswer) -> Completion {
    let (req, conn) = match asker {
        Asker::Request(req) => (req, layout.conn(bifro_core::ids::Slot { index: u32::MAX, generation: u32::MAX })),
        Asker::Owner(slot) => (ReqId::NONE, layout.conn(slot)),
    };
    match answer {
        InboxAnswer::Attached(result) => Completion::Attached { req, result },
        InboxAnswer::AskAgain => Completion::AskAgain { req },
        InboxAnswer::Detached => Completion::Detached { req },
        InboxAnswer::Subscribed(result) => Completion::InboxSubscribed { req, result },
        InboxAnswer::Unsubscribed { existed } => Completion::InboxUnsubscribed { req, existed },
        InboxAnswer::Done(result) => Completion::InboxDone { req, result },
        InboxAnswer::Found { groups, given } => Completion::Found { req, groups, given },
        InboxAnswer::Push(messages) => Completion::InboxPush { conn, messages },
        InboxAnswer::Backlog { begins_at } => Completion::InboxBacklog { conn, begins_at },
        InboxAnswer::Lost => Completion::InboxLost { conn },
    }
}

pub(crate) fn insert(answer: InsertAnswer) -> Completion {
    match answer {
        InsertAnswer::Inserted { req, result } => Completion::Inserted { req, result },
        InsertAnswer::Progress(reqs) => Completion::InboxProgress { reqs },
        InsertAnswer::Behind(req) => Completion::InboxBehind { req },
        InsertAnswer::CaughtUp(reqs) => Completion::InboxCaughtUp { reqs },
    }
}

pub(crate) const fn dict(answer: DictAnswer) -> Completion {
    match answer {
        DictAnswer::Registered { req, .. } => Completion::Registered { req },
        DictAnswer::Kick { conn } => Completion::Kick { conn },
    }
}

pub(crate) fn retain(req: ReqId, answer: RetainAnswer) -> Completion {
    match answer {
        RetainAnswer::Visible => Completion::RetainVisible { req },
        RetainAnswer::Set(result) => Completion::RetainSet { req, result },
        RetainAnswer::Found { messages, rest } => Completion::Retained { req, messages, rest },
        RetainAnswer::Unavailable => Completion::RetainedUnavailable { req },
    }
}

pub(crate) fn publish(publish: InternalPublish) -> Completion {
    match publish {
        InternalPublish::Will { client, will, stored } => Completion::WillDue { client, will, stored },
        InternalPublish::Loss { client, connection, stored } => Completion::OwnerLost { client, connection, stored },
        InternalPublish::Delayed(due) => Completion::DelayedDue(due),
        InternalPublish::HandBack(handed_back) => {
            let HandedBack { tenant, filter, group, message, stored } = *handed_back;
            Completion::Redeliver { tenant, filter, group, message, stored: stored.expect("a range keeps it") }
        }
    }
}
