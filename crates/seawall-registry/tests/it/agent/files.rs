//! An agent with Consul's configuration directory.

use std::fs;

use seawall_net::access::{Token, TokenFile};
use seawall_net::tls::NodeTls;
use seawall_registry::dns::Listen;
use seawall_testkit::tls::Authority;
use serde_json::json;

use super::*;
use crate::dns::client::answers;

const RELOAD: &str = "/v1/agent/reload";
const WEB: &str = r#"service { name = "web" id = "file" check { ttl = "1h" } }"#;

/// Starts an agent whose directory has `text` in `main.hcl`.
async fn agent_with(server: &Process, text: &str) -> (Process, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("main.hcl"), text).unwrap();
    fs::write(dir.path().join("consul.env"), "not read").unwrap();

    let mut config = agent::Config { config_dir: dir.path().to_owned(), ..server.agent_config("a") };
    config.dns.listen = Listen::Address(any_port());
    let agent = Process::start(Node::default(), Some(config)).await;
    agent.wait_for_metric("in_sync", 1).await;
    (agent, dir)
}

#[tokio::test]
async fn catalog_follows_the_files_and_keeps_what_clients_registered() {
    let server = Process::server().await;
    let (mut agent, dir) = agent_with(&server, WEB).await;
    agent.put("/v1/agent/check/pass/service:file", "").await;

    let more = dir.path().join("more.json");
    let services = ["new", "taken"].map(|id| json!({"name": "web", "id": id}));
    fs::write(&more, json!({"services": services, "node_meta": {"rack": "r1"}}).to_string()).unwrap();
    agent.put(RELOAD, "").await;
    server.wait_for_web(&["file", "new", "taken"]).await;
    server.wait_for("/v1/catalog/nodes?node-meta=rack:r1", "/Node", &["a"]).await;

    agent.register_web("taken").await;
    fs::remove_file(more).unwrap();
    agent.put(RELOAD, "").await;
    server.wait_for_web(&["file", "taken"]).await;

    agent.stop().await;
    fs::remove_file(dir.path().join("main.hcl")).unwrap();
    agent.start_again().await;
    server.wait_for("/v1/catalog/service/web", "/ServiceID", &["taken"]).await;
}

