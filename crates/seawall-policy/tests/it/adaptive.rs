//! Tests the adaptive limit against a simulated callee: several servers behind one queue, exponential service
//! times with a mean of 10 ms, and more load than it can serve.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use seawall_policy::Outcome::{Abandoned, Failed, Overloaded, Success, Timeout, Unreachable};
use seawall_policy::adaptive::{Adaptive, Core, Policy, SAMPLES_MAX, Sample};
use seawall_policy::inflight::{BorrowedPermit, Limit};
use seawall_policy::{Mono, Outcome, Rng};

use crate::{assert_contains, ms};

const CALL_NS: f64 = 10e6;
const SEED: u64 = 20;

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The limit in front of the callee.
#[derive(Clone, Copy)]
enum Limiter<'a> {
    Adaptive(&'a Adaptive),
    Fixed(&'a Limit),
}

impl<'a> Limiter<'a> {
    fn try_acquire(self) -> Option<BorrowedPermit<'a>> {
        match self {
            Limiter::Adaptive(adaptive) => adaptive.try_acquire().ok(),
            Limiter::Fixed(limit) => limit.try_acquire().ok(),
        }
    }
}

/// Simulates a callee with one queue and several servers.
struct Simulation<'a> {
    limiter: Limiter<'a>,
    now: u64,
    /// Offered load in calls per second.
    arrival_rate: f64,
    /// Mean service time.
    call_ns: f64,
    /// When each server finishes its assigned work.
    servers: Vec<u64>,
    rng: Rng,
    completions: BinaryHeap<Reverse<(u64, u64, usize)>>,
    permits: Vec<Option<BorrowedPermit<'a>>>,
    /// Latencies in nanoseconds since the last `run` started.
    latencies: Vec<u64>,
}

