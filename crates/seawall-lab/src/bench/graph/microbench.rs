//! Graph microbenchmarks, each of which repeats a single operation.

use seawall_policy::Rng;

use super::dataset::{IdAllocator, Scale, microbench_object};
use super::op::{AssocType, Data, Edge, Op};

/// The operation a microbenchmark repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Microbench {
    /// One object per request.
    Get,
    /// The ten newest edges of a list: ids and times.
    Range,
    /// The same with their data.
    RangeData,
    /// [`Microbench::BATCH_SIZE`] objects, as pipelined single requests.
    Pipeline,
    /// The same number of objects in one command.
    MultiGet,
    /// A durable edge with its inverse and both counts.
    Add,
}

impl Microbench {
    pub(super) const ALL: [Self; 6] =
        [Self::Get, Self::Range, Self::RangeData, Self::Pipeline, Self::MultiGet, Self::Add];
    /// Objects per operation in the two batch microbenchmarks.
    pub(super) const BATCH_SIZE: usize = 16;

    pub(super) fn name(self) -> &'static str {
        match self {
            Microbench::Get => "OBJ.GET",
            Microbench::Range => "ASSOC.RANGE 0 10",
            Microbench::RangeData => "ASSOC.RANGE 0 10 WITHDATA",
            Microbench::Pipeline => "16 OBJ.GET, pipelined",
            Microbench::MultiGet => "OBJ.MGET of 16",
            Microbench::Add => "ASSOC.ADD, durable",
        }
    }

    /// The baseline's equivalent operation.
    pub(super) fn baseline_name(self) -> &'static str {
        match self {
            Microbench::Get => "Redis GET",
            Microbench::Range => "Redis ZREVRANGE 0 9 WITHSCORES",
            Microbench::RangeData => "Redis ZREVRANGE, then MGET",
            Microbench::Pipeline => "Redis 16 GET, pipelined",
            Microbench::MultiGet => "Redis MGET of 16",
            Microbench::Add => "PostgreSQL transaction",
        }
    }
}

/// The id of an existing object.
pub(super) fn random_object(scale: Scale, rng: &mut Rng) -> u64 {
    microbench_object(rng.below(scale.microbench_objects))
}

/// The id of an object that has a list.
pub(super) fn random_list(scale: Scale, rng: &mut Rng) -> u64 {
    microbench_object(rng.below(scale.microbench_lists))
}

/// Writes an edge between two existing objects.
pub(super) fn random_edge_op(scale: Scale, ids: &IdAllocator, rng: &mut Rng) -> Op {
    let from = rng.below(scale.microbench_objects);
    let to = (from + 1 + rng.below(scale.microbench_objects - 1)) % scale.microbench_objects;
    let edge = Edge { id1: microbench_object(from), kind: AssocType::Likes, id2: microbench_object(to) };
    Op::PutEdge { edge, time: ids.time(), data: Data { stamp: 0, len: 24 } }
}
