//! Keeps a restored copy of a gossip node from the original's cluster, where it would supersede the original.

use crate::StartError;
use crate::machine::Command;
use crate::service::Registry;

use super::exchange::PEERS_KEY;

/// The key in the private registry with the gossip address of the last start.
const ADDRESS_KEY: &str = "address";
/// Exists from a restore until the node starts at that address again.
const RESTORED_KEY: &str = "restored";

fn put(key: &str, value: &str) -> Command {
    Command::Put { key: key.to_owned(), value: value.into(), flags: 0, cas: None }
}

fn delete(key: &str) -> Command {
    Command::Delete { key: key.to_owned(), cas: None }
}

pub(crate) fn mark() -> Command {
    put(RESTORED_KEY, "")
}

/// Records this node's address. A copy, which was restored and has another, forgets its peers and may have no seeds.
pub(super) async fn check_address(
    registry: &Registry,
    address: &str,
    seeds: &[String],
) -> Result<(), StartError> {
    let machine = registry.state.machine().clone();
    let original = machine.key(ADDRESS_KEY).map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
    let original = original.filter(|original| original != address && machine.key(RESTORED_KEY).is_some());

    let commands = match original {
        Some(original) if !seeds.is_empty() => {
            return Err(StartError::Gossip(format!(
                "this gossip node at {address} was restored from the one at {original}; to run a separate copy, empty \
                 registry.cluster.join; to join as a new node, remove `{}` from the data directory",
                super::DIR
            )));
        }
        Some(_) => vec![delete(PEERS_KEY)],
        None => vec![put(ADDRESS_KEY, address), delete(RESTORED_KEY)],
    };
    for command in commands {
        registry.propose(command).await.map_err(StartError::CatchUp)?;
    }
    Ok(())
}
