//! Several processes on one store: routing, the movement of ranges, failures, schema changes and the audit.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use seawall_cluster::ownership::Range;
use seawall_graph::Config;
use seawall_graph::call::{Key, Version};
use seawall_graph::id::{Id, LogicalShard};
use seawall_graph::message::FillRequest;
use seawall_graph::ticket::Ticket;
use seawall_net::clock::SystemClock;
use seawall_net::host::{Failpoints, Host};
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_net::tls::NodeTls;
use seawall_policy::Clock;
use seawall_testkit::clock::{ManualClock, TestClock};
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::http::request;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::tls::Authority;
use serde_json::json;
use tempfile::tempdir;

use crate::model::Engine;
use crate::resp::Client;
use crate::support::{FOLLOWED_BY, FOLLOWS, Process, TIMEOUT, TestLeader, config, eventually, host, link};

const WRITES_LED: &str = r#"seawall_graph_leader_operations_total{kind="write"}"#;
const FILLS_LED: &str = r#"seawall_graph_leader_operations_total{kind="fill"}"#;

fn settings(follower_only: bool) -> Config {
    let mut config = Config { follower_only, ..config(2) };
    config.listener.deadline = TIMEOUT;
    config.listener.shed = serde_json::from_value(json!({"steps": [{}]})).unwrap();
    config
}

pub(crate) async fn start(follower_only: bool, engine: Engine<'_>, dir: &Path, host: Host) -> Process {
    Process::try_start_on(settings(follower_only), engine, dir, host).await.unwrap()
}

/// A process whose leases and confirmations never expire, however long the machine stalls.
async fn start_timeless(follower_only: bool, dir: &Path) -> Process {
    start(follower_only, Engine::Sqlite, dir, Host { clock: ManualClock::new(), ..host() }).await
}

pub(crate) async fn settle(processes: &[&Process], members: usize) {
    for process in processes {
        eventually("the ranges have settled", async || {
            let report = process.request("GET", "/-/ownership", "").await.1;
            let all = report["members"].as_array().unwrap();
            report["is_settled"] == true
                && all.len() == members
                && all.iter().all(|m| m["ranges"] != json!([]))
        })
        .await;
    }
}

/// Ids in many ranges.
fn ids() -> impl Iterator<Item = Id> {
    (1..=u16::MAX).map(|shard| Id::new(LogicalShard(shard), 1))
}

async fn ids_led_by(process: &Process) -> impl Iterator<Item = Id> + use<> {
    let mut ranges = Vec::new();
    eventually("it leads a range", async || {
        let report = process.request("GET", "/-/ownership", "").await.1;
        let own = report["members"].as_array().unwrap().iter().find(|member| member["is_self"] == true);
        ranges = own.and_then(|own| own["ranges"].as_array()).cloned().unwrap_or_default();
        !ranges.is_empty()
    })
    .await;
    ids().filter(move |id| ranges.contains(&json!(Range::of(id.hk()).index())))
}

/// Sends a command until the process does not refuse it, as it may after a stall.
async fn retried(client: &mut Client, command: &str) -> String {
    let mut reply = String::new();
    eventually(command, async || {
        reply = client.request(command).await;
        !["LOADING", "TRYAGAIN", "UNKNOWN"].iter().any(|code| reply.starts_with(code))
    })
    .await;
    reply
}

#[tokio::test]
async fn no_request_fails_and_tickets_hold_while_ranges_move() {
    let dir = tempdir().unwrap();
    let (first, follower) = (start_timeless(false, dir.path()).await, start_timeless(true, dir.path()).await);
    let (rounds, is_done) = (Cell::new(0), Cell::new(false));
    let hub = Id::new(LogicalShard(u16::MAX), 7);
    let load = async {
        let mut clients = [Client::connect(&first).await, Client::connect(&follower).await];
        for id in ids().take_while(|_| !is_done.get()) {
            clients.swap(0, 1);
            let [writer, reader] = &mut clients;
            reader.assert_reply(&format!("OBJ.GET {id}"), "null").await;
            writer.assert_reply(&format!("OBJ.ADD user ID {id} FIELDS name a"), &format!(":{id}")).await;
            writer.assert_reply(&format!("OBJ.UPDATE {id} FIELDS name b"), ":2").await;
            writer.assert_reply(&format!("ASSOC.ADD {id} follows {hub}"), ":1").await;
            rounds.set(rounds.get() + 1);
            reader.assert_reply(&format!("TICKET {}", writer.request("TICKET").await), "OK").await;
            reader.assert_reply(&format!("OBJ.GET {id}"), "[type, user, version, 2, name, b]").await;
            reader
                .assert_reply(&format!("ASSOC.COUNT {hub} followed_by"), &format!(":{}", rounds.get()))
                .await;
        }
    };
    let changes = async {
        let (second, third) =
            (start_timeless(false, dir.path()).await, start_timeless(false, dir.path()).await);
        settle(&[&first, &second, &third], 3).await;
        for process in [&first, &second, &third] {
            eventually("each leads", async || {
                process.metric(WRITES_LED) > 0 && process.metric(FILLS_LED) > 0
            })
            .await;
        }
        second.stop().await;
        third.stop().await;
        let target = rounds.get() + 10;
        eventually("more rounds", async || rounds.get() >= target).await;
        is_done.set(true);
    };
    tokio::join!(load, changes);
    assert_eq!((follower.metric(WRITES_LED), follower.metric("seawall_graph_is_leader")), (0, 0));
    assert!(follower.metric("seawall_graph_invalidation_lag_seconds_count") > 0);
}

