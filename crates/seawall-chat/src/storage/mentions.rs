//! Finds the messages that mention a user. `hk` is the shard-key hash.
//!
//! Mentions are not counted as messages arrive, which would cost one write per member for `@everyone`. They are found
//! on request, and so stay right after edits and deletions. Partial indexes hold only the messages that mention
//! anyone. Most of those name one user and are indexed under that user, so they cost other members' requests nothing.
//! The engines maintain these indexes, so no write needs to know of them.

use seawall_store::{Sql, Value};

use super::boundary::{Order, Span};
use super::channel_reader::ChannelReader;
use super::deletions::json_pattern;
use super::rows::{id, to_json};
use super::{ChannelLocation, Storage, StorageError, hk_guild};
use crate::id::Id;

/// The newest messages that are searched under each `mention_key!`: in one channel, and in a whole guild.
const CHANNEL_SCAN_MAX: i64 = 1000;
const GUILD_SCAN_MAX: i64 = 5000;
/// Mentions reported for one channel. Clients show "99+".
pub(crate) const MENTIONS_MAX: usize = 100;
/// The newest messages of a DM that are searched. The user's own are rarely unread, so twice the limit is enough.
pub(super) const DIRECT_SCAN_MAX: u32 = 2 * MENTIONS_MAX as u32;

/// SQLite uses an index only if a query repeats its condition and its expressions exactly.
macro_rules! has_mention {
    () => {
        "(mention_everyone OR mentions IS NOT NULL OR mention_roles IS NOT NULL)"
    };
}

/// The id of the user, as text, if a message mentions only that one. Otherwise it is empty, which is always correct.
macro_rules! mention_key {
    () => {
        r#"(CASE WHEN NOT mention_everyone AND mention_roles IS NULL
                AND substr(mentions, 1, 8) = '[{"id":"' AND mentions NOT LIKE '%},{%'
            THEN substr(mentions, 9, length(mentions) - 8 - length(ltrim(substr(mentions, 9), '0123456789')))
            ELSE '' END)"#
    };
}

pub(super) use {has_mention, mention_key};

pub(super) const SCHEMA: &str = concat!(
    "CREATE INDEX chat_messages_channel_mentions ON chat_messages (hk, channel_id, ",
    mention_key!(),
    ", id) WHERE ",
    has_mention!(),
    "; CREATE INDEX chat_messages_guild_mentions ON chat_messages (hk, ",
    mention_key!(),
    ", id) WHERE ",
    has_mention!(),
    ";"
);

/// The table `m`: the newest messages that have a key.
macro_rules! newest {
    ($scope:literal, $key:literal) => {
        concat!(
            "(SELECT channel_id, id, author_id, mention_everyone, mentions, mention_roles FROM chat_messages
              WHERE hk = $1 AND id > $8 AND ",
            $scope,
            " AND ",
            has_mention!(),
            " AND ",
            mention_key!(),
            " = ",
            $key,
            " ORDER BY id DESC LIMIT $9) AS m"
        )
    };
}

/// Like `newest!`, including the messages in the history tier.
macro_rules! newest_with_moved {
    ($scope:literal, $key:literal) => {
        concat!(
            "(SELECT * FROM ",
            newest!($scope, $key),
            " UNION ALL SELECT * FROM
                (SELECT channel_id, id, author_id, mention_everyone, mentions, mention_roles FROM chat_moved_mentions
                 WHERE hk = $1 AND id > $8 AND ",
            $scope,
            " AND mention_key = ",
            $key,
            " ORDER BY id DESC LIMIT $9) AS moved ORDER BY 2 DESC LIMIT $9) AS m"
        )
    };
}

/// `$2` to `$6` and `$11` are a [`Mentioned`]. Each half has its own limit, so that it stops early.
macro_rules! mentions_where {
    ($newest:ident, $scope:literal) => {
        concat!(
            "SELECT channel_id, id FROM (SELECT m.channel_id, m.id FROM ",
            $newest!($scope, "$11"),
            " WHERE m.author_id <> $3 ORDER BY m.id DESC LIMIT $10) AS alone
             UNION ALL SELECT channel_id, id FROM (SELECT m.channel_id, m.id FROM ",
            $newest!($scope, "''"),
            r#" WHERE m.author_id <> $3 AND (($6 AND m.mention_everyone) OR m.mentions LIKE $4
                 OR (m.mention_roles IS NOT NULL AND EXISTS (
                     SELECT r.id FROM chat_roles AS r WHERE r.hk = $1 AND r.guild_id = $2
                         AND m.mention_roles LIKE ('%"' || CAST(r.id AS TEXT) || '"%')
                         AND CAST($5 AS TEXT) LIKE ('%"' || CAST(r.id AS TEXT) || '"%'))))
             ORDER BY m.id DESC LIMIT $10) AS among_others
             ORDER BY id DESC LIMIT $10"#
        )
    };
}

const IN_CHANNEL: Sql =
    Sql { name: "the mentions in a channel", text: mentions_where!(newest, "channel_id = $7") };
const IN_GUILD: Sql = Sql { name: "the mentions in a guild", text: mentions_where!(newest, "id < $7") };
const IN_CHANNEL_WITH_MOVED: Sql = Sql {
    name: "the mentions in a channel, also moved ones",
    text: mentions_where!(newest_with_moved, "channel_id = $7"),
};
const IN_GUILD_WITH_MOVED: Sql = Sql {
    name: "the mentions in a guild, also moved ones",
    text: mentions_where!(newest_with_moved, "id < $7"),
};
const IN_DIRECT: Sql = Sql {
    name: "the unread messages of a DM",
    text: "SELECT id, author_id FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id > $3
           ORDER BY id DESC LIMIT $4",
};

