//! Built-in degradation policies. Tests in `tests/it/degradation.rs` pin every number.
//!
//! Every automatic level has an exit condition with a gap to its entry, because validation rejects a level
//! that is never left or that flaps. `feed-immediate` and `discovery-fail-fast` react at once: they have no
//! hold time, no grace period and the minimum dwell time.

use std::time::Duration;

use super::policy::{DWELL_MIN, Level, Policy};
use crate::alias;

/// The names that [`preset`] accepts.
pub const PRESETS: &[&str] = &[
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

/// Dwell time for hard failures, where a false recovery must not block re-entry for long.
const HARD_FAILURE_DWELL: Duration = Duration::from_secs(10);

/// Looks up a preset by name.
#[must_use]
pub fn preset(name: &str) -> Option<Policy> {
    Some(match alias::resolve("degradation", name) {
        "chat-load" => Policy::chat_load(),
        "chat-fast-recovery" => Policy::chat_fast_recovery(),
        "chat-manual" => Policy::chat_manual(),
        "feed-dependencies" => Policy::feed_dependencies(),
        "feed-immediate" => Policy::feed_immediate(),
        "shard-errors" => Policy::shard_errors(),
        "balancer-incidents" => Policy::balancer_incidents(),
        "discovery-fail-open" => Policy::discovery_fail_open(),
        "discovery-fail-closed" => Policy::discovery_fail_closed(),
        "discovery-fail-fast" => Policy::discovery_fail_fast(),
        "shard-stale-reads" => Policy::shard_stale_reads(),
        _ => return None,
    })
}

impl Policy {
    /// `chat-load`: degrades chat features as load rises. The thresholds match the `priority-default`
    /// shedder, which acts at once; a level follows once the load has lasted for its dwell time, and is left
    /// ten percentage points lower. The last level is for an operator, and for losing the event bus between
    /// gateways.
    #[must_use]
    pub fn chat_load() -> Policy {
        let levels = [
            Level::chat_level_1().when("load >= 70% for 30s", "load < 60% for 30s"),
            Level::chat_level_2().when("load >= 85% for 30s", "load < 75% for 30s"),
            Level::chat_level_3().when("load >= 95% for 30s", "load < 85% for 30s"),
            Level::chat_level_4().when("bus == lost for 15s", "bus == up for 30s"),
        ];
        Policy { rung: levels.into() }
    }

    /// `chat-fast-recovery`: `chat-load`, but the last level ends 3 s after the bus is back. That level delivers
    /// nothing, so holding it only prolongs an outage. The 15 s before it starts prevent flapping.
    #[must_use]
    pub fn chat_fast_recovery() -> Policy {
        let critical = Level::chat_level_4().when("bus == lost for 15s", "bus == up for 3s");
        let mut policy = Policy::chat_load();
        policy.rung.pop();
        policy.rung.push(Level { dwell: DWELL_MIN, ..critical });
        policy
    }

    /// `chat-manual`: the same levels without conditions, controlled only by an operator.
    #[must_use]
    pub fn chat_manual() -> Policy {
        let levels =
            [Level::chat_level_1(), Level::chat_level_2(), Level::chat_level_3(), Level::chat_level_4()];
        Policy { rung: levels.map(|level| Level { manual: true, ..level }).into() }
    }

    /// `feed-dependencies`: degrades the feed when ranking, the cache, the graph or the region fails.
    ///
    /// Level 1 needs a call timeout above its 100 ms threshold, such as 150 ms. Level 2 has a grace period
    /// for cold starts. Level 3 affects the whole site, so it uses the share of degraded shards: one bad
    /// shard in 100,000 must not stop all writes ([`Policy::shard_errors`] is the per-shard policy). Level 4
    /// is entered when more than half of the observers agree, and left only after failback: a region that
    /// merely responds is still fenced and stale.
    #[must_use]
    pub fn feed_dependencies() -> Policy {
        let levels = [
            Level::feed_level_1().when(
                "p95(ranking) > 100ms for 10s or breaker(ranking) != closed",
                "p95(ranking) < 60ms for 30s",
            ),
            Level {
                grace: Duration::from_secs(120),
                ..Level::feed_level_2().when("hit(feed-cache) < 50%", "hit(feed-cache) > 60%")
            },
            Level::feed_level_3().when("degraded(shards) > 20%", "degraded(shards) < 10% for 60s"),
            Level::feed_level_4().when("unreachable(region) > 50% for 15s", "failover(region) == home"),
        ];
        Policy { rung: levels.into() }
    }

    /// `feed-immediate`: the feed's levels without hold times or grace. Level 1 needs a call timeout above
    /// 100 ms, and level 3 may stop writes for the whole site because of one bad shard.
    #[must_use]
    pub fn feed_immediate() -> Policy {
        let levels = [
            Level::feed_level_1().when("p95(ranking) > 100ms", "p95(ranking) < 60ms"),
            Level::feed_level_2().when("hit(feed-cache) < 50%", "hit(feed-cache) > 60%"),
            Level::feed_level_3().when("errors(graph) > 1%", "errors(graph) < 0.2%"),
            Level::feed_level_4().when("region == unreachable", "region == reachable"),
        ];
        Policy { rung: levels.map(|level| Level { dwell: DWELL_MIN, ..level }).into() }
    }

    /// `shard-errors`: level 3 for a single graph shard, entered when over 1 % of its calls fail.
    #[must_use]
    pub fn shard_errors() -> Policy {
        let level = Level::feed_level_3().when("errors(shard) > 1%", "errors(shard) < 0.2% for 60s");
        Policy { rung: vec![Level { name: "shard degraded".to_owned(), ..level }] }
    }

    /// `shard-stale-reads`: level 1 lets a graph shard serve stale reads while over 1 % of its calls fail.
    /// Only an operator makes it read-only, with level 3. An error ratio stays high for its whole window after
    /// an outage, so rejecting writes is left to the breakers, which close as soon as the database is back.
    #[must_use]
    pub fn shard_stale_reads() -> Policy {
        let failing = Level::new(1, "shard failing", &["reads=stale"])
            .when("errors(shard) > 1%", "errors(shard) < 0.2%");
        let read_only = Level { name: "shard degraded".to_owned(), manual: true, ..Level::feed_level_3() };
        Policy { rung: vec![Level { dwell: DWELL_MIN, ..failing }, read_only] }
    }

    /// `balancer-incidents`: loss of the health checker, configuration store or backends, and traffic spikes.
    ///
    /// A spike is more than four times the usual rate, so that a load test at three times the rate for five
    /// minutes is not throttled. The store and checker are polled every few seconds, so an outage must last
    /// for three polls.
    #[must_use]
    pub fn balancer_incidents() -> Policy {
        let levels = [
            Level::new(1, "health checker down", &["health=frozen", "checker=secondary", "alert=on"])
                .when("checker == down for 15s", "checker == up for 15s"),
            Level::new(2, "configuration store down", &["configuration=cached", "alert=on"])
                .when("store == down for 15s", "store == up for 15s"),
            Level::new(3, "traffic spike", &["rate-limit=strict", "scrubbing=wanted", "alert=on"])
                .when("spike(requests) > 4 for 30s", "spike(requests) < 2 for 300s"),
            Level::hard_failure(4, "half of the backends down", &["traffic=to-the-rest"])
                .when("up(backends) <= 50%", "up(backends) > 60% for 10s"),
            Level::hard_failure(
                5,
                "all backends down",
                &["traffic=to-any", "answer=cached-or-error", "alert=on"],
            )
            .when("up(backends) == 0%", "up(backends) > 10% for 10s"),
        ];
        Policy { rung: levels.into() }
    }

    /// `discovery-fail-open`: the registry client falls back to cached instances, then to static ones, then
    /// to an empty list.
    #[must_use]
    pub fn discovery_fail_open() -> Policy {
        let levels = [
            Level::discovery_cached(),
            Level::hard_failure(2, "static endpoints", &["instances=static", "log=warn"])
                .when("registry == down and cache == empty", "registry == up for 10s or cache == filled"),
            Level::hard_failure(3, "nothing known", &["instances=none", "log=error"]).when(
                "registry == down and cache == empty and static == empty",
                "registry == up for 10s or cache == filled or static == filled",
            ),
        ];
        Policy { rung: levels.into() }
    }

    /// `discovery-fail-closed`: the registry client uses cached instances for up to an hour, then fails.
    /// Failing at once would turn every registry restart into an outage for all clients.
    #[must_use]
    pub fn discovery_fail_closed() -> Policy {
        let levels = [
            Level::discovery_cached(),
            Level::hard_failure(2, "discovery failed", &["instances=refused", "log=error"]).when(
                "registry == down and cache == empty or age(instances) > 1h",
                "registry == up for 10s and age(instances) < 1m",
            ),
        ];
        Policy { rung: levels.into() }
    }

    /// `discovery-fail-fast`: the registry client fails as soon as the registry is down.
    #[must_use]
    pub fn discovery_fail_fast() -> Policy {
        let level = Level::new(1, "discovery failed", &["instances=refused", "log=error"])
            .when("registry == down", "registry == up");
        Policy { rung: vec![Level { dwell: DWELL_MIN, ..level }] }
    }
}

impl Level {
    fn new(level: u8, name: &str, effects: &[&str]) -> Level {
        Level {
            level,
            name: name.to_owned(),
            effects: effects.iter().map(|effect| (*effect).to_owned()).collect(),
            ..Level::default()
        }
    }

    fn when(self, enter: &str, exit: &str) -> Level {
        let parse = |text: &str| text.parse().expect("a preset's conditions are valid");
        Level { enter: Some(parse(enter)), exit: Some(parse(exit)), ..self }
    }

    fn chat_level_1() -> Level {
        Level::new(1, "high load", &["search=slow", "typing=delayed"])
    }

    fn chat_level_2() -> Level {
        Level::new(2, "partial outage", &["search=off", "reactions=delayed"])
    }

    fn chat_level_3() -> Level {
        Level::new(3, "major outage", &["presence=off", "history=limited"])
    }

    fn chat_level_4() -> Level {
        Level::new(4, "critical", &["real-time=off", "delivery=push-only", "messages=queued"])
    }

    /// Prefers the lighter model to cached scores, which may be stale.
    fn feed_level_1() -> Level {
        Level::new(1, "ranking degraded", &["ranking=light", "ranking-fallback=cached", "candidates=half"])
    }

    /// Pulling friends' posts loads the graph just when the cache is not shielding it, so it is bounded.
    fn feed_level_2() -> Level {
        let effects = ["ranking=chronological", "posts=bounded-pull", "cache-ttl=4x"];
        Level::new(2, "feed cache degraded", &effects)
    }

    fn feed_level_3() -> Level {
        Level::new(3, "graph degraded", &["reads=stale", "writes=off", "banner=connectivity-issues"])
    }

    fn feed_level_4() -> Level {
        Level::new(4, "regional failover", &["region=backup", "staleness=shown"])
    }

    fn discovery_cached() -> Level {
        Level::hard_failure(1, "registry unreachable", &["instances=cached", "log=warn"])
            .when("registry == down", "registry == up for 10s")
    }

    fn hard_failure(level: u8, name: &str, effects: &[&str]) -> Level {
        Level { dwell: HARD_FAILURE_DWELL, ..Level::new(level, name, effects) }
    }
}