#[tokio::test]
async fn dead_member_is_not_taken_for_an_older_release() {
    let dir = tempdir().unwrap();
    let leader = start_timeless(false, dir.path()).await;
    let dead = start_timeless(false, dir.path()).await;
    settle(&[&leader, &dead], 2).await;
    let follower = start_timeless(true, dir.path()).await;
    let id = ids_led_by(&leader).await.next().unwrap();
    let mut client = Client::connect(&follower).await;
    dead.kill();

    client.assert_reply("MULTI", "OK").await;
    client.assert_reply(&format!("OBJ.ADD user ID {id} FIELDS name a"), "QUEUED").await;
    client.assert_reply("EXEC", &format!("[:{id}]")).await;
}

#[tokio::test]
async fn ticket_of_a_process_with_a_wrong_clock_is_valid_elsewhere() {
    let dir = tempdir().unwrap();
    let _first = start(false, Engine::Sqlite, dir.path(), host()).await;
    let _second = start(false, Engine::Sqlite, dir.path(), host()).await;
    let clock = TestClock::new();
    clock.advance_wall(std::time::Duration::from_secs(86_400));
    let ahead = start(false, Engine::Sqlite, dir.path(), Host { clock, ..host() }).await;

    let mut client = Client::connect(&ahead).await;
    let mut ids = ids();
    eventually("its ticket requires the write", async || {
        let id = ids.next().unwrap();
        client.request(&format!("OBJ.ADD user ID {id} FIELDS name a")).await;
        let ticket = Ticket::parse(&client.request("TICKET").await);
        ticket.is_ok_and(|ticket| ticket.version(Key::Object(id), SystemClock::new().wall()) == Version(1))
    })
    .await;
}

#[tokio::test]
async fn follower_reports_the_changes_of_other_processes() {
    let dir = tempdir().unwrap();
    let (leader, follower) =
        (start_timeless(false, dir.path()).await, start_timeless(true, dir.path()).await);
    let mut client = Client::connect(&follower).await;
    let mut targets = ids();
    // The start of the tail may still reset the first cursor.
    eventually("a change is reported", async || {
        let (id, start) = (targets.next().unwrap(), client.request("GRAPH.CHANGES").await);
        let cursor =
            Vec::from_iter(start.split(", ").take(2).map(|part| part.trim_start_matches(['[', ':'])));
        client.assert_reply(&format!("ASSOC.COUNT {id} blocks"), ":0").await;
        assert_eq!(leader.redis(&format!("ASSOC.ADD {id} blocks 1")).await, ":1");
        let mut reply = String::new();
        eventually("the change arrives", async || {
            reply = client.request(&format!("GRAPH.CHANGES {}", cursor.join(" "))).await;
            reply.contains(&id.to_string()) || reply.ends_with("null]")
        })
        .await;
        if reply.ends_with("null]") {
            return false;
        }
        client.assert_reply(&format!("ASSOC.COUNT {id} blocks"), ":1").await;
        true
    })
    .await;
}

#[tokio::test]
async fn leader_that_is_behind_the_follower_reads_the_store() {
    let dir = tempdir().unwrap();
    // Without followers, neither reads the change stream.
    let leaders = [TestLeader::new(1, dir.path()).await, TestLeader::new(1, dir.path()).await];
    let led_by = |n: usize| {
        let view = leaders[n].upstream.ownership().view();
        Vec::from_iter(
            ids().take(200).filter(|id| view.is_settled() && view.term(Range::of(id.hk())).is_some()),
        )
    };
    eventually("both lead", async || led_by(0).len() + led_by(1).len() == 200 && !led_by(1).is_empty()).await;
    let (low, high) = (led_by(0)[0], *led_by(1).last().unwrap());
    assert!(leaders[1].id2s(high, FOLLOWED_BY).await.is_empty());
    let written = leaders[0].try_write(link(low, FOLLOWS, high, 1), None).await.unwrap();
    let key = Key::List(high, FOLLOWED_BY);
    let fill = FillRequest { key, edges: 1, min_version: Version(0), critical: false };
    let seen = written.changes.iter().find(|record| record.change.key() == key).unwrap().position;
    let response = leaders[1].upstream.fill_after(fill, seen, leaders[1].deadline()).await.unwrap();
    assert_eq!(response.state.version(), Version(1));
}

