//! Static files.
//!
//! ```text
//! recent.rs      files that this worker has just found
//! search.rs      tries the candidates, index files and compressed copies
//! open.rs        opens and reads one file, without leaving the root
//! respond.rs     builds the response, by conditions.rs: validators and ranges
//! ```
//!
//! A search first runs on the event loop, with system calls that fail rather than wait for the disk. Only then does it
//! run on the blocking pool, since the hand-over costs more than the rest of the request.

mod conditions;
mod open;
mod recent;
mod respond;
mod search;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_proxy::content::Part;
use seawall_proxy::encoding::Encoder;
use seawall_proxy::{Reply, Request};
use tokio::sync::Semaphore;

use self::open::{FileSystem, Root};
pub(crate) use self::recent::close_recent;
use self::search::{Asset, Search};
use crate::compress::Accepted;
use crate::config::StaticFiles;

/// Searches on the blocking pool, which name lookups and the access log need too. Admission control bounds the
/// requests that wait for a permit.
static THREADS: Semaphore = Semaphore::const_new(64);
/// One route's share of them, so that a stalled disk leaves some to the others.
const SITE_THREADS_MAX: usize = 16;
/// Time limit of a search, with its wait for a thread.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// The files of one route.
pub(crate) struct Site {
    id: u64,
    config: StaticFiles,
    /// The root's [`FileSystem`], as the last search on the blocking pool found it.
    file_system: AtomicU32,
    threads: Arc<Semaphore>,
    quiet_until: Mutex<Mono>,
}

/// Everything but the disk that a search's result depends on.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Query {
    site: u64,
    /// Decoded, as routes match it.
    path: Vec<u8>,
    /// Relative links in an index file resolve correctly only if the client's URL ends with a slash.
    lacks_slash: bool,
    accepted: Accepted,
}

/// The result of a search.
#[derive(Clone)]
pub(crate) enum Found {
    File(Arc<Asset>),
    /// A directory that was requested without a final slash.
    Directory,
    Missing,
    /// Missing, with the `not_found` page.
    ErrorPage(Arc<Asset>),
    /// An unreadable file, or a directory without an index file.
    Forbidden,
    /// The disk failed or stalled, so the file may exist.
    Unavailable,
}

impl Found {
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Found::Missing)
    }
}

/// A response. Without `parts`, `reply` is all of it.
pub(crate) struct Served {
    pub(crate) reply: Reply,
    pub(crate) parts: Vec<Part>,
    pub(crate) encoder: Option<Box<dyn Encoder>>,
}

impl Site {
    pub(crate) fn new(config: &StaticFiles) -> Arc<Site> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);

        Arc::new(Site {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            config: config.clone(),
            file_system: AtomicU32::new(FileSystem::UNKNOWN.0),
            threads: Arc::new(Semaphore::new(SITE_THREADS_MAX)),
            quiet_until: Mutex::default(),
        })
    }

    /// Looks for `path`, the request's path as the route rewrites it, without waiting for the disk.
    pub(crate) fn look_up(
        self: &Arc<Self>,
        request: &Request,
        path: &str,
        now: Mono,
    ) -> Result<Found, Pending> {
        let has_copies = !self.config.precompressed.is_empty();
        let query = Query {
            site: self.id,
            path: seawall_proxy::path::match_key(path).into_owned(),
            // Stripping a prefix from itself leaves "/".
            lacks_slash: !request.path().ends_with('/') && (path == "/" || !path.ends_with('/')),
            accepted: if has_copies { Accepted::of(request) } else { Accepted::default() },
        };
        if let Some(asset) = recent::get(&query, now) {
            return Ok(Found::File(asset));
        }

        let file_system = FileSystem(self.file_system.load(Ordering::Relaxed));
        let root = Root { path: &self.config.root_dir, file_system, may_block: false };
        let search = Search { root, config: &self.config, query: &query };
        let Ok(found) = search.run() else { return Err(Pending { site: self.clone(), query, started: now }) };

        recent::insert(query, &found, now);
        Ok(found)
    }

    fn search_blocking(&self, query: &Query, now: Mono) -> io::Result<Found> {
        let file_system = FileSystem::of(&self.config.root_dir);
        self.file_system.store(file_system.0, Ordering::Relaxed);

        let root = Root { path: &self.config.root_dir, file_system, may_block: true };
        let found = Search { root, config: &self.config, query }.run()?;
        if found.is_missing() && !self.config.root_dir.is_dir() {
            self.warn(query, &io::Error::other("root_dir does not exist or is not a directory"), now);
        }
        Ok(found)
    }

    fn warn(&self, query: &Query, error: &io::Error, now: Mono) {
        let mut quiet_until = self.quiet_until.lock();
        if now >= *quiet_until {
            *quiet_until = now + WARN_INTERVAL;
            let root = self.config.root_dir.display();
            tracing::warn!(%root, path = %query.path.escape_ascii(), %error, "cannot read a static file");
        }
    }
}

/// A search that has to wait for the disk.
pub(crate) struct Pending {
    site: Arc<Site>,
    query: Query,
    started: Mono,
}

impl Pending {
    pub(crate) async fn finish(self, tasks: &Tasks) -> Found {
        let result = tokio::time::timeout(SEARCH_TIMEOUT, self.search(tasks)).await;
        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(found) => {
                recent::insert(self.query, &found, self.started);
                found
            }
            Err(error) => {
                self.site.warn(&self.query, &error, self.started);
                if error.kind() == io::ErrorKind::PermissionDenied {
                    Found::Forbidden
                } else {
                    Found::Unavailable
                }
            }
        }
    }

    async fn search(&self, tasks: &Tasks) -> io::Result<Found> {
        let site_permit = self.site.threads.clone().acquire_owned().await.map_err(io::Error::other)?;
        let permit = THREADS.acquire().await.map_err(io::Error::other)?;

        let site = self.site.clone();
        let query = self.query.clone();
        let started = self.started;
        let searching = tasks.blocking(move || {
            // The thread stays busy even if the request ends.
            let _permits = (site_permit, permit);
            site.search_blocking(&query, started)
        });
        searching.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn changed_file_is_read_again_after_the_window() {
        let dir = tempfile::tempdir().unwrap();
        let site = Site::new(&StaticFiles { root_dir: dir.path().into(), ..StaticFiles::default() });
        let host = seawall_testkit::host("balancer");
        let request = Request { target: "/a".to_owned(), ..Request::default() };

        for (millis, written, served) in [(0, "one", "one"), (9, "two", "one"), (10, "three", "three")] {
            std::fs::write(dir.path().join("a"), written).unwrap();
            let found = match site.look_up(&request, "/a", Mono(0) + Duration::from_millis(millis)) {
                Ok(found) => found,
                Err(pending) => pending.finish(&host.tasks).await,
            };
            assert_eq!(found.respond(&request, None).reply.body, served);
        }
    }
}
