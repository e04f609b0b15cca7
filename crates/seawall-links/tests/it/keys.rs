//! API keys: their life cycle, their levels, and who may manage them.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use seawall_links::{Config, storage};
use seawall_net::access::{Token, TokenFile};
use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_policy::{Clock, Wall};
use seawall_store::{Batch, Expect, Files, Op, Options, Server, Sql, WriteOutcome};
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::Response;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::HANG;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::client::{call, get};
use crate::support::{Process, config, files, host, start, start_fresh, try_start};

pub(crate) const KEYS: &str = "/api/v1/keys";
pub(crate) const LINKS: &str = "/api/v1/links";
/// What a proxy on this machine adds for a client on another one.
pub(crate) const REMOTE: &str = "X-Forwarded-For: 203.0.113.9\r\n";

/// An API client that sends the same headers with every request.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) addr: SocketAddr,
    pub(crate) headers: String,
}

impl Client {
    pub(crate) fn new(addr: SocketAddr, headers: &str) -> Client {
        Client { addr, headers: headers.to_owned() }
    }

    pub(crate) fn bearer(addr: SocketAddr, secret: &str) -> Client {
        Client::new(addr, &format!("Authorization: Bearer {secret}\r\n"))
    }

    pub(crate) fn and(&self, headers: &str) -> Client {
        Client::new(self.addr, &format!("{}{headers}", self.headers))
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: Value) -> Response {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        call(self.addr, method, path, &self.headers, &body).await
    }

    pub(crate) async fn get(&self, path: &str) -> Response {
        self.send("GET", path, Value::Null).await
    }

    pub(crate) async fn shorten(&self, alias: &str) -> Response {
        self.send("POST", LINKS, json!({"url": "https://example.org/", "alias": alias})).await
    }

    /// Creates a key, and returns its id and secret.
    pub(crate) async fn issue(&self, key: Value) -> (String, String) {
        let response = self.send("POST", KEYS, key).await;
        assert_eq!(
            (response.status, response.header("cache-control")),
            (201, Some("no-store")),
            "{response:?}"
        );
        let field = |name: &str| response.json()[name].as_str().unwrap().to_owned();
        (field("id"), field("secret"))
    }
}

#[track_caller]
pub(crate) fn assert_refused(response: &Response, status: u16, code: &str) {
    assert_eq!(response.status, status, "{response:?}");
    assert_eq!(response.error_code(), code, "{response:?}");
}

/// Gives a host these tokens. Each one's secret is its scope.
pub(crate) fn set_tokens(host: &Host, scopes: &[&str]) {
    let line = |scope: &&str| Token::new("ci", scope, vec![scope.parse().unwrap()]).to_line();
    host.node().tokens.set_file(TokenFile::parse(&scopes.iter().map(line).collect::<String>()).unwrap());
}

pub(crate) fn host_without_anonymous_reads() -> Host {
    let mut node = Node::default();
    node.anonymous_reads = false;
    Host { listeners: Listeners::for_node(Exposure::default(), node), ..host() }
}

pub(crate) async fn start_on(host: Host, data: &Path) -> Process {
    let files = files(data, &host.clock, 7);
    try_start(config(), host, files, data).await.unwrap()
}

