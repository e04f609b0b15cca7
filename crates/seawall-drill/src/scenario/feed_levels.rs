//! Each level of the feed's degradation begins for its own reason and ends with it, and everybody goes on reading.
//!
//! Readers look at their feeds all the time, while one thing after the other is taken away:
//!
//! | level | cause |
//! |---|---|
//! | 1 ranking degraded | the ranker answers late |
//! | 2 feed cache degraded | more people read than there is memory for |
//! | 3 graph degraded | one of the graph's two databases cannot be read |
//!
//! Emptying the cache would not do for level 2: an operator's purge is excused as a start is, and it is full again in seconds.
//!
//! At first the same crowd reads from a cache that is cold. It misses as often as later, and level 2 must not begin:
//! every start of a feed would be an outage.
//!
//! A level that begins twice for one reason, or without one, is counted: readers see their feeds jump.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::Full;
use seawall_policy::{Clock, Mono, Rng};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;

use super::feed_process_kill::Person;
use super::fleet::Proxied;
use super::links_process_kill::finished;
use super::{
    Control, DrillError, Event, Mechanism, NegativeControl, Repeat, Repeating, Scenario, Stage, Target, Value,
};
use crate::client::Client;
use crate::fault::process::LOOK_EVERY;
use crate::fault::{Stream, Toxic};
use crate::load::{self, Call, Calling, Failure, Operation, Plan, Schedule, Stop, Stopper, Workload};

const UNANSWERED: &str = "reads not answered";
const COLD: &str = "level 2 on a cold start";
const AGAIN: &str = "levels begun without cause";
const BEGINS: [&str; 3] = ["level 1 begins", "level 2 begins", "level 3 begins"];
const ENDS: [&str; 3] = ["level 1 ends", "level 2 ends", "level 3 ends"];

const fn begins(level: usize, source: &'static str) -> Target {
    Target { name: BEGINS[level - 1], unit: "s", at_most: Some(60.0), source }
}

const fn ends(level: usize, source: &'static str) -> Target {
    Target { name: ENDS[level - 1], unit: "s", at_most: Some(150.0), source }
}

pub(super) const SCENARIO: Scenario = Scenario {
    name: "feed-levels",
    title: "ranker, feed cache and graph fail in turn while people read",
    row: "S1 (feed), Graceful Degradation Levels 1 to 3",
    targets: &[
        Target {
            name: UNANSWERED,
            unit: "%",
            at_most: Some(0.1),
            source: "S1: browse, if not post; S2: availability 99.9 %",
        },
        begins(1, "S1: ranking latency > 100 ms; for 10 s"),
        ends(1, "below 60 ms for 30 s"),
        begins(2, "S1: feed cache hit rate < 50 %; of 1,000 looks in 30 s"),
        ends(2, "above 60 %"),
        begins(3, "S1: TAO errors; of more than a fifth of its databases"),
        ends(3, "the graph is well for 60 s"),
        Target { name: COLD, unit: "times", at_most: Some(0.0), source: "every start has a cold cache" },
        Target { name: AGAIN, unit: "times", at_most: Some(0.0), source: "one cause, one change each way" },
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Ladder), breaks: &[BEGINS[0]] },
        NegativeControl { control: Control::Without(Mechanism::Grace), breaks: &[COLD] },
    ],
    repeats: 1,
    repeat,
};

/// Whose feeds are long: two of them fill one of 500.
const AUTHORS: usize = 2;
const POSTS: usize = 250;
/// Who reads all the time.
const REGULARS: usize = 16;
/// Everybody. A full feed takes 16 KiB, so that one in four has room.
const READERS: usize = 256;
/// People who sign up at a time.
const AT_ONCE: usize = 16;
/// Reads a second of the regulars, and of a crowd.
const FEW: f64 = 5.0;
const MANY: f64 = 80.0;
/// Looks at the cache that its ladder wants to see before it judges.
const LOOKS_MIN: u64 = 1_000;
/// A reader's patience; the feed gives up on the graph after less.
const PATIENCE: Duration = Duration::from_secs(6);
const IN_FLIGHT_MAX: usize = 512;
/// Far beyond the longest run.
const LOAD_MAX: Duration = Duration::from_secs(3_600);
/// How long a cause lasts once its level holds.
const HOLD: Duration = Duration::from_secs(2);
/// Posts on a page.
const PAGE: usize = 5;

/// What differs between a quick run and a whole one, in which the feed has the preset's ladder.
struct Phases {
    /// How long a crowd reads from a cold cache.
    cold: Duration,
    /// After which a miss is no more excused by the start.
    grace: Duration,
    /// By how much the ranker answers later: too late for level 1, and in time for the feed.
    late: Duration,
    /// After which a level that has not begun or ended never will.
    within: Duration,
}

