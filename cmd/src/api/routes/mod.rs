//! The routes. Each module lists its own with [`routes!`], and describes them for OpenAPI 3.1 in attributes that only
//! tests compile. A test writes the description to `docs/openapi.json`, and that file is served.

pub(super) mod backup;
pub(super) mod bans;
pub(super) mod clients;
pub(super) mod cluster;
mod entries;
pub(super) mod history;
pub(super) mod keys;
mod login;
pub(super) mod messages;
pub(super) mod restore;
pub(super) mod retained;
pub(super) mod sessions;
pub(super) mod status;
pub(super) mod streams;
pub(super) mod subscriptions;
pub(super) mod tenants;
pub(super) mod top;

use super::calls::Unanswered;
use super::{Api, Problem};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::Response;
use axum::routing::{MethodFilter, any, get, on};
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use serde::Serialize;
use std::sync::Arc;

/// The beginning of all paths.
pub const PREFIX: &str = "/api/v1";

const DESCRIPTION: &str = include_str!("../../../../docs/openapi.json");

type Shared = State<Arc<Api>>;
type Answer<T> = Result<Json<T>, Problem>;

/// The outcome of a write that goes to all nodes.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Changed {
    /// How many things it has changed.
    count: usize,
    /// Nodes that it has not reached.
    unanswered: Vec<Unanswered>,
}

impl Changed {
    const fn of(count: usize, unanswered: Vec<Unanswered>) -> Json<Self> {
        Json(Self { count, unanswered })
    }
}

/// The one type of handlers lets all routes share one copy of axum's generic code.
struct Route {
    method: Method,
    path: &'static str,
    handler: fn(Request, Arc<Api>) -> BoxFuture<'static, Response>,
    #[cfg(test)]
    description: utoipa::openapi::OpenApi,
}

/// Defines a module's `routes()`.
macro_rules! routes {
    ($($method:ident $path:literal => $handler:ident,)+) => {
        pub(super) fn routes() -> Vec<super::Route> {
            vec![$(super::Route {
                method: axum::http::Method::$method,
                path: $path,
                handler: |request, api| Box::pin(axum::handler::Handler::call($handler, request, api)),
                #[cfg(test)]
                description: utoipa_axum::router::OpenApiRouter::<std::sync::Arc<super::Api>>::new()
                    .routes(utoipa_axum::routes!($handler))
                    .into_openapi(),
            }),+]
        }
    };
}
use routes;

/// The routes, by their tag in the description.
fn groups() -> [(&'static str, Vec<Route>); 16] {
    [
        ("backup", backup::routes()),
        ("backup", restore::routes()),
        ("bans", bans::routes()),
        ("clients", clients::routes()),
        ("clients", top::routes()),
        ("cluster", cluster::routes()),
        ("keys", keys::routes()),
        ("keys", login::routes()),
        ("messages", messages::routes()),
        ("retained", retained::routes()),
        ("sessions", sessions::routes()),
        ("status", status::routes()),
        ("status", history::routes()),
        ("streams", streams::routes()),
        ("subscriptions", subscriptions::routes()),
        ("tenants", tenants::routes()),
    ]
}

/// All routes below [`PREFIX`].
pub(crate) fn router<S>(api: Arc<Api>) -> Router<S> {
    let add = |all: Router<_>, Route { method, path, handler, .. }| {
        let method = MethodFilter::try_from(method).expect("a method of HTTP");
        all.route(path, on(method, move |State(api), request| handler(request, api)))
    };
    let routes = groups().into_iter().flat_map(|(_, routes)| routes).fold(Router::new(), add);
    Router::new()
        .nest(PREFIX, routes)
        .route(&format!("{PREFIX}/openapi.json"), get(([(header::CONTENT_TYPE, "application/json")], DESCRIPTION)))
        .route(PREFIX, any(no_route))
        .route(&format!("{PREFIX}/"), any(no_route))
        .route(&format!("{PREFIX}/{{*rest}}"), any(no_route))
        .method_not_allowed_fallback(no_method)
        .layer(axum::middleware::map_response(as_data))
        .with_state(api)
}

async fn no_route(uri: Uri) -> Problem {
    Problem::not_found(format!("there is no route {:?}: {PREFIX}/openapi.json describes all", uri.path()))
}

async fn no_method(method: Method) -> Problem {
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, format!("this route has no {method}: see the header Allow"))
}

/// Answers hold text that clients have chosen, and secrets: a browser must neither render nor keep them.
async fn as_data(mut response: Response) -> Response {
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use utoipa::OpenApi;

    /// The management API of bifro-uring. Any node answers for the whole cluster.
    #[derive(OpenApi)]
    #[openapi(info(title = "bifro-uring", version = "1"), components(schemas(Problem)))]
    struct Description;

    fn describe() -> Value {
        let (mut all, mut tags) = (Description::openapi(), Vec::new());
        for (tag, routes) in groups() {
            for Route { method, path, description, .. } in routes {
                let is_described = json!(description)["paths"][path][method.as_str().to_lowercase()].is_object();
                assert!(is_described, "the handler of {method} {path} describes another route");
                tags.push(([PREFIX, path].concat(), tag));
                all.merge(description);
            }
        }
        all.paths.paths = all.paths.paths.into_iter().map(|(path, item)| ([PREFIX, &path].concat(), item)).collect();
        let mut description = json!(all);
        let problem = json!({ "application/problem+json": { "schema": { "$ref": "#/components/schemas/Problem" } } });
        for (path, tag) in tags {
            for operation in
                description["paths"][path].as_object_mut().into_iter().flat_map(|methods| methods.values_mut())
            {
                operation["tags"] = json!([tag]);
                operation["responses"]["200"]["description"] = "Done.".into();
                operation["responses"]["default"] = json!({ "description": "Not done.", "content": problem });
            }
        }
        let scheme = |name| json!({ "type": "http", "scheme": name });
        description["components"]["securitySchemes"] = json!({ "bearer": scheme("bearer"), "basic": scheme("basic") });
        description["security"] = json!([{ "bearer": [] }, { "basic": [] }]);
        description["info"] = json!({
            "title": "bifro-uring",
            "version": "1",
            "description": "The management API. Any node answers for the whole cluster.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        });
        description
    }

    #[test]
    fn the_served_description_is_that_of_the_routes() {
        let (file, described) =
            (concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/openapi.json"), format!("{:#}\n", describe()));
        if std::env::var_os("UPDATE_OPENAPI").is_some() {
            std::fs::write(file, &described).expect("the docs can be written");
        }
        let committed = std::fs::read_to_string(file).unwrap_or_default();
        assert!(committed == described, "docs/openapi.json is outdated: run this test with UPDATE_OPENAPI=1");
    }
}
