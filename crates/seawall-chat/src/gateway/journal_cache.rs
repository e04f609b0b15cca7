//! Shares the reading and decoding of a journal among the sessions that resume from it.
//!
//! A journal's gateway may still be appending, so a caller needs a read that started after its own request. One
//! read serves all callers that arrived during the previous one, and from the database it fetches only new rows.
//! Callers replay one at a time, under the journal's lock, so a reconnect storm occupies one core at most.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_net::host::chain;
use seawall_policy::Mono;
use tokio::time::timeout;

use super::entry::SessionId;
use super::env::Env;
use super::gap::Gap;
use super::journal::database::{self, ReadError};
use super::journal::{self, Contents};
use super::payload::CloseReason;
use super::replay::{ResumeError, uncertain};
use super::sessions::storage_unavailable;

/// Maximum bytes loaded from a journal.
const LOAD_BYTES_MAX: usize = 256 << 20;
/// How long a journal stays cached: the sessions of a lost gateway all reconnect at about the same time.
const CACHE_TTL: Duration = Duration::from_secs(30);
/// How long a caller waits for those ahead of it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct JournalCache(Mutex<HashMap<String, (Mono, Arc<CachedJournal>)>>);

impl JournalCache {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, (Mono, Arc<CachedJournal>)>> {
        self.0.lock()
    }

    /// Drops entries older than [`CACHE_TTL`].
    pub(super) fn evict_expired(&self, now: Mono) {
        self.lock().retain(|_, (created_at, _)| now.since(*created_at) < CACHE_TTL);
    }

    /// A gateway's journal: its files if they are on this machine, and otherwise its rows. Either kind of gateway
    /// can thus take over from the other, during an upgrade or a move of the store.
    pub(super) fn get(&self, env: &Env, gateway: &str) -> Result<Arc<CachedJournal>, ResumeError> {
        // Accept only gateway ids, to prevent path traversal.
        if !gateway.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(uncertain());
        }
        let create = || {
            let dir = Some(journal::dir(&env.journal_root, gateway)).filter(|dir| dir.is_dir());
            let (state, gap) = Default::default();
            (env.clock.now(), Arc::new(CachedJournal { gateway: gateway.to_owned(), dir, state, gap }))
        };
        Ok(self.lock().entry(gateway.to_owned()).or_insert_with(create).1.clone())
    }
}

pub(super) struct CachedJournal {
    gateway: String,
    /// `None` if the journal is in the database.
    dir: Option<PathBuf>,
    /// The last read and the time at which it started. The task that holds the lock does the next.
    state: tokio::sync::Mutex<(Source, Mono)>,
    /// The events that follow the journal.
    gap: tokio::sync::Mutex<Gap>,
}

#[derive(Default)]
enum Source {
    #[default]
    Unread,
    Unusable,
    File {
        contents: Contents,
        is_live: bool,
    },
    Database(database::Reader),
}

impl CachedJournal {
    pub(super) fn is_in_database(&self) -> bool {
        self.dir.is_none()
    }

    pub(super) async fn gap(&self) -> Result<tokio::sync::MutexGuard<'_, Gap>, ResumeError> {
        timeout(QUEUE_TIMEOUT, self.gap.lock()).await.map_err(|_| busy())
    }

    /// Finds where the first [`CachedJournal::read`] of a journal in the database starts. It loads no entries, so it
    /// may run before a fence has committed. If it fails, that read tries again and reports the error.
    pub(super) async fn find_segment(&self, env: &Env) {
        // A caller that holds the lock finds the segment itself.
        let Ok(mut state) = self.state.try_lock() else { return };
        let (source, _) = &mut *state;
        if matches!(source, Source::Unread)
            && let Ok(reader) = database::Reader::open(&env.storage, &self.gateway).await
        {
            *source = Source::Database(reader);
        }
    }

    /// Calls `replay` with contents that are no older than this call, and that reach back as far as a client of
    /// `session` at `seq` needs, if the journal does.
    pub(super) async fn read<T>(
        &self,
        env: &Env,
        (session, seq): (SessionId, u64),
        replay: impl FnOnce(&Contents) -> Result<T, ResumeError>,
    ) -> Result<T, ResumeError> {
        let requested_at = env.clock.now();
        let mut state = timeout(QUEUE_TIMEOUT, self.state.lock()).await.map_err(|_| busy())?;
        let (source, read_at) = &mut *state;
        if *read_at <= requested_at {
            let started_at = env.clock.now();
            self.refresh(env, source).await?;
            *read_at = started_at;
        }
        match source {
            Source::Unread | Source::Unusable => Err(uncertain()),
            Source::File { contents, .. } => replay(contents),
            Source::Database(reader) => {
                let needed = reader.contents.needed_after(session, seq).unwrap_or(u64::MAX);
                match reader.extend_back(&env.storage, needed, LOAD_BYTES_MAX).await {
                    Ok(()) => replay(&reader.contents),
                    Err(ReadError::Storage(error)) => Err(storage_unavailable(error).into()),
                    Err(ReadError::Missing | ReadError::Corrupt) => Err(uncertain()),
                }
            }
        }
    }

    async fn refresh(&self, env: &Env, source: &mut Source) -> Result<(), ResumeError> {
        if matches!(source, Source::Unusable | Source::File { is_live: false, .. }) {
            return Ok(());
        }
        let refreshed = match self.dir.clone() {
            Some(dir) => read_files(env, dir).await.map(|read| *source = read),
            None => match self.read_rows(env, source).await {
                Err(ReadError::Storage(error)) => return Err(storage_unavailable(error).into()),
                result => result.map_err(|error| error.to_string()),
            },
        };
        if let Err(error) = refreshed {
            tracing::warn!(
                gateway = self.gateway,
                error,
                "cannot read journal, its sessions must identify again"
            );
            *source = Source::Unusable;
        }
        Ok(())
    }

    async fn read_rows(&self, env: &Env, source: &mut Source) -> Result<(), ReadError> {
        if matches!(source, Source::Unread) {
            *source = Source::Database(database::Reader::open(&env.storage, &self.gateway).await?);
        }
        let Source::Database(reader) = source else { return Ok(()) };
        reader.refresh(&env.storage).await
    }
}

async fn read_files(env: &Env, dir: PathBuf) -> Result<Source, String> {
    let boot_id = env.boot_id.clone();
    let read = env.tasks.blocking(move || {
        let reader = journal::Reader::open(&dir, &boot_id)?;
        let is_live = reader.is_live()?;
        reader.load(LOAD_BYTES_MAX).map(|loaded| Source::File { contents: loaded.into(), is_live })
    });
    read.await.map_err(|error| error.to_string())?.map_err(|error| chain(&error).to_string())
}

fn busy() -> ResumeError {
    CloseReason::Reconnect("Too many sessions are being resumed; try again.").into()
}
