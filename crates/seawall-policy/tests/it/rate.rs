//! Tests the rate limit presets, per-key eviction, and equivalence to an exact token bucket.

use proptest::collection::vec;
use proptest::prelude::*;
use seawall_policy::rate::{
    BURST_MAX, Core, Exhausted, KEYS_MAX, Keyed, Limiter, PRESETS, Per, Policy, Quota, Rate, preset,
};
use seawall_policy::{Mono, Rng};

use crate::{assert_contains, at_ms};

const SECOND: u64 = 1_000_000_000;

/// How many of `requests` simultaneous requests are admitted.
fn admitted(limiter: &Limiter, requests: u32, now: Mono) -> u32 {
    (0..requests).filter(|_| limiter.check(now).is_ok()).count() as u32
}

fn per_second(count: u32, burst: u32) -> Policy {
    Policy { rate: Rate::new(count, Per::Second), burst, keys_max: 64 }
}

#[test]
fn create_link_admits_40_then_20_per_second() {
    let policy = preset("create-link").unwrap();
    let limiter = Limiter::new(&policy);
    assert_eq!(admitted(&limiter, 100, at_ms(5_000)), 40);
    assert_eq!(admitted(&limiter, 100, at_ms(5_049)), 0);
    assert_eq!(admitted(&limiter, 100, at_ms(5_050)), 1);
    assert_eq!(admitted(&limiter, 100, at_ms(6_050)), 20);
    assert_eq!(admitted(&limiter, 100, at_ms(60_000)), 40);
}

#[test]
fn create_link_limits_each_client_separately() {
    let policy = preset("create-link").unwrap();
    assert_eq!(policy.keys_max, 65_536);
    let keyed = Keyed::new(&policy, 1);
    for client in 0..1_000 {
        assert_eq!((0..100).filter(|_| keyed.check(client, at_ms(9)).is_ok()).count(), 40);
    }
    assert_eq!(keyed.evictions(), 0);
}

#[test]
fn reconnect_admits_80_000_clients_in_40_seconds() {
    let policy = preset("reconnect").unwrap();
    assert_eq!(policy.keys_max, 0, "one limit for all");
    let limiter = Limiter::new(&policy);
    assert_eq!(admitted(&limiter, 80_000, at_ms(0)), 200);
    let mut reconnected: Vec<u32> = vec![0; 60];
    let mut waiting = 80_000 - 200;
    for ms in 1..60_000 {
        let now = admitted(&limiter, waiting.min(300), at_ms(ms));
        waiting -= now;
        reconnected[(ms / 1_000) as usize] += now;
    }
    assert_eq!(reconnected[0] + 200, 2_198, "the burst and what the first 999 ms add");
    assert_eq!(reconnected[1..39], [2_000; 38]);
    assert_eq!((waiting, reconnected[39], reconnected[40..].iter().sum::<u32>()), (0, 1_802, 0));
}

#[test]
fn presets_are_listed_and_valid() {
    assert_eq!(PRESETS, ["create-link", "reconnect"]);
    for name in PRESETS {
        assert_eq!(preset(name).unwrap().check(), Vec::<String>::new());
    }
    assert_eq!(preset("create"), None);
    assert_eq!((Policy::default(), Policy::create_link()), (preset(PRESETS[0]).unwrap(), Policy::default()));
    assert_eq!(Policy::reconnect(), preset(PRESETS[1]).unwrap());
}

#[test]
fn rejection_carries_the_exact_retry_time() {
    let limiter = Limiter::new(&per_second(10, 2));
    assert_eq!(limiter.check_n(2, at_ms(1_000)), Ok(()));
    assert_eq!(limiter.check(at_ms(1_030)), Err(Exhausted { retry_at: at_ms(1_100) }));
    assert_eq!(limiter.check_n(2, at_ms(1_030)), Err(Exhausted { retry_at: at_ms(1_200) }));
    assert_eq!(limiter.check(Mono(at_ms(1_100).0 - 1)), Err(Exhausted { retry_at: at_ms(1_100) }));
    assert_eq!(limiter.check(at_ms(1_100)), Ok(()));
}

