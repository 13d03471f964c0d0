//! Bans of client ids, users and networks. They are records, and the shards get an index of them.

use super::clients::{DISCONNECTED_PER_TURN, check_text};
use super::{Answer, Changed, Shared, routes};
use crate::api::access::{Operator, Principal, Viewer};
#[cfg(test)]
use crate::api::extract::Paging;
use crate::api::extract::{Body, Paged, Params};
use crate::api::state::{REMEMBERED_FOR, Record};
use crate::api::timestamp::Timestamp;
use crate::api::walk::Page;
use crate::api::{Api, Problem, lock};
use axum::Json;
use axum::extract::State;
use bifro_core::admin::{Scan, Selection};
use bifro_core::client::ClientInfo;
use bifro_mqtt::reason::Reason;
use bifro_net::broker::{AdminCommand, Bans, ClientAction, Disconnection};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The beginning of the records' keys. Tenant, kind and value follow.
pub(in crate::api) const RECORDS: &str = "ban/";
/// Bytes of what is banned, so that it fits the URL that removes the ban.
const VALUE_BYTES_MAX: usize = 4_096;
/// When a shard that has not taken the bans gets them again.
const RETRY: Duration = Duration::from_secs(1);

routes! {
    GET "/bans" => list_bans,
    POST "/bans" => add_ban,
    DELETE "/bans" => remove_ban,
}

/// What a ban applies to. `address` takes a network too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum BanKind {
    ClientId,
    User,
    Address,
}

/// A ban.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Ban {
    /// None: in all tenants.
    tenant: Option<String>,
    kind: BanKind,
    value: String,
    /// None: for ever.
    until: Option<Timestamp>,
    reason: Option<String>,
    created_at: Timestamp,
    /// The name of the key.
    created_by: String,
}

impl Ban {
    fn in_force(record: &Record, now: Timestamp) -> Option<Self> {
        Self::deserialize(&record.value).ok().filter(|ban| ban.until.is_none_or(|until| until > now))
    }
}

fn network(text: &str) -> Option<IpNet> {
    let single = || text.parse::<IpAddr>().ok().map(|address| address.to_canonical().into());
    text.parse::<IpNet>().ok().or_else(single).map(|network| network.trunc())
}

/// Checks what names a ban. Returns the key of its record, its tenant, and its value in one spelling.
fn named(
    who: &Principal,
    tenant: Option<String>,
    kind: BanKind,
    value: String,
) -> Result<(String, Option<String>, String), Problem> {
    let tenant = who.checked_scope(tenant)?;
    let (name, value) = match (kind, network(&value)) {
        _ if value.is_empty() || value.len() > VALUE_BYTES_MAX => {
            return Err(Problem::invalid("value", format!("allowed are 1 to {VALUE_BYTES_MAX} bytes")));
        }
        (BanKind::ClientId, _) => ("client_id", value),
        (BanKind::User, _) => ("user", value),
        (BanKind::Address, Some(one)) if one.prefix_len() == one.max_prefix_len() => {
            ("address", one.addr().to_string())
        }
        (BanKind::Address, Some(network)) => ("address", network.to_string()),
        (BanKind::Address, None) => {
            return Err(Problem::invalid("value", "expected an address, or a network such as 10.0.0.0/8"));
        }
    };
    Ok((format!("{RECORDS}{}/{name}/{value}", tenant.as_deref().unwrap_or_default()), tenant, value))
}

/// The bans of one tenant, or those of all. The values say why, for the log.
#[derive(Debug, Default)]
struct Table {
    client_ids: HashMap<String, String>,
    users: HashMap<String, String>,
    networks: HashMap<IpNet, String>,
    prefix_lengths: BTreeSet<u8>,
}

impl Table {
    fn find(&self, client_id: &str, user: Option<&str>, address: Option<IpAddr>) -> Option<&str> {
        let in_network = |&length| self.networks.get(&IpNet::new(address?.to_canonical(), length).ok()?.trunc());
        let by_name = self.client_ids.get(client_id).or_else(|| self.users.get(user?));
        by_name.or_else(|| self.prefix_lengths.iter().find_map(in_network)).map(String::as_str)
    }
}

