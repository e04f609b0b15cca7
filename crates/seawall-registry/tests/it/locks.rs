//! Sessions and locks: response format, acquisition and invalidation.

use std::time::Duration;

use seawall_registry::Config;
use seawall_registry::leases::TICK;
use seawall_testkit::clock::ManualClock;
use seawall_testkit::wait::eventually;
use tokio::time::timeout;

use crate::harness::{
    ConsulResponse, HANG, TestRegistry, registry, registry_in, registry_with, registry_with_clock, run_clock,
};

async fn acquire(r: &TestRegistry, key: &str, session: &str, value: &str) -> bool {
    put_bool(r, &format!("/v1/kv/{key}?acquire={session}"), value).await
}

/// Writes a key and returns the boolean response.
async fn put_bool(r: &TestRegistry, path: &str, value: &str) -> bool {
    let response = r.put(path, value).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.text().parse().unwrap()
}

#[tokio::test]
async fn session_response_matches_consul_format() {
    let r = registry().await;
    let id = r.session(r#"{"Name":"me","TTL":"30s"}"#).await;
    let expected = format!(
        r#"[{{"ID":"{id}","Name":"me","Node":"registry-1","LockDelay":15000000000,"Behavior":"release","TTL":"30s","NodeChecks":["serfHealth"],"ServiceChecks":null,"CreateIndex":4,"ModifyIndex":4}}]"#
    );
    for path in [format!("info/{id}"), "node/registry-1".into(), "list".into()] {
        let response = r.get(&format!("/v1/session/{path}")).await;
        assert_eq!((response.text(), response.index()), (expected.as_str(), 4), "{path}");
    }
    assert_eq!(r.put(&format!("/v1/session/renew/{id}"), "").await.text(), expected);
    for _ in 0..2 {
        assert_eq!(r.put(&format!("/v1/session/destroy/{id}"), "").await.text(), "true");
    }
    assert_eq!(r.get(&format!("/v1/session/info/{id}")).await.text(), "[]");
    let renewed = r.put(&format!("/v1/session/renew/{id}"), "").await;
    assert_eq!((renewed.status, renewed.text()), (404, format!("Session id '{id}' not found").as_str()));
}

#[tokio::test]
async fn lock_is_exclusive_and_increments_lock_index() {
    let r = registry().await;
    let (a, b) = (r.session("").await, r.session("").await);
    assert!(put_bool(&r, &format!("/v1/kv/lock?acquire={a}&flags=7"), "a").await);
    assert!(!acquire(&r, "lock", &b, "b").await);
    assert_eq!(
        r.get("/v1/kv/lock").await.text(),
        format!(
            r#"[{{"LockIndex":1,"Key":"lock","Flags":7,"Value":"YQ==","Session":"{a}","CreateIndex":6,"ModifyIndex":6}}]"#
        )
    );
    assert!(put_bool(&r, "/v1/kv/lock", "anyone").await, "a plain write ignores locks");
    assert!(!put_bool(&r, &format!("/v1/kv/lock?release={b}"), "b").await);
    assert!(put_bool(&r, &format!("/v1/kv/lock?release={a}"), "free").await);
    assert!(acquire(&r, "lock", &b, "b").await, "a released lock has no delay");
    let lock = &r.get("/v1/kv/lock").await.json()[0];
    assert_eq!((&lock["LockIndex"], &lock["Session"]), (&2.into(), &b.into()));
}

#[tokio::test]
async fn lock_delay_blocks_acquisition_after_invalidation() {
    let r = registry().await;
    let rival = r.session("").await;
    for (delay, is_delayed) in [("0s", false), ("10m", true)] {
        let holder = r.session(&format!(r#"{{"LockDelay":"{delay}"}}"#)).await;
        assert!(acquire(&r, delay, &holder, "").await);
        r.put_ok(&format!("/v1/session/destroy/{holder}"), "").await;
        assert_eq!(acquire(&r, delay, &rival, "").await, !is_delayed, "{delay}");
    }
    let lock = format!(r#"[{{"KV":{{"Verb":"lock","Key":"10m","Session":"{rival}"}}}}]"#);
    let response = r.put("/v1/txn", &lock).await;
    assert_eq!(
        (response.status, response.text()),
        (
            409,
            r#"{"Results":null,"Errors":[{"OpIndex":0,"What":"failed to lock key \"10m\" due to lock delay"}]}"#
        )
    );
}

#[tokio::test]
async fn expired_check_invalidates_its_session() {
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::new();
    let r = registry_with_clock(dir.path(), Config::default(), clock.clone()).await.unwrap();
    r.register_web("web", "500ms").await;
    let body = r#"{"ServiceChecks":[{"ID":"service:web"}],"Behavior":"delete"}"#;
    let id = r.session(body).await;
    let info = r.get(&format!("/v1/session/info/{id}")).await.json();
    assert_eq!(info[0]["ServiceChecks"].to_string(), r#"[{"ID":"service:web","Namespace":""}]"#);
    assert!(acquire(&r, "leader", &id, "me").await);
    let index = r.get("/v1/kv/leader").await.index();
    let deleted = run_clock(&clock, r.get(&format!("/v1/kv/leader?wait=1m&index={index}"))).await;
    assert_eq!(deleted.status, 404);
    assert_eq!(r.get("/v1/session/list").await.text(), "[]");
    let response = r.put("/v1/session/create", body).await;
    assert_eq!((response.status, response.text()), (500, "Check 'service:web' is in critical state"));
}

#[tokio::test]
async fn expired_session_deletes_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let clock = ManualClock::new();
    let r = registry_with_clock(dir.path(), Config::default(), clock.clone()).await.unwrap();
    let id = r.session(r#"{"TTL":"10s","Behavior":"delete"}"#).await;
    assert!(acquire(&r, "leader", &id, "me").await);
    let index = r.get("/v1/kv/leader").await.index();
    let watch = format!("/v1/kv/leader?wait=1m&index={index}");
    let expire = eventually("the session expires", async || {
        // One step per tick: over a second between two ticks is a process pause, which renews every session.
        clock.advance(Duration::from_millis(500));
        tokio::time::sleep(TICK).await;
        r.metric("sessions_expired_total") > 0
    });
    let (deleted, ()) = tokio::join!(r.get(&watch), expire);
    assert_eq!(deleted.status, 404);
    assert_eq!(r.metric("sessions_expired_total"), 1);
    assert_eq!(r.put(&format!("/v1/session/renew/{id}"), "").await.status, 404);
}

#[tokio::test]
async fn sessions_and_locks_survive_restart_with_unique_ids() {
    let dir = tempfile::tempdir().unwrap();
    let r = registry_in(dir.path(), Config::default()).await.unwrap();
    let id = r.session(r#"{"TTL":"10s"}"#).await;
    assert!(acquire(&r, "lock", &id, "me").await);
    let before = (r.get("/v1/kv/lock").await.body, r.get("/v1/session/list").await.body);
    r.stop().await;
    let r = registry_in(dir.path(), Config::default()).await.unwrap();
    assert_eq!((r.get("/v1/kv/lock").await.body, r.get("/v1/session/list").await.body), before);
    assert_eq!(r.put(&format!("/v1/session/renew/{id}"), "").await.status, 200);
    let other = r.session("").await;
    assert!(!acquire(&r, "lock", &other, "other").await);
}

#[tokio::test]
async fn sessions_beyond_instances_max_are_rejected() {
    let r = registry_with(Config { instances_max: 2, ..Config::default() }).await;
    r.session("").await;
    r.session("").await;
    let third = r.put("/v1/session/create", "").await;
    assert_eq!((third.status, third.text()), (503, "the registry has reached its limit of 2 sessions"));
}

/// Replays Patroni's requests for two PostgreSQL servers electing a leader.
#[tokio::test]
async fn patroni_leader_election_works() {
    let r = registry().await;
    assert_eq!(r.get("/v1/agent/self").await.json()["Config"]["SessionTTLMin"], 10_000_000_000_u64);
    let create = |name: &str, ttl: &str| {
        format!(
            r#"{{"name": "main-{name}", "checks": [], "lockdelay": "0.001s", "behavior": "delete", "ttl": "{ttl}s"}}"#
        )
    };
    let short = r.put("/v1/session/create", &create("a", "5.0")).await;
    assert!(short.status == 500 && short.text().starts_with("Invalid Session TTL"), "{}", short.text());
    let (a, b) = (r.session(&create("a", "15.0")).await, r.session(&create("b", "15.0")).await);

    // The cluster is uninitialized; the first server initializes it.
    let empty = r.get("/v1/kv/service/main/?recurse=1").await;
    assert!(empty.status == 404 && empty.index() >= 1);
    assert!(put_bool(&r, "/v1/kv/service/main/initialize?cas=0", "7001").await);
    assert!(!put_bool(&r, "/v1/kv/service/main/initialize?cas=0", "7002").await);
    for (name, id) in [("a", &a), ("b", &b)] {
        let member = format!("/v1/kv/service/main/members/{name}?acquire={id}");
        assert!(put_bool(&r, &member, r#"{"role":"replica"}"#).await);
    }
    let acquire_path = |id: &str| format!("/v1/kv/service/main/leader?acquire={id}");
    assert!(put_bool(&r, &acquire_path(&a), "a").await);
    assert!(!put_bool(&r, &acquire_path(&b), "b").await);
    let all = r.get("/v1/kv/service/main/?recurse=1&consistent=1").await.json();
    let leader = all.as_array().unwrap().iter().find(|e| e["Key"] == "service/main/leader").unwrap().clone();
    assert_eq!((&leader["Session"], &leader["Value"]), (&a.clone().into(), &"YQ==".into()));

    // The follower watches the leader key; the leader's periodic writes do not wake it.
    let watch = format!("/v1/kv/service/main/leader?index={}&wait=300.0s", leader["ModifyIndex"]);
    let mut watching = std::pin::pin!(r.get(&watch));
    assert_eq!(r.put(&format!("/v1/session/renew/{a}"), "").await.status, 200);
    assert!(put_bool(&r, "/v1/kv/service/main/status", r#"{"optime":1}"#).await);
    assert!(put_bool(&r, &acquire_path(&a), "a").await);
    assert!(timeout(Duration::from_millis(300), &mut watching).await.is_err());

    // The leader steps down, then the next one dies.
    let resign = format!("/v1/kv/service/main/leader?cas={}", leader["ModifyIndex"]);
    assert_eq!(r.call("DELETE", &resign, b"").await.text(), "true");
    assert_eq!(timeout(HANG, watching).await.unwrap().status, 404);
    assert!(put_bool(&r, &acquire_path(&b), "b").await);
    r.put_ok(&format!("/v1/session/destroy/{b}"), "").await;
    let remaining = r.get("/v1/kv/service/main/?keys").await.json().to_string();
    assert!(
        remaining.contains("members/a") && !remaining.contains("members/b") && !remaining.contains("leader"),
        "{remaining}"
    );

    // A destroyed session gets the error message that Patroni matches on.
    let stale = r.put(&acquire_path(&b), "b").await;
    assert!(stale.status == 500 && stale.text().starts_with("invalid session"), "{}", stale.text());
    assert_eq!(r.put(&format!("/v1/session/renew/{b}"), "").await.status, 404);
}
