//! The results of a load run, as a table or as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::recorder::millis;
use crate::table::{aligned, row};

/// Width of a [`Bin`], and thus the resolution of recovery times.
pub const BIN: Duration = Duration::from_millis(100);

/// Rows in the per-second table; a longer run shows only its worst seconds.
const SECONDS_SHOWN_MAX: usize = 30;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// The schedule's seed. The same seed sends the same requests at the same times.
    pub seed: u64,
    /// Seconds from the first scheduled start to the last response.
    pub lasted_s: f64,
    /// Scheduled arrivals, sent or not (`planned` is the name in stored reports).
    pub planned: u64,
    pub sent: u64,
    pub ok: u64,
    /// Arrivals not sent because of the in-flight limit.
    pub unsent: u64,
    /// Failures by kind, all operations together.
    pub errors: BTreeMap<String, u64>,
    /// Latency of all sent requests, including failed ones, from the scheduled start.
    pub latency: Latency,
    /// Delay between the scheduled start and the actual send.
    pub lag: Latency,
    /// One entry for each operation.
    pub operations: Vec<OperationReport>,
    /// One entry for each second, by scheduled start.
    pub seconds: Vec<Second>,
    /// When the schedule started, on the run's clock.
    #[serde(skip)]
    pub started: Mono,
    /// Success and failure every [`BIN`], by scheduled start.
    #[serde(skip)]
    pub bins: Vec<Bin>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OperationReport {
    /// The operation's name in the workload.
    pub name: String,
    pub sent: u64,
    pub ok: u64,
    /// Arrivals not sent because of the in-flight limit.
    pub unsent: u64,
    /// Failures by kind.
    pub errors: BTreeMap<String, u64>,
    /// Latency from the scheduled start.
    pub latency: Latency,
}

/// Percentiles, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// Median.
    pub p50_ms: f64,
    /// 90th percentile.
    pub p90_ms: f64,
    /// 99th percentile.
    pub p99_ms: f64,
    /// 99.9th percentile.
    pub p999_ms: f64,
    pub max_ms: f64,
}

/// The results of the requests scheduled in one second.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Seconds since the start of the load.
    pub at_s: u64,
    pub ok: u64,
    pub errors: u64,
    /// Arrivals not sent because of the in-flight limit.
    pub unsent: u64,
    /// Median latency in milliseconds.
    pub p50_ms: f64,
    /// 99th percentile latency in milliseconds.
    pub p99_ms: f64,
}

/// Counts of the requests scheduled within one [`BIN`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bin {
    pub ok: u32,
    /// Failed or unsent.
    pub bad: u32,
}

impl Latency {
    pub(super) fn from_histogram(histogram: &Histogram<u64>) -> Latency {
        let at = |quantile| millis(histogram.value_at_quantile(quantile));
        Latency {
            p50_ms: at(0.5),
            p90_ms: at(0.9),
            p99_ms: at(0.99),
            p999_ms: at(0.999),
            max_ms: millis(histogram.max()),
        }
    }
}

impl Report {
    /// Failed requests of one operation, excluding unsent ones.
    #[must_use]
    pub fn failed(&self, operation: &str) -> u64 {
        self.operations.iter().filter(|o| o.name == operation).flat_map(|o| o.errors.values()).sum()
    }

    /// Successful requests divided by all arrivals; 1 if there were none.
    #[must_use]
    pub fn success_ratio(&self) -> f64 {
        if self.planned == 0 { 1.0 } else { self.ok as f64 / self.planned as f64 }
    }

    /// Formats the operations, the errors by kind and the per-second timeline for a terminal.
    #[must_use]
    pub fn table(&self) -> String {
        let header = [
            "operation",
            "sent",
            "ok",
            "errors",
            "unsent",
            "p50 ms",
            "p90 ms",
            "p99 ms",
            "p99.9 ms",
            "max ms",
        ];
        let mut rows = vec![row(header)];
        let line = |name: &str, sent: u64, ok: u64, unsent: u64, errors: u64, l: &Latency| {
            let times = [l.p50_ms, l.p90_ms, l.p99_ms, l.p999_ms, l.max_ms].map(|ms| format!("{ms:.2}"));
            let counts = [sent, ok, errors, unsent].map(|n| n.to_string());
            [&[name.to_owned()][..], &counts, &times].concat()
        };
        for o in &self.operations {
            rows.push(line(&o.name, o.sent, o.ok, o.unsent, o.errors.values().sum(), &o.latency));
        }
        rows.push(line("all", self.sent, self.ok, self.unsent, self.errors.values().sum(), &self.latency));
        let mut text = aligned(&rows);
        let per_second = self.ok as f64 / self.lasted_s.max(f64::MIN_POSITIVE);
        text.push_str(&format!(
            "\n  {} arrivals in {:.1} s, seed {}; {per_second:.1} ok/s; latency from the scheduled start; \
             generator lag p99 {:.2} ms\n",
            self.planned, self.lasted_s, self.seed, self.lag.p99_ms
        ));
        for (kind, n) in &self.errors {
            text.push_str(&format!("  error: {kind}: {n}\n"));
        }
        text.push('\n');
        text.push_str(&self.timeline());
        text
    }

    fn timeline(&self) -> String {
        let mut shown: Vec<&Second> = self.seconds.iter().collect();
        let is_truncated = shown.len() > SECONDS_SHOWN_MAX;
        if is_truncated {
            // Worst first: by failures, then by p99.
            shown.sort_by(|a, b| {
                (b.errors + b.unsent).cmp(&(a.errors + a.unsent)).then(b.p99_ms.total_cmp(&a.p99_ms))
            });
            shown.truncate(SECONDS_SHOWN_MAX);
            shown.sort_by_key(|second| second.at_s);
        }
        let mut rows = vec![row(["second", "ok", "errors", "unsent", "p50 ms", "p99 ms"])];
        rows.extend(shown.iter().map(|s| {
            let counts = [s.at_s, s.ok, s.errors, s.unsent].map(|n| n.to_string()).to_vec();
            [counts, [s.p50_ms, s.p99_ms].map(|ms| format!("{ms:.2}")).to_vec()].concat()
        }));
        let mut text = aligned(&rows);
        if is_truncated {
            text.push_str(&format!("  (the worst {SECONDS_SHOWN_MAX} of {} seconds)\n", self.seconds.len()));
        }
        text
    }
}
