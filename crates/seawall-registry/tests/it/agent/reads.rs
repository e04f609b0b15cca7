//! Shared blocking queries, `?cached`, and reads while the servers are away.

use futures_util::future::join_all;

use super::*;
use crate::harness::ConsulResponse;

#[tokio::test]
async fn identical_blocking_queries_share_one() {
    let server = Process::server().await;
    let agent = server.agent("a").await;
    agent.put("/v1/kv/key", "old").await;
    let index = agent.get("/v1/kv/key").await.index();
    let paths: Vec<_> =
        (0..50).map(|number| format!("/v1/kv/key?wait={}s&raw&index={index}", 100 + number)).collect();
    let write = async {
        agent.wait_for_metric("waiting_clients", 50).await;
        eventually("the server has a watcher", async || server.metric("watchers") > 0).await;
        assert_eq!(server.metric("watchers"), 1);
        server.put("/v1/kv/key", "new").await;
    };
    let (responses, _) = tokio::join!(join_all(paths.iter().map(|path| agent.get(path))), write);
    assert!(responses.iter().all(|response| response.text() == "new" && response.index() > index));

    // An old index returns the newest value, one from before a restore returns at once, and a timeout changes nothing.
    let current = responses[0].index();
    assert_eq!(agent.get(&format!("/v1/kv/key?raw&index={current}&wait=50ms")).await.index(), current);
    server.put("/v1/kv/key", "newest").await;
    for index in [1, u64::MAX] {
        assert_eq!(agent.get(&format!("/v1/kv/key?raw&index={index}")).await.text(), "newest");
    }
}

