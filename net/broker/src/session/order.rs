//! The packets of a connection take effect in the order in which they were sent.
//!
//! | this packet | waits until |
//! |---|---|
//! | PUBLISH | earlier SUBSCRIBEs and UNSUBSCRIBEs are answered, and their retained messages are looked up |
//! | SUBSCRIBE | earlier publishes have reached their receivers |
//! | UNSUBSCRIBE | likewise, and until earlier SUBSCRIBEs have brought their retained messages |
//! | DISCONNECT, and any other end (`disconnect/ending.rs`) | all of this is done |
//!
//! A packet that waits stays in the connection's buffer, with all behind it. The router keeps publishes in order among
//! themselves, so they wait for each other here only while the router is crowded.

use crate::clients::Clients;
use crate::clients::conn::{Conn, PauseReasons};
use crate::hub::Hub;
use crate::mutation::Mutation;
use crate::publish::Event;
use bifro_core::ids::Slot;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::session::Session;
use bifro_services::RangeServices;

/// The first byte of a PUBLISH with QoS 1 or 2, with any other flags.
const ACKNOWLEDGED_PUBLISHES: [u8; 8] = [0x32, 0x33, 0x34, 0x35, 0x3a, 0x3b, 0x3c, 0x3d];

/// Whether a packet must wait for earlier ones. If so, the connection is resumed when that may have changed.
#[inline(never)]
pub(crate) fn must_wait(hub: &mut Hub, slot: Slot, packet: &Packet<'_>) -> bool {
    match packet {
        Packet::Publish(_) if Mutation::PassSubscribe.is_planted() => false,
        Packet::Publish(_) => wait_if(hub, slot, Session::is_subscribing, false),
        Packet::Subscribe(_) => wait_if(hub, slot, |_| false, true),
        Packet::Unsubscribe(_) => wait_if(hub, slot, Session::is_sending_retained, true),
        Packet::Disconnect(_) => is_unsettled(hub, slot),
        _ => false,
    }
}

/// Whether a packet of a connection has not taken effect yet. If so, it is resumed when that may have changed.
pub(crate) fn is_unsettled(hub: &mut Hub, slot: Slot) -> bool {
    wait_if(hub, slot, Session::is_subscribing, true)
}

fn wait_if(hub: &mut Hub, slot: Slot, is_busy: fn(&Session) -> bool, awaits_publishes: bool) -> bool {
    let may_wait = |conn: &&Conn| conn.session.is_connected() && !conn.activity.ending.is_overdue;
    let Some(conn) = hub.clients.conns.get(slot).filter(may_wait) else { return false };
    let waits = is_busy(&conn.session) || awaits_publishes && is_publishing(hub, slot);
    if waits {
        hub.clients.pause(slot, PauseReasons::ORDER);
        // It may wait for an acknowledgement that is held back for a slow subscriber.
        hub.clients.mark_dirty(slot);
    }
    waits
}

fn is_publishing(hub: &mut Hub, slot: Slot) -> bool {
    let Some(conn) = hub.clients.conns.get_mut(slot) else { return false };
    let (publisher, owes_answers) = (conn.session.publisher_key(), conn.session.owes_acknowledgement());
    if std::mem::take(&mut conn.has_sent_qos0) {
        hub.route(Event::Barrier(publisher));
    }
    owes_answers || hub.router.watch_fifo(publisher, slot)
}

/// Returns whether the packet that begins with `first` is a publish that must wait for the answer to an earlier
/// one. That answer resumes the connection.
#[inline(never)]
pub(crate) fn defer_publish(clients: &mut Clients, services: &RangeServices, slot: Slot, first: u8) -> bool {
    let may_wait = |conn: &Conn| {
        let ending = &conn.activity.ending;
        conn.session.owes_acknowledgement() && !ending.is_taken_over && !ending.is_overdue
    };
    // A range without a leader fills the window, but that is no overload.
    let waits = ACKNOWLEDGED_PUBLISHES.contains(&first)
        && clients.conns.get(slot).is_some_and(may_wait)
        && services.cluster().are_ranges_led;
    if waits {
        clients.metrics.publishes_deferred.add(1);
        clients.pause(slot, PauseReasons::SESSION);
        // It may wait for an acknowledgement that is held back for a slow subscriber.
        clients.mark_dirty(slot);
    }
    waits
}
