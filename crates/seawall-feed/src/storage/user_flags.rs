//! Stores who is suspended and who is a moderator. `hk` is the shard-key hash.

use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Sql};
use serde::{Deserialize, Serialize};

use super::people::user_at;
use super::{Storage, StorageError, hk_user, user_op};
use crate::id::Id;

pub(super) const SCHEMA: &str = "
    CREATE TABLE feed_moderators (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id)
    );
    CREATE TABLE feed_suspensions (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id)
    );
    CREATE INDEX feed_suspensions_user ON feed_suspensions (user_id);
    -- A restore repeats only later deletions, so a suspension also deletes a row here.
    CREATE TABLE feed_unsuspended (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id)
    );
    INSERT INTO feed_unsuspended (hk, user_id)
        SELECT hk, user_id FROM feed_tokens
        UNION SELECT hk, user_id FROM account_passwords
        UNION SELECT hk, user_id FROM feed_revocations;";

pub(super) const ADD_UNSUSPENDED: Sql = Sql {
    name: "record that a user is not suspended",
    text: "INSERT INTO feed_unsuspended (hk, user_id) SELECT CAST($1 AS BIGINT), CAST($2 AS BIGINT)
           WHERE NOT EXISTS (SELECT 1 FROM feed_suspensions WHERE hk = $1 AND user_id = $2)
           ON CONFLICT (hk, user_id) DO NOTHING",
};
const REMOVE_UNSUSPENDED: Sql = Sql {
    name: "record a suspension for restores",
    text: "DELETE FROM feed_unsuspended WHERE hk = $1 AND user_id = $2",
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UserFlag {
    Suspended,
    Moderator,
}

struct Statements {
    add: Sql,
    remove: Sql,
    find: Sql,
    list: Sql,
}

macro_rules! statements {
    ($table:literal) => {
        Statements {
            add: Sql {
                name: concat!("add a user to ", $table),
                text: concat!(
                    "INSERT INTO ",
                    $table,
                    " (hk, user_id) VALUES ($1, $2) ON CONFLICT (hk, user_id) DO NOTHING"
                ),
            },
            remove: Sql {
                name: concat!("remove a user from ", $table),
                text: concat!("DELETE FROM ", $table, " WHERE hk = $1 AND user_id = $2"),
            },
            find: Sql {
                name: concat!("find a user in ", $table),
                text: concat!("SELECT user_id FROM ", $table, " WHERE hk = $1 AND user_id = $2"),
            },
            list: Sql {
                name: concat!("a page of ", $table),
                text: concat!(
                    "SELECT user_id FROM ",
                    $table,
                    " WHERE user_id > $1 ORDER BY user_id LIMIT $2"
                ),
            },
        }
    };
}

static SUSPENSIONS: Statements = statements!("feed_suspensions");
static MODERATORS: Statements = statements!("feed_moderators");

impl UserFlag {
    fn statements(self) -> &'static Statements {
        match self {
            UserFlag::Suspended => &SUSPENSIONS,
            UserFlag::Moderator => &MODERATORS,
        }
    }
}

impl Storage {
    pub(crate) async fn set_flag(
        &self,
        flag: UserFlag,
        user: Id,
        is_set: bool,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let sql = if is_set { &flag.statements().add } else { &flag.statements().remove };
        let mut ops = vec![user_op(sql, user, [])];
        if flag == UserFlag::Suspended {
            ops.push(user_op(if is_set { &REMOVE_UNSUSPENDED } else { &ADD_UNSUSPENDED }, user, []));
        }
        self.write(Batch::new(hk_user(user), ops), deadline).await.map(drop)
    }

    pub(crate) async fn has_flag(&self, flag: UserFlag, user: Id) -> Result<bool, StorageError> {
        Ok(!self.read(&flag.statements().find, hk_user(user), vec![user.to_sql().into()]).await?.is_empty())
    }

    /// Lists at most `max` users, by id.
    pub(crate) async fn flagged_users(
        &self,
        flag: UserFlag,
        after: Option<Id>,
        max: usize,
    ) -> Result<Vec<Id>, StorageError> {
        let rows =
            self.merged(&flag.statements().list, vec![after.map_or(0, Id::to_sql).into()], max).await?;
        rows.iter().map(|row| user_at(row, 0)).collect()
    }
}
