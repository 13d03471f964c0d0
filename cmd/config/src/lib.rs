//! Loading the configuration: read, merge, check, and compare with the one in force.
//!
//! Order of the checks: TOML syntax; range of every number ([`bounds`]); names and types of keys (serde); relations
//! between keys ([`rules`]). Every mistake names file, line and key. Nothing is applied unless everything is in order,
//! so a bad file at reload changes nothing.

mod bounds;
mod chains;
mod document;
mod effects;
mod environment;
mod error;
mod keys;
pub mod memory;
mod origins;
mod overrides;
mod print;
pub mod queues;
mod reload;
mod removed;
mod roles;
mod rules;
pub mod secrets;
mod tenants;
#[cfg(test)]
mod tests;

pub use bifro_events::logging::Lines;
pub use bounds::bound;
pub use effects::{Conflict, tenant_conflicts};
pub use environment::Environment;
pub use error::{ConfigError, ConfigErrors};
pub use queues::QueuesConfig;
pub use reload::{Reload, diff};
pub use rules::PLACE_BYTES_MAX;

use bifro_access::acl::AclConfig;
use bifro_access::auth::{AuthConfig, ListenerChains, LoadError};
use bifro_core::config::{AdminConfig, AuthMethod, NodeConfig, StoreDurability, TlsConfig};
use bifro_transport::files::{FileFault, read_text, resolve};
use document::Document;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The commented reference: every key with its unit, default and bound. Also the configuration of a node without a
/// file.
pub const REFERENCE: &str = include_str!("../../node.toml");

/// Open connections on `admin.bind` at most. Requests and streams of the API can take only a part of them.
pub const ADMIN_CONNECTIONS_MAX: usize = 512;
/// Open connections on `admin.monitoring_bind` at most.
pub const MONITORING_CONNECTIONS_MAX: usize = 64;

/// Largest file: room for 100,000 tenants.
const FILE_BYTES_MAX: usize = 64 << 20;

/// Where a configuration came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// No file was named.
    Defaults,
    /// The file.
    File(PathBuf),
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Defaults => f.write_str("built-in defaults"),
            Self::File(path) => write!(f, "{}", path.display()),
        }
    }
}

/// A configuration that has passed every check.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The values; relative paths are resolved against the file's directory, here as in `auth` and `acl`.
    pub config: NodeConfig,
    /// `[auth]`: the providers that listeners name.
    pub auth: AuthConfig,
    /// `[acl]`: access rules.
    pub acl: AclConfig,
    /// `[[queue]]` and `[[connector]]`.
    pub queues: QueuesConfig,
    /// Where they came from; [`Loaded::load_again`] reads from there.
    pub source: Source,
    /// The variables that override the file at every load.
    pub environment: Environment,
    /// The value of `--cores`; it overrides file and environment at every load.
    pub cores_flag: Option<u16>,
    /// Whether `--volatile` was given; it wins likewise.
    pub volatile_flag: bool,
    /// Whether `store.ranges` is set explicitly. The key only has an effect on a new cluster.
    pub names_ranges: bool,
    /// Where each key was set.
    pub lines: Lines,
}

/// Every table a file may have.
const TABLES: [&str; 14] = [
    "node",
    "store",
    "cluster",
    "roles",
    "listener",
    "auth",
    "acl",
    "admin",
    "limits",
    "log",
    "tenant_defaults",
    "tenant",
    "queue",
    "connector",
];

impl Loaded {
    /// Reads the configuration from `source` alone, without environment variables.
    ///
    /// # Errors
    /// The file cannot be read, or anything in it is wrong.
    pub fn load(source: Source) -> Result<Self, ConfigErrors> {
        Self::load_with(source, &Environment::default())
    }

    /// Reads the configuration from `source`, and applies `environment` over it.
    ///
    /// # Errors
    /// The file cannot be read, or anything in it or in a variable is wrong.
    pub fn load_with(source: Source, environment: &Environment) -> Result<Self, ConfigErrors> {
        Self::load_leniently(source, environment).and_then(Self::unless_broken)
    }

