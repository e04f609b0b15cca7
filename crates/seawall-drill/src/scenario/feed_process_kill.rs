//! Drill: kill -9 of the feed, the graph or both while users post. Every acknowledged post must reach every
//! follower once.
//!
//! Authors post with idempotency keys and retry until they get a response. Each reader follows two authors
//! and polls its feed, so that the feed is cached when the next post arrives. At the end every reader pages
//! through its whole feed, which must contain each acknowledged post exactly once. Then each author posts
//! once more, to measure how long a post takes to appear.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::Full;
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono, Rng};
use seawall_rig::fault::process::POLL_INTERVAL;
use seawall_rig::{Client, Endpoint};
use serde_json::{Value as Json, json};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::common::{ACK_BEFORE_COMMIT, random_duration};
use super::fleet::{FeedFleet, Victim};
use super::{
    Control, DrillError, NegativeControl, Options, Repeat, Report, RunContext, Scenario, Target, Value,
};

const KILLS: &str = "kills";
const RTO: &str = "recovery (RTO)";
const MISSING: &str = "acknowledged and missing";
const DUPLICATED: &str = "there twice";
const REFUSED: &str = "requests refused";
const FRESHNESS: &str = "freshness";
const ACKNOWLEDGED: &str = "acknowledged";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "feed-process-kill",
    title: "kill -9 of the feed and the graph while users post",
    promise: "posting recovers within 10 s (RTO); no acknowledged post is lost (RPO 0); new posts appear within \
         5 s",
    targets: &[
        Target::informational(KILLS, "kills", "of the feed, the graph, or both"),
        Target::at_most(RTO, 2.5, "s", "from the kill until every author gets a response"),
        Target::at_most(MISSING, 0.0, "posts in feeds", "RPO 0: acknowledged posts are durable"),
        Target::at_most(DUPLICATED, 0.0, "posts in feeds", "each post appears once per feed"),
        Target::at_most(REFUSED, 0.0, "responses", "4xx to an author, which a real client would not retry"),
        Target::at_most(FRESHNESS, 0.25, "s", "slowest time from post to feed, after the last kill"),
        Target::informational(ACKNOWLEDGED, "posts", "all of them are verified"),
    ],
    controls: &[
        // The feed reads a new post back, so a post that the graph has not committed gets 404 and is not acknowledged.
        NegativeControl { control: Control::Failpoint(ACK_BEFORE_COMMIT), breaks: &[MISSING, REFUSED] },
        NegativeControl { control: Control::Failpoint("drop-fanout"), breaks: &[FRESHNESS] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run_once(ctx)),
};

/// Number of kills by default and with `--quick`.
const KILLS_DEFAULT: u32 = 8;
const KILLS_QUICK: u32 = 3;
/// Number of kills for a negative control.
const CONTROL_KILLS: u32 = 10;
const AUTHORS: usize = 8;
const READERS: usize = 8;
/// Posts per author: those of two authors must fit in a feed of 500.
const POSTS_MAX: u32 = 240;
/// Delay from recovery to the next kill, in milliseconds.
const KILL_DELAY_MS: (u64, u64) = (200, 1_200);
const TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a request is retried. A graph that has lost an acknowledged write never accepts the keys of later
/// ones.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// A post that has not appeared within this time counts as missing.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the scenario with `kills` kills: 8 for a test, 50 or more for a soak test. Blocks; must not be called
/// from async code.
pub fn run(options: &Options, kills: u32, clock: Arc<dyn Clock>) -> Result<Report, DrillError> {
    SCENARIO.run(&Options { kills: Some(kills), ..options.clone() }, clock)
}

/// A feed user with a token and its own connection.
pub(super) struct User {
    pub(super) id: String,
    pub(super) token: String,
    client: Client,
    /// Responses with a 4xx status to requests that are retried.
    refused: u32,
}

