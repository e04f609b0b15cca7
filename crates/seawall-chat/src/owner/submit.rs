//! Takes a command to the owner of its actor, and retries while ranges move or actors restart.

use std::time::Duration;

use seawall_cluster::ownership::{Permit, Route};
use seawall_policy::retry::{self, Backoff};
use seawall_policy::{Mono, Outcome, Rng};
use tokio::time::timeout;

use super::actors::{ActorKey, AttemptError, AttemptResult};
use super::limits::{ACTOR_LOSSES_MAX, CONFLICTS_MAX, REQUEST_TIMEOUT_MAX, RETRY_DELAY};
use super::{Client, remote, routing};
use crate::command::{CommandRequest, CommandResponse};
use crate::error::ApiError;

impl Client {
    /// Executes a command. While its owner changes or its actor restarts, retries with the same key until the
    /// request's timeout.
    ///
    /// # Errors
    /// The command was not applied, except with [`ApiError::OutcomeUnknown`], where it may have been.
    pub async fn submit(&self, request: CommandRequest) -> Result<CommandResponse, ApiError> {
        let deadline = self.deadline_of(&request);
        let actor_key = routing::actor_of(&self.0.storage, &request).await?;
        // The owner decides, so that commands that write nothing still succeed.
        let is_held = || self.0.storage.shards.of(actor_key.hk()).holds_writes();
        let result = self.submit_to(actor_key, &request, deadline).await;
        result
            .map_err(|error| if error == ApiError::Overloaded && is_held() { ApiError::Held } else { error })
    }

    /// The headers that lead a balancer to the owner of a channel, if that is another process.
    pub(crate) async fn hint_for(&self, channel: crate::id::Id) -> Option<http::HeaderMap> {
        if self.0.ownership.view().members().len() == 1 {
            return None;
        }
        let (actor_key, mut headers) =
            (routing::of_channel(&self.0.storage, channel).await.ok()?, http::HeaderMap::new());
        self.0.ownership.add_hint(actor_key.range(), &mut headers);
        Some(headers).filter(|headers| !headers.is_empty())
    }

    pub(super) fn deadline_of(&self, request: &CommandRequest) -> Mono {
        self.0.clock.now() + Duration::from_millis(request.timeout_ms).min(REQUEST_TIMEOUT_MAX)
    }

    /// Like [`Client::submit`], for a given actor.
    pub(super) async fn submit_to(
        &self,
        actor_key: ActorKey,
        request: &CommandRequest,
        deadline: Mono,
    ) -> Result<CommandResponse, ApiError> {
        let mut is_outcome_unknown = false;
        let (mut attempts, mut actor_losses, mut conflicts) = (0, 0, 0);
        let mut rng = Rng::new(self.0.seed ^ u128::from_be_bytes(request.key) as u64);
        loop {
            let mut view = self.0.ownership.subscribe();
            let error = match self.attempt(actor_key, request, deadline, is_outcome_unknown).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_owner_changing = error == AttemptError::NotOwner;
            match error {
                // These errors do not resolve an earlier attempt whose outcome is unknown.
                AttemptError::Rejected(
                    ApiError::Overloaded | ApiError::HistoryUnavailable | ApiError::Internal,
                ) if is_outcome_unknown => {
                    return Err(ApiError::OutcomeUnknown);
                }
                AttemptError::Rejected(error) => return Err(error),
                AttemptError::OutcomeUnknown => is_outcome_unknown = true,
                AttemptError::ActorLost => {
                    is_outcome_unknown = true;
                    actor_losses += 1;
                }
                AttemptError::Retry => conflicts += 1,
                AttemptError::NotOwner
                    if !is_outcome_unknown && self.0.ownership.is_unavailable(actor_key.range()) =>
                {
                    return Err(ApiError::Overloaded);
                }
                AttemptError::NotOwner => {}
            }
            if actor_losses >= ACTOR_LOSSES_MAX {
                return Err(ApiError::OutcomeUnknown);
            }
            if conflicts >= CONFLICTS_MAX {
                tracing::error!(
                    "in-memory guild state still conflicts with the store after repeated reloads"
                );
                return Err(if is_outcome_unknown { ApiError::OutcomeUnknown } else { ApiError::Internal });
            }
            attempts += 1;
            // On an outdated set this incarnation never learns of another owner.
            let delay = retry_delay(attempts, deadline.since(self.0.clock.now()), &mut rng);
            let Some(delay) = delay.filter(|_| self.0.storage.shards.outdated().is_none()) else {
                return Err(if is_outcome_unknown { ApiError::OutcomeUnknown } else { ApiError::Overloaded });
            };
            if is_owner_changing {
                // Retry as soon as a new owner is known.
                drop(timeout(delay, view.changed()).await);
            } else {
                tokio::time::sleep(delay).await;
            }
        }
    }

    /// Sends a command to its actor once. An actor that calls another must use this, and leave retries to its own
    /// caller: waiting for a range to move would hold up the hand-over of its own.
    pub(super) async fn attempt(
        &self,
        actor_key: ActorKey,
        request: &CommandRequest,
        deadline: Mono,
        is_retry: bool,
    ) -> AttemptResult {
        let result = match self.0.ownership.route(actor_key.range()) {
            Some(Route::Local(permit)) => {
                self.execute(permit, actor_key, request.clone(), deadline, is_retry).await
            }
            Some(Route::Remote(owner)) => {
                Box::pin(remote::submit(self, &owner, actor_key, request, deadline, is_retry)).await
            }
            None => Err(AttemptError::NotOwner),
        };
        if matches!(result, Err(AttemptError::NotOwner)) {
            self.0.ownership.refresh();
        }
        result
    }

    /// Executes a command as the owner.
    pub(super) async fn execute(
        &self,
        permit: Permit,
        actor_key: ActorKey,
        request: CommandRequest,
        deadline: Mono,
        is_retry: bool,
    ) -> AttemptResult {
        let term = self.term(permit.range()).ok_or(AttemptError::NotOwner)?;
        term.execute(actor_key, request, deadline, is_retry).await
    }
}

/// The delay before the next attempt; `None` if it would pass the deadline. Starts at 20 ms and doubles up to
/// 160 ms, where it stays. Full jitter keeps the callers of a lost owner or actor from retrying together.
fn retry_delay(attempts: u32, remaining: Duration, rng: &mut Rng) -> Option<Duration> {
    const STEPS: u32 = 4;
    let policy = retry::Policy {
        attempts: STEPS + 1,
        backoff: Backoff { base: RETRY_DELAY, max: RETRY_DELAY * 8, ..Backoff::default() },
        within: Duration::MAX,
        ..retry::Policy::default()
    };
    match policy.next(attempts.clamp(1, STEPS), Outcome::Unreachable, true, Duration::ZERO, remaining, rng) {
        retry::Next::Again { after, .. } | retry::Next::Elsewhere { after, .. } => Some(after),
        retry::Next::Stop(_) => None,
    }
}
