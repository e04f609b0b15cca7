//! Load shedding for ephemeral events: drops or delays typing and presence under overload.
//!
//! Each event is decided once, before it enters the log. A dropped event is in no journal, so a replay finds
//! exactly the entries that were sent live, regardless of the load at that time. Only ephemeral events are
//! shed:
//!
//! | event | class | under overload |
//! |---|---|---|
//! | TYPING_START | P2 | delayed or dropped; also dropped once its author has posted |
//! | PRESENCE_UPDATE | P1 | dropped; the user's current presence is sent when the load falls |
//!
//! All other events pass. The stricter of two decisions applies: admission control reacts to the current
//! load, the degradation policy to sustained load.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_net::admission::Admission;
use seawall_policy::Mono;
use seawall_policy::priority::Priority;
use seawall_policy::shed::Decision;

use crate::degradation::Degradation;
use crate::event::{Event, EventKind};
use crate::id::Id;
use crate::metrics::Metrics;

/// The typing delay under degradation. Equal to the delay that admission control applies.
const TYPING_DELAY: Duration = Duration::from_millis(250);
/// Maximum delayed typing events. Further ones are dropped.
const TYPING_MAX: usize = 1024;
/// Interval between attempts to send dropped presences.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum presences sent per attempt.
const RESEND_BATCH_MAX: usize = 512;

/// The inputs for shedding decisions.
#[derive(Clone)]
pub struct ShedContext {
    /// The port's admission control, which tracks the load.
    pub admission: Arc<Admission>,
    pub degradation: Degradation,
}

/// Decides which events to shed and holds the delayed ones.
pub(super) struct EventShedder {
    context: ShedContext,
    metrics: Metrics,
    backlog: Mutex<Backlog>,
}

#[derive(Default)]
struct Backlog {
    typing: VecDeque<(Mono, Event)>,
    /// Users whose presence may be stale at clients.
    stale: HashSet<Id>,
    resend_at: Option<Mono>,
}

impl EventShedder {
    pub(super) fn new(context: ShedContext, metrics: Metrics) -> EventShedder {
        EventShedder { context, metrics, backlog: Mutex::default() }
    }

    pub(super) fn degradation(&self) -> &Degradation {
        &self.context.degradation
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock()
    }

    /// Returns an ephemeral event if it should be dispatched now. Otherwise delays or drops it.
    pub(super) fn admit_ephemeral(&self, event: Event, now: Mono) -> Option<Event> {
        if event.t != EventKind::TypingStart {
            return Some(event);
        }
        let effects = self.context.degradation.effects();
        let decision = match self.context.admission.decide(Priority::P2) {
            _ if effects.dispatch_off => Decision::Reject,
            Decision::Admit if effects.typing_delayed => Decision::Delay(TYPING_DELAY),
            decision => decision,
        };
        match decision {
            Decision::Admit => return Some(event),
            Decision::Delay(delay) => {
                let mut backlog = self.backlog();
                if backlog.typing.len() < TYPING_MAX {
                    backlog.typing.push_back((now + delay, event));
                    return None;
                }
            }
            Decision::Reject => {}
        }
        self.metrics.shed(EventKind::TypingStart);
        None
    }

    /// On MESSAGE_CREATE, drops the author's delayed typing events for that channel.
    pub(super) fn cancel_typing(&self, event: &Event) {
        if event.t == EventKind::MessageCreate {
            self.backlog()
                .typing
                .retain(|(_, typing)| typing.author != event.author || typing.to != event.to);
        }
    }

    /// Whether to dispatch a user's presence now. If not, the user is marked stale.
    pub(super) fn admit_presence(&self, user: Id, now: Mono) -> bool {
        let is_admitted = self.can_send_presence();
        let mut backlog = self.backlog();
        if is_admitted {
            backlog.stale.remove(&user);
        } else {
            self.metrics.shed(EventKind::PresenceUpdate);
            backlog.stale.insert(user);
            backlog.resend_at.get_or_insert(now + RESEND_INTERVAL);
        }
        is_admitted
    }

    /// Sends these users' presences as soon as the load allows.
    pub(super) fn mark_stale(&self, users: Vec<Id>, now: Mono) {
        let mut backlog = self.backlog();
        backlog.stale.extend(users);
        backlog.resend_at.get_or_insert(now);
    }

    fn can_send_presence(&self) -> bool {
        let effects = self.context.degradation.effects();
        !effects.presence_off
            && !effects.dispatch_off
            && self.context.admission.decide(Priority::P1) != Decision::Reject
    }

    /// When the next delayed item is due.
    pub(super) fn next_due(&self) -> Option<Mono> {
        let backlog = self.backlog();
        backlog.typing.iter().map(|(at, _)| *at).chain(backlog.resend_at).min()
    }

    /// Takes the typing events and the stale users that are due.
    pub(super) fn take_due(&self, now: Mono) -> (Vec<Event>, Vec<Id>) {
        let mut backlog = self.backlog();
        let (due, later) = backlog.typing.drain(..).partition::<Vec<_>, _>(|(at, _)| *at <= now);
        backlog.typing = later.into();
        let mut users = Vec::new();
        if backlog.resend_at.is_some_and(|at| at <= now) {
            let all: Vec<Id> = backlog.stale.iter().copied().take(RESEND_BATCH_MAX).collect();
            // Stop at the first rejection. Otherwise a large backlog would trickle through the sampling.
            users = all.into_iter().take_while(|_| self.can_send_presence()).collect();
            users.iter().for_each(|user| _ = backlog.stale.remove(user));
            backlog.resend_at = (!backlog.stale.is_empty()).then_some(now + RESEND_INTERVAL);
        }
        (due.into_iter().map(|(_, event)| event).collect(), users)
    }
}

#[cfg(test)]
mod tests;
