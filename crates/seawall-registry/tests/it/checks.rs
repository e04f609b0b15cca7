//! Health checks: heartbeats, TTL expiry, maintenance mode and aggregated status.

use seawall_registry::Config;
use seawall_registry::leases::TICK;
use seawall_testkit::clock::ManualClock;

use crate::harness::{ConsulResponse, TestRegistry, registry, registry_with_clock, run_clock};

async fn status(r: &TestRegistry) -> (String, String) {
    let checks = r.get("/v1/health/checks/web").await.json();
    let text = |key: &str| checks[0][key].as_str().unwrap().to_owned();
    (text("Status"), text("Output"))
}

#[tokio::test]
async fn expired_ttl_turns_critical_and_wakes_watchers() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::new());
    let r = registry_with_clock(dir.path(), Config::default(), clock.clone()).await.unwrap();
    r.register_web("web", "500ms").await;
    assert_eq!(status(&r).await.0, "passing");
    let index = r.get("/v1/health/service/web?passing").await.index();
    let expired =
        run_clock(&clock, r.get(&format!("/v1/health/service/web?passing&wait=1m&index={index}"))).await;
    assert_eq!(expired.text(), "[]");
    assert_eq!(status(&r).await, ("critical".into(), "TTL expired".into()));
    r.put_ok("/v1/agent/check/pass/service:web?note=back", "").await;
    assert_eq!(status(&r).await, ("passing".into(), "back".into()));
}

#[tokio::test]
async fn heartbeats_keep_check_passing_without_log_entries() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::new());
    let r = registry_with_clock(dir.path(), Config::default(), clock.clone()).await.unwrap();
    r.register_web("web", "1s").await;
    let (index, commands) = (r.get("/v1/health/service/web").await.index(), r.metric("commands_total"));
    for _ in 0..15 {
        r.put_ok("/v1/agent/check/pass/service:web", "").await;
        clock.advance(TICK);
        tokio::time::sleep(TICK).await;
    }
    assert_eq!(r.get("/v1/health/service/web").await.index(), index);
    assert_eq!((r.metric("commands_total"), r.metric("heartbeats_total")), (commands, 15));
}

#[tokio::test]
async fn check_updates_set_status_and_output() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    for (path, body, expected) in [
        ("/v1/agent/check/warn/service:web?note=slow", "", ("warning", "slow")),
        ("/v1/agent/check/fail/service%3Aweb", "", ("critical", "")),
        ("/v1/agent/check/update/service:web", r#"{"Status":"passing","Output":"ok"}"#, ("passing", "ok")),
        ("/v1/agent/check/pass/service:web?note=a+text+alone", "", ("passing", "a text alone")),
    ] {
        r.put_ok(path, body).await;
        let (status, output) = status(&r).await;
        assert_eq!((status.as_str(), output.as_str()), expected, "{path}");
    }
    let long = format!(r#"{{"Status":"warning","Output":"{}"}}"#, "é".repeat(3000));
    r.put_ok("/v1/agent/check/update/service:web", &long).await;
    assert!(status(&r).await.1.ends_with("é ... (captured 4096 of 6000 bytes)"));
}

#[tokio::test]
async fn unknown_ids_get_consul_error_messages() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    r.put_ok("/v1/agent/service/maintenance/web?enable=true", "").await;
    for (path, code, text) in [
        (
            "/v1/agent/check/pass/web",
            404,
            "Unknown check ID \"web\". Ensure that the check ID is passed, not the check name.",
        ),
        (
            "/v1/agent/service/deregister/nope",
            404,
            "Unknown service ID \"nope\". Ensure that the service ID is passed, not the service name.",
        ),
        (
            "/v1/agent/service/deregister/consul",
            404,
            "Unknown service ID \"consul\". Ensure that the service ID is passed, not the service name.",
        ),
        (
            "/v1/agent/check/pass/_service_maintenance:web",
            500,
            "CheckID \"_service_maintenance:web\" does not have associated TTL",
        ),
        ("/v1/agent/service/maintenance/web", 400, "Missing value for enable"),
        ("/v1/agent/service/maintenance/web?enable=x", 400, "Invalid value for enable: \"x\""),
    ] {
        let response = r.put(path, "").await;
        assert_eq!((response.status, response.text()), (code, text));
        assert_eq!(response.header("Content-Type"), Some("text/plain; charset=utf-8"));
    }
}

