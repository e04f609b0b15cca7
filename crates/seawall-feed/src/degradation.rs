//! Graceful degradation: which features the feed disables when a dependency fails, and how it reports that.
//!
//! The degradation policy picks the level. This module turns its effects into flags for the rest of the
//! system.
//!
//! | effect | what changes |
//! |---|---|
//! | `candidates=half` | feeds are built from half as many candidates |
//! | `ranking=chronological` | feeds are chronological and the ranker is not called |
//! | `cache-ttl=4x` | cached feeds last four times as long |
//! | `writes=off` | posts and reactions are rejected; reads continue |
//! | `staleness=shown` | pages and responses say that a backup region serves them, unless another warning applies |
//! | `banner=…` | pages and responses carry a warning; without it, they mention any reduced ranking |
//!
//! The other effects are always on and only appear in the log: cached scores replace an unavailable ranker
//! (`ranking-fallback=cached`), concurrent feed builds are limited (`posts=bounded-pull`), and the graph's
//! cached data is served regardless of age (`reads=stale`). The operator and GeoDNS move the traffic (`region=backup`).
//!
//! ## Recovery
//!
//! The policy keeps its level while a signal is unknown, and a quiet feed has too few samples to produce
//! signals. So while ranking is degraded the ranker is probed, and a cache with almost no lookups counts as
//! healthy.

use seawall_net::degradation::{self, Driver};
use seawall_policy::Mono;
use seawall_policy::degradation::Core;
use seawall_policy::degradation::condition::{Signal, Value};

/// TTL multiplier for `cache-ttl=4x`.
const TTL_MULTIPLIER: u32 = 4;
/// Banner for `banner=connectivity-issues`.
const BANNER_CONNECTIVITY: &str =
    "We are having connectivity issues. You can keep reading; posting will be back shortly.";
/// Fallback banner for `staleness=shown`.
const BANNER_FAILOVER: &str = "We are serving you from a backup region. It may be slower, and the latest posts from before the outage may be missing.";
/// Fallback banner for `ranking=chronological`.
const BANNER_CHRONOLOGICAL: &str = "We are under heavy load, so your feed is temporarily not personalized.";
/// Fallback banner for `candidates=half`.
const BANNER_HALF_CANDIDATES: &str =
    "Ranking is degraded, so your feed is temporarily shorter and less personalized.";

/// The degradation effects currently in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effects {
    /// The highest active level.
    pub level: u8,
    /// Feeds are built from half as many candidates.
    pub half_candidates: bool,
    /// Feeds are chronological.
    pub chronological: bool,
    /// Multiplier for the TTLs of cached feeds.
    pub ttl_multiplier: u32,
    pub read_only: bool,
    /// Warning shown to readers.
    pub banner: Option<&'static str>,
}

impl Default for Effects {
    fn default() -> Effects {
        Effects {
            level: 0,
            half_candidates: false,
            chronological: false,
            ttl_multiplier: 1,
            read_only: false,
            banner: None,
        }
    }
}

/// Inputs of the degradation policy. `None` means unknown and changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Signals {
    /// p95 latency of ranker calls, in seconds.
    pub ranker_p95: Option<f64>,
    /// State of the ranker's breaker: `closed`, `open` or `half-open`.
    pub ranker_breaker: Option<&'static str>,
    pub cache_hit_ratio: Option<f64>,
    /// Fraction of the graph's shards that are degraded.
    pub degraded_shards: Option<f64>,
    /// Whether a shard of the feed has its primary outside its home region. The operator has then confirmed that the
    /// region is unreachable, or was told to leave it.
    pub has_failed_over: Option<bool>,
}

impl degradation::Signals for Signals {
    type Effects = Effects;

    fn get(&self, signal: &Signal, _: Mono) -> Option<Value> {
        let region = |[home, away]: [&str; 2]| {
            self.has_failed_over.map(|is_away| Value::Word(if is_away { away } else { home }.to_owned()))
        };
        match (signal.what.as_str(), signal.of.as_deref()) {
            ("p95", Some("ranking")) => self.ranker_p95.map(Value::Number),
            ("breaker", Some("ranking")) => self.ranker_breaker.map(|state| Value::Word(state.to_owned())),
            ("hit", Some("feed-cache")) => self.cache_hit_ratio.map(Value::Number),
            ("degraded", Some("shards")) => self.degraded_shards.map(Value::Number),
            ("unreachable", Some("region")) => {
                self.has_failed_over.map(|is_away| Value::Number(u8::from(is_away).into()))
            }
            ("failover", Some("region")) => region(["home", "backup"]),
            ("region", None) => region(["reachable", "unreachable"]),
            _ => None,
        }
    }

