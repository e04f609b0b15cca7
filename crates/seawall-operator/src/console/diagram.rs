//! The picture of the topology: what the balancers route to, and what else runs.
//!
//! It has one box per service or system, so its size does not depend on the number of hosts. The arrows come from the
//! balancers' metrics. Their labels come from the route tables, for a user who may read those.

use std::collections::BTreeSet;

use askama::Template;
use futures_util::future::join_all;
use seawall_net::access::Level;
use seawall_net::systems;
use serde_json::Value;

use super::page::Page;
use super::view::{Badge, items, text};
use super::{services, topology};
use crate::inventory::UserService;
use crate::tsdb::Sample;

/// The balancers whose routes are read. Those of one cluster normally agree.
const BALANCERS_MAX: usize = 4;
/// Further routes to one box are only counted.
const ROUTES_MAX: usize = 3;
const SYSTEM_POOLS: &str = r#"max by (pool, service) (seawall_balancer_pool_info{kind="system"})"#;

#[derive(Template)]
#[template(path = "topology.html")]
pub(super) struct Diagram {
    balancer: Option<Node>,
    routed: Vec<Node>,
    unrouted: Vec<Node>,
}

struct Node {
    name: String,
    /// The CSS class. Never a name that a user has chosen.
    class: &'static str,
    /// Below `/console/`.
    path: String,
    badge: Badge,
    /// What it calls; empty if that is unknown.
    uses: String,
    /// `None` if no balancer has a pool for it.
    routes: Option<BTreeSet<String>>,
}

/// The balancers' responses to `GET /routes`.
pub(super) struct RouteTables(Vec<Value>);

impl RouteTables {
    pub(super) async fn fetch(page: &Page) -> RouteTables {
        let mut calls = Vec::new();
        for balancer in page.cluster.instances_of("balancer") {
            if balancer.health.is_serving() && calls.len() < BALANCERS_MAX {
                calls.push(page.fetch(balancer, Level::Read, "/routes"));
            }
        }

        let responses = join_all(calls).await;
        RouteTables(responses.into_iter().flatten().collect())
    }

    fn routes_to(&self, pool: &str) -> BTreeSet<String> {
        let routes = self.0.iter().flat_map(|table| items(&table["routes"]));
        routes.filter(|route| leads_to(route, pool)).map(describe).collect()
    }
}

/// A split lists its pools as `NAME=WEIGHT`.
fn leads_to(route: &Value, pool: &str) -> bool {
    let pools = text(&route["pool"]);
    pools == pool || pools.split(' ').filter_map(|part| part.rsplit_once('=')).any(|(name, _)| name == pool)
}

fn describe(route: &Value) -> String {
    let [host, path, conditions] = ["host", "path_prefix", "conditions"].map(|key| text(&route[key]));
    let host = if host == "*" { "" } else { host };

    match format!("{host}{path} {conditions}").trim() {
        "" => "any host".to_owned(),
        described => described.to_owned(),
    }
}

impl Diagram {
    pub(super) fn new(page: &Page, services: &[UserService], tables: &RouteTables) -> Diagram {
        let mut nodes = Vec::from_iter(services.iter().map(|service| Node::of_service(service, tables)));
        let mut balancer = None;

        let pools = page.console.series.samples(SYSTEM_POOLS, page.now);
        for system in topology::SYSTEMS {
            let routes = system_routes(system, &pools, tables);
            if routes.is_none() && page.cluster.instances_of(system).next().is_none() {
                continue;
            }

            let node = Node { routes, ..Node::of_system(system, topology::summary(&page.cluster, system)) };
            if system == "balancer" {
                balancer = Some(node);
            } else {
                nodes.push(node);
            }
        }

        if topology::running(&page.cluster).any(|system| systems::find(system).is_some()) {
            let database = topology::database(page);
            nodes.push(Node { path: "storage".to_owned(), ..Node::of_system("database", database) });
        }

        let (routed, unrouted) =
            nodes.into_iter().partition(|node| balancer.is_some() && node.routes.is_some());
        Diagram { balancer, routed, unrouted }
    }
}

fn system_routes(system: &str, pools: &[Sample], tables: &RouteTables) -> Option<BTreeSet<String>> {
    let mut routes = None;
    for Sample { labels, .. } in pools {
        let service = labels.get("service").unwrap_or_default();
        if service == system || systems::of_service(service).is_some_and(|owner| owner.name == system) {
            let pool = labels.get("pool").unwrap_or_default();
            routes.get_or_insert_with(BTreeSet::new).extend(tables.routes_to(pool));
        }
    }
    routes
}

impl Node {
    fn of_service(service: &UserService, tables: &RouteTables) -> Node {
        Node {
            // A list of addresses can then wrap between them.
            name: service.name.replace(',', ", "),
            class: "service",
            path: services::path(service),
            badge: services::health(service),
            uses: String::new(),
            routes: service.backends.map(|_| tables.routes_to(&service.name)),
        }
    }

    fn of_system(name: &'static str, badge: Badge) -> Node {
        let mut uses: Vec<&str> = Vec::new();
        if let Some(system) = systems::find(name) {
            uses.extend(system.needs);
            uses.push("database");
        }

        Node {
            name: name.to_owned(),
            class: name,
            path: format!("systems/{name}"),
            badge,
            uses: uses.join(", "),
            routes: None,
        }
    }

    /// The text on its arrow.
    fn label(&self) -> String {
        let routes = Vec::from_iter(self.routes.iter().flatten().map(String::as_str));
        if routes.len() <= ROUTES_MAX {
            return routes.join(", ");
        }
        format!("{} and {} more", routes[..ROUTES_MAX].join(", "), routes.len() - ROUTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn routes_of_a_pool_include_splits_and_are_merged_over_balancers() {
        let table = json!({"routes": [
            {"host": "shop.test", "path_prefix": "/api", "pool": "shop=9 shop-next=1"},
            {"host": "*", "conditions": "listener=app-shop", "pool": "shop"},
            {"host": "next.test", "pool": "shop-next"},
            {"host": "redirect.test", "pool": ""},
        ]});
        let tables = RouteTables(vec![table.clone(), table]);
        assert_eq!(Vec::from_iter(tables.routes_to("shop")), ["listener=app-shop", "shop.test/api"]);
    }
}
