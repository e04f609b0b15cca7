//! Reads and writes of single links.
//!
//! A link is one row, placed by the shard-key hash (`hk`) of its code. A delete sets a timestamp and keeps
//! the row as a tombstone, because a published code must never point anywhere else.
//!
//! Every edit and every new alias writes a change event; an alias may have been cached as "not found"
//! before it existed. A generated code cannot have been requested before, so a plain create writes no event.

use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use seawall_store::limits::STANDBY_TIME_MAX;
use seawall_store::{Batch, Committed, Event, Expect, Freshness, IdempotencyKey, Op, Position, Sql, Value};

use super::row::{self, columns};
use super::{Storage, StorageError, first_row};
use crate::link::{LinkId, StoredLink};
use crate::name::Name;

macro_rules! insert {
    ($visits:literal) => {
        concat!(
            "INSERT INTO links (hk, code, url, created_at, deleted_at, title, tags, owner, settings, review, review_reason,
                                updated_at, version, follow_up_at, follow_up, text_version, text_0, text_1, text_2, text_3, visits)
             VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $13, $16, $17, $18, $19, ",
            $visits,
            ")"
        )
    };
}

const INSERT: Sql = Sql { name: "insert a link", text: concat!(insert!("0"), " RETURNING ", columns!()) };
const INSERT_IF_ABSENT: Sql = Sql {
    name: "insert a link unless its code is taken",
    text: concat!(insert!("$20"), " ON CONFLICT (hk, code) DO NOTHING RETURNING code"),
};
/// Visits go on meanwhile, so their count is kept unless `$20` says that the link has no limit.
const UPDATE: Sql = Sql {
    name: "update a link",
    text: concat!(
        "UPDATE links SET url = $3, created_at = $4, deleted_at = $5, title = $6, tags = $7, owner = $8, settings = $9,
             review = $10, review_reason = $11, updated_at = $12, version = $13, follow_up_at = $14, follow_up = $15,
             text_version = $13, text_0 = $16, text_1 = $17, text_2 = $18, text_3 = $19,
             visits = CASE WHEN $20 THEN 0 ELSE visits END
         WHERE hk = $1 AND code = $2 AND version + 1 = $13 AND (deleted_at IS NOT NULL) = $21 RETURNING ",
        columns!()
    ),
};
const FIND: Sql = Sql {
    name: "find a link",
    text: concat!("SELECT ", columns!(), " FROM links WHERE hk = $1 AND code = $2"),
};
const FIND_ALL: Sql = Sql {
    name: "find a code on every domain",
    text: concat!(
        "SELECT ",
        columns!(),
        " FROM links WHERE hk = $1 AND (code = $2 OR substr(code, 1, length($2) + 1) = $2 || '@')"
    ),
};
const COUNT_VISIT: Sql = Sql {
    name: "count a visit against its limit",
    text: "UPDATE links SET visits = visits + 1 WHERE hk = $1 AND code = $2 AND version = $3 AND visits < $4",
};

/// Topic of the change events; the event key is the code.
const CHANGE_TOPIC: &str = "link";

/// A committed create or edit.
#[derive(Debug)]
pub struct Written {
    /// For a replay, the link that the earlier request created.
    pub link: StoredLink,
    /// All links with its code at `position`. `None` for a replay, because they may have changed since.
    pub same_code: Option<Vec<StoredLink>>,
    pub position: Position,
}

impl Written {
    fn parse(Committed { at: position, rows, replayed }: Committed) -> Result<Written, StorageError> {
        let same_code = rows.get(1).filter(|_| !replayed).map(|rows| row::parse_all(rows)).transpose()?;
        Ok(Written { link: row::parse(first_row(&rows)?)?, same_code, position })
    }
}

