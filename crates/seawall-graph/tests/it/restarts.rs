//! Tests of startup, restarts, crashes and hand-overs: acknowledged writes survive, and a leader is
//! soon available.

use seawall_cluster::lease::TTL;
use seawall_graph::Config;
use seawall_net::host::{Host, chain};
use seawall_net::listener_config::ListenerConfig;
use seawall_store::{Batch, Expect, Op, Sql};
use seawall_testkit::clock::ManualClock;
use seawall_testkit::free_address;
use serde_json::json;
use tempfile::tempdir;

use crate::model::Engine;
use crate::support::{Process, TIMEOUT, TestLeader, config, eventually, files, host, open_shard};

/// Creates a user over HTTP.
async fn add(p: &Process, name: &str) -> String {
    let body = json!({ "type": "user", "fields": { "name": name } }).to_string();
    let (status, created) = p.request("POST", "/v1/objects", &body).await;
    assert_eq!(status, 201, "{created}");
    created["id"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn writes_are_visible_on_both_ports_after_restart() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(2), dir.path()).await;
    let ann = add(&p, "ann").await;
    let ben = p.redis("OBJ.ADD user FIELDS name ben").await;
    let ben = ben.strip_prefix(':').unwrap();
    assert_eq!(p.redis(&format!("ASSOC.ADD {ann} follows {ben} TIME 7")).await, ":1");
    p.stop().await;
    for _ in 0..2 {
        let p = Process::start(config(2), dir.path()).await;
        let (status, object) = p.request("GET", &format!("/v1/objects/{ann}"), "").await;
        assert_eq!((status, &object["fields"]["name"]), (200, &json!("ann")), "{object}");
        assert_eq!(p.redis(&format!("ASSOC.COUNT {ben} followed_by")).await, ":1");
        let (_, body) = p.request("GET", &format!("/v1/assocs/{ann}/follows/count"), "").await;
        assert_eq!(body["count"], 1, "{body}");
        let lists = format!(r#"{{"type":"follows","ids":["{ben}","{ann}"]}}"#);
        assert_eq!(p.request("POST", "/v1/assocs/counts", &lists).await, (200, json!({"counts": [0, 1]})));
        p.stop().await;
    }
}

#[tokio::test]
async fn cache_metrics_and_shard_status_are_reported() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(2), dir.path()).await;
    let ann = add(&p, "ann").await;
    for _ in 0..3 {
        p.request("GET", &format!("/v1/objects/{ann}"), "").await;
    }
    let hits = r#"seawall_graph_cache_hits_total{cache="follower"}"#;
    eventually("hits of the follower", async || p.metric(hits) >= 2).await;
    eventually("misses of the leader", async || {
        p.metric(r#"seawall_graph_cache_misses_total{cache="leader"}"#) >= 1
    })
    .await;
    let bytes = r#"seawall_graph_cache_bytes{cache="leader"}"#;
    eventually("bytes of the leader", async || p.metric(bytes) > 0).await;
    assert_eq!(p.metric("seawall_graph_leads"), 1);
    assert_eq!(p.metric(r#"seawall_graph_writes_total{outcome="done"}"#), 1);
    let (status, shards) = p.request("GET", "/v1/shards", "").await;
    assert_eq!(status, 200);
    let text = shards.to_string();
    assert!(text.contains(r#""level":0"#) && text.contains(r#""reads":"closed""#), "{text}");
    p.stop().await;
}

#[tokio::test]
async fn leader_of_an_older_release_gets_http_and_is_named_on_resp() {
    const LEAD: Sql = Sql {
        name: "lead",
        text: "INSERT INTO graph_leader (hk, holder, address, renewed_at) VALUES ($1, 'old', $2, 0)",
    };
    // A process on another store stands for it, and the stopped clock keeps its lease alive.
    let (old_dir, dir) = (tempdir().unwrap(), tempdir().unwrap());
    let (old, shard) = (Process::start(config(1), old_dir.path()).await, open_shard(dir.path(), 1, 0));
    let args = vec![shard.hk_min().into(), format!("{} {}", old.http, old.resp).into()];
    let ops = vec![Op { sql: &LEAD, args, expect: Expect::Any }];
    drop(
        shard
            .write(
                Batch { hk: shard.hk_min(), key: None, owned: None, ops, tell: Vec::new() },
                host().clock.now() + TIMEOUT,
            )
            .await,
    );
    let host = Host { clock: ManualClock::new(), ..host() };
    let new = Process::try_start_on(config(1), Engine::Sqlite, dir.path(), host).await.unwrap();
    let ann = add(&new, "ann").await;
    assert_eq!(old.request("GET", &format!("/v1/objects/{ann}"), "").await.0, 200);
    let refusal = new.redis(&format!("ASSOC.COUNT {ann} follows")).await;
    assert_eq!(refusal, format!("-LOADING this process is a standby; the leader is {}", old.resp));
}

#[tokio::test]
async fn survivor_takes_over_after_kill_without_losing_writes() {
    let dir = tempdir().unwrap();
    let first = Process::start(config(2), dir.path()).await;
    let second = Process::start(config(2), dir.path()).await;
    let mut created = Vec::new();
    for n in 0..20 {
        created.push(add(&first, &format!("user {n}")).await);
    }
    first.kill();
    // The lease was not released, so it must expire.
    assert!(TTL < TIMEOUT);
    eventually("it leads all ranges", async || second.metric("seawall_graph_ranges_owned") == 256).await;
    second.wait_for_state("ready").await;
    for id in created {
        assert_eq!(second.request("GET", &format!("/v1/objects/{id}"), "").await.0, 200);
    }
    second.stop().await;
}

#[tokio::test]
async fn restart_on_same_address_skips_the_lease_wait() {
    let dir = tempdir().unwrap();
    let same_ports = Config {
        listener: ListenerConfig { listen: free_address().unwrap(), ..config(1).listener },
        resp_listen: free_address().unwrap(),
        ..config(1)
    };
    let first = Process::start(same_ports.clone(), dir.path()).await;
    let ann = add(&first, "ann").await;
    first.kill();
    // The ports are freed only once the runtime has dropped them.
    let mut started = None;
    eventually("the ports", async || {
        started = Process::try_start(same_ports.clone(), dir.path()).await.ok();
        started.is_some()
    })
    .await;
    let second = started.unwrap();
    assert_eq!(second.state(), "ready", "it leads as soon as it has started");
    assert_eq!(second.request("GET", &format!("/v1/objects/{ann}"), "").await.0, 200);
    second.stop().await;
}

#[tokio::test]
async fn startup_errors_name_the_cause() {
    let dir = tempdir().unwrap();
    let start_error =
        async |config: Config| chain(&Process::try_start(config, dir.path()).await.err().unwrap());
    let missing = Config { schema: dir.path().join("nowhere.toml"), ..config(1) };
    let text = start_error(missing).await;
    assert!(text.contains("graph.schema") && text.contains("nowhere.toml"), "{text}");
    let broken = dir.path().join("broken.toml");
    std::fs::write(&broken, "[object.user]\nnumber = \"one\"\n").unwrap();
    let text = start_error(Config { schema: broken, ..config(1) }).await;
    assert!(text.contains("broken.toml") && text.contains("number"), "{text}");
    let p = Process::start(config(1), dir.path()).await;
    p.stop().await;
    let text = start_error(config(3)).await;
    assert!(text.contains("created as one of 1 shards"), "{text}");
}

#[tokio::test]
async fn schema_file_applies_from_the_first_start() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("songs.toml");
    std::fs::write(
        &file,
        "[object.song]\nnumber = 1\nfields.title = { number = 1, type = \"text\", max = 100 }\n",
    )
    .unwrap();
    let p = Process::start(Config { schema: file, ..config(1) }, dir.path()).await;
    let id = p.redis("OBJ.ADD song FIELDS title hey").await;
    assert!(id.starts_with(':'), "{id}");
    assert!(p.redis("OBJ.ADD user FIELDS name ann").await.starts_with("-ERR"));
    p.stop().await;
    // Without the file, the stored schema applies instead of the built-in one.
    let p = Process::start(config(1), dir.path()).await;
    assert!(p.redis("OBJ.ADD song FIELDS title ho").await.starts_with(':'));
    p.stop().await;
}

#[tokio::test]
async fn service_without_listeners_leads_and_hands_over() {
    let dir = tempdir().unwrap();
    let host = host();
    let service = seawall_graph::open(&config(1), &host, files(dir.path(), &host)).await.unwrap();
    assert!(service.upstream().is_leader());
    let other = TestLeader::new(1, dir.path()).await;
    host.tasks.stop(std::time::Duration::ZERO);
    eventually("taking over", async || other.upstream.ownership().view().terms().count() == 256).await;
    other.stop().await;
}
