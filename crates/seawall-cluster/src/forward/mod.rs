//! Lets every process serve a system that has one leader: a standby forwards HTTP requests to it, as Vault's do.
//!
//! | role | a request is |
//! |---|---|
//! | leader | served |
//! | standby | forwarded with the caller's credentials, which the leader checks |
//! | no leader known, or the lease has lapsed | held until there is a leader or its deadline passes |
//!
//! A request is forwarded at most once. A process that receives a forwarded request and does not lead returns it to
//! the sender unprocessed, which then looks for the leader again.
//!
//! A leader may close the connection or fall silent after a write was sent, also during an orderly hand-over. The write
//! can be sent to the next leader only if it is idempotent, so the standby gives it an idempotency key if it has none.

pub(crate) mod message;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method};
use seawall_net::client::{Client, Payload};
use seawall_net::host::{Host, chain};
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use seawall_net::{idempotency, random};
use seawall_policy::Clock;
use seawall_policy::deadline::{self, Deadline};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use crate::leadership::{Leadership, Role};
use crate::{Snapshot, lease};

/// Marks a response that may not reflect the latest writes.
pub const STALE: HeaderName = HeaderName::from_static("seawall-stale");
/// Marks a request that a standby has forwarded.
const FORWARDED: HeaderName = HeaderName::from_static("seawall-forwarded");
/// The value of [`FORWARDED`] from a standby that cannot reach the store either, and so will find no other leader.
const CUT_OFF: &str = "cut-off";
/// Marks the refusal of a forwarded request.
const NOT_LEADER: HeaderName = HeaderName::from_static("seawall-not-leader");
/// The code of an error after which nothing was written, because this process does not lead.
const STANDBY: &str = "standby";

/// Requests that wait for a leader. Each keeps its admission permit, so this leaves some for stale reads.
const HELD_MAX: usize = 1_024;
/// Pause before a held request is tried again, unless the leader changes earlier.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a former leader may stay silent. One that handed over is still finishing its responses.
const FORMER_LEADER_WAIT: Duration = Duration::from_secs(1);
/// Time beyond the deadline for the leader's own response, which says whether a write was started.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// Routes each request to the leader.
pub struct Forwarder {
    leadership: Leadership,
    client: Client,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    held: Semaphore,
    may_be_stale: fn(&Method, &str) -> bool,
    accepts_key: fn(&str) -> bool,
}

/// Why an attempt to forward produced no response.
enum AttemptError {
    NotProcessed,
    OutcomeUnknown,
}

impl Forwarder {
    /// A forwarder that serves nothing once the lease has lapsed.
    #[must_use]
    pub fn new(leadership: Leadership, host: &Host) -> Forwarder {
        Forwarder {
            leadership,
            client: Client::for_peers(host),
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
            held: Semaphore::new(HELD_MAX),
            may_be_stale: |_, _| false,
            accepts_key: |_| false,
        }
    }

    /// After the lease has lapsed, keeps serving the requests whose method and path `is_read` accepts, and marks the
    /// responses as [`STALE`].
    #[must_use]
    pub fn with_stale_reads(self, is_read: fn(&Method, &str) -> bool) -> Forwarder {
        Forwarder { may_be_stale: is_read, ..self }
    }

    /// Adds an idempotency key to forwarded writes that need one. `accepts_key` says for which paths a request with
    /// a key may be repeated.
    #[must_use]
    pub fn with_generated_keys(self, accepts_key: fn(&str) -> bool) -> Forwarder {
        Forwarder { accepts_key, ..self }
    }

    /// Counts every one of the system's `instances` but the one at `own` as a standby to hand over to.
    #[must_use]
    pub fn with_instances(self, mut instances: watch::Receiver<Snapshot>, own: SocketAddr) -> Forwarder {
        let (leadership, tasks) = (self.leadership.clone(), self.tasks.clone());
        self.tasks.critical("standbys", async move {
            while !tasks.is_stopping() {
                let has_other = instances.borrow_and_update().instances.iter().any(|other| other.addr != own);
                leadership.set_has_standby(has_other);
                if instances.changed().await.is_err() {
                    return;
                }
            }
        });
        self
    }

    /// Wraps the routes that only the leader may serve.
    pub fn wrap(self, router: Router) -> Router {
        router.layer(from_fn_with_state(Arc::new(self), handle))
    }

    /// Serves the request in this process if its role allows that, and otherwise returns it.
    async fn try_serve(&self, request: Request, next: &Next) -> Result<Response, Box<Request>> {
        if let Some(_permit) = self.leadership.admit() {
            let response = next.clone().run(request).await;
            return Ok(message::end_events_on(response, || self.left(Role::Leader)));
        }
        let is_lapsed = self.leadership.status().role == Role::Lapsed;
        // The sender of a forwarded request may find a leader instead.
        if !is_lapsed
            || request.headers().get(FORWARDED).is_some_and(|sender| sender != CUT_OFF)
            || !(self.may_be_stale)(request.method(), request.uri().path())
        {
            return Err(Box::new(request));
        }
        let mut response = next.clone().run(request).await;
        response.headers_mut().insert(STALE, HeaderValue::from_static("true"));
        Ok(response)
    }

