//! The items of `acl`, `auth`.

use bifro_api_types::Timestamp;
use bifro_api_types::users::LoginStep;
use bifro_cmd::{acl, auth};
use bifro_core::client::ClientInfo;
use bifro_core::config::ListenerConfig;
use bifro_core::credentials::Fingerprint;
use bifro_core::ids::{ReqId, ShardId};
use bifro_core::plugin::{Action, AuthOutcome, AuthRequest, Authenticator, Authorizer, Rule, Verdict};
use bifro_core::tenant::TenantName;
use bifro_core::time::{Calendar, Instant};
use bifro_mqtt::topic::TopicLimits;
use bifro_net::broker::{RevokedUsers, TenantRegistry};
use bifro_net::files::FileFault;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

const _: fn() = || {
    implements!(acl::AclConfig: Send, Sync, Clone, Debug, Default, PartialEq, Eq, Serialize,
        DeserializeOwned);
    has!(acl::AclConfig => file: Option<PathBuf>);
    let _: fn(&mut acl::AclConfig, &Path) = acl::AclConfig::resolve_paths;
    implements!(acl::AclAuthorizer: Send, Sync, Debug, Default, Authorizer);
    let _: fn(&acl::AclConfig) -> Result<acl::AclAuthorizer, auth::LoadError> = acl::AclAuthorizer::load;
    let _: fn(acl::AclAuthorizer, Arc<_>) -> acl::AclAuthorizer = acl::AclAuthorizer::with;
    let _: fn(&acl::AclAuthorizer, &ClientInfo, Action, &str) -> Option<String> = acl::AclAuthorizer::explain;
    let _: fn(&acl::AclAuthorizer, &ClientInfo, Action, &str) -> acl::Prediction = acl::AclAuthorizer::predict;
    fn acl_authorizer_warn_of_tenants(it: &acl::AclAuthorizer, is_known: impl Fn(&str) -> bool) {
        acl::AclAuthorizer::warn_of_tenants(it, is_known)
    }
    let _: fn(&Path) -> Result<(), auth::LoadError> = acl::AclAuthorizer::check_file;
    implements!(acl::Prediction: Send, Sync, Clone, Copy, Debug);
    has!(acl::Prediction => verdict: Verdict, precedes_login: bool, needs_attributes: bool);
};