impl Phases {
    fn of(quick: bool) -> Phases {
        let s = Duration::from_secs;
        if quick {
            Phases { cold: s(14), grace: s(36), late: Duration::from_millis(800), within: s(45) }
        } else {
            Phases { cold: s(30), grace: s(122), late: Duration::from_millis(120), within: s(180) }
        }
    }
}

fn repeat(stage: Stage) -> Repeating {
    Box::pin(once(stage))
}

async fn once(stage: Stage) -> Result<Repeat, DrillError> {
    let (mut site, feed) = Proxied::start(&stage).await?;
    let everybody = gather(feed).await?;
    site.restart_feed().await?;
    let began = stage.clock.now();
    let watch = Watch::start(feed, stage.clock.clone());
    let mut run = Run { feed, everybody, watch, began, reads: Vec::new(), repeat: Repeat::new(stage.seed) };
    let always = run.look(&stage, REGULARS, FEW)?;
    run.script(&stage, &mut site).await?;
    run.stop(always).await?;
    Ok(run.measured())
}

/// Readers at work.
type Looking = (Stopper, JoinSet<load::Report>);

/// One run, as far as it has come.
struct Run {
    feed: SocketAddr,
    /// Tokens, the regulars' first.
    everybody: Vec<String>,
    watch: Watch,
    began: Mono,
    reads: Vec<load::Report>,
    repeat: Repeat,
}

impl Run {
    /// Takes one thing after the other away. Ends early where a level never begins: nothing can be said of the rest.
    async fn script(&mut self, stage: &Stage, site: &mut Proxied) -> Result<(), DrillError> {
        let phases = Phases::of(stage.options.quick);
        let clock = stage.clock.as_ref();
        let crowd = self.look(stage, READERS, MANY)?;
        tokio::time::sleep(phases.cold).await;
        let is_excused = self.cold().await;
        self.stop(crowd).await?;
        if !is_excused {
            return Ok(());
        }

        let delay = Toxic::Latency { delay: phases.late, jitter: Duration::ZERO };
        site.ranker.set(Stream::Down, delay);
        if !self.changes(1, true, &phases, clock).await {
            return Ok(());
        }
        tokio::time::sleep(HOLD).await;
        site.ranker.clear_all();
        self.changes(1, false, &phases, clock).await;

        tokio::time::sleep((self.began + phases.grace).since(clock.now())).await;
        let crowd = self.look(stage, READERS, MANY)?;
        if !self.changes(2, true, &phases, clock).await {
            return self.stop(crowd).await;
        }
        tokio::time::sleep(HOLD).await;
        self.stop(crowd).await?;
        // As many reads as before, but of people whose feeds have room.
        let regulars = self.look(stage, REGULARS, MANY)?;
        self.changes(2, false, &phases, clock).await;
        self.stop(regulars).await?;

        let damage = site.damage_shard()?;
        let mut stranger = JoinSet::new();
        stranger.spawn(browse(self.feed, Rng::new(stage.seed)));
        if !self.changes(3, true, &phases, clock).await {
            return Ok(());
        }
        tokio::time::sleep(HOLD).await;
        site.mend_shard(damage)?;
        self.changes(3, false, &phases, clock).await;
        Ok(())
    }

    /// Waits until a level begins or ends, from now on, and notes how long that took.
    async fn changes(&mut self, level: u8, begins: bool, phases: &Phases, clock: &dyn Clock) -> bool {
        let since = clock.now();
        let names = if begins { &BEGINS } else { &ENDS };
        let mut at = None;
        while at.is_none() && clock.now().since(since) < phases.within {
            tokio::time::sleep(LOOK_EVERY).await;
            at = self.watch.find(level, begins, since);
        }
        let took = at.map_or(Value::Never, |at| Value::Measured(at.since(since).as_secs_f64()));
        self.repeat.value(names[usize::from(level) - 1], took);
        at.is_some()
    }

    /// Whether a cold cache was taken for what it is.
    async fn cold(&mut self) -> bool {
        let counted = looks(self.feed).await;
        let times = self.watch.begun(2);
        let value = match counted {
            _ if times > 0 => Value::Measured(times as f64),
            Some((hits, misses)) if hits + misses >= LOOKS_MIN && hits < misses => Value::Measured(0.0),
            counted => Value::NotMeasured(format!("the cache was not cold: hits and misses {counted:?}")),
        };
        self.repeat.value(COLD, value);
        times == 0
    }

