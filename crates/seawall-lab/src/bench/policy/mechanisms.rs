//! Our policies as benchmark subjects, each with `now` passed in and with its own clock reads.
//!
//! Production code that has already read the clock, to measure latency, passes the time on. Otherwise the
//! mechanism reads the coarse clock ([`Clock::coarse`]) itself, as every baseline reads its own; a breaker
//! does so only when the time affects the decision. A mechanism invoked both before and after the call may
//! pay for two reads, the others for one. The variant with the precise clock is reported but not evaluated.

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_policy::admission::{AdmissionRequest, Chain, ConcurrencyLimit, Parts};
use seawall_policy::breaker::{self, Breaker};
use seawall_policy::deadline::Deadline;
use seawall_policy::inflight::Limit;
use seawall_policy::rate::{self, Limiter, Per, Rate};
use seawall_policy::retry::{Budget, BudgetPolicy};
use seawall_policy::shed::{self, Shedder};
use seawall_policy::{Clock, Mono, Outcome};

use super::burst::{Admit, Subject};
use super::stream::{Call, CallBatch, Cursor};

/// Longer than any run, also on the stream's clock, so an open breaker stays open.
pub(super) const FOREVER: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Bulkhead size. Two threads never exhaust it.
pub(super) const PERMITS: usize = 1_024;
/// The highest supported rate, with a burst of one second.
const MILLION: u32 = 1_000_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Variants {
    /// With `now` passed in.
    pub with_now: Subject,
    /// With its own clock reads, or `None` if the mechanism needs no time.
    pub with_clock: Option<ClockVariants>,
}

/// A mechanism that reads the clock itself.
pub(super) struct ClockVariants {
    /// Compared with the baselines.
    pub coarse: Subject,
    /// Informational only.
    pub precise: Subject,
}

impl Variants {
    fn new(with_now: Subject, coarse: Subject, precise: Subject) -> Variants {
        Variants { with_now, with_clock: Some(ClockVariants { coarse, precise }) }
    }
}

/// A word alone on its cache lines (two, because they are prefetched in pairs).
#[derive(Default)]
#[repr(align(128))]
struct Word(AtomicU64);

/// One relaxed `fetch_add` on a word that all threads share.
pub(super) fn shared_word() -> Subject {
    let word = Box::new(Word::default());
    Subject::new("fetch_add, shared word", Admit::All, move |batch| add(batch, &word))
}

/// One relaxed `fetch_add` on a per-thread word.
pub(super) fn own_word() -> Subject {
    let words: Box<[Word; 2]> = Box::default();
    Subject::new("fetch_add, word per thread", Admit::All, move |batch| add(batch, &words[batch.thread]))
}

fn add(batch: CallBatch<'_>, word: &Word) -> usize {
    batch.count_admitted(|_, _| black_box(word.0.fetch_add(1, Ordering::Relaxed)) < u64::MAX)
}

fn precise() -> impl ClockFn {
    let clock = SystemClock::new();
    move || clock.now()
}

fn coarse() -> impl ClockFn {
    let clock = SystemClock::new();
    move || clock.coarse()
}

trait ClockFn: Fn() -> Mono + Send + Sync + 'static {}
impl<F: Fn() -> Mono + Send + Sync + 'static> ClockFn for F {}

pub(super) fn precise_clock() -> Subject {
    clock_read("one read of the precise clock", precise())
}

pub(super) fn coarse_clock() -> Subject {
    clock_read("one read of the coarse clock", coarse())
}

fn clock_read(name: &'static str, clock: impl ClockFn) -> Subject {
    Subject::new(name, Admit::All, move |batch| {
        batch.count_admitted(|_, _| black_box(clock()) > Mono::default())
    })
}

/// A call through a closed breaker.
pub(super) fn breaker_closed() -> Variants {
    breaker_with_hook(|| ())
}

/// A closed breaker behind a lock, as in a naive implementation. The benchmark must detect the slowdown.
pub(super) fn breaker_with_lock() -> Variants {
    let lock = Arc::new(Mutex::new(()));
    breaker_with_hook(move || drop(black_box(lock.lock())))
}

