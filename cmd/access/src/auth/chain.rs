//! One authentication step on its way through a listener's providers.
//!
//! ```text
//!   start ──► provider 0 ──NotMine──► provider 1 ──NotMine──► … ──► exhausted: refused
//!                │ Now: answered on the shard
//!                └ Later: on the hash pool or the webhook threads; continues there, answers by the reply handle
//! ```
//!
//! Invariants: a step is answered exactly once; a failure of any kind (panic, lost runtime, full queue) is an answer,
//! and it is `Unavailable`; nothing but [`Answer::NotMine`] ever reaches the next provider.

use super::client_id::ClientIdRule;
use super::config::ProviderKind;
use super::database::Database;
use super::pool::{HashPool, Slot};
use super::tenants::ListenerTenants;
use super::users::UserSource;
use crate::lock;
use bifro_api_types::users::{LoginStep, ProviderVerdict};
use bifro_core::credentials::{Proof, Reliance};
use bifro_core::ids::ReqId;
use bifro_core::plugin::{AuthOutcome, AuthRequest, Grant, Refusal};
use bifro_core::tenant::{DEFAULT_TENANT, TenantCtx};
use bifro_core::time::{Calendar, Instant};
use bifro_process::TenantRegistry;
use futures_util::future::BoxFuture;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

/// Logged for a listener whose chain is empty: at the start, and for each client that it refuses.
pub const NO_PROVIDER: &str = "no authentication is configured: set BIFRO_AUTH__PASSWORD_FILE__PATH=FILE to \
    admit its users, or BIFRO_AUTH__ANONYMOUS__LOOPBACK_ONLY=false to admit everybody";

/// A login takes one more place in a queue for this many bytes, so that the places limit the memory too.
const PLACE_BYTES: usize = 4 << 10;

/// Receives asynchronous answers. Called from any thread, once per request.
pub type Reply = Arc<dyn Fn(ReqId, AuthOutcome) + Send + Sync>;

/// A provider's result for one step.
#[derive(Debug)]
pub(super) enum Answer {
    /// The client is authenticated.
    Granted(Box<Grant>),
    /// The exchange needs another step.
    Continue {
        /// For the client.
        data: Box<[u8]>,
        /// For the next step.
        state: Box<[u8]>,
    },
    /// The client is refused, and the chain ends.
    Refused(Refusal),
    /// This provider does not handle the step; try the next one.
    NotMine,
    /// This provider is ready now; ask it once more.
    Again,
    /// This provider goes on in another way.
    Then(Box<Attempt>),
}

/// How a provider produces its answer.
pub(super) enum Attempt {
    /// Immediately.
    Now(Answer),
    /// By a computation that is too slow for a shard. It runs in this slot of the hash pool.
    Compute(Slot, Box<dyn FnOnce() -> Answer + Send>),
    /// By a future on the webhook threads. The future must have its own timeout.
    Wait(BoxFuture<'static, Answer>),
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Attempt")
    }
}

/// One way to authenticate.
pub(super) trait Provider: Send + Sync {
    /// Begins a step. Runs on shards, so it must not block.
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt;

    /// Whether it supports this method of enhanced authentication.
    fn supports_method(&self, _method: &str) -> bool {
        false
    }
}

/// The parts of a running node that providers consult.
#[derive(Debug)]
pub(super) struct Tenancy {
    pub(super) users: Arc<dyn UserSource>,
    pub(super) registry: Arc<TenantRegistry>,
    pub(super) screen: OnceLock<Box<dyn TenantScreen>>,
}

/// Decides whether a login may bring a tenant into being. It runs on shards, so it answers from memory.
pub trait TenantScreen: Send + Sync + fmt::Debug {
    /// Why the clients of `tenant` are refused, if they are.
    fn objection(&self, tenant: &str) -> Option<String>;
}

/// A step and what is known about it, shared by everything that works on it.
#[derive(Debug)]
pub(super) struct Call {
    /// The step.
    pub(super) request: AuthRequest,
    now: Instant,
    calendar: Calendar,
    taken: std::time::Instant,
    tenancy: Option<Arc<Tenancy>>,
    has_waited: AtomicBool,
    abandoned: AtomicBool,
    explanation: Mutex<String>,
    /// What the providers have said, if an operator tries the login.
    trial: Option<Mutex<Vec<LoginStep>>>,
}

impl Call {
    /// A step that begins at `now`.
    pub(super) fn new(request: AuthRequest, now: Instant) -> Self {
        let (calendar, taken) = (Calendar::default(), std::time::Instant::now());
        let (has_waited, abandoned, explanation) = Default::default();
        Self { request, now, calendar, taken, tenancy: None, has_waited, abandoned, explanation, trial: None }
    }

