//! Per-shard degradation and circuit breaking, and the readiness state derived from them. Shards are tracked
//! separately so that one failing shard does not stop the others.
//!
//! | condition | reads | writes | `/-/ready` |
//! |---|---|---|---|
//! | healthy | cache, else store | accepted | ready |
//! | level 1 (over 1 % of calls fail) | cache even if expired, else store | accepted | degraded |
//! | level 3 (pinned) | cache even if expired, else store | `read_only` | degraded |
//! | read breaker open | cache even if expired, else `unavailable` | `read_only` | degraded |
//! | write breaker open | normal | `read_only` | degraded |
//! | change stream unreadable | marked or refused after 2 s, if other processes write | accepted | degraded |
//!
//! Reads and writes have separate breakers because a full disk rejects writes but still serves reads. The
//! degradation policy sees both: its signal is the error ratio over 10 s, given at least 200 calls.
//!
//! ## Recovery
//!
//! Without a signal the level does not change, and a quiet shard that rejects writes sees too few calls to
//! produce one. Above level 0 the leader therefore probes the shard itself ([`Degradation::probes_needed`]).
//!
//! ## Overload is not degradation
//!
//! Permits and queues are bounded, and a request that finds them full is rejected immediately.

use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
pub use seawall_net::degradation::STEP_INTERVAL;
use seawall_net::degradation::{Controller, Driver, Report, Signals};
use seawall_net::host::State;
use seawall_net::tasks::Tasks;
use seawall_policy::breaker::{self, Breaker, Permit, Transition};
use seawall_policy::degradation::condition::{Signal, Value};
use seawall_policy::degradation::{Core, UnknownLevel};
use seawall_policy::signal::Share;
use seawall_policy::{Clock, Mono, Outcome};
use serde::Serialize;
use tokio::sync::watch;
use utoipa::ToSchema;

use crate::call::GraphError;
use crate::config::Config;
use crate::metrics::Metrics;

/// Probes per step that give a signal without other traffic: 200 calls in 10 s, plus a margin.
const PROBES_PER_STEP: u64 = 25;
/// Retry delay for a write rejected by a degradation level. A level lasts at least a minute, so retrying
/// every 10 s adds little delay and little load.
const LEVEL_RETRY: Duration = Duration::from_secs(10);
/// Retry delay while the breaker's half-open probes are in flight.
const PROBE_RETRY: Duration = Duration::from_secs(1);

/// Flag for the level's effect `reads=stale`.
const STALE_READS: u8 = 1;
/// Flag for the effect `writes=off`.
const NO_WRITES: u8 = 2;

/// Selects a shard's read breaker or write breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    Read,
    Write,
}

/// One shard's status, for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct ShardStatus {
    /// The shard number, from 0.
    pub shard: u32,
    /// The degradation level; 0 is normal operation.
    pub level: u8,
    /// The pinned level, if any.
    #[schema(required)]
    pub pinned: Option<u8>,
    /// The reason for the level, with the signal values at the time it changed.
    #[serde(rename = "why")]
    pub reason: String,
    /// State of the read breaker: `closed`, `open` or `half-open`.
    pub reads: &'static str,
    /// State of the write breaker.
    pub writes: &'static str,
    /// Whether the change stream can be read.
    #[serde(rename = "has_news")]
    pub change_stream_ok: bool,
    /// The latest change-stream position known to this process.
    pub position: u64,
    /// Changes not yet applied to the leader's cache.
    pub lag: u64,
}

/// The degradation state and circuit breakers of all shards. Cheap to clone.
#[derive(Clone)]
pub struct Degradation(Arc<Inner>);

struct Inner {
    shards: Box<[ShardHealth]>,
    /// Why the process is not ready: the ownership's reason, and the follower's.
    problems: Mutex<[Option<&'static str>; 2]>,
    state: watch::Sender<State>,
    clock: Arc<dyn Clock>,
}

struct ShardHealth {
    reads: Breaker,
    writes: Breaker,
    calls: AtomicU64,
    failed: AtomicU64,
    /// [`STALE_READS`] and [`NO_WRITES`], readable without a lock on the request path.
    effects: Arc<AtomicU8>,
    change_stream_ok: AtomicBool,
    driver: Driver<Errors>,
}

/// The signal of a shard's policy.
struct Errors {
    ratio: Share,
    /// Totals of (calls, failures) already added to `ratio`.
    recorded: (u64, u64),
}

impl Default for Errors {
    fn default() -> Errors {
        Errors { ratio: Share::graph_errors(), recorded: (0, 0) }
    }
}

impl Signals for Errors {
    type Effects = u8;

