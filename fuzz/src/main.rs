//! Runs the fuzz target that `SEAWALL_FUZZ_TARGET` names under libFuzzer. One binary serves all targets, so
//! that a new target needs no change here.

#![no_main]

use std::sync::LazyLock;

#[path = "../../crates/seawall-proxy/tests/fuzz/properties/mod.rs"]
mod properties;

static CHECK: LazyLock<properties::Check> = LazyLock::new(|| {
    let name = std::env::var("SEAWALL_FUZZ_TARGET").unwrap_or_default();
    let target = properties::TARGETS.iter().find(|(known, _)| *known == name);
    target.expect("SEAWALL_FUZZ_TARGET must name a directory in tests/corpus").1
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| CHECK(input));
