//! `seawall cluster init --regions`, and `add` and `renew` after it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use seawall_net::access::{TokenFile, Tokens};
use seawall_testkit::needs;
use serde_json::{Value, json};

use super::{Operator, changed};
use crate::harness::{assert_contains, assert_exit, json_of, stdout_of};

const THREE: &str = r#"
failover = "automatic"
on_lag = "hold"

[[region]]
name = "us"
hosts = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
databases = ["192.0.2.1", "192.0.2.12"]
share = 60
redis = "redis://:s3cret@cache.test"

[[region]]
name = "eu"
hosts = ["198.51.100.1"]
databases = ["198.51.100.11", "198.51.100.12"]
replication = "synchronous"
share = 30
networks = ["10.2.0.0/16"]

[[region]]
name = "ap"
hosts = ["2001:db8::1"]
databases = ["2001:db8::11"]
follower_only = true
"#;

const TWO: &str = r#"region = [
  { name = "us", hosts = ["192.0.2.1"], databases = ["192.0.2.11", "192.0.2.12", "192.0.2.13"] },
  { name = "eu", hosts = ["198.51.100.1"], databases = ["198.51.100.11"] },
]
"#;

impl Operator {
    fn init_regions(&self, file: &str) -> Output {
        fs::write(self.path("regions.toml"), file).unwrap();
        self.seawall(
            "cluster init --out out --domain example.test --regions regions.toml --backup-url s3://b/p",
        )
    }

    fn with_regions(file: &str) -> Operator {
        let operator = Operator::new();
        stdout_of(&operator.init_regions(file));
        operator
    }

    fn config(&self, dir: &str) -> Value {
        json_of(&self.seawall(&format!("config show --json --config out/{dir}/seawall.toml")))
    }

    /// As the YAML parser of Patroni reads it.
    fn patroni(&self, file: &str) -> Value {
        let script = "import json, sys, yaml; json.dump(yaml.safe_load(open(sys.argv[1])), sys.stdout)";
        fs::write(self.path("read.py"), script).unwrap();
        json_of(&self.run("/usr/bin/python3", &format!("read.py out/patroni/{file}")))
    }
}

#[test]
fn hosts_get_their_region_and_only_name_servers_serve_dns() {
    needs!(PROMTOOL);
    let operator = Operator::with_regions(THREE);
    stdout_of(&operator.run("promtool", "check config out/prometheus.yml"));
    let (first, third, follower) =
        (operator.config("192.0.2.1"), operator.config("192.0.2.3"), operator.config("2001:db8::1"));
    assert_eq!(first["registry"]["cluster"]["join"], json!(["192.0.2.2:8300", "192.0.2.3:8300"]));
    assert_eq!(first["registry"]["federation"]["datacenters"]["eu"], json!(["198.51.100.1:8500"]));
    assert_eq!((&first["store"]["shares"], &first["graph"]["shards"]), (&json!([2, 1]), &json!(3)));
    assert_eq!(first["store"]["lag"]["regions"], json!(["us"]));
    assert_contains(&first["store"]["url"][1].to_string(), &["192.0.2.1:5433", "[2001:db8::11]:5433"]);
    assert_eq!(first["balancer"]["geodns"]["region"][1]["networks"], json!(["10.2.0.0/16"]));
    assert!(third["balancer"]["geodns"].is_null() && third["exposure"]["insecure"] == false);
    assert_eq!(
        (&follower["store"]["region"], &follower["chat"]["follower_only"]),
        (&json!("ap"), &json!(true))
    );
    assert_eq!(follower["balancer"]["geodns"]["listen"], json!(["[::]:53"]));

    let learner = &operator.config("global/192.0.2.12")["registry"]["cluster"];
    assert_eq!(learner["join"], json!(["192.0.2.1:8310", "198.51.100.11:8310", "[2001:db8::11]:8310"]));
    assert_eq!(learner["votes"], false);

    let files = operator.files();
    assert_contains(&files["out/delegation.zone"], &["links.example.test. 3600 IN NS ns2-us.example.test."]);
    let unit = &files["out/global/192.0.2.1/seawall-global.service"];
    assert_contains(
        unit,
        &["up registry --config /etc/seawall-global/seawall.toml --data /var/lib/seawall-global"],
    );
    for (name, text) in &files {
        let is_secret = ["s3cret", "PRIVATE KEY", "password: "].iter().any(|mark| text.contains(mark));
        let mode = fs::metadata(operator.path(name)).unwrap().permissions().mode();
        assert!(!is_secret || mode & 0o077 == 0, "{name}");
        assert_eq!(
            text.contains("s3cret"),
            name.starts_with("out/192.") && name.ends_with("/redis.password"),
            "{name}"
        );
    }
}

