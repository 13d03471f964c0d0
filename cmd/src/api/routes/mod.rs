//! Serves the routes that [`bifro_api_types`] declares: checks the key's role, decodes the request, and encodes the
//! answer. [`table`] lists them.

mod login;
mod streams;
mod table;

use super::{Api, Connection, problem};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, any, get, on};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Body, Paged, Query, Request as _};
use bifro_api_types::{Access, Endpoint, OPENAPI, PREFIX, Problem};
use bifro_control::keys::Permissions;
use bifro_control::queues::{Arrival, Queues};
use bifro_control::{Answer, Part};
use futures_util::future::BoxFuture;
use serde::Serialize;
use std::sync::Arc;
use table::routes;

/// A path with the handler of one method.
type Route = (&'static str, MethodRouter<Arc<Api>>);

/// Decodes a query and a body, and begins to answer.
type Handler = dyn Fn(&Principal, &str, &[u8], &Http) -> Answer<Responding> + Send + Sync;
type Responding = BoxFuture<'static, Answer<Response>>;

/// What a handler may need of HTTP itself.
#[derive(Clone)]
struct Http {
    api: Arc<Api>,
    headers: HeaderMap,
    connection: Arc<Connection>,
    arrival: Option<Arrival>,
}

/// The shape of a request. An operation does not know whether its input came in the query or in the body.
trait Shape {
    type Input;

    fn input(self) -> Self::Input;
}

impl<T> Shape for Query<T> {
    type Input = T;

    fn input(self) -> T {
        self.0
    }
}

impl<T> Shape for Body<T> {
    type Input = T;

    fn input(self) -> T {
        self.0
    }
}

impl<T> Shape for Paged<T> {
    type Input = Self;

    fn input(self) -> Self {
        self
    }
}

/// Serves a route with an operation. That takes the one part of the control plane that it needs, and its input.
///
/// This is compiled for each route, so it only decodes, calls and encodes.
fn serve<E, P: Part, I: 'static, F>(_: E, operation: fn(Arc<P>, Principal, I) -> F) -> Route
where
    E: Endpoint<Request: Shape<Input = I>, Answer: 'static>,
    F: Future<Output = Answer<E::Answer>> + Send + 'static,
{
    let handler = move |who: &Principal, query: &str, body: &[u8], http: &Http| {
        let input = E::Request::decode(query, body)?.input();
        Ok(as_json(Box::pin(operation(P::of(&http.api.control), who.clone(), input))))
    };
    route(E::METHOD, E::PATH, E::ACCESS, Arc::new(handler))
}

/// As [`serve`], for a route that changes a queue.
fn serve_change<E, I: 'static, F>(_: E, operation: fn(Arc<Queues>, Principal, Arrival, I) -> F) -> Route
where
    E: Endpoint<Request: Shape<Input = I>, Answer: 'static>,
    F: Future<Output = Answer<E::Answer>> + Send + 'static,
{
    let handler = move |who: &Principal, query: &str, body: &[u8], http: &Http| {
        let input = E::Request::decode(query, body)?.input();
        let arrival = http.arrival.clone().expect("the guard adds it");
        Ok(as_json(Box::pin(operation(http.api.control.queues.clone(), who.clone(), arrival, input))))
    };
    route(E::METHOD, E::PATH, E::ACCESS, Arc::new(handler))
}

fn as_json<A: Serialize + 'static>(answer: BoxFuture<'static, Answer<A>>) -> Responding {
    Box::pin(async move { json(serde_json::to_vec(&answer.await?)) })
}

fn json(body: serde_json::Result<Vec<u8>>) -> Answer<Response> {
    let body = body.map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// Serves a route with a handler that makes the response itself: a stream, or an answer with a cookie.
fn serve_raw<E, P: Part, I: 'static, F>(_: E, handler: fn(Arc<P>, Principal, I, Http) -> F) -> Route
where
    E: Endpoint<Request: Shape<Input = I>>,
    F: Future<Output = Answer<Response>> + Send + 'static,
{
    let handler: Arc<Handler> = Arc::new(move |who, query, body, http| {
        let input = E::Request::decode(query, body)?.input();
        Ok(Box::pin(handler(P::of(&http.api.control), who.clone(), input, http.clone())))
    });
    route(E::METHOD, E::PATH, E::ACCESS, handler)
}

/// Not generic, so that axum's machinery is compiled once for all routes.
fn route(method: Method, path: &'static str, access: Access, handler: Arc<Handler>) -> Route {
    let serve = move |State(api), request| async move {
        respond(api, request, access, handler).await.unwrap_or_else(problem::response)
    };
    (path, on(MethodFilter::try_from(method).expect("a method of HTTP"), serve))
}

async fn respond(api: Arc<Api>, request: Request, access: Access, handler: Arc<Handler>) -> Answer<Response> {
    let (mut parts, body) = request.into_parts();
    let who: Principal = parts.extensions.remove().expect("the guard adds it");
    who.require(access)?;
    let body = axum::body::to_bytes(body, usize::MAX).await.expect("the guard has read the body into memory");
    let connection = parts.extensions.remove().expect("the server adds it");

    let http = Http { api, headers: parts.headers, connection, arrival: parts.extensions.remove() };
    let responding = handler(&who, parts.uri.query().unwrap_or_default(), &body, &http)?;
    responding.await
}

/// All routes below [`PREFIX`].
pub(crate) fn router<S>(api: Arc<Api>) -> Router<S> {
    let description = async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI);
    Router::new()
        .nest(PREFIX, routes().fold(Router::new(), |all, (path, handler)| all.route(path, handler)))
        .route(&format!("{PREFIX}/openapi.json"), get(description))
        .route(PREFIX, any(no_route))
        .route(&format!("{PREFIX}/"), any(no_route))
        .route(&format!("{PREFIX}/{{*rest}}"), any(no_route))
        .method_not_allowed_fallback(no_method)
        .layer(axum::middleware::map_response(as_data))
        .with_state(api)
}

async fn no_route(uri: Uri) -> Response {
    let detail = format!("there is no route {:?}: {PREFIX}/openapi.json describes all", uri.path());
    problem::response(Problem::not_found(detail))
}

async fn no_method(method: Method) -> Response {
    let detail = format!("this route has no {method}: see the header Allow");
    problem::response(Problem::new(StatusCode::METHOD_NOT_ALLOWED, detail))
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

    #[test]
    fn every_declared_route_has_a_handler() {
        let mut served: Vec<_> = routes().map(|(path, _)| [PREFIX, path].concat()).collect();
        served.sort_unstable();
        let mut declared = Vec::new();
        let description: serde_json::Value = serde_json::from_str(OPENAPI).expect("JSON");
        for (path, methods) in description["paths"].as_object().expect("paths") {
            declared.extend(methods.as_object().expect("methods").keys().map(|_| path.clone()));
        }
        assert_eq!(served, declared);
    }
}
