//! The tombstones of hosts that `seawall cluster remove` has taken out.
//!
//! They are keys below the shared tokens, and so are guarded like a revocation: changing one needs `all:admin`, no
//! recursive delete reaches them, and restoring a snapshot keeps them. Release 0.2.0 stores them but ignores them.

use crate::error::{RegistryError, Result};
use crate::machine::Machine;
use crate::machine::reserved::REMOVED;

/// The namespace of the Patroni clusters that `seawall cluster init` configures.
const PATRONI: &str = "patroni/";

/// The key that keeps the server with this `registry.cluster.address` from joining.
#[must_use]
pub fn server_key(peer_address: &str) -> String {
    format!("{REMOVED}{peer_address}")
}

/// The key that keeps `member` out of a Patroni cluster.
#[must_use]
pub fn patroni_key(scope: &str, member: &str) -> String {
    format!("{REMOVED}{PATRONI}{scope}/{member}")
}

/// Refuses a removed Patroni its member key and the leader key. Revoking its token is not enough, because the database
/// hosts of release 0.2.0 share one.
pub(crate) fn check_lock(machine: &Machine, key: &str, value: &[u8]) -> Result<()> {
    let Some((scope, name)) = key.strip_prefix(PATRONI).and_then(|rest| rest.split_once('/')) else {
        return Ok(());
    };
    let member = if name == "leader" { str::from_utf8(value).ok() } else { name.strip_prefix("members/") };

    match member.filter(|member| machine.key(&patroni_key(scope, member)).is_some()) {
        Some(member) => {
            Err(RegistryError::Invalid(format!("{member} was removed from this cluster; stop it")))
        }
        None => Ok(()),
    }
}
