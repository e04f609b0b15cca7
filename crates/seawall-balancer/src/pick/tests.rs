//! Eligibility, and the distribution that each algorithm produces.

use std::time::Duration;

use seawall_policy::placement::hash;
use seawall_policy::probe::{self, CheckResult};

use super::*;
use crate::fixture::{self, NOW};

/// A pool with these keys, whose backends are unchecked.
fn pool_with(global: &str, keys: &str, backends: impl Iterator<Item = String>) -> Arc<Pool> {
    let backend = |(i, extra)| format!("{{ address = '127.0.0.1:{}' {extra} }},", i + 1);
    let source = match backends.enumerate().map(backend).collect::<String>() {
        none if none.is_empty() => "service = 'none'".to_owned(),
        list => format!("backends = [{list}]"),
    };
    fixture::table(&format!(
        "{global}
[pool.p]
{source}
{keys}"
    ))
    .pools
    .pop()
    .unwrap()
}

fn weighted_pool(keys: &str, weights: &[u32]) -> Arc<Pool> {
    pool_with("", keys, weights.iter().map(|weight| format!(", weight = {weight}")))
}

fn first(pool: &Pool, affinity: Affinity, rng: &mut Rng, now: Mono) -> usize {
    pick(pool, affinity, &[], AttemptKind::First, rng, now).unwrap().index
}

fn keyed(key: u64) -> Affinity {
    Affinity { key: Some(hash::of(&key.to_le_bytes())), ..Affinity::default() }
}

/// Each member's percentage of 10,000 requests with distinct hash keys.
fn shares(pool: &Pool, now: Mono) -> Vec<u32> {
    let (mut counts, mut rng) = (vec![0; pool.members.len()], Rng::new(7));
    (0..10_000).for_each(|key| counts[first(pool, keyed(key), &mut rng, now)] += 1);
    counts.iter().map(|count| (count + 50) / 100).collect()
}

#[track_caller]
fn assert_near(actual: &[u32], expected: &[u32]) {
    assert!(
        actual.iter().zip(expected).all(|(a, e)| a.abs_diff(*e) <= if *e == 0 { 0 } else { 3 }),
        "{actual:?}"
    );
}

/// `u` up, `d` down, `?` unchecked, `e` up and ejected, `o` up with an open breaker, `x` drained, `E` unchecked and
/// ejected.
fn pool(states: &str) -> Arc<Pool> {
    pool_in_states("", states)
}

fn pool_in_states(global: &str, states: &str) -> Arc<Pool> {
    let pool = pool_with(global, "", states.chars().map(|_| String::new()));
    set_states(&pool, states);
    pool
}

fn set_states(pool: &Pool, states: &str) {
    for (Member { backend: b, .. }, state) in pool.members.iter().zip(states.chars()) {
        b.set_drained(state == 'x');
        match state {
            '?' | 'E' => None,
            'd' => b.record_check(&probe::Policy::fast(), Err((CheckResult::Fail, "refused".into()))),
            _ => b.record_check(&probe::Policy::fast(), Ok(())),
        };
        if matches!(state, 'e' | 'E') {
            b.begin(None, NOW).end(Outcome::Unreachable, true, NOW);
        }
        if state == 'o' {
            for _ in 0..20 {
                b.begin(b.admit(NOW), NOW).end(Outcome::Timeout, false, NOW);
            }
        }
    }
}

/// The distinct indices selected in 1,000 draws.
fn picked_indices(pool: &Pool, tried: &[usize], kind: AttemptKind) -> Vec<usize> {
    let mut all: Vec<usize> = (0..1000)
        .filter_map(|seed| pick(pool, Affinity::default(), tried, kind, &mut Rng::new(seed), NOW))
        .map(|choice| choice.index)
        .collect();
    all.sort_unstable();
    all.dedup();
    all
}

