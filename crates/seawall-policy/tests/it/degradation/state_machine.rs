//! The degradation state machine, independent of any preset.

use seawall_policy::degradation::condition::Value;
use seawall_policy::degradation::{Core, LEVELS_MAX, Level, Pin, Policy, Transition};

use super::{N, Readings, W, at, policy, step};

/// Level 1 enters at `load > 70% for 10s` and exits at `load < 60% for 20s`, with a 30 s dwell. Level 3
/// follows a switch without delay.
fn two_levels() -> Policy {
    toml::from_str(
        r#"
        [[level]]
        level = 1
        name = "busy"
        enter = "load > 70% for 10s"
        exit = "load < 60% for 20s"
        dwell = "30s"
        effects = ["search=slow", "typing=delayed"]

        [[level]]
        level = 3
        name = "switched"
        enter = "switch == on"
        exit = "switch == off"
        dwell = "10s"
        effects = ["search=off"]
        "#,
    )
    .expect("valid policy")
}

fn core() -> Core {
    let policy = two_levels();
    assert_eq!(policy.check(), Vec::<String>::new());
    Core::new(policy, at(0))
}

fn run(core: &mut Core, seconds: std::ops::Range<u64>, readings: Readings<'_>) -> Vec<(u64, Transition)> {
    seconds.flat_map(|s| step(core, s, readings).into_iter().map(move |change| (s, change))).collect()
}

#[test]
fn condition_must_hold_without_interruption() {
    let mut core = core();
    let busy: Readings<'_> = &[("load", N(0.8))];
    assert_eq!(run(&mut core, 0..10, busy), []);
    assert_eq!(
        run(&mut core, 10..11, &[("load", N(0.7))]),
        [],
        "one second at the threshold resets the timer"
    );
    let changes = run(&mut core, 11..60, busy);
    assert_eq!(changes.len(), 1);
    assert_eq!(changes[0].0, 21);
}

#[test]
fn unknown_signal_resets_timer_and_changes_nothing() {
    let mut core = core();
    run(&mut core, 0..10, &[("load", N(0.8))]);
    run(&mut core, 10..11, &[]);
    assert_eq!(run(&mut core, 11..21, &[("load", N(0.8))]), []);
    assert_eq!(run(&mut core, 21..22, &[("load", N(0.8))]).len(), 1);
    assert_eq!(run(&mut core, 22..10_000, &[]), [], "an active level stays active");
    assert_eq!(run(&mut core, 10_000..20_000, &[("load", N(f64::NAN))]), []);
    assert_eq!(run(&mut core, 20_000..30_000, &[("load", W("low"))]), []);
}

#[test]
fn nothing_changes_between_the_thresholds() {
    let mut core = core();
    assert_eq!(run(&mut core, 0..3_600, &[("load", N(0.65))]), []);
    run(&mut core, 3_600..3_700, &[("load", N(0.71))]);
    assert_eq!(run(&mut core, 3_700..9_000, &[("load", N(0.65))]), []);
    assert_eq!(core.level(), 1);
}

#[test]
fn dwell_applies_in_both_directions() {
    let mut core = core();
    let on: Readings<'_> = &[("switch", W("on"))];
    let off: Readings<'_> = &[("switch", W("off"))];
    let mut changes = run(&mut core, 0..1, on);
    changes.extend(run(&mut core, 1..12, off));
    changes.extend(run(&mut core, 12..40, on));
    let times: Vec<_> = changes.iter().map(|(s, change)| (*s, change.entered)).collect();
    assert_eq!(times, [(0, true), (10, false), (20, true)]);
}

#[test]
fn level_is_not_left_while_enter_holds() {
    let mut policy = two_levels();
    policy.rung[1].exit = Some("load < 60%".parse().unwrap());
    let mut core = Core::new(policy, at(0));
    run(&mut core, 0..1, &[("switch", W("on"))]);
    assert_eq!(run(&mut core, 1..1_000, &[("switch", W("on")), ("load", N(0.1))]), []);
    assert_eq!(run(&mut core, 1_000..1_001, &[("switch", W("off")), ("load", N(0.1))]).len(), 1);
}

