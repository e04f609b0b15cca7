//! Counts responses by pool and by backend. A request only adds to atomics of its own worker.
//!
//! [`export`] copies the pools' counts into metrics, and [`live`] reports the backends' counts on request.

pub(crate) mod export;
pub(crate) mod live;
pub(crate) mod overlap;
mod sharded;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::StatusCode;

use self::sharded::Sharded;

/// Upper bounds of the latency buckets, up to the default idle timeout. One more bucket holds the rest.
const BOUNDS_MS: [u64; 14] = [1, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000];
const BUCKETS: usize = BOUNDS_MS.len() + 1;
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// What a pool's clients received, after retries.
#[derive(Default)]
pub(crate) struct PoolTraffic(Sharded<PoolCounters>);

#[derive(Default)]
struct PoolCounters {
    classes: [AtomicU64; CLASSES.len()],
    buckets: [AtomicU64; BUCKETS],
    sum_micros: AtomicU64,
}

impl PoolTraffic {
    pub(crate) fn record_status(&self, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES.len()) - 1;
        self.0.local().classes[class].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_latency(&self, latency: Duration) {
        let local = self.0.local();
        local.buckets[bucket(latency)].fetch_add(1, Ordering::Relaxed);
        local.sum_micros.fetch_add(latency.as_micros() as u64, Ordering::Relaxed);
    }
}

/// A backend's responses, including those that a retry hid from the client.
#[derive(Default)]
pub(crate) struct BackendTraffic(Sharded<BackendCounters>);

#[derive(Default)]
struct BackendCounters {
    server_errors: AtomicU64,
    /// Without the server errors, which are often fast.
    buckets: [AtomicU64; BUCKETS],
}

impl BackendTraffic {
    pub(crate) fn record(&self, status: StatusCode, latency: Duration) {
        let local = self.0.local();
        let counter =
            if status.is_server_error() { &local.server_errors } else { &local.buckets[bucket(latency)] };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

fn bucket(latency: Duration) -> usize {
    let micros = latency.as_micros() as u64;
    BOUNDS_MS.iter().take_while(|bound| **bound * 1_000 < micros).count()
}
