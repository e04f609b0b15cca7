//! The feed with its graph and registry: filled through the graph's RESP, asked over HTTP.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::{Method, Request};
use http_body_util::Full;
use seawall_drill::Client;
use serde_json::{Value, json};

use super::PAGE;
use super::world::{TEXT, World};
use crate::LabError;
use crate::bench::Options;
use crate::bench::wire::{Wire, checked, command, response, whole, wrong};
use seawall_testkit::servers::Server;
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, Setup, System};

const SIDE: &str = "seawall feed";
/// What a bench wants otherwise: few authors post much, and a busy core is no reason to leave the ranker alone.
pub(super) const SETTINGS: &[(&str, &str)] = &[
    ("feed.write_rate.rate", "60000/m"),
    ("feed.write_rate.burst", "60000"),
    ("feed.shed.steps", "[{}]"),
    ("feed.rank_timeout", "4s"),
];
/// Connections while everything is put in, and commands sent together on each.
const LOADERS: usize = 64;
const LOAD_DEPTH: usize = 64;
/// How long a writer waits when there is too much to do, and how often.
const AGAIN_AFTER: Duration = Duration::from_millis(200);
const AGAIN_MAX: usize = 300;
/// Patience for one answer: a hang guard.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// Its metrics tell what is in memory and what waits once a second.
const METRICS_EVERY: Duration = Duration::from_millis(1_200);
/// An id is a shard (16 bits) and a number. Ours lie apart from those that the graph draws for the readers, or nearly so.
const NUMBER_BITS: u32 = 47;
const SHARD_STEP: u64 = 311;

/// The running feed.
#[derive(Debug)]
pub(super) struct Feed {
    pub server: Server,
    address: SocketAddr,
    graph: SocketAddr,
    /// Of those who read: id and token.
    accounts: Vec<(u64, String)>,
}

/// How a page must have come about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ranked,
    /// By time: the ranker was not asked.
    Latest,
}

impl Feed {
    /// Starts it and puts everything in.
    pub(super) async fn start(world: &World, options: &Options, cores: Cores) -> Result<Feed, LabError> {
        let setup = Setup {
            binary: options.seawall.clone(),
            systems: vec![System::Registry, System::Graph, System::Feed],
            settings: SETTINGS.to_vec(),
            core: cores.server,
            ..Setup::default()
        };
        let seawall = Seawall::start(&setup).await?;
        let [graph, address] = [System::Graph, System::Feed].map(|system| seawall.address(system));
        let (Some(graph), Some(address)) = (graph, address) else {
            return Err(LabError::Unreadable { what: "an address", found: String::new() });
        };
        let mut feed = Feed { server: seawall.into_server(), address, graph, accounts: Vec::new() };
        for (reader, _) in &world.readers {
            let new = json!({"handle": format!("u{reader}"), "name": "Somebody"});
            let made = feed.call(Method::POST, "/api/v1/users", None, Some(new)).await?;
            let id = made["user"]["id"].as_str().and_then(|id| id.parse().ok());
            let token = made["token"].as_str().map(str::to_owned);
            let unreadable = || LabError::Unreadable { what: "a new user", found: made.to_string() };
            feed.accounts.push(id.zip(token).ok_or_else(unreadable)?);
        }
        feed.load(world).await?;
        Ok(feed)
    }