#[test]
fn long_pause_counts_as_five_seconds() {
    let mut core = core();
    let busy: Readings<'_> = &[("load", N(0.8))];
    step(&mut core, 0, busy);
    assert_eq!(step(&mut core, 3_600, busy), [], "two samples an hour apart do not count as 10 s");
    assert_eq!(step(&mut core, 3_604, busy), []);
    assert_eq!(step(&mut core, 3_605, busy).len(), 1);
}

#[test]
fn backward_clock_step_is_ignored() {
    let mut core = core();
    let busy: Readings<'_> = &[("load", N(0.8))];
    run(&mut core, 1_000..1_006, busy);
    run(&mut core, 500..600, busy);
    assert_eq!(core.level(), 0);
    assert_eq!(run(&mut core, 1_006..1_030, busy)[0].0, 1_010);
}

#[test]
fn levels_are_independent_and_highest_wins() {
    let mut core = core();
    let changes = run(&mut core, 0..1, &[("switch", W("on"))]);
    assert_eq!((changes[0].1.level, changes[0].1.now_at, core.level()), (3, 3, 3));
    assert_eq!((core.effect("search"), core.effect("typing")), (Some("off"), None));
    run(&mut core, 1..20, &[("switch", W("on")), ("load", N(0.8))]);
    assert_eq!(core.active().map(|def| def.level).collect::<Vec<_>>(), [1, 3]);
    assert_eq!((core.effect("search"), core.effect("typing")), (Some("off"), Some("delayed")));
    let changes = run(&mut core, 20..30, &[("switch", W("off")), ("load", N(0.8))]);
    assert_eq!((changes[0].1.level, changes[0].1.now_at, changes[0].1.entered), (3, 1, false));
    assert_eq!((core.effect("search"), core.effect("messages")), (Some("slow"), None));
}

#[test]
fn transition_reports_the_values_that_caused_it() {
    let mut core = Core::new(policy("feed-dependencies"), at(0));
    let slow: Readings<'_> = &[("p95(ranking)", N(0.1234)), ("breaker(ranking)", W("closed"))];
    let (second, change) = run(&mut core, 0..60, slow).remove(0);
    assert_eq!((second, change.rung, change.level, change.name.as_str()), (10, 0, 1, "ranking degraded"));
    assert_eq!(change.why, "p95(ranking) is 123ms400us (p95(ranking) > 100ms for 10s)");
    assert_eq!(
        change.to_string(),
        "entered level 1 (ranking degraded), now at 1: \
         p95(ranking) is 123ms400us (p95(ranking) > 100ms for 10s)"
    );
    let (_, change) = run(&mut core, 60..120, &[("p95(ranking)", N(0.05))]).remove(0);
    assert!(!change.entered);
    assert_eq!(change.why, "p95(ranking) is 50ms (p95(ranking) < 60ms for 30s)");
    let mut client = Core::new(policy("discovery-fail-open"), at(0));
    let no_cache: Readings<'_> = &[("registry", W("down")), ("cache", W("empty")), ("static", W("filled"))];
    let reason = run(&mut client, 0..1, no_cache)[1].1.why.clone();
    assert_eq!(reason, "registry is down (registry == down) and cache is empty (cache == empty)");
}

#[test]
fn each_signal_is_read_once_per_step() {
    let mut core = Core::new(policy("chat-load"), at(0));
    let mut requested = Vec::new();
    core.step(at(0), |signal| {
        requested.push(signal.to_string());
        None
    });
    assert_eq!(requested, ["load", "bus"]);
}