/// All bans in force by tenant; the empty name stands for all tenants.
#[derive(Debug, Default)]
struct Index(HashMap<String, Table>);

impl Index {
    fn add(&mut self, ban: Ban) {
        let until = ban.until.map(|until| format!(" until {until}")).unwrap_or_default();
        let why = format!("banned{until}{}", ban.reason.map(|reason| format!(": {reason}")).unwrap_or_default());
        let table = self.0.entry(ban.tenant.unwrap_or_default()).or_default();
        match ban.kind {
            BanKind::ClientId => table.client_ids.insert(ban.value, why),
            BanKind::User => table.users.insert(ban.value, why),
            BanKind::Address => network(&ban.value).and_then(|network| {
                table.prefix_lengths.insert(network.prefix_len());
                table.networks.insert(network, why)
            }),
        };
    }
}

impl Bans for Index {
    fn of_stranger(&self, client_id: &str, address: Option<IpAddr>) -> Option<&str> {
        self.0.get("")?.find(client_id, None, address)
    }

    fn of_client(&self, client: &ClientInfo) -> Option<&str> {
        let find = |tenant: &str| {
            self.0.get(tenant)?.find(&client.client_id, Some(&client.user), client.peer.map(|peer| peer.ip))
        };
        find(&client.tenant).or_else(|| find(""))
    }
}

impl Selection for Index {
    fn has_client(&self, client: &ClientInfo) -> bool {
        self.of_client(client).is_some()
    }
}

impl Api {
    /// Gives the shards the bans in force, and disconnects the clients that they apply to.
    pub(in crate::api) async fn enforce_bans(&self) {
        let (mut index, mut ends, now) = (Index::default(), None, Timestamp::now());
        self.state.read(RECORDS, "", |records| {
            for ban in records.filter_map(|record| Ban::in_force(record, now)) {
                ends = ends.into_iter().chain(ban.until).min();
                index.add(ban);
            }
        });
        *lock(&self.state.bans_change_at) = ends;
        let index = (!index.0.is_empty()).then(|| Arc::new(index));
        let tell = |&shard: &usize| self.tell(shard, AdminCommand::Bans(index.clone().map(|index| index as _)));
        let mut is_done = self.shards().filter(tell).count() == self.shards().len();
        if let Some(selection) = index {
            let how = Disconnection {
                reason: Reason::BANNED,
                detail: "banned".into(),
                server_reference: None,
                publishes_will: false,
            };
            let scan = Scan { selection, from: 0, limit: DISCONNECTED_PER_TURN, lists_subscriptions: false };
            is_done &= self.for_each_client(scan, ClientAction::Disconnect(Arc::new(how)), |_, _| {}).await.is_ok();
        }
        if !is_done {
            *lock(&self.state.bans_change_at) = Some(Timestamp::now().after(RETRY));
        }
    }
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct BansQuery {
    /// Only the bans of this tenant. Default: all that the key may see.
    tenant: Option<String>,
}

/// List the bans in force.
#[cfg_attr(test, utoipa::path(
    get, path = "/bans", params(BansQuery, Paging), responses((status = 200, body = Page<Ban>))
))]
async fn list_bans(
    State(api): Shared,
    Viewer(who): Viewer,
    Paged(query, paging): Paged<BansQuery>,
) -> Answer<Page<Ban>> {
    let tenant = who.checked_scope(query.tenant)?;
    let prefix = tenant.map_or_else(|| RECORDS.to_owned(), |tenant| format!("{RECORDS}{tenant}/"));
    let (from, now): (String, _) =
        (api.position("bans", paging.cursor.as_deref())?.unwrap_or_default(), Timestamp::now());
    api.state.read(&prefix, &from, |records| {
        let mut bans = records.filter_map(|record| Some((&record.key, Ban::in_force(record, now)?)));
        let items = bans.by_ref().take(paging.limit()).map(|(_, ban)| ban).collect();
        Ok(Json(Page {
            items,
            next_cursor: bans.next().map(|(key, _)| api.cursor("bans", key)),
            unanswered: Vec::new(),
        }))
    })
}

