//! `seawall registry import`, from a real Consul with ACLs and TLS, and from its export file.

mod follow;

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Output, Stdio};

use seawall_testkit::free_ports;
use seawall_testkit::http::Response;
use seawall_testkit::needs;
use seawall_testkit::servers::consul_cli::ConsulCli;
use seawall_testkit::tls::Authority;
use serde_json::{Value, json};

use crate::harness::{
    Site, assert_contains, assert_exit, binary, eventually, http_get, piped, request, stdout_of,
};

struct Consul {
    command: Command,
    process: Child,
    http: SocketAddr,
    https: u16,
}

impl Consul {
    fn start(cli: &ConsulCli, site: &Site, ca: &Authority) -> Consul {
        let [http, https, serf, server] = free_ports(4).unwrap()[..] else { unreachable!() };
        let (http, identity) = (SocketAddr::from(([127, 0, 0, 1], http)), ca.issue(&["localhost"]));
        let settings = format!(
            r#"disable_update_check=true performance{{raft_multiplier=1}} cert_file={:?} key_file={:?}
               ports{{http={} https={https} serf_lan={serf} server={server} dns=-1 serf_wan=-1}} primary_datacenter="dc1"
               acl{{enabled=true default_policy="deny" tokens{{master="root" agent="root"}}}}"#,
            identity.cert,
            identity.key,
            http.port()
        );
        let mut command = cli.command(http);
        command.args(["agent", "-server", "-bootstrap", "-node=old", "-bind=127.0.0.1", "-hcl", &settings]);
        let process =
            command.arg("-data-dir").arg(site.dir.join("consul")).stdout(Stdio::null()).spawn().unwrap();
        let consul = Consul { command, process, http, https };
        consul.wait_for("/v1/health/service/consul", "lan_ipv4");
        consul
    }

    fn stop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }

    fn restart(&mut self) {
        self.process = self.command.spawn().unwrap();
    }

    fn call(&self, method: &str, path: &str, body: &[u8]) -> Response {
        // HTTP/1.0, so that no response is chunked.
        let head = format!(
            "{method} {path} HTTP/1.0\r\nX-Consul-Token: root\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        seawall_drill::block_on(seawall_testkit::http::send(
            self.http,
            &[head.as_bytes(), body].concat(),
            false,
        ))
        .unwrap()
    }

    fn put(&self, path: &str, body: impl AsRef<[u8]>) -> Response {
        let response = self.call("PUT", path, body.as_ref());
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        response
    }

    fn wait_for(&self, path: &str, text: &str) {
        eventually(text, || {
            TcpStream::connect(self.http).is_ok() && self.call("GET", path, b"").text().contains(text)
        });
    }
}

