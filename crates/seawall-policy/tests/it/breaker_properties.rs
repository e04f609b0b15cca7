//! Property tests that run one random history through the breaker's core, its thread-safe wrapper and a
//! reference model.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::subsequence;
use seawall_policy::Outcome::{Abandoned, Failed, Overloaded, Success, Timeout, Unreachable};
use seawall_policy::breaker::{Breaker, Core, Event, HalfOpen, Open, Permit, Policy, RetryAt, State, Trip};
use seawall_policy::outcome::Class;
use seawall_policy::{Mono, Outcome};

/// Naive reference model: keeps every outcome since the last state change in a list.
struct Model {
    policy: Policy,
    state: Phase,
    generation: u32,
    calls: Vec<Call>,
    latest: u64,
    opened_for: Duration,
}

enum Phase {
    Closed(Mono),
    Open(Mono),
    Held,
    HalfOpen { in_flight: u32, succeeded: u32 },
}

struct Call {
    at: Mono,
    failed: bool,
    latency: Duration,
}

/// The model's permit: when and in which generation it was issued.
#[derive(Clone, Copy)]
struct ModelPermit {
    at: Mono,
    generation: u32,
}

impl Model {
    fn new(policy: Policy) -> Model {
        let state = Phase::Closed(Mono(0));
        Model { policy, state, generation: 0, calls: vec![], latest: 0, opened_for: Duration::ZERO }
    }

    fn name(&self) -> &'static str {
        match self.state {
            Phase::Closed(_) => "closed",
            Phase::Open(_) | Phase::Held => "open",
            Phase::HalfOpen { .. } => "half-open",
        }
    }

    fn admit(&mut self, now: Mono) -> Option<ModelPermit> {
        let HalfOpen { admit, .. } = self.policy.half_open;
        let new_round = match &mut self.state {
            Phase::Closed(_) => return Some(ModelPermit { at: now, generation: self.generation }),
            Phase::Held => return None,
            Phase::Open(until) if now < *until => return None,
            Phase::Open(_) => true,
            Phase::HalfOpen { in_flight, succeeded } if *in_flight + *succeeded < admit => {
                *in_flight += 1;
                false
            }
            Phase::HalfOpen { .. } if now < Mono(self.latest) + probe_timeout(&self.policy.open) => {
                return None;
            }
            Phase::HalfOpen { .. } => true,
        };
        self.latest = now.0;
        if new_round {
            self.enter(Phase::HalfOpen { in_flight: 1, succeeded: 0 });
        }
        Some(ModelPermit { at: now, generation: self.generation })
    }

    fn report(&mut self, permit: ModelPermit, outcome: Outcome, now: Mono) {
        let counted = Class::of(outcome).is_some_and(|class| self.policy.count.contains(&class));
        if permit.generation != self.generation {
            return;
        }
        let latency = now.since(permit.at);
        let slow =
            self.policy.trip.iter().any(|rule| matches!(rule, Trip::Slow { slow, .. } if latency >= *slow));
        let half_open = matches!(self.state, Phase::HalfOpen { .. });
        match &mut self.state {
            Phase::HalfOpen { in_flight, .. } if !counted && outcome != Success => *in_flight -= 1,
            Phase::HalfOpen { .. } if counted || slow => self.open(now, true),
            Phase::HalfOpen { in_flight, succeeded } => {
                *in_flight -= 1;
                *succeeded += 1;
                if *succeeded == self.policy.half_open.close_after {
                    self.enter(Phase::Closed(now));
                }
            }
            Phase::Closed(since) if counted || outcome == Success => {
                let repeated = now.since(*since) < self.opened_for;
                self.calls.push(Call { at: now, failed: counted, latency });
                let applies = |rule: &&Trip| counted || slow && matches!(rule, Trip::Slow { .. });
                if self.policy.trip.iter().filter(applies).any(|rule| self.is_met(rule, now)) {
                    self.open(now, repeated);
                }
            }
            Phase::Closed(_) | Phase::Open(_) | Phase::Held => assert!(!half_open),
        }
    }

    fn external(&mut self, hold_open: bool) {
        let has_external_rule = self.policy.trip.contains(&Trip::External);
        match (&self.state, hold_open) {
            (Phase::Held, true) => {}
            (Phase::Held, false) => self.enter(Phase::HalfOpen { in_flight: 0, succeeded: 0 }),
            (_, true) if has_external_rule => self.enter(Phase::Held),
            (_, _) => {}
        }
    }

    fn open(&mut self, now: Mono, repeated: bool) {
        let Open { for_, growth, max } = self.policy.open;
        let again = repeated && !self.opened_for.is_zero();
        self.opened_for = if again { self.opened_for.mul_f64(growth).min(max) } else { for_ };
        self.enter(Phase::Open(now + self.opened_for));
    }

    fn enter(&mut self, state: Phase) {
        self.state = state;
        self.generation += 1;
        self.calls.clear();
    }

    fn is_met(&self, rule: &Trip, now: Mono) -> bool {
        let in_window = |at: Mono| now.since(at) < self.policy.window;
        let bucket = |at: Mono| at.0 / (self.policy.window.as_nanos() as u64 / 10);
        let recent = || self.calls.iter().filter(|call| bucket(call.at) + 10 > bucket(now));
        let reaches_ratio = |part: usize, ratio, min| {
            let all = recent().count();
            all >= min as usize && part as f64 >= ratio * all as f64
        };
        match *rule {
            Trip::Failures(n) => {
                self.calls.iter().filter(|call| call.failed && in_window(call.at)).count() >= n as usize
            }
            Trip::Consecutive(n) => {
                let streak = self.calls.iter().rev().take_while(|call| call.failed && in_window(call.at));
                streak.count() >= n as usize
            }
            Trip::Ratio { ratio, min } => {
                reaches_ratio(recent().filter(|call| call.failed).count(), ratio, min)
            }
            Trip::Slow { slow, ratio, min } => {
                reaches_ratio(recent().filter(|call| call.latency >= slow).count(), ratio, min)
            }
            Trip::External => false,
        }
    }
}

