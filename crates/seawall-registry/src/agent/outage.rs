//! What a read returns while the servers are away: their last response, with this node's instances as they are now.

use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderValue, StatusCode};
use seawall_net::exchange::InlineResponse;

use super::cache::{Contents, Entry, Key, Snapshot, elapsed};
use super::request::target;
use super::upstream::Secret;
use super::{Agent, escape};
use crate::api::error::ApiError;
use crate::api::query::{Query, decode};
use crate::api::response::{CONSISTENCY, INDEX, KNOWN_LEADER, LAST_CONTACT, json};
use crate::api::{encode, retain_instances};
use crate::machine::catalog::InstanceView;
use crate::machine::{INDEX_EMPTY, Status};
use crate::result::{ReadResult, worst_status};

/// The parameters with which a [`ServiceRead`] can be evaluated here. `near` only orders the result.
const KNOWN: [&str; 9] =
    ["dc", "departed", "max_stale", "near", "node-meta", "passing", "pretty", "stale", "tag"];

/// A read of one local service's instances. All such reads can be answered from one entry, which has every instance.
pub(super) struct ServiceRead {
    pub(super) name: String,
    is_health: bool,
    query: Query,
}

impl ServiceRead {
    pub(super) fn parse(target: &str, datacenter: &str) -> Option<ServiceRead> {
        let (path, text) = target.split_once('?').unwrap_or((target, ""));
        let health = path.strip_prefix("/v1/health/service/");
        let name = decode(health.or(path.strip_prefix("/v1/catalog/service/"))?, false).ok()?;
        let is_known =
            |part: &str| part.is_empty() || KNOWN.contains(&part.split('=').next().unwrap_or_default());
        let query = Query::parse(text)
            .ok()
            .filter(|query| query.passing().is_ok() && text.split('&').all(is_known))?;
        let is_local = query.non_empty("dc").is_none_or(|dc| dc == datacenter);
        is_local.then_some(ServiceRead { name, is_health: health.is_some(), query })
    }

    fn evaluate(&self, mut instances: Vec<InstanceView>) -> bytes::Bytes {
        let (tags, meta, passing) =
            (self.query.all("tag"), self.query.node_meta(), self.query.flag("passing"));
        instances.retain(|instance| {
            tags.iter().all(|tag| instance.service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag)))
                && meta.iter().all(|(key, value)| instance.node.meta.get(key) == Some(value))
                && !(self.is_health && passing && worst_status(&instance.checks) != Status::Passing)
        });
        let result = if self.is_health {
            ReadResult::HealthService(instances)
        } else {
            ReadResult::CatalogService(instances)
        };
        encode::read_result(&result, self.query.flag("pretty")).body
    }
}

/// A response that may be outdated, and how old it is.
pub(super) struct Stale {
    pub(super) response: InlineResponse,
    pub(super) index: u64,
    pub(super) age: Duration,
    /// False if the clock was set back to before the response.
    pub(super) is_age_known: bool,
}

impl Agent {
    /// The entry with all instances of a service. An empty `datacenter` means the local one.
    pub(super) fn service_entry(&self, datacenter: &str, service: &str, token: &Secret) -> Arc<Entry> {
        let path =
            format!("/v1/health/service/{}{}", escape(&service.to_ascii_lowercase()), stale_in(datacenter));
        self.cache.entry(Key::new(path, token), self.local.wall())
    }

    /// The instances in `snapshot`, with the current local ones in place of those on this node.
    pub(super) fn with_own_instances(
        &self,
        snapshot: &Snapshot,
        service: &str,
        token: &Secret,
    ) -> Result<Vec<InstanceView>, String> {
        let (shown, mut all): (Vec<_>, Vec<_>) =
            snapshot.instances()?.iter().cloned().partition(|instance| instance.node.id == self.node.id);

        // The servers filter the list, so it proves the right to read only what it shows.
        let mut own: Vec<_> = self.local.state.machine().instances_of(service).collect();
        let is_shown = |new: &mut InstanceView| shown.iter().any(|old| old.service.name == new.service.name);
        all.extend(own.extract_if(.., is_shown));
        all.extend(self.readable(own, token));

        all.sort_by(|a, b| (&a.node.name, &a.service.id).cmp(&(&b.node.name, &b.service.id)));
        Ok(all)
    }

