//! Session takeover from another gateway process, or from this one's predecessor after a restart.
//!
//! ```text
//! its journal:  checkpoint ── entries ── end (D: its change stream position)
//! the store:                             D ──── events ──── R: our change stream position
//! our log:                                                  R ──── entries ──── now
//! ```
//! The session's cursor runs over all three; the middle part is the [`gap`]. The order of the steps makes a takeover
//! exact even if the other gateway is still running, or either one stops at any point:
//!
//! 1. Fence the session in the other gateway's journal, if that is in the database. That gateway sees the fence with
//!    its next commit, so it sends the session nothing beyond what step 2 reads.
//! 2. Replay, and commit the session with its missed dispatches to our journal.
//! 3. Claim the session's record by compare-and-swap, so that only one of two competing gateways wins. The record
//!    thus always names a journal that has the session.
//! 4. Send the missed dispatches.
//!
//! If a shard was split since, the gap of both halves starts at its D. If one has started a new history, the client
//! may have received events that no longer exist, so it must identify again, and then [catch up](super::catch_up).

use std::sync::Arc;

use seawall_store::Position;

use super::backlog::Missed;
use super::connection::Connection;
use super::cursor::SessionCursor;
use super::entry::{Checkpoint, SessionId};
use super::env::Env;
use super::gap::{self, Present};
use super::interrupted::{interrupted, may_catch_up};
use super::journal::Contents;
use super::journal_cache::{CachedJournal, JournalCache};
use super::log::Log;
use super::payload::{ClientPresence, CloseReason};
use super::replay::{Replay, ResumeError, append_failed, concurrent_resume, uncertain};
use super::reporter::PresenceReporter;
use super::session::Session;
use super::sessions::{Sessions, storage_unavailable};
use super::view_loader::{PinnedGuild, ViewLoader};
use crate::storage::{SessionRecord, StorageError};

/// The `large_threshold` of an adopted session, whose client's own value is unknown.
const LARGE_THRESHOLD: usize = 50;

/// The later position in each shard.
fn later_of(a: &[Position], b: &[Position]) -> Arc<[Position]> {
    a.iter().zip(b).map(|(a, b)| *a.max(b)).collect()
}

/// The positions up to which a session has all events at the end of its journal, translated by `carry_over`.
pub(super) fn received<'a>(
    journal: &'a Contents,
    checkpoint: &'a Checkpoint,
    carry_over: impl Fn(&'a [Position]) -> Result<Vec<Position>, ResumeError>,
) -> Result<Arc<[Position]>, ResumeError> {
    let journaled = carry_over(&journal.positions)?;
    // A session that the other gateway had itself adopted may be ahead of that gateway.
    Ok(match &checkpoint.cursor.skip {
        Some(skip) => later_of(&journaled, &carry_over(skip)?),
        None => journaled.into(),
    })
}

/// Takes sessions over from other gateways.
pub(super) struct Adopter {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) views: Arc<ViewLoader>,
    pub(super) reporter: Arc<PresenceReporter>,
    pub(super) journal_cache: Arc<JournalCache>,
}

impl Adopter {
    pub(super) async fn adopt(
        &self,
        conn: &Arc<Connection>,
        id: SessionId,
        seq: u64,
        record: &SessionRecord,
    ) -> Result<Arc<Session>, ResumeError> {
        let journal = self.journal_cache.get(&self.env, &record.gateway)?;
        if journal.is_in_database() {
            ensure_connected(conn).await?;
            let fence = self.env.storage.journal_fence(&record.gateway, &record.id, record.generation);
            let (fenced, ()) = tokio::join!(fence, journal.find_segment(&self.env));
            fenced.map_err(storage_unavailable)?;
        }
        let mut to_record = None;
        let replay = |contents: &Contents| {
            to_record = interrupted(&self.env, contents, (id, seq), record);
            self.replay_journal(contents, (id, seq), record, &journal)
        };
        let replayed = journal.read(&self.env, (id, seq), replay).await;
        if let Some(session) = to_record
            && may_catch_up(&self.env).await
        {
            self.env.storage.interrupted_put(&session).await.map_err(storage_unavailable)?;
        }
        let (mut replay, received) = replayed?;
        let watch = self.views.watch(replay.cursor.user);
        self.replay_gap(&mut replay, &received, &journal).await?;
        let presence = self.env.storage.session_presence(&record.id).await.map_err(storage_unavailable)?;
        ensure_connected(conn).await?;
        let (session, cursor, missed) = self.register(replay, record, ClientPresence::decode(&presence))?;
        drop(watch);

        self.claim(&session, record).await?;
        {
            let mut log_state = self.log.lock();
            if log_state.is_fenced(&session) || session.lock().generation != record.generation + 1 {
                return Err(concurrent_resume());
            }
            let floor = cursor.seq;
            self.sessions.attach(&mut log_state, conn, &session, cursor, floor, true)?;
        }
        self.sessions.send_missed(conn, &session, seq, missed).await;
        self.reporter.queue_report(&session);
        Ok(session)
    }

    /// Claims the record of a session that has been registered here. Unless the claim is known to have failed, the
    /// session stays, because the record may name this gateway. The next RESUME here repeats the claim.
    pub(super) async fn claim(
        &self,
        session: &Arc<Session>,
        record: &SessionRecord,
    ) -> Result<(), ResumeError> {
        self.log.committed().await?;
        let expected = (record.gateway.as_str(), record.generation);
        let taken = self.env.storage.session_take_over(&record.id, expected, &self.env.gateway).await;
        if taken.map_err(storage_unavailable)? {
            return Ok(());
        }
        if session.lock().generation == record.generation + 1 && !session.is_connected() {
            // A repeated claim also fails if the first succeeded and the session has been resumed here since.
            let current = self.env.storage.session(&record.id).await.map_err(storage_unavailable)?;
            let is_registered =
                self.log.session(session.id).is_some_and(|local| Arc::ptr_eq(&local, session));
            if is_registered && current.is_none_or(|current| current.gateway != self.env.gateway) {
                self.sessions.end(session);
            }
        }
        Err(concurrent_resume())
    }

