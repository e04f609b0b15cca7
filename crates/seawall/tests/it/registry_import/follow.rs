//! ACLs, prepared queries, `--state` and `--follow`.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Output};

use seawall_rig::fault::process::{Process, Spec};
use seawall_testkit::http::Response;
use seawall_testkit::needs;
use seawall_testkit::servers::consul_cli::ConsulCli;
use seawall_testkit::tls::Authority;
use serde_json::{Value, json};

use super::{Consul, printed};
use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, binary, eventually, request, seawall, stdout_of,
    trimmed_stdout,
};

const ANONYMOUS: &str = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
const APP_RULES: &str = "key_prefix \"app/\" { policy = \"read\" }\nkey \"app/secret\" { policy = \"deny\" }";

/// A registry that denies by default.
struct Registry {
    site: Site,
    admin: String,
}

impl Registry {
    fn new() -> Registry {
        let site = Site::temporary();
        let tokens = site.dir.join("tokens").display().to_string();
        let admin = trimmed_stdout(&seawall(&[
            "token",
            "create",
            "admin",
            "--scope",
            "all:admin",
            "--file",
            &tokens,
        ]));
        fs::write(site.dir.join("admin"), &admin).unwrap();
        Registry { site, admin }
    }

    fn start(&self) -> UpProcess {
        let file = format!("exposure.token_file={}", self.site.dir.join("tokens").display());
        let mut args = vec!["registry"];
        for setting in [file.as_str(), "exposure.anonymous_reads=false", "exposure.shared_tokens=true"] {
            args.extend(["--set", setting]);
        }
        self.site.start(&args)
    }

    fn call(&self, token: &str, method: &str, path: &str, body: &str) -> Response {
        let header = format!("X-Consul-Token: {token}");
        request(self.site.registry, method, path, "localhost", &[&header], body.as_bytes())
    }

    fn get(&self, path: &str) -> Response {
        self.call(&self.admin, "GET", path, "")
    }

    #[track_caller]
    fn change(&self, method: &str, path: &str, body: &str) {
        let response = self.call(&self.admin, method, path, body);
        assert_eq!(response.status, 200, "{path}: {}", response.text());
    }

    fn may_read(&self, secret: &str, key: &str) -> bool {
        self.call(secret, "GET", &format!("/v1/kv/{key}"), "").status == 200
    }

    fn arguments(&self, from: SocketAddr, flags: &str) -> Vec<String> {
        let words = format!("registry --addr {} import --from http://{from} {flags}", self.site.registry);
        let mut args: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        for (flag, name) in [("--token-file", "admin"), ("--state", "state")] {
            args.extend([flag.to_owned(), self.site.dir.join(name).display().to_string()]);
        }
        args
    }

    fn import(&self, from: SocketAddr, token: &str, flags: &str) -> Output {
        Command::new(binary())
            .args(self.arguments(from, flags))
            .env("CONSUL_HTTP_TOKEN", token)
            .output()
            .unwrap()
    }

    fn follow(&self, from: SocketAddr) -> Process {
        let spec = Spec {
            name: "follow".into(),
            binary: binary(),
            args: self.arguments(from, "--follow --interval 100ms").into_iter().map(Into::into).collect(),
            env: [("CONSUL_HTTP_TOKEN".into(), "root".into())].into(),
            dir: self.site.dir.clone(),
        };
        Process::start(&spec).unwrap()
    }

    fn wait_for_status(&self, status: &str) {
        eventually(status, || {
            let output = fs::read_to_string(self.site.dir.join("follow.stdout")).unwrap();
            output.lines().next_back().is_some_and(|line| line.starts_with(status))
        });
    }
}

impl Consul {
    fn create(&self, kind: &str, record: &Value) -> Value {
        self.put(&format!("/v1/acl/{kind}"), record.to_string()).json()
    }

    fn delete(&self, path: &str) {
        assert_eq!(self.call("DELETE", path, b"").status, 200, "{path}");
    }
}

