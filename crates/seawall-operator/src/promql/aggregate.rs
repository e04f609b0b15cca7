//! Aggregations over series, and quantiles.

use std::collections::BTreeMap;

use super::ast::Type::{Scalar, Vector};
use super::ast::{Aggregate, Type};
use super::eval::{Evaluated, Evaluator};
use crate::tsdb::{Labels, Sample};

/// With the types of their arguments.
pub(super) const OPERATORS: [(&str, &[Type]); 10] = [
    ("sum", &[Vector]),
    ("avg", &[Vector]),
    ("min", &[Vector]),
    ("max", &[Vector]),
    ("count", &[Vector]),
    ("group", &[Vector]),
    ("stddev", &[Vector]),
    ("topk", &[Scalar, Vector]),
    ("bottomk", &[Scalar, Vector]),
    ("quantile", &[Scalar, Vector]),
];

pub(super) fn evaluate(evaluator: &Evaluator, node: &Aggregate) -> Evaluated {
    let parameter = if node.args.len() == 2 { evaluator.scalar(&node.args[0])? } else { 0.0 };
    let samples = evaluator.vector(&node.args[node.args.len() - 1])?;
    let mut result = Vec::new();
    for (labels, mut members) in group(samples, &|labels| node.grouping.key(labels)) {
        if let "topk" | "bottomk" = node.operator {
            sort(&mut members, node.operator == "topk");
            result.extend(members.into_iter().take(parameter as usize));
        } else {
            let mut values: Vec<_> = members.iter().map(|sample| (sample.value, 1.0)).collect();
            result.push(Sample { labels, value: reduce(node.operator, parameter, &mut values) });
        }
    }
    Ok(result)
}

fn group(samples: Vec<Sample>, key: &dyn Fn(&Labels) -> Labels) -> BTreeMap<Labels, Vec<Sample>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for sample in samples {
        groups.entry(key(&sample.labels)).or_default().push(sample);
    }
    groups
}

/// NaN comes last in either direction.
pub(super) fn sort(samples: &mut [Sample], is_descending: bool) {
    samples.sort_by(|a, b| {
        let order = if is_descending { b.value.total_cmp(&a.value) } else { a.value.total_cmp(&b.value) };
        a.value.is_nan().cmp(&b.value.is_nan()).then(order)
    });
}

/// Combines at least one value. Each has a weight: the number of samples that it stands for.
pub(super) fn reduce(operator: &str, parameter: f64, values: &mut [(f64, f64)]) -> f64 {
    let sum =
        |term: &dyn Fn(f64) -> f64| values.iter().map(|(value, weight)| term(*value) * weight).sum::<f64>();
    let mean = |term: &dyn Fn(f64) -> f64| sum(term) / sum(&|_| 1.0);
    match operator {
        "sum" => sum(&|value| value),
        "count" => sum(&|_| 1.0),
        "avg" => mean(&|value| value),
        "min" => values.iter().fold(f64::NAN, |min, entry| min.min(entry.0)),
        "max" => values.iter().fold(f64::NAN, |max, entry| max.max(entry.0)),
        "last" => values[values.len() - 1].0,
        "stddev" => {
            let average = mean(&|value| value);
            mean(&|value| (value - average).powi(2)).sqrt()
        }
        "quantile" => out_of_range(parameter).unwrap_or_else(|| quantile(parameter, values)),
        // `group` and `present_over_time`.
        _ => 1.0,
    }
}

fn out_of_range(q: f64) -> Option<f64> {
    (!(0.0..=1.0).contains(&q)).then_some(q * f64::INFINITY)
}

/// Interpolates between the two nearest ranks. NaN counts as the smallest value.
fn quantile(q: f64, values: &mut [(f64, f64)]) -> f64 {
    values.sort_by(|a, b| b.0.is_nan().cmp(&a.0.is_nan()).then(a.0.total_cmp(&b.0)));
    let rank = q * (values.iter().map(|entry| entry.1).sum::<f64>() - 1.0);
    let at_rank = |rank: f64| {
        let mut count = 0.0;
        let found = values.iter().find(|(_, weight)| {
            count += weight;
            count > rank
        });
        found.unwrap_or(&values[values.len() - 1]).0
    };
    at_rank(rank.floor()) * (1.0 - rank.fract()) + at_rank(rank.floor() + 1.0) * rank.fract()
}

pub(super) fn histogram_quantile(q: f64, samples: Vec<Sample>) -> Vec<Sample> {
    let bucket = |sample: &Sample| Some((sample.labels.get("le")?.parse().ok()?, sample.value));
    let estimate = |(labels, members): (Labels, Vec<Sample>)| {
        let buckets: Vec<(f64, f64)> = members.iter().filter_map(bucket).collect();
        let value =
            (!buckets.is_empty()).then(|| out_of_range(q).unwrap_or_else(|| interpolate(q, buckets)))?;
        Some(Sample { labels: labels.without_name(), value })
    };
    group(samples, &|labels| labels.filter(&|key| key != "le")).into_iter().filter_map(estimate).collect()
}

/// Assumes that observations are spread evenly within a bucket, given as its upper bound and cumulative count.
fn interpolate(q: f64, mut buckets: Vec<(f64, f64)>) -> f64 {
    buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
    // `le="1"` and `le="1.0"` are the same bucket.
    buckets.dedup_by(|next, first| (next.0 == first.0).then(|| first.1 += next.1).is_some());
    // Buckets are not read atomically, so a count can be below that of a smaller bucket.
    let mut total = 0.0;
    for (_, count) in &mut buckets {
        total = count.max(total);
        *count = total;
    }
    let last = buckets.len() - 1;
    if last == 0 || buckets[last].0 != f64::INFINITY || total == 0.0 {
        return f64::NAN;
    }
    let rank = q * total;
    let index = buckets.partition_point(|bucket| bucket.1 < rank).min(last);
    let (upper, count) = buckets[index];
    let (lower, below) = if index == 0 { (0.0, 0.0) } else { buckets[index - 1] };
    match index {
        _ if index == last => lower,
        0 if upper <= 0.0 => upper,
        _ => lower + (upper - lower) * ((rank - below) / (count - below)),
    }
}
