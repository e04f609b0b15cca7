//! Degradation policies: the thresholds, timings and effects of every preset.

mod check;
mod properties;
mod state_machine;

use std::time::Duration;

use seawall_policy::degradation::condition::{Signal, Value};
use seawall_policy::degradation::{Core, PRESETS, Policy, Transition, preset};

use crate::at;

const CHAT: &str = "chat-load";
const FEED: &str = "feed-dependencies";
const BALANCER: &str = "balancer-incidents";

/// Signal readings by name. Unlisted signals are unknown.
type Readings<'a> = &'a [(&'a str, Reading)];

#[derive(Clone, Copy)]
enum Reading {
    N(f64),
    W(&'static str),
}
use Reading::{N, W};

fn read(readings: Readings<'_>, signal: &Signal) -> Option<Value> {
    let name = signal.to_string();
    readings.iter().find(|(known, _)| *known == name).map(|(_, reading)| match *reading {
        N(number) => Value::from(number),
        W(word) => Value::from(word),
    })
}

fn step(core: &mut Core, second: u64, readings: Readings<'_>) -> Vec<Transition> {
    core.step(at(second), |signal| read(readings, signal))
}

fn policy(name: &str) -> Policy {
    preset(name).unwrap_or_else(|| panic!("no preset {name}"))
}

fn is_active(core: &Core, level: u8) -> bool {
    core.active().any(|def| def.level == level)
}

/// The second at which a level is entered under constant readings; `None` if not within two hours.
fn entered_at(name: &str, level: u8, readings: Readings<'_>) -> Option<u64> {
    let mut core = Core::new(policy(name), at(0));
    (0..7_200).find(|s| {
        step(&mut core, *s, readings);
        is_active(&core, level)
    })
}

/// Seconds until a level is left, after an hour of `incident` readings.
fn left_after(name: &str, level: u8, incident: Readings<'_>, recovery: Readings<'_>) -> Option<u64> {
    let mut core = Core::new(policy(name), at(0));
    (0..3_600).for_each(|s| drop(step(&mut core, s, incident)));
    assert!(is_active(&core, level), "{name} {level} was never entered");
    (0..7_200).find(|s| {
        step(&mut core, 3_600 + s, recovery);
        !is_active(&core, level)
    })
}

/// The chat policy after 30 s at this load.
fn chat_at_load(load: f64) -> Core {
    let mut core = Core::new(policy(CHAT), at(0));
    (0..=30).for_each(|s| drop(step(&mut core, s, &[("load", N(load))])));
    core
}

/// Asserts that the preset is valid and has levels with this number, name, dwell and grace.
#[track_caller]
fn assert_levels(name: &str, expected: &[(u8, &str, u64, u64)]) {
    let policy = policy(name);
    assert_eq!(policy.check(), Vec::<String>::new());
    let levels = policy.rung.iter().map(|l| (l.level, l.name.as_str(), l.dwell.as_secs(), l.grace.as_secs()));
    assert_eq!(levels.collect::<Vec<_>>(), expected, "{name}");
}

/// A level's effects, as written in the file.
fn effects(name: &str, level: u8) -> Vec<String> {
    policy(name).rung.into_iter().find(|def| def.level == level).expect("a level").effects
}

#[test]
fn all_presets_are_listed_and_valid() {
    let names = [
        "chat-load",
        "chat-manual",
        "feed-dependencies",
        "feed-immediate",
        "shard-errors",
        "balancer-incidents",
        "discovery-fail-open",
        "discovery-fail-closed",
        "discovery-fail-fast",
        "shard-stale-reads",
        "chat-fast-recovery",
    ];
    assert_eq!(PRESETS, names);
    for name in names {
        assert_eq!(policy(name).check(), Vec::<String>::new(), "{name}");
    }
    assert_eq!(preset("failure-count"), None, "a preset of another kind");
}

#[test]
fn shard_stale_reads_never_stops_writes_by_itself() {
    const NAME: &str = "shard-stale-reads";
    let failing = &[("errors(shard)", N(1.0))];
    assert_eq!(entered_at(NAME, 1, failing), Some(0));
    assert_eq!(effects(NAME, 1), ["reads=stale"]);
    assert_eq!(left_after(NAME, 1, failing, &[("errors(shard)", N(0.0))]), Some(0));
    assert_eq!(entered_at(NAME, 3, failing), None);
}

// Chat.

#[test]
fn chat_has_four_levels_with_30s_dwell() {
    let levels = [
        (1, "high load", 30, 0),
        (2, "partial outage", 30, 0),
        (3, "major outage", 30, 0),
        (4, "critical", 30, 0),
    ];
    assert_levels(CHAT, &levels);
    assert_levels("chat-manual", &levels);
}

#[test]
fn chat_fast_recovery_delivers_3s_after_a_failover() {
    const NAME: &str = "chat-fast-recovery";
    assert_eq!(policy(NAME).rung[..3], policy(CHAT).rung[..3]);

    let mut core = Core::new(policy(NAME), at(0));
    let critical = (0..60).filter(|second| {
        step(&mut core, *second, &[("bus", W(if *second < 20 { "lost" } else { "up" }))]);
        is_active(&core, 4)
    });
    assert_eq!(Vec::from_iter(critical), Vec::from_iter(15..23));
}

#[test]
fn chat_level_1_slows_search_at_70_percent_load() {
    assert_eq!(entered_at(CHAT, 1, &[("load", N(0.70))]), Some(30));
    assert_eq!(entered_at(CHAT, 1, &[("load", N(0.699))]), None);
    assert_eq!(left_after(CHAT, 1, &[("load", N(0.70))], &[("load", N(0.599))]), Some(30));
    assert_eq!(left_after(CHAT, 1, &[("load", N(0.70))], &[("load", N(0.60))]), None);
    let core = chat_at_load(0.80);
    assert_eq!(
        (core.level(), core.effect("search"), core.effect("typing")),
        (1, Some("slow"), Some("delayed"))
    );
    assert_eq!((core.effect("messages"), core.effect("presence")), (None, None), "preserved");
}

#[test]
fn chat_level_2_disables_search_at_85_percent_load() {
    assert_eq!(entered_at(CHAT, 2, &[("load", N(0.85))]), Some(30));
    assert_eq!(entered_at(CHAT, 2, &[("load", N(0.849))]), None);
    assert_eq!(left_after(CHAT, 2, &[("load", N(0.85))], &[("load", N(0.749))]), Some(30));
    assert_eq!(left_after(CHAT, 2, &[("load", N(0.85))], &[("load", N(0.75))]), None);
    let core = chat_at_load(0.90);
    assert_eq!(
        (core.level(), core.effect("search")),
        (2, Some("off")),
        "the higher level overrides level 1's slow"
    );
    assert_eq!((core.effect("reactions"), core.effect("typing")), (Some("delayed"), Some("delayed")));
    assert_eq!(core.effect("messages"), None, "preserved");
}

#[test]
fn chat_level_3_disables_presence_at_95_percent_load() {
    assert_eq!(entered_at(CHAT, 3, &[("load", N(0.95))]), Some(30));
    assert_eq!(entered_at(CHAT, 3, &[("load", N(0.949))]), None);
    assert_eq!(left_after(CHAT, 3, &[("load", N(0.95))], &[("load", N(0.849))]), Some(30));
    assert_eq!(left_after(CHAT, 3, &[("load", N(0.95))], &[("load", N(0.85))]), None);
    let core = chat_at_load(1.2);
    assert_eq!(
        (core.level(), core.effect("presence"), core.effect("history")),
        (3, Some("off"), Some("limited"))
    );
    assert_eq!((core.effect("messages"), core.effect("real-time")), (None, None), "preserved");
}

#[test]
fn chat_level_4_needs_bus_loss_or_a_pin() {
    assert_eq!(entered_at(CHAT, 4, &[("load", N(9.0))]), None);
    assert_eq!(entered_at(CHAT, 4, &[("bus", W("lost"))]), Some(15));
    assert_eq!(left_after(CHAT, 4, &[("bus", W("lost"))], &[("bus", W("up"))]), Some(30));
    let mut core = Core::new(policy(CHAT), at(0));
    core.pin_level(Some(4)).unwrap();
    step(&mut core, 1, &[]);
    assert_eq!((core.effect("real-time"), core.effect("delivery")), (Some("off"), Some("push-only")));
    assert_eq!(core.effect("messages"), Some("queued"));
}

#[test]
fn chat_manual_levels_ignore_load() {
    let policy = policy("chat-manual");
    assert!(policy.rung.iter().all(|def| def.manual && def.enter.is_none() && def.exit.is_none()));
    assert_eq!(entered_at("chat-manual", 1, &[("load", N(9.0))]), None);
}

// Feed.

#[test]
fn feed_has_four_levels_with_30s_dwell() {
    let levels = [
        (1, "ranking degraded", 30, 0),
        (2, "feed cache degraded", 30, 120),
        (3, "graph degraded", 30, 0),
        (4, "regional failover", 30, 0),
    ];
    assert_levels(FEED, &levels);
    assert_levels("shard-errors", &[(3, "shard degraded", 30, 0)]);
    let immediate = levels.map(|(level, name, _, _)| (level, name, 1, 0));
    // Minimum dwell and no grace.
    assert_levels("feed-immediate", &immediate);
}

#[test]
fn feed_level_1_follows_ranking_latency() {
    let slow: Readings<'_> = &[("p95(ranking)", N(0.1001)), ("breaker(ranking)", W("closed"))];
    assert_eq!(entered_at(FEED, 1, slow), Some(10));
    assert_eq!(entered_at(FEED, 1, &[("p95(ranking)", N(0.1))]), None, "100 ms is not above 100 ms");
    assert_eq!(left_after(FEED, 1, slow, &[("p95(ranking)", N(0.0599))]), Some(30));
    assert_eq!(left_after(FEED, 1, slow, &[("p95(ranking)", N(0.06))]), None);
}

#[test]
fn feed_level_1_holds_until_ranking_breaker_closes() {
    let open: Readings<'_> = &[("breaker(ranking)", W("open"))];
    assert_eq!(entered_at(FEED, 1, open), Some(0));
    assert_eq!(entered_at(FEED, 1, &[("breaker(ranking)", W("half-open"))]), Some(0));
    assert_eq!(entered_at(FEED, 1, &[("breaker(ranking)", W("closed"))]), None);
    let probing: Readings<'_> = &[("breaker(ranking)", W("half-open")), ("p95(ranking)", N(0.01))];
    assert_eq!(left_after(FEED, 1, open, probing), None, "fast probes alone are not a recovery");
    let healthy: Readings<'_> = &[("breaker(ranking)", W("closed")), ("p95(ranking)", N(0.01))];
    assert_eq!(left_after(FEED, 1, open, healthy), Some(30));
}

#[test]
fn feed_level_1_lightens_ranking() {
    let effects = effects(FEED, 1);
    assert_eq!(effects, ["ranking=light", "ranking-fallback=cached", "candidates=half"]);
}

#[test]
fn feed_level_2_follows_hit_ratio_after_grace() {
    let cold: Readings<'_> = &[("hit(feed-cache)", N(0.499))];
    assert_eq!(entered_at(FEED, 2, cold), Some(120));
    assert_eq!(entered_at(FEED, 2, &[("hit(feed-cache)", N(0.5))]), None);
    assert_eq!(
        left_after(FEED, 2, cold, &[("hit(feed-cache)", N(0.601))]),
        Some(0),
        "it is a mean over 30 s"
    );
    assert_eq!(left_after(FEED, 2, cold, &[("hit(feed-cache)", N(0.6))]), None);
    assert_eq!(effects(FEED, 2), ["ranking=chronological", "posts=bounded-pull", "cache-ttl=4x"]);
}

#[test]
fn feed_level_2_waits_120s_after_planned_purge() {
    let mut core = Core::new(policy(FEED), at(0));
    let after: Vec<u64> = (1_000..2_000)
        .filter(|s| {
            if *s == 1_000 {
                core.restart_grace(at(1_000));
            }
            !step(&mut core, *s, &[("hit(feed-cache)", N(0.1))]).is_empty()
        })
        .collect();
    assert_eq!(after, [1_120]);
}

#[test]
fn shard_level_3_follows_its_error_ratio() {
    let failing: Readings<'_> = &[("errors(shard)", N(0.0101))];
    assert_eq!(entered_at("shard-errors", 3, failing), Some(0), "the signal's own window provides the 10 s");
    assert_eq!(entered_at("shard-errors", 3, &[("errors(shard)", N(0.01))]), None);
    assert_eq!(left_after("shard-errors", 3, failing, &[("errors(shard)", N(0.0019))]), Some(60));
    assert_eq!(left_after("shard-errors", 3, failing, &[("errors(shard)", N(0.002))]), None);
}

#[test]
fn feed_level_3_needs_over_20_percent_degraded_shards() {
    let many: Readings<'_> = &[("degraded(shards)", N(0.201))];
    assert_eq!(entered_at(FEED, 3, many), Some(0));
    assert_eq!(entered_at(FEED, 3, &[("degraded(shards)", N(0.2)), ("errors(graph)", N(0.5))]), None);
    assert_eq!(left_after(FEED, 3, many, &[("degraded(shards)", N(0.099))]), Some(60));
    assert_eq!(left_after(FEED, 3, many, &[("degraded(shards)", N(0.1))]), None);
}

#[test]
fn feed_level_3_serves_stale_reads_and_stops_writes() {
    for name in [FEED, "shard-errors", "feed-immediate"] {
        assert_eq!(effects(name, 3), ["reads=stale", "writes=off", "banner=connectivity-issues"]);
    }
}

#[test]
fn feed_level_4_needs_quorum_and_ends_on_failback() {
    let lost: Readings<'_> = &[("unreachable(region)", N(0.51)), ("failover(region)", W("routed"))];
    assert_eq!(entered_at(FEED, 4, lost), Some(15));
    assert_eq!(entered_at(FEED, 4, &[("unreachable(region)", N(0.5))]), None, "half is no quorum");
    let reachable: Readings<'_> = &[("unreachable(region)", N(0.0)), ("failover(region)", W("routed"))];
    assert_eq!(
        left_after(FEED, 4, lost, reachable),
        None,
        "a reachable region is still fenced until failback"
    );
    assert_eq!(left_after(FEED, 4, lost, &[("failover(region)", W("home"))]), Some(0));
    assert_eq!(effects(FEED, 4), ["region=backup", "staleness=shown"]);
}

#[test]
fn feed_immediate_enters_at_once_and_keeps_hysteresis() {
    let name = "feed-immediate";
    for (level, incident, at_threshold, recovered, not_recovered) in [
        (1, [("p95(ranking)", N(0.101))], [("p95(ranking)", N(0.1))], 0.0599, 0.06),
        (2, [("hit(feed-cache)", N(0.499))], [("hit(feed-cache)", N(0.5))], 0.601, 0.6),
        (3, [("errors(graph)", N(0.0101))], [("errors(graph)", N(0.01))], 0.0019, 0.002),
    ] {
        assert_eq!(entered_at(name, level, &incident), Some(0), "level {level}");
        assert_eq!(entered_at(name, level, &at_threshold), None, "level {level}");
        for (value, expected) in [(recovered, Some(0)), (not_recovered, None)] {
            let recovery: Readings<'_> = &[(incident[0].0, N(value))];
            assert_eq!(left_after(name, level, &incident, recovery), expected, "level {level}");
        }
    }
    assert_eq!(entered_at(name, 4, &[("region", W("unreachable"))]), Some(0));
    assert_eq!(left_after(name, 4, &[("region", W("unreachable"))], &[("region", W("reachable"))]), Some(0));
    assert!((1..=2).all(|level| effects(name, level) == effects(FEED, level)));
}

// Balancer.

#[test]
fn balancer_dwell_is_shorter_for_backend_loss() {
    let scenarios = [
        (1, "health checker down", 30, 0),
        (2, "configuration store down", 30, 0),
        (3, "traffic spike", 30, 0),
        (4, "half of the backends down", 10, 0),
        (5, "all backends down", 10, 0),
    ];
    assert_levels(BALANCER, &scenarios);
}

#[test]
fn balancer_level_4_follows_loss_of_half_the_backends() {
    let half: Readings<'_> = &[("up(backends)", N(0.5))];
    assert_eq!(entered_at(BALANCER, 4, half), Some(0));
    assert_eq!(entered_at(BALANCER, 4, &[("up(backends)", N(0.51))]), None);
    assert_eq!(left_after(BALANCER, 4, half, &[("up(backends)", N(0.61))]), Some(10));
    assert_eq!(left_after(BALANCER, 4, half, &[("up(backends)", N(0.6))]), None);
    assert_eq!(effects(BALANCER, 4), ["traffic=to-the-rest"]);
}

#[test]
fn balancer_level_5_follows_loss_of_all_backends() {
    let none: Readings<'_> = &[("up(backends)", N(0.0))];
    assert_eq!(entered_at(BALANCER, 5, none), Some(0));
    assert_eq!(entered_at(BALANCER, 5, &[("up(backends)", N(0.01))]), None);
    assert_eq!(left_after(BALANCER, 5, none, &[("up(backends)", N(0.11))]), Some(10));
    assert_eq!(left_after(BALANCER, 5, none, &[("up(backends)", N(0.1))]), None);
    assert_eq!(effects(BALANCER, 5), ["traffic=to-any", "answer=cached-or-error", "alert=on"]);
}

#[test]
fn balancer_uses_cached_configuration_when_store_is_down() {
    assert_eq!(entered_at(BALANCER, 2, &[("store", W("down"))]), Some(15));
    assert_eq!(left_after(BALANCER, 2, &[("store", W("down"))], &[("store", W("up"))]), Some(15));
    assert_eq!(effects(BALANCER, 2), ["configuration=cached", "alert=on"]);
}

#[test]
fn balancer_freezes_health_when_checker_is_down() {
    assert_eq!(entered_at(BALANCER, 1, &[("checker", W("down"))]), Some(15));
    assert_eq!(left_after(BALANCER, 1, &[("checker", W("down"))], &[("checker", W("up"))]), Some(15));
    assert_eq!(effects(BALANCER, 1), ["health=frozen", "checker=secondary", "alert=on"]);
    // Signals that the checker no longer reports are unknown, so other levels do not change.
    let checker_down: Readings<'_> = &[("checker", W("down"))];
    assert_eq!(left_after(BALANCER, 4, &[("up(backends)", N(0.3))], checker_down), None);
    assert_eq!(entered_at(BALANCER, 4, checker_down), None);
}

#[test]
fn balancer_spike_is_over_4x_for_30s() {
    let flood: Readings<'_> = &[("spike(requests)", N(4.01))];
    assert_eq!(entered_at(BALANCER, 3, flood), Some(30));
    assert_eq!(entered_at(BALANCER, 3, &[("spike(requests)", N(4.0))]), None);
    assert_eq!(left_after(BALANCER, 3, flood, &[("spike(requests)", N(1.99))]), Some(300));
    assert_eq!(left_after(BALANCER, 3, flood, &[("spike(requests)", N(2.0))]), None);
    assert_eq!(effects(BALANCER, 3), ["rate-limit=strict", "scrubbing=wanted", "alert=on"]);
}

// Registry client.

#[test]
fn discovery_levels_have_10s_dwell() {
    let open =
        [(1, "registry unreachable", 10, 0), (2, "static endpoints", 10, 0), (3, "nothing known", 10, 0)];
    assert_levels("discovery-fail-open", &open);
    let closed = [(1, "registry unreachable", 10, 0), (2, "discovery failed", 10, 0)];
    assert_levels("discovery-fail-closed", &closed);
    assert_levels("discovery-fail-fast", &[(1, "discovery failed", 1, 0)]);
}

#[test]
fn discovery_falls_back_to_cached_static_then_empty() {
    let source = |readings: Readings<'_>| {
        let mut core = Core::new(policy("discovery-fail-open"), at(0));
        step(&mut core, 0, readings);
        let effect = |feature| core.effect(feature).map(str::to_owned);
        (core.level(), effect("instances"), effect("log"))
    };
    let expected =
        |level, instances: &str, log: &str| (level, Some(instances.to_owned()), Some(log.to_owned()));
    assert_eq!(
        source(&[("registry", W("up")), ("cache", W("empty")), ("static", W("empty"))]),
        (0, None, None)
    );
    let down = ("registry", W("down"));
    assert_eq!(source(&[("registry", W("down")), ("cache", W("filled"))]), expected(1, "cached", "warn"));
    let no_cache: Readings<'_> = &[down, ("cache", W("empty")), ("static", W("filled"))];
    assert_eq!(source(no_cache), expected(2, "static", "warn"));
    let nothing: Readings<'_> = &[down, ("cache", W("empty")), ("static", W("empty"))];
    assert_eq!(source(nothing), expected(3, "none", "error"));
    for level in 1..=3 {
        assert_eq!(
            left_after("discovery-fail-open", level, nothing, &[("registry", W("up"))]),
            Some(10),
            "level {level}"
        );
    }
    assert_eq!(left_after("discovery-fail-open", 2, nothing, &[("cache", W("filled"))]), Some(0));
    assert_eq!(left_after("discovery-fail-open", 3, nothing, &[("static", W("filled"))]), Some(0));
}

#[test]
fn fail_closed_rejects_on_empty_or_expired_cache() {
    let name = "discovery-fail-closed";
    assert_eq!(entered_at(name, 1, &[("registry", W("down"))]), Some(0));
    assert_eq!(left_after(name, 1, &[("registry", W("down"))], &[("registry", W("up"))]), Some(10));
    let old: Readings<'_> =
        &[("registry", W("down")), ("cache", W("filled")), ("age(instances)", N(3_600.1))];
    assert_eq!(entered_at(name, 2, old), Some(0));
    assert_eq!(entered_at(name, 2, &[("registry", W("down")), ("age(instances)", N(3_600.0))]), None);
    assert_eq!(entered_at(name, 2, &[("registry", W("down")), ("cache", W("empty"))]), Some(0));
    assert_eq!(left_after(name, 2, old, &[("registry", W("up")), ("age(instances)", N(59.9))]), Some(10));
    assert_eq!(left_after(name, 2, old, &[("registry", W("up")), ("age(instances)", N(60.0))]), None);
    assert_eq!(effects(name, 1), ["instances=cached", "log=warn"]);
    assert_eq!(effects(name, 2), ["instances=refused", "log=error"]);
}

#[test]
fn fail_fast_rejects_on_first_registry_failure() {
    let name = "discovery-fail-fast";
    assert_eq!(entered_at(name, 1, &[("registry", W("down")), ("cache", W("filled"))]), Some(0));
    assert_eq!(left_after(name, 1, &[("registry", W("down"))], &[("registry", W("up"))]), Some(0));
    assert_eq!(effects(name, 1), ["instances=refused", "log=error"]);
}

/// Ranking is slow for five minutes of every hour: despite noise, the level is entered and left once an hour.
#[test]
fn hourly_incidents_cause_one_degradation_each() {
    let mut core = Core::new(policy(FEED), at(0));
    let changes: Vec<(u64, bool)> = (0..7 * 24 * 3_600)
        .flat_map(|s| {
            let noise = if s % 7 == 0 { 0.015 } else { 0.0 };
            let p95 = if s % 3_600 < 300 { 0.12 - noise } else { 0.05 + noise / 2.0 };
            let changes = core.step(at(s), |signal| (signal.what == "p95").then(|| p95.into()));
            changes.into_iter().map(move |change| (s % 3_600, change.entered))
        })
        .collect();
    assert_eq!(changes.len(), 2 * 7 * 24);
    // Entered after 10 s above 100 ms, noise included; left 30 s after the slow period.
    assert!(changes.chunks(2).all(|pair| pair == [(10, true), (330, false)]), "{:?}", &changes[..4]);
}

#[test]
fn default_dwell_is_30s() {
    assert_eq!(seawall_policy::degradation::Level::default().dwell, Duration::from_secs(30));
}
