//! Builds the call graph to detect cycles and retry amplification.
//!
//! Retries multiply along a call path: three layers with 4, 3 and 4 attempts turn one request into 48 calls.
//! Two things limit this. A service that is handling a retry need not retry its own calls (`below_a_retry`),
//! which leaves 1 + 3 + 2 + 3 = 9. And under sustained failure a budget caps its layer at 1 + its ratio + its
//! floor, which reduces the same path to 1 + 3 × 0.21 = 1.6 calls.

use crate::file::call::Call;
use crate::file::problem::Finding;
use crate::file::set::Set;
use crate::file::worst_case::calls_per_request;
use crate::retry::{self, hedge};

/// Maximum depth of nested calls.
pub const CALLS_DEPTH_MAX: usize = 16;

/// Amplification above this is a warning. It equals one layer with three attempts.
const CALLS_MAX: f64 = 3.0;

/// The calls of one file, with their amplification.
pub(in crate::file) struct CallGraph {
    /// Sorted by name.
    nodes: Vec<Node>,
    /// Amplification is undefined for nodes in a cycle and for their callers.
    cycles: Vec<Vec<usize>>,
}

struct Node {
    hop: Hop,
    calls: Vec<usize>,
    fallback: Option<usize>,
    /// `None` if the node leads into a cycle.
    subtree: Option<Subtree>,
}

/// Summary of a node and everything it calls.
struct Subtree {
    /// The path with the highest amplification, truncated to [`CALLS_DEPTH_MAX`] hops.
    path: Path,
    /// Length of the longest path.
    depth: usize,
}

/// The amplification of one call on a path.
#[derive(Clone)]
struct Hop {
    name: String,
    /// Total attempts, including hedges.
    attempts: u32,
    /// Calls per request under sustained failure, after applying the budget.
    calls: f64,
    /// Whether it also retries while handling a request that is itself a retry.
    below_a_retry: bool,
}

/// Nested calls, outermost first.
#[derive(Clone)]
pub(in crate::file) struct Path(Vec<Hop>);

impl Path {
    pub(in crate::file) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether any hop makes more than one attempt.
    pub(in crate::file) fn amplifies(&self) -> bool {
        self.0.iter().any(|hop| hop.attempts > 1)
    }

    /// Calls that reach the innermost callee for a first attempt and for a retry, given each hop's number of
    /// `calls`.
    fn leaf_calls(&self, calls: fn(&Hop) -> f64) -> (f64, f64) {
        self.0.iter().rev().fold((1.0, 1.0), |(per_first, per_retry), hop| {
            let extra = per_retry * (calls(hop) - 1.0);
            (per_first + extra, if hop.below_a_retry { per_retry + extra } else { per_retry })
        })
    }

    /// This path with `hop` prepended as the outermost call.
    fn prepend(&self, hop: &Hop) -> Path {
        let inner = self.0.iter().take(CALLS_DEPTH_MAX - 1);
        Path(std::iter::once(hop).chain(inner).cloned().collect())
    }

    fn calls(&self) -> f64 {
        self.leaf_calls(|hop| hop.calls).0
    }

    /// For example `4 × 3 × 4 = 48 calls along client → balancer → graph`.
    pub(in crate::file) fn describe(&self) -> String {
        let join = |format_hop: fn(&Hop) -> String, separator: &str| {
            self.0.iter().map(format_hop).collect::<Vec<_>>().join(separator)
        };
        let names = join(|hop| hop.name.clone(), " → ");
        let attempts = join(|hop| hop.attempts.to_string(), " × ");
        let product: f64 = self.0.iter().map(|hop| f64::from(hop.attempts)).product();
        let (max_calls, _) = self.leaf_calls(|hop| f64::from(hop.attempts));
        let mut text = match self.len() {
            1 => format!("{max_calls} calls at {names}"),
            _ if max_calls < product => {
                format!("{max_calls} calls along {names} ({attempts} = {product} with nested retries)")
            }
            _ => format!("{attempts} = {product} calls along {names}"),
        };
        if self.calls() < max_calls {
            text.push_str(&format!(", or {:.1} with budgets under sustained failure", self.calls()));
        }
        text
    }
}

impl CallGraph {
    pub(in crate::file) fn of(set: &Set) -> CallGraph {
        let calls: Vec<(String, Call)> = set.defined::<Call>().collect();
        let index_of = |name: &String| calls.binary_search_by(|(other, _)| other.cmp(name)).ok();
        let node = |(name, call): &(String, Call)| Node {
            hop: Hop::of(set, name.clone(), call),
            calls: call.calls.iter().filter_map(index_of).collect(),
            fallback: call.fallback_to().and_then(|target| index_of(&target.to)),
            subtree: None,
        };
        let mut graph = CallGraph { nodes: calls.iter().map(node).collect(), cycles: Vec::new() };
        graph.compute_subtrees();
        graph
    }

    /// Computes subtrees in topological order, innermost first. Any node left over leads into a cycle.
    fn compute_subtrees(&mut self) {
        let mut callers = vec![Vec::new(); self.nodes.len()];
        for (i, node) in self.nodes.iter().enumerate() {
            node.successors().for_each(|next| callers[next].push(i));
        }
        let mut pending: Vec<usize> = self.nodes.iter().map(|node| node.successors().count()).collect();
        let mut ready: Vec<usize> = (0..self.nodes.len()).filter(|i| pending[*i] == 0).collect();
        while let Some(i) = ready.pop() {
            self.nodes[i].subtree = Some(self.subtree(&self.nodes[i]));
            for caller in &callers[i] {
                pending[*caller] -= 1;
                if pending[*caller] == 0 {
                    ready.push(*caller);
                }
            }
        }
        let mut seen = vec![false; self.nodes.len()];
        for i in 0..self.nodes.len() {
            if self.nodes[i].subtree.is_none() && !seen[i] {
                self.cycles.extend(self.cycle_from(i, &mut seen));
            }
        }
    }

