//! Statements on the store's internal tables, identical for both engines. `hk` is the shard-key hash.

use crate::types::Sql;

pub(crate) const READ_META: Sql =
    Sql { name: "read shard metadata", text: "SELECT name, value FROM sw_meta" };

pub(crate) const SET_META: Sql = Sql {
    name: "set shard metadata",
    text: "INSERT INTO sw_meta (name, value) VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = $2",
};

/// Checks the fence, allocates positions and orders commits in one statement. `$1` is the number of
/// positions, `$2` the writer's epoch.
pub(crate) const ADVANCE: Sql =
    Sql { name: "advance", text: "UPDATE sw_shard SET seq = seq + $1 WHERE epoch = $2 RETURNING seq" };

pub(crate) const EPOCH: Sql = Sql { name: "the shard's epoch", text: "SELECT epoch FROM sw_shard" };

/// Raises the shard's epoch, never lowers it.
pub(crate) const RAISE_EPOCH: Sql =
    Sql { name: "fence the shard", text: "UPDATE sw_shard SET epoch = $1 WHERE epoch <= $1 RETURNING seq" };

/// An owner's epoch; no row if the scope was never claimed.
pub(crate) const OWNER_EPOCH: Sql =
    Sql { name: "an owner's epoch", text: "SELECT epoch FROM sw_owner WHERE scope = $1" };

/// The result stored for an idempotency key.
pub(crate) const FIND_KEY: Sql = Sql {
    name: "find an idempotency key",
    text: "SELECT fingerprint, seq, answer FROM sw_idem WHERE hk = $1 AND key = $2",
};

pub(crate) const INSERT_KEY: Sql = Sql {
    name: "store an idempotency key",
    text: "INSERT INTO sw_idem (hk, key, fingerprint, seq, answer, at) VALUES ($1, $2, $3, $4, $5, $6)",
};

pub(crate) const INSERT_EVENT: Sql = Sql {
    name: "insert an event",
    text: "INSERT INTO sw_log (seq, hk, at, topic, key, body) VALUES ($1, $2, $3, $4, $5, $6)",
};

/// The newest committed position.
pub(crate) const NEWEST: Sql = Sql { name: "the newest position", text: "SELECT seq FROM sw_shard" };

/// The highest position whose event was deleted.
pub(crate) const TRIMMED: Sql = Sql { name: "the oldest position", text: "SELECT trimmed FROM sw_shard" };

pub(crate) const EVENTS_AFTER: Sql = Sql {
    name: "changes",
    text: "SELECT seq, topic, key, body FROM sw_log WHERE seq > $1 ORDER BY seq LIMIT $2",
};

/// The position of the slowest cursor; NULL if there are none.
pub(crate) const MIN_CURSOR: Sql = Sql { name: "the slowest cursor", text: "SELECT min(seq) FROM sw_cursor" };

/// The oldest events, with their write times.
pub(crate) const OLDEST_EVENTS: Sql =
    Sql { name: "the first events", text: "SELECT seq, at FROM sw_log ORDER BY seq LIMIT $1" };

/// Whether the oldest idempotency key is older than `$1`, and not after the position `$2`.
pub(crate) const HAS_EXPIRED_KEY: Sql = Sql {
    name: "an old key",
    text: "SELECT 1 FROM (SELECT seq FROM sw_idem WHERE at < $1 ORDER BY at LIMIT 1) AS k WHERE seq <= $2",
};

/// Marks events up to `$1` as deleted. Also checks the epoch (`$2`), so that a fenced writer deletes nothing.
pub(crate) const TRIM: Sql = Sql {
    name: "trim",
    text: "UPDATE sw_shard SET trimmed = CASE WHEN trimmed < $1 THEN $1 ELSE trimmed END
           WHERE epoch = $2 RETURNING one",
};

pub(crate) const DELETE_EVENTS: Sql =
    Sql { name: "delete events", text: "DELETE FROM sw_log WHERE seq <= $1" };

/// Deletes the oldest keys, at most `$2` of them, except those after the position `$3`.
pub(crate) const DELETE_KEYS: Sql = Sql {
    name: "delete keys",
    text: "DELETE FROM sw_idem WHERE (hk, key) IN
               (SELECT hk, key FROM sw_idem WHERE at < $1 ORDER BY at LIMIT $2) AND seq <= $3",
};