#[test]
fn first_attempt_eligibility_by_pool_state() {
    for (states, mode, expected) in [
        ("", Mode::Empty, &[][..]),
        ("???", Mode::Unchecked, &[0, 1, 2]),
        ("uuu", Mode::Normal, &[0, 1, 2]),
        ("uud", Mode::Normal, &[0, 1]),
        // A new backend waits for its first check and does not count towards the panic threshold.
        ("u?", Mode::Normal, &[0]),
        ("ud", Mode::Normal, &[0]),
        // Fewer than half: health is ignored.
        ("udd", Mode::Panic, &[0, 1, 2]),
        ("d", Mode::Panic, &[0]),
        ("ddd?", Mode::Panic, &[0, 1, 2, 3]),
        // Ejections apply unless all backends are ejected.
        ("ue", Mode::Normal, &[0]),
        ("uee", Mode::Panic, &[0]),
        ("dee", Mode::Panic, &[0]),
        ("ee", Mode::Panic, &[0, 1]),
        ("E?", Mode::Panic, &[1]),
        // A backend with an open breaker is skipped, unless all are open.
        ("uo", Mode::Normal, &[0]),
        ("oo", Mode::Normal, &[0, 1]),
        ("ood", Mode::Normal, &[0, 1]),
        // A drained backend is not part of the pool, even in panic mode.
        ("uxx", Mode::Normal, &[0]),
        ("dx", Mode::Panic, &[0]),
        ("x", Mode::Empty, &[]),
    ] {
        let pool = pool(states);
        assert_eq!(pool.health(NOW).mode, mode, "{states}");
        assert_eq!(picked_indices(&pool, &[], AttemptKind::First), expected, "{states}");
    }
}

#[test]
fn retry_and_last_resort_eligibility() {
    for (states, tried, expected_retry, expected_last_resort) in [
        ("uu", &[0][..], &[1][..], &[1][..]),
        ("uuu", &[0, 1], &[2], &[2]),
        // A backend with an open breaker is used as a last resort, but not one that is down.
        ("ud", &[0], &[], &[0]),
        ("uo", &[0], &[], &[1]),
        ("uu", &[0, 1], &[], &[0, 1]),
        ("u", &[0], &[], &[0]),
        ("ux", &[0], &[], &[0]),
    ] {
        let pool = pool(states);
        assert_eq!(
            picked_indices(&pool, tried, AttemptKind::Retry),
            expected_retry,
            "{states} after {tried:?}"
        );
        assert_eq!(
            picked_indices(&pool, tried, AttemptKind::LastResort),
            expected_last_resort,
            "{states} after {tried:?}, last resort"
        );
    }
}

#[test]
fn picks_backend_with_fewer_requests_in_flight() {
    let pool = pool("uu");
    let _busy = pool.members[0].backend.begin(None, NOW);
    assert_eq!(picked_indices(&pool, &[], AttemptKind::First), [1]);
}

#[test]
fn streams_count_only_for_tunnels_and_least_connections() {
    for (keys, expected) in [("", [50, 50]), ("algorithm = 'least-connections'", [0, 100])] {
        let pool = weighted_pool(keys, &[1, 1]);
        let mut streams: Vec<_> = (0..30).map(|_| pool.members[0].backend.begin(None, NOW)).collect();
        streams.iter_mut().for_each(|stream| stream.set_stage(Stage::Stream));
        assert_near(&shares(&pool, NOW), &expected);

        let tunnel = Affinity { is_long_lived: true, ..Affinity::default() };
        assert!((0..20).all(|seed| first(&pool, tunnel, &mut Rng::new(seed), NOW) == 1));
    }
}

#[test]
fn zero_threshold_disables_panic_mode() {
    let pool = pool_in_states("panic_threshold = 0.0", "dd");
    let health = pool.health(NOW);
    assert_eq!(health.mode, Mode::Normal);
    assert!(pick(&pool, Affinity::default(), &[], AttemptKind::First, &mut Rng::new(1), NOW).is_none());
}

#[test]
fn abandoned_attempt_releases_its_probe_slot() {
    let pool = pool("o");
    let later = NOW + std::time::Duration::from_secs(30);
    for _ in 0..20 {
        let choice =
            pick(&pool, Affinity::default(), &[], AttemptKind::First, &mut Rng::new(1), later).unwrap();
        assert!(choice.permit.is_some(), "each of the five probe slots is released");
        drop(pool.members[choice.index].backend.begin(choice.permit, later));
    }
}

#[test]
fn exclusion_reasons_are_human_readable() {
    let pool = pool("ude?ouu");
    let health = pool.health(NOW);
    let reasons: Vec<Option<String>> =
        pool.members.iter().map(|b| exclusion_reason(b, &health, NOW)).collect();
    let reasons: Vec<&str> = reasons.iter().map(|s| s.as_deref().unwrap_or("-")).collect();
    assert_eq!(
        reasons[..5],
        [
            "-",
            "down: refused",
            "ejected for 1.0 s more: its connections fail or broke several",
            "its first check has not passed yet",
            "its breaker is open for 30.0 s more: too many requests failed",
        ]
    );
}

