//! Whether users' services have their healthy instances. Seawall's own systems are judged by their instances instead.

use std::collections::BTreeMap;

use super::Findings;
use crate::health::services::{Count, Kind, Pool};
use crate::health::{Level, Observation, checks};

pub(super) fn check(seen: &Observation, found: &mut Findings) {
    // A container's health check uses `--local`, and restarting Seawall would not repair a service.
    if seen.is_partial {
        return;
    }

    // An operator that is cut off sees too few instances, so the best view counts.
    let mut applications = BTreeMap::<&str, Count>::new();
    for (name, count) in seen.instance_signals().flat_map(|(_, signals)| &signals.services.applications) {
        let best = applications.entry(name).or_default();
        *best = (*best).max(*count);
    }
    applications.retain(|_, count| count.healthy < count.expected);

    for (name, Count { healthy, expected }) in &applications {
        let message = format!("{name} has {healthy} of {expected} healthy instances");
        let check = if *healthy == 0 { checks::SERVICE_DOWN } else { checks::SERVICE_INSTANCES };
        found.add(check, level(*healthy), name, message);
    }

    // Each balancer has its own clients, so there every view counts.
    for (balancer, signals) in seen.instance_signals() {
        for (name, pool) in signals.services.pools.iter().filter(|(_, pool)| pool.kind == Kind::Application) {
            let is_reported =
                applications.get(name.as_str()).is_some_and(|own| own.healthy <= pool.backends.healthy);
            if !is_reported {
                check_pool(name, pool, &balancer.host, found);
            }
        }
    }
}

fn check_pool(name: &str, pool: &Pool, host: &str, found: &mut Findings) {
    let Count { healthy, expected } = pool.backends;
    if healthy == 0 {
        let message = format!("{name} has no healthy backend at the balancer on {host}");
        found.add(checks::SERVICE_DOWN, Level::Failing, name, message);
    } else if healthy < expected.saturating_sub(pool.unchecked) {
        let message = format!("{name} has {healthy} of {expected} healthy backends");
        found.add(checks::SERVICE_DEGRADED, level(healthy), name, message);
    }
}

fn level(healthy: u32) -> Level {
    match healthy {
        0 => Level::Failing,
        1 => Level::NoRedundancy,
        _ => Level::Warning,
    }
}
