//! The `[auth]` part of the configuration: what each provider needs to know.
//!
//! Invariant: a value that passed [`AuthConfig::check`] is within the bounds its key documents; providers rely on it.
//! Which providers a listener asks, and in which order, is the listener's `auth` list of [`ProviderKind`] names.

use super::client_id::ClientIdRule;
use super::database::DatabaseConfig;
use super::error::LoadError;
use bifro_transport::files::resolve;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// The name of a provider in a listener's `auth` list. Sessions store its number as a ground, so that never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProviderKind {
    /// Clients that send no credentials.
    Anonymous = 1,
    /// User name and password against a file of hashes.
    PasswordFile = 2,
    /// User name and password against the users that the management API keeps.
    Users = 3,
    /// MQTT 5 enhanced authentication with SCRAM-SHA-256.
    Scram = 4,
    /// JSON Web Tokens, in the password or by enhanced authentication.
    Jwt = 5,
    /// User name and password against PostgreSQL or MySQL.
    Database = 6,
    /// An HTTP service decides.
    Http = 7,
    /// The TLS client certificate names the user.
    Certificate = 8,
}

/// Its name in the configuration.
impl fmt::Display for ProviderKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// `[auth]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuthConfig {
    /// Threads that verify passwords; each needs the memory of one Argon2 run (19 MiB by default). At most 64.
    /// Default 0: see [`Self::hash_threads_for`]. Read at start only.
    pub hash_threads: u16,
    /// Maximum passwords queued or being verified; further clients get 0x88 (3.x: 3). Default 16,384, 1 to 65,536. Read
    /// at start only.
    pub hash_queue_max: u32,
    /// Replace the weak hash of a user of the API with Argon2id after a good login. Default false.
    pub replace_weak_hashes: bool,
    /// Which client ids a user may connect with.
    pub client_id: ClientIdRule,
    /// The character that ends the user name in a client id. Empty if no user name begins with another one.
    pub client_id_separator: Option<String>,
    /// Hosts that may decide about logins and rights, although no TLS protects the connections to them.
    pub insecure_hosts: Vec<String>,
    /// `[auth.anonymous]`; always present, since a listener must name it to use it.
    pub anonymous: AnonymousConfig,
    /// `[auth.password_file]`.
    pub password_file: Option<PasswordFileConfig>,
    /// `[auth.scram]`.
    pub scram: Option<ScramConfig>,
    /// `[auth.jwt]`.
    pub jwt: Option<JwtConfig>,
    /// `[[auth.jwt_issuer]]`: issuers of tokens besides that of `[auth.jwt]`, or in its place.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub jwt_issuer: Vec<JwtConfig>,
    /// `[auth.database]`.
    pub database: Option<DatabaseConfig>,
    /// `[auth.http]`.
    pub http: Option<HttpConfig>,
    /// `[auth.certificate]`.
    pub certificate: Option<CertificateConfig>,
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self {
            hash_threads: 0,
            hash_queue_max: 16_384,
            replace_weak_hashes: false,
            client_id: ClientIdRule::Any,
            client_id_separator: None,
            insecure_hosts: Vec::new(),
            anonymous: AnonymousConfig::default(),
            password_file: None,
            scram: None,
            jwt: None,
            jwt_issuer: Vec::new(),
            database: None,
            http: None,
            certificate: None,
        }
    }
}

/// `[auth.anonymous]`: admits clients without credentials, or with credentials that no provider can check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AnonymousConfig {
    /// Admit only peers on a loopback address or a Unix socket. Default true.
    pub loopback_only: bool,
    /// Also admit clients whose user name or password no earlier provider has handled; both are ignored. Default: true
    /// on listeners that have no other provider.
    pub ignore_credentials: Option<bool>,
    /// Tenant of anonymous clients. Default: the tenant `default`.
    pub tenant: Option<String>,
}

impl Default for AnonymousConfig {
    fn default() -> Self {
        Self { loopback_only: true, ignore_credentials: None, tenant: None }
    }
}

