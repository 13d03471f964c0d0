//! Publishes a command, and waits for the reply.
//!
//! A shard of this node listens for the reply before the command is published.

use super::publish::{has_no_receiver, prepare};
use crate::Answer;
use crate::calls::Peers;
use crate::keys::{ApiKeys, Permissions};
use crate::local::Local;
use crate::local::tasks::spawn;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_access::turns::Turn;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::{MessageProperties, NewMessage, NewRequest, Replied};
use bifro_broker::{AdminCommand, ExpectedReply, IdPlace};
use bifro_connect::{JsonPath, is_copy_of_command};
use bifro_core::admin::Reply;
use bifro_core::client::Client;
use bifro_core::ids::{PublisherKey, keyed_hash};
use bifro_core::message::{Message, MessageView};
use bifro_core::tenant::TenantName;
use bifro_core::timing::api::{REPLY_TIMEOUT, REPLY_TIMEOUT_MAX};
use bifro_events::message;
use bifro_mqtt::property::Properties;
use bifro_mqtt::session::Published;
use bifro_mqtt::topic::{TopicLimits, check_filter, filter_matches};
use reqwest::StatusCode;
use serde_json::value::RawValue;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const ID: &str = "${id}";
const REPLY_TOPIC: &str = "replies/${id}";
const ID_BYTES_MAX: usize = 128;

/// The pause before a shard with a full mailbox is told again that a request has ended.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// `admit` gets the tenant, the bytes of the command and the timeout. Its turn is held while the request waits.
pub async fn send_request(
    peers: &Peers,
    api_keys: &ApiKeys,
    who: &Principal,
    new: NewRequest,
    admit: &(dyn Fn(&TenantName, usize, Duration) -> Answer<Turn> + Sync),
) -> Answer<Replied> {
    who.tenant(new.tenant.clone())?;
    let (local, id) = (&peers.local, id_of(&new)?);
    let timeout = new.timeout_s.map_or(REPLY_TIMEOUT, |seconds| Duration::from_secs(seconds.into()));
    if timeout.is_zero() || timeout > REPLY_TIMEOUT_MAX {
        return Err(Problem::invalid("timeout_s", format!("give 1 to {} seconds", REPLY_TIMEOUT_MAX.as_secs())));
    }
    let reply_topic = new.reply_topic.clone().unwrap_or_else(|| REPLY_TOPIC.to_owned());
    let (filter, place) = listening(&reply_topic, new.id_field.as_deref(), &id)?;
    let awaited = match &place {
        Place::Correlation => " with the Correlation Data of the command (MQTT 5)".to_owned(),
        Place::Level(..) => String::new(),
        Place::Field(_) => {
            format!(" that is valid JSON with {id} in the field {}", new.id_field.as_deref().unwrap_or_default())
        }
    };
    let (client, command) = prepare(local, who, command(new, &id, &reply_topic, timeout)?)?;
    // A command with QoS 0 would vanish, and its caller wait in vain.
    if let Some(why) = local.state.cluster.why_unfit() {
        return Err(Problem::unavailable(format!("nothing was sent, so use another node: {why}")));
    }
    let _turn = admit(&client.tenant, command.footprint_bytes(), timeout)
        .inspect_err(|_| local.metrics.replies_refused.add(1))?;
    // Otherwise the request's own listener would count as a subscriber.
    if filter_matches(&filter, command.topic()) && has_no_receiver(peers, &client.tenant, command.topic()).await {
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
    if !api_keys.still_admits(who) {
        return Err(Problem::forbidden("the key has ended while the request waited"));
    }
    let elapsed_ms = began.elapsed().as_millis() as u64;
    Ok(Replied { id, elapsed_ms, reply: message::show(&local.clock, &reply.view(), usize::MAX) })
}

/// Where a reply has the id.
#[derive(Debug)]
enum Place {
    Correlation,
    /// In a level of its topic, between two texts.
    Level(usize, String, String),
    /// In its JSON.
    Field(JsonPath),
}

impl IdPlace for Place {
    fn name(&self) -> String {
        format!("{self:?}")
    }

    fn id_in(&self, message: &MessageView<'_>) -> Option<Vec<u8>> {
        if is_copy_of_command(message.topic, message.properties) {
            return None;
        }
        match self {
            Self::Correlation => Properties::new(message.properties).correlation_data().map(<[u8]>::to_vec),
            Self::Level(level, before, after) => {
                Some(message.topic.split('/').nth(*level)?.strip_circumfix(before, after)?.into())
            }
            Self::Field(path) => path.find(message.payload).map(|value| id_text(&value).into_bytes()),
        }
    }
}

/// A string without its quotes, or a number as an integer.
fn id_text(value: &str) -> String {
    let double = || value.parse::<f64>().ok().filter(|_| value.contains(['.', 'e', 'E']));
    serde_json::from_str(value).unwrap_or_else(|_| double().map_or_else(|| value.to_owned(), |it| it.to_string()))
}

/// A double holds it exactly, so it may pass through JSON as a number. Only the command tells it.
fn random_id() -> String {
    const FIRST: u64 = 100_000_000_000_000;
    (FIRST + RandomState::new().hash_one(()) % (9 * FIRST)).to_string()
}

fn id_of(new: &NewRequest) -> Answer<String> {
    let is_plain = |id: &str| id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte));
    let texts = [Some(&*new.topic), new.payload.as_deref(), new.payload_json.as_deref().map(RawValue::get)];
    match &new.id {
        Some(id) if (1..=ID_BYTES_MAX).contains(&id.len()) && is_plain(id) => Ok(id.clone()),
        Some(_) => Err(Problem::invalid("id", format!("use 1 to {ID_BYTES_MAX} letters, digits and -_.:"))),
        None if new.id_field.is_some() && !texts.into_iter().flatten().any(|text| text.contains(ID)) => Err(
            Problem::invalid("id_field", "the command has no id to return: put ${id} into its payload, or give `id`"),
        ),
        None => Ok(random_id()),
    }
}

