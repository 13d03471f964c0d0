//! Reads a large payload for a backup.

use super::{Route, serve};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::backup::{BlobQuery, SavedBlob, route};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Query;
use bifro_control::Control;
use bifro_control::operations::Answer;
use bifro_control::operations::blobs::{load, parse};
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::ReadBlob, read_blob)]
}

async fn read_blob(control: Arc<Control>, _: Principal, Query(query): Query<BlobQuery>) -> Answer<SavedBlob> {
    let bytes = load(&control.local, parse("id", &query.id)?).await?;
    Ok(SavedBlob { payload_base64: bytes.map(|bytes| STANDARD.encode(&*bytes)) })
}
