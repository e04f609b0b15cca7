//! Retention policies of guilds and accounts. A policy's row is on the shard of its guild or user.
//! `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_store::{Op, Row, Sql};

use super::rows::{id, narrow_int};
use super::{Storage, StorageError, hk_guild, hk_user};
use crate::id::Id;

const DAY_MS: i64 = 86_400_000;

const FIND: Sql = Sql {
    name: "a retention policy",
    text: "SELECT due_at, id, days, version, swept_at FROM chat_retention WHERE hk = $1 AND id = $2",
};
const DUE: Sql = Sql {
    name: "the retention policies that are due",
    text: "SELECT due_at, id, days, version, swept_at FROM chat_retention
           WHERE is_guild = $1 AND due_at <= $2 ORDER BY due_at LIMIT $3",
};
const DUE_AFTER: Sql = Sql {
    name: "the retention policies that are due after a time",
    text: "SELECT due_at, id, days, version, swept_at FROM chat_retention
           WHERE is_guild = $1 AND due_at > $2 ORDER BY due_at LIMIT $3",
};
const WITH_DAYS: Sql = Sql {
    name: "the accounts with one retention period",
    text: "SELECT due_at, id, days, version, swept_at FROM chat_retention
           WHERE is_guild = $1 AND days = $2 ORDER BY due_at LIMIT $3",
};
const PUT: Sql = Sql {
    name: "put a retention policy",
    text: "INSERT INTO chat_retention (hk, id, is_guild, days, version, swept_at, due_at)
           VALUES ($1, $2, $3, $4, $5, 0, $6)
           ON CONFLICT (hk, id) DO UPDATE SET days = $4, version = $5, swept_at = 0, due_at = $6",
};
const DELETE: Sql =
    Sql { name: "delete a retention policy", text: "DELETE FROM chat_retention WHERE hk = $1 AND id = $2" };
const SWEPT: Sql = Sql {
    name: "schedule a retention policy",
    text: "UPDATE chat_retention SET swept_at = $4, due_at = $5 WHERE hk = $1 AND id = $2 AND version = $3",
};

/// What a retention policy applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// Every message in a guild.
    Guild(Id),
    /// A user's own messages, in guilds and DMs.
    User(Id),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The guild or user.
    pub id: Id,
    pub days: u32,
    /// Differs after every change, so that a running job notices one.
    pub version: Id,
    /// When the last complete sweep began; 0 if there was none since the last change.
    pub swept_at: Wall,
}

impl Retention {
    /// Messages with a smaller id have expired at `now`.
    #[must_use]
    pub fn cutoff(&self, now: Wall) -> Id {
        Id::at(Wall(now.0 - i64::from(self.days) * DAY_MS))
    }

    /// When the policy was last applied, or else when it was set.
    pub(crate) fn pending_since(&self) -> Wall {
        if self.swept_at == Wall(0) { self.version.time() } else { self.swept_at }
    }
}

impl Subject {
    pub(crate) fn hk(self) -> i64 {
        match self {
            Subject::Guild(guild) => hk_guild(guild),
            Subject::User(user) => hk_user(user),
        }
    }

    fn id(self) -> Id {
        let (Subject::Guild(id) | Subject::User(id)) = self;
        id
    }

    /// Sets the policy, due at once, or removes it.
    pub(crate) fn set(self, days: Option<u32>, version: Id, now: Wall) -> Op {
        let Some(days) = days else { return self.clear() };
        let is_guild = matches!(self, Subject::Guild(_));
        let mut args = vec![self.hk().into(), self.id().into(), is_guild.into()];
        args.extend([i64::from(days).into(), version.into(), now.0.into()]);
        Op::any(&PUT, args)
    }

    pub(crate) fn clear(self) -> Op {
        Op::any(&DELETE, vec![self.hk().into(), self.id().into()])
    }

    /// Records a sweep and schedules the next, unless the policy has changed since `version`.
    pub(crate) fn schedule(self, version: Id, swept_at: Wall, due_at: Wall) -> Op {
        let args =
            vec![self.hk().into(), self.id().into(), version.into(), swept_at.0.into(), due_at.0.into()];
        Op::any(&SWEPT, args)
    }
}

impl Storage {
    /// A policy; `None` keeps messages forever.
    pub async fn retention(&self, subject: Subject) -> Result<Option<Retention>, StorageError> {
        self.read(&FIND, subject.hk(), vec![subject.id().into()]).await?.rows.first().map(parse).transpose()
    }

    /// The policies of at most `max` guilds that are due, the longest waiting first.
    pub(crate) async fn guilds_due(&self, max: usize) -> Result<Vec<Retention>, StorageError> {
        self.merged(&DUE, vec![true.into(), self.now().0.into()], max).await?.iter().map(parse).collect()
    }

    /// At most `max` policies, of guilds or of accounts, that are due after `time`.
    pub(crate) async fn policies_due_after(
        &self,
        is_guild: bool,
        time: Wall,
        max: usize,
    ) -> Result<Vec<Retention>, StorageError> {
        self.merged(&DUE_AFTER, vec![is_guild.into(), time.0.into()], max).await?.iter().map(parse).collect()
    }

    /// If an account's policy is due, those of at most `max` accounts with the same period, which one sweep serves.
    pub(crate) async fn accounts_due(&self, max: usize) -> Result<Vec<Retention>, StorageError> {
        let due = self.merged(&DUE, vec![false.into(), self.now().0.into()], 1).await?;
        let Some(first) = due.first() else { return Ok(Vec::new()) };
        let args = vec![false.into(), i64::from(parse(first)?.days).into()];
        self.merged(&WITH_DAYS, args, max).await?.iter().map(parse).collect()
    }
}

fn parse(row: &Row) -> Result<Retention, StorageError> {
    Ok(Retention {
        id: id(row, 1)?,
        days: narrow_int(row, 2)?,
        version: id(row, 3)?,
        swept_at: Wall(row.int(4)?),
    })
}