/// The filter of the replies to all such requests, and where they have the id.
fn listening(reply_topic: &str, id_field: Option<&str>, id: &str) -> Answer<(String, Place)> {
    let invalid = |detail| Problem::invalid("reply_topic", detail);
    check_filter(&reply_topic.replace(ID, id), &TopicLimits::HARD).map_err(|error| invalid(error.to_string()))?;
    if reply_topic.starts_with(bifro_core::delayed::PREFIX) {
        return Err(invalid("a reply cannot be delayed".to_owned()));
    }
    let mut levels = Vec::from_iter(reply_topic.split('/'));
    let around = levels.iter().enumerate().find_map(|(at, level)| Some((at, level.split_once(ID)?)));
    let place = match (id_field, around) {
        _ if reply_topic.matches(ID).count() > 1 => return Err(invalid("it may have ${id} only once".to_owned())),
        (Some(field), _) => Place::Field(JsonPath::parse(field).map_err(|why| Problem::invalid("id_field", why))?),
        (None, Some((at, (before, after)))) => Place::Level(at, before.to_owned(), after.to_owned()),
        (None, None) => Place::Correlation,
    };
    // A wildcard does not match a first level that begins with `$`.
    if let Some((at, _)) = around.filter(|(at, (before, _))| *at > 0 || !before.starts_with('$')) {
        levels[at] = "+";
    }
    Ok((levels.join("/").replace(ID, id), place))
}

/// The command, with the id filled in.
fn command(new: NewRequest, id: &str, reply_topic: &str, timeout: Duration) -> Answer<NewMessage> {
    if new.properties.response_topic.is_some() || new.properties.correlation_data_base64.is_some() {
        return Err(Problem::invalid("properties", "the request sets these two itself: give `reply_topic` and `id`"));
    }
    if new.topic.starts_with(bifro_core::delayed::PREFIX) {
        return Err(Problem::invalid("topic", "a request cannot be delayed: publish such a command instead"));
    }
    let filled = |json: Box<RawValue>| RawValue::from_string(json.get().replace(ID, id));
    let payload_json = new.payload_json.map(filled).transpose();
    Ok(NewMessage {
        tenant: new.tenant,
        topic: new.topic.replace(ID, id),
        payload: new.payload.map(|text| text.replace(ID, id)),
        payload_base64: new.payload_base64,
        payload_json: payload_json.map_err(|error| Problem::invalid("payload_json", error.to_string()))?,
        qos: new.qos,
        retain: false,
        expiry_s: Some(timeout.as_secs() as u32),
        properties: MessageProperties {
            response_topic: (!reply_topic.contains(['+', '#'])).then(|| reply_topic.replace(ID, id)),
            correlation_data_base64: Some(STANDARD.encode(id)),
            ..new.properties
        },
    })
}

fn nobody_listens(command: &Message) -> Problem {
    Problem::not_found(format!("nobody subscribes to {:?}", command.topic()))
}

/// A shard listens for a reply until this is dropped.
struct Wait {
    local: Arc<Local>,
    shard: usize,
    expected: Arc<ExpectedReply>,
}

impl Wait {
    fn new(local: &Arc<Local>, expected: ExpectedReply) -> Self {
        let shard = keyed_hash(0, &[expected.tenant.as_bytes(), expected.filter.as_bytes()]) as usize;
        local.metrics.replies_awaited.add(1);
        Self { local: local.clone(), shard: shard % local.shards.all().len(), expected: Arc::new(expected) }
    }