/// Nothing here waits: each change must hold on the other process as soon as it is acknowledged.
async fn keys_hold_on_every_process(database: Option<&Cluster>) {
    let (data, clock) = (tempdir().unwrap(), TestClock::new());
    let mut processes = Vec::new();
    for seed in [1, 2] {
        let host = Host { clock: clock.clone(), ..host() };
        let options =
            Options { data: data.path().into(), clock: clock.clone(), seed, plants: Default::default() };
        let files = match database.map(|database| Server::parse(&database.url(), None).unwrap()) {
            Some(server) => {
                Files::on_servers(options, vec![server], Box::new(|_, _, _| Err("no registry".into())))
            }
            None => Files::new(options),
        };
        processes.push(try_start(Config { shards: 2, ..config() }, host, files, data.path()).await.unwrap());
    }
    let (admin, other) = (Client::new(processes[0].addr, ""), processes[1].addr);
    let user = |secret: &str| Client::bearer(other, secret).and(REMOTE);
    let in_days = |days: i64| Wall(clock.wall().0 + days * 86_400_000).to_string();
    let secret_in = |response: Response| response.json()["secret"].as_str().unwrap().to_owned();

    let expires_at = in_days(1);
    let (id, first) = admin.issue(json!({"name": " shop ", "expires_at": expires_at})).await;
    assert_eq!(user(&first).shorten("sale").await.json()["owner"], id);
    assert_refused(&admin.send("POST", KEYS, json!({"name": "shop"})).await, 409, "name_taken");

    let (rotate, sale) = (format!("{KEYS}/{id}/rotate"), "/api/v1/links/sale");
    let rotated = admin.send("POST", &rotate, Value::Null).await;
    assert_eq!(rotated.json()["expires_at"], expires_at);
    let second = secret_in(rotated);
    assert_refused(&user(&first).get(sale).await, 401, "invalid_key");
    assert_eq!(user(&second).get(sale).await.status, 200);

    clock.advance_wall(Duration::from_secs(2 * 86_400));
    assert!(user(&second).get(sale).await.text().contains("`shop` has expired"));
    assert_refused(&admin.send("POST", &rotate, Value::Null).await, 400, "bad_field");
    let third = secret_in(admin.send("POST", &rotate, json!({"expires_at": in_days(1)})).await);
    assert_eq!(user(&third).get(sale).await.status, 200);

    for _ in 0..2 {
        assert_eq!(admin.send("DELETE", &format!("{KEYS}/{id}"), Value::Null).await.status, 204);
    }
    assert!(user(&third).get(sale).await.text().contains("`shop` has been revoked"));
    assert_refused(&admin.send("POST", &rotate, Value::Null).await, 409, "key_revoked");
    assert_eq!(get(other, "/sale").await.status, 302);

    // The name is free again, but the new key does not inherit the links.
    let (_, successor) = admin.issue(json!({"name": "shop"})).await;
    assert_eq!(user(&successor).get(sale).await.status, 404);
    let listed = admin.get(KEYS).await;
    let states: Vec<Value> =
        listed.json()["keys"].as_array().unwrap().iter().map(|key| key["state"].clone()).collect();
    assert_eq!(states, ["active", "revoked"]);
    assert!(!listed.text().contains("secret"));
    for unknown in ["00ff", "%00", "%ff"] {
        assert_refused(
            &admin.send("DELETE", &format!("{KEYS}/{unknown}"), Value::Null).await,
            404,
            "key_not_found",
        );
    }
    for process in processes {
        process.stop().await;
    }
}

#[tokio::test]
async fn keys_are_created_rotated_and_revoked_on_sqlite() {
    keys_hold_on_every_process(None).await;
}

#[tokio::test]
async fn keys_are_created_rotated_and_revoked_on_postgres() {
    needs!(POSTGRES);
    keys_hold_on_every_process(Some(&Cluster::start_new(&[]).await.unwrap())).await;
}

#[tokio::test]
async fn invalid_keys_are_not_created() {
    let (_data, p) = start_fresh(config()).await;
    let admin = Client::new(p.addr, "");
    for (key, code) in [
        (json!({"name": " "}), "bad_field"),
        (json!({"name": "a\nb"}), "bad_field"),
        (json!({"name": "n".repeat(65)}), "bad_field"),
        (json!({"name": "a", "level": "root"}), "bad_body"),
        (json!({"name": "a", "scopes": []}), "bad_body"),
        (json!({"name": "a", "level": "admin", "all_links": false}), "bad_field"),
        (json!({"name": "a", "level": "admin", "domain": "links.localhost"}), "bad_field"),
        (json!({"name": "a", "domain": "other.example"}), "unknown_domain"),
        (json!({"name": "a", "expires_at": "soon"}), "bad_field"),
        (json!({"name": "a", "expires_at": "2001-01-01T00:00:00Z"}), "bad_field"),
    ] {
        assert_refused(&admin.send("POST", KEYS, key).await, 400, code);
    }
    assert_eq!(admin.get(KEYS).await.json(), json!({"keys": []}));
    p.stop().await;
}

