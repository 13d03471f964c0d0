//! Backups, page by page.

use super::{Route, serve};
use bifro_api_types::backup::{BLOBS_FORMAT, BackupEntry, BackupPage, BackupQuery, FORMAT, route};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Query;
use bifro_api_types::tenants::TenantName;
use bifro_control::Control;
use bifro_control::api_keys::Permissions;
use bifro_control::operations::Answer;
use bifro_control::operations::backup::{Position, export};
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::ReadBackup, read_backup)]
}

async fn read_backup(control: Arc<Control>, who: Principal, Query(query): Query<BackupQuery>) -> Answer<BackupPage> {
    let (only, position) = (who.checked_scope(query.tenant)?, control.cursors.read("backup", query.cursor.as_deref())?);
    if let (Some(tenant), None) = (only.clone(), &position) {
        super::tenants::existing(&control, &who, TenantName { tenant }).await?;
    }
    let (mut entries, next) = export(
        &control,
        position.unwrap_or(Position::Tenants(String::new())),
        only.as_deref(),
        query.blobs == Some(true),
    )
    .await?;
    entries.retain(|entry| entry.tenant().zip(only.as_deref()).is_none_or(|(tenant, only)| tenant == only));
    let has_blobs = entries.iter().flat_map(BackupEntry::messages).any(|queued| queued.blob.is_some());
    let format = if has_blobs { BLOBS_FORMAT } else { FORMAT };
    Ok(BackupPage { format, entries, next_cursor: next.map(|next| control.cursors.write("backup", &next)) })
}
