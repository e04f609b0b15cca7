//! The queries behind the charts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_policy::Wall;

use super::chart::{Chart, Line};
use super::page::Page;
use super::view::Unit;
use crate::Context;
use crate::inventory::UserService;
use crate::promql::Expr;
use crate::tsdb::{Sample, Tsdb};

/// Stands for a period's window in a query.
const WINDOW: &str = "$window";
/// Cached range queries, of 2 KiB each. Services come and go, so a full cache is emptied.
const RANGES_MAX: usize = 2_048;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    /// In URLs.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) seconds: i64,
    pub(super) step_seconds: i64,
    /// For rates. Holds two samples of the resolution that the series have at this age.
    window_seconds: u64,
}

pub(super) const PERIODS: [Period; 5] = [
    Period { name: "5m", label: "5 min", seconds: 300, step_seconds: 5, window_seconds: 10 },
    Period { name: "1h", label: "1 hour", seconds: 3600, step_seconds: 30, window_seconds: 60 },
    Period { name: "6h", label: "6 hours", seconds: 6 * 3600, step_seconds: 240, window_seconds: 300 },
    Period { name: "24h", label: "24 hours", seconds: 24 * 3600, step_seconds: 900, window_seconds: 1500 },
    Period { name: "7d", label: "7 days", seconds: 7 * 24 * 3600, step_seconds: 7200, window_seconds: 9000 },
];

impl Page {
    pub(super) fn period(&self) -> Period {
        PERIODS.into_iter().find(|period| period.name == self.query.text("period")).unwrap_or(PERIODS[0])
    }
}

/// A value for each step of a period, oldest first.
pub(super) type Points = Arc<[Option<f64>]>;

/// A chart's title, its unit, and each line's name and query.
pub(super) struct Panel(pub(super) &'static str, pub(super) Unit, pub(super) Vec<(&'static str, String)>);

/// The request rate, the share of errors, and the latency.
pub(super) fn traffic(system: &str) -> [Panel; 3] {
    let rate = |series: &str| format!("sum(rate(seawall_{system}_{series}[{WINDOW}]))");
    let mut requests = rate("http_requests_total");
    let mut errors = rate(r#"http_requests_total{class="5xx"}"#);
    let mut buckets = buckets(&format!("{system}_http_request"));
    if system == "graph" {
        let (commands, timed) = (rate("resp_commands_total"), rate("resp_wait_seconds_count"));
        requests += &format!(" + {commands}");
        errors += &format!(" + {}", rate("resp_failures_total"));
        // Only commands that wait are timed. The others take microseconds, so they count in every bucket.
        buckets +=
            &format!(" + {} + scalar(clamp_min({commands} - {timed}, 0))", self::buckets("graph_resp_wait"));
    }
    traffic_panels(&requests, &errors, &buckets)
}

/// The same for one of the users' services, as the balancers' clients saw it.
pub(super) fn service_traffic(service: &UserService) -> [Panel; 3] {
    let requests = format!("sum(rate({}[{WINDOW}]))", service.series("requests_total"));
    let errors = format!("sum(rate({}[{WINDOW}]))", service.error_series());
    let buckets = format!("sum by (le) (rate({}[{WINDOW}]))", service.series("request_seconds_bucket"));
    traffic_panels(&requests, &errors, &buckets)
}

fn traffic_panels(requests: &str, errors: &str, buckets: &str) -> [Panel; 3] {
    [
        Panel("Requests", Unit::PerSecond, vec![("", requests.to_owned())]),
        Panel("Errors", Unit::Ratio, vec![("", format!("({errors}) / ({requests})"))]),
        latency("Latency", buckets),
    ]
}

/// The rates of the buckets of the histogram `seawall_{name}_seconds`.
pub(super) fn buckets(name: &str) -> String {
    format!("sum by (le) (rate(seawall_{name}_seconds_bucket[{WINDOW}]))")
}

pub(super) fn latency(title: &'static str, buckets: &str) -> Panel {
    let line = |(name, quantile)| (name, format!("histogram_quantile({quantile}, {buckets})"));
    Panel(title, Unit::Seconds, [("p95", 0.95), ("p50", 0.5)].map(line).into())
}

pub(super) struct Series {
    tsdb: Arc<Tsdb>,
    scrape_interval: Duration,
    /// Each range query's last end and result, which all browsers share.
    ranges: Mutex<HashMap<String, (Wall, Points)>>,
}

impl Series {
    pub(super) fn new(context: &Context, scrape_interval: Duration) -> Series {
        Series { tsdb: context.tsdb.clone(), scrape_interval, ranges: Mutex::default() }
    }

    /// The current samples that are numbers. A query that fails has none.
    pub(super) fn samples(&self, query: &str, now: Wall) -> Vec<Sample> {
        let samples = self.parse(query, PERIODS[0]).and_then(|expr| self.tsdb.query(&expr, now).ok());
        samples.into_iter().flatten().filter(|sample| sample.value.is_finite()).collect()
    }

    pub(super) fn value(&self, query: &str, now: Wall) -> Option<f64> {
        self.samples(query, now).first().map(|sample| sample.value)
    }

    pub(super) fn chart(&self, Panel(title, unit, lines): &Panel, period: Period, now: Wall) -> Chart {
        let line = |(name, query): &(&'static str, String)| Line {
            name,
            current: self.value(query, now),
            points: self.points(query, period, now),
        };
        Chart { title, unit: *unit, period, end: end(period, now), lines: lines.iter().map(line).collect() }
    }

    pub(super) fn points(&self, query: &str, period: Period, now: Wall) -> Points {
        let (key, end) = (format!("{} {query}", period.name), end(period, now));
        let ranges = || self.ranges.lock();
        if let Some((_, points)) = ranges().get(&key).filter(|(cached, _)| *cached == end) {
            return points.clone();
        }
        let (start, step) = (Wall(end.0 - period.seconds * 1000), period.step_seconds * 1000);
        let range = |expr| self.tsdb.query_range(&expr, start, end, Duration::from_millis(step as u64)).ok();
        let found = self.parse(query, period).and_then(range).and_then(|mut series| series.pop());
        let mut points = vec![None; (period.seconds / period.step_seconds) as usize + 1];
        for (at, value) in found.into_iter().flat_map(|series| series.points) {
            points[((at.0 - start.0) / step) as usize] = value.is_finite().then_some(value);
        }
        let points = Points::from(points);
        if ranges().len() >= RANGES_MAX {
            ranges().clear();
        }
        ranges().insert(key, (end, points.clone()));
        points
    }

    fn parse(&self, query: &str, period: Period) -> Option<Expr> {
        let window = Duration::from_secs(period.window_seconds).max(self.scrape_interval * 3);
        let parsed = query.replace(WINDOW, &format!("{}ms", window.as_millis())).parse();
        debug_assert!(parsed.is_ok(), "{query}: {parsed:?}");
        parsed.ok()
    }
}

/// A whole step, so that a curve moves without changing its shape. A long step is divided, so that the chart is not
/// hours behind.
fn end(period: Period, now: Wall) -> Wall {
    Wall(now.0 - now.0.rem_euclid(period.step_seconds.min(60) * 1000))
}
