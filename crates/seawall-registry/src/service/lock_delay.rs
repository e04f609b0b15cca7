//! Taking locks. The leader decides, because only it can know that no session has lost the lock a moment ago.
//!
//! It orders one acquisition per key at a time, and only while the key is free and its lock delay is over. So no other
//! session can take the lock and lose it between the decision and its place in the log.

use tokio::sync::Mutex;

use super::{Denied, Registry};
use crate::cluster::Errand;
use crate::machine::transaction::{Change, Failure, Operation};
use crate::machine::{Command, Reply};
use crate::storage::{Log, Pending, Refused};

/// Keys with different hashes are acquired in parallel, up to this many.
pub(super) const STRIPES: usize = 256;
/// Leaders that one request tries.
const ATTEMPTS_MAX: usize = 3;

/// One mutex per group of keys.
pub(super) type Stripes = [Mutex<()>; STRIPES];

/// A lock that a command takes.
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
            .filter_map(|(operation, what)| match what {
                Operation::Change(Change::Lock { key, session, take: true, .. }) => {
                    Some(Acquisition { operation, key, session })
                }
                _ => None,
            })
            .collect(),
        _ => Vec::new(),
    }
}

impl Registry {
    /// Has the leader carry out a command that takes locks.
    pub(super) async fn lock_at_leader(&self, command: Command) -> Result<Reply, Denied> {
        for _ in 0..ATTEMPTS_MAX {
            let result = if self.takes_charge() {
                self.take_locks(&command, Log::decide).await
            } else {
                match self.call_leader(&Errand::Lock(Box::new(command.clone()))).await? {
                    Ok(Some(reply)) => {
                        // So that a stale read at this server shows the write.
                        if is_success(&reply) {
                            drop(self.catch_up_briefly().await);
                        }
                        Ok(reply)
                    }
                    // A leader of release 0.1.0 does not know this request, and has done nothing.
                    Ok(None) | Err(Denied::Refused(Refused::Unsettled)) => {
                        self.catch_up().await?;
                        self.take_locks(&command, Log::submit).await
                    }
                    Err(denied) => Err(denied),
                }
            };
            if result != Err(Denied::Refused(Refused::NoLeader)) {
                return result;
            }
            self.catch_up().await?;
        }
        Err(Refused::NoLeader.into())
    }

    /// The same, for another server. `Unsettled` becomes plain text: to the caller it would mean "not supported".
    pub(crate) async fn take_locks_for_peer(&self, command: &Command) -> Result<Reply, Denied> {
        self.take_locks(command, Log::decide).await.map_err(|denied| match denied {
            Denied::Refused(unknown @ Refused::Unsettled) => Denied::Invalid(unknown.to_string()),
            other => other,
        })
    }

    async fn take_locks(
        &self,
        command: &Command,
        submit: fn(&Log, &Command) -> Result<Pending, Refused>,
    ) -> Result<Reply, Denied> {
        let stripe =
            |lock: &Acquisition<'_>| xxhash_rust::xxh3::xxh3_64(lock.key.as_bytes()) as usize % STRIPES;
        // In one order, so that two transactions cannot wait for each other.
        let stripes: std::collections::BTreeSet<usize> = acquisitions(command).iter().map(stripe).collect();
        let mut guards = Vec::new();
        for stripe in stripes {
            guards.push(self.lock_stripes[stripe].lock().await);
        }
        if self.lock_refusal(command).is_some() {
            // A refusal does not go through the log, so it must rest on the current state.
            self.catch_up().await?;
            if let Some(refusal) = self.lock_refusal(command) {
                return Ok(refusal);
            }
        }
        Ok(submit(&self.log, command)?.done().await?)
    }

    /// The command's reply if it cannot have its locks now.
    fn lock_refusal(&self, command: &Command) -> Option<Reply> {
        let (leases, now) = (self.state.leases(), self.clock.now());
        let (machine, locks) = (self.state.machine(), acquisitions(command));
        let delayed: Vec<Failure> = locks
            .iter()
            .filter(|lock| leases.sessions.is_resting(&machine, lock.key, lock.session, now))
            .map(|lock| Failure {
                operation: lock.operation,
                what: format!("failed to lock key {:?} due to lock delay", lock.key),
            })
            .collect();
        if !delayed.is_empty() && !self.ignores_lock_delay {
            let is_transaction = matches!(command, Command::Transaction(_));
            return Some(if is_transaction { Reply::Transaction(Err(delayed)) } else { Reply::Differs });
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
        Some(copy.apply(copy.place() + 1, command).0).filter(|reply| !is_success(reply))
    }
}

fn is_success(reply: &Reply) -> bool {
    matches!(reply, Reply::Done | Reply::Transaction(Ok(_)))
}
