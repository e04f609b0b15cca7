//! The state that the Raft log updates: the state machine, its leases and its watchers.

use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use seawall_policy::Clock;

use crate::changes::ChangeFeed;
use crate::leases::Leases;
use crate::machine::{Command, Effects, Machine, Reply, Topic};
use crate::topic_indexes::TopicIndexes;
use crate::watch::WatchHub;

/// The registry's in-memory state. One writer (the Raft apply loop), many readers.
pub struct State {
    machine: RwLock<Machine>,
    /// Locked only while `machine` is, so the two always agree.
    indexes: RwLock<TopicIndexes>,
    leases: Mutex<Leases>,
    pub hub: Arc<WatchHub>,
    feeds: Mutex<Vec<Weak<ChangeFeed>>>,
    pub(crate) addresses: crate::addresses::Addresses,
    clock: Arc<dyn Clock>,
}

impl State {
    /// Wraps `machine`; every lease starts with a full TTL.
    #[must_use]
    pub fn new(machine: Machine, hub: Arc<WatchHub>, clock: Arc<dyn Clock>) -> Arc<State> {
        let leases = Mutex::new(Leases::new(&machine, clock.now()));
        let (indexes, feeds, addresses) = Default::default();
        Arc::new(State { machine: RwLock::new(machine), indexes, leases, hub, feeds, addresses, clock })
    }

    /// Applies committed commands in order, each with its log index.
    pub fn apply(&self, commands: &[(u64, Command)]) -> Vec<Reply> {
        let mut merged = Effects::default();
        let mut replies = Vec::with_capacity(commands.len());
        // Lock the leases first, so a KV lock never appears free before its lock delay has begun.
        let mut leases = self.leases();
        let last = {
            let mut machine = self.machine.write();
            let mut indexes = self.indexes_mut();
            for (index, command) in commands {
                let (reply, effects) = machine.apply(*index, command);
                indexes.on_applied(&effects, machine.index());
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
        {
            let mut current = self.machine.write();
            (*current, *self.indexes_mut()) = (machine, TopicIndexes::default());
        }
        self.reset_leases();
        self.publish(&Effects { restored: true, ..Effects::default() });
        self.hub.wake_all(index);
    }

    /// [`Machine::index_of`], but cheap for a topic that was queried before. `machine` is the guard from
    /// [`State::machine`].
    pub fn index_of(&self, machine: &RwLockReadGuard<'_, Machine>, topic: &Topic) -> u64 {
        let known = self.indexes.read().get(machine, topic);
        known.unwrap_or_else(|| {
            let index = machine.index_of(topic);
            self.indexes_mut().insert(machine, topic, index);
            index
        })
    }

    fn indexes_mut(&self) -> RwLockWriteGuard<'_, TopicIndexes> {
        self.indexes.write()
    }

    /// Follows the changes to services and checks until the feed is dropped.
    pub fn follow(&self) -> Arc<ChangeFeed> {
        let feed = Arc::new(ChangeFeed::new());
        self.feeds.lock().push(Arc::downgrade(&feed));
        feed
    }

    fn publish(&self, effects: &Effects) {
        self.addresses.record(self, effects);
        let mut feeds = self.feeds.lock();
        feeds.retain(|feed| feed.upgrade().inspect(|feed| feed.record(effects)).is_some());
    }

    fn reset_leases(&self) {
        let mut leases = self.leases();
        *leases = Leases::new(&self.machine(), self.clock.now());
    }

    /// Read-locks the state machine. Never hold it across an await, or while calling [`State::leases`].
    pub fn machine(&self) -> RwLockReadGuard<'_, Machine> {
        self.machine.read()
    }

    /// Locks the leases. Lock order: leases, then the machine.
    pub fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use seawall_net::clock::SystemClock;

    use super::*;
    use crate::machine::ServiceSpec;
    use crate::machine::tests::{check, node, register, web};

    fn write() -> impl Strategy<Value = Command> {
        let key = || "[aé/]{0,4}";
        prop_oneof![
            4 => (key(), 0..2_u8).prop_map(|(key, byte)| Command::Put { key, value: vec![byte], flags: 0, cas: None }),
            2 => key().prop_map(|key| Command::Delete { key, cas: None }),
            1 => key().prop_map(|prefix| Command::DeleteTree { prefix }),
            3 => ("[xy]", "[sSt]").prop_map(|(id, name)| register(node("n1"), Some(ServiceSpec { name, ..web(&id) }), vec![])),
            1 => "[xy]".prop_map(|id| Command::DeregisterService { node: "n1".into(), id }),
            1 => "[cd]".prop_map(|id| register(node("n1"), None, vec![check(&id, "")])),
        ]
    }

    proptest! {
        #[test]
        fn remembered_index_equals_the_machines(
            steps in prop::collection::vec((write(), "[aé/]{0,3}", "[sSt]"), 1..60),
        ) {
            let state = State::new(Machine::new(), WatchHub::new(1, false), Arc::new(SystemClock::new()));
            let mut queried = Vec::new();
            for (index, (command, prefix, service)) in (2..).zip(steps) {
                state.apply(&[(index, command)]);
                queried.extend([Topic::Prefix(prefix), Topic::Service(service)]);
                let machine = state.machine();
                for topic in &queried {
                    prop_assert_eq!(state.index_of(&machine, topic), machine.index_of(topic), "{:?}", topic);
                }
            }
        }
    }
}