const _: fn() = || {
    implements!(auth::config::ProviderKind: Send, Sync, Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize,
        DeserializeOwned, Display);
    let _ = [
        auth::config::ProviderKind::Anonymous,
        auth::config::ProviderKind::PasswordFile,
        auth::config::ProviderKind::Users,
        auth::config::ProviderKind::Scram,
        auth::config::ProviderKind::Jwt,
        auth::config::ProviderKind::Database,
        auth::config::ProviderKind::Http,
        auth::config::ProviderKind::Certificate,
    ];
    implements!(auth::config::AuthConfig: Send, Sync, Clone, Debug, PartialEq, Serialize,
        DeserializeOwned, Default);
    has!(auth::config::AuthConfig => hash_threads: u16, hash_queue_max: u32, replace_weak_hashes: bool,
        client_id: auth::ClientIdRule, anonymous: auth::config::AnonymousConfig,
        password_file: Option<auth::config::PasswordFileConfig>, scram: Option<auth::config::ScramConfig>,
        jwt: Option<auth::config::JwtConfig>, jwt_issuer: Vec<auth::config::JwtConfig>, database: Option<_>,
        http: Option<auth::config::HttpConfig>, certificate: Option<auth::config::CertificateConfig>);
    let _: fn(&auth::config::AuthConfig, u16, u64) -> u16 = auth::config::AuthConfig::hash_threads_for;
    let _: fn(&auth::config::AuthConfig) -> Result<(), auth::LoadError> = auth::config::AuthConfig::check;
    let _: fn(&auth::config::AuthConfig) -> bool = auth::config::AuthConfig::has_jwt;
    let _: fn(&mut auth::config::AuthConfig, &Path) = auth::config::AuthConfig::resolve_paths;
    implements!(auth::config::AnonymousConfig: Send, Sync, Clone, Debug, PartialEq, Eq, Serialize,
        DeserializeOwned, Default);
    has!(auth::config::AnonymousConfig => loopback_only: bool, ignore_credentials: Option<bool>,
        tenant: Option<String>);
    implements!(auth::config::PasswordFileConfig: Send, Sync, Clone, Debug, PartialEq, Eq, Serialize,
        DeserializeOwned);
    has!(auth::config::PasswordFileConfig => path: PathBuf, cache_ttl_s: u32, cache_entries_max: u32);
    implements!(auth::config::ScramConfig: Send, Sync, Clone, Debug, PartialEq, Eq, Serialize,
        DeserializeOwned);
    has!(auth::config::ScramConfig => path: PathBuf);
    implements!(auth::config::TokenField: Send, Sync, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize,
        DeserializeOwned);
    let _ = [auth::config::TokenField::Password, auth::config::TokenField::Username];
    implements!(auth::config::JwtConfig: Send, Sync, Clone, Debug, PartialEq, Eq, Serialize,
        DeserializeOwned);
    has!(auth::config::JwtConfig => secret_file: Option<PathBuf>, public_key_file: Option<PathBuf>,
        jwks_file: Option<PathBuf>, jwks_url: Option<String>, issuer_url: Option<String>, ca_file: Option<PathBuf>,
        proxy_url: Option<String>, jwks_refresh_s: u32, jwks_refetch_min_s: u32, jwks_timeout_ms: u32,
        algorithms: Vec<String>, token: auth::config::TokenField, user_claim: String, tenant_claim: Option<String>,
        tenant: Option<String>, client_id_claim: Option<String>, acl_claim: String, require_exp: bool,
        audience: Vec<String>, issuer: Vec<String>, leeway_s: u32,
        required_claims: BTreeMap<String, serde_json::Value>);
    implements!(auth::config::Secret: Send, Sync, Clone, PartialEq, Eq, DeserializeOwned, Debug,
        Serialize);
    has!(auth::config::Secret => 0: String);
    implements!(auth::config::HttpConfig: Send, Sync, Clone, Debug, PartialEq, Eq, Serialize,
        DeserializeOwned);
    has!(auth::config::HttpConfig => url: String, ca_file: Option<PathBuf>, proxy_url: Option<String>,
        headers: BTreeMap<String, auth::config::Secret>, timeout_ms: u32, concurrency_max: u32, queue_max: u32,
        cache_ttl_s: u32, negative_cache_ttl_s: u32, cache_entries_max: u32);
    implements!(auth::config::CertificateField: Send, Sync, Clone, Copy, Debug, Default, PartialEq, Eq,
        Serialize, DeserializeOwned);
    let _ = [
        auth::config::CertificateField::CommonName,
        auth::config::CertificateField::Dns,
        auth::config::CertificateField::Email,
        auth::config::CertificateField::Uri,
    ];
    implements!(auth::config::TenantField: Send, Sync, Clone, Copy, Debug, PartialEq, Eq, Serialize,
        DeserializeOwned);
    let _ = [auth::config::TenantField::Organization, auth::config::TenantField::OrganizationalUnit];
    implements!(auth::config::CertificateConfig: Send, Sync, Clone, Debug, Default, PartialEq, Eq, Serialize,
        DeserializeOwned);
    has!(auth::config::CertificateConfig => user: auth::config::CertificateField,
        tenant_from: Option<auth::config::TenantField>, tenant: Option<String>,
        tenant_ca: BTreeMap<String, PathBuf>, required: bool);
};

const _: fn() = || {
    let _: TopicLimits = auth::grant::PATTERN_LIMITS;
};

