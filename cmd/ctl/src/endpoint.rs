//! Requests to the admin endpoint of a node.
//!
//! Address and key come from the command line, else the environment, else `~/.config/bifroctl.toml`.

use super::error::CtlError;
use super::server::Server;
use bifro_access::auth::http_client::{CallError, Caller, cause, is_tls_failure};
use bifro_api_types::cluster::Done;
use bifro_api_types::request::{Encoded, Request};
use bifro_api_types::{Endpoint as Route, PREFIX, Problem};
use bifro_core::timing::api::CTL_TIMEOUT;
use clap::Args;
use reqwest::{Method, Response, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::path::PathBuf;
use std::time::Duration;

/// The endpoint if none is named.
const DEFAULT_URL: &str = "127.0.0.1:9091";
/// Bytes of an answer at most: a page of a backup with the largest message.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The option that names the endpoint.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Admin {
    /// Admin endpoint of any node: host and port, or a URL. Default: BIFROCTL_URL, `url` in ~/.config/bifroctl.toml,
    /// or 127.0.0.1:9091. The key comes from BIFROCTL_KEY, or `key` in that file.
    #[arg(long, visible_alias = "admin", global = true)]
    pub(crate) url: Option<String>,
    /// Replaces the key from the environment or the file.
    #[arg(skip)]
    pub(crate) key: Option<String>,
}

// The options of a command that only shows something. A doc comment would replace the command's own.
#[derive(Debug, Args)]
pub(crate) struct View {
    #[command(flatten)]
    pub(crate) admin: Admin,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `bifroctl.toml`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    url: Option<String>,
    key: Option<String>,
    /// The CAs to trust for an `https` URL.
    ca_file: Option<PathBuf>,
    /// The client certificate and its key, if the endpoint asks for one.
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
}

impl Settings {
    fn load() -> Result<Self, CtlError> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
        let directory = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")? + "/.config"));
        let path = directory.map(|directory| PathBuf::from(directory).join("bifroctl.toml"));
        let mut settings = Self::default();
        if let Some(path) = path.filter(|path| path.exists()) {
            let text = bifro_transport::files::read_text(&path, 64 << 10);
            let text = text.map_err(|fault| CtlError::Usage(format!("{}: {}", fault.path, fault.problem)))?;
            // The parser's own message would quote the line, which may hold the key.
            settings = toml::from_str(&text).map_err(|error| {
                let line = error.span().map_or(1, |span| text[..span.start].split('\n').count());
                let advice = "write `url = \"…\"` and `key = \"…\"`";
                CtlError::Usage(format!("{}:{line}: {}; {advice}", path.display(), error.message()))
            })?;
        }
        Ok(Self {
            url: variable("BIFROCTL_URL").or(settings.url),
            key: variable("BIFROCTL_KEY").or(settings.key),
            ca_file: variable("BIFROCTL_CA_FILE").map(PathBuf::from).or(settings.ca_file),
            cert_file: variable("BIFROCTL_CERT_FILE").map(PathBuf::from).or(settings.cert_file),
            key_file: variable("BIFROCTL_KEY_FILE").map(PathBuf::from).or(settings.key_file),
        })
    }
}

/// The path of a route, with a query.
pub(crate) fn target(path: &str, query: &str) -> String {
    format!("{PREFIX}{path}?{query}").trim_end_matches('?').to_owned()
}

/// An admin endpoint.
pub(crate) struct Endpoint {
    /// For messages.
    server: String,
    /// The URL without a slash at its end.
    base: String,
    /// A node that is called directly accepts only some host names, and a proxy needs the right one.
    is_direct: bool,
    key: Option<String>,
    caller: Caller,
    runtime: tokio::runtime::Runtime,
    timeout: std::cell::Cell<Duration>,
}

impl Admin {
    pub(crate) const fn at(url: String) -> Self {
        Self { url: Some(url), key: None }
    }

