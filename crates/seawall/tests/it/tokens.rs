//! `seawall token`, against running servers.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use seawall_cluster::discovery::Registries;
use seawall_testkit::free_address;
use seawall_testkit::wait::HANG;
use serde_json::json;

use crate::harness::{
    Site, UpProcess, assert_exit, eventually, http_get, json_lines_of, request, seawall, trimmed_stdout,
};

/// The status and text of a request that needs `links:read`.
fn list_links(site: &Site, token: &str) -> (u16, String) {
    let header = format!("Authorization: Bearer {token}");
    let response = request(site.links, "GET", "/api/v1/links", "localhost", &[&header], b"");
    (response.status, response.into_text())
}

fn wait_until_revoked(site: &Site, token: &str, name: &str) {
    eventually("the token is refused", || list_links(site, token).0 == 401);
    let (_, text) = list_links(site, token);
    assert!(text.contains(&format!("`{name}` has been revoked")), "{text}");
}

#[test]
fn file_changes_reach_a_running_server() {
    let site = Site::temporary();
    let file = site.dir.join("tokens");
    let token = |args: &[&str]| seawall(&[&["token", "--file", file.to_str().unwrap()], args].concat());
    assert_exit(&token(&["list"]), 1, &["tokens"]);
    let first = trimmed_stdout(&token(&["create", "first", "--scope", "graph:read"]));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    fs::write(&file, fs::read_to_string(&file).unwrap() + "in-clear").unwrap();
    let setting = format!("exposure.token_file={}", file.display());
    let _up =
        site.start(&["registry", "links", "--set", &setting, "--set", "exposure.anonymous_reads=false"]);
    assert_eq!((list_links(&site, &first).0, list_links(&site, "in-clear").0), (403, 200));

    let second = trimmed_stdout(&token(&["create", "second", "--scope", "links:read"]));
    eventually("the new token works", || list_links(&site, &second).0 == 200);
    assert_exit(&token(&["create", "second", "--scope", "links:read"]), 1, &["second exists"]);
    assert_exit(&token(&["create", "third", "--scope", "links"]), 2, &["SYSTEM:LEVEL"]);
    assert_exit(&token(&["revoke", "third"]), 1, &["no token is named third"]);

    let admin = site.dir.join("admin");
    fs::write(&admin, "in-clear").unwrap();
    let shared = site.run(&["token", "list", "--token-file", admin.to_str().unwrap()]);
    assert_exit(&shared, 1, &["exposure.shared_tokens"]);

    for (name, secret) in [("second", &*second), ("line-2", "in-clear")] {
        assert_exit(&token(&["revoke", name]), 0, &[]);
        wait_until_revoked(&site, secret, name);
    }
    let stored = fs::read_to_string(&file).unwrap();
    assert!([&*first, &second, "in-clear"].iter().all(|secret| !stored.contains(secret)), "{stored}");
    let listed = json_lines_of(&token(&["list", "--json"]));
    assert_eq!(listed[2], json!({"name": "second", "scopes": ["links:read"], "revoked": true}));
}

#[test]
fn token_is_refused_after_its_expiry_and_frees_its_name() {
    let shared = Shared::new();
    let _registry = shared.start_registry();
    let _links = shared.start_links();
    let create =
        |name, time| shared.token("admin", &["create", name, "--scope", "links:read", "--expires-at", time]);
    assert_exit(&create("past", "2020-01-01"), 2, &["not in the future"]);

    let brief = trimmed_stdout(&create("brief", "1s"));
    let lasting = trimmed_stdout(&create("lasting", "2999-01-01T00:00:00Z"));
    eventually("the lasting token works", || list_links(&shared.site, &lasting).0 == 200);
    eventually("the brief token is refused", || list_links(&shared.site, &brief).0 == 401);
    assert!(list_links(&shared.site, &brief).1.contains("`brief` expired at"));

    let listed = trimmed_stdout(&shared.token("admin", &["list"]));
    assert!(listed.contains("expired  links:read") && listed.contains("(until 2999-01-01T"), "{listed}");
    assert_exit(&create("lasting", "90d"), 1, &["lasting exists"]);
    assert_exit(&create("brief", "90d"), 0, &[]);
}

/// A token file like the one that `cluster init` gives every host. Each secret is in a file named after its token.
struct Shared {
    site: Site,
}