const _: fn() = || {
    implements!(auth::hash::HashScheme: Send, Sync, Clone, Copy, Debug, PartialEq, Eq, Serialize,
        DeserializeOwned, Default, FromStr, Display);
    let _: fn(auth::hash::HashScheme, &str, &str) -> Result<auth::hash::PasswordHash, String> =
        auth::hash::HashScheme::read;
    let _: for<'a> fn(auth::hash::HashScheme, &'a str, &str) -> Result<auth::hash::Imported<'a>, String> =
        auth::hash::HashScheme::import;
    implements!(auth::hash::Imported<'static>: Send, Sync);
    has!(auth::hash::Imported::Hash => 0: String);
    has!(auth::hash::Imported::Password => 0: &'static str);
    let _ = [auth::hash::Imported::Unchanged];
    implements!(auth::hash::PasswordHash: Send, Sync, Clone, PartialEq, Eq, Debug);
    let _: fn(&str) -> Result<auth::hash::PasswordHash, String> = auth::hash::PasswordHash::parse;
    let _: fn(&auth::hash::PasswordHash, &[u8]) -> bool = auth::hash::PasswordHash::is_of;
    let _: fn(&auth::hash::PasswordHash) -> bool = auth::hash::PasswordHash::is_cheap;
    let _: fn(&auth::hash::PasswordHash) -> bool = auth::hash::PasswordHash::is_weak;
    let _: fn(&auth::hash::PasswordHash) -> &[u8] = auth::hash::PasswordHash::secret;
    let _: fn(&[u8]) -> Result<String, auth::LoadError> = auth::hash::hash_password;
    let _: fn(&str) -> Option<&str> = auth::hash::salt_of;
};

const _: fn() = || {
    implements!(auth::http_client::CallError: Send, Sync, Debug, Error, Display);
    has!(auth::http_client::CallError::Transport => 0: reqwest::Error);
    has!(auth::http_client::CallError::Proxy => 0: reqwest::Error);
    has!(auth::http_client::CallError::Slow => 0: Duration);
    has!(auth::http_client::CallError::Status => 0: u16);
    has!(auth::http_client::CallError::TooLarge => 0: usize);
    has!(auth::http_client::CallError::Content => 0: String);
    has!(auth::http_client::CallError::Database => 0: String);
    let _ = [auth::http_client::CallError::Abandoned];
    let _: fn(&reqwest::Error) -> String = auth::http_client::cause;
    let _: fn(&reqwest::Error) -> bool = auth::http_client::is_tls_failure;
    implements!(auth::http_client::Caller: Send, Sync, Debug);
    let _: fn(&'static str, Option<&Path>, Duration) -> Result<auth::http_client::Caller, auth::LoadError> =
        auth::http_client::Caller::new;
    let _: fn(
        Option<&reqwest::Proxy>,
        &'static str,
        Option<&Path>,
        Duration,
    ) -> Result<auth::http_client::Caller, auth::LoadError> = auth::http_client::Caller::through;
    let _: fn(Option<&Path>, &Path, &Path, Duration) -> Result<auth::http_client::Caller, auth::LoadError> =
        auth::http_client::Caller::with_certificate;
    async fn caller_send(
        it: &auth::http_client::Caller,
        request: impl Fn(&reqwest::Client) -> reqwest::RequestBuilder,
    ) -> Result<reqwest::Response, auth::http_client::CallError> {
        auth::http_client::Caller::send(it, request).await
    }
    implements!(auth::http_client::CallQueue: Send, Sync, Debug);
    let _: fn(_, Duration) -> auth::http_client::CallQueue = auth::http_client::CallQueue::new;
    async fn call_queue_run<T>(
        it: &auth::http_client::CallQueue,
        tenant: &TenantName,
        call: impl Future<Output = Result<T, auth::http_client::CallError>>,
    ) -> Result<T, auth::http_client::CallError> {
        auth::http_client::CallQueue::run(it, tenant, call).await
    }
    let _: fn(&'static str, &str) -> Result<reqwest::Url, auth::LoadError> = auth::http_client::parse_url;
    let _: fn(&str, Option<&str>) -> Result<Option<reqwest::Proxy>, auth::LoadError> = auth::http_client::parse_proxy;
    async fn http_client_body(
        response: reqwest::Response,
        bytes_max: usize,
    ) -> Result<Vec<u8>, auth::http_client::CallError> {
        auth::http_client::body(response, bytes_max).await
    }
};

const _: fn() = || {
    implements!(auth::intersection::Intersection: Send, Sync, Debug, PartialEq, Eq);
    has!(auth::intersection::Intersection => pattern: String, depends_on_names: bool);
    let _: fn(&str, &str) -> Option<auth::intersection::Intersection> = auth::intersection::Intersection::of;
    let _: fn(&str) -> Option<(&str, &str)> = auth::intersection::split_shared;
};

const _: fn() = || {
    implements!(auth::name::Login<'static>: Send, Sync, Clone, Copy, Debug, PartialEq, Eq);
    has!(auth::name::Login => tenant: Option<&'static str>, user: &'static str);
    let _: fn(&str) -> Result<auth::name::Login<'_>, String> = auth::name::parse_login;
    let _: for<'a> fn(&'a AuthRequest, &'a str) -> (&'a str, &'a str) = auth::name::login;
    fn name_file_key<'a>(request: &AuthRequest, username: &'a str, has: impl Fn(&str) -> bool) -> Cow<'a, str> {
        auth::name::file_key(request, username, has)
    }
    let _: fn(&str) -> Result<(), String> = auth::name::check_user;
};

const _: fn() = || {
    let _: &str = auth::notes::DATABASE;
    let _: &str = auth::notes::CREDENTIALS;
    let _: fn(&str, &str) -> Rule = auth::notes::note;
    let _: for<'a> fn(&'a Rule, &str) -> Option<&'a str> = auth::notes::read;
    let _: for<'a> fn(&'a ClientInfo, &str) -> Option<&'a str> = auth::notes::find;
    fn notes_permissions(rules: &[Rule]) -> impl Iterator<Item = (&Rule, auth::terms::Terms<'_>)> {
        auth::notes::permissions(rules)
    }
};