#[test]
fn oversized_batch_is_rejected_and_empty_batch_admitted() {
    let limiter = Limiter::new(&per_second(10, 2));
    assert_eq!(limiter.check_n(3, at_ms(0)), Err(Exhausted { retry_at: Mono(u64::MAX) }));
    assert_eq!(limiter.check_n(u32::MAX, at_ms(0)), Err(Exhausted { retry_at: Mono(u64::MAX) }));
    assert_eq!(limiter.check_n(2, at_ms(0)), Ok(()), "rejections must not consume quota");
    assert_eq!(limiter.check_n(0, at_ms(0)), Ok(()));
}

#[test]
fn remaining_and_reset_track_the_quota() {
    let (limiter, keyed) = (Limiter::new(&per_second(10, 30)), Keyed::new(&per_second(10, 30), 7));
    let headers =
        |now| [(limiter.remaining(now), limiter.reset(now)), (keyed.remaining(5, now), keyed.reset(5, now))];
    assert_eq!(headers(at_ms(500)), [(30, 0); 2]);
    for _ in 0..12 {
        assert_eq!((limiter.check(at_ms(500)), keyed.check(5, at_ms(500))), (Ok(()), Ok(())));
    }
    assert_eq!(headers(at_ms(500)), [(18, 2); 2], "1.2 s rounds up to 2");
    assert_eq!(headers(at_ms(1_599)), [(28, 1); 2]);
    assert_eq!(headers(at_ms(1_700)), [(30, 0); 2]);
    assert_eq!((keyed.remaining(6, at_ms(500)), keyed.reset(6, at_ms(500))), (30, 0));
}

#[test]
fn take_returns_the_remaining_quota() {
    let keyed = Keyed::new(&per_second(1, 5), 7);
    let now = at_ms(5_000);
    let fields = |quota: Quota| (quota.remaining, quota.full_at);
    assert_eq!(fields(keyed.quota(1, now)), (5, now));
    for taken in 1..=5 {
        let quota = keyed.take(1, now).unwrap();
        assert_eq!(fields(quota), (5 - taken, Mono(now.0 + u64::from(taken) * SECOND)));
    }
    assert_eq!(keyed.take(1, now), Err(Exhausted { retry_at: at_ms(6_000) }));
    assert_eq!(fields(keyed.quota(1, now)), (0, at_ms(10_000)));
    assert_eq!(keyed.take(2, now).unwrap().remaining, 4, "another key");
    assert_eq!(fields(keyed.quota(1, at_ms(60_000))), (5, at_ms(60_000)));
}

#[test]
fn out_of_order_admissions_report_distinct_quotas() {
    let keyed = Keyed::new(&per_second(1, 5), 7);
    assert_eq!(keyed.take(1, at_ms(5_001)).unwrap().remaining, 4);
    assert_eq!(keyed.take(1, at_ms(5_000)).unwrap().remaining, 3);
}

#[test]
fn backwards_clock_admits_no_extra_requests() {
    let limiter = Limiter::new(&per_second(10, 2));
    assert_eq!(admitted(&limiter, 5, at_ms(1_000)), 2);
    assert_eq!(admitted(&limiter, 5, at_ms(400)), 0);
    assert_eq!(admitted(&limiter, 5, at_ms(1_100)), 1);
}

#[test]
fn policy_reports_problems_and_explains_itself() {
    let invalid = Policy { rate: Rate::new(1, Per::Hour), burst: 0, keys_max: KEYS_MAX + 1 };
    assert_eq!(
        invalid.check(),
        [
            "burst: use 1 (evenly spaced) to 1000000, such as twice the rate; got 0",
            "keys_max: use 0 (one limit for all) to 16777216, such as 65536; got 16777217"
        ]
    );
    // The invalid policy still works, with the nearest valid values.
    assert_eq!(admitted(&Limiter::new(&invalid), 5, at_ms(0)), 1);
    assert_eq!(Policy { burst: BURST_MAX + 1, ..Policy::default() }.check().len(), 1);

    let link = [
        "20 requests a second",
        "one every 50ms",
        "burst of 40, which refills in 2s",
        "65536 keys",
        "1024 KiB",
    ];
    assert_contains(&Policy::create_link().explain().join("\n"), &link);
    assert_contains(
        &Policy::reconnect().explain().join("\n"),
        &["2000 requests a second", "burst of 200, which refills in 100ms", "share this one limit"],
    );
}