    /// The first `many` of all look at their feeds, so often a second.
    fn look(&self, stage: &Stage, many: usize, per_second: f64) -> Result<Looking, DrillError> {
        let schedule = Schedule::constant(per_second, LOAD_MAX, stage.seed ^ many as u64)
            .map_err(|error| DrillError::Usage(error.to_string()))?;
        let plan = Plan {
            schedule,
            target: self.feed,
            in_flight_max: IN_FLIGHT_MAX,
            connect_timeout: Duration::from_secs(1),
        };
        let readers = Arc::new(Readers(self.everybody[..many].to_vec()));
        let (stopper, stop): (Stopper, Stop) = Stopper::new();
        let clock = stage.clock.clone();
        let mut running = JoinSet::new();
        running.spawn(async move { load::run(&plan, readers, clock, stop).await });
        Ok((stopper, running))
    }

    async fn stop(&mut self, (stopper, mut running): Looking) -> Result<(), DrillError> {
        stopper.stop();
        self.reads.push(finished(&mut running).await?);
        Ok(())
    }

    fn measured(mut self) -> Repeat {
        let (planned, ok) = self.reads.iter().fold((0, 0), |(p, ok), load| (p + load.planned, ok + load.ok));
        let missing = (planned - ok) as f64 / planned.max(1) as f64 * 100.0;
        self.repeat.value(UNANSWERED, Value::Measured(missing));
        let changes = self.watch.changes();
        let caused =
            BEGINS.iter().filter(|name| matches!(self.repeat.values.get(**name), Some(Value::Measured(_))));
        let (begun, caused) = (changes.iter().filter(|change| change.begins).count(), caused.count());
        self.repeat.value(AGAIN, Value::Measured(begun.saturating_sub(caused) as f64));
        self.repeat.events = changes.into_iter().map(|change| change.event(self.began)).collect();
        // The regulars', who read from the beginning to the end.
        self.repeat.load = self.reads.pop();
        self.repeat
    }
}

/// Makes people who all follow the same two, whose posts fill a feed; gives their tokens.
async fn gather(feed: SocketAddr) -> Result<Vec<String>, DrillError> {
    let mut authors = JoinSet::new();
    for n in 0..AUTHORS {
        authors.spawn(async move {
            let mut author = Person::sign_up(feed, format!("author_{n}")).await;
            for post in 0..POSTS {
                let text = json!({ "text": format!("post {post} of author {n}") });
                author.does(Method::POST, "/posts", Some(&format!("post-{post}")), &text).await;
            }
            author.id
        });
    }
    let mut followed = Vec::new();
    while let Some(author) = authors.join_next().await {
        followed.push(author?);
    }
    let followed: Arc<[String]> = followed.into();
    let mut gathering = JoinSet::new();
    for first in 0..AT_ONCE {
        let followed = followed.clone();
        gathering.spawn(async move {
            let mut tokens = Vec::new();
            for n in (first..READERS).step_by(AT_ONCE) {
                let mut reader = Person::sign_up(feed, format!("reader_{n}")).await;
                for author in followed.iter() {
                    reader.does(Method::PUT, &format!("/users/{author}/follow"), None, &Json::Null).await;
                }
                tokens.push(reader.token);
            }
            tokens
        });
    }
    let mut tokens = Vec::new();
    while let Some(some) = gathering.join_next().await {
        tokens.extend(some?);
    }
    Ok(tokens)
}

/// Asks for posts that nobody has asked for. All that the readers want is in the graph's memory, and a database that is not
/// asked does not fail.
async fn browse(feed: SocketAddr, mut luck: Rng) {
    let mut client = Client::new(feed, PATIENCE);
    loop {
        drop(ask(&mut client, &format!("/api/v1/posts/{}", luck.next_u64() >> 1), None).await);
        tokio::time::sleep(Duration::from_secs_f64(1.0 / FEW)).await;
    }
}

/// People by their tokens, who look at the top of their feeds.
struct Readers(Vec<String>);

impl Workload for Readers {
    fn operations(&self) -> Vec<Operation> {
        vec![Operation { name: "GET home", weight: 1 }]
    }

    fn call<'a>(&'a self, _: usize, mut call: Call, client: &'a mut Client) -> Calling<'a> {
        let token = &self.0[call.luck.below(self.0.len() as u64) as usize];
        Box::pin(async move {
            let answer = ask(client, &format!("/api/v1/home?limit={PAGE}"), Some(token)).await?;
            let page: Json = serde_json::from_slice(&answer).unwrap_or_default();
            let is_full = page["items"].as_array().is_some_and(|items| items.len() == PAGE);
            // Less than the best, and old, if need be; but something to read.
            if is_full { Ok(()) } else { Err(Failure::Wrong("a feed with nothing to read")) }
        })
    }
}

