//! All systems of one process on a disk that fills up.

use std::net::SocketAddr;

use seawall_testkit::fault::disk::Disk;
use seawall_testkit::http::Response;
use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::chat_server::{ChatServer, string};
use crate::feed::FeedFixture;
use crate::harness::{CHAT_NO_SHEDDING, Site, eventually, http_get, request};

/// A write to one system, and a read that shows its first result.
struct Client {
    addr: SocketAddr,
    authorization: String,
    method: &'static str,
    write_path: String,
    body: Value,
    read_path: String,
}

impl Client {
    fn new(addr: SocketAddr, path: &str, body: Value) -> Client {
        let path = path.to_owned();
        Client {
            addr,
            authorization: String::new(),
            method: "POST",
            write_path: path.clone(),
            body,
            read_path: path,
        }
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Response {
        let authorization = format!("Authorization: {}", self.authorization);
        let mut headers = vec!["Content-Type: application/json"];
        headers.extend((!self.authorization.is_empty()).then_some(authorization.as_str()));
        request(self.addr, method, path, "localhost", &headers, body.as_bytes())
    }

    fn write(&self) -> Response {
        self.send(self.method, &self.write_path, &self.body.to_string())
    }

    fn assert_reads(&self) {
        let response = self.send("GET", &self.read_path, "");
        assert!(
            response.status == 200 && response.text().contains("kept"),
            "{}: {response:?}",
            self.read_path
        );
    }

    /// Writes, and from then on reads the item that the response names in `field`.
    fn with_item(self, field: &str) -> Client {
        let id = string(&self.write().json()[field]);
        Client { read_path: format!("{}/{id}", self.write_path), ..self }
    }
}

#[test]
fn every_system_serves_reads_and_resumes_writes() {
    needs!(DISK);
    let site = Site::temporary();
    let disk = Disk::mount(&site.dir).unwrap();
    std::os::unix::fs::symlink(disk.path(), site.dir.join("data")).unwrap();
    let no_shedding = ["feed", "graph", "links"].map(|system| format!("--set={system}.shed.steps=[{{}}]"));
    let args = [&CHAT_NO_SHEDDING[1..], &no_shedding.each_ref().map(String::as_str)].concat();
    let up = site.up_all(&args);

    let chat = ChatServer { addr: site.chat, up };
    let alice = chat.user("alice");
    let (guild, channel) = chat.guild("Guild", "alice");
    let messages = format!("/api/v10/channels/{channel}/messages");
    let mut feed = FeedFixture { site: site.clone(), up: chat.up };
    let ada = format!("Bearer {}", feed.create_user("ada").token);
    let code = site.shorten("https://example.org/");

    let clients = [
        Client { method: "PUT", ..Client::new(site.registry, "/v1/kv/kept", json!("x".repeat(10_000))) },
        Client::new(site.links, "/api/v1/links", json!({"url": "https://example.org/kept"}))
            .with_item("code"),
        Client::new(site.graph, "/v1/objects", json!({"type": "user", "fields": {"name": "kept"}}))
            .with_item("id"),
        Client { authorization: alice, ..Client::new(site.chat, &messages, json!({"content": "kept"})) }
            .with_item("id"),
        Client { authorization: ada, ..Client::new(site.feed, "/api/v1/posts", json!({"text": "kept"})) }
            .with_item("id"),
    ];
    assert_eq!(clients[0].write().status, 200);

    let hits = || {
        // Stay below the rate limit.
        std::thread::sleep(std::time::Duration::from_millis(200));
        let found =
            clients[3].send("GET", &format!("/api/v10/guilds/{guild}/messages/search?content=kept"), "");
        found.json()["total_results"].as_u64().unwrap_or(0)
    };
    eventually("the message is indexed", || hits() == 1);

    // The indexer takes a second to commit this one.
    assert_eq!(clients[3].write().status, 200);
    disk.fill().unwrap();
    eventually("the indexer has tried", || feed.up.log().contains("searches miss newer") || hits() == 2);
    for client in &clients {
        eventually(&format!("{} fails", client.write_path), || client.write().status >= 500);
    }
    clients.iter().for_each(Client::assert_reads);
    assert!(hits() > 0);
    assert!(site.follow(&code).is_some());
    assert_eq!(http_get(site.operator, "/-/ready").status, 200);

    disk.repair().unwrap();
    for client in &clients {
        eventually(&format!("{} succeeds", client.write_path), || client.write().status < 300);
    }
    eventually("search catches up", || hits() > 2);
    assert!(!feed.up.log().contains("system failed"), "{}", feed.up.log());

    // A clean stop deletes the write-ahead logs, so the next start needs space for them.
    for _ in 0..2 {
        feed.up.process.terminate().unwrap();
        feed.up.wait_exit();
        disk.fill().unwrap();
        feed.up = site.up_all(&args);
        clients.iter().for_each(Client::assert_reads);
    }
}
