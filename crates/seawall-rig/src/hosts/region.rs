//! A set of hosts that fails together.

use super::{Host, RigError};

/// Hosts that are close to each other. [`Network::separate`](super::Network::separate) puts a delay between regions.
#[derive(Debug, Clone)]
pub struct Region {
    hosts: Vec<Host>,
}

impl Region {
    #[must_use]
    pub fn new(hosts: &[&Host]) -> Region {
        Region { hosts: hosts.iter().copied().cloned().collect() }
    }

    #[must_use]
    pub fn hosts(&self) -> Vec<&Host> {
        self.hosts.iter().collect()
    }

    /// Silences every host before it kills any process, so that none can report the loss of another.
    pub fn power_off(&self) -> Result<(), RigError> {
        self.hosts.iter().try_for_each(Host::silence)?;
        self.hosts.iter().try_for_each(Host::kill)
    }

    /// Ends [`Region::power_off`].
    pub fn power_on(&self) -> Result<(), RigError> {
        self.hosts.iter().try_for_each(Host::power_on)
    }
}
