//! Validation and explanation of degradation policies.

use std::time::Duration;

use seawall_policy::degradation::{DWELL_MAX, EFFECTS_MAX, LEVELS_MAX, Level, PRESETS, Policy, preset};

use super::policy;

fn valid() -> Level {
    level_with("load >= 70% for 30s", "load < 60% for 30s")
}

fn level_with(enter: &str, exit: &str) -> Level {
    Level {
        level: 1,
        name: "busy".to_owned(),
        enter: Some(enter.parse().expect("valid condition")),
        exit: Some(exit.parse().expect("valid condition")),
        effects: vec!["search=off".to_owned()],
        ..Level::default()
    }
}

fn check(level: Level) -> Vec<String> {
    Policy { rung: vec![level] }.check()
}

/// Returns the only problem, asserting that there is exactly one.
fn problem(level: Level) -> String {
    let problems = check(level);
    assert_eq!(problems.len(), 1, "{problems:?}");
    problems.concat()
}

#[test]
fn missing_gap_is_rejected_with_both_thresholds() {
    assert_eq!(
        problem(level_with("load >= 70%", "load < 70% for 30s")),
        "level[0].exit: leave a gap, such as load < 63%; with exit at load < 70% for 30s and enter at \
             load >= 70%, noise would make the level flap"
    );
    let upwards = problem(level_with("hit(cache) < 50%", "hit(cache) >= 50%"));
    assert!(upwards.contains("such as hit(cache) >= 55%; with exit at hit(cache) >= 50% and enter at hit"));
    for (enter, exit) in [
        ("up(backends) == 0%", "up(backends) > 0%"),
        ("p95(x) > 100ms or breaker(x) != closed", "p95(x) <= 100ms"),
        ("load > 3", "load <= 3 and store == up"),
        ("errors(x) != 0", "errors(x) == 0"),
    ] {
        assert!(problem(level_with(enter, exit)).contains("exit: leave a gap"), "{enter} / {exit}");
    }
}

#[test]
fn exit_overlapping_enter_is_rejected() {
    let message = problem(level_with("load > 70%", "load < 80%"));
    assert_eq!(
        message,
        "level[0].exit: must not overlap with enter: load < 80% and load > 70% can both be true"
    );
    for (enter, exit) in [
        ("load >= 70%", "load <= 70%"),
        ("load > 70%", "load > 90%"),
        ("breaker(x) != closed", "breaker(x) != open"),
        ("load > 70%", "load < 60% or load < 75%"),
        ("store == down", "store == down for 10s"),
    ] {
        assert!(problem(level_with(enter, exit)).contains("can both be true"), "{enter} / {exit}");
    }
}

#[test]
fn gap_on_any_shared_signal_is_accepted() {
    for (enter, exit) in [
        ("p95(x) > 100ms for 10s or breaker(x) != closed", "p95(x) < 60ms for 30s"),
        ("store == down", "store == up"),
        ("store == down", "store != down"),
        ("store == down and cache == empty", "store == up or cache == filled"),
        ("load > 70% and store == down", "load < 80% and store == up"),
        ("unreachable(region) > 50%", "failover(region) == home"),
        ("load > 70%", "load < 69.9%"),
        ("load > 1.2", "load < 60%"),
    ] {
        assert_eq!(check(level_with(enter, exit)), Vec::<String>::new(), "{enter} / {exit}");
    }
}

#[test]
fn unsatisfiable_condition_is_rejected() {
    let share = problem(level_with("hit(x) < 50%", "hit(x) > 100%"));
    assert!(
        share.starts_with("level[0].exit: hit(x) > 100% is never true") && share.contains("at most 100%"),
        "{share}"
    );
    for (enter, exit) in [
        ("load > 70%", "load < 0"),
        ("load > 70%", "load < 0%"),
        ("load > 70% and load < 60%", "load < 50%"),
        ("load > 70%", "store == up and store == down and load < 60%"),
        ("load > 70%", "store == up and store != up"),
        ("load > 70%", "load == 3 and load != 3"),
        ("load > 70%", "load == high and load < 60%"),
        ("load > 120%", "load < 60%"),
    ] {
        assert!(problem(level_with(enter, exit)).contains("never true"), "{enter} / {exit}");
    }
}

#[test]
fn levels_ascend_and_names_are_unique() {
    let levels = [valid(), valid(), Level { level: 9, name: " ".into(), ..valid() }];
    assert_eq!(
        Policy { rung: levels.into() }.check(),
        [
            "level[1].level: must be greater than the previous level (1), got 1",
            "level[1].name: must be unique; \"busy\" is used by an earlier level",
            "level[2].name: describe the situation in 1 to 64 characters",
        ]
    );
    assert_eq!(
        problem(Level { level: 0, ..valid() }),
        "level[0].level: use 1 or more; 0 is normal operation"
    );
}