/// `[auth.password_file]`: lines `user:hash` or `tenant/user:hash`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PasswordFileConfig {
    /// The file; at most 16 MiB.
    pub path: PathBuf,
    /// Seconds a verified password is remembered (as a keyed hash, in memory, until the next reload), so that a storm
    /// of reconnecting clients does not cost an Argon2 run each. Default 300, 0 = off, at most 86,400.
    #[serde(default = "defaults::number::<300>")]
    pub cache_ttl_s: u32,
    /// Verified passwords remembered at most. Default 100,000, 1 to 10,000,000.
    #[serde(default = "defaults::number::<100_000>")]
    pub cache_entries_max: u32,
}

/// `[auth.scram]`: lines `user:iterations:salt:StoredKey:ServerKey`, as `bifroctl passwd --scram` writes them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScramConfig {
    /// The file; at most 16 MiB.
    pub path: PathBuf,
}

/// Where a client puts its token in a CONNECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenField {
    /// In the password.
    #[default]
    Password,
    /// In the user name.
    Username,
}

/// `[auth.jwt]`, or one `[[auth.jwt_issuer]]`. Exactly one of `secret_file`, `public_key_file`, `jwks_file`, `jwks_url`
/// and `issuer_url` must be set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JwtConfig {
    /// Its place among the `[[auth.jwt_issuer]]`, for messages. [`AuthConfig::jwt_tables`] fills it in.
    #[serde(skip)]
    pub(super) index: Option<usize>,
    /// File with the secret of HS256, HS384, HS512; at least 32 bytes. Trailing line breaks are ignored.
    pub secret_file: Option<PathBuf>,
    /// File with one PEM public key: RSA, P-256, P-384 or Ed25519.
    pub public_key_file: Option<PathBuf>,
    /// File with a JSON Web Key Set.
    pub jwks_file: Option<PathBuf>,
    /// URL of a JSON Web Key Set, `http://` or `https://`; symmetric keys in it are ignored.
    pub jwks_url: Option<String>,
    /// The issuer, exactly as `iss` has it; its key set is found by OpenID discovery and fetched like `jwks_url`.
    /// Excludes `issuer`.
    pub issuer_url: Option<String>,
    /// PEM file of the certificate authorities trusted for `jwks_url` or `issuer_url`. Default: the public web CAs.
    pub ca_file: Option<PathBuf>,
    /// HTTP proxy for these requests, `http://HOST:PORT`. Default: none.
    pub proxy_url: Option<String>,
    /// Seconds between scheduled fetches of `jwks_url`. Default 300, 10 to 86,400.
    #[serde(default = "defaults::number::<300>")]
    pub jwks_refresh_s: u32,
    /// Seconds between fetches that tokens with an unknown key id cause. Default 30, 1 to 86,400.
    #[serde(default = "defaults::number::<30>")]
    pub jwks_refetch_min_s: u32,
    /// Milliseconds a fetch of `jwks_url` may take. Default 5,000, 100 to 60,000.
    #[serde(default = "defaults::number::<5_000>")]
    pub jwks_timeout_ms: u32,
    /// Algorithms accepted, of HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA.
    /// Default: all that fit the key's type. A token never chooses the type.
    #[serde(default)]
    pub algorithms: Vec<String>,
    /// The CONNECT field that holds the token. Default `password`.
    #[serde(default)]
    pub token: TokenField,
    /// Claim that names the user. This and the claims below may be paths, such as `realm_access.user`. Default `sub`.
    #[serde(default = "defaults::user_claim")]
    pub user_claim: String,
    /// Claim that names the tenant; then required. Default: none, the tenant is `default`.
    pub tenant_claim: Option<String>,
    /// Tenant of all tokens, whatever they claim. Default: none. Excludes `tenant_claim`.
    pub tenant: Option<String>,
    /// Claim that must equal the client identifier; then required. Default: none.
    pub client_id_claim: Option<String>,
    /// Claim with `{"pub": [...], "sub": [...], "all": [...]}` or a list of permissions; where present, whatever it
    /// does not allow is denied. Default `acl`.
    #[serde(default = "defaults::acl_claim")]
    pub acl_claim: String,
    /// Refuse tokens without `exp`. Default true. A session ends when its token expires.
    #[serde(default = "defaults::yes")]
    pub require_exp: bool,
    /// Accepted audiences; `aud` must name one. If empty, only tokens without `aud` are accepted.
    #[serde(default)]
    pub audience: Vec<String>,
    /// Accepted issuers; `iss` must be one. If empty, a key set accepts only tokens without `iss`. A single key then
    /// accepts any value.
    #[serde(default)]
    pub issuer: Vec<String>,
    /// Seconds by which clocks may differ. Default 5, at most 3,600.
    #[serde(default = "defaults::number::<5>")]
    pub leeway_s: u32,
    /// Claims, each with a value that it must equal or contain, or with a list of such values. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub required_claims: BTreeMap<String, serde_json::Value>,
}

