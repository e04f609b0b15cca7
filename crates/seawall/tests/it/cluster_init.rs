//! The files that `seawall cluster init`, `add` and `renew` write. Nothing here opens a connection.

mod rates;
mod regions;
mod secrets;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use seawall_net::access::{Level, Resource, TokenFile, Tokens};
use seawall_net::tls::PEER_NAME;
use seawall_testkit::needs;
use serde_json::json;
use tempfile::TempDir;

use crate::harness::{assert_contains, assert_exit, binary, json_of, stdout_of};

const POSTGRES: &str = "postgres://app:s3cret%21@db.test/app?sslmode=disable";
const HOSTS: &str = "192.0.2.1 192.0.2.2 192.0.2.3";

/// An operator's working directory.
struct Operator(TempDir);

impl Operator {
    fn new() -> Operator {
        Operator(tempfile::tempdir().unwrap())
    }

    /// With a cluster of three hosts in `out`.
    fn with_cluster() -> Operator {
        let operator = Operator::new();
        let output = operator.init(&format!("--redis redis://:s3cret@cache.test {HOSTS}"));
        assert_contains(&stdout_of(&output), &["seawall cluster apply --dir out"]);
        assert!(!format!("{output:?}").contains("s3cret") && !format!("{output:?}").contains("odd number"));
        operator
    }

    fn run(&self, program: impl AsRef<Path>, args: &str) -> Output {
        Command::new(program.as_ref()).args(args.split(' ')).current_dir(&self.0).output().unwrap()
    }

    fn seawall(&self, args: &str) -> Output {
        self.run(binary(), args)
    }

