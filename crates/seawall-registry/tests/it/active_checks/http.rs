//! HTTP checks on one server.

use seawall_registry::Config;
use seawall_registry::checks::ChecksConfig;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::wait::eventually;
use serde_json::json;

use super::{register, wait_for};
use crate::harness::{registry, registry_in, registry_with};

#[tokio::test]
async fn status_follows_the_response_across_a_restart() {
    let (dir, target) = (tempfile::tempdir().unwrap(), Receiver::start());
    let (r, url) = (registry_in(dir.path(), Config::default()).await.unwrap(), target.url("/up"));
    target.respond("200 OK", "all fine");
    register(&r, "a", json!({"HTTP": url, "Timeout": "90s", "OutputMaxSize": 4})).await;
    let check = wait_for(&r, "a", "passing", "").await;
    assert_eq!(check["Output"], format!("HTTP GET {url}: 200 OK Output: fine"));
    assert_eq!([&check["Type"], &check["Interval"], &check["Timeout"]], ["http", "1s", "1m30s"]);
    target.respond("429 Slow Down", "");
    wait_for(&r, "a", "warning", "429 Slow Down").await;
    r.stop().await;

    let r = registry_in(dir.path(), Config::default()).await.unwrap();
    target.respond("503 Service Unavailable", "");
    wait_for(&r, "a", "critical", "503").await;
    r.put_ok("/v1/agent/service/deregister/a", "").await;
    eventually("the check stops", async || r.metric("checks_assigned") == 0).await;
}

#[tokio::test]
async fn secrets_are_sent_but_never_shown() {
    let (r, target) = (registry().await, Receiver::start());
    target.respond("200 OK", "got secret-key and dXNlcjpzZWNyZXRA");
    let url = target.url("/up?a=b").replace("//", "//user:secret%40@");
    let header = json!({"X-Key": ["secret-key"], "Host": ["app.test"], "X-Site": ["Zürich"]});
    register(&r, "a", json!({"HTTP": url, "Method": "POST", "Body": "{}", "Header": header})).await;
    wait_for(&r, "a", "passing", "got *** and ***").await;
    let request = target.requests().remove(0);
    assert_eq!((&*request.line, &*request.body), ("POST /up?a=b", "{}"));
    assert_eq!(
        ["x-key", "host", "x-site", "authorization", "via"].map(|name| request.header(name)),
        ["secret-key", "app.test", "Zürich", "Basic dXNlcjpzZWNyZXRA", "1.1 seawall"]
    );
    assert!(!r.get("/v1/health/service/web").await.text().contains("secret"));
    for mut check in [
        json!({"HTTP": "ftp://user:secret@localhost"}),
        json!({"HTTP": url, "Header": {"X-Key": ["secret\r\nX: y"]}}),
        json!({"HTTP": url, "Header": "secret"}),
        json!({"HTTP": url, "Body": "secret".repeat(3000)}),
    ] {
        check["Interval"] = "1s".into();
        let refused = r.put("/v1/agent/check/register", &check.to_string()).await;
        assert!(refused.text().starts_with("Invalid check") && !refused.text().contains("secret"), "{check}");
    }
}

#[tokio::test]
async fn redirects_are_limited_and_take_headers_only_to_the_same_host() {
    let r = registry().await;
    let [same, other, to_same, to_other, endless] = [(); 5].map(|()| Receiver::start());
    to_same.respond(&format!("307 Moved\r\nLocation: {}", same.url("/b")), "");
    to_other.respond(
        &format!("302 Found\r\nLocation: {}", other.url("/b").replace("127.0.0.1", "localhost")),
        "",
    );
    endless.respond("302 Found\r\nLocation: again", "");
    for (id, target) in [("same", &to_same), ("other", &to_other), ("endless", &endless)] {
        let check =
            json!({"HTTP": target.url("/"), "Method": "PUT", "Body": "x", "Header": {"X-Key": ["k"]}});
        register(&r, id, check).await;
    }
    register(&r, "disabled", json!({"HTTP": to_same.url("/"), "DisableRedirects": true})).await;
    for (id, target, expected) in
        [("same", &same, ["PUT /b", "x", "k"]), ("other", &other, ["GET /b", "", ""])]
    {
        wait_for(&r, id, "passing", "204").await;
        let request = target.requests().remove(0);
        assert_eq!([&request.line, &request.body, request.header("x-key")], expected);
    }
    wait_for(&r, "endless", "critical", "stopped after 10 redirects").await;
    wait_for(&r, "disabled", "critical", "307 Moved").await;
}

#[tokio::test]
async fn replaced_definition_ignores_the_late_result() {
    let checks = ChecksConfig { in_flight_max: 1, ..ChecksConfig::default() };
    let (r, old, new) =
        (registry_with(Config { checks, ..Config::default() }).await, Receiver::start(), Receiver::start());
    old.hold();
    new.hold();
    register(&r, "a", json!({"HTTP": old.url("/"), "Timeout": "1h"})).await;
    old.wait_for(1).await;
    register(&r, "a", json!({"HTTP": new.url("/"), "Timeout": "1h"})).await;
    old.respond("200 OK", "");
    // Only one check runs at a time, so the old run has ended by then.
    new.wait_for(1).await;
    assert_eq!(wait_for(&r, "a", "critical", "").await["Output"], "");
}

#[tokio::test]
async fn failures_pass_through_warning_to_critical() {
    let (r, target) = (registry().await, Receiver::start());
    let check = json!({"HTTP": target.url("/"), "FailuresBeforeWarning": 1, "FailuresBeforeCritical": 1000});
    register(&r, "patient", check).await;
    register(&r, "strict", json!({"HTTP": target.url("/"), "FailuresBeforeCritical": 2})).await;
    for id in ["patient", "strict"] {
        wait_for(&r, id, "passing", "").await;
    }
    target.respond("500 Oops", "");
    wait_for(&r, "strict", "critical", "500").await;
    wait_for(&r, "patient", "warning", "500").await;
}