fn breaker_with_hook(before_call: impl Fn() + Clone + Send + Sync + 'static) -> Variants {
    let (with_now, hook) = (closed(), before_call.clone());
    let with_now = Subject::new("breaker, closed", Admit::All, move |batch| {
        batch.count_admitted(|call, now| {
            hook();
            let Ok(permit) = with_now.admit(now) else { return false };
            black_box(with_now.report(black_box(permit), outcome(call), now));
            true
        })
    });
    Variants::new(
        with_now,
        breaker_with_clock("breaker, closed; coarse clock", coarse(), before_call.clone()),
        breaker_with_clock("breaker, closed; precise clock", precise(), before_call),
    )
}

/// Reads the clock once per call: the ratio rule needs the time of a success, and no rule needs a call's
/// duration.
fn breaker_with_clock(
    name: &'static str,
    clock: impl ClockFn,
    before_call: impl Fn() + Send + Sync + 'static,
) -> Subject {
    let breaker = closed();
    Subject::new(name, Admit::All, move |batch| {
        batch.count_admitted(|call, _| {
            before_call();
            let Ok(permit) = breaker.admit_by(&clock) else { return false };
            black_box(breaker.report_by(black_box(permit), outcome(call), &clock));
            true
        })
    })
}

/// A call rejected by an open breaker.
pub(super) fn breaker_open() -> Variants {
    let with_now = open(Cursor::start().now());
    let with_now = Subject::new("breaker, open", Admit::None, move |batch| {
        batch.count_admitted(|_, now| black_box(with_now.admit(now)).is_ok())
    });
    Variants::new(
        with_now,
        open_breaker_with_clock("breaker, open; coarse clock", coarse()),
        open_breaker_with_clock("breaker, open; precise clock", precise()),
    )
}

fn open_breaker_with_clock(name: &'static str, clock: impl ClockFn) -> Subject {
    let breaker = open(clock());
    Subject::new(name, Admit::None, move |batch| {
        batch.count_admitted(|_, _| black_box(breaker.admit_by(&clock)).is_ok())
    })
}

/// A request admitted by a rate limit.
pub(super) fn rate_allow() -> Variants {
    let with_now = RoundRobin::new(generous_limiter);
    let with_now = Subject::new("rate limit, admitted", Admit::All, move |batch| {
        let limiter = with_now.for_batch(batch);
        batch.count_admitted(|_, now| black_box(limiter.check(now)).is_ok())
    });
    Variants::new(
        with_now,
        rate_allow_with_clock("rate limit, admitted; coarse clock", coarse()),
        rate_allow_with_clock("rate limit, admitted; precise clock", precise()),
    )
}

fn rate_allow_with_clock(name: &'static str, clock: impl ClockFn) -> Subject {
    let limiters = RoundRobin::new(generous_limiter);
    Subject::new(name, Admit::All, move |batch| {
        let limiter = limiters.for_batch(batch);
        batch.count_admitted(|_, _| black_box(limiter.check(clock())).is_ok())
    })
}

/// A request rejected by a rate limit.
pub(super) fn rate_reject() -> Variants {
    let with_now = exhausted_limiter(Cursor::start().now());
    let with_now = Subject::new("rate limit, rejected", Admit::None, move |batch| {
        batch.count_admitted(|_, now| black_box(with_now.check(now)).is_ok())
    });
    Variants::new(
        with_now,
        rate_reject_with_clock("rate limit, rejected; coarse clock", coarse()),
        rate_reject_with_clock("rate limit, rejected; precise clock", precise()),
    )
}

fn rate_reject_with_clock(name: &'static str, clock: impl ClockFn) -> Subject {
    let limiter = exhausted_limiter(clock());
    Subject::new(name, Admit::None, move |batch| {
        batch.count_admitted(|_, _| black_box(limiter.check(clock())).is_ok())
    })
}

/// Acquiring and releasing a permit.
pub(super) fn bulkhead() -> Variants {
    let limit = Limit::new(PERMITS);
    let with_now = Subject::new("bulkhead", Admit::All, move |batch| {
        batch.count_admitted(|_, _| black_box(limit.try_acquire()).is_ok())
    });
    Variants { with_now, with_clock: None }
}

/// A deposit for a first attempt and a withdrawal for a retry. The budget allows one retry per call, so both
/// always succeed.
pub(super) fn budget() -> Variants {
    let with_now = ample_budget();
    let with_now = Subject::new("retry budget", Admit::All, move |batch| {
        batch.count_admitted(|_, now| {
            with_now.deposit(now);
            black_box(with_now.withdraw(now, 1))
        })
    });
    Variants::new(
        with_now,
        budget_with_clock("retry budget; coarse clock, twice", coarse()),
        budget_with_clock("retry budget; precise clock, twice", precise()),
    )
}

