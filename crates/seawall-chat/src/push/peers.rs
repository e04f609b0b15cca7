//! Calls between processes: which users are connected, and that a subscription exists.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use futures_util::future::join_all;
use http::StatusCode;
use seawall_cluster::ownership::Route;

use super::Push;
use crate::error::ApiError;
use crate::gateway::Connected;
use crate::id::Id;

const CONNECTED_PATH: &str = "/-/owner/push/connected";
const WAKE_PATH: &str = "/-/owner/push/wake";
/// Longer than a change of owner takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

impl Push {
    /// The routes for other processes.
    pub(crate) fn routes(self: &Arc<Push>) -> Router {
        let routes = Router::new().route(CONNECTED_PATH, post(connected)).route(WAKE_PATH, post(wake));
        self.ownership.protect(routes.with_state(self.clone()))
    }

    /// For each user, the session of the cluster that was heard from last. The users of a process that does not respond
    /// count as offline: a needless notification does less harm than a missing one.
    pub(super) async fn connected(&self, users: impl Iterator<Item = Id>) -> HashMap<Id, Connected> {
        let users = Vec::from_iter(BTreeSet::from_iter(users));
        if users.is_empty() {
            return HashMap::new();
        }

        let ownership = &self.ownership;
        let others = Vec::from_iter(ownership.view().others().cloned());
        let mut calls = Vec::new();
        for member in &others {
            calls.push(ownership.call_json(member, CONNECTED_PATH, &users, CALL_TIMEOUT, RESPONSE_BYTES_MAX));
        }

        let mut all = self.connected_here(&users);
        let responses: Vec<Result<Vec<Connected>, _>> = join_all(calls).await;
        all.extend(responses.into_iter().flatten().flatten());
        all.sort_unstable_by_key(|connected| std::cmp::Reverse(connected.silent_ms));
        all.into_iter().map(|connected| (connected.user, connected)).collect()
    }

    /// A gateway that dispatches nothing serves no user.
    fn connected_here(&self, users: &[Id]) -> Vec<Connected> {
        if self.degradation.effects().dispatch_off { Vec::new() } else { self.hub.connected(users) }
    }

    /// Tells a shard's task that a subscription exists, so that it need not poll. Any later owner looks by itself.
    pub(super) async fn wake(&self, shard: u32) -> Result<(), ApiError> {
        let deadline = self.host.clock.now() + CALL_TIMEOUT;
        loop {
            match self.ownership.locate(self.range_of(shard), deadline).await.ok_or(ApiError::Overloaded)? {
                Route::Local(_) => {
                    self.subscribed.send_replace(());
                    return Ok(());
                }
                Route::Remote(member) if member.is_single_leader() => return Ok(()),
                Route::Remote(member) => {
                    let body = Bytes::from(shard.to_string());
                    if self
                        .ownership
                        .call(&member, WAKE_PATH, body, CALL_TIMEOUT, RESPONSE_BYTES_MAX)
                        .await
                        .is_ok()
                    {
                        return Ok(());
                    }
                }
            }
            if !self.ownership.before_retry(deadline).await {
                return Err(ApiError::Overloaded);
            }
        }
    }
}

async fn connected(State(push): State<Arc<Push>>, Json(users): Json<Vec<Id>>) -> Json<Vec<Connected>> {
    Json(push.connected_here(&users))
}

async fn wake(State(push): State<Arc<Push>>, Json(shard): Json<u32>) -> StatusCode {
    if shard >= push.storage.shards() || push.ownership.admit_forwarded(push.range_of(shard)).await.is_none()
    {
        return StatusCode::CONFLICT;
    }
    push.subscribed.send_replace(());
    StatusCode::OK
}