/// A ban to add. It replaces one of the same tenant, kind and value.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewBan {
    /// The tenant. Default: the key's, or all tenants.
    tenant: Option<String>,
    kind: BanKind,
    value: String,
    /// When it ends. Default: never.
    until: Option<Timestamp>,
    /// Instead of `until`: seconds from now.
    duration_s: Option<u64>,
    /// For operators. The client is not told.
    reason: Option<String>,
}

/// Ban clients. Connected ones are disconnected, without their wills.
///
/// Nodes that have not answered get the ban later. Needs the role `operator`.
#[cfg_attr(test, utoipa::path(post, path = "/bans", request_body = NewBan, responses((status = 200, body = Changed))))]
async fn add_ban(State(api): Shared, Operator(who): Operator, Body(new): Body<NewBan>) -> Answer<Changed> {
    let ((key, tenant, value), now) = (named(&who, new.tenant, new.kind, new.value)?, Timestamp::now());
    check_text("reason", new.reason.as_deref())?;
    let until = match (new.until, new.duration_s) {
        (Some(_), Some(_)) => return Err(Problem::invalid("until", "give until or duration_s, not both")),
        (Some(until), _) if until <= now => {
            return Err(Problem::invalid("until", format!("that is over: it is {now}")));
        }
        (_, Some(0)) => return Err(Problem::invalid("duration_s", "at least 1; leave it out for a ban without end")),
        (until, seconds) => until.or(seconds.map(|seconds| now.after(Duration::from_secs(seconds)))),
    };
    let ban = Ban { tenant, kind: new.kind, value, until, reason: new.reason, created_at: now, created_by: who.name };
    // It is remembered like a deletion, because it may have replaced a longer ban.
    let record = Record::new(key, &ban, until.map(|until| until.after(REMEMBERED_FOR)));
    Ok(Changed::of(1, api.write(vec![record]).await?))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct BanQuery {
    /// The tenant of the ban. Default: the key's, or the ban of all tenants.
    tenant: Option<String>,
    /// What it applies to.
    #[cfg_attr(test, param(inline))]
    kind: BanKind,
    /// The client id, user, address or network.
    value: String,
}

/// Remove a ban.
///
/// Needs the role `operator`.
#[cfg_attr(test, utoipa::path(delete, path = "/bans", params(BanQuery), responses((status = 200, body = Changed))))]
async fn remove_ban(State(api): Shared, Operator(who): Operator, Params(query): Params<BanQuery>) -> Answer<Changed> {
    let (key, tenant, value) = named(&who, query.tenant, query.kind, query.value)?;
    if api.state.get::<Ban>(&key).is_none() {
        let scope = tenant.map_or_else(|| "all tenants".to_owned(), |tenant| format!("the tenant {tenant:?}"));
        return Err(Problem::not_found(format!("there is no such ban of {value:?} for {scope}")));
    }
    Ok(Changed::of(1, api.write(vec![Record::deletion(key)]).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_bans_its_addresses_in_any_spelling_and_no_others() {
        let mut index = Index::default();
        for value in ["10.1.2.3/16", "::ffff:192.0.2.1", "fd00::/8"] {
            let (kind, created_at, created_by) = (BanKind::Address, Timestamp(0), String::new());
            index.add(Ban {
                tenant: None,
                kind,
                value: value.to_owned(),
                until: None,
                reason: None,
                created_at,
                created_by,
            });
        }
        let is_banned = |address: &str| index.of_stranger("c", address.parse().ok()).is_some();
        assert!(["10.1.255.255", "::ffff:10.1.0.0", "192.0.2.1", "fd12::1"].into_iter().all(is_banned));
        assert!(!["10.2.0.0", "192.0.2.2", "fe00::1", "253.0.0.1", "a Unix socket"].into_iter().any(is_banned));
    }
}
