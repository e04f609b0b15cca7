//! What the feed gives up when a part of it fails, and how it says so (S1, Graceful Degradation Levels).
//!
//! Which level holds is for the policy's ladder to say; here its effects become what the rest of the system asks for.
//!
//! | effect | what changes |
//! |---|---|
//! | `candidates=half` | half as many posts are looked at for a feed |
//! | `ranking=chronological` | feeds are in the order of time, and the ranker is not asked |
//! | `cache-ttl=4x` | feeds in memory last four times as long |
//! | `writes=off` | nobody can post or react; reading goes on |
//! | `banner=…` | pages and answers say that something is wrong; without it, what is given up of ranking |
//!
//! Other effects hold all the time and are names in the log: a model that cannot be asked is followed by its last
//! opinion (`ranking-fallback=cached`), feeds are made a few at a time (`posts=bounded-pull`), and what the graph has in
//! memory is shown however old it is (`reads=stale`).
//!
//! ## Coming back
//!
//! A ladder that knows nothing stays where it is, and a quiet feed has too few calls to know anything. So while ranking
//! is given up the ranker is asked by us, and a cache that hardly anybody looks at counts as
//! well.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seawall_net::host::State;
use seawall_policy::Mono;
use seawall_policy::ladder::condition::{Signal, Value};
use seawall_policy::ladder::{Core, Policy, UnknownRung};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// How many times as long feeds last at `cache-ttl=4x`.
const STRETCH: u32 = 4;
/// What readers are told at `banner=connectivity-issues`.
const BANNER: &str =
    "We are having connectivity issues. You can go on reading; posting will be back in a moment.";
/// Or else at `ranking=chronological`.
const BANNER_BY_TIME: &str = "We are very busy: for a while your feed is not personal.";
/// Or else at `candidates=half`.
const BANNER_HALF: &str = "Ranking is in trouble: for a while your feed is shorter and less personal.";

/// What is given up at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effects {
    /// The highest level that holds.
    pub level: u8,
    /// Fewer posts are looked at.
    pub half: bool,
    /// Feeds are in the order of time.
    pub chronological: bool,
    /// How many times as long feeds last.
    pub stretch: u32,
    /// Nothing can be written.
    pub read_only: bool,
    /// What readers are told.
    pub banner: Option<&'static str>,
}

impl Default for Effects {
    fn default() -> Effects {
        Effects { level: 0, half: false, chronological: false, stretch: 1, read_only: false, banner: None }
    }
}

impl Effects {
    fn of(core: &Core) -> Effects {
        let is = |feature, mode| core.effect(feature) == Some(mode);
        let (half, chronological) = (is("candidates", "half"), is("ranking", "chronological"));
        let of_ranking = chronological.then_some(BANNER_BY_TIME).or(half.then_some(BANNER_HALF));
        Effects {
            level: core.level(),
            half,
            chronological,
            stretch: if is("cache-ttl", "4x") { STRETCH } else { 1 },
            read_only: is("writes", "off"),
            banner: core.effect("banner").map(|_| BANNER).or(of_ranking),
        }
    }
}

/// What the ladder looks at. `None`: not known, which changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Signals {
    /// How long most calls of the ranker took, in seconds.
    pub ranking: Option<f64>,
    /// The ranker's breaker: `closed`, `open` or `half-open`.
    pub ranker: Option<&'static str>,
    /// Share of looks that found a feed in memory.
    pub hits: Option<f64>,
    /// Share of the graph's databases that are degraded.
    pub degraded: Option<f64>,
}

impl Signals {
    fn get(&self, signal: &Signal) -> Option<Value> {
        match (signal.what.as_str(), signal.of.as_deref()) {
            ("p95", Some("ranking")) => self.ranking.map(Value::Number),
            ("breaker", Some("ranking")) => self.ranker.map(|state| Value::Word(state.to_owned())),
            ("hit", Some("feed-cache")) => self.hits.map(Value::Number),
            ("degraded", Some("shards")) => self.degraded.map(Value::Number),
            _ => None,
        }
    }
}

/// Where the ladder stands, for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The highest level that holds; 0 is normal operation.
    pub level: u8,
    /// The level it is pinned at, if it is.
    pub pinned: Option<u8>,
    /// Every level, lowest first.
    pub rungs: Vec<Rung>,
}

/// One level, for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rung {
    /// Its number.
    pub level: u8,
    /// Its name.
    pub name: String,
    /// Whether it holds.
    pub active: bool,
    /// Why, with the numbers of that moment.
    pub why: String,
}

/// The system's ladder. Cheap to clone.
#[derive(Clone)]
pub struct Ladder(Arc<Inner>);

struct Inner {
    core: Mutex<(Core, Signals)>,
    effects: watch::Sender<Effects>,
}

impl Ladder {
    /// Nothing given up.
    #[must_use]
    pub fn new(policy: Policy, now: Mono) -> Ladder {
        let core = Mutex::new((Core::new(policy, now), Signals::default()));
        Ladder(Arc::new(Inner { core, effects: watch::Sender::default() }))
    }

