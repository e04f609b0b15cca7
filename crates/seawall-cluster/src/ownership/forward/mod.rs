//! Lets every process accept any HTTP request: one for another process's range is forwarded to its owner, with the
//! caller's credentials. While a range has no owner, its requests are held until their deadlines.
//!
//! A request is forwarded at most once. A process that receives one for a range that it does not own returns it to the
//! sender unprocessed, which then looks for the owner again.
//!
//! An owner may close the connection or fall silent after a write was sent. The write can be sent to the next owner only
//! if it is idempotent, so the sender gives it an idempotency key if it has none.

mod message;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode};
use seawall_net::client::Payload;
use seawall_net::host::{Host, chain};
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use seawall_net::{idempotency, random};
use seawall_policy::deadline::{self, Deadline};
use tokio::sync::Semaphore;

use super::call::FORMER_OWNER_WAIT;
use super::{CallError, Member, Ownership, Permit, Range, Route};
use crate::lease;

/// Marks a request that another process has forwarded.
const FORWARDED: HeaderName = HeaderName::from_static("seawall-forwarded");
/// Marks the refusal of a forwarded request.
const NOT_OWNER: HeaderName = HeaderName::from_static("seawall-not-leader");
/// The code of an error after which nothing was written, because no owner was reached.
const STANDBY: &str = "standby";

/// Requests that wait for an owner. Each keeps its admission permit, so this leaves some for the other ranges.
const HELD_MAX: usize = 1_024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time beyond the deadline for the owner's own response, which says whether a write was started.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// Finds the range of a request; `None` if any process can serve it.
pub type RangeOf = Box<dyn Fn(&Request) -> Option<Range> + Send + Sync>;

/// Routes each request to the owner of its range.
pub struct Forwarder {
    ownership: Ownership,
    range_of: RangeOf,
    accepts_key: fn(&str) -> bool,
    tasks: Tasks,
    held: Semaphore,
}

impl Forwarder {
    /// A forwarder that does not repeat a write without an idempotency key.
    #[must_use]
    pub fn new(ownership: Ownership, range_of: RangeOf, host: &Host) -> Forwarder {
        let (tasks, held) = (host.tasks.clone(), Semaphore::new(HELD_MAX));
        Forwarder { ownership, range_of, accepts_key: |_| false, tasks, held }
    }

    /// Adds an idempotency key to forwarded writes that need one. `accepts_key` says for which paths a request with
    /// a key may be repeated.
    #[must_use]
    pub fn with_generated_keys(self, accepts_key: fn(&str) -> bool) -> Forwarder {
        Forwarder { accepts_key, ..self }
    }

    /// Wraps a system's routes. A handler for a range finds its `Arc<Term>` in the request's extensions.
    pub fn wrap(self, router: Router) -> Router {
        router.layer(from_fn_with_state(Arc::new(self), handle))
    }

    /// Tries until some owner, which may be this process, responds.
    async fn serve_through_owner(
        &self,
        range: Range,
        request: Request,
        next: &Next,
    ) -> Result<Response, Problem> {
        let fallback = || Deadline::after(self.ownership.0.lease.clock.now(), lease::TTL);
        let deadline = request.extensions().get::<Deadline>().copied().unwrap_or_else(fallback);
        let (head, body) = request.into_parts();
        let mut payload = message::buffer(body).await?;
        let is_idempotent = head.method.is_idempotent() || head.headers.contains_key(idempotency::KEY);
        let is_write = !head.method.is_safe();
        let (mut held, mut is_outcome_unknown) = (None, false);

        let response = loop {
            match self.ownership.route(range) {
                Some(Route::Local(permit)) => {
                    let request = Request::from_parts(head, message::take(&mut payload));
                    break serve(permit, request, next).await;
                }
                Some(Route::Remote(owner)) => {
                    match self.forward(range, &owner, &head, &mut payload, deadline).await {
                        Ok(response) => break response,
                        Err(error) => is_outcome_unknown |= error == CallError::OutcomeUnknown,
                    }
                }
                None => {}
            }
            held = held.or_else(|| self.held.try_acquire().ok());
            let may_retry =
                held.is_some() && payload.is_replayable() && (is_idempotent || !is_outcome_unknown);
            if !may_retry
                || self.ownership.is_unavailable(range)
                || !self.ownership.before_retry(deadline.at).await
            {
                break standby("no owner could be reached in time").into_response();
            }
        };

        // A later refusal must not hide that an earlier attempt may have been applied.
        if is_outcome_unknown && is_write && response.status() == StatusCode::SERVICE_UNAVAILABLE {
            let message = "the owner did not respond; retry the request with the same Idempotency-Key";
            return Err(Problem::outcome_unknown(message).with_code("unknown_outcome"));
        }
        Ok(response)
    }

