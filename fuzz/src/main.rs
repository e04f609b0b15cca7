//! Runs the fuzz target that `SEAWALL_FUZZ_TARGET` names under libFuzzer. One binary serves all targets.

#![no_main]

use std::sync::LazyLock;

#[path = "../../crates/seawall-proxy/tests/fuzz/properties/mod.rs"]
mod properties;

#[path = "../../crates/seawall-net/tests/it/properties/mod.rs"]
mod net;

// The query parser needs only hickory, so the balancer is not built.
#[path = "../../crates/seawall-balancer/src/geodns/fuzz.rs"]
mod geodns;
#[allow(dead_code, reason = "the responder uses the rest")]
#[path = "../../crates/seawall-balancer/src/geodns/query.rs"]
mod query;

const BALANCER_TARGETS: &[(&str, properties::Check)] = &[("balancer-dns", geodns::check)];

static CHECK: LazyLock<properties::Check> = LazyLock::new(|| {
    let name = std::env::var("SEAWALL_FUZZ_TARGET").unwrap_or_default();
    let target = properties::TARGETS
        .iter()
        .chain(net::TARGETS)
        .chain(BALANCER_TARGETS)
        .find(|(known, _)| *known == name);
    target.expect("SEAWALL_FUZZ_TARGET must name a directory in tests/corpus").1
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| CHECK(input));
