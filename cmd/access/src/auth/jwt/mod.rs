//! JSON Web Tokens (RFC 7519), in a CONNECT's password or user name, or as the single step of the enhanced
//! authentication method `JWT`, which lets a client re-authenticate with a fresh token on a live connection.
//!
//! Anything that looks like a token is decided here: if it is invalid, the chain ends. The key's type determines the
//! possible algorithms, never the token (RFC 8725 section 3.1).
//!
//! [`Issuers`] is the provider: it finds the token and hands it to the [`Jwt`] of its issuer.

mod claims;
mod discovery;
mod grounds;
mod issuers;
mod keys;
pub mod oidc;
mod remote;
mod required;
mod signature;
mod tables;

pub(super) use self::claims::Token;
pub(super) use self::issuers::Issuers;
pub(super) use self::tables::check_tables;

use self::keys::{KeySet, Unverified, parse_algorithms};
use self::remote::{Fetched, RemoteKeys};
use super::chain::{Answer, Attempt, Call};
use super::config::JwtConfig;
use super::error::LoadError;
use bifro_core::plugin::{Grant, Refusal};
use jsonwebtoken::Algorithm;
use std::sync::Arc;

/// Longest token, in bytes; longer ones are refused unread.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Checks the tokens of one table, `[auth.jwt]` or an `[[auth.jwt_issuer]]`.
struct Jwt {
    config: JwtConfig,
    algorithms: Vec<Algorithm>,
    keys: Keys,
}

enum Keys {
    Fixed(KeySet),
    Remote(Arc<RemoteKeys>),
}

impl Jwt {
    /// Loads the keys, or starts fetching them from a URL. `before` is a table with the
    /// [same source](remote::is_same), whose fetched keys are reused.
    ///
    /// # Errors
    /// [`LoadError`], with key or file.
    fn load(config: &JwtConfig, runtime: &tokio::runtime::Handle, before: Option<&Self>) -> Result<Self, LoadError> {
        let algorithms = parse_algorithms(config)?;
        let url = config.url();
        let keys = match (&config.secret_file, &config.public_key_file, &config.jwks_file, url) {
            (Some(path), None, None, None) => Keys::Fixed(KeySet::from_secret_file(path)?),
            (None, Some(path), None, None) => Keys::Fixed(KeySet::from_pem_file(path)?),
            (None, None, Some(path), None) => Keys::Fixed(KeySet::from_jwks_file(path)?),
            (None, None, None, Some(url)) => Keys::Remote(match before {
                Some(Self { keys: Keys::Remote(keys), .. }) => Arc::clone(keys),
                _ => Arc::new(RemoteKeys::start(config, url, runtime)?),
            }),
            _ => return Err(LoadError::setting(config.name(), "set exactly one source of keys")),
        };
        if let Keys::Fixed(set) = &keys
            && !algorithms.is_empty()
            && !algorithms.iter().any(|algorithm| set.supports(*algorithm))
        {
            return Err(LoadError::setting(config.key("algorithms"), "lists no algorithm that fits the keys"));
        }
        Ok(Self { config: config.clone(), algorithms, keys })
    }

    fn verify(self: Arc<Self>, call: &Arc<Call>, token: Box<str>) -> Attempt {
        let remote = match &self.keys {
            Keys::Fixed(set) => return Attempt::Now(self.decide(call, &token, Some(set))),
            Keys::Remote(remote) => Arc::clone(remote),
        };
        let Fetched { keys: known, finished } = remote.snapshot();
        let lacks_key = |set: &KeySet| set.verify(&token, &self.algorithms) == Err(Unverified::UnknownKey);
        let is_unknown = known.as_deref().is_none_or(lacks_key);
        let Some(wait) = is_unknown.then(|| remote.refetch(finished)).flatten() else {
            return Attempt::Now(self.decide(call, &token, known.as_deref()));
        };
        let call = Arc::clone(call);
        Attempt::Wait(Box::pin(async move {
            let fresh = wait.await;
            self.decide(&call, &token, fresh.as_deref())
        }))
    }

    /// Checks a token against `keys`. Without keys the answer is `Unavailable`.
    fn decide(&self, call: &Call, token: &str, keys: Option<&KeySet>) -> Answer {
        let Some(keys) = keys else {
            let key = self.config.key(self.config.url_key());
            let why = format!("there are no keys yet: {key} has not answered with a usable key set");
            return call.refuse(Refusal::Unavailable, why);
        };
        let (claims, key) = match keys.verify_with_key(token, &self.algorithms) {
            Ok(verified) => verified,
            Err(unverified) => return call.refuse(Refusal::BadCredentials, unverified.explain(&self.config)),
        };
        match claims::to_grant(&self.config, &call.request, &claims, call.date()) {
            Ok(grant) => {
                let grounds = Arc::new(self.grounds_of(&claims, key));
                let token = Arc::new(Token::new(&self.config, claims));
                Answer::Granted(Box::new(Grant { attributes: vec![token, grounds], ..grant }))
            }
            Err(problem) => {
                let user = claims::find(&claims, &self.config.user_claim).ok().flatten();
                let whose = user.map_or_default(|user| format!(" of {}", claims::shown(user)));
                let table = self.config.mention();
                call.refuse(Refusal::BadCredentials, format!("the token{whose}{table} is refused: {problem}"))
            }
        }
    }
}

#[cfg(test)]
mod rsa_vectors;
#[cfg(test)]
mod tests;