impl Storage {
    /// Inserts a link, and commits `also` with it.
    ///
    /// # Errors
    /// [`StorageError::Conflict`] if an alias is taken on its domain, or a generated code on any.
    pub async fn insert(
        &self,
        link: &StoredLink,
        key: Option<IdempotencyKey>,
        is_alias: bool,
        also: Vec<Op>,
        deadline: Deadline,
    ) -> Result<Written, StorageError> {
        let (code, hk, has_key) = (&link.id.code, self.hk(&link.id.code), key.is_some());
        let insert = Op { sql: &INSERT, args: row::values(hk, link), expect: Expect::Rows(1) };
        let same_code = find_all(hk, code, if is_alias { Expect::Any } else { Expect::Rows(1) });
        let ops = [insert, same_code].into_iter().chain(also).collect();
        let tell = is_alias.then(|| change_event(code)).into_iter().collect();
        match self
            .write_with_retry(self.shards.of(hk), &Batch { key, tell, ..Batch::new(hk, ops) }, deadline)
            .await
        {
            // Without an idempotency key, compare the row: if it is identical, the first attempt inserted it.
            (Err(conflict @ StorageError::Conflict { .. }), true) if !has_key => {
                match self.find_all(code, None).await? {
                    (found, position) if found.contains(link) => {
                        Ok(Written { link: link.clone(), same_code: Some(found), position })
                    }
                    _ => Err(conflict),
                }
            }
            (written, _) => Written::parse(written?),
        }
    }

    /// Replaces the link's previous version, and commits `also` with it.
    ///
    /// # Errors
    /// [`StorageError::Conflict`] if another edit came first. That may be this one, if it had to be sent twice.
    pub async fn update(
        &self,
        link: &StoredLink,
        was_deleted: bool,
        also: Vec<Op>,
        deadline: Deadline,
    ) -> Result<Written, StorageError> {
        let (code, hk) = (&link.id.code, self.hk(&link.id.code));
        let mut args = row::values(hk, link);
        args.push(link.settings.max_visits.is_none().into());
        args.push(was_deleted.into());
        let update = Op { sql: &UPDATE, args, expect: Expect::Rows(1) };
        let ops = [update, find_all(hk, code, Expect::Any)].into_iter().chain(also).collect();
        let tell = (!self.drops_events).then(|| change_event(code)).into_iter().collect();
        let update = Batch { tell, ..Batch::new(hk, ops) };
        Written::parse(self.write_with_retry(self.shards.of(hk), &update, deadline).await.0?)
    }

    /// Uses up one visit and returns `true`, or returns `false` if `key` has used one already, whatever the link's
    /// version is now. Never retried, so an unknown outcome can cost a visit but never adds one.
    ///
    /// # Errors
    /// [`StorageError::Conflict`] if none is left, or the link no longer has this version.
    pub async fn count_visit(
        &self,
        id: &LinkId,
        version: u32,
        max: u32,
        key: Option<IdempotencyKey>,
        deadline: Deadline,
    ) -> Result<bool, StorageError> {
        let hk = self.hk(&id.code);
        let args = vec![hk.into(), id.to_string().into(), i64::from(version).into(), i64::from(max).into()];
        let ops = vec![Op { sql: &COUNT_VISIT, args, expect: Expect::Rows(1) }];
        let count = Batch { key, ..Batch::new(hk, ops) };
        Ok(!self.write(self.shards.of(hk), &count, deadline).await?.replayed)
    }

    /// When a visit was counted with `key`, if one was. Reads the primary.
    pub(crate) async fn visit_counted_at(&self, key: &IdempotencyKey) -> Result<Option<Wall>, StorageError> {
        let args = vec![key.hk.into(), key.key.into()];
        let found =
            self.read(Priority::P0, self.shards.of(key.hk), &IdempotencyKey::COMMITTED_AT, args).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        Ok(Some(Wall(row.int(0)?)))
    }

