//! Decides which requests concern federation, and serves its own endpoints.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use seawall_net::access::{Grant, Level, Resource};
use seawall_net::exchange::InlineResponse;
use serde::Serialize;

use super::Federation;
use super::fallback::Fallback;
use super::forward::{FORWARDED, rewrite};
use super::link::{Health, Link, SUMMARY_PATH};
use super::summary::{Counts, Page, Tally};
use crate::api::error::ApiError;
use crate::api::fields::Fields;
use crate::api::query::{Query, decode};
use crate::api::response::{KNOWN_LEADER, json, json_of};
use crate::api::route::route;
use crate::api::{Acls, Delegate, encode, limits};
use crate::error::{RaftError, RegistryError};
use crate::lookup::Lookup;
use crate::result::ReadResult;

const NAMES_PATH: &str = "/v1/catalog/datacenters";
const STATUS_PATH: &str = "/v1/federation/datacenters";
const HEALTH_PREFIX: &str = "/v1/health/service/";
/// Their bodies can name a datacenter.
const CATALOG_WRITES: [&str; 2] = ["/v1/catalog/register", "/v1/catalog/deregister"];
/// A server that has lost its leader must not go on confirming its summary.
const SUMMARY_WAIT_MAX: Duration = Duration::from_secs(2);

/// Whether Consul ignores `?dc=` on this path.
fn is_always_local(path: &str) -> bool {
    !path.starts_with("/v1/")
        || path.starts_with("/v1/agent/")
        || matches!(path, NAMES_PATH | "/v1/event/list")
}

#[async_trait]
impl Delegate for Federation {
    fn takes(&self, _: &Method, path: &str, query: &str) -> bool {
        let concerns_others = |part: &str| match part.split_once('=').unwrap_or((part, "")) {
            ("dc", name) => {
                let is_local = || decode(name, true).is_ok_and(|name| name == self.name());
                !(name.is_empty() || name == self.name() || is_always_local(path) || is_local())
            }
            ("fallback", _) => path.starts_with(HEALTH_PREFIX),
            _ => false,
        };
        query.split('&').any(concerns_others)
            || matches!(path, SUMMARY_PATH | STATUS_PATH)
            || ((path == NAMES_PATH || CATALOG_WRITES.contains(&path)) && !self.peers().links.is_empty())
    }

    async fn handle(&self, head: &Parts, body: Vec<u8>, grant: &Grant) -> Result<InlineResponse, ApiError> {
        let (path, (_, name)) = (head.uri.path(), route(head.method.as_str(), head.uri.path())?);
        let query = Query::parse(head.uri.query().unwrap_or_default())?;
        let in_body =
            CATALOG_WRITES.contains(&path).then(|| Fields::parse(&body).ok()?.string("datacenter").ok());
        let in_body = in_body.flatten().filter(|name| !name.is_empty());
        let datacenter = in_body.as_deref().or(query.non_empty("dc"));
        if let Some(other) = datacenter.filter(|name| *name != self.name() && !is_always_local(path)) {
            if head.headers.contains_key(FORWARDED) {
                let message = format!("this server is in datacenter {}, not in {other}", self.name());
                return Err(ApiError::new(StatusCode::MISDIRECTED_REQUEST, message));
            }
            let link = self.link(other).filter(|link| link.name == other);
            let Some(link) = link else {
                limits::check_identifier("datacenter", other)?;
                return Err(ApiError::internal("No path to datacenter"));
            };
            return self.forward(&link, head, &query, body, grant).await;
        }
        match path {
            SUMMARY_PATH => self.summary(head, &query, grant).await,
            STATUS_PATH => {
                let all: Vec<_> = self.nearest_first().iter().map(|link| status(link, grant)).collect();
                Ok(json_of(&all, query.flag("pretty")))
            }
            NAMES_PATH => {
                let names = [vec![self.name().to_owned()], self.other_datacenters()].concat();
                Ok(json_of(&names, query.flag("pretty")))
            }
            // For agents' DNS.
            _ if path.starts_with(HEALTH_PREFIX) && query.get("fallback") == Some("dns") => {
                if !may_read(grant, &name) {
                    let message = "Permission denied: the token may not read this service";
                    return Err(ApiError::new(StatusCode::FORBIDDEN, message));
                }
                let mut found =
                    self.dns_fallback(&name).await.map_err(|error| ApiError::internal(error.to_string()))?;
                crate::api::retain_instances(&mut found, grant.token());
                // A response without this header would tell the agent that there is a leader.
                let mut response = json(encode::read_result(&ReadResult::HealthService(found), false).body);
                let has_leader = if self.registry.has_leader() { "true" } else { "false" };
                response.headers.insert(KNOWN_LEADER, HeaderValue::from_static(has_leader));
                Ok(response)
            }
            _ if path.starts_with(HEALTH_PREFIX) && query.flag("fallback") => {
                Fallback { federation: self, head, query: &query, grant, service: &name }.respond().await
            }
            _ => self.local.respond(head, &rewrite(head, "", &["dc"]), body, grant).await,
        }
    }