fn path_of(kind: &str, record: &Value) -> String {
    let id = record["ID"].as_str().or(record["AccessorID"].as_str()).unwrap();
    format!("/v1/{kind}/{id}")
}

fn secret(token: &Value) -> &str {
    token["SecretID"].as_str().unwrap()
}

fn instance(node: &str, service: &str, status: &str) -> String {
    let check = json!({"CheckID": service, "Name": service, "ServiceID": service, "Status": status});
    let service = json!({"ID": service, "Service": service});
    json!({"Node": node, "Address": "127.0.0.1", "SkipNodeUpdate": true, "Service": service, "Check": check})
        .to_string()
}

#[test]
fn acls_and_queries_keep_their_ids_and_follow_revocations() {
    needs!(CONSUL);
    let registry = Registry::new();
    let _up = registry.start();
    let ca = Authority::new();
    let consul = Consul::start(&ConsulCli::find(), &registry.site, &ca);
    let import = || registry.import(consul.http, "root", "");

    consul.put("/v1/kv/app/a", "1");
    consul.put("/v1/kv/app/secret", "1");
    let policy = consul.create("policy", &json!({"Name": "app", "Rules": APP_RULES}));
    let links = json!({"Policies": [{"Name": "app"}]});
    consul.create("role", &json!({"Name": "web", "Policies": links["Policies"]}));
    let expiring = consul.create("token", &json!({"Roles": [{"Name": "web"}], "ExpirationTTL": "1h"}));
    let [relinked, edited, reissued, revoked_here] = [(); 4].map(|()| consul.create("token", &links));
    consul.put(ANONYMOUS, links.to_string());
    let query = consul.call("POST", "/v1/query", br#"{"Name":"db","Service":{"Service":"db"}}"#).json();

    assert_contains(
        &stdout_of(&import()),
        &["policies: 1 created", "tokens: 6 created", "queries: 1 created"],
    );
    for token in [secret(&expiring), secret(&edited), secret(&reissued), "anonymous"] {
        eventually("the token works", || registry.may_read(token, "app/a"));
        assert!(!registry.may_read(token, "app/secret"));
    }
    assert!(registry.get(&path_of("acl/token", &expiring)).json()["ExpirationTime"].is_string());
    assert_eq!(registry.get(&path_of("query", &query)).json()[0]["Name"], "db");
    assert_contains(&stdout_of(&import()), &["tokens: 0 created, 0 replaced, 7 unchanged"]);
    assert!(
        !fs::read_to_string(registry.site.dir.join("state/copies.jsonl")).unwrap().contains(secret(&edited))
    );

    // The policy is replaced under its name, and a token under its accessor id.
    registry.change("PUT", "/v1/acl/policy", r#"{"Name":"ours"}"#);
    registry.change("PUT", &path_of("acl/token", &edited), r#"{"Policies":[{"Name":"global-management"}]}"#);
    for (kind, record) in
        [("acl/policy", &policy), ("acl/token", &edited), ("acl/token", &reissued), ("query", &query)]
    {
        consul.delete(&path_of(kind, record));
    }
    consul.create("policy", &json!({"Name": "app", "Rules": APP_RULES}));
    consul.put(&path_of("acl/token", &relinked), links.to_string());
    let successor =
        consul.create("token", &json!({"AccessorID": reissued["AccessorID"], "Policies": links["Policies"]}));

    stdout_of(&import());
    for (token, works) in
        [(&relinked, true), (&successor, true), (&expiring, false), (&edited, false), (&reissued, false)]
    {
        eventually("the token follows Consul", || registry.may_read(secret(token), "app/a") == works);
    }
    assert_eq!(registry.get("/v1/query").json(), json!([]));
    assert_eq!(registry.get("/v1/acl/policy/name/ours").status, 200);

    registry.change("DELETE", &path_of("acl/token", &revoked_here), "");
    consul.put("/v1/acl/create", json!({"Type": "client", "Rules": "operator = \"read\""}).to_string());
    consul.call("POST", "/v1/query", br#"{"Name":"db","Token":"root","Service":{"Service":"db"}}"#);
    let incomplete = import();
    assert_exit(&incomplete, 1, &["3 of the skipped items"]);
    assert_contains(&printed(&incomplete), &["deleted in the registry", "a legacy token", "a stored token"]);
    assert_eq!(registry.get(&path_of("acl/token", &revoked_here)).status, 403);
}

#[test]
fn only_copies_are_deleted_and_only_after_a_complete_read() {
    needs!(CONSUL);
    let registry = Registry::new();
    let _up = registry.start();
    let ca = Authority::new();
    let consul = Consul::start(&ConsulCli::find(), &registry.site, &ca);
    let keys = || registry.get("/v1/kv/app/?keys").json();

    for key in ["copy", "edited", "equal"] {
        consul.put(&format!("/v1/kv/app/{key}"), "1");
    }
    for node in ["Alone", "shared"] {
        consul.put("/v1/catalog/register", instance(node, "web", "passing"));
    }
    registry.change("PUT", "/v1/kv/app/equal", "1");
    registry.change("PUT", "/v1/kv/app/ours", "1");
    stdout_of(&registry.import(consul.http, "root", ""));

    // Consul 1.7 responds to this token with shorter lists, and no header.
    let rules = "key_prefix \"app/c\" { policy = \"deny\" }\nservice \"web\" { policy = \"deny\" }";
    consul.create("policy", &json!({"Name": "hide", "Rules": rules}));
    let limited =
        consul.create("token", &json!({"Policies": [{"Name": "global-management"}, {"Name": "hide"}]}));
    for (token, flags, code) in [(secret(&limited), "", 1), ("wrong", "", 1), ("root", "--prefix other/", 0)]
    {
        assert_exit(&registry.import(consul.http, token, flags), code, &[]);
        assert_eq!(keys(), json!(["app/copy", "app/edited", "app/equal", "app/ours"]));
        assert!(registry.get("/v1/catalog/service/web").json()[1].is_object());
    }

    registry.change("PUT", "/v1/kv/app/edited", "ours");
    registry.change("PUT", "/v1/catalog/register", &instance("shared", "ours", "passing"));
    consul.put("/v1/kv/app/edited", "2");
    assert_exit(&registry.import(consul.http, "root", ""), 1, &["1 of the skipped items"]);

    consul.delete("/v1/kv/app/?recurse");
    for node in ["Alone", "shared"] {
        consul.put("/v1/catalog/deregister", json!({"Node": node}).to_string());
    }
    stdout_of(&registry.import(consul.http, "root", ""));
    assert_eq!(keys(), json!(["app/edited", "app/equal", "app/ours"]));
    assert_eq!(registry.get("/v1/kv/app/edited?raw").text(), "ours");
    assert_eq!(registry.get("/v1/catalog/service/web").json(), json!([]));
    assert_eq!(registry.get("/v1/catalog/service/ours").json()[0]["Node"], "shared");
    assert_eq!(registry.get("/v1/catalog/node/Alone").json(), Value::Null);
}

#[test]
fn follower_survives_outages_its_restart_and_an_emptied_consul() {
    needs!(CONSUL);
    let registry = Registry::new();
    let up = registry.start();
    let ca = Authority::new();
    let mut consul = Consul::start(&ConsulCli::find(), &registry.site, &ca);
    let wait_for_keys = |keys: &str| eventually(keys, || registry.get("/v1/kv/k?keys").text().trim() == keys);

    for key in ["k1", "k2", "k3", "k4"] {
        consul.put(&format!("/v1/kv/{key}"), "1");
    }
    let mut follower = registry.follow(consul.http);
    for status in ["passing", "critical"] {
        consul.put("/v1/catalog/register", instance("far", "web", status));
        consul.put("/v1/kv/k4", status);
        eventually(status, || registry.get("/v1/health/checks/web").json()[0]["Status"] == status);
        eventually(status, || registry.get("/v1/kv/k4?raw").text() == status);
    }
    assert_exit(&registry.import(consul.http, "root", ""), 1, &["stop the other import"]);

    follower.kill().unwrap();
    drop(follower);
    consul.delete("/v1/kv/k1");
    let _follower = registry.follow(consul.http);
    wait_for_keys(r#"["k2","k3","k4"]"#);

    drop(up);
    consul.delete("/v1/kv/k2");
    registry.wait_for_status("retrying");
    let _up = registry.start();
    wait_for_keys(r#"["k3","k4"]"#);

    registry.wait_for_status("current");
    consul.stop();
    registry.wait_for_status("retrying");
    wait_for_keys(r#"["k3","k4"]"#);
    consul.restart();
    registry.wait_for_status("current");
    consul.delete("/v1/kv/k3");
    wait_for_keys(r#"["k4"]"#);

    consul.stop();
    fs::remove_dir_all(registry.site.dir.join("consul")).unwrap();
    consul.restart();
    registry.wait_for_status("retrying: this is another Consul");
    assert!(registry.may_read("root", "k4"));
}

/// Consul 1.7 has no JWT auth methods, so another registry is the source.
#[test]
fn auth_methods_and_binding_rules_are_copied_and_deleted() {
    let source = Registry::new();
    let target = Registry::new();
    let _up = [source.start(), target.start()];
    let root = source.call(&source.admin, "PUT", "/v1/acl/bootstrap", "").json();
    eventually("the token works", || {
        source.call(secret(&root), "GET", "/v1/acl/token/self", "").status == 200
    });
    let import = || printed(&target.import(source.site.registry, secret(&root), "--only acls,queries"));

    let config =
        json!({"JWKSURL": format!("http://{}/keys", source.site.registry), "BoundAudiences": ["consul.io"]});
    let method = json!({"Name": "Nomad", "Type": "jwt", "MaxTokenTTL": "1h", "Config": config});
    source.change("PUT", "/v1/acl/auth-method?import", &method.to_string());
    source.change(
        "PUT",
        "/v1/acl/binding-rule",
        r#"{"AuthMethod":"Nomad","BindType":"service","BindName":"web"}"#,
    );
    assert_contains(&import(), &["auth methods: 1 created", "binding rules: 1 created"]);
    assert_eq!(target.get("/v1/acl/auth-method/Nomad").json()["Config"], config);

    source.change("DELETE", "/v1/acl/auth-method/Nomad", "");
    import();
    assert_eq!(target.get("/v1/acl/auth-methods").json(), json!([]));
}

#[test]
fn importing_a_query_needs_a_uuid_and_access_to_the_query_that_it_replaces() {
    let registry = Registry::new();
    let _up = registry.start();
    let id = "11111111-2222-3333-4444-555555555555";
    let import = |token: &str, id: &str, name: &str| {
        let query = json!({"ID": id, "Name": name, "Service": {"Service": "db"}});
        registry.call(token, "POST", "/v1/query?import", &query.to_string()).status
    };

    let policy = json!({"Name": "own", "Rules": "query \"own\" { policy = \"write\" }"});
    registry.change("PUT", "/v1/acl/policy", &policy.to_string());
    let token =
        registry.call(&registry.admin, "PUT", "/v1/acl/token", r#"{"Policies":[{"Name":"own"}]}"#).json();

    assert_eq!(import(&registry.admin, "db", "own"), 400);
    assert_eq!(import(&registry.admin, id, "own"), 200);
    eventually("the token replaces its query", || import(secret(&token), id, "own") == 200);
    assert_eq!(import(&registry.admin, id, "other"), 200);
    assert_eq!(import(secret(&token), id, "own"), 403);
}
