//! The bans in force. The index is a persistent map, so each shard has its own copy without a lock, and a change copies
//! only a few nodes of the tree.

use super::Record;
use bifro_api_types::Timestamp;
use bifro_api_types::bans::{Ban, BanKind};
use bifro_core::admin::Selection;
use bifro_core::client::ClientInfo;
use bifro_process::Bans;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The beginning of the records' keys. Tenant, kind and value follow.
pub const RECORDS: &str = bifro_api_types::backup::BAN_RECORDS;

/// A change copies one chunk of 32 entries.
type Map<K, V> = immutable_chunkmap::map::Map<K, V, 32>;

fn read(record: &Record) -> Option<Ban> {
    record.key().starts_with(RECORDS).then(|| record.value())?
}

pub fn in_force(record: &Record, now: Timestamp) -> Option<Ban> {
    read(record).filter(|ban| ban.until.is_none_or(|until| until > now))
}

/// Reads an address or a network.
pub fn network(text: &str) -> Option<IpNet> {
    let single = || text.parse::<IpAddr>().ok().map(|address| address.to_canonical().into());
    text.parse::<IpNet>().ok().or_else(single).map(|network| network.trunc())
}

/// The bans of one tenant, or those of all. The values say why, for the log.
#[derive(Clone, Debug, Default)]
struct Scope {
    client_ids: Map<Arc<str>, Arc<str>>,
    users: Map<Arc<str>, Arc<str>>,
    networks: Map<IpNet, Arc<str>>,
    /// The lengths that networks have, or have had.
    prefix_lengths: BTreeSet<u8>,
}

impl Scope {
    fn is_empty(&self) -> bool {
        self.client_ids.len() + self.users.len() + self.networks.len() == 0
    }

    fn find(&self, client_id: &str, user: Option<&str>, address: Option<IpAddr>) -> Option<&str> {
        let in_network = |&length| self.networks.get(&IpNet::new(address?.to_canonical(), length).ok()?.trunc());
        let by_name = self.client_ids.get(client_id).or_else(|| self.users.get(user?));
        by_name.or_else(|| self.prefix_lengths.iter().find_map(in_network)).map(|why| &**why)
    }
}

/// The bans by tenant. The empty name stands for all tenants.
#[derive(Clone, Debug, Default)]
pub struct BanIndex(Map<Arc<str>, Scope>);

impl BanIndex {
    /// An index of the ban in this record alone.
    pub fn of(record: &Record, now: Timestamp) -> Self {
        let mut table = BanTable::default();
        table.add(record, now);
        table.index
    }

    fn change(&mut self, tenant: Option<String>, change: impl FnOnce(&mut Scope)) {
        let tenant = Arc::<str>::from(tenant.unwrap_or_default());
        let scope = self.0.get_or_default_cow(tenant.clone());
        change(scope);
        if scope.is_empty() {
            self.0.remove_cow(&tenant);
        }
    }
}

impl Bans for BanIndex {
    fn before_authentication(&self, client_id: &str, address: Option<IpAddr>) -> Option<&str> {
        self.0.get("")?.find(client_id, None, address)
    }

    fn of_client(&self, client: &ClientInfo) -> Option<&str> {
        let address = client.peer.map(|peer| peer.ip);
        let find = |tenant: &str| self.0.get(tenant)?.find(&client.client_id, Some(&client.user), address);
        find(&client.tenant).or_else(|| find(""))
    }
}

impl Selection for BanIndex {
    fn has_client(&self, client: &ClientInfo) -> bool {
        self.of_client(client).is_some()
    }
}

/// Keeps the index in step with the records and the time.
#[derive(Debug, Default)]
pub(super) struct BanTable {
    index: BanIndex,
    /// When bans end, with their records.
    ends: BTreeSet<(Timestamp, Record)>,
}

impl BanTable {
    pub(super) fn index(&self) -> Option<BanIndex> {
        (self.index.0.len() > 0).then(|| self.index.clone())
    }

    /// Does nothing unless the record is a ban in force.
    pub(super) fn add(&mut self, record: &Record, now: Timestamp) {
        let Some(Ban { tenant, kind, value, until, reason, .. }) = in_force(record, now) else { return };
        self.ends.extend(until.map(|until| (until, record.clone())));
        let until = until.map_or_default(|until| format!(" until {until}"));
        let why = format!("banned{until}{}", reason.map_or_default(|reason| format!(": {reason}")));
        self.index.change(tenant, |scope| match (kind, network(&value)) {
            (BanKind::ClientId, _) => _ = scope.client_ids.insert_cow(value.into(), why.into()),
            (BanKind::User, _) => _ = scope.users.insert_cow(value.into(), why.into()),
            (BanKind::Address, Some(network)) => {
                scope.prefix_lengths.insert(network.prefix_len());
                scope.networks.insert_cow(network, why.into());
            }
            (BanKind::Address, None) => {}
        });
    }

    pub(super) fn remove(&mut self, record: &Record) {
        let Some(Ban { tenant, kind, value, until, .. }) = read(record) else { return };
        if let Some(until) = until {
            self.ends.remove(&(until, record.clone()));
        }
        self.index.change(tenant, |scope| match kind {
            BanKind::ClientId => _ = scope.client_ids.remove_cow(&Arc::<str>::from(value)),
            BanKind::User => _ = scope.users.remove_cow(&Arc::<str>::from(value)),
            BanKind::Address => _ = network(&value).map(|network| scope.networks.remove_cow(&network)),
        });
    }

    /// Removes the bans whose time is over. Returns whether there were any.
    pub(super) fn end(&mut self, now: Timestamp) -> bool {
        let ended = Vec::from_iter(self.ends.iter().take_while(|(until, _)| *until <= now).cloned());
        ended.iter().for_each(|(_, record)| self.remove(record));
        !ended.is_empty()
    }
}