    /// The instances that `token` may read by its last known rights.
    pub(super) fn readable(&self, mut instances: Vec<InstanceView>, token: &Secret) -> Vec<InstanceView> {
        let Some(caller) = self.last_known(token).filter(|_| self.expiry(token).is_none()) else {
            return Vec::new();
        };
        retain_instances(&mut instances, Some(&caller));
        instances
    }

    /// The best response for `entry` without the servers, if there is one.
    pub(super) fn stale(
        &self,
        entry: &Entry,
        service: Option<&ServiceRead>,
        token: &Secret,
    ) -> Option<Stale> {
        let last = |entry: &Entry| {
            let Contents { snapshot, confirmed, .. } = entry.contents.borrow().clone();
            snapshot.map(|snapshot| (snapshot, confirmed))
        };
        let exact = last(entry).filter(|_| entry.key.outlasts_servers());
        let evaluated = service.and_then(|read| {
            let (all, confirmed) = last(&self.service_entry("", &read.name, token))?;
            let confirmed = match &exact {
                Some((exact, at)) if exact.index == all.index => confirmed.max(*at),
                Some((_, at)) if *at > confirmed => return None,
                _ => confirmed,
            };
            let body = read.evaluate(self.with_own_instances(&all, &read.name, token).ok()?);
            Some((
                InlineResponse { status: StatusCode::OK, headers: all.headers.clone(), body },
                all.index,
                confirmed,
            ))
        });
        let (mut response, index, confirmed) = evaluated.or_else(|| {
            exact.map(|(snapshot, confirmed)| (snapshot.response(), snapshot.index, confirmed))
        })?;
        let now = self.local.wall();
        let age = elapsed(confirmed, now);
        mark_stale(&mut response, age);
        Some(Stale { response, index, age, is_age_known: confirmed <= now })
    }

    /// As in Consul, the list holds the events that have reached this agent, so it needs no server. Its index does not
    /// grow, so its blocking queries cannot be shared.
    pub(super) async fn list_events(
        self: &Arc<Self>,
        head: &Parts,
        query: &Query,
        token: &Secret,
    ) -> Result<InlineResponse, ApiError> {
        let key = Key::new(target(head, &["index", "wait"], &[], &self.node.name), token);
        let (entry, blocking) = (self.cache.entry(key, self.local.wall()), query.blocking()?);
        match self.get(head, query, token).await {
            Ok(response) => {
                let snapshot = Snapshot::new(response);
                self.cache.store(&entry, &snapshot, false, self.local.wall());
                Ok(snapshot.response())
            }
            Err(error) if !self.upstream.is_away() || query.flag("consistent") => Err(error),
            Err(_) => Ok(self.stale(&entry, None, token).map_or_else(
                || {
                    // With another index, a watch would lose its position.
                    let mut response = json("[]".into());
                    response.headers.insert(INDEX, blocking.map_or(INDEX_EMPTY, |(index, _)| index).into());
                    mark_stale(&mut response, Duration::ZERO);
                    response
                },
                |stale| stale.response,
            )),
        }
    }
}

pub(super) fn mark_stale(response: &mut InlineResponse, age: Duration) {
    let headers = &mut response.headers;
    // The server may itself have been behind.
    let behind = headers.get(LAST_CONTACT).and_then(|ms| ms.to_str().ok()?.parse::<u32>().ok()).unwrap_or(0);
    headers.insert(LAST_CONTACT, (age.as_millis() as u64 + u64::from(behind)).max(1).into());
    headers.insert(KNOWN_LEADER, HeaderValue::from_static("false"));
    headers.insert(CONSISTENCY, HeaderValue::from_static("stale"));
}

/// The query of a stale read in `datacenter`, in the order of `request::target`.
pub(super) fn stale_in(datacenter: &str) -> String {
    if datacenter.is_empty() { "?stale".to_owned() } else { format!("?dc={}&stale", escape(datacenter)) }
}
