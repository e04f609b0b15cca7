//! Restarts that follow an outdated shard set: their pace, and the disposal of what they leave behind.
//!
//! Writes wait for such a restart, so it has no pause, and closing the old shards is left to another thread. It is
//! not in the restart history, which operators read as crashes.

use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seawall_cluster::relay;
use seawall_net::telemetry::{Counter, Scope};
use seawall_policy::Mono;
use seawall_store::{Outdated, ShardSet};
use tokio::runtime::Runtime;

use super::SHUTDOWN_MAX;
use crate::up::System;

/// How long an old incarnation keeps its connections. It covers a request that waits for the successor, and is far
/// longer than a balancer reuses an idle connection.
const LINGER: Duration = relay::WAIT_MAX.saturating_mul(2);
/// Old incarnations that exist at once. Each has its caches and its shards' threads.
const RETIRED_MAX: usize = 4;
/// Restarts belong to one series while each follows within this time.
const SERIES_GAP: Duration = Duration::from_secs(1);
/// Restarts of a series that have no pause. A rebalance may cut over several shards in quick succession.
const IMMEDIATE_MAX: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Reopenings {
    system: System,
    /// `None` for a system without shards.
    total: Option<Counter>,
    pace: Pace,
    /// Oldest first.
    retired: Vec<Retired>,
}

impl Reopenings {
    pub(super) fn new(system: System, metrics: &Scope) -> Reopenings {
        let help = "Restarts on newly opened shards, after a split or after the database lost commits";
        let has_shards = !matches!(system, System::Registry | System::Agent | System::Balancer);
        let total = has_shards.then(|| metrics.counter("store_reopenings", help));
        Reopenings { system, total, pace: Pace::default(), retired: Vec::new() }
    }

    /// Counts a restart and returns the pause before it.
    pub(super) fn record(&mut self, reason: Outdated, now: Mono) -> Duration {
        let (system, pause) = (self.system.name(), self.pace.pause(now));
        self.total.iter().for_each(|total| _ = total.inc());
        if pause.is_zero() {
            tracing::info!(system, %reason, "reopening the store");
        } else {
            tracing::warn!(system, %reason, ?pause, "the store keeps changing; reopening it after a pause");
        }
        pause
    }

    /// Closes the connections that wait for a successor, because it has failed. Their clients then try another instance.
    pub(super) fn stop_lingering(&mut self) {
        self.retired.iter_mut().for_each(|retired| retired.linger = None);
    }

    /// Closes `set` in the background, after shutting down `relaying` once its clients have left.
    pub(super) fn retire(&mut self, relaying: Option<Runtime>, set: Option<ShardSet>) {
        self.retired.retain(|retired| !retired.is_closed());
        // Without waiting for them, which the next incarnation's clients would feel.
        self.retired.iter_mut().rev().skip(RETIRED_MAX - 1).for_each(|retired| retired.linger = None);
        let (linger, ended) = mpsc::channel();
        let system = self.system.name();
        let close = move || {
            if let Some(runtime) = relaying {
                _ = ended.recv_timeout(LINGER);
                // It still holds connections for a successor that is late.
                if relay::is_relaying(system) {
                    _ = ended.recv_timeout(relay::HOLD_MAX.saturating_sub(LINGER));
                }
                runtime.shutdown_timeout(SHUTDOWN_MAX);
            }
            drop(set);
        };
        // If no thread can be started, both are dropped here.
        let thread = thread::Builder::new().name(format!("{system}-retired")).spawn(close).ok();
        self.retired.push(Retired { linger: Some(linger), thread });
    }
}

/// An old incarnation. Dropping this ends it and waits until its files are closed.
struct Retired {
    /// Dropped to end the lingering.
    linger: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Retired {
    fn is_closed(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl Drop for Retired {
    fn drop(&mut self) {
        self.linger = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Keeps a set that is outdated whenever it is opened from restarting its system in a tight loop.
#[derive(Default)]
struct Pace {
    series_len: u32,
    /// When the last restart's pause ended.
    last_start: Option<Mono>,
}

impl Pace {
    fn pause(&mut self, now: Mono) -> Duration {
        let continues = self.last_start.is_some_and(|start| now.since(start) < SERIES_GAP);
        self.series_len = if continues { self.series_len.saturating_add(1) } else { 0 };
        let pause = match self.series_len.checked_sub(IMMEDIATE_MAX) {
            None => Duration::ZERO,
            Some(doublings) => PAUSE_MIN.saturating_mul(2_u32.saturating_pow(doublings)).min(PAUSE_MAX),
        };
        self.last_start = Some(now + pause);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_series_of_restarts_is_slowed_down() {
        let (mut pace, mut now) = (Pace::default(), Mono(0));
        let restart = |_| {
            let pause = pace.pause(now);
            now = now + pause + Duration::from_millis(5);
            pause.as_millis()
        };
        let pauses: Vec<u128> = (0..100).map(restart).collect();
        assert_eq!(pauses[..10], [0, 0, 0, 0, 0, 0, 0, 0, 50, 100]);
        assert_eq!(pauses[99], 2_000);
        assert_eq!(pace.pause(now + SERIES_GAP), Duration::ZERO);
    }
}