impl<'a> Simulation<'a> {
    fn new(limiter: Limiter<'a>, servers: usize, arrival_rate: f64) -> Simulation<'a> {
        Simulation {
            limiter,
            now: 0,
            arrival_rate,
            call_ns: CALL_NS,
            servers: vec![0; servers],
            rng: Rng::new(SEED),
            completions: BinaryHeap::new(),
            permits: Vec::new(),
            latencies: Vec::new(),
        }
    }

    /// A simulation after 20 s of overload.
    fn warmed_up(limiter: Limiter<'a>, servers: usize) -> Self {
        let mut sim = Self::new(limiter, servers, overload_rate(servers));
        sim.run(seconds(20));
        sim
    }

    fn exponential(&mut self, mean: f64) -> u64 {
        (-mean * (1.0 - self.rng.unit()).ln()) as u64
    }

    /// Advances the simulation by `time`.
    fn run(&mut self, time: Duration) {
        let until = self.now + time.as_nanos() as u64;
        let mut next = self.now + self.exponential(1e9 / self.arrival_rate);
        self.latencies.clear();
        while self.now < until {
            match self.completions.peek() {
                Some(Reverse((end, ..))) if *end <= next => self.complete(),
                _ => {
                    self.now = next;
                    self.arrive();
                    next = self.now + self.exponential(1e9 / self.arrival_rate);
                }
            }
        }
    }

    fn arrive(&mut self) {
        let Some(permit) = self.limiter.try_acquire() else { return };
        let work = self.exponential(self.call_ns);
        let soonest = self.servers.iter_mut().min().expect("a server");
        *soonest = self.now.max(*soonest) + work;
        let end = *soonest;
        let slot = self.permits.iter().position(Option::is_none).unwrap_or(self.permits.len());
        self.permits.resize_with(self.permits.len().max(slot + 1), || None);
        self.permits[slot] = Some(permit);
        self.completions.push(Reverse((end, self.now, slot)));
    }

    fn complete(&mut self) {
        let Reverse((end, started, slot)) = self.completions.pop().expect("a call");
        self.now = end;
        self.latencies.push(end - started);
        if let Limiter::Adaptive(adaptive) = self.limiter {
            adaptive.report(Mono(started), Success, Mono(end));
        }
        self.permits[slot] = None;
    }

    fn set_servers(&mut self, servers: usize) {
        self.servers.resize(servers, self.now);
    }

    /// The mean limit over `seconds`, sampled ten times a second.
    fn mean_limit(&mut self, seconds: u64) -> f64 {
        let Limiter::Adaptive(adaptive) = self.limiter else { unreachable!("a fixed limit has no mean") };
        let samples = seconds * 10;
        let sum: usize = (0..samples)
            .map(|_| {
                self.run(ms(100));
                adaptive.limit().max()
            })
            .sum();
        sum as f64 / samples as f64
    }

    fn p99(&mut self) -> Duration {
        let rank = self.latencies.len() * 99 / 100;
        Duration::from_nanos(*self.latencies.select_nth_unstable(rank).1)
    }
}

/// 1.5 times the capacity of `servers`.
fn overload_rate(servers: usize) -> f64 {
    servers as f64 * 150.0
}

fn assert_near(limit: f64, knee: usize) {
    assert!((0.7..=1.3).contains(&(limit / knee as f64)), "{limit} for a knee of {knee}");
}

#[test]
fn limit_settles_within_30_percent_of_the_knee() {
    for servers in [20, 40, 80] {
        let adaptive = Adaptive::new(&Policy::default());
        let mut sim = Simulation::warmed_up(Limiter::Adaptive(&adaptive), servers);
        assert_near(sim.mean_limit(20), servers);
    }
}

#[test]
fn limit_follows_capacity_down_and_back_up() {
    let adaptive = Adaptive::new(&Policy::default());
    let mut sim = Simulation::warmed_up(Limiter::Adaptive(&adaptive), 40);
    sim.set_servers(20);
    sim.run(seconds(4));
    assert_near(sim.mean_limit(5), 20);
    sim.set_servers(40);
    sim.run(seconds(6));
    assert_near(sim.mean_limit(5), 40);
}

#[test]
fn large_capacity_drop_is_not_mistaken_for_slowdown() {
    let adaptive = Adaptive::new(&Policy::default());
    let mut sim = Simulation::warmed_up(Limiter::Adaptive(&adaptive), 40);
    sim.set_servers(5);
    sim.run(seconds(10));
    let limit = sim.mean_limit(20);
    assert!((4.0..=8.0).contains(&limit), "{limit} for a knee of 5");
}

#[test]
fn slower_callee_with_same_capacity_keeps_its_limit() {
    let adaptive = Adaptive::new(&Policy::default());
    let mut sim = Simulation::warmed_up(Limiter::Adaptive(&adaptive), 40);
    sim.call_ns *= 2.0;
    let mut lowest = usize::MAX;
    for _ in 0..100 {
        sim.run(ms(100));
        lowest = lowest.min(adaptive.limit().max());
    }
    assert!(lowest > 13, "fell to {lowest}");
    assert_near(sim.mean_limit(10), 40);
    // The baseline also adapts back down: half the service time, the same knee.
    sim.call_ns /= 2.0;
    sim.run(seconds(40));
    assert_near(sim.mean_limit(10), 40);
}

#[test]
fn halves_p99_of_fixed_limit_at_similar_throughput() {
    let (adaptive, fixed) = (Adaptive::new(&Policy::default()), Limit::new(400));
    let measured = [Limiter::Adaptive(&adaptive), Limiter::Fixed(&fixed)].map(|limiter| {
        let mut sim = Simulation::warmed_up(limiter, 40);
        sim.run(seconds(20));
        (sim.p99(), sim.latencies.len())
    });
    let [(adaptive_p99, adaptive_calls), (fixed_p99, fixed_calls)] = measured;
    // 400 calls in flight on 40 servers take 100 ms on average; the service time alone has a p99 of 46 ms.
    assert!(adaptive_p99 * 2 < fixed_p99, "{adaptive_p99:?} against {fixed_p99:?}");
    assert!(adaptive_calls * 100 >= fixed_calls * 97, "{adaptive_calls} of {fixed_calls}");
}

#[test]
fn limit_does_not_grow_under_light_load() {
    let adaptive = Adaptive::new(&Policy::default());
    let mut sim = Simulation::new(Limiter::Adaptive(&adaptive), 40, 200.0);
    for _ in 0..600 {
        sim.run(seconds(1));
        assert!(adaptive.limit().max() <= 20);
    }
}

#[test]
fn standing_queue_does_not_raise_the_baseline() {
    let adaptive = Adaptive::new(&Policy::default());
    let mut sim = Simulation::new(Limiter::Adaptive(&adaptive), 20, overload_rate(20));
    sim.run(seconds(600));
    let limit = sim.mean_limit(20);
    assert!((20.0..30.0).contains(&limit), "drifted to {limit}");
}

#[test]
fn simulation_is_deterministic() {
    let run = || {
        let adaptive = Adaptive::new(&Policy::default());
        let mut sim = Simulation::new(Limiter::Adaptive(&adaptive), 20, overload_rate(20));
        (0..50).map(|_| (sim.run(ms(100)), adaptive.limit().max()).1).collect::<Vec<_>>()
    };
    assert_eq!(run(), run());
}

/// Drives a core in windows of 100 samples and 1 s.
struct Driver {
    core: Core,
    now: Mono,
}

impl Driver {
    /// A core with a 10 ms baseline that has just finished a probe.
    fn with_baseline(initial: usize) -> Driver {
        let policy = Policy { initial, window: seconds(1), smoothing: 1.0, ..Policy::default() };
        assert_eq!(policy.check(), Vec::<String>::new());
        let mut driver = Driver { core: Core::new(&policy), now: Mono(0) };
        driver.window(1, &[(100, ms(10), Success)]);
        assert_eq!(driver.core.limit(), initial / 2, "the second window is a probe");
        assert_eq!(driver.window(1, &[(100, ms(10), Success)]), initial);
        driver
    }