    /// As [`Self::load_with`]. But if the values can be read, it returns them together with the rules that they break.
    ///
    /// # Errors
    /// The values cannot be read.
    pub fn load_leniently(source: Source, environment: &Environment) -> Result<(Self, Vec<ConfigError>), ConfigErrors> {
        let Source::File(path) = source else {
            return Self::parse_leniently("", source, environment);
        };
        let path = resolve(Path::new(""), &path);
        let text = read_text(&path, FILE_BYTES_MAX).map_err(|FileFault { path, line, problem }| ConfigError {
            file: path,
            line,
            key: String::new(),
            problem,
        })?;
        Self::parse_leniently(&text, Source::File(path), environment)
    }

    /// Reads the configuration once more from where this one came, with the same flags.
    ///
    /// # Errors
    /// The file cannot be read any more, or anything in it is wrong.
    pub fn load_again(&self) -> Result<Self, ConfigErrors> {
        let mut loaded = Self::load_with(self.source.clone(), &self.environment)?;
        if self.volatile_flag {
            loaded = loaded.volatile();
        }
        match self.cores_flag {
            Some(cores) => loaded.with_cores(cores),
            None => Ok(loaded),
        }
    }

    /// Checks `text` as the configuration that `source` holds.
    ///
    /// # Errors
    /// Anything in it is wrong.
    pub fn parse(text: &str, source: Source) -> Result<Self, ConfigErrors> {
        Self::parse_leniently(text, source, &Environment::default()).and_then(Self::unless_broken)
    }

    fn unless_broken((loaded, broken): (Self, Vec<ConfigError>)) -> Result<Self, ConfigErrors> {
        if broken.is_empty() { Ok(loaded) } else { Err(ConfigErrors(broken)) }
    }

    fn parse_leniently(
        text: &str,
        source: Source,
        environment: &Environment,
    ) -> Result<(Self, Vec<ConfigError>), ConfigErrors> {
        let mut document = Document::parse(&source.to_string(), text, environment.overrides()?)?;
        let mut wrong = document.unknown_tables(&TABLES);
        wrong.extend(bounds::check(&document));
        if !wrong.is_empty() {
            return Err(ConfigErrors(wrong));
        }
        let mut broken = removed::take(&mut document);
        let (tenant_defaults, tenant) = tenants::take(&mut document)?;
        let auth: AuthConfig = document.take("auth")?;
        let acl = document.take("acl")?;
        let queues = QueuesConfig::take(&mut document)?;
        let mut config = NodeConfig { tenant_defaults, tenant, ..document.read_rest()? };
        admit_local_clients(&mut config);
        let roles = roles::apply(&document, &mut config);
        broken.extend(rules::check(&document, &config, &auth));
        broken.extend(roles);
        broken.extend(auth.check().err().map(|error| auth_error(&document, error)));
        let oidc = config.admin.oidc.as_ref().and_then(|oidc| bifro_access::auth::oidc::check(oidc).err());
        broken.extend(oidc.map(|error| auth_error(&document, error)));
        let names_ranges = document.has("store.ranges");
        let lines = Lines::new(document.lines(), document.variables());
        let mut loaded = Self {
            config,
            auth,
            acl,
            queues,
            source,
            environment: environment.clone(),
            cores_flag: None,
            volatile_flag: false,
            names_ranges,
            lines,
        };
        if !broken.is_empty() {
            broken.extend(effects::check(&loaded));
        }
        loaded.resolve_paths();
        Ok((loaded, broken))
    }

