//! The systems on a primary with an asynchronous standby: reads from it, and its promotion after it fell behind.

use std::net::SocketAddr;

use seawall_drill::block_on;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::{Cluster, USER};
use seawall_testkit::servers::redis::nodes::Node;
use serde_json::{Value, json};

use crate::chat_server::ChatServer;
use crate::feed::FeedFixture;
use crate::harness::{Site, assert_exit, create_link, eventually, http_get, request, seawall, stdout_of};

pub(crate) struct Pair {
    pub(crate) primary: Cluster,
    pub(crate) standby: Cluster,
    pub(crate) setting: String,
}

impl Pair {
    pub(crate) fn start() -> Pair {
        let primary = block_on(Cluster::start_new(&[])).unwrap().unwrap();
        let standby = block_on(primary.start_standby("s1", &[])).unwrap().unwrap();
        let setting =
            format!("store.url=postgres://{USER}@{},{}/postgres", primary.address(), standby.address());
        Pair { primary, standby, setting }
    }

    fn wait_for_standby(&self, condition: &str) {
        eventually(condition, || {
            self.standby.psql(format!("SELECT {condition}").as_bytes()).unwrap() == "t\n"
        });
    }

    pub(crate) fn catch_up(&self) {
        let end = self.primary.psql(b"SELECT pg_current_wal_flush_lsn()").unwrap();
        self.wait_for_standby(&format!("pg_last_wal_replay_lsn() >= '{}'", end.trim()));
    }

    fn pause_replay(&self) {
        self.standby.psql(b"SELECT pg_wal_replay_pause()").unwrap();
        self.wait_for_standby("pg_get_wal_replay_pause_state() = 'paused'");
    }
}

pub(crate) fn counter(addr: SocketAddr, name: &str) -> u64 {
    let page = http_get(addr, "/metrics").into_text();
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

/// Repeats `read` until a standby has served it.
fn until_standby_serves(addr: SocketAddr, what: &str, mut read: impl FnMut()) {
    eventually(&format!("a standby serves {what}"), || {
        let before = counter(addr, "seawall_store_standby_reads_total ");
        read();
        counter(addr, "seawall_store_standby_reads_total ") > before
    });
}

#[test]
fn chat_history_comes_from_a_standby_unless_it_is_behind() {
    needs!(POSTGRES);
    let pair = Pair::start();
    let chat = ChatServer::start(&["--set", &pair.setting]);
    let ann = chat.user("ann");
    let (_, channel) = chat.guild("town", "ann");
    let (path, token) = (format!("/api/v10/channels/{channel}/messages"), format!("Authorization: {ann}"));
    let read =
        |query: &str| request(chat.addr, "GET", &format!("{path}{query}"), "localhost", &[&token], b"");
    // The newest page comes from the cache of hot messages instead.
    let count = || read("?after=1").json().as_array().map(Vec::len);
    chat.json(Some(&ann), &["send", &channel, "one"]);
    // Polling may run into the rate limit.
    until_standby_serves(chat.addr, "the history", || assert!(matches!(count(), Some(1) | None)));
    pair.pause_replay();
    chat.json(Some(&ann), &["send", &channel, "two"]);
    eventually("the history is read", || count().inspect(|count| assert_eq!(*count, 2)).is_some());
    eventually("the newest page is read", || {
        read("").json().as_array().inspect(|page| assert_eq!(page.len(), 2)).is_some()
    });
}

#[test]
fn graph_and_feed_read_from_a_standby_unless_it_is_behind() {
    needs!(POSTGRES);
    let pair = Pair::start();
    let fixture = FeedFixture::start(&["--set", &pair.setting]);
    let addr = fixture.site.graph;
    let graph = |method, path: &str, body: &str| {
        request(addr, method, path, "localhost", &[], body.as_bytes()).json()
    };
    let import = |id1: u32, edges: u32| {
        let edge = |n| json!({"association": {"id1": id1, "type": "mutes", "id2": 1000 + n, "time": n}});
        let lines: String = (1..=edges).map(|n| format!("{}\n", edge(n))).collect();
        assert_eq!(graph("POST", "/v1/import", &lines)["associations"], edges);
    };
    let len = |page: Value, field: &str| page[field].as_array().unwrap().len();
    let list = |id1: u32, query: &str| {
        len(graph("GET", &format!("/v1/assocs/{id1}/mutes?{query}"), ""), "associations")
    };

    // Each list is new to the cache.
    let mut ids = 100..;
    until_standby_serves(addr, "a cache fill", || assert_eq!(list(ids.next().unwrap(), ""), 0));
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    let notifications = || len(fixture.get(&ada, "/notices"), "items");
    fixture.follow(&bob, &ada);
    eventually("ada is notified", || notifications() == 1);
    until_standby_serves(fixture.site.feed, "notifications", || assert_eq!(notifications(), 1));

    pair.pause_replay();
    import(1, 150);
    assert_eq!(list(1, "limit=5"), 5, "a cache fill");
    assert_eq!(list(1, "high=3"), 3, "a range beyond the cached head");
    fixture.follow(&eve, &ada);
    let stored = || pair.primary.psql(b"SELECT count(*) FROM feed_0.feed_notices").unwrap();
    eventually("the notification is stored", || stored() == "2\n");
    assert_eq!(notifications(), 2);
}

#[test]
fn lost_link_and_lost_deletion_leave_both_cache_tiers_without_a_flush() {
    needs!(POSTGRES, REDIS);
    let mut pair = Pair::start();
    let redis = block_on(Node::start()).unwrap().unwrap();
    let site = Site::temporary();
    let redis_setting = format!("links.redis.url=redis://{}", redis.address());
    let _up = site.start(&["links", "--set", &pair.setting, "--set", &redis_setting]);
    let create = |alias: &str| {
        create_link(site.links, "localhost", &json!({"url": "https://example.com/", "alias": alias})).status
    };
    let status = |alias: &str| http_get(site.links, &format!("/{alias}")).status;
    assert_eq!(create("kept"), 201);
    pair.catch_up();
    block_on(pair.standby.crash()).unwrap().unwrap();
    assert_eq!(create("lost"), 201);
    assert!(request(site.links, "DELETE", "/api/v1/links/kept", "localhost", &[], b"").status < 300);
    assert_eq!((status("lost"), status("kept")), (302, 410));

    block_on(pair.primary.crash()).unwrap().unwrap();
    block_on(pair.standby.start()).unwrap().unwrap();
    pair.standby.promote();
    let is_back = || {
        // A restart may close the connection.
        let probe = seawall(&["links", "--addr", &site.links.to_string(), "ls"]);
        probe.status.success() && counter(site.links, "seawall_store_history_changes_total ") == 1
    };
    eventually("the system has restarted", is_back);
    assert_eq!((status("lost"), status("kept"), create("lost")), (404, 302, 201));

    assert_eq!(
        stdout_of(&seawall(&["store", "adopt", &pair.standby.url()])),
        "links_0 has a new history\nanalytics_0 has a new history\n"
    );
    let empty = pair.standby.url().replace("/postgres", "/template1");
    assert_exit(&seawall(&["store", "adopt", &empty]), 1, &["has no shards"]);
}