fn rule() -> impl Strategy<Value = Trip> {
    // A ratio, and a minimum volume high enough that one call cannot reach it.
    let threshold =
        || (1u32..=10, 1u32..12).prop_map(|(tenths, more)| (f64::from(tenths) / 10.0, 10 / tenths + more));
    prop_oneof![
        2 => (1u32..6).prop_map(Trip::Failures),
        2 => (1u32..6).prop_map(Trip::Consecutive),
        2 => threshold().prop_map(|(ratio, min)| Trip::Ratio { ratio, min }),
        3 => (1u64..1_500, threshold())
            .prop_map(|(ms, (ratio, min))| Trip::Slow { slow: Duration::from_millis(ms), ratio, min }),
        1 => Just(Trip::External),
    ]
}

/// One open period, but 5 s where `open.max` allows.
fn probe_timeout(open: &Open) -> Duration {
    Duration::from_secs(5).clamp(open.for_, open.max)
}

fn policy() -> impl Strategy<Value = Policy> {
    let half_open =
        (1u32..5, 0u32..5).prop_map(|(admit, close)| HalfOpen { admit, close_after: 1 + close % admit });
    let open = (1u64..10, prop_oneof![Just(1.0), Just(2.0)]).prop_map(|(open, growth)| Open {
        for_: Duration::from_secs(open),
        growth,
        max: Duration::from_secs(4 * open),
    });
    let count = prop_oneof![Just(Class::ALL.to_vec()), subsequence(Class::ALL.to_vec(), 1..=4)];
    (vec(rule(), 1..5), count, 1u64..20, open, half_open, 1u8..5).prop_map(
        |(trip, count, window, open, half_open, shards)| Policy {
            window: Duration::from_secs(window),
            trip,
            count,
            open,
            half_open,
            shards,
        },
    )
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Admit,
    /// Reports the n-th outstanding permit.
    Report(usize, Outcome),
    External(bool),
}

/// Actions, each with the milliseconds that pass before it.
fn history() -> impl Strategy<Value = Vec<(u64, Action)>> {
    let outcome = prop_oneof![
        8 => Just(Success),
        6 => Just(Failed),
        2 => Just(Timeout),
        1 => Just(Unreachable),
        1 => Just(Overloaded),
        2 => Just(Abandoned),
    ];
    let elapsed = prop_oneof![5 => Just(0u64), 4 => 1u64..700, 1 => 700u64..30_000];
    let action = prop_oneof![
        20 => Just(Action::Admit),
        20 => (0usize..4, outcome).prop_map(|(index, outcome)| Action::Report(index, outcome)),
        1 => any::<bool>().prop_map(Action::External),
    ];
    vec((elapsed, action), 1..300)
}

