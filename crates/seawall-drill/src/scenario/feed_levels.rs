//! Drill: each feed degradation level starts and ends with its cause, and reads keep succeeding.
//!
//! Readers poll their feeds while one dependency after another fails:
//!
//! | level | cause |
//! |---|---|
//! | 1 ranking degraded | the ranker is slow |
//! | 2 feed cache degraded | the active feeds do not fit in the cache |
//! | 3 graph degraded | one of the graph's two databases is unreadable |
//!
//! Purging the cache would not trigger level 2: a purge gets the same grace period as a start, and the cache
//! refills in seconds.
//!
//! First, all readers read from a cold cache. The miss rate is as high as later, but level 2 must not start,
//! or every restart would be an outage.
//!
//! The drill also counts flapping, a level that starts twice for one cause or without a cause, because
//! readers see their feeds jump.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::Full;
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono, Rng};
use seawall_rig::client::Client;
use seawall_rig::fault::process::POLL_INTERVAL;
use seawall_rig::fault::{Stream, Toxic};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;

use super::common::join_load;
use super::feed_process_kill::User;
use super::fleet::ProxiedFeed;
use super::{
    Control, DrillError, Event, Mechanism, NegativeControl, Repeat, RepeatFuture, RunContext, Scenario,
    Target, Value,
};
use crate::load::{self, Call, CallFuture, Failure, Operation, Plan, Schedule, Stop, Stopper, Workload};

const FAILED_READS: &str = "reads not answered";
const COLD: &str = "level 2 on a cold start";
const FLAPS: &str = "levels begun without cause";
const STARTS: [&str; 3] = ["level 1 begins", "level 2 begins", "level 3 begins"];
const ENDS: [&str; 3] = ["level 1 ends", "level 2 ends", "level 3 ends"];

const fn start_target(level: usize, source: &'static str) -> Target {
    Target { name: STARTS[level - 1], unit: "s", at_most: Some(60.0), rationale: source }
}

const fn end_target(level: usize, source: &'static str) -> Target {
    Target { name: ENDS[level - 1], unit: "s", at_most: Some(150.0), rationale: source }
}

pub(super) const SCENARIO: Scenario = Scenario {
    name: "feed-levels",
    title: "the ranker, the feed cache and the graph fail in turn under read load",
    promise: "degradation levels 1 to 3 start within 60 s and end within 150 s; 99.9 % of reads succeed",
    targets: &[
        Target {
            name: FAILED_READS,
            unit: "%",
            at_most: Some(0.1),
            rationale: "99.9 % availability for reads, even while degraded",
        },
        start_target(1, "ranking latency above 100 ms for 10 s"),
        end_target(1, "below 60 ms for 30 s"),
        start_target(2, "feed cache hit rate below 50 %, over at least 1,000 lookups in 30 s"),
        end_target(2, "above 60 %"),
        start_target(3, "errors on more than 20 % of the graph's databases"),
        end_target(3, "the graph is healthy for 60 s"),
        Target { name: COLD, unit: "times", at_most: Some(0.0), rationale: "every start has a cold cache" },
        Target {
            name: FLAPS,
            unit: "times",
            at_most: Some(0.0),
            rationale: "no flapping: one start and one end per cause",
        },
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Degradation), breaks: &[STARTS[0]] },
        NegativeControl { control: Control::Without(Mechanism::Grace), breaks: &[COLD] },
    ],
    repeats: 1,
    run_repeat,
};

