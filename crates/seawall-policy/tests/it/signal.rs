//! Signal estimators: their values, and when they return `None`.

use std::time::Duration;

use proptest::prelude::*;
use seawall_policy::degradation::condition::Value;
use seawall_policy::degradation::{Core, preset};
use seawall_policy::signal::{Hour, Latency, Rate, Share, Spike};
use seawall_policy::{Mono, Rng, Wall};

use crate::{at, at_ms, ms};

const MINUTE: u64 = 60;
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Seconds after midnight UTC on a Monday.
const fn wall(seconds: u64) -> Wall {
    Wall(1_700_438_400_000 + seconds as i64 * 1_000)
}

fn assert_near(actual: Option<f64>, expected: f64) {
    let actual = actual.expect("a value");
    assert!((actual - expected).abs() <= expected * 0.001, "got {actual}, expected {expected}");
}

// Share.

#[test]
fn cache_hit_ratio_needs_1000_lookups_in_30s() {
    let mut hits = Share::feed_cache_hits();
    assert_eq!(hits.at(at(0)), None);
    hits.add(at(0), 400, 999);
    assert_eq!(hits.at(at(0)), None);
    hits.add(at(0), 0, 1);
    assert_eq!(hits.at(at(0)), Some(0.4));
    assert_eq!(hits.at(at_ms(29_999)), Some(0.4));
    assert_eq!(hits.at(at(30)), None);
}

#[test]
fn graph_error_ratio_needs_200_calls_in_10s() {
    let mut errors = Share::graph_errors();
    errors.add(at(3), 2, 199);
    assert_eq!(errors.at(at(3)), None);
    errors.add(at(3), 0, 1);
    assert_eq!(errors.at(at(3)), Some(0.01));
    assert_eq!(errors.at(at_ms(12_999)), Some(0.01));
    assert_eq!(errors.at(at(13)), None);
}

#[test]
fn share_covers_only_its_window() {
    let mut errors = Share::graph_errors();
    (0..60).for_each(|s| errors.add(at(s), 0, 1_000));
    (60..70).for_each(|s| errors.add(at(s), 20, 1_000));
    assert_eq!(errors.at(at(69)), Some(0.02), "older successes do not dilute the window");
    let mut no_minimum = Share::new(Duration::from_secs(10), 0);
    assert_eq!(no_minimum.at(at(0)), None, "no events, no ratio");
    no_minimum.add(at(0), 9, 3);
    assert_eq!(no_minimum.at(at(0)), Some(1.0), "the part is clamped to the total");
}

// Latency.

#[test]
fn ranking_p95_needs_20_calls_in_10s() {
    let mut ranking = Latency::ranking_p95();
    (0..19).for_each(|_| ranking.record(at(0), ms(150)));
    assert_eq!(ranking.at(at(0)), None);
    ranking.record(at(0), ms(150));
    let actual = ranking.at(at_ms(9_999)).unwrap();
    assert!((0.145..0.155).contains(&actual), "{actual}");
    assert_eq!(ranking.at(at(10)), None);
}

#[test]
fn p95_is_slow_from_six_slow_calls_in_100() {
    for (slow, is_slow) in [(5, false), (6, true)] {
        let mut ranking = Latency::ranking_p95();
        (slow..100).for_each(|_| ranking.record(at(0), ms(10)));
        // Timed-out calls are recorded at the 150 ms timeout.
        (0..slow).for_each(|_| ranking.record(at(0), ms(150)));
        assert_eq!(ranking.at(at(0)).unwrap() > 0.1, is_slow, "{slow} of 100");
    }
}

#[test]
fn minimum_samples_grow_with_the_quantile() {
    for (quantile, calls) in [(0.5, 20), (0.95, 20), (0.98, 50), (0.99, 100), (0.999, 1_000), (7.0, 1_000)] {
        let mut latency = Latency::new(Duration::from_secs(10), quantile);
        (1..calls).for_each(|_| latency.record(at(0), ms(10)));
        assert_eq!(latency.at(at(0)), None, "{quantile}");
        latency.record(at(0), ms(10));
        assert!(latency.at(at(0)).is_some(), "{quantile}");
    }
}

// Rate.

