//! `seawall token`, against running servers.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use crate::harness::{Site, assert_exit, eventually, json_lines_of, request, seawall, trimmed_stdout};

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
fn registry_shares_tokens_and_revocations_which_outlast_it() {
    let site = Site::temporary();
    let path = |name: &str| site.dir.join(name).to_str().unwrap().to_owned();
    let [_, _, old] =
        [("admin", "all:admin"), ("own", "registry:write"), ("old", "links:read")].map(|(name, scope)| {
            let secret = trimmed_stdout(&seawall(&[
                "token",
                "create",
                name,
                "--scope",
                scope,
                "--file",
                &path("tokens"),
            ]));
            fs::write(path(name), &secret).unwrap();
            secret
        });
    let settings = [
        format!("exposure.token_file={}", path("tokens")),
        format!("discovery.token_file={}", path("own")),
        "exposure.anonymous_reads=false".to_owned(),
        "exposure.shared_tokens=true".to_owned(),
    ];
    let start = |system: &str, site: &Site| {
        let args: Vec<&str> = settings.iter().flat_map(|setting| ["--set", setting]).collect();
        site.start(&[&[system], &args[..]].concat())
    };
    let other = site.in_subdirectory("other");
    let (registry, links) = (start("registry", &site), start("links", &other));
    let token =
        |with: &str, args: &[&str]| site.run(&[&["token", "--token-file", &path(with)], args].concat());

    assert_exit(&token("own", &["create", "ci", "--scope", "all:admin"]), 1, &["registry:admin"]);
    let ci = trimmed_stdout(&token("admin", &["create", "ci", "--scope", "links:read"]));
    eventually("the other process accepts the token", || list_links(&site, &ci).0 == 200);
    assert_exit(&token("admin", &["revoke", "old"]), 0, &[]);
    wait_until_revoked(&site, &old, "old");
    let listed = json_lines_of(&token("admin", &["list", "--json"]));
    let listed: Vec<_> = listed.iter().map(|row| json!([row["name"], row["revoked"]])).collect();
    assert_eq!(json!(listed), json!([["admin", false], ["ci", false], ["old", true], ["own", false]]));

    let cache = other.dir.join("data/discovery/shared.tokens");
    eventually("the revocation is on disk", || {
        fs::read_to_string(&cache).is_ok_and(|text| text.contains("revoked"))
    });
    drop((registry, links));
    let _links = start("links", &other);
    assert_eq!((list_links(&site, &ci).0, list_links(&site, &old).0), (200, 401));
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