const _: fn() = || {
    let _: usize = auth::password::FILE_BYTES_MAX;
};

const _: fn() = || {
    let _: usize = auth::scram::file::FILE_BYTES_MAX;
    let _: u32 = auth::scram::file::ITERATIONS_DEFAULT;
    let _: u32 = auth::scram::file::ITERATIONS_MIN;
    let _: u32 = auth::scram::file::ITERATIONS_MAX;
    implements!(auth::scram::file::Credential: Send, Sync, Clone, Debug);
    let _: fn(&[u8], &[u8], NonZeroU32) -> auth::scram::file::Credential = auth::scram::file::Credential::derive;
    let _: fn(&auth::scram::file::Credential, &[u8]) -> bool = auth::scram::file::Credential::admits;
    let _: fn(&auth::scram::file::Credential) -> String = auth::scram::file::Credential::to_line;
    let _: fn(&str, &str) -> Result<auth::scram::file::Credential, String> = auth::scram::file::Credential::parse;
    let _: fn() -> Result<[u8; 16], auth::LoadError> = auth::scram::file::Credential::fresh_salt;
};

const _: fn() = || {
    let _: fn(&Path, usize) -> Result<Vec<u8>, auth::LoadError> = auth::source::read;
    let _: fn(&Path, usize) -> Result<String, auth::LoadError> = auth::source::read_text;
    let _: fn(&Path, usize) -> Result<Vec<u8>, auth::LoadError> = auth::source::read_pem;
    let _: fn(&Path, usize) -> Result<Vec<u8>, auth::LoadError> = auth::source::read_secret;
    let _: fn(&Path, usize) -> Result<Vec<(usize, String)>, auth::LoadError> = auth::source::read_lines;
};

