//! Stores reports. They are few, so all have one shard-key hash (`hk`), and one commit reaches any of them.

use seawall_cluster::ownership::Range;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Row, Sql, Value};

use super::deletions::id_at;
use super::{Storage, StorageError};
use crate::id::Id;
use crate::report::{ReportCategory, Resolution};

pub(super) const SCHEMA: &str = "
    -- user_id is the reported account. target_id is that account, its post or its comment.
    CREATE TABLE feed_reports (
        hk BIGINT NOT NULL,
        id BIGINT NOT NULL,
        created_at BIGINT NOT NULL,
        reporter_id BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        target_id BIGINT NOT NULL,
        post_id BIGINT,
        category TEXT NOT NULL,
        note TEXT NOT NULL,
        text TEXT NOT NULL,
        is_closed BIGINT NOT NULL DEFAULT 0,
        resolution TEXT,
        closed_by BIGINT,
        PRIMARY KEY (hk, id)
    );
    CREATE INDEX feed_reports_state ON feed_reports (hk, is_closed, id);
    CREATE INDEX feed_reports_target ON feed_reports (hk, target_id);
    CREATE UNIQUE INDEX feed_reports_open ON feed_reports (hk, reporter_id, target_id) WHERE is_closed = 0;";

pub(crate) const OPEN_REPORTS_PER_USER_MAX: i64 = 100;
/// Older closed reports are deleted.
const CLOSED_MAX: i64 = 10_000;

const REQUIRE_ROOM: Sql = Sql {
    name: "require room for a report",
    text: "SELECT COUNT(*) FROM feed_reports WHERE hk = $1 AND reporter_id = $2 AND target_id <> $3 AND is_closed = 0
           HAVING COUNT(*) < $4",
};
const ADD: Sql = Sql {
    name: "add a report",
    text: "INSERT INTO feed_reports (hk, id, created_at, reporter_id, user_id, target_id, post_id, category, note, text)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10) ON CONFLICT DO NOTHING",
};
const UPDATE: Sql = Sql {
    name: "update a repeated report",
    text: "UPDATE feed_reports SET category = $4, note = $5
           WHERE hk = $1 AND reporter_id = $2 AND target_id = $3 AND is_closed = 0 RETURNING id",
};
const LIST: Sql = Sql {
    name: "a page of reports",
    text: "SELECT id, created_at, reporter_id, user_id, target_id, post_id, category, note, text, resolution, closed_by
           FROM feed_reports WHERE hk = $1 AND is_closed = $2 AND id < $3 AND user_id <> $4 ORDER BY id DESC LIMIT $5",
};
const LIST_BY: Sql = Sql {
    name: "a page of a reporter's reports",
    text: "SELECT id, created_at, reporter_id, user_id, target_id, post_id, category, note, text, resolution, closed_by
           FROM feed_reports WHERE hk = $1 AND reporter_id = $2 AND id < $3 ORDER BY id DESC LIMIT $4",
};
const FIND: Sql = Sql {
    name: "the account of a report",
    text: "SELECT user_id FROM feed_reports WHERE hk = $1 AND id = $2",
};
const FIND_OPEN: Sql = Sql {
    name: "an open report of a target",
    text: "SELECT id FROM feed_reports
           WHERE hk = $1 AND target_id = $2 AND COALESCE(post_id, target_id) = $3 AND is_closed = 0 LIMIT 1",
};
const CLOSE: Sql = Sql {
    name: "close a report",
    text: "UPDATE feed_reports SET is_closed = 1, text = '', resolution = $3, closed_by = $4
           WHERE hk = $1 AND id = $2 AND is_closed = 0 AND user_id <> $5",
};
const CLOSE_OF_TARGET: Sql = Sql {
    name: "close the reports of a post or comment",
    text: "UPDATE feed_reports SET is_closed = 1, text = '', resolution = $3, closed_by = $4
           WHERE hk = $1 AND target_id = $2 AND is_closed = 0 AND user_id <> $5",
};
const CLOSE_OF_USER: Sql = Sql {
    name: "close the reports of an account",
    text: "UPDATE feed_reports SET is_closed = 1, text = '', resolution = $3, closed_by = $4
           WHERE hk = $1 AND user_id = $2 AND is_closed = 0 AND user_id <> $5",
};
const TRIM: Sql = Sql {
    name: "delete old reports",
    text: "DELETE FROM feed_reports WHERE hk = $1 AND is_closed = 1 AND id <= COALESCE((
               SELECT id FROM feed_reports WHERE hk = $1 AND is_closed = 1 ORDER BY id DESC LIMIT 1 OFFSET $2
           ), 0)",
};
const ERASE: Sql = Sql {
    name: "delete the reports by and of a user",
    text: "DELETE FROM feed_reports WHERE hk = $1 AND (reporter_id = $2 OR user_id = $2)",
};
const ERASE_MODERATOR: Sql = Sql {
    name: "remove a moderator from reports",
    text: "UPDATE feed_reports SET closed_by = NULL WHERE hk = $1 AND closed_by = $2",
};

/// What a report says when it is filed.
pub(crate) struct Filing {
    pub(crate) reporter: Id,
    /// The reported account.
    pub(crate) user: Id,
    /// That account, its post or its comment.
    pub(crate) target: Id,
    /// The post that is or has the target.
    pub(crate) post: Option<Id>,
    pub(crate) category: ReportCategory,
    pub(crate) note: String,
    pub(crate) text: String,
}