fn budget_with_clock(name: &'static str, clock: impl ClockFn) -> Subject {
    let budget = ample_budget();
    Subject::new(name, Admit::All, move |batch| {
        batch.count_admitted(|_, _| {
            budget.deposit(clock());
            black_box(budget.withdraw(clock(), 1))
        })
    })
}

/// Admission through the whole chain, and reporting the outcome.
pub(super) fn chain() -> Variants {
    let with_now = RoundRobin::new(whole_chain);
    let with_now = Subject::new("whole chain", Admit::All, move |batch| {
        let chain = with_now.for_batch(batch);
        batch.count_admitted(|call, now| call_chain(chain, call, || now))
    });
    Variants::new(
        with_now,
        chain_with_clock("whole chain; coarse clock, twice", coarse()),
        chain_with_clock("whole chain; precise clock, twice", precise()),
    )
}

fn chain_with_clock(name: &'static str, clock: impl ClockFn) -> Subject {
    let chains = RoundRobin::new(whole_chain);
    Subject::new(name, Admit::All, move |batch| {
        let chain = chains.for_batch(batch);
        batch.count_admitted(|call, _| call_chain(chain, call, &clock))
    })
}

#[inline]
fn call_chain(chain: &Chain, call: &Call, clock: impl Fn() -> Mono) -> bool {
    let now = clock();
    let request = AdmissionRequest {
        who: Some(call.client_hash.into()),
        deadline: Some(Deadline::after(now, REQUEST_TIMEOUT)),
        ..AdmissionRequest::new(call.priority)
    };
    let Ok(admission) = chain.admit(&request, now) else { return false };
    black_box(black_box(admission).report(outcome(call), clock()));
    true
}

fn whole_chain() -> Chain {
    Chain::new(Parts {
        shed: Some(Shedder::new(shed::Policy::priority_default())),
        rate: Some(generous_limiter()),
        places: ConcurrencyLimit::Fixed(Limit::new(PERMITS)),
        breaker: Some(closed()),
    })
}

/// Several instances, used in rotation by burst, so that each has refilled before its next turn.
struct RoundRobin<T>(Box<[T]>);

impl<T> RoundRobin<T> {
    /// A burst uses a hundredth of a second's quota, and other subjects' bursts run in between.
    const COUNT: usize = 16;

    fn new(new: impl Fn() -> T) -> RoundRobin<T> {
        RoundRobin((0..Self::COUNT).map(|_| new()).collect())
    }

    fn for_batch(&self, batch: CallBatch<'_>) -> &T {
        &self.0[batch.burst % Self::COUNT]
    }
}

fn outcome(call: &Call) -> Outcome {
    if call.failed { Outcome::Failed } else { Outcome::Success }
}

/// Trips when half of ten calls fail, or five in a row. Four counter shards suit a dependency shared by all
/// threads. The stream's failure rate of one in a thousand never trips it.
fn policy() -> breaker::Policy {
    breaker::Policy { shards: 4, ..breaker::Policy::ratio_or_consecutive() }
}

fn closed() -> Breaker {
    Breaker::new(policy())
}

fn open(now: Mono) -> Breaker {
    let open = breaker::Open { for_: FOREVER, max: FOREVER, ..breaker::Open::default() };
    let breaker = Breaker::new(breaker::Policy { open, ..policy() });
    while let Ok(permit) = breaker.admit(now) {
        breaker.report(permit, Outcome::Failed, now);
    }
    breaker
}

fn ample_budget() -> Budget {
    Budget::new(BudgetPolicy { ratio: 1.0, ..BudgetPolicy::default() })
}

fn generous_limiter() -> Limiter {
    Limiter::new(&rate::Policy { rate: Rate::new(MILLION, Per::Second), burst: MILLION, keys_max: 0 })
}

/// One request per hour, already used.
fn exhausted_limiter(now: Mono) -> Limiter {
    let limiter = Limiter::new(&rate::Policy { rate: Rate::new(1, Per::Hour), burst: 1, keys_max: 0 });
    while limiter.check(now).is_ok() {}
    limiter
}
