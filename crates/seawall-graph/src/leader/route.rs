//! Takes each request of this process's follower to the leader of its range, and serves those of other followers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_cluster::ownership::{Member, Range, Route, Term};
use seawall_policy::deadline::Deadline;
use seawall_store::Position;
use tokio::time::{sleep, timeout};

use super::Leader;
use super::writes::write_error;
use crate::call::{GraphError, Idempotency, Key, Placement, Version, Write, WriteRequest};
use crate::id::Id;
use crate::message::{Changeset, FillRequest, FillResponse, KeyState};
use crate::metrics::WriteOutcome;
use crate::peer::{Request, Response};
use crate::schema::Schema;
use crate::storage::StorageError;
use crate::storage::{IdPair, shard_for_key};

/// How long a miss waits for the leader. A fill takes milliseconds, and the store is the alternative.
const FILL_TIMEOUT: Duration = Duration::from_millis(250);
/// Time beyond the deadline for the leader's own response, which says whether a write was started.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);
/// Timeout of a call that needs no commit and has no alternative.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

impl Leader {
    /// Fills from the key's leader or, if that fails, from the store. The result includes the changes up to `seen`.
    pub(super) async fn route_fill(
        &self,
        fill: FillRequest,
        seen: Position,
        deadline: Deadline,
    ) -> Result<FillResponse, GraphError> {
        if fill.critical {
            return self.fill(fill, deadline).await;
        }
        // Every change then reaches this cache before the follower's.
        let leads_all = self.leads_all();
        if let Some(owner) = (!leads_all).then(|| self.remote_owner(fill.key)).flatten() {
            if self.storage.has_nearer_standby(fill.key.id())
                && let Some(response) = Box::pin(self.fill_in_region(fill, seen, deadline)).await
            {
                return Ok(response);
            }
            let link = self.peers.link(&owner);
            if !link.is_silent() {
                let calling = link.call(
                    Request::Fill(fill, seen),
                    self.schema_revision(),
                    deadline.remaining(self.clock.now()),
                );
                match timeout(self.usual_response_time(&owner), calling).await {
                    Ok(Ok(reply)) => {
                        if let Ok(Response::Fill(response)) = reply.result
                            && !response.is_stale
                            && self.sync_schema(reply.schema_revision).await.is_ok()
                        {
                            return Ok(response);
                        }
                    }
                    Ok(Err(_)) => {}
                    Err(_) => {
                        link.mark_silent();
                        self.ownership.suspect(&owner);
                    }
                }
            }
            self.metrics.fallbacks.inc();
        } else {
            self.metrics.fills_led.inc();
        }
        self.fill_after(fill, if leads_all { Position(0) } else { seen }, deadline).await
    }

    /// Fills without the leader, which is in the shard's home. Only that can tell that an object does not exist, because
    /// a new one may not have been replicated yet.
    async fn fill_in_region(
        &self,
        fill: FillRequest,
        seen: Position,
        deadline: Deadline,
    ) -> Option<FillResponse> {
        let response = self.fill_after(fill, seen, deadline).await.ok()?;
        let is_absent = matches!(&response.state, KeyState::Object(state) if state.object.is_none());
        (!is_absent && !response.is_stale).then_some(response)
    }

    /// Needs no term: this cache follows the change stream for all keys, and is bypassed while it is behind `seen`.
    async fn fill_after(
        &self,
        fill: FillRequest,
        seen: Position,
        deadline: Deadline,
    ) -> Result<FillResponse, GraphError> {
        let applied = self.applied[self.storage.shard_of(fill.key.id()) as usize].load(Ordering::Acquire);
        self.fill(FillRequest { critical: fill.critical || applied < seen.0, ..fill }, deadline).await
    }

    /// After this long, a leader is suspected.
    fn usual_response_time(&self, leader: &Member) -> Duration {
        FILL_TIMEOUT + self.ownership.round_trip_allowance(leader)
    }

    fn remote_owner(&self, key: Key) -> Option<Arc<Member>> {
        let view = self.ownership.view();
        view.remote_owner(Range::of(key.id().hk())).filter(|owner| !owner.is_single_leader()).cloned()
    }

    pub(super) async fn leader_version(&self, key: Key) -> Result<Option<Version>, GraphError> {
        let Some(owner) = self.remote_owner(key) else { return Ok(self.cache.version(key)) };
        match self.call(&owner, Request::CachedVersion(key)).await? {
            Response::CachedVersion(version) => Ok(version),
            _ => Err(unexpected_response()),
        }
    }

