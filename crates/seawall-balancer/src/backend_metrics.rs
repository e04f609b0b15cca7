//! Metrics per backend. They are copied from the backends' state once a second, so a request pays nothing
//! for them.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use prometheus_client::encoding::EncodeLabelSet;
use seawall_net::telemetry::{Counter, Family, Gauge, Scope};
use seawall_policy::placement::hash;
use seawall_policy::{Mono, breaker};

use crate::backend::Health;
use crate::service::exclusion_reasons;
use crate::table::Table;

/// Backends with series of their own. At six series each, a scrape stays near 1 MiB.
const BACKENDS_MAX: usize = 2_000;
/// A pool without a name is labelled with its addresses, of which it may have 1,000.
const LABEL_CHARS_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    pool: String,
    backend: String,
}

pub(crate) struct BackendMetrics {
    up: Family<Labels, Gauge>,
    eligible: Family<Labels, Gauge>,
    breaker_open: Family<Labels, Gauge>,
    in_flight: Family<Labels, Gauge>,
    requests: Family<Labels, Counter>,
    failures: Family<Labels, Counter>,
    omitted: Gauge,
    queued: Gauge,
    exported: HashSet<Labels>,
}

impl BackendMetrics {
    pub(crate) fn new(scope: &Scope) -> BackendMetrics {
        let metrics = BackendMetrics {
            up: scope.gauges("pool_backend_up", "1 if the backend passes its checks and is not ejected"),
            eligible: scope.gauges("pool_backend_eligible", "1 if the backend may receive new requests"),
            breaker_open: scope.gauges("pool_backend_breaker_open", "1 if the breaker is open or half-open"),
            in_flight: scope.gauges("pool_backend_in_flight", "Requests and connections at the backend"),
            requests: scope.counters("pool_backend_requests", "Attempts started at the backend"),
            failures: scope.counters("pool_backend_failures", "Failed attempts at the backend"),
            omitted: scope.gauge("pool_backends_omitted", "Backends without series, because of the limit"),
            queued: scope.gauge("queued", "Requests and connections that wait for a slot at a backend"),
            exported: HashSet::new(),
        };
        // The scope outlives a restart of the balancer.
        metrics.gauges().into_iter().for_each(Family::clear);
        metrics.counters().into_iter().for_each(Family::clear);
        metrics
    }

    fn gauges(&self) -> [&Family<Labels, Gauge>; 4] {
        [&self.up, &self.eligible, &self.breaker_open, &self.in_flight]
    }

    fn counters(&self) -> [&Family<Labels, Counter>; 2] {
        [&self.requests, &self.failures]
    }

    /// Exports the backends of `table`, and removes the series of all others.
    pub(crate) fn update(&mut self, table: &Table, now: Mono) {
        let (mut current, mut omitted) = (HashSet::new(), 0);
        for pool in &table.pools {
            let room = BACKENDS_MAX - current.len();
            omitted += pool.members.len().saturating_sub(room);
            if room == 0 {
                continue;
            }
            let (name, reasons) =
                (label(&pool.id.to_string()), exclusion_reasons(pool, &pool.health(now), now));
            for (member, reason) in pool.members.iter().zip(reasons).take(room) {
                let backend = &member.backend;
                let labels = Labels { pool: name.clone(), backend: label(&backend.address().to_string()) };
                // A named pool and a service may have the same name. The first one is exported.
                if !current.insert(labels.clone()) {
                    continue;
                }
                let is_up = backend.health() == Health::Up && backend.ejected_until(now).is_none();
                let is_closed = matches!(backend.breaker_state(now), breaker::State::Closed);
                self.up.get_or_create(&labels).set(is_up.into());
                self.eligible.get_or_create(&labels).set(reason.is_none().into());
                self.breaker_open.get_or_create(&labels).set((!is_closed).into());
                self.in_flight.get_or_create(&labels).set(backend.in_flight().try_into().unwrap_or(i64::MAX));
                self.requests.get_or_create(&labels).inner().store(backend.requests(), Ordering::Relaxed);
                self.failures.get_or_create(&labels).inner().store(backend.failures(), Ordering::Relaxed);
            }
        }
        for labels in self.exported.difference(&current) {
            for family in self.gauges() {
                family.remove(labels);
            }
            for family in self.counters() {
                family.remove(labels);
            }
        }
        self.omitted.set(omitted.try_into().unwrap_or(i64::MAX));
        self.exported = current;

        let queues = table.pools.iter().filter_map(|pool| pool.queue.as_ref());
        self.queued.set(queues.map(|queue| queue.waiting()).sum::<usize>().try_into().unwrap_or(i64::MAX));
    }
}

/// `text` without characters that would need escaping. A long one is cut, and ends in a hash of the whole.
pub(crate) fn label(text: &str) -> String {
    let safe = |c: char| if c == '"' || c == '\\' || c.is_control() { '_' } else { c };
    let start: String = text.chars().take(LABEL_CHARS_MAX).map(safe).collect();
    match text.chars().nth(LABEL_CHARS_MAX) {
        Some(_) => format!("{start}~{:016x}", hash::of(text.as_bytes())),
        None => start,
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::Outcome;

    use super::*;
    use crate::fixture::{NOW, balancer, table};

    #[test]
    fn series_follow_the_backends_up_to_a_limit() {
        let (balancer, scope) = balancer("[pool.app]\nbackends = ['127.0.0.1:1']\n[[route]]\npool = 'app'");
        let (first, mut metrics) = (balancer.table(), BackendMetrics::new(&scope));
        let backend = &first.pools[0].members[0].backend;
        backend.begin(backend.admit(NOW), NOW).end(Outcome::Failed, false, NOW);
        metrics.update(&first, NOW);
        let page = scope.encode();
        for (name, value) in [("up", 1), ("in_flight", 0), ("requests_total", 1), ("failures_total", 1)] {
            let line = format!("_pool_backend_{name}{{pool=\"app\",backend=\"127.0.0.1:1\"}} {value}\n");
            assert!(page.contains(&line), "{line} is missing from {page}");
        }

        let route = |n| {
            let backends: Vec<String> = (1..=700).map(|port| format!("127.0.1.{n}:{port}")).collect();
            format!("[[route]]\nhost = 'h{n}.test'\nbackends = {backends:?}\n")
        };
        metrics.update(&table(&[1, 2, 3].map(route).concat()), NOW);
        let page = scope.encode();
        assert!(!page.contains("pool=\"app\"") && page.contains("_pool_backends_omitted 100\n"));
        assert_eq!(page.matches("_pool_backend_up{").count(), BACKENDS_MAX);
    }
}
