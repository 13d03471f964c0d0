//! The time of the last good backup. Only whoever stores a backup knows that it is good, so that side records it.

use super::{Route, serve};
use bifro_access::directory::Record;
use bifro_api_types::Changed;
use bifro_api_types::backup::{VerifiedBackup, route};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Body;
use bifro_control::operations::Answer;
use bifro_control::operations::last_backup::{RECORD, last_backup};
use bifro_control::{Control, replication};
use bifro_events::clock;
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::RecordBackup, record_backup)]
}

async fn record_backup(control: Arc<Control>, _: Principal, Body(backup): Body<VerifiedBackup>) -> Answer<Changed> {
    // A time in the future would silence the alert.
    let began_at = backup.began_at.min(clock::now());
    if last_backup(&control) >= Some(began_at) {
        return Ok(Changed::of(0, Vec::new()));
    }
    Ok(Changed::of(1, replication::write(&control, vec![Record::new(RECORD.to_owned(), &began_at, None)]).await?))
}
