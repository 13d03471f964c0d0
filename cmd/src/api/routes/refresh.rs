//! Asks all nodes to compare their clients with the database of users.

use super::{Route, serve};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Body;
use bifro_api_types::rules::{Refresh, route};
use bifro_api_types::{Changed, Problem};
use bifro_control::Control;
use bifro_control::operations::Answer;
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::RefreshUsers, refresh_users)]
}

async fn refresh_users(control: Arc<Control>, _: Principal, Body(refresh): Body<Refresh>) -> Answer<Changed> {
    let (nodes, unanswered) = control.call_all(refresh).await.split();
    match nodes.filter(|has_database| *has_database).count() {
        0 if unanswered.is_empty() => Err(Problem::conflict("no node has [auth.database]")),
        count => Ok(Changed::of(count, unanswered)),
    }
}