    /// Sends a request to every other member, and fails if one does not confirm it.
    pub(super) async fn broadcast(&self, request: Request) -> Result<(), GraphError> {
        let others = Vec::from_iter(self.ownership.view().others().cloned());
        let mut calls = Vec::new();
        for member in &others {
            calls.push(self.call(member, request.clone()));
        }
        join_all(calls).await.into_iter().try_for_each(|result| result.map(drop))
    }

    async fn call(&self, member: &Arc<Member>, request: Request) -> Result<Response, GraphError> {
        let link = self.peers.link(member);
        match timeout(CALL_TIMEOUT, link.call(request, self.schema_revision(), CALL_TIMEOUT)).await {
            Ok(Ok(reply)) => reply.result,
            _ => Err(GraphError::Standby),
        }
    }

    pub(super) async fn route_write(
        self: &Arc<Leader>,
        write: WriteRequest,
        encoded_with: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        if matches!(write.write, Write::ObjectPurge { .. }) {
            self.require_upgraded_members()?;
        }

        let has_key = write.key.is_some();
        let result = match self.route(Request::Write(write), encoded_with, deadline).await {
            Ok(Response::Write(changeset)) => {
                Ok(Changeset { replayed: has_key && changeset.replayed, ..changeset })
            }
            Ok(_) => Err(unexpected_response()),
            Err(error) => Err(error),
        };
        self.metrics.count_write(WriteOutcome::from_result(&result));
        result
    }

