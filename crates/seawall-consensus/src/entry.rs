//! Log entries, log ids and cluster membership.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// Identifies a node for the lifetime of its data directory. A node that loses the directory also loses its
/// record of votes, so it must return with a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The term and index of a log entry. Logs with the same id are identical up to that entry (Log Matching).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct LogId {
    /// Compared first: the log with the later last term is more up to date.
    pub term: u64,
    /// Starts at 1; 0 is the position before the first entry.
    pub index: u64,
}

/// A voting member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: String,
    /// `host:port` of its peer listener.
    pub address: String,
}

/// The voters, sorted by id.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Members(pub Vec<Member>);

impl Members {
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.get(id).is_some()
    }

    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.0.iter().find(|member| member.id == id)
    }

    /// The name of `id` for logs; the id itself if it is not a voter.
    #[must_use]
    pub fn name_of(&self, id: NodeId) -> String {
        self.get(id).map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    /// The size of a majority: floor(n / 2) + 1.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.0.len() / 2 + 1
    }

    /// Returns a copy with `member` added, or updated if its id is present.
    #[must_use]
    pub fn with(&self, member: Member) -> Members {
        let mut members = self.without(member.id);
        let position = members.0.partition_point(|other| other.id < member.id);
        members.0.insert(position, member);
        members
    }

    #[must_use]
    pub fn without(&self, id: NodeId) -> Members {
        Members(self.0.iter().filter(|member| member.id != id).cloned().collect())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// A new leader's first entry. It learns the commit index only by committing an entry of its own term.
    Noop = 0,
    /// A membership change: the new voters, as JSON.
    Membership = 1,
    /// A command for the state machine.
    Command = 2,
}

/// Size of the entry header: the term (8 bytes) and the kind (1).
pub const ENTRY_HEADER_BYTES: usize = 9;

/// A log entry, encoded once: the same bytes are stored in the log and sent to every peer.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry(Bytes);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid log entry: {0}")]
pub struct InvalidEntry(pub &'static str);

impl Entry {
    #[must_use]
    pub fn command(term: u64, command: &[u8]) -> Entry {
        Entry::new(term, EntryKind::Command, command)
    }

    /// Creates the no-op entry that starts a leader's term.
    #[must_use]
    pub fn noop(term: u64) -> Entry {
        Entry::new(term, EntryKind::Noop, &[])
    }

    #[must_use]
    pub fn members(term: u64, members: &Members) -> Entry {
        // Serializing strings and numbers cannot fail.
        Entry::new(term, EntryKind::Membership, &serde_json::to_vec(members).unwrap_or_default())
    }

    fn new(term: u64, kind: EntryKind, payload: &[u8]) -> Entry {
        let mut record = BytesMut::with_capacity(ENTRY_HEADER_BYTES + payload.len());
        record.put_u64_le(term);
        record.put_u8(kind as u8);
        record.put_slice(payload);
        Entry(record.freeze())
    }

    /// Validates the output of [`Entry::as_bytes`], read from disk or from a peer.
    pub fn decode(record: Bytes) -> Result<Entry, InvalidEntry> {
        match record.get(ENTRY_HEADER_BYTES - 1) {
            None => return Err(InvalidEntry("too short")),
            Some(0) if record.len() > ENTRY_HEADER_BYTES => {
                return Err(InvalidEntry("no-op entry with a payload"));
            }
            Some(0..=2) => {}
            Some(_) => return Err(InvalidEntry("unknown entry kind")),
        }
        let entry = Entry(record);
        if entry.kind() == EntryKind::Membership && entry.as_members().is_none() {
            return Err(InvalidEntry("malformed membership"));
        }
        Ok(entry)
    }

    #[must_use]
    pub fn term(&self) -> u64 {
        let mut term = [0; 8];
        term.copy_from_slice(&self.0[..8]);
        u64::from_le_bytes(term)
    }

    #[must_use]
    pub fn kind(&self) -> EntryKind {
        match self.0[ENTRY_HEADER_BYTES - 1] {
            0 => EntryKind::Noop,
            1 => EntryKind::Membership,
            _ => EntryKind::Command,
        }
    }

    /// The new voters, if this is a membership change.
    #[must_use]
    pub fn as_members(&self) -> Option<Members> {
        (self.kind() == EntryKind::Membership)
            .then(|| serde_json::from_slice(&self.0[ENTRY_HEADER_BYTES..]).ok())
            .flatten()
    }

    #[must_use]
    pub fn as_command(&self) -> Option<Bytes> {
        (self.kind() == EntryKind::Command).then(|| self.0.slice(ENTRY_HEADER_BYTES..))
    }

    /// The encoded entry, as stored and sent.
    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of term {}, {} bytes", self.kind(), self.term(), self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(ids: &[u64]) -> Members {
        let member = |id: &u64| Member { id: NodeId(*id), name: format!("n{id}"), address: String::new() };
        Members(ids.iter().map(member).collect())
    }

    /// Quorum and fault tolerance for 1 to 7 voters.
    #[test]
    fn even_cluster_sizes_add_no_fault_tolerance() {
        let sizes = (1..=7u64).map(|n| members(&(1..=n).collect::<Vec<_>>()));
        let table: Vec<_> = sizes.map(|m| (m.quorum(), m.0.len() - m.quorum())).collect();
        assert_eq!(table, [(1, 0), (2, 0), (2, 1), (3, 1), (3, 2), (4, 2), (4, 3)]);
    }

    #[test]
    fn entries_round_trip_through_their_encoding() {
        let entry = Entry::command(7, b"set");
        let decoded = Entry::decode(entry.as_bytes().clone()).unwrap();
        assert_eq!((decoded.term(), decoded.as_command().unwrap()), (7, Bytes::from_static(b"set")));
        let voters = members(&[1, 2]);
        assert_eq!(
            Entry::decode(Entry::members(8, &voters).as_bytes().clone()).unwrap().as_members(),
            Some(voters)
        );
    }

    #[test]
    fn malformed_entries_are_rejected() {
        for record in [&b""[..], b"12345678", b"12345678\x07", b"12345678\x01{", b"12345678\x00x"] {
            assert!(Entry::decode(Bytes::copy_from_slice(record)).is_err(), "{record:?}");
        }
    }
}
