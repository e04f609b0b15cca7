//! The registry's operations on sessions, locks and transactions.

use std::sync::PoisonError;

use crate::cluster::Errand;

use super::lock_delay::acquisitions;
use super::{Denied, More, OWN_CHECK, OWN_SERVICE, Registry, full};
use crate::machine::transaction::{Ask, Change, Failure, Operation, Outcome, Record};
use crate::machine::{Command, Reply, Session, SessionSpec, Shared};
use crate::uuid;

/// What a transaction shows, or every reason why none of it was done.
pub type Transacted = Result<Vec<Outcome>, Vec<Failure>>;

impl Registry {
    /// Begins a session; its id.
    ///
    /// # Errors
    /// See [`Denied`]; [`Denied::Invalid`] when its node or a check is missing, or a check is critical.
    pub async fn create_session(&self, mut spec: SessionSpec) -> Result<String, Denied> {
        let max = self.bounds.instances_max;
        if self.state.machine().sessions_count() >= max {
            return Err(full("sessions", max));
        }
        let id = uuid(&mut self.rng.lock().unwrap_or_else(PoisonError::into_inner));
        spec.id.clone_from(&id);
        spec.node = self.session_node(&spec).await?;
        match self.propose(Command::CreateSession(Box::new(spec))).await? {
            Reply::Invalid(why) => Err(Denied::Invalid(why)),
            _ => Ok(id),
        }
    }

    /// Ends a session; one that is not there has ended already.
    ///
    /// # Errors
    /// See [`Denied`].
    pub async fn destroy_session(&self, id: String) -> Result<(), Denied> {
        self.propose(Command::DestroySession { id }).await.map(drop)
    }

    /// Takes a sign of life of a session's owner.
    ///
    /// # Errors
    /// [`Denied::NoSession`] when it has ended, or is about to.
    pub async fn renew_session(&self, id: &str) -> Result<Shared<Session>, Denied> {
        self.send(Errand::RenewSession { id: id.to_owned() }).await?;
        let session = || self.state.machine().session(id).cloned();
        let mut found = session();
        if found.is_none() {
            // The leader knows it: this node is behind.
            self.catch_up().await?;
            found = session();
        }
        found.ok_or_else(|| Denied::NoSession(id.to_owned()))
    }

    /// The same, at the leader.
    pub(crate) fn take_renewal(&self, id: &str) -> Result<(), Denied> {
        // Held across the decision, like a check's report: an expiry is ordered under the same lock.
        let mut leases = self.state.leases();
        let session = self.state.machine().session(id).cloned();
        let is_alive = session.is_some_and(|session| leases.sessions.renew(&session, self.clock.now()));
        if is_alive { Ok(()) } else { Err(Denied::NoSession(id.to_owned())) }
    }

    /// Writes a key and takes its lock for a session, or keeps it. False when another one holds it, or it rests.
    ///
    /// # Errors
    /// See [`Denied`]; [`Denied::Invalid`] without such a session.
    pub async fn acquire(
        &self,
        key: String,
        value: Vec<u8>,
        flags: u64,
        session: String,
    ) -> Result<bool, Denied> {
        self.check_kv_room([(key.as_str(), value.len())])?;
        locked(self.lock_at_leader(Command::Acquire { key, value, flags, session }).await?)
    }

    /// Writes a key and gives its lock back. False when the session does not hold it.
    ///
    /// # Errors
    /// See [`Denied`].
    pub async fn release(
        &self,
        key: String,
        value: Vec<u8>,
        flags: u64,
        session: String,
    ) -> Result<bool, Denied> {
        self.check_kv_room([(key.as_str(), value.len())])?;
        locked(self.propose(Command::Release { key, value, flags, session }).await?)
    }

    /// Carries out several operations, all or none. One that changes nothing does not go through the log.
    ///
    /// # Errors
    /// See [`Denied`].
    pub async fn transact(&self, operations: Vec<Operation>) -> Result<Transacted, Denied> {
        let asks = operations.iter().map(|operation| match operation {
            Operation::Ask(ask) => Some(ask),
            Operation::Change(_) => None,
        });
        if let Some(asks) = asks.collect::<Option<Vec<&Ask>>>() {
            return Ok(self.state.machine().ask(asks));
        }
        self.check_changes(&operations)?;
        let command = Command::Transaction(operations);
        let reply = match acquisitions(&command).is_empty() {
            true => self.propose(command).await?,
            false => self.lock_at_leader(command).await?,
        };
        match reply {
            Reply::Transaction(result) => Ok(result),
            other => unreachable!("a transaction is answered as one, not with {other:?}"),
        }
    }

    /// Refuses what is the registry's own, and what there is no room for.
    fn check_changes(&self, operations: &[Operation]) -> Result<(), Denied> {
        let changes = || {
            operations.iter().filter_map(|operation| match operation {
                Operation::Change(change) => Some(change),
                Operation::Ask(_) => None,
            })
        };
        self.check_kv_room(changes().filter_map(|change| match change {
            Change::Put { key, value, .. } | Change::Lock { key, value, .. } => {
                Some((key.as_str(), value.len()))
            }
            _ => None,
        }))?;
        let (machine, mut more) = (self.state.machine(), More::default());
        for change in changes() {
            let (record, is_set) = match change {
                Change::Set { record, .. } => (&**record, true),
                Change::Remove { record, .. } => (&**record, false),
                _ => continue,
            };
            let (is_own, count, is_there) = match record {
                Record::Node(spec) => (
                    self.is_registry_node(&machine, &spec.name),
                    &mut more.nodes,
                    machine.node(&spec.name).is_some(),
                ),
                Record::Service { node, spec } => {
                    let is_there = machine.service(node, &spec.id).is_some();
                    (
                        self.is_registry_node(&machine, node) && spec.id == OWN_SERVICE,
                        &mut more.instances,
                        is_there,
                    )
                }
                Record::Check { node, spec } => {
                    let is_there = machine.check(node, &spec.id).is_some();
                    (
                        self.is_registry_node(&machine, node) && spec.id == OWN_CHECK,
                        &mut more.checks,
                        is_there,
                    )
                }
            };
            if is_own {
                return Err(Denied::Own);
            }
            *count += usize::from(is_set && !is_there);
        }
        self.check_more(&machine, &more)
    }
}

fn locked(reply: Reply) -> Result<bool, Denied> {
    match reply {
        Reply::Invalid(why) => Err(Denied::Invalid(why)),
        reply => Ok(reply == Reply::Done),
    }
}