    /// What is given up at the moment.
    #[must_use]
    pub fn effects(&self) -> Effects {
        *self.0.effects.borrow()
    }

    /// Looks at the signals once. Takes effect before it returns.
    pub fn step(&self, now: Mono, seen: Signals) {
        let mut stepped = self.lock();
        stepped.1 = seen;
        self.apply(&mut stepped, now);
    }

    /// Something is done on purpose that looks like trouble, such as emptying the cache: levels that allow for it wait.
    pub fn disturbed(&self, now: Mono) {
        self.lock().0.disturbed(now);
    }

    /// Pins the ladder at a level, 0 for normal operation, or gives it back to its conditions. Takes effect before it
    /// returns, and lasts until the process ends.
    ///
    /// # Errors
    /// There is no such level; the error lists those there are.
    pub fn pin(&self, level: Option<u8>, now: Mono) -> Result<(), UnknownRung> {
        let mut stepped = self.lock();
        stepped.0.pin_level(level)?;
        self.apply(&mut stepped, now);
        Ok(())
    }

    /// Where it stands.
    #[must_use]
    pub fn report(&self) -> Report {
        let stepped = self.lock();
        let rungs = stepped.0.standings().map(|rung| Rung {
            level: rung.level,
            name: rung.name.to_owned(),
            active: rung.active,
            why: rung.why.to_owned(),
        });
        Report { level: stepped.0.level(), pinned: stepped.0.pinned_level(), rungs: rungs.collect() }
    }

    /// How it is said on `/-/ready`, for a process that serves.
    #[must_use]
    pub fn state(&self) -> State {
        let stepped = self.lock();
        let level = |rung: &seawall_policy::ladder::Rung| {
            format!("level {}, {}: {}", rung.level, rung.name, rung.effects.join(", "))
        };
        let words: Vec<String> = stepped.0.active().map(level).collect();
        if words.is_empty() { State::Ready } else { State::Degraded(words.join("; ").into()) }
    }

    fn lock(&self) -> MutexGuard<'_, (Core, Signals)> {
        self.0.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn apply(&self, (core, seen): &mut (Core, Signals), now: Mono) {
        for change in core.step(now, |signal| seen.get(signal)) {
            if change.entered {
                tracing::warn!("degradation: {change}");
            } else {
                tracing::info!("degradation: {change}");
            }
        }
        let effects = Effects::of(core);
        self.0.effects.send_if_modified(|old| std::mem::replace(old, effects) != effects);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    const WELL: Signals =
        Signals { ranking: Some(0.01), ranker: Some("closed"), hits: Some(0.9), degraded: Some(0.0) };

    /// Steps once a second from `from` until `to`.
    fn steps(ladder: &Ladder, from: u64, to: u64, seen: Signals) {
        (from..to).for_each(|second| ladder.step(at(second), seen));
    }

    #[test]
    fn a_slow_ranker_halves_the_candidates_and_a_quick_one_brings_them_back() {
        let ladder = Ladder::new(Policy::s1_feed(), at(0));
        let slow = Signals { ranking: Some(0.15), ..WELL };
        steps(&ladder, 0, 200, WELL);
        steps(&ladder, 200, 212, slow);
        assert_eq!(
            ladder.effects(),
            Effects { level: 1, half: true, banner: Some(BANNER_HALF), ..Effects::default() }
        );
        steps(&ladder, 212, 280, WELL);
        assert_eq!(ladder.effects(), Effects::default());
    }

    #[test]
    fn a_cache_that_misses_brings_feeds_by_time_but_not_after_a_cold_start() {
        let ladder = Ladder::new(Policy::s1_feed(), at(0));
        let cold = Signals { hits: Some(0.2), ..WELL };
        steps(&ladder, 0, 119, cold);
        assert_eq!(ladder.effects().level, 0);
        steps(&ladder, 119, 130, cold);
        let effects = Effects {
            level: 2,
            chronological: true,
            stretch: 4,
            banner: Some(BANNER_BY_TIME),
            ..Effects::default()
        };
        assert_eq!(ladder.effects(), effects);
    }

    #[test]
    fn a_graph_that_fails_stops_writing_and_says_so() {
        let ladder = Ladder::new(Policy::s1_feed(), at(0));
        steps(&ladder, 0, 5, Signals { degraded: Some(0.25), ..WELL });
        let effects = ladder.effects();
        assert!(effects.read_only && effects.banner.is_some() && effects.level == 3, "{effects:?}");
        assert!(matches!(ladder.state(), State::Degraded(_)));
        assert_eq!(ladder.report().rungs.iter().filter(|rung| rung.active).count(), 1);
    }

    #[test]
    fn an_operator_keeps_it_where_it_is() {
        let ladder = Ladder::new(Policy::s1_feed(), at(0));
        ladder.pin(Some(2), at(1)).unwrap();
        assert!(ladder.effects().chronological);
        assert!(ladder.pin(Some(9), at(1)).is_err());
        ladder.pin(None, at(2)).unwrap();
        assert_eq!(ladder.report().pinned, None);
    }
}
