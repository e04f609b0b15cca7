//! The balancing algorithms: each chooses among the candidates that [`super::pick`] has found eligible.

use std::fmt;

use parking_lot::Mutex;
use seawall_policy::Rng;
use seawall_policy::placement::maglev::{self, Maglev};
use seawall_policy::placement::ring::{self, Bound, Ring};
use seawall_policy::placement::{hash, p2c};

use crate::config::{self, Algorithm};
use crate::pool::Member;

/// Table lookups, each with a new hash, before Maglev gives up on finding a candidate that way.
const MAGLEV_LOOKUPS_MAX: usize = 32;

/// An eligible member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) index: usize,
    /// Above zero.
    pub(crate) weight: u64,
    pub(crate) in_flight: u64,
}

impl Candidate {
    fn is_less_loaded(&self, other: &Candidate) -> bool {
        self.in_flight * other.weight < other.in_flight * self.weight
    }
}

/// A member's index, named by its address so that every balancer builds the same table.
#[derive(Clone)]
pub(crate) struct Slot(usize, String);

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.1)
    }
}

/// An algorithm with its state.
pub(crate) enum Selector {
    P2c,
    /// Each member's current weight.
    RoundRobin(Mutex<Vec<i64>>),
    /// The same, to rotate among equally loaded members.
    LeastConnections(Mutex<Vec<i64>>),
    Ring(Ring<Slot>, Option<Bound>),
    Maglev(Maglev<Slot>),
}

impl Selector {
    pub(crate) fn new(pool: &config::Pool, members: &[Member]) -> Selector {
        let current = || Mutex::new(vec![0; members.len()]);
        let slots = || -> Vec<(Slot, u32)> {
            let slot = |(index, member): (usize, &Member)| {
                (Slot(index, member.backend.address().to_string()), member.base_weight())
            };
            members.iter().enumerate().map(slot).collect()
        };
        match pool.algorithm {
            Algorithm::P2c => Selector::P2c,
            Algorithm::RoundRobin => Selector::RoundRobin(current()),
            Algorithm::LeastConnections => Selector::LeastConnections(current()),
            Algorithm::Hash => {
                Selector::Ring(Ring::new(&slots(), ring::POINTS_MIN), Bound::new(pool.hash_bound).ok())
            }
            Algorithm::Maglev => Selector::Maglev(Maglev::new(&slots(), maglev::SIZE_DEFAULT)),
        }
    }

    /// Returns a position in `candidates`, which is sorted by index and not empty. A request without a hash key
    /// is balanced by load.
    pub(crate) fn choose(&self, candidates: &[Candidate], key: Option<u64>, rng: &mut Rng) -> usize {
        let position =
            |slot: &Slot| candidates.binary_search_by_key(&slot.0, |candidate| candidate.index).ok();
        let chosen = match (self, key) {
            _ if candidates.len() == 1 => Some(0),
            (Selector::RoundRobin(current), _) => round_robin(current, candidates, |_| true),
            (Selector::LeastConnections(current), _) => {
                let least = candidates.iter().reduce(|a, b| if b.is_less_loaded(a) { b } else { a });
                least.and_then(|least| round_robin(current, candidates, |other| !least.is_less_loaded(other)))
            }
            (Selector::Ring(ring, bound), Some(key)) => {
                let owner = |bound, total, load: &dyn Fn(usize) -> u64| {
                    ring.owner_below(key, bound, total, |slot| position(slot).map_or(u64::MAX, load))
                        .and_then(position)
                };
                // The mean load is over all members, so count the excluded ones as average too.
                let total: u64 = candidates.iter().map(|candidate| candidate.in_flight).sum();
                let total = total * ring.members().len() as u64 / candidates.len() as u64;
                let bounded = bound.and_then(|bound| owner(bound, total, &|at| candidates[at].in_flight));
                bounded.or_else(|| owner(Bound::default(), 0, &|_| 0))
            }
            (Selector::Maglev(table), Some(key)) => {
                let keys = std::iter::successors(Some(key), |key| Some(hash::of(&key.to_le_bytes())));
                let found = keys.take(MAGLEV_LOOKUPS_MAX).find_map(|key| position(table.lookup(key)?));
                found.or(Some((key % candidates.len() as u64) as usize))
            }
            _ => None,
        };
        chosen.unwrap_or_else(|| two_choices(candidates, rng))
    }
}

/// Smooth weighted round robin, as in nginx: weights 5, 1, 1 give a a b a c a a instead of a run of five.
fn round_robin(
    current: &Mutex<Vec<i64>>,
    candidates: &[Candidate],
    takes_part: impl Fn(&Candidate) -> bool,
) -> Option<usize> {
    let mut current = current.lock();
    let (mut total, mut best) = (0, None::<usize>);
    for (position, candidate) in candidates.iter().enumerate().filter(|(_, candidate)| takes_part(candidate))
    {
        current[candidate.index] += candidate.weight.cast_signed();
        total += candidate.weight.cast_signed();
        if best.is_none_or(|best| current[candidate.index] > current[candidates[best].index]) {
            best = Some(position);
        }
    }
    current[candidates[best?].index] -= total;
    best
}

/// Draws two candidates in proportion to their weights, and takes the one with less load per weight. With
/// equal load the first wins, so that idle backends share traffic by weight.
fn two_choices(candidates: &[Candidate], rng: &mut Rng) -> usize {
    if candidates.iter().all(|candidate| candidate.weight == candidates[0].weight) {
        return p2c::choose(rng, candidates.len(), |at| candidates[at].in_flight).unwrap_or(0);
    }
    let [first, second] =
        [(); 2].map(|()| weighted(candidates.iter().map(|candidate| candidate.weight), rng));
    if candidates[second].is_less_loaded(&candidates[first]) { second } else { first }
}

/// Draws a position in proportion to its weight.
pub(crate) fn weighted(mut weights: impl Iterator<Item = u64> + Clone, rng: &mut Rng) -> usize {
    let mut remaining = rng.below(weights.clone().sum::<u64>().max(1));
    weights
        .position(|weight| remaining.checked_sub(weight).map(|rest| remaining = rest).is_none())
        .unwrap_or(0)
}
