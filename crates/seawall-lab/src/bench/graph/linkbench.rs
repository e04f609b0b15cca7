//! The LinkBench workload: the traffic that reaches the store below the caches. A third of it is writes.
//!
//! Armstrong et al., "LinkBench", SIGMOD 2013; parameters from its repository (Apache-2.0, commit ac67d54).
//! The generator is our own. Popularity follows a power law of the rank. Ranks are scattered over the nodes,
//! except for a small share of accesses that correlates with out-degree.
//!
//! Differences from the original: lists are capped at 6,000 (TAO's limit; LinkBench reads 10,000 and its
//! longest list has 961,963); nodes created during a run are not read; data has at least eight bytes, for the
//! stamp.

use seawall_policy::Rng;

use super::dataset::{IdAllocator, IdSpace, SeedData, SeedObject};
use super::distributions::{Cdf, Weights, geometric, log_normal, scatter, zipf};
use super::op::{AssocType, Data, EDGE_LEN_MAX, Edge, OBJECT_LEN_MAX, Op, STAMP_LEN};

/// getlinklist, getnode, addlink, updatelink, updatenode, countlink, deletelink, addnode, deletenode, getlink.
const MIX: [f64; 10] = [
    50.7119145, 12.9326683, 8.9886601, 8.0122125, 7.366437, 4.8863567, 2.9907664, 2.5732789, 1.0115914,
    0.5261142,
];

/// Out-degree of a node: 45.3 % have no links, 95.8 % at most 5, p99 15, p99.9 264, p99.99 6,051 (capped at
/// 6,000 here).
const DEGREES: Cdf = Cdf(&[
    (0.453, 0.0),
    (0.775, 1.0),
    (0.870, 2.0),
    (0.958, 5.0),
    (0.983, 10.0),
    (0.990, 15.0),
    (0.995, 25.0),
    (0.999, 264.0),
    (0.9999, 6_000.0),
    (1.0, 6_000.0),
]);

/// Zipf shapes. For links, also the share of accesses that is independent of out-degree.
const LINK_READ: (f64, f64) = (0.8, 0.995);
const LINK_WRITE: (f64, f64) = (0.741, 0.95);
const NODE_READ: f64 = 0.625;
const NODE_UPDATE: f64 = 0.606;
/// Share of list reads that query older history.
const HISTORY_SHARE: f64 = 0.003;
/// The most edges a list read returns.
const RANGE_LIMIT: u32 = 6_000;
/// Probability that the chosen link exists when it is read, updated, deleted or added.
const EXISTS_ON_GET: f64 = 0.5;
const EXISTS_ON_UPDATE: f64 = 0.9;
const EXISTS_ON_DELETE: f64 = 0.9;
const EXISTS_ON_ADD: f64 = 0.05;
/// Links per getlink: geometric with this probability, at most 128.
const MULTIGET: (f64, u64) = (0.382, 128);
/// Median payload sizes, in bytes.
const LINK_DATA: f64 = 8.0;
const NODE_DATA: f64 = 128.0;

/// Samples a node's out-degree.
pub(in crate::bench) fn degree(rng: &mut Rng) -> u64 {
    DEGREES.sample(rng)
}

/// The workload generator and its graph.
#[derive(Debug)]
pub(super) struct LinkBench {
    mix: Weights,
    nodes: u64,
    /// All links, grouped by source node.
    links: Vec<Edge>,
    /// Start of each node's links in `links`, plus the end of the last node's.
    offsets: Vec<usize>,
}

impl LinkBench {
    /// Generates nodes until there are `count` links.
    pub(super) fn generate(count: usize, rng: &mut Rng) -> (LinkBench, SeedData) {
        let mut degrees = Vec::new();
        let mut links_left = count as u64;
        while links_left > 0 {
            // A node cannot have more links than there are nodes to link to.
            let degree = degree(rng).min(links_left).min(degrees.len() as u64);
            links_left -= degree;
            degrees.push(degree);
        }
        let nodes = degrees.len() as u64;
        let mut seed_data = SeedData::default();
        let (mut links, mut offsets) = (Vec::with_capacity(count), vec![0]);
        for (node, degree) in (0..nodes).zip(degrees) {
            let len = log_normal(NODE_DATA, OBJECT_LEN_MAX, rng).max(STAMP_LEN as u64) as u32;
            seed_data.objects.push(SeedObject { id: node_id(node), len });
            // Link to consecutive nodes from a random start, so that all destinations are distinct.
            let first = rng.below(nodes);
            for i in 0..degree {
                let mut to = (first + i) % nodes;
                if to == node {
                    to = (first + degree) % nodes;
                }
                let edge = Edge { id1: node_id(node), kind: kind(rng), id2: node_id(to) };
                seed_data.edges.push((edge, links.len() as u32 + 1, link_len(rng)));
                links.push(edge);
            }
            offsets.push(links.len());
        }
        (LinkBench { mix: Weights::new(MIX), nodes, links, offsets }, seed_data)
    }

