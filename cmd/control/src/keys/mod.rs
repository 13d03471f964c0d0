//! Who may do what: API keys, roles and tenants.
//!
//! While no key exists, the API accepts requests from this machine only. Otherwise every request needs a key.

pub mod identity_provider;
pub mod operations;

use self::identity_provider::Oidc;
use crate::Answer;
use crate::records::RecordStore;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifro_access::auth::LoadError;
use bifro_access::directory::keys::StoredKey;
use bifro_access::lock;
use bifro_api_types::keys::{Principal, Role};
use bifro_api_types::{Problem, Timestamp};
use bifro_core::config::AdminConfig;
use bifro_core::ids::hex;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_events::clock;
use bifro_transport::files::read_text;
use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Characters of the shortest secret in a file.
const SECRET_CHARACTERS_MIN: usize = 16;

/// The id of the key in `admin.key_file`.
const FILE_KEY: &str = "key_file";

const KEY_NEEDED: &str = "a key is needed: send `Authorization: Bearer KEY`, or set BIFROCTL_KEY for bifroctl";

pub fn hash(key: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, key.as_bytes()))
}

/// The id and the text of a new key.
pub fn new_key(id_prefix: &str) -> Answer<(String, String)> {
    let random = generate::<[u8; 40]>(&SystemRandom::new())
        .map_err(|_| Problem::unavailable("the system gives no random numbers"))?;
    let digits = hex(&random.expose());
    let (id, secret) = digits.split_at(16);
    Ok(([id_prefix, id].concat(), format!("bfk_{id_prefix}{id}_{secret}")))
}

/// The hash of the key in `admin.key_file`, if there is one.
fn file_key(config: &AdminConfig) -> Result<Option<String>, LoadError> {
    let file = &config.key_file;
    if file.is_empty() {
        return Ok(None);
    }
    let refuse = |problem| LoadError::setting("admin.key_file", problem);
    let text = read_text(Path::new(file), 4_096).map_err(|fault| refuse(format!("{file}: {}", fault.problem)))?;
    let secret = text.trim();
    if secret.len() < SECRET_CHARACTERS_MIN || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(refuse(format!(
            "{file} must hold one word of at least {SECRET_CHARACTERS_MIN} ASCII characters; `openssl rand -hex 32` makes one"
        )));
    }
    Ok(Some(hash(secret)))
}

/// Keeps a request to what its key may see and do.
pub trait Permissions {
    /// The tenant that a list is restricted to.
    fn scope(&self, asked: Option<String>) -> Answer<Option<String>>;

    fn require(&self, access: bifro_api_types::Access) -> Answer<()>;

    /// As [`Self::scope`], for a tenant that is stored or part of a record's name: it must be a valid name.
    fn checked_scope(&self, asked: Option<String>) -> Answer<Option<String>> {
        self.scope(asked)?.map(|tenant| self.tenant(Some(tenant))).transpose()
    }

    /// The tenant of a single thing: the one asked for, else the key's, else the default tenant.
    fn tenant(&self, asked: Option<String>) -> Answer<String> {
        let tenant = self.scope(asked)?.unwrap_or_else(|| DEFAULT_TENANT.to_owned());
        bifro_core::tenant::check_name(&tenant).map_err(|problem| Problem::invalid("tenant", problem))?;
        Ok(tenant)
    }
}

impl Permissions for Principal {
    fn scope(&self, asked: Option<String>) -> Answer<Option<String>> {
        match (&self.tenant, asked) {
            (Some(own), Some(asked)) if *own != asked => {
                Err(Problem::forbidden(format!("this key is for the tenant {own:?} alone")).at("tenant"))
            }
            (own, asked) => Ok(asked.or_else(|| own.clone())),
        }
    }

    fn require(&self, access: bifro_api_types::Access) -> Answer<()> {
        if self.role < access.role() {
            let (needed, has) = (access.role().name(), self.role.name());
            return Err(Problem::forbidden(format!("this needs the role {needed}, and the key has {has}")));
        }
        match &self.tenant {
            Some(own) if access.needs_cluster() => Err(Problem::forbidden(format!(
                "this concerns the whole cluster, and the key is for the tenant {own:?}"
            ))),
            _ => Ok(()),
        }
    }
}

