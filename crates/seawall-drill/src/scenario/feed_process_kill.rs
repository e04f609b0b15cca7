//! kill -9 of the feed, of the graph behind it, or of both, while people post: does everybody get everything?
//!
//! Authors post, each post under a key and sent again until it is answered; readers follow two of them and look at their
//! feeds all the time, so that these are in memory when the next post comes. In the end every reader turns all pages of
//! their feed: each acknowledged post of those they follow must be there, and once. Then each author posts once more, and
//! how long that takes to reach a reader's feed is measured.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::Full;
use seawall_policy::{Clock, Mono, Rng};
use serde_json::{Value as Json, json};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::fleet::{Of, Town};
use super::links_process_kill::ACK_BEFORE_COMMIT;
use super::{
    Control, DrillError, Event, NegativeControl, Options, Repeat, Repeating, Report, Scenario, Stage, Target,
    Value,
};
use crate::client::Client;
use crate::fault::process::LOOK_EVERY;

const KILLS: &str = "kills";
const RTO: &str = "recovery (RTO)";
const MISSING: &str = "acknowledged and missing";
const TWICE: &str = "there twice";
const FRESHNESS: &str = "freshness";
const WRITTEN: &str = "acknowledged";

pub(super) const SCENARIO: Scenario = Scenario {
    name: "feed-process-kill",
    title: "kill -9 of feed and graph while people post",
    row: "S1 (feed), cache invalidation: on post < 5 s; failure recovery: nothing acknowledged is lost",
    targets: &[
        Target { name: KILLS, unit: "kills", at_most: None, source: "of the feed, the graph, or both" },
        Target {
            name: RTO,
            unit: "s",
            at_most: Some(10.0),
            source: "strictest reading of all documents; kill to the last author answered",
        },
        Target {
            name: MISSING,
            unit: "posts in feeds",
            at_most: Some(0.0),
            source: "what is acknowledged is durable",
        },
        Target { name: TWICE, unit: "posts in feeds", at_most: Some(0.0), source: "one post, one place" },
        Target {
            name: FRESHNESS,
            unit: "s",
            at_most: Some(5.0),
            source: "S1: feed cache on post < 5 s; after the last kill, the slowest of all",
        },
        Target { name: WRITTEN, unit: "posts", at_most: None, source: "each of them is looked for" },
    ],
    controls: &[
        NegativeControl { control: Control::Plant(ACK_BEFORE_COMMIT), breaks: &[MISSING] },
        NegativeControl { control: Control::Plant("drop-fanout"), breaks: &[FRESHNESS] },
    ],
    repeats: 1,
    repeat,
};

/// Kills when nothing else is asked for, and in a quick run.
const KILLS_DEFAULT: u32 = 8;
const KILLS_QUICK: u32 = 3;
/// Kills to show what a negative control must show.
const CONTROL_KILLS: u32 = 10;
const AUTHORS: usize = 8;
const READERS: usize = 8;
/// Posts of one author: a reader of two must have room for all in a feed of 500.
const POSTS_MAX: u32 = 240;
/// Between everyone being answered again and the next kill, milliseconds.
const MOMENT_MS: (u64, u64) = (200, 1_200);
/// How long the client waits for one answer.
const PATIENCE: Duration = Duration::from_secs(3);
/// Between two tries of a client.
const PAUSE: Duration = Duration::from_millis(20);
/// After which whoever gets no answer is no longer waited for. A graph that loses what it acknowledged never again takes
/// the key of what followed.
const ANSWERED_WITHIN: Duration = Duration::from_secs(20);
/// After which a post that has not come counts as never coming.
const COMES_WITHIN: Duration = Duration::from_secs(10);

/// Runs the scenario with that many kills: 8 for a test, 50 and more for a soak. Blocks; must not be called from
/// async code.
///
/// # Errors
/// See [`DrillError`].
pub fn run(options: &Options, kills: u32, clock: Arc<dyn Clock>) -> Result<Report, DrillError> {
    SCENARIO.run(&Options { kills: Some(kills), ..options.clone() }, clock)
}

fn repeat(stage: Stage) -> Repeating {
    Box::pin(once(stage))
}

/// Somebody with a token, on a connection of their own.
pub(super) struct Person {
    pub(super) id: String,
    pub(super) token: String,
    client: Client,
}

impl Person {
    /// The answer's status and body; none where there was none.
    pub(super) async fn ask(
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
        let answer = self.client.send(request.body(Full::new(body)).ok()?, PATIENCE).await.ok()?;
        Some((answer.status().as_u16(), serde_json::from_slice(answer.body()).unwrap_or_default()))
    }

    /// Asks until it is done; nothing when that takes too long.
    pub(super) async fn does(&mut self, method: Method, path: &str, key: Option<&str>, body: &Json) -> Json {
        let asking = async {
            loop {
                match self.ask(method.clone(), path, key, body).await {
                    Some((200..=299, answer)) => return answer,
                    _ => tokio::time::sleep(PAUSE).await,
                }
            }
        };
        tokio::time::timeout(ANSWERED_WITHIN, asking).await.unwrap_or_default()
    }

