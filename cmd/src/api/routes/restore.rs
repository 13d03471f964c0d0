//! Restores the pages of a backup.

use super::{Route, serve};
use bifro_api_types::backup::{BLOBS_FORMAT, BackupEntry, FORMAT, RestoredPage, route};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Body;
use bifro_api_types::{Changed, Problem};
use bifro_control::operations::Answer;
use bifro_control::operations::restore::restore_page;
use bifro_control::{Control, waivers};
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::Restore, restore)]
}

async fn restore(control: Arc<Control>, _: Principal, Body(page): Body<RestoredPage>) -> Answer<Changed> {
    if !(FORMAT..=BLOBS_FORMAT).contains(&page.format) {
        return Err(Problem::invalid(
            "format",
            format!("this release reads formats up to {BLOBS_FORMAT}: restore into a newer one"),
        ));
    }
    let tenants = page.entries.iter().filter_map(BackupEntry::tenant).map(str::to_owned).collect();
    waivers::during(&control, tenants, restore_page(&control, page)).await
}