#[test]
fn rate_is_known_after_one_window_even_if_zero() {
    let mut rate = Rate::new(Duration::from_secs(10), at(100));
    (100..110).for_each(|s| rate.add(at(s), 50));
    assert_eq!(rate.at(at_ms(109_999)), None);
    assert_near(rate.at(at(110)), 50.0);
    assert_eq!(rate.at(at(1_000)), Some(0.0));
}

proptest! {
    #[test]
    fn steady_rate_is_accurate_to_ten_percent(start in 0..1_000_u64, per_second in 1..10_000_u64, until in 20..90_u64) {
        let mut rate = Rate::new(Duration::from_secs(20), at(start));
        for s in 0..=until {
            rate.add(at(start + s), per_second);
        }
        let actual = rate.at(at(start + until)).unwrap();
        prop_assert!((actual / per_second as f64 - 1.0).abs() <= 0.1, "{actual}");
    }
}

// Spike.

/// A daily curve: five times as much traffic at 20:00 as at 8:00, halved on weekends.
fn diurnal(second: u64) -> f64 {
    let hour = (second % DAY) as f64 / HOUR as f64;
    let curve = 1.0 + 2.0 / 3.0 * ((hour - 14.0) / 24.0 * std::f64::consts::TAU).sin();
    let weekend = (second / DAY) % 7 >= 5;
    300.0 * curve * if weekend { 0.5 } else { 1.0 }
}

/// Ten seconds of that traffic, with ±20 % noise.
fn traffic(second: u64, rng: &mut Rng) -> u64 {
    (diurnal(second) * 10.0 * (0.8 + 0.4 * rng.unit())) as u64
}

fn add_traffic(spike: &mut Spike, seconds: std::ops::Range<u64>, rng: &mut Rng) {
    seconds.step_by(10).for_each(|s| spike.add(at(s), wall(s), traffic(s, rng)));
}

/// A spike detector trained on `days` of normal traffic, in 10 s steps.
fn trained(days: std::ops::Range<u64>) -> Spike {
    let mut spike = Spike::balancer_requests(at(days.start * DAY));
    add_traffic(&mut spike, days.start * DAY..days.end * DAY, &mut Rng::new(7));
    spike
}

#[test]
fn normal_daily_traffic_stays_below_3x() {
    let mut spike = Spike::balancer_requests(at(0));
    let mut degradation = Core::new(preset("balancer-incidents").unwrap(), at(0));
    let mut rng = Rng::new(7);
    let mut highest: f64 = 0.0;
    for s in (0..14 * DAY).step_by(10) {
        spike.add(at(s), wall(s), traffic(s, &mut rng));
        let actual = spike.at(at(s), wall(s));
        assert_eq!(actual.is_some(), s >= 3 * DAY, "known from the fourth day on, at {s} s");
        highest = highest.max(actual.unwrap_or(0.0));
        let changes =
            degradation.step(at(s), |signal| actual.filter(|_| signal.what == "spike").map(Value::from));
        assert_eq!(changes, []);
    }
    assert!((1.0..3.0).contains(&highest), "{highest}");
}

#[test]
fn tenfold_traffic_is_detected_within_a_minute() {
    let mut spike = trained(0..7);
    let mut rng = Rng::new(1);
    for hour in (7 * DAY..8 * DAY).step_by(HOUR as usize) {
        let mut flooded = spike.clone();
        let detected_at = (hour..hour + MINUTE).step_by(10).find(|s| {
            flooded.add(at(*s), wall(*s), 10 * traffic(*s, &mut rng));
            flooded.at(at(*s), wall(*s)).unwrap() > 4.0
        });
        assert!(detected_at.is_some(), "at {}:00", hour % DAY / HOUR);
        add_traffic(&mut spike, hour..hour + HOUR, &mut rng);
    }
}

#[test]
fn spike_uses_one_minute_window_and_baseline_floor() {
    let mut spike = Spike::balancer_requests(at(0));
    let now = 10 * DAY;
    (1..=7).for_each(|day| spike.learn(hour_of(now - day * DAY, 1.0)));
    let mut restarted = Spike::balancer_requests(at(now));
    spike.hours().for_each(|hour| restarted.learn(hour));
    (0..60).for_each(|s| restarted.add(at_ms((now + s) * 1_000 + 500), wall(now + s), 20));
    assert_eq!(
        restarted.at(at_ms(now * 1_000 + 59_999), wall(now + 59)),
        None,
        "the first minute is not over"
    );
    // 20/s against a usual 1/s, but the baseline is at least 10/s (600 per minute).
    assert_near(restarted.at(at(now + 60), wall(now + 60)), 2.0);
    // 30 s later, 24 s of that traffic remain in the 54 s covered by nine full buckets.
    assert_near(restarted.at(at(now + 90), wall(now + 90)), 20.0 * 24.0 / 54.0 / 10.0);
}