    /// Tries a request that writes until some leader, which may be this process, responds.
    pub(super) async fn route(
        self: &Arc<Leader>,
        mut request: Request,
        encoded_with: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<Response, GraphError> {
        let (range, mut is_outcome_unknown) = (self.place(&mut request), false);
        let error = loop {
            let route = self.ownership.route(range);
            // After the permit: an incompatible change that this misses fences the term.
            let current = self.schema.load_full();
            if !Arc::ptr_eq(&current.schema, encoded_with) && !current.schema.losses(encoded_with).is_empty()
            {
                let message = "the schema changed while this write was waiting; nothing was written";
                break GraphError::Invalid(message.to_owned());
            }
            let result = match route {
                Some(Route::Local(permit)) => self.lead(&permit, request.clone(), deadline).await,
                Some(Route::Remote(owner)) if !owner.is_single_leader() => {
                    match self.forward(range, &owner, &mut request, current.revision, deadline).await {
                        Err(GraphError::OutcomeUnknown) => {
                            is_outcome_unknown = true;
                            Err(GraphError::Standby)
                        }
                        result => result,
                    }
                }
                _ => Err(GraphError::Standby),
            };
            match result {
                Ok(response) => return Ok(response),
                Err(GraphError::Standby) if self.ownership.is_unavailable(range) => {
                    break write_error(self.storage.set.of(range.bounds().0).index(), StorageError::ReadOnly);
                }
                Err(GraphError::Standby) if self.ownership.before_retry(deadline.at).await => {}
                Err(error) => break error,
            }
        };
        // Only these errors come from looking the key up, which proves that the earlier attempt did not commit.
        let is_final = matches!(
            error,
            GraphError::NoObject(_)
                | GraphError::VersionConflict { .. }
                | GraphError::IdUsed(_)
                | GraphError::Taken { .. }
                | GraphError::OutOfRange { .. }
                | GraphError::WatchFailed(_)
                | GraphError::KeyReused
        );
        Err(if is_outcome_unknown && !is_final { GraphError::OutcomeUnknown } else { error })
    }

    async fn forward(
        &self,
        range: Range,
        owner: &Arc<Member>,
        request: &mut Request,
        schema_revision: u64,
        deadline: Deadline,
    ) -> Result<Response, GraphError> {
        if let Request::Write(WriteRequest { write, key }) = request {
            let now = self.clock.now();
            for id in ids_of(write) {
                self.degradation.check_writable(self.storage.shard_of(id), now)?;
            }
            key.get_or_insert_with(|| self.generate_key());
        }
        if let Request::Transaction(transaction) = request {
            self.require_upgraded_members()?;
            for operation in transaction.ops.iter().filter(|operation| operation.is_write()) {
                self.degradation.check_writable(self.storage.shard_of(operation.id()), self.clock.now())?;
            }
            transaction.key.get_or_insert_with(|| self.generate_key());
        }
        let (link, remaining) = (self.peers.link(owner), deadline.remaining(self.clock.now()));
        let replaced = async {
            sleep(self.usual_response_time(owner)).await;
            self.ownership.suspect(owner);
            let mut views = self.ownership.subscribe();
            let moved =
                views.wait_for(|view| view.owner(range).is_none_or(|new| new.number() != owner.number()));
            drop(timeout(remaining + RESPONSE_GRACE, moved).await);
        };
        let reply = tokio::select! {
            biased;
            reply = link.call(request.clone(), schema_revision, remaining) => reply?,
            () = replaced => return Err(GraphError::OutcomeUnknown),
        };
        // If this fails, the leader refuses the next attempt too.
        drop(self.sync_schema(reply.schema_revision).await);
        reply.result
    }

    /// Ascending, so that the store appends it to its index.
    fn generate_key(&self) -> Idempotency {
        let number = self.keys_generated.fetch_add(1, Ordering::Relaxed);
        Idempotency { key: self.first_key.wrapping_add(number.into()).to_be_bytes(), fingerprint: 0 }
    }

    /// The range whose leader executes a request. Chooses the logical shard of a new object.
    fn place(&self, request: &mut Request) -> Range {
        let [a, b] = match request {
            Request::Write(WriteRequest { write, key }) => {
                if let Write::ObjectAdd { placement: placement @ Placement::Anywhere, .. } = write {
                    // A retry must reach the same shard, or it would create a second object.
                    let shard = key.as_ref().map_or_else(|| self.random_shard(), shard_for_key);
                    *placement = Placement::Near(Id::new(shard, 1));
                }
                ids_of(write)
            }
            Request::MatchDirections([a, b], _) => [a.id1, b.id1],
            Request::Transaction(transaction) => return self.coordinating_range(transaction),
            _ => return Range::FIRST,
        };
        Range::of(IdPair::new(a, b).hk())
    }

    async fn lead(
        self: &Arc<Leader>,
        term: &Arc<Term>,
        request: Request,
        deadline: Deadline,
    ) -> Result<Response, GraphError> {
        match request {
            Request::Write(write) => {
                self.metrics.writes_led.inc();
                self.execute(term, write, deadline).await.map(Response::Write)
            }
            Request::Transaction(transaction) => {
                self.metrics.writes_led.inc();
                self.coordinate(term, transaction, deadline).await.map(Response::Transaction)
            }
            Request::MatchDirections(edges, intact) => {
                Box::pin(self.match_directions(term, edges, intact, deadline)).await.map(Response::Repaired)
            }
            _ => Err(GraphError::Internal("the request needs no term".to_owned())),
        }
    }

    /// Serves another process's request. It is never passed on.
    pub(super) async fn serve(
        self: &Arc<Leader>,
        mut request: Request,
        schema_revision: u64,
        deadline: Deadline,
    ) -> Result<Response, GraphError> {
        self.sync_schema(schema_revision).await?;
        match request {
            Request::Fill(fill, seen) => {
                self.metrics.fills_led.inc();
                self.fill_after(fill, seen, deadline).await.map(Response::Fill)
            }
            Request::CachedVersion(key) => Ok(Response::CachedVersion(self.cache.version(key))),
            Request::Pin(shard, level) => self.pin(shard, level).map(|()| Response::Done),
            Request::Ping => Ok(Response::Done),
            Request::Write(_) | Request::Transaction(_) | Request::MatchDirections(..) => {
                let permit = self.ownership.admit_forwarded(self.place(&mut request)).await;
                let permit = permit
                    .filter(|_| self.schema_revision() == schema_revision)
                    .ok_or(GraphError::Standby)?;
                // Boxed, so that the futures of fills stay small.
                let result = Box::pin(self.lead(&permit, request, deadline)).await;
                self.note_other_writer();
                result
            }
        }
    }

    pub(super) fn pin(&self, shard: u32, level: Option<u8>) -> Result<(), GraphError> {
        if shard >= self.storage.shards() {
            return Err(GraphError::Invalid(format!("there is no shard {shard}")));
        }
        let pinned = self.degradation.pin(shard, level, self.clock.now());
        pinned.map_err(|unknown| GraphError::Invalid(format!("level: {unknown}")))
    }
}

/// Both ends of an association, or an object's id twice.
fn ids_of(write: &Write) -> [Id; 2] {
    match *write {
        Write::ObjectAdd { placement: Placement::Anywhere, .. } => unreachable!("`place` has replaced it"),
        Write::ObjectAdd { placement: Placement::Near(id) | Placement::Exactly(id), .. }
        | Write::ObjectUpdate { id, .. }
        | Write::ObjectDelete { id }
        | Write::ObjectPurge { id } => [id, id],
        Write::AssocAdd { id1, id2, .. }
        | Write::AssocDelete { id1, id2, .. }
        | Write::AssocChangeType { id1, id2, .. } => [id1, id2],
    }
}

pub(super) fn unexpected_response() -> GraphError {
    GraphError::Internal("the leader returned the wrong kind of response".to_owned())
}
