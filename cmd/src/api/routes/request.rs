//! Publishes a command, and waits for the reply.
//!
//! A shard of this node listens for the reply before the command is published. Waiting requests have a limit of their
//! own, so they take no turn from other routes.

use super::{Http, Route, json, serve_raw};
use axum::http::StatusCode;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::{NewRequest, Replied, route};
use bifro_api_types::request::Body;
use bifro_broker::ExpectedReply;
use bifro_control::Control;
use bifro_control::api_keys::Permissions;
use bifro_control::operations::Answer;
use bifro_control::operations::messages::{has_no_receiver, prepare};
use bifro_control::operations::request::{ID, Place, REPLY_TOPIC, Wait, command, id_of, listening, nobody_listens};
use bifro_core::timing::api::{REPLY_TIMEOUT, REPLY_TIMEOUT_MAX};
use bifro_events::message;
use bifro_mqtt::topic::filter_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) fn routes() -> Vec<Route> {
    vec![serve_raw(route::SendRequest, |control, who, Body(new), http| async move {
        json(serde_json::to_vec(&request(&control, &who, &http, new).await?))
    })]
}

async fn request(control: &Arc<Control>, who: &Principal, http: &Http, new: NewRequest) -> Answer<Replied> {
    who.tenant(new.tenant.clone())?;
    let (local, id) = (&control.local, id_of(&new)?);
    let timeout = new.timeout_s.map_or(REPLY_TIMEOUT, |seconds| Duration::from_secs(seconds.into()));
    if timeout.is_zero() || timeout > REPLY_TIMEOUT_MAX {
        return Err(Problem::invalid("timeout_s", format!("give 1 to {} seconds", REPLY_TIMEOUT_MAX.as_secs())));
    }
    let reply_topic = new.reply_topic.clone().unwrap_or_else(|| REPLY_TOPIC.to_owned());
    let (filter, place) = listening(&reply_topic, new.id_field.as_deref(), &id)?;
    let awaited = match &place {
        Place::Correlation => " with the Correlation Data of the command (MQTT 5)".to_owned(),
        Place::Level(..) => String::new(),
        Place::Field(keys) => format!(" that is valid JSON with {id} in the field {}", keys.join(".")),
    };
    let (client, command) = prepare(local, who, command(new, &id, &reply_topic, timeout)?)?;
    // A command with QoS 0 would vanish, and its caller wait in vain.
    if let Some(why) = control.state().cluster.why_unfit() {
        return Err(Problem::unavailable(format!("nothing was sent, so use another node: {why}")));
    }
    let _turn = http
        .api
        .turns
        .await_reply(&http.connection, local, &client.tenant, command.footprint_bytes(), timeout)
        .inspect_err(|_| local.metrics.replies_refused.add(1))?;
    // Otherwise the request's own listener would count as a subscriber.
    if filter_matches(&filter, command.topic()) && has_no_receiver(control, &client.tenant, command.topic()).await {
        return Err(nobody_listens(&command));
    }
    let (tenant, id_place) = (client.tenant.clone(), Box::new(place));
    let wait = Wait::new(local, ExpectedReply { tenant, filter: filter.into(), id_place, id: id.as_bytes().into() });
    let began = Instant::now();
    let Some(reply) = wait.exchange(client, &command, timeout).await? else {
        local.metrics.replies_missed.add(1);
        let (topic, seconds) = (reply_topic.replace(ID, &id), timeout.as_secs());
        let detail = format!("no reply{awaited} has come on {topic:?} in {seconds} s: the command may have run");
        return Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, detail));
    };
    if !control.api_keys.still_admits(who) {
        return Err(Problem::forbidden("the key has ended while the request waited"));
    }
    let elapsed_ms = began.elapsed().as_millis() as u64;
    Ok(Replied { id, elapsed_ms, reply: message::show(&local.clock, &reply.view(), usize::MAX) })
}