/// Text that is never shown: formatted or serialized it is a few asterisks.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"***\"")
    }
}

impl Serialize for Secret {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str("***")
    }
}

/// `[auth.http]`: an HTTP service decides, see `auth::webhook` for the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpConfig {
    /// URL to POST to, `http://` or `https://`; without credentials, those belong into a header.
    pub url: String,
    /// PEM file of the certificate authorities trusted for `url`. Default: the public web CAs.
    pub ca_file: Option<PathBuf>,
    /// HTTP proxy for these requests, `http://HOST:PORT`. Default: none.
    pub proxy_url: Option<String>,
    /// Headers to send along, for example `Authorization`.
    #[serde(default)]
    pub headers: BTreeMap<String, Secret>,
    /// Milliseconds until an answer must be complete. Default 5,000, 100 to 60,000.
    #[serde(default = "defaults::number::<5_000>")]
    pub timeout_ms: u32,
    /// Maximum concurrent requests. Default 64, 1 to 4,096.
    #[serde(default = "defaults::number::<64>")]
    pub concurrency_max: u32,
    /// Maximum queued requests; further clients get 0x88 (3.x: 3). Default 16,384, at most 65,536.
    #[serde(default = "defaults::number::<16_384>")]
    pub queue_max: u32,
    /// Seconds an `allow` is remembered for the same credentials. Default 10, 0 = off, at most 86,400.
    #[serde(default = "defaults::number::<10>")]
    pub cache_ttl_s: u32,
    /// Seconds a `deny` or `ignore` is remembered for the same credentials. Default 2, 0 = off, at most 86,400.
    #[serde(default = "defaults::number::<2>")]
    pub negative_cache_ttl_s: u32,
    /// Answers remembered at most. Default 100,000, 1 to 10,000,000.
    #[serde(default = "defaults::number::<100_000>")]
    pub cache_entries_max: u32,
}

/// The part of a certificate that names the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateField {
    /// Common Name of the subject.
    #[default]
    CommonName,
    /// First DNS name among the subject alternative names.
    Dns,
    /// First e-mail address among the subject alternative names.
    Email,
    /// First URI among the subject alternative names.
    Uri,
}

/// The part of a certificate that names the tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TenantField {
    /// Organization of the subject.
    Organization,
    /// Organizational Unit of the subject.
    OrganizationalUnit,
}

/// `[auth.certificate]`: the certificate that the listener's CA has verified names the user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CertificateConfig {
    /// Part that names the user. Default `common_name`.
    pub user: CertificateField,
    /// Part that names the tenant; certificates without it are refused. Default: none. Excludes `tenant`.
    pub tenant_from: Option<TenantField>,
    /// Tenant of all certificates. Default: the tenant `default`.
    pub tenant: Option<String>,
    /// For each tenant, the file with the CAs that sign its certificates. Excludes `tenant` and `tenant_from`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tenant_ca: BTreeMap<String, PathBuf>,
    /// Refuse clients without a certificate, instead of asking the next provider. Default false.
    pub required: bool,
}

mod defaults {
    pub(super) const fn number<const N: u32>() -> u32 {
        N
    }
    pub(super) const fn yes() -> bool {
        true
    }
    pub(super) fn user_claim() -> String {
        "sub".to_owned()
    }
    pub(super) fn acl_claim() -> String {
        "acl".to_owned()
    }
}

impl AuthConfig {
    /// The threads that verify passwords. Unless configured, they leave half of the cores to connected clients, and
    /// need less than a tenth of the memory budget. But there are at least two.
    pub fn hash_threads_for(&self, cores: u16, budget_bytes: u64) -> u16 {
        match self.hash_threads {
            0 => u64::from(cores / 2).min(budget_bytes / (256 << 20)).clamp(2, 64) as u16,
            threads => threads,
        }
    }

