//! The metrics that a policy names, as PromQL.

use seawall_net::systems::{self, SHARDED};

use super::config::{Config, DriverKind};
use crate::Context;
use crate::promql::Expr;

/// The systems that can be scaled. Any other name is a service of the user's.
pub(super) const SYSTEMS: [&str; SHARDED.len() + 1] = systems::names(&["balancer"], &[]);

const IN_FLIGHT: &str = "sum by (backend) (seawall_balancer_pool_backend_in_flight)";

pub(super) fn window(config: &Config) -> String {
    format!("[{}ms]", config.window.as_millis())
}

/// The query for one of a group's metrics. `workers` is this process's `up.workers`.
pub(super) fn text(config: &Config, name: &str, metric: &str, workers: usize) -> Option<String> {
    let group = config.group.get(name)?;
    if let Some(own) = group.metrics.get(metric) {
        return Some(own.clone());
    }
    let (service, window) = (group.service(name), window(config));
    if metric == "cpu" && group.is_application(name) {
        let seconds = format!("seawall_operator_app_cpu_seconds_total{{app=\"{name}\"}}");
        return Some(format!("max by (backend) (rate({seconds}{window}))"));
    }
    if !SYSTEMS.contains(&service) {
        return of_service(metric, &window);
    }
    // Local processes share the host's cores, so each is saturated when its own threads are.
    of_system(service, metric, &window, (group.driver == DriverKind::Local).then_some(workers))
}

pub(super) fn of_system(system: &str, metric: &str, window: &str, threads: Option<usize>) -> Option<String> {
    let process = |name: &str| format!("process_{name}{{system=\"{system}\"}}");
    let rate = |selector: &str| format!("rate(seawall_{system}_{selector}{window})");
    let quantile =
        |q| format!("histogram_quantile({q}, sum by (le) ({}))", rate("http_request_seconds_bucket"));
    Some(match (metric, system) {
        ("cpu", _) => {
            let cores = process("cpu_cores");
            let cores = threads.map(|threads| format!("clamp_max({cores}, {threads})")).unwrap_or(cores);
            format!("rate({}{window}) / {cores}", process("cpu_seconds_total"))
        }
        ("memory", _) => format!("{} / {}", process("resident_memory_bytes"), process("memory_max_bytes")),
        ("connection_usage", _) => format!("{} / {}", process("open_fds"), process("max_fds")),
        ("connections", "balancer" | "chat") => format!("seawall_{system}_connections"),
        ("connections", "graph") => "seawall_graph_resp_open".to_owned(),
        ("queue_depth", "feed") => "seawall_feed_request_queue_depth".to_owned(),
        ("queue_depth", "balancer") => {
            "sum by (instance) (seawall_balancer_pool_backend_in_flight)".to_owned()
        }
        // A backend's callers bypass the balancer.
        ("connections" | "queue_depth", _)
            if systems::find(system).is_some_and(|found| !found.is_backend) =>
        {
            IN_FLIGHT.to_owned()
        }
        ("requests", "graph") => format!(
            "sum by (instance) ({}) + sum by (instance) ({})",
            rate("http_requests_total"),
            rate("resp_commands_total")
        ),
        ("requests", _) => format!("sum by (instance) ({})", rate("http_requests_total")),
        ("errors", _) => {
            format!(
                "sum({}) / sum({})",
                rate("http_requests_total{class=\"5xx\"}"),
                rate("http_requests_total")
            )
        }
        ("p95", _) => quantile("0.95"),
        ("p99", _) => quantile("0.99"),
        _ => return None,
    })
}

/// What Seawall's balancers know of a service, and what Prometheus's client libraries export.
fn of_service(metric: &str, window: &str) -> Option<String> {
    let rate = |name| format!("sum by (backend) (rate(seawall_balancer_pool_backend_{name}_total{window}))");
    Some(match metric {
        "cpu" => format!("rate(process_cpu_seconds_total{window})"),
        "connections" | "queue_depth" => IN_FLIGHT.to_owned(),
        "requests" => rate("requests"),
        "errors" => format!("{} / {}", rate("failures"), rate("requests")),
        _ => return None,
    })
}

pub(super) struct Query {
    pub(super) metric: String,
    /// Whether the user wrote it.
    pub(super) is_custom: bool,
    expr: Option<Expr>,
}

impl Query {
    pub(super) fn new(metric: &str, text: Option<String>) -> Query {
        Query { metric: metric.to_owned(), is_custom: false, expr: text.and_then(|text| text.parse().ok()) }
    }

    /// The query for one of a group's metrics; see [`text`].
    pub(super) fn of_group(config: &Config, name: &str, metric: &str, workers: usize) -> Query {
        let is_custom = config.group.get(name).is_some_and(|group| group.metrics.contains_key(metric));
        Query { is_custom, ..Query::new(metric, text(config, name, metric, workers)) }
    }

    /// Each series' value, and the address of the instance that it is about.
    pub(super) fn series(&self, context: &Context) -> Vec<(Option<String>, f64)> {
        let samples =
            self.expr.as_ref().and_then(|expr| context.tsdb.query(expr, context.host.clock.wall()).ok());
        // Without requests these are 0 / 0, which must not prevent the scale-in of an idle group.
        let is_zero_if_idle = matches!(&*self.metric, "p95" | "p99" | "errors");
        let series = samples.into_iter().flatten().map(|sample| {
            let address = sample.labels.get("backend").or(sample.labels.get("instance")).map(str::to_owned);
            (address, if is_zero_if_idle && sample.value.is_nan() { 0.0 } else { sample.value })
        });
        series.filter(|(_, value)| value.is_finite() && *value >= 0.0).collect()
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::autoscale::METRICS;

    use super::*;

    #[test]
    fn every_built_in_query_parses() {
        for (metric, _) in METRICS {
            let texts = SYSTEMS.map(|system| of_system(system, metric, "[60s]", Some(1)));
            for text in texts.into_iter().chain([of_service(metric, "[60s]")]).flatten() {
                assert!(text.parse::<Expr>().is_ok(), "{text}");
            }
        }
    }
}