fn hour_of(second: u64, rate: f64) -> Hour {
    Hour { number: wall(second).0 / 3_600_000, rate }
}

/// The signal for a steady 40/s, given `(days ago, rate)` history.
fn ratio_given(days: &[(u64, f64)]) -> Option<f64> {
    let now = 20 * DAY + 30 * MINUTE;
    let mut spike = Spike::new(Duration::from_secs(60), 60, at(now - 60));
    days.iter().for_each(|(days_ago, rate)| spike.learn(hour_of(now - days_ago * DAY, *rate)));
    (now - 60..now).for_each(|s| spike.add(at_ms(s * 1_000 + 500), wall(s), 40));
    spike.at(at(now), wall(now))
}

#[test]
fn baseline_needs_three_of_the_last_seven_days() {
    assert_eq!(ratio_given(&[]), None);
    assert_eq!(ratio_given(&[(1, 10.0), (2, 10.0)]), None);
    assert_eq!(ratio_given(&[(1, 10.0), (2, 10.0), (3, 10.0)]), Some(4.0));
    assert_eq!(
        ratio_given(&[(2, 10.0), (5, 10.0), (7, 10.0)]),
        Some(4.0),
        "missing days do not count as zero"
    );
    assert_eq!(ratio_given(&[(1, 10.0), (2, 10.0), (8, 10.0)]), None, "history older than a week is ignored");
    assert_eq!(ratio_given(&[(0, 1.0), (1, 10.0), (2, 10.0)]), None, "today is not compared with itself");
}

#[test]
fn outlier_days_do_not_move_the_baseline() {
    for outlier in [0.0, 10_000.0] {
        assert_eq!(ratio_given(&[(1, 10.0), (2, outlier), (3, 10.0)]), Some(4.0), "{outlier}");
        let week = [(1, outlier), (2, outlier), (3, outlier), (4, 10.0), (5, 10.0), (6, 10.0), (7, 10.0)];
        assert_eq!(ratio_given(&week), Some(4.0), "{outlier}");
    }
    assert_eq!(
        ratio_given(&[(1, 5.0), (2, 10.0), (3, 30.0), (4, 40.0)]),
        Some(2.0),
        "the mean of the middle two"
    );
    let invalid = [(4, f64::NAN), (5, -1.0), (6, f64::INFINITY)];
    assert_eq!(ratio_given(&[&invalid[..], &[(1, 10.0), (2, 10.0), (3, 10.0)]].concat()), Some(4.0));
}

#[test]
fn sustained_flood_is_a_spike_for_four_days() {
    let mut spike = trained(0..7);
    let mut rng = Rng::new(3);
    let mut spikes = Vec::new();
    for s in (7 * DAY..12 * DAY).step_by(10) {
        spike.add(at(s), wall(s), 10 * traffic(s, &mut rng));
        if s % DAY == 12 * HOUR {
            spikes.push(spike.at(at(s), wall(s)).unwrap() > 4.0);
        }
    }
    assert_eq!(spikes, [true, true, true, true, false], "on the fifth day the flood is the median");
}

#[test]
fn two_missing_days_cause_no_spike() {
    let mut spike = trained(0..2);
    for days in [3..4, 5..7] {
        add_traffic(&mut spike, days.start * DAY..days.end * DAY, &mut Rng::new(days.start));
    }
    assert_eq!(spike.hours().count(), 5 * 24 - 1, "the last one is not over");
    let mut rng = Rng::new(9);
    for s in (7 * DAY..8 * DAY).step_by(10) {
        spike.add(at(s), wall(s), traffic(s, &mut rng));
        let actual = spike.at(at(s), wall(s));
        assert!(actual.is_none_or(|actual| actual < 3.0), "{actual:?} at {s} s");
    }
}

#[test]
fn hour_observed_less_than_half_is_ignored() {
    let mut spike = Spike::balancer_requests(at(0));
    for s in (31 * MINUTE..2 * HOUR + MINUTE).step_by(10) {
        spike.add(at(s), wall(s), 100);
    }
    assert_eq!(spike.hours().map(|hour| hour.number).collect::<Vec<_>>(), [hour_of(HOUR, 0.0).number]);
    assert_near(spike.hours().next().map(|hour| hour.rate), 10.0);
}