#[tokio::test]
async fn every_api_route_checks_the_key_and_its_level() {
    for host in [host(), host_without_anonymous_reads()] {
        let data = tempdir().unwrap();
        let p = start_on(host, data.path()).await;
        let mut secrets = Vec::new();
        for level in ["read", "write", "admin"] {
            secrets.push(Client::new(p.addr, "").issue(json!({"name": level, "level": level})).await.1);
        }
        let document = get(p.addr, "/openapi.json").await.json();
        for (path, operations) in document["paths"].as_object().unwrap() {
            let methods = operations.as_object().unwrap().keys().filter(|key| *key != "parameters");
            for method in methods.filter(|_| path.starts_with("/api/")).map(|method| method.to_uppercase()) {
                let is_for_admins = ["/keys", "/review", "/restore", "/owner", "/webhooks"]
                    .iter()
                    .any(|part| path.contains(part));
                let needed = if is_for_admins { 2 } else { usize::from(method != "GET") };
                let path = path.replace(['{', '}'], "");
                // These come from this machine, where a request without any key would be let in.
                let wrong = Client::bearer(p.addr, "links_sw_wrong").send(&method, &path, Value::Null).await;
                assert_refused(&wrong, 401, "invalid_key");
                for (level, secret) in secrets.iter().enumerate() {
                    let status =
                        Client::bearer(p.addr, secret).send(&method, &path, Value::Null).await.status;
                    let refusal = matches!(status, 401 | 403 | 500..).then_some(status);
                    assert_eq!(refusal, (level < needed).then_some(403), "{method} {path} at level {level}");
                }
            }
        }
        let admin = Client::bearer(p.addr, &secrets[2]).and(REMOTE);
        assert_eq!(admin.get(KEYS).await.status, 200);
        assert_refused(&admin.get("/metrics").await, 401, "token_required");
        p.stop().await;
    }
}

#[tokio::test]
async fn without_tokens_only_programs_on_this_machine_manage_keys_and_edit_links() {
    let (_data, p) = start_fresh(config()).await;
    let local = Client::new(p.addr, "");
    assert_eq!(local.shorten("sale").await.status, 201);
    let delete = json!({"operations": [{"delete": {"code": "sale"}}]});
    for headers in [
        REMOTE,
        "Origin: https://other.example\r\nSec-Fetch-Site: cross-site\r\n",
        "Origin: http://localhost:3000\r\nSec-Fetch-Site: same-site\r\n",
        "Origin: null\r\n",
        "Host: rebound.example\r\nOrigin: http://rebound.example\r\n",
    ] {
        let client = local.and(headers);
        for (method, path, body) in [
            ("GET", KEYS, Value::Null),
            ("POST", KEYS, json!({"name": "mine"})),
            ("POST", "/api/v1/bulk", delete.clone()),
            ("PATCH", "/api/v1/links/sale", json!({"disabled": true})),
        ] {
            let response = client.send(method, path, body).await;
            assert!(matches!(response.status, 401 | 403), "{headers} {method} {path}: {response:?}");
        }
    }
    assert_eq!(local.and("Host: rebound.example\r\n").get(KEYS).await.status, 403);
    assert_eq!(local.get(KEYS).await.json(), json!({"keys": []}));
    assert_eq!(get(p.addr, "/sale").await.status, 302);
    // A client may be configured with a token that only other servers know.
    assert_eq!(Client::bearer(p.addr, "sw_unknown").and(REMOTE).shorten("released").await.status, 201);
    p.stop().await;
}

#[tokio::test]
async fn proxy_that_adds_no_header_gives_its_clients_no_edits_and_no_secrets() {
    let (_data, p) = start_fresh(config()).await;
    let local = Client::new(p.addr, "");
    let link = json!({"url": "https://example.org/", "alias": "vault", "password": "p"});
    assert_eq!(local.send("POST", "/api/v1/links", link).await.header("cache-control"), Some("no-store"));
    let (vault, edit) = ("/api/v1/links/vault", json!({"disabled": true}));
    for (method, path, status) in [
        ("PATCH", vault, 401),
        ("DELETE", vault, 401),
        ("POST", "/api/v1/import", 401),
        ("GET", vault, 404),
        ("GET", KEYS, 403),
        ("GET", "/admin", 303),
    ] {
        let request =
            format!("{method} {path} HTTP/1.0\r\nHost: {}\r\nContent-Length: 2\r\n\r\n{{}}", p.addr);
        let response = seawall_testkit::http::send(p.addr, request.as_bytes(), false).await;
        assert_eq!(response.status, status, "{method} {path}");
    }

    set_tokens(&p.host, &["links:admin"]);
    assert_refused(&local.send("PATCH", vault, edit.clone()).await, 401, "token_required");
    let review = local.send("PUT", &format!("{vault}/review"), json!({"verdict": "approved"})).await;
    assert_refused(&review, 401, "token_required");
    assert_eq!(Client::bearer(p.addr, "links:admin").send("PATCH", vault, edit).await.status, 200);
    assert_eq!(local.shorten("still").await.status, 201);
    assert_eq!(local.send("DELETE", vault, Value::Null).await.status, 204);
    p.stop().await;
}

