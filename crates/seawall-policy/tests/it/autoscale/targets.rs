//! Target tracking, stabilization, rate limits and the forecast.

use super::*;

const CPU: &str = "preset = 'cpu-70'\nmax = 1000\n";

fn one_target(kind: &str, value: f64) -> Policy {
    policy(&format!("max = 1000\ntarget = [{{ metric = 'm', kind = '{kind}', value = {value} }}]"))
}

/// A fixed total load, in cores.
fn load(cores: f64) -> impl Fn(u32) -> Observation {
    move |replicas| group(replicas, &[("cpu", cores / f64::from(replicas))])
}

#[test]
fn per_instance_metrics_follow_the_replica_calculator() {
    // Kind, target, values, instances without a value, starting instances, recommendation.
    type Case = (&'static str, f64, &'static [f64], u32, u32, u32);
    let cases: &[Case] = &[
        ("utilization", 0.5, &[0.6, 0.8, 1.0], 0, 0, 5), // 1.6 × 3 = 4.8
        ("utilization", 0.5, &[0.2; 6], 0, 0, 3),        // 0.4 × 6 = 2.4
        ("utilization", 0.5, &[0.55; 20], 0, 0, 20),     // 1.1 is tolerated
        ("utilization", 0.5, &[0.559; 20], 0, 0, 20),    // truncated to 55 %
        ("utilization", 0.5, &[0.56; 20], 0, 0, 23),     // 1.12 × 20 = 22.4
        ("utilization", 0.5, &[0.45; 20], 0, 0, 20),     // 0.9 is tolerated
        ("utilization", 0.5, &[0.44; 20], 0, 0, 18),     // 0.88 × 20 = 17.6
        ("utilization", 0.5, &[1.0; 3], 0, 1, 6),        // 75 % of 4
        ("utilization", 0.5, &[0.7; 3], 0, 1, 4),        // 52 % with the starting one: tolerated
        ("utilization", 0.5, &[0.9], 0, 3, 4),           // 22 % would reverse the direction
        ("utilization", 0.5, &[0.2; 4], 0, 2, 2),        // starting ones are ignored: 0.4 × 4
        ("utilization", 0.5, &[0.9; 3], 1, 0, 6),        // the missing one at 0: 67 %, 1.34 × 4 = 5.36
        ("utilization", 0.5, &[0.1; 4], 1, 0, 3),        // the missing one at 100 %: 28 %, 0.56 × 5 = 2.8
        ("utilization", 0.5, &[0.3; 2], 2, 0, 4),        // 65 % would reverse the direction
        ("utilization", 2.0, &[0.2; 3], 2, 0, 3),        // the missing ones at 200 %: 92 %, 0.46 × 5 = 2.3
        ("utilization", 0.5, &[0.5; 2], 2, 0, 4),        // exactly on target
        ("average", 100.0, &[150.0, 250.0], 0, 0, 4),    // 2 × 2
        ("average", 100.0, &[10.0; 3], 2, 0, 3),         // the missing ones on target: 46, 0.46 × 5 = 2.3
        ("average", 100.0, &[250.0; 2], 1, 1, 5),        // both at 0: 125, 1.25 × 4
        ("average", 100.0, &[f64::NAN, 300.0], 0, 0, 3), // NaN is missing: 150, 1.5 × 2
    ];
    for case @ (kind, target, values, missing, starting, expected) in cases {
        let mut group = Observation::new(values.len() as u32 + missing + starting);
        (group.running, group.starting) = (group.replicas - starting, *starting);
        let group = group.with("m", Reading::per_instance(values.iter().copied()));
        let decision = Core::new(&one_target(kind, *target)).step(at(0), &group);
        assert_eq!(decision.recommended, Some(*expected), "{case:?}: {}", decision.reason);
    }
}

#[test]
fn assumed_values_never_contradict_the_direction() {
    // During a rolling update there are more instances than replicas: 0.4 × 9 = 3.6 would scale out.
    let mut group = Observation::new(3).with("m", Reading::uniform(0.1, 8));
    group.running = 9;
    assert_eq!(Core::new(&one_target("utilization", 0.5)).step(at(0), &group).recommended, Some(3));
}

#[test]
fn group_metrics_follow_the_replica_calculator() {
    for case @ (kind, target, value, starting, expected) in [
        ("per-instance", 100.0, 950.0, 0, 10),
        ("per-instance", 100.0, 440.0, 0, 4),
        ("per-instance", 100.0, 430.0, 2, 4), // starting instances count
        ("per-instance", 100.0, 101.0, 0, 2),
        ("value", 0.05, 0.08, 0, 7),  // 1.6 × 4
        ("value", 0.05, 0.125, 2, 5), // only ready instances count: 2.5 × 2
        ("value", 0.05, 0.054, 2, 4),
    ] {
        let mut group = Observation::new(4).with("m", Reading::group(value));
        (group.running, group.starting) = (4 - starting, starting);
        let decision = Core::new(&one_target(kind, target)).step(at(0), &group);
        assert_eq!(decision.recommended, Some(expected), "{case:?}");
    }
}

#[test]
fn highest_metric_decides_and_a_missing_one_only_blocks_scale_in() {
    let decide = |cpu: f64, queue: f64| {
        let group = group(200, &[("cpu", cpu)]).with("queue_depth", Reading::group(queue));
        let decision = Core::new(&policy("preset = 'cpu-and-queue'")).step(at(0), &group);
        (decision.recommended, decision.scaling_active)
    };
    assert_eq!(decide(0.35, 25_000.0), (Some(250), "ValidMetricFound"));
    assert_eq!(decide(1.05, 25_000.0), (Some(300), "ValidMetricFound"));
    assert_eq!(decide(1.05, f64::NAN), (Some(300), "ValidMetricFound"));
    assert_eq!(decide(0.35, f64::NAN), (None, "FailedGetExternalMetric"));
    assert_eq!(decide(f64::NAN, f64::NAN), (None, "FailedGetResourceMetric"));
}