#[test]
fn every_algorithm_shares_traffic_by_weight() {
    for algorithm in ["p2c", "round-robin", "least-connections", "hash", "maglev"] {
        let pool = weighted_pool(&format!("algorithm = '{algorithm}'"), &[6, 3, 1, 0]);
        assert_near(&shares(&pool, NOW), &[60, 30, 10, 0]);
    }
}

#[test]
fn round_robin_interleaves() {
    let (pool, mut rng) = (weighted_pool("algorithm = 'round-robin'", &[5, 1, 1]), Rng::new(1));
    let order: Vec<usize> = (0..7).map(|_| first(&pool, Affinity::default(), &mut rng, NOW)).collect();
    assert_eq!(order, [0, 0, 1, 0, 2, 0, 0]);
}

/// Starts `count` requests that do not end, and returns each member's requests in flight.
fn loads(pool: &Pool, affinity: Affinity, count: usize) -> Vec<usize> {
    let mut rng = Rng::new(1);
    let begin = |_| pool.members[first(pool, affinity, &mut rng, NOW)].backend.begin(None, NOW);
    let _running: Vec<_> = (0..count).map(begin).collect();
    pool.members.iter().map(|member| member.backend.in_flight()).collect()
}

#[test]
fn least_connections_keeps_load_proportional_to_weight() {
    assert_eq!(
        loads(&weighted_pool("algorithm = 'least-connections'", &[3, 1, 2]), Affinity::default(), 60),
        [30, 10, 20]
    );
}

#[test]
fn hot_key_spills_over_at_the_bound() {
    let busiest = |keys: &str| *loads(&weighted_pool(keys, &[1; 4]), keyed(1), 80).iter().max().unwrap();
    assert_eq!(busiest("algorithm = 'hash'"), 25);
    assert_eq!(busiest("algorithm = 'hash'\nhash_bound = 0.0"), 80);
}

#[test]
fn losing_a_backend_moves_only_its_keys() {
    for algorithm in ["hash", "maglev"] {
        let pool = weighted_pool(&format!("algorithm = '{algorithm}'"), &[1; 5]);
        let owners = |seed| {
            (0..1000).map(|key| first(&pool, keyed(key), &mut Rng::new(seed), NOW)).collect::<Vec<_>>()
        };
        let before = owners(1);
        pool.members[2].backend.set_drained(true);
        assert_eq!(owners(2), owners(3), "{algorithm}: the new owner is not random");
        assert!(
            before
                .iter()
                .zip(owners(2))
                .all(|(before, after)| after != 2 && (*before == 2 || *before == after))
        );
    }
}

#[test]
fn sticky_backend_is_kept_at_weight_zero_but_not_when_drained() {
    let (pool, sticky) = (weighted_pool("", &[1, 0]), Affinity { sticky: Some(1), ..Affinity::default() });
    assert_eq!(first(&pool, sticky, &mut Rng::new(1), NOW), 1);
    pool.members[1].backend.set_drained(true);
    assert_eq!(first(&pool, sticky, &mut Rng::new(1), NOW), 0);
}

#[test]
fn slow_start_raises_the_weight_over_time() {
    let pool = weighted_pool("slow_start = '10s'", &[1, 1]);
    let started = NOW + Duration::from_secs(100);
    pool.members[1].backend.set_up_since(started);
    for (seconds, expected) in [(0, [91, 9]), (5, [67, 33]), (10, [50, 50])] {
        assert_near(&shares(&pool, started + Duration::from_secs(seconds)), &expected);
    }
}

#[test]
fn slow_backend_loses_weight_and_regains_it() {
    let pool = weighted_pool("", &[1, 1]);
    for (slow_ms, expected) in [(500, [91, 9]), (5, [50, 50])] {
        for _ in 0..10 {
            for (member, ms) in pool.members.iter().zip([5, slow_ms]) {
                (0..5).for_each(|_| member.backend.latency.record(Duration::from_millis(ms)));
            }
            pool.update_latency_factors();
        }
        assert_near(&shares(&pool, NOW), &expected);
    }
}