impl User {
    /// Sends one request. Returns the status and body, or `None` without a response.
    pub(super) async fn send(
        &mut self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: &Json,
    ) -> Option<(u16, Json)> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let mut request =
            Request::builder().method(method).uri(format!("/api/v1{path}")).header(header::HOST, "feed");
        if !self.token.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.token));
        }
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        let response = self.client.send(request.body(Full::new(body)).ok()?, TIMEOUT).await.ok()?;
        Some((response.status().as_u16(), serde_json::from_slice(response.body()).unwrap_or_default()))
    }

    /// Retries until the request succeeds. Returns JSON null on timeout.
    pub(super) async fn send_with_retry(
        &mut self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: &Json,
    ) -> Json {
        let retrying = async {
            loop {
                match self.send(method.clone(), path, key, body).await {
                    Some((200..=299, response)) => return response,
                    Some((400..=499, _)) => self.refused += 1,
                    _ => {}
                }
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::time::timeout(RETRY_TIMEOUT, retrying).await.unwrap_or_default()
    }

    async fn get_with_retry(&mut self, path: &str) -> Json {
        self.send_with_retry(Method::GET, path, None, &Json::Null).await
    }

    pub(super) async fn sign_up(feed: impl Into<Endpoint>, handle: String) -> User {
        let client = Client::for_endpoint(feed.into(), TIMEOUT);
        let mut user = User { id: String::new(), token: String::new(), client, refused: 0 };
        let body = json!({ "handle": handle, "name": handle });
        // The feed requires a sign-up key that is too long to guess.
        let key = format!("{handle}-signs-up-for-the-drill");
        let created = user.send_with_retry(Method::POST, "/users", Some(&key), &body).await;
        user.id = created["user"]["id"].as_str().unwrap_or_default().to_owned();
        user.token = created["token"].as_str().unwrap_or_default().to_owned();
        user
    }

    /// Counts the occurrences of each post across all pages of this user's feed.
    async fn count_posts(&mut self) -> HashMap<String, u32> {
        let (mut counts, mut after) = (HashMap::new(), String::new());
        loop {
            let page = self.get_with_retry(&format!("/home?limit=100{after}")).await;
            if page["stale"].as_bool() == Some(true) {
                sleep(RETRY_DELAY).await;
                continue;
            }
            for item in page["items"].as_array().into_iter().flatten() {
                *counts.entry(item["id"].as_str().unwrap_or_default().to_owned()).or_insert(0) += 1;
            }
            match page["next"].as_str() {
                Some(next) => after = format!("&after={next}"),
                None => return counts,
            }
        }
    }
}

/// State shared between the users and the kill loop.
#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// Start time of each author's latest completed request.
    last_completed: [AtomicU64; AUTHORS],
    /// Ids of acknowledged posts, by author.
    posts: Mutex<[Vec<String>; AUTHORS]>,
    /// Notified for each acknowledged post.
    acknowledged: Notify,
}

async fn post(
    mut user: User,
    number: usize,
    pace: Duration,
    clock: Arc<dyn Clock>,
    shared: Arc<Shared>,
) -> User {
    let mut n = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        let started = clock.now();
        if n < POSTS_MAX {
            let text = json!({ "text": format!("post {n} of author {number}") });
            let created =
                user.send_with_retry(Method::POST, "/posts", Some(&format!("post-{n}")), &text).await;
            if let Some(id) = created["id"].as_str() {
                shared.posts.lock()[number].push(id.to_owned());
                shared.acknowledged.notify_waiters();
            }
            n += 1;
        } else {
            user.get_with_retry("/home").await;
        }
        shared.last_completed[number].store(started.0, Ordering::Relaxed);
        sleep(pace).await;
    }
    user
}

async fn read(mut user: User, shared: Arc<Shared>) -> User {
    while !shared.stop.load(Ordering::Relaxed) {
        user.send(Method::GET, "/home", None, &Json::Null).await;
        sleep(RETRY_DELAY).await;
    }
    user
}