impl Shared {
    fn new() -> Shared {
        let shared = Shared { site: Site::temporary() };
        let file = shared.path("tokens");
        for (name, scope) in [
            ("admin", "all:admin"),
            ("first", "registry:write"),
            ("second", "registry:write"),
            ("old", "links:read"),
        ] {
            let secret =
                trimmed_stdout(&seawall(&["token", "create", name, "--scope", scope, "--file", &file]));
            fs::write(shared.path(name), secret).unwrap();
        }
        shared
    }

    fn path(&self, name: &str) -> String {
        self.site.dir.join(name).to_str().unwrap().to_owned()
    }

    fn secret(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Starts `system` with the token and the data directory of `host`.
    fn up(&self, system: &str, host: &str) -> UpProcess {
        let settings = [
            format!("exposure.token_file={}", self.path("tokens")),
            format!("discovery.token_file={}", self.path(host)),
            "exposure.anonymous_reads=false".to_owned(),
            "exposure.shared_tokens=true".to_owned(),
        ];
        let args: Vec<&str> = settings.iter().flat_map(|setting| ["--set", setting]).collect();
        self.site.in_subdirectory(&format!("{host}-host")).up(&[&[system], &args[..]].concat())
    }

    fn start_registry(&self) -> UpProcess {
        let mut registry = self.up("registry", "first");
        registry.wait_ready(&[self.site.registry]);
        registry
    }

    /// Waits only for the port, since the process may not get ready.
    fn start_links(&self) -> UpProcess {
        let links = self.up("links", "second");
        eventually("links listens", || TcpStream::connect(self.site.links).is_ok());
        links
    }

    fn token(&self, with: &str, args: &[&str]) -> Output {
        self.site.run(&[&["token", "--token-file", &self.path(with)], args].concat())
    }

    /// The copy of the shared tokens that links has on disk.
    fn cache(&self) -> Option<String> {
        fs::read_to_string(self.path("second-host/data/discovery/shared.tokens")).ok()
    }

    #[track_caller]
    fn assert_suspended(&self, cause: &str) {
        for name in ["old", "admin"] {
            let (status, text) = list_links(&self.site, &self.secret(name));
            assert!(status == 503 && text.contains(cause), "{name}: {status} {text}");
        }
        assert_eq!(http_get(self.site.links, "/-/ready").status, 503);
    }
}

#[test]
fn registry_shares_tokens_and_revocations_which_outlast_it() {
    let shared = Shared::new();
    let site = &shared.site;
    let old = shared.secret("old");
    let processes = [shared.start_registry(), shared.start_links()];

    assert_exit(&shared.token("first", &["create", "ci", "--scope", "all:admin"]), 1, &["registry:admin"]);
    let ci = trimmed_stdout(&shared.token("admin", &["create", "ci", "--scope", "links:read"]));
    eventually("the other process accepts the token", || list_links(site, &ci).0 == 200);
    assert_exit(&shared.token("admin", &["revoke", "old"]), 0, &[]);
    wait_until_revoked(site, &old, "old");
    let listed = json_lines_of(&shared.token("admin", &["list", "--json"]));
    let listed: Vec<_> = listed.iter().map(|row| json!([row["name"], row["revoked"]])).collect();
    let expected =
        json!([["admin", false], ["ci", false], ["first", false], ["old", true], ["second", false]]);
    assert_eq!(json!(listed), expected);

    eventually("the revocation is on disk", || shared.cache().is_some_and(|text| text.contains("revoked")));
    drop(processes);
    let mut links = shared.start_links();
    links.wait_ready(&[site.links]);
    assert_eq!((list_links(site, &ci).0, list_links(site, &old).0), (200, 401));
}

#[test]
fn restore_of_an_earlier_moment_keeps_later_revocations() {
    let shared = Shared::new();
    let call = |method, path: &str, secret: &str| {
        let header = format!("Authorization: Bearer {}", secret.trim());
        let body: &[u8] = if method == "PUT" { b"{}" } else { b"" };
        request(shared.site.registry, method, &format!("/v1/acl/{path}"), "localhost", &[&header], body)
    };
    let [url, data] = ["backups", "first-host/data"].map(|name| shared.path(name));
    let on_data = |args: &[&str]| {
        json_lines_of(&seawall(&[args, &["--url", &url, "--data", &data, "--json"]].concat()))
    };
    let valid_names = || -> Vec<_> {
        let listed = json_lines_of(&shared.token("admin", &["list", "--json"]));
        listed.iter().filter(|row| row["revoked"] == false).map(|row| row["name"].clone()).collect()
    };

    let registry = shared.start_registry();
    let admin = shared.secret("admin");
    let [kept, deleted] = [(); 2].map(|()| call("PUT", "token", &admin).json()["AccessorID"].clone());
    let snapshot = on_data(&["backup", "run"])[0]["id"].as_str().unwrap().to_owned();
    assert_eq!(call("DELETE", &format!("token/{}", deleted.as_str().unwrap()), &admin).status, 200);
    assert_exit(&shared.token("admin", &["revoke", "old"]), 0, &[]);
    let mut expected = valid_names();
    assert!(expected.contains(&kept));
    assert_exit(&shared.token("admin", &["create", "later", "--scope", "all:admin"]), 0, &[]);
    on_data(&["backup", "run"]);
    drop(registry);

    fs::remove_dir_all(&data).unwrap();
    on_data(&["restore", "--snapshot", &snapshot]);
    let registry = shared.start_registry();
    assert_eq!(valid_names(), expected);

    // Only the directory knows of this one.
    assert_exit(&shared.token("admin", &["revoke", "second"]), 0, &[]);
    expected.retain(|name| name != "second");
    drop(registry);
    on_data(&["restore", "--snapshot", &snapshot, "--only", "registry"]);
    let _registry = shared.start_registry();
    assert_eq!(valid_names(), expected);
}

#[test]
fn imported_tokens_work_and_undo_no_revocation() {
    let shared = Shared::new();
    let _processes = [shared.start_registry(), shared.start_links()];
    let laptop = shared.path("laptop");
    let secret =
        trimmed_stdout(&seawall(&["token", "create", "admin", "--scope", "links:read", "--file", &laptop]));

    let import = || json_lines_of(&shared.token("admin", &["import", &laptop, "--json"]));
    let name = import()[0]["name"].as_str().unwrap().to_owned();
    eventually("the token is accepted", || list_links(&shared.site, &secret).0 == 200);
    assert_exit(&shared.token("admin", &["revoke", &name]), 0, &[]);
    assert!(import().is_empty());
    wait_until_revoked(&shared.site, &secret, &name);
}

#[test]
fn reinstalled_host_accepts_no_token_before_its_first_sync() {
    let shared = Shared::new();
    let registry = shared.start_registry();
    assert_exit(&shared.token("admin", &["revoke", "old"]), 0, &[]);
    drop(registry);

    let mut links = shared.start_links();
    shared.assert_suspended("has not yet read the shared tokens");

    let _registry = shared.start_registry();
    links.wait_ready(&[shared.site.links]);
    assert_eq!(["admin", "old"].map(|name| list_links(&shared.site, &shared.secret(name)).0), [200, 401]);
}

#[test]
fn host_that_the_registry_refuses_accepts_no_token_until_it_has_a_new_one() {
    let shared = Shared::new();
    let registry = shared.start_registry();
    let links = shared.start_links();
    eventually("links has synced", || shared.cache().is_some());

    assert_exit(&shared.token("admin", &["revoke", "second"]), 0, &[]);
    let read = format!("/v1/kv/absent?token={}", shared.secret("second"));
    eventually("the registry refuses the host", || http_get(shared.site.registry, &read).status == 403);
    assert_exit(&shared.token("admin", &["revoke", "old"]), 0, &[]);
    eventually("links drops its copy", || shared.cache().is_none());
    shared.assert_suspended("discovery.token_file");

    // A restart out of the registry's reach does not end it.
    drop((links, registry));
    let mut links = shared.start_links();
    shared.assert_suspended("has not yet read the shared tokens");

    let _registry = shared.start_registry();
    let new = trimmed_stdout(&shared.token("admin", &["create", "second", "--scope", "registry:write"]));
    fs::write(shared.path("second"), new).unwrap();
    links.wait_ready(&[shared.site.links]);
    assert_eq!(["admin", "old"].map(|name| list_links(&shared.site, &shared.secret(name)).0), [200, 401]);
}

#[test]
fn registry_server_reads_its_own_tokens_whatever_its_token() {
    let shared = Shared::new();
    let registry = shared.start_registry();
    let rotated = trimmed_stdout(&shared.token("admin", &["create", "rotated", "--scope", "registry:write"]));
    fs::write(shared.path("first"), rotated).unwrap();

    // As after a restore, only the registry's own state knows its token.
    drop(registry);
    fs::remove_dir_all(shared.path("first-host/data/discovery")).unwrap();
    let _registry = shared.start_registry();

    for name in ["rotated", "second"] {
        assert_exit(&shared.token("admin", &["revoke", name]), 0, &[]);
    }
    let read =
        |name| http_get(shared.site.registry, &format!("/v1/kv/absent?token={}", shared.secret(name))).status;
    eventually("later revocations apply", || ["first", "second", "admin"].map(read) == [403, 403, 404]);
}

#[test]
fn clients_pass_over_a_registry_that_accepts_no_token() {
    let shared = Shared::new();
    let _registry = shared.start_registry();
    let unsynced = Site::temporary();
    let settings = [
        format!("--set=registry.listen={}", unsynced.registry),
        "--set=registry.cluster.listen=127.0.0.1:0".to_owned(),
        format!("--set=discovery.registry=['{}']", free_address().unwrap()),
        format!("--set=exposure.token_file={}", shared.path("tokens")),
        "--set=exposure.anonymous_reads=false".to_owned(),
        "--set=exposure.shared_tokens=true".to_owned(),
    ];
    let _unsynced = unsynced.up_with(&["registry"], settings.into());
    let admin = shared.secret("admin");
    eventually("it refuses", || {
        http_get(unsynced.registry, &format!("/v1/kv/a?token={admin}")).status == 503
    });

    let addresses = [unsynced.registry, shared.site.registry].map(|addr| addr.to_string());
    let put = async {
        let registries =
            Registries::at(addresses.into(), &seawall_testkit::host("test")).with_token(Some(&admin));
        registries.forward("PUT".parse().unwrap(), "/v1/kv/a", "1".into(), HANG).await
    };
    assert_eq!(seawall_drill::block_on(put).unwrap().unwrap().status(), 200);
}

#[test]
fn all_datacenters_reaches_every_federated_registry() {
    let sites = [Site::temporary(), Site::temporary()];
    let [tokens, admin] = ["tokens", "admin"].map(|name| sites[0].dir.join(name).display().to_string());
    let secret =
        trimmed_stdout(&seawall(&["token", "create", "admin", "--scope", "all:admin", "--file", &tokens]));
    fs::write(&admin, secret).unwrap();
    let _servers = [0, 1].map(|own| {
        let settings = [
            format!("registry.datacenter=dc{own}"),
            format!("registry.federation.datacenters.dc{}=['{}']", 1 - own, sites[1 - own].registry),
            format!("registry.federation.token_file={admin}"),
            format!("discovery.token_file={admin}"),
            format!("exposure.token_file={tokens}"),
            "exposure.shared_tokens=true".to_owned(),
        ];
        let args = settings.iter().flat_map(|setting| ["--set", setting]);
        sites[own].start(&["registry"].into_iter().chain(args).collect::<Vec<_>>())
    });
    let token = |site: usize, args: &str| {
        sites[site]
            .run(&["token", "--token-file", &admin].into_iter().chain(args.split(' ')).collect::<Vec<_>>())
    };
    let is_revoked = |site| json_lines_of(&token(site, "list --json"))[1]["revoked"].as_bool().unwrap();
    eventually("the datacenters are federated", || token(0, "--all-datacenters list").status.success());

    assert_exit(&token(0, "--all-datacenters create shop --scope links:write"), 0, &[]);
    assert_exit(&token(0, "revoke shop"), 0, &[]);
    assert_eq!([0, 1].map(is_revoked), [true, false]);
    assert_exit(&token(0, "--all-datacenters revoke shop"), 0, &[]);
    assert_eq!([0, 1].map(is_revoked), [true, true]);
}

#[test]
fn plain_proxy_does_not_make_its_clients_operators() {
    let site = Site::temporary();
    let _up = site.start(&["chat"]);
    for (version, status) in [("1.1", "200"), ("1.0", "403")] {
        let mut stream = TcpStream::connect(site.chat).unwrap();
        write!(
            stream,
            "GET /api/admin/users HTTP/{version}\r\nHost: {}\r\nConnection: close\r\n\r\n",
            site.chat
        )
        .unwrap();
        let response = std::io::read_to_string(stream).unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{response}");
    }
}
