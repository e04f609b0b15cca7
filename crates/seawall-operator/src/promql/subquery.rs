//! A function of a subquery, such as `max_over_time(rate(x[1m])[1h:30s])`.

use std::collections::BTreeMap;

use super::ast::Subquery;
use super::eval::{Evaluated, Evaluator};
use super::range::Window;
use crate::tsdb::{Labels, Point, Sample};

pub(super) fn apply(evaluator: &Evaluator, function: &str, subquery: &Subquery, parameter: f64) -> Evaluated {
    let now = evaluator.at.get();
    let end = now - subquery.offset;
    let start = end - subquery.range;

    // The steps are multiples of the resolution, whatever the time of the query.
    let first = start + (-start).rem_euclid(subquery.step);
    evaluator.spend((subquery.range / subquery.step) as usize)?;
    let mut series: BTreeMap<Labels, Vec<Point>> = BTreeMap::new();
    for at in (first..=end).step_by(subquery.step as usize) {
        evaluator.at.set(at);
        for Sample { labels, value } in evaluator.vector(&subquery.inner)? {
            series.entry(labels).or_default().push(Point { at, value, weight: 1.0 });
        }
    }
    evaluator.at.set(now);

    let mut samples = Vec::new();
    for (labels, points) in series {
        let window = Window { series: None, points: &points, start, end, is_widened: false, now, parameter };
        samples.extend(window.apply(function).map(|value| Sample { labels, value }));
    }
    Ok(samples)
}
