//! The routes from before `/api/v1`. They call the same functions as the API, and answer commands in plain text.
//!
//! ```text
//! GET  /cluster                    ?loads adds the load of each node
//! POST /cluster/nodes/ID/drain     also undrain, remove, remove?lost and remove?lost&force
//! POST /cluster/nodes/ID,ID/reserve-stop
//! GET  /ranges
//! POST /ranges/RANGE/lead/ID
//! POST /ranges/RANGE/recover?accept-loss
//! GET  /traffic
//! POST /traffic/SERVICE?tenants=PREFIX&groups=WEIGHTS
//! ```

use crate::api::problem;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bifro_api_types::Problem;
use bifro_control::Control;
use bifro_control::cluster::{drain, nodes, ranges, recovery, stop, traffic};
use serde::Deserialize;
use std::sync::Arc;

type Shared = State<Arc<Control>>;

pub(super) fn routes<S>(control: Arc<Control>) -> Router<S> {
    Router::new()
        .route("/cluster", get(list_nodes))
        .route("/cluster/nodes/{node}/drain", post(drain_node))
        .route("/cluster/nodes/{node}/undrain", post(undrain_node))
        .route("/cluster/nodes/{node}/remove", post(remove_node))
        .route("/cluster/nodes/{node}/reserve-stop", post(reserve_stop))
        .route("/ranges", get(async |State(control): Shared| Json(ranges::page(&control).await)))
        .route("/ranges/{range}/lead/{node}", post(lead_range))
        .route("/ranges/{range}/recover", post(recover_range))
        .route("/traffic", get(async |State(control): Shared| Json(traffic::page(control.state()))))
        .route("/traffic/{service}", post(direct_traffic))
        .with_state(control)
}

fn as_text(outcome: Result<String, Problem>) -> Response {
    match outcome {
        Ok(text) => (text + "\n").into_response(),
        Err(failure) => (problem::status(&failure), failure.detail + "\n").into_response(),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterQuery {
    loads: Option<String>,
}

async fn list_nodes(State(control): Shared, Query(query): Query<ClusterQuery>) -> Response {
    let state = control.state();
    if state.seeds.is_some() && !state.cluster.has_joined() {
        return as_text(Err(Problem::unavailable(
            "the node has not joined its cluster yet: /foundedz and /readyz say more",
        )));
    }
    Json(if query.loads.is_some() { nodes::with_loads(&state.cluster).await } else { nodes::page(&state.cluster) })
        .into_response()
}

async fn drain_node(State(control): Shared, Path(node): Path<String>) -> Response {
    as_text(drain::start(&control, &node).await)
}

async fn reserve_stop(State(control): Shared, Path(nodes): Path<String>) -> Response {
    as_text(stop::reserve(&control, nodes.split(',').map(str::to_owned).collect()).await)
}

async fn undrain_node(State(control): Shared, Path(node): Path<String>) -> Response {
    as_text(drain::cancel(&control, &node).await)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveQuery {
    lost: Option<String>,
    force: Option<String>,
}

async fn remove_node(State(control): Shared, Path(node): Path<String>, Query(query): Query<RemoveQuery>) -> Response {
    as_text(match query.lost {
        Some(_) => nodes::remove_lost(control.state(), &node, query.force.is_some()).await,
        None => nodes::remove(control.state(), &node).await,
    })
}

async fn lead_range(State(control): Shared, Path((range, node)): Path<(String, String)>) -> Response {
    as_text(ranges::transfer_leadership(control.state(), &range, &node).await)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RecoverQuery {
    accept_loss: Option<String>,
}

async fn recover_range(
    State(control): Shared,
    Path(range): Path<String>,
    Query(query): Query<RecoverQuery>,
) -> Response {
    as_text(match query.accept_loss {
        Some(_) => recovery::recover(control.state(), &range).await,
        None => Err(Problem::new(
            StatusCode::BAD_REQUEST,
            "data that only the lost replicas had will be lost: add ?accept-loss",
        )),
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TrafficQuery {
    #[serde(default)]
    tenants: String,
    groups: Option<String>,
}

async fn direct_traffic(
    State(control): Shared,
    Path(service): Path<String>,
    Query(query): Query<TrafficQuery>,
) -> Response {
    as_text(traffic::direct(control.state(), &service, &query.tenants, query.groups.as_deref()).await)
}
