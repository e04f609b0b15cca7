//! Click analytics that keep no personal data.
//!
//! ```text
//! redirect ─► buffer ──every 400 ms──► journal ──fold──► a row per link and day ─► statistics
//!             per thread               per bucket        and a total per link
//! ```
//!
//! A click is reduced to a part of an hour, a class of user agent, a country and a referrer's host before it is buffered, and
//! its visitor to 16 salted bits before it is stored. Updating a link's rows at every flush would cost more than the
//! redirects, so a flush only appends (`journal`), and `fold` updates them later and in bulk.
//!
//! Analytics have a shard set of their own. Redirects never wait for it, and links start without it.

mod agent;
pub(crate) mod api;
mod buffer;
mod cleanup;
mod click;
mod config;
mod csv;
mod day;
mod fold;
mod imported;
mod journal;
mod many;
mod period;
mod referrer;
mod report;
mod schema;
mod sketch;
mod store;
#[cfg(test)]
mod testing;
mod types;
mod visits;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use http::HeaderValue;
use http::header::REFERER;
use seawall_net::host::{Fault, Host};
use seawall_net::telemetry::{Counter, Gauge};
use seawall_policy::{Clock, Wall};
use seawall_store::{Files, ShardSet};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use self::buffer::{Buffers, Redirect};
use self::fold::Folder;
use self::journal::Journal;
use self::store::{Store, StoreError};
use self::worker::Worker;
use crate::caller::Caller;
use crate::degradation::Degradation;
use crate::link::LinkId;
use crate::notifications::Notifications;
use crate::visitor::{Geo, Visit};

pub(crate) use agent::is_crawler;
pub use config::Config;
pub(crate) use period::Period;
pub(crate) use report::Sums;
pub use schema::{SCHEMA, SET};
pub use types::{Count, Interval, Point, Stats, StatsError, StatsQuery};
pub(crate) use visits::{CountedVisit, Visits};

const HOUR_MS: i64 = 3600 * 1000;
/// A list is shown without its clicks after this long.
const TOTALS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a restart waits for the last flush, which then goes on in the background.
const RESTART_WAIT: Duration = Duration::from_millis(100);
/// An attempt is repeated only if another process has folded the bucket meanwhile, or the shards have changed.
const ATTEMPTS_MAX: usize = 16;

/// What analytics use of the link service.
pub(crate) struct Parts {
    pub(crate) files: Files,
    pub(crate) links: ShardSet,
    pub(crate) geo: Geo,
    pub(crate) notifications: Notifications,
    pub(crate) degradation: Degradation,
}

/// The default is turned off.
#[derive(Default)]
pub struct Analytics {
    pipeline: Option<Arc<Pipeline>>,
    stop: watch::Sender<bool>,
}

struct Pipeline {
    buffers: Buffers,
    geo: Geo,
    clock: Arc<dyn Clock>,
    store: Store,
    journal: Mutex<Journal>,
    folder: Folder,
    /// Held during a fold, which bounds their memory.
    folding: Mutex<()>,
    /// Links that were deleted since this time, in milliseconds, may still have statistics.
    deleted_since: AtomicI64,
    recorded: Counter,
    dropped: Counter,
    failing: Gauge,
}

impl Analytics {
    /// Succeeds even if the store cannot be opened; that is retried in the background.
    pub(crate) async fn start(config: &Config, parts: Parts, host: &Host) -> Result<Analytics, Fault> {
        let Parts { files, links, geo, notifications, degradation } = parts;
        let counter = |name, help| host.metrics.counter(name, help);
        let recorded = counter("clicks_recorded", "Clicks, including those of bots, that are durable");
        let folded = counter("clicks_folded", "Clicks that this process has added to the statistics");
        let dropped =
            counter("clicks_dropped", "Clicks lost because the analytics store did not take them in time");
        let failing = host.metrics.gauge("analytics_failing", "1 while the analytics store cannot be used");
        if !config.enabled {
            return Ok(Analytics::default());
        }
        let pipeline = Arc::new(Pipeline {
            buffers: Buffers::new(host.workers),
            geo,
            clock: host.clock.clone(),
            store: Store::new(config, files, host)?,
            journal: Mutex::new(Journal::new(
                i64::from_ne_bytes(seawall_net::random::bytes()?),
                recorded.clone(),
            )),
            folder: Folder { notifications, folded },
            folding: Mutex::default(),
            deleted_since: AtomicI64::new(i64::MAX),
            recorded,
            dropped,
            failing,
        });
        let (stop, stopped) = watch::channel(false);
        Worker { pipeline: pipeline.clone(), links, retention: config.retention, degradation }
            .spawn(host, stopped)?;
        if config.database.is_empty() {
            // That store has just opened the links, so this is quick, and a ready process then has all its shards.
            drop(pipeline.store.tables().await);
        }
        Ok(Analytics { pipeline: Some(pipeline), stop })
    }

    /// Writes the remaining clicks and ends the background work. Clients wait during a restart, so that waits less.
    pub(crate) async fn stop(&self, is_restart: bool) {
        self.stop.send_replace(true);
        drop(timeout(if is_restart { RESTART_WAIT } else { 2 * store::TIMEOUT }, self.stop.closed()).await);
    }

