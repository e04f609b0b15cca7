//! Windows and minimum sample sizes for the signals of the degradation presets. Tests in `tests/it/signal.rs`
//! pin every number.
//!
//! The feed's minimums are the smallest that make its thresholds meaningful: a cold cache always starts below
//! 50 %, and one failure in 99 calls is above 1 %.

use std::time::Duration;

use super::{Latency, Share, Spike};
use crate::Mono;

impl Share {
    /// The feed's `hit(feed-cache)` (level 2): at least 1,000 lookups in 30 s.
    #[must_use]
    pub fn feed_cache_hits() -> Share {
        Share::new(Duration::from_secs(30), 1_000)
    }

    /// The feed's `errors(shard)` and `errors(graph)` (level 3): at least 200 calls in 10 s.
    #[must_use]
    pub fn graph_errors() -> Share {
        Share::new(Duration::from_secs(10), 200)
    }
}

impl Latency {
    /// The feed's `p95(ranking)` (level 1), over the 10 s for which its condition must hold.
    #[must_use]
    pub fn ranking_p95() -> Latency {
        Latency::new(Duration::from_secs(10), 0.95)
    }
}

impl Spike {
    /// The balancer's `spike(requests)`, over one minute. The baseline is at least 10 requests/s, because a
    /// smaller service can absorb a relative spike.
    #[must_use]
    pub fn balancer_requests(now: Mono) -> Spike {
        Spike::new(Duration::from_secs(60), 600, now)
    }
}