#[test]
fn pinned_level_ignores_signals() {
    let mut core = core();
    core.pin("busy", Pin::On).unwrap();
    let changes = run(&mut core, 0..100, &[("load", N(0.0))]);
    assert_eq!(changes.len(), 1);
    assert_eq!((changes[0].0, changes[0].1.why.as_str()), (0, "pinned on"));
    core.pin("busy", Pin::Off).unwrap();
    let changes = run(&mut core, 100..200, &[("load", N(0.9))]);
    assert_eq!((changes.len(), changes[0].0, changes[0].1.why.as_str()), (1, 100, "pinned off"));
    let status = core.statuses().next().unwrap();
    assert_eq!((status.pin, status.active, status.since), (Pin::Off, false, at(100)));
    // Conditions were evaluated while pinned, so unpinning restores the state they imply.
    core.pin("busy", Pin::Auto).unwrap();
    let changes = run(&mut core, 200..201, &[("load", N(0.9))]);
    assert_eq!(changes[0].1.why, "no longer pinned; load is 90% (load > 70% for 10s)");
    assert_eq!(core.statuses().next().unwrap().why, changes[0].1.why);
}

#[test]
fn level_pin_overrides_policy_pin() {
    let mut core = core();
    core.pin_level(Some(1)).unwrap();
    let changes = run(&mut core, 0..100, &[("switch", W("on"))]);
    assert_eq!((changes.len(), core.level(), core.pinned_level()), (1, 1, Some(1)));
    assert_eq!(changes[0].1.why, "the policy is pinned at level 1");
    core.pin("switched", Pin::On).unwrap();
    core.pin("busy", Pin::Off).unwrap();
    run(&mut core, 100..101, &[("switch", W("off"))]);
    assert_eq!(core.active().map(|def| def.level).collect::<Vec<_>>(), [3]);
    core.pin("switched", Pin::Auto).unwrap();
    core.pin_level(Some(0)).unwrap();
    run(&mut core, 101..102, &[("switch", W("on"))]);
    assert_eq!(core.level(), 0, "pinned to normal operation");
    core.pin_level(None).unwrap();
    run(&mut core, 102..103, &[("switch", W("on"))]);
    assert_eq!(core.level(), 0, "left a second ago, so the dwell time blocks re-entry");
    run(&mut core, 103..113, &[("switch", W("on"))]);
    assert_eq!(core.level(), 3);
}

#[test]
fn pinning_unknown_level_lists_valid_ones() {
    let mut core = core();
    let error = core.pin("buzy", Pin::On).unwrap_err().to_string();
    assert_eq!(error, "unknown level \"buzy\"; use one of \"busy\", \"switched\"");
    let error = core.pin_level(Some(2)).unwrap_err().to_string();
    assert_eq!(error, "unknown level number 2; use one of 1, 3");
    assert_eq!(core.pinned_level(), None);
}

#[test]
fn manual_level_changes_only_by_pin() {
    let mut core = Core::new(policy("chat-manual"), at(0));
    core.pin("partial outage", Pin::On).unwrap();
    let changes = run(&mut core, 0..100, &[("load", N(2.0))]);
    assert_eq!((changes.len(), core.level(), core.effect("search")), (1, 2, Some("off")));
    core.pin("partial outage", Pin::Auto).unwrap();
    run(&mut core, 100..101, &[]);
    assert_eq!(core.level(), 0);
}

#[test]
fn grace_delays_entry_but_not_exit() {
    let mut core = Core::new(policy("feed-dependencies"), at(0));
    run(&mut core, 0..200, &[("hit(feed-cache)", N(0.1))]);
    assert_eq!(core.level(), 2);
    core.restart_grace(at(200));
    let changes = run(&mut core, 200..210, &[("hit(feed-cache)", N(0.9))]);
    assert_eq!((changes.len(), core.level()), (1, 0));
    core.restart_grace(at(50));
    let changes = run(&mut core, 210..400, &[("hit(feed-cache)", N(0.1))]);
    assert_eq!(changes[0].0, 320, "a purge reported late does not shorten the grace");
}

#[test]
fn invalid_policy_can_still_be_pinned() {
    let numbered = |level: u8| Level { level, name: format!("level {level}"), ..Level::default() };
    let mut core = Core::new(Policy { rung: (0..=LEVELS_MAX as u8).rev().map(numbered).collect() }, at(0));
    assert_eq!(core.step(at(0), |_| Some(Value::from(true))), []);
    assert_eq!(core.statuses().count(), LEVELS_MAX);
    core.pin("level 7", Pin::On).unwrap();
    core.step(at(1), |_| None);
    assert_eq!(core.level(), 7);
}