    /// Requires that the subtrees of the node's callees are computed.
    fn subtree(&self, node: &Node) -> Subtree {
        let paths =
            node.calls.iter().filter_map(|call| self.worst_path(*call)).map(|path| path.prepend(&node.hop));
        let path = paths.max_by(|a, b| a.calls().total_cmp(&b.calls()));
        let depths = node.successors().filter_map(|next| Some(self.nodes[next].subtree.as_ref()?.depth));
        Subtree {
            path: path.unwrap_or_else(|| Path(vec![node.hop.clone()])),
            depth: 1 + depths.max().unwrap_or(0),
        }
    }

    /// Every unresolved node has an unresolved successor, so following them reaches a cycle. Returns `None`
    /// on reaching a node visited by an earlier walk.
    fn cycle_from(&self, first: usize, seen: &mut [bool]) -> Option<Vec<usize>> {
        let mut trail = vec![first];
        loop {
            let last = trail[trail.len() - 1];
            seen[last] = true;
            let next = self.nodes[last].successors().find(|next| self.nodes[*next].subtree.is_none())?;
            if let Some(start) = trail.iter().position(|i| *i == next) {
                return Some(trail.split_off(start));
            }
            if seen[next] {
                return None;
            }
            trail.push(next);
        }
    }

    /// The path from this node or its fallbacks with the highest amplification.
    fn worst_path(&self, node: usize) -> Option<&Path> {
        let mut worst: Option<&Path> = None;
        let mut node = &self.nodes[node];
        // Follows the fallback chain. It ends, because nodes in a cycle have no subtree.
        while let Some(Subtree { path, .. }) = &node.subtree {
            if worst.is_none_or(|worst| worst.calls() < path.calls()) {
                worst = Some(path);
            }
            let Some(fallback) = node.fallback else { break };
            node = &self.nodes[fallback];
        }
        worst
    }

    fn find(&self, name: &str) -> Option<usize> {
        self.nodes.binary_search_by(|node| node.hop.name.as_str().cmp(name)).ok()
    }

    /// The path from `name` with the highest amplification.
    pub(in crate::file) fn path_from(&self, name: &str) -> Option<&Path> {
        self.worst_path(self.find(name)?)
    }

    /// Calls per request that reach this callee when it is down.
    pub(in crate::file) fn calls_per_request(&self, name: &str) -> f64 {
        self.find(name).map_or(1.0, |i| self.nodes[i].hop.calls)
    }

    /// Nodes without a caller in the file.
    fn roots(&self) -> impl Iterator<Item = usize> {
        let mut called = vec![false; self.nodes.len()];
        self.nodes.iter().flat_map(Node::successors).for_each(|i| called[i] = true);
        (0..self.nodes.len()).filter(move |i| !called[*i])
    }

    fn name(&self, node: usize) -> &str {
        &self.nodes[node].hop.name
    }
}

impl Node {
    /// Its callees and its fallback.
    fn successors(&self) -> impl Iterator<Item = usize> {
        self.calls.iter().copied().chain(self.fallback)
    }
}

impl Hop {
    fn of(set: &Set, name: String, call: &Call) -> Hop {
        let retry: Option<retry::Policy> = call.retry.as_ref().and_then(|name| set.get(name));
        let budget: Option<retry::BudgetPolicy> = call.budget.as_ref().and_then(|name| set.get(name));
        let hedge: Option<hedge::Policy> = call.hedge.as_ref().and_then(|name| set.get(name));
        // Each attempt may be hedged.
        let attempts = retry.as_ref().map_or(1, retry::Policy::amplification)
            * hedge.as_ref().map_or(1, hedge::Policy::amplification);
        let calls = calls_per_request(attempts, budget.as_ref());
        Hop { name, attempts, calls, below_a_retry: retry.is_some_and(|retry| retry.below_a_retry) }
    }
}

/// Reports cycles in the call graph.
pub(super) fn cycles(graph: &CallGraph) -> Vec<Finding> {
    let findings = graph.cycles.iter().map(|cycle| {
        let names: Vec<&str> = cycle.iter().chain(cycle.first()).map(|i| graph.name(*i)).collect();
        let route = names.join(" → ");
        let message = format!("remove the cycle: a request would loop through {route} forever");
        Finding::error(format!("policy.call.{}.calls", names[0]), message)
    });
    findings.collect()
}

/// Reports excessive amplification and call depth.
pub(super) fn amplification(graph: &CallGraph) -> Vec<Finding> {
    let mut findings = Vec::new();
    for i in graph.roots() {
        let (Some(path), Some(subtree)) = (graph.worst_path(i), &graph.nodes[i].subtree) else { continue };
        let name = graph.name(i);
        if path.calls() > CALLS_MAX {
            let key = if path.len() > 1 { "calls" } else { "retry" };
            let message = format!(
                "use a budget at each layer, or retry at one layer only: one request may become {}, \
                     and more than {CALLS_MAX} can turn a brief failure into an outage",
                path.describe()
            );
            findings.push(Finding::warning(format!("policy.call.{name}.{key}"), message));
        }
        if subtree.depth > CALLS_DEPTH_MAX {
            let message = format!("use at most {CALLS_DEPTH_MAX} nested calls; there are {}", subtree.depth);
            findings.push(Finding::error(format!("policy.call.{name}.calls"), message));
        }
    }
    findings
}