proptest! {
    // Enough cases for half-open rounds, expired probes and repeated trips to occur in one history. Takes
    // about a second.
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn core_matches_reference_model(policy in policy(), history in history()) {
        let (mut core, mut model) = (Core::new(&policy), Model::new(policy.clone()));
        let mut permits: Vec<(Permit, ModelPermit)> = vec![];
        let mut now = Mono(0);
        for (elapsed, action) in history {
            now = now + Duration::from_millis(elapsed);
            let before = model.name();
            let change = match action {
                Action::Admit => {
                    let (permit, change) = core.step(&policy, now, Event::Ask);
                    let model_permit = model.admit(now);
                    prop_assert_eq!(permit.is_some(), model_permit.is_some(), "admission at {:?}, {}", now, model.name());
                    permits.extend(permit.zip(model_permit));
                    change
                }
                Action::Report(index, outcome) if index < permits.len() => {
                    let (permit, model_permit) = permits.remove(index);
                    model.report(model_permit, outcome, now);
                    core.step(&policy, now, Event::Report(permit, outcome)).1
                }
                Action::Report(..) => None,
                Action::External(hold_open) => {
                    model.external(hold_open);
                    core.step(&policy, now, Event::External(hold_open)).1
                }
            };
            // Holding an already open breaker is a transition too, because `until` changes. Ignore it here.
            let other = change.filter(|c| c.from.as_str() != c.to.as_str());
            let names = (before != model.name()).then_some((before, model.name()));
            prop_assert_eq!(other.map(|c| (c.from.as_str(), c.to.as_str())), names);
            match model.state {
                Phase::Open(until) => prop_assert_eq!(core.retry_at(&policy), RetryAt(until)),
                Phase::Held => prop_assert_eq!(core.retry_at(&policy), RetryAt::UNKNOWN),
                Phase::Closed(_) | Phase::HalfOpen { .. } => {}
            }
        }
    }

    #[test]
    fn wrapper_matches_core_on_one_thread(policy in policy(), history in history(), skew in 0u64..400) {
        prop_assert_eq!(policy.check(), Vec::<String>::new());
        let (shared, lazy, mut core) =
            (Breaker::new(policy.clone()), Breaker::new(policy.clone()), Core::new(&policy));
        let mut permits: Vec<[Permit; 3]> = vec![];
        let mut time = Mono(1_000_000_000_000);
        for (i, (elapsed, action)) in history.into_iter().enumerate() {
            time = time + Duration::from_millis(elapsed);
            // Threads read the clock before they get the lock, so time sometimes runs slightly backwards.
            let now = Mono(time.0 - if i % 3 == 0 { skew * 1_000_000 } else { 0 });
            match action {
                Action::Admit => {
                    let (actual, expected) = (shared.admit(now), core.step(&policy, now, Event::Ask).0);
                    match (actual, lazy.admit_by(|| now), expected) {
                        (Ok(a), Ok(b), Some(c)) => permits.push([a, b, c]),
                        (Err(a), Err(b), None) => prop_assert_eq!([a, b], [core.retry_at(&policy); 2]),
                        other => prop_assert!(false, "{:?} at {:?}", other, now),
                    }
                }
                Action::Report(index, outcome) if index < permits.len() => {
                    let [a, b, c] = permits.remove(index);
                    let change = core.step(&policy, now, Event::Report(c, outcome)).1;
                    prop_assert_eq!(shared.report(a, outcome, now), change);
                    prop_assert_eq!(lazy.report_by(b, outcome, || now), change);
                }
                Action::Report(..) => {}
                Action::External(hold_open) => {
                    let change = core.step(&policy, now, Event::External(hold_open)).1;
                    prop_assert_eq!(shared.external(hold_open, now), change);
                    prop_assert_eq!(lazy.external(hold_open, now), change);
                }
            }
            prop_assert_eq!([shared.state(now), lazy.state(now)], [core.state(now); 2]);
        }
    }

    #[test]
    fn half_open_never_exceeds_its_probe_limit(
        mut policy in policy(),
        actions in vec((0u64..500, 0u8..10), 1..200),
    ) {
        policy.trip.push(Trip::External);
        let shared = Breaker::new(policy.clone());
        let flap = |now| {
            shared.external(true, now);
            shared.external(false, now);
        };
        flap(Mono(0));
        let admit = policy.half_open.admit as usize;
        let (mut now, mut permits, mut succeeded) = (Mono(0), Vec::<Permit>::new(), 0);
        let expires_at = now + policy.open.for_;
        for (elapsed, action) in actions {
            now = now + Duration::from_millis(elapsed);
            if now >= expires_at {
                break;
            }
            match (action, permits.pop()) {
                // An external hold and release starts a new round, which makes earlier permits stale.
                (0, last) => {
                    flap(now);
                    permits.extend(last);
                    for stale in permits.drain(..) {
                        prop_assert_eq!(shared.report(stale, Abandoned, now), None);
                    }
                    succeeded = 0;
                }
                (1, Some(last)) => {
                    shared.report(last, Success, now);
                    succeeded += 1;
                }
                (2 | 3, Some(last)) => prop_assert_eq!(shared.report(last, Abandoned, now), None),
                (_, last) => {
                    permits.extend(last);
                    permits.extend(shared.admit(now).ok());
                }
            }
            if shared.state(now) != State::HalfOpen {
                break;
            }
            prop_assert!(permits.len() + succeeded <= admit, "{permits:?} and {succeeded} of {admit}");
        }
    }
}
