//! Durability: restarts, snapshots, the data directory lock and the legacy import.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_registry::Config;
use seawall_registry::config::ClusterConfig;
use seawall_registry::leases::TICK;
use seawall_registry::machine::Machine;
use seawall_store::{Batch, Expect, Files, Migration, Op, Options, Sql, Value, WriteOutcome, hk};
use seawall_testkit::clock::ManualClock;
use seawall_testkit::http;
use seawall_testkit::wait::eventually;

use crate::harness::{ConsulResponse, HANG, TestRegistry, registry_in, registry_with_clock, run_clock};

async fn start_in(dir: &tempfile::TempDir) -> TestRegistry {
    registry_in(dir.path(), Config::default()).await.unwrap()
}

#[tokio::test]
async fn restart_keeps_state_and_resets_ttls() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::new());
    let start = async || registry_with_clock(dir.path(), Config::default(), clock.clone()).await.unwrap();
    let r = start().await;
    r.register_web("web", "800ms").await;
    r.put_ok("/v1/kv/a", "1").await;
    let (service, key) = (r.get("/v1/health/service/web").await, r.get("/v1/kv/a").await);
    let node = r.get("/v1/agent/self").await.json()["Config"]["NodeID"].clone();
    r.stop().await;
    // Down for longer than the TTL; that downtime must not expire the check.
    clock.advance(Duration::from_millis(1000));
    let r = start().await;
    let restored = r.get("/v1/health/service/web?passing").await;
    assert_eq!((restored.index(), restored.body), (service.index(), service.body));
    assert_eq!(r.get("/v1/kv/a").await.body, key.body);
    assert_eq!(r.get("/v1/agent/self").await.json()["Config"]["NodeID"], node);
    clock.advance(Duration::from_millis(400));
    tokio::time::sleep(3 * TICK).await;
    assert_eq!(r.count("/v1/health/service/web?passing").await, 1);
    let index = service_index(&r).await;
    let expired =
        run_clock(&clock, r.get(&format!("/v1/health/service/web?passing&wait=1m&index={index}"))).await;
    assert_eq!(expired.text(), "[]", "the reset TTL still expires");
}

async fn service_index(r: &TestRegistry) -> u64 {
    r.get("/v1/health/service/web").await.index()
}

#[tokio::test]
async fn tombstone_index_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let r = start_in(&dir).await;
    r.register_web("web", "10m").await;
    r.put_ok("/v1/agent/service/deregister/web", "").await;
    let deleted_index = service_index(&r).await;
    r.stop().await;
    assert_eq!(start_in(&dir).await.get("/v1/health/service/web").await.index(), deleted_index);
}

#[tokio::test]
async fn second_registry_on_same_directory_fails_to_start() {
    let dir = tempfile::tempdir().unwrap();
    let first = start_in(&dir).await;
    first.put_ok("/v1/kv/a", "first").await;
    let second = registry_in(dir.path(), Config::default()).await.err().expect("the directory is locked");
    let message = seawall_net::host::chain(&second);
    assert!(message.contains("cannot use") && message.contains("registry"), "{message}");
    first.put_ok("/v1/kv/a", "still first").await;
}

/// Writes enough commands to trigger a snapshot, so the restart loads a snapshot plus the log tail.
#[tokio::test]
async fn snapshot_compacts_the_log_without_data_loss() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = ClusterConfig { log_max: 128 << 10, ..ClusterConfig::default() };
    let r = registry_in(dir.path(), Config { cluster, ..Config::default() }).await.unwrap();
    r.register_web("web", "10m").await;
    // 4,160 writes of about 60 bytes.
    let mut writers = tokio::task::JoinSet::new();
    for n in 0..64 {
        writers.spawn(write_loop(r.addr, n, 65));
    }
    writers.join_all().await;
    eventually("a snapshot is written", async || r.metric("snapshots_total") > 0).await;
    r.put_ok("/v1/kv/after", "1").await;
    let before = (r.get("/v1/kv/?recurse").await.body, r.get("/v1/health/service/web").await.body);
    r.stop().await;
    let r = start_in(&dir).await;
    assert!((r.get("/v1/kv/?recurse").await.body, r.get("/v1/health/service/web").await.body) == before);
    assert_eq!(r.count("/v1/kv/?keys").await as u64, 64 * 10 + 1);
}

/// Writes `times` values to ten keys over one connection.
async fn write_loop(addr: std::net::SocketAddr, n: u64, times: u64) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(addr).await.unwrap();
    let mut buffer = [0; 1024];
    for i in 0..times {
        let body = i.to_string();
        let request = http::encode("PUT", &format!("/v1/kv/k/{n}/{}", i % 10), "", body.as_bytes());
        stream.write_all(&request).await.unwrap();
        let mut read = 0;
        while !buffer[..read].ends_with(b"\r\n\r\ntrue") {
            let n = stream.read(&mut buffer[read..]).await.unwrap();
            assert!(n > 0, "closed after {}", String::from_utf8_lossy(&buffer[..read]));
            read += n;
        }
    }
}

const LEGACY_SCHEMA: &[Migration] = &[Migration {
    version: 1,
    sql: "CREATE TABLE registry_log (
              hk BIGINT NOT NULL, idx BIGINT NOT NULL, command BYTEA NOT NULL,
              PRIMARY KEY (hk, idx));
          CREATE TABLE registry_snapshot (
              hk BIGINT NOT NULL, idx BIGINT NOT NULL, part BIGINT NOT NULL, parts BIGINT NOT NULL,
              body BYTEA NOT NULL,
              PRIMARY KEY (hk, idx, part));",
}];
const LEGACY_PUT: Sql =
    Sql { name: "earlier put", text: "INSERT INTO registry_log (hk, idx, command) VALUES ($1, $2, $3)" };

#[tokio::test]
async fn legacy_state_is_imported_even_after_aborted_start() {
    let dir = tempfile::tempdir().unwrap();
    {
        let clock = Arc::new(SystemClock::new());
        let deadline = clock.now() + HANG;
        let options = Options { data: dir.path().to_owned(), clock, seed: 7, plants: Default::default() };
        let set = Files::new(options).open("registry", 1, LEGACY_SCHEMA).unwrap();
        let hk = hk(b"registry");
        let command = b"\x01{\"Put\":{\"key\":\"a\",\"value\":\"MQ==\",\"flags\":0,\"cas\":null}}".to_vec();
        let args = vec![Value::Int(hk), Value::Int(Machine::new().index() as i64 + 1), Value::Blob(command)];
        let ops = vec![Op { sql: &LEGACY_PUT, args, expect: Expect::Any }];
        let batch = Batch { hk, key: None, owned: None, ops, tell: Vec::new() };
        let written = set.of(hk).write(batch, deadline).await;
        assert!(matches!(written, WriteOutcome::Committed { .. }), "{written:?}");
    }
    std::fs::create_dir(dir.path().join("registry")).unwrap();
    let r = start_in(&dir).await;
    assert_eq!(r.get("/v1/kv/a?raw").await.text(), "1");
    r.put_ok("/v1/kv/a", "2").await;
    r.stop().await;
    assert_eq!(start_in(&dir).await.get("/v1/kv/a?raw").await.text(), "2");
}
