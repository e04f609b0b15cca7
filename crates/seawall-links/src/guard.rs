//! Admission control for a shard's reads or writes: a concurrency limit (bulkhead) and a circuit breaker.
//!
//! Reads and writes have separate guards: a full disk rejects writes but still serves reads, and redirects
//! must not fail because creates do. By default five consecutive failures open the breaker. It
//! then lets a probe through every 250 ms, so it closes as soon as the store is back.
//!
//! The bulkhead covers the loss of the cache. All requests then reach the database, three times its usual
//! load, and slow each other down until all time out. Behind a bulkhead the store works at capacity and the
//! excess is rejected at once. Lists are shed before redirects here as well as at the port, because the store
//! has fewer permits and lists would fill them long before the port's.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::admission::{AdmissionRequest, Chain, ConcurrencyLimit, Parts, Rejection};
use seawall_policy::breaker::{Breaker, State, Transition};
use seawall_policy::inflight::Limit;
use seawall_policy::priority::Priority;
use seawall_policy::shed::Shedder;
use seawall_policy::{Clock, Outcome};

use crate::config::Config;
use crate::degradation::{Capability, Degradation};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardRejection {
    /// The breaker is open; retry after this duration.
    BreakerOpen(Duration),
    /// The concurrency limit is reached, or the call was shed.
    Full,
}

/// Guards either the reads or the writes of one shard.
pub struct Guard {
    chain: Chain,
    clock: Arc<dyn Clock>,
    degradation: Degradation,
    capability: Capability,
    shard: u32,
}

impl Guard {
    /// Creates an idle guard with a closed breaker. `capability` is marked as lost while the breaker is not
    /// closed.
    #[must_use]
    pub fn new(
        config: &Config,
        clock: &Arc<dyn Clock>,
        degradation: &Degradation,
        capability: Capability,
        shard: u32,
    ) -> Guard {
        let chain = Chain::new(Parts {
            shed: Some(Shedder::new(config.listener.shed.clone())),
            places: ConcurrencyLimit::Fixed(Limit::new(config.store_in_flight_max)),
            breaker: Some(Breaker::new(config.store_breaker.clone())),
            ..Parts::default()
        });
        Guard { chain, clock: clock.clone(), degradation: degradation.clone(), capability, shard }
    }

    /// Runs `call` if it is admitted and reports the outcome to the breaker: the result of `classify`, or
    /// abandoned if the future is dropped.
    pub async fn call<T>(
        &self,
        priority: Priority,
        call: impl Future<Output = T>,
        classify: impl FnOnce(&T) -> Outcome,
    ) -> Result<T, GuardRejection> {
        let now = self.clock.now();
        let permit =
            self.chain.admit(&AdmissionRequest::new(priority), now).map_err(|rejection| match rejection {
                Rejection::Open(retry_at) => GuardRejection::BreakerOpen(retry_at.since(now)),
                _ => GuardRejection::Full,
            })?;
        let result = call.await;
        let outcome = classify(&result);
        if let Some(transition) = permit.report(outcome, self.clock.now()) {
            self.on_transition(outcome, transition);
        }
        Ok(result)
    }

    fn on_transition(&self, outcome: Outcome, transition: Transition) {
        let (from, to) = (transition.from, transition.to);
        // A failed probe is no news, and there are several a second.
        if from == State::Closed || to == State::Closed {
            tracing::warn!(shard = self.shard, capability = ?self.capability, ?outcome, from = from.as_str(), to = to.as_str(), "breaker changed state");
        }
        match to {
            State::Closed => self.degradation.mark_restored(self.capability, self.shard),
            State::Open { .. } | State::HalfOpen => self.degradation.mark_lost(self.capability, self.shard),
        }
    }
}

#[cfg(test)]
mod tests {

    use seawall_testkit::clock::ManualClock;

    use super::*;

    fn guard() -> (Guard, Arc<ManualClock>, Degradation) {
        let manual_clock = ManualClock::new();
        let clock: Arc<dyn Clock> = manual_clock.clone();
        let degradation = Degradation::new(1);
        degradation.mark_started();
        let config = Config { store_in_flight_max: 10, ..Config::default() };
        (Guard::new(&config, &clock, &degradation, Capability::Reads, 0), manual_clock, degradation)
    }

    async fn fail(guard: &Guard) -> Result<(), GuardRejection> {
        guard.call(Priority::P0, async {}, |()| Outcome::Failed).await
    }

    const OPEN: Duration = Duration::from_millis(250);

    #[tokio::test]
    async fn breaker_opens_after_five_failures_and_closes_promptly_after_a_long_outage() {
        let (guard, manual_clock, degradation) = guard();
        for _ in 0..5 {
            fail(&guard).await.unwrap();
        }
        assert_eq!(fail(&guard).await, Err(GuardRejection::BreakerOpen(OPEN)));
        assert!(degradation.state().borrow().to_string().contains("from the cache only"));
        for _ in 0..100 {
            manual_clock.advance(OPEN);
            fail(&guard).await.unwrap();
        }
        manual_clock.advance(OPEN);
        guard.call(Priority::P0, async {}, |()| Outcome::Success).await.unwrap();
        assert_eq!(degradation.state().borrow().to_string(), "ready");
    }

    #[tokio::test]
    async fn abandoned_probe_releases_its_slot() {
        let (guard, manual_clock, _) = guard();
        for _ in 0..5 {
            fail(&guard).await.unwrap();
        }
        manual_clock.advance(OPEN);
        {
            let probe = guard.call(Priority::P0, std::future::pending::<()>(), |()| Outcome::Success);
            assert!(tokio::time::timeout(Duration::from_millis(1), probe).await.is_err());
        }
        guard.call(Priority::P0, async {}, |()| Outcome::Success).await.unwrap();
    }

    #[tokio::test]
    async fn full_bulkhead_rejects_and_sheds_lists_first() {
        let (guard, _, degradation) = guard();
        let pending_call =
            || Box::pin(guard.call(Priority::P0, std::future::pending::<()>(), |()| Outcome::Success));
        let list = || guard.call(Priority::P3, async {}, |()| Outcome::Success);
        let mut in_flight = Vec::new();
        for taken in 0..10 {
            let expected = if taken < 9 { Ok(()) } else { Err(GuardRejection::Full) };
            assert_eq!(list().await, expected, "{taken} of 10 permits in use");
            let mut call = pending_call();
            assert!(tokio::time::timeout(Duration::from_millis(1), &mut call).await.is_err());
            in_flight.push(call);
        }
        assert_eq!(fail(&guard).await, Err(GuardRejection::Full));
        in_flight.pop();
        assert_eq!(fail(&guard).await, Ok(()));
        assert_eq!(degradation.state().borrow().to_string(), "ready", "saturation is not degradation");
    }
}
