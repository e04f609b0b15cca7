//! The multi-host rig: several hosts on a private network, for testing promises about several machines.
//!
//! Each [`Host`] is a network namespace with its own loopback, ports and address, and a veth link to a bridge. The
//! bridge has a namespace of its own and no route leads out, so the machine's network is never touched and several
//! rigs can run at once. Hosts share the file system, including Unix sockets: give each its own [`Host::dir`].
//!
//! | Fault | Begins with | Ends with |
//! |---|---|---|
//! | crash | [`Host::kill`] | starting the processes again |
//! | power loss | [`Host::power_off`] | [`Host::power_on`] |
//! | silence | [`Host::silence`] | [`Host::restore`] |
//! | packet loss | [`Host::lose_packets`] | the same, with 0 |
//! | SIGSTOP | [`Host::pause`] | [`Host::resume`] |
//! | partition, one-way cut | [`Network::partition`], [`Network::cut`] | [`Network::heal`] |
//! | delay | a fault on a [`Relay`] | clearing it |
//! | delay between regions | [`Network::separate`] | |
//! | loss of a region | [`Region::power_off`] | [`Region::power_on`] |
//! | partition of a region | [`Network::isolate`] | [`Network::heal`] |
//!
//! Faults that must overlap and end independently are [`LinkFault`], [`MachineFault`] and [`Host::freeze`].
//!
//! [`Postgres`] and [`Redis`] run on a host as providers offer them, with TLS and a password. [`Patroni`] runs a
//! member of a replicated PostgreSQL. [`S3`] stores backups. [`Capture`] records the bridge's packets.
//! [`Router`] is a BGP router for anycast. A [`Machine`] is a host with systemd and sshd.
//! All calls block, except those that wait for a [`Cassandra`] node.
//! The rig needs root, iproute2 and util-linux.

mod authority;
mod bgp;
mod capture;
mod cassandra;
mod error;
mod host;
mod link_fault;
mod local_postgres;
mod machine;
mod namespace;
mod network;
mod patroni;
mod postgres;
mod processes;
mod program;
mod redis;
mod region;
mod relay;
mod s3;
mod wan;

use std::time::Duration;

pub use authority::{Authority, Certificate};
pub use bgp::Router;
pub use capture::Capture;
pub use cassandra::Cassandra;
pub use error::RigError;
pub use host::Host;
pub use link_fault::LinkFault;
pub use local_postgres::LocalPostgres;
pub use machine::{Machine, MachineFault, Machines};
pub use network::Network;
pub use patroni::Patroni;
pub use postgres::Postgres;
pub use processes::Processes;
pub use redis::Redis;
pub use region::Region;
pub use relay::Relay;
pub use s3::S3;

use crate::fault::process::POLL_INTERVAL;

/// Only catches a hang: everything that the rig waits for takes a few seconds at most.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Polls `condition` until it holds.
fn wait_until(what: &str, mut condition: impl FnMut() -> Result<bool, RigError>) -> Result<(), RigError> {
    for _ in 0..WAIT_MAX.as_millis() / POLL_INTERVAL.as_millis() {
        if condition()? {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(RigError::Timeout { what: what.to_owned(), timeout: WAIT_MAX })
}

/// Removes one occurrence of `item`.
fn remove_one<T: PartialEq>(items: &mut Vec<T>, item: &T) {
    if let Some(index) = items.iter().position(|other| other == item) {
        items.remove(index);
    }
}

/// 128 random bits in hexadecimal, which needs no quoting in a URL or in SQL.
fn random_hex() -> Result<String, RigError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| RigError::io("get random bytes")(std::io::Error::other(error.to_string())))?;
    Ok(format!("{:032x}", u128::from_ne_bytes(bytes)))
}
