//! Reads queries and bodies. Whatever is unknown or malformed is an error that names the field.

use super::Problem;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Items on a page, by default and at most.
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// The query of a route without parameters.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Nothing {}

/// The parameters in the query.
pub(super) struct Params<T>(pub(super) T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        read_query(parts.uri.query().unwrap_or_default()).map(Self)
    }
}

/// Which page of a list is wanted.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct Paging {
    /// Most items on the page.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = 100))]
    limit: Option<usize>,
    /// `next_cursor` of the page before. Give the other parameters again.
    pub(super) cursor: Option<String>,
}

impl Paging {
    pub(super) fn limit(&self) -> usize {
        self.limit.unwrap_or(LIMIT_DEFAULT)
    }
}

/// The parameters of a list, and its page.
pub(super) struct Paged<T>(pub(super) T, pub(super) Paging);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Paged<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let pairs = parts.uri.query().unwrap_or_default().split('&');
        let (paging, rest): (Vec<_>, Vec<_>) =
            pairs.partition(|pair| matches!(pair.split('=').next(), Some("limit" | "cursor")));
        let paging: Paging = read_query(&paging.join("&"))?;
        check_limit(paging.limit)?;
        Ok(Self(read_query(&rest.join("&"))?, paging))
    }
}

/// The number of items that `limit` asks for.
pub(super) fn check_limit(limit: Option<usize>) -> Result<usize, Problem> {
    match limit.unwrap_or(LIMIT_DEFAULT) {
        limit @ 1..=LIMIT_MAX => Ok(limit),
        limit => Err(Problem::invalid("limit", format!("{limit} is out of range: allowed is 1 to {LIMIT_MAX}"))),
    }
}

/// A body in JSON, whatever `Content-Type` says. Such a request has no parameters in its query.
pub(super) struct Body<T>(pub(super) T);

impl<T: DeserializeOwned, S: Sync> FromRequest<S> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        read_query::<Nothing>(request.uri().query().unwrap_or_default()).map_err(|problem| Problem {
            detail: "this route takes its fields in a JSON body".to_owned(),
            ..problem
        })?;
        // The guard has read the body, within its limit.
        let bytes = axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap_or_default();
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let mut reader = serde_json::Deserializer::from_slice(bytes);
        let not_json = |error| Problem::new(StatusCode::BAD_REQUEST, format!("the body is not JSON: {error}"));
        let body = serde_path_to_error::deserialize(&mut reader).map_err(|error| match error.inner().is_data() {
            true => malformed(&error),
            false => not_json(error.into_inner()),
        })?;
        reader.end().map_err(not_json)?;
        Ok(Self(body))
    }
}

fn read_query<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    let reader = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
    serde_path_to_error::deserialize(reader).map_err(|error| malformed(&error))
}

fn malformed(error: &serde_path_to_error::Error<impl std::fmt::Display>) -> Problem {
    let (path, detail) = (error.path().to_string(), error.inner().to_string());
    // For these, serde's path ends at the enclosing object.
    let named =
        ["missing field `", "duplicate field `"].iter().find_map(|start| detail.strip_prefix(start)?.split('`').next());
    let problem = Problem::new(StatusCode::BAD_REQUEST, &detail);
    match (path.as_str(), named) {
        (".", None) => problem,
        (".", Some(field)) => problem.at(field),
        (path, Some(field)) => problem.at(field).within(path),
        (path, None) => problem.at(path),
    }
}

/// A boolean in a query. Python writes `True`.
pub(super) fn flag<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<bool>, D::Error> {
    let parse = |text: String| text.to_ascii_lowercase().parse().map_err(serde::de::Error::custom);
    Option::<String>::deserialize(deserializer)?.map(parse).transpose()
}
