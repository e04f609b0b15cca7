//! Simulated instances, which take time to start and to drain.

use std::collections::VecDeque;

/// Batches of instances, each with the tick at which it leaves its state. The earliest is first.
#[derive(Default)]
struct Batches(VecDeque<(usize, u32)>);

impl Batches {
    fn count(&self) -> u32 {
        self.0.iter().map(|(_, count)| count).sum()
    }

    fn take_due(&mut self, tick: usize) -> u32 {
        let due = self.0.partition_point(|(at, _)| *at <= tick);
        self.0.drain(..due).map(|(_, count)| count).sum()
    }
}

pub(super) struct Fleet {
    pub(super) running: u32,
    starting: Batches,
    draining: Batches,
}

impl Fleet {
    pub(super) fn new(running: u32) -> Fleet {
        Fleet { running, starting: Batches::default(), draining: Batches::default() }
    }

    pub(super) fn starting(&self) -> u32 {
        self.starting.count()
    }

    pub(super) fn paid(&self) -> u32 {
        self.running + self.starting.count() + self.draining.count()
    }

    pub(super) fn advance(&mut self, tick: usize) {
        self.running += self.starting.take_due(tick);
        self.draining.take_due(tick);
    }

    pub(super) fn add(&mut self, count: u32, ready_at: usize) {
        self.starting.0.push_back((ready_at, count));
    }

    /// Removes the newest instances first, as Kubernetes does. Those still starting need no draining.
    pub(super) fn remove(&mut self, mut count: u32, drained_at: usize) {
        for (_, batch) in self.starting.0.iter_mut().rev() {
            let cancelled = count.min(*batch);
            (*batch, count) = (*batch - cancelled, count - cancelled);
        }
        self.running -= count;
        self.draining.0.push_back((drained_at, count));
    }
}
