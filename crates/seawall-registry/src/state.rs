//! The state that the Raft log updates: the state machine, its leases and its watchers.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, Weak};

use seawall_policy::Clock;

use crate::changes::ChangeFeed;
use crate::leases::Leases;
use crate::machine::{Command, Effects, Machine, Reply};
use crate::watch::WatchHub;

/// The registry's in-memory state. One writer (the Raft apply loop), many readers.
pub struct State {
    machine: RwLock<Machine>,
    leases: Mutex<Leases>,
    pub hub: Arc<WatchHub>,
    feeds: Mutex<Vec<Weak<ChangeFeed>>>,
    clock: Arc<dyn Clock>,
}

impl State {
    /// Wraps `machine`; every lease starts with a full TTL.
    #[must_use]
    pub fn new(machine: Machine, hub: Arc<WatchHub>, clock: Arc<dyn Clock>) -> Arc<State> {
        let leases = Mutex::new(Leases::new(&machine, clock.now()));
        Arc::new(State { machine: RwLock::new(machine), leases, hub, feeds: Mutex::default(), clock })
    }

    /// Applies committed commands in order, each with its log index.
    pub fn apply(&self, commands: &[(u64, Command)]) -> Vec<Reply> {
        let mut merged = Effects::default();
        let mut replies = Vec::with_capacity(commands.len());
        // Lock the leases first, so a KV lock never appears free before its lock delay has begun.
        let mut leases = self.leases();
        let last = {
            let mut machine = self.machine.write().unwrap_or_else(PoisonError::into_inner);
            for (index, command) in commands {
                let (reply, effects) = machine.apply(*index, command);
                replies.push(reply);
                merged.merge(effects);
            }
            machine.index()
        };
        self.publish(&merged);
        if merged.restored {
            drop(leases);
            self.reset_leases();
            self.hub.wake_all(last);
            return replies;
        }
        if merged.affect_leases() {
            leases.on_applied(&self.machine(), &merged, self.clock.now());
        }
        drop(leases);
        self.hub.wake(&merged.changed, last);
        replies
    }

    /// Replaces the state with a snapshot and wakes all watchers.
    pub fn replace(&self, machine: Machine) {
        let index = machine.index();
        *self.machine.write().unwrap_or_else(PoisonError::into_inner) = machine;
        self.reset_leases();
        self.publish(&Effects { restored: true, ..Effects::default() });
        self.hub.wake_all(index);
    }

    /// Follows the changes to services and checks until the feed is dropped.
    pub fn follow(&self) -> Arc<ChangeFeed> {
        let feed = Arc::new(ChangeFeed::new());
        self.feeds.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&feed));
        feed
    }

    fn publish(&self, effects: &Effects) {
        let mut feeds = self.feeds.lock().unwrap_or_else(PoisonError::into_inner);
        feeds.retain(|feed| feed.upgrade().inspect(|feed| feed.record(effects)).is_some());
    }

    fn reset_leases(&self) {
        let mut leases = self.leases();
        *leases = Leases::new(&self.machine(), self.clock.now());
    }

    /// Read-locks the state machine. Never hold it across an await, or while calling [`State::leases`].
    pub fn machine(&self) -> RwLockReadGuard<'_, Machine> {
        self.machine.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the leases. Lock order: leases, then the machine.
    pub fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
