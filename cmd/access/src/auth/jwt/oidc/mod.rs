//! Signs people in with OpenID Connect: the authorization code flow, with PKCE.
//!
//! No node keeps anything between the two steps, so a browser may come back to any of them. The browser keeps a random
//! *verifier*, and `state`, `nonce` and the challenge of PKCE are all hashes of it.
//!
//! People sign in seldom. So the provider's document and keys and the client's secret are read each time, and are
//! never out of date.

mod grants;
#[cfg(test)]
mod tests;

pub use grants::{Rights, check};

use super::keys::{Claims, KEYS_BYTES_MAX, KeySet};
use super::{claims, discovery};
use crate::auth::error::LoadError;
use crate::auth::http_client::{self, CallError, Caller};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifro_core::config::OidcConfig;
use bifro_core::time::Instant;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// How long the provider may take for one request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// By how much its clock may differ.
const LEEWAY: Duration = Duration::from_secs(60);
const SECRET_BYTES_MAX: usize = 4_096;

/// Why a sign-in has failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The provider is down, or its answer is unusable.
    #[error("the identity provider cannot be used, so sign in with an API key: {0}")]
    Provider(String),
    /// The code or the token proves nothing.
    #[error("the sign-in is refused: {0}")]
    Unproven(String),
}

/// A person whom the provider has confirmed.
#[derive(Debug)]
pub struct Person {
    pub name: String,
    /// What the person may do, or why nothing.
    pub rights: Result<Rights, String>,
}

/// What a browser brings back from the provider, with what it has kept.
#[derive(Deserialize)]
#[cfg_attr(test, derive(Clone))]
#[serde(deny_unknown_fields)]
pub struct Callback {
    code: String,
    state: String,
    verifier: String,
    redirect_uri: String,
}

/// The identity provider of `[admin.oidc]`.
pub struct Provider {
    config: OidcConfig,
    document_url: Url,
    caller: Caller,
}

/// What the provider's document says.
struct Endpoints {
    authorization: Url,
    token: Url,
    userinfo: Option<Url>,
    keys: Url,
    takes_basic: bool,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: Option<String>,
}

/// Shows no secret.
impl std::fmt::Debug for Provider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Provider")
    }
}

/// With an empty purpose, this is the challenge of PKCE.
fn derive(purpose: &str, verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, [purpose, verifier].concat().as_bytes()))
}

fn unusable(url: &Url, error: &CallError) -> Failure {
    Failure::Provider(format!("{}: {error}", http_client::redacted(url)))
}

fn read_secret(file: &str) -> Result<String, LoadError> {
    let refuse = |problem: &str| LoadError::setting("admin.oidc.client_secret_file", format!("{file}: {problem}"));
    let text =
        bifro_transport::files::read_text(Path::new(file), SECRET_BYTES_MAX).map_err(|it| refuse(&it.problem))?;
    match text.trim() {
        "" => Err(refuse("is empty; for a public client, remove this key")),
        secret if secret.contains('\n') => Err(refuse("has several lines; write only the secret into it")),
        secret => Ok(secret.to_owned()),
    }
}

impl Provider {
    /// Reads the files of a table that has passed [`check`]. The provider is not called.
    ///
    /// # Errors
    /// [`LoadError`], with the key.
    pub fn load(config: &OidcConfig) -> Result<Self, LoadError> {
        config.client_secret_file.as_deref().map(read_secret).transpose()?;
        let proxy = http_client::parse_proxy("admin.oidc.proxy_url", config.proxy_url.as_deref())?;
        let ca_file = config.ca_file.as_deref().map(Path::new);
        let issuer = http_client::parse_url("admin.oidc.issuer_url", &config.issuer_url)?;
        Ok(Self {
            document_url: discovery::document_url(&issuer),
            caller: Caller::new(proxy.as_ref(), "admin.oidc.ca_file", ca_file, TIMEOUT)?,
            config: config.clone(),
        })
    }