#[test]
fn dwell_and_grace_must_be_in_range() {
    let dwell = |seconds: f64| Level { dwell: Duration::from_secs_f64(seconds), ..valid() };
    assert!(problem(dwell(0.0)).contains("dwell: must be 1s to 1h, typically 30s, got 0s"));
    assert!(problem(dwell(0.999)).contains("got 999ms"));
    assert!(problem(dwell(3_601.0)).contains("got 1h1s"));
    assert!(check(dwell(1.0)).is_empty() && check(dwell(3_600.0)).is_empty());
    let grace = Level { grace: DWELL_MAX + Duration::from_secs(1), ..valid() };
    assert!(problem(grace).contains("grace: must be at most 1h, got 1h1s"));
}

#[test]
fn level_has_either_conditions_or_manual() {
    let no_conditions = Level { enter: None, exit: None, ..valid() };
    assert_eq!(check(no_conditions.clone()).len(), 2);
    assert!(
        check(no_conditions.clone())[1]
            .starts_with("level[0].exit: set a condition, such as \"load >= 70% for 30s\", or")
    );
    assert!(check(Level { manual: true, ..no_conditions }).is_empty());
    assert!(problem(Level { manual: true, ..valid() }).contains("manual: remove either this key"));
    assert!(problem(Level { exit: None, ..valid() }).contains("exit: set a condition"));
}

#[test]
fn effects_must_be_unique_feature_mode_pairs() {
    let with = |effects: &[&str]| Level { effects: effects.iter().map(|e| (*e).into()).collect(), ..valid() };
    assert_eq!(check(with(&["a=b", "c.d-e_f=4x"])), Vec::<String>::new());
    assert!(problem(with(&[])).contains("effects: list 1 to 16, such as \"search=off\"; there are 0"));
    for bad in ["", "search", "=off", "search=", "search=off=on", "sea rch=off", "search=äus"] {
        let message = problem(with(&["a=b", bad]));
        assert!(
            message.starts_with("level[0].effects[1]: expected feature=mode") && message.contains(bad),
            "{message}"
        );
    }
    assert!(problem(with(&["a=b", "a=c"])).contains("effects[1]: a is set more than once"));
    let many: Vec<String> = (0..=EFFECTS_MAX).map(|i| format!("f{i}=off")).collect();
    assert!(problem(Level { effects: many, ..valid() }).contains("there are 17"));
}

#[test]
fn policy_needs_1_to_16_levels() {
    assert!(Policy::default().check()[0].contains("level: define at least one"));
    let numbered = |level: u8| Level { level, name: format!("level {level}"), ..valid() };
    let with_levels = |n: usize| Policy { rung: (1..=n as u8).map(numbered).collect() };
    assert_eq!(with_levels(LEVELS_MAX).check(), Vec::<String>::new());
    assert_eq!(with_levels(LEVELS_MAX + 1).check(), ["level: use at most 16 levels; there are 17"]);
}

#[test]
fn all_problems_are_reported_together() {
    let bad = Level {
        level: 0,
        dwell: Duration::ZERO,
        effects: vec!["x".into()],
        ..level_with("load > 1", "load > 2")
    };
    assert_eq!(check(bad).len(), 4);
}

#[test]
fn presets_round_trip_through_toml() {
    for name in PRESETS {
        let text = toml::to_string(&policy(name)).unwrap();
        assert_eq!(toml::from_str::<Policy>(&text).unwrap(), policy(name), "{text}");
    }
    let text = toml::to_string(&policy("feed-dependencies")).unwrap();
    assert!(
        text.contains("enter = \"p95(ranking) > 100ms for 10s or breaker(ranking) != closed\""),
        "{text}"
    );
    assert!(text.contains("grace = \"2m\"") && !text.contains("manual"), "{text}");
}

#[test]
fn invalid_values_and_unknown_keys_are_rejected() {
    let error = toml::from_str::<Policy>("[[level]]\nenter = 'load >> 70%'").unwrap_err().to_string();
    assert!(
        error.contains("enter = 'load >> 70%'") && error.contains("column 7: a value is missing"),
        "{error}"
    );
    for unknown in ["[[levels]]", "[[level]]\nshed = 1"] {
        assert!(toml::from_str::<Policy>(unknown).unwrap_err().to_string().contains("unknown field"));
    }
}

#[test]
fn explanation_uses_the_configured_values() {
    let sentences = policy("feed-dependencies").explain();
    for sentence in [
        "Level 1, ranking degraded, is entered when p95(ranking) has been above 100ms for 10s, or when \
         breaker(ranking) is not closed.",
        "It is left when p95(ranking) has been below 60ms for 30s, unless its enter condition still \
             holds.",
        "Once entered it stays for at least 30s, and once left it is not entered again for 30s.",
        "While it is active, it sets ranking=light, ranking-fallback=cached and candidates=half.",
        "It is not entered within 2m of start-up or of a planned disruption, such as a purge.",
        "p95(ranking) is the latency that 95 of 100 calls to ranking stay within.",
        "hit(feed-cache) is the hit ratio of feed-cache.",
    ] {
        assert!(sentences.iter().any(|line| line == sentence), "{sentence}\n{sentences:#?}");
    }
    let manual = policy("chat-manual").explain();
    assert_eq!(manual[0], "Level 1, high load, is entered and left only when an operator pins it.");
    for name in PRESETS {
        assert!(preset(name).unwrap().explain().iter().all(|line| line.ends_with('.')), "{name}");
    }
}