    /// Sets the users and tenants of the node, and the calendar for checking dates in credentials.
    pub(super) fn within(self, tenancy: Option<Arc<Tenancy>>, calendar: Calendar) -> Self {
        Self { tenancy, calendar, ..self }
    }

    /// Marks a login that an operator tries.
    pub(super) fn on_trial(self) -> Self {
        Self { trial: Some(Mutex::default()), ..self }
    }

    pub(super) const fn is_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// What the providers have said in a trial.
    pub(super) fn steps(&self) -> Vec<LoginStep> {
        self.trial.as_ref().map_or_default(|steps| lock(steps).clone())
    }

    /// The users that the management API keeps.
    pub(super) fn users(&self) -> Option<&dyn UserSource> {
        Some(&*self.tenancy.as_ref()?.users)
    }

    /// A tenant that is known to have users. The node remembers each name, so never pass one that a client has made up.
    pub(super) fn tenant(&self, name: &str) -> Option<Arc<TenantCtx>> {
        self.tenancy.as_ref()?.registry.intern(&name.into())
    }

    fn objection_to_tenant(&self, grant: &Grant) -> Option<String> {
        self.tenancy.as_ref()?.screen.get()?.objection(grant.tenant.as_deref().unwrap_or(DEFAULT_TENANT))
    }

    /// How many places it takes in a queue.
    pub(super) fn places(&self) -> u64 {
        let AuthRequest { client_id, username, password, certificate, .. } = &self.request;
        let fields =
            [username.as_deref().map(str::as_bytes), password.as_deref(), certificate.as_ref().map(|it| it.as_bytes())];
        let bytes = client_id.len() + fields.into_iter().flatten().map(<[u8]>::len).sum::<usize>();
        1 + (bytes / PLACE_BYTES) as u64
    }

    /// True only once, so that [`Answer::Again`] cannot loop.
    pub(super) fn waits_first_time(&self) -> bool {
        !self.has_waited.swap(true, Ordering::Relaxed)
    }

    /// The current time, on any thread.
    pub(super) fn now(&self) -> Instant {
        self.now + self.taken.elapsed()
    }

    /// The wall-clock time for checking credentials. Cache lifetimes use [`Self::now`].
    pub(super) fn date(&self) -> Instant {
        self.calendar.date(self.now())
    }

    /// Records why the current provider returns [`Answer::Refused`] or [`Answer::NotMine`], and what to change. The
    /// text is logged after the provider's name, so keep it short and free of secrets.
    pub(super) fn explain(&self, why: impl Into<String>) {
        *lock(&self.explanation) = why.into();
    }

    /// Refuses the client, and [explains](Self::explain) it.
    pub(super) fn refuse(&self, refusal: Refusal, why: impl Into<String>) -> Answer {
        self.explain(why);
        Answer::Refused(refusal)
    }

    /// Leaves the client to the next provider, and [explains](Self::explain) it.
    pub(super) fn pass(&self, why: impl Into<String>) -> Answer {
        self.explain(why);
        Answer::NotMine
    }

    /// Marks the step as cancelled.
    pub(super) fn abandon(&self) {
        self.abandoned.store(true, Ordering::Relaxed);
    }

    /// Whether the step was cancelled.
    pub(super) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Relaxed)
    }
}

/// The providers of one listener, in the order in which they are asked.
#[derive(Clone, Default)]
pub(super) struct Chain {
    /// The providers.
    pub(super) providers: Vec<Arc<dyn Provider>>,
    /// Which client ids an authenticated user may use.
    pub(super) client_id: ClientIdRule,
    /// `auth.client_id_separator`.
    pub(super) separator: Option<char>,
    /// The tenants that the listener leads to.
    pub(super) tenants: ListenerTenants,
    /// The kind of each provider.
    pub(super) kinds: Vec<ProviderKind>,
    /// Adds its rules to the grants of the other providers.
    pub(super) rules: Option<Arc<Database>>,
}

/// Where slow work goes.
#[derive(Clone)]
pub(super) struct Engines {
    /// For CPU-bound work.
    pub(super) pool: Arc<HashPool>,
    /// For I/O.
    pub(super) runtime: tokio::runtime::Handle,
}

/// A step in progress.
pub(super) struct Run {
    chain: Arc<Chain>,
    next: usize,
    /// How the last provider goes on.
    sequel: Option<Box<Attempt>>,
    /// A provider has admitted the client, and the next answer is that of [`Chain::rules`].
    awaits_rules: bool,
    call: Arc<Call>,
    guard: ReplyGuard,
    engines: Engines,
    /// The providers' explanations so far.
    reasons: String,
}

/// Guarantees a reply: dropping it unused refuses the client.
struct ReplyGuard {
    req: ReqId,
    reply: Option<Reply>,
}