#[tokio::test]
async fn tokens_see_all_links_and_need_the_admin_level_for_keys() {
    let (_data, p) = start_fresh(config()).await;
    set_tokens(&p.host, &["links:read", "links:write", "links:admin", "graph:admin"]);
    let token = |scope: &str| Client::bearer(p.addr, scope).and(REMOTE);
    assert_refused(&Client::new(p.addr, "").get(KEYS).await, 403, "operators_only");
    assert_refused(&token("links:write").get(KEYS).await, 403, "insufficient_scope");
    let (_, secret) = token("links:admin").issue(json!({"name": "shop"})).await;
    assert_eq!(token(&secret).shorten("sale").await.status, 201);

    let sale = "/api/v1/links/sale";
    assert_eq!(token("links:read").get(sale).await.status, 200);
    assert_eq!(token("graph:admin").get(sale).await.status, 404);
    let consul_style = Client::new(p.addr, "X-Consul-Token: links:write\r\n").and(REMOTE);
    assert_eq!(consul_style.send("DELETE", sale, Value::Null).await.status, 204);
    p.stop().await;
}

#[tokio::test]
async fn store_holds_no_secret_and_no_key_works_while_it_cannot_be_read() {
    const LOSE_KEYS: Sql = Sql { name: "lose the keys", text: "DROP TABLE links_keys" };
    let data = tempdir().unwrap();
    let p = start(data.path()).await;
    let (id, secret) = Client::new(p.addr, "").issue(json!({"name": "shop"})).await;
    let user = Client::bearer(p.addr, &secret);
    assert_eq!(user.get(LINKS).await.status, 200);

    let set = files(data.path(), &p.host.clock, 3).open(storage::SET, 1, storage::SCHEMA).unwrap();
    const ALL: Sql = Sql { name: "read the keys", text: "SELECT * FROM links_keys" };
    let run = async |sql| {
        let ops = vec![Op { sql, args: Vec::new(), expect: Expect::Any }];
        let batch = Batch { hk: set.get(0).hk_min(), key: None, owned: None, ops, tell: Vec::new() };
        match set.get(0).write(batch, p.host.clock.now() + HANG).await {
            WriteOutcome::Committed { rows, .. } => rows,
            other => panic!("{other:?}"),
        }
    };
    let rows = run(&ALL).await;
    let row = &rows[0][0];
    let stored: String = (0..row.values().len()).filter_map(|column| row.text(column).ok()).collect();
    let in_session = Token::new("", &secret, Vec::new()).sha256;
    assert!(stored.contains(&id) && !stored.contains(&secret) && !stored.contains(&in_session), "{stored}");

    run(&LOSE_KEYS).await;
    assert!(user.get(LINKS).await.status >= 500);
    p.stop().await;
}

#[tokio::test]
async fn revoking_the_last_admin_key_does_not_reopen_key_management() {
    let (_data, p) = start_fresh(config()).await;
    let local = Client::new(p.addr, "");
    let (id, secret) = local.issue(json!({"name": "root", "level": "admin"})).await;

    let revoked = Client::bearer(p.addr, &secret).send("DELETE", &format!("{KEYS}/{id}"), Value::Null).await;
    assert_eq!(revoked.status, 204);
    assert_refused(&local.get(KEYS).await, 401, "token_required");

    set_tokens(&p.host, &["links:admin"]);
    Client::bearer(p.addr, "links:admin").issue(json!({"name": "root", "level": "admin"})).await;
    p.stop().await;
}
