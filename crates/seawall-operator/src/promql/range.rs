//! Functions of one series' samples in a range.

use super::aggregate;
use crate::tsdb::{Point, View};

/// Times are in milliseconds.
pub(super) struct Window<'a> {
    /// `None` if the points are a subquery's results.
    pub series: Option<View<'a>>,
    /// At least one.
    pub points: &'a [Point],
    pub start: i64,
    pub end: i64,
    /// The points lie around the range, because those within it were thinned out.
    pub is_widened: bool,
    /// The time of the evaluation, which differs from `end` by the offset.
    pub now: i64,
    /// The function's scalar argument, if it has one.
    pub parameter: f64,
}

fn seconds(millis: i64) -> f64 {
    millis as f64 / 1000.0
}

impl Window<'_> {
    pub(super) fn apply(&self, function: &str) -> Option<f64> {
        let pairs = self.points.windows(2).map(|pair| (pair[0].value, pair[1].value));
        if let Some(operator) = function.strip_suffix("_over_time") {
            let mut values: Vec<_> = self.points.iter().map(|point| (point.value, point.weight)).collect();
            return Some(aggregate::reduce(operator, self.parameter, &mut values));
        }
        Some(match (function, self.points) {
            ("resets", _) => pairs.filter(|(a, b)| b < a).count() as f64,
            ("changes", _) => pairs.filter(|(a, b)| a != b && !(a.is_nan() && b.is_nan())).count() as f64,
            ("rate", [_, _, ..]) => self.extrapolated(true, seconds(self.end - self.start)),
            ("increase", [_, _, ..]) => self.extrapolated(true, 1.0),
            ("delta", [_, _, ..]) => self.extrapolated(false, 1.0),
            ("idelta", [.., a, b]) => b.value - a.value,
            ("irate", [.., a, b]) => {
                (if b.value < a.value { b.value } else { b.value - a.value }) / seconds(b.at - a.at)
            }
            ("deriv", [first, _, ..]) => self.regression(first.at).0,
            ("predict_linear", [_, _, ..]) => {
                let (slope, intercept) = self.regression(self.now);
                slope * self.parameter + intercept
            }
            _ => return None,
        })
    }

    /// The change over the whole range, divided by `divisor`, as Prometheus estimates it: samples are extended to
    /// a boundary that is about one scrape away, and otherwise by half a scrape interval. A counter is never
    /// extended below zero.
    fn extrapolated(&self, is_counter: bool, divisor: f64) -> f64 {
        let (first, last) = (self.points[0], self.points[self.points.len() - 1]);
        let (mut change, mut scrapes, mut previous) = (last.value - first.value, 0.0, first.value);
        for point in &self.points[1..] {
            if is_counter && point.value < previous {
                change += previous;
            }
            (scrapes, previous) = (scrapes + point.weight, point.value);
        }
        if is_counter {
            change += self.series.map_or(0.0, |series| series.hidden_increase(first.at, last.at));
        }
        let sampled = seconds(last.at - first.at);
        if self.is_widened {
            return change / sampled * seconds(self.end - self.start) / divisor;
        }
        let mut to_start = seconds(first.at - self.start);
        // A counter whose earlier samples were only thinned out did not start at zero within the range.
        let is_continued =
            first.weight > 1.0 && self.series.and_then(|series| series.value(self.start)).is_some();
        if is_counter && change > 0.0 && first.value >= 0.0 && !is_continued {
            to_start = to_start.min(sampled * (first.value / change));
        }
        let interval = sampled / scrapes;
        let extension =
            |gap: f64, weight: f64| if gap < interval * weight * 1.1 { gap } else { interval / 2.0 };
        let covered =
            sampled + extension(to_start, first.weight) + extension(seconds(self.end - last.at), last.weight);
        change * (covered / sampled / divisor)
    }

    /// The slope per second of the least-squares line, and its value at `origin`.
    fn regression(&self, origin: i64) -> (f64, f64) {
        let (mut n, mut x, mut y, mut xy, mut xx) = (0.0, 0.0, 0.0, 0.0, 0.0);
        // Relative to the first value, so that a constant has a slope of exactly 0.
        let base = self.points[0].value;
        for point in self.points {
            let (time, value, weight) = (seconds(point.at - origin), point.value - base, point.weight);
            n += weight;
            x += weight * time;
            y += weight * value;
            xy += weight * time * value;
            xx += weight * time * time;
        }
        let slope = (xy - x * y / n) / (xx - x * x / n);
        (slope, base + y / n - slope * x / n)
    }
}
