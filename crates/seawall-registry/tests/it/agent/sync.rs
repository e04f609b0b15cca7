//! The agent's node, services and checks on the servers.

use serde_json::json;

use super::*;

#[tokio::test]
async fn registration_is_on_the_agents_node_when_it_returns() {
    let server = Process::server().await;
    let config =
        agent::Config { node_meta: [("rack".into(), "r1".into())].into(), ..server.agent_config("a") };
    let mut node = Node::default();
    node.advertise = Some([192, 0, 2, 7].into());
    let agent = Process::start(node, Some(config)).await;
    agent.wait_for_metric("in_sync", 1).await;
    agent.register_web("web-1").await;
    let session =
        agent.put("/v1/session/create", r#"{"ServiceChecks":[{"ID":"service:web-1"}]}"#).await.json();
    let session = format!("/v1/session/info/{}", session["ID"].as_str().unwrap());
    assert_eq!(server.get(&session).await.json()[0]["Node"], "a");

    let (found, me) = (server.get(PASSING).await.json(), agent.get("/v1/agent/self").await.json());
    let node = &found[0]["Node"];
    assert_eq!((&node["Address"], &node["Meta"]["rack"]), (&json!("192.0.2.7"), &json!("r1")));
    assert_eq!((&me["Config"]["NodeID"], &me["Config"]["Server"]), (&node["ID"], &json!(false)));
    assert_eq!(me["Member"]["Name"], "a");
    agent.wait_for("/v1/agent/members", "/Tags/role", &["consul", "node"]).await;

    agent.put("/v1/agent/check/fail/service:web-1", "").await;
    server.wait_for(&session, "/ID", &[]).await;
    agent.put("/v1/agent/service/deregister/web-1", "").await;
    server.wait_for("/v1/health/node/a", "/CheckID", &["serfHealth"]).await;
}

#[tokio::test]
async fn heartbeats_and_comparisons_write_nothing() {
    let server = Process::server().await;
    let agent = server.agent("a").await;
    let body = json!({ "Name": "web", "Address": "192.0.2.1", "Check": { "TTL": "1h", "Output": "é".repeat(5000) } });
    agent.put("/v1/agent/service/register", &body.to_string()).await;
    server.wait_for("/v1/health/checks/web", "/Status", &["critical"]).await;
    let (commands, heartbeats) = (server.metric("commands_total"), server.metric("heartbeats_total"));
    eventually("two heartbeats", async || server.metric("heartbeats_total") >= heartbeats + 2).await;
    assert_eq!(server.metric("commands_total"), commands);
}

#[tokio::test]
async fn changes_by_others_are_undone_except_overridden_tags() {
    let server = Process::server().await;
    let agent = server.agent("a").await;
    agent.register_web("web-1").await;
    agent
        .put("/v1/agent/service/register", r#"{"Name":"db","Tags":["replica"],"EnableTagOverride":true}"#)
        .await;
    server.wait_for("/v1/catalog/service/db", "/ServiceTags/0", &["replica"]).await;
    for service in [
        json!({ "Service": "db", "Tags": ["primary"], "Port": 1, "EnableTagOverride": true }),
        json!({ "Service": "web", "ID": "foreign" }),
    ] {
        server
            .put(
                "/v1/catalog/register",
                &json!({ "Node": "a", "Address": "192.0.2.9", "Service": service }).to_string(),
            )
            .await;
    }
    server.put("/v1/catalog/deregister", r#"{"Node":"a","ServiceID":"web-1"}"#).await;
    server.wait_for_web(&["web-1"]).await;
    eventually("the port and the address are reset", async || {
        let db = &server.get("/v1/catalog/service/db").await.json()[0];
        db["ServicePort"] == 0 && db["Address"] == "127.0.0.1"
    })
    .await;
    assert_eq!(server.get("/v1/catalog/service/db").await.json()[0]["ServiceTags"], json!(["primary"]));
    assert_eq!(agent.get("/v1/agent/service/db").await.json()["Tags"], json!(["primary"]));
}

#[tokio::test]
async fn services_return_after_an_old_backup_and_after_lost_data() {
    let mut server = Process::server().await;
    let agent = server.agent("a").await;
    agent.register_web("old").await;
    server.wait_for_web(&["old"]).await;
    let backup = agent.get("/v1/snapshot").await.body;
    agent.put("/v1/agent/service/deregister/old", "").await;
    let ids: Vec<_> = (100..250).map(|number| format!("web-{number}")).collect();
    futures_util::future::join_all(ids.iter().map(|id| agent.register_web(id))).await;
    let ids: Vec<_> = ids.iter().map(String::as_str).collect();
    server.wait_for_web(&ids).await;

    assert_eq!(http::request(agent.addr, "PUT", "/v1/snapshot", "", &backup).await.status, 200);
    server.wait_for_web(&ids).await;

    server.stop().await;
    server.dir = tempfile::tempdir().unwrap();
    server.start_again().await;
    server.wait_for_web(&ids).await;
}

#[tokio::test]
async fn full_servers_are_reported_and_still_get_changes_of_health() {
    let mut server = Process::server().await;
    let agent = server.agent("a").await;
    agent.register_web("web-1").await;
    server.wait_for_web(&["web-1"]).await;
    // With `consul` and `web-1`, that is the limit.
    let filler = async |number| {
        drop(server.put("/v1/agent/service/register", &format!(r#"{{"Name":"s{number}"}}"#)).await)
    };
    futures_util::future::join_all((0..298).map(filler)).await;
    assert_eq!(agent.call("PUT", "/v1/agent/service/register", "", r#"{"Name":"db"}"#).await.status, 503);
    assert_eq!(agent.get("/v1/agent/service/db").await.status, 404);
    server.stop().await;
    agent.register_web("web-2").await;
    agent.put("/v1/agent/check/register", r#"{"Name":"disk","TTL":"1h","Status":"passing"}"#).await;
    server.start_again().await;
    agent.wait_for_state(r#"service "web-2": the servers returned 503"#).await;
    server.wait_for("/v1/health/node/a", "/CheckID", &["disk", "serfHealth", "service:web-1"]).await;
    agent.put("/v1/agent/check/fail/service:web-1", "").await;
    server.wait_for_web(&[]).await;
    server.put("/v1/agent/service/deregister/s0", "").await;
    server.wait_for_web(&["web-2"]).await;
    agent.wait_for_metric("in_sync", 1).await;
}

#[tokio::test]
async fn name_belongs_to_the_first_agent_until_it_leaves() {
    let server = Process::server().await;
    let mut first = server.agent("a").await;
    first.register_web("first").await;
    let second = Process::start(Node::default(), Some(server.agent_config("A"))).await;
    second.register_web("second").await;
    second.wait_for_state("is in use by agent").await;
    assert_eq!(second.call("PUT", "/v1/session/create", "", "").await.status, 500);
    assert_eq!(second.call("PUT", "/v1/agent/force-leave/a", "", "").await.status, 500);

    // A restart keeps the name, and the sessions.
    let session = first.put("/v1/session/create", "").await.json();
    first.stop().await;
    first.start_again().await;
    first.wait_for_metric("in_sync", 1).await;
    server.wait_for("/v1/session/node/a", "/ID", &[session["ID"].as_str().unwrap()]).await;
    server.wait_for_web(&["first"]).await;

    first.put("/v1/agent/leave", "").await;
    tokio::time::timeout(HANG, first.running.ended()).await.unwrap();
    server.wait_for_web(&["second"]).await;
}

#[tokio::test]
async fn wrong_name_or_datacenter_is_reported() {
    let server = Process::server().await;
    let elsewhere = agent::Config { datacenter: "dc2".into(), ..server.agent_config("a") };
    for (config, problem) in
        [(server.agent_config("registry-1"), "a registry server"), (elsewhere, "agent.datacenter")]
    {
        Process::start(Node::default(), Some(config)).await.wait_for_state(problem).await;
    }
    for body in ["", "{}", r#"{"Node":"a"}"#, r#"{"Node":"a","SkipNodeUpdate":true}"#] {
        assert_eq!(server.call("PUT", "/v1/internal/agents", "", body).await.status, 400, "{body}");
    }
    server.wait_for("/v1/catalog/nodes", "/Node", &["registry-1"]).await;
}

#[tokio::test]
async fn stopped_agent_fails_and_can_be_removed() {
    let server = Process::server().await;
    let (stopped, other) = (server.agent("a").await, server.agent("b").await);
    stopped.register_web("web-1").await;
    other.wait_for_web(&["web-1"]).await;
    stopped.stop().await;
    other.wait_for_web(&[]).await;
    assert_eq!(other.get("/v1/agent/members").await.json()[1]["Status"], 4);
    other.put("/v1/agent/force-leave/a", "").await;
    server.wait_for("/v1/catalog/nodes", "/Node", &["b", "registry-1"]).await;
}

#[tokio::test]
async fn active_check_runs_on_the_agent_and_its_status_reaches_the_servers() {
    let server = Process::server().await;
    let (agent, target) = (server.agent("a").await, Process::server().await);
    let check =
        json!({ "HTTP": format!("http://{}/-/healthy", target.addr), "Interval": "1s", "Timeout": "1s" });
    agent.put("/v1/agent/service/register", &json!({ "Name": "web", "Check": check }).to_string()).await;
    server.wait_for_web(&["web"]).await;
    server.wait_for("/v1/health/checks/web", "/Type", &["http"]).await;
    target.stop().await;
    server.wait_for("/v1/health/checks/web", "/Status", &["critical"]).await;
}
