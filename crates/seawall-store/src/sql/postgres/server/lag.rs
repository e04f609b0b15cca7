//! Measures how far the standbys of other regions are behind, and holds writes beyond a bound.
//!
//! The process asks the servers themselves, because `pg_stat_replication` needs a privilege and lacks cascading standbys.
//! A region's lag is the time since the last instant up to which one of its standbys is known to have received
//! everything. That is what its promotion would lose, and it keeps growing while the standbys are silent.

mod exemptions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{Either, join_all, join3, select};
use seawall_policy::{Clock, Mono};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;
use tokio_postgres::config::TargetSessionAttrs;

use self::exemptions::Exemptions;
use super::{Connection, Server};
use crate::metrics::Metrics;

/// The longest pause between two queries to a host. A tight bound gets ten queries in its time.
const INTERVAL_MAX: Duration = Duration::from_millis(250);
/// At least 100 s of a busy primary. A standby that is further behind is measured by its last commit.
const SAMPLES_MAX: usize = 1024;

/// Whether the server is a standby, and the end of its durable log. Then, in microseconds by the primary's clock, the
/// time of a standby's last replayed commit, or the primary's present.
const POSITION: &str = "SELECT standby,
        (CASE WHEN standby THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
              ELSE pg_current_wal_flush_lsn() END - '0/0')::int8,
        (date_part('epoch', CASE WHEN standby THEN pg_last_xact_replay_timestamp() ELSE now() END) * 1e6)::int8
    FROM pg_is_in_recovery() AS standby";

/// How far this process's writes can be ahead of other regions.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedHold {
    /// The primary's.
    pub timeline: u64,
    /// The regions for which the hold has applied ever since they were last within the bound, with that bound.
    pub bounds: BTreeMap<String, Duration>,
}

/// How far the standbys of some regions may be behind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LagBound {
    /// The regions to measure. While one of them has taken the primary over, the bound applies to the home instead, and
    /// all others are measured.
    pub regions: Vec<String>,
    /// The bound.
    pub max: Duration,
    /// Whether writes are rejected while a region is further behind, or its lag is unknown. After the primary has changed
    /// its region, this applies to each other region once it has caught up.
    pub holds_writes: bool,
}

/// One database's lag in each region.
pub(crate) struct Lag {
    pub(crate) server: Server,
    bound: watch::Receiver<LagBound>,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy)]
struct Reading {
    /// When the query was sent.
    at: Mono,
    is_standby: bool,
    log_end: i64,
    micros: Option<i64>,
}

#[derive(Default)]
struct State {
    /// Readings of the primary on `timeline`, oldest first.
    samples: VecDeque<Reading>,
    timeline: i64,
    /// Each region has everything that was committed before this time.
    complete_until: BTreeMap<String, Mono>,
    /// When the first reading on `timeline` was taken.
    timeline_since: Option<Mono>,
    /// Like `complete_until`, for the regions that are known to stream from the primary on `timeline`.
    followed_until: BTreeMap<String, Mono>,
    /// `None` until they are read.
    exemptions: Option<Exemptions>,
    /// See [`AppliedHold::bounds`].
    applied: BTreeMap<String, Duration>,
}

impl State {
    fn record_primary(&mut self, reading: Reading, timeline: i64) {
        if std::mem::replace(&mut self.timeline, timeline) != timeline {
            self.samples.clear();
            self.followed_until.clear();
            self.timeline_since = None;
        }
        self.timeline_since.get_or_insert(reading.at);
        if self.samples.back().is_some_and(|last| last.log_end == reading.log_end) {
            self.samples.pop_back();
        } else if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(reading);
    }

    /// A growing log is no evidence here: a former primary replays its own before it is rewound.
    fn record_follower(&mut self, region: &str, standby: Reading) {
        let until = self.covered_by(standby, None).filter(|until| Some(*until) >= self.timeline_since);
        self.followed_until.extend(until.map(|until| (region.to_owned(), until)));
    }

    /// The time before which a standby has every commit. One that is stranded on an old timeline may have a longer log
    /// than the primary, so a longer log counts only if it has grown since `previous`.
    fn covered_by(&self, standby: Reading, previous: Option<Reading>) -> Option<Mono> {
        let has_grown = previous.is_some_and(|previous| standby.log_end > previous.log_end);
        let is_covered = |end: i64| end == standby.log_end || has_grown && end < standby.log_end;
        let by_log = self.samples.iter().rev().find(|sample| is_covered(sample.log_end));
        let by_commit = || {
            let newest = self.samples.back()?;
            let age = newest.micros?.saturating_sub(standby.micros?).max(0).cast_unsigned();
            newest.at.0.checked_sub(age.saturating_mul(1000)).map(Mono)
        };
        by_log.map(|sample| sample.at).max(by_commit())
    }
}

