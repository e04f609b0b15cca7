//! Arithmetic, comparison and set operators, and the matching of their operands.

use std::collections::{BTreeMap, BTreeSet};

use super::QueryError;
use super::ast::{Binary, Type, is_comparison, is_set_operator};
use super::eval::Evaluated;
use crate::tsdb::{Labels, Sample};

pub(super) fn evaluate(node: &Binary, left: Vec<Sample>, right: Vec<Sample>) -> Evaluated {
    if is_set_operator(node.operator) {
        return Ok(set(node, left, right));
    }
    let is_left_scalar = node.left.kind() == Type::Scalar;
    if !is_left_scalar && node.right.kind() == Type::Vector {
        return join(node, left, right);
    }
    let (scalar, vector) = if is_left_scalar { (left, right) } else { (right, left) };
    let scalar = scalar.first().map_or(f64::NAN, |sample| sample.value);
    let each = |Sample { labels, value }| {
        let (left, right) = if is_left_scalar { (scalar, value) } else { (value, scalar) };
        apply(node, &labels, left, right, value)
    };
    Ok(vector.into_iter().filter_map(each).collect())
}

/// A comparison without `bool` is a filter, which keeps the name and has the value `kept`.
fn apply(node: &Binary, labels: &Labels, left: f64, right: f64, kept: f64) -> Option<Sample> {
    let value = match node.operator {
        "+" => left + right,
        "-" => left - right,
        "*" => left * right,
        "/" => left / right,
        "%" => left % right,
        "^" => left.powf(right),
        "==" => f64::from(left == right),
        "!=" => f64::from(left != right),
        "<" => f64::from(left < right),
        "<=" => f64::from(left <= right),
        ">" => f64::from(left > right),
        _ => f64::from(left >= right),
    };
    if is_comparison(node.operator) && !node.returns_bool {
        return (value == 1.0).then(|| Sample { labels: labels.clone(), value: kept });
    }
    Some(Sample { labels: labels.without_name(), value })
}

fn set(node: &Binary, mut left: Vec<Sample>, right: Vec<Sample>) -> Vec<Sample> {
    let key = |sample: &Sample| node.matching.key(&sample.labels);
    let mut keys = BTreeSet::new();
    keys.extend(if node.operator == "or" { &left } else { &right }.iter().map(key));
    match node.operator {
        "or" => left.extend(right.into_iter().filter(|sample| !keys.contains(&key(sample)))),
        operator => left.retain(|sample| keys.contains(&key(sample)) == (operator == "and")),
    }
    left
}

fn join(node: &Binary, left: Vec<Sample>, right: Vec<Sample>) -> Evaluated {
    let is_swapped = node.group.as_ref().is_some_and(|group| group.is_right);
    let (many, one) = if is_swapped { (right, left) } else { (left, right) };
    if many.is_empty() {
        return Ok(many);
    }
    let mut partners = BTreeMap::new();
    for sample in &one {
        if partners.insert(node.matching.key(&sample.labels), (sample, false)).is_some() {
            return Err(QueryError::AmbiguousMatch(node.matching.key(&sample.labels)));
        }
    }
    let mut result = Vec::new();
    for sample in many {
        let key = node.matching.key(&sample.labels);
        let Some((partner, is_used)) = partners.get_mut(&key) else { continue };
        let (left, right) =
            if is_swapped { (partner.value, sample.value) } else { (sample.value, partner.value) };
        let Some(Sample { labels, value }) = apply(node, &sample.labels, left, right, left) else { continue };
        let labels = match &node.group {
            Some(group) => labels.with_all(
                &mut group
                    .include
                    .iter()
                    .map(|key| (key.as_str(), partner.labels.get(key).unwrap_or_default())),
            ),
            None if std::mem::replace(is_used, true) => return Err(QueryError::AmbiguousMatch(key)),
            None => labels.filter(&|key| {
                node.matching.keys.iter().any(|listed| listed == key) != node.matching.is_excluding
            }),
        };
        result.push(Sample { labels, value });
    }
    Ok(result)
}
