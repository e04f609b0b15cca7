//! The continuous audit, after Meta's Polaris: samples changes, and checks later that no cache of this process holds
//! an older version. The change is the proof, so no check reads the store.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_store::Position;

use super::Follower;
use crate::call::{Key, Version};
use crate::message::Change;
use crate::metrics::CacheTier;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// With the longest delay, this bounds the waiting samples to 12,000.
const SAMPLES_PER_ROUND: usize = 50;
/// When a sample is checked, with the metrics' label.
const DELAYS: [(Duration, &str); 3] =
    [(Duration::from_secs(1), "1s"), (Duration::from_secs(10), "10s"), (Duration::from_secs(60), "60s")];

/// The samples of the current round.
#[derive(Default)]
pub(super) struct Samples(Mutex<Vec<(Key, Version)>>);

impl Samples {
    pub(super) fn offer(&self, changes: &[(Position, Change)]) {
        let mut samples = self.lock();
        let room = SAMPLES_PER_ROUND - samples.len();
        let spread = changes.iter().step_by(changes.len() / SAMPLES_PER_ROUND + 1);
        samples.extend(spread.take(room).map(|(_, change)| (change.key(), change.version())));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Key, Version)>> {
        self.0.lock()
    }
}

type Round = (Mono, Arc<[(Key, Version)]>);

impl Follower {
    /// Audits until shutdown.
    pub async fn audit(self: Arc<Follower>, tasks: Tasks) {
        let mut queues: [VecDeque<Round>; DELAYS.len()] = Default::default();
        // An alert on an increase needs the series before the first violation.
        DELAYS.iter().for_each(|(_, label)| self.check(&[], label));
        while tasks.tick(ROUND_INTERVAL).await {
            let samples: Arc<[_]> = std::mem::take(&mut *self.samples.lock()).into();
            let now = self.clock.now();
            for (queue, (delay, label)) in queues.iter_mut().zip(DELAYS) {
                if !samples.is_empty() {
                    queue.push_back((now + delay, samples.clone()));
                }
                let due = queue.partition_point(|(due, _)| *due <= now);
                queue.drain(..due).for_each(|(_, samples)| self.check(&samples, label));
            }
        }
    }

    fn check(&self, samples: &[(Key, Version)], after: &'static str) {
        for tier in [CacheTier::Follower, CacheTier::Leader] {
            let cached = |key| match tier {
                CacheTier::Follower => self.cached_version(key),
                CacheTier::Leader => self.upstream.cached_version(key),
            };
            let stale =
                samples.iter().filter(|(key, version)| cached(*key).is_some_and(|cached| cached < *version));
            self.metrics.count_audit(tier, after, samples.len() as u64, stale.count() as u64);
        }
    }
}