    fn init(&self, args: &str) -> Output {
        self.seawall(&format!("cluster init --out out --domain example.test --postgres {POSTGRES} {args}"))
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    /// The contents of every file under `out`.
    fn files(&self) -> BTreeMap<String, String> {
        let names = stdout_of(&self.run("find", "out -type f"));
        names.lines().map(|name| (name.to_owned(), fs::read_to_string(self.path(name)).unwrap())).collect()
    }

    fn verifies(&self, options: &str, file: &str) -> bool {
        self.run(
            "openssl",
            &format!("verify -x509_strict -CAfile out/ca.pem -untrusted {file} {options} {file}"),
        )
        .status
        .success()
    }
}

/// The names of the files that are new or different.
fn changed(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Vec<String> {
    after
        .iter()
        .filter(|(name, text)| before.get(*name) != Some(text))
        .map(|(name, _)| name.clone())
        .collect()
}

#[test]
fn host_directory_works_wherever_it_is_copied() {
    needs!(PROMTOOL);
    let operator = Operator::with_cluster();
    stdout_of(&operator.run("promtool", "check config out/prometheus.yml"));
    fs::rename(operator.path("out/192.0.2.2"), operator.path("moved")).unwrap();
    fs::remove_dir_all(operator.path("out")).unwrap();
    stdout_of(&operator.seawall("config check --config moved/seawall.toml"));
    let config = json_of(&operator.seawall("config show --json --config moved/seawall.toml"));
    assert_eq!(
        config["discovery"]["registry"],
        json!(["192.0.2.2:8500", "192.0.2.1:8500", "192.0.2.3:8500"])
    );
    assert_eq!(config["registry"]["cluster"]["join"], json!(["192.0.2.1:8300", "192.0.2.3:8300"]));
    assert_eq!(config["chat"]["gateway_url"], "wss://chat.example.test:8443");
    assert_eq!(fs::read_to_string(config["store"]["password_file"].as_str().unwrap()).unwrap(), "s3cret!\n");
}

#[test]
fn each_secret_is_private_and_only_where_it_is_needed() {
    let operator = Operator::with_cluster();
    let files = operator.files();
    let holders = |secret: &str| -> Vec<&String> {
        files.iter().filter(|(_, text)| text.contains(secret.trim())).map(|(name, _)| name).collect()
    };
    for name in ["out/ca.key", "out/admin.token", "out/metrics.token", "out/192.0.2.1/host.token"] {
        assert_eq!(holders(&files[name]), [name]);
    }
    assert!(holders("s3cret").iter().all(|name| name.ends_with(".password")));
    for name in
        files.keys().filter(|name| !["ca.pem", ".service", ".yml"].iter().any(|end| name.ends_with(end)))
    {
        assert_eq!(fs::metadata(operator.path(name)).unwrap().permissions().mode() & 0o077, 0, "{name}");
    }
    let tokens = Tokens::default();
    tokens.set_file(TokenFile::parse(&files["out/192.0.2.3/tokens.jsonl"]).unwrap());
    for (file, system, level, expected) in [
        ("admin.token", "chat", Level::Admin, true),
        ("metrics.token", "links", Level::Metrics, true),
        ("metrics.token", "links", Level::Read, false),
        ("192.0.2.1/host.token", "graph", Level::Write, true),
        ("192.0.2.1/host.token", "registry", Level::Admin, false),
        ("192.0.2.1/host.token", "links", Level::Read, false),
    ] {
        let token = tokens.authenticate(files[&format!("out/{file}")].trim().as_bytes()).unwrap();
        assert_eq!(token.allows(system, level, Resource::Whole), expected, "{file} {system} {level:?}");
    }
}

#[test]
fn keys_are_p256() {
    needs!(OPENSSL);
    let operator = Operator::with_cluster();
    for file in ["ca.pem", "192.0.2.1/node.pem", "192.0.2.1/balancer.pem"] {
        let text = stdout_of(&operator.run("openssl", &format!("x509 -noout -text -in out/{file}")));
        assert_contains(&text, &["NIST CURVE: P-256"]);
    }
}

#[test]
fn openssl_accepts_the_certificates_for_their_names_and_uses_only() {
    needs!(OPENSSL);
    let operator = Operator::with_cluster();
    let peer = format!("-verify_hostname {PEER_NAME}");
    for (file, options, expected) in [
        ("node", "-purpose sslserver -verify_ip 192.0.2.1", true),
        ("node", "-purpose sslclient -verify_hostname localhost", true),
        ("node", &peer, true),
        ("node", "-verify_ip 192.0.2.2", false),
        ("balancer", "-purpose sslserver -verify_hostname registry.example.test", true),
        ("balancer", "-purpose sslclient", false),
        ("balancer", &peer, false),
    ] {
        assert_eq!(
            operator.verifies(options, &format!("out/192.0.2.1/{file}.pem")),
            expected,
            "{file} {options}"
        );
    }
}

#[test]
fn bad_input_is_refused_and_leaves_nothing() {
    let operator = Operator::new();
    for (args, code, part) in [
        ("../a", 2, "DNS name"),
        ("a.test:22", 2, "without a user or a port"),
        ("10.0.0.256", 2, "DNS name"),
        ("0.0.0.0", 2, "one machine"),
        ("a.test A.test.", 2, "twice"),
        ("a.test localhost", 2, "cannot reach localhost"),
        ("--days 0 a.test", 2, "--days"),
        ("--redis rediss://cache.test --redis-ca-file missing.pem a.test", 2, "cannot read missing.pem"),
        ("--redis redis://s3cret@cache.test a.test", 2, ":PASSWORD@HOST"),
        ("--redis http://:s3cret@cache.test 192.0.2.1", 78, "links.redis"),
    ] {
        assert!(!assert_exit(&operator.init(args), code, &[part]).contains("s3cret"));
        assert!(!operator.path("out").exists(), "{args}");
    }
    assert_exit(&operator.init("192.0.2.1 2001:db8::2"), 0, &["2 hosts tolerate no more failures than 1"]);
    let before = operator.files();
    assert_contains(&before["out/2001:db8::2/seawall.toml"], &["[::]:8443", "[2001:db8::2]:8300"]);
    assert_exit(&operator.init(HOSTS), 1, &["not empty"]);
    assert_exit(&operator.seawall("cluster add --offline --dir out 192.0.2.1"), 2, &["twice"]);
    assert_exit(&operator.seawall("cluster renew --dir out 192.0.2.9"), 2, &["not a host"]);
    assert_exit(&operator.seawall("cluster renew"), 1, &["--dir"]);
    assert_eq!(operator.files(), before);
}

#[test]
fn added_host_inherits_the_changes_of_the_first() {
    needs!(OPENSSL);
    let operator = Operator::with_cluster();
    let first = operator.path("out/192.0.2.1/seawall.toml");
    fs::write(&first, fs::read_to_string(&first).unwrap().replace("[links]\n", "[links]\nshards = 4\n"))
        .unwrap();
    let before = operator.files();
    assert_exit(&operator.seawall("cluster add --offline --dir out 192.0.2.4"), 0, &["odd number"]);
    let config = json_of(&operator.seawall("config show --json --config out/192.0.2.4/seawall.toml"));
    assert_eq!((&config["links"]["shards"], &config["up"]["advertise"]), (&json!(4), &json!("192.0.2.4")));
    assert!(operator.verifies("-verify_ip 192.0.2.4", "out/192.0.2.4/node.pem"));

    let after = operator.files();
    let mut others = changed(&before, &after);
    others.retain(|name| !name.starts_with("out/192.0.2.4/") && !name.ends_with("/tokens.jsonl"));
    assert_eq!(others, ["out/cluster.toml", "out/prometheus.yml"]);
    let tokens = Tokens::default();
    tokens.set_file(TokenFile::parse(&after["out/192.0.2.2/tokens.jsonl"]).unwrap());
    let added = tokens.authenticate(after["out/192.0.2.4/host.token"].trim().as_bytes()).unwrap();
    assert_eq!(added.name, "host-192.0.2.4");
}

#[test]
fn renewal_replaces_only_the_certificates() {
    needs!(OPENSSL);
    let operator = Operator::with_cluster();
    let before = operator.files();
    let lasts_400_days =
        || operator.run("openssl", "x509 -checkend 34560000 -in out/192.0.2.2/node.pem").status.success();
    assert!(!lasts_400_days());
    stdout_of(&operator.seawall("cluster renew --dir out --days 500 192.0.2.2"));
    assert_eq!(changed(&before, &operator.files()), ["out/192.0.2.2/balancer.pem", "out/192.0.2.2/node.pem"]);
    assert!(lasts_400_days() && operator.verifies("-verify_ip 192.0.2.2", "out/192.0.2.2/node.pem"));

    fs::copy(Operator::with_cluster().path("out/ca.key"), operator.path("out/ca.key")).unwrap();
    assert_exit(&operator.seawall("cluster renew --dir out"), 1, &["ca.key"]);
}

const PATRONI: &str = "cluster init --out out --domain example.test --patroni";

#[test]
fn database_hosts_get_a_scoped_token_and_follow_add_and_renew() {
    needs!(OPENSSL);
    let operator = Operator::new();
    stdout_of(&operator.seawall(&format!("{PATRONI} 192.0.2.3,db2.test,2001:db8::3 {HOSTS}")));
    let before = operator.files();
    let config = |host: &str| &before[&format!("out/patroni/{host}/config.yml")];
    let registries = |host: &str| &before[&format!("out/patroni/{host}/registries")];
    assert_eq!(registries("192.0.2.3"), "192.0.2.3:8500\n192.0.2.1:8500\n192.0.2.2:8500\n");
    assert_eq!(registries("db2.test").lines().count(), 3);
    assert_contains(config("2001:db8::3"), &["[::]:8008", "[2001:db8::3]:5432"]);
    assert!(!config("db2.test").contains(['{', '}']) && !config("db2.test").contains("archive_mode"));
    for name in before
        .keys()
        .filter(|name| name.contains("patroni") && !name.ends_with("ca.pem") && !name.ends_with(".service"))
    {
        assert_eq!(fs::metadata(operator.path(name)).unwrap().permissions().mode() & 0o077, 0, "{name}");
    }
    assert!(!operator.verifies(&format!("-verify_hostname {PEER_NAME}"), "out/patroni/db2.test/server.pem"));

    stdout_of(&operator.seawall("cluster add --offline --dir out 192.0.2.4"));
    let added = json_of(&operator.seawall("config show --json --config out/192.0.2.4/seawall.toml"));
    assert_contains(&added["store"]["url"].to_string(), &["192.0.2.3:5432,db2.test:5432,[2001:db8::3]:5432"]);
    let before_renewal = operator.files();
    let tokens = Tokens::default();
    tokens.set_file(TokenFile::parse(&before_renewal["out/192.0.2.4/tokens.jsonl"]).unwrap());
    let secret = config("db2.test").split("token: \"").nth(1).unwrap().split('"').next().unwrap();
    let token = tokens.authenticate(secret.as_bytes()).unwrap();
    assert!(token.allows("registry", Level::Write, Resource::Key("patroni/seawall/leader")));
    assert!(!token.allows("registry", Level::Read, Resource::Key("seawall/shards/links")));

    stdout_of(&operator.seawall("cluster renew --dir out db2.test"));
    assert_eq!(changed(&before_renewal, &operator.files()), ["out/patroni/db2.test/server.pem"]);
    assert!(
        operator.verifies("-purpose sslserver -verify_hostname db2.test", "out/patroni/db2.test/server.pem")
    );
}

#[test]
fn backup_url_reaches_every_host_under_its_own_name() {
    let operator = Operator::new();
    stdout_of(&operator.seawall(&format!("{PATRONI} a.test,b.test,c.test --backup-url /mnt/backup {HOSTS}")));
    stdout_of(&operator.seawall("cluster add --offline --dir out 192.0.2.4"));
    for (file, host) in [
        ("192.0.2.1/seawall.toml", "192.0.2.1"),
        ("192.0.2.4/seawall.toml", "192.0.2.4"),
        ("patroni/b.test/backup.toml", "patroni-b.test"),
    ] {
        let backup =
            &json_of(&operator.seawall(&format!("config show --json --config out/{file}")))["backup"];
        assert_eq!((&backup["url"], &backup["host"]), (&json!("/mnt/backup"), &json!(host)));
    }
    assert_contains(
        &operator.files()["out/patroni/b.test/config.yml"],
        &["--stanza=seawall archive-push %p"],
    );
}

#[test]
fn bad_database_hosts_and_backup_urls_are_refused() {
    let operator = Operator::new();
    for (args, part) in [
        ("a.test,b.test", "at least 3"),
        ("a.test,b.test,a.test", "twice"),
        (&format!("a.test,b.test,{}.test", "c".repeat(60)), "longer than 63"),
        (&format!("a.test,b.test,c.test --postgres {POSTGRES}"), "cannot be used with"),
        ("a.test,b.test,c.test --postgres-bin-dir bin", "absolute path"),
        ("a.test,b.test,c.test --backup-url backups", "absolute path"),
        ("a.test,b.test,c.test --backup-url s3://key:s3cret@bucket", "without credentials"),
    ] {
        assert!(
            !assert_exit(&operator.seawall(&format!("{PATRONI} {args} {HOSTS}")), 2, &[part])
                .contains("s3cret")
        );
        assert!(!operator.path("out").exists(), "{args}");
    }
    assert_exit(&Operator::with_cluster().seawall("store switchover --dir out"), 2, &["without --patroni"]);
}

#[test]
fn acme_gives_all_hosts_one_key_and_the_public_ports() {
    let operator = Operator::new();
    let output = operator.init(&format!("--acme --acme-email ops@example.test {HOSTS}"));
    assert_contains(&stdout_of(&output), &["on port 443", "https://operator.example.test/"]);

    let files = operator.files();
    assert_eq!(files["out/192.0.2.1/acme.key"], files["out/192.0.2.3/acme.key"]);
    stdout_of(&operator.seawall("config check --config out/192.0.2.1/seawall.toml"));
    assert_contains(
        &files["out/192.0.2.1/seawall.toml"],
        &["shared_key_file = \"acme.key\"", "certificate = []", "\"0.0.0.0:443\"", "ops@example.test"],
    );
    assert!(!files["out/192.0.2.1/seawall.toml"].contains(":8443"));
}
