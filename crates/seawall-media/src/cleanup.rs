//! Deletes the files that are released or were never claimed. Every process does so; a lease on each row keeps them
//! from repeating each other's work, and passes the work of one that dies to the others.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, select_all};
use seawall_store::outbox::Outbox;
use seawall_store::{Expect, Op, Row, Sql};

use crate::table::{any, parse_file, read};
use crate::{Error, Key, Media, location};

/// Says whether a subject exists, given its owner's id and its own; `None` if that is unknown.
pub type SubjectExists = Box<dyn Fn(i64, i64) -> BoxFuture<'static, Option<bool>> + Send + Sync>;

/// Files that are deleted at once.
const BATCH: usize = 32;
/// The least pause between two looks at a shard that has commits.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an error, and the longest between two looks at a shard.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// How often a directory is searched for the partial files of killed processes.
const PARTIAL_FILES_INTERVAL: Duration = Duration::from_secs(3600);
const LEASE_MS: i64 = 60_000;

const DUE: Sql = Sql {
    name: "files that are due",
    text: "SELECT file, hk, id, due_at, state, owner, subject FROM media_files
           WHERE due_at IS NOT NULL AND due_at <= $1 ORDER BY due_at LIMIT $2",
};
const UPDATE: Sql = Sql {
    name: "lease or keep a file",
    text: "UPDATE media_files SET state = $4, due_at = $5 WHERE hk = $1 AND id = $2 AND due_at = $3",
};
const DELETE: Sql = Sql { name: "delete a file", text: "DELETE FROM media_files WHERE hk = $1 AND id = $2" };

const SERVED: i64 = 0;
const BEING_DELETED: i64 = 2;

struct Cleanup {
    media: Arc<Media>,
    outbox: Outbox,
    subject_exists: Option<SubjectExists>,
}

impl Media {
    /// Starts the clean-up. `outbox` must deliver through [`Media::purges`].
    pub fn start_cleanup(self: &Arc<Media>, outbox: Outbox, subject_exists: Option<SubjectExists>) {
        let (cleanup, tasks) =
            (Cleanup { media: self.clone(), outbox, subject_exists }, self.host.tasks.clone());
        self.host.tasks.critical("files-cleanup", async move {
            tokio::select! {
                () = cleanup.run() => {}
                _ = tasks.stopping() => {}
            }
        });
    }
}

impl Cleanup {
    async fn run(&self) {
        self.wait_for_first_upload().await;
        let (shards, clock) = (&self.media.table.shards, &self.media.host.clock);
        let mut commits: Vec<_> = shards.iter().map(|shard| shard.changed()).collect();
        let (mut full_pass_at, mut partial_files_at) = (clock.now(), clock.now());
        loop {
            let is_full = full_pass_at <= clock.now();
            if is_full {
                full_pass_at = clock.now() + IDLE_INTERVAL;
            }
            for (index, commits) in (0..).zip(&mut commits) {
                if is_full || commits.has_changed().unwrap_or(false) {
                    commits.mark_unchanged();
                    if let Err(error) = self.clean_shard(index).await {
                        self.media.report("delete", &error);
                    }
                }
            }
            if partial_files_at <= clock.now() && self.delete_partial_files().await {
                partial_files_at = clock.now() + PARTIAL_FILES_INTERVAL;
            }
            let mut watched = commits.clone();
            let any_commit = select_all(watched.iter_mut().map(|commits| Box::pin(commits.changed())));
            tokio::time::sleep(BUSY_INTERVAL).await;
            drop(tokio::time::timeout(full_pass_at.since(clock.now()), any_commit).await);
        }
    }

    /// An installation without files pays one read a minute. A process with the wrong storage stays here, and says so.
    async fn wait_for_first_upload(&self) {
        let Media { location, table, host, .. } = &*self.media;
        let mut check_at = host.clock.now();
        while !location.is_open() {
            if check_at <= host.clock.now() {
                check_at = host.clock.now() + IDLE_INTERVAL;
                if let Ok(Some(_)) = location::marker(table).await
                    && let Err(error) = location.objects(table).await
                {
                    self.media.report("open", &error);
                }
            } else {
                tokio::time::sleep(BUSY_INTERVAL).await;
            }
        }
    }

    async fn clean_shard(&self, index: u32) -> Result<(), Error> {
        loop {
            let args = vec![self.media.host.clock.wall().0.into(), (BATCH as i64).into()];
            let rows = read(self.media.table.shards.get(index), &DUE, args).await?;
            // Each failure has moved its row's due time, or the store is down; either way this pass ends.
            join_all(rows.iter().map(|row| self.clean(row))).await.into_iter().collect::<Result<(), _>>()?;
            if rows.len() < BATCH {
                return Ok(());
            }
        }
    }

    async fn clean(&self, row: &Row) -> Result<(), Error> {
        let Media { table, location, purges, metrics, host, .. } = &*self.media;
        let (key, due_at, state) =
            (Key { hk: row.int(1)?, id: row.text(2)?.to_owned() }, row.int(3)?, row.int(4)?);
        let update = |state: i64, next: Option<i64>| Op {
            sql: &UPDATE,
            args: vec![key.hk.into(), key.id.as_str().into(), due_at.into(), state.into(), next.into()],
            expect: Expect::Rows(1),
        };
        let lease_end = Some(host.clock.wall().0 + LEASE_MS);
        if let (SERVED, Some(subject), Some(exists)) = (state, row.opt_int(6)?, &self.subject_exists) {
            match exists(row.int(5)?, subject).await {
                Some(true) => return table.write(key.hk, vec![update(SERVED, None)]).await.map(drop),
                None => return table.write(key.hk, vec![update(SERVED, lease_end)]).await.map(drop),
                Some(false) => {}
            }
        }
        let mut ops = vec![update(BEING_DELETED, lease_end)];
        if state != BEING_DELETED {
            ops.extend(purges.enqueue(&self.outbox, key.hk, &parse_file(row)?));
        }
        if table.write(key.hk, ops).await? {
            location.objects(table).await?.delete(&[key.object(false), key.object(true)]).await?;
            table.write(key.hk, vec![any(&DELETE, vec![key.hk.into(), key.id.as_str().into()])]).await?;
            metrics.deleted.inc();
        }
        Ok(())
    }

    async fn delete_partial_files(&self) -> bool {
        let Media { location, table, host, .. } = &*self.media;
        let Ok(objects) = location.objects(table).await.cloned() else { return false };
        let now = host.clock.wall();
        host.tasks.blocking(move || objects.delete_abandoned_uploads("", now)).await.is_ok()
    }
}