impl Lag {
    pub(crate) fn new(
        server: &Server,
        bound: watch::Receiver<LagBound>,
        clock: &Arc<dyn Clock>,
        metrics: &Metrics,
    ) -> Lag {
        let (server, clock, metrics) = (server.clone(), clock.clone(), metrics.clone());
        Lag { server, bound, clock, metrics, state: Mutex::default() }
    }

    fn all_regions(&self) -> BTreeSet<&str> {
        self.server.regions.iter().flat_map(|regions| &regions.of_host).map(String::as_str).collect()
    }

    /// Whether one of the bound's regions has taken the primary over. All others then follow it asynchronously.
    fn has_taken_over(&self, bound: &LagBound) -> bool {
        let mut away =
            bound.regions.iter().filter(|region| self.server.home().is_some_and(|home| home != *region));
        away.any(|region| self.server.primary_region() == Some(region))
    }

    fn measured_regions(&self, bound: &LagBound) -> Vec<String> {
        if self.has_taken_over(bound) {
            return self.all_regions().into_iter().map(str::to_owned).collect();
        }
        bound.regions.clone()
    }

    /// A primary outside the bound's regions replicates to the home synchronously.
    fn is_asynchronous_standby(&self, region: &str, bound: &LagBound) -> bool {
        self.server.primary_region() != Some(region)
            && (self.server.home() != Some(region) || self.has_taken_over(bound))
            && self.server.has_host_in(region)
    }

    /// Within half the bound, or a region that is still catching up would hold writes a moment later.
    fn is_following(&self, region: &str) -> bool {
        let max = self.bound.borrow().max / 2;
        let timeline = self.server.primary.timeline();
        let state = self.lock();
        let until = state.followed_until.get(region).filter(|_| state.timeline == timeline);
        until.is_some_and(|until| self.clock.now().since(*until) <= max)
    }

    fn is_exempt(&self, region: &str) -> bool {
        let Some(primary) = self.server.primary_region() else { return false };
        self.lock().exemptions.as_ref().is_some_and(|exemptions| exemptions.includes(region, primary))
    }

    /// The regions whose lag would hold writes.
    fn enforced<'a>(&'a self, bound: &'a LagBound) -> impl Iterator<Item = &'a str> {
        let regions = bound.regions.iter().map(String::as_str).chain(self.server.home());
        regions.filter(move |region| {
            bound.holds_writes && self.is_asynchronous_standby(region, bound) && !self.is_exempt(region)
        })
    }

    fn lag_of(&self, region: &str) -> Option<Duration> {
        self.lock().complete_until.get(region).map(|until| self.clock.now().since(*until))
    }

    fn exceeds(&self, region: &str, max: Duration) -> bool {
        self.lag_of(region).is_none_or(|lag| lag > max)
    }

    pub(crate) fn holds_writes(&self) -> bool {
        let bound = self.bound.borrow();
        self.enforced(&bound).any(|region| self.exceeds(region, bound.max))
    }

    pub(crate) fn applied_hold(&self) -> AppliedHold {
        let timeline = self.server.primary.timeline().cast_unsigned();
        AppliedHold { timeline, bounds: self.lock().applied.clone() }
    }

    /// A hold that begins, or is tightened, while a region is behind does not undo the writes before it.
    fn update_applied(&self, bound: &LagBound) {
        let before = self.lock().applied.clone();
        let applied = self.enforced(bound).filter_map(|region| {
            let earlier = if self.exceeds(region, bound.max) { *before.get(region)? } else { Duration::ZERO };
            Some((region.to_owned(), bound.max.max(earlier)))
        });
        let applied = applied.collect();
        self.lock().applied = applied;
    }

    /// Measures and reports. Never returns.
    pub(in crate::sql::postgres) async fn watch(&self) {
        let any = Server { target: TargetSessionAttrs::Any, ..self.server.clone() };
        let regions = self.server.regions.iter().flat_map(|regions| regions.of_host.iter().enumerate());
        let hosts = join_all(regions.map(|(host, region)| self.watch_host(&any, host, region)));
        join3(hosts, self.watch_exemptions(), self.report()).await;
    }

