//! A chat server with the history tier, and a model of the messages that it must have.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use seawall_testkit::servers::cassandra::{Cassandra, unique_keyspace};
use serde_json::{Value, json};

use crate::chat_server::string;
use crate::harness::{CHAT_NO_SHEDDING, Site, UpProcess, eventually, http_get, request};
use crate::reopened_store::metric;

/// A channel's newest messages, which stay in SQL.
pub(super) const KEPT: usize = 100;

/// The settings of a new keyspace. Without a cache, every read shows that its segments exist.
pub(super) fn tier(node: &Cassandra) -> Vec<String> {
    let nodes = format!("nodes=[\"{}\"]", node.address());
    let keyspace = format!("keyspace={}", unique_keyspace());
    [nodes.as_str(), &keyspace, "replication_factor=1", "move_after=1s", "cache_bytes=0", "timeout=10s"]
        .map(|setting| format!("chat.history.{setting}"))
        .into()
}

pub(super) fn start(site: &Site, settings: &[String], more: &[&str]) -> UpProcess {
    let limits = ["global", "messages", "edits", "deletes", "reads", "changes"];
    let mut flags = Vec::from(limits.map(|name| format!("--set=chat.rates.{name}.rate=1000/s")));
    flags.extend(settings.iter().map(|setting| format!("--set={setting}")));
    flags.extend(more.iter().map(|setting| format!("--set={setting}")));

    let mut args = CHAT_NO_SHEDDING.to_vec();
    args.extend(flags.iter().map(String::as_str));
    tokio::task::block_in_place(|| site.start(&args))
}

pub(super) fn status(site: &Site) -> Value {
    let response = http_get(site.chat, "/api/admin/history");
    if response.status == 200 { response.json() } else { Value::Null }
}

pub(super) fn wait_for_error(site: &Site, text: &str) {
    eventually(&format!("the error has {text:?}"), || status(site)["error"].to_string().contains(text));
}

/// With `keep_unused = "1s"`: waits until whatever the collector takes for unused is gone, and returns their number.
pub(super) fn wait_for_collector(site: &Site) -> u64 {
    // One pass may be under way, the next marks, and five count the periods.
    for _ in 0..7 {
        let last = status(site)["collected_at"].clone();
        eventually("a pass ends", || status(site)["collected_at"].as_str().is_some_and(|time| last != time));
    }
    metric(site.chat, "seawall_chat_history_collected_segments_total").unwrap()
}

#[derive(Clone)]
pub(super) struct User {
    addr: SocketAddr,
    authorization: String,
}

impl User {
    pub(super) fn create(site: &Site) -> User {
        let headers = ["Content-Type: application/json"];
        let body = json!({"username": "ann"}).to_string();
        let response = request(site.chat, "POST", "/api/admin/users", "localhost", &headers, body.as_bytes());
        User {
            addr: site.chat,
            authorization: format!("Authorization: {}", string(&response.json()["token"])),
        }
    }

    /// Retries while the store is reopened. A lost segment gives 500, and fails the test.
    fn call(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let path = format!("/api/v10/{path}");
        let headers = [self.authorization.as_str(), "Content-Type: application/json"];
        let body = body.map(|body| body.to_string()).unwrap_or_default();

        let mut result = Value::Null;
        let mut may_be_deleted = false;
        eventually(&format!("{method} {path} succeeds"), || {
            let response = request(self.addr, method, &path, "localhost", &headers, body.as_bytes());
            may_be_deleted |= method == "DELETE" && response.status == 504;
            match response.status {
                200 | 201 => result = response.json(),
                204 => {}
                404 if may_be_deleted => {}
                429 | 503 | 504 => return false,
                _ => panic!("{method} {path}: {response:?}"),
            }
            true
        });
        result
    }
}

/// The channel of a new guild.
#[derive(Clone)]
pub(super) struct Channel {
    user: User,
    path: String,
    expected: BTreeMap<u64, String>,
}

impl Channel {
    pub(super) fn create(user: &User, messages: usize) -> Channel {
        let guild = user.call("POST", "guilds", Some(json!({"name": "harbour"})));
        let path = format!("channels/{}/messages", string(&guild["channels"][0]["id"]));
        let mut channel = Channel { user: user.clone(), path, expected: BTreeMap::new() };
        (0..messages).for_each(|number| channel.send(&number.to_string()));
        channel
    }

    /// The same channel in a clone of its database.
    pub(super) fn at(&self, site: &Site) -> Channel {
        Channel { user: User { addr: site.chat, ..self.user.clone() }, ..self.clone() }
    }

    fn send(&mut self, text: &str) {
        let body = json!({"content": text, "nonce": text, "enforce_nonce": true});
        let sent = self.user.call("POST", &self.path, Some(body));
        self.expected.extend([entry(&sent)]);
    }

    /// Deletes the oldest message, edits the next, and sends one. `text` must be new.
    pub(super) fn change(&mut self, text: &str) {
        let (oldest, _) = self.expected.pop_first().unwrap();
        self.user.call("DELETE", &format!("{}/{oldest}", self.path), None);

        let next = *self.expected.keys().next().unwrap();
        self.user.call("PATCH", &format!("{}/{next}", self.path), Some(json!({"content": text})));
        self.expected.insert(next, text.to_owned());

        self.send(text);
    }

    /// Asserts that the history is as expected.
    #[track_caller]
    pub(super) fn check(&self) {
        let mut found: Vec<(u64, String)> = Vec::new();
        loop {
            let after = found.last().map_or(0, |(id, _)| *id);
            let page = self.user.call("GET", &format!("{}?limit=100&after={after}", self.path), None);
            if page == json!([]) {
                break;
            }
            found.extend(page.as_array().unwrap().iter().rev().map(entry));
        }
        assert_eq!(found, Vec::from_iter(self.expected.clone()));
    }

    /// The status of a read of the oldest page from another process.
    pub(super) fn oldest_page_at(&self, site: &Site) -> u16 {
        let path = format!("/api/v10/{}?after=0", self.path);
        let headers = [self.user.authorization.as_str()];
        request(site.chat, "GET", &path, "localhost", &headers, b"").status
    }
}

fn entry(message: &Value) -> (u64, String) {
    (string(&message["id"]).parse().unwrap(), string(&message["content"]))
}