    /// Checks that no setting leaves another one without effect. A start and a reload need that.
    ///
    /// # Errors
    /// Every such setting.
    pub fn check_effects(&self) -> Result<(), ConfigErrors> {
        let errors = effects::check(self);
        if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) }
    }

    /// The authentication providers of each listener.
    pub fn auth_chains(&self) -> ListenerChains {
        self.config.listener.iter().map(|listener| chains::of(listener, &self.auth)).collect()
    }

    /// Overrides `node.cores`, as `--cores` does.
    ///
    /// # Errors
    /// The number is out of range.
    pub fn with_cores(mut self, cores: u16) -> Result<Self, ConfigErrors> {
        let key = "node.cores";
        if let Some((low, high)) = bounds::bound(key)
            && !(low..=high).contains(&i64::from(cores))
        {
            let problem = format!("{cores} is out of range: allowed is {low} to {high}");
            return Err(ConfigError { file: "--cores".to_owned(), line: None, key: key.to_owned(), problem }.into());
        }
        self.config.node.cores = cores;
        self.cores_flag = Some(cores);
        Ok(self)
    }

    /// Overrides `store.durability`, as `--volatile` does.
    #[must_use]
    pub fn volatile(mut self) -> Self {
        self.config.store.durability = StoreDurability::Volatile;
        self.volatile_flag = true;
        self
    }

    /// The configuration in force as TOML, every default spelt out; loading it again gives the same configuration.
    pub fn to_toml(&self) -> String {
        let queues = self.queues.without_secrets();
        Printed { config: &self.config, auth: &self.auth, acl: &self.acl, queues }.to_toml()
    }

    /// Makes every path relative to the file's directory; absolute paths stay, and `~/` is the home directory.
    fn resolve_paths(&mut self) {
        let base = match &self.source {
            Source::File(file) => file.parent().unwrap_or(Path::new("")),
            Source::Defaults => Path::new(""),
        };
        let cluster = self.config.cluster.iter_mut().flat_map(|cluster| {
            let tls = cluster.tls.iter_mut().flat_map(|tls| [&mut tls.ca, &mut tls.certificate, &mut tls.key]);
            cluster.secret_file.iter_mut().chain(&mut cluster.accepted_secret_file).chain(tls)
        });
        let node = std::iter::once(&mut self.config.node.data_dir).chain(cluster);
        let listeners = self.config.listener.iter_mut();
        let listeners =
            listeners.flat_map(|listener| listener.path.iter_mut().chain(listener.tls.iter_mut().flat_map(files_of)));
        let AdminConfig { key_file, webhook_secret_file, webhook_ca_file, tls, oidc, .. } = &mut self.config.admin;
        let admin = [key_file, webhook_secret_file, webhook_ca_file].into_iter().filter(|path| !path.is_empty());
        let oidc = oidc.iter_mut().flat_map(|oidc| oidc.client_secret_file.iter_mut().chain(&mut oidc.ca_file));
        let admin = admin.chain(tls.iter_mut().flat_map(files_of)).chain(oidc);
        for path in node.chain(listeners).chain(admin).chain(self.queues.files()) {
            // Both parts are UTF-8 unless the directory is not; then the path stays as written rather than being
            // mangled.
            if let Some(joined) = resolve(base, Path::new(path)).to_str() {
                *path = joined.to_owned();
            }
        }
        self.auth.resolve_paths(base);
        if let Some(file) = &mut self.acl.file {
            *file = resolve(base, file);
        }
    }
}

/// All sections, for serialization.
#[derive(Serialize)]
struct Printed<'a> {
    #[serde(flatten)]
    config: &'a NodeConfig,
    auth: &'a AuthConfig,
    acl: &'a AclConfig,
    #[serde(flatten)]
    queues: QueuesConfig,
}

impl Printed<'_> {
    fn to_toml(&self) -> String {
        toml::to_string(self).expect("every configuration is a TOML table: a test loads what this prints")
    }
}

/// Adds the location to an error in `[auth]` or `[admin.oidc]`.
fn auth_error(document: &Document<'_>, error: LoadError) -> ConfigError {
    match error {
        LoadError::Setting { key, problem } => document.error(&key, problem),
        other => document.error("auth", other.to_string()),
    }
}

/// Listeners that only this machine can reach admit anonymous clients unless they say otherwise.
fn admit_local_clients(config: &mut NodeConfig) {
    for listener in &mut config.listener {
        if listener.auth.is_empty() && listener.is_local() {
            listener.auth.push(AuthMethod::Anonymous);
        }
    }
}

fn files_of(tls: &mut TlsConfig) -> impl Iterator<Item = &mut String> {
    let sni = tls.sni.iter_mut().flat_map(|pair| [&mut pair.certificate, &mut pair.key]);
    [&mut tls.certificate, &mut tls.key].into_iter().chain(&mut tls.client_ca).chain(&mut tls.crl).chain(sni)
}
