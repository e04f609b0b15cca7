//! Whose token the servers see, and who gets cached responses.

use seawall_net::access::{Token, TokenFile};

use super::*;

const AGENT: &str = "X-Consul-Token: agent-secret\r\n";
const WEB: &str = "Authorization: Bearer web-secret\r\n";

fn tokens(is_web_revoked: bool) -> TokenFile {
    let token =
        |name: &str, scope: &str| Token::new(name, &format!("{name}-secret"), vec![scope.parse().unwrap()]);
    let mut web = token("web", "registry:write:service:web");
    web.revoked = is_web_revoked;
    let mut node = token("node", "registry:write:node:a");
    node.scopes.push("registry:read:service:".parse().unwrap());
    let lines = [token("agent", "registry:write").to_line(), web.to_line(), node.to_line()];
    TokenFile::parse(&lines.join("\n")).unwrap()
}

fn closed() -> Node {
    let mut node = Node::default();
    node.anonymous_reads = false;
    node.tokens.set_file(tokens(false));
    node
}

async fn agent_of(server: &Process, node: Node) -> Process {
    let token_file = server.dir.path().join("agent.token");
    std::fs::write(&token_file, "agent-secret\n").unwrap();
    let agent = Process::start(node, Some(agent::Config { token_file, ..server.agent_config("a") })).await;
    agent.wait_for_metric("in_sync", 1).await;
    agent
}

#[tokio::test]
async fn only_a_local_caller_without_a_token_borrows_the_agents() {
    let server = Process::start(closed(), None).await;
    let agent = agent_of(&server, Node::default()).await;
    let (web, db) = ("/v1/health/service/web?cached", "/v1/health/service/db?cached");
    let status = async |path: &str, headers: &str| agent.call("GET", path, headers, "").await.status;
    let refused = [
        (db, WEB),
        ("/v1/health/service/db?cached&token=web-secret", ""),
        (db, "X-Consul-Token: unknown\r\n"),
        (db, "X-Forwarded-For: 192.0.2.1\r\n"),
        (db, "Origin: http://example.com\r\n"),
    ];
    assert_eq!((status(db, "").await, status(web, "").await, status(web, WEB).await), (200, 200, 200));
    for (path, headers) in refused {
        assert_eq!(status(path, headers).await, 403, "{path} {headers}");
    }

    // A revoked token loses its cache hits, and with them its other responses.
    let other = "/v1/catalog/service/web";
    assert_eq!(status(other, WEB).await, 200);
    eventually("a hit", async || agent.call("GET", web, WEB, "").await.header("X-Cache") == Some("HIT"))
        .await;
    server.listeners.node().tokens.set_file(tokens(true));
    eventually("the token is refused", async || status(web, WEB).await == 403).await;
    server.stop().await;
    assert_eq!(status(db, "").await, 200);
    let all =
        refused.into_iter().chain([(web, WEB), (other, WEB)]).map(|(path, headers)| status(path, headers));
    assert_eq!(futures_util::future::join_all(all).await, [500; 7]);
    let saved = std::fs::read(agent.dir.path().join("agent/cache")).unwrap();
    assert!(!String::from_utf8_lossy(&saved).contains("-secret"));
}

#[tokio::test]
async fn revoked_token_loses_its_hits_after_the_clock_was_set_back() {
    let server = Process::start(closed(), None).await;
    let agent = agent_of(&server, Node::default()).await;
    let read = async || agent.call("GET", "/v1/health/service/web?cached", WEB, "").await;
    eventually("a hit", async || read().await.header("X-Cache") == Some("HIT")).await;
    assert_eq!(read().await.status, 200);

    agent.clock.rewind_wall(std::time::Duration::from_secs(3600));
    server.listeners.node().tokens.set_file(tokens(true));
    let refusal = eventually("the token is refused", async || read().await.status == 403);
    // The entry's blocking query would bring the refusal after a minute.
    tokio::time::timeout(std::time::Duration::from_secs(30), refusal).await.unwrap();
}

