//! The time of the last good backup. Only whoever stores a backup knows that it is good, so that side records it.

use super::{Answer, Route, serve};
use crate::api::{Api, clock, replication};
use bifro_access::directory::Record;
use bifro_api_types::backup::{VerifiedBackup, route};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Body;
use bifro_api_types::{Changed, Timestamp};
use std::sync::Arc;

const RECORD: &str = "backup/last";

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::RecordBackup, record_backup)]
}

pub(in crate::api) fn last_backup(api: &Api) -> Option<Timestamp> {
    api.directory.get(RECORD)
}

async fn record_backup(api: Arc<Api>, _: Principal, Body(backup): Body<VerifiedBackup>) -> Answer<Changed> {
    // A time in the future would silence the alert.
    let began_at = backup.began_at.min(clock::now());
    if last_backup(&api) >= Some(began_at) {
        return Ok(Changed::of(0, Vec::new()));
    }
    Ok(Changed::of(1, replication::write(&api, vec![Record::new(RECORD.to_owned(), &began_at, None)]).await?))
}
