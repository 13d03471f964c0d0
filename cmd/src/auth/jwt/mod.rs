//! JSON Web Tokens (RFC 7519), in a CONNECT's password or user name, or as the single step of the enhanced
//! authentication method `JWT`, which lets a client re-authenticate with a fresh token on a live connection.
//!
//! Anything that looks like a token is decided here: if it is invalid, the chain ends. The key's type determines the
//! possible algorithms, never the token (RFC 8725 section 3.1).

mod claims;
mod keys;
mod remote;

use self::keys::{Claims, KeySet, Unverified, parse_algorithms};
use self::remote::{Fetched, RemoteKeys};
use super::chain::{Answer, Attempt, Call, Provider};
use super::config::{JwtConfig, TokenField};
use super::error::LoadError;
use bifro_core::plugin::Refusal;
use jsonwebtoken::Algorithm;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The method's name in CONNECT and AUTH.
const METHOD: &str = "JWT";

/// Longest token, in bytes; longer ones are refused unread.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The provider.
#[derive(Debug)]
pub(super) struct Jwt {
    config: JwtConfig,
    algorithms: Vec<Algorithm>,
    keys: Keys,
    has_warned_of_audience: AtomicBool,
}

#[derive(Debug)]
enum Keys {
    Fixed(KeySet),
    Remote(Arc<RemoteKeys>),
}

impl Jwt {
    /// Loads the keys, or starts fetching them from a URL. `before` is the provider being replaced; its fetched keys
    /// are reused if their source is unchanged.
    ///
    /// # Errors
    /// [`LoadError`], with key or file.
    pub(super) fn load(
        config: &JwtConfig,
        runtime: &tokio::runtime::Handle,
        before: Option<&Self>,
    ) -> Result<Self, LoadError> {
        let algorithms = parse_algorithms(&config.algorithms)?;
        if config.jwks_url.is_some() && config.audience.is_empty() {
            tracing::warn!(
                "auth.jwt.audience is not set: tokens that the issuer behind jwks_url makes for other services are accepted as well"
            );
        }
        let keys = match (&config.secret_file, &config.public_key_file, &config.jwks_file, &config.jwks_url) {
            (Some(path), None, None, None) => Keys::Fixed(KeySet::from_secret_file(path)?),
            (None, Some(path), None, None) => Keys::Fixed(KeySet::from_pem_file(path)?),
            (None, None, Some(path), None) => Keys::Fixed(KeySet::from_jwks_file(path)?),
            (None, None, None, Some(url)) => Keys::Remote(match before {
                Some(Self { config: old, keys: Keys::Remote(keys), .. }) if remote::is_same(old, config) => {
                    Arc::clone(keys)
                }
                _ => Arc::new(RemoteKeys::start(config, url, runtime)?),
            }),
            _ => return Err(LoadError::setting("auth.jwt", "set exactly one source of keys")),
        };
        if let Keys::Fixed(set) = &keys
            && !algorithms.is_empty()
            && !algorithms.iter().any(|algorithm| set.supports(*algorithm))
        {
            return Err(LoadError::setting("auth.jwt.algorithms", "lists none that the keys can be used with"));
        }
        Ok(Self { config: config.clone(), algorithms, keys, has_warned_of_audience: AtomicBool::new(false) })
    }

    /// Fetches of a key set that failed.
    pub(super) fn failures(&self) -> u64 {
        match &self.keys {
            Keys::Fixed(_) => 0,
            Keys::Remote(remote) => remote.failures(),
        }
    }

    fn verify(self: Arc<Self>, call: &Arc<Call>, token: Box<str>) -> Attempt {
        let remote = match &self.keys {
            Keys::Fixed(set) => return Attempt::Now(self.decide(call, &token, Some(set))),
            Keys::Remote(remote) => Arc::clone(remote),
        };
        let Fetched { keys: known, finished } = remote.snapshot();
        let is_unknown = match &known {
            Some(set) => matches!(set.verify(&token, &self.algorithms), Err(Unverified::UnknownKey)),
            None => true,
        };
        if !is_unknown {
            return Attempt::Now(self.decide(call, &token, known.as_deref()));
        }
        let Some(wait) = remote.refetch(finished) else {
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
            call.explain("there are no keys yet: auth.jwt.jwks_url has not answered");
            return Answer::Refused(Refusal::Unavailable);
        };
        match keys.verify(token, &self.algorithms) {
            Ok(claims) => match claims::to_grant(&self.config, &call.request, &claims, call.date()) {
                Ok(grant) => {
                    self.warn_of_audience(&claims);
                    return Answer::Granted(Box::new(grant));
                }
                Err(problem) => {
                    let user = claims::find(&claims, &self.config.user_claim).ok().flatten();
                    let whose = user.map(|user| format!(" of {}", claims::shown(user)));
                    call.explain(format!("the token{} is refused: {problem}", whose.unwrap_or_default()));
                }
            },
            Err(unverified) => call.explain(unverified.as_str()),
        }
        Answer::Refused(Refusal::BadCredentials)
    }

    /// Warns once if tokens have an audience but none is configured.
    fn warn_of_audience(&self, claims: &Claims) {
        if let Some(audience) = claims.get("aud").filter(|_| self.config.audience.is_empty())
            && !self.has_warned_of_audience.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                "auth.jwt.audience is not set, and tokens are for the audience {}: those that the same issuer makes for other services \
                 are accepted as well. Set audience to what tokens for this broker have",
                claims::shown(audience)
            );
        }
    }

    /// The token in a step, if it has one.
    fn token(&self, call: &Call) -> Option<Result<Box<str>, Refusal>> {
        let request = &call.request;
        if let Some(enhanced) = &request.enhanced {
            let data = self.supports_method(&enhanced.method).then_some(enhanced.data.as_deref())?;
            let token = data.and_then(|bytes| std::str::from_utf8(bytes).ok());
            return Some(token.map(Box::from).ok_or(Refusal::BadCredentials));
        }
        let text = match self.config.token {
            TokenField::Password => std::str::from_utf8(request.password.as_deref()?).ok()?,
            TokenField::Username => request.username.as_deref()?,
        };
        keys::looks_like_token(text).then(|| Ok(text.into()))
    }
}

impl Provider for Jwt {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        match self.token(call) {
            None => {
                call.explain("there is no token where auth.jwt.token has it looked for");
                Attempt::Now(Answer::NotMine)
            }
            Some(Ok(token)) if token.len() <= TOKEN_BYTES_MAX => self.verify(call, token),
            Some(Ok(token)) => {
                call.explain(format!("the token has {} bytes, and at most {TOKEN_BYTES_MAX} are read", token.len()));
                Attempt::Now(Answer::Refused(Refusal::BadCredentials))
            }
            Some(Err(refusal)) => {
                call.explain("the authentication data is no token");
                Attempt::Now(Answer::Refused(refusal))
            }
        }
    }

    fn supports_method(&self, method: &str) -> bool {
        method == METHOD
    }
}

#[cfg(test)]
mod rsa_vectors;
#[cfg(test)]
mod tests;