    fn get(&self, signal: &Signal, now: Mono) -> Option<Value> {
        match (signal.what.as_str(), signal.of.as_deref()) {
            ("errors", Some("shard")) => self.ratio.at(now).map(Value::Number),
            _ => None,
        }
    }

    fn effects(core: &Core) -> u8 {
        let stale = if core.effect("reads") == Some("stale") { STALE_READS } else { 0 };
        let no_writes = if core.effect("writes") == Some("off") { NO_WRITES } else { 0 };
        stale | no_writes
    }
}

/// Permission for one call to a shard. Dropping it unreported counts as abandoned: the caller was cancelled.
#[must_use = "report the outcome of the call"]
pub struct CallPermit<'a> {
    degradation: &'a Degradation,
    shard: u32,
    kind: CallKind,
    permit: Option<Permit>,
}

impl CallPermit<'_> {
    pub fn report(mut self, outcome: Outcome) {
        self.finish(outcome);
    }

    fn finish(&mut self, outcome: Outcome) {
        if let Some(permit) = self.permit.take() {
            self.degradation.record(self.shard, self.kind, permit, outcome);
        }
    }
}

impl Drop for CallPermit<'_> {
    fn drop(&mut self) {
        self.finish(Outcome::Abandoned);
    }
}

impl ShardHealth {
    fn new(shard: u32, config: &Config, now: Mono, metrics: Metrics) -> ShardHealth {
        let effects = Arc::new(AtomicU8::new(0));
        let published = effects.clone();
        let observer = move |core: &Core, _: &Errors| {
            published.store(Errors::effects(core), Ordering::Relaxed);
            metrics.set_level(shard, core.level());
        };

        let policy: Arc<breaker::Policy> = config.store_breaker.clone().into();
        ShardHealth {
            reads: Breaker::new(policy.clone()),
            writes: Breaker::new(policy),
            calls: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            effects,
            change_stream_ok: AtomicBool::new(true),
            driver: Driver::new(config.degradation.clone(), now).for_shard(shard).with_observer(observer),
        }
    }

    fn breaker(&self, kind: CallKind) -> &Breaker {
        match kind {
            CallKind::Read => &self.reads,
            CallKind::Write => &self.writes,
        }
    }
}

impl Degradation {
    /// Starts with every shard healthy, and not ready.
    #[must_use]
    pub fn new(config: &Config, shards: u32, clock: &Arc<dyn Clock>, metrics: &Metrics) -> Degradation {
        let now = clock.now();
        Degradation(Arc::new(Inner {
            shards: (0..shards).map(|shard| ShardHealth::new(shard, config, now, metrics.clone())).collect(),
            problems: Mutex::new([Some(STARTING), None]),
            state: watch::Sender::new(State::Starting(STARTING)),
            clock: clock.clone(),
        }))
    }