    /// Inserts links of one shard in one transaction, leaving taken codes as they are. Returns the position and, for
    /// each link, the row that already had its id, if any. Repeating it is harmless.
    pub async fn insert_absent(
        &self,
        shard: u32,
        links: &[&StoredLink],
        deadline: Deadline,
    ) -> Result<(Position, Vec<Option<StoredLink>>), StorageError> {
        let shard = self.shards.get(shard);
        let mut all = Batch::new(shard.hk_min(), Vec::new());
        for link in links {
            let hk = self.hk(&link.id.code);
            let mut args = row::values(hk, link);
            args.push(i64::from(link.visits).into());
            all.ops.push(Op { sql: &INSERT_IF_ABSENT, args, expect: Expect::Any });
            all.ops.push(Op {
                sql: &FIND,
                args: vec![hk.into(), link.id.to_string().into()],
                expect: Expect::Any,
            });
            all.tell.push(change_event(&link.id.code));
        }
        let Committed { at: position, rows, .. } = self.write_with_retry(shard, &all, deadline).await.0?;
        let existing = rows.as_chunks::<2>().0.iter().map(|pair| match pair[0].is_empty() {
            true => row::parse(first_row(&pair[1..])?).map(Some),
            false => Ok(None),
        });
        Ok((position, existing.collect::<Result<_, _>>()?))
    }

    /// Reads a link from the primary.
    pub async fn find(&self, id: &LinkId) -> Result<Option<StoredLink>, StorageError> {
        Ok(self.find_all(&id.code, None).await?.0.into_iter().find(|link| link.id == *id))
    }

    /// Reads the links that have a code, and the position of the read. With `min_position`, a standby that has reached
    /// that position may serve it. Only the primary can report "not found", because a new link may not have
    /// replicated yet.
    pub async fn find_all(
        &self,
        code: &Name,
        min_position: Option<Position>,
    ) -> Result<(Vec<StoredLink>, Position), StorageError> {
        let hk = self.hk(code);
        let shard = self.shards.of(hk);
        let query = |freshness| {
            let args = vec![hk.into(), code.as_str().into()];
            self.read_with(freshness, Priority::P0, shard, &FIND_ALL, args)
        };
        if let Some(min_position) = min_position.filter(|_| shard.has_standbys()) {
            // Not `AtLeast`, which would wait: after a failover that lost writes, the position may not be
            // reached for a long time.
            let found = query(Freshness::Any).await?;
            if !found.rows.is_empty() && found.at >= min_position {
                return Ok((row::parse_all(&found.rows)?, found.at));
            }
        }
        let found = query(Freshness::Primary).await?;
        Ok((row::parse_all(&found.rows)?, found.at))
    }

    /// The links that have a code on this region's standby, if it has reached `min_position`. For when the primary is in
    /// another region and does not respond, so it bypasses the breaker.
    pub(crate) async fn find_on_standby(
        &self,
        code: &Name,
        min_position: Position,
    ) -> Option<Vec<StoredLink>> {
        let hk = self.hk(code);
        let shard = Some(self.shards.of(hk)).filter(|shard| !shard.is_home() && shard.has_standbys())?;
        let read = shard.read(Freshness::Any, &FIND_ALL, vec![hk.into(), code.as_str().into()]);
        let found = tokio::time::timeout(STANDBY_TIME_MAX, read).await.ok()?.ok()?;
        row::parse_all(&found.rows).ok().filter(|links| !links.is_empty() && found.at >= min_position)
    }

    /// A shard's latest position, taken from a dummy read.
    pub async fn position(&self, shard: u32) -> Result<Position, StorageError> {
        let shard = self.shards.get(shard);
        Ok(self.read(Priority::P0, shard, &FIND, vec![shard.hk_min().into(), "".into()]).await?.at)
    }
}

fn find_all(hk: i64, code: &Name, expect: Expect) -> Op {
    Op { sql: &FIND_ALL, args: vec![Value::Int(hk), code.as_str().into()], expect }
}

fn change_event(code: &Name) -> Event {
    Event::new(CHANGE_TOPIC, code.as_str().as_bytes(), Vec::new())
}