    /// Counts one redirect of the link with the visit's code and `domain`. Called for every redirect except HEAD.
    pub fn record(&self, visit: &Visit<'_>, domain: Option<&str>) {
        if let Some(pipeline) = &self.pipeline {
            self.record_at(visit, domain, pipeline.clock.wall());
        }
    }

    /// Counts a redirect at another time than now. To load a history, call it in order of time, and await
    /// [`Analytics::settle`] after every 100,000 clicks.
    pub fn record_at(&self, visit: &Visit<'_>, domain: Option<&str>, at: Wall) {
        let Some(pipeline) = &self.pipeline else { return };
        let redirect = Redirect {
            code: visit.code,
            domain,
            hour: hour_of(at),
            part: part_of(at),
            address: visit.address,
            user_agent: visit.user_agent(),
            referrer: visit.headers.get(REFERER).map_or(&[], HeaderValue::as_bytes),
            country: pipeline.geo.country(visit),
        };
        if !pipeline.buffers.push(&redirect) {
            pipeline.dropped.inc();
        }
    }

    /// Has the statistics of the links that were deleted since `at` removed soon.
    pub(crate) fn on_delete(&self, at: Wall) {
        self.pipeline.iter().for_each(|pipeline| pipeline.on_delete(at.0));
    }

    /// Writes the clicks that this process holds and folds the whole journal, so that reads show them.
    pub async fn settle(&self) -> Result<(), StatsError> {
        let pipeline = self.pipeline(&Caller::default())?;
        with_retries(|| async {
            pipeline.flush().await?;
            for hk in fold::pending(&pipeline.store.tables().await?).await? {
                pipeline.fold(hk).await?;
            }
            Ok(())
        })
        .await
    }

    /// Each link's lifetime clicks, in the order of `links`. `None` if analytics are off, if their store does not
    /// respond in time, or if the caller is anonymous.
    pub async fn totals(&self, links: &[LinkId], caller: &Caller) -> Vec<Option<u64>> {
        let read = async {
            let pipeline = self.pipeline(caller)?;
            let links: Vec<String> = links.iter().map(LinkId::to_string).collect();
            with_retries(|| async { report::totals(&pipeline.store.tables().await?, &links).await }).await
        };
        match timeout(TOTALS_TIMEOUT, read).await {
            Ok(Ok(totals)) => totals.into_iter().map(|total| total.or(Some(0))).collect(),
            _ => vec![None; links.len()],
        }
    }

    /// One link's statistics. The caller's access to the link must have been checked with `Service::get`.
    pub async fn stats(
        &self,
        link: &LinkId,
        query: &StatsQuery,
        caller: &Caller,
    ) -> Result<Stats, StatsError> {
        let pipeline = self.pipeline(caller)?;
        let (link, period) = (link.to_string(), Period::of(query, pipeline.clock.wall())?);
        with_retries(|| async { report::stats(&pipeline.store.tables().await?, &link, &period).await }).await
    }

    /// Deletes a link's statistics, including its total. Access must have been checked as for [`Analytics::stats`].
    pub async fn erase(&self, link: &LinkId, caller: &Caller) -> Result<(), StatsError> {
        let (pipeline, link) = (self.pipeline(caller)?, link.to_string());
        with_retries(|| async {
            // Otherwise earlier clicks would appear afterwards.
            pipeline.flush().await?;
            pipeline.fold(schema::link_hk(&link)).await?;
            cleanup::erase(&pipeline.store.tables().await?, &link).await
        })
        .await
    }

    fn pipeline(&self, caller: &Caller) -> Result<&Pipeline, StatsError> {
        let pipeline = self.pipeline.as_deref().ok_or(StatsError::Disabled)?;
        if caller.is_anonymous { Err(StatsError::Anonymous) } else { Ok(pipeline) }
    }
}

impl Pipeline {
    async fn flush(&self) -> Result<(), StoreError> {
        let tables = self.store.tables().await?;
        self.journal.lock().await.flush(&self.buffers, &tables).await
    }

    async fn fold(&self, hk: i64) -> Result<usize, StoreError> {
        let _folding = self.folding.lock().await;
        self.folder.fold(&self.store.tables().await?, hk).await
    }

    fn on_delete(&self, at_ms: i64) {
        self.deleted_since.fetch_min(at_ms, Ordering::Relaxed);
    }
}

async fn with_retries<T, F: Future<Output = Result<T, StoreError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, StatsError> {
    for _ in 0..ATTEMPTS_MAX {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(StoreError::Conflict | StoreError::Outdated) => {}
            Err(StoreError::Failed(error)) => {
                tracing::debug!(error, "cannot use the analytics store");
                break;
            }
        }
    }
    Err(StatsError::Unavailable)
}

/// Hours since 1970.
fn hour_of(time: Wall) -> u32 {
    (time.0 / HOUR_MS).try_into().unwrap_or(0)
}

/// A position in [`click::PART_MINUTES`].
fn part_of(time: Wall) -> u16 {
    let minute = time.0 % HOUR_MS / 60_000;
    click::PART_MINUTES.iter().rposition(|start| *start <= minute).unwrap_or(0) as u16
}

/// Days since 1970, in UTC.
fn day_of(time: Wall) -> u32 {
    hour_of(time) / 24
}

/// A day since 1970 as `2026-03-01`.
fn date(day: u32) -> String {
    Wall(i64::from(day) * 24 * HOUR_MS).to_string().chars().take_while(|c| *c != 'T').collect()
}