#[tokio::test]
async fn agent_with_tokens_limits_registrations_and_lends_nothing() {
    let server = Process::start(closed(), None).await;
    let agent = agent_of(&server, closed()).await;
    let register = async |name: &str, headers| {
        agent
            .call("PUT", "/v1/agent/service/register", headers, &format!(r#"{{"Name":"{name}"}}"#))
            .await
            .status
    };
    assert_eq!(
        (register("web", WEB).await, register("db", WEB).await, register("web", "").await),
        (200, 403, 403)
    );
    assert_eq!(agent.get(PASSING).await.status, 403);
    for path in ["/v1/agent/leave", "/v1/internal/agents"] {
        assert_ne!(agent.call("PUT", path, WEB, "").await.status, 200);
    }
    let heartbeat = r#"{"Node":"b","Address":"192.0.2.1"}"#;
    assert_eq!(server.call("PUT", "/v1/internal/agents", WEB, heartbeat).await.status, 403);
    eventually("the service is in the catalog", async || {
        column(&agent.call("GET", PASSING, AGENT, "").await, "/Service/ID").unwrap() == ["web"]
    })
    .await;
}

#[tokio::test]
async fn each_service_is_judged_and_synced_with_its_callers_token() {
    let mut server = Process::start(closed(), None).await;
    let token_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token_file, "node-secret").unwrap();
    let config = agent::Config { token_file: token_file.path().into(), ..server.agent_config("a") };
    let mut agent = Process::start(Node::default(), Some(config)).await;
    agent.wait_for_metric("in_sync", 1).await;
    let register = async |agent: &Process, name: &str, id: &str, headers: &str| {
        let body = format!(r#"{{"Name":"{name}","ID":"{id}","Check":{{"TTL":"1h"}}}}"#);
        agent.call("PUT", "/v1/agent/service/register", headers, &body).await.status
    };
    let wait_for_checks = async |server: &Process, expected: &[&str]| {
        eventually(&format!("the checks are {expected:?}"), async || {
            let checks = server.call("GET", "/v1/health/node/a", AGENT, "").await;
            column(&checks, "/CheckID").is_some_and(|ids| ids == expected)
        })
        .await;
    };
    let (unknown, maintenance) = ("X-Consul-Token: unknown\r\n", "/v1/agent/maintenance?enable=true");
    assert_eq!(register(&agent, "web", "web-1", WEB).await, 200);
    for (name, id, headers) in
        [("db", "db", WEB), ("db", "web-1", WEB), ("web", "x", ""), ("web", "x", unknown)]
    {
        assert_eq!(register(&agent, name, id, headers).await, 403, "{name} {id} {headers}");
    }
    let pass = "/v1/agent/check/pass/service:web-1";
    for (path, headers, status) in [
        (pass, WEB, 200),
        (pass, AGENT, 200),
        (pass, "", 403),
        ("/v1/agent/service/deregister/web-1", unknown, 403),
        ("/v1/agent/service/maintenance/web-1?enable=true", "", 403),
        (maintenance, WEB, 403),
    ] {
        assert_eq!(agent.call("PUT", path, headers, "").await.status, status, "{path} {headers}");
    }
    assert_eq!(agent.get("/v1/agent/checks").await.json().as_object().unwrap().len(), 1);
    wait_for_checks(&server, &["serfHealth", "service:web-1"]).await;
    agent.wait_for("/v1/agent/members", "/Name", &["a"]).await;
    assert_ne!(agent.get("/v1/kv/token/web-1").await.status, 200);

    // Without the servers, their last answer decides. What they refuse afterwards holds up nothing else.
    let mut wider = tokens(false);
    wider.tokens[1].scopes.push("registry:write:service:db".parse().unwrap());
    server.listeners.node().tokens.set_file(wider);
    assert_eq!(register(&agent, "web", "web-1", WEB).await, 200);
    server.stop().await;
    server.listeners.node().tokens.set_file(tokens(false));
    assert_eq!(register(&agent, "other", "other", WEB).await, 403);
    assert_eq!(agent.call("PUT", "/v1/agent/service/deregister/web-1", unknown, "").await.status, 500);
    for (name, id) in [("db", "db-1"), ("web", "web-2"), ("db", "db-2")] {
        assert_eq!(register(&agent, name, id, WEB).await, 200);
    }
    agent.put(maintenance, "").await;
    agent.stop().await;
    server.dir = tempfile::tempdir().unwrap();
    server.start_again().await;
    agent.start_again().await;
    wait_for_checks(&server, &["_node_maintenance", "serfHealth", "service:web-1", "service:web-2"]).await;
    for id in ["db-1", "db-2"] {
        agent.wait_for_state(&format!(r#"service "{id}": the servers returned 403"#)).await;
    }
    assert!(!agent.running.state.borrow().to_string().contains("-secret"));

    // A service can be removed after its token has been revoked.
    server.listeners.node().tokens.set_file(tokens(true));
    for id in ["db-1", "db-2", "web-1"] {
        assert_eq!(
            agent.call("PUT", &format!("/v1/agent/service/deregister/{id}"), AGENT, "").await.status,
            200
        );
    }
    wait_for_checks(&server, &["_node_maintenance", "serfHealth", "service:web-2"]).await;
    agent.wait_for_metric("in_sync", 1).await;
}

#[tokio::test]
async fn any_token_works_without_the_servers_if_they_need_none() {
    let server = Process::server().await;
    let agent = server.agent("a").await;
    server.stop().await;

    assert_eq!(agent.call("PUT", "/v1/agent/service/register", WEB, r#"{"Name":"web"}"#).await.status, 200);
}

#[tokio::test]
async fn token_expires_while_the_servers_are_away() {
    expires_while_the_servers_are_away("PUT", "/v1/agent/service/register", r#"{"Name": "web"}"#).await;
}

#[tokio::test]
async fn token_that_has_only_read_the_catalog_expires_while_the_servers_are_away() {
    expires_while_the_servers_are_away("GET", "/v1/health/service/web", "").await;
}

async fn expires_while_the_servers_are_away(method: &str, path: &str, body: &str) {
    use seawall_policy::Clock;

    let server = Process::start(closed(), None).await;
    let agent = agent_of(&server, Node::default()).await;
    let request = async || agent.call(method, path, WEB, body).await;
    eventually("the token is used before it expires", async || {
        let mut file = tokens(false);
        file.tokens[1].expires_ms = Some(seawall_net::clock::SystemClock::new().wall().0 + 3000);
        server.listeners.node().tokens.set_file(file);
        request().await.status == 200
    })
    .await;

    server.stop().await;
    eventually("the token is refused", async || request().await.status == 403).await;
}

#[tokio::test]
async fn borrowed_token_does_not_show_its_secret() {
    let server = crate::acl::secured(None, false).await;
    let (accessor, secret) = server.token(&["builtin/global-read-only"]).await;
    let token_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token_file, &secret).unwrap();
    let config = agent::Config {
        servers: vec![server.addr.to_string()],
        listen: any_port(),
        node_name: "a".into(),
        token_file: token_file.path().to_owned(),
        ..agent::Config::default()
    };
    let agent = Process::start(Node::default(), Some(config)).await;

    for path in ["/v1/acl/token/self", "/v1/acl/tokens"] {
        let borrowed = agent.get(path).await;
        assert!(borrowed.text().contains(&accessor) && !borrowed.text().contains(&secret), "{path}");
        assert!(agent.get(&format!("{path}?token={secret}")).await.text().contains(&secret), "{path}");
    }
}
