//! Integration tests of the policies: example-based tests of the presets, and property tests over random
//! histories.
#![cfg(not(loom))]

mod adaptive;
mod admission;
mod autoscale;
mod breaker;
mod breaker_properties;
mod budget;
mod degradation;
mod file;
mod hedge;
mod limits;
mod memory;
mod placement;
mod rate;
mod replay;
mod retry;
mod shed;
mod signal;

use std::time::Duration;

use seawall_policy::Mono;

const fn at(seconds: u64) -> Mono {
    at_ms(seconds * 1_000)
}

const fn at_ms(ms: u64) -> Mono {
    Mono(ms * 1_000_000)
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}