    fn acls(&self) -> Option<&Acls> {
        Some(&self.acls)
    }

    fn lookup(&self) -> Option<&dyn Lookup> {
        Some(self)
    }
}

impl Federation {
    async fn summary(&self, head: &Parts, query: &Query, grant: &Grant) -> Result<InlineResponse, ApiError> {
        let (registry, started) = (&self.registry, self.registry.now());
        let (epoch, blocking) = (query.number("epoch", "Invalid epoch")?, query.blocking()?);
        // A token with other scopes sees other services, so its holder must start over.
        let scopes = xxhash_rust::xxh3::xxh3_64(
            format!("{:?}", grant.token().map(|token| (&token.scopes, &token.rules))).as_bytes(),
        );
        let position = |tally: &Tally| match blocking {
            Some((index, _)) if epoch == Some(tally.epoch ^ scopes) => index,
            _ => 0,
        };
        let mut tally = self.tally.get_or_init(|| Tally::start(registry)).clone();
        let is_counted = tally.wait_for(|tally| tally.epoch != 0).await.is_ok();
        if let Some((_, wait)) = blocking {
            let _watcher = self.start_waiting(head, "")?;
            tokio::select! {
                _ = tally.wait_for(|tally| tally.index != position(tally)) => {}
                _ = registry.tasks.sleep(wait.min(SUMMARY_WAIT_MAX)) => {}
            }
        }
        if !is_counted || !registry.can_serve_stale() || registry.has_lost_leader() {
            return Err(RegistryError::from(RaftError::NoLeader).into());
        }
        let mut page = {
            let tally = tally.borrow();
            Page { epoch: tally.epoch ^ scopes, ..tally.page(position(&tally)) }
        };
        page.services.retain(|name, _| may_read(grant, name));
        page.held_micros = registry.now().since(started).as_micros() as u64;
        Ok(json_of(&page, query.flag("pretty")))
    }
}

/// An element of `/v1/federation/datacenters`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DatacenterStatus {
    name: String,
    status: &'static str,
    error: Option<String>,
    round_trip_ms: Option<f64>,
    /// Of `services`. Both are `null` until the first summary has arrived.
    age_ms: Option<u64>,
    services: Option<BTreeMap<String, Counts>>,
}

fn status(link: &Link, grant: &Grant) -> DatacenterStatus {
    let status = match *link.health.borrow() {
        Health::Up => "up",
        Health::Stale => "stale",
        Health::Lost => "lost",
    };
    let replica = link.replica();
    let readable = replica.services.iter().filter(|((_, name), _)| may_read(grant, name));
    DatacenterStatus {
        name: link.name.clone(),
        status,
        error: replica.error.clone(),
        round_trip_ms: replica.round_trip.map(|time| time.as_micros() as f64 / 1000.0),
        age_ms: replica.confirmed_at.map(|at| link.clock.now().since(at).as_millis() as u64),
        services: replica
            .confirmed_at
            .map(|_| readable.map(|((_, name), counts)| (name.clone(), *counts)).collect()),
    }
}

fn may_read(grant: &Grant, service: &str) -> bool {
    grant.token().is_none_or(|token| token.allows("registry", Level::Read, Resource::Service(service)))
}
