//! Our side of the feed benchmark: the feed with its graph and registry, loaded through the graph's RESP port
//! and queried over HTTP.

use std::cell::Cell;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::{Method, Request};
use http_body_util::Full;
use seawall_rig::Client;
use serde_json::{Value, json};

use super::PAGE_SIZE;
use super::dataset::{Dataset, TEXT};
use crate::LabError;
use crate::bench::Options;
use crate::bench::transport::{
    Transport, check_resp, encode_command, http_response_end, resp_end, wrong_response,
};
use seawall_testkit::servers::Server;
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, System};

const SIDE: &str = "seawall feed";
/// Overrides for the benchmark: a few authors post at a high rate, and a saturated core must not cause
/// ranking to be skipped.
pub(crate) const SETTINGS: &[(&str, &str)] = &[
    ("feed.write_rate.rate", "60000/m"),
    ("feed.write_rate.burst", "60000"),
    ("feed.shed.steps", "[{}]"),
    ("feed.rank_timeout", "4s"),
];
/// Connections used to load the dataset, and the pipeline depth on each.
const LOADERS: usize = 64;
const LOAD_DEPTH: usize = 64;
/// Delay before retrying a write that was rejected under overload, and the attempt limit.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const ATTEMPTS_MAX: usize = 300;
/// Timeout for one response; only guards against hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The feed updates its cache and queue gauges once per second.
const METRICS_INTERVAL: Duration = Duration::from_millis(1_200);
/// An id is a 16-bit shard and a number. The generated ids almost never collide with those the graph assigns
/// to the readers.
const NUMBER_BITS: u32 = 47;
const SHARD_STEP: u64 = 311;

#[derive(Debug)]
pub(super) struct Feed {
    pub server: Server,
    address: SocketAddr,
    graph: SocketAddr,
    /// Each reader's id and token.
    accounts: Vec<(u64, String)>,
    /// Calls of [`Feed::write`].
    pub writes: Cell<u64>,
    newest_post: Cell<Option<u64>>,
}

/// The ordering a page must report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ranked,
    /// Chronological: the ranker was skipped.
    Latest,
}

impl Feed {
    /// Starts the server and loads the dataset.
    pub(super) async fn start(dataset: &Dataset, options: &Options, cores: Cores) -> Result<Feed, LabError> {
        let setup = options.setup(&[System::Registry, System::Graph, System::Feed], SETTINGS, cores);
        let seawall = Seawall::start(&setup).await?;
        let [graph, address] = [System::Graph, System::Feed].map(|system| seawall.address(system));
        let (Some(graph), Some(address)) = (graph, address) else {
            return Err(LabError::Parse { subject: "an address", actual: String::new() });
        };
        let (accounts, writes, newest_post) = Default::default();
        let mut feed = Feed { server: seawall.into_server(), address, graph, accounts, writes, newest_post };
        for (reader, _) in &dataset.readers {
            let body = json!({"handle": format!("u{reader}"), "name": "Somebody"});
            let created = feed.call_json(Method::POST, "/api/v1/users", None, Some(body)).await?;
            let id = created["user"]["id"].as_str().and_then(|id| id.parse().ok());
            let token = created["token"].as_str().map(str::to_owned);
            let parse_error = || LabError::Parse { subject: "a new user", actual: created.to_string() };
            feed.accounts.push(id.zip(token).ok_or_else(parse_error)?);
        }
        feed.load(dataset).await?;
        Ok(feed)
    }

