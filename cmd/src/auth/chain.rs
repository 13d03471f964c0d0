//! One authentication step on its way through a listener's providers.
//!
//! ```text
//!   start ──► provider 0 ──NotMine──► provider 1 ──NotMine──► … ──► exhausted: refused
//!                │ Now: answered on the shard
//!                └ Later: on the hash pool or the admin runtime; goes on from there, answers through the reply handle
//! ```
//!
//! Invariants: a step is answered exactly once; a failure of any kind (panic, lost runtime, full queue) is an answer, and it is
//! `Unavailable`; nothing but [`Answer::NotMine`] ever reaches the next provider.

use super::client_id::ClientIdRule;
use super::config::ProviderKind;
use super::pool::{HashPool, Slot};
use bifro_core::ids::ReqId;
use bifro_core::plugin::{AuthOutcome, AuthRequest, Grant, Refusal};
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_core::time::{Calendar, Instant};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// Where answers that were not given at once go: called from any thread, once per request.
pub type Reply = Arc<dyn Fn(ReqId, AuthOutcome) + Send + Sync>;

/// What a provider says about a step.
#[derive(Debug)]
pub(super) enum Answer {
    /// The client is who it says.
    Granted(Box<Grant>),
    /// The exchange goes on.
    Continue {
        /// For the client.
        data: Box<[u8]>,
        /// For the next step.
        state: Box<[u8]>,
    },
    /// The client is refused; nobody else is asked.
    Refused(Refusal),
    /// The step is none of this provider's business: ask the next one.
    NotMine,
}

/// How a provider goes about a step.
pub(super) enum Attempt {
    /// It knows already.
    Now(Answer),
    /// It has to compute for longer than a shard may; the slot is in the hash pool.
    Compute(Slot, Box<dyn FnOnce() -> Answer + Send>),
    /// It has to wait for somebody; runs on the admin runtime, and bounds its own waiting.
    Wait(Pin<Box<dyn Future<Output = Answer> + Send>>),
}

/// One way to authenticate.
pub(super) trait Provider: Send + Sync + fmt::Debug {
    /// Begins a step. Runs on shards, so it must not block.
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt;

    /// Whether it speaks this method of enhanced authentication.
    fn speaks(&self, _method: &str) -> bool {
        false
    }
}

/// A step and what is known about it, shared by everything that works on it.
#[derive(Debug)]
pub(super) struct Call {
    /// The step.
    pub(super) request: AuthRequest,
    now: Instant,
    calendar: Calendar,
    taken: std::time::Instant,
    abandoned: AtomicBool,
    explanation: Mutex<String>,
}

impl Call {
    /// A step that begins at `now`.
    pub(super) fn new(request: AuthRequest, now: Instant) -> Self {
        let (calendar, taken) = (Calendar::default(), std::time::Instant::now());
        Self { request, now, calendar, taken, abandoned: AtomicBool::new(false), explanation: Mutex::default() }
    }

    /// Dates in credentials are compared with what this shows.
    pub(super) fn dated_by(self, calendar: Calendar) -> Self {
        Self { calendar, ..self }
    }

    /// The time, also on other threads than the one that knew it.
    pub(super) fn now(&self) -> Instant {
        self.now + self.taken.elapsed()
    }

    /// What dates in credentials are compared with. How long an answer is remembered goes by [`Self::now`].
    pub(super) fn date(&self) -> Instant {
        self.calendar.date(self.now())
    }

    /// Why the provider that is asked will say [`Answer::Refused`] or [`Answer::NotMine`], and what to change: a few words for the log,
    /// without secrets. The provider's name is put before them.
    pub(super) fn explain(&self, why: impl Into<String>) {
        *self.explanation.lock().unwrap_or_else(PoisonError::into_inner) = why.into();
    }

    fn take_explanation(&self) -> String {
        std::mem::take(&mut *self.explanation.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Nobody waits for the answer any more.
    pub(super) fn abandon(&self) {
        self.abandoned.store(true, Ordering::Relaxed);
    }

    /// Whether work on it would be in vain.
    pub(super) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Relaxed)
    }
}

/// The providers of one listener, in the order in which they are asked.
#[derive(Debug, Default)]
pub(super) struct Chain {
    /// The providers.
    pub(super) providers: Vec<Arc<dyn Provider>>,
    /// Which client ids they may have whom a provider admits.
    pub(super) client_id: ClientIdRule,
    /// What they are called.
    pub(super) kinds: Vec<ProviderKind>,
}

/// Where slow work goes.
#[derive(Clone, Debug)]
pub(super) struct Engines {
    /// Computing.
    pub(super) pool: Arc<HashPool>,
    /// Waiting.
    pub(super) runtime: tokio::runtime::Handle,
}

/// A step in progress.
pub(super) struct Run {
    chain: Arc<Chain>,
    next: usize,
    call: Arc<Call>,
    debt: Debt,
    engines: Engines,
    /// Why nobody has admitted the client yet.
    reasons: String,
}

