//! The audit log. Shard key: the guild. `hk` is the shard-key hash.

use std::collections::BTreeMap;

use seawall_policy::Wall;
use seawall_store::{Op, Row, Sql};

use super::rows::{id, json, list, narrow_int, opt_id, opt_text, to_json, to_list};
use super::{Storage, StorageError, hk_guild};
use crate::audit::{AuditEntry, RETENTION_MS};
use crate::id::Id;

pub(super) const SCHEMA: &str = "
    CREATE TABLE chat_audit_log (
        hk BIGINT NOT NULL,
        guild_id BIGINT NOT NULL,
        id BIGINT NOT NULL,
        action_type BIGINT NOT NULL,
        user_id BIGINT,
        target_id BIGINT,
        changes TEXT,
        options TEXT NOT NULL,
        reason TEXT,
        private_channel BIGINT,
        PRIMARY KEY (hk, guild_id, id)
    );
    CREATE INDEX chat_audit_log_id ON chat_audit_log (id);
    CREATE INDEX chat_audit_log_target ON chat_audit_log (target_id, id);";

/// The statement also filters by channel, because clients take a short page for the last. `$8` is `,ID,ID,`.
macro_rules! page {
    ($order:literal) => {
        concat!(
            "SELECT id, action_type, user_id, target_id, changes, options, reason, private_channel
             FROM chat_audit_log WHERE hk = $1 AND guild_id = $2 AND id > $3 AND id < $4
                 AND (CAST($5 AS BIGINT) IS NULL OR action_type = $5)
                 AND (CAST($6 AS BIGINT) IS NULL OR user_id = $6)
                 AND (CAST($7 AS BIGINT) IS NULL OR target_id = $7)
                 AND (CAST($8 AS TEXT) IS NULL OR private_channel IS NULL
                     OR $8 LIKE ('%,' || CAST(private_channel AS TEXT) || ',%'))
             ORDER BY id ",
            $order,
            " LIMIT $9"
        )
    };
}

const NEWEST: Sql = Sql { name: "the newest audit log entries", text: page!("DESC") };
const OLDEST: Sql = Sql { name: "the oldest audit log entries", text: page!("ASC") };
const INSERT: Sql = Sql {
    name: "insert an audit log entry",
    text: "INSERT INTO chat_audit_log
               (hk, guild_id, id, action_type, user_id, target_id, changes, options, reason, private_channel)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)",
};
const EXPIRED: Sql = Sql {
    name: "expired audit log entries",
    text: "SELECT id, guild_id FROM chat_audit_log WHERE id < $1 ORDER BY id LIMIT $2",
};
const DELETE_UP_TO: Sql = Sql {
    name: "delete expired audit log entries",
    text: "DELETE FROM chat_audit_log WHERE hk = $1 AND guild_id = $2 AND id <= $3",
};
const ABOUT: Sql = Sql {
    name: "audit log entries with text about a user",
    text: "SELECT id, guild_id FROM chat_audit_log
           WHERE target_id = $1 AND (changes IS NOT NULL OR reason IS NOT NULL) ORDER BY id LIMIT $2",
};
const ERASE: Sql = Sql {
    name: "erase the text of an audit log entry",
    text: "UPDATE chat_audit_log SET changes = NULL, reason = NULL WHERE hk = $1 AND guild_id = $2 AND id = $3",
};
pub(super) const DELETE_AUDIT_LOG: Sql =
    Sql { name: "delete an audit log", text: "DELETE FROM chat_audit_log WHERE hk = $1 AND guild_id = $2" };

/// Selects a page of entries: the oldest first if only `after` is set, and otherwise the newest.
pub(crate) struct AuditQuery {
    pub(crate) before: Option<Id>,
    pub(crate) after: Option<Id>,
    pub(crate) action_type: Option<i64>,
    pub(crate) user: Option<Id>,
    pub(crate) target: Option<Id>,
    /// The channels that the reader can view. `None` is all, including deleted ones.
    pub(crate) channels: Option<Vec<Id>>,
    pub(crate) limit: usize,
}

pub(crate) fn insert(guild: Id, entry: &AuditEntry) -> Op {
    let args = vec![
        hk_guild(guild).into(),
        guild.into(),
        entry.id.into(),
        i64::from(entry.action_type).into(),
        entry.user_id.into(),
        entry.target_id.into(),
        to_list(&entry.changes),
        to_json(&entry.options),
        entry.reason.clone().into(),
        entry.private_channel.into(),
    ];
    Op::one(&INSERT, args)
}

impl Storage {
    pub(crate) async fn audit_log(
        &self,
        guild: Id,
        query: &AuditQuery,
    ) -> Result<Vec<AuditEntry>, StorageError> {
        let sql = if query.after.is_some() && query.before.is_none() { &OLDEST } else { &NEWEST };
        let args = vec![
            guild.into(),
            query.after.unwrap_or_default().into(),
            query.before.map_or(i64::MAX, Id::to_sql).into(),
            query.action_type.into(),
            query.user.into(),
            query.target.into(),
            query.channels.as_deref().map(between_commas).into(),
            (query.limit as i64).into(),
        ];
        self.read(sql, hk_guild(guild), args).await?.rows.iter().map(parse).collect()
    }

    /// When the oldest entry expired, if it has at `now`.
    pub(crate) async fn first_audit_expiry(&self, now: Wall) -> Result<Option<Wall>, StorageError> {
        let cutoff = Id::at(Wall(now.0 - RETENTION_MS));
        let rows = self.merged(&EXPIRED, vec![cutoff.into()], 1).await?;
        let Some(oldest) = rows.first() else { return Ok(None) };
        Ok(Some(Wall(id(oldest, 0)?.time().0 + RETENTION_MS)))
    }

    /// The writes that delete the `max` oldest expired entries, each with its `hk`.
    pub(crate) async fn expired_audit_entries(
        &self,
        now: Wall,
        max: usize,
    ) -> Result<Vec<(i64, Op)>, StorageError> {
        let cutoff = Id::at(Wall(now.0 - RETENTION_MS));

        let mut newest = BTreeMap::new();
        for row in &self.merged(&EXPIRED, vec![cutoff.into()], max).await? {
            newest.insert(id(row, 1)?, id(row, 0)?);
        }
        Ok(newest.into_iter().map(|(guild, entry)| keyed(&DELETE_UP_TO, guild, entry)).collect())
    }

    /// The writes that erase the changes and the reason of `max` entries about a user, each with its `hk`.
    pub(crate) async fn audit_erasures(&self, user: Id, max: usize) -> Result<Vec<(i64, Op)>, StorageError> {
        let rows = self.merged(&ABOUT, vec![user.into()], max).await?;
        rows.iter().map(|row| Ok(keyed(&ERASE, id(row, 1)?, id(row, 0)?))).collect()
    }
}

fn between_commas(ids: &[Id]) -> String {
    format!(",{},", Vec::from_iter(ids.iter().map(Id::to_string)).join(","))
}

fn keyed(sql: &'static Sql, guild: Id, entry: Id) -> (i64, Op) {
    let hk = hk_guild(guild);
    (hk, Op::any(sql, vec![hk.into(), guild.into(), entry.into()]))
}

fn parse(row: &Row) -> Result<AuditEntry, StorageError> {
    Ok(AuditEntry {
        id: id(row, 0)?,
        action_type: narrow_int(row, 1)?,
        user_id: opt_id(row, 2)?,
        target_id: opt_id(row, 3)?,
        changes: list(row, 4)?,
        options: json(row, 5)?,
        reason: opt_text(row, 6)?,
        private_channel: opt_id(row, 7)?,
    })
}