#[test]
fn own_zone_is_preferred_while_half_of_it_is_up() {
    let pool = pool_with("zone = 'a'", "", "aaab".chars().map(|zone| format!(", zone = '{zone}'")));
    assert_eq!(picked_indices(&pool, &[], AttemptKind::First), [0, 1, 2]);
    assert_eq!(picked_indices(&pool, &[0, 1, 2], AttemptKind::Retry), [3]);
    pool.members[0].backend.set_drained(true);
    assert_eq!(picked_indices(&pool, &[], AttemptKind::First), [1, 2]);
    pool.members[1].backend.set_drained(true);
    assert_eq!(picked_indices(&pool, &[], AttemptKind::First), [2, 3]);
}

#[test]
fn backup_serves_only_while_no_other_member_works() {
    let pool = pool_with("", "", ["", "", "", ", backup = true"].map(str::to_owned).into_iter());
    let fail = |i: usize| {
        pool.members[i].backend.record_check(&probe::Policy::fast(), Err((CheckResult::Fail, String::new())))
    };
    assert_eq!(picked_indices(&pool, &[], AttemptKind::First), [0, 1, 2]);
    let _ = [0, 1].map(fail);
    assert_eq!(picked_indices(&pool, &[], AttemptKind::First), [2]);
    assert_eq!(picked_indices(&pool, &[2], AttemptKind::Retry), [3]);
    fail(2);
    assert_eq!(picked_indices(&pool, &[], AttemptKind::First), [3]);
}

#[test]
fn pool_with_a_configured_probe_panics_only_on_request() {
    let listener = "listener = [{ name = 'db', listen = '127.0.0.1:5432', protocol = 'tcp', pool = 'p' }]";
    let threshold =
        |global, keys| pool_with(global, keys, std::iter::once(String::new())).settings.panic_threshold;
    assert_eq!(threshold(listener, "probe.path = '/primary'"), 0.0);
    assert_eq!(threshold(listener, "probe.path = '/primary'\npanic_threshold = 0.3"), 0.3);
    assert_eq!([threshold(listener, ""), threshold("probe.fall = 5", "probe.rise = 1")], [0.5, 0.5]);
    assert_eq!([threshold("", "probe.path = '/up'"), threshold("probe.kind = 'tcp'", "")], [0.0, 0.0]);
    assert_eq!(threshold("panic_threshold = 0.3", "probe.path = '/up'"), 0.3);
}

#[test]
fn configured_probe_decides_in_every_state_of_a_pool() {
    const STATES: &[u8] = b"ud?eoxE";
    for (case, last) in (0..STATES.len().pow(3)).flat_map(|case| [(case, ""), (case, ", backup = true")]) {
        let state = |member| char::from(STATES[case / STATES.len().pow(member) % STATES.len()]);
        let states: String = (0..3).map(state).collect();
        let pool = pool_with("", "probe.path = '/primary'", ["", "", last].map(str::to_owned).into_iter());
        set_states(&pool, &states);
        let passes = |index: usize| b"ueo".contains(&states.as_bytes()[index]);

        for (kind, tried) in
            [(AttemptKind::First, &[][..]), (AttemptKind::Retry, &[0]), (AttemptKind::LastResort, &[0, 1])]
        {
            for sticky in [None, Some(1), Some(2)] {
                let affinity = Affinity { sticky, ..Affinity::default() };
                let is_right = match pick(&pool, affinity, tried, kind, &mut Rng::new(case as u64), NOW) {
                    Some(choice) => passes(choice.index),
                    None => kind == AttemptKind::Retry || !(0..3).any(passes),
                };
                assert!(is_right, "{states}{last} {kind:?} {sticky:?}");
            }
        }
    }
}

#[test]
fn traffic_waits_a_limited_time_for_the_first_checks_of_a_configured_probe() {
    for (states, waits) in
        [("??", true), ("?u", true), ("d?", true), ("u?", false), ("du", false), ("dd", false)]
    {
        let pool =
            pool_with("", "probe.path = '/up'", ["", ", backup = true"].map(str::to_owned).into_iter());
        set_states(&pool, states);
        assert_eq!(pool.first_check_delay(NOW).is_some(), waits, "{states}");
        assert_eq!(pool.first_check_delay(NOW + Duration::from_secs(2)), None);
    }
    assert_eq!(pool("??").first_check_delay(NOW), None);
}
