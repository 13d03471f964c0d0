//! Queries on MySQL and MariaDB.

use super::{Comparison, Queried, QueryError, Table, unfit};
use crate::{ConfigError, credentials};
use bifro_api_types::connectors::ConnectorConfig;
use mysql_async::consts::ColumnType;
use mysql_async::prelude::Queryable;
use mysql_async::{ClientIdentity, Column, Conn, Error, Opts, OptsBuilder, SslOpts, Value};
use std::path::PathBuf;
use std::time::Duration;

/// The errors for a parameter with a character that the column's character set lacks.
const CHARACTER_ERRORS: [u16; 2] = [1267, 3988];

/// The library forgives a wrong host name only if the text of the error has this word. Since rustls has reworded that
/// error, only the expected name can bring the word into it. The chain is verified before the name.
const ANY_HOST: &str = "NotValidForName";

pub(super) struct Server {
    options: Opts,
    /// The certificates that MySQL makes for itself name no host.
    verifies_host: bool,
    config: ConnectorConfig,
}

pub(super) struct Connection(Conn);

impl Server {
    pub(super) fn parse(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        // The library's error could quote a part of the password.
        let form = "write it as mysql://USER:PASSWORD@HOST:PORT/DATABASE, with special characters encoded, such as \
                    %40 for @. For TLS, set ca_file or add ?require_ssl=true";
        // With one of these signs in the password, the library would take a part of it for the host.
        let is_cut = config.url.splitn(4, ['/', '?', '#']).nth(3).is_some_and(|rest| rest.contains('@'));
        let url =
            config.url.strip_prefix("mariadb:").map_or_else(|| config.url.clone(), |rest| format!("mysql:{rest}"));
        let options = Opts::from_url(&url).ok().filter(|_| !is_cut).ok_or_else(|| ConfigError::new("url", form))?;
        let verifies_host = !url.split(['?', '&']).any(|pair| pair == "verify_identity=false");
        Ok(Self { options, verifies_host, config: config.clone() })
    }

    /// A CA or a client certificate rules out plain text.
    fn tls(&self) -> Option<SslOpts> {
        let path = |file: &String| PathBuf::from(file).into();
        let mut tls = match &self.config.ca_file {
            Some(file) => Some(SslOpts::default().with_root_certs(vec![path(file)]).with_disable_built_in_roots(true)),
            None => self.options.ssl_opts().cloned(),
        };
        if let (Some(certificate), Some(key)) = (&self.config.cert_file, &self.config.key_file) {
            tls = Some(
                tls.unwrap_or_default().with_client_identity(Some(ClientIdentity::new(path(certificate), path(key)))),
            );
        }
        let any_host = |tls: SslOpts| {
            tls.with_danger_skip_domain_validation(true).with_danger_tls_hostname_override(Some(ANY_HOST))
        };
        if self.verifies_host { tls } else { tls.map(any_host) }
    }

    pub(super) fn unverified_host(&self) -> Option<String> {
        // Without its name, a certificate of the public CAs proves nothing.
        let is_identified = self.verifies_host || self.config.ca_file.is_some();
        let is_verified = is_identified && self.tls().is_some_and(|tls| !tls.accept_invalid_certs());
        (!is_verified && self.options.socket().is_none()).then(|| self.options.ip_or_hostname().to_owned())
    }

    pub(super) async fn connect(&self, timeout: Duration) -> Result<Connection, QueryError> {
        let password = credentials::password(&self.config).map_err(|fault| QueryError::Failed(fault.to_string()))?;
        // Only MariaDB runs the first comment, and only MySQL the second.
        let settings = format!(
            "SET NAMES utf8mb4 /*M! , max_statement_time = {} */ /*!50708 , max_execution_time = {} */",
            timeout.as_secs(),
            timeout.as_millis()
        );
        let options = OptsBuilder::from_opts(self.options.clone())
            .pass(password.as_deref().or(self.options.pass()))
            .ssl_opts(self.tls())
            .prefer_socket(false)
            .init(vec![settings]);
        Conn::new(options).await.map(Connection).map_err(|error| {
            let advice = match text(&error).contains("not valid for name") {
                true => "to check only its CA, add ?verify_identity=false to url",
                false => "check the server, url, the password and the certificates",
            };
            QueryError::Failed(format!("{}: {advice}", text(&error)))
        })
    }
}

impl Connection {
    pub(super) async fn query(&mut self, sql: &str, values: &[Option<&str>], rows_max: usize) -> Queried {
        // The library keeps prepared statements.
        let statement = self.0.prep(sql).await?;
        QueryError::check_parameters(statement.num_params().into(), values.len())?;
        let mut result = self.0.exec_iter(statement, values.to_vec()).await?;
        let (columns, mut rows) = (result.columns().unwrap_or_default(), Vec::new());
        while rows.len() < rows_max
            && let Some(row) = result.next().await?
        {
            rows.push(row.unwrap_raw().into_iter().zip(&*columns).map(cell).collect());
        }
        result.drop_result().await?;
        let columns = columns.iter().map(|column| column.name_str().to_lowercase()).collect();
        let comparisons = vec![Comparison::Collated; values.len()];
        Ok(Table { columns, rows: rows.into_iter().collect::<Result<_, _>>()?, comparisons })
    }
}

fn cell((value, column): (Option<Value>, &Column)) -> Result<Option<String>, QueryError> {
    let text = match value {
        None | Some(Value::NULL) => return Ok(None),
        Some(Value::Bytes(bytes)) => match bytes[..] {
            [bits] if column.column_type() == ColumnType::MYSQL_TYPE_BIT => Some(bits.to_string()),
            _ => String::from_utf8(bytes).ok(),
        },
        Some(Value::Int(number)) => Some(number.to_string()),
        Some(Value::UInt(number)) => Some(number.to_string()),
        Some(_) => None,
    };
    text.map(Some).ok_or_else(|| QueryError::not_text(&column.name_str()))
}

fn text(error: &Error) -> String {
    match error {
        Error::Server(answer) => format!("MySQL: {} (error {})", answer.message, answer.code),
        Error::Io(cause) => format!("MySQL: {cause}"),
        other => format!("MySQL: {other}"),
    }
}

impl From<Error> for QueryError {
    fn from(error: Error) -> Self {
        match &error {
            Error::Server(answer) if CHARACTER_ERRORS.contains(&answer.code) => Self::Unfit(unfit(&answer.state)),
            Error::Server(answer) if answer.state.starts_with("22") => Self::Value(unfit(&answer.state)),
            _ => Self::Failed(text(&error)),
        }
    }
}