    pub(super) fn next(&self, ids: &IdAllocator, rng: &mut Rng) -> Op {
        match self.mix.pick(rng) {
            0 => {
                let (id1, kind) = (self.pick_list_owner(LINK_READ, rng), kind(rng));
                let high =
                    (rng.unit() < HISTORY_SHARE).then(|| rng.below(self.links.len() as u64) as u32 + 1);
                Op::Range { id1: node_id(id1), kind, limit: RANGE_LIMIT, high }
            }
            1 => Op::Get(self.pick_node(NODE_READ, rng)),
            2 => self.link_op(EXISTS_ON_ADD, ids, rng),
            3 => self.link_op(EXISTS_ON_UPDATE, ids, rng),
            4 => Op::Update { id: self.pick_node(NODE_UPDATE, rng), data: node_data(rng) },
            5 => Op::Count { id1: node_id(self.pick_list_owner(LINK_READ, rng)), kind: kind(rng) },
            6 => Op::DeleteEdge { edge: self.pick_link(LINK_WRITE, EXISTS_ON_DELETE, rng), stamp: 0 },
            7 => Op::Add { id: ids.id(IdSpace::LinkBench), data: node_data(rng) },
            8 => Op::Delete { id: node_id(rng.below(self.nodes)), stamp: 0 },
            _ => {
                let Edge { id1, kind, id2 } = self.pick_link(LINK_READ, EXISTS_ON_GET, rng);
                let more = geometric(MULTIGET.0, MULTIGET.1, rng) - 1;
                let others = (0..more).map(|_| node_id(rng.below(self.nodes)));
                Op::GetEdges { id1, kind, id2s: std::iter::once(id2).chain(others).collect() }
            }
        }
    }

    fn pick_node(&self, shape: f64, rng: &mut Rng) -> u64 {
        node_id(scatter(zipf(self.nodes, shape, rng), self.nodes))
    }

    /// Picks the node whose list is accessed.
    fn pick_list_owner(&self, (shape, uncorrelated): (f64, f64), rng: &mut Rng) -> u64 {
        if rng.unit() < uncorrelated || self.links.is_empty() {
            return scatter(zipf(self.nodes, shape, rng), self.nodes);
        }
        // The source of a uniformly random link, which weights nodes by out-degree.
        let link = rng.below(self.links.len() as u64) as usize;
        self.offsets.partition_point(|offset| *offset <= link) as u64 - 1
    }

    /// Picks a link of a popular node. It exists with probability `exists`, if the node has any links.
    fn pick_link(&self, popularity: (f64, f64), exists: f64, rng: &mut Rng) -> Edge {
        let node = self.pick_list_owner(popularity, rng);
        let own = &self.links[self.offsets[node as usize]..self.offsets[node as usize + 1]];
        if !own.is_empty() && rng.unit() < exists {
            return own[rng.below(own.len() as u64) as usize];
        }
        let to = (node + 1 + rng.below(self.nodes.saturating_sub(1))) % self.nodes;
        Edge { id1: node_id(node), kind: kind(rng), id2: node_id(to) }
    }

    fn link_op(&self, exists: f64, ids: &IdAllocator, rng: &mut Rng) -> Op {
        let edge = self.pick_link(LINK_WRITE, exists, rng);
        Op::PutEdge { edge, time: ids.time(), data: Data { stamp: 0, len: link_len(rng) } }
    }
}

fn node_id(node: u64) -> u64 {
    IdSpace::LinkBench.id(node)
}

fn kind(rng: &mut Rng) -> AssocType {
    if rng.below(2) == 0 { AssocType::LinkA } else { AssocType::LinkB }
}

fn link_len(rng: &mut Rng) -> u32 {
    log_normal(LINK_DATA, EDGE_LEN_MAX, rng).max(STAMP_LEN as u64) as u32
}

fn node_data(rng: &mut Rng) -> Data {
    Data { stamp: 0, len: log_normal(NODE_DATA, OBJECT_LEN_MAX, rng).max(STAMP_LEN as u64) as u32 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_degrees_match_paper() {
        let mut rng = Rng::new(2);
        let samples: Vec<u64> = (0..200_000).map(|_| degree(&mut rng)).collect();
        let share_up_to =
            |max: u64| samples.iter().filter(|d| **d <= max).count() as f64 / samples.len() as f64;
        for (max, share) in [(0, 0.453), (1, 0.775), (2, 0.870), (5, 0.958), (10, 0.983), (15, 0.990)] {
            assert!((share_up_to(max) - share).abs() < 0.004, "{max}: {}", share_up_to(max));
        }
        assert!((share_up_to(264) - 0.999).abs() < 0.0005);
    }

    #[test]
    fn third_of_operations_are_writes() {
        assert!((MIX.iter().sum::<f64>() - 100.0).abs() < 1e-3);
        let mut rng = Rng::new(4);
        let (bench, seed_data) = LinkBench::generate(5_000, &mut rng);
        assert_eq!(seed_data.edges.len(), 5_000);
        let ids = IdAllocator::default();
        let ops: Vec<Op> = (0..100_000).map(|_| bench.next(&ids, &mut rng)).collect();
        let share = |predicate: fn(&Op) -> bool| {
            ops.iter().filter(|op| predicate(op)).count() as f64 / ops.len() as f64
        };
        assert!((share(Op::is_read) - 0.6906).abs() < 0.006, "{}", share(Op::is_read));
        assert!((share(|op| matches!(op, Op::Range { .. })) - 0.507).abs() < 0.006);
        assert!((share(|op| matches!(op, Op::PutEdge { .. })) - 0.170).abs() < 0.006);
    }

    #[test]
    fn generates_no_self_links() {
        for count in [3, 300, 5_000] {
            let mut rng = Rng::new(8);
            let (bench, seed_data) = LinkBench::generate(count, &mut rng);
            assert!(seed_data.edges.iter().all(|(edge, ..)| edge.id1 != edge.id2), "{count}");
            assert_eq!(bench.offsets.len() as u64, bench.nodes + 1);
            let ids = IdAllocator::default();
            for _ in 0..10_000 {
                if let Op::PutEdge { edge, .. } = bench.next(&ids, &mut rng) {
                    assert_ne!(edge.id1, edge.id2);
                }
            }
        }
    }
}
