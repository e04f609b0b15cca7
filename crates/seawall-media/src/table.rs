//! The `media_files` table: which files exist, and what uses each.
//!
//! A file is used by a *subject* (a message, a post) within a *scope* (a channel), both of which are the system's ids.
//! It is served until it is released, and `due_at` says when the clean-up looks at it.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Clock, Wall};
use seawall_store::{Batch, Expect, Op, Row, Rows, Shard, ShardSet, Sql, StorageError, Value};

use crate::{Error, File, Key, Owner};

/// The SQL of the migration that creates the tables. It never changes.
pub const SCHEMA: &str = "
    CREATE TABLE media_files (
        hk BIGINT NOT NULL,
        id TEXT NOT NULL,
        owner BIGINT NOT NULL,
        -- 0 served, 1 released, 2 being deleted.
        state BIGINT NOT NULL,
        -- NULL until the file is claimed.
        scope BIGINT,
        subject BIGINT,
        position BIGINT,
        description TEXT,
        -- NULL while it is known to be in use.
        due_at BIGINT,
        file TEXT NOT NULL,
        PRIMARY KEY (hk, id)
    );
    CREATE INDEX media_files_subject ON media_files (hk, scope, subject);
    CREATE INDEX media_files_due ON media_files (due_at) WHERE due_at IS NOT NULL;
    -- At most one row: the name of an object that marks the storage of these files.
    CREATE TABLE media_location (
        hk BIGINT NOT NULL,
        marker TEXT NOT NULL,
        PRIMARY KEY (hk)
    );";

/// How long an upload waits to be claimed, in milliseconds.
const UNCLAIMED_MS: i64 = 3_600_000;
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Outlasts both steps of a switchover, so that the client need not send its file again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

const INSERT: Sql = Sql {
    name: "add a file",
    text: "INSERT INTO media_files (hk, id, owner, state, due_at, file) VALUES ($1, $2, $3, 0, $4, $5)",
};
const FIND: Sql = Sql {
    name: "a file",
    text: "SELECT file, subject FROM media_files WHERE hk = $1 AND id = $2 AND state = 0",
};
const OF_SUBJECT: Sql = Sql {
    name: "the files of a subject",
    text: "SELECT file, id, description FROM media_files
           WHERE hk = $1 AND scope = $2 AND subject = $3 AND state = 0 ORDER BY position",
};
const CLAIM: Sql = Sql {
    name: "claim a file",
    text: "UPDATE media_files SET state = 0, scope = $3, subject = $4, position = $6, description = $7, due_at = $8
           WHERE hk = $1 AND owner = $2 AND id = $5 AND state < 2
               AND (subject IS NULL OR (scope = $3 AND subject = $4))",
};
const RELEASE: Sql = Sql {
    name: "release the files of a subject",
    text: "UPDATE media_files SET state = 1, due_at = 0
           WHERE hk = $1 AND owner = $2 AND scope = $3 AND subject = $4 AND state = 0",
};
const RELEASE_FILE: Sql = Sql {
    name: "release one file of a subject",
    text: "UPDATE media_files SET state = 1, due_at = 0
           WHERE hk = $1 AND owner = $2 AND scope = $3 AND subject = $4 AND id = $5 AND state = 0",
};
const RELEASE_SCOPE: Sql = Sql {
    name: "release the files of a scope",
    text: "UPDATE media_files SET state = 1, due_at = 0 WHERE hk = $1 AND owner = $2 AND scope = $3 AND state = 0",
};
const RELEASE_OWNER: Sql = Sql {
    name: "release the files of an owner",
    text: "UPDATE media_files SET state = 1, due_at = 0 WHERE hk = $1 AND owner = $2 AND state = 0",
};
const CHECK: Sql = Sql {
    name: "schedule a check of a subject's files",
    text: "UPDATE media_files SET due_at = $5
           WHERE hk = $1 AND owner = $2 AND scope = $3 AND subject = $4 AND state = 0",
};

/// What uses a file.
#[derive(Debug, Clone, Copy)]
pub struct Subject {
    pub owner: Owner,
    pub scope: i64,
    pub id: i64,
}

/// One file of a subject.
#[derive(Debug, Clone, Copy, Default)]
pub struct Claim<'a> {
    /// A [`Key::id`].
    pub id: &'a str,
    pub position: i64,
    pub description: Option<&'a str>,
    /// For a subject that another store commits: when to ask [`SubjectExists`](crate::SubjectExists).
    pub check_at: Option<Wall>,
}

