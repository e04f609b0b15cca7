//! Opens the analytics shard set, opens it again after a split, and runs statements on it.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Fault, Host, chain};
use seawall_policy::Clock;
use seawall_store::installation::Installation;
use seawall_store::{
    Batch, Files, Freshness, Mismatch, Op, Options, Rows, Server, ShardSet, Sql, StorageError, Value,
};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::Config;
use super::schema::{SCHEMA, SET};

/// For a write, and for the set to open.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum StoreError {
    #[error("another process has changed the bucket")]
    Conflict,
    #[error("the shards have changed")]
    Outdated,
    /// A write may still have been applied.
    #[error("{0}")]
    Failed(String),
}

impl From<Mismatch> for StoreError {
    fn from(mismatch: Mismatch) -> StoreError {
        StoreError::Failed(mismatch.to_string())
    }
}

pub(super) struct Store {
    files: Files,
    /// `links.analytics.database`, which a restored directory must not share with its original.
    own_database: Option<(Server, Installation)>,
    clock: Arc<dyn Clock>,
    /// `None` until the first attempt to open the set has ended.
    current: watch::Sender<Option<Result<ShardSet, String>>>,
}

impl Store {
    /// `files` hold the links.
    pub(super) fn new(config: &Config, files: Files, host: &Host) -> Result<Store, Fault> {
        let server = config.server().map_err(|error| Fault::because("links.analytics.database", error))?;
        let own_database = server.clone().zip(files.installation().cloned());
        let files = match server {
            None => files,
            Some(server) => {
                let (data, clock) = (files.data_dir().to_owned(), host.clock.clone());
                let options = Options { data, clock, seed: host.seed, plants: Default::default() };
                // One database needs no shard map, and the registry's may describe the set in `store.url`.
                Files::on_servers(options, vec![server], Box::new(|_, update, _| Ok(update.cloned())))
            }
        };
        Ok(Store { files, own_database, clock: host.clock.clone(), current: watch::Sender::new(None) })
    }

    /// Keeps the set open, and calls `on_open` each time that it has opened it. Never returns.
    pub(super) async fn keep_open(&self, on_open: impl Fn(&ShardSet)) {
        loop {
            let opened = self.open().await;
            let started = self.clock.now();
            self.current.send_replace(Some(opened.clone()));
            if let Ok(set) = opened {
                on_open(&set);
                let reason = set.until_outdated().await;
                tracing::info!(%reason, "reopening the analytics store");
            }
            sleep((started + REOPEN_PAUSE).since(self.clock.now())).await;
        }
    }

    /// On a thread of its own, because an attempt can block for half a minute.
    async fn open(&self) -> Result<ShardSet, String> {
        let (files, (reply, result)) = (self.files.clone(), oneshot::channel());
        let own_database = self.own_database.clone();
        let open = move || {
            let access =
                own_database.map_or(Ok(()), |(server, installation)| installation.check_access(&[server]));
            let opened = access.map_err(Into::into).and_then(|()| files.open(SET, 1, SCHEMA));
            let opened = opened.map_err(|error| chain(&error));
            drop(files);
            drop(reply.send(opened));
        };
        std::thread::Builder::new()
            .name(format!("{SET}-open"))
            .spawn(open)
            .map_err(|error| error.to_string())?;
        result.await.map_err(|_| "opening it panicked".to_owned())?
    }

    /// The open set. Waits while it is being opened.
    pub(super) async fn tables(&self) -> Result<Tables, StoreError> {
        let mut current = self.current.subscribe();
        let is_settled = |state: &Option<Result<ShardSet, String>>| {
            state.as_ref().is_some_and(|opened| opened.as_ref().map_or(true, |set| set.outdated().is_none()))
        };
        let state =
            timeout(TIMEOUT, current.wait_for(is_settled)).await.ok().and_then(|state| state.ok()?.clone());
        let set =
            state.unwrap_or_else(|| Err("it is not open yet".to_owned())).map_err(StoreError::Failed)?;
        Ok(Tables { set, clock: self.clock.clone() })
    }
}

/// One opening of the set. Work that takes several statements keeps to one, and so sees one history.
pub(super) struct Tables {
    pub(super) set: ShardSet,
    pub(super) clock: Arc<dyn Clock>,
}

impl Tables {
    pub(super) async fn read(
        &self,
        hk: i64,
        sql: &'static Sql,
        args: Vec<Value>,
    ) -> Result<Rows, StoreError> {
        let response = self.set.of(hk).read(Freshness::Primary, sql, args).await;
        response.map(|response| response.rows).map_err(|error| self.failed(&error))
    }

    pub(super) async fn write(&self, hk: i64, ops: Vec<Op>) -> Result<Vec<Rows>, StoreError> {
        match self.set.of(hk).commit(Batch::new(hk, ops), self.clock.now() + TIMEOUT).await {
            Ok(committed) => Ok(committed.rows),
            Err(StorageError::Conflict { .. }) => Err(StoreError::Conflict),
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn failed(&self, error: &dyn std::fmt::Display) -> StoreError {
        self.set.outdated().map_or_else(|| StoreError::Failed(error.to_string()), |_| StoreError::Outdated)
    }
}
