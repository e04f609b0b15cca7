use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use seawall_policy::{Mono, Rng};
use serde_json::json;

use super::fisher::p_value;
use super::reading::Report;
use super::{Backend, Counts, Look, Reading, Share, Verdict, WATCH_MAX, WATCH_MIN, compare};

const NEW: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
const OLD: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2);
const BOUNDS_MS: [u64; 8] = [1, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];
/// How long the old version has had traffic when the new one starts.
const START_MS: u64 = 10_000;
const SEEDS: u64 = 100;

#[derive(Debug, Clone, Copy)]
struct Version {
    errors: f64,
    latency_ms: u64,
    /// The share of requests that take 10 s.
    long: f64,
    /// For how long after its start each request takes at least 1 s.
    cold_ms: u64,
    /// The attempts after which the balancer avoids it.
    attempts_max: usize,
}

const GOOD: Version = Version { errors: 0.0, latency_ms: 1, long: 0.0, cold_ms: 0, attempts_max: usize::MAX };

struct Attempt {
    start_ms: u64,
    latency_ms: u64,
    fails: bool,
}

impl Version {
    /// Poisson arrivals at `rate` per second.
    fn attempts(self, from_ms: u64, rate: f64, rng: &mut Rng) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        let mut start_ms = from_ms;
        while start_ms < START_MS + WATCH_MAX.as_secs() * 1_000 && attempts.len() < self.attempts_max {
            start_ms += (-(1.0 - rng.unit()).ln() * 1e3 / rate) as u64;
            let warm_ms = if rng.unit() < self.long { 10_000 } else { self.latency_ms };
            let latency_ms = if start_ms < from_ms + self.cold_ms { warm_ms.max(1_000) } else { warm_ms };
            attempts.push(Attempt { start_ms, latency_ms, fails: rng.unit() < self.errors });
        }
        attempts
    }
}

fn counts_at(attempts: &[Attempt], second: u64) -> Counts {
    let now_ms = START_MS + second * 1_000;
    let mut counts = Counts { latency_ms: BOUNDS_MS.map(|bound| (bound, 0)).into(), ..Counts::default() };
    for attempt in attempts.iter().take_while(|attempt| attempt.start_ms < now_ms) {
        counts.attempts += 1;
        if attempt.fails {
            counts.responses += 1;
            counts.server_errors += 1;
        } else if attempt.start_ms + attempt.latency_ms <= now_ms {
            counts.responses += 1;
            *counts.latency_ms.get_mut(&attempt.latency_ms).unwrap() += 1;
        }
    }
    counts
}

fn finished(failures: u64, attempts: u64) -> Counts {
    Counts { attempts, failures, responses: attempts - failures, ..Counts::default() }
}

fn reading(second: u64, new: Counts, old: Counts) -> Reading {
    let backends = vec![
        Backend { counts: new, ..Backend::unlisted(NEW) },
        Backend { counts: old, ..Backend::unlisted(OLD) },
    ];
    Reading {
        at: Mono::default() + Duration::from_secs(second),
        balancers: [("a".to_owned(), Report { started_ms: 0, partial: false, pools: 1, backends })].into(),
        unknown: Vec::new(),
    }
}

/// Watches one new instance beside three old ones, as a deploy does.
fn is_reverted(new: Version, old: Version, rate: f64, seed: u64) -> bool {
    let mut rng = Rng::new(seed);
    let new = new.attempts(START_MS, rate * 0.25, &mut rng);
    let old = old.attempts(0, rate * 0.75, &mut rng);
    let read = |second| reading(second, counts_at(&new, second), counts_at(&old, second));

    let before = read(0);
    for second in 1..=WATCH_MAX.as_secs() {
        let look = if second < WATCH_MAX.as_secs() { Look::Interim } else { Look::Final };
        match compare(&before, &read(second), &[NEW], &[OLD], look) {
            Verdict::Worse(_) => return true,
            Verdict::NoWorse | Verdict::TooLittleTraffic if second >= WATCH_MIN.as_secs() => break,
            _ => {}
        }
    }
    false
}

fn reverts(new: Version, old: Version, rate: f64) -> u64 {
    (0..SEEDS).filter(|seed| is_reverted(new, old, rate, *seed)).count() as u64
}

#[test]
fn good_version_passes_despite_a_cold_start_and_long_requests() {
    for rate in [0.5, 5.0, 40.0] {
        for long in [0.0, 0.05, 0.5, 1.0] {
            let old = Version { long, ..GOOD };
            assert_eq!(reverts(Version { cold_ms: 4_000, ..old }, old, rate), 0, "{old:?} at {rate}/s");
        }
    }
}

