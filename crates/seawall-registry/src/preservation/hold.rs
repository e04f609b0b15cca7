//! One group's preservation: the leases that it holds, when it ends, and the cap on evictions.

use std::collections::{BTreeMap, VecDeque};

use seawall_policy::Mono;

use super::member::Id;
use super::policy::{Exit, Key};
use super::{Config, Group};

/// The share of a group that may be evicted per window, as in Eureka.
const EVICTED_PERCENT_MAX: usize = 15;
/// Windows at or above the threshold that end a preservation.
const GOOD_WINDOWS: u32 = 2;

/// Outlives the preservation until the last released lease is evicted.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) group: Group,
    /// `None` once the preservation has ended.
    pub(super) since: Option<Mono>,
    good_since: Option<Mono>,
    /// The group's size at the start. A cap on the shrinking size would take ever longer.
    size: usize,
    pub(super) held: BTreeMap<Id, Key>,
    /// To be evicted as the cap allows.
    pub(super) released: BTreeMap<Id, Key>,
    /// The evictions of the last window.
    evictions: VecDeque<Mono>,
}

impl Hold {
    pub(super) fn new(group: Group) -> Hold {
        let (held, released, evictions) = Default::default();
        Hold { group, since: None, good_since: None, size: 0, held, released, evictions }
    }

    pub(super) fn start(&mut self, size: usize, now: Mono) {
        (self.since, self.good_since, self.size) = (Some(now), None, size);
    }

    /// Why the preservation should end now, if it should.
    pub(super) fn exit(&mut self, config: &Config, ratio: f64, now: Mono) -> Option<Exit> {
        let since = self.since?;
        self.good_since = (ratio >= config.threshold).then(|| self.good_since.unwrap_or(now));
        if self.good_since.is_some_and(|good| now.since(good) / GOOD_WINDOWS >= config.window) {
            return Some(Exit::Recovered);
        }
        (now.since(since) >= config.hold_max).then_some(Exit::HoldMax)
    }

    pub(super) fn end(&mut self) {
        self.since = None;
        self.released.append(&mut self.held);
    }

    /// Takes a released lease, if the cap allows another eviction.
    pub(super) fn next_eviction(&mut self, config: &Config, now: Mono) -> Option<(Id, Key)> {
        while self.evictions.front().is_some_and(|at| now.since(*at) >= config.window) {
            self.evictions.pop_front();
        }
        if self.evictions.len() >= (self.size * EVICTED_PERCENT_MAX / 100).max(1) {
            return None;
        }
        self.released.pop_first().inspect(|_| self.count_eviction(now))
    }

    pub(super) fn count_eviction(&mut self, now: Mono) {
        self.evictions.push_back(now);
    }

    pub(super) fn is_finished(&self) -> bool {
        self.since.is_none() && self.released.is_empty() && self.evictions.is_empty()
    }
}
