//! Lock acquisition with lock delay. It runs on the leader, the only node that knows whether the lock was
//! just lost.
//!
//! The leader proposes one acquisition per key at a time, and only while the key is free and its lock delay
//! is over. So no other session can acquire and lose the lock between the check and the command's position in
//! the log.

use tokio::sync::Mutex;

use super::Registry;
use crate::cluster::ForwardedRequest;
use crate::error::{RaftError, RegistryError, Result};
use crate::machine::transaction::{Failure, Operation, WriteOp};
use crate::machine::{Command, Reply};
use crate::storage::{Proposal, RaftLog};

/// Number of mutexes; keys on different stripes are acquired in parallel.
pub(super) const STRIPES: usize = 256;
/// How many leaders one request tries.
const ATTEMPTS_MAX: usize = 3;

/// One mutex per group of keys.
pub(super) type Stripes = [Mutex<()>; STRIPES];

pub(super) struct Acquisition<'a> {
    /// Its position in a transaction.
    operation: u32,
    key: &'a str,
    session: &'a str,
}

pub(super) fn acquisitions(command: &Command) -> Vec<Acquisition<'_>> {
    match command {
        Command::Acquire { key, session, .. } => vec![Acquisition { operation: 0, key, session }],
        Command::Transaction(operations) => (0..)
            .zip(operations)
            .filter_map(|(operation, op)| match op {
                Operation::Write(WriteOp::Lock { key, session, acquire: true, .. }) => {
                    Some(Acquisition { operation, key, session })
                }
                _ => None,
            })
            .collect(),
        _ => Vec::new(),
    }
}

impl Registry {
    pub(super) async fn lock_at_leader(&self, command: Command) -> Result<Reply> {
        for _ in 0..ATTEMPTS_MAX {
            let result = if self.sync_leadership() {
                self.acquire_locks(&command, RaftLog::submit_as_leader).await
            } else {
                match self.call_leader(&ForwardedRequest::Lock(Box::new(command.clone()))).await? {
                    Ok(Some(reply)) => {
                        // Catch up, so a stale read on this server sees the write.
                        if is_success(&reply) {
                            drop(self.catch_up_briefly().await);
                        }
                        Ok(reply)
                    }
                    // A 0.1.0 leader does not know this request and has done nothing.
                    Ok(None) | Err(RegistryError::Raft(RaftError::OutcomeUnknown)) => {
                        self.catch_up().await?;
                        self.acquire_locks(&command, RaftLog::submit).await
                    }
                    Err(error) => Err(error),
                }
            };
            if result != Err(RegistryError::Raft(RaftError::NoLeader)) {
                return result;
            }
            self.catch_up().await?;
        }
        Err(RaftError::NoLeader.into())
    }

    /// Handles a forwarded acquisition. `OutcomeUnknown` becomes a plain message, because the caller would
    /// read it as "not supported".
    pub(crate) async fn handle_forwarded_lock(&self, command: &Command) -> Result<Reply> {
        self.acquire_locks(command, RaftLog::submit_as_leader).await.map_err(|error| match error {
            RegistryError::Raft(unknown @ RaftError::OutcomeUnknown) => {
                RegistryError::Invalid(unknown.to_string())
            }
            other => other,
        })
    }

    async fn acquire_locks(
        &self,
        command: &Command,
        submit: fn(&RaftLog, &Command) -> Result<Proposal, RaftError>,
    ) -> Result<Reply> {
        let stripe =
            |lock: &Acquisition<'_>| xxhash_rust::xxh3::xxh3_64(lock.key.as_bytes()) as usize % STRIPES;
        // Lock in sorted order, so two transactions cannot deadlock.
        let stripes: std::collections::BTreeSet<usize> = acquisitions(command).iter().map(stripe).collect();
        let mut guards = Vec::new();
        for stripe in stripes {
            guards.push(self.lock_stripes[stripe].lock().await);
        }
        if self.lock_rejection(command).is_some() {
            // A rejection bypasses the log, so confirm it against the latest state.
            self.catch_up().await?;
            if let Some(rejection) = self.lock_rejection(command) {
                return Ok(rejection);
            }
        }
        Ok(submit(&self.log, command)?.applied().await?)
    }

    /// The command's reply if it cannot acquire its locks now.
    fn lock_rejection(&self, command: &Command) -> Option<Reply> {
        let (leases, now) = (self.state.leases(), self.clock.now());
        let (machine, locks) = (self.state.machine(), acquisitions(command));
        let delayed: Vec<Failure> = locks
            .iter()
            .filter(|lock| leases.sessions.is_lock_delayed(&machine, lock.key, lock.session, now))
            .map(|lock| Failure {
                operation: lock.operation,
                message: format!("failed to lock key {:?} due to lock delay", lock.key),
            })
            .collect();
        if !delayed.is_empty() && !self.ignores_lock_delay {
            let is_transaction = matches!(command, Command::Transaction(_));
            return Some(if is_transaction { Reply::Transaction(Err(delayed)) } else { Reply::Conflict });
        }
        let is_available = |lock: &Acquisition<'_>| {
            let holder = machine.key(lock.key).and_then(|entry| entry.session.clone());
            machine.session(lock.session).is_some() && holder.is_none_or(|holder| holder == lock.session)
        };
        if locks.iter().all(is_available) {
            return None;
        }
        // A dry run on a copy gives every reason, and lets a transaction free a lock and then take it.
        let mut copy = machine.clone();
        drop((machine, leases));
        Some(copy.apply(copy.log_index() + 1, command).0).filter(|reply| !is_success(reply))
    }
}

fn is_success(reply: &Reply) -> bool {
    matches!(reply, Reply::Done | Reply::Transaction(Ok(_)))
}
