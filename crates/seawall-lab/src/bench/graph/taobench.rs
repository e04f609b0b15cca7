//! TAOBench workloads A (application) and O (overall), generated from the published parameters.
//!
//! Cheng et al., "TAOBench", PVLDB 15(9):1965-1977; weights from its repository (CC0-1.0, commit a122cfd).
//! The generator is our own. Each edge is created with its own two objects: one in a *primary* shard, chosen
//! uniformly, and one in a *remote* shard, chosen by weight. An operation picks a shard by weight, then one
//! of its edges uniformly.
//!
//! The published driver reads every edge by primary key, even for the operations named range, count or time.
//! That is `as-run` here; `as-named` performs the named operation.
//!
//! Differences from the original: type constraints (at most one `unique` edge) are not enforced; predicates
//! are not executed, as in the original; a new edge connects endpoints of two existing edges; objects created
//! during a run are not read.

use seawall_policy::Rng;

use super::dataset::{IdAllocator, IdSpace, SeedData, SeedObject};
use super::distributions::{Cdf, Weights};
use super::op::{AssocType, Data, Edge, Op};

const VALUE_LEN: u32 = 150;
const SHARDS: usize = 50;
/// The most edges a range returns. Nearly all lists have one edge.
const RANGE_LIMIT: u32 = 100;

/// Weights of the 50 shards, in percent: three are hot and the others share the rest.
fn primary_weights() -> Vec<f64> {
    let mut weights = vec![57.8, 22.3, 2.2];
    weights.resize(SHARDS, 0.376);
    weights
}

/// Only the first eight weights and the tail (0.03 % each) are published. Those in between decay
/// geometrically, so that the total is 100 %.
fn remote_weights() -> Vec<f64> {
    let mut weights = vec![69.4, 5.6, 4.2, 3.8, 3.6, 3.5, 2.3, 1.5];
    while weights.len() < SHARDS {
        let last = weights.last().copied().unwrap_or_default();
        weights.push(f64::max(last * 0.78, 0.03));
    }
    weights
}

const KINDS: [AssocType; 4] =
    [AssocType::Unique, AssocType::Bidirectional, AssocType::Both, AssocType::Other];

/// Weights as published.
#[derive(Debug)]
pub(super) struct Config {
    /// read, write, read_txn, write_txn.
    operations: [f64; 4],
    /// obj_read, edge_point, edge_range, edge_count, edge_time.
    reads: [f64; 5],
    /// obj_add, obj_update, obj_delete, edge_add, edge_update, edge_delete.
    writes: [f64; 6],
    /// unique, bidirectional, both, other.
    kinds: [f64; 4],
}

pub(super) const A: Config = Config {
    operations: [171.0, 57.0, 15.0, 1.0],
    reads: [475.0, 68.0, 376.0, 39.0, 0.0],
    writes: [111.0, 214.0, 0.0, 10.0, 380.0, 0.0],
    kinds: [52.0, 200.0, 20.0, 728.0],
};

pub(super) const O: Config = Config {
    operations: [8387.0, 19.0, 242.0, 1.0],
    reads: [479.0, 475.0, 0.0, 0.0, 0.0],
    writes: [219.0, 75.0, 0.0, 1.0, 321.0, 0.0],
    kinds: [100.0, 130.0, 109.0, 366.0],
};

/// Weights of objects and single edges in a read_txn.
const TXN_READS: [f64; 2] = [1.0, 5.0];

/// Items of a read_txn: p50 4, p90 49, p95 98, p99 241, p99.9 451, at most 500.
const TXN_READ_SIZES: Cdf = Cdf(&[
    (0.295, 2.0),
    (0.461, 3.0),
    (0.550, 4.0),
    (0.607, 5.0),
    (0.650, 6.0),
    (0.900, 49.0),
    (0.950, 98.0),
    (0.990, 241.0),
    (0.999, 451.0),
    (1.000, 500.0),
]);

/// (items, weight) of a write_txn. Sizes 6 and 103 split the remaining weight so that the mean is 5.3.
const TXN_WRITE_SIZES: [(u64, f64); 9] =
    [(2, 10.9), (3, 29.5), (4, 35.4), (5, 4.6), (6, 0.85), (7, 11.2), (21, 5.4), (26, 2.1), (103, 0.05)];

/// One workload's generator and its edges.
#[derive(Debug)]
pub(super) struct TaoBench {
    operations: Weights,
    reads: Weights,
    writes: Weights,
    kinds: Weights,
    txn_reads: Weights,
    txn_writes: Weights,
    primary: Weights,
    /// By primary shard.
    shards: Vec<Vec<Edge>>,
    number: u8,
}

