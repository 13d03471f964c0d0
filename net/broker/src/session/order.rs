//! The packets of a connection take effect in the order in which they were sent.
//!
//! | this packet | waits until |
//! |---|---|
//! | PUBLISH | earlier SUBSCRIBEs and UNSUBSCRIBEs are answered, and their retained messages are looked up |
//! | SUBSCRIBE | earlier publishes have reached their receivers |
//! | UNSUBSCRIBE | likewise, and until earlier SUBSCRIBEs have brought their retained messages |
//! | DISCONNECT, and any other [end](crate::disconnect::ending) | all of this is done |
//!
//! A packet that waits stays in the connection's buffer, with all behind it. The router keeps publishes in order among
//! themselves, so they never wait for each other here.

use crate::clients::conn::{Conn, PauseReasons};
use crate::publish::Event;
use crate::{Broker, Mutation};
use bifro_core::ids::Slot;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::session::Session;

impl Broker {
    /// Whether a packet must wait for earlier ones. If so, the connection is resumed when that may have changed.
    #[inline(never)]
    pub(crate) fn must_wait(&mut self, slot: Slot, packet: &Packet<'_>) -> bool {
        match packet {
            Packet::Publish(_) if Mutation::PassSubscribe.is_planted() => false,
            Packet::Publish(_) => self.wait_if(slot, Session::is_subscribing, false),
            Packet::Subscribe(_) => self.wait_if(slot, |_| false, true),
            Packet::Unsubscribe(_) => self.wait_if(slot, Session::is_sending_retained, true),
            Packet::Disconnect(_) => self.is_unsettled(slot),
            _ => false,
        }
    }

    /// Whether a packet of a connection has not taken effect yet. If so, it is resumed when that may have changed.
    pub(crate) fn is_unsettled(&mut self, slot: Slot) -> bool {
        self.wait_if(slot, Session::is_subscribing, true)
    }

    fn wait_if(&mut self, slot: Slot, is_busy: fn(&Session) -> bool, awaits_publishes: bool) -> bool {
        let may_wait = |conn: &&Conn| conn.session.is_connected() && !conn.activity.ending.is_overdue;
        let Some(conn) = self.clients.conns.get(slot).filter(may_wait) else { return false };
        let waits = is_busy(&conn.session) || awaits_publishes && self.is_publishing(slot);
        if waits {
            self.clients.pause(slot, PauseReasons::ORDER);
            // It may wait for an acknowledgement that is held back for a slow subscriber.
            self.clients.mark_dirty(slot);
        }
        waits
    }

    fn is_publishing(&mut self, slot: Slot) -> bool {
        let Some(conn) = self.clients.conns.get_mut(slot) else { return false };
        let (publisher, owes_answers) = (conn.session.publisher_key(), conn.session.owes_acknowledgement());
        if std::mem::take(&mut conn.has_sent_qos0) {
            self.route(Event::Barrier(publisher));
        }
        owes_answers || self.router.watch_fifo(publisher, slot)
    }
}
