//! `/v1/health/service/NAME?fallback`: the local instances, or else those of the nearest datacenter that has any.
//!
//! The index of a response combines the local index, in its high bits, with the other datacenter's. Every server
//! computes the same one, and it grows whenever the local instances change.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use seawall_net::access::Grant;
use seawall_net::exchange::InlineResponse;

use super::Federation;
use super::forward::{TIMEOUT, as_caller, blocking_timeout, name_datacenter, rewrite};
use super::link::Link;
use crate::api::error::ApiError;
use crate::api::query::Query;
use crate::api::response::INDEX;
use crate::machine::{Status, Topic};

const REMOTE_BITS: u32 = 20;
/// The parameters that are replaced in each datacenter's query.
const OWN_PARAMETERS: [&str; 4] = ["dc", "fallback", "index", "wait"];
/// Bounds the rate of a blocking query whose parts return at once without a change.
const RECHECK_PAUSE: Duration = Duration::from_millis(100);

/// One request.
pub(super) struct Fallback<'a> {
    pub(super) federation: &'a Federation,
    pub(super) head: &'a Parts,
    pub(super) query: &'a Query,
    pub(super) grant: &'a Grant,
    pub(super) service: &'a str,
}

/// A response, and what it depends on.
struct Found {
    response: InlineResponse,
    local_index: u64,
    /// `None` if there are local instances.
    search: Option<Search>,
}

struct Search {
    candidates: Vec<Arc<Link>>,
    /// The indexes of the first candidates, which were asked.
    indexes: Vec<u64>,
}

impl Fallback<'_> {
    pub(super) async fn respond(&self) -> Result<InlineResponse, ApiError> {
        let registry = &self.federation.registry;
        let blocking = self.query.blocking()?;
        let mut found = self.find().await?;
        let Some((index, wait)) = blocking else { return Ok(found.response) };
        let is_unchanged = |found: &Found| index_of(&found.response.headers) == index;
        if !is_unchanged(&found) {
            return Ok(found.response);
        }
        let mut watcher = self.federation.start_waiting(self.head, self.service)?;
        let mut timer = std::pin::pin!(registry.tasks.sleep(registry.jittered(wait)));
        let (topic, mut leader_lost) =
            (Topic::Service(self.service.to_owned()), registry.leader_lost.subscribe());
        loop {
            let local_change = async {
                while registry.index_of(&topic).0 == found.local_index {
                    watcher.changed().await;
                }
            };
            let is_over = tokio::select! {
                () = local_change => false,
                () = self.remote_change(found.search.as_ref(), wait) => false,
                _ = leader_lost.wait_for(|is_lost| *is_lost), if !self.query.flag("stale") => true,
                _ = &mut timer => true,
            };
            if !self.query.flag("stale") && registry.has_lost_leader() {
                registry.catch_up_briefly().await?;
            }
            found = self.find().await?;
            if is_over || !is_unchanged(&found) {
                return Ok(found.response);
            }
            tokio::time::sleep(RECHECK_PAUSE).await;
        }
    }

    async fn find(&self) -> Result<Found, ApiError> {
        let local_query = rewrite(self.head, "", &OWN_PARAMETERS);
        let mut response =
            self.federation.local.respond(self.head, &local_query, Vec::new(), self.grant).await?;
        name_datacenter(&mut response, self.federation.name());
        let local_index = index_of(&response.headers);
        let (mut search, mut failure, mut remote_index) = (None, None, 0);
        if is_empty(&response.body) {
            let Search { candidates, indexes } =
                search.insert(Search { candidates: self.candidates(), indexes: Vec::new() });
            for link in candidates.iter() {
                let (registries, target) = (as_caller(link, self.head, self.grant), self.target(link, ""));
                let remote = link.relay(match link.require_up() {
                    Ok(()) => link.call(&registries, Method::GET, &target, Bytes::new(), TIMEOUT).await,
                    Err(error) => Err(ApiError::internal(error.to_string())),
                });
                let index = index_of(&remote.headers);
                indexes.push(index);
                if remote.status != StatusCode::OK {
                    failure.get_or_insert(remote);
                } else if !is_empty(&remote.body) {
                    let salted = index.wrapping_add(xxhash_rust::xxh3::xxh3_64(link.name.as_bytes()));
                    (response, failure, remote_index) = (remote, None, 1 + salted % ((1 << REMOTE_BITS) - 1));
                    break;
                }
            }
        }
        response.headers.insert(INDEX, HeaderValue::from((local_index << REMOTE_BITS) | remote_index));
        // A datacenter that should have instances has not listed them, so the result is not known to be empty.
        Ok(Found { response: failure.unwrap_or(response), local_index, search })
    }

    /// The datacenters that may have an instance, nearest first.
    fn candidates(&self) -> Vec<Arc<Link>> {
        let worst = if self.query.flag("passing") { Status::Passing } else { Status::Critical };
        let mut links = self.federation.nearest_first();
        links.retain(|link| link.may_have(self.service, worst));
        links
    }

    fn target(&self, link: &Link, blocking: &str) -> String {
        let query = rewrite(self.head, &format!("dc={}{blocking}", link.name), &OWN_PARAMETERS);
        format!("{}?{query}", self.head.uri.path())
    }

    /// Waits until one of the datacenters that were asked has a change, or others would be asked now.
    async fn remote_change(&self, search: Option<&Search>, wait: Duration) {
        let Some(Search { candidates, indexes }) = search else { return std::future::pending().await };
        let mut changed = self.federation.changed.subscribe();
        let other_candidates = async {
            let is_same = || self.candidates().iter().map(Arc::as_ptr).eq(candidates.iter().map(Arc::as_ptr));
            while is_same() && changed.changed().await.is_ok() {}
        };
        let mut queries = FuturesUnordered::new();
        for (link, index) in candidates.iter().zip(indexes) {
            queries.push(self.wait_at(link, *index, wait));
        }
        tokio::select! {
            () = other_candidates => {}
            Some(()) = queries.next() => {}
        }
    }

    async fn wait_at(&self, link: &Link, index: u64, wait: Duration) {
        // It has failed, and is asked again when the summaries change or the wait ends.
        if index == 0 {
            return std::future::pending().await;
        }
        let target = self.target(link, &format!("&index={index}&wait={}ms", wait.as_millis().max(1)));
        let registries = as_caller(link, self.head, self.grant);
        drop(link.send(&registries, Method::GET, &target, Bytes::new(), blocking_timeout(wait)).await);
    }
}

fn is_empty(body: &[u8]) -> bool {
    body.trim_ascii() == b"[]"
}

/// 0 for an error response.
fn index_of(headers: &HeaderMap) -> u64 {
    headers.get(INDEX).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0)
}
