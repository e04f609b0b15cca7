//! Decides whether a failed attempt is retried, and where.
//!
//! A retry goes to a different backend, without backoff, since that backend has not failed. GET, HEAD,
//! OPTIONS, PUT and DELETE are idempotent; POST and PATCH are if they carry an `Idempotency-Key`, except on
//! the routes of Seawall's own services that ignore it. A GET of those services that creates a link or completes
//! a sign-in is not idempotent. A request that never reached a backend had no effect, so it is retried whatever
//! its method. Once all eligible backends have been tried, such a request gets one last attempt at any backend
//! that is not down, after a backoff if that backend was tried before.
//!
//! Each kind of failure has its own policy and counter. By default a connection failure is retried up to
//! three times, a timeout once with 1.5 times the timeout, and a 502, 503 or 504 twice. All kinds share the
//! pool's retry budget.
//!
//! A request that is itself a retry (`x-seawall-attempt` above 1) is not retried here, because the caller
//! already retries.
//!
//! ## Full listen queues
//!
//! A server whose listen queue is full drops SYNs, just as a lost host does. A long connect timeout would suit the first
//! and delay the failover from the second. So the timeout is short, and is followed by one long attempt if the backend
//! is serving other requests or no retry is left. That attempt only continues to wait, so it needs no policy or budget.

use std::task::Waker;
use std::time::Duration;

use seawall_policy::retry::{self, Attempt, Next};
use seawall_policy::{Mono, Outcome, Rng};
use seawall_proxy::handler::{Failure, FailureKind};

use super::report::classify;
use crate::metrics::{Metrics, RetryReason};
use crate::pick::{Affinity, AttemptKind, Choice, pick, pick_within};
use crate::pool::Pool;
use crate::queue::{Slot, Ticket};

/// The longest wait for a place in a listen queue: nginx's connect timeout.
const BACKLOG_WAIT: Duration = Duration::from_secs(60);

/// Nearly every request has one attempt, which needs no allocation.
enum Tried {
    None,
    One([usize; 1]),
    Several(Vec<usize>),
}

impl Tried {
    fn pop(&mut self) {
        match self {
            Tried::Several(several) if several.len() > 1 => several.truncate(several.len() - 1),
            _ => *self = Tried::None,
        }
    }

    fn push(&mut self, index: usize) {
        *self = match &**self {
            [] => Tried::One([index]),
            earlier => Tried::Several([earlier, &[index]].concat()),
        };
    }
}

impl std::ops::Deref for Tried {
    type Target = [usize];

    fn deref(&self) -> &[usize] {
        match self {
            Tried::None => &[],
            Tried::One(one) => one,
            Tried::Several(several) => several,
        }
    }
}

/// The attempts of one request or connection.
pub(crate) struct Attempts {
    affinity: Affinity,
    idempotent: bool,
    /// The client's own attempt number.
    client_attempt: Attempt,
    started: Mono,
    deadline: Option<Mono>,
    rng: Rng,
    /// Indices of the pool members tried, in order.
    tried: Tried,
    connect_failures: u32,
    timeouts: u32,
    other_failures: u32,
    last_resort_used: bool,
    /// The members to which connecting has timed out.
    timed_out: Vec<usize>,
    /// The number of attempts up to the one that waits for a listen queue.
    backlog_attempt: Option<usize>,
    /// The number of attempts up to the last one that its backend refused.
    refused_attempt: Option<usize>,
}

impl Attempts {
    pub(crate) fn new(
        affinity: Affinity,
        idempotent: bool,
        client_attempt: Attempt,
        started: Mono,
        deadline: Option<Mono>,
        rng: Rng,
    ) -> Attempts {
        let [connect_failures, timeouts, other_failures] = [0; 3];
        let (tried, last_resort_used) = (Tried::None, false);
        Attempts {
            affinity,
            idempotent,
            client_attempt,
            started,
            deadline,
            rng,
            tried,
            connect_failures,
            timeouts,
            other_failures,
            last_resort_used,
            timed_out: Vec::new(),
            backlog_attempt: None,
            refused_attempt: None,
        }
    }

    pub(crate) fn tried(&self) -> &[usize] {
        &self.tried
    }

    /// The number of the latest attempt, continuing the client's count so that backends see its retry as one.
    pub(crate) fn number(&self) -> Attempt {
        self.tried.iter().skip(1).fold(self.client_attempt, |number, _| number.next())
    }