/// An answer owed: dropping it unpaid refuses the client.
struct Debt {
    req: ReqId,
    reply: Option<Reply>,
}

impl Debt {
    /// The answer is given by the caller.
    fn settle(mut self) {
        self.reply = None;
    }

    fn pay(mut self, outcome: AuthOutcome) {
        if let Some(reply) = self.reply.take() {
            reply(self.req, outcome);
        }
    }
}

impl Drop for Debt {
    fn drop(&mut self) {
        if let Some(reply) = self.reply.take() {
            reply(self.req, AuthOutcome::Refused(Refusal::Unavailable, "a provider has failed".into()));
        }
    }
}

enum Progress {
    Done(Debt, AuthOutcome),
    Moved,
}

impl Run {
    /// A step at the head of `chain`.
    pub(super) fn new(chain: Arc<Chain>, call: Arc<Call>, req: ReqId, reply: Reply, engines: Engines) -> Self {
        Self { chain, next: 0, call, debt: Debt { req, reply: Some(reply) }, engines, reasons: String::new() }
    }

    /// Begins, on the shard. None means that the reply handle will be called.
    pub(super) fn start(self) -> Option<AuthOutcome> {
        match self.advance() {
            Progress::Done(debt, outcome) => {
                debt.settle();
                Some(outcome)
            }
            Progress::Moved => None,
        }
    }

    /// Goes on, on another thread, with the answer of the provider that needed time.
    fn resume(mut self, answer: Answer) {
        let progress = match self.judge(answer) {
            Some(outcome) => Progress::Done(self.debt, outcome),
            None => self.advance(),
        };
        if let Progress::Done(debt, outcome) = progress {
            debt.pay(outcome);
        }
    }

    /// Asks one provider after the other until there is an answer or one needs time.
    fn advance(mut self) -> Progress {
        while let Some(provider) = self.chain.providers.get(self.next) {
            self.next += 1;
            match Arc::clone(provider).attempt(&self.call) {
                Attempt::Now(answer) => {
                    if let Some(outcome) = self.judge(answer) {
                        return Progress::Done(self.debt, outcome);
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
                    // Nobody joins the task: every provider bounds its waiting, and a task that the runtime drops answers by
                    // the debt it holds.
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
        self.note(if self.chain.providers.is_empty() { crate::config::NO_PROVIDER } else { unknown });
        Progress::Done(self.debt, AuthOutcome::Refused(refusal, self.reasons.into()))
    }

    /// What the answer of the provider that was asked last means for the client; none if the next one is to be asked.
    fn judge(&mut self, answer: Answer) -> Option<AuthOutcome> {
        let refusal = match answer {
            Answer::Granted(grant) if is_somebody_else(&self.call.request, &grant) => {
                self.call.explain("the client has become another user");
                Refusal::NotAuthorized
            }
            Answer::Granted(grant) if !self.chain.client_id.admits(&self.call.request, &grant.user) => {
                self.call.explain(format!("{:?} may not have this client id: see auth.client_id", grant.user));
                Refusal::ClientId
            }
            Answer::Granted(grant) => return Some(AuthOutcome::Granted(grant)),
            Answer::Continue { data, state } => return Some(AuthOutcome::Continue { data: Some(data), state }),
            Answer::Refused(refusal) => refusal,
            Answer::NotMine => {
                self.note_explanation("");
                return None;
            }
        };
        self.note_explanation("refuses the client");
        Some(AuthOutcome::Refused(refusal, std::mem::take(&mut self.reasons).into()))
    }

    /// Takes over what the provider that was asked last has to say, or else `otherwise`.
    fn note_explanation(&mut self, otherwise: &str) {
        let told = self.call.take_explanation();
        let told = if told.is_empty() { otherwise } else { &told };
        if let Some(kind) = self.chain.kinds.get(self.next - 1).filter(|_| !told.is_empty()) {
            self.note(&format!("auth.{kind}: {told}"));
        }
    }

    fn note(&mut self, reason: &str) {
        if !self.reasons.is_empty() {
            self.reasons.push_str("; ");
        }
        self.reasons.push_str(reason);
    }
}

/// Re-authentication must not hand a session to another tenant or user.
fn is_somebody_else(request: &AuthRequest, grant: &Grant) -> bool {
    let session = request.enhanced.as_ref().and_then(|enhanced| enhanced.reauthenticates.as_ref());
    let tenant = grant.tenant.as_deref().unwrap_or(DEFAULT_TENANT);
    session.is_some_and(|client| client.user != grant.user || *client.tenant != *tenant)
}

/// The refusal of a client that no provider knows.
fn exhausted(chain: &Chain, request: &AuthRequest) -> Refusal {
    match &request.enhanced {
        Some(enhanced) if !chain.providers.iter().any(|provider| provider.speaks(&enhanced.method)) => {
            Refusal::BadMethod // [MQTT5-4.12.0-1]
        }
        None if request.username.is_none() && request.password.is_none() => Refusal::NotAuthorized,
        _ => Refusal::BadCredentials,
    }
}