fn admin(id: Option<&str>, name: &str) -> Principal {
    Principal { id: id.map(str::to_owned), name: name.to_owned(), role: Role::Admin, tenant: None }
}

/// The sender of a local request, while the node knows no key.
pub fn without_key() -> Principal {
    admin(None, "without a key")
}

/// The API keys and logins that this node accepts.
#[derive(Debug)]
pub struct ApiKeys {
    pub(crate) store: Arc<RecordStore>,
    /// The hash of the key in `admin.key_file`.
    file: Option<String>,
    /// None without `[admin.oidc]`.
    pub oidc: Option<Oidc>,
    /// False without `admin.bind`. Such a node cannot have `[admin.oidc]`, so it does not judge sign-ins.
    serves_dashboard: bool,
    /// When each key was last used here, by id.
    used_at: Mutex<HashMap<String, Timestamp>>,
}

impl ApiKeys {
    pub(crate) fn load(store: &Arc<RecordStore>, config: &AdminConfig) -> Result<Self, LoadError> {
        Ok(Self {
            store: store.clone(),
            oidc: config.oidc.as_ref().map(Oidc::load).transpose()?,
            file: file_key(config)?,
            serves_dashboard: config.bind.is_some(),
            used_at: Mutex::default(),
        })
    }

    /// Checks the files that [`Self::load`] reads.
    pub(crate) fn check(config: &AdminConfig) -> Result<(), LoadError> {
        file_key(config)?;
        config.oidc.as_ref().map(Oidc::load).transpose().map(drop)
    }

    /// The key or login with this id, unless it has ended.
    fn stored(&self, id: &str) -> Option<StoredKey> {
        let is_current =
            !StoredKey::is_login(id) || self.oidc.as_ref().is_some_and(|oidc| id.starts_with(&oidc.id_prefix));
        self.store.directory.unexpired(&StoredKey::record(id), clock::now()).filter(|_| is_current)
    }

    pub fn has_keys(&self) -> bool {
        self.file.is_some() || self.store.directory.keys(|keys| keys.count > 0)
    }

    fn is_suspended(&self, principal: &Principal) -> bool {
        principal.tenant.as_ref().is_some_and(|tenant| self.store.local.policies.is_suspended(tenant))
    }

    /// Whether a principal would still be let in. Streams ask again and again.
    pub fn still_admits(&self, principal: &Principal) -> bool {
        match principal.id.as_deref() {
            None => !self.has_keys(),
            Some(_) if self.is_suspended(principal) => false,
            Some(id) => id == FILE_KEY || self.stored(id).is_some(),
        }
    }

    /// Only hashes are compared, so the time that this takes says nothing about a key.
    fn owner_of(&self, key: &str) -> Option<Principal> {
        let hashed = hash(key);
        if self.file.as_ref() == Some(&hashed) {
            return Some(admin(Some(FILE_KEY), "admin.key_file"));
        }
        let id = key.split('_').nth(1)?;
        let stored = self.stored(id).filter(|stored| stored.hash == hashed)?;
        if !StoredKey::is_login(id) {
            lock(&self.used_at).insert(id.to_owned(), clock::now());
        }
        Some(Principal { id: Some(id.to_owned()), name: stored.name, role: stored.role, tenant: stored.tenant })
    }

    /// The hash of the key or login with this id.
    pub fn hash_of(&self, id: &str) -> Option<String> {
        if id == FILE_KEY { self.file.clone() } else { self.stored(id).map(|stored| stored.hash) }
    }

    /// Who has sent a request with this key.
    pub fn authenticate(&self, key: Option<String>, is_local: bool) -> Answer<Principal> {
        let has_keys = self.has_keys();
        let owner = key.as_deref().and_then(|key| self.owner_of(key));
        match owner {
            Some(owner) if self.is_suspended(&owner) => Err(Problem::forbidden("the tenant of this key is suspended")),
            Some(owner) => Ok(owner),
            None if key.is_some() => Err(Problem::unauthorized("the key is wrong, or was revoked")),
            None if has_keys => Err(Problem::unauthorized(KEY_NEEDED)),
            None if is_local => Ok(without_key()),
            None => Err(Problem::unauthorized(
                "no key exists, so the API accepts requests from this machine only: run `bifroctl keys add NAME --role admin` there",
            )),
        }
    }
}
