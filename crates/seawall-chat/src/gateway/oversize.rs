//! Limits the size of a batch, and handles a batch that is too large for the journal.
//!
//! A batch is one journal record, and records have a maximum size. Normally the event feed is split into
//! batches well below it; each batch records its position, so nothing is lost between two. The entries of one
//! event are never split, though: a join yields a GUILD_CREATE for each of the user's sessions, and a role
//! change a view entry for each affected user. If those alone are too large, they are dropped and their
//! recipients must identify again. Retrying would block all sessions forever.

use std::collections::HashSet;
use std::sync::Arc;

use super::entry::{EntryBody, Recipients};
use super::journal::RECORD_MAX;
use super::log::{Log, LogState};
use super::payload::INVALID_SESSION;
use super::session::Session;
use super::sessions::Sessions;
use crate::id::Id;

/// The size at which a batch is cut. The entries of one more event may exceed it.
pub(super) const BATCH_BYTES: usize = RECORD_MAX / 4;

/// Tracks the size of a growing batch, counting each entry once.
#[derive(Debug, Default)]
pub(super) struct BatchSize {
    counted: usize,
    bytes: usize,
}

impl BatchSize {
    /// Whether more entries may be added to `bodies`.
    pub(super) fn has_capacity(&mut self, bodies: &[EntryBody]) -> bool {
        self.bytes += bodies.iter().skip(self.counted).map(size).sum::<usize>();
        self.counted = bodies.len();
        self.bytes < BATCH_BYTES
    }
}

/// An entry's approximate size in the journal.
fn size(body: &EntryBody) -> usize {
    match body {
        EntryBody::Dispatch { d, .. } => d.len(),
        EntryBody::View { hidden, .. } => hidden.as_ref().map_or(0, |hidden| hidden.len() * size_of::<Id>()),
        EntryBody::Checkpoint(_) | EntryBody::SessionEnded { .. } | EntryBody::Progress { .. } => 0,
    }
}

/// Drops the largest entries from a batch of `bytes` until the rest should fit, and ends the sessions
/// that would have received them. Returns false if there is nothing to drop.
pub(super) fn drop_largest(
    log: &Log,
    sessions: &Sessions,
    bodies: &mut Vec<EntryBody>,
    bytes: usize,
) -> bool {
    let mut largest: Vec<(usize, usize)> =
        bodies.iter().map(size).zip(0..).filter(|(size, _)| *size > 0).collect();
    largest.sort_unstable_by(|a, b| b.cmp(a));
    let mut excess = bytes.saturating_sub(RECORD_MAX).max(1);
    let mut dropped = HashSet::new();
    for (size, index) in largest {
        if excess == 0 {
            break;
        }
        excess = excess.saturating_sub(size);
        dropped.insert(index);
    }
    let affected = {
        let log_state = log.lock();
        let dropped_bodies = dropped.iter().filter_map(|index| bodies.get(*index));
        let mut all: Vec<_> = dropped_bodies.flat_map(|body| affected_sessions(&log_state, body)).collect();
        all.sort_unstable_by_key(|session| session.id);
        all.dedup_by_key(|session| session.id);
        all
    };
    let mut index = 0..;
    bodies.retain(|_| !index.next().is_some_and(|index| dropped.contains(&index)));
    tracing::error!(
        bytes,
        entries = dropped.len(),
        sessions = affected.len(),
        "batch too large for the journal, affected sessions must identify again"
    );
    for session in affected {
        // Send first: ending the session closes the connection.
        if let Some(conn) = session.lock().conn.clone() {
            conn.send(INVALID_SESSION);
        }
        sessions.end(&session);
    }
    !dropped.is_empty()
}

/// The sessions that may receive an entry, or whose view it changes.
fn affected_sessions(log_state: &LogState, body: &EntryBody) -> Vec<Arc<Session>> {
    let sessions_of = |users: &[Id]| {
        users.iter().filter_map(|user| log_state.index.by_user.get(user)).flatten().cloned().collect()
    };
    match body {
        EntryBody::Dispatch { to: Recipients::Guild(guild) | Recipients::Channel { guild, .. }, .. } => {
            log_state.index.by_guild.get(guild).cloned().unwrap_or_default()
        }
        EntryBody::Dispatch { to: Recipients::Users(users), .. } => sessions_of(users),
        EntryBody::Dispatch { to: Recipients::Session(session), .. } => {
            log_state.index.sessions.get(session).cloned().into_iter().collect()
        }
        EntryBody::View { user, .. } => sessions_of(&[*user]),
        EntryBody::Checkpoint(_) | EntryBody::SessionEnded { .. } | EntryBody::Progress { .. } => Vec::new(),
    }
}