    /// Its table.
    pub const fn config(&self) -> &OidcConfig {
        &self.config
    }

    /// Where a browser goes to sign in. `verifier` must be random, and known only to that browser.
    ///
    /// # Errors
    /// [`Failure::Provider`].
    pub async fn begin(&self, verifier: &str, redirect_uri: &str) -> Result<String, Failure> {
        let mut url = self.endpoints().await?.authorization;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.config.client_id),
            ("redirect_uri", redirect_uri),
            ("scope", &self.config.scopes.join(" ")),
            ("state", &derive("state ", verifier)),
            ("nonce", &derive("nonce ", verifier)),
            ("code_challenge", &derive("", verifier)),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url.into())
    }

    /// Finds out who has come back.
    ///
    /// # Errors
    /// [`Failure`].
    pub async fn finish(&self, callback: &Callback, now: Instant) -> Result<Person, Failure> {
        if callback.state != derive("state ", &callback.verifier) {
            return Err(Failure::Unproven("this browser has not begun it; sign in again".to_owned()));
        }
        let endpoints = self.endpoints().await?;
        let Tokens { id_token, access_token } = self.redeem(&endpoints, callback).await?;
        // Keycloak creates the key of an algorithm only when it signs the first token with it.
        let keys = self.read(&endpoints.keys, None, |body| KeySet::from_jwks(body, false)).await?;
        let mut claims = keys.verify(&id_token, &[]).map_err(|why| Failure::Unproven(why.reason().to_owned()))?;
        check_token(&self.config, &claims, &derive("nonce ", &callback.verifier), now)
            .map_err(|problem| Failure::Unproven(format!("the provider's token is wrong: {problem}")))?;
        // Many providers keep names and groups out of the token. A missing claim could make a later grant decide.
        let are_enough = grants::are_enough(&self.config, &claims);
        if let Some((url, token)) = endpoints.userinfo.zip(access_token).filter(|_| self.config.ask_userinfo)
            && !(are_enough && grants::has_name(&self.config, &claims))
        {
            let parse = |body: &[u8]| serde_json::from_slice::<Claims>(body).map_err(|_| "it is no JSON".to_owned());
            match self.read(&url, Some(&token), parse).await {
                Ok(about) if about.get("sub") == claims.get("sub") => claims = grants::merge(claims, about),
                Ok(_) => return Err(Failure::Unproven("the provider's userinfo is about another person".to_owned())),
                Err(Failure::Provider(why)) if !are_enough => {
                    return Err(Failure::Provider(format!(
                        "{why}; if the token has all claims, set ask_userinfo = false"
                    )));
                }
                Err(_) => {}
            }
        }
        Ok(Person { name: grants::name(&self.config, &claims), rights: grants::decide(&self.config, &claims) })
    }

    async fn endpoints(&self) -> Result<Endpoints, Failure> {
        let origin = &self.document_url;
        let parse = |body: &[u8]| {
            let keys = discovery::key_set_url(&self.config.issuer_url, origin, body)?;
            let document: Value = serde_json::from_slice(body).unwrap_or_default();
            let url = |name| discovery::endpoint(origin, name, document[name].as_str().unwrap_or_default());
            let methods = document["token_endpoint_auth_methods_supported"].as_array();
            Ok(Endpoints {
                authorization: url("authorization_endpoint")?,
                token: url("token_endpoint")?,
                userinfo: url("userinfo_endpoint").ok(),
                keys,
                takes_basic: methods.is_none_or(|methods| methods.contains(&"client_secret_basic".into())),
            })
        };
        self.read(origin, None, parse).await
    }

    async fn read<T>(
        &self,
        url: &Url,
        bearer: Option<&str>,
        parse: impl FnOnce(&[u8]) -> Result<T, String>,
    ) -> Result<T, Failure> {
        let request = |client: &Client| bearer.into_iter().fold(client.get(url.clone()), RequestBuilder::bearer_auth);
        let body = async { http_client::body(self.caller.send(request).await?, KEYS_BYTES_MAX).await };
        body.await.and_then(|body| parse(&body).map_err(CallError::Content)).map_err(|error| unusable(url, &error))
    }

    /// Exchanges the code for tokens.
    async fn redeem(&self, endpoints: &Endpoints, callback: &Callback) -> Result<Tokens, Failure> {
        let (url, secret) = (&endpoints.token, self.config.client_secret_file.as_deref().map(read_secret).transpose());
        let secret = secret.map_err(|error| Failure::Provider(error.to_string()))?;
        let basic = secret.as_deref().filter(|_| endpoints.takes_basic);
        let (mut status, mut answer) = self.present(url, callback, basic, secret.as_deref()).await?;
        // The document lists the methods of all clients. This one may be registered for the other method.
        if basic.is_some() && answer["error"] == "invalid_client" {
            (status, answer) = self.present(url, callback, None, secret.as_deref()).await?;
        }
        let told = || claims::shown(answer.get("error_description").unwrap_or(&answer["error"]));
        match answer["error"].as_str() {
            Some("invalid_grant") => Err(Failure::Unproven(format!("the provider says {}; sign in again", told()))),
            Some(_) => Err(Failure::Provider(format!("it says {}; check client_id and client_secret_file", told()))),
            None if !status.is_success() => Err(unusable(url, &CallError::Status(status.as_u16()))),
            None => Tokens::deserialize(&answer).map_err(|_| unusable(url, &CallError::Content("no ID token".into()))),
        }
    }

    /// Sends the code. Without `basic`, the secret is in the form.
    async fn present(
        &self,
        url: &Url,
        callback: &Callback,
        basic: Option<&str>,
        secret: Option<&str>,
    ) -> Result<(StatusCode, Value), Failure> {
        let id = self.config.client_id.as_str();
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "authorization_code")
            .append_pair("code", &callback.code)
            .append_pair("redirect_uri", &callback.redirect_uri)
            .append_pair("code_verifier", &callback.verifier)
            .extend_pairs(basic.is_none().then_some(("client_id", id)))
            .extend_pairs(secret.filter(|_| basic.is_none()).map(|it| ("client_secret", it)))
            .finish();
        // RFC 6749, 2.3.1.
        let encode = |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
        let request = |client: &Client| {
            let request = client.post(url.clone()).header(ACCEPT, "application/json").body(form.clone());
            let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            basic.into_iter().fold(request, |request, secret| request.basic_auth(encode(id), Some(encode(secret))))
        };
        let response = self.caller.send(request).await.map_err(|error| unusable(url, &error))?;
        let status = response.status();
        let body = http_client::any_body(response, KEYS_BYTES_MAX).await.map_err(|error| unusable(url, &error))?;
        Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
    }
}

/// OpenID Connect Core 1.0, 3.1.3.7.
fn check_token(config: &OidcConfig, token: &Claims, nonce: &str, now: Instant) -> Result<(), String> {
    let check = |claim, wanted: &String, key: &str| {
        claims::check_named(token, claim, std::slice::from_ref(wanted), || format!("admin.oidc.{key}"))
    };
    claims::text(token, "sub")?;
    check("iss", &config.issuer_url, "issuer_url")?;
    check("aud", &config.client_id, "client_id")?;
    if token.contains_key("azp") {
        check("azp", &config.client_id, "client_id")?;
    }
    if claims::text(token, "nonce")? != nonce {
        return Err("its nonce is of another sign-in".to_owned());
    }
    let is_dated = token.get("iat").and_then(claims::instant).is_some_and(|at| at <= now + LEEWAY);
    if !is_dated || !token.contains_key("exp") {
        return Err("it lacks iat or exp, or was issued in the future; is a clock wrong?".to_owned());
    }
    claims::check_times(token, now, LEEWAY, true).map(drop)
}
