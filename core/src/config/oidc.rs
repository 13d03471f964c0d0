//! `[admin.oidc]`: how people sign in with OpenID Connect.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// `[admin.oidc]`: the provider, and who may do what.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OidcConfig {
    /// The issuer, exactly as `iss` has it.
    pub issuer_url: String,
    /// The dashboard's name at the provider.
    pub client_id: String,
    /// File with its secret; none for a public client.
    pub client_secret_file: Option<String>,
    /// What is asked of the provider.
    pub scopes: Vec<String>,
    /// The claim that names a person.
    pub name_claim: String,
    /// Whether claims that the token lacks are asked of the provider.
    pub ask_userinfo: bool,
    /// How long a sign-in lasts, in seconds.
    pub lifetime_s: u32,
    /// PEM file of the CAs to trust for the provider; none: the public ones.
    pub ca_file: Option<String>,
    /// HTTP proxy through which it is called.
    pub proxy_url: Option<String>,
    /// The first that fits a person decides.
    pub grant: Vec<OidcGrant>,
}

/// `[[admin.oidc.grant]]`: a role for the people with a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcGrant {
    /// The name or path of the claim.
    pub claim: String,
    /// What it must equal or contain.
    pub value: String,
    /// `viewer`, `operator` or `admin`.
    pub role: String,
    /// The only tenant that they see.
    pub tenant: Option<String>,
    /// The claim that names that tenant instead.
    pub tenant_claim: Option<String>,
}

impl Default for OidcConfig {
    fn default() -> Self {
        Self {
            issuer_url: String::new(),
            client_id: String::new(),
            client_secret_file: None,
            scopes: ["openid", "profile", "email"].map(String::from).into(),
            name_claim: "email".into(),
            ask_userinfo: true,
            lifetime_s: 8 * 3_600,
            ca_file: None,
            proxy_url: None,
            grant: Vec::new(),
        }
    }
}