/// Two authors with 250 posts each fill a feed of 500.
const AUTHORS: usize = 2;
const POSTS: usize = 250;
/// Readers that are active for the whole run.
const REGULARS: usize = 16;
/// All readers. A full feed takes 16 KiB, so a quarter of them fit in the cache.
const READERS: usize = 256;
const SIGN_UP_CONCURRENCY: usize = 16;
/// Reads per second under light and heavy load.
const LIGHT_RATE: f64 = 5.0;
const HEAVY_RATE: f64 = 80.0;
/// Cache lookups that the degradation policy needs before it evaluates the hit rate.
const LOOKUPS_MIN: u64 = 1_000;
/// A reader's timeout, longer than the feed's own timeout for the graph.
const TIMEOUT: Duration = Duration::from_secs(6);
const IN_FLIGHT_MAX: usize = 512;
/// Far longer than any run.
const LOAD_MAX: Duration = Duration::from_secs(3_600);
/// How long a cause persists after its level has started.
const HOLD: Duration = Duration::from_secs(2);
const PAGE_SIZE: usize = 5;

/// Timings that differ between a quick run and a full run, which uses the preset degradation policy.
struct Phases {
    /// How long all readers read from the cold cache.
    cold: Duration,
    /// Time until the start-up grace period for cache misses has ended.
    grace: Duration,
    /// Latency added to the ranker: enough to trigger level 1, but within the feed's timeout.
    ranker_delay: Duration,
    /// How long to wait for a level to start or end.
    change_timeout: Duration,
}

impl Phases {
    fn new(quick: bool) -> Phases {
        let s = Duration::from_secs;
        if quick {
            Phases {
                cold: s(14),
                grace: s(36),
                ranker_delay: Duration::from_millis(800),
                change_timeout: s(45),
            }
        } else {
            Phases {
                cold: s(30),
                grace: s(122),
                ranker_delay: Duration::from_millis(120),
                change_timeout: s(180),
            }
        }
    }
}

fn run_repeat(ctx: RunContext) -> RepeatFuture {
    Box::pin(run_once(ctx))
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let (mut fleet, feed) = ProxiedFeed::start(&ctx).await?;
    let tokens = create_users(feed).await?;
    fleet.restart_feed().await?;
    let started = ctx.clock.now();
    let watcher = LevelWatcher::start(feed, ctx.clock.clone());
    let mut run = Run { feed, tokens, watcher, started, reads: Vec::new(), repeat: Repeat::new(ctx.seed) };
    let baseline = run.start_reads(&ctx, REGULARS, LIGHT_RATE)?;
    run.script(&ctx, &mut fleet).await?;
    run.stop(baseline).await?;
    Ok(run.evaluate())
}

type ReadLoad = (Stopper, JoinSet<load::Report>);

struct Run {
    feed: SocketAddr,
    /// Tokens of all readers, regulars first.
    tokens: Vec<String>,
    watcher: LevelWatcher,
    started: Mono,
    reads: Vec<load::Report>,
    repeat: Repeat,
}

impl Run {
    /// Injects each fault in turn. Stops early if a level never starts, because the rest would be
    /// meaningless.
    async fn script(&mut self, ctx: &RunContext, fleet: &mut ProxiedFeed) -> Result<(), DrillError> {
        let phases = Phases::new(ctx.options.quick);
        let clock = ctx.clock.as_ref();
        let heavy_load = self.start_reads(ctx, READERS, HEAVY_RATE)?;
        tokio::time::sleep(phases.cold).await;
        let stayed_inactive = self.check_cold_start().await;
        self.stop(heavy_load).await?;
        if !stayed_inactive {
            return Ok(());
        }

        let delay = Toxic::Latency { delay: phases.ranker_delay, jitter: Duration::ZERO };
        fleet.ranker.set(Stream::Down, delay);
        if !self.wait_for_change(1, true, &phases, clock).await {
            return Ok(());
        }
        tokio::time::sleep(HOLD).await;
        fleet.ranker.clear_all();
        self.wait_for_change(1, false, &phases, clock).await;

        tokio::time::sleep((self.started + phases.grace).since(clock.now())).await;
        let heavy_load = self.start_reads(ctx, READERS, HEAVY_RATE)?;
        if !self.wait_for_change(2, true, &phases, clock).await {
            return self.stop(heavy_load).await;
        }
        tokio::time::sleep(HOLD).await;
        self.stop(heavy_load).await?;
        // The same read rate as before, but from readers whose feeds fit in the cache.
        let regulars = self.start_reads(ctx, REGULARS, HEAVY_RATE)?;
        self.wait_for_change(2, false, &phases, clock).await;
        self.stop(regulars).await?;

        let corruption = fleet.corrupt_shard()?;
        let mut uncached_reads = JoinSet::new();
        uncached_reads.spawn(read_random_posts(self.feed, Rng::new(ctx.seed)));
        if !self.wait_for_change(3, true, &phases, clock).await {
            return Ok(());
        }
        tokio::time::sleep(HOLD).await;
        fleet.restore_shard(corruption)?;
        self.wait_for_change(3, false, &phases, clock).await;
        Ok(())
    }