impl Subject {
    /// Keeps a file until it is released. Conflicts if it is gone, or is another owner's or subject's. To replace a
    /// subject's files, commit [`Subject::release`] and then a claim for each.
    #[must_use]
    pub fn claim(self, Claim { id, position, description, check_at }: Claim<'_>) -> Op {
        let mut args = self.args();
        args.extend([id.into(), position.into(), description.into(), check_at.map(|at| at.0).into()]);
        Op { sql: &CLAIM, args, expect: Expect::Rows(1) }
    }

    /// Stops serving its files, and has them deleted.
    #[must_use]
    pub fn release(self) -> Op {
        Op::any(&RELEASE, self.args())
    }

    /// Releases the file with this [`Key::id`].
    #[must_use]
    pub fn release_file(self, id: &str) -> Op {
        Op::any(&RELEASE_FILE, [self.args(), vec![id.into()]].concat())
    }

    /// Has its files deleted at `at` if it does not exist then. Commit it before deleting a subject in another store.
    #[must_use]
    pub fn check_at(self, at: Wall) -> Op {
        Op::any(&CHECK, [self.args(), vec![at.0.into()]].concat())
    }

    fn args(self) -> Vec<Value> {
        vec![self.owner.hk.into(), self.owner.id.into(), self.scope.into(), self.id.into()]
    }
}

impl Owner {
    /// Releases all its files.
    #[must_use]
    pub fn release(self) -> Op {
        Op::any(&RELEASE_OWNER, vec![self.hk.into(), self.id.into()])
    }

    #[must_use]
    pub fn release_scope(self, scope: i64) -> Op {
        Op::any(&RELEASE_SCOPE, vec![self.hk.into(), self.id.into(), scope.into()])
    }
}

/// Reads and writes the table.
pub struct Table {
    pub(crate) shards: ShardSet,
    clock: Arc<dyn Clock>,
}

impl Table {
    pub(crate) fn new(shards: ShardSet, clock: Arc<dyn Clock>) -> Table {
        Table { shards, clock }
    }

    /// A file that is served, and the id of its subject if it is claimed.
    pub async fn find(&self, key: &Key) -> Result<Option<(File, Option<i64>)>, Error> {
        let rows = read(self.shards.of(key.hk), &FIND, vec![key.hk.into(), key.id.as_str().into()]).await?;
        rows.first().map(|row| Ok((parse_file(row)?, row.opt_int(1)?))).transpose()
    }

    /// A subject's files with their descriptions, by position.
    pub async fn files_of(&self, subject: Subject) -> Result<Vec<(Key, File, Option<String>)>, Error> {
        let hk = subject.owner.hk;
        let rows =
            read(self.shards.of(hk), &OF_SUBJECT, vec![hk.into(), subject.scope.into(), subject.id.into()])
                .await?;
        let parse = |row: &Row| {
            Ok((
                Key { hk, id: row.text(1)?.to_owned() },
                parse_file(row)?,
                row.opt_text(2)?.map(str::to_owned),
            ))
        };
        rows.iter().map(parse).collect()
    }

    /// Commits statements on the shard of `hk`. Returns false if one conflicts.
    pub async fn write(&self, hk: i64, ops: Vec<Op>) -> Result<bool, Error> {
        let shard = self.shards.of(hk);
        let deadline = self.clock.now() + shard.time_limit(WRITE_TIMEOUT);
        match shard.commit(Batch::new(hk, ops), deadline).await {
            Ok(_) => Ok(true),
            Err(StorageError::Conflict { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Adds an unclaimed file.
    pub(crate) async fn insert(&self, owner: Owner, key: &Key, file: &File) -> Result<(), Error> {
        let file = serde_json::to_string(file).map_err(|error| Error::Storage(error.to_string()))?;
        let due_at = self.clock.wall().0 + UNCLAIMED_MS;
        let args = vec![key.hk.into(), key.id.as_str().into(), owner.id.into(), due_at.into(), file.into()];
        self.write(key.hk, vec![Op::any(&INSERT, args)]).await?.then_some(()).ok_or(Error::Busy)
    }
}

pub(crate) async fn read(shard: &Shard, sql: &'static Sql, args: Vec<Value>) -> Result<Rows, Error> {
    Ok(shard.query(sql, args, READ_TIMEOUT).await?)
}

/// Parses the first column.
pub(crate) fn parse_file(row: &Row) -> Result<File, Error> {
    serde_json::from_str(row.text(0)?).map_err(|error| Error::Storage(error.to_string()))
}
