//! The state of users' services, from the metrics of a balancer (pools) or an operator (applications).

use std::collections::BTreeMap;

/// One instance's view.
#[derive(Debug, Clone, Default)]
pub struct Services {
    pub pools: BTreeMap<String, Pool>,
    pub applications: BTreeMap<String, Count>,
}

#[derive(Debug, Clone, Default)]
pub struct Pool {
    /// Empty for a static list of backends.
    pub service: String,
    pub kind: Kind,
    pub backends: Count,
    /// The expected backends that await their first check.
    pub unchecked: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Kind {
    /// It has no route, or only a default route to a system that has not been seen.
    #[default]
    Unused,
    /// One of Seawall's own.
    System,
    Application,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Count {
    pub healthy: u32,
    /// The listed backends, or the desired instances.
    pub expected: u32,
}

impl Services {
    /// Takes one line of `/metrics`, and ignores those of other metrics.
    pub(super) fn record(&mut self, series: &str, value: &str) {
        let Some((name, labels)) = series.split_once('{') else { return };
        let Ok(value) = value.parse::<u32>() else { return };

        match name {
            "seawall_balancer_pool_backends" => self.pool(labels).backends.expected = value,
            "seawall_balancer_pool_healthy_backends" => self.pool(labels).backends.healthy = value,
            "seawall_balancer_pool_unchecked_backends" => self.pool(labels).unchecked = value,
            "seawall_operator_app_desired_instances" => self.application(labels).expected = value,
            "seawall_operator_app_healthy_instances" => self.application(labels).healthy = value,
            "seawall_balancer_pool_info" => {
                let pool = self.pool(labels);
                pool.service = label(labels, "service").to_owned();
                pool.kind = match label(labels, "kind") {
                    "application" => Kind::Application,
                    "system" => Kind::System,
                    _ => Kind::Unused,
                };
            }
            _ => {}
        }
    }

    fn pool(&mut self, labels: &str) -> &mut Pool {
        self.pools.entry(label(labels, "pool").to_owned()).or_default()
    }

    fn application(&mut self, labels: &str) -> &mut Count {
        self.applications.entry(label(labels, "app").to_owned()).or_default()
    }
}

/// The values of these metrics' labels contain no quotes.
fn label<'a>(labels: &'a str, key: &str) -> &'a str {
    let rest = labels.split_once(&format!("{key}=\"")).map_or("", |(_, rest)| rest);
    rest.split('"').next().unwrap_or_default()
}
