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
