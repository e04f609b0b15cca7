//! The registry's members, and its services with their instances and checks.
//!
//! The operator reads with its own token, so every name is checked against the user's scopes here.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use axum::response::Response;
use futures_util::future::try_join;
use seawall_net::access::{Level, Resource};
use seawall_net::resolve::with_port;
use serde_json::Value;

use super::page::{Page, in_time};
use super::view::{self, Badge, Tone, items, text};

/// Of a list of services, instances or keys.
pub(super) const ROWS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "registry.html")]
struct ServicesPage<'a> {
    page: &'a Page,
    services: Result<BTreeMap<&'a str, Service<'a>>, &'a String>,
}

#[derive(Default)]
struct Service<'a> {
    tags: BTreeSet<&'a str>,
    /// The number of checks with each status.
    checks: BTreeMap<Badge, usize>,
}

#[derive(Template)]
#[template(path = "service.html")]
struct ServicePage<'a> {
    instances: Result<Vec<Instance<'a>>, &'a String>,
}

struct Instance<'a> {
    id: &'a str,
    node: &'a str,
    address: String,
    /// Tags, and metadata as `key=value`.
    labels: Vec<String>,
    /// Each one's status, name and output.
    checks: Vec<(Badge, &'a str, &'a str)>,
}

impl Page {
    /// Whether the user's scopes hide any part of the registry.
    pub(super) fn is_registry_filtered(&self) -> bool {
        !self.allows("registry", Level::Read, Resource::Whole)
    }

    fn may_read_service(&self, name: &str) -> bool {
        self.allows("registry", Level::Read, Resource::Service(name))
    }
}

pub(super) async fn services(page: &Page) -> Response {
    let get = |path| page.console.context.peers.registry_json(path);
    let response =
        in_time(try_join(get("/v1/catalog/services?stale"), get("/v1/health/state/any?stale"))).await;
    let filter = page.query.text("filter").to_lowercase();
    let services = response.as_ref().map(|(catalog, checks)| {
        let mut services = BTreeMap::new();
        for (name, tags) in catalog.as_object().into_iter().flatten() {
            if page.may_read_service(name) && name.to_lowercase().contains(&filter) {
                services.insert(
                    name.as_str(),
                    Service { tags: items(tags).map(text).collect(), ..Service::default() },
                );
            }
        }
        for check in items(checks) {
            if let Some(service) = services.get_mut(text(&check["ServiceName"])) {
                *service.checks.entry(status(check)).or_default() += 1;
            }
        }
        services
    });
    page.live("Registry", &ServicesPage { page, services })
}

pub(super) async fn service(page: &Page) -> Response {
    let name = page.query.get("name").unwrap_or_default();
    if !page.may_read_service(name)
        && let Err(problem) = page.require("registry", Level::Read)
    {
        return page.error(&problem);
    }
    let path = format!("/v1/health/service/{}?stale&departed", view::encoded(name));
    let response = in_time(page.console.context.peers.registry_json(&path)).await;
    let instances = response.as_ref().map(|entries| {
        let readable =
            items(entries).filter(|entry| page.may_read_service(text(&entry["Service"]["Service"])));
        let mut instances: Vec<_> = readable.map(instance).collect();
        instances.sort_by_key(|instance| {
            std::cmp::Reverse(instance.checks.iter().map(|check| check.0.tone).max())
        });
        instances
    });
    page.live(&format!("Service: {name}"), &ServicePage { instances })
}

fn instance(entry: &Value) -> Instance<'_> {
    let (service, node) = (&entry["Service"], &entry["Node"]);
    let host = [&service["Address"], &node["Address"]].map(text).into_iter().find(|host| !host.is_empty());
    let port = service["Port"].as_u64().and_then(|port| port.try_into().ok());
    let meta = service["Meta"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", text(value)));
    Instance {
        id: text(&service["ID"]),
        node: text(&node["Node"]),
        address: with_port(host.unwrap_or_default(), port.unwrap_or_default()),
        labels: items(&service["Tags"]).map(|tag| text(tag).to_owned()).chain(meta).collect(),
        checks: items(&entry["Checks"])
            .map(|check| (status(check), text(&check["Name"]), text(&check["Output"])))
            .collect(),
    }
}

fn status(check: &Value) -> Badge {
    match text(&check["Status"]) {
        "passing" => Tone::Good.badge("passing"),
        "warning" => Tone::Warn.badge("warning"),
        other => Tone::Bad.badge(other),
    }
}
