//! Plans which shards move to which database, so that all have about the same number, or their share.

use super::Change;
use super::state::SetState;
use crate::layout::ShardId;
use crate::shard_map::servers::spread_by_share;

/// A shard and its database, as indexes.
#[derive(Debug, Clone, Copy)]
struct Placed {
    set: usize,
    database: usize,
    /// False once a move of it has begun.
    is_movable: bool,
}

/// The moves that have begun, and those that are needed after them.
pub(super) fn plan(states: &[SetState<'_>], shares: &[u32]) -> Vec<Change> {
    let (mut shards, mut placed) = (Vec::new(), Vec::new());
    for (set, state) in states.iter().enumerate() {
        let moved: Vec<ShardId> =
            state.retired().into_iter().flat_map(|old| state.successors(old)).map(|new| new.id).collect();
        for shard in state.active() {
            let copy = state.copies_of(shard).into_iter().next();
            let database = copy.unwrap_or(shard).database;
            placed.push(Placed { set, database, is_movable: copy.is_none() && !moved.contains(&shard.id) });
            let generation = state.layout.generation + 1;
            shards.push((shard, copy.map_or(ShardId { generation, ..shard.id }, |copy| copy.id)));
        }
    }
    if shares.iter().all(|share| *share == shares[0]) {
        balance(&mut placed, states.len(), shares.len());
    } else {
        placed.chunk_by_mut(|a, b| a.set == b.set).for_each(|set| balance_by_share(set, shares));
    }
    let moves =
        shards.into_iter().zip(placed).filter(|((shard, _), placed)| shard.database != placed.database);
    moves
        .map(|((shard, id), Placed { set, database, .. })| Change {
            set,
            source: shard.id,
            targets: vec![(id, database)],
        })
        .collect()
}

/// Gives each database as many of one set's shards as it would get of a new set.
fn balance_by_share(shards: &mut [Placed], shares: &[u32]) {
    let mut lacking = vec![0_i64; shares.len()];
    spread_by_share(shares, shards.len()).into_iter().for_each(|database| lacking[database] += 1);
    shards.iter().for_each(|shard| lacking[shard.database] -= 1);
    for shard in shards.iter_mut().rev().filter(|shard| shard.is_movable) {
        if let Some(to) = lacking.iter().position(|count| *count > 0).filter(|_| lacking[shard.database] < 0)
        {
            lacking[std::mem::replace(&mut shard.database, to)] += 1;
            lacking[to] -= 1;
        }
    }
}

/// Evens out each set, and then the totals with moves that keep each set even.
fn balance(shards: &mut [Placed], sets: usize, databases: usize) {
    let mut counts = vec![vec![0_usize; databases]; sets];
    shards.iter().for_each(|shard| counts[shard.set][shard.database] += 1);
    let total =
        |counts: &[Vec<usize>], database: usize| counts.iter().map(|set| set[database]).sum::<usize>();
    let mut shift = |counts: &mut [Vec<usize>], set: usize, from: usize, to: usize| {
        let found =
            shards.iter_mut().rfind(|shard| shard.is_movable && (shard.set, shard.database) == (set, from));
        let Some(shard) = found else { return false };
        shard.database = to;
        counts[set][from] -= 1;
        counts[set][to] += 1;
        true
    };
    // Every shift lowers the sum of the squared counts, so both loops end.
    for set in 0..sets {
        while let Some((from, to)) = extremes(databases, |at| (counts[set][at], total(&counts, at)))
            && counts[set][from] > counts[set][to] + 1
            && shift(&mut counts, set, from, to)
        {}
    }
    while let Some((from, to)) = extremes(databases, |at| (total(&counts, at), 0))
        && total(&counts, from) > total(&counts, to) + 1
        && (0..sets).rev().any(|set| counts[set][from] > counts[set][to] && shift(&mut counts, set, from, to))
    {
    }
}

/// The databases with the highest and the lowest load.
fn extremes(databases: usize, load: impl Fn(usize) -> (usize, usize)) -> Option<(usize, usize)> {
    (0..databases).max_by_key(|at| load(*at)).zip((0..databases).min_by_key(|at| load(*at)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(shards: &[Placed], set: Option<usize>) -> usize {
        let count =
            |at| shards.iter().filter(|s| s.database == at && set.is_none_or(|set| s.set == set)).count();
        (0..3).map(count).max().unwrap() - (0..3).map(count).min().unwrap()
    }

    #[test]
    fn only_the_surplus_over_a_share_moves() {
        let mut shards = [0, 1, 0, 1, 0, 1].map(|database| Placed { set: 0, database, is_movable: true });
        balance_by_share(&mut shards, &[4, 1, 1]);
        assert_eq!(shards.map(|shard| shard.database), [0, 1, 0, 2, 0, 0]);
    }

    proptest::proptest! {
        #[test]
        fn result_is_even_and_stays(given in proptest::collection::vec((0..4_usize, 0..3_usize), 0..30)) {
            let mut shards: Vec<Placed> = given.iter().map(|&(set, database)| Placed { set, database, is_movable: true }).collect();
            balance(&mut shards, 4, 3);
            proptest::prop_assert!((0..4).map(Some).chain([None]).all(|set| spread(&shards, set) <= 1));
            let mut again = shards.clone();
            balance(&mut again, 4, 3);
            proptest::prop_assert!(again.iter().zip(&shards).all(|(a, b)| a.database == b.database));
        }
    }
}
