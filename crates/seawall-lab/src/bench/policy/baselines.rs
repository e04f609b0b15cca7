//! Popular crates as benchmark subjects, each used as documented and in its fastest configuration.
//!
//! They read their own clock whenever they need the time. Where a crate offers a choice (failsafe's two
//! policies), both are measured. Thresholds are set so that the stream's one failure in a thousand trips no
//! breaker.

use std::future::{Future, Ready, poll_fn, ready};
use std::hint::black_box;
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use failsafe::{CircuitBreaker as _, FailurePolicy, backoff, failure_policy};
use governor::{Quota, RateLimiter};
use recloser::Recloser;
use tokio::sync::Semaphore;
use tower::retry::budget::{Budget as _, TpsBudget};
use tower::{Layer as _, Service, service_fn};
use tower_resilience_circuitbreaker::{CircuitBreakerError, CircuitBreakerLayer};

use super::burst::{Admit, Subject};
use super::mechanisms::{FOREVER, PERMITS};
use super::stream::Call;

/// Closed breakers, which admit a call and record its outcome.
pub(super) fn breakers_closed() -> Vec<Subject> {
    let wait = backoff::constant(FOREVER);
    let rate = failure_policy::success_rate_over_time_window(0.5, 10, Duration::from_secs(10), wait.clone());
    vec![
        failsafe("failsafe, consecutive failures", failure_policy::consecutive_failures(5, wait), Admit::All),
        failsafe("failsafe, success rate", rate, Admit::All),
        recloser(Admit::All),
        tower_resilience(Admit::All),
    ]
}

/// Open breakers, which reject a call.
pub(super) fn breakers_open() -> Vec<Subject> {
    let first = failure_policy::consecutive_failures(1, backoff::constant(FOREVER));
    vec![failsafe("failsafe", first, Admit::None), recloser(Admit::None), tower_resilience(Admit::None)]
}

fn failsafe(
    name: &'static str,
    policy: impl FailurePolicy + Send + Sync + 'static,
    expected: Admit,
) -> Subject {
    let breaker = failsafe::Config::new().failure_policy(policy).build();
    if expected == Admit::None {
        let _ = breaker.call(|| FAILED);
    }
    Subject::new(name, expected, move |batch| {
        batch.count_admitted(|call, _| {
            !matches!(black_box(breaker.call(|| outcome(call))), Err(failsafe::Error::Rejected))
        })
    })
}

fn recloser(expected: Admit) -> Subject {
    let breaker = Recloser::custom().error_rate(0.5).closed_len(100).open_wait(FOREVER).build();
    if expected == Admit::None {
        // It evaluates the error rate only once its ring buffer is full.
        (0..200).for_each(|_| _ = breaker.call(|| FAILED));
    }
    Subject::new("recloser", expected, move |batch| {
        batch.count_admitted(|call, _| {
            !matches!(black_box(breaker.call(|| outcome(call))), Err(recloser::Error::Rejected))
        })
    })
}

/// A layer around a service that responds immediately.
///
/// Measured with one thread only. Callers queue for its fair lock: two busy threads took 20 µs per call, and
/// an open breaker sleeps for a millisecond if the lock is taken.
fn tower_resilience(expected: Admit) -> Subject {
    let layer = CircuitBreakerLayer::builder()
        .failure_rate_threshold(0.5)
        .sliding_window_size(100)
        .wait_duration_in_open(FOREVER)
        .build();
    let Ok(layer) = layer else { unreachable!("0.5 over 100 calls is a valid threshold") };
    let service = layer.layer(service_fn(respond));
    if expected == Admit::None {
        busy_poll(service.force_open());
    }
    let service = Mutex::new(service);
    let subject = Subject::new("tower-resilience", expected, move |batch| {
        let Ok(mut service) = service.lock() else { return 0 };
        let mut admitted = 0;
        for (call, _) in batch.calls() {
            let _ = busy_poll(poll_fn(|context| service.poll_ready(context)));
            let response = black_box(busy_poll(service.call(call.failed)));
            admitted += usize::from(!matches!(response, Err(CircuitBreakerError::OpenCircuit)));
        }
        admitted
    });
    subject.single_threaded()
}

fn respond(failed: bool) -> Ready<Result<(), ()>> {
    ready(if failed { Err(()) } else { Ok(()) })
}

/// Polls a future to completion without a task, and so without wake-ups.
fn busy_poll<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(output) => return output,
            Poll::Pending => std::hint::spin_loop(),
        }
    }
}

/// A limit that is never reached: one per nanosecond, governor's finest resolution.
pub(super) fn rate_allow() -> Vec<Subject> {
    vec![governor(Quota::per_second(NonZeroU32::MAX), Admit::All)]
}

/// An exhausted limit of one per hour.
pub(super) fn rate_reject() -> Vec<Subject> {
    vec![governor(Quota::per_hour(NonZeroU32::MIN), Admit::None)]
}

fn governor(quota: Quota, expected: Admit) -> Subject {
    let limiter = RateLimiter::direct(quota);
    let _ = limiter.check();
    Subject::new("governor", expected, move |batch| {
        batch.count_admitted(|_, _| black_box(limiter.check()).is_ok())
    })
}

/// Acquiring and releasing a permit.
pub(super) fn bulkhead() -> Vec<Subject> {
    let semaphore = Semaphore::new(PERMITS);
    vec![Subject::new("tokio Semaphore", Admit::All, move |batch| {
        batch.count_admitted(|_, _| black_box(semaphore.try_acquire()).is_ok())
    })]
}

/// A deposit and a withdrawal that always succeeds, as in our subject.
pub(super) fn budget() -> Vec<Subject> {
    let budget = TpsBudget::new(Duration::from_secs(10), 10, 1.0);
    vec![Subject::new("tower TpsBudget", Admit::All, move |batch| {
        batch.count_admitted(|_, _| {
            budget.deposit();
            black_box(budget.withdraw())
        })
    })]
}

const FAILED: Result<(), ()> = Err(());

fn outcome(call: &Call) -> Result<(), ()> {
    if call.failed { FAILED } else { Ok(()) }
}
