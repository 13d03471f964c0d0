//! The busiest and the slowest clients.

use super::{Route, serve};
use bifro_api_types::Page;
use bifro_api_types::clients::{Rank, Ranked, route};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Query, check_limit};
use bifro_control::Control;
use bifro_control::api_keys::Permissions;
use bifro_control::operations::Answer;
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::RankClients, rank_clients)]
}

async fn rank_clients(control: Arc<Control>, who: Principal, Query(asked): Query<Rank>) -> Answer<Page<Ranked>> {
    let (tenant, limit) = (who.scope(asked.tenant)?, check_limit(asked.limit)?);
    let (nodes, unanswered) = control.call_all(Rank { tenant, ..asked }).await.split();
    let mut items: Vec<_> = nodes.flatten().collect();
    items.sort_by_key(|ranked| std::cmp::Reverse(ranked.value));
    items.truncate(limit);
    Ok(Page { items, next_cursor: None, unanswered })
}
