//! Evaluates an expression at one time.

use std::cell::Cell;

use super::ast::{Node, Selector};
use super::{QueryError, aggregate, binary, functions};
use crate::tsdb::{Labels, NAME, Sample, Store, View};

/// Samples that one query may read or compute, over all of its steps.
pub(super) const SAMPLES_MAX: usize = 20_000_000;
/// An element of a vector costs about as much as this many samples in a range, because of its labels.
const ELEMENT_COST: usize = 10;

pub(super) type Evaluated<T = Vec<Sample>> = Result<T, QueryError>;

pub(super) struct Evaluator<'a> {
    /// The series of each selector, found once for all steps.
    selected: Vec<Vec<View<'a>>>,
    budget: Cell<usize>,
    pub at: Cell<i64>,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(store: &'a Store, root: &Node) -> Evaluator<'a> {
        let mut selected = Vec::new();
        root.selectors("", 0, &mut |selector, _, _| {
            selected.resize(selected.len().max(selector.id + 1), Vec::new());
            selected[selector.id] = select(store, selector);
        });
        Evaluator { selected, budget: Cell::new(SAMPLES_MAX), at: Cell::new(0) }
    }

    pub(super) fn series(&self, selector: &Selector) -> &[View<'a>] {
        &self.selected[selector.id]
    }

    pub(super) fn spend(&self, samples: usize) -> Evaluated<()> {
        self.budget.set(self.budget.get().checked_sub(samples).ok_or(QueryError::TooManySamples)?);
        Ok(())
    }

    /// A scalar is one sample without labels.
    pub(super) fn vector(&self, node: &Node) -> Evaluated {
        let samples = match node {
            Node::Number(value) => unlabelled(*value),
            Node::Text(_) | Node::Pattern(_) | Node::Subquery(_) => Vec::new(),
            Node::Select(selector) => {
                self.spend(self.series(selector).len())?;
                let sample = |series: &View| {
                    let value = series.value(self.at.get() - selector.offset)?;
                    Some(Sample { labels: series.labels().clone(), value })
                };
                self.series(selector).iter().filter_map(sample).collect()
            }
            Node::Call(function, args) => distinct(functions::call(self, function, args)?)?,
            Node::Aggregate(node) => aggregate::evaluate(self, node)?,
            Node::Binary(node) => {
                distinct(binary::evaluate(node, self.vector(&node.left)?, self.vector(&node.right)?)?)?
            }
        };
        // An empty result costs something too, or nested subqueries would have no bound.
        self.spend(samples.len() * ELEMENT_COST + 1).map(|()| samples)
    }

    pub(super) fn scalar(&self, node: &Node) -> Evaluated<f64> {
        Ok(match self.vector(node)?[..] {
            [Sample { value, .. }] => value,
            _ => f64::NAN,
        })
    }
}

pub(super) fn unlabelled(value: f64) -> Vec<Sample> {
    vec![Sample { labels: Labels::default(), value }]
}

fn distinct(samples: Vec<Sample>) -> Evaluated {
    let mut sorted: Vec<&Labels> = samples.iter().map(|sample| &sample.labels).collect();
    sorted.sort();
    match sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(QueryError::DuplicateSeries(pair[0].clone())),
        None => Ok(samples),
    }
}

pub(super) fn select<'a>(store: &'a Store, selector: &Selector) -> Vec<View<'a>> {
    let (on_name, others): (Vec<_>, Vec<_>) =
        selector.matchers.iter().partition(|matcher| matcher.key == NAME);
    let exact = on_name.iter().find(|matcher| matcher.is_equality()).map(|matcher| matcher.value.as_str());
    let (mut selected, mut name, mut name_matches) = (Vec::new(), None, false);
    store.visit(exact, &mut |series| {
        let labels = series.labels();
        // A metric's series are adjacent, so one look-up serves all of them.
        if name != labels.name() {
            name = labels.name();
            let matches = || on_name.iter().all(|matcher| matcher.matches(name));
            name_matches = selector.names.get_or_match(name.unwrap_or_default(), matches);
        }
        if name_matches && others.iter().all(|matcher| matcher.matches(labels.get(&matcher.key))) {
            selected.push(series);
        }
    });
    selected
}