#[tokio::test]
async fn maintenance_mode_adds_and_removes_critical_check() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    r.put_ok("/v1/agent/service/maintenance/web?enable=true&reason=new+disk", "").await;
    assert_eq!(r.get("/v1/health/service/web?passing").await.text(), "[]");
    let check = &r.get("/v1/agent/checks").await.json()["_service_maintenance:web"];
    assert_eq!((&check["Status"], &check["Notes"]), (&"critical".into(), &"new disk".into()));
    let health = r.get("/v1/agent/health/service/id/web").await;
    assert_eq!((health.status, &health.json()["AggregatedStatus"]), (503, &"maintenance".into()));
    for _ in 0..2 {
        r.put_ok("/v1/agent/service/maintenance/web?enable=false", "").await;
    }
    assert_eq!(r.count("/v1/health/service/web?passing").await, 1);
}

#[tokio::test]
async fn aggregated_health_maps_to_status_codes() {
    let r = registry().await;
    r.register_web("a", "10m").await;
    r.register_web("b", "10m").await;
    let health = async |path: &str| {
        let response = r.get(&format!("/v1/agent/health/service/{path}?format=text")).await;
        (response.status, response.text().to_owned())
    };
    assert_eq!(health("name/web").await, (200, "passing".into()));
    r.put_ok("/v1/agent/check/warn/service:b", "").await;
    assert_eq!(health("name/web").await, (429, "warning".into()));
    assert_eq!(health("id/a").await, (200, "passing".into()));
    r.put_ok("/v1/agent/check/fail/service:a", "").await;
    assert_eq!(health("name/web").await, (503, "critical".into()));
    assert_eq!(health("name/nope").await, (404, "ServiceName nope Not Found".into()));
    let list = r.get("/v1/agent/health/service/name/web").await;
    assert_eq!((list.status, list.json().as_array().unwrap().len()), (503, 2));
    assert_eq!(list.json()[0]["Service"]["ID"], "a");
    let missing = r.get("/v1/agent/health/service/id/nope").await;
    assert_eq!((missing.status, &missing.json()["Service"]), (404, &serde_json::Value::Null));
    assert_eq!(r.get("/v1/agent/health/service/name/nope").await.text(), "[]");
}

#[tokio::test]
async fn service_and_node_checks_both_affect_health() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    r.put_ok("/v1/agent/check/register", r#"{"Name":"disk","TTL":"10m","ServiceID":"web"}"#).await;
    assert_eq!(r.get("/v1/health/service/web?passing").await.text(), "[]");
    r.put_ok("/v1/agent/check/deregister/disk", "").await;
    r.put_ok("/v1/agent/check/register", r#"{"ID":"mem","TTL":"10m","Status":"passing"}"#).await;
    let found = r.get("/v1/health/service/web?passing").await.json();
    assert_eq!(found[0]["Checks"].as_array().unwrap().len(), 3, "serfHealth, mem and the service's check");
    r.put_ok("/v1/agent/check/fail/mem", "").await;
    assert_eq!(
        r.get("/v1/health/service/web?passing").await.text(),
        "[]",
        "a critical node check fails the node's services"
    );
    let orphan = r.put("/v1/agent/check/register", r#"{"Name":"x","TTL":"1m","ServiceID":"nope"}"#).await;
    assert_eq!((orphan.status, orphan.text()), (404, "ServiceID \"nope\" does not exist"));
}

#[tokio::test]
async fn replace_existing_checks_removes_old_ones() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    let body = r#"{"Name":"web","Check":{"CheckID":"new","TTL":"10m"}}"#;
    r.register(body).await;
    assert_eq!(r.get("/v1/agent/checks").await.json().as_object().unwrap().len(), 2);
    r.put_ok("/v1/agent/service/register?replace-existing-checks=true", body).await;
    assert_eq!(r.get("/v1/agent/checks").await.json().as_object().unwrap().len(), 1);
}
