//! Decides how many attempts this process may start to each destination: a concurrency limit, a breaker, and the pause
//! that a receiver asked for. A message is leased only once it has a permit, so waiting here uses up no attempt.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall_policy::breaker::{self, Event, State};
use seawall_policy::{Clock, Mono, Outcome};
use tokio::sync::watch;

use crate::{Failure, Options};

const LOG_TARGET: &str = "seawall_store::outbox::throttle";

pub(crate) struct Throttles {
    by_destination: Mutex<HashMap<String, Throttle>>,
    /// Signals that a permit was returned.
    pub(crate) released: watch::Sender<()>,
    concurrency: usize,
    policy: breaker::Policy,
    clock: Arc<dyn Clock>,
}

struct Throttle {
    breaker: breaker::Core,
    in_flight: usize,
    paused_until: Mono,
    last_error: Option<String>,
}

/// Permission for one attempt. Dropping it returns it.
pub(crate) struct Permit {
    throttles: Arc<Throttles>,
    destination: String,
    unreported: Option<breaker::Permit>,
}

impl Throttles {
    pub(crate) fn new(options: &Options, clock: Arc<dyn Clock>) -> Arc<Throttles> {
        Arc::new(Throttles {
            by_destination: Mutex::default(),
            released: watch::Sender::new(()),
            concurrency: options.concurrency,
            policy: options.breaker.clone(),
            clock,
        })
    }

    /// Takes all free permits. Without any, returns how long to wait unless one is released first.
    pub(crate) fn acquire(self: &Arc<Self>, destination: &str) -> Result<Vec<Permit>, Duration> {
        let now = self.clock.now();
        let mut all = self.lock();
        let throttle = all.entry(destination.to_owned()).or_insert_with(|| Throttle {
            breaker: breaker::Core::new(&self.policy),
            in_flight: 0,
            paused_until: Mono::default(),
            last_error: None,
        });
        if now < throttle.paused_until {
            return Err(throttle.paused_until - now);
        }
        // The breaker gives up on a probe after 5 s, so by itself it would never close for a slower receiver.
        let limit = if throttle.breaker.state(now) == State::Closed { self.concurrency } else { 1 };
        if throttle.in_flight >= limit {
            return Err(Duration::MAX);
        }
        let mut permits = Vec::new();
        while throttle.in_flight < limit
            && let (unreported @ Some(_), _) = throttle.breaker.step(&self.policy, now, Event::Ask)
        {
            throttle.in_flight += 1;
            permits.push(Permit { throttles: self.clone(), destination: destination.to_owned(), unreported });
        }
        if permits.is_empty() { Err(throttle.breaker.retry_at(&self.policy).0 - now) } else { Ok(permits) }
    }

    pub(crate) fn last_error(&self, destination: &str) -> Option<String> {
        self.lock().get(destination)?.last_error.clone()
    }

    /// Closes the breaker and ends the pause.
    pub(crate) fn reset(&self, destination: &str) {
        if let Some(throttle) = self.lock().get_mut(destination) {
            (throttle.breaker, throttle.paused_until) = (breaker::Core::new(&self.policy), Mono::default());
        }
        self.released.send_replace(());
    }

    /// Forgets the idle destinations that have no messages.
    pub(crate) fn retain(&self, has_messages: impl Fn(&str) -> bool) {
        let now = self.clock.now();
        self.lock().retain(|destination, throttle| {
            let is_used = throttle.in_flight > 0 || now < throttle.paused_until || has_messages(destination);
            if !is_used && throttle.last_error.is_some() {
                tracing::info!(target: LOG_TARGET, destination, "no undelivered messages are left");
            }
            is_used
        });
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Throttle>> {
        self.by_destination.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Permit {
    /// Records how the attempt ended.
    pub(crate) fn report(&mut self, failure: Option<&Failure>) {
        let Permit { throttles, destination, unreported } = self;
        let now = throttles.clock.now();
        let mut all = throttles.lock();
        let (Some(throttle), Some(permit)) = (all.get_mut(destination), unreported.take()) else { return };
        let outcome = failure.map_or(Outcome::Success, |failure| failure.outcome);
        throttle.breaker.step(&throttles.policy, now, Event::Report(permit, outcome));
        if let Some(failure) = failure {
            throttle.paused_until = throttle.paused_until.max(now + failure.retry_after);
            if throttle.last_error.replace(failure.reason.clone()).is_none() {
                tracing::warn!(target: LOG_TARGET, destination, error = %failure, "cannot deliver a message; it is kept");
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Permit { throttles, destination, unreported } = self;
        if let Some(throttle) = throttles.lock().get_mut(destination) {
            throttle.in_flight -= 1;
            if let Some(permit) = unreported.take() {
                let abandoned = Event::Report(permit, Outcome::Abandoned);
                throttle.breaker.step(&throttles.policy, throttles.clock.now(), abandoned);
            }
        }
        throttles.released.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use seawall_testkit::clock::ManualClock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn failures_open_one_breaker_and_a_slow_probe_closes_it() {
        let clock = ManualClock::new();
        let throttles = Throttles::new(&Options::default(), clock.clone());
        let free = |destination| throttles.acquire(destination).map(|permits| permits.len());
        let mut permits = throttles.acquire("a").unwrap();
        assert_eq!((permits.len(), free("a"), free("b")), (16, Err(Duration::MAX), Ok(16)));

        let failure = Failure::new(Outcome::Timeout, "timed out");
        permits.iter_mut().take(5).for_each(|permit| permit.report(Some(&failure)));
        drop(permits);
        assert_eq!((free("a"), free("b")), (Err(SECOND), Ok(16)));

        clock.advance(SECOND);
        assert_eq!(free("a"), Ok(1), "an unused probe is returned");
        let mut probe = throttles.acquire("a").unwrap();
        clock.advance(10 * SECOND);
        assert_eq!(free("a"), Err(Duration::MAX));
        probe[0].report(None);
        drop(probe);
        assert_eq!(free("a"), Ok(16));
    }

    #[test]
    fn retry_after_pauses_the_destination_until_it_is_reset() {
        let throttles = Throttles::new(&Options::default(), ManualClock::new());
        let failure = Failure { retry_after: 60 * SECOND, ..Failure::new(Outcome::Overloaded, "status 429") };
        throttles.acquire("a").unwrap()[0].report(Some(&failure));
        throttles.retain(|_| false);
        assert_eq!(throttles.acquire("a").err(), Some(60 * SECOND));
        throttles.reset("a");
        assert!(throttles.acquire("a").is_ok());
        throttles.retain(|_| false);
        assert_eq!(throttles.last_error("a"), None);
    }
}