#[test]
fn policy_round_trips_through_toml() {
    let policy: Policy = toml::from_str("rate = '600/m'\nkeys_max = 0").unwrap();
    assert_eq!(policy, Policy { rate: Rate::new(600, Per::Minute), burst: 40, keys_max: 0 });
    assert_eq!(toml::from_str::<Policy>(&toml::to_string(&policy).unwrap()).unwrap(), policy);
    let error = toml::from_str::<Policy>("rate = '20'").unwrap_err().to_string();
    assert!(error.contains("rate = '20'") && error.contains("write \"20/s\""), "{error}");
    assert!(toml::from_str::<Policy>("queue = 10").is_err());
}

#[test]
fn idle_keys_are_evicted_without_losing_state() {
    // 64 slots for 1,000 keys. Each key's TAT is in the future for 100 ms, so 10 are active at a time.
    let keyed = Keyed::new(&per_second(10, 1), 3);
    let mut rng = Rng::new(9);
    for round in 0..1_000u64 {
        let now = at_ms(10 * round);
        let key = rng.next_u64();
        assert_eq!(keyed.check(key, now), Ok(()));
        assert!(keyed.check(key, now).is_err());
    }
    assert_eq!(keyed.evictions(), 0);
}

#[test]
fn zero_keys_max_shares_one_limit() {
    let keyed = Keyed::new(&Policy { keys_max: 0, ..per_second(10, 3) }, 3);
    let admitted = |now| (0..100).filter(|key| keyed.check(*key, now).is_ok()).count();
    assert_eq!([0, 50, 100, 400].map(|ms| admitted(at_ms(ms))), [3, 0, 1, 3]);
    assert_eq!((keyed.remaining(12_345, at_ms(400)), keyed.reset(12_345, at_ms(400))), (0, 1));
    assert_eq!(keyed.evictions(), 0);
}

#[test]
fn thrashing_set_admits_at_most_eight_limits() {
    let policy = Policy { keys_max: 8, ..per_second(10, 4) };
    let keyed = Keyed::new(&policy, 3);
    // For one minute, each of the nine keys sends 1,000 requests per second.
    let admitted = (0..60_000).map(|ms| (0..9).filter(|key| keyed.check(*key, at_ms(ms)).is_ok()).count());
    let admitted: usize = admitted.sum();
    assert!((4_000..=8 * (4 + 600)).contains(&admitted), "{admitted}");
    assert!(keyed.evictions() > 0);
}

#[test]
fn rejected_new_key_evicts_nothing() {
    let keyed = Keyed::new(&Policy { keys_max: 8, ..per_second(10, 1) }, 3);
    for key in 0..8 {
        assert_eq!(keyed.check(key, at_ms(key)), Ok(()));
    }
    assert_eq!(keyed.check(8, at_ms(50)), Err(Exhausted { retry_at: at_ms(100) }));
    assert_eq!(keyed.evictions(), 0);
    assert_eq!(keyed.check(8, at_ms(100)), Ok(()), "key 0 is idle by now");
    assert_eq!(keyed.evictions(), 0);
    assert!((1..8).all(|key| keyed.check(key, at_ms(100)).is_err()), "the other keys should be unaffected");
}

#[test]
fn half_full_table_evicts_about_one_percent() {
    let keyed = Keyed::new(&Policy { keys_max: 8_192, ..per_second(1, 5) }, 11);
    assert!((0..4_096).all(|key| keyed.check(key, at_ms(0)).is_ok()));
    assert!((1..80).contains(&keyed.evictions()), "{}", keyed.evictions());
}

#[test]
fn key_placement_depends_on_the_seed() {
    // Which of 64 keys get evicted from 16 slots.
    let evicted = |seed| {
        let keyed = Keyed::new(&Policy { keys_max: 16, ..per_second(1, 9) }, seed);
        let admitted: Vec<bool> = (0..64).map(|key| keyed.check(key, at_ms(0)).is_ok()).collect();
        assert!(admitted.iter().all(|admitted| *admitted));
        (0..64).map(|key| keyed.remaining(key, at_ms(0))).collect::<Vec<_>>()
    };
    assert_eq!(evicted(1), evicted(1));
    assert_ne!(evicted(1), evicted(2));
}