    fn effects(core: &Core) -> Effects {
        let has_effect = |feature, mode| core.effect(feature) == Some(mode);
        let half_candidates = has_effect("candidates", "half");
        let chronological = has_effect("ranking", "chronological");
        let fallback_banner = chronological
            .then_some(BANNER_CHRONOLOGICAL)
            .or(half_candidates.then_some(BANNER_HALF_CANDIDATES))
            .or(has_effect("staleness", "shown").then_some(BANNER_FAILOVER));

        Effects {
            level: core.level(),
            half_candidates,
            chronological,
            ttl_multiplier: if has_effect("cache-ttl", "4x") { TTL_MULTIPLIER } else { 1 },
            read_only: has_effect("writes", "off"),
            banner: core.effect("banner").map(|_| BANNER_CONNECTIVITY).or(fallback_banner),
        }
    }
}

/// Shared handle to the feed's degradation state.
pub type Degradation = Driver<Signals>;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use seawall_net::host::State;
    use seawall_policy::degradation::Policy;

    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    const HEALTHY: Signals = Signals {
        ranker_p95: Some(0.01),
        ranker_breaker: Some("closed"),
        cache_hit_ratio: Some(0.9),
        degraded_shards: Some(0.0),
        has_failed_over: Some(false),
    };

    /// Steps once per second from `from` until `to`.
    fn steps(degradation: &Degradation, from: u64, to: u64, signals: Signals) {
        (from..to).for_each(|second| degradation.step(at(second), signals));
    }

    #[test]
    fn slow_ranker_halves_candidates_until_it_recovers() {
        let degradation = Degradation::new(Policy::feed_dependencies(), at(0));
        let slow = Signals { ranker_p95: Some(0.15), ..HEALTHY };
        steps(&degradation, 0, 200, HEALTHY);
        steps(&degradation, 200, 212, slow);
        assert_eq!(
            degradation.effects(),
            Effects {
                level: 1,
                half_candidates: true,
                banner: Some(BANNER_HALF_CANDIDATES),
                ..Effects::default()
            }
        );
        steps(&degradation, 212, 280, HEALTHY);
        assert_eq!(degradation.effects(), Effects::default());
    }

    #[test]
    fn cache_misses_trigger_chronological_order_after_grace_period() {
        let degradation = Degradation::new(Policy::feed_dependencies(), at(0));
        let cold = Signals { cache_hit_ratio: Some(0.2), ..HEALTHY };
        steps(&degradation, 0, 119, cold);
        assert_eq!(degradation.effects().level, 0);
        steps(&degradation, 119, 130, cold);
        let effects = Effects {
            level: 2,
            chronological: true,
            ttl_multiplier: 4,
            banner: Some(BANNER_CHRONOLOGICAL),
            ..Effects::default()
        };
        assert_eq!(degradation.effects(), effects);
    }

    #[test]
    fn degraded_graph_disables_writes_and_shows_banner() {
        let degradation = Degradation::new(Policy::feed_dependencies(), at(0));
        steps(&degradation, 0, 5, Signals { degraded_shards: Some(0.25), ..HEALTHY });
        let effects = degradation.effects();
        assert!(effects.read_only && effects.banner.is_some() && effects.level == 3, "{effects:?}");
        assert!(matches!(degradation.state(), State::Degraded(_)));
        assert_eq!(degradation.report().levels.iter().filter(|level| level.active).count(), 1);
    }

    #[test]
    fn failover_shows_a_banner_and_keeps_writes_until_failback() {
        for policy in [Policy::feed_dependencies(), Policy::feed_immediate()] {
            let degradation = Degradation::new(policy, at(0));
            steps(&degradation, 0, 20, Signals { has_failed_over: Some(true), ..HEALTHY });
            let effects = Effects { level: 4, banner: Some(BANNER_FAILOVER), ..Effects::default() };
            assert_eq!(degradation.effects(), effects);
            steps(&degradation, 20, 200, Signals { has_failed_over: None, ..HEALTHY });
            assert_eq!(degradation.effects(), effects);
            steps(&degradation, 200, 202, HEALTHY);
            assert_eq!(degradation.effects(), Effects::default());
        }
    }

    #[test]
    fn operator_can_pin_and_unpin_level() {
        let degradation = Degradation::new(Policy::feed_dependencies(), at(0));
        degradation.pin(Some(2), at(1)).unwrap();
        assert!(degradation.effects().chronological);
        assert!(degradation.pin(Some(9), at(1)).is_err());
        degradation.pin(None, at(2)).unwrap();
        assert_eq!(degradation.report().pinned, None);
    }
}
