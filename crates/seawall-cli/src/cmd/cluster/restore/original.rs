//! Looks for signs that the old cluster still runs.
//!
//! Finding none proves nothing, since it may only be out of reach. So without `--take-over`, the restored hosts still
//! wait for its claims on the backup location and the file stores to expire.

use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use seawall_deploy::patroni;
use seawall_net::resolve::with_port;
use seawall_store::installation::{Installation, InstallationError};

use super::failed;
use super::roles::Roles;
use crate::config;
use crate::exit::Failure;

/// Allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn refusal(evidence: &str) -> Failure {
    Failure::Failed(format!(
        "the cluster still runs: {evidence}. Stop it on every host, or pass --take-over. To replace one host of a \
         running cluster, only start it"
    ))
}

/// Fails if a registry or a member of Patroni listens. This host's own name may still lead to the old host.
pub(super) fn require_closed_ports(roles: &Roles) -> Result<(), Failure> {
    let mut addresses = Vec::new();
    if let Some(role) = &roles.seawall {
        let raft = &role.config.registry.cluster;
        addresses.extend(raft.join.iter().chain([&raft.address]).cloned());
    }
    for member in &roles.patroni {
        addresses.extend([patroni::API_PORT, patroni::PORT].map(|port| with_port(member, port)));
    }

    match addresses.iter().find(|address| is_open(address)) {
        Some(address) => Err(refusal(&format!("{address} accepts connections"))),
        None => Ok(()),
    }
}

fn is_open(address: &str) -> bool {
    let mut resolved = address.to_socket_addrs().into_iter().flatten();
    resolved.any(|addr| TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT).is_ok())
}

/// Fails if processes use the database of `store.url`, which can outlive the hosts. False if it cannot be asked.
///
/// `seawall up` would ask too, but by then it would see the hosts that started before it.
pub(super) fn is_database_unused(roles: &Roles) -> Result<bool, Failure> {
    let Some(role) = roles.seawall.as_ref().filter(|_| roles.patroni.is_empty()) else { return Ok(false) };
    let databases = config::databases(&role.config.store).map_err(Failure::Failed)?;

    // It stands in for the restored directory, which does not exist yet.
    let scratch = tempfile::tempdir().map_err(failed)?;
    let installation = Installation::open(scratch.path()).map_err(failed)?;
    installation.start_generation("").map_err(failed)?;

    match installation.check_access(&databases) {
        Err(InstallationError::DatabaseInUse { databases, .. }) => {
            Err(refusal(&format!("processes use {databases}")))
        }
        result => Ok(result.is_ok()),
    }
}