    /// Waits until `level` starts or ends, and records how long that took. Returns false on timeout.
    async fn wait_for_change(
        &mut self,
        level: u8,
        is_start: bool,
        phases: &Phases,
        clock: &dyn Clock,
    ) -> bool {
        let since = clock.now();
        let names = if is_start { &STARTS } else { &ENDS };
        let mut at = None;
        while at.is_none() && clock.now().since(since) < phases.change_timeout {
            tokio::time::sleep(POLL_INTERVAL).await;
            at = self.watcher.find(level, is_start, since);
        }
        let took = at.map_or(Value::Never, |at| Value::Measured(at.since(since).as_secs_f64()));
        self.repeat.record(names[usize::from(level) - 1], took);
        at.is_some()
    }

    /// Records the cold-start measure. Returns whether level 2 stayed inactive.
    async fn check_cold_start(&mut self) -> bool {
        let lookups = cache_lookups(self.feed).await;
        let times = self.watcher.start_count(2);
        let value = match lookups {
            _ if times > 0 => Value::Measured(times as f64),
            Some((hits, misses)) if hits + misses >= LOOKUPS_MIN && hits < misses => Value::Measured(0.0),
            lookups => Value::NotMeasured(format!("the cache was not cold: hits and misses {lookups:?}")),
        };
        self.repeat.record(COLD, value);
        times == 0
    }

    fn start_reads(&self, ctx: &RunContext, count: usize, per_second: f64) -> Result<ReadLoad, DrillError> {
        let schedule = Schedule::constant(per_second, LOAD_MAX, ctx.seed ^ count as u64)
            .map_err(|error| DrillError::Usage(error.to_string()))?;
        let plan = Plan {
            schedule,
            target: self.feed,
            in_flight_max: IN_FLIGHT_MAX,
            connect_timeout: Duration::from_secs(1),
        };
        let readers = Arc::new(Readers(self.tokens[..count].to_vec()));
        let (stopper, stop): (Stopper, Stop) = Stopper::new();
        let clock = ctx.clock.clone();
        let mut running = JoinSet::new();
        running.spawn(async move { load::run(&plan, readers, clock, stop).await });
        Ok((stopper, running))
    }

    async fn stop(&mut self, (stopper, mut running): ReadLoad) -> Result<(), DrillError> {
        stopper.stop();
        self.reads.push(join_load(&mut running).await?);
        Ok(())
    }

    fn evaluate(mut self) -> Repeat {
        let (planned, ok) = self.reads.iter().fold((0, 0), |(p, ok), load| (p + load.planned, ok + load.ok));
        let failed_percent = (planned - ok) as f64 / planned.max(1) as f64 * 100.0;
        self.repeat.record(FAILED_READS, Value::Measured(failed_percent));
        let changes = self.watcher.changes();
        let caused =
            STARTS.iter().filter(|name| matches!(self.repeat.values.get(**name), Some(Value::Measured(_))));
        let (starts, caused) = (changes.iter().filter(|change| change.is_start).count(), caused.count());
        self.repeat.record(FLAPS, Value::Measured(starts.saturating_sub(caused) as f64));
        self.repeat.events = changes.into_iter().map(|change| change.event(self.started)).collect();
        // The last report is that of the regulars, which covers the whole run.
        self.repeat.load = self.reads.pop();
        self.repeat
    }
}