#[tokio::test]
async fn frozen_leader_is_bypassed_and_replaced() {
    needs!(POSTGRES);
    let (postgres, dirs) = (Cluster::start_new(&[]).await.unwrap(), [tempdir().unwrap(), tempdir().unwrap()]);
    let url = postgres.url();
    let frozen = start(false, Engine::Postgres(&url), dirs[0].path(), host()).await;
    let other = start(false, Engine::Postgres(&url), dirs[1].path(), host()).await;
    settle(&[&frozen, &other], 2).await;
    let (mut client, mut waiting) = (Client::connect(&other).await, Client::connect(&frozen).await);
    let id = ids_led_by(&frozen).await.next().unwrap();
    retried(&mut client, &format!("OBJ.ADD user ID {id} KEY add FIELDS name old")).await;
    let get = format!("OBJ.GET {id}");
    assert!(retried(&mut waiting, &get).await.contains("old"));

    let thaw = frozen.freeze();
    assert!(retried(&mut client, &get).await.contains("old"));
    assert_eq!(retried(&mut client, &format!("OBJ.UPDATE {id} KEY update FIELDS name new")).await, ":2");
    settle(&[&other], 1).await;
    // Only a write that is older than the staleness bound must be visible.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    drop(thaw);
    let reply = waiting.request(&get).await;
    assert!(!reply.contains("old"), "{reply}");
    settle(&[&frozen, &other], 2).await;
    assert_eq!(
        retried(&mut waiting, &format!("{get} CRITICAL")).await,
        "[type, user, version, 2, name, new]"
    );

    let id = ids_led_by(&frozen).await.find(|next| *next != id).unwrap();
    retried(&mut waiting, &format!("OBJ.ADD user ID {id} KEY last FIELDS name last")).await;
    frozen.kill();
    assert_eq!(retried(&mut client, &format!("OBJ.UPDATE {id} KEY after FIELDS name after")).await, ":2");
    assert!(other.metric("seawall_graph_leader_fallbacks_total") > 0);
}

#[tokio::test]
async fn follower_that_is_cut_off_marks_or_refuses_reads_and_is_not_ready() {
    needs!(POSTGRES);
    let (postgres, dirs) = (Cluster::start_new(&[]).await.unwrap(), [tempdir().unwrap(), tempdir().unwrap()]);
    let proxy = Proxy::start(postgres.address(), 1, Arc::new(SystemClock::new())).await.unwrap();
    let proxied = postgres.url().replace(&postgres.address().to_string(), &proxy.address().to_string());
    let leader = start(false, Engine::Postgres(&postgres.url()), dirs[0].path(), host()).await;
    let follower = start(true, Engine::Postgres(&proxied), dirs[1].path(), host()).await;
    let (mut writer, mut reader) = (Client::connect(&leader).await, Client::connect(&follower).await);
    retried(&mut writer, "OBJ.ADD user ID 5 KEY add FIELDS name old").await;
    eventually("the object is cached", async || {
        retried(&mut reader, "OBJ.GET 5").await.contains("old")
            && reader.request("GRAPH.VERSION FOLLOWER OBJ 5").await == ":1"
    })
    .await;

    [Stream::Up, Stream::Down].into_iter().for_each(|stream| proxy.set(stream, Toxic::Cut));
    eventually("it is not ready", async || follower.request("GET", "/-/ready", "").await.0 == 503).await;
    retried(&mut writer, "OBJ.UPDATE 5 KEY update FIELDS name new").await;
    for command in ["OBJ.GET 5", "GRAPH.CHANGES"] {
        eventually(command, async || reader.request(command).await.starts_with("LOADING")).await;
    }
    let response = request(follower.http, "GET", "/v1/objects/5", "", b"").await;
    assert_eq!((response.status, response.header("seawall-stale")), (200, Some("true")));
    let ticket = format!("Seawall-Ticket: {}\r\n", writer.request("TICKET").await);
    let response = request(follower.http, "GET", "/v1/objects/5", &ticket, b"").await;
    assert!(!String::from_utf8_lossy(&response.body).contains("\"old\""), "{response:?}");

    proxy.clear_all();
    assert!(retried(&mut reader, "OBJ.GET 5").await.contains("new"));
}

