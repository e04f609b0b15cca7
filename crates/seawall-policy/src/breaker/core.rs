//! Single-threaded state machine of the circuit breaker.

use std::time::Duration;

use super::classifier::{CallClass, Classifier};
use super::policy::Policy;
use super::window::Window;
use crate::{Mono, Outcome};

/// Permission for one call. Not `Clone`, so an outcome cannot be reported twice.
///
/// Keep it in a guard whose `Drop` reports [`Outcome::Abandoned`]: see "Hold the permit in a guard" in
/// [`super`].
#[derive(Debug)]
#[must_use = "pass it to `report`, or a half-open probe slot leaks for `open.for` or longer"]
pub struct Permit {
    pub(super) generation: u32,
    /// When the permit was issued, taken as the start of the call.
    pub(super) issued_at: Mono,
}

/// A rejection, with the time at which to retry. While probes are in flight this is when they expire; they
/// usually finish much sooner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the circuit is open")]
pub struct RetryAt(pub Mono);

impl RetryAt {
    /// The breaker is held open externally, for an unknown time.
    pub const UNKNOWN: RetryAt = RetryAt(Mono(u64::MAX));
}

/// The state of a breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// All calls are admitted.
    Closed,
    /// All calls are rejected.
    Open {
        /// When the first probe is admitted; the time in [`RetryAt::UNKNOWN`] while held open externally.
        until: Mono,
    },
    /// A few probe calls are admitted. Also reported once the open period has ended, before the next call
    /// arrives.
    HalfOpen,
}

impl State {
    /// The name used in metric labels and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            State::Closed => "closed",
            State::Open { .. } => "open",
            State::HalfOpen => "half-open",
        }
    }
}

/// A state change, for logging.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transition {
    /// The previous state.
    pub from: State,
    /// The new state.
    pub to: State,
}

/// An input to the state machine.
#[derive(Debug)]
pub enum Event {
    /// A caller requests a permit.
    Ask,
    /// A call ended with this outcome.
    Report(Permit, Outcome),
    /// Whether a health check or an operator holds the breaker open. Idempotent, and ignored unless the
    /// policy has the rule [`Trip::External`](super::Trip::External).
    External(bool),
}

/// The single-threaded state machine. [`Breaker`](super::Breaker) is its thread-safe wrapper.
#[derive(Debug, PartialEq)]
pub struct Core {
    phase: Phase,
    /// Incremented on each phase change. Permits from another generation are ignored.
    generation: u32,
    window: Window,
    classifier: Classifier,
    /// Length of the last open period; zero if the breaker has never opened.
    opened_for: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Closed {
        since: Mono,
    },
    Open {
        until: Mono,
    },
    /// Held open externally until released.
    Held,
    /// `taken` counts probes in flight and successful probes; `latest` is when the last one started.
    HalfOpen {
        taken: u32,
        succeeded: u32,
        latest: Mono,
    },
}

impl Core {
    /// Creates a closed breaker.
    #[must_use]
    pub fn new(policy: &Policy) -> Core {
        Core {
            phase: Phase::Closed { since: Mono::default() },
            generation: 0,
            window: Window::new(policy),
            classifier: Classifier::new(policy),
            opened_for: Duration::ZERO,
        }
    }

    /// Processes one event. Only [`Event::Ask`] can yield a permit; if it does not, see [`Core::retry_at`].
    /// `policy` must be the one passed to [`Core::new`].
    pub fn step(&mut self, policy: &Policy, now: Mono, event: Event) -> (Option<Permit>, Option<Transition>) {
        let before = self.last_state();
        let permit = match event {
            Event::Ask => self.admit(policy, now),
            // The call started before the last state change, so its outcome is stale.
            Event::Report(permit, _) if permit.generation != self.generation => None,
            Event::Report(permit, outcome) => {
                self.report(policy, now, outcome, now.0.saturating_sub(permit.issued_at.0));
                None
            }
            Event::External(hold_open) => {
                self.external(now, hold_open);
                None
            }
        };
        let after = self.last_state();
        (permit, (before != after).then_some(Transition { from: before, to: after }))
    }

    fn admit(&mut self, policy: &Policy, now: Mono) -> Option<Permit> {
        match &mut self.phase {
            Phase::Closed { .. } => {}
            Phase::Held => return None,
            Phase::Open { until } if now < *until => return None,
            Phase::HalfOpen { taken, latest, .. } if *taken < policy.admit() => {
                *taken += 1;
                *latest = now;
            }
            // If all slots stay taken for the probe timeout, assume that the permits leaked. Any later
            // reports for them are stale.
            Phase::HalfOpen { latest, .. } if now < *latest + policy.probe_timeout() => return None,
            Phase::Open { .. } | Phase::HalfOpen { .. } => {
                self.enter(Phase::HalfOpen { taken: 1, succeeded: 0, latest: now });
            }
        }
        Some(Permit { generation: self.generation, issued_at: now })
    }

