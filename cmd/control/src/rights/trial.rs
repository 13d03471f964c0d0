//! Tries a login for an operator. The answer tells whether any tenant's password is right, so it needs an admin of the
//! whole cluster.

use super::rules::barrier;
use crate::Answer;
use crate::calls::entries::transport_named;
use crate::records::RecordStore;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_access::auth::notes;
use bifro_access::auth::terms::Terms;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::users::{LoginVerdict, TrialLogin};
use bifro_core::client::{ClientInfo, Version};
use bifro_core::plugin::{Action, AuthOutcome, AuthRequest, ClientCertificate, Effect, Rule};
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_transport::stage::server_name;
use std::net::SocketAddr;
use std::sync::Arc;

/// It has the form of the ids that the broker assigns.
const ASSIGNED_ID: &str = "auto-00000000000000000000000000000000";

/// The index of the only listener that has this port or address.
fn listener_named(listeners: &[(&str, String)], name: Option<&str>) -> Answer<usize> {
    let fits = |address: &str| name.is_none_or(|name| address == name || address.rsplit(':').next() == Some(name));
    if let [index] = Vec::from_iter((0..listeners.len()).filter(|&index| fits(&listeners[index].1)))[..] {
        return Ok(index);
    }
    let addresses = Vec::from_iter(listeners.iter().map(|(_, address)| &**address));
    Err(Problem::invalid("listener", format!("name one listener of this node: {}", addresses.join(", "))))
}

fn request_of(listeners: &[(&str, String)], login: TrialLogin) -> Answer<AuthRequest> {
    let listener = listener_named(listeners, login.listener.as_deref())?;
    let ip = login.address.map(|address| address.parse()).transpose();
    let ip = ip.map_err(|_| Problem::invalid("address", "expected an IP address, such as 10.0.0.7"))?;
    let certificate = match (login.certificate.map(|der| STANDARD.decode(der)), login.common_name) {
        (None, name) => name.map(|name| ClientCertificate::CommonName(name.into())),
        (Some(Ok(der)), None) => Some(ClientCertificate::Der(der.into(), Arc::default())),
        _ => return Err(Problem::invalid("certificate", "expected DER in Base64, and no common_name")),
    };
    Ok(AuthRequest {
        listener: listener as u16,
        version: Version::V5,
        transport: transport_named(listeners[listener].0),
        peer: ip.map(|ip| SocketAddr::new(ip, 0)),
        elsewhere: None,
        client_id: login.client_id.as_deref().unwrap_or(ASSIGNED_ID).into(),
        username: login.username.map(Into::into),
        password: login.password.map(|password| password.into_bytes().into()),
        certificate,
        server_name: login.server_name.and_then(|name| server_name(name.as_bytes())),
        tenant: None,
        user_properties: Vec::new(),
        enhanced: None,
    })
}

fn shown((Rule { effect, action, pattern }, terms): (&Rule, Terms<'_>)) -> String {
    let action = action.map_or("all", |action| if action == Action::Publish { "publish" } else { "subscribe" });
    format!("{} {action} {terms}{pattern}", if *effect == Effect::Allow { "allow" } else { "deny" })
}

pub async fn try_login(store: Arc<RecordStore>, _: Principal, login: TrialLogin) -> Answer<LoginVerdict> {
    let auth = store.local.auth().ok_or_else(|| Problem::unavailable("the node is starting: try again"))?;
    let (request, clock) = (request_of(store.local.listeners(), login)?, &store.local.clock);
    let (grant, steps) = match auth.try_login(request.clone(), clock.now(), clock.calendar()).await {
        (AuthOutcome::Granted(grant), steps) => (grant, steps),
        (AuthOutcome::Refused(_, why), steps) => {
            return Ok(LoginVerdict { steps, refusal: Some(why.into()), ..LoginVerdict::default() });
        }
        (AuthOutcome::Continue { .. }, _) => unreachable!("only enhanced authentication has further steps"),
    };
    let client = ClientInfo {
        tenant: grant.tenant.unwrap_or_else(|| DEFAULT_TENANT.into()),
        user: grant.user,
        client_id: request.client_id,
        version: request.version,
        transport: request.transport,
        peer: request.peer.map(Into::into),
        rules: grant.rules.into(),
        expires_at: grant.expires_at,
        credentials: grant.credentials,
    };
    Ok(LoginVerdict {
        steps,
        refusal: barrier(&store, &client),
        tenant: Some(client.tenant.to_string()),
        user: Some(client.user.to_string()),
        permissions: notes::permissions(&client.rules).map(shown).collect(),
    })
}