    async fn watch_host(&self, any: &Server, host: usize, region: &str) -> Infallible {
        let (mut connected, mut previous) = (None, None);
        loop {
            let (is_primary, timeline) = (any.primary_host() == Some(host), any.primary.timeline());
            let bound = self.bound.borrow().clone();
            let is_exempt = bound.holds_writes && self.is_exempt(region);
            let is_needed = is_exempt
                || self.measured_regions(&bound).iter().any(|measured| is_primary || measured == region);
            let interval = INTERVAL_MAX.min(bound.max / 10);
            if is_needed && connected.is_none() {
                connected = any.connect_host(&any.settings.hosts[host]).await.ok();
            }
            let reading = match connected.as_mut().filter(|_| is_needed) {
                Some((client, connection)) => self.read(client, connection).await,
                None => None,
            };
            match reading {
                Some(reading) if reading.is_standby => {
                    let until = self.lock().covered_by(reading, previous);
                    self.record(region, until);
                    self.lock().record_follower(region, reading);
                }
                Some(reading) if is_primary => {
                    self.lock().record_primary(reading, timeline);
                    self.record(region, Some(reading.at));
                }
                Some(_) => {}
                None => connected = None,
            }
            previous = reading;
            sleep(if reading.is_some() { interval } else { INTERVAL_MAX }).await;
        }
    }

    fn record(&self, region: &str, until: Option<Mono>) {
        let Some(until) = until else { return };
        let mut state = self.lock();
        let known = state.complete_until.entry(region.to_owned()).or_insert(until);
        *known = until.max(*known);
    }

    async fn read(&self, client: &Client, connection: &mut Connection) -> Option<Reading> {
        let (at, query) = (self.clock.now(), pin!(client.query_typed(POSITION, &[])));
        let response = timeout(self.server.settings.connect_timeout, select(query, connection)).await;
        let Ok(Either::Left((Ok(rows), _))) = response else { return None };
        let row = rows.first()?;
        let (is_standby, log_end) = (row.try_get(0).ok()?, row.try_get(1).ok()?);
        Some(Reading { at, is_standby, log_end, micros: row.try_get(2).ok()? })
    }

    /// Updates the gauges, and logs when a region crosses the bound.
    async fn report(&self) -> Infallible {
        let (database, metrics) = (self.server.to_string(), &self.metrics);
        let (mut reported, started): (Vec<String>, _) = (Vec::new(), self.clock.now());
        loop {
            sleep(INTERVAL_MAX).await;
            let bound = self.bound.borrow().clone();
            self.update_applied(&bound);
            let measured = self.measured_regions(&bound);
            let labels = |region: &str| [("database", database.clone()), ("region", region.to_owned())];
            for region in reported.iter().filter(|region| !measured.contains(region)) {
                metrics.region_lag_seconds.remove(&labels(region));
                metrics.region_lag_exceeded.remove(&labels(region));
            }
            for region in &measured {
                let lag = self.lag_of(region);
                let exceeds = self.is_asynchronous_standby(region, &bound) && self.exceeds(region, bound.max);
                if let Some(lag) = lag {
                    metrics.region_lag_seconds.get_or_create(&labels(region)).set(lag.as_secs_f64());
                } else if self.clock.now().since(started) < self.server.settings.connect_timeout {
                    // The first measurement is still under way.
                    continue;
                }
                let exceeded = metrics.region_lag_exceeded.get_or_create(&labels(region)).set(exceeds.into());
                let holds_writes = self.holds_writes();
                match (exceeded == 1, exceeds) {
                    (false, true) => {
                        tracing::warn!(database, region, ?lag, holds_writes, "region is beyond the lag bound")
                    }
                    (true, false) => tracing::info!(database, region, "region is within the lag bound"),
                    _ => {}
                }
            }
            metrics
                .writes_held
                .get_or_create(&[("database", database.clone())])
                .set(self.holds_writes().into());
            reported = measured;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(log_end: i64, second: Option<i64>) -> Reading {
        let at = Mono(second.unwrap_or(0).cast_unsigned() * 1_000_000_000);
        Reading { at, is_standby: false, log_end, micros: second.map(|second| second * 1_000_000) }
    }

    #[test]
    fn standby_covers_only_what_it_is_known_to_have() {
        let mut state = State::default();
        for (log_end, second) in [(100, 10), (100, 20), (200, 30), (300, 40)] {
            state.record_primary(reading(log_end, Some(second)), 1);
        }
        let covered = |state: &State, log_end, last_commit, previous: Option<i64>| {
            let until =
                state.covered_by(reading(log_end, last_commit), previous.map(|end| reading(end, None)));
            until.map(|until| until.0 / 1_000_000_000)
        };
        assert_eq!(covered(&state, 100, Some(5), None), Some(20), "idle until then");
        assert_eq!(covered(&state, 250, None, Some(150)), Some(30), "streaming");
        assert_eq!(covered(&state, 50, Some(3), None), Some(3), "older than all samples");
        assert_eq!(covered(&state, 900, Some(3), Some(900)), Some(3), "stranded");
        assert_eq!(covered(&state, 50, None, None), None);
        state.record_primary(reading(150, Some(50)), 2);
        assert_eq!(covered(&state, 300, None, None), None, "after a promotion");
    }
}
