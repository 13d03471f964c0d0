//! `rules_for_all_logins`: the rules of clients that another provider has admitted.

use super::query::{self, TENANT, USERNAME, Values};
use super::{Database, Receipt, answered, digest};
use crate::auth::chain::{Answer, Attempt, Call};
use crate::auth::http_client::CallError;
use crate::auth::notes;
use bifro_core::plugin::{AuthRequest, Grant, Rule};
use bifro_core::tenant::DEFAULT_TENANT;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// An answer to `rules_query`.
pub(super) struct Rules {
    pub(super) rules: Vec<Rule>,
    left_out: Option<String>,
    /// The epoch before the query.
    epoch: u64,
}

impl Rules {
    fn add_to(&self, mut grant: Box<Grant>, call: &Call, values: Values) -> Answer {
        grant.rules.push(notes::note(notes::ROWS, &(call.date().as_micros() / 1_000).to_string()));
        grant.rules.extend_from_slice(&self.rules);
        grant.rules.push(Receipt(values, [0, digest(&self.rules)]).note());
        Answer::Granted(grant)
    }
}

impl Database {
    /// Appends the client's rules to those of `grant`, or refuses the client.
    pub(in crate::auth) fn add_rules(self: Arc<Self>, call: Arc<Call>, grant: Box<Grant>) -> Attempt {
        let values = self.values_of(&call.request, &grant);
        let fields = values.iter().flat_map(|(name, value)| [Some(name.as_bytes()), Some(value.as_bytes())]);
        let key = self.rules.key(&Vec::from_iter(fields));
        if let Some(found) =
            self.rules.answer(&key, call.now()).filter(|it| self.is_current(it.epoch) && !call.is_trial())
        {
            return Attempt::Now(found.add_to(grant, &call, values));
        }
        let place = match self.admit(&call, grant.tenant.as_ref()) {
            Ok(place) => place,
            Err(refusal) => return Attempt::Now(refusal),
        };
        Attempt::Wait(Box::pin(async move {
            let found = loop {
                match self.ask(&call, &place, self.look_up_rules(&values)).await {
                    Ok(found) if self.is_current(found.epoch) => break Arc::new(found),
                    // A refresh since the query has not seen this client.
                    Ok(_) => {}
                    Err(refusal) => return refusal,
                }
            };
            self.warn_of_rows(&call, &grant.user, found.left_out.as_deref());
            self.rules.remember(key, found.clone(), self.ttl, call.now());
            found.add_to(grant, &call, values)
        }))
    }

    pub(super) async fn look_up_rules(&self, values: &Values) -> Result<Result<Rules, String>, CallError> {
        let epoch = self.epoch.load(Ordering::SeqCst);
        answered(Box::pin(self.read_rules(values)).await.map(|(rules, left_out)| Rules { rules, left_out, epoch }))
    }

    /// The user and the tenant are the proven ones, whatever CONNECT says.
    fn values_of(&self, request: &AuthRequest, grant: &Grant) -> Values {
        // A re-authentication comes without the certificate.
        let earlier = request.enhanced.as_ref().and_then(|enhanced| Receipt::of(enhanced.reauthenticates.as_ref()?));
        let value = |name| match name {
            USERNAME => (!grant.user.is_empty()).then(|| grant.user.to_string()),
            TENANT => Some(grant.tenant.as_deref().unwrap_or(DEFAULT_TENANT).to_owned()),
            _ => query::value(request, name).or_else(|| earlier.as_ref()?.0.get(name).cloned()),
        };
        let names = self.rules_query.iter().flat_map(|query| &query.names);
        names.filter_map(|&name| Some((name.to_owned(), value(name)?))).collect()
    }
}
