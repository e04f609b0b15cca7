//! The users' services: the balancers' pools, however their backends were started, and the supervised applications.

use std::collections::BTreeMap;

use seawall_policy::Wall;

use crate::scaling::AppStatus;
use crate::tsdb::{Labels, Sample, Tsdb};

const POOLS: &str = r#"max by (pool, service) (seawall_balancer_pool_info{kind="application"})"#;

#[derive(Debug, Clone, Default)]
pub(crate) struct UserService {
    /// The name of its pool, or without one that of the application.
    pub(crate) name: String,
    /// `None` if no balancer reports a pool for it, as for a worker.
    pub(crate) backends: Option<Count>,
    /// `None` if something other than the operator runs it.
    pub(crate) app: Option<AppStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) healthy: u32,
    pub(crate) expected: u32,
}

impl UserService {
    /// Whether its pool or its application has this name.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.name == name || self.app.as_ref().is_some_and(|app| app.name == name)
    }

    pub(crate) fn is_worker(&self) -> bool {
        self.app.as_ref().is_some_and(|app| app.worker)
    }

    /// Where the supervisors and the balancers disagree, the lower number of healthy instances counts.
    pub(crate) fn instances(&self) -> Option<Count> {
        let Some(app) = self.app.as_ref().filter(|app| app.desired > 0) else { return self.backends };
        let healthy = self.backends.map_or(app.healthy, |backends| backends.healthy.min(app.healthy));
        Some(Count { healthy, expected: app.desired })
    }

    /// The selector of its series `seawall_balancer_pool_{metric}`.
    pub(crate) fn series(&self, metric: &str) -> String {
        format!("seawall_balancer_pool_{metric}{}", Labels::new([("pool", self.name.as_str())]))
    }

    /// The selector of its counters of failed requests.
    pub(crate) fn error_series(&self) -> String {
        let labels = Labels::new([("pool", self.name.as_str()), ("class", "5xx")]);
        format!("seawall_balancer_pool_requests_total{labels}")
    }
}

/// Sorted by name.
pub(crate) fn list(tsdb: &Tsdb, apps: &[AppStatus], now: Wall) -> Vec<UserService> {
    let healthy = by_pool(tsdb, "healthy_backends", now);
    let expected = by_pool(tsdb, "backends", now);

    let mut services = Vec::new();
    for Sample { labels, .. } in query(tsdb, POOLS, now) {
        let Some(name) = labels.get("pool") else { continue };
        let service = labels.get("service");
        let counts = healthy.get(name).zip(expected.get(name));
        services.push(UserService {
            name: name.to_owned(),
            backends: counts.map(|(&healthy, &expected)| Count { healthy, expected }),
            app: apps.iter().find(|app| app.name == name || service == Some(app.service.as_str())).cloned(),
        });
    }

    for app in apps {
        if !services.iter().any(|service| service.is_named(&app.name)) {
            services.push(UserService { name: app.name.clone(), backends: None, app: Some(app.clone()) });
        }
    }

    services.sort_by(|a, b| a.name.cmp(&b.name));
    services.dedup_by(|a, b| a.name == b.name);
    services
}

/// Evaluates a built-in query. A failure is a missing value, which callers report as unknown.
pub(crate) fn query(tsdb: &Tsdb, text: &str, at: Wall) -> Vec<Sample> {
    let samples = text.parse().ok().and_then(|expr| tsdb.query(&expr, at).ok());
    samples.into_iter().flatten().filter(|sample| sample.value.is_finite()).collect()
}

fn by_pool(tsdb: &Tsdb, metric: &str, now: Wall) -> BTreeMap<String, u32> {
    let samples = query(tsdb, &format!("max by (pool) (seawall_balancer_pool_{metric})"), now);
    let entry = |sample: &Sample| Some((sample.labels.get("pool")?.to_owned(), sample.value as u32));
    samples.iter().filter_map(entry).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const NOW: Wall = Wall(1_800_000_000_000);

    /// Ten minutes of two balancers. At each, every pool gets 100 requests a second, of which one fails.
    pub(crate) fn balancers() -> Tsdb {
        let pools = [
            ("shop", "shop", "application", 2),
            ("unix:/run/a.sock", "", "application", 0),
            ("links", "links", "system", 3),
            ("chat", "chat", "unused", 0),
        ];

        let tsdb = Tsdb::default();
        for second in (0..=600_i64).step_by(15) {
            let pages = pools.map(|(pool, service, kind, healthy)| {
                format!(
                    r#"seawall_balancer_pool_info{{pool="{pool}",service="{service}",kind="{kind}"}} 1
                    seawall_balancer_pool_backends{{pool="{pool}"}} 3
                    seawall_balancer_pool_healthy_backends{{pool="{pool}"}} {healthy}
                    seawall_balancer_pool_availability_objective_ratio{{pool="{pool}"}} 0.96
                    seawall_balancer_pool_requests_total{{pool="{pool}",class="2xx"}} {}
                    seawall_balancer_pool_requests_total{{pool="{pool}",class="5xx"}} {second}"#,
                    99 * second
                )
            });
            let at = Wall(NOW.0 - (600 - second) * 1000);
            for instance in ["a", "b"] {
                tsdb.record(&Labels::new([("instance", instance)]), at, Some(&pages.join("\n")));
            }
        }
        tsdb
    }

    /// The worker `mailer`, the application `shop`, and a static pool that is down.
    pub(crate) fn services(tsdb: &Tsdb) -> Vec<UserService> {
        let apps = ["shop", "mailer"].map(|name| AppStatus {
            name: name.to_owned(),
            service: name.to_owned(),
            worker: name == "mailer",
            desired: 4,
            healthy: 4,
            ..AppStatus::default()
        });
        list(tsdb, &apps, NOW)
    }

    #[test]
    fn pools_and_workers_are_listed_once_without_seawalls_own() {
        let services = services(&balancers());
        let found =
            Vec::from_iter(services.iter().map(|service| (service.name.as_str(), service.instances())));
        let expected = [
            ("mailer", Some(Count { healthy: 4, expected: 4 })),
            ("shop", Some(Count { healthy: 2, expected: 4 })),
            ("unix:/run/a.sock", Some(Count { healthy: 0, expected: 3 })),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn name_cannot_change_a_query() {
        let service = UserService { name: "\\\"} or up{a=\"\n".to_owned(), ..UserService::default() };
        assert!(balancers().query(&service.series("info").parse().unwrap(), NOW).unwrap().is_empty());
    }
}