#[test]
fn concurrent_threads_share_limits_exactly() {
    let policy = Policy { keys_max: 65_536, ..per_second(10, 50) };
    let (limiter, keyed) = (Limiter::new(&policy), Keyed::new(&policy, 1));
    let sum_over_threads = |worker: &(dyn Fn() -> usize + Sync)| -> usize {
        std::thread::scope(|s| {
            let threads: Vec<_> = (0..4).map(|_| s.spawn(worker)).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).sum()
        })
    };
    assert_eq!(sum_over_threads(&|| admitted(&limiter, 1_000, at_ms(0)) as usize), 50);
    let all = || (0..40_000).filter(|i| keyed.check(i % 1_000, at_ms(0)).is_ok()).count();
    assert_eq!(sum_over_threads(&all), 50_000);
    assert_eq!(keyed.evictions(), 0);
}

/// Sends a request at each time in `arrivals`, using a clock that ticks every `step`. Returns the running
/// total admitted after each.
fn admitted_with_coarse_clock(
    policy: &Policy,
    step: u64,
    arrivals: impl Iterator<Item = u64>,
) -> Vec<(u64, u32)> {
    let limiter = Limiter::new(policy);
    let mut total = 0;
    let count = |at: u64| {
        total += u32::from(limiter.check(Mono(at / step * step)).is_ok());
        (at, total)
    };
    arrivals.map(count).collect()
}

#[test]
fn coarse_clock_admits_at_most_one_extra_tick() {
    const STEP: u64 = 4_000_000;
    // The preset's burst refills in 2 s. At 10,000/s, a burst of 10 refills in 1 ms, less than a tick.
    for (policy, spacing, refill_ns) in [
        (preset("create-link").unwrap(), 1_700_000, 2_000_000_000),
        (per_second(10_000, 10), 17_000, 1_000_000),
    ] {
        assert_eq!(policy.refill_time(), std::time::Duration::from_nanos(refill_ns));
        let arrival_times = || (0..60_000).map(|i| 5 * SECOND + 3_999_999 + i * spacing);
        let coarse = admitted_with_coarse_clock(&policy, STEP, arrival_times());
        let precise = admitted_with_coarse_clock(&policy, 1, arrival_times());
        let interval = SECOND / u64::from(policy.rate.count());
        for span in [10, 1_000, 30_000] {
            for i in (0..coarse.len() - span).step_by(97) {
                let ((from, before), (to, after)) = (coarse[i], coarse[i + span]);
                let bound = u64::from(policy.burst) + (to - from + STEP) / interval + 1;
                assert!(u64::from(after - before) <= bound, "{from} to {to}");
            }
        }
        let ratio = f64::from(coarse[59_999].1) / f64::from(precise[59_999].1);
        match refill_ns > STEP {
            true => assert!(ratio > 0.999, "{ratio}"),
            // Ten per 4 ms tick is 2,500/s, below the configured rate.
            false => assert!((0.2..0.3).contains(&ratio), "{ratio}"),
        }
    }
}

/// An exact token bucket. Its level is an integer: tokens × the interval in nanoseconds.
struct Bucket {
    interval: u128,
    capacity: u128,
    level: u128,
    refilled_at: u64,
}

impl Bucket {
    /// Rounds the interval up, as the limiter does.
    fn new(count: u32, per_ns: u64, burst: u32) -> Bucket {
        let interval = u128::from(per_ns.div_ceil(u64::from(count)));
        let capacity = interval * u128::from(burst);
        Bucket { interval, capacity, level: capacity, refilled_at: 0 }
    }

    fn take(&mut self, n: u32, now: Mono) -> bool {
        self.level = self.capacity.min(self.level + u128::from(now.0 - self.refilled_at));
        self.refilled_at = now.0;
        let cost = self.interval * u128::from(n);
        let affordable = cost <= self.level;
        if affordable {
            self.level -= cost;
        }
        affordable
    }
}

