//! Identifies the sessions that lost commits have interrupted, for [`catch_up`](super::catch_up).

use super::cursor::ClientShard;
use super::entry::SessionId;
use super::env::Env;
use super::journal::Contents;
use crate::storage::{InterruptedSession, SessionRecord};

/// An IDENTIFY does not name the session that it replaces, so that is the one with the same of all these.
pub(super) fn client_key(token_hash: [u8; 32], intents: u64, shard: ClientShard) -> String {
    let (token, [id, count]) = (token_hash.map(|byte| format!("{byte:02x}")).concat(), shard.to_array());
    format!("{token} {intents} {id} {count}")
}

/// What to record of a RESUME at `seq`, if commits may have been lost since the session's journal was written.
pub(super) fn interrupted(
    env: &Env,
    journal: &Contents,
    (id, seq): (SessionId, u64),
    record: &SessionRecord,
) -> Option<InterruptedSession> {
    let cursor = &journal.sessions.get(&id)?.0.cursor;
    env.storage.topology().carry_over(&journal.positions, &journal.histories).is_none().then(|| {
        let client = client_key(record.token_hash, cursor.intents, cursor.client_shard);
        InterruptedSession { client, id: record.id.clone(), gateway: record.gateway.clone(), seq }
    })
}

/// False if a history is new but no shard knows where it left the previous one, as after the rollback of a split.
/// A catch-up then has no position to start from, so an interrupted session is not worth a write.
pub(super) async fn may_catch_up(env: &Env) -> bool {
    if env.storage.topology().history() == 0 {
        // The journal is newer than this gateway's shards.
        return true;
    }
    let has_no_fork = env.storage.forks().await.is_ok_and(|forks| forks.iter().all(Option::is_none));
    !has_no_fork
}
