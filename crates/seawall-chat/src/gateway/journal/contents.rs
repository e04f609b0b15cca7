//! A journal in memory, whether it was read from files or from the database.

use std::collections::HashMap;

use seawall_store::Position;

use super::LoadedJournal;
use crate::gateway::backlog::Backlog;
use crate::gateway::entry::{Checkpoint, SessionId};
use crate::gateway::topic::TopicSlot;

#[derive(Default)]
pub(in crate::gateway) struct Contents {
    /// The newest checkpoint of every resumable session, with the backlog that leads up to it.
    pub(in crate::gateway) sessions: HashMap<SessionId, (Checkpoint, Option<Backlog>)>,
    /// The change stream positions that the entries cover.
    pub(in crate::gateway) positions: Box<[Position]>,
    /// The history that each shard's positions refer to; empty if all are 0.
    pub(in crate::gateway) histories: Box<[u64]>,
    /// The LSN before the first slot.
    pub(super) after: u64,
    pub(super) slots: Vec<TopicSlot>,
}

impl Contents {
    pub(in crate::gateway) fn head(&self) -> u64 {
        self.after + self.slots.len() as u64
    }

    /// The entries after `lsn`, or `None` if some are not loaded.
    pub(in crate::gateway) fn after(&self, lsn: u64) -> Option<&[TopicSlot]> {
        self.slots.get(usize::try_from(lsn.checked_sub(self.after)?).ok()?..)
    }

    /// The LSN after which a session's replay needs every entry, if its client has sequence number `seq`.
    pub(in crate::gateway) fn needed_after(&self, session: SessionId, seq: u64) -> Option<u64> {
        let (checkpoint, backlog) = self.sessions.get(&session)?;
        let missed = backlog.iter().filter_map(|backlog| backlog.after(seq)).flatten();
        Some(missed.fold(checkpoint.cursor.lsn, |after, (lsn, _)| after.min(lsn.saturating_sub(1))))
    }
}

impl From<LoadedJournal> for Contents {
    fn from(LoadedJournal { checkpoints, batch, positions, histories }: LoadedJournal) -> Contents {
        let after =
            checkpoints.values().map(|checkpoint| checkpoint.cursor.lsn).min().unwrap_or(batch.head());
        let slots = batch.after(after).unwrap_or_default().iter().cloned().map(TopicSlot::from).collect();
        let sessions = checkpoints.into_iter().map(|(id, checkpoint)| (id, (checkpoint, None))).collect();
        Contents { sessions, positions, histories, after, slots }
    }
}