/// Creates the authors, their posts and the readers that follow them. Returns the readers' tokens.
async fn create_users(feed: SocketAddr) -> Result<Vec<String>, DrillError> {
    let mut authors = JoinSet::new();
    for n in 0..AUTHORS {
        authors.spawn(async move {
            let mut author = User::sign_up(feed, format!("author_{n}")).await;
            for post in 0..POSTS {
                let text = json!({ "text": format!("post {post} of author {n}") });
                author.send_with_retry(Method::POST, "/posts", Some(&format!("post-{post}")), &text).await;
            }
            author.id
        });
    }
    let mut followed = Vec::new();
    while let Some(author) = authors.join_next().await {
        followed.push(author?);
    }
    let followed: Arc<[String]> = followed.into();
    let mut sign_ups = JoinSet::new();
    for first in 0..SIGN_UP_CONCURRENCY {
        let followed = followed.clone();
        sign_ups.spawn(async move {
            let mut tokens = Vec::new();
            for n in (first..READERS).step_by(SIGN_UP_CONCURRENCY) {
                let mut reader = User::sign_up(feed, format!("reader_{n}")).await;
                for author in followed.iter() {
                    reader
                        .send_with_retry(Method::PUT, &format!("/users/{author}/follow"), None, &Json::Null)
                        .await;
                }
                tokens.push(reader.token);
            }
            tokens
        });
    }
    let mut tokens = Vec::new();
    while let Some(batch) = sign_ups.join_next().await {
        tokens.extend(batch?);
    }
    Ok(tokens)
}

/// Requests random post ids. The readers' data is all in the graph's cache, and a database only fails when it
/// is queried.
async fn read_random_posts(feed: SocketAddr, mut rng: Rng) {
    let mut client = Client::new(feed, TIMEOUT);
    loop {
        drop(get(&mut client, &format!("/api/v1/posts/{}", rng.next_u64() >> 1), None).await);
        tokio::time::sleep(Duration::from_secs_f64(1.0 / LIGHT_RATE)).await;
    }
}

/// A workload that reads the first feed page with a random token.
struct Readers(Vec<String>);

impl Workload for Readers {
    fn operations(&self) -> Vec<Operation> {
        vec![Operation { name: "GET home", weight: 1 }]
    }

    fn call<'a>(&'a self, _: usize, mut call: Call, client: &'a mut Client) -> CallFuture<'a> {
        let token = &self.0[call.rng.below(self.0.len() as u64) as usize];
        Box::pin(async move {
            let response = get(client, &format!("/api/v1/home?limit={PAGE_SIZE}"), Some(token)).await?;
            let page: Json = serde_json::from_slice(&response).unwrap_or_default();
            let is_full = page["items"].as_array().is_some_and(|items| items.len() == PAGE_SIZE);
            // A degraded or stale page is acceptable, but it must be full.
            if is_full { Ok(()) } else { Err(Failure::WrongResponse("a feed with nothing to read")) }
        })
    }
}

async fn get(client: &mut Client, path: &str, token: Option<&str>) -> Result<Bytes, Failure> {
    let mut request = Request::get(path).header(header::HOST, client.addr().to_string());
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    let request =
        request.body(Full::default()).map_err(|_| Failure::WrongResponse("a request that cannot be made"))?;
    let response = client.send(request, TIMEOUT).await.map_err(|error| Failure::from(&error))?;
    match response.status().as_u16() {
        200 => Ok(response.into_body()),
        status => Err(Failure::Status(status)),
    }
}

/// The feed cache's hit and miss counts.
async fn cache_lookups(feed: SocketAddr) -> Option<(u64, u64)> {
    let page = get(&mut Client::new(feed, TIMEOUT), "/metrics", None).await.ok()?;
    let page = std::str::from_utf8(&page).ok()?;
    let count = |name: &str| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    Some((count("seawall_feed_cache_hits_total ")?, count("seawall_feed_cache_misses_total ")?))
}