    /// Writes directly to the graph, as the feed would, which avoids creating a token for every user.
    async fn load(&self, dataset: &Dataset) -> Result<(), LabError> {
        let shard = |user: usize| (user as u64 % 64 * SHARD_STEP) << NUMBER_BITS;
        let mut ids: Vec<u64> = (0..dataset.users).map(|user| shard(user) | (user as u64 + 1)).collect();
        let mut has_account = vec![false; dataset.users];
        for ((reader, _), (id, _)) in dataset.readers.iter().zip(&self.accounts) {
            (ids[*reader], has_account[*reader]) = (*id, true);
        }
        let id = |user: usize| ids[user].to_string();
        // On its author's shard, where the feed would put it.
        let post_id = |post: usize| {
            let author_shard = ids[dataset.posts[post].0] >> NUMBER_BITS << NUMBER_BITS;
            (author_shard | (dataset.users + post + 1) as u64).to_string()
        };
        let others: Vec<usize> = (0..dataset.users).filter(|user| !has_account[*user]).collect();
        self.write_pipelined(others.len(), |out, i| {
            let (id, handle) = (id(others[i]), format!("u{}", others[i]));
            let fields = ["FIELDS", "name", "Somebody", "handle", &handle];
            encode_str_command(out, &[&["OBJ.ADD", "user", "ID", &id], &fields[..]].concat());
        })
        .await?;
        self.write_pipelined(dataset.posts.len(), |out, i| {
            let (id, author) = (post_id(i), id(dataset.posts[i].0));
            let args = ["OBJ.ADD", "post", "ID", &id, "FIELDS", "text", TEXT, "author", &author];
            encode_str_command(out, &args);
        })
        .await?;
        self.write_pipelined(dataset.posts.len(), |out, i| {
            let (author, id, created_at) =
                (id(dataset.posts[i].0), post_id(i), dataset.posts[i].1.to_string());
            encode_str_command(out, &["ASSOC.ADD", &author, "authored", &id, "TIME", &created_at]);
        })
        .await?;
        self.write_pipelined(dataset.follows.len(), |out, i| {
            let (user, other) = dataset.follows[i];
            encode_str_command(out, &["ASSOC.ADD", &id(user), "follows", &id(other)]);
        })
        .await
    }

