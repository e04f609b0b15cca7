//! Requests with `?dc=`. The differential test covers their responses.

use std::time::Duration;

use seawall_net::access::{Token, TokenFile};
use seawall_net::node::Node;
use seawall_testkit::wait::eventually;

use super::{Datacenter, federate};
use crate::harness::ConsulResponse;

/// Each token's secret is its name.
pub(super) fn node_with_tokens(tokens: &[(&str, &str)], anonymous_reads: bool) -> Node {
    let line = |(name, scope): &(&str, &str)| Token::new(name, name, vec![scope.parse().unwrap()]).to_line();
    let mut node = Node::default();
    node.tokens.set_file(TokenFile::parse(&tokens.iter().map(line).collect::<String>()).unwrap());
    node.anonymous_reads = anonymous_reads;
    node
}

#[tokio::test]
async fn blocking_query_wakes_on_a_change_there_and_fails_when_the_datacenter_is_silent() {
    let [dc1, dc2] = federate(["dc1", "dc2"]).await;
    dc2.call("PUT", "/v1/kv/a", "", "1").await;
    let watch = |index| format!("/v1/kv/a?dc=dc2&raw&index={index}&wait=10m");
    let path = watch(dc2.get("/v1/kv/a").await.index());
    // One watcher is dc2's query for the summary.
    let is_waiting = || eventually("the query waits", async || dc1.metric("watchers").await >= Some(2.0));
    let (mut woken, _) = tokio::join!(dc1.get(&path), async {
        is_waiting().await;
        dc2.call("PUT", "/v1/kv/a", "", "2").await
    });
    // A stall of this process can end the wait with an error.
    eventually("the change arrives", async || {
        if woken.status == 500 {
            woken = dc1.get(&path).await;
        }
        woken.status != 500
    })
    .await;
    assert_eq!((woken.text(), woken.header("x-seawall-datacenter")), ("2", Some("dc2")));

    dc2.silence();
    let path = watch(woken.index());
    let (read, write) = tokio::join!(dc1.get(&path), dc1.call("PUT", "/v1/kv/in-doubt?dc=dc2", "", "3"));
    assert_eq!((read.status, read.text()), (500, "Remote DC has no server currently reachable"));
    assert!(write.status == 500 && write.text().starts_with(read.text()), "{}", write.text());
    let lost = dc1.wait_for_status("dc2", "", |status| status["Status"] == "lost").await;
    assert!(lost["AgeMs"].as_u64() >= Some(6_000) && lost["Services"]["consul"]["Passing"] == 1, "{lost}");
    assert_eq!(
        dc1.call("PUT", "/v1/kv/a?dc=dc2", "", "4").await.text(),
        read.text(),
        "known not to be applied"
    );
    eventually("the metrics show it, and no query is left waiting", async || {
        dc1.metric("datacenter_up{peer=\"dc2\"}").await == Some(0.0)
            && dc1.metric("datacenter_age_seconds{peer=\"dc2\"}").await >= Some(6.0)
            && dc1.metric("watchers").await <= Some(1.0)
    })
    .await;

    dc2.proxy.clear_all();
    eventually("it is back", async || dc1.get("/v1/kv/a?dc=dc2&raw").await.text() == "2").await;
    let (last, ()) = tokio::join!(dc1.get(&path), async {
        is_waiting().await;
        dc1.running.stop(Duration::from_secs(30));
    });
    assert!(
        last.text() == "2" || last.text() == read.text(),
        "a server that stops responds: {}",
        last.text()
    );
}

