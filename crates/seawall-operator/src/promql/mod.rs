//! A subset of PromQL over the operator's series, with the semantics of Prometheus 2.
//!
//! What is outside the subset is refused when it is parsed. `docs/reference/promql.md` lists both.

mod aggregate;
mod ast;
mod binary;
mod eval;
mod functions;
mod name_cache;
mod parser;
mod range;
mod scanner;
mod subquery;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Wall;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::eval::{Evaluator, SAMPLES_MAX};
pub use crate::tsdb::Sample;
use crate::tsdb::{Labels, NAME, Tsdb};

/// As in Prometheus.
const STEPS_MAX: i64 = 11_000;

/// A parsed expression whose result is an instant vector or a scalar. Cheap to clone. In a configuration it is a
/// string.
#[derive(Clone)]
pub struct Expr(Arc<(String, ast::Node)>);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid query at character {position}: {message}")]
pub struct ParseError {
    /// Counted from 1.
    pub position: usize,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("the query reads more than {SAMPLES_MAX} samples; select fewer series or use a longer step")]
    TooManySamples,
    #[error(
        "a range query needs a step of at least 1 ms, an end after its start, and at most {STEPS_MAX} steps"
    )]
    Steps,
    #[error("the result has several series with the labels {0}")]
    DuplicateSeries(Labels),
    #[error(
        "several series on one side of an operator match {0}; aggregate them, or use group_left or group_right"
    )]
    AmbiguousMatch(Labels),
}

/// One series of a range query. Steps at which it has no value are missing.
#[derive(Debug, Clone, PartialEq)]
pub struct RangeSeries {
    pub labels: Labels,
    pub points: Vec<(Wall, f64)>,
}

impl Tsdb {
    /// Evaluates `expr` at one time. A scalar is one sample without labels. Values can be NaN, as 0 / 0 is.
    pub fn query(&self, expr: &Expr, at: Wall) -> Result<Vec<Sample>, QueryError> {
        let store = self.read();
        let evaluator = Evaluator::new(&store, &expr.0.1);
        evaluator.at.set(at.0);
        evaluator.vector(&expr.0.1)
    }

    /// Evaluates `expr` at `start` and then at every `step` up to `end`. The series are sorted by their labels.
    pub fn query_range(
        &self,
        expr: &Expr,
        start: Wall,
        end: Wall,
        step: Duration,
    ) -> Result<Vec<RangeSeries>, QueryError> {
        let step = i64::try_from(step.as_millis()).unwrap_or(i64::MAX);
        if step == 0 || end < start || end.0.saturating_sub(start.0) / step >= STEPS_MAX {
            return Err(QueryError::Steps);
        }
        let store = self.read();
        let evaluator = Evaluator::new(&store, &expr.0.1);
        let mut series = BTreeMap::<_, Vec<_>>::new();
        for at in (start.0..=end.0).step_by(step as usize) {
            evaluator.at.set(at);
            for Sample { labels, value } in evaluator.vector(&expr.0.1)? {
                series.entry(labels).or_default().push((Wall(at), value));
            }
        }
        Ok(series.into_iter().map(|(labels, points)| RangeSeries { labels, points }).collect())
    }

    /// The values of the label `key` in the series that any of `selectors` matches, or without those in all series.
    pub(crate) fn label_values(&self, key: &str, selectors: &[Expr]) -> BTreeSet<String> {
        let store = self.read();
        let mut found = Vec::new();
        if selectors.is_empty() {
            store.visit(None, &mut |series| found.push(series));
        }
        for expr in selectors {
            if let ast::Node::Select(selector) = &expr.0.1 {
                found.extend(eval::select(&store, selector));
            }
        }

        found.iter().filter_map(|series| series.labels().get(key)).map(str::to_owned).collect()
    }
}

impl Expr {
    /// The expression as written.
    pub fn as_str(&self) -> &str {
        &self.0.0
    }

    pub(crate) fn is_selector(&self) -> bool {
        matches!(self.0.1, ast::Node::Select(_))
    }

    pub fn is_scalar(&self) -> bool {
        self.0.1.kind() == ast::Type::Scalar
    }

    /// For each selector, the metric's name if it is exact, and how far back the result depends on its samples.
    /// `last_over_time` needs only the newest.
    pub(crate) fn inputs(&self) -> Vec<(Option<&str>, Duration)> {
        let mut inputs = Vec::new();
        self.0.1.selectors("", 0, &mut |selector, function, reach| {
            let name = selector.matchers.iter().find(|matcher| matcher.key == NAME && matcher.is_equality());
            let range = selector.range.filter(|_| function != "last_over_time").unwrap_or(0);
            let history = Duration::from_millis((reach + range + selector.offset).unsigned_abs());
            inputs.push((name.map(|matcher| matcher.value.as_str()), history));
        });
        inputs
    }
}

impl FromStr for Expr {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Expr, ParseError> {
        Ok(Expr(Arc::new((text.to_owned(), parser::parse(text)?))))
    }
}

impl fmt::Display for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl PartialEq for Expr {
    fn eq(&self, other: &Expr) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Serialize for Expr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Expr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Expr, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
