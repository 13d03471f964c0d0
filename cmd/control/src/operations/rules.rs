//! What would decide on a client besides its rules.

use crate::Control;
use bifro_access::acl::Prediction;
use bifro_broker::Bans;
use bifro_core::client::ClientInfo;

/// Why a client cannot connect at all.
pub fn barrier(control: &Control, client: &ClientInfo) -> Option<String> {
    if control.local.policies.is_suspended(&client.tenant) {
        return Some("the tenant is suspended".to_owned());
    }
    if control.accounts.snapshot().user(&client.tenant, &client.user).is_some_and(|user| user.disabled.is_some()) {
        return Some("the user is disabled".to_owned());
    }
    control.directory.bans()?.of_client(client).map(str::to_owned)
}

/// A check has no login, so it lacks the permissions and the values of placeholders that a login brings.
pub fn why_unknown(control: &Control, prediction: Prediction) -> Option<String> {
    if prediction.needs_attributes {
        return Some("a rule for this topic needs a value from the client's token or certificate".to_owned());
    }
    let auth = control.local.auth().filter(|_| !prediction.precedes_login)?;
    let mut providers = auth.outside_providers();
    providers.extend(auth.has_rules_for_all_logins().then(|| "database".to_owned()));
    let bring_rules = Vec::from_iter(["database", "http", "jwt"].into_iter().filter(|name| providers.contains(*name)));
    (!bring_rules.is_empty()).then(|| {
        format!("a login through {} can bring rules, which `bifroctl users try` lists", bring_rules.join(" or "))
    })
}
