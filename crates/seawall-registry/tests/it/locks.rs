//! Sessions and locks: Consul's documents, who gets a lock, and what ends a session.

use std::time::Duration;

use seawall_registry::Config;
use seawall_testkit::clock::TestClock;
use tokio::time::timeout;

use crate::harness::{
    ConsulResponse, HANG, Registry, registry, registry_in, registry_in_time, registry_with,
};

async fn session(r: &Registry, body: &str) -> String {
    let answer = r.put("/v1/session/create", body).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()["ID"].as_str().unwrap().to_owned()
}

/// What a write of a key says: `true` or `false`.
async fn said(r: &Registry, path: &str, value: &str) -> bool {
    let answer = r.put(path, value).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    answer.text().parse().unwrap()
}

#[tokio::test]
async fn a_session_is_consuls_document() {
    let r = registry().await;
    let id = session(&r, r#"{"Name":"me","TTL":"30s"}"#).await;
    let expected = format!(
        r#"[{{"ID":"{id}","Name":"me","Node":"registry-1","LockDelay":15000000000,"Behavior":"release","TTL":"30s","NodeChecks":["serfHealth"],"ServiceChecks":null,"CreateIndex":4,"ModifyIndex":4}}]"#
    );
    for path in [format!("info/{id}"), "node/registry-1".into(), "list".into()] {
        let answer = r.get(&format!("/v1/session/{path}")).await;
        assert_eq!((answer.text(), answer.index()), (expected.as_str(), 4), "{path}");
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
async fn a_lock_is_held_by_one_and_counted() {
    let r = registry().await;
    let (a, b) = (session(&r, "").await, session(&r, "").await);
    assert!(said(&r, &format!("/v1/kv/lock?acquire={a}&flags=7"), "a").await);
    assert!(!said(&r, &format!("/v1/kv/lock?acquire={b}"), "b").await);
    assert_eq!(
        r.get("/v1/kv/lock").await.text(),
        format!(
            r#"[{{"LockIndex":1,"Key":"lock","Flags":7,"Value":"YQ==","Session":"{a}","CreateIndex":6,"ModifyIndex":6}}]"#
        )
    );
    assert!(said(&r, "/v1/kv/lock", "anyone").await, "a plain write does not look at locks");
    assert!(!said(&r, &format!("/v1/kv/lock?release={b}"), "b").await);
    assert!(said(&r, &format!("/v1/kv/lock?release={a}"), "free").await);
    assert!(said(&r, &format!("/v1/kv/lock?acquire={b}"), "b").await, "given back, so there is no delay");
    let lock = &r.get("/v1/kv/lock").await.json()[0];
    assert_eq!((&lock["LockIndex"], &lock["Session"]), (&2.into(), &b.into()));
}

#[tokio::test]
async fn a_lost_lock_rests_before_another_gets_it() {
    let r = registry().await;
    let rival = session(&r, "").await;
    for (delay, rests) in [("0s", false), ("10m", true)] {
        let holder = session(&r, &format!(r#"{{"LockDelay":"{delay}"}}"#)).await;
        assert!(said(&r, &format!("/v1/kv/{delay}?acquire={holder}"), "").await);
        r.done(&format!("/v1/session/destroy/{holder}"), "").await;
        assert_eq!(said(&r, &format!("/v1/kv/{delay}?acquire={rival}"), "").await, !rests, "{delay}");
    }
    let lock = format!(r#"[{{"KV":{{"Verb":"lock","Key":"10m","Session":"{rival}"}}}}]"#);
    let refused = r.put("/v1/txn", &lock).await;
    assert_eq!(
        (refused.status, refused.text()),
        (
            409,
            r#"{"Results":null,"Errors":[{"OpIndex":0,"What":"failed to lock key \"10m\" due to lock delay"}]}"#
        )
    );
}

#[tokio::test]
async fn a_check_that_is_not_reported_ends_the_session_it_guards() {
    let r = registry().await;
    r.web("web", "3s").await;
    let body = r#"{"ServiceChecks":[{"ID":"service:web"}],"Behavior":"delete"}"#;
    let id = session(&r, body).await;
    let shown = r.get(&format!("/v1/session/info/{id}")).await.json();
    assert_eq!(shown[0]["ServiceChecks"].to_string(), r#"[{"ID":"service:web","Namespace":""}]"#);
    assert!(said(&r, &format!("/v1/kv/leader?acquire={id}"), "me").await);
    let index = r.get("/v1/kv/leader").await.index();
    let gone = r.get(&format!("/v1/kv/leader?wait=1m&index={index}")).await;
    assert_eq!(gone.status, 404);
    assert_eq!(r.get("/v1/session/list").await.text(), "[]");
    let refused = r.put("/v1/session/create", body).await;
    assert_eq!((refused.status, refused.text()), (500, "Check 'service:web' is in critical state"));
}

#[tokio::test]
async fn a_session_nobody_renews_ends_and_its_keys_go_with_it() {
    let dir = tempfile::tempdir().unwrap();
    // Any faster, and an ordinary delay would look like a process pause, which renews every session.
    let clock = TestClock::with_speed(4);
    let r = registry_in_time(dir.path(), Config::default(), clock).await.unwrap();
    let id = session(&r, r#"{"TTL":"10s","Behavior":"delete"}"#).await;
    assert!(said(&r, &format!("/v1/kv/leader?acquire={id}"), "me").await);
    let index = r.get("/v1/kv/leader").await.index();
    let gone = r.get(&format!("/v1/kv/leader?wait=1m&index={index}")).await;
    assert_eq!(gone.status, 404);
    assert_eq!(r.counted("sessions_expired_total"), 1);
    assert_eq!(r.put(&format!("/v1/session/renew/{id}"), "").await.status, 404);
}

#[tokio::test]
async fn sessions_and_locks_outlive_a_restart_and_no_id_comes_twice() {
    let dir = tempfile::tempdir().unwrap();
    let r = registry_in(dir.path(), Config::default()).await.unwrap();
    let id = session(&r, r#"{"TTL":"10s"}"#).await;
    assert!(said(&r, &format!("/v1/kv/lock?acquire={id}"), "me").await);
    let before = (r.get("/v1/kv/lock").await.body, r.get("/v1/session/list").await.body);
    r.stop().await;
    let r = registry_in(dir.path(), Config::default()).await.unwrap();
    assert_eq!((r.get("/v1/kv/lock").await.body, r.get("/v1/session/list").await.body), before);
    assert_eq!(r.put(&format!("/v1/session/renew/{id}"), "").await.status, 200);
    let other = session(&r, "").await;
    assert!(!said(&r, &format!("/v1/kv/lock?acquire={other}"), "other").await);
}

#[tokio::test]
async fn more_sessions_than_instances_are_refused() {
    let r = registry_with(Config { instances_max: 2, ..Config::default() }).await;
    session(&r, "").await;
    session(&r, "").await;
    let third = r.put("/v1/session/create", "").await;
    assert_eq!((third.status, third.text()), (503, "the registry holds 2 sessions and takes no more"));
}

/// What Patroni asks of Consul, in its own bytes: two PostgreSQL servers, of which one leads.
#[tokio::test]
async fn two_postgresql_servers_agree_on_a_leader_as_patroni_does_it() {
    let r = registry().await;
    assert_eq!(r.get("/v1/agent/self").await.json()["Config"]["SessionTTLMin"], 10_000_000_000_u64);
    let create = |name: &str, ttl: &str| {
        format!(
            r#"{{"name": "main-{name}", "checks": [], "lockdelay": "0.001s", "behavior": "delete", "ttl": "{ttl}s"}}"#
        )
    };
    let short = r.put("/v1/session/create", &create("a", "5.0")).await;
    assert!(short.status == 500 && short.text().starts_with("Invalid Session TTL"), "{}", short.text());
    let (a, b) = (session(&r, &create("a", "15.0")).await, session(&r, &create("b", "15.0")).await);

    // Nobody has set the cluster up yet; the first one does.
    let empty = r.get("/v1/kv/service/main/?recurse=1").await;
    assert!(empty.status == 404 && empty.index() >= 1);
    assert!(said(&r, "/v1/kv/service/main/initialize?cas=0", "7001").await);
    assert!(!said(&r, "/v1/kv/service/main/initialize?cas=0", "7002").await);
    for (name, id) in [("a", &a), ("b", &b)] {
        let member = format!("/v1/kv/service/main/members/{name}?acquire={id}");
        assert!(said(&r, &member, r#"{"role":"replica"}"#).await);
    }
    let lead = |id: &str| format!("/v1/kv/service/main/leader?acquire={id}");
    assert!(said(&r, &lead(&a), "a").await);
    assert!(!said(&r, &lead(&b), "b").await);
    let all = r.get("/v1/kv/service/main/?recurse=1&consistent=1").await.json();
    let leader = all.as_array().unwrap().iter().find(|e| e["Key"] == "service/main/leader").unwrap().clone();
    assert_eq!((&leader["Session"], &leader["Value"]), (&a.clone().into(), &"YQ==".into()));

    // The follower watches the leader's key; the leader's rounds do not wake it.
    let watch = format!("/v1/kv/service/main/leader?index={}&wait=10.0s", leader["ModifyIndex"]);
    let mut watching = std::pin::pin!(r.get(&watch));
    assert_eq!(r.put(&format!("/v1/session/renew/{a}"), "").await.status, 200);
    assert!(said(&r, "/v1/kv/service/main/status", r#"{"optime":1}"#).await);
    assert!(said(&r, &lead(&a), "a").await);
    assert!(timeout(Duration::from_millis(300), &mut watching).await.is_err());

    // The leader steps down, then the next one dies.
    let resign = format!("/v1/kv/service/main/leader?cas={}", leader["ModifyIndex"]);
    assert_eq!(r.call("DELETE", &resign, b"").await.text(), "true");
    assert_eq!(timeout(HANG, watching).await.unwrap().status, 404);
    assert!(said(&r, &lead(&b), "b").await);
    r.done(&format!("/v1/session/destroy/{b}"), "").await;
    let left = r.get("/v1/kv/service/main/?keys").await.json().to_string();
    assert!(left.contains("members/a") && !left.contains("members/b") && !left.contains("leader"), "{left}");

    // Who comes back with a dead session is told so in the words Patroni compares.
    let stale = r.put(&lead(&b), "b").await;
    assert!(stale.status == 500 && stale.text().starts_with("invalid session"), "{}", stale.text());
    assert_eq!(r.put(&format!("/v1/session/renew/{b}"), "").await.status, 404);
}