    pub(crate) fn open(&self) -> Result<Endpoint, CtlError> {
        let settings = Settings::load()?;
        let url = self.url.as_deref().or(settings.url.as_deref()).unwrap_or(DEFAULT_URL).trim().trim_end_matches('/');
        let wrong = |problem: String| CtlError::Usage(format!("--url {url}: {problem}"));
        let is_direct = !url.starts_with("https://") && !url.trim_start_matches("http://").contains('/');
        let server = if is_direct { Server::parse_admin(url).map_err(wrong)?.to_string() } else { url.to_owned() };
        let base = if is_direct { format!("http://{server}") } else { server.clone() };
        Url::parse(&base).map_err(|error| wrong(error.to_string()))?;
        let key = self.key.clone().or(settings.key).map(|key| key.trim().to_owned());
        if key.as_ref().is_some_and(|key| !key.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(CtlError::Usage("the API key has a space or another odd character: copy it again".to_owned()));
        }
        // Each wait has its own limit, and a stream as a whole has none.
        let (ca_file, timeout) = (settings.ca_file.as_deref(), Duration::from_secs(u32::MAX.into()));
        let caller = match (&settings.cert_file, &settings.key_file) {
            (Some(cert_file), Some(key_file)) => Caller::with_certificate(ca_file, cert_file, key_file, timeout)?,
            (None, None) => Caller::new(None, "ca_file", ca_file, timeout)?,
            _ => return Err(CtlError::Usage("a client certificate needs both cert_file and key_file".to_owned())),
        };
        Ok(Endpoint { server, is_direct, ..Endpoint::new(base, key, caller)? })
    }

    /// Asks a probe, such as `/readyz`, and returns its answer.
    pub(crate) fn probe(&self, path: &str) -> Result<String, CtlError> {
        self.open()?.fetch(Method::GET, path, "")
    }

    /// Calls a route that carries out a command, and returns the outcome as a line of text.
    pub(crate) fn command<E: Route<Answer = Done>>(&self, route: E, request: &E::Request) -> Result<String, CtlError> {
        Ok(self.open()?.call(route, request)?.detail + "\n")
    }
}

