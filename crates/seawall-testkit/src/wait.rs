//! Waiting for a condition. Tests never judge speed, so the timeout only catches a hang.

use std::time::{Duration, Instant};

/// Longer than anything takes on a busy machine with an unoptimised build.
pub const HANG: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls until `condition` is true.
///
/// # Panics
/// After [`HANG`], with `what` in the message.
pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let finished = tokio::time::timeout(HANG, polling).await;
    assert!(finished.is_ok(), "timed out after {HANG:?} waiting until {what}");
}

/// Like [`eventually`], for tests without a runtime.
///
/// # Panics
/// After [`HANG`], with `what` in the message.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "a hang is measured in real time")]
pub fn eventually_blocking(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < HANG, "timed out after {HANG:?} waiting until {what}");
        std::thread::sleep(2 * POLL_INTERVAL);
    }
}