    /// Straight into the graph, which is what the feed does, without a token for everybody.
    async fn load(&self, world: &World) -> Result<(), LabError> {
        let shard = |user: usize| (user as u64 % 64 * SHARD_STEP) << NUMBER_BITS;
        let mut ids: Vec<u64> = (0..world.users).map(|user| shard(user) | (user as u64 + 1)).collect();
        let mut is_there = vec![false; world.users];
        for ((reader, _), (id, _)) in world.readers.iter().zip(&self.accounts) {
            (ids[*reader], is_there[*reader]) = (*id, true);
        }
        let id = |user: usize| ids[user].to_string();
        // Beside its author, as the feed would have it.
        let post_id = |post: usize| {
            let near = ids[world.posts[post].0] >> NUMBER_BITS << NUMBER_BITS;
            (near | (world.users + post + 1) as u64).to_string()
        };
        let others: Vec<usize> = (0..world.users).filter(|user| !is_there[*user]).collect();
        self.pour(others.len(), |out, i| {
            let (id, handle) = (id(others[i]), format!("u{}", others[i]));
            let fields = ["FIELDS", "name", "Somebody", "handle", &handle];
            words(out, &[&["OBJ.ADD", "user", "ID", &id], &fields[..]].concat());
        })
        .await?;
        self.pour(world.posts.len(), |out, i| {
            let (id, author) = (post_id(i), id(world.posts[i].0));
            words(out, &["OBJ.ADD", "post", "ID", &id, "FIELDS", "text", TEXT, "author", &author]);
        })
        .await?;
        self.pour(world.posts.len(), |out, i| {
            let (author, id, at) = (id(world.posts[i].0), post_id(i), world.posts[i].1.to_string());
            words(out, &["ASSOC.ADD", &author, "authored", &id, "TIME", &at]);
        })
        .await?;
        self.pour(world.follows.len(), |out, i| {
            let (user, other) = world.follows[i];
            words(out, &["ASSOC.ADD", &id(user), "follows", &id(other)]);
        })
        .await
    }

    /// Sends `count` commands, many at a time: each write is durable, and those that wait share a commit.
    async fn pour(&self, count: usize, write: impl Fn(&mut Vec<u8>, usize)) -> Result<(), LabError> {
        let loaders = (0..LOADERS).map(|first| {
            let write = &write;
            async move {
                let mut wire = Wire::connect(self.graph).await?;
                // Neighbours together: writes to one list would wait for each other on two connections.
                let mut left: VecDeque<usize> =
                    (first * count / LOADERS..(first + 1) * count / LOADERS).collect();
                while !left.is_empty() {
                    let some: Vec<usize> = left.drain(..LOAD_DEPTH.min(left.len())).collect();
                    some.iter().for_each(|i| write(&mut wire.out, *i));
                    wire.send().await?;
                    let mut is_refused = false;
                    for i in some {
                        let answer = wire.answer(whole).await?;
                        if answer.starts_with(b"-TRYAGAIN") {
                            left.push_back(i);
                            is_refused = true;
                        } else {
                            checked(SIDE, "a write", answer)?;
                        }
                    }
                    if is_refused {
                        tokio::time::sleep(AGAIN_AFTER).await;
                    }
                }
                Ok::<_, LabError>(())
            }
        });
        try_join_all(loaders).await.map(|_| ())
    }

    /// Lets every reader follow the first `authors` of them.
    pub(super) async fn gather_round(&self, authors: usize) -> Result<(), LabError> {
        let all = self.accounts.iter().map(|(id, _)| *id);
        let pairs: Vec<(u64, u64)> = all
            .clone()
            .take(authors)
            .flat_map(|author| all.clone().map(move |reader| (reader, author)))
            .filter(|(reader, author)| reader != author)
            .collect();
        self.pour(pairs.len(), |out, i| {
            let (reader, author) = pairs[i];
            words(out, &["ASSOC.ADD", &reader.to_string(), "follows", &author.to_string()]);
        })
        .await
    }

    /// Forgets all feeds in memory.
    pub(super) async fn forget(&self) -> Result<(), LabError> {
        self.call(Method::DELETE, "/api/v1/operator/cache", None, None).await.map(|_| ())
    }

    /// Keeps it at a level: what a bench does to the cache is no reason to give anything up.
    pub(super) async fn pin(&self, level: u8) -> Result<(), LabError> {
        let pin = json!({ "level": level });
        self.call(Method::PUT, "/api/v1/operator/ladder", None, Some(pin)).await.map(|_| ())
    }

