//! `seawall links keys …`, and the pages behind the default balancer.

use std::fs;
use std::process::Command;

use crate::harness::{
    Site, assert_contains, assert_exit, binary, eventually, json_lines_of, request, stdout_of,
};

#[test]
fn keys_are_created_used_rotated_and_revoked() {
    let site = Site::temporary();
    let _up = site.start(&["links", "--set", "links.shed.steps=[{}]"]);
    let run = |command: &str| {
        let mut links = Command::new(binary());
        links.args(["links", "--addr", &site.links.to_string()]).args(command.split(' '));
        links.current_dir(&site.dir).output().unwrap()
    };
    let save = |command: &str, file: &str| fs::write(site.dir.join(file), stdout_of(&run(command))).unwrap();

    save("keys create shop --expires-at 7d --time-zone +00:00", "first.key");
    save("keys create audit --level read --all-links", "audit.key");
    assert_exit(&run("keys create shop"), 1, &["another key has this name"]);
    assert_exit(&run("keys create x --level root"), 2, &["read, write or admin"]);
    let short_url = stdout_of(&run("--token-file first.key shorten https://example.org/ --alias sale"));
    assert_eq!(short_url.trim(), format!("http://links.localhost:{}/sale", site.links.port()));
    assert_contains(&stdout_of(&run("--token-file audit.key ls")), &["sale"]);
    assert_exit(&run("--token-file first.key keys ls"), 1, &["admin level"]);

    save("keys rotate shop", "second.key");
    assert_exit(&run("--token-file first.key ls"), 1, &["not known"]);
    assert_contains(&stdout_of(&run("--token-file second.key ls")), &["sale"]);

    stdout_of(&run("shorten https://example.org/ --alias été/2027"));
    stdout_of(&run("rm été/2027 --yes"));
    assert_contains(&stdout_of(&run("ls --state deleted")), &["été/2027"]);
    stdout_of(&run("restore été/2027"));
    assert_exit(&run("transfer été/2027"), 2, &["--to"]);
    stdout_of(&run("transfer été/2027 --to shop"));
    assert_contains(&stdout_of(&run("--token-file second.key ls")), &["été/2027"]);

    assert_exit(&run("keys revoke shop"), 2, &["--yes"]);
    assert_exit(&run("keys revoke absent --yes"), 1, &["no key has this name"]);
    assert_exit(&run("keys revoke shop --yes"), 0, &["revoked"]);
    assert_exit(&run("--token-file second.key ls"), 1, &["has been revoked"]);
    assert_contains(&stdout_of(&run("keys ls")), &["STATE", "audit", "revoked"]);
    let keys = json_lines_of(&run("keys ls --json"));
    assert!(keys.len() == 2 && keys[1]["name"] == "shop" && keys[1]["expires_at"].is_string(), "{keys:?}");
}

#[test]
fn balancer_lets_only_this_machine_into_the_pages_without_a_key() {
    let site = Site::temporary();
    let _up = site.up(&["--set", "links.shed.steps=[{}]", "--set", "balancer.shed.steps=[{}]"]);
    let status = |headers: &[&str]| {
        request(site.balancer, "GET", "/admin/keys", "links.localhost", headers, b"").status
    };
    eventually("a local browser gets in", || status(&[]) == 200);
    eventually("another is sent to the login page", || status(&["X-Forwarded-For: 203.0.113.9"]) == 303);
}
