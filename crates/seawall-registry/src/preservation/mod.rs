//! Self-preservation: when many heartbeats stop together, the network or the registry is the more likely cause, so
//! the silent instances are kept for a while.
//!
//! [`Policy`] decides, and `leases` applies its decisions to the checks.

mod config;
mod group;
mod hold;
mod member;
mod policy;
mod probe;
mod report;
#[cfg(test)]
mod tests;

pub use config::{Config, Mode};
pub use group::{Group, Kind};
pub(crate) use member::Id;
pub(crate) use policy::Missing;
pub use policy::{Decision, Exit, GroupStatus, Key, Policy};

use crate::machine::Check;
use crate::machine::catalog::InstanceView;

/// The output of a check that has expired and keeps its last status.
pub const STALE_OUTPUT: &str = "self-preservation: TTL expired, last status kept";

impl Check {
    /// Whether the status is only the last one known: the TTL has expired, and self-preservation holds the check.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.output == STALE_OUTPUT
    }
}

impl InstanceView {
    /// Whether a check of the instance or of its node is stale.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.checks.iter().any(|check| check.is_stale())
    }
}