const _: fn() = || {
    implements!(auth::terms::Matching: Send, Sync, Clone, Copy, Debug, Default, PartialEq, Eq, Hash);
    let _ = [auth::terms::Matching::Filter, auth::terms::Matching::Exact, auth::terms::Matching::Dollar];
    implements!(auth::terms::Terms<'static>: Send, Sync, Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Display);
    has!(auth::terms::Terms => matching: auth::terms::Matching, group: Option<&'static str>, qos: Option<&'static str>,
        retain: Option<bool>);
};

const _: fn() = || {
    implements!(auth::users::StoredUser: Send, Sync, Clone, Debug, Default, PartialEq, Eq, Serialize,
        DeserializeOwned);
    has!(auth::users::StoredUser => replaced: Option<u64>, replaced_slow: Option<String>, hash: String,
        old: Option<(String, Timestamp)>, earlier: Vec<(String, Timestamp)>, roles: Vec<String>,
        disabled: Option<auth::users::DisabledBy>);
    let _: fn(&auth::users::StoredUser, &auth::users::StoredUser) -> bool = auth::users::StoredUser::keeps_clients_of;
    let _: fn(&auth::users::StoredUser, Fingerprint) -> bool = auth::users::StoredUser::knows;
    fn stored_user_kept(it: &auth::users::StoredUser, now: Timestamp) -> impl Iterator<Item = &(String, Timestamp)> {
        auth::users::StoredUser::kept(it, now)
    }
    let _: fn(&mut auth::users::StoredUser, String, Duration, Timestamp) = auth::users::StoredUser::set_hash;
    implements!(auth::users::DisabledBy: Send, Sync, Clone, Copy, Debug, PartialEq, Eq, Ord, Serialize,
        DeserializeOwned);
    let _ = [auth::users::DisabledBy::Tenant, auth::users::DisabledBy::Platform];
    let _: fn(&str) -> bool = auth::users::is_weak;
    let _: fn() -> Result<(String, String), auth::LoadError> = auth::users::generate_secret;
    let _: fn(&str) -> bool = auth::users::is_generated;
    #[derive(Debug)]
    enum OwnUserSource {}
    impl auth::users::UserSource for OwnUserSource {
        fn user(&self, _: &str, _: &str) -> Option<auth::users::StoredUser> {
            match *self {}
        }
        fn catching_up(&self) -> Option<futures_util::future::BoxFuture<'static, bool>> {
            match *self {}
        }
        fn set_in_use(&self, _: bool) {
            match *self {}
        }
    }
};

const _: fn() = || {
    implements!(auth::weak::WeakLogin: Send, Sync);
    has!(auth::weak::WeakLogin => tenant: Box<str>, user: Box<str>, hash: Box<str>, password: Box<[u8]>);
    implements!(auth::weak::WeakLogins: Send, Sync, Default, Debug);
    let _: fn(&auth::weak::WeakLogins, usize) -> Vec<auth::weak::WeakLogin> = auth::weak::WeakLogins::take;
};

