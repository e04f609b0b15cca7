//! `/-/facts`: what a process knows about itself and its machine, for health checks.

use std::sync::Arc;

use arc_swap::ArcSwap;
use seawall_policy::Wall;
use serde_json::{Value, json};

/// Served beside `/metrics`, to the same callers.
pub const PATH: &str = "/-/facts";

/// The latest facts of a process. They are gathered elsewhere, so that no request waits for a disk. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Facts(Arc<ArcSwap<Value>>);

impl Facts {
    /// Replaces the facts. They must not contain a secret.
    pub fn publish(&self, facts: Value) {
        self.0.store(Arc::new(facts));
    }

    pub(crate) fn encode(&self, now: Wall) -> String {
        json!({ "time_ms": now.0, "process": **self.0.load() }).to_string()
    }
}
