//! Tells background tasks which services and checks have changed, so that they never scan the catalog for it.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::machine::Effects;

/// Beyond this many unread ids, the reader gets `everything` instead.
const IDS_MAX: usize = 500_000;

/// What was registered, updated or removed, by node and id. The state machine has the current values.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Anything may have changed, and the sets are empty. True on the first read and after a restore.
    pub everything: bool,
    pub services: BTreeSet<(String, String)>,
    pub checks: BTreeSet<(String, String)>,
}

/// The changes that one reader has not taken yet.
pub struct ChangeFeed {
    unread: Mutex<Changes>,
    notify: Notify,
}

impl ChangeFeed {
    pub(crate) fn new() -> ChangeFeed {
        let unread = Mutex::new(Changes { everything: true, ..Changes::default() });
        ChangeFeed { unread, notify: Notify::new() }
    }

    /// Takes the unread changes, which may be none.
    pub fn take(&self) -> Changes {
        std::mem::take(&mut self.unread.lock())
    }

    /// Waits for changes and takes them. Cancelling loses none.
    pub async fn next(&self) -> Changes {
        loop {
            let changes = self.take();
            if changes != Changes::default() {
                return changes;
            }
            self.notify.notified().await;
        }
    }

    pub(crate) fn record(&self, effects: &Effects) {
        if !effects.restored && effects.services.is_empty() && effects.checks.is_empty() {
            return;
        }
        let mut unread = self.unread.lock();
        if effects.restored || unread.services.len() + unread.checks.len() > IDS_MAX {
            *unread = Changes { everything: true, ..Changes::default() };
        } else if !unread.everything {
            unread.services.extend(effects.services.iter().cloned());
            unread.checks.extend(effects.checks.iter().cloned());
        }
        self.notify.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::{check, node, register, web};
    use crate::machine::{Command, Machine};

    #[test]
    fn feed_starts_with_everything_and_then_names_what_changed() {
        let (feed, mut machine) = (ChangeFeed::new(), Machine::new());
        assert!(feed.take().everything);
        let key = |id: &str| BTreeSet::from([("n1".to_owned(), id.to_owned())]);
        for command in [
            register(node("n1"), Some(web("web-1")), vec![check("alive", "web-1")]),
            Command::DeregisterNode { node: "n1".into() },
        ] {
            feed.record(&machine.apply(machine.index() + 1, &command).1);
            assert_eq!(
                feed.take(),
                Changes { everything: false, services: key("web-1"), checks: key("alive") }
            );
        }
        feed.record(&Effects { restored: true, ..Effects::default() });
        assert!(feed.take().everything);
    }
}
