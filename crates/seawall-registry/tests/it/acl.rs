//! ACL tokens and policies, on servers that follow the shared tokens as `seawall up` does.

mod rules;

use std::net::SocketAddr;

use futures_util::future::join_all;
use seawall_net::access::{Token, TokenFile};
use seawall_net::host::Running;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_registry::Config;
use seawall_registry::config::ClusterConfig;
use seawall_registry::dns::Listen;
use seawall_testkit::free_ports;
use seawall_testkit::http::{self, Response};
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::cluster::STABLE_ELECTION;
use crate::harness::{ConsulResponse, deps};

/// Has `all:admin`.
pub(crate) const ROOT: &str = "root";
/// Further tokens in the servers' file. Each secret is its scopes.
const IN_FILE: [&str; 2] = ["registry:write", "registry:write registry:admin:acl"];

pub(crate) struct Secured {
    pub(crate) addr: SocketAddr,
    _running: Running,
    _dir: tempfile::TempDir,
}

pub(crate) async fn secured(cluster: Option<ClusterConfig>, anonymous_reads: bool) -> Secured {
    let any_port = "127.0.0.1:0".parse().unwrap();
    let cluster = cluster.unwrap_or(ClusterConfig { listen: any_port, ..ClusterConfig::default() });
    let mut config = Config { listen: any_port, cluster, ..Config::default() };
    config.dns.listen = Listen::Address(any_port);
    secured_with(config, anonymous_reads).await
}

pub(crate) async fn secured_with(config: Config, anonymous_reads: bool) -> Secured {
    let dir = tempfile::tempdir().unwrap();
    let line = |secret: &str| {
        Token::new("file", secret, secret.split(' ').map(|scope| scope.parse().unwrap()).collect()).to_line()
    };
    let mut node = Node::default();
    node.anonymous_reads = anonymous_reads;
    node.tokens.set_file(TokenFile::parse(&(IN_FILE.map(line).concat() + ROOT)).unwrap());
    let mut deps = deps(dir.path(), config.clone());
    deps.host.listeners = Listeners::for_node(Exposure::default(), node);
    let (host, mut settings) = (deps.host.clone(), deps.discovery.clone());
    let running = seawall_registry::start(config, deps).await.unwrap();
    let addr = running.endpoints[0].addr;
    (settings.config.registry, settings.token) = (vec![addr], Some(ROOT.to_owned()));
    seawall_cluster::tokens::follow(settings, &host).unwrap();
    eventually("the tokens are read", async || host.node().tokens.suspension().is_none()).await;
    Secured { addr, _running: running, _dir: dir }
}

pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

impl Secured {
    /// `request` is `METHOD PATH [BODY]`, with the path below `/v1/`.
    pub(crate) async fn call(&self, secret: &str, request: &str) -> Response {
        let mut parts = request.splitn(3, ' ');
        let (method, path) = (parts.next().unwrap(), format!("/v1/{}", parts.next().unwrap()));
        let header = if secret.is_empty() { String::new() } else { format!("X-Consul-Token: {secret}\r\n") };
        http::request(self.addr, method, &path, &header, parts.next().unwrap_or_default().as_bytes()).await
    }

    pub(crate) async fn expect(&self, secret: &str, cases: &[(u16, &str)]) {
        for (status, request) in cases {
            let response = self.call(secret, request).await;
            assert_eq!(response.status, *status, "{request}: {}", response.text());
        }
    }

    /// Repeats the request while the cluster has no leader.
    pub(crate) async fn ok(&self, request: &str) -> Value {
        let mut response = self.call(ROOT, request).await;
        for _ in 0..10 {
            if response.text() != "No cluster leader" {
                break;
            }
            response = self.call(ROOT, request).await;
        }
        assert_eq!(response.status, 200, "{request}: {}", response.text());
        response.json()
    }

    pub(crate) async fn policy(&self, name: &str, rules: &str) -> String {
        text(&self.ok(&format!("PUT acl/policy {}", json!({"Name": name, "Rules": rules}))).await["ID"])
    }

