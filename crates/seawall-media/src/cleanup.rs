//! Deletes the files that are released or were never claimed. Every process does so; a lease on each row keeps them
//! from repeating each other's work, and passes the work of one that dies to the others.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, select_all};
use seawall_store::outbox::Outbox;
use seawall_store::{Expect, Op, Row, Sql};

use crate::access::Permission;
use crate::location::FileStore;
use crate::table::{parse_file, read};
use crate::{Error, File, Key, Media, location};

/// Says whether a subject exists and uses a file, given its owner's id, its own and the file's key; `None` if that is unknown.
pub type SubjectExists = Box<dyn Fn(i64, i64, Key) -> BoxFuture<'static, Option<bool>> + Send + Sync>;

/// Files that are deleted at once.
const BATCH: usize = 32;
/// The least pause between two looks at a shard that has commits.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an error, and the longest between two looks at a shard.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// How often a directory is searched for the partial files of killed processes.
const PARTIAL_FILES_INTERVAL: Duration = Duration::from_secs(3600);
const LEASE_MS: i64 = 60_000;
/// How long a deletion waits for its backup. It is repeated when the lease ends.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How recently a deletion must have confirmed the claim. One renewal serves a batch.
const CLAIM_AGE_MAX: Duration = Duration::from_millis(500);
/// The pause after a failed renewal of the claim.
const CLAIM_RETRY_PAUSE: Duration = Duration::from_secs(15);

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
        if self.host.node().is_isolated {
            return;
        }
        let cleanup = Cleanup { media: self.clone(), outbox, subject_exists };
        let tasks = self.host.tasks.clone();
        self.host.tasks.critical("files-cleanup", async move {
            tokio::select! {
                () = cleanup.run() => {}
                () = cleanup.keep_claim() => {}
                () = cleanup.probe_store() => {}
                _ = tasks.stopping() => {}
            }
        });
    }
}

impl Cleanup {
    async fn run(&self) {
        let store = self.wait_for_first_upload().await;
        let (shards, clock) = (&self.media.table.shards, &self.media.host.clock);
        let mut commits: Vec<_> = shards.iter().map(|shard| shard.changed()).collect();
        let (mut full_pass_at, mut partial_files_at) = (clock.now(), clock.now());
        loop {
            self.wait_for_claim(store).await;
            let is_full = full_pass_at <= clock.now();
            if is_full {
                full_pass_at = clock.now() + IDLE_INTERVAL;
            }
            for (index, commits) in (0..).zip(&mut commits) {
                if is_full || commits.has_changed().unwrap_or(false) {
                    commits.mark_unchanged();
                    if let Err(error) = self.clean_shard(store, index).await {
                        self.media.report("delete", &error);
                    }
                }
            }
            if partial_files_at <= clock.now() && self.delete_partial_files(store).await {
                partial_files_at = clock.now() + PARTIAL_FILES_INTERVAL;
            }
            let mut watched = commits.clone();
            let any_commit = select_all(watched.iter_mut().map(|commits| Box::pin(commits.changed())));
            tokio::time::sleep(BUSY_INTERVAL).await;
            drop(tokio::time::timeout(full_pass_at.since(clock.now()), any_commit).await);
        }
    }

    async fn probe_store(&self) {
        loop {
            self.media.outage.probe(Box::pin(self.media.location.responds())).await;
        }
    }

    async fn keep_claim(&self) {
        loop {
            if let Err(error) = self.media.location.keep_claim().await {
                self.media.report("claim", &error);
                tokio::time::sleep(CLAIM_RETRY_PAUSE).await;
            }
            tokio::time::sleep(BUSY_INTERVAL).await;
        }
    }

    /// A copy without the claim also leaves its rows alone, so that it purges nothing from the original's CDN.
    async fn wait_for_claim(&self, store: &FileStore) {
        let Some(access) = &store.access else { return };
        if access.last().is_none() {
            // At once, so that no copy finds the store free. `keep_claim` reports a failure.
            drop(access.check(BUSY_INTERVAL).await);
        }
        while access.last() != Some(Permission::Full) {
            tokio::time::sleep(BUSY_INTERVAL).await;
        }
    }