#[tokio::test]
async fn schema_change_and_first_write_of_its_type_never_both_succeed() {
    let dir = tempdir().unwrap();
    let (first, second) = (start_timeless(false, dir.path()).await, start_timeless(false, dir.path()).await);
    let follower = start_timeless(true, dir.path()).await;
    settle(&[&first, &second], 2).await;
    let schema = |name: &str| format!("[object.{name}]\nnumber = 1\n");
    for (round, id) in ids_led_by(&second).await.take(6).enumerate() {
        assert_eq!(follower.request("PUT", "/v1/schema", &schema("book")).await.0, 204);
        let (add, films) = (format!("OBJ.ADD book ID {id}"), schema("film"));
        let writing = async {
            tokio::time::sleep(std::time::Duration::from_millis(round as u64 * 2)).await;
            follower.redis(&add).await
        };
        let (written, (status, _)) = tokio::join!(writing, first.request("PUT", "/v1/schema", &films));
        assert_eq!(status, if written.starts_with(':') { 400 } else { 204 }, "{written}");
        // Every leader has the result, and takes writes again.
        let name = if status == 204 { "film" } else { "book" };
        second.redis(&format!("OBJ.DELETE {id}")).await;
        let added = second.redis(&format!("OBJ.ADD {name}")).await;
        assert_eq!(second.redis(&format!("OBJ.DELETE {}", &added[1..])).await, ":1", "{added}");
    }
    assert_eq!(first.request("PUT", "/v1/schema", &schema("song")).await.0, 204);
    let mut client = Client::connect(&follower).await;
    eventually("the follower has it", async || client.request("GRAPH.SCHEMA").await.contains("song")).await;
}

#[tokio::test]
async fn shard_pin_reaches_every_leader_and_peer_route_needs_the_key() {
    let dir = tempdir().unwrap();
    let (first, second) = (start_timeless(false, dir.path()).await, start_timeless(false, dir.path()).await);
    settle(&[&first, &second], 2).await;
    assert_eq!(first.request("PUT", "/v1/shards/1/ladder", r#"{"level":3}"#).await.0, 200);
    assert_eq!(second.request("GET", "/v1/shards", "").await.1["shards"][1]["pinned"], 3);
    let upgrade = "Connection: upgrade\r\nUpgrade: seawall-graph/1\r\nAuthorization: Bearer wrong\r\n";
    assert_eq!(request(first.http, "GET", "/-/peer", upgrade, b"").await.status, 401);
}

#[tokio::test]
async fn writes_and_large_fills_are_forwarded_over_tls() {
    let (dir, ca) = (tempdir().unwrap(), Authority::new());
    let tls_host = || {
        let mut node = Node::default();
        node.tls = Some(NodeTls::load(seawall_testkit::node::files(&ca), host().clock).unwrap());
        Host {
            clock: ManualClock::new(),
            listeners: Listeners::for_node(Exposure::default(), node),
            ..host()
        }
    };
    let file = dir.path().join("schema.toml");
    let text = "[object.page]\nnumber = 1\ndata_max = \"512KiB\"\nfields.body = { number = 1, type = \"text\", max = 400000 }\n";
    std::fs::write(&file, text).unwrap();
    let config = Config { schema: file, ..settings(false) };
    let leader = Process::try_start_on(config, Engine::Sqlite, dir.path(), tls_host()).await.unwrap();
    let follower = start(true, Engine::Sqlite, dir.path(), tls_host()).await;
    let body = "x".repeat(300_000);
    let add = format!(
        "*7\r\n$7\r\nOBJ.ADD\r\n$4\r\npage\r\n$2\r\nID\r\n$1\r\n5\r\n$6\r\nFIELDS\r\n$4\r\nbody\r\n$300000\r\n{body}"
    );
    let mut client = Client::connect(&follower).await;
    assert_eq!(client.request(&add).await, ":5");
    assert!(client.request("OBJ.GET 5").await.contains(&body));
    assert_eq!(leader.metric(WRITES_LED), 1);
}

#[tokio::test]
async fn audit_finds_dropped_invalidations_and_nothing_else() {
    let dir = tempdir().unwrap();
    let sound = start(false, Engine::Sqlite, dir.path(), host()).await;
    let plants = Failpoints::new(&["drop-invalidation".to_owned()]).unwrap();
    let faulty = start(true, Engine::Sqlite, dir.path(), Host { plants, ..host() }).await;
    let mut clients = [Client::connect(&sound).await, Client::connect(&faulty).await];
    let count = |process: &Process, what: &str, cache: &str| {
        process.metric(&format!(r#"seawall_graph_audit_{what}_total{{cache="{cache}",after="1s"}}"#))
    };
    let mut targets = ids();
    eventually("a violation", async || {
        let id = targets.next().unwrap();
        for client in &mut clients {
            retried(client, &format!("ASSOC.COUNT {id} blocks")).await;
        }
        retried(&mut clients[0], &format!("ASSOC.ADD {id} blocks 1")).await;
        count(&faulty, "violations", "follower") > 0 && count(&sound, "checks", "leader") > 10
    })
    .await;
    assert_eq!(["follower", "leader"].map(|cache| count(&sound, "violations", cache)), [0, 0]);
}
