//! `GET /traffic`: the current counts of a service's backends. The operator drains instances and judges new versions
//! by them, so they are read per request, and include the backends that have left the pool.

use std::collections::BTreeMap;

use seawall_policy::{Mono, Wall, breaker};
use serde::Serialize;

use super::{BOUNDS_MS, BUCKETS};
use crate::backend::Backend;
use crate::service::exclusion_reasons;
use crate::table::Table;

#[derive(Serialize)]
pub(crate) struct Report {
    /// When the balancer started. Counts are comparable only while this stays the same.
    started_ms: i64,
    /// Whether another process of this balancer may have more requests in flight.
    pub(crate) partial: bool,
    /// The number of pools that take their backends from the service.
    pools: usize,
    /// An address appears once for each pool that has or had it.
    backends: Vec<BackendReport>,
}

#[derive(Serialize)]
struct BackendReport {
    address: String,
    listed: bool,
    eligible: bool,
    /// Also true while its breaker is not closed.
    ejected: bool,
    in_flight: usize,
    counts: Counts,
}

#[derive(Serialize)]
struct Counts {
    attempts: u64,
    responses: u64,
    server_errors: u64,
    failures: u64,
    /// Responses below 500, by the upper bound of their bucket. Not cumulative.
    latency_ms: BTreeMap<u64, u64>,
}

impl Report {
    pub(crate) fn new(table: &Table, service: &str, started: Wall, now: Mono) -> Report {
        let mut report = Report { started_ms: started.0, partial: false, pools: 0, backends: Vec::new() };
        for pool in table.pools.iter().filter(|pool| pool.settings.own.service.as_deref() == Some(service)) {
            report.pools += 1;
            for (member, reason) in pool.members.iter().zip(exclusion_reasons(pool, &pool.health(now), now)) {
                let unlisted = BackendReport::unlisted(&member.backend, now);
                report.backends.push(BackendReport { listed: true, eligible: reason.is_none(), ..unlisted });
            }
        }

        let removed = table.removed.iter().filter(|(own, _)| own == service);
        report.backends.extend(removed.map(|(_, backend)| BackendReport::unlisted(backend, now)));

        // A static backup may be a Unix socket, which is no instance of the service.
        report.backends.retain(|backend| !backend.address.starts_with("unix:"));
        report
    }
}

impl BackendReport {
    fn unlisted(backend: &Backend, now: Mono) -> BackendReport {
        let mut buckets = [0; BUCKETS];
        for (index, count) in buckets.iter_mut().enumerate() {
            *count = backend.traffic.0.sum(|shard| &shard.buckets[index]);
        }

        let server_errors = backend.traffic.0.sum(|shard| &shard.server_errors);
        let is_closed = matches!(backend.breaker_state(now), breaker::State::Closed);

        BackendReport {
            address: backend.address().to_string(),
            listed: false,
            eligible: false,
            ejected: backend.ejected_until(now).is_some() || !is_closed,
            in_flight: backend.in_flight(),
            counts: Counts {
                attempts: backend.requests(),
                responses: buckets.iter().sum::<u64>() + server_errors,
                server_errors,
                failures: backend.failures(),
                latency_ms: BOUNDS_MS.into_iter().zip(buckets).collect(),
            },
        }
    }
}