fn rate() -> impl Strategy<Value = (u32, Per, u64)> {
    let units = prop_oneof![
        Just((Per::Second, SECOND)),
        Just((Per::Minute, 60 * SECOND)),
        Just((Per::Hour, 3_600 * SECOND))
    ];
    (prop_oneof![1u32..20, 1u32..1_000_000], units).prop_map(|(count, (per, ns))| (count, per, ns))
}

/// Arrivals as (batch size, tenths of an interval since the previous arrival).
fn arrivals() -> impl Strategy<Value = Vec<(u32, u64)>> {
    vec((prop_oneof![8 => Just(1u32), 2 => 0u32..12], prop_oneof![4 => 0u64..15, 1 => 15u64..200]), 1..200)
}

proptest! {
    #[test]
    fn limiters_match_a_token_bucket(
        (count, per, per_ns) in rate(),
        burst in 1u32..20,
        arrivals in arrivals(),
        start in 0u64..(1 << 60),
        key: u64,
    ) {
        let policy = Policy { rate: Rate::new(count, per), burst, keys_max: 8 };
        let (mut core, limiter, keyed) = (Core::new(&policy), Limiter::new(&policy), Keyed::new(&policy, 5));
        let mut bucket = Bucket::new(count, per_ns, burst);
        let mut now = Mono(start);
        for (n, tenths) in arrivals {
            now = Mono(now.0 + per_ns / u64::from(count) * tenths / 10);
            let result = core.check_n(n, now);
            prop_assert_eq!(limiter.check_n(n, now), result);
            prop_assert_eq!(keyed.check_n(key, n, now), result);
            prop_assert_eq!(bucket.take(n, now), result.is_ok());
            prop_assert_eq!(u128::from(core.remaining(now)), bucket.level / bucket.interval);
            prop_assert_eq!(limiter.remaining(now), core.remaining(now));
            prop_assert_eq!(keyed.remaining(key, now), core.remaining(now));
            prop_assert_eq!((limiter.reset(now), keyed.reset(key, now)), (core.reset(now), core.reset(now)));
            if let Err(Exhausted { retry_at }) = result && n <= burst {
                prop_assert!(core.clone().check_n(n, Mono(retry_at.0 - 1)).is_err());
                prop_assert_eq!(core.clone().check_n(n, retry_at), Ok(()));
            }
        }
    }

    #[test]
    fn no_interval_exceeds_burst_plus_rate(
        (count, per, per_ns) in rate(),
        burst in 1u32..20,
        arrivals in arrivals(),
    ) {
        let limiter = Limiter::new(&Policy { rate: Rate::new(count, per), burst, keys_max: 0 });
        let mut now = Mono(SECOND);
        let mut admitted: Vec<(u64, u32)> = vec![];
        for (n, tenths) in arrivals {
            now = Mono(now.0 + per_ns / u64::from(count) * tenths / 10);
            if limiter.check_n(n, now).is_ok() {
                admitted.push((now.0, n));
            }
        }
        for (from, (start, _)) in admitted.iter().enumerate() {
            let mut total = 0u128;
            for (end, n) in &admitted[from..] {
                total += u128::from(*n);
                // total ≤ burst + count × t / per, without dividing.
                let [burst, count] = [burst, count].map(u128::from);
                let allowed = burst * u128::from(per_ns) + count * u128::from(end - start);
                prop_assert!(total * u128::from(per_ns) <= allowed);
            }
        }
    }

    #[test]
    fn keyed_table_admits_at_most_one_limit_per_slot(
        requests in vec((0u64..40, 0u64..30), 1..400),
        seed: u64,
    ) {
        let policy = Policy { keys_max: 8, ..per_second(100, 3) };
        let keyed = Keyed::new(&policy, seed);
        let (mut now, mut admitted) = (at_ms(1_000), 0u64);
        for (key, elapsed) in requests {
            now = Mono(now.0 + elapsed * 1_000_000 / 10);
            admitted += u64::from(keyed.check(key, now).is_ok());
            prop_assert!(admitted <= 8 * (3 + (now.0 - at_ms(1_000).0) / 10_000_000));
        }
    }
}
