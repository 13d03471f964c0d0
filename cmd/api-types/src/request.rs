//! The three shapes of a request. Anything unknown or malformed is an error that names the field.

use crate::Problem;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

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
        let misplaced =
            |problem| Problem { detail: "this route takes its fields in a JSON body".to_owned(), ..problem };
        read_query::<Nothing>(query).map_err(misplaced)?;
        let mut reader = serde_json::Deserializer::from_slice(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body));
        let not_json = |error| Problem::malformed(format!("the body is not JSON: {error}"));
        let body = serde_path_to_error::deserialize(&mut reader).map_err(|error| match error.inner().is_data() {
            true => malformed(&error),
            false => not_json(error.into_inner()),
        })?;
        reader.end().map_err(not_json)?;
        Ok(Self(body))
    }
}

fn write_query(parameters: &impl Serialize) -> String {
    serde_urlencoded::to_string(parameters).expect("parameters are strings, numbers and flags")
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
    // The value may be a password.
    let is_secret = path.contains("password") || path.starts_with("users");
    let expected = detail.rfind(", expected ").filter(|_| is_secret).map(|at| &detail[at + ", ".len()..]);
    let problem = Problem::malformed(expected.unwrap_or(&detail));
    match (path.as_str(), named) {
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
