//! The handshake message in which a node identifies itself.

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::entry::NodeId;
use crate::restored::RestoreRole;

use super::channel::{ConnectionError, frame};

/// Maximum size of an encoded [`Hello`].
pub(super) const BYTES_MAX: usize = 2048;
/// The peer protocol version. Increment it for changes that older builds cannot understand.
const PROTOCOL_VERSION: u32 = 1;

/// A node's identity, sent at the start of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    protocol: u32,
    pub id: NodeId,
    pub name: String,
    /// Its advertised `host:port`.
    pub address: String,
    pub cluster: Option<u64>,
    #[serde(rename = "votes")]
    pub wants_vote: bool,
    #[serde(default)]
    pub restore: RestoreRole,
}

impl Hello {
    /// Creates a handshake message with this build's protocol version.
    #[must_use]
    pub fn new(id: NodeId, name: &str, address: &str, cluster: Option<u64>, wants_vote: bool) -> Hello {
        Hello {
            protocol: PROTOCOL_VERSION,
            id,
            name: name.to_owned(),
            address: address.to_owned(),
            cluster,
            wants_vote,
            restore: RestoreRole::NoBackup,
        }
    }

    pub(super) fn frame(&self) -> Bytes {
        let bytes = serde_json::to_vec(self).unwrap_or_default();
        frame(bytes.len(), |out| out.put_slice(&bytes))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Hello, ConnectionError> {
        serde_json::from_slice(bytes).map_err(|_| ConnectionError::Malformed("invalid handshake message"))
    }

    /// Checks that the two nodes can be in the same cluster.
    pub(super) fn check_compatible(&self, other: &Hello) -> Result<(), ConnectionError> {
        let clusters = (self.cluster, other.cluster);
        if self.protocol != other.protocol {
            Err(ConnectionError::VersionMismatch { ours: self.protocol, theirs: other.protocol })
        } else if matches!(clusters, (Some(ours), Some(theirs)) if ours != theirs) {
            // Before the ids: a recovered copy has its original's id, and a cluster of its own.
            Err(ConnectionError::OtherCluster)
        } else if self.id == other.id {
            let is_self = self.address == other.address;
            Err(if is_self { ConnectionError::SelfConnection } else { ConnectionError::DuplicateId })
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_a_duplicate_only_within_its_cluster() {
        let hello = |address, cluster| Hello::new(NodeId(1), "a", address, Some(cluster), true);
        let meet = |cluster| hello("a:1", 1).check_compatible(&hello("b:1", cluster));
        assert!(matches!(meet(1), Err(ConnectionError::DuplicateId)));
        assert!(matches!(meet(2), Err(ConnectionError::OtherCluster)));
    }
}