impl TaoBench {
    /// Generates `count` edges, each with two objects.
    pub(super) fn generate(config: &Config, number: u8, count: usize, rng: &mut Rng) -> (TaoBench, SeedData) {
        let kinds = Weights::new(config.kinds);
        let remote = Weights::new(remote_weights());
        let mut shards = vec![Vec::new(); SHARDS];
        let mut seed_data = SeedData::default();
        for i in 0..count as u64 {
            let (primary, other) = (rng.below(SHARDS as u64) as usize, remote.pick(rng));
            let kind = KINDS[kinds.pick(rng)];
            let id1 = IdSpace::TaoBench(number, primary as u8).id(2 * i);
            let id2 = IdSpace::TaoBench(number, other as u8).id(2 * i + 1);
            let edge = Edge { id1, kind, id2 };
            shards[primary].push(edge);
            seed_data.objects.extend([id1, id2].map(|id| SeedObject { id, len: VALUE_LEN }));
            seed_data.edges.push((edge, i as u32 + 1, VALUE_LEN));
        }
        let bench = TaoBench {
            operations: Weights::new(config.operations),
            reads: Weights::new(config.reads),
            writes: Weights::new(config.writes),
            kinds,
            txn_reads: Weights::new(TXN_READS),
            txn_writes: Weights::new(TXN_WRITE_SIZES.map(|(_, weight)| weight)),
            primary: Weights::new(primary_weights()),
            shards,
            number,
        };
        (bench, seed_data)
    }

    pub(super) fn next(&self, as_named: bool, ids: &IdAllocator, rng: &mut Rng) -> Op {
        match self.operations.pick(rng) {
            0 => self.read(as_named, rng),
            1 => self.write(ids, rng),
            2 => self.read_txn(rng),
            _ => {
                let size = TXN_WRITE_SIZES[self.txn_writes.pick(rng)].0;
                Op::WriteBatch((0..size).map(|_| self.write(ids, rng)).collect())
            }
        }
    }

    fn pick_edge(&self, rng: &mut Rng) -> Edge {
        let mut shard = &self.shards[self.primary.pick(rng)];
        // With only a few hundred edges, a shard can be empty.
        while shard.is_empty() {
            shard = &self.shards[rng.below(SHARDS as u64) as usize];
        }
        shard[rng.below(shard.len() as u64) as usize]
    }

    fn pick_object(&self, rng: &mut Rng) -> u64 {
        let edge = self.pick_edge(rng);
        if rng.below(2) == 0 { edge.id1 } else { edge.id2 }
    }

    fn read(&self, as_named: bool, rng: &mut Rng) -> Op {
        let read = self.reads.pick(rng);
        if read == 0 {
            return Op::Get(self.pick_object(rng));
        }
        let Edge { id1, kind, id2 } = self.pick_edge(rng);
        match read {
            2 if as_named => Op::Range { id1, kind, limit: RANGE_LIMIT, high: None },
            3 if as_named => Op::Count { id1, kind },
            4 if as_named => Op::Range { id1, kind, limit: RANGE_LIMIT, high: Some(u32::MAX) },
            _ => Op::GetEdges { id1, kind, id2s: vec![id2] },
        }
    }

    fn read_txn(&self, rng: &mut Rng) -> Op {
        let (mut objects, mut edges) = (Vec::new(), Vec::new());
        for _ in 0..TXN_READ_SIZES.sample(rng) {
            match self.txn_reads.pick(rng) {
                0 => objects.push(self.pick_object(rng)),
                _ => edges.push(self.pick_edge(rng)),
            }
        }
        Op::MultiGet { objects, edges }
    }

