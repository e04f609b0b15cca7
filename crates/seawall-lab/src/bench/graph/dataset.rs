//! The graph benchmark's initial data, generated from one seed and identical for every side.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use seawall_policy::Rng;

use super::linkbench::LinkBench;
use super::op::{AssocType, Data, Edge, Op};
use super::taobench::{self, TaoBench};

const SEED: u64 = 0x5EA_B00C;
/// Bits of an id's number. The 16-bit shard is above them.
const NUMBER_BITS: u32 = 47;
/// Spacing of the shard numbers, which spreads them over the whole range.
const SHARD_STEP: u64 = 311;
/// Objects created during a run are numbered from here.
const FIRST_NEW_NUMBER: u64 = 1 << 40;
/// Bytes of an object and of an edge's data in the microbenchmarks.
const OBJECT_LEN: u32 = 150;
const EDGE_LEN: u32 = 24;
/// Edges per list in the microbenchmarks.
pub(super) const LIST_LEN: u64 = 50;

/// The workload that an object belongs to, which determines its shard.
#[derive(Debug, Clone, Copy)]
pub(super) enum IdSpace {
    Microbench(u8),
    LinkBench,
    /// A TAOBench workload and a shard.
    TaoBench(u8, u8),
}

impl IdSpace {
    /// An object's id: at most 2^63 - 1, in a logical shard that identifies its workload.
    pub(super) fn id(self, number: u64) -> u64 {
        let shard = match self {
            IdSpace::Microbench(shard) => u64::from(shard % 16),
            IdSpace::LinkBench => 16 + number % 32,
            IdSpace::TaoBench(workload, shard) => 48 + u64::from(workload) * 64 + u64::from(shard),
        };
        (shard * SHARD_STEP) << NUMBER_BITS | (number + 1)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SeedObject {
    pub id: u64,
    /// Bytes.
    pub len: u32,
}

/// Initial data: objects, and (edge, time, data length) for each edge, excluding inverses.
#[derive(Debug, Clone, Default)]
pub(super) struct SeedData {
    pub objects: Vec<SeedObject>,
    pub edges: Vec<(Edge, u32, u32)>,
}

/// The writes that load the data. Initial data has stamp 0.
impl SeedData {
    pub(super) fn object_writes(&self) -> impl Iterator<Item = Op> {
        self.objects.iter().map(|&SeedObject { id, len }| Op::Add { id, data: Data { stamp: 0, len } })
    }

    pub(super) fn edge_writes(&self) -> impl Iterator<Item = Op> {
        self.edges.iter().map(|&(edge, time, len)| Op::PutEdge { edge, time, data: Data { stamp: 0, len } })
    }
}

/// Allocates unused ids and timestamps.
#[derive(Debug)]
pub(super) struct IdAllocator {
    number: AtomicU64,
    time: AtomicU32,
}

impl Default for IdAllocator {
    fn default() -> IdAllocator {
        IdAllocator { number: AtomicU64::new(FIRST_NEW_NUMBER), time: AtomicU32::new(1 << 30) }
    }
}

impl IdAllocator {
    pub(super) fn id(&self, space: IdSpace) -> u64 {
        space.id(self.number.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn time(&self) -> u32 {
        self.time.fetch_add(1, Ordering::Relaxed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mix {
    TaoAsRun,
    TaoAsNamed,
    TaoOverall,
    LinkBench,
}

impl Mix {
    pub(super) const ALL: [Mix; 4] = [Mix::TaoAsRun, Mix::TaoAsNamed, Mix::TaoOverall, Mix::LinkBench];

    pub(super) fn name(self) -> &'static str {
        match self {
            Mix::TaoAsRun => "TAOBench A, as run",
            Mix::TaoAsNamed => "TAOBench A, as named",
            Mix::TaoOverall => "TAOBench O",
            Mix::LinkBench => "LinkBench",
        }
    }
}

/// Dataset size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Scale {
    /// Edges of the mixes, excluding inverses.
    pub edges: usize,
    pub microbench_objects: u64,
    /// Each list has [`LIST_LEN`] edges.
    pub microbench_lists: u64,
}

/// The mixes' initial data and operation generators.
#[derive(Debug)]
pub(super) struct Dataset {
    application: TaoBench,
    overall: TaoBench,
    links: LinkBench,
    pub ids: IdAllocator,
    pub seed_data: SeedData,
}

impl Dataset {
    /// Each TAOBench workload gets two fifths of the edges, and LinkBench one fifth.
    pub(super) fn generate(scale: Scale) -> Dataset {
        let mut rng = Rng::new(SEED);
        let fifth = scale.edges / 5;
        let (application, mut seed_data) = TaoBench::generate(&taobench::A, 0, 2 * fifth, &mut rng);
        let (overall, overall_data) = TaoBench::generate(&taobench::O, 1, 2 * fifth, &mut rng);
        let (links, link_data) = LinkBench::generate(fifth, &mut rng);
        for part in [overall_data, link_data] {
            seed_data.objects.extend(part.objects);
            seed_data.edges.extend(part.edges);
        }
        Dataset { application, overall, links, ids: IdAllocator::default(), seed_data }
    }

    /// Generates a client's next operation.
    pub(super) fn next(&self, mix: Mix, rng: &mut Rng) -> Op {
        match mix {
            Mix::TaoAsRun => self.application.next(false, &self.ids, rng),
            Mix::TaoAsNamed => self.application.next(true, &self.ids, rng),
            Mix::TaoOverall => self.overall.next(true, &self.ids, rng),
            Mix::LinkBench => self.links.next(&self.ids, rng),
        }
    }
}

pub(super) fn microbench_object(index: u64) -> u64 {
    IdSpace::Microbench((index % 16) as u8).id(index)
}

/// The microbenchmarks' objects. The first ones each have a list.
pub(super) fn microbench_data(scale: Scale) -> SeedData {
    let objects = (0..scale.microbench_objects)
        .map(|i| SeedObject { id: microbench_object(i), len: OBJECT_LEN })
        .collect();
    let mut edges = Vec::new();
    for list in 0..scale.microbench_lists {
        for i in 1..=LIST_LEN.min(scale.microbench_objects - 1) {
            let id2 = microbench_object((list + i) % scale.microbench_objects);
            let edge = Edge { id1: microbench_object(list), kind: AssocType::Entry, id2 };
            edges.push((edge, i as u32, EDGE_LEN));
        }
    }
    SeedData { objects, edges }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    const SMALL: Scale = Scale { edges: 300, microbench_objects: 200, microbench_lists: 10 };

    #[test]
    fn object_ids_are_unique_and_fit_63_bits() {
        let dataset = Dataset::generate(SMALL);
        let objects = [dataset.seed_data.objects.clone(), microbench_data(SMALL).objects].concat();
        let all: Vec<u64> = objects.iter().map(|object| object.id).collect();
        let distinct: HashSet<_> = all.iter().copied().collect();
        assert_eq!(distinct.len(), all.len());
        assert!(all.iter().all(|id| *id > 0 && *id <= i64::MAX as u64));
        let new_id = dataset.ids.id(IdSpace::TaoBench(1, 49));
        assert!(!distinct.contains(&new_id) && new_id <= i64::MAX as u64);
        assert_eq!(dataset.seed_data.edges.len(), 300);
    }

    #[test]
    fn same_seed_generates_same_operations() {
        let (one, other) = (Dataset::generate(SMALL), Dataset::generate(SMALL));
        for mix in Mix::ALL {
            let (mut a, mut b) = (Rng::new(1), Rng::new(1));
            for _ in 0..1_000 {
                assert_eq!(one.next(mix, &mut a), other.next(mix, &mut b));
            }
        }
    }
}