    /// Replays the other gateway's journal. Also returns the positions up to which the session then has all events.
    fn replay_journal(
        &self,
        contents: &Contents,
        (id, seq): (SessionId, u64),
        record: &SessionRecord,
        journal: &CachedJournal,
    ) -> Result<(Replay, Arc<[Position]>), ResumeError> {
        let topology = self.env.storage.topology();
        let carry_over =
            |positions| topology.carry_over(positions, &contents.histories).ok_or_else(uncertain);
        let (replay, checkpoint) = Replay::of_journal(contents, id, seq)?;
        // A gateway that resumes its own session journals the new generation after it has claimed the record. Only a
        // fence makes it safe to go on without that checkpoint.
        let is_current = checkpoint.generation == record.generation
            || checkpoint.generation < record.generation && journal.is_in_database();
        if !is_current || checkpoint.token_hash != record.token_hash {
            return Err(uncertain());
        }
        Ok((replay, received(contents, checkpoint, carry_over)?))
    }

    /// Replays the change stream from `received` up to our position, and moves the cursor into our log.
    pub(super) async fn replay_gap(
        &self,
        replay: &mut Replay,
        received: &[Position],
        journal: &CachedJournal,
    ) -> Result<(), ResumeError> {
        let (storage, SessionCursor { user, client_shard, .. }) = (&self.env.storage, &replay.cursor);
        let guilds = self.load_guilds(&replay.cursor, received).await.map_err(storage_unavailable)?;
        let (lsn, positions, present) = {
            let mut log_state = self.log.lock_between_batches();
            let view = self.views.track_view(&mut log_state, *user, *client_shard, &guilds);
            let present = Present::new(*user, view, &guilds, self.env.clock.wall());
            (log_state.head(), log_state.positions.clone(), present)
        };
        // It may refer to the shards before a split.
        replay.cursor.skip = None;
        let (mut gap, mut has_changes) = (journal.gap().await?, false);
        for (shard, (from, to)) in (0..).zip(received.iter().zip(&positions)) {
            let events = gap.events(storage, shard, (*from, *to)).await?;
            has_changes |= gap::has_changes(events, &replay.cursor, &present);
            gap::replay(replay, events, &present)?;
        }
        if has_changes || replay.cursor.view != present.view {
            // A guild that has just been loaded may include changes beyond our position. The next attempt covers them.
            for (shard, from) in (0..).zip(&positions) {
                let newest = storage.position(shard).await.map_err(storage_unavailable)?;
                if gap::has_changes(
                    gap.events(storage, shard, (*from, newest)).await?,
                    &replay.cursor,
                    &present,
                ) {
                    return Err(CloseReason::Reconnect("Permissions are changing; try again.").into());
                }
            }
        }
        if replay.cursor.view != present.view {
            return Err(uncertain());
        }
        replay.cursor.lsn = lsn;
        replay.cursor.skip = Some(later_of(received, &positions));
        Ok(())
    }

    /// Loads the user's guilds, and waits until the sequencer has caught up with them and with the session. Unlike an
    /// IDENTIFY, it waits neither for the newest commit nor for presences, so with cached guilds it costs one read.
    async fn load_guilds(
        &self,
        cursor: &SessionCursor,
        received: &[Position],
    ) -> Result<Vec<PinnedGuild>, StorageError> {
        let (storage, replica) = (&self.env.storage, &self.views.replica);
        let (mut pinned, mut targets) = (Vec::new(), received.to_vec());
        for guild in storage.guilds_of(cursor.user).await? {
            if cursor.client_shard.contains(guild)
                && let Some((state, loaded_at)) = replica.load(guild).await?
            {
                let target = &mut targets[storage.shard_of_guild(guild) as usize];
                *target = loaded_at.max(*target);
                pinned.push((guild, Some(state)));
            }
        }
        replica.interest.add([cursor.user]);
        for (shard, target) in (0..).zip(targets) {
            // After a timeout, the comparison of the views decides.
            replica.wait_applied(shard, target).await;
        }
        Ok(pinned)
    }

    /// Registers the session and journals its missed dispatches. Also returns the cursor after them.
    fn register(
        &self,
        replay: Replay,
        record: &SessionRecord,
        presence: ClientPresence,
    ) -> Result<(Arc<Session>, SessionCursor, Vec<Missed>), ResumeError> {
        let mut log_state = self.log.lock();
        if log_state.index.sessions.contains_key(&replay.cursor.session) {
            return Err(concurrent_resume());
        }
        let (cursor, missed) = replay.finish(&self.log.ring, &log_state)?;
        let checkpoint =
            Checkpoint { token_hash: record.token_hash, generation: record.generation + 1, cursor };
        let (checkpoint, cursor) =
            self.log.append_missed(&mut log_state, checkpoint, &missed).map_err(append_failed)?;
        let session = Session::new(checkpoint, LARGE_THRESHOLD, presence, self.env.clock.now());
        self.log.register(&mut log_state, &session, Vec::new()).map_err(append_failed)?;
        Ok((session, cursor, missed))
    }
}

/// A client that has given up may have resumed on another gateway, where its session must stay.
async fn ensure_connected(conn: &Connection) -> Result<(), CloseReason> {
    if conn.is_peer_closed().await {
        Err(CloseReason::Reconnect("The connection has ended."))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