#[test]
fn defaults_add_four_or_double_and_wait_five_minutes_to_remove() {
    let mut run = Run::new(CPU, 1);
    assert_eq!(run.until(15, load(35.0)), [(0, 5)]);
    let reason = "cpu is 3500% on 1 instance, target 70%: needs 50; the scale-out rate allows 5";
    assert_eq!((run.last().reason.as_str(), run.last().code()), (reason, "ScaleUpLimit"));
    assert_eq!(run.last().conditions()[2], ("ScalingLimited", true, "ScaleUpLimit"));
    assert_eq!(run.until(600, load(35.0)), [(15, 10), (30, 20), (45, 40), (60, 50)]);
    assert_eq!(run.until(885, load(7.0)), []);
    assert_eq!(run.last().code(), "ScaleDownStabilized");
    // The last recommendation of 50 was at 585 s.
    assert_eq!(run.until(1_200, load(7.0)), [(885, 10)]);
}

#[test]
fn windows_and_percent_limits_apply_in_both_directions() {
    let mut run = Run::new("preset = 'cpu-and-queue'", 100);
    let load = |cores| move |replicas| load(cores)(replicas).with("queue_depth", Reading::group(0.0));
    assert_eq!(run.until(60, load(3_000.0)), []);
    assert_eq!(run.last().code(), "ScaleUpStabilized");
    let out = [(60, 150), (120, 225), (180, 338), (240, 507), (300, 761), (360, 1_000)];
    assert_eq!(run.until(600, load(3_000.0)), out);
    assert_eq!(run.last().code(), "TooManyReplicas");
    assert_eq!(run.until(1_260, load(1.0)), [(885, 900), (1_005, 810), (1_125, 729), (1_245, 656)]);
    assert_eq!(run.last().code(), "ScaleDownLimit");
}

#[test]
fn select_chooses_among_limits() {
    let limits = "limits = [{ instances = 3, period = '1m' }, { percent = 25, period = '1m' }]";
    for (select, out, in_) in [("max", 38, 22), ("min", 33, 27), ("disabled", 30, 30)] {
        let behavior = format!("{{ window = '0s', select = '{select}', {limits} }}");
        for (cores, expected) in [(100.0, out), (1.0, in_)] {
            let mut run = Run::new(&format!("{CPU}scale_out = {behavior}\nscale_in = {behavior}"), 30);
            run.until(60, load(cores));
            assert_eq!(run.replicas, expected, "{select}");
        }
    }
}

#[test]
fn a_period_starts_from_the_count_before_changes_in_both_directions() {
    let mut core =
        Core::new(&policy(&format!("{CPU}scale_out.limits = [{{ instances = 2, period = '1m' }}]")));
    core.resume(at(0), std::time::Duration::from_secs(30), 10, 6);
    assert_eq!(core.step(at(0), &load(50.0)(6)).desired, 12);
    assert_eq!(core.step(at(30), &load(50.0)(6)).desired, 8);
}

#[test]
fn tolerance_is_per_direction() {
    let text = format!("{CPU}scale_out.tolerance = 0.01");
    let recommended = |cpu| Core::new(&policy(&text)).step(at(0), &group(100, &[("cpu", cpu)])).recommended;
    assert_eq!([0.72, 0.65].map(recommended), [Some(103), Some(100)]);
}

#[test]
fn counts_outside_the_range_return_to_it_but_zero_stays() {
    let decide = |replicas| {
        let decision =
            Core::new(&policy("preset = 'cpu-70'\nmin = 3")).step(at(0), &group(replicas, &[("cpu", 0.7)]));
        (decision.desired, decision.code())
    };
    assert_eq!(
        [0, 1, 12].map(decide),
        [(0, "ScalingDisabled"), (3, "TooFewReplicas"), (10, "TooManyReplicas")]
    );
}

#[test]
fn scale_in_waits_for_every_instance_and_for_a_window_after_degradation() {
    let mut run = Run::new(CPU, 10);
    assert_eq!(run.until(600, |n| Observation::new(n).with("cpu", Reading::uniform(0.1, n - 1))), []);
    assert_contains(&run.last().reason, &["no scale-in while 1 of 10 instances report no cpu"]);
    let degraded = |replicas| {
        let mut group = load(1.0)(replicas);
        group.degraded = true;
        group
    };
    assert_eq!(run.until(1_200, degraded), []);
    assert_eq!(run.until(1_800, load(1.0)), [(1_485, 2)]);
}

#[test]
fn forecast_scales_out_before_a_daily_peak_and_forgets_one_that_stops() {
    const DAY: u64 = 86_400;
    let mut run = Run::new("preset = 'cpu-70-forecast'", 2);
    let mut day = |day: u64, peak: f64| {
        let mut changes = run.until(day * DAY + 9 * 3_600, load(1.4));
        changes.extend(run.until(day * DAY + 10 * 3_600, load(peak)));
        changes.extend(run.until((day + 1) * DAY, load(1.4)));
        assert_eq!(run.replicas, 2);
        changes.first().map(|(second, count)| ((second % DAY) as i64 - 9 * 3_600, *count))
    };
    assert_eq!(day(0, 4.2), Some((0, 6)));
    assert_eq!(day(1, 4.2), Some((-600, 6)));
    assert_eq!(day(2, 1.4), Some((-600, 6)));
    assert_eq!(day(3, 1.4), Some((-600, 6)));
    assert_eq!(day(4, 1.4), None);
}