    /// Tries until some leader, which may be this process, responds.
    async fn serve_through_leader(&self, request: Request, next: &Next) -> Result<Response, Problem> {
        let fallback = || Deadline::after(self.clock.now(), lease::TTL);
        let deadline = request.extensions().get::<Deadline>().copied().unwrap_or_else(fallback);
        let (head, body) = request.into_parts();
        let mut payload = message::buffer(body).await?;
        let is_idempotent = head.method.is_idempotent() || head.headers.contains_key(idempotency::KEY);
        let (mut changes, mut held, mut is_outcome_unknown) = (self.leadership.subscribe(), None, false);
        while !deadline.is_past(self.clock.now()) && payload.is_replayable() {
            changes.mark_unchanged();
            let role = self.leadership.status().role;
            if let Some(leader) = role.leader_addr(0) {
                match self.forward(leader, role, &head, &mut payload, deadline).await {
                    Ok(response) => return Ok(response),
                    Err(AttemptError::NotProcessed) => {}
                    Err(AttemptError::OutcomeUnknown) => is_outcome_unknown = true,
                }
                self.leadership.refresh();
                if is_outcome_unknown && !is_idempotent {
                    break;
                }
            } else {
                let request = Request::from_parts(head.clone(), message::take(&mut payload));
                match self.try_serve(request, next).await {
                    Ok(response) => return Ok(response),
                    Err(request) => message::put_back(&mut payload, request.into_body()),
                }
            }
            held = held.or_else(|| self.held.try_acquire().ok());
            if held.is_none() || self.leadership.is_retired() {
                break;
            }
            drop(timeout(RETRY_INTERVAL, changes.changed()).await);
        }
        if is_outcome_unknown && !head.method.is_safe() {
            let message = "the leader did not respond; retry the request with the same Idempotency-Key";
            return Err(Problem::outcome_unknown(message).with_code("unknown_outcome"));
        }
        Err(standby("no leader could be reached in time"))
    }

    async fn forward(
        &self,
        leader: SocketAddr,
        role: Role,
        head: &Parts,
        payload: &mut Payload,
        deadline: Deadline,
    ) -> Result<Response, AttemptError> {
        let remaining = deadline.remaining(self.clock.now());
        let mut head = message::forwarded_head(head);
        let sender = if self.leadership.status().problem.is_some() { CUT_OFF } else { "true" };
        head.headers.insert(FORWARDED, HeaderValue::from_static(sender));
        let remaining_ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX).max(1);
        head.headers.insert(deadline::HEADER, HeaderValue::from(remaining_ms));
        let sending = self.client.send(leader, head, payload, CONNECT_TIMEOUT, remaining + RESPONSE_GRACE);
        let abandoned = async {
            self.left(role.clone()).await;
            // Longer than connecting takes, so a request that was never sent is known as such.
            sleep(FORMER_LEADER_WAIT.max(CONNECT_TIMEOUT + RETRY_INTERVAL)).await;
        };
        let result = tokio::select! {
            result = sending => result,
            () = abandoned => return Err(AttemptError::OutcomeUnknown),
        };
        match result {
            Ok(response) if response.headers().contains_key(NOT_LEADER) => Err(AttemptError::NotProcessed),
            Ok(response) => {
                let response = message::relay(response, self.left(role.clone()), FORMER_LEADER_WAIT);
                Ok(message::end_events_on(response, || self.left(role)))
            }
            Err(error) => {
                tracing::debug!(%leader, error = chain(&error), "cannot forward to the leader");
                Err(if error.reached { AttemptError::OutcomeUnknown } else { AttemptError::NotProcessed })
            }
        }
    }

    /// Completes once this process no longer has `role`.
    fn left(&self, role: Role) -> impl Future<Output = ()> + Send + use<> {
        let (leadership, mut changes) = (self.leadership.clone(), self.leadership.subscribe());
        async move { while leadership.status().role == role && changes.changed().await.is_ok() {} }
    }
}

async fn handle(State(forwarder): State<Arc<Forwarder>>, request: Request, next: Next) -> Response {
    let is_forwarded = is_forwarded(&request);
    if is_forwarded {
        forwarder.leadership.set_has_standby(true);
    }
    match forwarder.try_serve(request, &next).await {
        // The term ended while the request was being served.
        Ok(response) if is_forwarded && is_standby_error(&response) => {
            ([(NOT_LEADER, "true")], response).into_response()
        }
        Ok(response) => response,
        Err(request) if is_forwarded => {
            forwarder.leadership.refresh();
            // An unread body would reset the connection, and the sender would not learn that it may retry.
            drop(message::buffer(request.into_body()).await);
            ([(NOT_LEADER, "true")], standby("this process is not the leader")).into_response()
        }
        Err(mut request) => {
            let has_own_key = add_key(&mut request, forwarder.accepts_key);
            let mut response = forwarder.serve_through_leader(*request, &next).await.into_response();
            if has_own_key {
                response.headers_mut().remove(idempotency::REPLAYED);
            }
            let tasks = forwarder.tasks.clone();
            message::end_events_on(response, || async move { _ = tasks.stopping().await })
        }
    }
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

fn is_forwarded(request: &Request) -> bool {
    request.headers().contains_key(FORWARDED)
}

fn is_standby_error(response: &Response) -> bool {
    response.extensions().get::<Problem>().is_some_and(|problem| problem.code == STANDBY)
}

fn standby(message: &'static str) -> Problem {
    Problem::unavailable(message).with_code(STANDBY).retry_in(lease::RENEW)
}