/// A member, and the mentions that count besides those by name.
pub(crate) struct Mentioned {
    pub(crate) guild: Id,
    pub(crate) user: Id,
    pub(crate) roles: Vec<Id>,
    pub(crate) everyone: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Mention {
    pub(crate) channel: Id,
    pub(crate) message: Id,
}

impl Storage {
    /// A channel's messages after `after` that mention a member, newest first.
    pub(crate) async fn mentions_in_channel(
        &self,
        member: &Mentioned,
        channel: Id,
        after: Id,
    ) -> Result<Vec<Id>, StorageError> {
        let scope = [channel.into(), after.into(), CHANNEL_SCAN_MAX.into(), (MENTIONS_MAX as i64).into()];
        let sql = if self.has_tier() { &IN_CHANNEL_WITH_MOVED } else { &IN_CHANNEL };
        let found = self.find_mentions(sql, member, scope).await?;
        Ok(found.iter().map(|mention| mention.message).collect())
    }

    /// A member's mentions between two ids, newest first. The caller must check access to each channel.
    pub(crate) async fn mentions_in_guild(
        &self,
        member: &Mentioned,
        after: Id,
        before: Option<Id>,
    ) -> Result<Vec<Mention>, StorageError> {
        let before = before.map_or(i64::MAX, Id::to_sql);
        let scope = [before.into(), after.into(), GUILD_SCAN_MAX.into(), GUILD_SCAN_MAX.into()];
        let sql = if self.has_tier() { &IN_GUILD_WITH_MOVED } else { &IN_GUILD };
        self.find_mentions(sql, member, scope).await
    }

    /// In a DM, every message of another user counts as a mention.
    pub(crate) async fn mentions_in_direct(
        &self,
        user: Id,
        channel: Id,
        after: Id,
    ) -> Result<Vec<Id>, StorageError> {
        let source = self.reader(ChannelLocation::Direct, channel);
        let span = Span { order: Order::NewestFirst, ..Span::after(after, DIRECT_SCAN_MAX) };
        let snapshot = source.snapshot(span, || unread_in_sql(&source, after)).await?;
        let unread =
            source.merge(span, snapshot, |(id, _)| *id, |moved| Ok((moved.id, moved.author_id))).await?;

        let of_others = unread.into_iter().filter(|(_, author)| *author != user);
        Ok(of_others.take(MENTIONS_MAX).map(|(id, _)| id).collect())
    }

    async fn find_mentions(
        &self,
        sql: &'static Sql,
        member: &Mentioned,
        scope: [Value; 4],
    ) -> Result<Vec<Mention>, StorageError> {
        let mut args = vec![
            member.guild.into(),
            member.user.into(),
            json_pattern(member.user).into(),
            to_json(&member.roles),
            member.everyone.into(),
        ];
        args.extend(scope);
        args.push(member.user.to_string().into());

        let found = self.read(sql, hk_guild(member.guild), args).await?;
        found.rows.iter().map(|row| Ok(Mention { channel: id(row, 0)?, message: id(row, 1)? })).collect()
    }
}

/// The id and author of a DM's newest messages.
async fn unread_in_sql(source: &ChannelReader<'_>, after: Id) -> Result<Vec<(Id, Id)>, StorageError> {
    let rows = source.read(&IN_DIRECT, vec![after.into(), i64::from(DIRECT_SCAN_MAX).into()]).await?;
    rows.iter().map(|row| Ok((id(row, 0)?, id(row, 1)?))).collect()
}

#[cfg(test)]
mod tests {
    use seawall_store::{Files, Freshness, Options};
    use seawall_testkit::clock::TestClock;

    use super::*;
    use crate::model::User;

    const KEY: Sql = Sql {
        name: "key",
        text: concat!(
            "SELECT ",
            mention_key!(),
            " FROM (SELECT $1 AS mentions, $2 AS mention_everyone, NULL AS mention_roles)"
        ),
    };

    #[tokio::test]
    async fn queries_seek_by_the_mentioned_user() {
        const CHANNEL: Sql = Sql {
            name: "channel plan",
            text: concat!("EXPLAIN QUERY PLAN ", mentions_where!(newest, "channel_id = $7")),
        };
        const GUILD: Sql = Sql {
            name: "guild plan",
            text: concat!("EXPLAIN QUERY PLAN ", mentions_where!(newest, "id < $7")),
        };

        let dir = tempfile::tempdir().unwrap();
        let clock = TestClock::new();
        let files =
            Files::new(Options { data: dir.path().to_owned(), clock, seed: 1, plants: Default::default() });
        let set = files.open(crate::storage::SET, 1, crate::storage::SCHEMA).unwrap();

        for (sql, index) in
            [(&CHANNEL, "chat_messages_channel_mentions"), (&GUILD, "chat_messages_guild_mentions")]
        {
            let rows = set.get(0).read(Freshness::Primary, sql, vec![Value::Int(1); 11]).await.unwrap().rows;
            let plan = Vec::from_iter(rows.iter().map(|row| row.text(3).unwrap())).join("\n");
            let seeks = plan.lines().filter(|step| step.contains(index) && step.contains("<expr>=?"));
            assert_eq!(seeks.count(), 2, "{plan}");
        }

        let user: User = serde_json::from_str(r#"{"id": "42", "username": "ada"}"#).unwrap();
        for (users, everyone, key) in [(1, false, "42"), (2, false, ""), (1, true, "")] {
            let args = vec![to_json(&vec![&user; users]), everyone.into()];
            let rows = set.get(0).read(Freshness::Primary, &KEY, args).await.unwrap().rows;
            assert_eq!(rows[0].text(0).unwrap(), key);
        }
    }
}
