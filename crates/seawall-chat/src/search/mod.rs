//! Full-text search of guild messages. The index follows the change stream and is rebuilt if it is damaged or
//! stale.
//!
//! Each process indexes the guilds of the ranges that it owns, and forwards other queries ([`remote`]). The index
//! returns only ids. The caller decides beforehand which channels may be searched, and reads the messages
//! from storage afterwards. A lagging index therefore leaks nothing, and a lost index or a moved range costs only a
//! build, during which clients are told to retry.
//!
//! Start reading at [`Search::find`], then `index` (queries), `tokenizer` and `indexer` (updates).

mod document;
mod index;
mod indexer;
pub mod limits;
mod query;
mod refresh;
pub mod remote;
mod slot;
mod tokenizer;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use seawall_cluster::ownership::Ownership;
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Counter;
use seawall_policy::Clock;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::timeout;

use self::index::{Index, range_of};
use self::indexer::{Indexer, Metrics};
use self::limits::{SEARCH_TIMEOUT, SEARCHES_MAX};
use self::refresh::Refresh;
use crate::error::ApiError;
use crate::owner::Client;
use crate::storage::Storage;

pub use self::query::{AuthorType, Has, Hit, Hits, Query, Sort};
pub(crate) use self::tokenizer::fold;

/// Search availability, set by the degradation controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum Mode {
    /// Searches are served.
    #[default]
    Normal = 0,
    /// Clients are told to retry later, as during an index build.
    Slow = 1,
    /// Searches are rejected as overloaded.
    Off = 2,
}

impl Mode {
    fn from_u8(number: u8) -> Mode {
        match number {
            0 => Mode::Normal,
            1 => Mode::Slow,
            _ => Mode::Off,
        }
    }
}

/// Handle to message search, whether the index is local or in another process.
#[derive(Clone)]
pub struct Search(Arc<Shared>);

struct Shared {
    ownership: Ownership,
    tasks: Tasks,
    /// The index, while this process has one that is caught up.
    ready: watch::Receiver<Option<Arc<Index>>>,
    refresh: Arc<Refresh>,
    clock: Arc<dyn Clock>,
    search_failed: Arc<Notify>,
    mode: AtomicU8,
    permits: Arc<Semaphore>,
    searches: Counter,
    rejected: Counter,
}

impl Search {
    /// Starts the indexer, which maintains `<data>/chat/search`.
    #[must_use]
    pub fn start(storage: Arc<Storage>, owner: Client, data_dir: &Path, host: &Host) -> Search {
        let (ready_tx, ready_rx) = watch::channel(None);
        let search_failed = Arc::new(Notify::new());
        let refresh = Arc::new(Refresh::new(host.clock.now()));
        let indexer = Indexer {
            storage,
            ownership: owner.ownership().clone(),
            host: host.clone(),
            dir: data_dir.join("chat").join("search"),
            ready: ready_tx,
            refresh: refresh.clone(),
            search_failed: search_failed.clone(),
            metrics: Metrics {
                builds: host
                    .metrics
                    .counter("search_builds", "Builds of the search index, or of the part for new ranges"),
                documents: host.metrics.gauge("search_messages", "Messages in the search index"),
            },
        };
        host.tasks.critical("chat-search", indexer.run());
        Search(Arc::new(Shared {
            ownership: owner.ownership().clone(),
            tasks: host.tasks.clone(),
            ready: ready_rx,
            refresh,
            clock: host.clock.clone(),
            search_failed,
            mode: AtomicU8::new(Mode::default() as u8),
            permits: Arc::new(Semaphore::new(SEARCHES_MAX)),
            searches: host.metrics.counter("searches", "Searches served from this process's index"),
            rejected: host.metrics.counter("searches_refused", "Searches rejected for any reason"),
        }))
    }

    pub fn set_mode(&self, mode: Mode) {
        self.0.mode.store(mode as u8, Ordering::Relaxed);
    }

    #[must_use]
    pub fn mode(&self) -> Mode {
        Mode::from_u8(self.0.mode.load(Ordering::Relaxed))
    }

    /// Checks that the current mode allows searches. Call it first, so that a shed search costs almost
    /// nothing.
    ///
    /// # Errors
    /// The mode is not [`Mode::Normal`].
    pub fn admit(&self) -> Result<(), ApiError> {
        let error = match self.mode() {
            Mode::Normal => return Ok(()),
            Mode::Slow => ApiError::NotIndexed,
            Mode::Off => ApiError::Overloaded,
        };
        self.0.rejected.inc();
        Err(error)
    }

    /// Searches the local or the owner's index. `query.channels` must list only channels that the user can
    /// read.
    ///
    /// # Errors
    /// The index is not ready, or search is overloaded.
    pub async fn find(&self, query: Query) -> Result<Hits, ApiError> {
        let owner = self.0.ownership.view().remote_owner(range_of(query.guild)).cloned();
        let Some(owner) = owner else { return self.find_local(query).await };
        self.admit()?;
        remote::find(&self.0.ownership, &owner, &query).await
    }

    async fn find_local(&self, query: Query) -> Result<Hits, ApiError> {
        self.admit()?;
        let result = self.search(query).await;
        match &result {
            Ok(_) => self.0.searches.inc(),
            Err(_) => self.0.rejected.inc(),
        };
        result
    }

    async fn search(&self, query: Query) -> Result<Hits, ApiError> {
        self.0.refresh.before_search(self.0.clock.now()).await;
        let index = self
            .0
            .ready
            .borrow()
            .clone()
            .filter(|index| index.covers(query.guild))
            .ok_or(ApiError::NotIndexed)?;
        let permit = timeout(SEARCH_TIMEOUT, self.0.permits.clone().acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return Err(ApiError::Overloaded) };
        let task = self.0.tasks.blocking(move || {
            let _permit = permit;
            index.search(&query)
        });
        let error = match task.await {
            Ok(Ok(hits)) => return Ok(hits),
            Ok(Err(error)) => error.to_string(),
            Err(panic) => panic.to_string(),
        };
        tracing::error!(error, "search failed; verifying the index");
        self.0.search_failed.notify_one();
        Err(ApiError::NotIndexed)
    }

    /// Number of indexed messages; `None` unless this process has an index that is ready.
    #[must_use]
    pub fn document_count(&self) -> Option<u64> {
        self.0.ready.borrow().as_ref().map(|index| index.document_count())
    }
}