    fn write(&self, ids: &IdAllocator, rng: &mut Rng) -> Op {
        let data = Data { stamp: 0, len: VALUE_LEN };
        match self.writes.pick(rng) {
            0 => {
                let shard = self.primary.pick(rng) as u8;
                Op::Add { id: ids.id(IdSpace::TaoBench(self.number, shard)), data }
            }
            1 => Op::Update { id: self.pick_object(rng), data },
            2 => Op::Delete { id: self.pick_object(rng), stamp: 0 },
            3 => {
                let (from, to) = (self.pick_edge(rng), self.pick_edge(rng));
                let kind = KINDS[self.kinds.pick(rng)];
                Op::PutEdge { edge: Edge { id1: from.id1, kind, id2: to.id2 }, time: ids.time(), data }
            }
            4 => Op::PutEdge { edge: self.pick_edge(rng), time: ids.time(), data },
            _ => Op::DeleteEdge { edge: self.pick_edge(rng), stamp: 0 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLES: usize = 100_000;

    fn sorted(mut sample: impl FnMut(&mut Rng) -> u64) -> Vec<u64> {
        let mut rng = Rng::new(11);
        let mut samples: Vec<u64> = (0..SAMPLES).map(|_| sample(&mut rng)).collect();
        samples.sort_unstable();
        samples
    }

    fn quantile(sorted: &[u64], share: f64) -> u64 {
        sorted[(SAMPLES as f64 * share) as usize - 1]
    }

    fn mean(samples: &[u64]) -> f64 {
        samples.iter().sum::<u64>() as f64 / samples.len() as f64
    }

    fn assert_near(actual: f64, expected: f64, tolerance: f64) {
        assert!((actual - expected).abs() <= expected * tolerance, "got {actual}, expected {expected}");
    }

    #[test]
    fn shard_weights_sum_to_100_percent() {
        for weights in [primary_weights(), remote_weights()] {
            assert_eq!(weights.len(), SHARDS);
            assert_near(weights.iter().sum(), 100.0, 0.01);
        }
    }

    #[test]
    fn transaction_sizes_match_paper() {
        let reads = sorted(|rng| TXN_READ_SIZES.sample(rng));
        assert_eq!(
            (quantile(&reads, 0.5), quantile(&reads, 0.29), *reads.last().unwrap() <= 500),
            (4, 2, true)
        );
        for (share, size) in [(0.9, 49.0), (0.95, 98.0), (0.99, 241.0), (0.999, 451.0)] {
            assert_near(quantile(&reads, share) as f64, size, 0.06);
        }
        assert_near(mean(&reads), 19.2, 0.1);
        let weights = Weights::new(TXN_WRITE_SIZES.map(|(_, weight)| weight));
        let writes = sorted(|rng| TXN_WRITE_SIZES[weights.pick(rng)].0);
        let points = [0.5, 0.9, 0.95, 0.99].map(|share| quantile(&writes, share));
        assert_eq!(points, [4, 7, 21, 26]);
        assert_near(mean(&writes), 5.3, 0.03);
    }

    fn shares(config: &Config, as_named: bool) -> (f64, [usize; 4]) {
        let mut rng = Rng::new(5);
        let (bench, _) = TaoBench::generate(config, 0, 5_000, &mut rng);
        let ids = IdAllocator::default();
        let (mut reads, mut items, mut ops) = (0, 0, [0; 4]);
        for _ in 0..SAMPLES {
            let op = bench.next(as_named, &ids, &mut rng);
            let touched = match &op {
                Op::MultiGet { objects, edges } => objects.len() + edges.len(),
                Op::WriteBatch(writes) => writes.len(),
                _ => 1,
            };
            items += touched;
            reads += if op.is_read() { touched } else { 0 };
            match op {
                Op::Get(_) => ops[0] += 1,
                Op::GetEdges { .. } => ops[1] += 1,
                Op::Range { .. } => ops[2] += 1,
                Op::Count { .. } => ops[3] += 1,
                _ => (),
            }
        }
        (reads as f64 / items as f64, ops)
    }

    #[test]
    fn read_share_matches_paper() {
        assert_near(shares(&A, false).0, 0.880, 0.02);
        assert_near(shares(&O, false).0, 0.9981, 0.002);
    }

    #[test]
    fn only_as_named_issues_ranges_and_counts() {
        let (_, [objects, points, ranges, counts]) = shares(&A, false);
        assert_eq!((ranges, counts), (0, 0));
        assert_near(objects as f64 / points as f64, 475.0 / 483.0, 0.05);
        let (_, [_, points, ranges, counts]) = shares(&A, true);
        assert_near(ranges as f64 / points as f64, 376.0 / 68.0, 0.06);
        assert_near(counts as f64 / points as f64, 39.0 / 68.0, 0.1);
        // Workload O has no range or count reads, even as named.
        let (_, [_, _, ranges, counts]) = shares(&O, true);
        assert_eq!((ranges, counts), (0, 0));
    }

    #[test]
    fn same_seed_generates_same_edges() {
        let generate = || TaoBench::generate(&A, 0, 100, &mut Rng::new(9)).1;
        let (one, other) = (generate(), generate());
        assert_eq!(one.edges, other.edges);
        assert_eq!((one.objects.len(), one.edges.len()), (200, 100));
    }
}