    /// The connect timeout of the latest attempt.
    pub(crate) fn connect_timeout(&self, pool: &Pool) -> Duration {
        if self.backlog_attempt == Some(self.tried.len()) {
            BACKLOG_WAIT
        } else {
            pool.settings.connect_timeout
        }
    }

    /// Notes a failure at `member`. Returns what it says about the backend, and the reason for a retry.
    pub(crate) fn on_failure(
        &mut self,
        pool: &Pool,
        member: usize,
        failure: &Failure,
        now: Mono,
    ) -> (Outcome, RetryReason) {
        let (outcome, reason) = classify(failure.kind);
        if failure.reached {
            return (outcome, reason);
        }
        if failure.kind == FailureKind::Timeout && pool.settings.waits_for_backlog {
            self.timed_out.push(member);
            if pool.is_backlogged(member, now) {
                return (Outcome::Overloaded, RetryReason::Connect);
            }
        }
        (outcome, RetryReason::Connect)
    }

    /// Notes that the latest attempt had no effect, so that any request may be retried.
    pub(crate) fn note_refusal(&mut self) {
        self.refused_attempt = Some(self.tried.len());
    }

    /// `first` grown for each timeout so far.
    pub(crate) fn try_timeout(&self, pool: &Pool, first: Duration) -> Duration {
        pool.settings.retry_timeout.timeout(1 + self.timeouts, first)
    }

    /// Whether a response that is cut off could be fetched from another backend.
    pub(crate) fn may_retry_response(&self, pool: &Pool) -> bool {
        let policy = &pool.settings.retry;
        (self.idempotent || !policy.idempotent_only)
            && pool.members.len() > 1
            && policy.attempts > 1
            && policy.retries_below(self.client_attempt)
    }

    fn pick(&mut self, pool: &Pool, kind: AttemptKind, now: Mono) -> Option<Choice> {
        pick(pool, self.affinity, &self.tried, kind, &mut self.rng, now)
    }

    pub(crate) fn first(&mut self, pool: &Pool, now: Mono) -> Option<Choice> {
        let choice = self.pick(pool, AttemptKind::First, now)?;
        pool.budget.deposit(now);
        self.tried.push(choice.index);
        Some(choice)
    }

    /// Takes back the latest choice, whose backend is full. Returns how to pick its replacement.
    pub(crate) fn withdraw(&mut self, choice: Choice, now: Mono) -> AttemptKind {
        self.tried.pop();
        let kind = if self.tried.is_empty() {
            AttemptKind::First
        } else if choice.permit.is_none() || self.tried.contains(&choice.index) {
            AttemptKind::LastResort
        } else {
            AttemptKind::Retry
        };
        choice.release(now);
        kind
    }

    /// Replaces a withdrawn choice by a backend with a free slot; see [`Ticket::acquire`].
    pub(crate) fn acquire(
        &mut self,
        pool: &Pool,
        ticket: &Ticket,
        kind: AttemptKind,
        waker: &Waker,
        now: Mono,
    ) -> Option<(Choice, Slot)> {
        let (choice, slot) = ticket.acquire(&pool.members, waker, |free| {
            pick_within(pool, self.affinity, &self.tried, kind, free, &mut self.rng, now)
        })?;
        // The wait must not use up the time for retries.
        if kind == AttemptKind::First {
            self.started = now;
        }
        self.tried.push(choice.index);
        Some((choice, slot))
    }

    /// Replaces a withdrawn first choice after a wait, which does not use up the time for retries.
    pub(crate) fn restart(&mut self, pool: &Pool, now: Mono) -> Option<Choice> {
        let choice = self.pick(pool, AttemptKind::First, now)?;
        self.started = now;
        self.tried.push(choice.index);
        Some(choice)
    }

    /// For a request that moves to a later version of its pool before its first attempt.
    pub(crate) fn set_affinity(&mut self, affinity: Affinity) {
        self.affinity = affinity;
    }

    /// Another backend for a copy of the request, if the budget allows one.
    pub(crate) fn hedge(&mut self, pool: &Pool, metrics: &Metrics, now: Mono) -> Option<Choice> {
        let choice = self.pick(pool, AttemptKind::Retry, now)?;
        if pool.queue.as_ref().is_some_and(|queue| !queue.has_room(&pool.members[choice.index])) {
            choice.release(now);
            return None;
        }
        let choice = self.pay(pool, choice, retry::COST, metrics, now)?;
        metrics.hedges.inc();
        Some(choice)
    }