#[tokio::test]
async fn cached_reads_follow_the_servers() {
    let server = Process::server().await;
    let (agent, path) = (server.agent("a").await, "/v1/health/service/web?cached");
    let first = agent.get(path).await;
    assert_eq!((first.header("X-Cache"), first.header("Age")), (Some("MISS"), None));
    server.register_web("web-1").await;
    eventually("a hit has the instance", async || {
        let response = agent.get(path).await;
        (response.header("X-Cache"), response.header("Age")) == (Some("HIT"), Some("0"))
            && response.text().contains("web-1")
    })
    .await;
    assert_eq!(agent.get(PASSING).await.header("X-Cache"), None);

    assert_eq!(
        agent.call("POST", "/v1/query", "", r#"{"Name":"q","Service":{"Service":"web"}}"#).await.status,
        200
    );
    for (control, expected) in
        [("max-age=600", "MISS"), ("max-age=600", "HIT"), ("max-age=0", "MISS"), ("must-revalidate", "MISS")]
    {
        let response = agent
            .call("GET", "/v1/query/q/execute?cached", &format!("Cache-Control: {control}\r\n"), "")
            .await;
        assert_eq!((response.status, response.header("X-Cache")), (200, Some(expected)), "{control}");
    }
}

#[tokio::test]
async fn query_result_is_fetched_again_after_the_clock_was_set_back() {
    let server = Process::server().await;
    let agent = server.agent("a").await;
    let query = r#"{"Name":"q","Service":{"Service":"web"}}"#;
    assert_eq!(agent.call("POST", "/v1/query", "", query).await.status, 200);
    let path = "/v1/query/q/execute?cached";
    assert_eq!(agent.get(path).await.header("X-Cache"), Some("MISS"));

    agent.clock.rewind_wall(std::time::Duration::from_secs(3600));
    assert_eq!(agent.get(path).await.header("X-Cache"), Some("MISS"));
    assert_eq!(agent.get(path).await.header("X-Cache"), Some("HIT"));
}

#[tokio::test]
async fn bad_requests_get_the_servers_status() {
    let server = Process::server().await;
    let agent = server.agent("a").await;
    for (method, path, body) in [
        ("GET", "/v1/health/service/web?cached&consistent", ""),
        ("GET", "/v1/health/service/web?stale&consistent", ""),
        ("GET", "/v1/health/service/web?index=x", ""),
        ("GET", "/v1/health/service/web?index=2&passing=maybe", ""),
        ("GET", "/v1/health/service/web?max_stale=soon", ""),
        ("GET", "/v1/health/service/web?dc=other", ""),
        ("GET", "/v1/health/service/", ""),
        ("GET", "/v1/kv/missing", ""),
        ("GET", "/v1/kv/%zz", ""),
        ("GET", "/v1/nothing?index=2", ""),
        ("GET", "/v1/agent/leave", ""),
        ("POST", "/v1/kv/key", ""),
        ("PUT", "/v1/session/create", "[1"),
        ("PUT", "/v1/session/create", r#"{"node":"unknown"}"#),
    ] {
        let (ours, theirs) =
            (agent.call(method, path, "", body).await, server.call(method, path, "", body).await);
        assert!(ours.status >= 400, "{path}");
        assert_eq!(
            (ours.status, ours.text(), ours.header("Allow")),
            (theirs.status, theirs.text(), theirs.header("Allow"))
        );
    }
    assert_eq!(
        agent.call("GET", "/v1/catalog/nodes?cached", "Cache-Control: max-age=x\r\n", "").await.status,
        400
    );
}

#[tokio::test]
async fn silent_server_leaves_stale_reads_with_current_local_health() {
    let mut server = Process::server().await;
    let mut agent = server.agent("a").await;
    server.register_web("remote").await;
    agent.register_web("local").await;
    agent.put("/v1/kv/key", "value").await;
    agent.wait_for_web(&["local", "remote"]).await;
    for path in ["/v1/health/service/web?stale", "/v1/kv/key", "/v1/kv/key?index=1", "/v1/kv/key?stale"] {
        assert_eq!(agent.get(path).await.status, 200);
    }
    let file = agent.dir.path().join("agent/cache");
    let is_saved =
        || String::from_utf8_lossy(&std::fs::read(&file).unwrap_or_default()).contains("/v1/kv/key?stale");
    eventually("the cache is saved", async || is_saved()).await;
    server.stop().await;
    agent.stop().await;
    agent.start_again().await;

    let stale = agent.get(PASSING).await;
    assert_eq!(column(&stale, "/Service/ID").unwrap(), ["local", "remote"]);
    assert_eq!(stale.header("X-Consul-KnownLeader"), Some("false"));
    assert_eq!(stale.header("X-Consul-Effective-Consistency"), Some("stale"));
    assert!(stale.header("X-Consul-LastContact").unwrap().parse::<u64>().unwrap() > 0);
    agent.wait_for("/v1/catalog/service/WEB", "/ServiceID", &["local", "remote"]).await;
    assert_eq!(agent.get("/v1/kv/key?stale").await.status, 200);
    let unknown = [
        "/v1/kv/key",
        "/v1/kv/key?index=1",
        "/v1/health/service/web?consistent",
        "/v1/health/service/web?max_stale=1ms",
        "/v1/health/service/never-read",
    ];
    for (path, response) in unknown.iter().zip(join_all(unknown.map(|path| agent.get(path))).await) {
        assert_eq!(response.status, 500, "{path}");
    }

    // A blocking query waits, and a local change ends it.
    let blocking = format!("{PASSING}&index={}", stale.index());
    let fail = async {
        agent.wait_for_metric("waiting_clients", 1).await;
        agent.put("/v1/agent/check/fail/service:local", "").await;
    };
    let (woken, ()) = tokio::join!(agent.get(&blocking), fail);
    assert_eq!(column(&woken, "/Service/ID").unwrap(), ["remote"]);

    // So do the servers, once they have the change.
    let (woken, ()) = tokio::join!(agent.get(&blocking), server.start_again());
    assert!(woken.index() > stale.index());
    server.wait_for_web(&["remote"]).await;
}

#[tokio::test]
async fn max_stale_refuses_a_response_from_before_the_clock_was_set_back() {
    let server = Process::server().await;
    let agent = server.agent("a").await;
    agent.put("/v1/kv/key", "value").await;
    let (limited, unlimited) = ("/v1/kv/key?max_stale=10m", "/v1/kv/key?stale");
    for path in [limited, unlimited] {
        assert_eq!(agent.get(path).await.status, 200);
    }

    server.stop().await;
    eventually("the cache responds", async || agent.get(limited).await.status == 200).await;

    agent.clock.rewind_wall(std::time::Duration::from_secs(3600));
    assert_eq!(agent.get(limited).await.status, 500);
    assert_eq!(agent.get(unlimited).await.status, 200);
}

#[tokio::test]
async fn outage_refuses_writes_unsent_and_keeps_members_and_events() {
    let mut server = Process::server().await;
    let agent = server.agent("a").await;
    agent.put("/v1/event/fire/mine?node=^a$", "").await;
    agent.put("/v1/event/fire/other?node=^b$", "").await;
    agent.wait_for("/v1/event/list", "/Name", &["mine"]).await;
    server.stop().await;
    agent.wait_for_metric("servers_reachable", 0).await;
    for path in ["/v1/kv/key", "/v1/session/create"] {
        let response = agent.call("PUT", path, "", "").await;
        assert!(response.status == 500 && !response.text().contains("may or may not"), "{}", response.text());
    }
    agent.wait_for("/v1/agent/members", "/Name", &[&server.addr.to_string(), "a"]).await;
    agent.wait_for("/v1/event/list", "/Name", &["mine"]).await;
    let unread = agent.get("/v1/event/list?name=new&index=7&wait=10ms").await;
    assert_eq!(
        (unread.text(), unread.index(), unread.header("X-Consul-KnownLeader")),
        ("[]", 7, Some("false"))
    );

    server.start_again().await;
    agent.wait_for_metric("servers_reachable", 1).await;
    assert_eq!(server.get("/v1/kv/key").await.status, 404);
}
