//! Metrics by pool. Every series exists from the start, so an empty pool reports 0 and `rate` sees the first error.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use seawall_net::telemetry::{Gauge, Scope};
use seawall_policy::Mono;

use super::{BOUNDS_MS, BUCKETS, CLASSES, PoolTraffic};
use crate::backend_metrics::label;
use crate::config::Timeout;
use crate::own_services;
use crate::pool::Pool;
use crate::table::Table;

/// Pools with series of their own. At 28 series each, they and the backends' stay below the operator's 20,000 per target.
const POOLS_MAX: usize = 250;
/// The default of a pool's `availability`, in percent.
const AVAILABILITY: f64 = 99.9;
/// The default of a pool's `latency_objective`.
const LATENCY_OBJECTIVE: Duration = Duration::from_secs(1);

/// By the value of the label `pool`.
type Rows = BTreeMap<String, Row>;

#[derive(Debug)]
struct Row {
    service: String,
    kind: &'static str,
    backends: i64,
    healthy: i64,
    unchecked: i64,
    availability: f64,
    latency_objective: f64,
    classes: [u64; CLASSES.len()],
    buckets: [u64; BUCKETS],
    sum_seconds: f64,
}

/// The part of each row that one metric shows.
#[derive(Debug, Clone, Copy)]
enum Column {
    Info,
    Requests,
    Latency,
    Count(fn(&Row) -> i64),
    Objective(fn(&Row) -> f64),
}

const METRICS: [(&str, &str, Column); 8] = [
    ("pool_info", "A pool's service, and its kind: application, system or unused", Column::Info),
    (
        "pool_requests",
        "Responses to a pool's clients, the balancer's own included, by status class",
        Column::Requests,
    ),
    ("pool_request_seconds", "Time until a pool's client got a response head or gave up", Column::Latency),
    ("pool_backends", "Backends of a pool that are not drained", Column::Count(|row| row.backends)),
    (
        "pool_healthy_backends",
        "Backends of a pool that pass their checks and are not ejected or drained",
        Column::Count(|row| row.healthy),
    ),
    (
        "pool_unchecked_backends",
        "Backends of a pool that await their first check",
        Column::Count(|row| row.unchecked),
    ),
    (
        "pool_availability_objective_ratio",
        "Share of a pool's requests that should succeed",
        Column::Objective(|row| row.availability),
    ),
    (
        "pool_latency_objective_seconds",
        "Latency that a pool's p95 should stay below",
        Column::Objective(|row| row.latency_objective),
    ),
];

/// The library's histogram takes a lock for each observation, and cannot be set from counts.
#[derive(Debug, Clone)]
struct Metric {
    column: Column,
    rows: Arc<ArcSwap<Rows>>,
}

pub(crate) struct PoolMetrics {
    metrics: Vec<Metric>,
    omitted: Gauge,
}

impl PoolMetrics {
    pub(crate) fn new(scope: &Scope) -> PoolMetrics {
        let mut metrics = Vec::new();
        for (name, help, column) in METRICS {
            metrics.push(scope.metric(name, help, || Metric { column, rows: Arc::default() }));
        }
        PoolMetrics {
            metrics,
            omitted: scope.gauge("pools_omitted", "Pools without series, because of the limit"),
        }
    }

    /// Exports the pools of `table`, and no others.
    pub(crate) fn update(&self, table: &Table, now: Mono) {
        let mut rows = Rows::new();
        for (index, pool) in table.pools.iter().enumerate().take(POOLS_MAX) {
            // A named pool and a service may have the same name. Their requests are added up.
            let row = rows.entry(label(&pool.id.to_string()));
            row.or_insert_with(|| Row::new(pool, kind(table, index), now)).add(&pool.traffic);
        }

        let rows = Arc::new(rows);
        for metric in &self.metrics {
            metric.rows.store(rows.clone());
        }
        self.omitted.set(table.pools.len().saturating_sub(POOLS_MAX) as i64);
    }
}

fn kind(table: &Table, index: usize) -> &'static str {
    let pool = &table.pools[index];
    if !table.is_routed(index) || own_services::has_never_run(pool, &table.config) {
        "unused"
    } else if own_services::is_system(pool) {
        "system"
    } else {
        "application"
    }
}

impl Row {
    fn new(pool: &Pool, kind: &'static str, now: Mono) -> Row {
        let own = &pool.settings.own;
        let health = pool.health(now);
        Row {
            service: label(own.service.as_deref().unwrap_or_default()),
            kind,
            backends: health.total as i64,
            healthy: health.up as i64,
            unchecked: health.unchecked as i64,
            // A plain division turns 99.9 into 0.9990000000000001.
            availability: own.availability.unwrap_or(AVAILABILITY) * 1e6 / 1e8,
            latency_objective: Timeout::or(own.latency_objective, LATENCY_OBJECTIVE).as_secs_f64(),
            classes: [0; CLASSES.len()],
            buckets: [0; BUCKETS],
            sum_seconds: 0.0,
        }
    }

    fn add(&mut self, traffic: &PoolTraffic) {
        for (index, sum) in self.classes.iter_mut().enumerate() {
            *sum += traffic.0.sum(|shard| &shard.classes[index]);
        }
        for (index, sum) in self.buckets.iter_mut().enumerate() {
            *sum += traffic.0.sum(|shard| &shard.buckets[index]);
        }
        self.sum_seconds += traffic.0.sum(|shard| &shard.sum_micros) as f64 / 1e6;
    }

    fn encode(&self, pool: &str, column: Column, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        let labels = [("pool", pool)];
        match column {
            Column::Count(value) => encoder.encode_family(&labels)?.encode_gauge(&value(self))?,
            Column::Objective(value) => encoder.encode_family(&labels)?.encode_gauge(&value(self))?,
            Column::Info => {
                let labels = [("pool", pool), ("service", self.service.as_str()), ("kind", self.kind)];
                encoder.encode_family(&labels)?.encode_gauge(&1_i64)?;
            }
            Column::Requests => {
                for (class, count) in CLASSES.into_iter().zip(self.classes) {
                    let labels = [("pool", pool), ("class", class)];
                    encoder.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
                }
            }
            Column::Latency => {
                let bounds = BOUNDS_MS.into_iter().map(|bound| bound as f64 / 1e3).chain([f64::INFINITY]);
                let buckets = Vec::from_iter(bounds.zip(self.buckets));
                let count = self.buckets.iter().sum();
                encoder.encode_family(&labels)?.encode_histogram::<NoLabelSet>(
                    self.sum_seconds,
                    count,
                    &buckets,
                    None,
                )?;
            }
        }
        Ok(())
    }
}

impl EncodeMetric for Metric {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.rows.load_full().iter().try_for_each(|(pool, row)| row.encode(pool, self.column, &mut encoder))
    }

    fn metric_type(&self) -> MetricType {
        match self.column {
            Column::Requests => MetricType::Counter,
            Column::Latency => MetricType::Histogram,
            Column::Info | Column::Count(_) | Column::Objective(_) => MetricType::Gauge,
        }
    }
}
