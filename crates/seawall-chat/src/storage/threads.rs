//! Threads. Shard key: the guild. `hk` is the shard-key hash.

use std::collections::BTreeMap;

use seawall_store::{Op, Row, Sql};

use super::rows::{id, json, opt_id, to_json};
use super::{Storage, StorageError, hk_guild};
use crate::id::Id;
use crate::state::GuildState;
use crate::thread::Thread;

const THREADS: Sql = Sql {
    name: "the threads of a guild",
    text: "SELECT body, members, message_count, last_message_id FROM chat_threads
           WHERE hk = $1 AND guild_id = $2 AND id > $3 ORDER BY id LIMIT $4",
};
const DUE: Sql = Sql {
    name: "the threads that may be idle",
    text: "SELECT due_at, id, guild_id FROM chat_threads WHERE due_at <= $1 ORDER BY due_at LIMIT $2",
};
const PUT: Sql = Sql {
    name: "put a thread",
    text: "INSERT INTO chat_threads (hk, guild_id, id, channel_id, body, members, due_at, message_count)
           VALUES ($1, $2, $3, $4, $5, $6, $7, 0)
           ON CONFLICT (hk, guild_id, id) DO UPDATE SET body = $5, members = $6, due_at = $7",
};
const COUNT_MESSAGE: Sql = Sql {
    name: "count a thread's message",
    text: "UPDATE chat_threads SET message_count = message_count + 1, last_message_id = $4
           WHERE hk = $1 AND guild_id = $2 AND id = $3",
};
/// Gives the user's entries the id 0, which no member has: loading drops them, and so does the next `PUT`. The engines
/// share no JSON functions, and a `PUT` for each thread could exceed a batch's limits, which would prevent a ban.
const REMOVE_MEMBER: Sql = Sql {
    name: "remove a user from all threads",
    text: r#"UPDATE chat_threads SET members = replace(members, $3, '"0":')
             WHERE hk = $1 AND guild_id = $2 AND members LIKE $4"#,
};
const DELETE: Sql = Sql {
    name: "delete a thread",
    text: "DELETE FROM chat_threads WHERE hk = $1 AND guild_id = $2 AND id = $3",
};
pub(super) const DELETE_CHANNEL_THREADS: Sql = Sql {
    name: "delete a channel's threads",
    text: "DELETE FROM chat_threads WHERE hk = $1 AND guild_id = $2 AND channel_id = $3",
};
pub(super) const DELETE_THREADS: Sql =
    Sql { name: "delete all threads", text: "DELETE FROM chat_threads WHERE hk = $1 AND guild_id = $2" };

/// A change to a thread's row.
#[derive(Debug, Clone, PartialEq)]
pub enum ThreadRow {
    Put(Box<Thread>),
    /// Thread, new message.
    Message(Id, Id),
    /// Its messages are swept afterwards.
    Deleted(Id),
    /// Removes this user from all threads of the guild.
    MemberRemoved(Id),
}

impl ThreadRow {
    pub(crate) fn op(&self, guild: Id) -> Op {
        let (sql, id, rest) = match self {
            ThreadRow::Put(thread) => {
                let due_at = thread.archive_due().map(|at| at.0).into();
                let rest = vec![thread.parent().into(), to_json(thread), to_json(&thread.members), due_at];
                (&PUT, thread.channel.id, rest)
            }
            ThreadRow::Message(thread, message) => (&COUNT_MESSAGE, *thread, vec![(*message).into()]),
            ThreadRow::Deleted(thread) => (&DELETE, *thread, Vec::new()),
            ThreadRow::MemberRemoved(user) => return ThreadRow::remove_member(guild, *user),
        };
        Op::one(sql, [vec![hk_guild(guild).into(), guild.into(), id.into()], rest].concat())
    }

    /// Removes a user from all threads of a guild.
    pub(crate) fn remove_member(guild: Id, user: Id) -> Op {
        let key = format!(r#""{user}":"#);
        let pattern = format!("%{key}%");
        Op::any(&REMOVE_MEMBER, vec![hk_guild(guild).into(), guild.into(), key.into(), pattern.into()])
    }
}

impl Storage {
    /// A guild's threads, without the entries of users that have left the guild.
    pub(super) async fn threads(&self, state: &GuildState) -> Result<BTreeMap<Id, Thread>, StorageError> {
        let parse = |row: &Row| {
            let mut thread: Thread = json(row, 0)?;
            thread.members = json(row, 1)?;
            thread.members.retain(|user, _| state.members.contains_key(user));
            thread.message_count = row.int(2)?.cast_unsigned();
            thread.channel.last_message_id = opt_id(row, 3)?;
            Ok(thread)
        };
        let guild = state.guild.id;
        let threads = self.read_all_pages(&THREADS, hk_guild(guild), guild, parse, |t| t.channel.id).await?;
        Ok(threads.into_iter().map(|thread| (thread.channel.id, thread)).collect())
    }

    /// The guild and id of at most `max` threads that are idle unless they have had messages since their last change.
    pub(crate) async fn due_threads(&self, max: usize) -> Result<Vec<(Id, Id)>, StorageError> {
        let rows = self.merged(&DUE, vec![self.now().0.into()], max).await?;
        rows.iter().map(|row| Ok((id(row, 2)?, id(row, 1)?))).collect()
    }
}