    async fn forward(
        &self,
        range: Range,
        owner: &Member,
        head: &Parts,
        payload: &mut Payload,
        deadline: Deadline,
    ) -> Result<Response, CallError> {
        let (addr, shared) = (owner.addr(0).ok_or(CallError::NotProcessed)?, &self.ownership.0);
        let remaining = deadline.remaining(shared.lease.clock.now());
        let mut head = message::forwarded_head(head);
        head.headers.insert(FORWARDED, HeaderValue::from_static("true"));
        let remaining_ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX).max(1);
        head.headers.insert(deadline::HEADER, HeaderValue::from(remaining_ms));
        let sending = shared.client.send(addr, head, payload, CONNECT_TIMEOUT, remaining + RESPONSE_GRACE);
        match self.ownership.while_reachable(owner, sending).await.ok_or(CallError::OutcomeUnknown)? {
            Ok(response) if response.headers().contains_key(NOT_OWNER) => Err(CallError::NotProcessed),
            Ok(response) => {
                let response = message::relay(response, self.moved(range, owner), FORMER_OWNER_WAIT);
                Ok(message::end_events_on(response, || self.moved(range, owner)))
            }
            Err(error) => {
                tracing::debug!(%addr, error = chain(&error), "cannot forward to the owner");
                self.ownership.suspect(owner);
                Err(if error.reached { CallError::OutcomeUnknown } else { CallError::NotProcessed })
            }
        }
    }

    /// Completes once `owner` no longer has the range.
    fn moved(&self, range: Range, owner: &Member) -> impl Future<Output = ()> + Send + use<> {
        let (ownership, number) = (self.ownership.clone(), owner.number);
        async move {
            let has_moved = |view: &super::View| view.owner(range).is_none_or(|owner| owner.number != number);
            drop(ownership.subscribe().wait_for(has_moved).await);
        }
    }
}

async fn serve(permit: Permit, mut request: Request, next: &Next) -> Response {
    let term = Arc::clone(&permit);
    request.extensions_mut().insert(term.clone());
    message::end_events_on(next.clone().run(request).await, || async move { term.ended().await })
}

async fn handle(State(forwarder): State<Arc<Forwarder>>, mut request: Request, next: Next) -> Response {
    let Some(range) = (forwarder.range_of)(&request) else { return next.run(request).await };
    if request.headers().contains_key(FORWARDED) {
        if let Some(permit) = forwarder.ownership.admit_forwarded(range).await {
            return serve(permit, request, &next).await;
        }
        // An unread body would reset the connection, and the sender would not learn that it may retry.
        drop(message::buffer(request.into_body()).await);
        return ([(NOT_OWNER, "true")], standby("this process does not own the range")).into_response();
    }
    if let Some(Route::Local(permit)) = forwarder.ownership.route(range) {
        return serve(permit, request, &next).await;
    }
    let has_own_key = add_key(&mut request, forwarder.accepts_key);
    let mut response = forwarder.serve_through_owner(range, request, &next).await.into_response();
    forwarder.ownership.add_hint(range, response.headers_mut());
    if has_own_key {
        response.headers_mut().remove(idempotency::REPLAYED);
    }
    let tasks = forwarder.tasks.clone();
    message::end_events_on(response, || async move { _ = tasks.stopping().await })
}

/// Adds an idempotency key if the request needs one and its path accepts one. Returns whether it did.
pub(crate) fn add_key(request: &mut Request, accepts_key: fn(&str) -> bool) -> bool {
    let is_needed = !request.method().is_idempotent() && !request.headers().contains_key(idempotency::KEY);
    if is_needed
        && accepts_key(request.uri().path())
        && let Some(key) = random::hex_id().ok().and_then(|key| HeaderValue::try_from(key).ok())
    {
        request.headers_mut().insert(idempotency::KEY, key);
        return true;
    }
    false
}

fn standby(message: &'static str) -> Problem {
    Problem::unavailable(message).with_code(STANDBY).retry_in(lease::RENEW)
}