    /// Sends `count` commands concurrently, so that the durable writes share commits.
    async fn write_pipelined(
        &self,
        count: usize,
        write: impl Fn(&mut Vec<u8>, usize),
    ) -> Result<(), LabError> {
        let loaders = (0..LOADERS).map(|first| {
            let write = &write;
            async move {
                let mut transport = Transport::connect(self.graph).await?;
                // Contiguous ranges, because writes to one list from two connections would block each other.
                let mut pending: VecDeque<usize> =
                    (first * count / LOADERS..(first + 1) * count / LOADERS).collect();
                while !pending.is_empty() {
                    let batch: Vec<usize> = pending.drain(..LOAD_DEPTH.min(pending.len())).collect();
                    batch.iter().for_each(|i| write(&mut transport.out, *i));
                    transport.send().await?;
                    let mut any_rejected = false;
                    for i in batch {
                        let response = transport.read_response(resp_end).await?;
                        if response.starts_with(b"-TRYAGAIN") {
                            pending.push_back(i);
                            any_rejected = true;
                        } else {
                            check_resp(SIDE, "a write", response)?;
                        }
                    }
                    if any_rejected {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
                Ok::<_, LabError>(())
            }
        });
        try_join_all(loaders).await.map(|_| ())
    }

    /// Makes every reader follow the first `authors` readers.
    pub(super) async fn follow_authors(&self, authors: usize) -> Result<(), LabError> {
        let all = self.accounts.iter().map(|(id, _)| *id);
        let pairs: Vec<(u64, u64)> = all
            .clone()
            .take(authors)
            .flat_map(|author| all.clone().map(move |reader| (reader, author)))
            .filter(|(reader, author)| reader != author)
            .collect();
        self.write_pipelined(pairs.len(), |out, i| {
            let (reader, author) = pairs[i];
            encode_str_command(out, &["ASSOC.ADD", &reader.to_string(), "follows", &author.to_string()]);
        })
        .await
    }

    pub(super) async fn clear_cache(&self) -> Result<(), LabError> {
        self.call_json(Method::DELETE, "/api/v1/operator/cache", None, None).await.map(|_| ())
    }

    /// Pins the degradation level, so that the benchmark's cache clearing does not trigger degradation.
    pub(super) async fn pin_level(&self, level: u8) -> Result<(), LabError> {
        let body = json!({ "level": level });
        self.call_json(Method::PUT, "/-/degradation", None, Some(body)).await.map(|_| ())
    }

    /// Reads one value from `/metrics`.
    pub(super) async fn metric(&self, name: &str) -> Result<u64, LabError> {
        let text = self.send_request(Method::GET, "/metrics", None, None).await?;
        let text = String::from_utf8_lossy(&text);
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        // A counter that was never incremented is absent.
        Ok(value.unwrap_or_default())
    }

    async fn call_json(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Option<Value>,
    ) -> Result<Value, LabError> {
        let response = self.send_request(method, path, token, body).await?;
        Ok(serde_json::from_slice(&response).unwrap_or_default())
    }

    async fn send_request(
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
        let failure = |actual: String| LabError::wrong_response(SIDE, path, actual, "2xx");
        let request = request.body(Full::from(body)).map_err(|error| failure(error.to_string()))?;
        let result = Client::new(self.address, RESPONSE_TIMEOUT).send(request, RESPONSE_TIMEOUT).await;
        let response = result.map_err(|error| failure(error.to_string()))?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        Err(failure(format!("{} {}", response.status(), String::from_utf8_lossy(response.body()))))
    }

    pub(super) async fn connect(&self) -> Result<Transport, LabError> {
        Transport::connect(self.address).await
    }

    /// Fetches a page for the reader at index `reader`.
    pub(super) async fn home(
        &self,
        transport: &mut Transport,
        reader: usize,
        order: Order,
    ) -> Result<(), LabError> {
        let order = match order {
            Order::Ranked => r#""order":"ranked""#,
            Order::Latest => r#""order":"latest""#,
        };
        let response =
            self.exchange(transport, reader, &format!("GET /api/v1/home?limit={PAGE_SIZE}"), "").await?;
        // The field follows the posts, so search from the end.
        let has_order = response.windows(order.len()).rev().any(|window| window == order.as_bytes());
        if has_order { Ok(()) } else { Err(wrong_response(SIDE, "a page", response, order)) }
    }

    pub(super) async fn post(&self, transport: &mut Transport, reader: usize) -> Result<(), LabError> {
        let (request_line, body) = ("POST /api/v1/posts", json!({ "text": TEXT }).to_string());
        for _ in 0..ATTEMPTS_MAX {
            let response = self.exchange(transport, reader, request_line, &body).await?;
            match response.get(9..12) {
                Some(b"201") => {
                    let text = String::from_utf8_lossy(response);
                    let id = text
                        .split_once(r#"{"id":""#)
                        .and_then(|(_, rest)| rest.split('"').next()?.parse().ok());
                    self.newest_post.set(id);
                    return Ok(());
                }
                // The graph briefly rejects writes after a burst.
                Some(b"503") => tokio::time::sleep(RETRY_DELAY).await,
                _ => return Err(wrong_response(SIDE, request_line, response, "201")),
            }
        }
        Err(wrong_response(SIDE, request_line, b"503 on every attempt", "201"))
    }

    /// Every fifth write is a post by one of the first `authors` readers. The others react to the newest post.
    pub(super) async fn write(&self, transport: &mut Transport, authors: usize) -> Result<(), LabError> {
        let count = self.writes.replace(self.writes.get() + 1) as usize;
        let Some(post) = self.newest_post.get().filter(|_| !count.is_multiple_of(5)) else {
            return self.post(transport, count / 5 % authors).await;
        };
        let (request_line, reader) =
            (format!("PUT /api/v1/posts/{post}/reaction"), count % self.accounts.len());
        let response = self.exchange(transport, reader, &request_line, r#"{"reaction":"like"}"#).await?;
        match response.get(9..12) {
            Some(b"204") => Ok(()),
            _ => Err(wrong_response(SIDE, &request_line, response, "204")),
        }
    }

    async fn exchange<'a>(
        &self,
        transport: &'a mut Transport,
        reader: usize,
        request_line: &str,
        body: &str,
    ) -> Result<&'a [u8], LabError> {
        let (token, length) = (&self.accounts[reader].1, body.len());
        let mut request =
            format!("{request_line} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n");
        // Like browsers and HTTP libraries, send no such headers with a GET.
        if length > 0 {
            request += &format!("content-type: application/json\r\ncontent-length: {length}\r\n");
        }
        request.extend(["\r\n", body]);
        transport.out.extend_from_slice(request.as_bytes());
        transport.send().await?;
        transport.read_response(http_response_end).await
    }

    /// Fetches every reader's feed once, which caches it, and checks that each has a full page.
    pub(super) async fn warm_cache(&self) -> Result<(), LabError> {
        let path = format!("/api/v1/home?limit={PAGE_SIZE}");
        for (_, token) in &self.accounts {
            let page = self.call_json(Method::GET, &path, Some(token), None).await?;
            if page["items"].as_array().map_or(0, Vec::len) != PAGE_SIZE {
                return Err(wrong_response(SIDE, "a page", page.to_string().as_bytes(), "20 posts"));
            }
        }
        Ok(())
    }

    /// Waits until the metrics show no pending deliveries.
    pub(super) async fn wait_for_fan_out(&self) -> Result<(), LabError> {
        loop {
            tokio::time::sleep(METRICS_INTERVAL).await;
            if self.metric("seawall_feed_jobs_waiting").await? == 0 {
                return Ok(());
            }
        }
    }
}

fn encode_str_command(out: &mut Vec<u8>, args: &[&str]) {
    let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
    encode_command(out, &args);
}