    /// The secret of a new token with these rules.
    pub(crate) async fn secret(&self, name: &str, rules: &str) -> String {
        self.policy(name, rules).await;
        self.token(&[name]).await.1
    }

    /// Returns the accessor id and the secret.
    pub(crate) async fn token(&self, policies: &[&str]) -> (String, String) {
        let token = self.ok(&with_policies("token", policies)).await;
        (text(&token["AccessorID"]), text(&token["SecretID"]))
    }
}

fn with_policies(path: &str, names: &[&str]) -> String {
    format!(
        "PUT acl/{path} {}",
        json!({"Policies": Vec::from_iter(names.iter().map(|name| json!({"Name": name})))})
    )
}

pub(crate) fn rule(selector: &str, policy: &str) -> String {
    let (kind, name) = selector.split_once(' ').unwrap();
    format!("{kind} {name:?} {{ policy = {policy:?} }}\n")
}

fn set_rules(id: &str, name: &str, rules: &str) -> String {
    format!("PUT acl/policy/{id} {}", json!({"Name": name, "Rules": rules}))
}

#[tokio::test]
async fn token_gets_what_its_rules_say_and_no_more() {
    let registry = secured(None, false).await;
    registry.ok("PUT kv/app/secret 1").await;
    registry.ok(r#"PUT catalog/register {"Node":"n2","Address":"127.0.0.2"}"#).await;
    let rules = ["key app", "service web", "node n1"].map(|selector| rule(selector, "write")).concat();
    registry.policy("exact", &(rules + r#"operator = "read""#)).await;
    let (_, secret) = registry.token(&["exact"]).await;
    let on = |node: &str, service: &str| {
        let body = json!({"Node": node, "Address": "127.0.0.2", "Service": {"Service": service}, "Check": {"Name": "up"}});
        format!("PUT catalog/register {body}")
    };
    let cases = [
        (200, "PUT kv/app 1"),
        (403, "GET kv/app/secret"),
        (403, "DELETE kv/app?recurse"),
        (403, r#"PUT txn [{"KV":{"Verb":"delete-tree","Key":"app"}}]"#),
        (200, &on("n1", "web")),
        (403, &on("n1", "web-admin")),
        (403, &on("n2", "web")),
        (403, r#"PUT catalog/deregister {"Node":"n2"}"#),
        (200, "GET operator/raft/configuration"),
        (403, "DELETE operator/raft/peer?id=none"),
        (200, "GET agent/members"),
        (403, "GET acl/policies"),
    ];
    registry.expect(&secret, &cases).await;
    assert_eq!(registry.call(&secret, "GET kv/app?keys").await.json(), json!(["app"]));
    let nodes = registry.call(&secret, "GET catalog/nodes").await.json();
    assert_eq!((&nodes[0]["Node"], &nodes[1]), (&json!("n1"), &Value::Null));

    registry
        .ok(&format!(
            "PUT acl/policy {}",
            json!({"Name": "far", "Rules": rule("key a", "write"), "Datacenters": ["dc2"]})
        ))
        .await;
    let (_, far) = registry.token(&["far"]).await;
    registry.expect(&far, &[(403, "PUT kv/a 1"), (200, "GET acl/token/self")]).await;
}

#[tokio::test]
async fn caller_neither_gives_nor_takes_more_than_it_has() {
    let registry = secured(None, false).await;
    let wide = registry.policy("wide", r#"acl = "write""#).await;
    let narrow = registry.policy("narrow", &rule("key a/b", "read")).await;
    let (other, manager) = registry.token(&["wide"]).await;
    let root = text(&registry.ok("GET acl/token/self").await["AccessorID"]);
    let cases = [
        (200, &*with_policies("token", &["narrow"])),
        (403, &with_policies("token", &["wide"])),
        (403, &with_policies("token", &["global-management"])),
        (403, &with_policies(&format!("token/{other}"), &[])),
        (403, &format!("PUT acl/token/{other}/clone")),
        (403, &format!("DELETE acl/token/{root}")),
        (403, &format!("DELETE acl/policy/{wide}")),
        (403, &set_rules(&narrow, "narrow", r#"operator = "write""#)),
        (403, "PUT acl/bootstrap"),
        (403, "GET snapshot"),
        (403, "PUT agent/leave"),
    ];
    registry.expect(IN_FILE[1], &cases).await;
    registry.expect(IN_FILE[0], &[(403, "PUT acl/token {}")]).await;

    // Unlike the scope, the rule gives out every right in the registry.
    let cases = [
        (200, &*with_policies("token", &["global-management"])),
        (403, &format!("DELETE acl/token/{root}")),
        (403, "PUT kv/b 1"),
        (403, "PUT kv/seawall/tokens/acl/revision 1"),
    ];
    registry.expect(&manager, &cases).await;

    // A management token administers the registry, but not the other systems' tokens.
    let management = text(&registry.ok("PUT acl/bootstrap").await["SecretID"]);
    let cases =
        [(200, "GET snapshot"), (403, &format!("DELETE acl/token/{root}")), (403, "PUT acl/bootstrap")];
    registry.expect(&management, &cases).await;
}

#[tokio::test]
async fn anonymous_access_does_not_extend_to_acls() {
    let registry = secured(None, true).await;
    let cases =
        [(200, "PUT kv/a 1"), (403, "PUT acl/bootstrap"), (403, "PUT acl/token {}"), (403, "GET acl/tokens")];
    registry.expect("", &cases).await;
    let (accessor, secret) = registry.token(&[]).await;
    assert_eq!(registry.call(&secret, "GET acl/token/self").await.json()["AccessorID"], accessor);
    assert!(registry.call("wrong", "GET acl/token/self").await.text().starts_with("ACL not found"));
    let stored = registry.ok("GET kv/seawall/tokens/?keys").await;
    for key in stored.as_array().unwrap() {
        assert!(!registry.call(ROOT, &format!("GET kv/{}?raw", text(key))).await.text().contains(&secret));
    }
}

#[tokio::test]
async fn refused_change_leaves_everything_as_it_was() {
    let registry = secured(None, false).await;
    registry.policy("all", &rule("key_prefix ", "write")).await;
    let id = registry.policy("some", &rule("key a", "write")).await;
    registry.token(&["all", "some"]).await;
    let state =
        async || [registry.ok("GET kv/seawall/tokens/?recurse").await, registry.ok("GET acl/policies").await];
    let before = state().await;
    let most: Vec<_> = (0..1024).map(|n| rule(&format!("key {n}"), "read")).collect();
    let cases = [
        // Too many only together with the token's other policy.
        (400, &*set_rules(&id, "some", &most.concat())),
        (400, &set_rules(&id, "some", &rule("key a", "all"))),
        (400, &with_policies("token", &["all", "unknown"])),
        (400, &set_rules(&id, "some", &" ".repeat(70_000))),
    ];
    registry.expect(ROOT, &cases).await;
    assert_eq!(state().await, before);
}

#[tokio::test]
async fn token_from_a_file_is_listed_and_revoked() {
    let registry = secured(None, false).await;
    let own = registry.call(IN_FILE[0], "GET acl/token/self").await.json();
    assert_eq!(own["Description"], "file (registry:write)");
    assert!(registry.ok("GET acl/tokens").await.to_string().contains(&text(&own["AccessorID"])));
    registry.ok(&format!("DELETE acl/token/{}", text(&own["AccessorID"]))).await;
    assert!(registry.call(IN_FILE[0], "GET kv/a").await.text().contains("revoked"));
}

#[tokio::test]
async fn concurrent_changes_on_two_servers_lose_no_update() {
    let peers: Vec<String> = free_ports(2).unwrap().iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let cluster = |peer: &String| ClusterConfig {
        listen: peer.parse().unwrap(),
        address: peer.clone(),
        name: peer.replace(['.', ':'], "-"),
        join: peers.clone(),
        election: STABLE_ELECTION,
        ..ClusterConfig::default()
    };
    let servers = join_all(peers.iter().map(|peer| secured(Some(cluster(peer)), false))).await;
    eventually("both servers are listed", async || {
        let response = servers[0].call(ROOT, "GET catalog/service/consul").await;
        response.status == 200 && response.json()[1].is_object()
    })
    .await;
    let ids = [servers[0].policy("a", "").await, servers[1].policy("b", "").await];
    // Each server changes one policy, while both create tokens that have the two.
    let work = |(server, (id, name)): (usize, (String, &'static str))| {
        let server = &servers[server];
        async move {
            let mut secrets = Vec::new();
            for round in 0..5 {
                let change = set_rules(&id, name, &rule(&format!("key {name}{round}"), "read"));
                secrets.push(tokio::join!(server.token(&["a", "b"]), server.ok(&change)).0.1);
            }
            secrets
        }
    };
    let secrets = join_all(ids.into_iter().zip(["a", "b"]).enumerate().map(work)).await.concat();
    for (server, secret) in
        servers.iter().flat_map(|server| secrets.iter().map(move |secret| (server, secret)))
    {
        eventually("the token has the last rules of both policies", async || {
            server.call(secret, "GET kv/a4").await.status == 404
                && server.call(secret, "GET kv/b4").await.status == 404
        })
        .await;
    }
}

#[tokio::test]
async fn alias_follows_only_what_its_token_may_read() {
    let registry = secured(None, false).await;
    let secret =
        registry.secret("web", &(rule("service_prefix ", "write") + &rule("service db", "deny"))).await;
    let register = |name: &str, id: &str, check: Value| {
        format!("PUT agent/service/register {}", json!({"Name": name, "ID": id, "Check": check}))
    };
    let target = async |name: &str, id: &str| {
        let check = json!({"TTL": "1h", "Status": "warning", "Output": format!("of {name}")});
        registry.expect(ROOT, &[(200, &register(name, id, check))]).await;
    };
    let shows = async |text: &str| {
        eventually(text, async || {
            let checks = registry.call(&secret, "GET agent/checks").await.json();
            checks["service:alias"]["Output"].as_str().unwrap().contains(text)
        })
        .await;
    };
    target("db", "db-1").await;
    let cases = [
        (403, &*register("web", "alias", json!({"AliasService": "db-1"}))),
        (403, &register("web", "alias", json!({"AliasService": "db-1", "AliasNode": "Registry-1"}))),
        (403, &register("web", "alias", json!({"AliasNode": "registry-1"}))),
        (200, &register("web", "alias", json!({"AliasService": "later"}))),
    ];
    registry.expect(&secret, &cases).await;
    target("later", "later").await;
    shows("of later").await;
    target("db", "later").await;
    shows("could not be found").await;
}

#[tokio::test]
async fn each_rule_opens_its_own_endpoints() {
    let registry = secured(None, false).await;
    let areas = [
        (rule("query_prefix ", "write"), r#"POST query {"Name":"q","Service":{"Service":"web"}}"#),
        (r#"operator = "read""#.to_owned(), "GET operator/self-preservation"),
        (rule("agent_prefix ", "read"), "GET agent/metrics"),
        (rule("session_prefix ", "write"), "PUT session/create"),
    ];
    for (own, (rules, _)) in areas.iter().enumerate() {
        let secret = registry.secret(&format!("p{own}"), rules).await;
        for (area, (_, request)) in areas.iter().enumerate() {
            registry.expect(&secret, &[(if area == own { 200 } else { 403 }, request)]).await;
        }
        registry
            .expect(&secret, &[(403, "PUT operator/self-preservation/release"), (403, "GET acl/tokens")])
            .await;
    }
    let operator = registry.secret("operator", r#"operator = "write""#).await;
    registry.expect(&operator, &[(200, "PUT operator/self-preservation/release")]).await;
    let delete = format!("DELETE query/{}", text(&registry.ok("GET query").await[0]["ID"]));
    registry.expect(&operator, &[(403, &delete)]).await;
    registry.expect(&registry.token(&["p0"]).await.1, &[(200, &delete)]).await;
}

#[tokio::test]
async fn node_identity_sends_heartbeats_only_for_its_node() {
    let registry = secured(None, false).await;
    let token =
        registry.ok(r#"PUT acl/token {"NodeIdentities":[{"NodeName":"n1","Datacenter":"dc1"}]}"#).await;
    let heartbeat =
        |node: &str| format!("PUT internal/agents {}", json!({"Node": node, "Address": "127.0.0.2"}));
    let cases = [(200, &*heartbeat("n1")), (403, &heartbeat("n10")), (403, &heartbeat("registry-1"))];
    registry.expect(&text(&token["SecretID"]), &cases).await;
}

#[tokio::test]
async fn session_is_changed_only_with_a_rule_for_its_node() {
    let registry = secured(None, false).await;
    let keys = rule("key_prefix ", "write");
    let owner = registry.secret("owner", &rule("session registry-1", "write")).await;
    let reader = registry.secret("reader", &(rule("session_prefix ", "read") + &keys)).await;
    let writer = registry.secret("writer", &(rule("session_prefix ", "write") + &keys)).await;

    for destroyer in [&owner, &writer] {
        let id = text(&registry.call(&owner, r#"PUT session/create {"LockDelay":0}"#).await.json()["ID"]);
        let renew = format!("PUT session/renew/{id}");
        let destroy = format!("PUT session/destroy/{id}");
        let lock = format!("PUT kv/b?acquire={id}");
        registry.expect(&reader, &[(403, &renew), (403, &destroy), (200, &lock), (403, &destroy)]).await;
        registry.expect(destroyer, &[(200, &renew), (200, &destroy), (404, &renew)]).await;
    }

    let open = secured(None, true).await;
    let destroy = format!("PUT session/destroy/{}", text(&open.ok("PUT session/create").await["ID"]));
    for secret in ["", "wrong"] {
        open.expect(secret, &[(403, &destroy)]).await;
    }
}

#[tokio::test]
async fn index_does_not_tell_whether_something_unreadable_exists() {
    let registry = secured(None, false).await;
    let secret = registry.secret("app", &rule("key app", "read")).await;
    registry.ok("PUT kv/hidden 1").await;
    registry.ok(r#"PUT catalog/register {"Node":"hidden","Address":"127.0.0.2"}"#).await;

    for request in
        ["GET kv/NAME?recurse", "GET kv/NAME?keys", "GET catalog/node/NAME?near=a", "GET health/node/NAME"]
    {
        let hidden = registry.call(&secret, &request.replace("NAME", "hidden")).await;
        let absent = registry.call(&secret, &request.replace("NAME", "absent")).await;
        assert_eq!((hidden.index(), hidden.text()), (absent.index(), absent.text()), "{request}");
    }
}

#[tokio::test]
async fn waiting_query_loses_what_its_policy_loses() {
    let registry = secured(None, false).await;
    let id = registry.policy("app", &rule("key a", "read")).await;
    let (_, secret) = registry.token(&["app"]).await;

    let narrow = async {
        eventually("the query waits beside the watch of the tokens", async || {
            registry.call(ROOT, "GET agent/metrics?format=prometheus").await.text().contains("_watchers 2\n")
        })
        .await;
        registry.ok(&set_rules(&id, "app", &rule("key b", "read"))).await;
        registry.ok("PUT kv/a later").await;
    };
    let (response, ()) = tokio::join!(registry.call(&secret, "GET kv/a?index=1"), narrow);
    assert_eq!(response.status, 403, "{}", response.text());
}
