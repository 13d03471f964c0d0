//! Converts clients and subscriptions to the entries of a backup, and back.

use crate::Answer;
use bifro_access::auth::notes;
use bifro_api_types::Problem;
use bifro_api_types::backup::{Identity, Permission, Subscribed};
use bifro_core::admin::Subscription;
use bifro_core::client::{Client, ClientInfo, Transport};
use bifro_core::credentials::Credentials;
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_core::ports::SubOptions;
use bifro_events::message::qos;
use bifro_events::selection::address_of;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use std::num::NonZeroU32;

/// The highest Subscription Identifier of MQTT.
const SUBSCRIPTION_ID_MAX: u32 = (1 << 28) - 1;

fn permission(rule: &Rule) -> Permission {
    Permission {
        allow: rule.effect == Effect::Allow,
        publish: rule.action != Some(Action::Subscribe),
        subscribe: rule.action != Some(Action::Publish),
        pattern: rule.pattern.clone(),
    }
}

/// As [`identity_of`], for the owner of a session. Its login can still be revoked after a restore.
pub(crate) fn owner_of(client: &ClientInfo) -> Identity {
    let mut identity = identity_of(client);
    let note = |words: &[u64]| notes::note(notes::CREDENTIALS, &serde_json::json!(words).to_string());
    identity.rules.extend(client.credentials.to_words().map(|words| permission(&note(&words))));
    identity
}

pub(crate) fn identity_of(client: &ClientInfo) -> Identity {
    // With the digest in that note, one could test guesses of a password. Without it, a refresh ends the login.
    let rules = client.rules.iter().filter(|rule| notes::read(rule, notes::DATABASE).is_none());
    Identity {
        tenant: client.tenant.to_string(),
        client_id: client.client_id.to_string(),
        user: client.user.to_string(),
        protocol: client.version.into(),
        transport: client.transport.name().to_owned(),
        address: address_of(client).and_then(|address| address.parse().ok()),
        rules: rules.map(permission).collect(),
    }
}

pub(crate) fn client_of(identity: &Identity) -> Answer<Client> {
    let texts = [&*identity.tenant, &identity.client_id, &identity.user]
        .into_iter()
        .chain(identity.rules.iter().map(|rule| &*rule.pattern));
    if texts.map(str::len).any(|bytes| bytes > usize::from(u16::MAX)) || identity.client_id.contains('\0') {
        return Err(Problem::invalid("client_id", "MQTT allows no such name"));
    }
    let rule = |Permission { allow, publish, subscribe, pattern }| Rule {
        effect: if allow { Effect::Allow } else { Effect::Deny },
        action: (publish != subscribe).then_some(if publish { Action::Publish } else { Action::Subscribe }),
        pattern,
    };
    let mut rules = Vec::from_iter(identity.rules.iter().cloned().map(rule));
    let words: Option<Vec<u64>> =
        rules.last().and_then(|last| serde_json::from_slice(notes::read(last, notes::CREDENTIALS)?.as_bytes()).ok());
    rules.pop_if(|_| words.is_some());
    Ok(Client::new(ClientInfo {
        tenant: identity.tenant.as_str().into(),
        user: identity.user.as_str().into(),
        client_id: identity.client_id.as_str().into(),
        version: identity.protocol.into(),
        transport: transport_named(&identity.transport),
        peer: identity.address.map(Into::into),
        rules: rules.into(),
        expires_at: None,
        credentials: Credentials::from_words(&words.unwrap_or_default()),
    }))
}

pub(crate) fn check_ids(ids: &[NonZeroU32]) -> Answer<()> {
    match ids.iter().find(|id| id.get() > SUBSCRIPTION_ID_MAX) {
        Some(id) => Err(Problem::invalid("subscription_id", format!("{id} is above {SUBSCRIPTION_ID_MAX}"))),
        None => Ok(()),
    }
}

pub(crate) fn subscribed_of((filter, options): Subscription) -> Subscribed {
    let SubOptions { qos, no_local, retain_as_published, subscription_id, check_deliveries: check } = options;
    Subscribed { filter, qos: qos as u8, no_local, retain_as_published, subscription_id, check }
}

pub(crate) fn subscription_of(subscribed: &Subscribed) -> Answer<Subscription> {
    let Subscribed { ref filter, qos: level, no_local, retain_as_published, subscription_id, check } = *subscribed;
    ParsedFilter::parse(filter, &TopicLimits::HARD).map_err(|error| Problem::invalid("filter", error.to_string()))?;
    check_ids(subscription_id.as_slice())?;
    let options =
        SubOptions { qos: qos(level)?, no_local, retain_as_published, subscription_id, check_deliveries: check };
    Ok((filter.clone(), options))
}

pub(crate) fn transport_named(name: &str) -> Transport {
    let others = [Transport::Tls, Transport::Ws, Transport::Wss, Transport::Unix];
    others.into_iter().find(|one| one.name() == name).unwrap_or(Transport::Tcp)
}
