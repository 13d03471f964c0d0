//! Turns a [`Problem`] into an HTTP response.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bifro_api_types::Problem;

pub(crate) fn response(problem: Problem) -> Response {
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response =
        (status, [(header::CONTENT_TYPE, "application/problem+json")], axum::Json(&problem)).into_response();
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, header::HeaderValue::from_static("Bearer"));
    }
    // For the audit log.
    response.extensions_mut().insert(problem);
    response
}