    /// Runs one window of `(count, latency, outcome)` calls at the given concurrency. Returns the limit.
    fn window(&mut self, in_flight: usize, calls: &[(usize, Duration, Outcome)]) -> usize {
        let mut changed = None;
        for (count, latency, outcome) in calls {
            for _ in 0..*count {
                assert_eq!(changed, None, "the limit changed in the middle of a window");
                self.now = self.now + ms(10);
                changed = self.core.step(self.now, Sample { took: *latency, in_flight, outcome: *outcome });
            }
        }
        assert!(changed.is_none_or(|limit| limit == self.core.limit()));
        self.core.limit()
    }
}

/// The limit after one window of successes with this latency, starting from 100.
fn limit_after(in_flight: usize, latency: Duration) -> usize {
    Driver::with_baseline(100).window(in_flight, &[(100, latency, Success)])
}

#[test]
fn saturated_limit_grows_by_its_square_root() {
    assert_eq!(limit_after(100, ms(11)), 110);
}

#[test]
fn unsaturated_limit_does_not_grow() {
    assert_eq!(limit_after(99, ms(10)), 100);
}

#[test]
fn high_latency_shrinks_limit_by_at_most_half() {
    // The tolerated latency is 1.1 × 10 ms: 22 ms is twice that, and 13.75 ms is 25 % above it.
    assert_eq!(limit_after(1, Duration::from_micros(13_750)), 80);
    assert_eq!(limit_after(1, ms(22)), 50);
    assert_eq!(limit_after(1, ms(500)), 50);
}

#[test]
fn overload_shrinks_limit_by_at_most_half() {
    for overload in [Overloaded, Timeout] {
        let after =
            |n| Driver::with_baseline(100).window(1, &[(100 - n, ms(10), Success), (n, ms(1), overload)]);
        assert_eq!([1, 20, 90, 100].map(after), [99, 80, 50, 50]);
    }
}

#[test]
fn limit_falls_to_one_and_recovers_after_outage() {
    let mut driver = Driver::with_baseline(20);
    let limits: Vec<usize> = (0..6).map(|_| driver.window(20, &[(100, seconds(1), Timeout)])).collect();
    assert_eq!(limits, [10, 5, 2, 1, 1, 1]);
    let recovery = (1..).find(|_| driver.window(20, &[(100, ms(10), Success)]) >= 20);
    assert!(recovery.is_some_and(|windows| windows <= 10), "{recovery:?}");
}

#[test]
fn errors_and_abandoned_calls_are_ignored() {
    for outcome in [Failed, Unreachable, Abandoned] {
        let mut driver = Driver::with_baseline(100);
        assert_eq!(driver.window(100, &[(1_000, ms(0), outcome)]), 100);
        assert_eq!(driver.window(100, &[(100, ms(22), Success)]), 50);
    }
}

#[test]
fn probe_halves_the_limit_every_30_seconds() {
    let mut driver = Driver::with_baseline(100);
    let limits: Vec<usize> = (0..64).map(|_| driver.window(1, &[(100, ms(10), Success)])).collect();
    let halved: Vec<usize> = (0..64).filter(|second| limits[*second] == 50).collect();
    assert_eq!(halved, [29, 60]);
    assert!(limits.iter().all(|limit| [50, 100].contains(limit)));
}

#[test]
fn window_lasts_at_least_four_call_latencies() {
    let mut core = Core::new(&Policy { samples: 1, ..Policy::default() });
    let sample = Sample { took: seconds(2), in_flight: 20, outcome: Success };
    assert_eq!(
        core.step(Mono(0) + seconds(2), sample),
        Some(11),
        "the first window grows, the second is a probe"
    );
    assert_eq!(core.step(Mono(0) + ms(9_999), sample), None);
    assert_eq!(core.step(Mono(0) + seconds(10), sample), Some(22));
}

#[test]
fn window_ends_early_at_the_sample_cap() {
    let hour = seconds(3_600);
    let policy = Policy { samples: 1, window: hour, probe_every: hour * 10, ..Policy::default() };
    let (mut core, shared) = (Core::new(&policy), Adaptive::new(&policy));
    let sample = Sample { took: seconds(3_600), in_flight: 0, outcome: Success };
    let decisions: Vec<usize> = (0..600_000)
        .filter(|_| {
            let changed = core.step(Mono(0) + hour, sample);
            assert_eq!(shared.report(Mono(0), Success, Mono(0) + hour), changed);
            changed.is_some()
        })
        .collect();
    // The very first sample also ends a window, and starts a probe.
    assert_eq!(decisions, [0, 524_288]);
}

#[test]
fn policy_reports_problems_and_explains_itself() {
    let invalid = Policy {
        min: 0,
        max: 0,
        initial: 7,
        tolerance: f64::NAN,
        smoothing: 0.0,
        window: Duration::ZERO,
        samples: SAMPLES_MAX + 1,
        probe_every: Duration::ZERO,
    };
    let keys: Vec<String> =
        invalid.check().iter().map(|message| message.split(':').next().unwrap().to_owned()).collect();
    assert_eq!(keys, ["min", "max", "initial", "tolerance", "smoothing", "window", "samples"]);
    // The invalid policy still works, with a limit of 1.
    assert_eq!(Adaptive::new(&invalid).limit().max(), 1);
    let frequent = Policy { probe_every: seconds(4), ..Policy::default() };
    assert!(frequent.check()[0].contains("at least ten windows (5s)"), "{:?}", frequent.check());
    assert!(
        Policy { max: usize::MAX, ..Policy::default() }.check()[0].starts_with("max: use at most 1000000")
    );

    assert_eq!(Policy::default().check(), Vec::<String>::new());
    let text = Policy::default().explain().join("\n");
    let parts = [
        "20 concurrent calls",
        "between 1 and 200",
        "100 responses every 500ms",
        "10 % above",
        "smoothed to 50 %",
        "Every 30s",
    ];
    assert_contains(&text, &parts);
}

#[test]
fn policy_round_trips_through_toml() {
    let policy: Policy = toml::from_str("max = 400\ntolerance = 1.25\nwindow = '250ms'").unwrap();
    assert_eq!(policy, Policy { max: 400, tolerance: 1.25, window: ms(250), ..Policy::default() });
    assert_eq!(toml::from_str::<Policy>(&toml::to_string(&policy).unwrap()).unwrap(), policy);
    assert!(toml::from_str::<Policy>("maximum = 400").is_err());
}

fn outcome() -> impl Strategy<Value = Outcome> {
    prop_oneof![
        6 => Just(Success),
        1 => Just(Timeout),
        1 => Just(Overloaded),
        1 => Just(Failed),
        1 => Just(Abandoned),
    ]
}

fn policy() -> impl Strategy<Value = Policy> {
    let bounds = (1usize..50, 0usize..100)
        .prop_flat_map(|(min, more)| (Just(min), Just(min + more), min..=min + more));
    (bounds, 1.01f64..3.0, 0.01f64..=1.0, 1u64..100, 1u32..10, 10u32..40).prop_map(
        |((min, max, initial), tolerance, smoothing, window, samples, probes)| Policy {
            min,
            max,
            initial,
            tolerance,
            smoothing,
            window: ms(window),
            samples,
            probe_every: ms(window) * probes,
        },
    )
}

proptest! {
    #[test]
    fn wrapper_matches_core_and_stays_within_bounds(
        policy in policy(),
        calls in vec((0u64..30, any::<u32>(), 0usize..30, outcome()), 1..400),
    ) {
        prop_assert_eq!(policy.check(), Vec::<String>::new());
        let (shared, mut core) = (Adaptive::new(&policy), Core::new(&policy));
        let mut permits = Vec::new();
        let mut now = Mono(7_000_000_000);
        for (elapsed, latency, in_flight, outcome) in calls {
            now = now + ms(elapsed);
            permits.extend((permits.len()..in_flight).map_while(|_| shared.try_acquire().ok()));
            permits.truncate(in_flight);
            let started = Mono(now.0.saturating_sub(u64::from(latency)));
            let sample = Sample { took: now - started, in_flight: permits.len(), outcome };
            prop_assert_eq!(shared.report(started, outcome, now), core.step(now, sample));
            prop_assert_eq!(shared.limit().max(), core.limit());
            prop_assert!((policy.min..=policy.max).contains(&core.limit()));
        }
    }
}
