//! The operator's metrics about itself.

use seawall_net::telemetry::Scope;

use crate::collect::{Cluster, Health};
use crate::tsdb::Usage;

pub(crate) fn update(scope: &Scope, cluster: &Cluster, usage: Usage) {
    let instances = scope.gauges::<[(&str, &str); 1]>("instances", "Known instances, by health");
    for health in [Health::Ready, Health::Degraded, Health::NotReady, Health::Draining, Health::Down] {
        let count = cluster.instances.iter().filter(|instance| instance.health == health).count();
        instances.get_or_create(&[("health", health.as_str())]).set(count as i64);
    }
    for (name, help, value) in [
        ("registry_readable", "1 if the list of instances is current", usize::from(cluster.error.is_none())),
        ("series", "Series in memory", usage.series),
        ("series_dropped", "Series in the last scrapes that a limit kept out", usage.dropped),
        ("series_bytes", "Estimated memory of all series", usage.bytes),
    ] {
        scope.gauge(name, help).set(value as i64);
    }
}
