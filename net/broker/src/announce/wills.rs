//! Publishes a will that is due, or drops it. `disconnect/wills.rs` stores wills until then.

use super::rights::right_to_publish;
use crate::clients::Clients;
use crate::hub::{Hub, Source};
use crate::publish::{Event, Principal};
use bifro_core::client::Client;
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::message::{Flags, Message, MessageView};
use bifro_core::plugin::Remnant;
use bifro_core::ports::{Attached, StoredPublish};

/// Publishes a will that a session has kept, if its client still has the right.
pub(crate) fn decide(hub: &mut Hub, client: &Client, will: &Message, stored: Option<StoredPublish>) {
    let cluster = hub.services.peek().cluster();
    // Nothing holds the client's next connection back for a will that is not stored.
    let would_be_late = stored.is_none() && (cluster.has_lost_leader() || !cluster.are_receivers_known());
    let why = match right_to_publish(hub, client, will, Remnant::Will) {
        Err(why) => why,
        Ok(_) if would_be_late => "a will is dropped: its session has ended while a range has no leader",
        Ok(tenant) => return publish(hub, tenant, client, will, stored.map_or(Principal::Nobody, Principal::Range)),
    };
    report_drop(&hub.clients, client, will, why);
    if let Some(stored) = stored {
        hub.services.skip_internal(hub.clients.now, stored);
    }
}

/// Publishes the will of the session that a new connection has ended, ahead of that connection's messages.
pub(crate) fn publish_inherited(hub: &mut Hub, slot: Slot, attached: &Attached) {
    let Some((client, will)) = &attached.will else { return };
    let view = will.view();
    let publisher = hub.clients.conns.get(slot).map_or(view.publisher, |conn| conn.session.publisher_key());
    decide(hub, client, &MessageView { publisher, ..view }.to_message(), None);
}

pub(crate) fn publish(hub: &mut Hub, tenant: TenantIdx, client: &Client, will: &Message, principal: Principal) {
    let view = &MessageView { flags: will.flags().with(Flags::WILL), ..will.view() };
    hub.clients.metrics.wills_published.add(1);
    hub.clients.report(&Report::of(EventKind::WillDisted, Some(client), "will published").on(view.topic));
    hub.clients.observe_message(tenant, Some(client), view);
    let is_routed = hub.publish(Source::Broker(principal), tenant, client, view);
    if !is_routed {
        // Its topic was an ordinary one at CONNECT, and stays one.
        hub.route(Event::Announce { tenant, view, client, principal });
    }
}

pub(crate) fn report_drop(clients: &Clients, client: &Client, will: &Message, why: &'static str) {
    clients.metrics.dropped_wills.add(1);
    clients.report(&Report::of(EventKind::WillDistError, Some(client), why).on(will.topic()));
}