async fn run_once(ctx: RunContext) -> Result<Repeat, DrillError> {
    let (mut fleet, feed) = FeedFleet::start(&ctx).await?;
    let mut rng = Rng::new(ctx.seed.rotate_left(16) ^ 6);
    let (started, clock) = (ctx.clock.now(), ctx.clock.clone());
    let default = match (ctx.options.failpoint.is_some(), ctx.options.quick) {
        (true, _) => CONTROL_KILLS,
        (false, true) => KILLS_QUICK,
        (false, false) => KILLS_DEFAULT,
    };
    let total = ctx.options.kills.unwrap_or(default);

    let mut authors = Vec::new();
    for n in 0..AUTHORS {
        authors.push(User::sign_up(feed, format!("author_{n}")).await);
    }
    let ids: Vec<String> = authors.iter().map(|author| author.id.clone()).collect();
    let mut readers = Vec::new();
    for n in 0..READERS {
        let mut reader = User::sign_up(feed, format!("reader_{n}")).await;
        for followed in followed(n) {
            let path = format!("/users/{}/follow", ids[followed]);
            reader.send_with_retry(Method::PUT, &path, None, &Json::Null).await;
        }
        readers.push(reader);
    }

    let shared = Arc::new(Shared::default());
    // Spread the posts over the run, allowing 1.5 s per kill.
    let pace = Duration::from_millis(1_500 * u64::from(total.max(1)) / u64::from(POSTS_MAX));
    let (mut posting, mut reading) = (JoinSet::new(), JoinSet::new());
    for (n, author) in authors.into_iter().enumerate() {
        posting.spawn(post(author, n, pace, clock.clone(), shared.clone()));
    }
    for (n, reader) in readers.into_iter().enumerate() {
        let task = read(reader, shared.clone());
        reading.spawn(async move { (n, task.await) });
    }
    let mut events = Vec::new();
    let mut worst = Some(Duration::ZERO);
    wait_for_authors(&shared, started, clock.as_ref()).await;
    for kill in 0..total {
        sleep(random_duration(KILL_DELAY_MS, &mut rng)).await;
        let victim = [Victim::Feed, Victim::Graph, Victim::Both][rng.below(3) as usize];
        // Data is most at risk right after an acknowledgement, which random timing rarely hits. So every
        // second kill waits for one, and with a failpoint every kill does. The timeout covers authors that
        // have no posts left.
        if kill % 2 == 1 || ctx.options.failpoint.is_some() {
            let _ = tokio::time::timeout(TIMEOUT, shared.acknowledged.notified()).await;
        }
        let at = clock.now();
        fleet.kill(victim).await?;
        let recovered = wait_for_authors(&shared, at, clock.as_ref()).await;
        worst = worst.zip(recovered).map(|(worst, recovered)| worst.max(recovered.since(at)));
        events.push((at, format!("kill -9: {victim:?}")));
        events.extend(recovered.map(|recovered| (recovered, "every author got a response".to_owned())));
    }
    shared.stop.store(true, Ordering::Relaxed);
    let mut authors = Vec::new();
    while let Some(author) = posting.join_next().await {
        authors.push(author?);
    }
    let mut readers = Vec::new();
    while let Some(reader) = reading.join_next().await {
        readers.push(reader?);
    }

    let posts = std::mem::take(&mut *shared.posts.lock());
    let (mut missing, mut duplicated) = (0, 0);
    let deadline = clock.now() + DELIVERY_TIMEOUT;
    for (n, reader) in &mut readers {
        let counts =
            wait_for_posts(reader, followed(*n).map(|author| &posts[author]), deadline, clock.as_ref()).await;
        duplicated += counts.values().filter(|times| **times > 1).count();
        let expected = followed(*n).into_iter().flat_map(|author| &posts[author]);
        missing += expected.filter(|post| !counts.contains_key(*post)).count();
    }
    let slowest = freshness(&mut authors, &mut readers, &ids, clock.as_ref()).await;

    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(KILLS, Value::Measured(f64::from(total)));
    repeat.record(RTO, Value::seconds(worst));
    repeat.record(MISSING, Value::Measured(missing as f64));
    repeat.record(DUPLICATED, Value::Measured(duplicated as f64));
    repeat.record(REFUSED, Value::Measured(authors.iter().map(|author| f64::from(author.refused)).sum()));
    repeat.record(FRESHNESS, Value::seconds(slowest));
    repeat.record(ACKNOWLEDGED, Value::Measured(posts.iter().map(Vec::len).sum::<usize>() as f64));
    repeat.add_events(started, events);
    Ok(repeat)
}

fn followed(reader: usize) -> [usize; 2] {
    [reader % AUTHORS, (reader + 3) % AUTHORS]
}

/// Reads a feed until it contains all `expected` posts or the deadline passes.
async fn wait_for_posts(
    reader: &mut User,
    expected: [&Vec<String>; 2],
    deadline: Mono,
    clock: &dyn Clock,
) -> HashMap<String, u32> {
    loop {
        let counts = reader.count_posts().await;
        let is_complete = expected.iter().all(|posts| posts.iter().all(|post| counts.contains_key(post)));
        if is_complete || clock.now() > deadline {
            return counts;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Has each author post once more, and returns the longest time until a follower sees the post.
async fn freshness(
    authors: &mut [User],
    readers: &mut [(usize, User)],
    ids: &[String],
    clock: &dyn Clock,
) -> Option<Duration> {
    let mut slowest = Duration::ZERO;
    for author in authors {
        let number = ids.iter().position(|id| *id == author.id)?;
        let (_, reader) = readers.iter_mut().find(|(reader, _)| followed(*reader).contains(&number))?;
        // Make sure that the feed is cached.
        reader.get_with_retry("/home").await;
        let created = author
            .send_with_retry(Method::POST, "/posts", Some("last"), &json!({ "text": "the last" }))
            .await;
        let at = clock.now();
        loop {
            let page = reader.get_with_retry("/home?limit=50").await;
            let is_visible = page["items"]
                .as_array()
                .is_some_and(|all| all.iter().any(|item| item["id"] == created["id"]));
            let took = clock.now().since(at);
            if is_visible {
                slowest = slowest.max(took);
                break;
            }
            if took > DELIVERY_TIMEOUT {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Some(slowest)
}

/// Waits until every author has completed a request started after `since`; `None` on timeout.
async fn wait_for_authors(shared: &Shared, since: Mono, clock: &dyn Clock) -> Option<Mono> {
    loop {
        let now = clock.now();
        if shared.last_completed.iter().all(|last| last.load(Ordering::Relaxed) > since.0) {
            return Some(now);
        }
        if now.since(since) > RETRY_TIMEOUT {
            return None;
        }
        sleep(POLL_INTERVAL).await;
    }
}