pub(crate) struct StoredReport {
    pub(crate) id: Id,
    pub(crate) at: Wall,
    pub(crate) filing: Filing,
    pub(crate) resolution: Option<Resolution>,
    pub(crate) closed_by: Option<Id>,
}

fn hk() -> i64 {
    seawall_store::hk(b"reports")
}

fn op(sql: &'static Sql, other_args: Vec<Value>) -> Op {
    Op::any(sql, [Value::from(hk())].into_iter().chain(other_args).collect())
}

impl Storage {
    /// Returns the report's id, or `None` if the reporter has too many open ones. If one of those has the same target,
    /// it takes the new category and note.
    pub(crate) async fn add_report(
        &self,
        filing: &Filing,
        deadline: Deadline,
    ) -> Result<Option<Id>, StorageError> {
        let reporter = filing.reporter.to_sql();
        let target = filing.target.to_sql();
        let category = filing.category.name();
        let note = filing.note.as_str();
        let row = vec![
            self.next_job_id(Range::FIRST).into(),
            self.clock.wall().0.into(),
            reporter.into(),
            filing.user.to_sql().into(),
            target.into(),
            filing.post.map(Id::to_sql).into(),
            category.into(),
            note.into(),
            filing.text.as_str().into(),
        ];
        let ops = vec![
            Op::one(
                &REQUIRE_ROOM,
                vec![hk().into(), reporter.into(), target.into(), OPEN_REPORTS_PER_USER_MAX.into()],
            ),
            op(&ADD, row),
            op(&UPDATE, vec![reporter.into(), target.into(), category.into(), note.into()]),
        ];

        match self.write(Batch::new(hk(), ops), deadline).await {
            Ok(results) => {
                // Without a row, another process took the same id, and a retry succeeds.
                let row = results.last().and_then(|rows| rows.first()).ok_or(StorageError::Busy)?;
                id_at(row, 0).map(Some)
            }
            Err(StorageError::Conflict { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists reports, newest first, without those of the account `except`.
    pub(crate) async fn reports(
        &self,
        are_closed: bool,
        before: Option<Id>,
        except: Option<Id>,
        max: usize,
    ) -> Result<Vec<StoredReport>, StorageError> {
        let args = [
            i64::from(are_closed),
            before.map_or(i64::MAX, Id::to_sql),
            except.map_or(0, Id::to_sql),
            max as i64,
        ];
        self.read(&LIST, hk(), args.map(Value::from).into()).await?.iter().map(parse).collect()
    }

    /// Lists the reports that a user has filed, newest first.
    pub(crate) async fn reports_by(
        &self,
        reporter: Id,
        before: Option<Id>,
        max: usize,
    ) -> Result<Vec<StoredReport>, StorageError> {
        let args = [reporter.to_sql(), before.map_or(i64::MAX, Id::to_sql), max as i64];
        self.read(&LIST_BY, hk(), args.map(Value::from).into()).await?.iter().map(parse).collect()
    }

    pub(crate) async fn reported_user(&self, report: Id) -> Result<Option<Id>, StorageError> {
        let rows = self.read(&FIND, hk(), vec![report.to_sql().into()]).await?;
        rows.first().map(|row| id_at(row, 0)).transpose()
    }

    /// Whether a post, or one of its comments, has an open report. `post` may also be an account.
    pub(crate) async fn is_reported(&self, post: Id, comment: Option<Id>) -> Result<bool, StorageError> {
        let args = vec![comment.unwrap_or(post).to_sql().into(), post.to_sql().into()];
        Ok(!self.read(&FIND_OPEN, hk(), args).await?.is_empty())
    }

    /// Closes the reports that an action settles, except those of the moderator's own account. `subject` is the
    /// dismissed report, the removed post or comment, or the suspended account.
    pub(crate) async fn close_reports(
        &self,
        resolution: Resolution,
        subject: Id,
        moderator: Option<Id>,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let sql = match resolution {
            Resolution::Dismissed => &CLOSE,
            Resolution::Removed => &CLOSE_OF_TARGET,
            Resolution::Suspended => &CLOSE_OF_USER,
        };
        let moderator = moderator.map(Id::to_sql);
        let args = vec![
            subject.to_sql().into(),
            resolution.name().into(),
            moderator.into(),
            moderator.unwrap_or(0).into(),
        ];

        let ops = vec![op(sql, args), op(&TRIM, vec![CLOSED_MAX.into()])];
        self.write(Batch::new(hk(), ops), deadline).await.map(drop)
    }

    pub(super) async fn erase_reports(&self, user: Id) -> Result<(), StorageError> {
        let ops =
            vec![op(&ERASE, vec![user.to_sql().into()]), op(&ERASE_MODERATOR, vec![user.to_sql().into()])];
        self.write_background(hk(), ops).await
    }
}

fn parse(row: &Row) -> Result<StoredReport, StorageError> {
    let optional_id = |column: usize| (!row.is_null(column)).then(|| id_at(row, column)).transpose();
    Ok(StoredReport {
        id: id_at(row, 0)?,
        at: Wall(row.int(1)?),
        filing: Filing {
            reporter: id_at(row, 2)?,
            user: id_at(row, 3)?,
            target: id_at(row, 4)?,
            post: optional_id(5)?,
            category: ReportCategory::from_name(row.text(6)?).unwrap_or_default(),
            note: row.text(7)?.to_owned(),
            text: row.text(8)?.to_owned(),
        },
        resolution: row.opt_text(9)?.and_then(Resolution::from_name),
        closed_by: optional_id(10)?,
    })
}