    fn report(&mut self, policy: &Policy, now: Mono, outcome: Outcome, latency_ns: u64) {
        match (&mut self.phase, self.classifier.classify(outcome, latency_ns)) {
            (Phase::Closed { .. }, CallClass::Success) => {
                self.advance(now);
                self.record_successes(1);
            }
            (Phase::Closed { since }, CallClass::SlowSuccess) => {
                let since = *since;
                self.advance(now);
                self.record_successes(1);
                self.window.record_latency(policy, latency_ns);
                if self.window.should_trip_slow(policy) {
                    self.trip(policy, now, since);
                }
            }
            (Phase::Closed { since }, CallClass::Failure) => {
                let since = *since;
                self.window.record_failure(now);
                self.window.record_latency(policy, latency_ns);
                if self.window.should_trip(policy, now) {
                    self.trip(policy, now, since);
                }
            }
            (Phase::HalfOpen { succeeded, .. }, CallClass::Success) => {
                *succeeded += 1;
                if *succeeded >= policy.close_after() {
                    self.enter(Phase::Closed { since: now });
                    self.window.clear(now);
                }
            }
            (Phase::HalfOpen { .. }, CallClass::Failure | CallClass::SlowSuccess) => {
                self.open(now, policy.next_open_period(self.opened_for));
            }
            (Phase::HalfOpen { taken, .. }, CallClass::Ignored) => *taken -= 1,
            // Ignored outcome. While open, no permit is of the current generation.
            (Phase::Closed { .. }, CallClass::Ignored) | (Phase::Open { .. } | Phase::Held, _) => {}
        }
    }

    fn external(&mut self, now: Mono, hold_open: bool) {
        if !self.classifier.external {
            return;
        }
        match (self.phase, hold_open) {
            // Go half-open, not closed: no real call has succeeded yet.
            (Phase::Held, false) => self.enter(Phase::HalfOpen { taken: 0, succeeded: 0, latest: now }),
            (Phase::Held, true) | (_, false) => {}
            (_, true) => self.enter(Phase::Held),
        }
    }

    /// Opens a breaker that closed at `since`. The period grows if it stayed closed for less than the last
    /// open period.
    fn trip(&mut self, policy: &Policy, now: Mono, since: Mono) {
        let repeated = now.since(since) < self.opened_for;
        self.open(now, if repeated { policy.next_open_period(self.opened_for) } else { policy.open.for_ });
    }

    fn open(&mut self, now: Mono, period: Duration) {
        self.opened_for = period;
        self.enter(Phase::Open { until: now + period });
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.generation = self.generation.wrapping_add(1);
    }

    /// The earliest time at which a call may be admitted.
    #[must_use]
    pub fn retry_at(&self, policy: &Policy) -> RetryAt {
        RetryAt(match self.phase {
            Phase::Open { until } => until,
            Phase::Held => RetryAt::UNKNOWN.0,
            Phase::HalfOpen { taken, latest, .. } if taken >= policy.admit() => {
                latest + policy.probe_timeout()
            }
            Phase::Closed { .. } | Phase::HalfOpen { .. } => Mono::default(),
        })
    }

    /// The state that a call at `now` would find.
    #[must_use]
    pub fn state(&self, now: Mono) -> State {
        match self.last_state() {
            State::Open { until } if now >= until => State::HalfOpen,
            state => state,
        }
    }

    /// The state as of the last event, regardless of the time since.
    fn last_state(&self) -> State {
        match self.phase {
            Phase::Closed { .. } => State::Closed,
            Phase::Open { until } => State::Open { until },
            Phase::Held => State::Open { until: RetryAt::UNKNOWN.0 },
            Phase::HalfOpen { .. } => State::HalfOpen,
        }
    }

    pub(super) fn generation(&self) -> u32 {
        self.generation
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed { .. })
    }

    pub(super) fn record_successes(&mut self, successes: u64) {
        self.window.record_successes(successes);
    }

    pub(super) fn advance(&mut self, now: Mono) {
        self.window.advance(now);
    }

    /// When the window must next be advanced, in clock nanoseconds.
    pub(super) fn bucket_end(&self) -> u64 {
        self.window.bucket_end()
    }
}
