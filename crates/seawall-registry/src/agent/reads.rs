//! Reads of the catalog, keys and sessions: from the servers, from a shared blocking query, or from the cache.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::header::AGE;
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode};
use seawall_net::exchange::InlineResponse;
use seawall_net::telemetry::Gauge;

use super::Agent;
use super::cache::{Contents, Entry, Key, Snapshot, Watch, elapsed};
use super::outage::{ServiceRead, Stale};
use super::request::{CacheControl, is_execution, target};
use super::upstream::Secret;
use crate::api::error::ApiError;
use crate::api::query::Query;
use crate::machine::Topic;

const X_CACHE: HeaderName = HeaderName::from_static("x-cache");
/// How long an entry is kept current after a read with `?cached`, or a DNS query.
pub(super) const REFRESH_FOR: Duration = Duration::from_secs(10 * 60);
/// The `max-age` of a prepared query's result if the client gives none.
const QUERY_AGE_DEFAULT: Duration = Duration::from_secs(60);
/// How long cache hits may outlast their token.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A read that may use the cache.
pub(super) struct Read {
    entry: Arc<Entry>,
    token: Secret,
    service: Option<ServiceRead>,
    /// With `?cached`.
    cached: Option<CacheControl>,
    /// The client accepts no older response while the servers are away.
    stale_max: Duration,
    /// A prepared query has no blocking queries, so its result is cached by age.
    pub(super) is_query: bool,
}

/// A response, and its age if it comes from the cache.
type Served = (InlineResponse, Option<Duration>);

/// Counts a client for as long as it waits.
struct Waiting<'a>(&'a Gauge);