#[test]
fn errors_that_both_versions_have_revert_at_most_one_deploy_in_a_hundred() {
    for errors in [0.01, 0.1, 1.0] {
        let both = Version { errors, ..GOOD };
        assert!(reverts(both, both, 40.0) <= SEEDS / 100, "{errors}");
    }
}

#[test]
fn failing_slow_or_hanging_version_is_reverted() {
    for (new, rate) in [
        (Version { errors: 1.0, ..GOOD }, 5.0),
        (Version { errors: 1.0, attempts_max: 2, ..GOOD }, 5.0),
        (Version { errors: 0.2, ..GOOD }, 40.0),
        (Version { latency_ms: 500, ..GOOD }, 20.0),
        (Version { latency_ms: 60_000, attempts_max: 2, ..GOOD }, 20.0),
    ] {
        assert_eq!(reverts(new, GOOD, rate), SEEDS, "{new:?}");
    }
}

#[test]
fn version_that_always_fails_is_reverted_on_a_quiet_site_if_it_gets_any_request() {
    let broken = Version { errors: 1.0, ..GOOD };
    for seed in 0..10 * SEEDS {
        let attempts = broken.attempts(START_MS, 0.25, &mut Rng::new(seed));
        let gets_request = counts_at(&attempts, WATCH_MAX.as_secs()).attempts > 0;
        assert_eq!(is_reverted(broken, GOOD, 1.0, seed), gets_request, "seed {seed}");
    }
}

#[test]
fn version_that_the_canary_missed_is_reverted_at_its_second_failure() {
    let before = reading(0, finished(0, 0), finished(0, 0));
    let after = reading(24, finished(2, 2), finished(0, 22));
    assert!(matches!(compare(&before, &after, &[NEW], &[OLD], Look::Interim), Verdict::Worse(_)));
}

#[test]
fn quiet_site_differs_from_an_unreadable_balancer() {
    let before = reading(0, finished(0, 0), finished(0, 500));
    let unread = Reading { unknown: vec!["down".to_owned()], ..Reading::default() };
    for (after, verdict) in [
        (reading(20, finished(0, 10), finished(0, 530)), Verdict::NoWorse),
        (reading(20, finished(1, 2), finished(0, 503)), Verdict::TooLittleTraffic),
        (Reading::default(), Verdict::TooLittleTraffic),
        (unread, Verdict::Unknown),
    ] {
        assert_eq!(compare(&before, &after, &[NEW], &[OLD], Look::Final), verdict);
    }
}

#[test]
fn failures_count_after_an_early_ejection_or_a_restart_of_the_balancer() {
    let before = reading(0, finished(20, 20), finished(0, 0));
    let after = reading(1, finished(20, 20), finished(0, 60));
    assert_eq!(compare(&before, &after, &[NEW], &[OLD], Look::Interim), Verdict::Suspect);

    let changes: [fn(&mut Report); 2] =
        [|report| report.backends[0].ejected = true, |report| report.started_ms = 1];
    for change in changes {
        let mut before = before.clone();
        before.balancers.values_mut().for_each(change);

        let Verdict::Worse(why) = compare(&before, &after, &[NEW], &[OLD], Look::Interim) else {
            panic!("passed")
        };
        assert_eq!(
            why.to_string(),
            "in a sample, the new version failed 20 of 20 requests, and the old one 0 of 60"
        );
    }
}

#[test]
fn backend_is_drained_only_if_every_balancer_says_so() {
    let counts =
        json!({ "attempts": 1, "responses": 0, "server_errors": 0, "failures": 0, "latency_ms": { "1": 0 } });
    for (listed, in_flight, is_drained) in [(true, 0, false), (false, 1, false), (false, 0, true)] {
        let backend = json!({
            "address": OLD, "listed": listed, "eligible": listed, "ejected": false, "in_flight": in_flight, "counts": counts,
        });
        let report = json!({ "started_ms": 0, "pools": 1, "backends": [backend] });
        let mut both = reading(0, finished(0, 0), finished(0, 0));
        both.balancers.insert("b".to_owned(), serde_json::from_value(report).unwrap());
        assert_eq!(both.is_drained(OLD), is_drained);
        assert!(!both.is_routed(OLD), "the first balancer does not list it");

        let mut upgraded = both.clone();
        upgraded.balancers.get_mut("a").unwrap().partial = true;
        assert!(!upgraded.is_drained(OLD));

        both.unknown.push("down".to_owned());
        assert!(!both.is_drained(OLD));
    }
}

#[test]
fn p_values_are_those_of_the_tea_tasting_experiment() {
    for (count, exact) in [(4, 1.0_f64 / 70.0), (3, 17.0 / 70.0), (0, 1.0)] {
        let p = p_value(Share { count, total: 4 }, Share { count: 4 - count, total: 4 });
        assert!((p - exact).abs() < 0.001 * exact, "{count}: {p}");
    }
}