    pub(super) async fn sign_up(feed: SocketAddr, handle: String) -> Person {
        let mut person =
            Person { id: String::new(), token: String::new(), client: Client::new(feed, PATIENCE) };
        let body = json!({ "handle": handle, "name": handle });
        // Long enough that nobody guesses it, as the feed asks for.
        let key = format!("{handle}-signs-up-for-the-drill");
        let made = person.does(Method::POST, "/users", Some(&key), &body).await;
        person.id = made["user"]["id"].as_str().unwrap_or_default().to_owned();
        person.token = made["token"].as_str().unwrap_or_default().to_owned();
        person
    }

    /// How often each post stands in this reader's feed, over all its pages.
    async fn feed(&mut self) -> HashMap<String, u32> {
        let (mut found, mut after) = (HashMap::new(), String::new());
        loop {
            let page = self.does(Method::GET, &format!("/home?limit=100{after}"), None, &Json::Null).await;
            if page["stale"].as_bool() == Some(true) {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            for item in page["items"].as_array().into_iter().flatten() {
                *found.entry(item["id"].as_str().unwrap_or_default().to_owned()).or_insert(0) += 1;
            }
            match page["next"].as_str() {
                Some(next) => after = format!("&after={next}"),
                None => return found,
            }
        }
    }
}

/// What authors and the one who kills know of each other.
#[derive(Default)]
struct Shared {
    over: AtomicBool,
    /// When each author was last answered.
    answered: [AtomicU64; AUTHORS],
    /// Ids of acknowledged posts, by author.
    posts: Mutex<[Vec<String>; AUTHORS]>,
    /// Told of each of them.
    acknowledged: Notify,
}

async fn post(
    mut who: Person,
    number: usize,
    pace: Duration,
    clock: Arc<dyn Clock>,
    shared: Arc<Shared>,
) -> Person {
    let mut n = 0;
    while !shared.over.load(Ordering::Relaxed) {
        let begun = clock.now();
        if n < POSTS_MAX {
            let text = json!({ "text": format!("post {n} of author {number}") });
            let made = who.does(Method::POST, "/posts", Some(&format!("post-{n}")), &text).await;
            if let Some(id) = made["id"].as_str() {
                shared.posts.lock().unwrap_or_else(PoisonError::into_inner)[number].push(id.to_owned());
                shared.acknowledged.notify_waiters();
            }
            n += 1;
        } else {
            who.does(Method::GET, "/home", None, &Json::Null).await;
        }
        shared.answered[number].store(begun.0, Ordering::Relaxed);
        tokio::time::sleep(pace).await;
    }
    who
}

async fn read(mut who: Person, shared: Arc<Shared>) -> Person {
    while !shared.over.load(Ordering::Relaxed) {
        who.ask(Method::GET, "/home", None, &Json::Null).await;
        tokio::time::sleep(PAUSE).await;
    }
    who
}

async fn once(stage: Stage) -> Result<Repeat, DrillError> {
    let (mut town, feed) = Town::start(&stage).await?;
    let mut rng = Rng::new(stage.seed.rotate_left(16) ^ 6);
    let (began, clock) = (stage.clock.now(), stage.clock.clone());
    let default = match (stage.options.plant.is_some(), stage.options.quick) {
        (true, _) => CONTROL_KILLS,
        (false, true) => KILLS_QUICK,
        (false, false) => KILLS_DEFAULT,
    };
    let most = stage.options.kills.unwrap_or(default);

    let mut authors = Vec::new();
    for n in 0..AUTHORS {
        authors.push(Person::sign_up(feed, format!("author_{n}")).await);
    }
    let ids: Vec<String> = authors.iter().map(|author| author.id.clone()).collect();
    let mut readers = Vec::new();
    for n in 0..READERS {
        let mut reader = Person::sign_up(feed, format!("reader_{n}")).await;
        for followed in followed(n) {
            let path = format!("/users/{}/follow", ids[followed]);
            reader.does(Method::PUT, &path, None, &Json::Null).await;
        }
        readers.push(reader);
    }

    let shared = Arc::new(Shared::default());
    // All kills together take a second and a half each.
    let pace = Duration::from_millis(1_500 * u64::from(most.max(1)) / u64::from(POSTS_MAX));
    let (mut posting, mut reading) = (JoinSet::new(), JoinSet::new());
    for (n, author) in authors.into_iter().enumerate() {
        posting.spawn(post(author, n, pace, clock.clone(), shared.clone()));
    }
    for (n, reader) in readers.into_iter().enumerate() {
        let reading_one = read(reader, shared.clone());
        reading.spawn(async move { (n, reading_one.await) });
    }
    let mut events = Vec::new();
    let mut worst = Some(Duration::ZERO);
    all_answered(&shared, began, clock.as_ref()).await;
    for kill in 0..most {
        let (least, up_to) = MOMENT_MS;
        tokio::time::sleep(Duration::from_millis(least + rng.below(up_to - least))).await;
        let which = [Of::Feed, Of::Graph, Of::Both][rng.below(3) as usize];
        // Right behind an acknowledgement is when most can be lost, and chance seldom hits that. Every other kill waits for
        // one; all do where a loss is to be shown. Authors who have posted all they may are not waited for long.
        if kill % 2 == 1 || stage.options.plant.is_some() {
            let _ = tokio::time::timeout(PATIENCE, shared.acknowledged.notified()).await;
        }
        let at = clock.now();
        town.kill(which).await?;
        let answered = all_answered(&shared, at, clock.as_ref()).await;
        worst = worst.zip(answered).map(|(worst, answered)| worst.max(answered.since(at)));
        events.push((at, format!("kill -9: {which:?}")));
        events.extend(answered.map(|answered| (answered, "every author is answered".to_owned())));
    }
    shared.over.store(true, Ordering::Relaxed);
    let mut authors = Vec::new();
    while let Some(author) = posting.join_next().await {
        authors.push(author?);
    }
    let mut readers = Vec::new();
    while let Some(reader) = reading.join_next().await {
        readers.push(reader?);
    }

    let posts = std::mem::take(&mut *shared.posts.lock().unwrap_or_else(PoisonError::into_inner));
    let (mut missing, mut twice) = (0, 0);
    let until = clock.now() + COMES_WITHIN;
    for (n, reader) in &mut readers {
        let found = settled(reader, followed(*n).map(|author| &posts[author]), until, clock.as_ref()).await;
        twice += found.values().filter(|times| **times > 1).count();
        let due = followed(*n).into_iter().flat_map(|author| &posts[author]);
        missing += due.filter(|post| !found.contains_key(*post)).count();
    }
    let slowest = freshness(&mut authors, &mut readers, &ids, clock.as_ref()).await;

    let mut repeat = Repeat::new(stage.seed);
    repeat.value(KILLS, Value::Measured(f64::from(most)));
    repeat.value(RTO, worst.map_or(Value::Never, |worst| Value::Measured(worst.as_secs_f64())));
    repeat.value(MISSING, Value::Measured(missing as f64));
    repeat.value(TWICE, Value::Measured(twice as f64));
    repeat.value(FRESHNESS, slowest.map_or(Value::Never, |slowest| Value::Measured(slowest.as_secs_f64())));
    repeat.value(WRITTEN, Value::Measured(posts.iter().map(Vec::len).sum::<usize>() as f64));
    let event = |(at, what): (Mono, String)| Event { at_s: at.since(began).as_secs_f64(), what };
    repeat.events = events.into_iter().map(event).collect();
    Ok(repeat)
}

/// Whom a reader follows.
fn followed(reader: usize) -> [usize; 2] {
    [reader % AUTHORS, (reader + 3) % AUTHORS]
}

/// A reader's feed once everything due is there, or as it is when the time for that is over.
async fn settled(
    reader: &mut Person,
    due: [&Vec<String>; 2],
    until: Mono,
    clock: &dyn Clock,
) -> HashMap<String, u32> {
    loop {
        let found = reader.feed().await;
        let is_whole = due.iter().all(|posts| posts.iter().all(|post| found.contains_key(post)));
        if is_whole || clock.now() > until {
            return found;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// How long the slowest of one more post of each author takes to reach a reader.
async fn freshness(
    authors: &mut [Person],
    readers: &mut [(usize, Person)],
    ids: &[String],
    clock: &dyn Clock,
) -> Option<Duration> {
    let mut slowest = Duration::ZERO;
    for author in authors {
        let number = ids.iter().position(|id| *id == author.id)?;
        let (_, reader) = readers.iter_mut().find(|(reader, _)| followed(*reader).contains(&number))?;
        // In memory from now on.
        reader.does(Method::GET, "/home", None, &Json::Null).await;
        let made = author.does(Method::POST, "/posts", Some("last"), &json!({ "text": "the last" })).await;
        let at = clock.now();
        loop {
            let page = reader.does(Method::GET, "/home?limit=50", None, &Json::Null).await;
            let is_there =
                page["items"].as_array().is_some_and(|all| all.iter().any(|item| item["id"] == made["id"]));
            let took = clock.now().since(at);
            if is_there {
                slowest = slowest.max(took);
                break;
            }
            if took > COMES_WITHIN {
                return None;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
    Some(slowest)
}

/// Waits until every author was answered something asked after `since`; nothing where that takes too long.
async fn all_answered(shared: &Shared, since: Mono, clock: &dyn Clock) -> Option<Mono> {
    loop {
        let now = clock.now();
        if shared.answered.iter().all(|answered| answered.load(Ordering::Relaxed) > since.0) {
            return Some(now);
        }
        if now.since(since) > ANSWERED_WITHIN {
            return None;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
