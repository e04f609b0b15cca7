//! Compares delivered messages with the stored history to find lost, duplicate, phantom and reordered
//! deliveries.

use std::collections::{BTreeMap, BTreeSet};

use super::ChatMessage;
use super::listener::SessionLog;

/// Limit on the problems described in a report; the counts are always complete.
const EXAMPLES_MAX: usize = 10;

/// Totals over all sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// Messages in the history.
    pub committed: u64,
    /// Expected deliveries: messages times sessions.
    pub expected: u64,
    /// Committed messages that a session never received.
    pub lost: u64,
    /// Repeated deliveries of a message to the same session.
    pub duplicated: u64,
    /// Delivered messages that are not in the history.
    pub phantom: u64,
    /// Messages delivered after a newer one from the same channel.
    pub out_of_order: u64,
    /// Messages that were sent once but stored twice.
    pub written_twice: u64,
    /// Non-consecutive sequence numbers.
    pub gaps: u64,
    /// Descriptions of the first few problems.
    pub examples: Vec<String>,
}

/// Checks that every session received every committed message exactly once and in order.
#[must_use]
pub fn tally(committed: &[ChatMessage], sessions: &[SessionLog]) -> Tally {
    let mut tally = Tally { committed: committed.len() as u64, ..Tally::default() };
    let stored: BTreeSet<&ChatMessage> = committed.iter().collect();
    let mut contents = BTreeSet::new();
    for message in committed {
        if !contents.insert(&message.content) {
            tally.written_twice += 1;
            tally.add_example(format!("{:?} was written twice", message.content));
        }
    }
    for (number, log) in sessions.iter().enumerate() {
        tally.expected += stored.len() as u64;
        tally.gaps += u64::from(log.gaps);
        let mut seen = BTreeSet::new();
        let mut newest: BTreeMap<u64, u64> = BTreeMap::new();
        for message in &log.messages {
            let content = &message.content;
            if !seen.insert(message) {
                tally.duplicated += 1;
                tally.add_example(format!("session {number} received {content:?} again"));
                continue;
            }
            if !stored.contains(message) {
                tally.phantom += 1;
                tally.add_example(format!(
                    "session {number} received {content:?}, which is not in the history"
                ));
            }
            let newest = newest.entry(message.channel).or_default();
            if message.id < *newest {
                tally.out_of_order += 1;
                tally.add_example(format!("session {number} received {content:?} out of order"));
            }
            *newest = message.id.max(*newest);
        }
        for missing in stored.iter().filter(|message| !seen.contains(*message)) {
            tally.lost += 1;
            tally.add_example(format!("session {number} never received {:?}", missing.content));
        }
    }
    tally
}

impl Tally {
    fn add_example(&mut self, description: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(description);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(channel: u64, id: u64) -> ChatMessage {
        ChatMessage { channel, id, content: format!("{channel}/{id}") }
    }

    fn log(messages: &[ChatMessage]) -> SessionLog {
        SessionLog { messages: messages.to_vec(), ..SessionLog::default() }
    }

    #[test]
    fn complete_ordered_delivery_has_no_problems() {
        let stored = [message(1, 1), message(2, 2), message(1, 3)];
        // Order is guaranteed only within a channel.
        let tally = tally(&stored, &[log(&stored), log(&[message(2, 2), message(1, 1), message(1, 3)])]);
        assert_eq!(tally, Tally { committed: 3, expected: 6, ..Tally::default() });
    }

    #[test]
    fn counts_each_kind_of_delivery_error() {
        let stored = [message(1, 1), message(1, 2), message(1, 3)];
        let count = |received: &[ChatMessage]| {
            let t = tally(&stored, &[log(received)]);
            assert!(t.examples.len() == usize::from(received != stored), "{t:?}");
            (t.lost, t.duplicated, t.phantom, t.out_of_order)
        };
        assert_eq!(count(&stored), (0, 0, 0, 0));
        assert_eq!(count(&[message(1, 1), message(1, 3)]), (1, 0, 0, 0));
        assert_eq!(count(&[message(1, 1), message(1, 2), message(1, 2), message(1, 3)]), (0, 1, 0, 0));
        assert_eq!(count(&[message(1, 1), message(1, 2), message(1, 3), message(1, 4)]), (0, 0, 1, 0));
        assert_eq!(count(&[message(1, 2), message(1, 1), message(1, 3)]), (0, 0, 0, 1));
    }

    #[test]
    fn detects_a_message_stored_twice() {
        let duplicate = ChatMessage { id: 9, ..message(1, 1) };
        assert_eq!(tally(&[message(1, 1), duplicate], &[]).written_twice, 1);
    }
}