    /// A figure of its metrics.
    pub(super) async fn metric(&self, name: &str) -> Result<u64, LabError> {
        let text = self.ask(Method::GET, "/metrics", None, None).await?;
        let text = String::from_utf8_lossy(&text);
        let found = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        // What was never counted is not shown.
        Ok(found.unwrap_or_default())
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Option<Value>,
    ) -> Result<Value, LabError> {
        let answer = self.ask(method, path, token, body).await?;
        Ok(serde_json::from_slice(&answer).unwrap_or_default())
    }

    async fn ask(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Option<Value>,
    ) -> Result<Bytes, LabError> {
        let mut request = Request::builder().method(method).uri(path).header("host", "localhost");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        if body.is_some() {
            request = request.header("content-type", "application/json");
        }
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let failed = |found: String| LabError::WrongAnswer {
            side: SIDE.to_owned(),
            path: path.to_owned(),
            found,
            wanted: "2xx".to_owned(),
        };
        let request = request.body(Full::from(body)).map_err(|error| failed(error.to_string()))?;
        let sent = Client::new(self.address, ANSWER_WITHIN).send(request, ANSWER_WITHIN).await;
        let answer = sent.map_err(|error| failed(error.to_string()))?;
        if answer.status().is_success() {
            return Ok(answer.into_body());
        }
        Err(failed(format!("{} {}", answer.status(), String::from_utf8_lossy(answer.body()))))
    }

    pub(super) async fn connect(&self) -> Result<Wire, LabError> {
        Wire::connect(self.address).await
    }

    /// A page for the reader at `place`.
    pub(super) async fn home(&self, wire: &mut Wire, place: usize, order: Order) -> Result<(), LabError> {
        let order = match order {
            Order::Ranked => r#""order":"ranked""#,
            Order::Latest => r#""order":"latest""#,
        };
        let answer = self.exchange(wire, place, &format!("GET /api/v1/home?limit={PAGE}"), "").await?;
        // It stands behind the posts, so the end is looked at first.
        let is_so = answer.windows(order.len()).rev().any(|some| some == order.as_bytes());
        if is_so { Ok(()) } else { Err(wrong(SIDE, "a page", answer, order)) }
    }

    /// A post of the reader at `place`.
    pub(super) async fn post(&self, wire: &mut Wire, place: usize) -> Result<(), LabError> {
        let (what, body) = ("POST /api/v1/posts", json!({ "text": TEXT }).to_string());
        for _ in 0..AGAIN_MAX {
            let answer = self.exchange(wire, place, what, &body).await?;
            match answer.get(9..12) {
                Some(b"201") => return Ok(()),
                // The graph takes no writes for a moment after too many at once.
                Some(b"503") => tokio::time::sleep(AGAIN_AFTER).await,
                _ => return Err(wrong(SIDE, what, answer, "201")),
            }
        }
        Err(wrong(SIDE, what, b"503 all the time", "201"))
    }

    async fn exchange<'a>(
        &self,
        wire: &'a mut Wire,
        place: usize,
        what: &str,
        body: &str,
    ) -> Result<&'a [u8], LabError> {
        let (token, length) = (&self.accounts[place].1, body.len());
        let request = format!(
            "{what} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n\
             content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        wire.out.extend_from_slice(request.as_bytes());
        wire.send().await?;
        wire.answer(response).await
    }

    /// Lets every reader look once: their feeds are in memory then, and each has a full page.
    pub(super) async fn look_round(&self) -> Result<(), LabError> {
        let path = format!("/api/v1/home?limit={PAGE}");
        for (_, token) in &self.accounts {
            let page = self.call(Method::GET, &path, Some(token), None).await?;
            if page["items"].as_array().map_or(0, Vec::len) != PAGE {
                return Err(wrong(SIDE, "a page", page.to_string().as_bytes(), "20 posts"));
            }
        }
        Ok(())
    }

    /// Waits until nothing is left to be delivered, and its metrics say so.
    pub(super) async fn settle(&self) -> Result<(), LabError> {
        loop {
            tokio::time::sleep(METRICS_EVERY).await;
            if self.metric("seawall_feed_jobs_waiting").await? == 0 {
                return Ok(());
            }
        }
    }
}

fn words(out: &mut Vec<u8>, words: &[&str]) {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    command(out, &words);
}