#[tokio::test]
async fn server_of_another_datacenter_is_detected_and_nothing_loops() {
    let [dc1, dc2, dc3] = federate(["dc1", "dc2", "dc3"]).await;
    // Each takes the other for dc4.
    dc2.set_peers(&[("dc4", &dc1)]);
    dc1.set_peers(&[("dc4", &dc2), ("dc3", &dc2), ("dc3", &dc3)]);
    dc1.wait_for_status("dc2", "", |status| status.is_null()).await;
    dc1.wait_for_status("dc4", "", |status| {
        status["Error"]
            .as_str()
            .is_some_and(|error| error.ends_with("this server is in datacenter dc2, not in dc4"))
    })
    .await;
    assert_eq!(dc1.call("PUT", "/v1/kv/a?dc=dc4", "", "x").await.status, 500);
    assert_eq!(dc1.call("PUT", "/v1/kv/a?dc=dc3", "", "x").await.text(), "true");
    for (datacenter, status) in [(&dc1, 404), (&dc2, 404), (&dc3, 200)] {
        assert_eq!(datacenter.get("/v1/kv/a").await.status, status);
    }
    assert_eq!(dc1.get("/v1/kv/a?dc=dc2").await.text(), "No path to datacenter");
}

#[tokio::test]
async fn forwarded_request_has_the_rights_of_its_caller_and_no_more() {
    let both =
        [("apps", "registry:write:key:apps/"), ("web", "registry:read:service:web"), ("root", "all:admin")];
    let local = [&both[..], &[("only-here", "all:admin")]].concat();
    let open = Datacenter::start("open", node_with_tokens(&local, true), |_| {}).await;
    let closed = Datacenter::start("closed", node_with_tokens(&both, false), |_| {}).await;
    // On loopback it lets a direct caller write without a token.
    let lax = Datacenter::start("lax", node_with_tokens(&both, true), |_| {}).await;
    let token_file = open.dir.path().join("token");
    std::fs::write(&token_file, "not-known\n").unwrap();
    open.reload(|config| config.federation.token_file.clone_from(&token_file));
    open.set_peers(&[("closed", &closed), ("lax", &lax)]);
    let is_refused =
        |status: &serde_json::Value| status["Error"].as_str().is_some_and(|e| e.contains("ACL not found"));
    let refused = open.wait_for_status("closed", "", is_refused).await;
    assert!(refused["Status"] != "up" && refused["Services"].is_null(), "{refused}");

    // The strongest federation token must not be lent to callers.
    std::fs::write(&token_file, "root\n").unwrap();
    open.wait_for_status("closed", "", |status| status["Status"] == "up").await;
    for (method, path, token, status) in [
        ("GET", "kv/apps/a?dc=closed", "", 403),
        ("PUT", "kv/apps/a?dc=closed", "", 403),
        ("PUT", "kv/apps/a?dc=closed", "only-here", 403),
        ("PUT", "kv/apps/a?dc=closed", "apps", 200),
        ("GET", "kv/apps/a?dc=closed&token=apps", "", 200),
        ("PUT", "kv/other?dc=closed", "apps", 403),
        ("PUT", "kv/seawall/tokens/x?dc=closed", "apps", 403),
        ("GET", "health/service/web?dc=closed", "web", 200),
        ("GET", "health/service/db?dc=closed", "web", 403),
        ("GET", "snapshot?dc=closed", "", 403),
        ("GET", "kv/?keys&dc=lax", "", 200),
        ("PUT", "kv/other?dc=lax", "", 401),
        ("PUT", "kv/other?dc=lax", "only-here", 401),
        ("PUT", "kv/other?dc=lax", "apps", 403),
    ] {
        let response = open.call(method, &format!("/v1/{path}"), token, "").await;
        assert_eq!(response.status, status, "{method} {path} with {token:?}: {}", response.text());
    }

    for name in ["web", "db"] {
        closed.call("PUT", "/v1/agent/service/register", "root", &format!(r#"{{"Name":"{name}"}}"#)).await;
    }
    open.wait_for_status("closed", "", |status| status["Services"]["db"]["Passing"] == 1).await;
    assert_eq!(open.get("/v1/health/service/db?fallback").await.status, 403);
    std::fs::write(&token_file, "web\n").unwrap();
    open.wait_for_status("closed", "", |status| status["Services"].as_object().unwrap().keys().eq(["web"]))
        .await;
}