impl Drop for Consul {
    fn drop(&mut self) {
        self.stop();
    }
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn put(site: &Site, path: &str, body: &str) {
    assert_eq!(request(site.registry, "PUT", path, "localhost", &[], body.as_bytes()).status, 200);
}

#[test]
fn keys_and_services_are_copied_from_consul() {
    needs!(CONSUL);
    let cli = ConsulCli::find();
    let (site, ca) = (Site::temporary(), Authority::new());
    let (_up, consul) = (site.start(&["registry"]), Consul::start(&cli, &site, &ca));
    let large: Vec<u8> = (0..=255).cycle().take(512 * 1024).collect();
    consul.put("/v1/kv/large?flags=18446744073709551615", &large);
    for batch in 0..3 {
        let set = |n| json!({"KV": {"Verb": "set", "Key": format!("tree//{batch}/{n} é?"), "Value": "eA=="}});
        consul.put("/v1/txn", Value::from_iter((0..50).map(set)).to_string());
    }
    let session = consul.put("/v1/session/create", "{}").json()["ID"].take();
    consul.put(&format!("/v1/kv/leader?acquire={}", session.as_str().unwrap()), "me");
    consul.put("/v1/kv/seawall/tokens/a", "x");
    consul.put("/v1/kv/slots/.lock?flags=16210313421097356768", "{}");
    consul.put("/v1/kv/empty/", "");
    let web = |port: u16| json!({"Name": "web", "Port": port, "Tags": ["v1"], "Meta": {"a": "b"}, "Check": {"TTL": "1h", "Status": "passing"}});
    consul.put("/v1/agent/service/register", web(80).to_string());
    let proxy = json!({"Service": "proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "web"}});
    for service in [json!({"Service": "db"}), proxy] {
        consul.put(
            "/v1/catalog/register",
            json!({"Node": "far", "Address": "127.0.0.2", "Service": service}).to_string(),
        );
    }
    consul.wait_for("/v1/health/service/web", "service:web");
    let import = |token: &str, flags: &str| {
        let words = format!(
            "registry --addr {} import --from https://localhost:{} {flags}",
            site.registry, consul.https
        );
        let mut command = Command::new(binary());
        command.args(words.split_whitespace()).arg("--from-ca-file").arg(ca.ca_file());
        command.env("CONSUL_HTTP_TOKEN", token).output().unwrap()
    };
    let get = |path: &str| http_get(site.registry, path);

    assert_exit(&import("wrong", ""), 1, &["ACL not found", "--from-token-file"]);
    assert_exit(&import("root", "--dc other"), 1, &["No path to datacenter"]);
    for part in ["keys", "services"] {
        assert_exit(&import("", &format!("--only {part}")), 1, &["incomplete"]);
    }
    for (prefix, count) in [("/tree/", 150), ("tree//1", 50), ("none/../", 0)] {
        let output = import("root", &format!("--dry-run --only keys --prefix {prefix}"));
        assert_contains(&stdout_of(&output), &[&format!("keys: {count} created")]);
    }
    let planned = stdout_of(&import("root", "--dry-run"));
    assert_eq!((get("/v1/kv/?recurse").status, get("/v1/catalog/node/far").json()), (404, Value::Null));
    let first = import("root", "");
    assert_exit(&first, 0, &["turn critical in 1h"]);
    assert_eq!(planned, printed(&first) + "dry run: nothing was changed\n");
    let expected = [
        "skipped all ACLs: the registry has ACLs disabled",
        "skipped key leader: locked",
        "skipped key slots/.lock: part of a lock or a semaphore",
        "skipped key seawall/tokens/a: reserved",
        "skipped instance consul on old: one of Consul's own servers",
        "skipped instance proxy on far: part of Consul's service mesh",
        "keys: 152 created, 0 replaced, 0 unchanged, 3 skipped",
        "instances: 2 created, 0 replaced, 0 unchanged, 2 skipped",
    ];
    assert_contains(&planned, &expected);
    assert_eq!(get("/v1/kv/large?raw").body, large);
    assert_eq!(get("/v1/kv/large").json()[0]["Flags"], u64::MAX);
    assert_eq!(get("/v1/kv/tree/?keys").json(), consul.call("GET", "/v1/kv/tree/?keys", b"").json());
    let passing = || get("/v1/health/service/web?passing").json()[0]["Service"].clone();
    assert_eq!((&passing()["Port"], &passing()["Meta"]), (&json!(80), &json!({"a": "b"})));

    // The copies do not stay passing, and another import revives them.
    assert_contains(
        &stdout_of(&import("root", "--ttl 100ms")),
        &["152 unchanged", "0 replaced, 2 unchanged"],
    );
    eventually("the copied checks expire", || passing().is_null());
    stdout_of(&import("root", "--only services"));
    assert_eq!(passing()["Port"], 80);

    put(&site, "/v1/kv/large", "ours");
    consul.put("/v1/agent/service/register", web(81).to_string());
    consul.wait_for("/v1/health/service/web", "\"Port\":81");
    let refused = import("root", "");
    assert_exit(&refused, 1, &["incomplete"]);
    assert_contains(
        &printed(&refused),
        &["key large: the registry has a different", "web on old: the registry has"],
    );
    assert_eq!((get("/v1/kv/large?raw").text(), passing()["Port"].take()), ("ours", json!(80)));
    assert_contains(
        &stdout_of(&import("root", "--overwrite --prefix la")),
        &["keys: 0 created, 1 replaced, 0 unchanged"],
    );
    assert_eq!((get("/v1/kv/large?raw").body == large, passing()["Port"].take()), (true, json!(81)));

    // A node that something else has registered is never touched again.
    put(&site, "/v1/catalog/register", r#"{"Node":"old","Address":"127.0.0.3"}"#);
    assert_contains(&stdout_of(&import("root", "--overwrite --only services")), &["web on old: an agent"]);

    let exported =
        stdout_of(&cli.command(consul.http).args(["kv", "export", "-token=root", "tree/"]).output().unwrap());
    let again = piped(&["registry", "--addr", &site.registry.to_string(), "import", "-"], exported);
    assert_contains(&stdout_of(&again), &["keys: 0 created, 0 replaced, 150 unchanged, 0 skipped"]);
}

#[test]
fn export_file_is_checked_first_and_refused_keys_are_named() {
    let site = Site::temporary();
    let _up = site.start(&["registry", "--set", "registry.kv_value_max=1KiB"]);
    let file = site.dir.join("kv.json").display().to_string();
    let import = |content: &[u8]| {
        fs::write(&file, content).unwrap();
        site.run(&["registry", "import", &file, "--json"])
    };
    let first = r#"{"key": "é", "flags": 7.0, "value": "AP8="}"#;
    for (rest, cause) in [
        (r#"{"key": "b", "value": "plain text"}]"#, "line 2: `value` is not base64"),
        (r#"{"key": "b", "flags": -1, "value": ""}]"#, "line 2: `flags`"),
        (r#"{"key": "é", "value": ""}]"#, "appears twice"),
        (r#"{"key": "b", "value": ""}"#, "nothing was imported"),
    ] {
        assert_exit(&import(format!("[{first},\n{rest}").as_bytes()), 1, &[cause]);
    }
    assert_exit(&import(b"\x1f\x8b\x08\0"), 1, &["Snapshots are not supported"]);
    assert_eq!(http_get(site.registry, "/v1/kv/?recurse").status, 404);

    // As PowerShell redirects it: UTF-16.
    let (large, long) = (
        json!({"key": "large", "value": "AAAA".repeat(1000)}),
        json!({"key": "k".repeat(3000), "value": ""}),
    );
    let text = format!("\u{feff}[\r\n{first},\r\n{large},\r\n{long}\r\n]\r\n");
    let output = import(&Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)));
    assert_exit(&output, 1, &["2 of the skipped items"]);
    assert_contains(&printed(&output), &["too large", "the maximum is 2048", r#""created":1"#]);
    let entry = http_get(site.registry, "/v1/kv/?recurse").json();
    assert_eq!(
        json!([entry[0]["Key"], entry[0]["Flags"], entry[0]["Value"], entry[1]]),
        json!(["é", 7, "AP8=", null])
    );
}
