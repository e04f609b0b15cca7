//! What the log drives: the machine, the deadlines that follow from it, and those who watch it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use seawall_policy::Clock;

use crate::leases::Leases;
use crate::machine::{Command, Effects, Machine, Reply};
use crate::watch::Hub;

/// The registry in memory. One writer (the log, in order), many readers.
pub struct State {
    machine: RwLock<Machine>,
    leases: Mutex<Leases>,
    /// Those who wait for a change.
    pub hub: Arc<Hub>,
    clock: Arc<dyn Clock>,
}

impl State {
    /// A state to go on from; every lease in it starts afresh.
    #[must_use]
    pub fn new(machine: Machine, hub: Arc<Hub>, clock: Arc<dyn Clock>) -> Arc<State> {
        let leases = Mutex::new(Leases::new(&machine, clock.now()));
        Arc::new(State { machine: RwLock::new(machine), leases, hub, clock })
    }

    /// Applies commands that are durable and in order, each with its index.
    pub fn apply(&self, commands: &[(u64, Command)]) -> Vec<Reply> {
        let mut all = Effects::default();
        let mut replies = Vec::with_capacity(commands.len());
        // Taken first, so that a lock never appears free before its lock delay has begun.
        let mut leases = self.leases();
        let last = {
            let mut machine = self.machine.write().unwrap_or_else(PoisonError::into_inner);
            for (index, command) in commands {
                let (reply, effects) = machine.apply(*index, command);
                replies.push(reply);
                all.merge(effects);
            }
            machine.index()
        };
        if all.everything {
            drop(leases);
            self.renew_leases();
            self.hub.wake_all(last);
            return replies;
        }
        if all.concern_time() {
            leases.follow(&self.machine(), &all, self.clock.now());
        }
        drop(leases);
        self.hub.wake(&all.touched, last);
        replies
    }

    /// Puts another node's state in the place of this one. Whoever waits for anything looks again.
    pub fn replace(&self, machine: Machine) {
        let index = machine.index();
        *self.machine.write().unwrap_or_else(PoisonError::into_inner) = machine;
        self.renew_leases();
        self.hub.wake_all(index);
    }

    fn renew_leases(&self) {
        let mut leases = self.leases();
        *leases = Leases::new(&self.machine(), self.clock.now());
    }

    /// The machine, to read. Never across an await, and never before [`State::leases`] in one breath.
    pub fn machine(&self) -> RwLockReadGuard<'_, Machine> {
        self.machine.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The deadlines. Taken before the machine where both are needed.
    pub fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