    /// The state that `/-/ready` reports.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<State> {
        self.0.state.subscribe()
    }

    pub fn set_ownership_problem(&self, problem: Option<&'static str>) {
        self.problems()[0] = problem;
        self.publish();
    }

    pub fn set_follower_problem(&self, problem: Option<&'static str>) {
        self.problems()[1] = problem;
        self.publish();
    }

    fn problems(&self) -> MutexGuard<'_, [Option<&'static str>; 2]> {
        self.0.problems.lock()
    }

    /// Records whether a shard's change stream can be read. Idempotent.
    pub fn set_change_stream_ok(&self, shard: u32, is_ok: bool) {
        let before = self.shard(shard).change_stream_ok.swap(is_ok, Ordering::Relaxed);
        if before != is_ok {
            if is_ok {
                tracing::info!(shard, "change stream recovered");
            } else {
                tracing::warn!(shard, "cannot read the change stream");
            }
            self.publish();
        }
    }

    /// Whether reads may be served from expired cache entries without trying the store first.
    #[must_use]
    pub fn serves_stale(&self, shard: u32) -> bool {
        self.shard(shard).effects.load(Ordering::Relaxed) & STALE_READS != 0
    }

    /// Checks what a write needs besides the write breaker: the level allows writes, and the read breaker is
    /// not open.
    ///
    /// # Errors
    /// [`GraphError::ReadOnly`].
    pub fn check_writable(&self, shard: u32, now: Mono) -> Result<(), GraphError> {
        let health = self.shard(shard);
        let retry_after = if health.effects.load(Ordering::Relaxed) & NO_WRITES != 0 {
            LEVEL_RETRY
        } else {
            match health.reads.state(now) {
                breaker::State::Open { until } => until.since(now),
                breaker::State::Closed | breaker::State::HalfOpen => return Ok(()),
            }
        };
        Err(GraphError::ReadOnly { shard, retry_ms: ceil_millis(retry_after) })
    }

    /// Asks the shard's breaker for a permit.
    ///
    /// # Errors
    /// If the breaker rejects the call: [`GraphError::Unavailable`] for a read, [`GraphError::ReadOnly`] for
    /// a write.
    pub fn admit(&self, shard: u32, kind: CallKind, now: Mono) -> Result<CallPermit<'_>, GraphError> {
        match self.shard(shard).breaker(kind).admit(now) {
            Ok(permit) => Ok(CallPermit { degradation: self, shard, kind, permit: Some(permit) }),
            Err(retry_at) => {
                let wait = retry_at.0.since(now);
                let retry_ms = ceil_millis(if wait.is_zero() { PROBE_RETRY } else { wait });
                Err(match kind {
                    CallKind::Read => GraphError::Unavailable { shard, retry_ms },
                    CallKind::Write => GraphError::ReadOnly { shard, retry_ms },
                })
            }
        }
    }

    /// Runs `call` if the breaker admits it, and reports the outcome that `classify` returns.
    ///
    /// # Errors
    /// As [`Degradation::admit`].
    pub async fn call<T>(
        &self,
        shard: u32,
        kind: CallKind,
        call: impl Future<Output = T>,
        classify: impl FnOnce(&T) -> Outcome,
    ) -> Result<T, GraphError> {
        let permit = self.admit(shard, kind, self.0.clock.now())?;
        let result = call.await;
        permit.report(classify(&result));
        Ok(result)
    }

    fn record(&self, shard: u32, kind: CallKind, permit: Permit, outcome: Outcome) {
        let health = self.shard(shard);
        if outcome != Outcome::Abandoned {
            health.calls.fetch_add(1, Ordering::Relaxed);
        }
        if outcome.is_failure() && outcome != Outcome::Overloaded {
            health.failed.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(change) = health.breaker(kind).report(permit, outcome, self.0.clock.now()) {
            self.log(shard, kind, outcome, change);
            self.publish();
        }
    }

    fn log(&self, shard: u32, kind: CallKind, outcome: Outcome, change: Transition) {
        let (from, to) = (change.from, change.to);
        // A failed probe is no news, and there are several a second.
        if from == breaker::State::Closed || to == breaker::State::Closed {
            tracing::warn!(
                shard,
                ?kind,
                ?outcome,
                from = from.as_str(),
                to = to.as_str(),
                "breaker changed state"
            );
        }
    }

    /// Evaluates the policies periodically until shutdown.
    pub async fn run(self, tasks: Tasks) {
        while tasks.tick(STEP_INTERVAL).await {
            self.step(self.0.clock.now());
        }
    }

    /// Adds the calls since the last step and evaluates each shard's policy. Call it every [`STEP_INTERVAL`].
    pub fn step(&self, now: Mono) {
        for shard in &self.0.shards {
            shard.driver.step_with(now, |errors| {
                let totals = (shard.calls.load(Ordering::Relaxed), shard.failed.load(Ordering::Relaxed));
                let before = std::mem::replace(&mut errors.recorded, totals);
                errors.ratio.add(now, totals.1 - before.1, totals.0 - before.0);
            });
        }
        self.publish();
    }

    /// How many probe calls the leader should make to a shard in this step.
    #[must_use]
    pub fn probes_needed(&self, shard: u32) -> u64 {
        let health = self.shard(shard);
        if health.effects.load(Ordering::Relaxed) != 0 {
            return PROBES_PER_STEP;
        }
        // Probe a half-open breaker instead of waiting for client traffic.
        let is_due = health.reads.state(self.0.clock.now()) == breaker::State::HalfOpen;
        if is_due { u64::from(health.reads.policy().half_open.admit) } else { 0 }
    }

    /// Pins a shard's degradation level (0 is normal operation), or unpins it with `None`. Takes effect
    /// before it returns and lasts until the process exits.
    ///
    /// # Errors
    /// The level does not exist; the error lists the valid ones.
    pub fn pin(&self, shard: u32, level: Option<u8>, now: Mono) -> Result<(), UnknownLevel> {
        self.shard(shard).driver.pin(level, now)?;
        self.publish();
        Ok(())
    }

    /// A shard's status. The leader fills in `position` and `lag`.
    #[must_use]
    pub fn status(&self, shard: u32) -> ShardStatus {
        let health = self.shard(shard);
        let now = self.0.clock.now();
        let report = health.driver.report();
        let top = report.levels.iter().rfind(|level| level.active);
        let reason = top.or(report.levels.first()).map(|level| level.reason.clone());
        ShardStatus {
            shard,
            level: report.level,
            pinned: report.pinned,
            reason: reason.unwrap_or_default(),
            reads: health.reads.state(now).as_str(),
            writes: health.writes.state(now).as_str(),
            change_stream_ok: health.change_stream_ok.load(Ordering::Relaxed),
            position: 0,
            lag: 0,
        }
    }

    fn shard(&self, shard: u32) -> &ShardHealth {
        &self.0.shards[shard as usize]
    }

    fn shard_numbers(&self) -> Range<u32> {
        0..u32::try_from(self.0.shards.len()).unwrap_or(u32::MAX)
    }

    fn publish(&self) {
        // Held to the end, so that an older state cannot overwrite a newer one.
        let problems = self.problems();
        let state = problems[0].or(problems[1]).map_or_else(|| self.readiness(), State::Starting);
        self.0.state.send_if_modified(|current| std::mem::replace(current, state) != *current);
    }

    fn readiness(&self) -> State {
        let mut conditions: [(&str, Vec<String>); 3] = [
            ("cached reads may be stale", Vec::new()),
            ("no writes", Vec::new()),
            ("change stream unavailable", Vec::new()),
        ];
        let now = self.0.clock.now();
        for (number, shard) in self.shard_numbers().zip(&self.0.shards) {
            let effects = shard.effects.load(Ordering::Relaxed);
            let reads_fail = shard.reads.state(now) != breaker::State::Closed;
            let writes_fail = shard.writes.state(now) != breaker::State::Closed;
            let applies = [
                effects & STALE_READS != 0 || reads_fail,
                effects & NO_WRITES != 0 || reads_fail || writes_fail,
                !shard.change_stream_ok.load(Ordering::Relaxed),
            ];
            for ((_, shards), _) in conditions.iter_mut().zip(applies).filter(|(_, applies)| *applies) {
                shards.push(number.to_string());
            }
        }
        let messages: Vec<String> = conditions
            .iter()
            .filter(|(_, shards)| !shards.is_empty())
            .map(|(description, shards)| format!("{description} (shard {})", shards.join(", ")))
            .collect();
        State::serving(&messages)
    }
}

impl Controller for Degradation {
    fn shard_count(&self) -> Option<u32> {
        Some(self.shard_numbers().end)
    }

    fn shard_report(&self, shard: u32) -> Report {
        self.shard(shard).driver.report()
    }

    fn pin_shard(&self, shard: u32, level: Option<u8>, now: Mono) -> Result<(), UnknownLevel> {
        self.pin(shard, level, now)
    }
}

const STARTING: &str = "opening the store";

/// Rounds up, because a client that retries too early is rejected again.
fn ceil_millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
