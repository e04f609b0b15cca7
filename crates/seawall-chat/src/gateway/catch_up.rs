//! Gives a client the messages that it missed while lost commits forced it to identify again.
//!
//! After a failover that lost commits, a client may know channels and roles that no longer exist, and only READY
//! replaces those. But READY has no messages, and libraries do not read the history after it. So the refused RESUME is
//! recorded, and the client's next IDENTIFY replays the old session as a takeover would. The new session gets the
//! message events of that replay after its guilds.
//!
//! The end of the old journal may be lost too. Nothing then tells whether the client has the events that were committed
//! just before the loss, so they are sent, possibly for the second time.

use std::sync::Arc;

use seawall_policy::Wall;
use seawall_store::Position;

use super::adopt::{self, Adopter};
use super::backlog::Missed;
use super::entry::EntryBody;
use super::env::Env;
use super::interrupted::client_key;
use super::journal::Contents;
use super::log::LogState;
use super::payload::{CloseReason, Identify};
use super::replay::{Replay, ResumeError, uncertain};
use super::ring::Ring;
use super::sessions::storage_unavailable;
use crate::event::EventKind;
use crate::storage::{ChangeStreamError, InterruptedSession};

/// The replay of the session that an IDENTIFY replaces.
pub(super) struct CatchUp {
    pub(super) session: InterruptedSession,
    /// `None` if it cannot be replayed.
    replay: Option<Replay>,
}

impl CatchUp {
    /// Replays the client's interrupted session, if it has one, up to this gateway's log.
    pub(super) async fn load(
        adopter: &Adopter,
        token_hash: [u8; 32],
        request: &Identify,
    ) -> Result<Option<CatchUp>, CloseReason> {
        let Env { storage, clock, config, .. } = &*adopter.env;
        if storage.topology().history() == 0 {
            return Ok(None);
        }
        let client = client_key(token_hash, request.intents, request.client_shard);
        let since = Wall(clock.wall().0.saturating_sub(config.session_ttl.as_millis() as i64));
        let found = storage.interrupted(client, since).await.map_err(storage_unavailable)?;
        let Some(session) = found else { return Ok(None) };
        let replay = match replay(adopter, &session).await {
            Ok(replay) => Some(replay),
            Err(ResumeError::Close(close)) => return Err(close),
            Err(ResumeError::Invalid(reason)) => {
                tracing::debug!(session = session.id, ?reason, "cannot replay an interrupted session");
                None
            }
        };
        Ok(Some(CatchUp { session, replay }))
    }

    /// The message events up to the log's head. The new session's guilds make all other events obsolete.
    pub(super) fn finish(&mut self, ring: &Ring, log_state: &LogState) -> Vec<Missed> {
        use EventKind::{MessageCreate, MessageDelete, MessageDeleteBulk, MessageUpdate};
        let finished = self.replay.take().and_then(|replay| replay.finish(ring, log_state).ok());
        let mut missed = finished.map(|(_, missed)| missed).unwrap_or_default();
        missed.retain(|missed| match &missed.slot.entry().body {
            EntryBody::Dispatch {
                t: MessageCreate | MessageUpdate | MessageDelete | MessageDeleteBulk,
                ..
            } => true,
            EntryBody::Dispatch { t, .. } => t.is_reaction(),
            _ => false,
        });
        missed
    }
}

async fn replay(adopter: &Adopter, session: &InterruptedSession) -> Result<Replay, ResumeError> {
    let (env, id) = (&adopter.env, session.id.parse().map_err(|_| uncertain())?);
    let forks = env.storage.forks().await.map_err(storage_unavailable)?;
    let journal = adopter.journal_cache.get(env, &session.gateway)?;
    let replay_journal = |contents: &Contents| {
        let topology = env.storage.topology();
        let carry_over = |positions| {
            topology.carry_over_forks(positions, &contents.histories, forks).ok_or_else(uncertain)
        };
        let (mut replay, checkpoint) = Replay::of_journal(contents, id, session.seq)?;
        let received = adopt::received(contents, checkpoint, carry_over)?;
        replay.forget_lost(&received);
        Ok((replay, received))
    };
    let (mut replay, received) = journal.read(env, (id, session.seq), replay_journal).await?;
    adopter.replay_gap(&mut replay, &retained(env, &received).await?, &journal).await?;
    Ok(replay)
}

/// Moves positions up to the oldest that the change stream still has. After a long outage, it soon deletes the events
/// from before, and the later ones are still worth sending.
async fn retained(env: &Env, positions: &[Position]) -> Result<Arc<[Position]>, CloseReason> {
    let mut retained = Vec::new();
    for (shard, position) in (0..).zip(positions) {
        retained.push(match env.storage.follow(shard, *position, 1).await {
            Ok(_) => *position,
            Err(ChangeStreamError::TooOld { oldest }) => oldest,
            Err(ChangeStreamError::Read(error)) => return Err(storage_unavailable(error)),
        });
    }
    Ok(retained.into())
}