    /// Listens, publishes the command, and returns its reply. `None` if the time is over first.
    async fn exchange(&self, client: Client, command: &Message, timeout: Duration) -> Answer<Option<Arc<Message>>> {
        let (Self { local, shard, expected }, deadline) = (self, tokio::time::Instant::now() + timeout);
        let (answer, answered) = oneshot::channel();
        let answer = Reply::new(|reply| drop(answer.send(reply)));
        let ready =
            local.shards.ask(*shard, timeout, |ready| AdminCommand::ExpectReply(expected.clone(), ready, answer));
        if !ready.await.map_err(|_| Problem::unavailable("a node is slow or down, so nothing was sent: try again"))? {
            return Err(Problem::conflict("another request with this id waits: use a new id").at("id"));
        }
        let publisher = PublisherKey::of_request(&expected.tenant, command.topic());
        let sent = MessageView { publisher, ..command.view() }.to_message();
        let published = local.shards.ask(*shard, timeout, |reply| AdminCommand::Publish(client, sent, reply));
        let failure = async {
            match published.await {
                Ok(Published::Done { matched: false }) => nobody_listens(command),
                Ok(Published::Failed(error)) => local.refused(&expected.tenant, error),
                Ok(Published::Done { .. }) => std::future::pending().await,
                Err(_) => Problem::unavailable("a node is slow or down: the command may have run"),
            }
        };
        tokio::select! {
            biased;
            reply = answered => reply.map(Some).map_err(|_| Problem::unavailable("the node stops: the command may have run")),
            () = tokio::time::sleep_until(deadline) => Ok(None),
            problem = failure => Err(problem),
        }
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.local.metrics.replies_awaited.sub(1);
        let (local, shard, expected) = (self.local.clone(), self.shard, self.expected.clone());
        let forget = move || local.shards.tell(shard, AdminCommand::ForgetReply(expected.clone()));
        if !forget() {
            spawn(async move {
                while !forget() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(reply_topic: &str, id_field: Option<&str>, topic: &str, payload: &str) -> (String, Option<String>) {
        let (filter, place) = listening(reply_topic, id_field, "7").expect("it is valid");
        let id = place.id_in(&message::plain(topic, payload.as_bytes()).view());
        (filter, id.map(|id| String::from_utf8(id).expect("text")))
    }

    #[test]
    fn the_id_is_found_in_a_level_or_in_a_part_of_one() {
        let expected = |filter: &str, id: Option<&str>| (filter.to_owned(), id.map(str::to_owned));
        assert_eq!(found(REPLY_TOPIC, None, "replies/7", ""), expected("replies/+", Some("7")));
        assert_eq!(found("res/+/?$rid=${id}", None, "res/200/?$rid=8", ""), expected("res/+/+", Some("8")));
        assert_eq!(found("res/${id}.json", None, "res/8", ""), expected("res/+", None));
        assert_eq!(found("$r${id}/a", None, "$r7/a", ""), expected("$r7/a", Some("7")));
        assert_eq!(found("res", None, "res", "7"), expected("res", None));
    }

    #[test]
    fn the_field_has_the_paths_of_connectors() {
        let payload = r#"{"results":[{"id":7}],"a.b":7,"$id":7}"#;
        for path in ["results[0].id", "results.0.id", "json.results[-1].id", r#"["a.b"]"#, "json['$id']"] {
            assert_eq!(found("res", Some(path), "res", payload).1.as_deref(), Some("7"), "{path}");
        }
        for path in ["", "a..b", "a.", "$.id", "/id", "results[*].id", "results[0", "a?.b", "id|number"] {
            assert!(listening("res", Some(path), "7").is_err(), "{path}");
        }
    }

    #[test]
    fn the_id_is_found_in_json_as_firmware_writes_it() {
        let id = |payload| found("res", Some("head.id"), "res", payload).1;
        for payload in [
            r#"{"head":{"id":7}}"#,
            r#"{"t":nan,"head":{"id":7.0}}"#,
            "{\"a\":\"\n\",\"head\":{\"id\":0.7e1}}",
            r#" {"a":[1], "head": {"id": "7"}}"#,
            "\u{feff}{\"head\":{\"id\":7}}\n\0",
        ] {
            assert_eq!(id(payload).as_deref(), Some("7"), "{payload}");
        }
        assert_eq!([r#"{"id":7}"#, r#"{"head":7}"#, r#"{"head":{"id":7"#, "7", ""].map(id), [const { None }; 5]);
    }
}