    /// An installation without files pays one read a minute. A process with the wrong storage stays here, and says so.
    async fn wait_for_first_upload(&self) -> &FileStore {
        let Media { location, table, host, .. } = &*self.media;
        let mut check_at = host.clock.now();
        loop {
            if let Some(store) = location.opened() {
                return store;
            }
            if check_at <= host.clock.now() {
                check_at = host.clock.now() + IDLE_INTERVAL;
                if let Ok(Some(_)) = location::marker(table).await
                    && let Err(error) = location.store(table).await
                {
                    self.media.report("open", &error);
                }
            } else {
                seawall_net::tick::next(BUSY_INTERVAL).await;
            }
        }
    }

    async fn clean_shard(&self, store: &FileStore, index: u32) -> Result<(), Error> {
        loop {
            let args = vec![self.media.host.clock.wall().0.into(), (BATCH as i64).into()];
            let rows = read(self.media.table.shards.get(index), &DUE, args).await?;
            // Each failure has moved its row's due time, or the store is down; either way this pass ends.
            let cleaned = join_all(rows.iter().map(|row| self.clean(store, row))).await;
            cleaned.into_iter().collect::<Result<(), _>>()?;
            if rows.len() < BATCH {
                return Ok(());
            }
        }
    }

    async fn clean(&self, store: &FileStore, row: &Row) -> Result<(), Error> {
        let Media { table, purges, metrics, host, .. } = &*self.media;
        let (key, due_at, state) =
            (Key { hk: row.int(1)?, id: row.text(2)?.to_owned() }, row.int(3)?, row.int(4)?);
        let update = |state: i64, next: Option<i64>| Op {
            sql: &UPDATE,
            args: vec![key.hk.into(), key.id.as_str().into(), due_at.into(), state.into(), next.into()],
            expect: Expect::Rows(1),
        };
        let lease_end = Some(host.clock.wall().0 + LEASE_MS);
        if let (SERVED, Some(subject), Some(exists)) = (state, row.opt_int(6)?, &self.subject_exists) {
            match exists(row.int(5)?, subject, key.clone()).await {
                Some(true) => return table.write(key.hk, vec![update(SERVED, None)]).await.map(drop),
                None => return table.write(key.hk, vec![update(SERVED, lease_end)]).await.map(drop),
                Some(false) => {}
            }
        }

        let file = parse_file(row)?;
        let mut ops = vec![update(BEING_DELETED, lease_end)];
        if state != BEING_DELETED {
            ops.extend(purges.enqueue(&self.outbox, key.hk, &file));
        }
        if table.write(key.hk, ops).await? {
            self.delete_objects(store, &key, &file).await?;
            table.write(key.hk, vec![Op::any(&DELETE, vec![key.hk.into(), key.id.as_str().into()])]).await?;
            metrics.deleted.inc();
        }
        Ok(())
    }

    async fn delete_objects(&self, store: &FileStore, key: &Key, file: &File) -> Result<(), Error> {
        // A backup may refer to a file that was deleted before it was copied.
        if let Some(backup) = &self.media.backup {
            let is_copied = backup.before_deletion(self.media.stored_file(store, key, file));
            if tokio::time::timeout(BACKUP_TIMEOUT, is_copied).await != Ok(true) {
                return Err(Error::Storage("a deleted file stays until it can be backed up".to_owned()));
            }
        }

        if let Some(access) = &store.access
            && access.check(CLAIM_AGE_MAX).await? != Permission::Full
        {
            return Err(Error::NotClaimed);
        }
        Ok(store.objects.delete(&key.objects(file)).await?)
    }

    async fn delete_partial_files(&self, store: &FileStore) -> bool {
        let host = &self.media.host;
        let objects = store.objects.clone();
        let now = host.clock.wall();
        host.tasks.blocking(move || objects.delete_abandoned_uploads("", now)).await.is_ok()
    }
}
