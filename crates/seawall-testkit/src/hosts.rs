//! The multi-host rig ([`seawall_rig::hosts`]), for tests that declare `needs!(HOSTS)`.

pub use seawall_rig::hosts::{Capture, Host, Machine, Machines, Network, Patroni, Postgres, Redis, Relay};

use crate::needs::{HOSTS, assert_declared};

/// Creates a network with one host for each name, at 10.0.0.1, 10.0.0.2 and so on.
///
/// # Panics
/// If it cannot be created.
#[must_use]
pub fn network<const N: usize>(names: [&str; N]) -> [Host; N] {
    rig(names).1
}

/// Like [`network`], and also returns the [`Network`], for partitions, further names and captures.
#[must_use]
pub fn rig<const N: usize>(names: [&str; N]) -> (Network, [Host; N]) {
    assert_declared(HOSTS);
    let network = Network::create(&names).expect("create the network");
    let hosts = std::array::from_fn(|index| network.hosts()[index].clone());
    (network, hosts)
}