impl ReplyGuard {
    /// Sends nothing, because the caller returns the answer directly.
    fn disarm(mut self) {
        self.reply = None;
    }

    fn send(mut self, outcome: AuthOutcome) {
        if let Some(reply) = self.reply.take() {
            reply(self.req, outcome);
        }
    }
}

impl Drop for ReplyGuard {
    fn drop(&mut self) {
        if let Some(reply) = self.reply.take() {
            reply(self.req, AuthOutcome::Refused(Refusal::Unavailable, "a provider has failed".into()));
        }
    }
}

enum Progress {
    Done(ReplyGuard, AuthOutcome),
    Moved,
}

impl Run {
    /// A step at the head of `chain`.
    pub(super) fn new(chain: Arc<Chain>, call: Arc<Call>, req: ReqId, reply: Reply, engines: Engines) -> Self {
        Self {
            chain,
            next: 0,
            sequel: None,
            awaits_rules: false,
            call,
            guard: ReplyGuard { req, reply: Some(reply) },
            engines,
            reasons: String::new(),
        }
    }

    /// Starts on the shard. `None` means that the reply handle will be called.
    pub(super) fn start(self) -> Option<AuthOutcome> {
        match self.advance() {
            Progress::Done(guard, outcome) => {
                guard.disarm();
                Some(outcome)
            }
            Progress::Moved => None,
        }
    }

    /// Continues on another thread, with the answer of an asynchronous provider.
    fn resume(mut self, answer: Answer) {
        let progress = match self.decide(answer) {
            Some(outcome) => Progress::Done(self.guard, outcome),
            None => self.advance(),
        };
        if let Progress::Done(guard, outcome) = progress {
            guard.send(outcome);
        }
    }

    fn next_attempt(&mut self) -> Option<Attempt> {
        if let Some(sequel) = self.sequel.take() {
            return Some(*sequel);
        }
        let provider = Arc::clone(self.chain.providers.get(self.next)?);
        self.next += 1;
        Some(self.catch_up().unwrap_or_else(|| provider.attempt(&self.call)))
    }

    /// A node that may have missed a ban, a suspension or a change of users fetches it before it asks any provider.
    fn catch_up(&self) -> Option<Attempt> {
        let caught_up = self.call.users()?.catching_up().filter(|_| self.call.waits_first_time())?;
        let call = self.call.clone();
        Some(Attempt::Wait(Box::pin(async move {
            if caught_up.await {
                return Answer::Again;
            }
            call.refuse(Refusal::Unavailable, "this node is still fetching the changes of rights that it has missed")
        })))
    }

    /// Tries the providers in order until one decides or continues asynchronously.
    fn advance(mut self) -> Progress {
        while let Some(attempt) = self.next_attempt() {
            match attempt {
                Attempt::Now(answer) => {
                    if let Some(outcome) = self.decide(answer) {
                        return Progress::Done(self.guard, outcome);
                    }
                }
                Attempt::Compute(slot, work) => {
                    let pool = Arc::clone(&self.engines.pool);
                    pool.submit(slot, move || {
                        if !self.call.is_abandoned() {
                            self.resume(work());
                        }
                    });
                    return Progress::Moved;
                }
                Attempt::Wait(work) => {
                    let runtime = self.engines.runtime.clone();
                    // The task is not joined. Every provider has a timeout, and if the runtime drops the task, its
                    // guard replies.
                    drop(runtime.spawn(async move {
                        let answer = work.await;
                        self.resume(answer);
                    }));
                    return Progress::Moved;
                }
            }
        }
        let refusal = exhausted(&self.chain, &self.call.request);
        let unknown = "no provider of the listener knows the client";
        self.note(if self.chain.providers.is_empty() { NO_PROVIDER } else { unknown });
        Progress::Done(self.guard, AuthOutcome::Refused(refusal, self.reasons.into()))
    }

    /// Converts the last provider's answer to an outcome. `None` means that the next provider is tried.
    fn decide(&mut self, answer: Answer) -> Option<AuthOutcome> {
        let refusal = match self.vet(answer) {
            Answer::Granted(mut grant) => {
                self.note_step(ProviderVerdict::Accepted, "");
                if let (Proof::None, Some(kind)) = (grant.credentials.proof, self.answering()) {
                    grant.credentials.proof = super::grounds::proof_of(kind);
                }
                if let Some(database) =
                    self.chain.rules.as_ref().filter(|_| self.answering() != Some(ProviderKind::Database))
                {
                    self.sequel = Some(Box::new(database.clone().add_rules(self.call.clone(), grant)));
                    self.awaits_rules = true;
                    return None;
                }
                super::notes::add_certificate(&self.call, &mut grant);
                grant.credentials.certificate = reliance(&self.call.request);
                return Some(AuthOutcome::Granted(grant));
            }
            Answer::Continue { data, state } => return Some(AuthOutcome::Continue { data: Some(data), state }),
            Answer::Refused(refusal) => refusal,
            Answer::Again => {
                self.next -= 1;
                return None;
            }
            Answer::Then(attempt) => {
                self.sequel = Some(attempt);
                return None;
            }
            Answer::NotMine => {
                self.note_explanation(ProviderVerdict::Passed, "");
                return None;
            }
        };
        self.note_explanation(ProviderVerdict::Refused, "refuses the client");
        Some(AuthOutcome::Refused(refusal, std::mem::take(&mut self.reasons).into()))
    }

