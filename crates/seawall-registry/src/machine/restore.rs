//! Restores a backup through the Raft log, replacing the whole state.
//!
//! A backup can exceed the maximum entry size, so it arrives in chunks and a final command applies it. Every
//! node switches at the same log index, and nothing changes before that. The received chunks are part of the
//! state, or a node that joined midway would miss them.
//!
//! ## Indexes never decrease
//!
//! Clients remember the last index they saw, from this cluster or from the backup's cluster, which may have
//! advanced past the backup. A lower index would make them block on changes that already happened. So the
//! restored state continues beyond both, and its indexes stay offset from the log's.

use seawall_consensus::recovery::RECOVERY_INDEX_GAP;
use serde::{Deserialize, Serialize};

use super::effects::Effects;
use super::format::decode;
use super::model::plain_bytes;
use super::{Machine, Reply, Shared};

/// A restore that receives no chunk for this many commands is abandoned.
const IDLE_COMMANDS_MAX: u64 = 1_000_000;

/// The chunks received so far.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingRestore {
    id: String,
    #[serde(rename = "parts")]
    chunks: Vec<Shared<Chunk>>,
    /// The index of the latest chunk.
    #[serde(rename = "heard")]
    last_index: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Chunk(#[serde(with = "plain_bytes")] Vec<u8>);

impl Machine {
    /// Stores a chunk. Chunk 0 replaces any restore in progress, whose next command then fails.
    pub(super) fn add_restore_chunk(&mut self, index: u64, id: &str, sequence: u64, bytes: &[u8]) -> Reply {
        if sequence == 0 {
            self.pending_restore =
                Some(PendingRestore { id: id.to_owned(), chunks: Vec::new(), last_index: index });
        }
        match &mut self.pending_restore {
            Some(pending) if pending.id == id && pending.chunks.len() as u64 == sequence => {
                pending.chunks.push(Shared::new(Chunk(bytes.to_vec())));
                pending.last_index = index;
                Reply::Done
            }
            _ => Reply::Conflict,
        }
    }

    /// Replaces the state with the received chunks, if all have arrived.
    pub(super) fn finish_restore(
        &mut self,
        index: u64,
        id: &str,
        chunks: u64,
        effects: &mut Effects,
    ) -> Reply {
        let is_complete =
            |pending: &mut PendingRestore| pending.id == id && pending.chunks.len() as u64 == chunks;
        let Some(pending) = self.pending_restore.take_if(is_complete) else { return Reply::Conflict };
        let bytes: Vec<u8> = pending.chunks.iter().flat_map(|chunk| chunk.0.iter().copied()).collect();
        let mut machine: Machine = match decode(&bytes) {
            Ok(machine) => machine,
            Err(reason) => return Reply::Unreadable(reason),
        };
        let new_index = index.max(machine.index.saturating_add(RECOVERY_INDEX_GAP));
        (machine.index, machine.floor, machine.pending_restore) = (new_index, new_index, None);
        machine.index_offset = self.index_offset + (new_index - index);
        *self = machine;
        effects.restored = true;
        Reply::Done
    }

    pub(super) fn drop_abandoned_restore(&mut self, index: u64) {
        self.pending_restore.take_if(|pending| index > pending.last_index + IDLE_COMMANDS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{node, register, session};
    use super::*;
    use crate::machine::{Command, Topic};
    use crate::storage::snapshot_writer;

    fn put(key: &str) -> Command {
        Command::Put { key: key.into(), value: b"v".to_vec(), flags: 0, cas: None }
    }

    fn snapshot(machine: &Machine) -> Vec<u8> {
        let mut bytes = Vec::new();
        snapshot_writer(machine.clone())(&mut bytes).unwrap();
        bytes
    }

    /// A state with a node, a session and a key, as of command `last`.
    fn backup(last: u64) -> Vec<u8> {
        let mut m = Machine::new();
        m.apply(2, &register(node("n1"), None, vec![]));
        m.apply(3, &Command::CreateSession(Box::new(session("s"))));
        m.apply(last, &put("old"));
        snapshot(&m)
    }

    fn chunk(id: &str, sequence: u64, bytes: &[u8]) -> Command {
        Command::RestorePart { id: id.into(), sequence, bytes: bytes.to_vec() }
    }

    fn finish(id: &str, chunks: u64) -> Command {
        Command::Restore { id: id.into(), chunks }
    }

    #[test]
    fn chunked_restore_replaces_state_atomically() {
        let (mut m, backup) = (Machine::new(), backup(4));
        m.apply(10, &put("new"));
        let (one, two) = backup.split_at(100);
        assert_eq!(m.apply(11, &chunk("r", 0, one)).0, Reply::Done);
        // A node that joins now gets the first chunk through the snapshot.
        let mut m: Machine = decode(&snapshot(&m)).unwrap();
        assert_eq!(m.apply(12, &chunk("r", 1, two)).0, Reply::Done);
        assert!(m.key("new").is_some() && m.key("old").is_none());
        let (reply, effects) = m.apply(13, &finish("r", 2));
        assert_eq!((reply, effects.restored), (Reply::Done, true));
        assert!(m.key("new").is_none() && m.key("old").is_some() && m.session("s").is_some());
        assert!(m.pending_restore.is_none());
    }

    #[test]
    fn restore_raises_indexes_above_both_clusters() {
        for (last, current) in [(4, 5_000_000), (5_000_000, 10)] {
            let mut m = Machine::new();
            m.apply(current, &chunk("r", 0, &backup(last)));
            m.apply(current + 1, &finish("r", 1));
            let (key, absent) = (Topic::Key("old".into()), Topic::Key("none".into()));
            let restored = m.index();
            assert!(restored > last && restored > current);
            assert_eq!(
                (m.index_of(&key), m.index_of(&absent)),
                (restored, restored),
                "all watchers must wake"
            );
            m.apply(current + 2, &put("none"));
            assert_eq!((m.index(), m.index_of(&absent)), (restored + 1, restored + 1));
            assert_eq!(m.key("none").unwrap().modified, restored + 1);
        }
    }

    #[test]
    fn superseded_or_incomplete_restore_changes_nothing() {
        let (mut m, backup) = (Machine::new(), backup(4));
        m.apply(10, &chunk("a", 0, &backup));
        m.apply(11, &chunk("b", 0, &backup[..50]));
        for (index, command) in
            [(12, chunk("a", 1, b"x")), (13, finish("a", 1)), (14, finish("b", 2)), (15, chunk("b", 2, b"x"))]
        {
            assert_eq!(m.apply(index, &command).0, Reply::Conflict, "{command:?}");
        }
        assert!(matches!(m.apply(16, &finish("b", 1)).0, Reply::Unreadable(_)));
        assert!(m.key("old").is_none() && m.pending_restore.is_none());
    }

    #[test]
    fn abandoned_restore_is_dropped() {
        let mut m = Machine::new();
        m.apply(10, &chunk("a", 0, b"x"));
        m.apply(11 + IDLE_COMMANDS_MAX, &put("k"));
        assert!(m.pending_restore.is_none());
    }
}
