//! Step rules and advice.

use std::time::Duration;

use super::*;

const GATEWAY: &str = "preset = 'gateway-connections'";
const CHANNEL: &str = "preset = 'channel-latency'";

fn gateways(connections: f64) -> impl Fn(u32) -> Observation {
    move |n| group(n, &[("connections", connections), ("cpu", 0.2), ("memory", 0.2)])
}

#[test]
fn steps_wait_for_their_duration_and_cool_down() {
    let mut run = Run::new(GATEWAY, 10);
    assert_eq!(run.until(600, gateways(80_000.0)), []);
    assert_eq!(run.until(1_200, gateways(85_000.0)), [(900, 12), (1_080, 14)]);
    let reason = "connections is 85000 (connections > 80000 for 5m): add 2; the cool-down ends in 1m15s";
    assert_eq!((run.last().reason.as_str(), run.last().code()), (reason, "CoolingDown"));
    assert_eq!(run.until(6_000, gateways(1_000.0)), [(2_100, 13), (2_700, 12), (3_300, 11), (3_900, 10)]);
    assert_eq!(run.last().code(), "TooFewReplicas");
}

#[test]
fn an_interruption_restarts_the_duration() {
    let mut run = Run::new(GATEWAY, 10);
    run.until(285, gateways(85_000.0));
    run.until(300, Observation::new);
    assert_eq!(run.last().code(), "FailedGetPodsMetric");
    assert_eq!(run.until(615, gateways(85_000.0)), [(600, 12)]);
}

#[test]
fn a_pause_does_not_count_as_observed_time() {
    let mut run = Run::new(GATEWAY, 20);
    run.until(885, gateways(1_000.0));
    run.second = 3_000;
    assert_eq!(run.until(4_000, gateways(1_000.0)), [(3_900, 19)]);
}

#[test]
fn no_scale_in_while_a_scale_out_is_pending_or_its_metric_is_missing() {
    let mut run = Run::new(CHANNEL, 5);
    assert_eq!(run.until(2_400, |n| group(n, &[("cpu", 0.1)])), []);
    assert_eq!(run.last().code(), "MissingMetrics");
    assert_eq!(run.until(2_460, |n| group(n, &[("cpu", 0.1), ("p99", 0.2)])), []);
    assert_eq!(run.last().code(), "ScaleOutPending");
    assert_eq!(run.until(2_500, |n| group(n, &[("cpu", 0.1), ("p99", 0.01)])), [(2_460, 4)]);
    // A scale-out does not wait for the scale-in's cool-down.
    assert_eq!(run.until(2_700, |n| group(n, &[("cpu", 0.1), ("p99", 0.2)])), [(2_685, 5)]);
}

#[test]
fn the_largest_step_that_is_due_applies() {
    let mut run = Run::new("preset = 'web-latency'", 10);
    assert_eq!(
        run.until(450, |n| group(n, &[("cpu", 0.95), ("p95", 0.1)])),
        [(60, 12), (240, 14), (420, 16)]
    );
}

#[test]
fn a_new_core_resumes_cool_downs() {
    let text = "step = [{ when = 'cpu > 70%', change = 1, cooldown = '10m' },
        { when = 'cpu < 30%', change = -1, cooldown = '10m' }]";
    let cpu = |value| move |n| group(n, &[("cpu", value)]);
    assert_eq!(Run::new(text, 5).until(300, cpu(0.9)), [(0, 6)]);
    assert_eq!(Run::new(text, 5).until(900, cpu(0.1)), [(600, 4)], "an unknown past delays scale-in");
    let mut run = Run::new(text, 5);
    run.core.resume(at(0), Duration::from_secs(240), 4, 5);
    run.core.resume(at(0), Duration::from_secs(900), 3, 4);
    assert_eq!(run.until(600, cpu(0.9)), [(360, 6)]);
}

#[test]
fn latency_is_compared_with_the_same_hour_of_earlier_days() {
    let p99 = |value| {
        move |n| group(n, &[("cpu", 0.5), ("memory", 0.5), ("connection_usage", 0.5), ("p99", value)])
    };
    let mut run = Run::new("preset = 'balancer-resources'", 2);
    assert_eq!(run.until(36_000, p99(0.010)), []);
    // On the first day, the baseline is the day so far.
    assert_eq!(run.until(36_300, p99(0.021)), [(36_000, 3)]);
    assert_contains(&run.last().reason, &["baseline_ratio(p99) is 2.1"]);
    run.until(43_200, p99(0.021));
    run.until(86_400 + 39_000, p99(0.010));
    assert_eq!(run.until(86_400 + 40_000, p99(0.021)), [], "usual at this hour");
}

#[test]
fn advice_is_reported_and_changes_nothing() {
    let mut run = Run::new("preset = 'database-advice'", 30);
    let actions =
        |run: &Run| run.last().advice.iter().map(|advice| advice.action.clone()).collect::<Vec<_>>();
    let busy = |n| group(n, &[("storage", 0.71), ("iops", 0.9)]);
    assert_eq!(run.until(600, busy), []);
    assert_eq!(actions(&run), ["split-shard"]);
    assert_eq!(run.last().advice[0].reason, "storage is 71% (storage > 70%)");
    run.until(615, busy);
    assert_eq!(actions(&run), ["upgrade-instance", "split-shard"]);
    run.until(630, Observation::new);
    assert_eq!((actions(&run), run.last().code()), (vec![], "AdviceOnly"));
}