#[test]
fn only_the_home_region_can_create_a_primary_and_it_needs_the_lease() {
    needs!(PATRONI);
    let operator = Operator::with_regions(THREE);
    let home = operator.patroni("192.0.2.12/us.yml");
    let dcs = &home["bootstrap"]["dcs"];
    assert!(operator.files()["out/patroni/192.0.2.12/registries"].starts_with("192.0.2.12:8510\n"));
    assert_eq!((&dcs["failsafe_mode"], &dcs["synchronous_node_count"]), (&json!(false), &json!(2)));
    assert!(dcs["standby_cluster"].is_null());
    let seconds = |key: &str| dcs[key].as_u64().unwrap();
    assert!(seconds("loop_wait") + 2 * seconds("retry_timeout") <= seconds("ttl"));

    let synchronous = operator.patroni("198.51.100.11/us.yml");
    assert!(synchronous["scope"] == home["scope"] && synchronous["bootstrap"].is_null());
    let standby = &operator.patroni("192.0.2.12/eu.yml")["bootstrap"]["dcs"];
    assert_eq!(standby["standby_cluster"]["host"], "198.51.100.11,198.51.100.12");
    assert_eq!(standby["standby_cluster"]["port"], 5433);
    let archive = standby["postgresql"]["parameters"]["archive_command"].as_str().unwrap();
    assert_contains(archive, &["/seawall-eu/pgbackrest.conf --stanza=seawall-eu"]);

    let two = Operator::with_regions(TWO);
    assert!(!two.path("out/global").exists());
    let standby = two.patroni("198.51.100.11/us.yml");
    assert!(two.files()["out/patroni/198.51.100.11/registries"].starts_with("198.51.100.1:8500\n"));
    assert_eq!(standby["bootstrap"]["dcs"]["failsafe_mode"], true);
}

#[test]
fn a_host_joins_one_region_and_the_witness_is_renewed() {
    needs!(OPENSSL);
    let operator = Operator::with_regions(&format!("{TWO}witness.host = '203.0.113.1'"));
    for (args, part) in [
        ("cluster add --offline --dir out 192.0.2.2", "--region with one of us, eu"),
        ("cluster add --offline --dir out --region eu 192.0.2.11", "also in the region"),
        ("store switchover --dir out", "seawall region failover"),
    ] {
        assert_exit(&operator.seawall(args), 2, &[part]);
    }
    for host in ["198.51.100.2", "198.51.100.3"] {
        stdout_of(&operator.seawall(&format!("cluster add --offline --dir out --region eu {host}")));
        let pool = &operator.config("192.0.2.1")["balancer"]["pool"]["region-eu"];
        assert_contains(&pool["backends"].to_string(), &[host]);
    }
    let (added, before) = (operator.config("198.51.100.3"), operator.files());
    assert_eq!(added["registry"]["cluster"]["join"], json!(["198.51.100.1:8300", "198.51.100.2:8300"]));
    assert!(added["store"]["region"] == "eu" && added["balancer"]["geodns"].is_null());
    assert_contains(&before["out/192.0.2.1/regions.toml"], &["198.51.100.3"]);
    for dir in ["192.0.2.1", "global/203.0.113.1"] {
        let tokens = Tokens::default();
        tokens.set_file(TokenFile::parse(&before[&format!("out/{dir}/tokens.jsonl")]).unwrap());
        assert!(tokens.authenticate(before["out/198.51.100.3/host.token"].trim().as_bytes()).is_ok());
    }
    stdout_of(&operator.seawall("cluster renew --dir out 203.0.113.1"));
    assert_eq!(changed(&before, &operator.files()), ["out/global/203.0.113.1/node.pem"]);
    assert!(operator.verifies("-verify_ip 203.0.113.1", "out/global/203.0.113.1/node.pem"));
}

#[test]
fn synchronous_on_the_only_home_gets_a_warning() {
    for (region, has_warning) in [("us", true), ("eu", false)] {
        let name = format!("name = \"{region}\",");
        let file = TWO.replace(&name, &format!("{name} replication = 'synchronous',"));
        let output = Operator::new().init_regions(&format!("{file}witness.host = '203.0.113.1'"));
        stdout_of(&output);
        assert_eq!(
            String::from_utf8_lossy(&output.stderr).contains("has no effect"),
            has_warning,
            "{region}"
        );
    }
}

#[test]
fn a_bad_file_is_refused_and_leaves_nothing() {
    let operator = Operator::new();
    for (file, part) in [
        (format!("failover = 'automatic'\n{TWO}"), "regions.toml: failover"),
        (THREE.replace("share = 30", "share = 31"), "need 91 shards"),
        (THREE.replace("redis://:s3cret", "redis://s3cret"), "region \"us\": redis"),
        (THREE.replace("10.2.0.0/16", "paris"), "region \"eu\": networks"),
        (TWO.replace("\"192.0.2.1\"", "\"global\""), "full name"),
        (TWO.replace("192.0.2.1", "us1.links.example.test"), "GeoDNS answers for links.example.test"),
    ] {
        assert!(!assert_exit(&operator.init_regions(&file), 78, &[part]).contains("s3cret"));
        assert!(!operator.path("out").exists(), "{part}");
    }
}

#[test]
fn name_servers_with_short_names_get_full_ones() {
    let files =
        Operator::with_regions(&TWO.replace(r#"["192.0.2.1"]"#, r#"["us1", "us2.example.net"]"#)).files();
    let records = [
        "NS ns1-us.example.test.",
        "NS us2.example.net.",
        "ns1-us.example.test. with the public address of us1",
    ];
    assert_contains(&files["out/delegation.zone"], &records);
}

#[test]
fn regions_share_public_certificates_through_the_first() {
    let operator = Operator::new();
    fs::write(operator.path("regions.toml"), THREE).unwrap();
    stdout_of(
        &operator.seawall("cluster init --out out --domain example.test --regions regions.toml --acme"),
    );

    let balancer = &operator.config("2001:db8::1")["balancer"];
    assert_eq!(balancer["acme"]["datacenter"], "us");
    assert_eq!(balancer["listener"][1]["listen"], "[::]:80");
    assert_eq!(balancer["pool"]["region-eu"]["backends"], json!(["198.51.100.1:443"]));

    let files = operator.files();
    assert_eq!(files["out/192.0.2.1/acme.key"], files["out/2001:db8::1/acme.key"]);
}