#[tokio::test]
async fn refused_reload_names_its_cause_and_changes_nothing() {
    let server = Process::server().await;
    let (agent, dir) = agent_with(&server, WEB).await;
    let before = agent.get("/v1/agent/services").await.json();
    fs::write(dir.path().join("main.hcl"), r#"service { name = "other" }"#).unwrap();

    let many: Vec<_> = (0..300).map(|number| json!({"name": format!("s{number}")})).collect();
    let many = json!({"services": many}).to_string();
    for (text, cause) in [
        ("service {", "z.hcl: line 1"),
        (r#"check { name = "a" ttl = "1s" service_id = "file" }"#, r#"no service has the id "file""#),
        (
            r#"enable_local_script_checks = true  check { name = "a" args = ["true"] interval = "1s" }"#,
            "scripts are disabled",
        ),
        ("verify_outgoing = true", "or remove `verify_outgoing`"),
        (many.as_str(), "limit of 300"),
    ] {
        fs::write(dir.path().join("z.hcl"), text).unwrap();
        let response = agent.call("PUT", RELOAD, "", "").await;
        assert!(response.status >= 500 && response.text().contains(cause), "{}", response.text());
        assert_eq!(agent.get("/v1/agent/services").await.json(), before);
    }
}

#[tokio::test]
async fn files_that_demand_tls_start_only_an_agent_with_tls() {
    let dir = tempfile::tempdir().unwrap();
    let config_dir = dir.path().join("main.hcl");
    fs::write(&config_dir, "tls { defaults { verify_outgoing = true } }").unwrap();
    let plain = deps(dir.path(), agent::Config::default());

    let ca = Authority::new();
    let mut node = Node::default();
    node.tls = Some(NodeTls::load(seawall_testkit::node::files(&ca), plain.host.clock.clone()).unwrap());
    let server = Process::start(node.clone(), None).await;
    let config = agent::Config { config_dir, plain_http: true, ..server.agent_config("a") };

    let fault = agent::start(config.clone(), Config::default(), plain).await.err().unwrap();
    assert!(format!("{fault:?}").contains("set tls.cert_file"), "{fault:?}");

    let agent = Process::start(node, Some(config)).await;
    agent.wait_for_metric("in_sync", 1).await;
    agent.put(RELOAD, "").await;
}

#[tokio::test]
async fn reload_without_a_directory_is_refused() {
    let server = Process::server().await;
    let agent = server.agent("a").await;

    for (process, advice) in [(&server, "seawall registry register"), (&agent, "agent.config_dir")] {
        let response = process.call("PUT", RELOAD, "", "").await;
        assert!(response.status == 400 && response.text().contains(advice), "{}", response.text());
    }
}

#[tokio::test]
async fn scripts_report_their_exit_code_and_output() {
    let cases = [
        ("echo a; echo b >&2", "1m", "passing", "a\nb\n"),
        ("seq 50000; exit 1", "1m", "warning", "\n50000\n"),
        ("echo down; exit 2", "1m", "critical", "down"),
        ("sleep 600", "50ms", "critical", "Timed out (50ms)"),
    ];
    let checks = cases.map(|(line, timeout, ..)| json!({"name": line, "args": ["sh", "-c", line], "interval": "1h", "timeout": timeout}));
    let server = Process::server().await;
    let text = json!({"enable_local_script_checks": true, "checks": checks}).to_string();
    let _agent = agent_with(&server, &text).await;

    for (line, _, status, output) in cases {
        eventually(line, async || {
            let all = server.get("/v1/health/node/a").await.json();
            let check = all.as_array().unwrap().iter().find(|check| check["Name"] == line).unwrap();
            check["Status"] == status && check["Output"].as_str().unwrap().contains(output)
        })
        .await;
    }
}

#[tokio::test]
async fn script_exists_only_in_its_file_and_ends_with_it() {
    let server = Process::server().await;
    let pid_file = server.dir.path().join("child.pid");
    let args = json!(["sh", "-c", "sleep 600 & echo $! > \"$0\"; wait", pid_file]);
    let check = json!({"name": "slow", "args": args, "interval": "1h", "timeout": "1h"});
    let (agent, dir) =
        agent_with(&server, &json!({"enable_script_checks": true, "check": check}).to_string()).await;

    let service = json!({"name": "web", "check": check});
    for process in [&agent, &server] {
        for (path, body) in [("/v1/agent/check/register", &check), ("/v1/agent/service/register", &service)] {
            assert_eq!(process.call("PUT", path, "", &body.to_string()).await.status, 400);
        }
    }
    for path in ["/v1/agent/checks", "/v1/health/node/a"] {
        let listed = agent.get(path).await;
        assert!(listed.text().contains("slow") && !listed.text().contains("sleep"), "{}", listed.text());
    }

    let pid = || fs::read_to_string(&pid_file).unwrap_or_default();
    eventually("the script runs", async || pid().ends_with('\n')).await;
    fs::remove_file(dir.path().join("main.hcl")).unwrap();
    agent.put(RELOAD, "").await;

    let command_line = format!("/proc/{}/cmdline", pid().trim());
    eventually("its child ends", async || fs::read(&command_line).unwrap_or_default().is_empty()).await;
    server.wait_for("/v1/health/node/a", "/CheckID", &["serfHealth"]).await;
}

#[tokio::test]
async fn each_token_of_the_files_has_only_its_own_use() {
    let token = |name: &str, scopes: &[&str]| {
        let scopes = scopes.iter().map(|scope| format!("registry:{scope}").parse().unwrap()).collect();
        Token::new(name, name, scopes).to_line()
    };
    let lines = [
        token("node", &["write:node:a", "read"]),
        token("services", &["write:service:"]),
        token("dns", &["read:service:web"]),
    ];
    let mut node = Node::default();
    node.anonymous_reads = false;
    node.tokens.set_file(TokenFile::parse(&lines.join("\n")).unwrap());
    let server = Process::start(node, None).await;

    let text = r#"
        acl { tokens { agent = "node"  dns = "dns" } }
        service { name = "web"  token = "services" }
        service { name = "db"  token = "services" }
    "#;
    let (agent, _dir) = agent_with(&server, text).await;
    let listed = server.call("GET", PASSING, "X-Consul-Token: node\r\n", "").await;
    assert_eq!(column(&listed, "/Service/ID").unwrap(), ["web"]);
    assert_eq!(agent.get(PASSING).await.status, 403);
    assert_eq!(agent.call("PUT", RELOAD, "X-Consul-Token: services\r\n", "").await.status, 403);

    // Neither name has been looked up before the outage.
    server.stop().await;
    agent.wait_for_metric("servers_reachable", 0).await;
    let dns = agent.running.endpoints[1].addr;
    assert_eq!(answers(dns, "A web.service.consul").await, "127.0.0.1");
    assert_eq!(answers(dns, "A db.service.consul").await, "ServFail");
}
