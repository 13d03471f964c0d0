//! The three shapes of a request. Anything unknown or malformed is an error that names the field.

use crate::Problem;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::de::SliceRead;
use serde_urlencoded::de::Error as QueryError;

/// Items on a page, by default.
const LIMIT_DEFAULT: usize = 100;
/// Items on a page at most.
pub const LIMIT_MAX: usize = 1_000;

/// A request as HTTP carries it.
#[derive(Debug, Default)]
pub struct Encoded {
    /// Without the question mark.
    pub query: String,
    pub body: String,
}

/// What a route takes.
pub trait Request: Sized {
    fn encode(&self) -> Encoded;

    /// # Errors
    /// Status 400, with the field at fault.
    fn decode(query: &str, body: &[u8]) -> Result<Self, Problem>;
}

/// The query of a route without parameters.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// Parameters in the query.
#[derive(Debug)]
pub struct Query<T>(pub T);

impl<T: Serialize + DeserializeOwned> Request for Query<T> {
    fn encode(&self) -> Encoded {
        Encoded { query: write_query(&self.0), ..Encoded::default() }
    }

    fn decode(query: &str, _: &[u8]) -> Result<Self, Problem> {
        read_query(query).map(Self)
    }
}

/// Which page of a list is wanted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct Paging {
    /// The maximum number of items on the page.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = 100))]
    pub limit: Option<usize>,
    /// `next_cursor` of the previous page. Repeat the other parameters.
    pub cursor: Option<String>,
}

impl Paging {
    pub fn limit(&self) -> usize {
        self.limit.unwrap_or(LIMIT_DEFAULT)
    }
}

/// The parameters of a list, and its page.
#[derive(Debug)]
pub struct Paged<T>(pub T, pub Paging);

impl<T: Serialize + DeserializeOwned> Request for Paged<T> {
    fn encode(&self) -> Encoded {
        let query = [write_query(&self.0), write_query(&self.1)].join("&");
        Encoded { query: query.trim_matches('&').to_owned(), ..Encoded::default() }
    }

    fn decode(query: &str, _: &[u8]) -> Result<Self, Problem> {
        let (paging, rest): (Vec<_>, Vec<_>) =
            query.split('&').partition(|pair| matches!(pair.split('=').next(), Some("limit" | "cursor")));
        let paging: Paging = read_query(&paging.join("&"))?;
        check_limit(paging.limit)?;
        Ok(Self(read_query(&rest.join("&"))?, paging))
    }
}

/// The number of items that `limit` asks for.
///
/// # Errors
/// It is out of range.
pub fn check_limit(limit: Option<usize>) -> Result<usize, Problem> {
    match limit.unwrap_or(LIMIT_DEFAULT) {
        limit @ 1..=LIMIT_MAX => Ok(limit),
        limit => Err(Problem::invalid("limit", format!("{limit} is out of range: allowed is 1 to {LIMIT_MAX}"))),
    }
}

/// A body in JSON, whatever `Content-Type` says. Such a request has no parameters in its query.
#[derive(Debug)]
pub struct Body<T>(pub T);

impl<T: Serialize + DeserializeOwned> Request for Body<T> {
    fn encode(&self) -> Encoded {
        Encoded { body: serde_json::to_string(&self.0).expect("requests are JSON"), ..Encoded::default() }
    }

    fn decode(query: &str, body: &[u8]) -> Result<Self, Problem> {
        let mut reader = body_reader(query, body)?;
        let body = serde_path_to_error::deserialize(&mut reader).map_err(malformed_body)?;
        reader.end().map_err(not_json)?;
        Ok(Self(body))
    }
}

fn body_reader<'a>(query: &str, body: &'a [u8]) -> Result<serde_json::Deserializer<SliceRead<'a>>, Problem> {
    let misplaced = |problem| Problem { detail: "this route takes its fields in a JSON body".to_owned(), ..problem };
    read_query::<Nothing>(query).map_err(misplaced)?;
    Ok(serde_json::Deserializer::from_slice(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)))
}

fn not_json(error: serde_json::Error) -> Problem {
    Problem::malformed(format!("the body is not JSON: {error}"))
}

fn malformed_body(error: serde_path_to_error::Error<serde_json::Error>) -> Problem {
    match error.inner().is_data() {
        true => malformed(&error.path().to_string(), &error.inner().to_string()),
        false => not_json(error.into_inner()),
    }
}

fn write_query(parameters: &impl Serialize) -> String {
    serde_urlencoded::to_string(parameters).expect("parameters are strings, numbers and flags")
}

fn read_query<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    let error_of = |pair: &str| serde_urlencoded::from_str::<T>(pair).err();
    serde_urlencoded::from_str(query).map_err(|error| malformed_query(query, &error, error_of))
}

/// Parameters are read one by one. So the first that has the same error by itself is at fault. A reader that tracks
/// the path would be compiled again for each type of query.
fn malformed_query(query: &str, error: &QueryError, error_of: fn(&str) -> Option<QueryError>) -> Problem {
    let detail = error.to_string();
    if named_field(&detail).is_some() {
        return malformed(".", &detail);
    }
    let is_at_fault = |pair: &&str| error_of(pair).as_ref() == Some(error);
    let pair = query.split('&').find(is_at_fault).and_then(|pair| form_urlencoded::parse(pair.as_bytes()).next());
    malformed(pair.as_ref().map_or(".", |(name, _)| name), &detail)
}

/// The field that is missing or repeated. For these errors, serde's path ends at the enclosing object.
fn named_field(detail: &str) -> Option<&str> {
    ["missing field `", "duplicate field `"].iter().find_map(|start| detail.strip_prefix(start)?.split('`').next())
}

/// The path of the whole request is a dot.
fn malformed(path: &str, detail: &str) -> Problem {
    // The value may be a password.
    let is_secret = path.contains("password") || path.starts_with("users");
    let expected = detail.rfind(", expected ").filter(|_| is_secret).map(|at| &detail[at + ", ".len()..]);
    let problem = Problem::malformed(expected.unwrap_or(detail));
    match (path, named_field(detail)) {
        (".", None) => problem,
        (".", Some(field)) => problem.at(field),
        (path, Some(field)) => problem.at(field).within(path),
        (path, None) => problem.at(path),
    }
}

/// A boolean in a query. Python writes `True`.
pub(crate) fn flag<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<bool>, D::Error> {
    let parse = |text: String| text.to_ascii_lowercase().parse().map_err(serde::de::Error::custom);
    Option::<String>::deserialize(deserializer)?.map(parse).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queues::QueueLog;

    #[test]
    fn a_wrong_query_names_the_parameter_at_fault() {
        for (query, field, detail) in [
            ("name=q&dead=maybe&other=1", "dead", "provided string was not"),
            ("name=q&&d%65ad=", "dead", "provided string was not"),
            ("other=1&dead=maybe", "other", "unknown field `other`"),
            ("name=q&name=r", "name", "duplicate field `name`"),
            ("dead=true", "name", "missing field `name`"),
            ("", "name", "missing field `name`"),
        ] {
            let problem = Query::<QueueLog>::decode(query, b"").expect_err(query);
            assert_eq!(problem.field.as_deref(), Some(field), "{query}");
            assert!(problem.detail.starts_with(detail), "{query}: {}", problem.detail);
        }
    }
}