const _: fn() = || {
    let _ = |it: auth::Reply| -> Arc<dyn Fn(ReqId, AuthOutcome) + Send + Sync> { it };
    implements!(auth::ClientIdRule: Send, Sync, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize,
        DeserializeOwned);
    let _ = [
        auth::ClientIdRule::Any,
        auth::ClientIdRule::Username,
        auth::ClientIdRule::UsernamePrefix,
        auth::ClientIdRule::Certificate,
    ];
    let _ = |it: auth::AuthConfig| -> auth::config::AuthConfig { it };
    let _ = |it: auth::ProviderKind| -> auth::config::ProviderKind { it };
    implements!(auth::Drift: Send, Sync, Clone, Debug, PartialEq, Eq);
    has!(auth::Drift::Narrowed => 0: Box<[Rule]>);
    let _ = [auth::Drift::Same, auth::Drift::Widened, auth::Drift::Revoked];
    let _: fn(&auth::Drift, &dyn Authorizer, &ClientInfo, &str) -> bool = auth::Drift::spares;
    implements!(auth::LoadError: Send, Sync, Debug, Error, Display);
    has!(auth::LoadError::File => 0: FileFault);
    has!(auth::LoadError::Line => path: PathBuf, line: usize, problem: String);
    has!(auth::LoadError::Content => path: PathBuf, problem: String);
    has!(auth::LoadError::Setting => key: String, problem: String);
    has!(auth::LoadError::NotConfigured => listener: usize, provider: auth::config::ProviderKind);
    has!(auth::LoadError::Threads => 0: io::Error);
    let _ = [auth::LoadError::Random];
    fn load_error_setting(key: impl Into<String>, problem: impl Into<String>) -> auth::LoadError {
        auth::LoadError::setting(key, problem)
    }
    fn load_error_line(path: &Path, line: usize, problem: impl Into<String>) -> auth::LoadError {
        auth::LoadError::line(path, line, problem)
    }
    fn load_error_content(path: &Path, problem: impl Into<String>) -> auth::LoadError {
        auth::LoadError::content(path, problem)
    }
    let _: fn() -> Result<(String, String), auth::LoadError> = auth::generate_secret;
    let _: &str = auth::NO_PROVIDER;
    let _ = |it: auth::ListenerChains| -> Vec<Vec<auth::config::ProviderKind>> { it };
    implements!(auth::AuthPlane: Send, Sync, Clone, Debug);
    let _: fn(
        &auth::config::AuthConfig,
        &[Vec<auth::config::ProviderKind>],
        &[ListenerConfig],
        tokio::runtime::Handle,
    ) -> Result<auth::AuthPlane, auth::LoadError> = auth::AuthPlane::new;
    let _: fn(auth::AuthPlane, Arc<dyn auth::users::UserSource>, Arc<TenantRegistry>) -> auth::AuthPlane =
        auth::AuthPlane::attached;
    let _: fn(
        &auth::AuthPlane,
        &auth::config::AuthConfig,
        &[Vec<auth::config::ProviderKind>],
        &[ListenerConfig],
    ) -> Result<RevokedUsers, auth::LoadError> = auth::AuthPlane::reload;
    let _: fn(&auth::AuthPlane, ShardId, auth::Reply) -> auth::ShardAuthenticator = auth::AuthPlane::for_shard;
    let _: fn(&auth::AuthPlane) -> Vec<Fingerprint> = auth::AuthPlane::file_lines;
    let _: fn(&auth::AuthPlane) -> BTreeSet<String> = auth::AuthPlane::outside_providers;
    let _: fn(&auth::AuthPlane, &str, &str) -> bool = auth::AuthPlane::has_in_file;
    let _: fn(&auth::AuthPlane, &str) -> bool = auth::AuthPlane::names_tenant;
    let _: fn(&auth::AuthPlane) -> bool = auth::AuthPlane::clear_database_cache;
    async fn auth_plane_drift(
        it: &auth::AuthPlane,
        client: &ClientInfo,
    ) -> Result<auth::Drift, auth::http_client::CallError> {
        auth::AuthPlane::drift(it, client).await
    }
    let _: fn(&auth::AuthPlane) -> Arc<auth::weak::WeakLogins> = auth::AuthPlane::weak_logins;
    async fn auth_plane_try_login(
        it: &auth::AuthPlane,
        request: AuthRequest,
        now: Instant,
        calendar: Calendar,
    ) -> (AuthOutcome, Vec<LoginStep>) {
        auth::AuthPlane::try_login(it, request, now, calendar).await
    }
    let _: fn(&auth::AuthPlane) -> auth::AuthUsage = auth::AuthPlane::usage;
    implements!(auth::AuthUsage: Send, Sync, Clone, Copy, Debug, Default, PartialEq, Eq);
    has!(auth::AuthUsage => hashes_pending: usize, hashes_refused: u64, weak_hashes_postponed: u64, http_pending: usize,
        http_failures: u64, database_pending: u64, database_failures: u64, jwks_failures: u64);
    implements!(auth::ShardAuthenticator: Send, Sync, Debug, Authenticator);
};
