//! Keeps Eureka's instances in the Raft log.
//!
//! They are on a catalog node of their own, which has no check: a client may use any server, and must not fail with one.

use std::sync::Arc;

use async_trait::async_trait;
use http::StatusCode;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use seawall_net::access::{Grant, Level};

use super::instance::{Instance, lease_id, status_id};
use super::listing::Listing;
use super::projection::Projection;
use super::store::{Edit, Result, Store, not_found, registered_elsewhere};
use crate::api::error::ApiError;
use crate::api::limits::too_large;
use crate::caller::Caller;
use crate::cluster::ForwardedRequest;
use crate::gossip::claim::{BODY_BYTES_MAX, Key, encoded_len};
use crate::gossip::scope;
use crate::machine::transaction::{Operation, Record, WriteOp};
use crate::machine::{Command, Status};
use crate::service::Registry;

pub(super) const NODE: &str = "seawall-eureka";
/// An attempt fails only if another change succeeds, so this many concurrent changes of one instance all succeed.
const ATTEMPTS_MAX: usize = 8;

pub(super) struct RaftStore {
    registry: Arc<Registry>,
    projection: Mutex<Projection>,
}

struct Stored {
    record: Option<Instance>,
    /// The modify index of the status check, or 0 without one.
    index: u64,
}

impl RaftStore {
    pub(super) fn new(registry: Arc<Registry>) -> RaftStore {
        // Differs between servers and between starts, and stays below 2^53, for JavaScript.
        let version = registry.rng.lock().below(1 << 52);
        RaftStore { registry, projection: Mutex::new(Projection::new(version)) }
    }

    /// The committed record. The caller must be allowed to change it.
    async fn stored(&self, id: &str, grant: &Grant) -> Result<Stored> {
        self.registry.catch_up().await?;
        let machine = self.registry.state.machine();
        let index = machine.check(NODE, &status_id(id)).map_or(0, |check| check.modified);
        let view = machine.instance(NODE, id);
        drop(machine);

        if view.as_ref().is_some_and(|view| !scope::allows(grant, Level::Write, &view.service.name)) {
            scope::require_all(grant, Level::Write)?;
        }
        Ok(Stored { record: view.as_ref().and_then(Instance::in_catalog), index })
    }

    /// The transaction that writes `instance` if its status check is still at `index`.
    fn transaction(&self, instance: &Instance, index: u64) -> Result<Vec<Operation>> {
        let (service, checks) = instance.to_service();
        if encoded_len(&(&service, &checks)) > BODY_BYTES_MAX {
            return Err(too_large(BODY_BYTES_MAX));
        }

        let set = |record, cas| Operation::Write(WriteOp::Set { record: Box::new(record), cas });
        let mut operations = Vec::new();
        if self.registry.state.machine().node(NODE).is_none() {
            operations.push(set(Record::Node(self.registry.me.node(NODE)), None));
        }

        let status = status_id(&service.id);
        operations.push(set(Record::Service { node: NODE.to_owned(), spec: service }, None));
        for spec in checks {
            let cas = (spec.id == status).then_some(index);
            // Writing a service can modify its checks, so an existing one is compared before that.
            let position = if cas.is_some() && index > 0 { 0 } else { operations.len() };
            operations.insert(position, set(Record::Check { node: NODE.to_owned(), spec }, cas));
        }
        Ok(operations)
    }
}

#[async_trait]
impl Store for RaftStore {
    async fn require_catalog(&self) -> Result<()> {
        if !self.registry.can_serve_stale() {
            self.registry.catch_up_briefly().await?;
        }
        Ok(())
    }

    fn listing(&self) -> MappedMutexGuard<'_, Listing> {
        let projection = self.projection.lock();
        let machine = self.registry.state.machine().clone();
        MutexGuard::map(projection, |projection| projection.advance(machine, self.registry.now()))
    }

    async fn update(&self, id: &str, grant: &Grant, edit: &Edit<'_>) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let stored = self.stored(id, grant).await?;
            let operations = self.transaction(&edit(stored.record)?, stored.index)?;
            if self.registry.transact(operations).await?.is_ok() {
                return Ok(());
            }
        }
        Err(ApiError::new(StatusCode::CONFLICT, "Other requests keep changing this instance; try again"))
    }

    async fn renew(&self, id: &str, grant: &Grant) -> Result<Instance> {
        let stored = self.stored(id, grant).await?;
        let instance = stored.record.filter(Instance::is_renewable).ok_or_else(not_found)?;

        // Without a server, the leader takes `node` for the caller's own.
        let heartbeat = ForwardedRequest::Report {
            node: NODE.to_owned(),
            server: String::new(),
            caller: Caller::Local,
            id: lease_id(id),
            status: Status::Passing,
            output: String::new(),
        };
        self.registry.run_on_leader(heartbeat).await?;
        Ok(instance)
    }

    async fn cancel(&self, id: &str, listed: Option<&Key>, grant: &Grant) -> Result<()> {
        if self.stored(id, grant).await?.record.is_none() {
            // The agent of such a service would register it again.
            let is_of_consul = listed.is_some_and(|key| key.id != id);
            return Err(if is_of_consul { registered_elsewhere() } else { not_found() });
        }

        let command = Command::DeregisterService { node: NODE.to_owned(), id: id.to_owned() };
        Ok(self.registry.deregister(command).await?)
    }
}