async fn ask(client: &mut Client, path: &str, token: Option<&str>) -> Result<Bytes, Failure> {
    let mut request = Request::get(path).header(header::HOST, client.to().to_string());
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    let request =
        request.body(Full::default()).map_err(|_| Failure::Wrong("a request that cannot be made"))?;
    let answer = client.send(request, PATIENCE).await.map_err(|error| Failure::from(&error))?;
    match answer.status().as_u16() {
        200 => Ok(answer.into_body()),
        status => Err(Failure::Status(status)),
    }
}

/// Looks at the feed's cache that found a feed, and those that found none.
async fn looks(feed: SocketAddr) -> Option<(u64, u64)> {
    let page = ask(&mut Client::new(feed, PATIENCE), "/metrics", None).await.ok()?;
    let page = std::str::from_utf8(&page).ok()?;
    let count = |name: &str| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    Some((count("seawall_feed_cache_hits_total ")?, count("seawall_feed_cache_misses_total ")?))
}

/// A level that began or ended.
#[derive(Debug, Clone, PartialEq)]
struct Change {
    at: Mono,
    level: u8,
    begins: bool,
    /// In the feed's own words.
    why: String,
}

impl Change {
    fn event(self, began: Mono) -> Event {
        let what = if self.begins { "begins" } else { "ends" };
        Event {
            at_s: self.at.since(began).as_secs_f64(),
            what: format!("level {} {what}: {}", self.level, self.why),
        }
    }
}

/// Asks the feed for its levels all the time, and remembers every change.
struct Watch {
    seen: Arc<Mutex<Vec<Change>>>,
    _asking: JoinSet<()>,
}

impl Watch {
    fn start(feed: SocketAddr, clock: Arc<dyn Clock>) -> Watch {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let (noted, mut asking) = (seen.clone(), JoinSet::new());
        asking.spawn(async move {
            let (mut client, mut active) = (Client::new(feed, PATIENCE), Vec::new());
            loop {
                if let Ok(answer) = ask(&mut client, "/api/v1/operator/ladder", None).await {
                    let report: Json = serde_json::from_slice(&answer).unwrap_or_default();
                    let new = changed(&report, &mut active, clock.now());
                    noted.lock().unwrap_or_else(PoisonError::into_inner).extend(new);
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        });
        Watch { seen, _asking: asking }
    }

    fn changes(&self) -> Vec<Change> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// When a level began or ended, the first time since a moment.
    fn find(&self, level: u8, begins: bool, since: Mono) -> Option<Mono> {
        let is_it = |change: &&Change| change.level == level && change.begins == begins && change.at >= since;
        self.changes().iter().find(is_it).map(|change| change.at)
    }

    /// How often a level began so far.
    fn begun(&self, level: u8) -> usize {
        self.changes().iter().filter(|change| change.level == level && change.begins).count()
    }
}

/// What is otherwise than before; `active` holds the levels that hold.
fn changed(report: &Json, active: &mut Vec<u8>, at: Mono) -> Vec<Change> {
    let mut changes = Vec::new();
    for rung in report["rungs"].as_array().into_iter().flatten() {
        let Some(level) = rung["level"].as_u64().and_then(|level| u8::try_from(level).ok()) else { continue };
        let (was, is) = (active.contains(&level), rung["active"] == true);
        if was != is {
            active.retain(|one| *one != level);
            active.extend(is.then_some(level));
            let why = rung["why"].as_str().unwrap_or_default().to_owned();
            changes.push(Change { at, level, begins: is, why });
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_seen_once_each_way() {
        let says = |one: bool, two: bool| json!({"rungs": [{"level": 1, "active": one, "why": "slow"}, {"level": 2, "active": two, "why": ""}]});
        let mut active = Vec::new();
        let mut seen = Vec::new();
        for (n, report) in
            [says(false, false), says(true, false), says(true, true), says(false, true)].iter().enumerate()
        {
            let changes = changed(report, &mut active, Mono(n as u64));
            seen.extend(changes.into_iter().map(|change| (change.at.0, change.level, change.begins)));
        }
        assert_eq!(seen, [(1, 1, true), (2, 2, true), (3, 1, false)]);
        assert!(changed(&Json::Null, &mut active, Mono(9)).is_empty(), "no answer is no change");
    }

    #[test]
    fn a_cold_crowd_is_large_enough_to_be_judged_and_over_before_it_may_be() {
        for phases in [Phases::of(true), Phases::of(false)] {
            assert!(MANY * phases.cold.as_secs_f64() >= LOOKS_MIN as f64);
            // Looks are counted for 30 s.
            assert!(phases.cold < phases.grace && phases.grace > Duration::from_secs(30));
        }
    }
}