    /// Checks every bound and exclusion; touches no file.
    ///
    /// # Errors
    /// [`LoadError::Setting`], naming the key.
    pub fn check(&self) -> Result<(), LoadError> {
        const DAY_S: u32 = 86_400;
        within("auth.hash_threads", self.hash_threads.into(), 0, 64)?;
        within("auth.hash_queue_max", self.hash_queue_max, 1, 65_536)?;
        self.client_id.check(self.client_id_separator.as_deref())?;
        tenant("auth.anonymous.tenant", self.anonymous.tenant.as_deref())?;
        if let Some(file) = &self.password_file {
            within("auth.password_file.cache_ttl_s", file.cache_ttl_s, 0, DAY_S)?;
            within("auth.password_file.cache_entries_max", file.cache_entries_max, 1, 10_000_000)?;
        }
        super::jwt::check_tables(&self.jwt_tables())?;
        self.database.iter().try_for_each(DatabaseConfig::check)?;
        if let Some(http) = &self.http {
            within("auth.http.timeout_ms", http.timeout_ms, 100, 60_000)?;
            within("auth.http.concurrency_max", http.concurrency_max, 1, 4_096)?;
            within("auth.http.queue_max", http.queue_max, 0, 65_536)?;
            within("auth.http.cache_ttl_s", http.cache_ttl_s, 0, DAY_S)?;
            within("auth.http.negative_cache_ttl_s", http.negative_cache_ttl_s, 0, DAY_S)?;
            within("auth.http.cache_entries_max", http.cache_entries_max, 1, 10_000_000)?;
        }
        if let Some(certificate) = &self.certificate {
            tenant("auth.certificate.tenant", certificate.tenant.as_deref())?;
            if certificate.tenant.is_some() && certificate.tenant_from.is_some() {
                return Err(LoadError::setting(
                    "auth.certificate.tenant",
                    "excludes `tenant_from`; remove one of them",
                ));
            }
        }
        Ok(())
    }

    /// Whether the provider `jwt` is configured.
    pub fn has_jwt(&self) -> bool {
        self.jwt.is_some() || !self.jwt_issuer.is_empty()
    }

    /// The tenants that providers give to all their clients.
    pub(super) fn tenants(&self) -> impl Iterator<Item = &String> {
        let of_tokens = self.jwt.iter().chain(&self.jwt_issuer).map(|table| &table.tenant);
        of_tokens.chain(self.certificate.iter().map(|table| &table.tenant)).chain([&self.anonymous.tenant]).flatten()
    }

    /// `[auth.jwt]` and every `[[auth.jwt_issuer]]`, each knowing its name.
    pub fn jwt_tables(&self) -> Vec<JwtConfig> {
        let listed = self.jwt_issuer.iter().enumerate();
        let listed = listed.map(|(index, table)| JwtConfig { index: Some(index), ..table.clone() });
        self.jwt.iter().cloned().chain(listed).collect()
    }

    /// Makes relative paths relative to `base`, the directory of the configuration file.
    pub fn resolve_paths(&mut self, base: &Path) {
        let jwt = self.jwt.iter_mut().chain(&mut self.jwt_issuer).flat_map(|jwt| {
            [&mut jwt.secret_file, &mut jwt.public_key_file, &mut jwt.jwks_file, &mut jwt.ca_file].into_iter().flatten()
        });
        let http = self.http.as_mut().and_then(|http| http.ca_file.as_mut());
        let files =
            [self.password_file.as_mut().map(|file| &mut file.path), self.scram.as_mut().map(|file| &mut file.path)];
        let issuers = self.certificate.iter_mut().flat_map(|certificate| certificate.tenant_ca.values_mut());
        let database = self.database.iter_mut().flat_map(DatabaseConfig::paths);
        for path in files.into_iter().flatten().chain(issuers).chain(jwt).chain(http).chain(database) {
            *path = resolve(base, path);
        }
    }
}

pub(super) fn within(key: &str, value: u32, min: u32, max: u32) -> Result<(), LoadError> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    Err(LoadError::setting(key, format!("is {value}, but must be {min} to {max}")))
}

pub(super) fn tenant(key: &str, name: Option<&str>) -> Result<(), LoadError> {
    name.map_or(Ok(()), bifro_core::tenant::check_name).map_err(|problem| LoadError::setting(key, problem))
}