#[test]
fn events_during_a_pause_are_excluded_from_history() {
    let mut spike = Spike::balancer_requests(at(0));
    (0..40 * MINUTE).step_by(10).for_each(|s| spike.add(at(s), wall(s), 100));
    // Paused for ten minutes while the counter kept rising.
    spike.add(at(50 * MINUTE), wall(50 * MINUTE), 1_000_000);
    (50 * MINUTE + 10..HOUR + MINUTE).step_by(10).for_each(|s| spike.add(at(s), wall(s), 100));
    let hour = spike.hours().next().unwrap();
    assert!((9.9..10.1).contains(&hour.rate), "{hour:?}");
}

#[test]
fn history_is_bounded_to_one_week() {
    let spike = trained(0..30);
    assert_eq!(spike.hours().count(), 7 * 24);
}

#[test]
fn wall_clock_steps_neither_double_count_nor_stall() {
    let mut rng = Rng::new(11);
    // Back by half an hour, three hours and two days; then forward by a year and back again.
    for (forward, back) in [(0, 30 * MINUTE), (0, 3 * HOUR), (0, 2 * DAY), (365 * DAY, 365 * DAY)] {
        let mut spike = trained(0..7);
        let start = 7 * DAY;
        for s in (start..start + 2 * DAY).step_by(10) {
            let wall_time = match s - start {
                0..HOUR => wall(s + forward),
                _ => wall(s + forward - back),
            };
            let second = (wall_time.0 - wall(0).0) as u64 / 1_000;
            spike.add(at(s), wall_time, traffic(second, &mut rng));
            let ratio = spike.at(at(s), wall_time);
            assert!(ratio.is_none_or(|ratio| ratio < 3.0), "{ratio:?} at {s} s, clock set back by {back} s");
            assert!(
                ratio.is_some() || forward > 0 && s < start + HOUR,
                "at {s} s, clock set back by {back} s"
            );
        }
        let last = hour_of(start + 2 * DAY + forward - back - HOUR - 10, 0.0).number;
        assert!(
            spike.hours().any(|hour| hour.number == last),
            "still records history after the clock is set back by {back} s"
        );
        assert!(spike.hours().count() <= 7 * 24);
    }
}

#[test]
fn daylight_saving_shift_is_not_a_spike() {
    let mut spike = trained(0..7);
    let mut rng = Rng::new(5);
    for s in (7 * DAY..14 * DAY).step_by(10) {
        spike.add(at(s), wall(s), traffic(s + HOUR, &mut rng));
        assert!(spike.at(at(s), wall(s)).unwrap() < 3.0, "at {s} s");
    }
}

#[test]
fn saved_history_survives_a_restart() {
    let old = trained(0..7);
    let mut new = Spike::balancer_requests(at(0));
    old.hours().for_each(|hour| new.learn(hour));
    let mut rng = Rng::new(2);
    for s in (0..=MINUTE).step_by(10) {
        new.add(at(s), wall(7 * DAY + s), traffic(7 * DAY + s, &mut rng));
    }
    assert!((0.5..2.0).contains(&new.at(at(MINUTE), wall(7 * DAY + MINUTE)).unwrap()));
}

proptest! {
    /// For any clocks and counts: no panic, only finite ratios, and at most a week of history.
    #[test]
    fn arbitrary_clocks_give_finite_ratios(
        steps in prop::collection::vec((0..200_000_000_000_000_u64, any::<i64>(), any::<u64>()), 1..200),
        hours in prop::collection::vec((any::<i64>(), any::<f64>()), 0..50),
    ) {
        let mut spike = Spike::balancer_requests(Mono(0));
        hours.into_iter().for_each(|(number, rate)| spike.learn(Hour { number, rate }));
        let mut now = Mono(0);
        for (delta, wall, events) in steps {
            now = Mono(now.0 + delta);
            spike.add(now, Wall(wall), events);
            let actual = spike.at(now, Wall(wall));
            prop_assert!(actual.is_none_or(|actual| actual.is_finite() && actual >= 0.0), "{actual:?}");
        }
        prop_assert!(spike.hours().count() <= 7 * 24);
    }
}