    /// The provider that was asked last.
    fn answering(&self) -> Option<ProviderKind> {
        if self.awaits_rules { Some(ProviderKind::Database) } else { self.chain.kinds.get(self.next - 1).copied() }
    }

    /// Keeps a grant within the tenant that the listener has chosen, and refuses one that the node does not accept.
    fn vet(&self, answer: Answer) -> Answer {
        let (call, chain) = (&self.call, &self.chain);
        let Answer::Granted(mut grant) = answer else { return answer };
        if let Some(kind) = self.answering().filter(|_| !self.awaits_rules)
            && let Err(why) = chain.tenants.confine(kind, &call.request, &mut grant)
        {
            call.refuse(Refusal::NotAuthorized, why)
        } else if changes_identity(&call.request, &grant) {
            call.refuse(Refusal::NotAuthorized, "the client has become another user")
        } else if !chain.client_id.admits(chain.separator, &call.request, &grant.user) {
            call.refuse(Refusal::ClientId, format!("{:?} may not have this client id: see auth.client_id", grant.user))
        } else if self.is_disabled(&grant) {
            call.refuse(Refusal::NotAuthorized, "the user is disabled")
        } else if let Some(why) = call.objection_to_tenant(&grant) {
            call.refuse(Refusal::NotAuthorized, why)
        } else {
            Answer::Granted(grant)
        }
    }

    /// A user that the API has disabled stays out, whichever other provider knows it too.
    fn is_disabled(&self, grant: &Grant) -> bool {
        let users = self.call.users().filter(|_| self.chain.kinds.get(self.next - 1) != Some(&ProviderKind::Users));
        let tenant = grant.tenant.as_deref().unwrap_or(DEFAULT_TENANT);
        users.and_then(|users| users.user(tenant, &grant.user)).is_some_and(|user| user.disabled.is_some())
    }

    /// Records the last provider's explanation, or `otherwise` if it gave none.
    fn note_explanation(&mut self, verdict: ProviderVerdict, otherwise: &str) {
        let explanation = std::mem::take(&mut *lock(&self.call.explanation));
        self.note_step(verdict, &explanation);
        let explanation = if explanation.is_empty() { otherwise } else { &explanation };
        if let Some(kind) = self.answering().filter(|_| !explanation.is_empty()) {
            self.note(&format!("auth.{kind}: {explanation}"));
        }
    }

    fn note_step(&self, verdict: ProviderVerdict, detail: &str) {
        if let (Some(steps), Some(kind)) = (&self.call.trial, self.answering()) {
            lock(steps).push(LoginStep { provider: kind.to_string(), verdict, detail: detail.to_owned() });
        }
    }

    fn note(&mut self, reason: &str) {
        if !self.reasons.is_empty() {
            self.reasons.push_str("; ");
        }
        self.reasons.push_str(reason);
    }
}

/// What the listener has relied on for the client's certificate. A re-authentication does not change that.
fn reliance(request: &AuthRequest) -> Option<Arc<Reliance>> {
    match request.enhanced.as_ref().and_then(|enhanced| enhanced.reauthenticates.as_ref()) {
        Some(client) => client.credentials.certificate.clone(),
        None => request.certificate.as_ref()?.reliance(),
    }
}

/// Re-authentication must not hand a session to another tenant or user.
fn changes_identity(request: &AuthRequest, grant: &Grant) -> bool {
    let session = request.enhanced.as_ref().and_then(|enhanced| enhanced.reauthenticates.as_ref());
    let tenant = grant.tenant.as_deref().unwrap_or(DEFAULT_TENANT);
    session.is_some_and(|client| client.user != grant.user || *client.tenant != *tenant)
}

/// The refusal of a client that no provider knows.
fn exhausted(chain: &Chain, request: &AuthRequest) -> Refusal {
    match &request.enhanced {
        Some(enhanced) if !chain.providers.iter().any(|provider| provider.supports_method(&enhanced.method)) => {
            Refusal::BadMethod // [MQTT5-4.12.0-1]
        }
        None if request.username.is_none() && request.password.is_none() => Refusal::NotAuthorized,
        _ => Refusal::BadCredentials,
    }
}
