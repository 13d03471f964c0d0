//! QoS 2 for messages whose sender has no durable inbox: those of clean sessions and operators, and internal publishes.
//!
//! Such a message gets a [number](Origin::numbered) that is never used again. Receivers note it as they do for an
//! [exchange](super::exactly_once), so it can be sent again safely. Nobody waits for the deletion of these notes.
//!
//! The notes of a stored internal publish are deleted only after the internal publish is, and only if no earlier leader
//! has sent it. That leader might still be sending. Notes that stay are removed by their age.

use super::exactly_once::Exchange;
use super::pending::Pending;
use super::{Driver, Router};
use crate::mutation::Mutation;
use bifro_core::ids::ReqId;
use bifro_core::message::QoS;
use bifro_core::ports::{Origin, StoredPublish};

impl Router {
    /// Numbers a QoS 2 message that ends with this process, unless it has an origin.
    pub(super) fn number(&mut self, id: ReqId, driver: &impl Driver) {
        let cluster = driver.cluster();
        if let Some(Pending { exchange: exchange @ None, .. }) = self.pending.get_mut(&id)
            && cluster.is_replicated
        {
            let origin = Origin::numbered(None, 0, [self.settings.nonce, self.shard.0.into(), id.0]);
            *exchange = Some(Exchange::new(origin, false));
        }
    }

    /// Numbers an internal publish of a range, if it has QoS 2.
    pub(super) fn number_stored(&mut self, id: ReqId, stored: StoredPublish, qos: QoS) {
        if let Some(pending) = self.pending.get_mut(&id)
            && qos == QoS::ExactlyOnce
            && stored.is_durable
            && !Mutation::NumberInternalsAnew.is_planted()
        {
            pending.exchange = Some(Exchange::new(stored.origin(), stored.is_repeated));
        }
    }

    /// A numbered message is over.
    pub(super) fn forget_number(&mut self, exchange: &Exchange, has_failed: bool, driver: &mut impl Driver) {
        if exchange.origin.home().is_none() || exchange.is_unstored() && !has_failed {
            self.ask_to_forget(exchange.holders.clone(), exchange.over(has_failed), None, driver);
        }
    }
}
