//! The simulated network: delays, loss, duplicates, and one-way or two-way partitions.

use std::collections::BTreeSet;

use seawall_consensus::message::Message;
use seawall_policy::Rng;

/// One millisecond in nanoseconds.
pub(crate) const MS: u64 = 1_000_000;

#[derive(Default)]
pub(crate) struct Network {
    /// Blocked links, as (from, to).
    blocked: BTreeSet<(usize, usize)>,
    /// Messages lost per thousand.
    pub(crate) loss_per_mille: u64,
}

impl Network {
    pub(crate) fn block(&mut self, from: usize, to: usize) {
        self.blocked.insert((from, to));
    }

    pub(crate) fn heal(&mut self) {
        self.blocked.clear();
        self.loss_per_mille = 0;
    }

    /// The delivery times of a message: none, one or two.
    pub(crate) fn arrival_times(
        &self,
        now: u64,
        link: (usize, usize),
        message: &Message,
        rng: &mut Rng,
    ) -> Vec<u64> {
        // Always draw from the RNG, so that a partition does not shift all later random choices.
        let (loss, duplicate, straggle) = (rng.below(1000), rng.below(100), rng.below(100));
        let delay =
            |rng: &mut Rng| MS / 10 + rng.below(2 * MS) + if straggle == 0 { rng.below(60 * MS) } else { 0 };
        let (first, second) = (delay(rng), delay(rng));
        if self.blocked.contains(&link) || loss < self.loss_per_mille {
            return Vec::new();
        }
        match message {
            // Requests are never duplicated; see `Transport`.
            Message::Request { .. } => vec![now + first],
            // Duplicate snapshots often: they are rare, and overlapping ones are a known cause of data loss.
            Message::InstallSnapshot(_) if duplicate < 30 => {
                vec![now + first, now + first + rng.below(300 * MS)]
            }
            _ if duplicate == 0 => vec![now + first, now + first + second],
            _ => vec![now + first],
        }
    }
}