impl Waiting<'_> {
    fn new(gauge: &Gauge) -> Waiting<'_> {
        gauge.inc();
        Waiting(gauge)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Agent {
    /// `None` if the request must go to the servers as it is.
    pub(super) fn plan_read(
        &self,
        head: &Parts,
        query: &Query,
        token: &Secret,
    ) -> Result<Option<Read>, ApiError> {
        let path = head.uri.path();
        let is_query = is_execution(path);
        let is_catalog = is_query || path.starts_with("/v1/catalog/") || path.starts_with("/v1/health/");
        let is_store = path.starts_with("/v1/kv/") || path.starts_with("/v1/session/");
        let max_stale = query.non_empty("max_stale").map(seawall_policy::duration::parse).transpose();
        let (Ok(max_stale), true) = (max_stale, (is_catalog || is_store) && !query.flag("consistent")) else {
            return Ok(None);
        };
        let cached =
            (is_catalog && query.flag("cached")).then(|| CacheControl::parse(&head.headers)).transpose()?;
        let is_stale = query.flag("stale") || cached.is_some();
        if is_store && !is_stale && max_stale.is_none() && query.blocking()?.is_none() {
            return Ok(None);
        }
        let omitted = [
            "index",
            "wait",
            "cached",
            "stale",
            "consistent",
            if max_stale.is_none() { "max_stale" } else { "" },
        ];
        let target = target(head, &omitted, if is_stale { &["stale"] } else { &[] }, &self.node.name);
        let stale_max = match &cached {
            Some(CacheControl { stale_if_error: Some(limit), .. }) if is_query => *limit,
            Some(CacheControl { must_revalidate: true, .. }) if is_query => Duration::ZERO,
            Some(CacheControl { max_age: Some(limit), .. }) if is_query => *limit,
            _ => max_stale.unwrap_or(Duration::MAX),
        };
        let service = ServiceRead::parse(&target, &self.node.datacenter);
        let entry = self.cache.entry(Key::new(target, token), self.local.wall());
        Ok(Some(Read { entry, token: token.clone(), service, cached, stale_max, is_query }))
    }

    /// Serves a read. `None` if it is a blocking query that cannot be shared.
    pub(super) async fn read(
        self: &Arc<Self>,
        read: &Read,
        blocking: Option<(u64, Duration)>,
    ) -> Result<Option<InlineResponse>, ApiError> {
        let served = match blocking {
            Some((index, wait)) => self.wait_for_change(read, index, wait).await?,
            None => Some(self.read_now(read).await?),
        };
        if blocking.is_some()
            && let Some(error) = self.expiry(&read.token)
        {
            return Err(ApiError::new(StatusCode::FORBIDDEN, format!("ACL not found: {error}")));
        }
        let Some((mut response, age)) = served else { return Ok(None) };
        if read.cached.is_some() {
            response
                .headers
                .insert(X_CACHE, HeaderValue::from_static(if age.is_some() { "HIT" } else { "MISS" }));
            response.headers.extend(age.map(|age| (AGE, HeaderValue::from(age.as_secs()))));
        }
        Ok(Some(response))
    }

    /// The entry's snapshot, if a blocking query confirms that it is current.
    pub(super) fn current(&self, entry: &Entry) -> Option<Arc<Snapshot>> {
        let Contents { snapshot, watch, .. } = &*entry.contents.borrow();
        snapshot.clone().filter(|_| matches!(watch, Watch::Live) && !self.upstream.is_away())
    }

    /// Reads `entry` from the servers.
    pub(super) async fn fetch(&self, entry: &Entry, token: &Secret) -> Result<Arc<Snapshot>, ApiError> {
        let snapshot = Snapshot::new(self.upstream.get(token, &entry.key.path).await?);
        self.cache.store(entry, &snapshot, false, self.local.wall());
        if snapshot.is_result() && *token != self.upstream.token() {
            self.learn_expiry(token).await;
        }
        Ok(snapshot)
    }

    fn fall_back(&self, read: &Read) -> Option<Stale> {
        let stale = self.stale(&read.entry, read.service.as_ref(), &read.token)?;
        let is_unlimited = read.stale_max == Duration::MAX;
        (is_unlimited || (stale.is_age_known && stale.age < read.stale_max)).then_some(stale)
    }

    fn serve_stale(&self, stale: Stale) -> Served {
        self.metrics.stale_responses.inc();
        (stale.response, Some(stale.age))
    }

    /// Fetches all instances of the service once, if the cache lacks those at `index`.
    fn prepare_outage(self: &Arc<Self>, read: &Read, snapshot: &Snapshot) {
        if let Some(service) =
            read.service.as_ref().filter(|_| snapshot.is_result() && self.config.cache_max > 0)
        {
            let all = self.service_entry("", &service.name, &read.token);
            if all.contents.borrow().snapshot.as_ref().is_none_or(|all| all.index != snapshot.index) {
                self.watch(&all, &read.token, Duration::ZERO);
            }
        }
    }

    /// The response for `?cached`, if the cache has one that is good enough.
    fn hit(&self, read: &Read) -> Option<(Arc<Snapshot>, Duration)> {
        let control = read.cached.as_ref()?;
        if !read.is_query {
            return self.current(&read.entry).map(|snapshot| (snapshot, Duration::ZERO));
        }
        let Contents { snapshot, confirmed, .. } = read.entry.contents.borrow().clone();
        let now = self.local.wall();
        let age = elapsed(confirmed, now);
        // The age is unknown if the clock was set back.
        let is_fresh = confirmed <= now && age <= control.max_age.unwrap_or(QUERY_AGE_DEFAULT);
        (is_fresh && !control.must_revalidate).then_some((snapshot?, age))
    }

    /// Drops the token's entries if the servers refuse it now. A blocking query learns that only when it ends.
    async fn confirm_token(&self, Read { entry, token, .. }: &Read) {
        let now = self.local.now();
        let is_due = |due: u64| (due <= now.0).then_some((now + TOKEN_CHECK_INTERVAL).0);
        if token.is_none() || entry.token_check_due.try_update(Relaxed, Relaxed, is_due).is_err() {
            return;
        }
        tokio::select! {
            biased;
            () = self.upstream.until_away(true) => {}
            response = self.upstream.get(token, "/v1/status/leader") => {
                if let Some(refusal) = response.ok().map(Snapshot::new).filter(|response| !response.is_result()) {
                    self.cache.store(entry, &refusal, false, self.local.wall());
                } else {
                    self.learn_expiry(token).await;
                }
            }
        }
    }

    async fn read_now(self: &Arc<Self>, read: &Read) -> Result<Served, ApiError> {
        let is_refreshed = read.cached.is_some() && !read.is_query;
        if self.hit(read).is_some() {
            self.confirm_token(read).await;
        }
        let (snapshot, age) = match self.hit(read) {
            Some((snapshot, age)) => (snapshot, Some(age)),
            None => tokio::select! {
                biased;
                // With nothing to fall back on, the request takes its course.
                Some(stale) = async { self.upstream.until_away(true).await; self.fall_back(read) } => {
                    return Ok(self.serve_stale(stale));
                }
                fetched = self.fetch(&read.entry, &read.token) => match fetched {
                    Ok(snapshot) => (snapshot, None),
                    Err(error) => return self.fall_back(read).map(|stale| self.serve_stale(stale)).ok_or(error),
                },
            },
        };
        if let Some(service) = read.service.as_ref().filter(|_| !snapshot.is_result()) {
            // A refusal also applies to the entry that would serve this read in an outage.
            let all = self.service_entry("", &service.name, &read.token);
            self.cache.store(&all, &snapshot, false, self.local.wall());
        }
        if is_refreshed && snapshot.is_result() && snapshot.index > 0 {
            self.watch(&read.entry, &read.token, REFRESH_FOR);
        }
        self.metrics.cache_hits.inc_by(u64::from(age.is_some()));
        self.prepare_outage(read, &snapshot);
        Ok((snapshot.response(), age))
    }

    async fn wait_for_change(
        self: &Arc<Self>,
        read: &Read,
        index: u64,
        wait: Duration,
    ) -> Result<Option<Served>, ApiError> {
        let mut timer = std::pin::pin!(self.tasks.sleep(self.local.jittered(wait)));
        let (mut contents, mut is_away) =
            (read.entry.contents.subscribe(), self.upstream.is_away.subscribe());
        let known_index =
            || read.entry.contents.borrow().snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        if known_index() != index {
            // The shared query may lag behind a write that this client has made, so it cannot supply the first response.
            let (response, age) = self.read_now(read).await?;
            let first = Snapshot::new(response);
            if first.index > index || first.index == 0 || !first.is_result() {
                return Ok(Some((first.response(), age)));
            }
            // Only the servers know whether a higher index is in their future, or from before a restore.
            if first.index < index && !self.upstream.is_away() {
                return Ok(None);
            }
        }
        let lowest = known_index();
        if !self.watch(&read.entry, &read.token, Duration::ZERO) {
            return Ok(None);
        }
        // Local instances change without the servers, and without the index.
        let topic = read.service.as_ref().map(|service| Topic::Service(service.name.clone()));
        let mut local = topic.and_then(|topic| self.local.state.hub.subscribe(&topic).ok());
        let _waiting = Waiting::new(&self.metrics.waiting_clients);
        let (mut is_over, mut has_local_change) = (false, false);
        loop {
            is_away.mark_unchanged();
            let Contents { snapshot, watch, .. } = contents.borrow_and_update().clone();
            match (watch, snapshot) {
                (Watch::Refused(response), _) => return Ok(Some((response.response(), None))),
                (Watch::Live, Some(snapshot))
                    if !self.upstream.is_away()
                        && (is_over || snapshot.index > index || snapshot.index < lowest) =>
                {
                    self.prepare_outage(read, &snapshot);
                    return Ok(Some((snapshot.response(), Some(Duration::ZERO))));
                }
                // The token has been refused in another request.
                (Watch::Live, None) => return self.read_now(read).await.map(Some),
                (watch, _) if self.upstream.is_away() => match (self.fall_back(read), watch) {
                    (Some(stale), _) if is_over || has_local_change || stale.index > index => {
                        return Ok(Some(self.serve_stale(stale)));
                    }
                    (None, Watch::Failing(error)) => return Err(error),
                    (None, _) if is_over => return self.read_now(read).await.map(Some),
                    _ => {}
                },
                _ if is_over => return self.read_now(read).await.map(Some),
                _ => {}
            }
            has_local_change = false;
            tokio::select! {
                _ = &mut timer => is_over = true,
                _ = contents.changed() => {}
                _ = is_away.changed() => {}
                Some(()) = async { local.as_mut()?.changed().await; Some(()) }, if self.upstream.is_away() => has_local_change = true,
            }
        }
    }
}
