//! Unmodified Patroni with the configuration that `seawall cluster init --patroni` writes, on the multi-host rig.

use std::path::Path;
use std::process::Output;

use seawall_testkit::hosts::{Patroni, network};
use seawall_testkit::needs;
use seawall_testkit::wait::eventually_blocking;
use serde_json::Value;

use crate::harness::{assert_exit, binary, json_of, stdout_of, trimmed_stdout};

/// Also replaces the token, because the generated one covers only Patroni's keys.
fn enable_register_service(config: &Path, token: &str) {
    let text = std::fs::read_to_string(config).unwrap();
    let old = text.lines().find(|line| line.starts_with("  token: ")).unwrap();
    let new = format!("  token: \"{token}\"\n  register_service: true\n  service_check_interval: 1s");
    std::fs::write(config, text.replace(old, &new)).unwrap();
}

#[test]
fn patroni_on_the_registry_switches_and_fails_over_without_losing_a_link() {
    needs!(CURL, HOSTS, PATRONI);
    let [node, databases @ ..] = network(["sw", "pg1.test", "pg2.test", "pg3.test"]);
    let run = |program: &str, args: &str| -> Output {
        node.command(program).args(args.split(' ')).current_dir(node.dir()).output().unwrap()
    };
    let seawall = |args: &str| run(binary().to_str().unwrap(), args);
    let bin_dir = Patroni::bin_dir().unwrap();
    let patroni = format!("--patroni pg1.test,pg2.test,pg3.test --postgres-bin-dir {}", bin_dir.display());
    stdout_of(&seawall(&format!("cluster init --out out --domain test {patroni} sw")));
    let out = node.dir().join("out");
    let (config, data) = (out.join("sw/seawall.toml"), node.dir().join("data"));
    let args =
        ["up", "registry", "links", "--config", config.to_str().unwrap(), "--data", data.to_str().unwrap()];
    let check_ca = format!("--set=registry.checks.ca_file={}", out.join("ca.pem").display());
    let _up = node.start("up", binary(), &[&args[..], &[&check_ca]].concat()).unwrap();
    let admin = std::fs::read_to_string(out.join("admin.token")).unwrap();
    let _members = databases.each_ref().map(|host| {
        let dir = out.join("patroni").join(host.name());
        enable_register_service(&dir.join("config.yml"), admin.trim());
        Patroni::start(host, &dir, &binary()).unwrap()
    });

    let curl = |args: &str| run("curl", &format!("-sS -m 10 --noproxy * --cacert out/ca.pem {args}"));
    // Waits until the member `asked` knows one with this role.
    let member = |asked: &str, role: &str| {
        let mut name = None;
        eventually_blocking(&format!("the cluster has a {role}"), || {
            let cluster: Value =
                serde_json::from_slice(&curl(&format!("https://{asked}:8008/cluster")).stdout)
                    .unwrap_or_default();
            let found =
                cluster["members"].as_array().into_iter().flatten().find(|member| member["role"] == role);
            name = found.and_then(|member| member["name"].as_str()).map(str::to_owned);
            name.is_some()
        });
        name.unwrap()
    };
    // Waits until the members with this tag and a passing HTTP check are exactly `names`.
    let discover = |tag: &str, names: &[&str]| {
        eventually_blocking(&format!("the registry lists {names:?} as {tag}"), || {
            let url = format!("https://sw:8500/v1/health/service/seawall?passing&tag={tag}");
            let response = curl(&format!("--oauth2-bearer {} {url}", admin.trim()));
            let instances: Vec<Value> = serde_json::from_slice(&response.stdout).unwrap_or_default();
            instances.iter().map(|instance| &instance["Service"]["Address"]).eq(names)
        });
    };
    let others = |name: &str| -> Vec<&str> {
        databases.iter().map(|host| host.name()).filter(|other| *other != name).collect()
    };
    let mut links = Vec::new();
    let mut shorten = |url: &'static str| {
        eventually_blocking("a link is created", || {
            let access = "--addr https://sw:7010 --ca-file out/ca.pem --token-file out/admin.token";
            let output = seawall(&format!("links {access} shorten {url}"));
            links.extend(output.status.success().then(|| (trimmed_stdout(&output), url)));
            output.status.success()
        });
    };
    let standby = member("pg1.test", "sync_standby");
    let primary = member("pg1.test", "leader");
    shorten("https://example.com/first");
    discover("primary", &[&primary]);
    discover("replica", &others(&primary));

    let switchover = |args: &str| seawall(&format!("store switchover {args}"));
    assert_exit(&switchover(&format!("--dir out --to {primary}")), 1, &["already the primary"]);
    assert_exit(&switchover("--dir out --to pg9"), 1, &["not a member"]);
    assert_exit(
        &switchover("--addr https://pg1.test:8008 --ca-file out/ca.pem"),
        1,
        &["401", "--credentials-file"],
    );
    let moved = json_of(&switchover(&format!("--dir out --json --to {standby}")));
    assert_eq!((&moved["from"], &moved["to"]), (&primary.clone().into(), &standby.clone().into()));
    shorten("https://example.com/after-switchover");

    databases.iter().find(|host| host.name() == standby).unwrap().power_off().unwrap();
    shorten("https://example.com/after-failover");
    assert_ne!(member(&primary, "leader"), standby);
    // The lost primary is still registered, and only its check excludes it.
    discover("primary", &[&member(&primary, "leader")]);

    // From the database itself, because the process has the links in its cache.
    let password = std::fs::read_to_string(out.join("sw/postgres.password")).unwrap();
    let server = format!("postgres://seawall:{}@{}/seawall", password.trim(), member(&primary, "leader"));
    let dump = |options: &str| run(bin_dir.join("pg_dump").to_str().unwrap(), &format!("{server}?{options}"));
    let stored = stdout_of(&dump("sslmode=verify-full&sslrootcert=out/ca.pem"));
    for (short, url) in &links {
        assert!(stored.contains(url), "{short} is lost");
    }
    assert_exit(&dump("sslmode=disable"), 1, &["pg_hba.conf"]);
}
