//! Ties an attempt to its backend, for requests and flows alike: counts it there, takes a slot or waits for one, and
//! notices when the backend goes down.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use seawall_policy::Mono;
use tokio::sync::futures::OwnedNotified;
use tokio::time::{Interval, interval};

use super::retry::Attempts;
use crate::backend::{InFlightAttempt, Stage};
use crate::pick::{AttemptKind, Choice};
use crate::pool::Pool;
use crate::queue::{Slot, Ticket};
use crate::upgrade_pacer;

/// How often a waiter looks for a backend that has come up or been added. A released slot wakes it at once.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Assignment {
    /// The index of the pool member. Meaningless while the attempt is queued.
    pub(super) member: usize,
    pub(super) in_flight: InFlightAttempt,
    /// `None` unless the pool limits its backends or closes their sessions.
    protection: Option<Box<Protection>>,
}

enum Protection {
    Running {
        _slot: Option<Slot>,
        down: Option<Pin<Box<OwnedNotified>>>,
    },
    Queued {
        ticket: Ticket,
        kind: AttemptKind,
        until: Mono,
        recheck: Option<Interval>,
    },
    QueueFull,
    /// An upgrade that waits for its turn.
    Paced {
        until: Mono,
    },
    /// The backend has gone down.
    Closed,
}

impl Assignment {
    /// `choice` is the latest of `attempts`. If its backend is full, the attempt goes to another or is queued.
    #[inline]
    pub(super) fn new(pool: &Pool, attempts: &mut Attempts, choice: Choice, start: Mono) -> Assignment {
        if pool.is_protected {
            return Assignment::protected(pool, attempts, choice, start);
        }
        let in_flight = pool.members[choice.index].backend.begin(choice.permit, start);
        Assignment { member: choice.index, in_flight, protection: None }
    }

    #[cold]
    fn protected(pool: &Pool, attempts: &mut Attempts, choice: Choice, now: Mono) -> Assignment {
        let member = choice.index;
        let Some(queue) = &pool.queue else { return Assignment::running(pool, choice, None, now) };
        if let Some(slot) = queue.try_acquire(&pool.members[member]) {
            return Assignment::running(pool, choice, Some(slot), now);
        }

        let kind = attempts.withdraw(choice, now);
        let is_retry = kind != AttemptKind::First;
        let ticket = queue.ticket(is_retry);
        if let Some((choice, slot)) = attempts.acquire(pool, &ticket, kind, Waker::noop(), now) {
            return Assignment::running(pool, choice, Some(slot), now);
        }

        // Each retry has just left a slot, which bounds their number.
        let protection = if is_retry || queue.waiting() <= pool.settings.own.queue_max() {
            Protection::Queued { ticket, kind, until: now + pool.settings.own.queue_timeout(), recheck: None }
        } else {
            Protection::QueueFull
        };
        let in_flight = pool.members[member].backend.detached(now);
        Assignment { member, in_flight, protection: Some(Box::new(protection)) }
    }

    /// Takes back `choice` for an upgrade that must wait. Its backend may be gone by then.
    pub(super) fn paced(pool: &Pool, attempts: &mut Attempts, choice: Choice, now: Mono) -> Assignment {
        let member = choice.index;
        attempts.withdraw(choice, now);

        let in_flight = pool.members[member].backend.detached(now);
        let protection = Protection::Paced { until: now + upgrade_pacer::WAIT_MAX };
        Assignment { member, in_flight, protection: Some(Box::new(protection)) }
    }

    fn running(pool: &Pool, choice: Choice, slot: Option<Slot>, now: Mono) -> Assignment {
        let backend = &pool.members[choice.index].backend;
        let down = pool.settings.own.close_on_down.then(|| Box::pin(backend.sessions_closed()));
        Assignment {
            member: choice.index,
            in_flight: backend.begin(choice.permit, now),
            protection: Some(Box::new(Protection::Running { _slot: slot, down })),
        }
    }

    /// When an attempt without a slot gives up. If the queue is full, that time has passed.
    #[inline]
    pub(super) fn queued_until(&self) -> Option<Mono> {
        match self.protection.as_deref()? {
            Protection::Queued { until, .. } | Protection::Paced { until } => Some(*until),
            Protection::QueueFull => Some(Mono::default()),
            Protection::Running { .. } | Protection::Closed => None,
        }
    }

    #[inline]
    pub(super) fn is_queued(&self) -> bool {
        self.queued_until().is_some()
    }

    /// Resolves to the assignment that replaces this queued one.
    pub(super) fn poll_slot(
        &mut self,
        cx: &mut Context<'_>,
        pool: &Pool,
        attempts: &mut Attempts,
        now: Mono,
    ) -> Poll<Assignment> {
        let Some(Protection::Queued { ticket, kind, recheck, .. }) = self.protection.as_deref_mut() else {
            return Poll::Pending;
        };
        if let Some((choice, slot)) = attempts.acquire(pool, ticket, *kind, cx.waker(), now) {
            return Poll::Ready(Assignment::running(pool, choice, Some(slot), now));
        }

        let recheck = recheck.get_or_insert_with(|| interval(RECHECK_INTERVAL));
        while recheck.poll_tick(cx).is_ready() {}
        Poll::Pending
    }

    /// Resolves when `close_on_down` applies.
    #[inline]
    pub(super) fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(protection) = self.protection.as_deref_mut() else { return Poll::Pending };
        if let Protection::Running { down: Some(down), .. } = protection
            && down.as_mut().poll(cx).is_ready()
        {
            *protection = Protection::Closed;
        }
        if self.is_closed() { Poll::Ready(()) } else { Poll::Pending }
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.protection.as_deref(), Some(Protection::Closed))
    }

    /// The backend has finished, although the client has not.
    pub(super) fn release(&mut self) {
        self.in_flight.set_stage(Stage::Detached);
        self.protection = None;
    }
}
