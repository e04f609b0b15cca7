//! Chooses what the clients of one system write and read next.

use std::collections::VecDeque;
use std::time::Duration;

use seawall_policy::{Mono, Rng};

use super::history::Stored;

/// Half of the time for which chat knows a nonce. The other systems know a key for a day.
const REPEAT_WITHIN: Duration = Duration::from_secs(5 * 60);
/// With this many failed writes, the clients start no new ones.
const UNSETTLED_MAX: usize = 16;
/// Items that wait for their deletion, so that readers have time to bring them into the caches.
pub(super) const DOOMED_MIN: usize = 2;
/// The newest items get the repeats and half of the random reads: about the last 20 s.
const RECENT: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Write {
    Create { number: u64, first_sent: Mono },
    Delete(Stored),
}

#[derive(Default)]
pub(super) struct Pool {
    last_number: u64,
    /// Also those that were deleted since.
    items: Vec<Stored>,
    /// The creates of the items that are never deleted.
    repeatable: Vec<Write>,
    doomed: VecDeque<Stored>,
    /// Writes that failed, to be repeated through any host.
    unsettled: VecDeque<Write>,
}

impl Pool {
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn next_write(&mut self, now: Mono, rng: &mut Rng) -> Write {
        let earlier =
            if self.unsettled.len() >= UNSETTLED_MAX || (!self.unsettled.is_empty() && rng.below(2) == 0) {
                self.unsettled.pop_front()
            } else if self.doomed.len() > DOOMED_MIN {
                self.doomed.pop_front().map(Write::Delete)
            } else if rng.below(6) == 0 {
                one_of_last(&self.repeatable, RECENT, rng)
            } else {
                None
            };
        let is_safe = |write: &Write| match write {
            Write::Create { first_sent, .. } => now.since(*first_sent) < REPEAT_WITHIN,
            Write::Delete(_) => true,
        };
        earlier
            .filter(is_safe)
            .unwrap_or_else(|| Write::Create { number: self.next_number(), first_sent: now })
    }

    pub(super) fn failed(&mut self, write: Write) {
        self.unsettled.push_back(write);
    }

    pub(super) fn created(&mut self, write: Write, item: Stored, may_delete: bool) {
        if self.repeatable.contains(&write) {
            // After lost commits it has a new id.
            self.add_readable(item);
        } else if may_delete && item.number.is_multiple_of(3) {
            self.add_doomed(item);
        } else {
            self.repeatable.push(write);
            self.add_readable(item);
        }
    }

    pub(super) fn add_doomed(&mut self, item: Stored) {
        self.doomed.push_back(item.clone());
        self.add_readable(item);
    }

    pub(super) fn add_readable(&mut self, item: Stored) {
        self.items.push(item);
    }

    /// An item that will be deleted within seconds.
    pub(super) fn doomed_item(&self) -> Option<Stored> {
        self.doomed.back().cloned()
    }

    pub(super) fn random_item(&self, rng: &mut Rng) -> Option<Stored> {
        let count = if rng.below(2) == 0 { RECENT } else { usize::MAX };
        one_of_last(&self.items, count, rng)
    }
}

fn one_of_last<T: Clone>(all: &[T], count: usize, rng: &mut Rng) -> Option<T> {
    all.iter().nth_back(rng.below(all.len().clamp(1, count) as u64) as usize).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_create_is_repeated_only_while_its_key_is_known() {
        for (now, is_repeated) in [(Mono(1), true), (Mono(0) + REPEAT_WITHIN, false)] {
            let mut pool = Pool::default();
            let mut rng = Rng::new(1);
            let write = pool.next_write(Mono(0), &mut rng);
            pool.failed(write.clone());
            assert_eq!((0..100).any(|_| pool.next_write(now, &mut rng) == write), is_repeated);
        }
    }
}
