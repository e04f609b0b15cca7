//! Integration tests of the policies: example-based tests of the presets, and property tests over random
//! histories.
#![cfg(not(loom))]

mod adaptive;
mod admission;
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
