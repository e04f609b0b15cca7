//! Tracks blocking queries and wakes them when their topic changes.
//!
//! A watcher costs its connection, a permit and one receiver: no copy of the data and no extra task. Watchers
//! of one topic share a channel, so a write only looks up the topics it changed, however many other watchers
//! there are.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::inflight::{Full, Limit, OwnedPermit};
use tokio::sync::watch;

use crate::machine::Topic;

/// All watchers, indexed by topic.
pub struct WatchHub {
    topics: Mutex<Topics>,
    permits: Limit,
    /// Failpoint: drops one wake-up in eight.
    drops_wakeups: bool,
}

#[derive(Default)]
struct Topics {
    exact: HashMap<Topic, Channel>,
    /// Separate, because a written key is looked up under each of its prefixes.
    prefixes: HashMap<String, Channel>,
}

#[derive(Default)]
struct Channel {
    sender: watch::Sender<u64>,
    /// Counted under the lock. The sender's receiver count drops only after `Watcher::drop` returns, so two
    /// watchers leaving at once would both leave the channel behind.
    subscribers: usize,
}

/// One blocking query's subscription. Dropping it unsubscribes.
pub struct Watcher {
    hub: Arc<WatchHub>,
    topic: Topic,
    receiver: watch::Receiver<u64>,
    _permit: OwnedPermit,
}

impl WatchHub {
    /// Creates a hub for up to `watchers_max` watchers. `drops_wakeups` is a failpoint for negative controls.
    #[must_use]
    pub fn new(watchers_max: usize, drops_wakeups: bool) -> Arc<WatchHub> {
        Arc::new(WatchHub { topics: Mutex::default(), permits: Limit::new(watchers_max), drops_wakeups })
    }

    /// Subscribes to a topic. Read the state after this call, or a change may be missed.
    ///
    /// # Errors
    /// [`Full`] if the watcher limit is reached.
    pub fn subscribe(self: &Arc<WatchHub>, topic: &Topic) -> Result<Watcher, Full> {
        let permit = self.permits.try_acquire_owned()?;
        let topic = fold_case(topic.clone());
        let mut topics = self.topics();
        let channel = match &topic {
            Topic::Prefix(prefix) => topics.prefixes.entry(prefix.clone()).or_default(),
            other => topics.exact.entry(other.clone()).or_default(),
        };
        channel.subscribers += 1;
        let receiver = channel.sender.subscribe();
        Ok(Watcher { hub: self.clone(), topic, receiver, _permit: permit })
    }

    pub fn wake(&self, changes: &BTreeSet<Topic>, index: u64) {
        if self.drops_wakeups && index.is_multiple_of(8) {
            return;
        }
        let topics = self.topics();
        for change in changes {
            if let Some(channel) = topics.exact.get(&fold_case(change.clone())) {
                channel.sender.send_replace(index);
            }
            if let Topic::Key(key) = change
                && !topics.prefixes.is_empty()
            {
                let ends = key.char_indices().map(|(at, _)| at).chain([key.len()]);
                for channel in ends.filter_map(|end| topics.prefixes.get(&key[..end])) {
                    channel.sender.send_replace(index);
                }
            }
        }
    }

    /// Wakes all watchers, after the whole state was replaced.
    pub fn wake_all(&self, index: u64) {
        let topics = self.topics();
        for channel in topics.exact.values().chain(topics.prefixes.values()) {
            channel.sender.send_replace(index);
        }
    }

    #[must_use]
    pub fn watcher_count(&self) -> usize {
        self.permits.in_flight()
    }

    fn topics(&self) -> MutexGuard<'_, Topics> {
        self.topics.lock()
    }
}

impl Watcher {
    /// Whether the topic changed since [`Watcher::changed`] last returned.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        self.receiver.has_changed().unwrap_or(false)
    }

    /// Waits for the next change of the topic. Wake-ups can be spurious, so check the state again.
    pub async fn changed(&mut self) {
        if self.receiver.changed().await.is_err() {
            // Unreachable: the hub keeps the channel while it has subscribers.
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let mut topics = self.hub.topics();
        // The last subscriber removes the channel.
        let unsubscribe = |channel: &mut Channel| {
            channel.subscribers -= 1;
            channel.subscribers == 0
        };
        match &self.topic {
            Topic::Prefix(prefix) => {
                if topics.prefixes.get_mut(prefix).is_some_and(unsubscribe) {
                    topics.prefixes.remove(prefix);
                }
            }
            other => {
                if topics.exact.get_mut(other).is_some_and(unsubscribe) {
                    topics.exact.remove(other);
                }
            }
        }
    }
}

fn fold_case(mut topic: Topic) -> Topic {
    if let Topic::Node(name) | Topic::Service(name) | Topic::SessionsOn(name) = &mut topic {
        name.make_ascii_lowercase();
    }
    topic
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> Topic {
        Topic::Service(name.into())
    }

    #[test]
    fn change_wakes_only_watchers_of_its_topic() {
        let hub = WatchHub::new(10, false);
        let (web, db) = (hub.subscribe(&service("web")).unwrap(), hub.subscribe(&service("db")).unwrap());
        hub.wake(&[Topic::Service("web".into())].into(), 7);
        assert!(web.has_changed() && !db.has_changed());
    }

    #[test]
    fn key_change_wakes_every_matching_prefix() {
        let hub = WatchHub::new(10, false);
        let subscribe = |prefix: &str| hub.subscribe(&Topic::Prefix(prefix.into())).unwrap();
        let matching = [subscribe(""), subscribe("é/"), subscribe("é/ab")];
        let unrelated = [subscribe("é/abc"), subscribe("b")];
        hub.wake(&[Topic::Key("é/ab".into())].into(), 7);
        assert!(matching.iter().all(Watcher::has_changed) && !unrelated.iter().any(Watcher::has_changed));
    }

    #[test]
    fn last_watcher_removes_the_channel() {
        let hub = WatchHub::new(10, false);
        let (a, b) = (hub.subscribe(&Topic::Nodes).unwrap(), hub.subscribe(&Topic::Nodes).unwrap());
        let c = hub.subscribe(&Topic::Prefix("a/".into())).unwrap();
        drop(a);
        assert_eq!((hub.watcher_count(), hub.topics().exact.len()), (2, 1));
        drop((b, c));
        let topics = hub.topics();
        assert_eq!((hub.watcher_count(), topics.exact.len(), topics.prefixes.len()), (0, 0, 0));
    }

    #[test]
    fn concurrent_unsubscribes_leak_no_channel() {
        let hub = WatchHub::new(10, false);
        let (a, b) = (hub.subscribe(&Topic::Nodes).unwrap(), hub.subscribe(&Topic::Nodes).unwrap());
        // Simulates a watcher that has unsubscribed but not yet dropped its receiver.
        let receiver = a.receiver.clone();
        drop(a);
        drop(b);
        assert!(hub.topics().exact.is_empty());
        drop(receiver);
    }

    #[test]
    fn watchers_beyond_the_limit_are_rejected() {
        let hub = WatchHub::new(1, false);
        let _one = hub.subscribe(&Topic::Nodes).unwrap();
        assert!(hub.subscribe(&Topic::Nodes).is_err());
    }
}
