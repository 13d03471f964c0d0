//! The operator's queries. Each placeholder becomes a bound parameter, so a value is never a part of the SQL.

use crate::auth::{LoadError, certificate};
use bifro_connect::sql::{Comparison, Pool, QueryError, Table};
use bifro_core::plugin::AuthRequest;
use std::collections::BTreeMap;

pub(super) const USERNAME: &str = "username";
pub(super) const TENANT: &str = "tenant";
const CLIENT_ID: &str = "clientid";
const ADDRESS: &str = "peerhost";

/// The values of placeholders, by name. A missing one is NULL.
pub(super) type Values = BTreeMap<String, String>;

pub(super) struct Query {
    key: &'static str,
    sql: String,
    /// The placeholder of each parameter.
    pub(super) names: Vec<&'static str>,
}

/// The placeholders that can name a user, in the order of preference.
fn identifying() -> impl Iterator<Item = &'static str> {
    [USERNAME, CLIENT_ID].into_iter().chain(certificate::FIELDS.iter().copied())
}

pub(super) fn value(request: &AuthRequest, name: &str) -> Option<String> {
    match name {
        USERNAME => request.username.as_deref().map(str::to_owned),
        CLIENT_ID => Some(request.client_id.to_string()),
        TENANT => request.tenant.as_deref().map(str::to_owned),
        ADDRESS => request.peer.map(|peer| peer.ip().to_canonical().to_string()),
        field => certificate::field(request, field),
    }
}

/// A placeholder of EMQX 4 or mosquitto that a column is compared with, and our name for it. Elsewhere it may be meant
/// for a topic.
fn foreign_placeholder(text: &str) -> Option<(&'static str, &'static str)> {
    let known = [
        ("%u", USERNAME),
        ("%c", CLIENT_ID),
        ("%a", ADDRESS),
        ("%C", "cert_common_name"),
        ("%d", "cert_dn"),
        ("%s", USERNAME),
    ];
    let text = text.replace('"', "'");
    known.into_iter().find(|(old, _)| {
        text.match_indices(&format!("'{old}'")).any(|(at, _)| {
            let before = text[..at].to_lowercase();
            before.trim_end().ends_with('=') || before.contains("where")
        })
    })
}

impl Query {
    /// The placeholder `exact` is compared byte by byte.
    pub(super) fn parse(
        key: &'static str,
        mut text: &str,
        pool: &Pool,
        exact: Option<&str>,
    ) -> Result<Self, LoadError> {
        if let Some((old, name)) = foreign_placeholder(text) {
            let problem = format!(
                "'{old}' is no placeholder here, so rows that deny could be missed: write ${{{name}}}. If you mean \
                 this text, write concat('%', '{}')",
                &old[1..]
            );
            return Err(LoadError::setting(format!("auth.database.{key}"), problem));
        }
        let (mut sql, mut names) = (String::new(), Vec::new());
        let known = Vec::from_iter(identifying().chain([TENANT, ADDRESS]));
        while let Some((before, rest)) = text.split_once("${") {
            let (name, after) = rest.split_once('}').unwrap_or((rest, ""));
            names.push(*known.iter().find(|known| **known == name).ok_or_else(|| {
                let problem = format!("there is no placeholder ${{{name}}}; use {}", known.join(", "));
                LoadError::setting(format!("auth.database.{key}"), problem)
            })?);
            // Many queries have quotes around a placeholder.
            let unquoted = |quote| before.strip_suffix(quote).zip(after.strip_prefix(quote));
            let (before, after) = unquoted('\'').or_else(|| unquoted('"')).unwrap_or((before, after));
            let parameter = if exact == Some(name) { Pool::exact_parameter } else { Pool::parameter };
            sql = sql + before + &parameter(pool, names.len());
            text = after;
        }
        Ok(Self { key, sql: sql + text, names })
    }

    /// The placeholder by which it finds a user. A user name that the query does not check proves nothing.
    pub(super) fn identifier(&self) -> Option<&'static str> {
        identifying().find(|name| self.names.contains(name))
    }

    /// How the server has compared the [identifier](Self::identifier) to get `table`.
    pub(super) fn comparison(&self, table: &Table) -> Option<Comparison> {
        let identifier = self.identifier()?;
        table.comparisons.get(self.names.iter().position(|name| *name == identifier)?).cloned()
    }

    /// Runs the query, and gives its result to `read`. Errors name the query.
    pub(super) async fn run<T>(
        &self,
        pool: &Pool,
        values: &Values,
        rows_max: usize,
        read: impl FnOnce(&Table) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        let values = Vec::from_iter(self.names.iter().map(|name| values.get(*name).map(String::as_str)));
        pool.query(&self.sql, &values, rows_max).await.and_then(|table| read(&table)).map_err(|mut error| {
            let (QueryError::Unfit(text) | QueryError::Value(text) | QueryError::Failed(text)) = &mut error;
            *text = format!("{}: {text}", self.key);
            error
        })
    }
}