impl Endpoint {
    /// `base` is a URL without a slash at its end.
    pub(crate) fn new(base: String, key: Option<String>, caller: Caller) -> Result<Self, CtlError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| CtlError::Connect { server: base.clone(), source })?;
        Ok(Self { server: base.clone(), base, is_direct: false, key, caller, runtime, timeout: CTL_TIMEOUT.into() })
    }

    /// As `--url` takes it.
    pub(crate) fn server(&self) -> &str {
        &self.server
    }

    pub(crate) fn fault(&self, problem: String) -> CtlError {
        CtlError::Admin { server: self.server.clone(), problem }
    }

    /// For a route that is silent for this long by design.
    pub(crate) fn wait_longer(&self, by: Duration) {
        self.timeout.set(CTL_TIMEOUT + by);
    }

    fn wait<T>(&self, step: impl Future<Output = Result<T, CallError>>) -> Result<T, CtlError> {
        let timeout = self.timeout.get();
        let outcome = self.runtime.block_on(async { tokio::time::timeout(timeout, step).await });
        outcome.map_err(|_| self.fault(format!("does not answer within {timeout:?}")))?.map_err(|error| match error {
            CallError::Transport(error) if is_tls_failure(&error) => {
                CtlError::Tls { server: self.server.clone(), problem: cause(&error) }
            }
            CallError::Transport(error) if error.is_connect() => {
                CtlError::Connect { server: self.server.clone(), source: std::io::Error::other(cause(&error)) }
            }
            error if self.is_direct => {
                self.fault(format!("does not speak HTTP, or has hung up ({error}); for TLS, write https://"))
            }
            error => self.fault(format!("does not speak HTTP, or has hung up ({error})")),
        })
    }

    /// Sends a request, and returns the head of a successful answer. `last_id` resumes a stream.
    pub(crate) fn begin(
        &self,
        method: Method,
        path: &str,
        body: &str,
        last_id: Option<&str>,
    ) -> Result<Response, CtlError> {
        let request = |client: &reqwest::Client| {
            let mut request = client.request(method.clone(), format!("{}{path}", self.base)).body(body.to_owned());
            if self.is_direct {
                request = request.header("host", "localhost");
            }
            if let Some(key) = &self.key {
                request = request.header("authorization", format!("Bearer {key}"));
            }
            if let Some(id) = last_id { request.header("last-event-id", id) } else { request }
        };
        let response = if method == Method::POST {
            self.wait(self.caller.send_once(request)).map_err(|error| match error {
                CtlError::Admin { problem, .. } => self.fault(format!("{problem}. The request may have taken effect")),
                other => other,
            })?
        } else {
            self.wait(self.caller.send(request))?
        };
        if response.status().is_success() { Ok(response) } else { Err(self.refusal(path, response)?) }
    }

    fn refusal(&self, path: &str, response: Response) -> Result<CtlError, CtlError> {
        let (status, text) = (response.status().as_u16(), self.body(response)?);
        Ok(match serde_json::from_str(&text) {
            Ok(Problem { detail, field, .. }) => {
                CtlError::Problem { status, detail: field.map_or_default(|field| field + ": ") + &detail }
            }
            // Probes explain in plain text.
            _ if matches!(status, 400 | 404 | 409 | 503) && !text.is_empty() && !text.starts_with('<') => {
                (if status == 404 { CtlError::NotFound } else { CtlError::Usage })(text.trim().to_owned())
            }
            _ if status == 413 => CtlError::Problem {
                status,
                detail: format!(
                    "a proxy at {} refuses the request as too large: raise its limit (nginx: client_max_body_size)",
                    self.server
                ),
            },
            _ if status != 404 && status >= 401 => {
                CtlError::Problem { status, detail: format!("{} answers with status {status}", self.server) }
            }
            _ => self.fault(format!(
                "answers {} with status {status}: it may be admin.monitoring_bind, or an older version",
                path.split('?').next().unwrap_or(path)
            )),
        })
    }

    /// The next bytes of an answer; none at its end.
    pub(crate) fn chunk(&self, response: &mut Response) -> Result<Option<impl AsRef<[u8]> + use<>>, CtlError> {
        self.wait(async { Ok(response.chunk().await?) })
    }

    fn body(&self, mut response: Response) -> Result<String, CtlError> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk(&mut response)? {
            body.extend_from_slice(chunk.as_ref());
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(self.fault(CallError::TooLarge(RESPONSE_BYTES_MAX).to_string()));
            }
        }
        String::from_utf8(body).map_err(|_| self.fault("its answer is not text".to_owned()))
    }

    /// Calls a route of the API, and returns its answer as text.
    pub(crate) fn send<E: Route>(&self, _: E, request: &E::Request) -> Result<String, CtlError> {
        self.send_encoded(E::METHOD, E::PATH, request.encode())
    }

    fn send_encoded(&self, method: Method, path: &str, Encoded { query, body }: Encoded) -> Result<String, CtlError> {
        self.fetch(method, &target(path, &query), &body)
    }

    /// Calls a route of the API, and parses its answer.
    pub(crate) fn call<E: Route>(&self, route: E, request: &E::Request) -> Result<E::Answer, CtlError> {
        self.parse(&self.send(route, request)?)
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, answer: &str) -> Result<T, CtlError> {
        serde_json::from_str(answer).map_err(|error| self.not_understood(&error))
    }

    fn not_understood(&self, error: &serde_json::Error) -> CtlError {
        self.fault(format!("its answer is not understood ({error})"))
    }

    /// Sends a request, and returns the whole answer.
    pub(crate) fn fetch(&self, method: Method, path: &str, body: &str) -> Result<String, CtlError> {
        self.body(self.begin(method, path, body, None)?)
    }
}