/// The start or end of a level.
#[derive(Debug, Clone, PartialEq)]
struct LevelChange {
    at: Mono,
    level: u8,
    is_start: bool,
    reason: String,
}

impl LevelChange {
    fn event(self, started: Mono) -> Event {
        let verb = if self.is_start { "started" } else { "ended" };
        Event {
            at_s: self.at.since(started).as_secs_f64(),
            description: format!("level {} {verb}: {}", self.level, self.reason),
        }
    }
}

/// Polls the feed's degradation levels and records every change.
struct LevelWatcher {
    changes: Arc<Mutex<Vec<LevelChange>>>,
    _poller: JoinSet<()>,
}

impl LevelWatcher {
    fn start(feed: SocketAddr, clock: Arc<dyn Clock>) -> LevelWatcher {
        let changes = Arc::new(Mutex::new(Vec::new()));
        let (recorded, mut poller) = (changes.clone(), JoinSet::new());
        poller.spawn(async move {
            let (mut client, mut active) = (Client::new(feed, TIMEOUT), Vec::new());
            loop {
                if let Ok(response) = get(&mut client, "/-/degradation", None).await {
                    let report: Json = serde_json::from_slice(&response).unwrap_or_default();
                    let new = diff_levels(&report, &mut active, clock.now());
                    recorded.lock().extend(new);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        LevelWatcher { changes, _poller: poller }
    }

    fn changes(&self) -> Vec<LevelChange> {
        self.changes.lock().clone()
    }

    /// The first time at or after `since` that `level` started or ended.
    fn find(&self, level: u8, is_start: bool, since: Mono) -> Option<Mono> {
        let is_match = |change: &&LevelChange| {
            change.level == level && change.is_start == is_start && change.at >= since
        };
        self.changes().iter().find(is_match).map(|change| change.at)
    }

    /// How often `level` has started.
    fn start_count(&self, level: u8) -> usize {
        self.changes().iter().filter(|change| change.level == level && change.is_start).count()
    }
}

/// Compares a status report with the levels in `active`, updates `active`, and returns the changes.
fn diff_levels(report: &Json, active: &mut Vec<u8>, at: Mono) -> Vec<LevelChange> {
    let mut changes = Vec::new();
    for entry in report["levels"].as_array().into_iter().flatten() {
        let Some(level) = entry["level"].as_u64().and_then(|level| u8::try_from(level).ok()) else {
            continue;
        };
        let (was_active, is_active) = (active.contains(&level), entry["active"] == true);
        if was_active != is_active {
            active.retain(|other| *other != level);
            active.extend(is_active.then_some(level));
            let reason = entry["reason"].as_str().unwrap_or_default().to_owned();
            changes.push(LevelChange { at, level, is_start: is_active, reason });
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_change_is_reported_once() {
        let status = |one: bool, two: bool| json!({"levels": [{"level": 1, "active": one, "reason": "slow"}, {"level": 2, "active": two, "reason": ""}]});
        let mut active = Vec::new();
        let mut observed = Vec::new();
        for (n, report) in
            [status(false, false), status(true, false), status(true, true), status(false, true)]
                .iter()
                .enumerate()
        {
            let changes = diff_levels(report, &mut active, Mono(n as u64));
            observed.extend(changes.into_iter().map(|change| (change.at.0, change.level, change.is_start)));
        }
        assert_eq!(observed, [(1, 1, true), (2, 2, true), (3, 1, false)]);
        assert!(
            diff_levels(&Json::Null, &mut active, Mono(9)).is_empty(),
            "a missing report is not a change"
        );
    }

    #[test]
    fn cold_phase_has_enough_lookups_and_ends_within_grace() {
        for phases in [Phases::new(true), Phases::new(false)] {
            assert!(HEAVY_RATE * phases.cold.as_secs_f64() >= LOOKUPS_MIN as f64);
            // The hit rate is computed over 30 s.
            assert!(phases.cold < phases.grace && phases.grace > Duration::from_secs(30));
        }
    }
}