    /// The next backend and the backoff, if a retry is allowed and possible.
    pub(crate) fn retry(
        &mut self,
        pool: &Pool,
        outcome: Outcome,
        reason: RetryReason,
        metrics: &Metrics,
        now: Mono,
    ) -> Option<(Choice, Duration)> {
        let is_unsent = reason == RetryReason::Connect;
        if is_unsent
            && outcome == Outcome::Overloaded
            && let Some(wait) = self.wait_for_backlog(pool, now)
        {
            return Some(wait);
        }
        match self.retry_by_policy(pool, outcome, reason, metrics, now) {
            None if is_unsent => self.wait_for_backlog(pool, now),
            retry => retry,
        }
    }

    /// Once per request: of the backends to which connecting timed out, the one that was last seen alive.
    fn wait_for_backlog(&mut self, pool: &Pool, now: Mono) -> Option<(Choice, Duration)> {
        if self.backlog_attempt.is_some() {
            return None;
        }
        let health = pool.health(now);
        let permitted = self.timed_out.iter().filter(|index| health.permits(&pool.members[**index].backend));
        let index = *permitted.max_by_key(|index| pool.members[**index].backend.responsive_until())?;

        self.tried.push(index);
        self.backlog_attempt = Some(self.tried.len());
        Some((Choice { index, permit: pool.members[index].backend.admit(now) }, Duration::ZERO))
    }

    fn retry_by_policy(
        &mut self,
        pool: &Pool,
        outcome: Outcome,
        reason: RetryReason,
        metrics: &Metrics,
        now: Mono,
    ) -> Option<(Choice, Duration)> {
        let settings = &pool.settings;
        let (policy, outcome, failures) = match reason {
            // Refused or timed out while connecting: either way nothing was sent.
            RetryReason::Connect => {
                (&settings.retry_connect, Outcome::Unreachable, &mut self.connect_failures)
            }
            RetryReason::Timeout => (&settings.retry_timeout, Outcome::Timeout, &mut self.timeouts),
            RetryReason::Broken | RetryReason::Status => (&settings.retry, outcome, &mut self.other_failures),
        };
        *failures += 1;
        let is_unsent = reason == RetryReason::Connect;
        let is_safe = self.idempotent || is_unsent || self.refused_attempt == Some(self.tried.len());
        let (elapsed, remaining) =
            (now.since(self.started), self.deadline.map_or(Duration::MAX, |at| at.since(now)));
        let next = policy.next(*failures, outcome, is_safe, elapsed, remaining, &mut self.rng);
        let (min_backoff, cost) = go_ahead(next).filter(|_| policy.retries_below(self.client_attempt))?;
        let mut choice = self.pick(pool, AttemptKind::Retry, now);
        if choice.is_none() && is_unsent && !std::mem::replace(&mut self.last_resort_used, true) {
            choice = self.pick(pool, AttemptKind::LastResort, now);
        }
        let choice = choice?;
        // No backoff for a different backend; one that was already tried gets time to recover.
        let mut backoff = Duration::ZERO;
        if self.tried.contains(&choice.index) {
            let next = settings.retry.next(
                self.tried.len() as u32,
                Outcome::Failed,
                true,
                elapsed,
                remaining,
                &mut self.rng,
            );
            let Some((after, _)) = go_ahead(next) else {
                choice.release(now);
                return None;
            };
            backoff = after.max(min_backoff);
        }
        let choice = self.pay(pool, choice, cost, metrics, now)?;
        metrics.record_retry(reason);
        Some((choice, backoff))
    }

    fn pay(
        &mut self,
        pool: &Pool,
        choice: Choice,
        cost: u32,
        metrics: &Metrics,
        now: Mono,
    ) -> Option<Choice> {
        if !pool.budget.withdraw(now, cost) {
            metrics.budget_exhausted.inc();
            choice.release(now);
            return None;
        }
        self.tried.push(choice.index);
        Some(choice)
    }
}

/// The backoff and the cost of a retry that the policy allows.
fn go_ahead(next: Next) -> Option<(Duration, u32)> {
    match next {
        Next::Again { after, cost } | Next::Elsewhere { after, cost } => Some((after, cost)),
        Next::Stop(_) => None,
    }
}
