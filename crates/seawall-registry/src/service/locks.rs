//! Session, lock and transaction operations.

use crate::caller::Caller;
use crate::cluster::ForwardedRequest;
use crate::error::{RegistryError, Result};
use crate::ids::uuid;
use crate::machine::model::{OWN_CHECK, OWN_SERVICE};

use super::lock_delay::acquisitions;
use super::{CatalogGrowth, Registry, capacity_error};
use crate::machine::transaction::{Operation, ReadOp, Record, TransactionResult, WriteOp};
use crate::machine::{Command, Reply, Session, SessionSpec, Shared};
use crate::removed;
use crate::servers::RESERVED_KEYS_LEVEL;

impl Registry {
    /// Creates a session and returns its id.
    ///
    /// # Errors
    /// [`RegistryError::Invalid`] if its node or a check is missing, or a check is critical.
    pub async fn create_session(&self, mut spec: SessionSpec, caller: Caller) -> Result<String> {
        let max = self.limits.instances_max;
        if self.state.machine().sessions_count() >= max {
            return Err(capacity_error("sessions", max));
        }
        let id = uuid(&mut self.rng.lock());
        spec.id.clone_from(&id);
        if spec.owner.is_some() {
            match self.require_level(RESERVED_KEYS_LEVEL, "owners of sessions").await {
                // An older server would drop the field.
                Err(RegistryError::Invalid(_)) => spec.owner = None,
                result => result?,
            }
        }
        self.place_session(&mut spec, caller).await?;
        match self.propose(Command::CreateSession(Box::new(spec))).await? {
            Reply::Invalid(reason) => Err(RegistryError::Invalid(reason)),
            _ => Ok(id),
        }
    }

    /// Destroys a session. Succeeds if it does not exist.
    pub async fn destroy_session(&self, id: String) -> Result<()> {
        self.propose(Command::DestroySession { id }).await.map(drop)
    }

    /// Renews a session's TTL.
    ///
    /// # Errors
    /// [`RegistryError::NoSession`] if it was destroyed or has expired.
    pub async fn renew_session(&self, id: &str) -> Result<Shared<Session>> {
        self.run_on_leader(ForwardedRequest::RenewSession { id: id.to_owned() }).await?;
        let session = || self.state.machine().session(id).cloned();
        let mut found = session();
        if found.is_none() {
            // The leader renewed it, so this node is lagging.
            self.catch_up().await?;
            found = session();
        }
        found.ok_or_else(|| RegistryError::NoSession(id.to_owned()))
    }

    pub(crate) fn handle_renewal(&self, id: &str) -> Result<()> {
        // Hold the lock while deciding: expiries are submitted under the same lock.
        let mut leases = self.state.leases();
        let session = self.state.machine().session(id).cloned();
        let is_alive = session.is_some_and(|session| leases.sessions.renew(&session, self.clock.now()));
        if is_alive { Ok(()) } else { Err(RegistryError::NoSession(id.to_owned())) }
    }

    /// Writes a key and acquires or keeps its lock. Returns false if another session holds it or a lock delay
    /// is active.
    ///
    /// # Errors
    /// [`RegistryError::Invalid`] if the session does not exist.
    pub async fn acquire(&self, key: String, value: Vec<u8>, flags: u64, session: String) -> Result<bool> {
        self.check_kv_capacity([(key.as_str(), value.len())])?;
        removed::check_lock(&self.state.machine(), &key, &value)?;
        lock_result(self.lock_at_leader(Command::Acquire { key, value, flags, session }).await?)
    }

    /// Writes a key and releases its lock. Returns false if the session does not hold it.
    pub async fn release(&self, key: String, value: Vec<u8>, flags: u64, session: String) -> Result<bool> {
        self.check_kv_capacity([(key.as_str(), value.len())])?;
        lock_result(self.propose(Command::Release { key, value, flags, session }).await?)
    }

    /// Runs several operations atomically. A read-only transaction bypasses the log.
    pub async fn transact(&self, mut operations: Vec<Operation>) -> Result<TransactionResult> {
        let reads = operations.iter().map(|operation| match operation {
            Operation::Read(read) => Some(read),
            Operation::Write(_) => None,
        });
        if let Some(reads) = reads.collect::<Option<Vec<&ReadOp>>>() {
            return Ok(self.state.machine().transact_read_only(reads));
        }
        self.validate_writes(&operations)?;
        // No record has this index. Agents use it to have a write judged, which needs no entry in the log.
        if let [Operation::Write(WriteOp::Set { cas: Some(u64::MAX), .. }), ..] = operations[..] {
            let message = "index is stale".to_owned();
            return Ok(Err(vec![crate::machine::transaction::Failure { operation: 0, message }]));
        }
        self.spare_reserved(&mut operations).await?;
        let command = Command::Transaction(operations);
        let reply = match acquisitions(&command).is_empty() {
            true => self.propose(command).await?,
            false => self.lock_at_leader(command).await?,
        };
        match reply {
            Reply::Transaction(result) => Ok(result),
            other => unreachable!("unexpected reply to a transaction: {other:?}"),
        }
    }

    /// Rejects writes to the registry's own records, and writes beyond the capacity limits.
    fn validate_writes(&self, operations: &[Operation]) -> Result<()> {
        let writes = || {
            operations.iter().filter_map(|operation| match operation {
                Operation::Write(write) => Some(write),
                Operation::Read(_) => None,
            })
        };
        self.check_kv_capacity(writes().filter_map(|write| match write {
            WriteOp::Put { key, value, .. } | WriteOp::Lock { key, value, .. } => {
                Some((key.as_str(), value.len()))
            }
            _ => None,
        }))?;
        let (machine, mut added) = (self.state.machine(), CatalogGrowth::default());
        for write in writes() {
            let (record, is_set) = match write {
                WriteOp::Set { record, .. } => (&**record, true),
                WriteOp::Remove { record, .. } => (&**record, false),
                _ => continue,
            };
            let (node, is_own, count) = match record {
                Record::Node(spec) => (&spec.name, true, &mut added.nodes),
                Record::Service { node, spec } => (node, spec.id == OWN_SERVICE, &mut added.instances),
                Record::Check { node, spec } => (node, spec.id == OWN_CHECK, &mut added.checks),
            };
            if is_own && self.is_registry_node(&machine, node) {
                return Err(RegistryError::Reserved);
            }
            *count += usize::from(is_set && record.find(&machine).is_none());
        }
        self.check_growth(&machine, &added)
    }
}

fn lock_result(reply: Reply) -> Result<bool> {
    match reply {
        Reply::Invalid(reason) => Err(RegistryError::Invalid(reason)),
        reply => Ok(reply == Reply::Done),
    }
}
